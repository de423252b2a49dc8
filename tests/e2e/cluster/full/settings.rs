//! Changed settings reach every node of a running cluster without an outage.

use crate::cluster::ready;
use crate::cluster::settings::up;
use crate::image_archives::save_image;
use crate::registry::Registry;
use crate::rig::{eventually, timeout_flag};
use std::time::Duration;

const AUDIT: &str =
    "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata, resources: [{resources: [secrets]}]}]\n";

#[test]
fn settings_reach_every_node_of_a_running_cluster() {
    let cluster = ready();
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
    up(&cluster, place, &config).exits(0).mentions("kubelet.yaml.edited");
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

    assert!(up(&cluster, place, "").exits(0).changed_nothing());
    // `up` resizes the workers one at a time. The pod has no controller to recreate it, so it must not be evicted.
    let node = cluster.run(&["kubectl", "get", "pod", "hello", "-o", "jsonpath={.spec.nodeName}"]).exits(0).out;
    cluster.run(&["up", "--no-golden", "--worker-mem", "1280"]).exits(0);
    for memory in cluster.on_each(&["worker-0", "worker-1"], "free -m | awk '/^Mem/ { print $2 }'") {
        assert!(memory.parse::<u32>().expect("a number") > 1100, "{memory}");
    }
    let now = cluster.run(&["kubectl", "get", "pod", "hello", "-o", "jsonpath={.spec.nodeName} {.status.phase}"]).exits(0).out;
    assert_eq!(now, format!("{node} Running"));
    // Other cases expect the default settings.
    cluster.run(&["down", "--yes"]).exits(0);
    cluster.removed();
}
