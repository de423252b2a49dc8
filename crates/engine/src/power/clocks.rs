//! Reseeds the random number generators of resumed and restored VMs and corrects their clocks, which still show the time of the
//! pause. The journal records that clocks may be late, so that a later run can finish an interrupted one.

use crate::power::state::Power;
use futures::future::join_all;
use ktcw_adapters::ssh::reseed::reseed;
use ktcw_adapters::ssh::{Guest, GuestError, clock};
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_model::step::{ClusterStep, StepId};
use ktcw_model::wait::{Readiness, until};
use ktcw_state::journal::{Entry, History, Journal, JournalError};
use serde::Serialize;
use std::time::Duration;

/// The steps that may leave the clocks late if they are not completed.
const LATE: [ClusterStep; 4] = [ClusterStep::Pause, ClusterStep::Resume, ClusterStep::ResumeAfterSnapshot, ClusterStep::Clocks];

/// Unfinished steps after which the clocks of running VMs may be late.
pub fn pending_clock_sync(history: &History) -> Vec<(StepId, Option<NodeName>)> {
    let not_done = history.pending().into_iter().chain(history.failed());
    let steps = not_done.filter_map(|record| match &record.entry {
        Entry::Step { step, node, .. } if LATE.iter().any(|late| step == late) => Some((step.clone(), node.clone())),
        _ => None,
    });
    steps.collect()
}

/// Records in the journal that the clocks of all running VMs are correct.
///
/// # Errors
/// The journal cannot be written. The remaining steps stay open, so a later run corrects the clocks again.
pub fn mark_clocks_synced(journal: &Journal, history: &History) -> Result<(), JournalError> {
    pending_clock_sync(history).iter().try_for_each(|(step, node)| journal.done(step, node.as_ref()))
}

/// Nodes whose clocks must be corrected: the resumed ones, or all running ones if an interrupted run left clocks late
/// (`all_running`).
pub fn nodes_to_sync(all_running: bool, resumed: &[NodeName], power: &Power) -> Vec<NodeName> {
    if all_running {
        power.0.iter().map(|(node, _)| node).filter(|node| power.is_running(node)).cloned().collect()
    } else {
        resumed.to_vec()
    }
}

/// A correction of a node's clock.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Shift {
    pub(crate) node: NodeName,
    /// Correction in milliseconds; positive if the clock was late.
    pub by_ms: i64,
    /// Milliseconds that the clock is ahead of this host's after the correction.
    pub(crate) left_ms: i64,
}

/// For each node, the correction of its clock, or a message that says why it failed.
pub type Corrections = Vec<(NodeName, Result<Shift, String>)>;

/// Where the memory of a resumed VM comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Memory {
    /// The VM was only paused.
    Kept,
    /// It may be that of a snapshot, so the VM could repeat random numbers.
    Restored,
}

/// This host's clock.
pub type Now = fn() -> jiff::Timestamp;

/// Like `sync_clocks`, but waits long enough for nodes that are still booting.
pub async fn sync_clocks_after_boot(plan: &Plan, guest: &dyn Guest, now: Now, nodes: &[NodeName]) -> Corrections {
    let command_timeout = plan.timers.probe_deadline();
    ClockSync { guest, now, memory: Memory::Restored, command_timeout, patience: plan.timers.boot_deadline() }.run(nodes).await
}

/// Corrects the clocks of `nodes` in parallel, and reseeds restored ones. A node that fails or does not answer
/// in time is returned with the reason and does not delay the others.
pub async fn sync_clocks(plan: &Plan, guest: &dyn Guest, now: Now, nodes: &[NodeName], memory: Memory) -> Corrections {
    let command_timeout = plan.timers.probe_deadline();
    ClockSync { guest, now, memory, command_timeout, patience: command_timeout * 2 }.run(nodes).await
}

/// How the clocks of several nodes are corrected.
struct ClockSync<'a> {
    guest: &'a dyn Guest,
    now: Now,
    memory: Memory,
    command_timeout: Duration,
    /// How long to wait for a node to answer.
    patience: Duration,
}

impl ClockSync<'_> {
    async fn run(&self, nodes: &[NodeName]) -> Corrections {
        let shifts = join_all(nodes.iter().map(|node| self.sync(node))).await;
        nodes.iter().cloned().zip(shifts).collect()
    }

    /// Tries again until the node answers. A wrong host key ends the attempts, because another VM is answering.
    async fn sync(&self, node: &NodeName) -> Result<Shift, String> {
        // Connections from before the pause are dead.
        self.guest.forget(node).await;
        let probe = || async {
            match self.attempt(node).await {
                Ok(shift) => Readiness::Ready(shift),
                Err(error @ GuestError::HostKey { .. }) => Readiness::Ready(Err(error.to_string())),
                Err(error) => Readiness::NotYet(error.to_string()),
            }
        };
        let answer = until(format!("{node} to answer over SSH"), self.patience, Duration::from_millis(250), |_| (), probe).await;
        answer.map_err(|late| late.to_string())?
    }

    /// Reseeds a restored node and sets its clock. The inner error means that the node has answered, but has failed at either.
    async fn attempt(&self, node: &NodeName) -> Result<Result<Shift, String>, GuestError> {
        let reseeded =
            if self.memory == Memory::Restored { reseed(self.guest, node, self.command_timeout).await? } else { Ok(()) };
        let corrected = clock::correct(self.guest, node, &self.now, self.command_timeout).await?;
        Ok(reseeded.and(corrected).map(|done| Shift {
            node: node.clone(),
            by_ms: millis(done.moved_s),
            left_ms: millis(done.seen.ahead_s),
        }))
    }
}

#[expect(clippy::cast_possible_truncation, reason = "clocks are not off by millions of years")]
fn millis(seconds: f64) -> i64 {
    (seconds * 1000.0).round() as i64
}

/// One line for each node: the correction and the remaining difference.
pub fn clocks_lines(clocks: &[(NodeName, Result<Shift, String>)]) -> Vec<String> {
    let lines = clocks.iter().map(|(node, shift)| match shift {
        Ok(shift) => format!("  {node}  clock corrected by {:+} ms, now {:+} ms off", shift.by_ms, shift.left_ms),
        Err(why) => format!("  {node}  could not correct the clock: {why}"),
    });
    lines.collect()
}

/// Milliseconds with three decimal places.
pub fn fractional_millis(time: Duration) -> f64 {
    f64::from(u32::try_from(time.as_micros()).unwrap_or(u32::MAX)) / 1000.0
}
