//! Decides the verdict from the record of a run. The first rule that applies wins:
//!
//! 1. The application did not work before the fault, or the fault is not proven: INVALID.
//! 2. A probe never recovered: FAIL.
//! 3. The client failed: INVALID.
//! 4. Data is wrong, a replica stays down, or a limit was exceeded: FAIL.
//!
//! A control run that does not pass is always INVALID, because it says nothing about the fault.

use super::lost_writes::{Findings, Outcome};
use super::record::PodState;
use super::record::{Attempt, Record};
use crate::judge::DrillOutcome;
use crate::judge::invariants::Check;
use crate::judge::windows::longest_gap;
use crate::model::clock::{At, human};
use crate::model::script_actions::Act;
use crate::model::time_bounds::Bound;
use ktcw_model::event::Verdict;
use ktcw_model::sanitize::one_line;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::time::Duration;

/// How long a probe must keep passing. A pod in a crash loop answers for a moment.
pub(super) const STABLE: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Judgement {
    pub result: DrillOutcome,
    /// The findings of the checks that decided a FAIL or an INVALID.
    pub reasons: Vec<String>,
    pub checks: Vec<Check>,
    /// `None` without a final read.
    pub data: Option<Findings>,
}

pub fn judge(record: &Record) -> Judgement {
    let data = record.history.check();
    let (mut down, mut limits) = (Vec::new(), Vec::new());
    for (probe, attempts) in record.drill.probes.iter().zip(&record.probes) {
        let label = probe.label();
        let limited = |id, title: &str, took: Duration, limit: Option<&Bound>| {
            let limit = limit.map(|limit| limit.of(&record.environment.timing));
            let check =
                check(id, &format!("{title} of {label}"), limit.is_none_or(|limit| took <= limit), Verdict::Fail, human(took));
            Check { expected: limit.map(|limit| format!("≤ {}", human(limit))), ..check }
        };
        let Some(took) = time_to_recover(attempts, record.repaired) else {
            let error = attempts.iter().rev().find_map(|attempt| attempt.error.as_deref()).unwrap_or("no answer");
            let seen = format!("it did not come back within {} ({error})", human(record.ended.since(record.repaired)));
            down.push(Check::new("recovery", &format!("recovery of {label}"), Verdict::Fail, seen));
            continue;
        };
        let successes: Vec<At> = attempts.iter().filter(|attempt| attempt.error.is_none()).map(|attempt| attempt.ended).collect();
        limits.push(limited("recovery", "recovery", took, Some(&probe.recover)));
        limits.push(limited(
            "gap",
            "longest gap",
            longest_gap(&successes, record.began, record.ended).length(),
            probe.max_gap.as_ref(),
        ));
    }
    let results = data.iter().flat_map(|data| data_checks(record, data)).chain(limits).chain([pods_check(record)]).collect();
    let rules = [
        (DrillOutcome::Invalid, validity(record)),
        (DrillOutcome::Fail, down),
        (DrillOutcome::Invalid, client_checks(record)),
        (DrillOutcome::Fail, results),
    ];
    let decided = rules.iter().find_map(|(result, checks)| {
        let broken = checks.iter().filter(|check| check.verdict != Verdict::Pass);
        let reasons: Vec<String> = broken.map(|check| format!("{}: {}", check.title, check.finding())).collect();
        (!reasons.is_empty()).then_some((if record.is_control { DrillOutcome::Invalid } else { *result }, reasons))
    });
    let (result, reasons) = decided.unwrap_or((DrillOutcome::Pass, Vec::new()));
    Judgement { result, reasons, checks: rules.into_iter().flat_map(|(_, checks)| checks).collect(), data }
}

fn check(id: &str, title: &str, passes: bool, otherwise: Verdict, seen: impl Display) -> Check {
    Check::new(id, title, if passes { Verdict::Pass } else { otherwise }, seen)
}

fn validity(record: &Record) -> Vec<Check> {
    let failed_early = record.drill.probes.iter().zip(&record.probes).find_map(|(probe, attempts)| {
        // Healthy servers fail a single attempt on a busy host (findings/nats-healthz-fails-after-a-short-stall.sh).
        let without_fault = |pair: &&[Attempt]| record.is_control || pair[1].ended <= record.began;
        let attempt =
            attempts.windows(2).take_while(without_fault).find(|pair| pair.iter().all(|attempt| attempt.error.is_some()))?.last();
        Some(format!("{}: {}", probe.label(), attempt?.error.as_ref()?))
    });
    let mut checks = vec![check(
        "baseline",
        "probes without a fault",
        failed_early.is_none(),
        Verdict::Unknown,
        failed_early.as_deref().unwrap_or("none fails twice in a row"),
    )];
    if !record.is_control {
        let proofs = || record.steps.iter().flat_map(|step| &step.proofs);
        let evidence: Vec<String> =
            proofs().filter(|check| !check.still).map(|check| format!("{} ({})", check.claim, check.proof.evidence)).collect();
        let is_proven = record.aborted.is_none() && !evidence.is_empty() && proofs().all(|check| check.proof.held);
        checks.push(check(
            "fault",
            "proof of the fault",
            is_proven,
            Verdict::Unknown,
            record.aborted.clone().unwrap_or(evidence.join("; ")),
        ));
    }
    checks
}

