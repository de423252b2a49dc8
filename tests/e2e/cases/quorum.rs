//! The guards of etcd's quorum, after a user has changed the membership by hand.

use crate::support::kernel_crashes::healthy;
use crate::support::rig::{Rig, eventually, step};
use crate::support::writer::{get, put};
use ktcw_engine::Reason;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

fn address(rig: &Rig, node: &str) -> String {
    let status = rig.status();
    let row = status["nodes"].as_array().expect("nodes").iter().find(|row| row["name"] == node).expect("the node");
    row["address"].as_str().expect("an address").to_owned()
}

fn can_write(rig: &Rig, node: &str) -> bool {
    let endpoint = format!("--endpoints=https://{}:2379", address(rig, node));
    rig.run(&["etcdctl", &endpoint, "put", "/test/quorum", node]).code == 0
}

/// The state of the finding `members` of `doctor --running`.
fn doctor_on_members(rig: &Rig) -> Value {
    let findings = rig.run_json(&["doctor", "--running"]).json();
    findings.as_array().expect("findings").iter().find(|line| line["what"] == "members").expect("a finding")["state"].clone()
}

fn status_warns_about_etcd(rig: &Rig) -> bool {
    rig.status()["warnings"]
        .as_array()
        .expect("warnings")
        .iter()
        .any(|warning| warning.as_str().expect("text").starts_with("etcd"))
}

fn a_member_may_pause(rig: &Rig) {
    assert_eq!(doctor_on_members(rig), "pass");
    assert!(!status_warns_about_etcd(rig));
    rig.run(&["pause", "--node", "controller-1"]).exits(0);
    rig.run(&["resume"]).exits(0);
}

fn no_member_may_pause_or_stop(rig: &Rig) {
    assert_eq!(doctor_on_members(rig), "fail");
    assert!(status_warns_about_etcd(rig));
    assert_eq!(rig.run_json(&["top", "--once"]).exits(0).json()["etcd_problems"].as_array().map(Vec::len), Some(1));
    rig.refuses(&["pause", "--node", "controller-1"], Reason::WouldLoseQuorum).exits(1);
    rig.refuses(&["stop", "--node", "controller-1"], Reason::WouldLoseQuorum).exits(1);
}

pub(crate) fn a_voter_that_never_started_counts(rig: &Rig) {
    let peer_url = format!("--peer-urls=https://{}:2390", address(rig, "controller-0"));
    let mut added = String::new();
    // After a restore, etcd refuses until its members have been connected for some seconds.
    eventually("etcd to add a member", Duration::from_secs(30), || {
        added = rig.run(&["etcdctl", "member", "add", "fourth", &peer_url]).out;
        added.contains("added")
    });
    let id = added.split_whitespace().nth(1).expect("an ID");
    no_member_may_pause_or_stop(rig);
    rig.run(&["drill", "run", "leader-kill"]).exits(1).mentions(id);
    assert!(can_write(rig, "controller-0"));

    rig.run(&["etcdctl", "member", "remove", id]).exits(0);
    a_member_may_pause(rig);
}

pub(crate) fn a_member_that_was_restored_alone_does_not_count_and_can_be_replaced(rig: &Rig) {
    rig.on(
        "controller-0",
        "set -e; cd /var/lib/etcd; etcdctl snapshot save /root/etcd.db; etcdutl snapshot restore /root/etcd.db --data-dir restored
         systemctl stop etcd; mv data old; mv restored data; systemctl start etcd",
    );
    eventually("both clusters to write", Duration::from_secs(30), || {
        can_write(rig, "controller-0") && can_write(rig, "controller-1")
    });
    no_member_may_pause_or_stop(rig);
    rig.refuses(&["node", "remove", "controller-1", "--yes", "--force"], Reason::WouldLoseQuorum).exits(1);
    rig.run(&["snapshot", "save", "--etcd-only", "mixed"]).exits(1).mentions("controller-0");
    assert!(can_write(rig, "controller-1"));

    step("the repair: the restored member goes");
    rig.run(&["node", "remove", "controller-0", "--yes"]).exits(0);
    assert!(!status_warns_about_etcd(rig));
    healthy(rig);
}

const LOSE_DATA: &str = "systemctl stop etcd && rm -r /var/lib/etcd/data";

/// The ID of each member, by its name.
fn member_ids(rig: &Rig) -> BTreeMap<String, Value> {
    let list = rig.run(&["etcdctl", "member", "list", "-w", "json"]).exits(0).json();
    let members = list["members"].as_array().expect("members").iter();
    members.map(|member| (member["name"].as_str().expect("a name").to_owned(), member["ID"].clone())).collect()
}

pub(crate) fn up_replaces_a_member_only_if_its_data_is_missing_or_damaged(rig: &Rig) {
    let damage = "systemctl stop etcd && dd if=/dev/zero of=/var/lib/etcd/data/member/snap/db bs=4096 count=16 conv=notrunc";
    put(rig, "kept", "yes");
    for (node, script, is_replaced) in
        [("controller-0", "systemctl stop etcd", false), ("controller-1", LOSE_DATA, true), ("controller-2", damage, true)]
    {
        let mut before = member_ids(rig);
        rig.on(node, script);
        let up = rig.up(&[]).exits(0);
        step(&format!("{node}: up took {:.1} s", up.took.as_secs_f64()));
        let mut after = member_ids(rig);
        assert_eq!(before.remove(node) != after.remove(node), is_replaced, "{node}");
        assert_eq!(before, after);
        rig.run(&["etcd", "show", "kept", "--member", node]).exits(0).mentions("yes");
    }
    rig.on("controller-2", "ls /var/lib/etcd/old-data-*/member/wal/*.wal && test ! -e /run/containers/systemd/etcd.container");
    assert_eq!(rig.on("controller-2", "systemctl show -P NeedDaemonReload etcd").trim(), "no");
}

pub(crate) fn without_a_quorum_up_changes_nothing_and_its_way_back_works(rig: &Rig) {
    put(rig, "kept", "yes");
    let lost = ["controller-1", "controller-2"];
    rig.on_each(&lost, LOSE_DATA);
    rig.refuses(&["up"], Reason::Damaged).exits(1).mentions("snapshot save rescue --etcd-only --force");
    rig.on_each(&lost, "test ! -e /var/lib/etcd/data && ! systemctl is-active etcd");
    rig.run(&["snapshot", "save", "rescue", "--etcd-only"]).exits(3);
    rig.run(&["snapshot", "save", "rescue", "--etcd-only", "--force"]).exits(0);
    step("after a restart, the survivor serves no client, so its file is copied");
    rig.run(&["snapshot", "delete", "rescue"]).exits(0);
    rig.on("controller-0", "systemctl stop etcd && systemctl start --no-block etcd");
    rig.run(&["snapshot", "save", "rescue", "--etcd-only", "--force"]).exits(0).mentions("file of controller-0");
    rig.run(&["snapshot", "restore", "rescue"]).exits(0);
    assert_eq!(get(rig, "kept"), "yes");
    rig.run(&["snapshot", "delete", "rescue"]).exits(0);
}
