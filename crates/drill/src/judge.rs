//! Turns the record of a run into a verdict: proofs that the fault and the load happened, then invariants, then the drill's own
//! limits. The same record always gives the same verdict. A check without data is `unknown`, never `pass`.

pub mod api_windows;
pub mod checker;
#[cfg(test)]
mod checker_tests;
pub mod figures;
pub mod gates;
pub mod invariants;
#[cfg(test)]
mod kube_tests;
pub mod limit;
#[cfg(test)]
mod linearizability;
#[cfg(test)]
mod proof_tests;
pub mod quorum;
#[cfg(test)]
mod tests;
pub mod upgrade;
pub mod windows;

use crate::judge::checker::{Checked, Violation, check};
use crate::judge::figures::{Figures, acks, client_failures, confirmed, end, observed, old_leader, silence};
use crate::judge::invariants::{Check, examples};
use crate::judge::limit::{STALLED, TOO_SLOW};
use crate::judge::windows::{
    Lane, full_membership, gaps_longer_than, lanes, longest_gap, new_leader, percentile, possible_restarts,
};
use crate::model::clock::{At, human, micros};
use crate::model::history::Session;
use crate::model::record::{LogSource, MIN_BASELINE_WRITES, Record};
use crate::model::target_recheck::{cluster_at_fault, target_changed};
use ktcw_clients::etcd::Id;
use ktcw_model::event::Verdict;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// Result of a drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DrillOutcome {
    Pass,
    Fail,
    /// The run says nothing about the cluster: there is no proof that the fault or the load happened, or a check has no data.
    Invalid,
}

/// The verdict and everything it is based on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Judgement {
    pub result: DrillOutcome,
    /// What failed, or what makes the run invalid; one line each, starting with the id of the check.
    pub reasons: Vec<String>,
    pub figures: Figures,
    pub checks: Vec<Check>,
    pub checked: Checked,
    /// What each member was over time, for the timeline.
    pub lanes: Vec<Vec<Lane>>,
    pub etcd_version: String,
}

pub fn judge(record: &Record) -> Judgement {
    let silence = silence(record);
    let mut restarts = possible_restarts(&record.samples, record.members.len(), silence);
    for (member, starts) in &mut restarts.0 {
        // A member that was paused or unreachable but did not restart must not have lost anything.
        let process = |all: &[Option<String>]| all.get(*member).cloned().flatten();
        if process(&record.incarnations).is_some_and(|before| process(&record.after.incarnations) == Some(before)) {
            starts.clear();
        }
    }
    let mut checked = check(&record.ops, &record.after.log, record.restored, &restarts);
    if matches!(record.after.log_source, LogSource::Missing(_)) {
        // Without the final log, only contradictions between responses count.
        checked.violations.retain(Violation::needs_no_log);
    }
    let figures = figures(record, &checked);
    let proofs =
        [record.upgrade.as_ref().map_or_else(|| v1_fault_proven(record), upgrade::v1_versions_changed), v2_load_ran(record)];
    let mut checks: Vec<Check> = vec![
        invariants::i1_nothing_lost(record, &checked),
        invariants::i2_one_leader_per_term(record, silence),
        invariants::i3_nothing_goes_back(record, &checked, &restarts),
        invariants::i4_in_order(record, &checked),
        invariants::i5_equal_hashes(record),
        invariants::i6_same_members(record),
        invariants::i7_no_alarm(record),
        invariants::i8_alive(record),
    ];
    checks.extend(invariants::i9_no_acks(record));
    checks.push(invariants::i10_watches(record));
    checks.extend(invariants::i11_bystanders(record));
    checks.extend(recovered_from_each_step(record));
    checks.push(repaired(record));
    checks.extend(kube_recovered(record));
    checks.extend(restored(record));
    checks.extend(gates::gates(record, &figures, silence));
    for check in &mut checks {
        check.waived |= record.drill.expect.waive.contains(&check.id);
    }
    let (result, reasons) = verdict(record, &proofs, &checks);
    let end = record.marks.end;
    Judgement {
        result,
        reasons,
        figures,
        lanes: (0..record.members.len()).map(|m| lanes(&record.samples, m, record.marks.baseline, end, silence)).collect(),
        checks: proofs.into_iter().chain(checks).collect(),
        checked,
        etcd_version: version(record),
    }
}

