//! What users change by hand on a node is not lost: encryption keys, certificates and configuration files.

use crate::cases::disks::export_and_import;
use crate::support::rig::{PROGRAM, Rig, command, eventually, step, virsh};
use ktcw_engine::Reason;
use ktcw_model::plan::ENCRYPTION_CONFIG;
use std::time::Duration;

const KUBELET_CONFIG: &str = "/etc/kubernetes/kubelet.yaml";

/// Rotates the key with the script of the documentation. Afterwards no node knows the old one.
fn rotate(rig: &Rig) {
    let old = rig.on("controller-0", &format!("sed -n 's/ *secret: //p' {ENCRYPTION_CONFIG}"));
    let (_, rest) = include_str!("../../../docs/encryption.md").split_once("```sh\n").expect("a script");
    let (rotation, _) = rest.split_once("```").expect("its end");
    let bin = std::path::Path::new(PROGRAM).parent().expect("a directory").display();
    let script = format!("export KTCW_CLUSTER={} PATH={bin}:$PATH\n{rotation}", rig.cluster);
    command("bash", &["-c", &script]).exits(0);
    for node in rig.controllers() {
        assert!(!rig.on(node, &format!("cat {ENCRYPTION_CONFIG}")).contains(&old), "{node} still has the old key");
    }
}

fn create_secret(rig: &Rig) {
    rig.kubectl("create secret generic early --from-literal=word=sesame");
}

/// Asks every API server, which must read the Secret from etcd and not from its cache.
fn secret_is_readable(rig: &Rig) {
    for node in rig.controllers() {
        let get = "kubectl --server https://127.0.0.1:6443 get secret early -o jsonpath={.data.word} | base64 -d";
        assert_eq!(rig.on(node, get), "sesame", "{node}");
    }
}

pub(crate) fn a_new_key_is_adopted_and_earlier_snapshots_are_readable_or_refused(rig: &Rig) {
    create_secret(rig);
    rig.run(&["snapshot", "save", "full"]).exits(0);
    rig.run(&["snapshot", "save", "data", "--etcd-only"]).exits(0);

    step("the official task names a file of its own, which the next change of settings would undo");
    let unit = "/etc/containers/systemd/kube-apiserver.container";
    rig.on("controller-0", &format!("sed -i s,/encryption.yaml,/enc/enc.yaml, {unit}"));
    rig.refuses(&["up"], Reason::Incompatible).mentions("/etc/kubernetes/enc/enc.yaml");
    rig.on("controller-0", &format!("sed -i s,/enc/enc.yaml,/encryption.yaml, {unit}"));

    step("the first step of the official task");
    let key = "      - {name: mine, secret: $(head -c 32 /dev/urandom | base64)}";
    rig.on("controller-0", &format!("sed -i \"/identity/i\\\\{key}\" {ENCRYPTION_CONFIG}"));
    assert_eq!(rig.not_passing().1.iter().filter(|check| check.starts_with("files.encryption")).count(), 1);
    rig.up(&[]).exits(0);
    rig.verifies();
    let stored = || std::fs::read_to_string(rig.dir().join("pki/encryption-config.yaml")).expect("read");
    assert!(stored().contains("mine"));
    rig.on("controller-0", &format!("sed -i /mine/d {ENCRYPTION_CONFIG}"));

    rotate(rig);
    secret_is_readable(rig);
    let journal = rig.journal();
    rig.refuses(&["snapshot", "restore", "data"], Reason::Incompatible).mentions("key1").mentions("earlier-encryption");
    assert!(rig.journal() == journal, "the refused restore has begun a step");

    step("a boot with a seed that has the new key must not take the old one from a restored node");
    rig.on("controller-0", &format!("echo '# later' >>{ENCRYPTION_CONFIG}"));
    rig.run(&["stop", "--node", "controller-0"]).exits(0);
    rig.run(&["start", "--no-verify"]).exits(0);
    assert!(stored().contains("# later"), "the file of a node that was off is adopted after its boot");
    rig.run(&["snapshot", "restore", "full"]).exits(0);
    secret_is_readable(rig);
    reset_controller(rig);
    secret_is_readable(rig);
    rig.kubectl("delete secret early");
    step("such a boot may leave a wrong clock, which the restore must correct");
    rig.on("controller-0", "date --set '-20 seconds'");
    rig.run(&["snapshot", "restore", "data"]).exits(0).mentions("clock corrected");
    secret_is_readable(rig);
}

