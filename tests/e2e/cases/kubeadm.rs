//! What people expect who know kubeadm, the official tasks, or a cloud's disks. docs/kubeadm.md lists the differences that remain.

use crate::support::deployments::busybox;
use crate::support::drill_runs::expect_verdict;
use crate::support::image_archives::save_image;
use crate::support::kernel_crashes::healthy;
use crate::support::registry::Registry;
use crate::support::rig::{PROGRAM, Rig, command_with, eventually, host_time, step, timeout_flag, virsh};
use ktcw_judge::verdict::DrillOutcome::Pass;
use serde_json::{Value, json};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(180);

fn pod(name: &str, mut spec: Value) -> String {
    spec["terminationGracePeriodSeconds"] = 1.into();
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { "app": name } }, "spec": spec })
        .to_string()
}

fn until_ready(rig: &Rig, pod: &str) {
    rig.kubectl(&format!("wait --for=create --for=condition=Ready pod/{pod} {}", timeout_flag(PATIENCE.as_secs())));
}

/// Cuts the power of the worker, and waits until it has booted again.
fn cut_power(rig: &Rig) {
    virsh(&["destroy", &rig.domain("worker-0")]).exits(0);
    rig.run(&["start", "--no-verify"]).exits(0);
}

pub(crate) fn etcdctl_saves_a_snapshot_with_and_without_options(rig: &Rig) {
    let options = "--endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/pki/ca.pem --cert /etc/etcd/pki/client.pem \
                   --key=/etc/etcd/pki/client-key.pem";
    // Nothing listens on port 1, as on a member that is down.
    let with_dead_member = "ETCDCTL_ENDPOINTS=https://127.0.0.1:1,$ETCDCTL_ENDPOINTS etcdctl";
    for etcdctl in [&format!("ETCDCTL_API=3 etcdctl {options}"), "etcdctl", "sudo etcdctl", with_dead_member] {
        rig.on(
            "controller-0",
            &format!("{etcdctl} snapshot save /tmp/a.db && etcdutl snapshot status /tmp/a.db && rm /tmp/a.db"),
        );
    }
    rig.on("controller-0", "! etcdctl --cacert=/etc/kubernetes/pki/ca.pem --command-timeout=1s get health");
    let directory = tempfile::tempdir().expect("a directory");
    let endpoint = format!("--endpoints=https://{}:2379", rig.plan()["nodes"][0]["ip"].as_str().expect("an address"));
    let ca = format!("--cacert={}/pki/ca/etcd-ca.pem", rig.dir().display());
    for (name, options) in [("short", &[][..]), ("long", &[endpoint.as_str(), &ca])] {
        let file = directory.path().join(name);
        rig.run(&[&["etcdctl"], options, &["snapshot", "save", &file.to_string_lossy()]].concat()).exits(0);
        assert!(file.exists());
    }
}

pub(crate) fn a_shell_has_the_usual_tools_and_works_in_any_terminal(rig: &Rig) {
    let edit = "printf ':%%s/before/after/\\n:wq\\n' | TERM=xterm sudo kubectl edit configmap edited";
    rig.on("controller-0", &format!("kubectl create configmap edited --from-literal=key=before && {edit}"));
    assert_eq!(rig.kubectl("get configmap edited -o jsonpath={.data.key}"), "after");
    rig.kubectl("delete configmap edited");
    rig.on("worker-0", "sudo crictl ps | grep witness && echo a | hexdump -C && dig -v && netstat -lnt && wget --version");
    assert_eq!(rig.on("worker-0", "sysctl --values vm.max_map_count"), "1048576");
    for (term, on_node) in
        [("alacritty", "alacritty"), ("xterm-ghostty", ""), ("xterm-kitty", ""), ("invented-later", "xterm-256color")]
    {
        let ssh = format!("{PROGRAM} -c {} ssh worker-0 -- 'tput longname && echo \" TERM=$TERM\"'", rig.cluster);
        let environment = [("TERM", term.to_owned())];
        command_with("script", &["--quiet", "--return", "--command", &ssh, "/dev/null"], &environment)
            .exits(0)
            .mentions(&format!("TERM={on_node}"));
    }
}

pub(crate) fn a_static_pod_runs_and_is_accepted_by_verify_drains_and_drills(rig: &Rig) {
    let manifest = pod("web", json!({ "containers": [busybox("echo up >/tmp/index.html; exec httpd -f -p 8080 -h /tmp")] }));
    rig.on("worker-0", &format!("echo '{manifest}' >/etc/kubernetes/manifests/web.json"));
    until_ready(rig, "web-worker-0");
    rig.verifies();

    let inject = |fault: &str, target: &str| rig.run(&["fault", "inject", fault, "--target", target]);
    let refused = inject("delete-pod", "pod=web-worker-0");
    assert!(refused.code != 0 && refused.err.contains("static pod"), "it would prove nothing: {}", refused.err);

    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("static.toml");
    let drill = "name = 'static'\nfault = { type = 'kill-pod' }\ntarget = { pods = 'app=web' }\nhold = '1 s'\n\
                 recovery.observe = '3 s'\nprobe = [{ http = 'http://web/', max_gap = '60 s' }]";
    rig.kubectl("expose pod web-worker-0 --name web --port 80 --target-port 8080");
    std::fs::write(&file, drill).expect("written");
    expect_verdict(&rig.run(&["drill", "run", &file.to_string_lossy()]), Pass);
    assert_eq!(rig.kubectl("get pod web-worker-0 -o jsonpath={.status.containerStatuses[0].restartCount}"), "1");

    let drain = inject("drain", "node=worker-0").exits(0).out;
    assert_eq!(rig.kubectl("exec web-worker-0 -- cat /tmp/index.html").trim(), "up");
    rig.run(&["fault", "repair", drain.trim()]).exits(0);
    healthy(rig);
}