/// Invariants whose violation fails a run even without proof of the fault or the load.
const SAFETY: [&str; 8] = ["I1", "I2", "I3", "I4", "I5", "I6", "I7", "I10"];

/// Whether a check found a violated guarantee, which a slow host cannot cause. I9 (no acknowledgement without a majority) counts
/// only with proof that the majority was down.
pub(super) fn violates_guarantee(check: &Check, fault_is_proven: bool) -> bool {
    let guaranteed = SAFETY.contains(&check.id.as_str()) || (check.id == "I9" && fault_is_proven);
    check.verdict == Verdict::Fail && !check.waived && guaranteed
}

/// Whether the fault is proven (V1).
pub(super) fn fault_proven<'a>(checks: impl IntoIterator<Item = &'a Check>) -> bool {
    checks.into_iter().any(|check| check.id == "V1" && check.verdict == Verdict::Pass)
}

/// Violated guarantees fail a run in any case. Other checks count only if the fault and the load are proven.
fn verdict(record: &Record, proofs: &[Check], checks: &[Check]) -> (DrillOutcome, Vec<String>) {
    let describe = |check: &Check| format!("{} ({}): {}", check.id, check.title, check.finding());
    let counted = || checks.iter().filter(|check| !check.waived);
    let broken: Vec<String> =
        checks.iter().filter(|check| violates_guarantee(check, fault_proven(proofs))).map(describe).collect();
    if !broken.is_empty() {
        return (DrillOutcome::Fail, broken);
    }
    let mut unproven: Vec<String> = record.aborted.iter().map(|why| format!("the run ended early: {why}")).collect();
    // If the cluster did not recover from the first part of a fault, the rest was not injected and cannot be proven.
    let proven = |check: &&Check| check.verdict == Verdict::Pass || (check.id == "V1" && record.unmet.is_some());
    unproven.extend(proofs.iter().filter(|check| !proven(check)).map(describe));
    if !unproven.is_empty() {
        return (DrillOutcome::Invalid, unproven);
    }
    let failed: Vec<String> = counted().filter(|check| check.verdict == Verdict::Fail).map(describe).collect();
    if !failed.is_empty() {
        return (DrillOutcome::Fail, failed);
    }
    let unknown: Vec<String> = counted().filter(|check| check.verdict == Verdict::Unknown).map(describe).collect();
    if !unknown.is_empty() {
        return (DrillOutcome::Invalid, unknown);
    }
    (DrillOutcome::Pass, vec![])
}

fn version(record: &Record) -> String {
    let versions = record.samples.iter().filter_map(|sample| sample.status.as_ref()).map(|status| status.version.clone());
    let all: BTreeSet<String> = versions.collect();
    if all.is_empty() { "unknown".to_owned() } else { all.into_iter().collect::<Vec<_>>().join(", ") }
}

fn figures(record: &Record, checked: &Checked) -> Figures {
    let marks = record.marks;
    let (end, acks) = (end(record), acks(record));
    let own = |session| -> Vec<At> { record.acked_writes().iter().filter(|op| op.session == session).map(|op| op.ret).collect() };
    let client = own(Session::Failover);
    let count = |outcome| record.ops.iter().filter(|op| op.is_write() && op.outcome == outcome).count();
    let leader = new_leader(&record.samples, old_leader(record), marks.inject);
    let mut after: Vec<Duration> = record
        .acked_writes()
        .iter()
        .filter(|op| marks.settled != At::ZERO && op.inv >= marks.settled)
        .map(|op| op.latency())
        .collect();
    // The writers of an upgrade pause for longer than that.
    let pause = if record.upgrade.is_some() { record.baseline.interval } else { Duration::ZERO };
    let gaps = gaps_longer_than(&acks, marks.inject, end, (record.baseline.p99 * 5).max(pause));
    let no_violations = checked.violations.is_empty();
    let known = !matches!(record.after.log_source, LogSource::Missing(_));
    Figures {
        longest_write_gap: longest_gap(&acks, marks.inject, end),
        client_gap: longest_gap(&client, marks.inject, end),
        gaps: gaps.len(),
        gap_total_us: micros(gaps.iter().sum()),
        new_leader: leader.map(|(at, _)| at),
        new_leader_is: leader.map(|(_, member)| record.member_name(member)),
        time_to_new_leader_us: leader.map(|(at, _)| micros(at.since(marks.inject))),
        time_to_full_membership_us: fully_recovered(record).map(|at| micros(at.since(marks.repair))),
        lost_acknowledged_writes: known.then(|| checked.lost()),
        lost_after_snapshot: checked.beyond_snapshot,
        checker: match (no_violations, known) {
            (false, _) => Verdict::Fail,
            (true, true) => Verdict::Pass,
            (true, false) => Verdict::Unknown,
        },
        acked_writes: acks.len(),
        failed_writes: count(crate::model::history::Outcome::Fail),
        unknown_writes: count(crate::model::history::Outcome::Unknown),
        client_failures: client_failures(record).count(),
        upgrade: upgrade::figures(record),
        p99_after_us: micros(percentile(&mut after, 99.0)),
        api: record.kube.as_ref().map(|kube| api_windows::windows(&kube.probes, marks)).unwrap_or_default(),
    }
}