fn client_checks(record: &Record) -> Vec<Check> {
    let history = &record.history;
    let [ok, failed, unknown] = [Outcome::Ok, Outcome::Failed, Outcome::Unknown].map(|outcome| history.count(outcome));
    let counts = format!("{ok} writes acknowledged, {failed} failed, {unknown} unknown");
    let wrote_early = history.adds.iter().any(|add| add.outcome == Outcome::Ok && add.sent < record.began);
    let problem = (record.client_error.clone())
        .or_else(|| history.read.is_none().then(|| format!("{counts}; there was no final read")))
        .or_else(|| (!wrote_early).then(|| format!("{counts}; none before the fault")));
    record
        .drill
        .client
        .iter()
        .map(|_| check("client", "client", problem.is_none(), Verdict::Unknown, problem.as_ref().unwrap_or(&counts)))
        .collect()
}

fn data_checks(record: &Record, data: &Findings) -> Vec<Check> {
    let values = |id, title, values: &[u64], of: &str| {
        check(id, title, values.is_empty(), Verdict::Fail, format!("{}{of}{}", values.len(), ranges(values)))
    };
    let acknowledged = record.history.count(Outcome::Ok) + record.history.existing.len();
    let mut checks = vec![
        values("lost", "acknowledged writes lost", &data.lost, &format!(" of {acknowledged}")),
        values("duplicated", "values duplicated", &data.duplicated, ""),
        values("invented", "values invented", &data.invented, ""),
        writes_check(record),
    ];
    if record.history.read.as_ref().is_some_and(|replicas| replicas.len() > 1) {
        let behind: Vec<String> = data
            .behind
            .iter()
            .map(|(replica, values)| {
                let acknowledged = values.iter().filter(|value| record.history.is_acknowledged(**value)).count();
                format!("{} lacks {}{}, {acknowledged} of them acknowledged", one_line(replica), values.len(), ranges(values))
            })
            .collect();
        checks.push(check(
            "replicas",
            "replicas",
            behind.is_empty(),
            Verdict::Fail,
            if behind.is_empty() { "all agree".to_owned() } else { behind.join("; ") },
        ));
    }
    checks
}

fn writes_check(record: &Record) -> Check {
    if !writes_again(record) {
        let moment = if record.is_control { "baseline" } else { "repair" };
        return Check::new("writes", "writes", Verdict::Fail, format!("none was acknowledged after the {moment}"));
    }
    let acknowledged = record.history.adds.iter().filter(|add| add.outcome == Outcome::Ok);
    let mut answers: Vec<At> = acknowledged.filter_map(|add| add.answered).collect();
    answers.sort_unstable();
    let gap = longest_gap(&answers, record.began, record.ended).length();
    Check::new("writes", "longest gap between writes", Verdict::Pass, human(gap))
}

/// ` (3–7, 12, …)`, or nothing without values.
fn ranges(values: &[u64]) -> String {
    let shown = values.chunk_by(|a, b| b - a == 1).take(4).enumerate().map(|(nth, run)| match run {
        _ if nth == 3 => "…".to_owned(),
        [first, .., last] => format!("{first}–{last}"),
        _ => run[0].to_string(),
    });
    if values.is_empty() { String::new() } else { format!(" ({})", shown.collect::<Vec<_>>().join(", ")) }
}

/// The time from the repair until the final series of successes. `None` unless that series has lasted for `STABLE` after the repair.
fn time_to_recover(attempts: &[Attempt], repaired: At) -> Option<Duration> {
    let first = attempts.iter().rev().take_while(|attempt| attempt.error.is_none()).last()?;
    (attempts.last()?.sent.since(first.sent.max(repaired)) >= STABLE).then(|| first.ended.since(repaired))
}

fn writes_again(record: &Record) -> bool {
    record.history.adds.iter().rev().take_while(|add| add.sent >= record.repaired).any(|add| add.outcome == Outcome::Ok)
}

pub(super) fn probes_have_recovered(record: &Record) -> bool {
    record.probes.iter().all(|attempts| time_to_recover(attempts, record.repaired).is_some())
}

/// One replica may answer all probes while another never starts again.
pub(super) fn pods_check(record: &Record) -> Check {
    let pods_at = |at: At| record.frames.iter().rfind(|frame| frame.at <= at).map_or(&[][..], |frame| &frame.pods);
    // After a short power cut, the API calls the dead pods ready until their kubelet is back.
    let is_stale = |pod: &PodState| {
        let acts = record.steps.iter().filter(|step| pods_at(step.from).contains(pod)).flat_map(|step| &step.acts);
        acts.filter(|act| matches!(act, Act::CutPower { .. })).flat_map(Act::nodes).any(|node| node.to_string() == pod.node)
    };
    let before = pods_at(record.began).iter().filter(|pod| pod.ready).count();
    let (ready, down): (Vec<&PodState>, Vec<_>) =
        pods_at(At(u64::MAX)).iter().filter(|pod| pod.active).partition(|pod| pod.ready && !is_stale(pod));
    let names: String = down.iter().map(|pod| format!("; {} is not", pod.name)).collect();
    check(
        "pods",
        "ready pods",
        down.is_empty() || ready.len() >= before,
        Verdict::Fail,
        format!("{before} before, {} now{names}", ready.len()),
    )
}

/// Whether the probes pass, and writes succeed.
pub(super) fn is_back(record: &Record) -> bool {
    let is_writing = record.client_error.is_none() && record.history.count(Outcome::Ok) > 0;
    probes_have_recovered(record) && (!is_writing || writes_again(record))
}

pub(super) fn recovery_limit(record: &Record) -> Duration {
    record.drill.probes.iter().map(|probe| probe.recover.of(&record.environment.timing)).max().unwrap_or_default()
}