/// A boot without any command of ours, which would update the seed.
fn reset_controller(rig: &Rig) {
    let boot = || rig.run(&["ssh", "controller-0", "--", "kubectl get --raw /readyz && cat /proc/sys/kernel/random/boot_id"]);
    let before = boot().exits(0).out;
    rig.on("controller-0", "sync");
    virsh(&["reset", &rig.domain("controller-0")]).exits(0);
    eventually("the API server is back", Duration::from_secs(240), || {
        let now = boot();
        now.code == 0 && now.out != before
    });
}

pub(crate) fn a_rotated_key_outlives_a_renewal_new_settings_a_new_controller_and_a_backup(rig: &Rig) {
    create_secret(rig);
    rotate(rig);
    rig.run(&["certs", "renew", "--no-verify"]).exits(0);
    secret_is_readable(rig);
    rig.configure("[scheduler.args]\nv = 1").exits(0);
    secret_is_readable(rig);
    rig.run(&["node", "add", "--role", "etcd"]).exits(0);
    secret_is_readable(rig);

    step("in the middle of a rotation, `up` changes nothing");
    rig.on("controller-1", &format!("echo '# next' >>{ENCRYPTION_CONFIG}"));
    let plan = rig.plan();
    rig.refuses(&["up", "--workers", "2"], Reason::Unfinished).mentions("controller-1");
    assert!(rig.plan() == plan, "the plan has changed");
    rig.on("controller-0", &format!("echo '# next' >>{ENCRYPTION_CONFIG}"));

    let imported = export_and_import(rig, tempfile::tempdir().expect("a directory").path());
    secret_is_readable(&imported);
    assert_eq!(imported.on("controller-1", &format!("tail -n 1 {ENCRYPTION_CONFIG}")), "# next");
}

pub(crate) fn each_edit_is_kept_before_a_command_replaces_its_file(rig: &Rig) {
    let key = "/etc/kubernetes/pki/kubelet-server-key.pem";
    let last_line = |file: &str| rig.on("worker-0", &format!("stat -c %a {file} && tail -n 1 {file}"));
    rig.on("worker-0", &format!("echo '# first' | tee -a {KUBELET_CONFIG} {key}"));
    rig.run(&["verify"]).exits(3).mentions(KUBELET_CONFIG);
    let changed =
        rig.configure("[kubelet.args]\nmax-pods = 55").exits(0).mentions("kubelet.yaml.edited").mentions("-key.pem.edited");
    assert!(!changed.err.contains("kubelet.container.edited"), "an unedited file was copied: {}", changed.err);

    step("an edit survives a boot with the changed seed, and is also found on a node that was off");
    rig.on("worker-0", &format!("echo '# second' >>{KUBELET_CONFIG}"));
    rig.run(&["stop", "--node", "worker-0"]).exits(0);
    rig.configure("[kubelet]").exits(0).mentions("kubelet.yaml.edited.2");
    assert_eq!(last_line(&format!("{KUBELET_CONFIG}.edited")), "644\n# first");
    assert_eq!(last_line(&format!("{KUBELET_CONFIG}.edited.2")), "644\n# second");
    assert_eq!(last_line(&format!("{key}.edited")), "600\n# first");
    assert_eq!(rig.on("worker-0", "find /etc /usr/local -name '*.edited*' | wc -l"), "3");
    rig.verifies();

    let directory = tempfile::tempdir().expect("a directory");
    let bundle = directory.path().join("bundle.tar.gz").display().to_string();
    rig.run(&["support", "bundle", &bundle]).exits(0);
    let content = command("tar", &["--extract", "--to-stdout", "--file", &bundle]).exits(0).out;
    assert!(!content.contains("# first") && !content.contains("# second"));
}