/// When, after the repair, every member followed one leader and had acknowledged a write.
fn fully_recovered(record: &Record) -> Option<At> {
    let repair = record.marks.repair;
    if repair == At::ZERO {
        return None;
    }
    let followed = full_membership(&record.samples, record.members.len(), repair)?;
    let wrote = (0..record.members.len()).map(|member| {
        let own = record.ops.iter().filter(|op| op.session == Session::Pinned(member) && op.inv >= repair && op.acked());
        own.map(|op| op.ret).min()
    });
    Some(wrote.collect::<Option<Vec<At>>>()?.into_iter().fold(followed, At::max))
}

/// V1: every effect of the fault was observed, after the injection and again before the repair, and the targets still matched the
/// drill's target rule when the fault began.
fn v1_fault_proven(record: &Record) -> Check {
    let title = "the fault took effect";
    let mut held = Vec::new();
    let mut missing = Vec::new();
    if record.marks.inject != At::ZERO {
        let then = cluster_at_fault(record, silence(record).max(MAX_STALL));
        let why = target_changed(&record.drill.target, &record.chosen.nodes, &then);
        missing.extend(why.map(|why| format!("wrong target just before the fault: {why}")));
    }
    for claim in &record.script.claims {
        let (ok, evidence) = if claim.observed() { observed(record, claim) } else { confirmed(&record.looked, claim) };
        if ok { held.push(format!("{claim} ({evidence})")) } else { missing.push(format!("no proof that {claim} ({evidence})")) }
    }
    if missing.is_empty() && !held.is_empty() {
        Check::new("V1", title, Verdict::Pass, held.join("; "))
    } else {
        Check::new("V1", title, Verdict::Unknown, examples(&missing))
    }
}

/// If ktcw-vm itself was paused for longer, its measurements are useless.
const MAX_STALL: Duration = Duration::from_millis(500);

/// Longest time that a write may take before the fault, in election timeouts. A slower cluster is not healthy.
pub(super) const SLOWEST_WRITE: f64 = 0.5;

/// Share of the scheduled writes that must be sent. With fewer, gaps may be caused by the host instead of the cluster, and limits
/// would be based on too few measurements.
const MIN_PACE: f64 = 0.5;

/// V2: there was load before, during and after the fault, and the cluster was fast enough to be measured.
fn v2_load_ran(record: &Record) -> Check {
    let title = "test clients were writing before, during and after the fault";
    let marks = record.marks;
    let baseline = record.baseline;
    let writes = |from: At, to: At| record.ops.iter().filter(|op| op.is_write() && op.inv >= from && op.inv < to).count();
    // Writers do not wait for responses. If they sent too few requests, the host did not give them CPU time.
    let due = |from: At, to: At| {
        let beats = to.since(from).as_secs_f64() / baseline.interval.as_secs_f64().max(0.001);
        beats * (record.members.len() + 1) as f64
    };
    // Only the baseline itself counts, not the preparations between it and the fault.
    let planned = record.drill.load.baseline.of(&record.environment.timing).max(baseline.interval * MIN_BASELINE_WRITES);
    let measured = marks.baseline.plus(planned).min(marks.inject);
    let before = writes(marks.baseline, measured);
    let during = writes(marks.inject, marks.repair);
    // Whether these were acknowledged is checked by I8: if not, the cluster has failed, and the run is valid.
    let after = writes(marks.repair, At(u64::MAX));
    let stall = record
        .stalls
        .iter()
        .filter(|stall| stall.to > marks.baseline && stall.from < marks.end)
        .max_by_key(|stall| stall.length());
    if let Some(stall) = stall.filter(|stall| stall.length() > MAX_STALL.max(baseline.p99 * 2)) {
        let seen = format!("{STALLED} for {} at {}: this host is too busy or was suspended", human(stall.length()), stall.from);
        return Check::new("V2", title, Verdict::Unknown, seen);
    }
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
        return Check::new("V2", title, Verdict::Unknown, seen);
    }
    let slow = |tried: usize, due: f64| (tried as f64) < due * MIN_PACE;
    let paced = |when: &str, sent: usize, due: f64| {
        format!("only {sent} of about {due:.0} scheduled writes were sent {when} the fault: {TOO_SLOW}")
    };
    let (due_before, due_during) = (due(marks.baseline, measured), due(marks.inject, marks.repair));
    let missing = if baseline.acked < 10 || baseline.acked * 10 < baseline.writes * 9 {
        format!("too few writes succeeded before the fault: {seen}")
    } else if slow(before, due_before) {
        paced("before", before, due_before)
    } else if slow(during, due_during) {
        paced("during", during, due_during)
    } else if after == 0 {
        format!("no write was sent after the repair: {seen}")
    } else {
        return Check::new("V2", title, Verdict::Pass, seen);
    };
    Check::new("V2", title, Verdict::Unknown, missing)
}

