//! What `up` creates, and that a second `up` changes nothing.

use super::{Cluster, NODES, SIZE, ready};
use crate::clocks::clocks_are_right;
use crate::identities::{all_differ, lease_holders, of_vms};
use crate::rig::{Rig, program, step};
use ktcw_engine::Reason;
use serde_json::Value;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;

/// The systemd units of all node roles.
const UNITS: &str = "etcd kube-apiserver kube-controller-manager kube-scheduler keepalived ktcw-apiserver-ready containerd kubelet \
    kube-proxy ssh";

#[test]
fn a_new_cluster_passes_verify() {
    let cluster = ready();
    cluster.verifies();
    let ran = cluster.run(&["verify"]).exits(0).mentions("controller-0…2");
    step(&format!("verify took {:.1} s", ran.took.as_secs_f64()));
    cluster.unchanged();
}

#[test]
fn vms_start_from_memory_and_share_no_identity() {
    let cluster = ready();
    let steps = cluster.creation().steps;
    assert!(NODES.iter().all(|node| steps.contains(&format!("load memory image {node}"))), "{steps:?}");
    all_differ(of_vms(&cluster, &NODES));
    all_differ(cluster.on_each(&NODES, "cat /sys/class/net/eth0/address"));
    all_differ(lease_holders(&cluster));
    clocks_are_right(&cluster, &NODES);
    // systemd logs its first message before `up` can set the clock. If the clock were set too late, that message would have the
    // time at which the memory image was captured.
    let first_message = "journalctl --quiet --output short-unix --boot 0 | head -n 1 | cut -d . -f 1";
    let created = std::fs::metadata(cluster.dir().join("ssh/id_ed25519")).expect("a key");
    for time in cluster.on_each(&NODES, first_message) {
        assert!(time.parse::<i64>().expect("seconds") >= created.mtime() - 1, "{time} is before the cluster was created");
    }
    cluster.unchanged();
}

#[test]
fn a_second_up_changes_nothing() {
    let cluster = ready();
    let first = identity(&cluster);
    let again = cluster.up_changes_nothing(&SIZE);
    step(&format!("the second up took {:.1} s", again.took.as_secs_f64()));
    assert_eq!(identity(&cluster), first);
    step("without flags it keeps the size");
    assert!(cluster.run_json(&["up", "--no-verify"]).exits(0).changed_nothing());
    step("another size or network is refused");
    cluster.refuses(&["up", "--etcd", "1", "--workers", "2"], Reason::CannotChange).exits(2).mentions("node remove controller-1");
    cluster.run(&["up", "--isolated", "--subnet", "10.99.9.0/24"]).exits(2).mentions("--isolated").mentions("--subnet");
    step("down refuses a libvirt connection other than the cluster's");
    cluster.refuses(&["down", "--yes", "--connect", "test:///default"], Reason::OtherLibvirt).exits(2);
    assert_eq!(identity(&cluster), first);
    cluster.unchanged();
}

/// `image list --sbom` lists exactly the packages installed on a node, and includes etcd's Go modules.
#[test]
fn the_bill_of_materials_lists_what_is_installed() {
    let cluster = ready();
    let bill = program(&["image", "list", "--sbom"]).exits(0).json();
    let listed: BTreeMap<String, String> = serde_json::from_value(bill["guest_packages"].clone()).expect("packages");
    let installed = cluster.on("worker-0", "dpkg-query -W -f '${Package} ${Version}\n'");
    let installed: BTreeMap<String, String> =
        installed.lines().filter_map(|line| line.split_once(' ')).map(|(name, version)| (name.into(), version.into())).collect();
    assert!(installed.len() > 50, "{installed:?}");
    assert_eq!(listed, installed, "the bill of materials differs from dpkg on a node");
    assert!(bill["go_modules"]["etcd"]["go.etcd.io/raft/v3"].as_str().is_some_and(|version| version.starts_with('v')), "{bill}");
    cluster.unchanged();
}

#[test]
fn cloud_init_accepts_every_nodes_user_data() {
    let cluster = ready();
    for (node, schema) in NODES.iter().zip(cluster.on_each(&NODES, "cloud-init schema --system 2>&1")) {
        assert!(schema.contains("Valid"), "{node}: {schema}");
    }
    cluster.unchanged();
}

/// Boot IDs, start times of units, serial numbers and etcd's term: they change when something is restarted or replaced.
fn identity(cluster: &Cluster) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    // For a unit that a node does not have, systemctl prints only the name.
    let starts = format!("systemctl show --property=Id,NRestarts,ExecMainStartTimestampMonotonic {UNITS}");
    let starts = cluster.on_each(&NODES, &format!("cat /proc/sys/kernel/random/boot_id; {starts}"));
    for (node, starts) in NODES.iter().zip(starts) {
        assert!(starts.contains("containerd.service"), "{node}: {starts}");
        all.insert((*node).to_owned(), starts);
    }
    let certs = cluster.run(&["certs", "list", "--format", "json"]).exits(0).json();
    let rows = certs.as_array().expect("rows");
    assert!(!rows.is_empty(), "no certificate is listed");
    for row in rows {
        all.insert(format!("{} serial", row["id"]), row["serial"].as_str().expect("a serial number").to_owned());
    }
    all.insert("term".into(), term(cluster).to_string());
    all
}

/// etcd's term; exactly one member is the leader.
fn term(cluster: &Rig) -> u64 {
    let status = cluster.status();
    let nodes = status["nodes"].as_array().expect("nodes").clone();
    let leaders: Vec<&Value> = nodes.iter().filter(|node| node["etcd"]["leader"] == true).collect();
    assert_eq!(leaders.len(), 1, "{status}");
    leaders[0]["etcd"]["term"].as_u64().expect("term")
}
