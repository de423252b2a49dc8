//! Reasons to refuse a drill before anything is changed, tested on fake etcd members.

use crate::fake::{Reply, Vms, member, member_list, message, number, unused_address};
use crate::run::options::{RunError, Stage};
use crate::run::run;
use crate::samples::{etcd_cluster, options};
use ktcw_fault::model::fault_log::{FaultLog as _, MemoryLog};
use ktcw_fault::model::restore_limits::InsufficientSpace;
use ktcw_fault::model::target::NoTarget;
use ktcw_judge::file::catalogue::find;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The status that a fake member reports.
#[derive(Clone, Copy)]
struct Status {
    id: u64,
    leader: u64,
    held: u64,
    /// Number of the alarm in etcd's API; 0: none.
    alarm: u64,
    /// How many voters it lists.
    voters: u8,
}

const HEALTHY: Status = Status { id: 1, leader: 1, held: 20 << 20, alarm: 0, voters: 1 };

/// The reply to a request. Field numbers are those of `rpc.proto`.
fn reply(path: &str, status: Status) -> Vec<u8> {
    let header = [number(1, 7), number(2, status.id), number(3, 5), number(4, 2)].concat();
    match path {
        "/etcdserverpb.Maintenance/Status" => {
            [message(1, &header), number(3, status.held), number(4, status.leader), number(5, 9), number(6, 2)].concat()
        }
        "/etcdserverpb.Cluster/MemberList" => [message(1, &header), member_list(status.voters)].concat(),
        "/etcdserverpb.Maintenance/Alarm" if status.alarm == 0 => message(1, &header),
        "/etcdserverpb.Maintenance/Alarm" => {
            [message(1, &header), message(2, &[number(1, status.id), number(2, status.alarm)].concat())].concat()
        }
        other => panic!("{other} is not asked before a drill"),
    }
}

/// Starts a fake member with this status.
async fn one(status: Status) -> SocketAddr {
    member(Arc::new(move |path: &str, _: &[u8]| Reply::Answer(reply(path, status)))).await
}

/// Runs a drill that must be refused, and returns the reason. Asserts that nothing was changed.
async fn refused(drill: &str, members: &[SocketAddr]) -> RunError {
    refused_on(Vms::default(), drill, members).await
}

async fn refused_on(vms: Vms, drill: &str, members: &[SocketAddr]) -> RunError {
    let log = MemoryLog::default();
    let drill = find(drill).expect("there");
    let error = run(&drill, &etcd_cluster(members), &vms, &log, &options(|_| ())).await.expect_err("refused");
    assert_eq!(vms.done(), Vec::<String>::new(), "{error}");
    assert!(log.pending().expect("a list").is_empty(), "{error}");
    error
}

/// Runs a drill that must be refused because the cluster is not healthy, and returns the message.
async fn unhealthy(members: &[SocketAddr]) -> String {
    let error = refused("leader-kill", members).await;
    assert!(matches!(error, RunError::Unhealthy(_)), "{error}");
    error.to_string()
}

#[tokio::test]
async fn a_cluster_with_an_alarm_is_refused() {
    let mut messages = Vec::new();
    for (alarm, name) in [(1, "NOSPACE"), (2, "CORRUPT")] {
        let message = unhealthy(&[one(Status { alarm, ..HEALTHY }).await]).await;
        assert!(message.contains(name), "{message}");
        messages.push(message);
    }
    insta::assert_snapshot!(messages.join("\n"));
    // Without an alarm, the precheck continues with the targets.
    let error = refused("leader-kill", &[one(HEALTHY).await]).await;
    assert!(matches!(error, RunError::NoTarget(NoTarget::Members { needs: 3, has: 1, .. })), "{error}");
}

#[tokio::test]
async fn a_cluster_with_a_voter_that_is_not_ours_is_refused() {
    let message = unhealthy(&[one(Status { voters: 2, ..HEALTHY }).await]).await;
    assert!(message.contains("counts for the quorum"), "{message}");
}

/// These problems are not leftovers of a drill, so a repair would not help.
#[tokio::test]
async fn an_unhealthy_etcd_cluster_is_refused() {
    let mut messages = Vec::new();
    for leaders in [[0, 0, 0], [1, 2, 1], [1, 1, 0], [1, 1, 9]] {
        let mut members = Vec::new();
        for (id, leader) in (1..).zip(leaders) {
            members.push(one(Status { id, leader, ..HEALTHY }).await);
        }
        messages.push(format!("{leaders:?}: {}", unhealthy(&members).await));
    }
    let members = [one(HEALTHY).await, one(Status { id: 2, ..HEALTHY }).await, unused_address()];
    messages.push(unhealthy(&members).await);
    insta::assert_snapshot!(messages.join("\n"));
}

#[tokio::test]
async fn a_large_database_is_not_filled_beyond_its_disk() {
    let error = refused("full-quota", &[one(Status { held: 700 << 20, ..HEALTHY }).await]).await;
    assert!(matches!(error, RunError::NoTarget(NoTarget::InsufficientSpace { room: 16, held: 700, .. })), "{error}");
}

/// The only copy of the data would be on the host, and no repair could restore it.
#[tokio::test]
async fn a_database_too_large_to_restore_is_not_wiped() {
    let vms = Vms::with_room(1850 << 20);
    let error = refused_on(vms, "disaster-restore", &[one(Status { held: 950 << 20, ..HEALTHY }).await]).await;
    let RunError::NoTarget(NoTarget::NotRestorable { why, .. }) = &error else { panic!("{error}") };
    assert_eq!(*why, InsufficientSpace { database: 950, needed: 2092, available: 1850, max_database: 829 });
    insta::assert_snapshot!(error.to_string());
}

/// The precheck waits up to a boot timeout for a VM without SSH. It must report this and react to Ctrl-C.
#[tokio::test]
async fn ctrl_c_works_while_vms_do_not_respond() {
    let vms = Vms::silent();
    let log = MemoryLog::default();
    let heard = Arc::new(Mutex::new(Vec::new()));
    let stages = heard.clone();
    let options = options(move |stage| stages.lock().expect("stages").push(stage));
    let drill = find("leader-kill").expect("there");
    let etcd_cluster = etcd_cluster(&[]);
    let interrupter = async {
        while heard.lock().expect("stages").is_empty() {
            tokio::task::yield_now().await;
        }
        options.cancel.cancel();
    };
    let both = async { tokio::join!(run(&drill, &etcd_cluster, &vms, &log, &options), interrupter).0 };
    let ended = tokio::time::timeout(Duration::from_secs(60), both).await.expect("heard in time");
    assert!(matches!(ended, Err(RunError::NotStarted)), "{:?}", ended.map(|_| ()));
    assert_eq!(*heard.lock().expect("stages"), [Stage::Precheck, Stage::Other], "etcd's problem is reported during the wait");
    assert_eq!(vms.done(), Vec::<String>::new());
    assert!(log.pending().expect("a list").is_empty());
}