/// For faults of several steps, each of which waits until the cluster has recovered from the one before. `None`: it always did.
fn recovered_from_each_step(record: &Record) -> Option<Check> {
    let unmet = record.unmet.as_ref()?;
    Some(Check::new("step-recovery", "the cluster recovers from each step of the fault", Verdict::Fail, unmet))
}

fn repaired(record: &Record) -> Check {
    let title = "the fault is removed completely";
    match &record.after.leftovers {
        Ok(all) if all.is_empty() => Check::new("repaired", title, Verdict::Pass, "nothing is left"),
        Ok(all) => Check::new("repaired", title, Verdict::Fail, format!("still there: {}", examples(all))),
        Err(error) => Check::new("repaired", title, Verdict::Unknown, error),
    }
}

/// A restored cluster must have a new cluster ID, and revisions above all of the old ones: otherwise clients that cache by
/// revision would take old data for new.
fn restored(record: &Record) -> Option<Check> {
    let at = record.restored?.at;
    let title = "the restored cluster has a new ID and higher revisions than the old one";
    let answers = |after: bool| {
        record.ops.iter().filter(move |op| op.acked() && (op.inv >= at) == after).filter_map(|op| op.answer).map(|a| a.revision)
    };
    let clusters = |after: bool| -> BTreeSet<Id> {
        let own = record.samples.iter().filter(|sample| if after { sample.sent >= record.marks.settled } else { sample.at < at });
        own.filter_map(|sample| sample.status.as_ref()).map(|status| status.cluster).collect()
    };
    let shown = |all: &BTreeSet<Id>| all.iter().map(|id| id.to_string()).collect::<Vec<_>>().join(", ");
    let (old, new) = (clusters(false), clusters(true));
    let (Some(highest), Some(lowest)) = (answers(false).max(), answers(true).min()) else {
        return Some(Check::new("restored", title, Verdict::Unknown, "no requests were answered before or after the restore"));
    };
    if old.is_empty() || new.is_empty() || record.marks.settled == At::ZERO {
        return Some(Check::new(
            "restored",
            title,
            Verdict::Unknown,
            "no member reported its status before or after the restore",
        ));
    }
    let right = lowest > highest && old.is_disjoint(&new);
    let seen = format!("revision {highest} before, {lowest} after; cluster ID {} before, {} after", shown(&old), shown(&new));
    Some(Check::new("restored", title, if right { Verdict::Pass } else { Verdict::Fail }, seen))
}

/// Nodes are Ready, every API server responds and dead pods are restarted. The repair itself only checks that the systemd units
/// run.
fn kube_recovered(record: &Record) -> Option<Check> {
    if !record.drill.load.api {
        return None;
    }
    let title = "Kubernetes is healthy again after the repair";
    Some(match &record.kube_back {
        Some(Ok(())) => Check::new("kubernetes", title, Verdict::Pass, "every API server responds and every node is Ready"),
        Some(Err(why)) => Check::new("kubernetes", title, Verdict::Fail, why),
        None => Check::new("kubernetes", title, Verdict::Unknown, "this was not checked"),
    })
}
