//! Adds and removes workers and etcd members in a running cluster, and renews its certificates while a client writes.

use crate::support::rig::{Rig, eventually, host_time, libvirt_names, step};
use crate::support::writer::{all_kept, all_there, api_written_while, there_in, written_while};
use ktcw_engine::Reason;
use ktcw_engine::records::unfinished::certificates_pending;
use ktcw_state::journal;
use std::collections::BTreeMap;
use std::time::Duration;

/// The nodes' boot IDs, which change on every reboot.
fn boots(rig: &Rig, nodes: &[impl AsRef<str>]) -> BTreeMap<String, String> {
    nodes.iter().map(|node| (node.as_ref().to_owned(), rig.on(node.as_ref(), "cat /proc/sys/kernel/random/boot_id"))).collect()
}

/// The files in the cluster's `pki` and `ssh` directories, and the libvirt resources, that are named after a node.
fn traces(rig: &Rig, node: &str) -> Vec<String> {
    let of = |dir: &str| std::fs::read_dir(rig.dir().join(dir)).expect("a directory");
    let names = ["pki", "ssh"].iter().flat_map(|dir| of(dir)).map(|entry| entry.expect("an entry").file_name());
    let mut found: Vec<String> =
        names.map(|name| name.to_string_lossy().into_owned()).filter(|name| name.contains(node)).collect();
    found.extend(libvirt_names().into_iter().filter(|name| name.contains(&format!("{}-{node}", rig.cluster))));
    found
}

/// No other VM is restarted.
pub(crate) fn a_worker_comes_and_goes(rig: &Rig) {
    let workers = rig.workers().len();
    let name = format!("worker-{workers}");
    let others = rig.nodes();
    let before = boots(rig, &others);
    let added = rig.run(&["node", "add"]).exits(0);
    step(&format!("{name} added and verified in {:.1} s", added.took.as_secs_f64()));
    rig.run(&["kubectl", "wait", "--for=condition=Ready", "node", &name]).exits(0);
    let asked = format!("{workers}");
    rig.refuses(&["up", "--workers", &asked], Reason::CannotChange).exits(2).mentions(&format!("ktcw-vm node remove {name}"));
    let removed = rig.run(&["node", "remove", &name, "--yes"]).exits(0);
    step(&format!("{name} drained, removed, the rest verified in {:.1} s", removed.took.as_secs_f64()));
    let known = rig.run(&["kubectl", "get", "nodes", "-o", "name"]).exits(0).out;
    assert!(!known.contains(&name), "{known}");
    assert_eq!(traces(rig, &name), Vec::<String>::new());
    assert_eq!(rig.nodes(), others);
    assert_eq!(boots(rig, &others), before, "no other node may reboot");
    rig.up_changes_nothing(&[]);
    step("removing the last controller or an unknown node is refused");
    rig.refuses(&["node", "remove", "controller-0", "--yes"], Reason::NotRemovable).exits(2);
    rig.refuses(&["node", "remove", "worker-7", "--yes"], Reason::NotFound)
        .exits(2)
        .mentions("worker-7")
        .mentions("controller-0, worker-0");
}

/// The certificates' serial numbers, from `certs list`.
fn serials(rig: &Rig) -> BTreeMap<String, String> {
    let rows = rig.run(&["certs", "list", "--format", "json"]).exits(0).json();
    let rows = rows.as_array().expect("rows").iter();
    rows.map(|row| (row["id"].as_str().expect("id").to_owned(), row["serial"].as_str().expect("serial").to_owned())).collect()
}

/// Writes to etcd as fast as the program can start while `work` runs, and asserts that no acknowledged write was lost.
fn while_writing_to_etcd(rig: &Rig, prefix: &str, work: impl FnOnce()) {
    let ((), acknowledged) = written_while(rig, prefix, 0, work);
    all_kept(rig, prefix, &acknowledged);
}

/// The same through the API's virtual IP, for work that restarts API servers. The API may be down for less than 50 s, the node
/// monitor grace period, after which Kubernetes would mark every worker NotReady. With three API servers the address moves within
/// seconds. A single one is down while it restarts.
fn while_writing_to_the_api(rig: &Rig, config_map: &str, work: impl FnOnce()) {
    let ((), written) = api_written_while(rig, config_map, work);
    all_there(&written.acknowledged, &there_in(rig, config_map));
    let bound = host_time(Duration::from_secs(50));
    step(&format!("the longest gap between acknowledged API writes was {:.1} s", written.silence.as_secs_f64()));
    assert!(written.silence < bound, "the API was down for {:?}; the limit is {bound:?}", written.silence);
    rig.run(&["kubectl", "delete", "configmap", config_map]).exits(0);
}

