//! Judges etcd and the control plane: that the load ran, the invariants of every drill, and the drill's own expectations.

pub(crate) mod api_windows;
pub mod checker;
#[cfg(test)]
mod checker_tests;
pub(crate) mod expectations;
pub mod figures;
pub(crate) mod gaps;
pub(crate) mod invariants;
#[cfg(test)]
mod kube_tests;
#[cfg(test)]
mod linearizability;
pub(crate) mod members;
#[cfg(test)]
mod proof_tests;
pub(crate) mod quorum;
pub(crate) mod targets;
#[cfg(test)]
mod tests;
pub(crate) mod upgrade;
#[cfg(test)]
mod validity_tests;

use crate::check::etcd::checker::{Checked, Violation};
use crate::check::etcd::figures::{Figures, acks, client_failures, end, long_gaps, old_leader, silence};
use crate::check::etcd::gaps::{longest_gap, percentile};
use crate::check::etcd::members::{Lane, full_membership, lanes, new_leader, possible_restarts};
use crate::check::host::{long_stall, starved};
use crate::check::id::CheckId;
use crate::check::limit::TOO_SLOW;
use crate::check::result::{Check, Weight};
use crate::history::etcd::{LogSource, MIN_BASELINE_WRITES};
use crate::history::ops::Session;
use crate::history::record::Record;
use ktcw_adapters::etcd::Id;
use ktcw_fault::model::clock::{At, Gap, human, micros};
use ktcw_model::event::Verdict;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// What a judgement has about etcd, besides its checks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EtcdResults {
    /// The measured times and counts, to which the drill's limits apply.
    pub figures: Figures,
    /// The result of comparing the clients' responses with etcd's log of changes.
    pub checked: Checked,
    /// What each member was over time, for the timeline.
    pub(crate) lanes: Vec<Vec<Lane>>,
    pub(crate) etcd_version: String,
}

pub(crate) fn check(record: &Record, fault_is_proven: bool) -> (Vec<Check>, EtcdResults) {
    let silence = silence(record);
    let mut restarts = possible_restarts(&record.samples, record.members.len(), silence);
    for (member, starts) in &mut restarts.0 {
        // A member that was paused or unreachable but did not restart must not have lost anything.
        let process = |all: &[Option<String>]| all.get(*member).cloned().flatten();
        if process(&record.incarnations).is_some_and(|before| process(&record.after.incarnations) == Some(before)) {
            starts.clear();
        }
    }
    let mut checked = checker::check(&record.ops, &record.after.log, record.restored, &restarts);
    if matches!(record.after.log_source, LogSource::Missing(_)) {
        // Without the final log, only contradictions between responses count.
        checked.violations.retain(Violation::needs_no_log);
    }
    let figures = figures(record, &checked);
    let mut checks: Vec<Check> = vec![
        v2_load_ran(record).weighing(Weight::Premise),
        invariants::i1_nothing_lost(record, &checked),
        invariants::i2_one_leader_per_term(record, silence),
        invariants::i3_nothing_goes_back(record, &checked, &restarts),
        invariants::i4_in_order(record, &checked),
        invariants::i5_equal_hashes(record),
        invariants::i6_same_members(record),
        invariants::i7_no_alarm(record),
        invariants::i8_alive(record),
    ];
    checks.extend(record.steps.iter().filter_map(|step| invariants::i9_no_acks(record, step)));
    checks.push(invariants::i10_watches(record));
    checks.extend(invariants::i11_bystanders(record));
    checks.extend(recovered_from_each_step(record));
    checks.extend(kube_recovered(record));
    checks.extend(restored(record));
    checks.extend(expectations::gates(record, &figures, silence));
    for check in &mut checks {
        // No acknowledgement without a majority (I9) counts only with proof that the majority was down.
        if SAFETY.contains(&check.id) || check.id == CheckId::I9 && fault_is_proven {
            check.weight = Weight::Guarantee;
        }
    }
    let Gap { from, to } = record.marks.measured();
    let lanes = (0..record.members.len()).map(|member| lanes(&record.samples, member, from, to, silence)).collect();
    let checks = checks.into_iter().map(|check| excused(record, check)).collect();
    (checks, EtcdResults { figures, checked, lanes, etcd_version: version(record) })
}

/// Lets the host excuse those failures that have no time limit of their own, if it can have caused them.
fn excused(record: &Record, check: Check) -> Check {
    let fault = record.marks.fault();
    let explanation = match check.id {
        // The runner gave up waiting.
        CheckId::I8 | CheckId::Kubernetes => starved(record, Gap { from: fault.to, ..record.marks.measured() }),
        CheckId::StepRecovery => starved(record, fault),
        // Timers in the cluster expire while the whole host stands still. Mere overload does not delay a heartbeat that long.
        CheckId::Leader | CheckId::FailedWrites | CheckId::SerialReads | CheckId::NotReady | CheckId::I11 => long_stall(record),
        _ => None,
    };
    check.unless_explained(explanation)
}

