//! Snapshots of all VMs: a restore discards what was written after the save.

use crate::support::clocks::clocks_are_right;
use crate::support::kernel_crashes::healthy;
use crate::support::random::{drawn_since_restore, have_nothing_in_common, start_drawing};
use crate::support::rig::{JSON, Rig, step, virsh};
use crate::support::writer::{get, put};
use ktcw_engine::Reason;
use serde_json::Value;

/// `up` restores the cluster as the first `up` left it.
pub(crate) fn up_restores_the_golden_snapshot_after_down(cluster: &Rig) {
    let controllers = cluster.controllers().len().to_string();
    let workers = cluster.workers().len().to_string();
    let size = ["--etcd", &controllers, "--workers", &workers];
    put(cluster, "later", "lost");
    cluster.run(&["snapshot", "save", "later", "--force"]).exits(0);
    cluster.refuses(&["down", "--keep-golden"], Reason::NeedsTerminal).exits(2).mentions("later");
    cluster.run(&["down", "--yes", "--keep-golden"]).exits(0).mentions("later");
    assert_eq!(cluster.status()["golden_only"], true);
    assert!(!virsh(&["list", "--name"]).exits(0).out.contains(&cluster.domain("")), "no VM runs");
    assert!(
        !virsh(&["net-list", "--all", "--name"]).exits(0).out.contains(&format!("ktcw-{}", cluster.cluster)),
        "no network is left"
    );
    cluster.run(&["status"]).exits(0).mentions(&format!("ktcw-vm up -c {}", cluster.cluster));
    step("up refuses another size that does not fit the host, and asks before it replaces the cluster");
    let giant = ["up", "--etcd", "7", "--workers", "0", "--controller-mem", "65536", "--yes"];
    cluster.refuses(&giant, Reason::HostUnfit).exits(69);
    cluster.refuses(&["up", "--etcd", "1", "--workers", "0"], Reason::NeedsTerminal).exits(2).mentions("--yes");
    let up = cluster.up_from_golden(&size);
    step(&format!("restored and verified in {:.1} s", up.took.as_secs_f64()));
    assert_eq!(get(cluster, "later"), "", "written after the golden snapshot");
    assert_eq!(current(cluster), "golden");
    assert_eq!(cluster.snapshots().len(), 1, "the other snapshots are gone");
    // A control loop that lost its lease when the clocks were set restarts a little later, and `up` waits for it.
    let up = || cluster.up_with_golden(&[size.as_slice(), &JSON].concat()).exits(0);
    assert!((0..3).any(|_| up().changed_nothing()), "every up finds something to do");
    healthy(cluster);
}

pub(crate) fn a_restore_discards_later_writes(cluster: &Rig) {
    let controllers = cluster.controllers();
    put(cluster, "lab", "before");
    start_drawing(cluster, &controllers);
    let saved = cluster.run(&["snapshot", "save", "one", "-m", "before the lab", "--format", "json"]).exits(0);
    let record = saved.json();
    step(&format!(
        "saved in {:.1} s: suspended at most {} µs apart, for {} ms, {} MiB",
        saved.took.as_secs_f64(),
        record["snapshot"]["skew_at_most_us"],
        record["snapshot"]["stood_ms"],
        record["snapshot"]["bytes"].as_u64().expect("bytes") >> 20
    ));
    assert!(record["snapshot"]["skew_at_most_us"].as_u64().expect("a skew") > 0, "the skew must be measured");
    assert_eq!(record["snapshot"]["members"].as_object().map(serde_json::Map::len), Some(controllers.len()), "{record}");
    put(cluster, "lab", "after");
    let restored = cluster.run(&["snapshot", "restore", "one"]).exits(0).mentions("random.reseeded");
    step(&format!("restored and verified in {:.1} s", restored.took.as_secs_f64()));
    assert_eq!(get(cluster, "lab"), "before");
    clocks_are_right(cluster, &cluster.nodes());

    step("a second restore generates different random numbers");
    let first = drawn_since_restore(cluster, &controllers);
    cluster.run(&["snapshot", "restore", "one", "--no-verify"]).exits(0);
    have_nothing_in_common(&first, &drawn_since_restore(cluster, &controllers));
    a_snapshot_of_another_qemu_is_refused(cluster);
    assert_eq!(get(cluster, "lab"), "before");

    cluster.refuses(&["snapshot", "save", "one"], Reason::AlreadyExists).exits(2);
    cluster.refuses(&["snapshot", "restore", "two"], Reason::NotFound).exits(2).mentions("golden, one");
    cluster.refuses(&["snapshot", "delete", "two"], Reason::NotFound).exits(2).mentions("golden, one");
    cluster.run(&["snapshot", "list"]).exits(0).mentions("golden").mentions("before the lab");
    assert_eq!(current(cluster), "one");
    cluster.run(&["snapshot", "delete", "one"]).exits(0);
    cluster.disks_lack_snapshot("ktcw.one");
    cluster.run(&["etcdctl", "del", "lab"]).exits(0);
    healthy(cluster);
}

/// The name of the snapshot that was saved or restored last.
fn current(cluster: &Rig) -> Value {
    let row = cluster.snapshots().into_iter().find(|row| row["current"] == true).expect("a current snapshot");
    row["snapshot"]["name"].clone()
}

fn a_snapshot_of_another_qemu_is_refused(cluster: &Rig) {
    let path = cluster.dir().join("snapshots/one.json");
    let record = std::fs::read_to_string(&path).expect("the record");
    let older = record.replace("\"qemu_version\": \"", "\"qemu_version\": \"0.");
    // With its checksum the changed file would be refused as damaged.
    let older = older.split_once(",\n  \"sum\": \"").map_or_else(|| older.clone(), |(body, _)| format!("{body}\n}}\n"));
    let version = older.split("\"qemu_version\": \"").nth(1).and_then(|rest| rest.split('"').next()).expect("a version");
    // The error shortens long versions.
    let version: String = version.chars().take(12).collect();
    std::fs::write(&path, older).expect("written");
    cluster.refuses(&["snapshot", "restore", "one"], Reason::Incompatible).exits(69).mentions(&version);
    std::fs::write(&path, record).expect("put back");
}
