//! Changed settings reach every node of a running cluster without an outage.

use crate::cluster::ready;
use crate::cluster::settings::up;
use crate::image_archives::save_image;
use crate::rig::{command, eventually, timeout_flag};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const AUDIT: &str =
    "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata, resources: [{resources: [secrets]}]}]\n";

/// The password `sesame` for the user `jane`, as `htpasswd -B` writes it.
const USERS: &str = "jane:$2b$04$LxIuabYmlhjYIQljysKSe.Al7jnWRxv9n9uS3G0RfkSy/yqRLVZe2\n";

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

/// A registry with TLS and a login, listening on the address at which the VMs reach the host.
struct Registry {
    process: Child,
    address: String,
}

impl Registry {
    fn start(place: &Path, gateway: &str) -> Registry {
        let at = |file: &str| place.join(file).display().to_string();
        let (key, cert) = (at("registry.key"), at("registry.pem"));
        let name = format!("subjectAltName=IP:{gateway}");
        let own = ["req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-subj", "/CN=registry"];
        command("openssl", &[&own[..], &["-days", "2", "-addext", &name, "-keyout", &key, "-out", &cert]].concat()).exits(0);
        std::fs::write(at("users"), USERS).expect("written");
        let address = format!("{gateway}:5000");
        let config = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\n\
             http: {{addr: '{address}', tls: {{certificate: {cert}, key: {key}}}}}\n\
             auth: {{htpasswd: {{realm: lab, path: {}}}}}\n",
            at("registry"),
            at("users")
        );
        std::fs::write(at("registry.yml"), config).expect("written");
        let mut program = Command::new("docker-registry");
        program.args(["serve", &at("registry.yml")]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let registry = Registry { process: program.spawn().expect("docker-registry starts"), address };
        eventually("the registry listens", Duration::from_secs(20), || std::net::TcpStream::connect(&registry.address).is_ok());
        registry
    }

    fn push(&self, archive: &Path) {
        let (from, to) = (format!("docker-archive:{}", archive.display()), format!("docker://{}/library/hello:2", self.address));
        command("skopeo", &["copy", "--dest-tls-verify=false", "--dest-creds", "jane:sesame", &from, &to]).exits(0);
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
