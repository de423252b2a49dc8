//! Invalid settings change nothing, and valid ones reach every node of a running cluster without an outage.

use crate::support::image_archives::save_image;
use crate::support::registry::Registry;
use crate::support::rig::{Finished, Rig, eventually, timeout_flag};
use ktcw_engine::Reason;
use std::path::Path;
use std::time::Duration;

const AUDIT: &str =
    "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata, resources: [{resources: [secrets]}]}]\n";

pub(crate) fn settings_reach_every_node_of_a_running_cluster(cluster: &Rig) {
    let directory = tempfile::tempdir().expect("a directory");
    let place = directory.path();
    let gateway = cluster.plan()["network"]["gateway"].as_str().expect("an address").to_owned();
    let registry = Registry::start(place, &gateway);
    registry.push(&save_image(place, "hello:2", "amd64"));

    std::fs::write(place.join("audit.yaml"), AUDIT).expect("written");
    std::fs::write(place.join("password"), "sesame\n").expect("written");
    let config = format!(
        r#"
        api-name = ["lab.example"]
        [apiserver]
        args = {{ audit-log-path = "-", audit-policy-file = "/etc/kubernetes/apiserver/audit.yaml" }}
        files = ["audit.yaml"]
        [scheduler.args]
        v = 1
        [kubelet.args]
        max-pods = 55
        [registries."docker.io"]
        mirrors = ["https://{gateway}:5000"]
        [registries."{gateway}:5000"]
        ca = "registry.pem"
        username = "jane"
        password-file = "password"
        "#
    );
    cluster.on("worker-0", "echo '# mine' >>/etc/kubernetes/kubelet.yaml");
    cluster.run(&["verify"]).exits(3).mentions("/etc/kubernetes/kubelet.yaml");
    up(cluster, place, &config).exits(0).mentions("kubelet.yaml.edited");
    assert_eq!(cluster.on("worker-0", "tail -n 1 /etc/kubernetes/kubelet.yaml.edited"), "# mine");
    let pods = ["kubectl", "get", "nodes", "-o", "jsonpath={.items[*].status.capacity.pods}"];
    assert_eq!(cluster.run(&pods).exits(0).out, "55 55");
    let names = "openssl x509 -noout -ext subjectAltName -in /etc/kubernetes/pki/apiserver.pem";
    assert!(cluster.on("controller-2", names).contains("DNS:lab.example"));
    cluster.run(&["kubectl", "get", "secrets", "-A"]).exits(0);
    let audited = "journalctl -u kube-apiserver -o cat | grep -c '\"kind\":\"Event\".*\"resource\":\"secrets\"' || true";
    let controllers = ["controller-0", "controller-1", "controller-2"];
    eventually("the request is in an audit log", Duration::from_secs(30), || {
        cluster.on_each(&controllers, audited).iter().any(|count| count != "0")
    });

    // The image is pulled from the mirror, using its CA and login.
    cluster.run(&["kubectl", "run", "hello", "--image", "hello:2"]).exits(0);
    cluster.run(&["kubectl", "wait", "--for=condition=Ready", "pod/hello", &timeout_flag(60)]).exits(0);

    assert!(up(cluster, place, "").exits(0).changed_nothing());
    // `up` resizes the workers one at a time. The pod has no controller to recreate it, so it must not be evicted.
    let node = cluster.run(&["kubectl", "get", "pod", "hello", "-o", "jsonpath={.spec.nodeName}"]).exits(0).out;
    cluster.run(&["up", "--no-golden", "--worker-mem", "1280"]).exits(0);
    for memory in cluster.on_each(&["worker-0", "worker-1"], "free -m | awk '/^Mem/ { print $2 }'") {
        assert!(memory.parse::<u32>().expect("a number") > 1100, "{memory}");
    }
    let now = cluster.run(&["kubectl", "get", "pod", "hello", "-o", "jsonpath={.spec.nodeName} {.status.phase}"]).exits(0).out;
    assert_eq!(now, format!("{node} Running"));
}

/// Runs `up` with a config file in the directory `place`.
fn up(cluster: &Rig, place: &Path, config: &str) -> Finished {
    let file = place.join("cluster.toml");
    std::fs::write(&file, config).expect("written");
    cluster.run_json(&["up", "--no-golden", "--config", &file.display().to_string()])
}

pub(crate) fn invalid_settings_change_nothing(cluster: &Rig) {
    let directory = tempfile::tempdir().expect("a directory");
    let plan = cluster.plan();
    for (config, reason, data) in [
        ("[apiserver.args]\naudit-logpath = \"-\"", Reason::InvalidSettings, "unknown flag: --audit-logpath"),
        ("[kubelet.args]\nmax-pods = \"many\"", Reason::InvalidSettings, "max-pods"),
        ("[registries.\"docker.io\"]\nmirrors = [\"http://127.0.0.1:9\"]", Reason::Unreachable, "http://127.0.0.1:9"),
        ("[registries.\"127.0.0.1:9\"]", Reason::Unreachable, "https://127.0.0.1:9"),
    ] {
        up(cluster, directory.path(), config).exits(2).fails_with(reason).mentions(data);
        assert!(cluster.plan() == plan, "{config} has changed the plan");
    }
}