pub(crate) fn certificates_are_renewed_during_writes(rig: &Rig) {
    let before = serials(rig);
    assert!(before.keys().any(|id| id.ends_with("-ca")) && before.keys().any(|id| !id.ends_with("-ca")), "{before:?}");
    let others = rig.nodes();
    let vms = boots(rig, &others);
    rig.run(&["certs", "renew", "--within", "30"]).exits(0);
    assert_eq!(serials(rig), before, "no certificate expires within 30 days");
    let renew = || {
        let renewed = rig.run(&["certs", "renew"]).exits(0);
        step(&format!("certificates renewed, in use and verified in {:.1} s", renewed.took.as_secs_f64()));
    };
    while_writing_to_etcd(rig, "renewed-", || while_writing_to_the_api(rig, "renewed", renew));
    let after = serials(rig);
    for (id, serial) in &before {
        let authority = id.ends_with("-ca");
        assert_eq!(after.get(id) == Some(serial), authority, "{id}: leaf certificates must change, CAs must not");
    }
    rig.run(&["certs", "check"]).exits(0);
    rig.run(&["kubectl", "get", "--raw", "/readyz"]).exits(0);
    assert_eq!(boots(rig, &others), vms, "no node may reboot");
    let ran = rig.run(&["doctor", "--running", "--format", "json"]);
    let lines = ran.json();
    let failed = lines.as_array().expect("lines").iter().filter(|line| line["state"] == "fail").count();
    assert_eq!((ran.code, failed), (0, 0), "{lines}");

    step("the golden snapshot has the old certificates, so its restore reopens the renewal");
    rig.run(&["down", "--keep-golden", "--yes"]).exits(0);
    rig.run(&["up", "--no-verify"]).exits(0);
    assert!(certificates_pending(&journal::read(&rig.dir().join("journal.jsonl")).expect("the journal")));
}

/// A worker that was removed and added again has the same plan, but is a new VM that older snapshots do not contain. The program
/// refuses to restore them before it changes anything, and the cluster keeps running. etcd snapshots can still be restored.
pub(crate) fn a_recreated_worker_invalidates_snapshots(rig: &Rig) {
    rig.run(&["snapshot", "delete", "golden"]).exits(0);
    rig.run(&["snapshot", "save", "earlier", "--etcd-only"]).exits(0);
    step("a snapshot cannot be restored after one of its workers was removed or recreated");
    rig.run(&["node", "add"]).exits(0);
    assert_eq!(rig.snapshots().len(), 1, "a cluster without a golden snapshot must not get one");
    rig.run(&["snapshot", "save", "with-worker"]).exits(0);
    rig.run(&["snapshot", "save", "store", "--etcd-only"]).exits(0);
    rig.run(&["node", "remove", "worker-1", "--yes"]).exits(0).mentions("with-worker");
    rig.refuses(&["snapshot", "restore", "with-worker"], Reason::Incompatible).exits(69).mentions("worker-1");
    rig.run(&["node", "add"]).exits(0);
    let journal = rig.journal();
    rig.refuses(&["snapshot", "restore", "with-worker"], Reason::Incompatible).exits(69).mentions("worker-1");
    assert!(rig.journal() == journal, "the refused restore has begun a step");
    let row = rig.snapshots().into_iter().find(|row| row["snapshot"]["name"] == "with-worker").expect("the snapshot");
    assert!(row["obstacle"].to_string().contains("worker-1"), "{row}");
    rig.run(&["snapshot", "delete", "with-worker"]).exits(0);
    step("repeating a killed node remove completes it");
    rig.killed_at(&["node", "remove", "worker-1", "--yes"], "✓ drain worker-1");
    rig.run(&["node", "remove", "worker-1", "--yes"]).exits(0);
    assert_eq!(traces(rig, "worker-1"), Vec::<String>::new());
    step("restoring an etcd snapshot does not bring back a removed node");
    rig.run(&["snapshot", "restore", "store"]).exits(0).mentions("worker-1");
    rig.run(&["kubectl", "get", "node", "worker-1"]).exits(1).mentions("NotFound");
    rig.run(&["snapshot", "delete", "store"]).exits(0);
    rig.verifies();
    step("restoring an older etcd snapshot keeps a node that was added later");
    rig.run(&["node", "add"]).exits(0);
    rig.run(&["snapshot", "restore", "earlier"]).exits(0);
    rig.run(&["kubectl", "wait", "--for=condition=Ready", "node", "worker-1"]).exits(0);
    rig.run(&["snapshot", "delete", "earlier"]).exits(0);
    rig.run(&["node", "remove", "worker-1", "--yes"]).exits(0);
}

