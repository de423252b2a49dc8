//! What the judge computes from a record before any check: the key figures, the old leader, acknowledgements, and which effects
//! of the fault are proven.

use crate::check::etcd::api_windows::ApiWindow;
use crate::check::etcd::gaps::gaps_longer_than;
use crate::check::etcd::members::{Leader, Leadership, leaderships};
use crate::check::etcd::upgrade::UpgradeFigures;
use crate::history::ops::Session;
use crate::history::record::Record;
use crate::history::step::StepRecord;
use ktcw_adapters::etcd::Id;
use ktcw_fault::etcd::has_alarm;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_model::event::Verdict;
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The measurements of a run. Fields ending in `_us` are in microseconds of cluster time.
/// `None`: it did not happen or was not observed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Figures {
    /// The longest time in which no client got a write acknowledged, from the fault to the end of the load.
    pub longest_write_gap: Gap,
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

/// A member that has not responded for this long counts as down: a few samples, or what a slow cluster needs for a response.
pub(crate) fn silence(record: &Record) -> Duration {
    Duration::from_millis(400).max(record.baseline.p99 * 3).max(record.baseline.sampling * 4)
}

/// The leader just before the fault.
pub(super) fn old_leader(record: &Record) -> Option<Leader> {
    let before = |sample: &&crate::history::etcd::Sample| sample.at <= record.marks.fault().from;
    record.samples.iter().filter(before).filter_map(Leader::of).next_back()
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
pub(super) fn client_failures(record: &Record) -> impl Iterator<Item = &crate::history::ops::Op> {
    record.ops.iter().filter(|op| op.inv >= record.marks.fault().from && op.session == Session::Failover && !op.acked())
}

/// Whether status samples show an effect of the fault, and the evidence.
pub(crate) fn observed(record: &Record, step: &StepRecord, claim: &Claim) -> (bool, String) {
    let active = step.active();
    let member = |node: &NodeName| record.members.iter().position(|member| member.node == *node);
    match claim {
        Claim::Silent { node } => {
            let Some(member) = member(node) else { return (false, "it is not an etcd member".to_owned()) };
            // A response may have been in flight when the fault began.
            let from = active.from.plus(Duration::from_millis(200));
            let own = record.samples.iter().filter(|s| s.member == member && s.sent >= from && s.at < active.to);
            let answers = own.clone().filter(|sample| sample.status.is_some()).count();
            let asked = record.samples.iter().filter(|s| s.member == member && s.sent >= from && s.sent < active.to).count();
            (answers == 0 && asked > 0, format!("{answers} of {asked} status requests answered"))
        }
        Claim::LeaderMoved { from } => {
            let (led, old) = (leaders_during_fault(record, step), member(from));
            match led.iter().find(|led| Some(led.member) != old) {
                Some(led) => (true, format!("{} became leader at {}", record.member_name(led.member), led.from)),
                None => (false, "no other member became leader".to_owned()),
            }
        }
        Claim::Alarm { name } => {
            let raised = record
                .samples
                .iter()
                .filter(|sample| sample.at > step.injection().from && sample.at < active.to)
                .any(|sample| sample.status.as_ref().is_some_and(|status| has_alarm(&status.errors, name)));
            (raised, if raised { "reported by the members".to_owned() } else { "no member reported it".to_owned() })
        }
        Claim::NewIdentity { node } => {
            let before = record.before.members.iter().find(|member| member.node == *node).map(|member| member.id);
            let after = member(node).and_then(|member| record.after.ids.get(member).copied().flatten());
            match (before, after) {
                (Some(before), Some(after)) => (before != after, format!("member ID {before} before, {after} after")),
                _ => (false, "a member ID is unknown".to_owned()),
            }
        }
        Claim::Booted { node } => match record.boots(node) {
            [Some(before), Some(after)] => (before != after, format!("boot ID {before} before, {after} after")),
            _ => (false, "a boot ID is unknown".to_owned()),
        },
        Claim::Restarted { nodes } => {
            let same: Vec<String> = nodes
                .iter()
                .filter(|node| {
                    let at = |all: &[Option<String>]| member(node).and_then(|member| all.get(member).cloned().flatten());
                    match (at(&record.incarnations), at(&record.after.incarnations)) {
                        (Some(before), Some(after)) => before == after,
                        _ => true,
                    }
                })
                .map(|node| node.to_string())
                .collect();
            let shown = if same.is_empty() {
                format!("{} new processes", nodes.len())
            } else {
                format!("not restarted or unknown: {}", same.join(", "))
            };
            (same.is_empty() && !nodes.is_empty(), shown)
        }
        Claim::Elections { times } => {
            let terms: BTreeSet<(Id, u64)> =
                leaders_during_fault(record, step).iter().map(|led| (led.cluster, led.term)).collect();
            (terms.len() >= usize::from(*times), format!("{} elections observed", terms.len()))
        }
        _ => (false, "only the fault injector can confirm this".to_owned()),
    }
}

/// Leaders elected between the fault and the repair. Excludes members that still reported an old term.
pub(crate) fn leaders_during_fault(record: &Record, step: &StepRecord) -> Vec<Leadership> {
    let (inject, Some(repair)) = (step.injection().from, step.repair) else { return Vec::new() };
    let mut led = leaderships(&record.samples, silence(record));
    led.retain(|led| led.from > inject && led.from < repair && !led.term_behind);
    led
}
