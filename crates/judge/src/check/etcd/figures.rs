//! What the judge computes from a record before any check: the key figures, the old leader, and the acknowledgements.

use crate::check::etcd::api_windows::{ApiWindow, windows};
use crate::check::etcd::checker::Checked;
use crate::check::etcd::gaps::{gaps_longer_than, longest_gap, percentile};
use crate::check::etcd::members::{Leader, full_membership, new_leader};
use crate::check::etcd::upgrade::{self, UpgradeFigures};
use crate::history::ops::{Op, Outcome, Session};
use crate::history::record::Record;
use ktcw_fault::model::clock::{At, Gap, micros};
use ktcw_model::event::Verdict;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The measurements of a run. Fields ending in `_us` are in microseconds of cluster time.
/// `None`: it did not happen or was not observed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Figures {
    /// The longest time in which no client got a write acknowledged, from the fault to the end of the load.
    pub longest_write_gap: Gap,
    /// How much of that gap an overloaded host can explain, in microseconds of cluster time. Only if that is a large part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) host_delay_us: Option<u64>,
    /// Longest gap of the client that switches members when one fails.
    pub client_gap: Gap,
    /// Number of gaps longer than five times the 99th percentile of write latency before the fault.
    pub(crate) gaps: usize,
    /// Total length of these gaps.
    pub(crate) gap_total_us: u64,
    pub(crate) new_leader: Option<At>,
    pub(crate) new_leader_is: Option<String>,
    /// From the start of the injection until a status sample shows a new leader.
    pub time_to_new_leader_us: Option<u64>,
    /// From the start of the repair until every member follows one leader and has acknowledged a write.
    pub time_to_full_membership_us: Option<u64>,
    /// `None`: unknown, because the final log is missing.
    pub lost_acknowledged_writes: Option<usize>,
    /// Writes acknowledged after the snapshot that the drill restored. Losing them is expected.
    pub(crate) lost_after_snapshot: usize,
    pub(crate) checker: Verdict,
    /// The acknowledged writes of all clients in the whole run.
    pub acked_writes: usize,
    /// The writes that were definitely rejected.
    pub failed_writes: usize,
    /// The writes without a clear response, which may or may not have been applied.
    pub unknown_writes: usize,
    pub(crate) client_failures: usize,
    /// 99th percentile of the latency of acknowledged writes after the repair.
    pub(crate) p99_after_us: u64,
    /// Availability of the Kubernetes API, one entry for each endpoint and kind of probe. Empty if the API was not probed.
    pub(crate) api: Vec<ApiWindow>,
    /// Only in runs of `ktcw-vm upgrade`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) upgrade: Option<UpgradeFigures>,
}

impl Figures {
    /// Computes the figures from the requests and samples of a run, and from what the checker has found in them.
    pub(super) fn of(record: &Record, checked: &Checked) -> Figures {
        let fault = record.marks.fault();
        let end = end(record);
        let acks = acks(record);
        let acked_writes = record.acked_writes();
        let client_acks: Vec<At> = acked_writes.iter().filter(|op| op.session == Session::Failover).map(|op| op.ret).collect();
        let after_recovery = acked_writes.iter().filter(|op| record.marks.settled.is_some_and(|settled| op.inv >= settled));
        let mut latencies_after: Vec<Duration> = after_recovery.map(|op| op.latency()).collect();
        let leader = new_leader(&record.samples, old_leader(record), fault.from);
        let gaps = long_gaps(record);
        let longest_write_gap = longest_gap(&acks, fault.from, end);
        Figures {
            longest_write_gap,
            host_delay_us: record.host.explained_part(longest_write_gap).map(micros),
            client_gap: longest_gap(&client_acks, fault.from, end),
            gaps: gaps.len(),
            gap_total_us: micros(gaps.iter().map(|gap| gap.length()).sum()),
            new_leader: leader.map(|(at, _)| at),
            new_leader_is: leader.map(|(_, member)| record.member_name(member)),
            time_to_new_leader_us: leader.map(|(at, _)| micros(at.since(fault.from))),
            time_to_full_membership_us: fully_recovered(record).map(|at| micros(at.since(fault.to))),
            lost_acknowledged_writes: record.after.has_log().then(|| checked.lost()),
            lost_after_snapshot: checked.beyond_snapshot,
            checker: checker_verdict(record, checked),
            acked_writes: acks.len(),
            failed_writes: count_writes(record, Outcome::Failed),
            unknown_writes: count_writes(record, Outcome::Unknown),
            client_failures: client_failures(record).count(),
            upgrade: upgrade::figures(record),
            p99_after_us: micros(percentile(&mut latencies_after, 99.0)),
            api: windows(record),
        }
    }
}

/// Without the final log, the checker can find violations, but cannot rule them out.
fn checker_verdict(record: &Record, checked: &Checked) -> Verdict {
    if !checked.violations.is_empty() {
        Verdict::Fail
    } else if record.after.has_log() {
        Verdict::Pass
    } else {
        Verdict::Unknown
    }
}

fn count_writes(record: &Record, outcome: Outcome) -> usize {
    record.ops.iter().filter(|op| op.is_write() && op.outcome == outcome).count()
}

/// When, after the repair, every member followed one leader and had acknowledged a write.
fn fully_recovered(record: &Record) -> Option<At> {
    let repair = record.marks.repair?;
    let mut recovered = full_membership(&record.samples, record.members.len(), repair)?;
    for member in 0..record.members.len() {
        let writes = record.ops.iter().filter(|op| op.session == Session::Pinned(member) && op.inv >= repair && op.acked());
        let first_ack = writes.map(|op| op.ret).min()?;
        recovered = recovered.max(first_ack);
    }
    Some(recovered)
}

/// A member that has not responded for this long counts as down: a few samples, or what a slow cluster needs for a response.
pub fn silence(record: &Record) -> Duration {
    Duration::from_millis(400).max(record.baseline.p99 * 3).max(record.baseline.sampling * 4)
}

/// The leader just before the fault.
pub(super) fn old_leader(record: &Record) -> Option<Leader> {
    let inject = record.marks.fault().from;
    record.samples.iter().filter(|sample| sample.at <= inject).filter_map(Leader::of).next_back()
}

/// When writes were acknowledged, in ascending order.
pub(super) fn acks(record: &Record) -> Vec<At> {
    record.acked_writes().iter().map(|op| op.ret).collect()
}

/// End of the load, or the last sample if the run ended early.
pub(super) fn end(record: &Record) -> At {
    record.marks.end.or(record.samples.last().map(|sample| sample.at)).unwrap_or(At::ZERO)
}

/// The gaps between acknowledgements that are longer than five times the 99th percentile of the latency before the fault.
pub(super) fn long_gaps(record: &Record) -> Vec<Gap> {
    // The writers of an upgrade pause for longer than that.
    let pause = if record.upgrade.is_some() { record.baseline.interval } else { Duration::ZERO };
    gaps_longer_than(&acks(record), record.marks.fault().from, end(record), (record.baseline.p99 * 5).max(pause))
}

/// Failed requests of the fail-over client since the fault began.
pub(super) fn client_failures(record: &Record) -> impl Iterator<Item = &Op> {
    record.ops.iter().filter(|op| op.inv >= record.marks.fault().from && op.session == Session::Failover && !op.acked())
}