/// RabbitMQ refuses to start if the group can read its cookie.
pub(crate) fn fs_group_is_applied_at_each_mount(rig: &Rig) {
    let claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
    rig.apply(
        &json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "data" }, "spec": claim })
            .to_string(),
    );
    let mut container = busybox("umask 077; [ -e /data/cookie ] || echo made-up >/data/cookie; exec sleep 9999");
    container["volumeMounts"] = json!([{ "name": "data", "mountPath": "/data" }]);
    let spec = json!({
        "securityContext": { "runAsUser": 999, "runAsGroup": 999, "fsGroup": 2000 },
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }],
        "containers": [container],
    });
    let has_cookie = |expected: &str| {
        let stat = ["kubectl", "exec", "broker", "--", "busybox", "stat", "-c", "%a:%g", "/data/cookie"];
        eventually(&format!("the cookie has {expected}"), PATIENCE, || rig.run(&stat).out.trim() == expected);
    };
    rig.apply(&pod("broker", spec.clone()));
    has_cookie("600:2000");
    rig.kubectl("delete pod broker");
    rig.apply(&pod("broker", spec));
    has_cookie("660:2000");

    step("a boot mounts the volume again");
    rig.on("worker-0", "chmod 600 /var/lib/volumes/pvc-*/cookie && sync");
    has_cookie("600:2000");
    cut_power(rig);
    has_cookie("660:2000");
}

pub(crate) fn no_lookup_fails_while_a_coredns_pod_ends(rig: &Rig) {
    let lookup = "nslookup -type=a -timeout=1 -retry=1 kubernetes.default.svc.cluster.local >/dev/null";
    let script = format!("while true; do {lookup} && echo found || echo lost; sleep 0.02; done");
    // With so few ports, most lookups reuse a connection that the kernel still tracks, as on a busy node.
    let security = json!({ "sysctls": [{ "name": "net.ipv4.ip_local_port_range", "value": "40000 40099" }] });
    rig.apply(&pod("asker", json!({ "containers": [busybox(&script)], "securityContext": security })));
    until_ready(rig, "asker");
    let count = |word: &str| rig.kubectl("logs asker").matches(word).count();
    eventually("lookups succeed", PATIENCE, || count("found") > 10);
    let lost = count("lost");
    let found = count("found");
    for _ in 0..2 {
        let name = rig.kubectl("-n kube-system get pods -l k8s-app=kube-dns -o jsonpath={.items[0].metadata.name}");
        rig.kubectl(&format!("-n kube-system delete pod {name}"));
        rig.kubectl(&format!("-n kube-system rollout status deployment/coredns {}", timeout_flag(120)));
    }
    // A lookup that has gone to the ended pod fails only after its timeout.
    std::thread::sleep(host_time(Duration::from_secs(2)));
    step(&format!("{} lookups succeeded", count("found") - found));
    assert!(count("found") > found + 20);
    assert_eq!(count("lost"), lost);
}

pub(crate) fn a_power_cut_after_a_pull_breaks_no_image_and_leaks_no_address(rig: &Rig) {
    let directory = tempfile::tempdir().expect("a directory");
    let gateway = rig.plan()["network"]["gateway"].as_str().expect("an address").to_owned();
    let registry = Registry::start(directory.path(), &gateway);
    registry.push(&save_image(directory.path(), "hello:2", "amd64"));
    let image = format!("{gateway}:5000/library/hello:2");
    let hosts = format!("/etc/containerd/certs.d/{gateway}:5000");
    let trust = format!("[host.\"https://{gateway}:5000\"]\nskip_verify = true");
    // As in a drill, the kernel keeps written data in memory.
    let delay = "sysctl vm.dirty_writeback_centisecs=0";
    rig.on("worker-0", &format!("mkdir -p {hosts} && echo '{trust}' >{hosts}/hosts.toml && sync && {delay}"));
    rig.apply(&pod("early", json!({ "containers": [busybox("exec sleep 9999")] })));
    until_ready(rig, "early");

    rig.on(
        "worker-0",
        &format!("echo data >/var/lib/volumes/unflushed && crictl --timeout 60s pull --creds jane:sesame {image}"),
    );
    drop(registry);
    cut_power(rig);
    assert_eq!(
        rig.on("worker-0", "cat /var/lib/volumes/unflushed 2>/dev/null || true"),
        "",
        "the pull has flushed the volume disk"
    );
    rig.apply(&pod("pulled", json!({ "containers": [{ "name": "main", "image": image }] })));
    until_ready(rig, "pulled");
    eventually("the earlier pod runs again", PATIENCE, || rig.run(&["kubectl", "exec", "early", "--", "true"]).code == 0);
    // Reservations survive a boot, because images/base/disk.sh removes a rule of Debian's podman 4.3.1. It empties
    // /var/lib/cni/networks for all runtimes, after which the plugin host-local 1.1.1 assigns its first addresses again.
    eventually("only the addresses of pods are reserved", PATIENCE, || {
        let sorted = |list: String| list.split_whitespace().map(str::to_owned).collect::<std::collections::BTreeSet<_>>();
        sorted(rig.on("worker-0", "cd /var/lib/cni/networks/ktcw && ls [0-9]*"))
            == sorted(rig.kubectl("get pods -A -o jsonpath={.items[*].status.podIP}"))
    });
}