fn members(rig: &Rig) -> Vec<String> {
    let list = rig.run(&["etcdctl", "member", "list"]).exits(0).out;
    assert!(!list.contains(", true"), "a member is still a learner: {list}");
    let mut names: Vec<String> = list.lines().filter_map(|line| line.split(", ").nth(2)).map(str::to_owned).collect();
    names.sort();
    names
}

fn controllers(count: usize) -> Vec<String> {
    (0..count).map(|i| format!("controller-{i}")).collect()
}

fn leader(rig: &Rig) -> String {
    let status = rig.run(&["status", "--format", "json"]).exits(0).json();
    let all = status["nodes"].as_array().expect("nodes").iter();
    let leads = all.filter(|node| node["etcd"]["leader"] == true || node["etcd"]["role"] == "leader");
    leads.map(|node| node["name"].as_str().expect("a name").to_owned()).next().unwrap_or_else(|| panic!("{status}"))
}

pub(crate) fn a_member_joins_and_the_leader_leaves_during_writes(rig: &Rig) {
    while_writing_to_etcd(rig, "member-", || {
        rig.run(&["node", "add", "--role", "etcd"]).exits(0);
        assert_eq!(members(rig), controllers(4));
        let leader = leader(rig);
        rig.run(&["node", "remove", &leader, "--yes"]).exits(0);
        assert_eq!(traces(rig, &leader), Vec::<String>::new());
    });
    assert_eq!(members(rig).len(), 3);
}

/// Grows etcd from 3 to 4 to 5 members while a client writes, then shrinks it to 3 by removing the leader twice. A removal that
/// would lose quorum is refused.
pub(crate) fn etcd_grows_to_five_and_shrinks_again() {
    let before = libvirt_names();
    let rig = Rig::native("members");
    let size = ["--workers", "0", "--controller-mem", "1152"];
    rig.up(&[&["--etcd", "3"], &size[..]].concat()).exits(0);
    let vms = boots(&rig, &controllers(3));
    while_writing_to_etcd(&rig, "grown-", || {
        let four = rig.run(&["node", "add", "--role", "etcd"]).exits(0);
        step(&format!("the fourth member joined, all verified in {:.1} s", four.took.as_secs_f64()));
        assert_eq!(members(&rig), controllers(4));
        let five = rig.up(&["--etcd", "5"]).exits(0);
        step(&format!("up --etcd 5 added the fifth member in {:.1} s", five.took.as_secs_f64()));
    });
    assert_eq!(members(&rig), controllers(5));
    assert_eq!(boots(&rig, &controllers(3)), vms, "no node may reboot");
    rig.up_changes_nothing(&[]);
    step("stop and start the whole cluster");
    rig.run(&["stop"]).exits(0);
    rig.run(&["start"]).exits(0);
    eventually("the cluster is healthy", Duration::from_secs(120), || rig.not_passing().0 == 0);
    while_writing_to_etcd(&rig, "shrunk-", || {
        for _ in 0..2 {
            let leader = leader(&rig);
            let gone = rig.run(&["node", "remove", &leader, "--yes"]).exits(0);
            step(&format!("the leader {leader} removed, the rest verified in {:.1} s", gone.took.as_secs_f64()));
            assert_eq!(traces(&rig, &leader), Vec::<String>::new());
        }
    });
    assert_eq!(members(&rig).len(), 3);
    step("renew the certificates of three members, one member at a time");
    certificates_are_renewed_during_writes(&rig);
    let left = rig.nodes();
    rig.run(&["stop", "--node", left[1]]).exits(0);
    rig.refuses(&["node", "remove", left[2], "--yes"], Reason::WouldLoseQuorum).exits(1);
    rig.run(&["start", "--node", left[1]]).exits(0);
    rig.run(&["down", "--yes"]).exits(0);
    assert_eq!(libvirt_names(), before);
}

/// A cluster with one etcd member grows into one that tolerates a failure.
pub(crate) fn one_member_becomes_three() {
    let rig = Rig::native("single");
    rig.up_with_room(3, &["--etcd", "1", "--workers", "0", "--controller-mem", "1152", "--no-golden"]).exits(0);
    while_writing_to_etcd(&rig, "single-", || {
        let three = rig.up(&["--etcd", "3"]).exits(0);
        step(&format!("grew from one member to three and verified in {:.1} s", three.took.as_secs_f64()));
    });
    assert_eq!(members(&rig), controllers(3));
    rig.run(&["down", "--yes"]).exits(0);
}
