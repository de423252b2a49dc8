//! What common cluster software expects of add-ons, images and networks.

use crate::support::image_archives::save_image;
use crate::support::rig::{PROGRAM, Rig, command, eventually, step, timeout_flag};
use serde_json::{Value, json};
use std::time::Duration;

pub(crate) const SINGLE_VM: &str = "etcd = 1\nworkers = 0\ncontroller-kubelet = true\nnodes.controllers.taints = []\n";
pub(crate) const SOON: Duration = Duration::from_secs(150);

pub(crate) fn a_reset_undoes_a_change_to_an_add_on(rig: &Rig) {
    let corefile = || rig.kubectl("-n kube-system get configmap coredns -o jsonpath={.data.Corefile}");
    let original = corefile();
    let patch = json!({ "data": { "Corefile": format!("{original}# mine\n") } }).to_string();
    rig.run(&["kubectl", "-n", "kube-system", "patch", "configmap", "coredns", "-p", &patch]).exits(0);
    rig.run(&["verify"]).exits(0).mentions("addon reset");
    rig.run(&["addon", "reset", "dns"]).exits(0);
    assert_eq!(corefile(), original);
    assert!(!rig.run(&["verify"]).exits(0).out.contains("addon reset"));
}

pub(crate) fn changes_to_add_ons_stay_until_they_are_reset() {
    let rig = Rig::native("edits");
    rig.configure(SINGLE_VM).exits(0);
    let is_unchanged = || !rig.run(&["verify"]).exits(0).out.contains("addon reset");
    assert!(is_unchanged());
    let corefile = || rig.kubectl("-n kube-system get configmap coredns -o jsonpath={.data.Corefile}");
    let original = corefile();
    let edited = format!("{original}lab.test:53 {{\n hosts {{\n  10.1.2.3 db.lab.test\n }}\n}}\n");
    let patch = json!({ "data": { "Corefile": edited } }).to_string();
    rig.run(&["kubectl", "-n", "kube-system", "patch", "configmap", "coredns", "-p", &patch]).exits(0);
    let lookup = ["ssh", "controller-0", "--", "timeout 3 busybox nslookup -type=a db.lab.test 10.96.0.10"];
    eventually("CoreDNS reloads its file", SOON, || rig.run(&lookup).out.contains("10.1.2.3"));
    rig.kubectl("-n kube-system scale deployment/coredns --replicas=1");
    rig.kubectl("-n local-path-storage delete deployment --all");

    rig.run(&["stop"]).exits(0);
    rig.run(&["start"]).exits(0);
    step("a taint changes the manifests of both add-ons");
    rig.configure("nodes.controllers.taints = ['lab:NoSchedule']").exits(0);
    assert_eq!(corefile(), edited);
    assert_eq!(
        rig.kubectl("-n kube-system get deployment/coredns -o jsonpath={.spec.replicas},{.spec..tolerations[0].key}"),
        "1,lab"
    );
    rig.run(&["verify"]).exits(0).mentions("ConfigMap coredns was edited").mentions("local-path-provisioner is missing");

    for addon in ["dns", "storage"] {
        rig.run(&["addon", "reset", addon]).exits(0);
    }
    rig.up(&[]).exits(0);
    assert!(corefile() == original && is_unchanged());
}

