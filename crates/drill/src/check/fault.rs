//! Whether the faults of a run took effect, and were removed again.

use crate::check::etcd::figures::{observed, silence};
use crate::check::etcd::targets::{cluster_at_fault, target_changed};
use crate::check::host::{MAX_STALL, starved};
use crate::check::id::CheckId;
use crate::check::result::{Check, Weight};
use crate::history::application::{ApplicationHistory, Wait};
use crate::history::failure::Blame;
use crate::history::record::Record;
use crate::history::step::StepRecord;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::error::{Cause, FaultError};
use ktcw_model::event::Verdict;
use ktcw_model::plural::examples;
use ktcw_model::spec::{NodeName, Role};

/// V1: every effect of each fault was observed, after the injection and again before the repair, and the first targets still matched
/// the drill's rule when the fault began. `None`: the run has only commands, or faults that have failed.
pub(crate) fn proven(record: &Record) -> Option<Check> {
    if !record.steps.is_empty() && record.steps.iter().all(|step| step.fault.is_none() || step.failure.is_some()) {
        return None;
    }
    let (mut held, mut missing) = (Vec::new(), Vec::new());
    if let Some(target) = record.drill.target.as_ref().filter(|_| record.marks.inject.is_some() && record.watches_etcd()) {
        let then = cluster_at_fault(record, silence(record).max(MAX_STALL));
        let why = target_changed(target, &record.first_step().chosen.nodes, &then);
        missing.extend(why.map(|why| format!("wrong target just before the fault: {why}")));
    }
    for step in record.steps.iter().filter(|step| step.failure.is_none()) {
        for claim in &step.script.claims {
            match if claim.observed() { observed(record, step, claim) } else { confirmed(step, claim) } {
                (true, evidence) => held.push(format!("{claim} ({evidence})")),
                (false, evidence) => missing.push(format!("no proof that {claim} ({evidence})")),
            }
        }
    }
    // Rounds prove the same again and again.
    held.dedup();
    let (verdict, seen) = if missing.is_empty() && !held.is_empty() {
        (Verdict::Pass, held.join("; "))
    } else if missing.is_empty() {
        (Verdict::Unknown, "no fault has begun".to_owned())
    } else {
        (Verdict::Unknown, examples(&missing))
    };
    // If the cluster did not recover from the first part of a fault, the rest was not injected and cannot be proven.
    let weight = if record.missed_recovery.is_some() { Weight::Expectation } else { Weight::Premise };
    Some(Check::new(CheckId::V1, "proof of the fault", verdict, seen).weighing(weight))
}

/// A step that could not be done keeps the run from passing, but not from failing: a broken application may be the reason.
pub(crate) fn failed_step(record: &Record, step: &StepRecord) -> Option<Check> {
    let failure = step.failure.as_ref()?;
    let incomplete =
        |seen: String| Check::new(CheckId::Schedule, "incomplete schedule", Verdict::Unknown, seen).blaming(Blame::User);
    Some(match failure.cause {
        Cause::Defect => refused_drain(record, step, failure),
        Cause::NotApplicable if step.has_begun() => incomplete(format!("not applicable: {failure}")),
        _ => incomplete(failure.to_string()),
    })
}

/// An application that blocks a drain fails, because it prevents the maintenance of its nodes.
fn refused_drain(record: &Record, step: &StepRecord, failure: &FaultError) -> Check {
    let (check, time) = (Check::new(CheckId::Drain, "blocked eviction", Verdict::Fail, failure), step.injection());
    let is_other = |other: &&StepRecord| !std::ptr::eq(*other, step) && other.fault.is_some() && other.failure.is_none();
    let was_active =
        |other: &&StepRecord| other.began().zip(other.ended()).is_some_and(|(from, to)| (from..=to).contains(&time.to));
    let other_fault = record.steps.iter().filter(is_other).find(was_active);
    let frame = record.application.iter().flat_map(|history| &history.frames).rfind(|frame| frame.at <= time.to);
    let mut pods = frame.iter().flat_map(|frame| &frame.pods);
    let has_stayed = pods.any(|pod| {
        let is_agent = pod.owner.as_ref().is_some_and(|owner| owner.starts_with("DaemonSet/"));
        pod.active && !is_agent && step.chosen.nodes.iter().any(|node| node.to_string() == pod.node)
    });
    match other_fault {
        Some(other) => check.unless_explained(Some(format!("another fault was active ({})", other.title))).blaming(Blame::User),
        None if !has_stayed => check.unless_explained(Some("that pod is not part of the application")).blaming(Blame::User),
        None => check.unless_explained(starved(record, time)),
    }
}

