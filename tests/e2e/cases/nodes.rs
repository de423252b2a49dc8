//! Controllers that are Nodes, and the settings of nodes and their components.

use super::software::{SINGLE_VM, SOON};
use crate::support::drill_runs::passing_report;
use crate::support::rig::{Rig, eventually, step, timeout_flag};
use ktcw_model::spec::CONTROL_PLANE_ROLE;

pub(crate) fn a_running_cluster_gets_a_kubelet_on_its_controller_and_new_settings(rig: &Rig) {
    rig.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: csi}}\nspec: {{nodeSelector: {{{CONTROL_PLANE_ROLE}: ''}}, \
         tolerations: [{{operator: Exists}}], containers: [{{name: csi, image: 'localhost/ktcw/pause:1.0'}}]}}"
    ));
    eventually("status names the pod", SOON, || rig.run(&["status"]).exits(0).out.contains("default/csi is Pending"));
    rig.run(&["status"]).exits(0).mentions("--controller-kubelet");
    let old_token = rig.kubectl("create token default");
    let place = tempfile::tempdir().expect("a directory");
    let webhook = place.path().join("webhook.yaml");
    std::fs::write(&webhook, WEBHOOK).expect("written");

    rig.configure(&format!(
        "controller-kubelet = true
        nodes.worker-0 = {{ labels = {{ 'node-role.kubernetes.io/db' = '' }}, taints = ['db=yes:PreferNoSchedule'] }}
        kube-proxy.args = {{ feature-gates = 'KubeProxyNFTablesLocalhostNodePorts=true', nodeport-addresses = 'primary,localhost' }}
        [apiserver]
        files = [{webhook:?}]
        args.service-account-issuer = 'https://issuer.example'
        args.authorization-mode = 'Node,RBAC,Webhook'
        args.authorization-webhook-config-file = '/etc/kubernetes/apiserver/webhook.yaml'"
    ))
    .exits(0);
    rig.kubectl(&format!("wait --for=condition=Ready pod/csi {}", timeout_flag(60)));
    let taints =
        |role: &str| rig.kubectl(&format!("get nodes -l node-role.kubernetes.io/{role} -o jsonpath={{..taints[*].key}}"));
    assert_eq!([taints("control-plane"), taints("db")], [CONTROL_PLANE_ROLE, "db"]);

    for (token, issuer) in
        [(old_token, "https://kubernetes.default"), (rig.kubectl("create token default"), "https://issuer.example")]
    {
        let review = place.path().join("review.yaml");
        std::fs::write(&review, format!("apiVersion: authentication.k8s.io/v1\nkind: TokenReview\nspec: {{token: {token}}}"))
            .expect("written");
        assert_eq!(rig.kubectl(&format!("create -f {} -o jsonpath={{.status.authenticated}}", review.display())), "true");
        let claims = token.split('.').nth(1).expect("claims");
        assert!(
            rig.on("worker-0", &format!("echo {claims} | tr _- /+ | jq -Rr '@base64d | fromjson | .iss'")).starts_with(issuer)
        );
    }

    node_port_answers_on_localhost(rig, "worker-0");
    rig.configure("[nodes]").exits(0);
    assert_eq!(rig.kubectl("get node worker-0 -o jsonpath={.spec.taints}"), "");
}

/// An authorizer that is never asked, because Node and RBAC allow every request of this test.
const WEBHOOK: &str = "apiVersion: v1
kind: Config
clusters: [{name: webhook, cluster: {server: 'http://127.0.0.1:9'}}]
contexts: [{name: webhook, context: {cluster: webhook}}]
current-context: webhook
";

