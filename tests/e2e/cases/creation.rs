//! What `up` creates, that a second `up` changes nothing, and that `down` leaves nothing.

use super::secrets::{arguments_while, up_has_passed_no_key};
use crate::support::clocks::clocks_are_right;
use crate::support::identities::{all_differ, lease_holders, of_vms};
use crate::support::lan::Lan;
use crate::support::rig::{JSON, Rig, libvirt_names, program, step};
use ktcw_engine::Reason;
use ktcw_runner::{SANDBOX_VARIABLE, Shape};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The systemd units of all node roles.
const UNITS: &str = "etcd kube-apiserver kube-controller-manager kube-scheduler keepalived ktcw-apiserver-ready containerd kubelet \
    kube-proxy ssh";

/// Creates a shared cluster. Its VMs must start from memory, and no process on the host may get a key as an argument.
pub(crate) fn create(shape: &Shape) {
    let rig = &Rig::shared();
    if shape.hosts > 0 {
        Lan::of(shape.hosts);
    }
    std::fs::write(names_file(), libvirt_names().join("\n")).expect("written");
    let options = [&shape.up_options()[..], &JSON, &["--timings"]].concat();
    let (up, arguments) = arguments_while(|| rig.up_with_golden(&options));
    let up = up.exits(0);
    let summary = up.last_event();
    step(&format!("up took {} s, with a time dilation of {}", up.took.as_secs(), rig.dilation()));
    assert!(summary["golden"]["kept_ms"].is_u64(), "up has saved no golden snapshot: {summary}");
    up_has_passed_no_key(rig, &arguments);
    if shape.hosts == 0 {
        let has_step =
            |name: String| summary["timings"].as_array().expect("timings").iter().any(|timing| timing["step"] == *name);
        assert!(rig.nodes().iter().all(|node| has_step(format!("load memory image {node}"))), "{summary}");
        clocks_are_right(rig, &rig.nodes());
    }
}

pub(crate) fn a_new_cluster_passes_verify(cluster: &Rig) {
    let controllers = if cluster.controllers().len() == 3 { "controller-0…2" } else { "controller-0" };
    let ran = cluster.run(&["verify"]).exits(0).mentions(controllers);
    step(&format!("verify took {:.1} s", ran.took.as_secs_f64()));
}

pub(crate) fn vms_share_no_identity(cluster: &Rig) {
    let nodes = cluster.nodes();
    all_differ(of_vms(cluster, &nodes));
    all_differ(cluster.on_each(&nodes, "cat /sys/class/net/eth0/address"));
    all_differ(lease_holders(cluster));
    clocks_are_right(cluster, &nodes);
    // systemd logs its first message before `up` can set the clock. If the clock were set too late, that message would have the
    // time at which the memory image was captured.
    let first_message = "journalctl --quiet --output short-unix --boot 0 | head -n 1 | cut -d . -f 1";
    let created = std::fs::metadata(cluster.dir().join("ssh/id_ed25519")).expect("a key");
    for time in cluster.on_each(&nodes, first_message) {
        assert!(time.parse::<i64>().expect("seconds") >= created.mtime() - 1, "{time} is before the cluster was created");
    }
}

pub(crate) fn a_second_up_changes_nothing(cluster: &Rig) {
    let first = identity(cluster);
    let controllers = cluster.controllers().len().to_string();
    let workers = cluster.workers().len().to_string();
    let again = cluster.up_changes_nothing(&["--etcd", &controllers, "--workers", &workers]);
    step(&format!("the second up took {:.1} s", again.took.as_secs_f64()));
    assert_eq!(identity(cluster), first);
    step("without flags it keeps the size");
    assert!(cluster.run_json(&["up", "--no-verify"]).exits(0).changed_nothing());
    step("another size or network is refused");
    cluster.refuses(&["up", "--workers", "0"], Reason::CannotChange).exits(2).mentions("node remove worker-0");
    if controllers != "1" {
        cluster.refuses(&["up", "--etcd", "1"], Reason::CannotChange).exits(2).mentions("node remove controller-1");
    }
    cluster.run(&["up", "--isolated", "--subnet", "10.99.9.0/24"]).exits(2).mentions("--isolated").mentions("--subnet");
    step("down refuses a libvirt connection other than the cluster's");
    cluster.refuses(&["down", "--yes", "--connect", "test:///default"], Reason::OtherLibvirt).exits(2);
    assert_eq!(identity(cluster), first);
}