/// Invariants whose violation fails a run even without proof of the fault or the load.
const SAFETY: [CheckId; 8] =
    [CheckId::I1, CheckId::I2, CheckId::I3, CheckId::I4, CheckId::I5, CheckId::I6, CheckId::I7, CheckId::I10];

fn version(record: &Record) -> String {
    let versions = record.samples.iter().filter_map(|sample| sample.status.as_ref()).map(|status| status.version.clone());
    let all: BTreeSet<String> = versions.collect();
    if all.is_empty() { "unknown".to_owned() } else { all.into_iter().collect::<Vec<_>>().join(", ") }
}

fn figures(record: &Record, checked: &Checked) -> Figures {
    let (marks, fault) = (record.marks, record.marks.fault());
    let (end, acks) = (end(record), acks(record));
    let own = |session| -> Vec<At> { record.acked_writes().iter().filter(|op| op.session == session).map(|op| op.ret).collect() };
    let client = own(Session::Failover);
    let count = |outcome| record.ops.iter().filter(|op| op.is_write() && op.outcome == outcome).count();
    let leader = new_leader(&record.samples, old_leader(record), fault.from);
    let mut after: Vec<Duration> = record
        .acked_writes()
        .iter()
        .filter(|op| marks.settled.is_some_and(|settled| op.inv >= settled))
        .map(|op| op.latency())
        .collect();
    let gaps = long_gaps(record);
    let no_violations = checked.violations.is_empty();
    let known = !matches!(record.after.log_source, LogSource::Missing(_));
    Figures {
        longest_write_gap: longest_gap(&acks, fault.from, end),
        client_gap: longest_gap(&client, fault.from, end),
        gaps: gaps.len(),
        gap_total_us: micros(gaps.iter().map(|gap| gap.length()).sum()),
        new_leader: leader.map(|(at, _)| at),
        new_leader_is: leader.map(|(_, member)| record.member_name(member)),
        time_to_new_leader_us: leader.map(|(at, _)| micros(at.since(fault.from))),
        time_to_full_membership_us: fully_recovered(record).map(|at| micros(at.since(fault.to))),
        lost_acknowledged_writes: known.then(|| checked.lost()),
        lost_after_snapshot: checked.beyond_snapshot,
        checker: match (no_violations, known) {
            (false, _) => Verdict::Fail,
            (true, true) => Verdict::Pass,
            (true, false) => Verdict::Unknown,
        },
        acked_writes: acks.len(),
        failed_writes: count(crate::history::ops::Outcome::Failed),
        unknown_writes: count(crate::history::ops::Outcome::Unknown),
        client_failures: client_failures(record).count(),
        upgrade: upgrade::figures(record),
        p99_after_us: micros(percentile(&mut after, 99.0)),
        api: record.kube.as_ref().map(|kube| api_windows::windows(&kube.probes, marks)).unwrap_or_default(),
    }
}

/// When, after the repair, every member followed one leader and had acknowledged a write.
fn fully_recovered(record: &Record) -> Option<At> {
    let repair = record.marks.repair?;
    let followed = full_membership(&record.samples, record.members.len(), repair)?;
    let wrote = (0..record.members.len()).map(|member| {
        let own = record.ops.iter().filter(|op| op.session == Session::Pinned(member) && op.inv >= repair && op.acked());
        own.map(|op| op.ret).min()
    });
    Some(wrote.collect::<Option<Vec<At>>>()?.into_iter().fold(followed, At::max))
}

/// Longest time that a write may take before the fault, in election timeouts. A slower cluster is not healthy.
pub(crate) const SLOWEST_WRITE: f64 = 0.5;

/// Share of the scheduled writes that must be sent. With fewer, gaps may be caused by the host instead of the cluster, and limits
/// would be based on too few measurements.
const MIN_PACE: f64 = 0.5;