pub(crate) fn a_pod_is_isolated_from_its_first_packet() {
    let rig = Rig::native("isolated");
    rig.configure(&format!("{SINGLE_VM}addons = ['network-policies']")).exits(0);
    rig.apply("{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed}, spec: {podSelector: {matchLabels: {egress: denied}}, policyTypes: [Egress]}}");
    let address = rig.kubectl("-n ktcw-system get service witness -o jsonpath={.spec.clusterIP}");
    let script =
        format!("trap exit TERM; while true; do wget -q -T 1 -O - {address} && echo reached || echo blocked; sleep 0.1; done");
    let has_reached = |pod: &str| {
        let log = || rig.run(&["kubectl", "logs", pod]).out;
        eventually("the pod has tried five times", SOON, || log().lines().count() >= 10);
        log().contains("reached")
    };
    let start = |pod: &str, labels: &str| {
        rig.run(&[
            "kubectl",
            "run",
            pod,
            "--labels",
            labels,
            "--image=localhost/ktcw/pause:1.0",
            "--command",
            "--",
            "sh",
            "-c",
            &script,
        ])
        .exits(0);
        has_reached(pod)
    };
    assert!(start("free", "egress=allowed"));
    assert!(!start("first", "egress=denied"));
    rig.on("controller-0", "systemctl restart containerd");
    assert!(!start("after-containerd", "egress=denied"));
    let pods = ["free", "first", "after-containerd"];
    let container = |pod: &str| rig.kubectl(&format!("get pod {pod} -o jsonpath={{.status.containerStatuses[0].containerID}}"));
    let before = pods.map(container);
    rig.run(&["stop"]).exits(0);
    rig.run(&["start"]).exits(0);
    // Until a pod has a new container, its log is that from before the reboot.
    for (pod, old) in pods.into_iter().zip(before) {
        eventually("the pod has a new container", SOON, || {
            let new = container(pod);
            !new.is_empty() && new != old
        });
    }
    eventually("the free pod connects again", SOON, || has_reached("free"));
    assert!(!has_reached("first") && !has_reached("after-containerd"));
}

pub(crate) fn images_load_compressed_at_the_same_time_and_by_digest() {
    let rig = Rig::native("images");
    rig.configure(SINGLE_VM).exits(0);
    let place = tempfile::tempdir().expect("a directory");
    let shell = |script: &str| {
        let script = format!("cd {}; k() {{ {} -c images \"$@\"; }}; {script}", place.path().display(), PROGRAM);
        command("bash", &["-eo", "pipefail", "-c", &script]).exits(0)
    };
    save_image(place.path(), "gzip:1", "amd64");
    shell("gzip amd64.tar; k image load amd64.tar.gz");
    save_image(place.path(), "zstd:1", "amd64");
    step("the first command has the lock until the second one waits for it");
    shell(
        r#"await() { timeout 60 sh -c "until grep -qs '$1' $2; do sleep 0.1; done"; }
        skopeo copy --quiet docker-archive:amd64.tar oci-archive:oci.tar:oci:1
        { await 'waiting: .*image load' second; zstd <amd64.tar; } | k image load - 2>first &
        await reading first; k image load oci.tar 2>second; wait $!"#,
    );
    let index: Value = shell("tar -xOf oci.tar index.json").json();
    let digest = index["manifests"][0]["digest"].as_str().expect("a digest");
    shell(&format!(
        "skopeo copy --quiet oci-archive:oci.tar oci-archive:saved.tar:a.example/saved@{digest}; k image load saved.tar
        skopeo copy --quiet oci-archive:oci.tar docker-archive:unnamed.tar; k image load unnamed.tar --name named@{digest}"
    ));
    let by_digest = ["oci:1", "a.example/saved:2", "named"].map(|name| format!("{name}@{digest}"));
    for (number, image) in by_digest.iter().map(String::as_str).chain(["gzip:1", "zstd:1"]).enumerate() {
        rig.kubectl(&format!("run pod-{number} --image={image} --image-pull-policy=Never"));
    }
    rig.kubectl(&format!("wait --for=condition=Ready pods --all {}", timeout_flag(60)));
    rig.up_changes_nothing(&[]);
}

pub(crate) fn the_user_brings_a_pod_network() {
    let rig = Rig::native("cni");
    rig.configure(&format!("{SINGLE_VM}cni = 'none'")).exits(0);
    rig.run(&["verify"]).exits(0).mentions("--cni none");
    rig.up_changes_nothing(&[]);
    let ipam = json!({ "type": "host-local", "subnet": "10.244.250.0/24" });
    let plugin = json!({ "type": "own", "isDefaultGateway": true, "hairpinMode": true, "ipam": ipam });
    let config = json!({ "cniVersion": "1.0.0", "name": "own", "plugins": [plugin] });
    rig.on(
        "controller-0",
        &format!("cp /opt/cni/bin/bridge /opt/cni/bin/own && echo '{config}' >/etc/cni/net.d/05-own.conflist"),
    );
    eventually("the pods pass their checks", SOON, || {
        let verified = rig.run_json(&["verify"]);
        verified.code == 0 && verified.out.contains("10.244.250.")
    });
}
