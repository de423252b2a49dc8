//! The cost of real workloads: the add-ons, loading an image, and installing a large operator.

use super::{SIZE, judged, median, resident_gib};
use crate::support::image_archives::save_image_of;
use crate::support::rig::{ALL_ADDONS, PROGRAM, Rig, command, step};
use serde_json::{Map, json};
use std::time::Duration;

pub(crate) fn workloads_meet_their_targets() {
    let rig = Rig::native("bench");
    let (bare_s, bare_gib) = up_and_idle(&rig, &["--addons", "none", "--controller-mem", "1280"]);
    rig.run(&["down", "--yes"]).exits(0);
    let (default_s, default_gib) = up_and_idle(&rig, &[ALL_ADDONS]);
    let loads: Vec<(f64, f64)> = (0..3).map(|_| load_image(&rig)).collect();
    let (operator_s, unanswered) = install_operator(&rig);
    let ratios: Vec<f64> = loads.iter().map(|(load, plain)| load / plain).collect();
    let figures = [
        ("up with add-ons / without", default_s / bare_s, 1.1, ""),
        ("idle memory / small VMs without add-ons", default_gib / bare_gib, 1.1, ""),
        ("image load on two workers / one ctr import", median(&ratios), 1.5, ""),
        ("200 CustomResourceDefinitions applied", operator_s, 120.0, " s"),
        ("unanswered probes of API servers meanwhile", unanswered.into(), 0.0, ""),
    ];
    let measured = json!({ "up_s": [bare_s, default_s], "idle_gib": [bare_gib, default_gib], "load_and_import_s": loads });
    step(&measured.to_string());
    judged("real-work", measured, &figures);
}

/// Seconds that `up` takes, and GiB of host memory that the cluster uses a minute later.
fn up_and_idle(rig: &Rig, options: &[&str]) -> (f64, f64) {
    let took = rig.up(&[&SIZE, options].concat()).exits(0).took;
    std::thread::sleep(Duration::from_secs(60));
    (took.as_secs_f64(), resident_gib())
}

/// Seconds for `image load` of 250 MB, and for `ctr images import` of another such image that is already on a worker's disk.
fn load_image(rig: &Rig) -> (f64, f64) {
    let place = tempfile::tempdir().expect("a directory");
    let random_image = |name: &str| {
        let data = place.path().join("data");
        command("sh", &["-c", "head -c 250000000 /dev/urandom >\"$0\"", &data.to_string_lossy()]).exits(0);
        save_image_of(&data, place.path(), name, "amd64").display().to_string()
    };
    let upload = "\"$0\" ssh -c bench worker-0 -- 'cat >plain.tar && sync' <\"$1\"";
    command("sh", &["-c", upload, PROGRAM, &random_image("plain:1")]).exits(0);
    let plain = rig.run(&["ssh", "worker-0", "--", "ctr -n k8s.io images import plain.tar"]).exits(0);
    let load = rig.run(&["image", "load", &random_image("loaded:1")]).exits(0);
    (load.took.as_secs_f64(), plain.took.as_secs_f64())
}

/// Applies 200 CustomResourceDefinitions with 300 fields each. Returns how many seconds that took, and how often an API server
/// did not report ready within 10 s, during the apply and for 30 s after it.
fn install_operator(rig: &Rig) -> (f64, u32) {
    let field = |n| (format!("field{n}"), json!({ "type": "string", "description": format!("Setting {n} of this resource.") }));
    let spec = json!({ "type": "object", "properties": (0..300).map(field).collect::<Map<_, _>>() });
    let schema = json!({ "openAPIV3Schema": { "type": "object", "properties": { "spec": spec } } });
    let definition = |n| {
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("things{n}.operator.example") },
            "spec": {
                "group": "operator.example", "scope": "Namespaced",
                "names": { "plural": format!("things{n}"), "kind": format!("Thing{n}") },
                "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
            },
        })
    };
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, (0..200).map(|n| definition(n).to_string()).collect::<String>()).expect("written");
    let plan = rig.plan();
    let is_ready = |node: usize| {
        let url = format!("https://{}:6443/readyz", plan["nodes"][node]["ip"].as_str().expect("an address"));
        command("curl", &["--silent", "--fail", "--insecure", "--max-time", "10", &url]).code == 0
    };
    std::thread::scope(|scope| {
        let installing = scope.spawn(|| {
            let apply = ["600", PROGRAM, "kubectl", "-c", rig.cluster, "apply", "-f"];
            let applied = command("timeout", &[&apply[..], &[&file.path().to_string_lossy()]].concat()).exits(0);
            assert_eq!(applied.out.matches(" created").count(), 200);
            std::thread::sleep(Duration::from_secs(30));
            applied.took.as_secs_f64()
        });
        let mut unanswered = 0;
        while !installing.is_finished() {
            unanswered += (0..3).map(|node| u32::from(!is_ready(node))).sum::<u32>();
            std::thread::sleep(Duration::from_secs(1));
        }
        (installing.join().expect("all were applied"), unanswered)
    })
}