/// Whether the injector confirmed an effect, after the injection and, if it had to last, before the repair. And the evidence.
pub(crate) fn confirmed(step: &StepRecord, claim: &Claim) -> (bool, String) {
    let last = |before_repair: bool| {
        step.proofs.iter().rev().find(|check| check.claim == *claim && check.before_repair == before_repair)
    };
    match (last(false), last(true)) {
        (Some(first), Some(second)) => {
            let shown = if first.proof.held { &second.proof } else { &first.proof };
            (first.proof.held && second.proof.held, shown.evidence.clone())
        }
        (Some(first), None) if !first.proof.held || !step.needs_second_proof(claim) => {
            (first.proof.held, first.proof.evidence.clone())
        }
        (Some(first), None) => (false, format!("{}; not checked again before the repair", first.proof.evidence)),
        _ => (false, "not checked".to_owned()),
    }
}

/// A run whose faults were all on workers without a pod of the application cannot pass. It can fail, because the application may
/// depend on other pods there. `None`: they did reach it.
pub(crate) fn missed_the_application(record: &Record, application: &ApplicationHistory) -> Option<Check> {
    let pods = || application.frames.iter().filter(|frame| frame.at <= record.marks.fault().to).flat_map(|frame| &frame.pods);
    let matters =
        |node: &NodeName| node.role() == Role::Controller || pods().any(|pod| pod.active && pod.node == node.to_string());
    let names: Vec<String> = record.touched().iter().map(NodeName::to_string).collect();
    let seen = format!("no pod in namespace {} runs on {}", record.drill.namespaces().join(" or "), names.join(" or "));
    let check =
        Check::new(CheckId::Effect, "effect of the fault on the application", Verdict::Unknown, seen).blaming(Blame::User);
    (!names.is_empty() && !record.touched().iter().any(matters)).then_some(check)
}

/// A run with fewer rounds than it should have cannot pass. `others`: its checks so far, which decide whether the application is to
/// blame. `None`: it has no rounds.
pub(crate) fn rounds(record: &Record, application: &ApplicationHistory, others: &[Check]) -> Option<Check> {
    let (begun, wanted) = (record.steps.iter().filter(|step| step.has_begun()).count(), record.rounds());
    let is_down = |check: &Check| matches!(check.id, CheckId::Recovery | CheckId::Pods) && check.verdict == Verdict::Fail;
    let has_waited_in_vain = [application.probes_wait, application.pods_wait].contains(&Wait::TimedOut);
    let (verdict, seen) = if has_waited_in_vain && others.iter().any(is_down) {
        (Verdict::Fail, format!("the application did not come back in round {begun} of {wanted}"))
    } else if begun < wanted {
        (Verdict::Unknown, format!("the run ended after round {begun} of {wanted}"))
    } else {
        (Verdict::Pass, format!("all {wanted}"))
    };
    record.has_rounds().then(|| Check::new(CheckId::Rounds, "rounds", verdict, seen))
}

/// While a fault is still active, nothing can be expected to recover.
pub(crate) fn repaired(record: &Record) -> Check {
    let (verdict, seen) = match &record.after.leftovers {
        Ok(all) if all.is_empty() => (Verdict::Pass, "nothing is left".to_owned()),
        Ok(all) => (Verdict::Unknown, format!("still there: {}", examples(all))),
        Err(error) => (Verdict::Unknown, error.clone()),
    };
    Check::new(CheckId::Repaired, "the fault must be removed completely", verdict, seen).weighing(Weight::Premise)
}
