//! Drills that `drill new` has written run unedited. Each that must lose writes has a twin that must not.

use crate::support::deployments::busybox;
use crate::support::examples::{has_lost_writes, run_expecting};
use crate::support::rig::{ROOT, Rig, host_time, step};
use ktcw_drill::report::text;
use ktcw_drill::verdict::DrillOutcome::{Fail, Pass};
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// Writes `NAME.toml` for the image of an example, and returns its path. `inputs`: options, each with a file of that example.
fn generate(rig: &Rig, place: &Path, name: &str, example: &str, url: &str, inputs: &[(&str, &str)]) -> String {
    let file = place.join(format!("{name}.toml")).display().to_string();
    let inputs = inputs
        .iter()
        .chain(&[("--image", "image.tar")])
        .map(|(option, file)| format!("{option}={ROOT}/examples/{example}/{file}"));
    let inputs: Vec<String> = inputs.collect();
    rig.run(&[vec!["drill", "new", &file, "--url", url], inputs.iter().map(String::as_str).collect()].concat()).exits(0);
    file
}

pub(crate) fn the_three_commands_of_the_tutorial_find_a_loss(rig: &Rig) {
    let (place, inputs) =
        (tempfile::tempdir().expect("a directory"), [("--manifest", "everysec.yaml"), ("--manifest", "redis.yaml")]);
    let file = generate(rig, place.path(), "db", "redis", "redis://redis", &inputs);
    rig.run(&["drill", "try", &file]).exits(0).mentions("RPUSH has returned");
    let report = run_expecting(Fail, rig, &file, &[]);
    // If its file ends in zeros, Redis does not start again.
    assert!(has_lost_writes(&report) || text(&report, false).contains("Bad file format"));
}

pub(crate) fn a_setup_ends_early_if_a_pod_can_never_start(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let [manifest, file] = ["db.json", "db.toml"].map(|name| place.path().join(name).display().to_string());
    let container = json!({ "name": "db", "image": "db", "resources": { "requests": { "memory": "2Gi" } } });
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "db" }, "spec": { "containers": [container] } });
    std::fs::write(&manifest, pod.to_string()).expect("written");
    rig.run(&["drill", "new", &file, "--url", "http://db", "--manifest", &manifest]).exits(0);
    step(&rig.run(&["drill", "try", &file]).exits(1).mentions("waiting would not help").mentions("--worker-mem").err);

    step("a probe that names no Service");
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "web" }, "spec": { "containers": [busybox("exec sleep 9999")] } });
    std::fs::write(&manifest, pod.to_string()).expect("written");
    let tried = rig.run(&["drill", "try", &file, "--yes"]).exits(1).mentions("there is no Service db");
    assert!(tried.took < host_time(Duration::from_secs(300)), "it has waited for the timeout of the setup");
}

pub(crate) fn mariadb_from_a_chart_loses_writes_only_if_it_flushes_once_a_second(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let drill = |name: &str, inputs: &[(&str, &str)]| {
        generate(rig, place.path(), name, "mariadb", &format!("mysql://app:${{secret:{name}/password}}@{name}/app"), inputs)
    };
    let fast = drill("fast", &[("--chart", "chart"), ("--values", "once-a-second.yaml")]);
    rig.run(&["drill", "try", &fast, "--yes"]).exits(0).mentions("the commit has returned");
    // Without --yes, a second setup or a restore would be refused.
    rig.run(&["drill", "try", &fast]).exits(0);
    let report = run_expecting(Fail, rig, &fast, &[]);
    assert!(has_lost_writes(&report) && text(&report, false).contains("the commit has returned"));

    let safe = drill("safe", &[("--chart", "chart")]);
    rig.run(&["drill", "try", &safe]).exits(2).mentions("--yes");
    run_expecting(Pass, rig, &safe, &[]);
}

pub(crate) fn rabbitmq_loses_writes_only_from_a_classic_queue(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let drill = |queue: &str| {
        let url = format!("amqp://app:${{secret:rabbitmq/password}}@rabbitmq?queue_type={queue}");
        generate(rig, place.path(), queue, "rabbitmq", &url, &[("--manifest", "rabbitmq.yaml")])
    };
    assert!(has_lost_writes(&run_expecting(Fail, rig, &drill("classic"), &[])));
    run_expecting(Pass, rig, &drill("quorum"), &[]);
}