pub(crate) fn three_controllers_are_a_complete_cluster() {
    let rig = Rig::native("three");
    rig.up(&["--etcd", "3", "--workers", "0", "--controller-kubelet"]).exits(0);
    rig.kubectl("create deployment web --image=localhost/ktcw/pause:1.0 --replicas=3");
    eventually("status names the taint", SOON, || rig.run(&["status"]).out.contains("kubectl taint"));
    rig.kubectl(&format!("taint nodes --all {CONTROL_PLANE_ROLE}-"));
    let await_pods = || rig.kubectl(&format!("rollout status deployment/web {}", timeout_flag(120)));
    await_pods();
    passing_report(&rig, "leader-kill", &[]);

    step("a setting that etcd refuses at its start stops at the first member");
    rig.configure("etcd.args.tls-min-version = 'none'").exits(1).mentions("controller-0: etcd.service");
    assert_eq!(rig.kubectl("get --raw /readyz"), "ok");
    rig.configure("etcd.args.heartbeat-interval = 150").exits(0);
    rig.on("controller-2", "pgrep --list-full --exact etcd | grep heartbeat-interval=150");

    step("a stopped cluster gets such a setting on all members at once");
    let stopped = rig.run_json(&["stop"]).exits(0).json();
    assert!(stopped["nodes"].as_array().expect("nodes").iter().all(|node| node["how"] == "clean"), "{stopped}");
    rig.configure("etcd.args.tls-min-version = 'none'").exits(1);
    rig.configure("[etcd]").exits(0);

    rig.kubectl("create poddisruptionbudget web --selector=app=web --min-available=3");
    rig.interrupted_at(&["node", "remove", "controller-2", "--yes"], "to be drained");
    assert_eq!(rig.plan()["spec"]["etcd"], 3, "a blocked drain cancels the removal");
    rig.kubectl("delete poddisruptionbudget web");
    rig.run(&["node", "remove", "controller-2", "--yes"]).exits(0);
    await_pods();
    assert_eq!(rig.kubectl("get nodes -o jsonpath={.items[*].metadata.name}{..taints}"), "controller-0 controller-1");
}

/// Emulated, because only the image's own kernel has modules.
pub(crate) fn a_node_gets_debian_packages_and_kernel_modules() {
    let rig = Rig::emulated("debian");
    // Only Debian's own apt knows a mirror.
    let mirror = std::env::var("MIRROR").ok().filter(|url| !url.is_empty());
    let base = mirror.map_or(SINGLE_VM.to_owned(), |url| format!("{SINGLE_VM}debian.mirror = {url:?}\n"));
    rig.configure(&format!("{base}debian.packages = ['no-such-package']")).exits(1).mentions("no-such-package");
    assert!(!rig.dir().exists());
    let config = "debian.packages = ['tcpdump']
        debian.modules = ['dm_crypt', 'iscsi_tcp']
        kube-proxy.args.proxy-mode = 'iptables'";
    rig.configure(&format!("{base}{config}")).exits(0);
    rig.on(
        "controller-0",
        "tcpdump --version && grep dm_crypt /proc/modules && grep dm_crypt /etc/modules-load.d/* && systemctl start iscsid",
    );
    node_port_answers_on_localhost(&rig, "controller-0");
    rig.up_changes_nothing(&[]);
    rig.configure("debian.modules = ['no_such_module']").exits(1).mentions("no_such_module");
}

fn node_port_answers_on_localhost(rig: &Rig, node: &str) {
    rig.kubectl("-n ktcw-system create service nodeport public --tcp=80:8080 --node-port=30500");
    rig.kubectl("-n ktcw-system set selector service/public app=witness");
    eventually("the NodePort answers on localhost", SOON, || {
        rig.run(&["ssh", node, "--", "curl -fm 2 127.0.0.1:30500"]).code == 0
    });
}

pub(crate) fn an_upgrade_includes_the_kubelet_and_kube_proxy_of_a_controller() {
    let rig = Rig::native("single");
    rig.configure(&format!("{SINGLE_VM}kubernetes = '1.36'")).exits(0);
    let old_containers = || rig.on("controller-0", "podman ps --format '{{.Image}}'").matches("hyperkube:v1.36").count();
    assert_eq!(old_containers(), 5);
    rig.run(&["upgrade", "--yes"]).exits(0);
    assert_eq!(old_containers(), 0);
}
