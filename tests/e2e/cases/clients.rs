//! Helm and Prometheus, which we did not write, work with a cluster.

use super::docs::write_files;
use super::software::{SINGLE_VM, SOON};
use crate::support::rig::{PROGRAM, ROOT, Rig, built_by, command, curl, eventually, host_seconds, step, timeout_flag};
use serde_json::Value;

pub(crate) fn helm_installs_upgrades_and_removes_a_chart_with_a_claim_and_routes() {
    let rig = Rig::native("helm");
    rig.configure(&format!("{SINGLE_VM}addons = ['storage', 'ingress']")).exits(0);
    let kubeconfig = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&kubeconfig, rig.run(&["kubeconfig"]).exits(0).out).expect("written");
    let helm = |words: &[&str]| {
        let common = ["--kubeconfig", &kubeconfig.path().to_string_lossy(), "--wait", &timeout_flag(120)];
        command(&built_by("setup/tool.sh", "helm"), &[words, &common].concat()).exits(0)
    };
    // Runs the commands that `open` prints.
    let pages = || -> Vec<String> {
        let routes = rig.run(&["open"]).exits(0).out;
        routes
            .lines()
            .filter_map(|line| line.split_once(": curl"))
            .map(|(_, args)| command("sh", &["-c", &format!("curl --noproxy '*' -m {}{args}", host_seconds(5))]).out)
            .collect()
    };
    let chart = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/chart");
    helm(&["install", "web", chart]);
    eventually("the Ingress and the HTTPRoute answer", SOON, || pages() == ["1\n"; 2]);
    helm(&["upgrade", "web", chart]);
    eventually("the volume has both revisions", SOON, || pages() == ["1\n2\n"; 2]);
    helm(&["uninstall", "web"]);
    eventually("the routes and the volume are gone", SOON, || pages().is_empty() && rig.kubectl("get pv -o name").is_empty());
    assert!(!rig.run(&["verify"]).exits(0).out.contains("addon reset"));
}

pub(crate) fn prometheus_scrapes_every_component_as_the_documentation_describes(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let page = include_str!("../../../docs/prometheus.md");
    write_files(page, place.path());
    rig.run(&["image", "load", &format!("{ROOT}/tests/prometheus/image.tar")]).exits(0);
    let mut url = String::new();
    for line in page.lines().filter_map(|line| line.strip_prefix("$ ktcw-vm ")) {
        let script = format!("cd {} && {PROGRAM} -c {} {line}", place.path().display(), rig.cluster);
        url = command("sh", &["-c", &script]).exits(0).out;
    }
    let expected = "apiserver cadvisor controller-manager coredns coredns etcd kube-proxy kube-proxy kubelet scheduler";
    let mut last = String::new();
    eventually("all targets are up", SOON, || {
        let answer = curl(10, &[&format!("{}api/v1/targets", url.trim())]).out;
        let answer: Value = serde_json::from_str(&answer).unwrap_or_default();
        let targets = answer["data"]["activeTargets"].as_array().into_iter().flatten();
        let mut jobs: Vec<_> = targets
            .filter_map(|target| target[if target["health"] == "up" { "scrapePool" } else { "lastError" }].as_str())
            .collect();
        jobs.retain(|job| !job.is_empty());
        jobs.sort_unstable();
        if std::mem::replace(&mut last, jobs.join(" ")) != last {
            step(&last);
        }
        last == expected
    });
}