/// `image list --sbom` lists exactly the packages installed on a node, and includes etcd's Go modules.
pub(crate) fn the_bill_of_materials_lists_what_is_installed(cluster: &Rig) {
    let bill = program(&["image", "list", "--sbom"]).exits(0).json();
    let listed: BTreeMap<String, String> = serde_json::from_value(bill["guest_packages"].clone()).expect("packages");
    let installed = cluster.on("worker-0", "dpkg-query -W -f '${Package} ${Version}\n'");
    let installed: BTreeMap<String, String> =
        installed.lines().filter_map(|line| line.split_once(' ')).map(|(name, version)| (name.into(), version.into())).collect();
    assert!(installed.len() > 50, "{installed:?}");
    assert_eq!(listed, installed, "the bill of materials differs from dpkg on a node");
    assert!(bill["go_modules"]["etcd"]["go.etcd.io/raft/v3"].as_str().is_some_and(|version| version.starts_with('v')), "{bill}");
}

pub(crate) fn cloud_init_accepts_every_nodes_user_data(cluster: &Rig) {
    for (node, schema) in cluster.nodes().iter().zip(cluster.on_each(&cluster.nodes(), "cloud-init schema --system 2>&1")) {
        assert!(schema.contains("Valid"), "{node}: {schema}");
    }
}

/// Boot IDs, start times of units, serial numbers and etcd's term: they change when something is restarted or replaced.
fn identity(cluster: &Rig) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    // For a unit that a node does not have, systemctl prints only the name.
    let starts = format!("systemctl show --property=Id,NRestarts,ExecMainStartTimestampMonotonic {UNITS}");
    let starts = cluster.on_each(&cluster.nodes(), &format!("cat /proc/sys/kernel/random/boot_id; {starts}"));
    for (node, starts) in cluster.nodes().iter().zip(starts) {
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

pub(crate) fn a_killed_down_is_repeated_and_leaves_nothing(cluster: &Rig) {
    cluster.run(&["snapshot", "delete", "golden"]).exits(0);
    assert_eq!(cluster.snapshots(), Vec::<Value>::new());
    cluster.disks_lack_snapshot("ktcw.");
    // `down` prints the network's name when it gets to the network, after the VMs.
    cluster.killed_at(&["down", "--yes"], &format!("ktcw-{}", cluster.cluster));
    cluster.run(&["down", "--yes"]).exits(0);
    is_gone(cluster);
    let again = cluster.run_json(&["down", "--yes"]).exits(0).json();
    assert!(["domains", "networks", "pools"].iter().all(|kind| again[*kind] == json!([])), "{again}");
}

/// Has the result of `libvirt_names` from before the shared cluster was created. The runner keeps it with the cluster.
fn names_file() -> PathBuf {
    Path::new(&std::env::var(SANDBOX_VARIABLE).expect("set by the runner")).join("names-before-up")
}

/// Asserts that nothing is left of the shared cluster.
#[track_caller]
pub(crate) fn is_gone(cluster: &Rig) {
    // Network namespaces belong to the whole host, whose others may have changed since.
    let is_in_sandbox = |name: &&str| !name.starts_with("namespace ");
    let before = std::fs::read_to_string(names_file()).expect("written at the creation");
    let now = libvirt_names().join("\n");
    assert_eq!(now.lines().filter(is_in_sandbox).collect::<Vec<_>>(), before.lines().filter(is_in_sandbox).collect::<Vec<_>>());
    assert!(!cluster.dir().exists());
}

/// systemd warns about a unit that has "changed on disk", which would send a learner the wrong way.
pub(crate) fn only_an_edited_unit_is_said_to_have_changed(rig: &Rig) {
    let stale = "systemctl show -P NeedDaemonReload '*.service' | grep -c yes || true";
    assert!(rig.on_each(&rig.nodes(), stale).iter().all(|count| count.trim() == "0"));
    assert_eq!(rig.on("controller-0", "systemctl show -P UnitFileState keepalived").trim(), "enabled");
    let edit = "unit=/etc/containers/systemd/etcd.container; cp -p $unit /tmp/kept; touch $unit";
    assert_eq!(rig.on("controller-0", &format!("{edit}; {stale}; touch -r /tmp/kept $unit; rm /tmp/kept")).trim(), "1");
}
