//! Simulated physical hosts, named nuc1, nuc2 and so on. `tests/e2e/hosts.sh` creates them.

use super::rig::{Finished, JSON, Rig, command, program};
use std::collections::BTreeMap;
use std::path::PathBuf;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/hosts.sh");
pub(crate) const THREE: [&str; 2] = ["--hosts", "nuc1,nuc2,nuc3"];

pub(crate) struct Lan {
    dir: String,
    pub hosts: Vec<String>,
}

impl Lan {
    /// The hosts that the runner has booted for a shared cluster.
    pub(crate) fn running(count: u8) -> Lan {
        Lan { dir: directory(), hosts: (1..=count).map(|number| format!("nuc{number}")).collect() }
    }

    /// Boots the hosts and adds them, with commands for their power.
    pub(crate) fn of(count: u8) -> Lan {
        let lan = Lan::running(count);
        let shared = &lan;
        std::thread::scope(|scope| {
            for host in &shared.hosts {
                scope.spawn(move || {
                    shared.act("power-on", host);
                    let power = |verb| format!("'{SCRIPT}' '{}' {verb} {}", shared.dir, number(host));
                    let off = power("power-off");
                    let on = power("power-on");
                    program(&["host", "add", host, &shared.uri(host), "--power-off", &off, "--power-on", &on, "--yes"]).exits(0);
                });
            }
        });
        lan
    }

    pub(crate) fn uri(&self, host: &str) -> String {
        format!("qemu+ssh://root@10.99.0.1{}/system?keyfile={}/key", number(host), self.dir)
    }

    /// A shell script that works like a smart plug: `plug nuc1 off`.
    pub(crate) fn plug_script(&self) -> String {
        format!("#!/bin/sh\nexec '{SCRIPT}' '{}' power-$2 ${{1#nuc}}", self.dir)
    }

    /// `power-off`, `unplug` or another verb of the script.
    #[track_caller]
    pub(crate) fn act(&self, verb: &str, host: &str) {
        command(SCRIPT, &[&self.dir, verb, number(host)]).exits(0);
    }

    /// The output of a shell command on a host, which must succeed.
    #[track_caller]
    pub(crate) fn on(&self, host: &str, line: &str) -> String {
        command(SCRIPT, &[&self.dir, "exec", number(host), "bash", "-ec", line]).exits(0).out.trim().to_owned()
    }

    /// The names of the host's VMs. `filter`: an option of `virsh list`.
    pub(crate) fn vms(&self, host: &str, filter: &str) -> Vec<String> {
        self.on(host, &format!("virsh -q -c qemu:///system list --name {filter}")).split_whitespace().map(str::to_owned).collect()
    }

    /// What the host has in libvirt, on disk, among its interfaces and in its packet filter.
    pub(crate) fn contents(&self, host: &str) -> String {
        let libvirt = "for list in list net-list pool-list; do virsh -q -c qemu:///system $list --all --name; done";
        let files = "find /var/lib/libvirt/{images,dnsmasq,ktcw-vm} -mindepth 1 2>/dev/null || true";
        let network = "ls /sys/class/net; nft list tables | grep ktcw || true";
        self.on(host, &[libvirt, files, network].join("\n")).split_whitespace().collect::<Vec<_>>().join("\n")
    }

    /// The contents of every host, and the interfaces and packet filter of this computer.
    pub(crate) fn all_contents(&self) -> BTreeMap<String, String> {
        let own = command("bash", &["-c", "ip -brief link | cut -d ' ' -f 1 | grep -v ^lan; nft list tables | grep ktcw"]).out;
        self.hosts.iter().map(|host| (host.clone(), self.contents(host))).chain([("this computer".to_owned(), own)]).collect()
    }
}

/// The runner powers off the hosts in this directory after the test.
fn directory() -> String {
    format!("{}/hosts", std::env::var(ktcw_runner::SANDBOX_VARIABLE).expect("set by the runner"))
}

/// The console logs of a cluster's VMs on all simulated hosts. Empty without hosts.
pub(crate) fn console_logs(cluster: &str) -> Vec<PathBuf> {
    command("find", &[&directory(), "-name", &format!("{cluster}-*.console.log")]).out.lines().map(PathBuf::from).collect()
}

fn number(host: &str) -> &str {
    host.trim_start_matches("nuc")
}

/// `ktcw-vm host <words> --yes --format json`
pub(crate) fn host_command(words: &[&str]) -> Finished {
    program(&[&["host"], words, &["--yes"], &JSON].concat())
}

/// The host of every node, according to `status`.
pub(crate) fn placement(rig: &Rig) -> BTreeMap<String, String> {
    let text = |value: &serde_json::Value| value.as_str().expect("text").to_owned();
    rig.status()["nodes"].as_array().expect("nodes").iter().map(|node| (text(&node["name"]), text(&node["host"]))).collect()
}

/// Asserts that a pod has this MTU, and that its largest packets reach the pods of all other workers.
#[track_caller]
pub(crate) fn full_size_packets_pass(rig: &Rig, mtu: u16) {
    let pods = rig.run(&["kubectl", "-n", "ktcw-system", "get", "pods", "-l", "app=witness", "-o", "json"]).exits(0).json();
    let pods = pods["items"].as_array().expect("pods");
    let addresses: Vec<&str> = pods.iter().map(|pod| pod["status"]["podIP"].as_str().expect("an address")).collect();
    assert!(addresses.len() > 1, "{addresses:?}");
    let script = format!(
        "set -e; in_pod=\"nsenter --net --target $(pgrep -xn httpd)\"; $in_pod ip -o link show dev eth0 | grep -o 'mtu [0-9]*'
        for address in {}; do $in_pod ping -q -c 1 -w 20 -M do -s {} $address >&2; done",
        addresses.join(" "),
        mtu - 28
    );
    assert_eq!(rig.on(pods[0]["spec"]["nodeName"].as_str().expect("a node"), &script), format!("mtu {mtu}"));
}
