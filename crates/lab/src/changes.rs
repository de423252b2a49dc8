//! Notices what the learner changes on the nodes and in the API, for the timeline of the debrief.

use crate::inventory::{self, Depth, Inventory};
use crate::scripts::ScriptRunner;
use ktcw_engine::Env;
use ktcw_inside::trace::{Row, TraceRequest, trace};
use ktcw_inside::writer::Basis;
use ktcw_model::cluster_time::sleep;
use ktcw_model::spec::NodeName;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

/// How often the nodes are looked at, and so how late a change may be noted.
const NODE_INTERVAL: Duration = Duration::from_secs(10);
/// How often a watch is tried again while etcd has no quorum.
const WATCH_RETRY: Duration = Duration::from_secs(5);
/// How the names of the programs begin that a learner runs by hand.
const TOOLS: [&str; 2] = ["kubectl", "helm"];

/// The last inventory of each node that has answered.
#[derive(Default)]
pub(crate) struct NodeWatch(RefCell<BTreeMap<NodeName, Inventory>>);

impl NodeWatch {
    pub(crate) async fn follow(&self, runner: &ScriptRunner<'_>, note: impl Fn(String)) -> Infallible {
        loop {
            self.look(runner, &note).await;
            sleep(NODE_INTERVAL).await;
        }
    }

    /// Notes what has changed since the last look.
    pub(crate) async fn look(&self, runner: &ScriptRunner<'_>, note: impl Fn(String)) {
        for (node, now) in inventory::of_nodes(runner, Depth::Events).await {
            let Some(now) = now else { continue };
            if let Some(earlier) = self.0.borrow_mut().insert(node.clone(), now.clone()) {
                now.changes_since(&earlier).into_iter().for_each(|change| note(format!("{node}: {change}")));
            }
        }
    }
}

pub(crate) async fn follow_objects(env: &Env, note: impl Fn(String)) -> Infallible {
    let everything = TraceRequest { command: Vec::new(), all: false, patience: None };
    loop {
        let on_write = |row: &Row| {
            if is_by_hand(row) {
                note(format!("{}: {}", row.object, row.change));
            }
            true
        };
        // It fails whenever the lab has broken etcd.
        let _ = Box::pin(trace(env, &everything, on_write)).await;
        sleep(WATCH_RETRY).await;
    }
}

/// Whether a person has made a write. The cluster records no writer for a deletion, or for a write with etcdctl.
fn is_by_hand(row: &Row) -> bool {
    let is_of_a_tool = row.writer.manager.as_ref().is_some_and(|manager| TOOLS.iter().any(|tool| manager.starts_with(tool)));
    let is_bookkeeping =
        ["/ktcw/", "/registry/events/", "/registry/ranges/", "compact_rev_key"].iter().any(|start| row.key.starts_with(start));
    is_of_a_tool || (row.writer.basis == Basis::Unknown && !is_bookkeeping && !row.key.contains("ktcw-verify-"))
}