/// V2: there was load before, during and after the fault, and the cluster was fast enough to be measured.
fn v2_load_ran(record: &Record) -> Check {
    let title = "test clients must write before, during and after the fault";
    let (start, fault) = (record.marks.measured().from, record.marks.fault());
    let baseline = record.baseline;
    let writes = |from: At, to: At| record.ops.iter().filter(|op| op.is_write() && op.inv >= from && op.inv < to).count();
    // Writers do not wait for responses. If they sent too few requests, the host did not give them CPU time.
    let due = |from: At, to: At| {
        let beats = to.since(from).as_secs_f64() / baseline.interval.as_secs_f64().max(0.001);
        beats * (record.members.len() + 1) as f64
    };
    // Only the baseline itself counts, not the preparations between it and the fault.
    let planned = record.drill.load.baseline.of(&record.environment.timing).max(baseline.interval * MIN_BASELINE_WRITES);
    let measured = start.plus(planned).min(fault.from);
    let before = writes(start, measured);
    let during = writes(fault.from, fault.to);
    // Whether these were acknowledged is checked by I8: if not, the cluster has failed, and the run is valid.
    let after = writes(fault.to, At(u64::MAX));
    let seen = format!(
        "{} of {} writes acknowledged before the fault, {during} sent during it, {after} sent after the repair",
        baseline.acked, baseline.writes
    );
    let slowest = record.environment.timing.election().mul_f64(SLOWEST_WRITE);
    if baseline.p99 > slowest {
        let seen = format!(
            "writes were slow even before the fault: 99 % took up to {}. Above {}, etcd may elect a new leader without any fault",
            human(baseline.p99),
            human(slowest)
        );
        return Check::new(CheckId::V2, title, Verdict::Unknown, seen);
    }
    let slow = |tried: usize, due: f64| (tried as f64) < due * MIN_PACE;
    let paced = |when: &str, sent: usize, due: f64| {
        format!("only {sent} of about {due:.0} scheduled writes were sent {when} the fault: {TOO_SLOW}")
    };
    let (due_before, due_during) = (due(start, measured), due(fault.from, fault.to));
    let missing = if baseline.acked < 10 || baseline.acked * 10 < baseline.writes * 9 {
        format!("too few writes succeeded before the fault: {seen}")
    } else if slow(before, due_before) {
        paced("before", before, due_before)
    } else if slow(during, due_during) {
        paced("during", during, due_during)
    } else if after == 0 {
        format!("no write was sent after the repair: {seen}")
    } else {
        return Check::new(CheckId::V2, title, Verdict::Pass, seen);
    };
    Check::new(CheckId::V2, title, Verdict::Unknown, missing)
}

/// For faults of several steps, each of which waits until the cluster has recovered from the one before. `None`: it always did.
fn recovered_from_each_step(record: &Record) -> Option<Check> {
    let why = record.missed_recovery.as_ref()?;
    Some(Check::new(CheckId::StepRecovery, "the cluster must recover from each step of the fault", Verdict::Fail, why))
}

/// A restored cluster must have a new cluster ID, and revisions above all of the old ones: otherwise clients that cache by
/// revision would take old data for new.
fn restored(record: &Record) -> Option<Check> {
    let at = record.restored?.at;
    let title = "the restored cluster must have a new ID and higher revisions than the old one";
    let answers = |after: bool| {
        record.ops.iter().filter(move |op| op.acked() && (op.inv >= at) == after).filter_map(|op| op.answer).map(|a| a.revision)
    };
    let is_settled = |at: At| record.marks.settled.is_some_and(|settled| at >= settled);
    let clusters = |after: bool| -> BTreeSet<Id> {
        let own = record.samples.iter().filter(|sample| if after { is_settled(sample.sent) } else { sample.at < at });
        own.filter_map(|sample| sample.status.as_ref()).map(|status| status.cluster).collect()
    };
    let shown = |all: &BTreeSet<Id>| all.iter().map(|id| id.to_string()).collect::<Vec<_>>().join(", ");
    let (old, new) = (clusters(false), clusters(true));
    let (Some(highest), Some(lowest)) = (answers(false).max(), answers(true).min()) else {
        return Some(Check::new(
            CheckId::Restored,
            title,
            Verdict::Unknown,
            "no requests were answered before or after the restore",
        ));
    };
    if old.is_empty() || new.is_empty() {
        return Some(Check::new(
            CheckId::Restored,
            title,
            Verdict::Unknown,
            "no member reported its status before or after the restore",
        ));
    }
    let right = lowest > highest && old.is_disjoint(&new);
    let seen = format!("revision {highest} before, {lowest} after; cluster ID {} before, {} after", shown(&old), shown(&new));
    Some(Check::new(CheckId::Restored, title, if right { Verdict::Pass } else { Verdict::Fail }, seen))
}

/// Nodes are Ready, every API server responds and dead pods are restarted. The repair itself only checks that the systemd units
/// run.
fn kube_recovered(record: &Record) -> Option<Check> {
    if !record.drill.load.api {
        return None;
    }
    let title = "Kubernetes must be healthy again after the repair";
    Some(match &record.kube_back {
        Some(Ok(())) => Check::new(
            CheckId::Kubernetes,
            title,
            Verdict::Pass,
            "every API server responds, every node is Ready, and both elections have a leader",
        ),
        Some(Err(why)) => Check::new(CheckId::Kubernetes, title, Verdict::Fail, why),
        None => Check::new(CheckId::Kubernetes, title, Verdict::Unknown, "this was not checked"),
    })
}
