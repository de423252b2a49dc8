//! Reasons to refuse a drill before anything is changed, tested on fake etcd members.

use crate::model::catalogue::find;
use crate::model::injector::{FaultLog as _, MemoryLog};
use crate::run::fake::{Machines, Reply, etcd_cluster, member, message, number, options, unused_address};
use crate::run::options::RunError;
use crate::run::run;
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
}

const HEALTHY: Status = Status { id: 1, leader: 1, held: 20 << 20, alarm: 0 };

/// The reply to a request. Field numbers are those of `rpc.proto`.
fn reply(path: &str, status: Status) -> Vec<u8> {
    let header = [number(1, 7), number(2, status.id), number(3, 5), number(4, 2)].concat();
    match path {
        "/etcdserverpb.Maintenance/Status" => {
            [message(1, &header), number(3, status.held), number(4, status.leader), number(5, 9), number(6, 2)].concat()
        }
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
async fn refused(drill: &str, members: &[SocketAddr]) -> String {
    refused_on(Machines::default(), drill, members).await
}

async fn refused_on(machines: Machines, drill: &str, members: &[SocketAddr]) -> String {
    let log = MemoryLog::default();
    let drill = find(drill).expect("there");
    let error = run(&drill, &etcd_cluster(members), &machines, &log, &options(|_| ())).await.expect_err("refused").to_string();
    assert!(error.starts_with("no fault was injected: "), "{error}");
    assert_eq!(machines.done(), Vec::<String>::new(), "{error}");
    assert!(log.pending().expect("a list").is_empty(), "{error}");
    error
}

#[tokio::test]
async fn a_cluster_with_an_alarm_is_refused() {
    for (alarm, name) in [(1, "NOSPACE"), (2, "CORRUPT")] {
        let message = refused("leader-kill", &[one(Status { alarm, ..HEALTHY }).await]).await;
        assert!(message.contains(&format!("etcd member 0000000000000001 has raised the alarm {name}")), "{message}");
    }
    // Without an alarm, the precheck continues with the targets.
    let message = refused("leader-kill", &[one(HEALTHY).await]).await;
    assert!(message.contains("leader-kill needs 3 etcd members, the cluster has 1"), "{message}");
}

/// These are not leftovers of a drill, so a repair would not help.
#[tokio::test]
async fn an_unhealthy_etcd_cluster_is_refused() {
    for (leaders, why) in [
        ([0, 0, 0], "etcd has no leader"),
        ([1, 2, 1], "2 etcd members claim to be the leader"),
        ([1, 1, 0], "controller-2 has no leader"),
        ([1, 1, 9], "members follow 2 different leaders"),
    ] {
        let mut members = Vec::new();
        for (id, leader) in (1..).zip(leaders) {
            members.push(one(Status { id, leader, ..HEALTHY }).await);
        }
        let message = refused("leader-kill", &members).await;
        assert!(message.contains(&format!("the cluster is not healthy: {why}")), "{message}");
    }
    let members = [one(HEALTHY).await, one(Status { id: 2, ..HEALTHY }).await, unused_address().await];
    let message = refused("leader-kill", &members).await;
    assert!(message.contains("the cluster is not healthy: etcd does not respond on controller-2"), "{message}");
}

#[tokio::test]
async fn a_large_database_is_not_filled_beyond_its_disk() {
    let message = refused("full-quota", &[one(Status { held: 700 << 20, ..HEALTHY }).await]).await;
    assert!(message.contains("full-quota adds 16 MiB to an etcd database of 700 MiB"), "{message}");
}

/// The only copy of the data would be on the host, and no repair could restore it.
#[tokio::test]
async fn a_database_too_large_to_restore_is_not_wiped() {
    let machines = Machines::with_room(1850 << 20);
    let message = refused_on(machines, "disaster-restore", &[one(Status { held: 950 << 20, ..HEALTHY }).await]).await;
    assert!(message.contains("disaster-restore: restoring an etcd database of 950 MiB needs 2092 MiB"), "{message}");
    assert!(message.ends_with("accepted: up to 829 MiB"), "{message}");
}

/// The precheck waits up to a boot timeout for a machine without SSH. It must report this and react to Ctrl-C.
#[tokio::test]
async fn ctrl_c_works_while_machines_do_not_respond() {
    let (machines, log) = (Machines::silent(), MemoryLog::default());
    let heard = Arc::new(Mutex::new(Vec::new()));
    let lines = heard.clone();
    let options = options(move |line| lines.lock().expect("lines").push(line.to_owned()));
    let (drill, etcd_cluster) = (find("leader-kill").expect("there"), etcd_cluster(&[]));
    let interrupter = async {
        while heard.lock().expect("lines").is_empty() {
            tokio::task::yield_now().await;
        }
        options.cancel.cancel();
    };
    let both = async { tokio::join!(run(&drill, &etcd_cluster, &machines, &log, &options), interrupter).0 };
    let ended = tokio::time::timeout(Duration::from_secs(10), both).await.expect("heard in time");
    assert!(matches!(ended, Err(RunError::NotStarted)), "{:?}", ended.map(|_| ()));
    assert_eq!(*heard.lock().expect("lines"), ["checking for leftovers of earlier drills"]);
    assert_eq!(machines.done(), Vec::<String>::new());
    assert!(log.pending().expect("a list").is_empty());
}
