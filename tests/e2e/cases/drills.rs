//! The drills of the catalogue, their reports, refusals and Ctrl-C.

use crate::support::drill_runs::drilled;
use crate::support::kernel_crashes::healthy;
use crate::support::rig::{Rig, eventually, step};
use crate::support::running_drill::{RunningDrill, residue};
use ktcw_drill::run::options::HOLDING;
use ktcw_engine::Reason;
use std::time::Duration;

/// The drill must pass, and leave nothing behind.
pub(crate) fn passes(cluster: &Rig, name: &str) {
    step(&drilled(cluster, name));
    assert_eq!(cluster.repair(), Vec::<String>::new());
    assert_eq!(residue(cluster), Vec::<String>::new());
    cluster.verifies();
}

pub(crate) fn refused_drills_inject_nothing(cluster: &Rig) {
    cluster.run(&["drill", "run", "leader-kil"]).exits(2).mentions("leader-kill");
    cluster.run(&["drill", "run", "./nowhere.toml"]).exits(2).mentions("nowhere.toml");
    cluster.run(&["drill", "run", "leader-kill", "--target", "worker"]).exits(2).mentions("--target worker");
    cluster.on("controller-1", "systemctl stop etcd");
    cluster.refuses(&["drill", "run", "leader-kill"], Reason::ActiveFault).exits(1).mentions("fault repair");
    let repaired = cluster.repair();
    assert!(repaired.iter().any(|what| what.contains("etcd") && what.contains("controller-1")), "{repaired:?}");
    healthy(cluster);
}

pub(crate) fn a_running_drill_excludes_others_and_ctrl_c_repairs(cluster: &Rig) {
    healthy(cluster);
    let mut running = RunningDrill::at(cluster, "isolate-leader", HOLDING, 1);
    cluster.run(&["drill", "run", "leader-kill"]).exits(75).mentions("drill run isolate-leader");
    cluster.run(&["fault", "repair"]).exits(75);
    assert_eq!(running.end("INT"), Some(130));
    assert_eq!(cluster.repair(), Vec::<String>::new());
    assert_eq!(residue(cluster), Vec::<String>::new());
    healthy(cluster);
}

pub(crate) fn a_series_has_reports_and_a_gate_can_fail_a_run(cluster: &Rig) {
    let series = cluster.run_json(&["drill", "run", "leader-kill", "--repeat", "2", "--seed", "7"]).exits(0).json();
    assert_eq!(series["series"][0]["passed"], 2, "{series}");

    step("the report of the run as text, as a page and as JSON");
    let report = cluster.run(&["drill", "report", "last", "--format", "json"]).exits(0).json();
    let name = report["record"]["run"].as_str().expect("the run's name");
    cluster.run(&["drill", "report", name]).exits(0).mentions("leader-kill");
    let page = cluster.run(&["drill", "report", name, "--html"]).exits(0).out;
    let html = std::fs::read_to_string(page.trim()).expect("the page");
    assert!(html.contains("<svg") && !html.contains("http://"), "the page must be self-contained");
    cluster.run(&["drill", "report", "nothing"]).exits(2).mentions(name);
    let schema = cluster.run(&["drill", "report", "--schema"]).exits(0).json();
    let validator = jsonschema::validator_for(&schema).expect("a schema");
    let wrong: Vec<String> = validator.iter_errors(&report).take(5).map(|error| error.to_string()).collect();
    assert_eq!(wrong, Vec::<String>::new());
    assert_eq!(report["judgement"]["result"], "pass");
    let first = series["runs"][0]["run"].as_str().expect("a name");
    cluster.run(&["drill", "report", "--compare", first, name]).exits(0).mentions("leader-kill");

    step("a time limit that no run can meet fails the drill");
    cluster.run(&["drill", "run", "leader-kill", "--gate", "write_gap=1 ms"]).exits(3);
    healthy(cluster);
}

/// A worker keeps the kernel's default, and so shows what would happen to the probes of a drill.
pub(crate) fn a_port_of_a_controller_does_not_stay_bound_to_a_dead_pod(cluster: &Rig) {
    let nodes = ["controller-0", "worker-1"];
    cluster.apply("apiVersion: v1\nkind: Service\nmetadata: {name: moving}\nspec: {ports: [{port: 80}]}");
    let service = cluster.kubectl("get service/moving -o jsonpath={.spec.clusterIP}");
    let route_to = |address: &str| {
        cluster.apply(&format!(
            "apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: moving, labels: {{kubernetes.io/service-name: moving}}}}
addressType: IPv4
ports: [{{port: 10250}}]
endpoints: [{{addresses: [{address}]}}]"
        ));
        eventually("kube-proxy has the endpoint", Duration::from_secs(30), || {
            let rules = cluster.on_each(&nodes, "nft list table ip kube-proxy");
            rules.iter().all(|rules| rules.contains(&format!("{address}:10250")) || rules.contains(&format!("{address} . 10250")))
        });
    };
    let answers = |port: u16| {
        let request =
            format!("curl --silent --output /dev/null --max-time 2 --local-port {port} {service} && echo yes || echo no");
        cluster.on_each(&nodes, &request)
    };
    route_to("10.244.101.250");
    assert_eq!(answers(20001), ["no", "no"]);
    // The kubelet answers plain HTTP with an error page.
    route_to(&cluster.kubectl("get node/worker-0 -o jsonpath={.status.addresses[0].address}"));
    assert_eq!(answers(20002), ["yes", "yes"]);
    eventually("the controller forgets the connection", Duration::from_secs(15), || {
        cluster.on(nodes[0], "conntrack --dump --proto tcp --sport 20001").is_empty()
    });
    assert_eq!(answers(20001), ["yes", "no"]);
    cluster.kubectl("delete service/moving endpointslice/moving --ignore-not-found");
}
