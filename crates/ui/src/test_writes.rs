//! Writes that show whether etcd can commit. They pass through Raft and onto the disks like any other, but change no key.

use crate::hub::Hub;
use etcd_client::{Client, Compare, CompareOp, Txn, TxnOp};
use ktcw_commands::inspect::top::Poller;
use ktcw_model::cluster_time;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

const KEY: &str = "/ktcw-vm/test-write";
const INTERVAL: Duration = Duration::from_millis(250);
/// A write that takes longer has failed. It is shorter than an election, and long enough for a link that the page has slowed.
const TIMEOUT: Duration = Duration::from_millis(900);

/// Writes while the switch is on.
pub(crate) async fn run(poller: &Poller, hub: &Hub) -> Infallible {
    let mut tick = cluster_time::interval(INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        if hub.sends_test_writes() {
            hub.note_test_write(write(poller).await);
        }
    }
}

/// Returns whether the leader has committed a write.
async fn write(poller: &Poller) -> bool {
    let state = poller.state();
    let Some(leader) = state.leader() else { return false };
    let Some((_, link)) = poller.observer().links().iter().find(|(node, _)| node.to_string() == leader.name) else {
        return false;
    };
    // etcd treats a transaction as a write if either branch has one. No key has a negative version, so this one is never taken.
    let txn = Txn::new().when([Compare::version(KEY, CompareOp::Less, 0)]).and_then([TxnOp::put(KEY, "", None)]);
    link.ask(TIMEOUT, async |mut client: Client| client.txn(txn).await).await.is_ok()
}
