//! Invalid requests: each fails with a clear error and its documented exit code, and creates nothing.

use crate::support::rig::{JSON, libvirt_names, program, step, virsh};
use ktcw_engine::Reason;

pub(crate) fn invalid_input_is_refused_before_anything_is_created() {
    let before = libvirt_names();
    let state = std::env::temp_dir().join(format!("ktcw-bad-{}", std::process::id()));
    let long = "a".repeat(300);
    let state_text = state.display().to_string();
    let ran = |words: &[&str]| program(&[words, &["--state-dir", &state_text], &JSON[..]].concat());

    for (words, code, reason, data) in [
        (vec!["up", "--etcd", "2"], 2, Reason::InvalidSettings, "--etcd"),
        (vec!["up", "--etcd", "0"], 2, Reason::InvalidSettings, "--etcd"),
        (vec!["up", "--etcd", "3", "--control-planes", "5"], 2, Reason::InvalidSettings, "--control-planes"),
        (vec!["up", "-c", "a/b"], 2, Reason::InvalidSettings, "--cluster"),
        (vec!["up", "-c", "ünïcode"], 2, Reason::InvalidSettings, "--cluster"),
        (vec!["up", "-c", &long], 2, Reason::InvalidSettings, "--cluster"),
        (vec!["up", "--subnet", "10.96.0.0/24"], 2, Reason::InvalidSettings, "--service-cidr 10.96.0.0/16"),
        (vec!["up", "--kernel", "/nonexistent"], 2, Reason::InvalidSettings, "--kernel"),
        (vec!["up", "--config", "/nonexistent.toml"], 2, Reason::InvalidSettings, "--config"),
        (vec!["up", "--connect", "qemu+unix:///system?socket=/nonexistent"], 69, Reason::Unreachable, "socket=/nonexistent"),
        // The option in the hint distinguishes a lack of memory from a lack of disk space.
        (vec!["up", "--workers", "50", "--worker-mem", "65536"], 69, Reason::HostUnfit, "--worker-mem"),
        (
            vec!["up", "--etcd-disk", "64", "--etcd", "7", "--workers", "50", "--worker-mem", "512"],
            69,
            Reason::HostUnfit,
            "--etcd-disk",
        ),
        (vec!["status", "-c", "nobody"], 2, Reason::NotFound, "nobody"),
    ] {
        step(&words.join(" ").chars().take(80).collect::<String>());
        ran(&words).exits(code).fails_with(reason).mentions(data);
    }

    step("the error for an unknown key in the config file gives its line number");
    let config = std::env::temp_dir().join(format!("ktcw-bad-{}.toml", std::process::id()));
    std::fs::write(&config, "etcd = 3\nworkerz = 2\n").expect("write");
    let path = config.display().to_string();
    let unknown = ran(&["up", "--config", &path]).exits(2).fails_with(Reason::InvalidSettings).mentions("workerz");
    assert!(unknown.err.replace(&path, "").split(|c: char| !c.is_alphanumeric()).any(|word| word == "2"), "{}", unknown.err);
    std::fs::remove_file(&config).expect("remove");

    step("a subnet that is in use is refused, and the error names the network that uses it");
    let network = "<network><name>somebody-elses</name><ip address='192.168.55.1' netmask='255.255.255.0'/></network>";
    let path = std::env::temp_dir().join(format!("ktcw-net-{}.xml", std::process::id()));
    std::fs::write(&path, network).expect("write");
    virsh(&["net-define", &path.display().to_string()]).exits(0);
    let taken = ran(&["up", "--subnet", "192.168.55.0/24"]);
    let foreign = virsh(&["net-define", &path.display().to_string()]);
    virsh(&["net-undefine", "somebody-elses"]).exits(0);
    std::fs::remove_file(&path).expect("remove");
    taken.exits(69).fails_with(Reason::HostUnfit).mentions("somebody-elses");
    assert_ne!(foreign.code, 0, "the other network must still exist");

    step("up leaves a domain with a conflicting name alone, whether it is foreign or from another state directory");
    for (name, data, metadata) in [
        ("taken-controller-0", "-c taken-2", String::new()),
        (
            "shared-controller-0",
            "/home/ann/clusters/shared",
            "<metadata><ktcw:cluster xmlns:ktcw='https://ktcw-vm.invalid/ns/1' name='shared' node='controller-0' \
             instance='00000000-0000-0000-0000-000000000007' state-dir='/home/ann/clusters/shared' plan='0'/></metadata>"
                .to_owned(),
        ),
    ] {
        let path = std::env::temp_dir().join(format!("ktcw-domain-{}.xml", std::process::id()));
        let xml = format!(
            "<domain type='qemu'><name>{name}</name>{metadata}<memory unit='MiB'>64</memory>\
             <os><type arch='x86_64'>hvm</type></os></domain>"
        );
        std::fs::write(&path, xml).expect("write");
        virsh(&["define", &path.display().to_string()]).exits(0);
        let defined = virsh(&["dumpxml", name]).exits(0).out;
        let cluster = name.trim_end_matches("-controller-0");
        let refused = ran(&["up", "-c", cluster, "--etcd", "1", "--workers", "0"]);
        let after = virsh(&["dumpxml", name]).out;
        virsh(&["undefine", name]).exits(0);
        std::fs::remove_file(&path).expect("remove");
        let refused = refused.exits(69).fails_with(Reason::HostUnfit).mentions(name).mentions(data);
        assert_eq!(
            refused.err.contains("--state-dir"),
            !metadata.is_empty(),
            "--state-dir is only for our domains: {}",
            refused.err
        );
        assert_eq!(after, defined, "{name} must not change");
    }

    assert!(!state.exists(), "a refused command must not create the state directory");
    assert_eq!(libvirt_names(), before);
}
