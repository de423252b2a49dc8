//! Whether the faults of a run took effect, and were removed again.

use crate::check::etcd::figures::silence;
use crate::check::etcd::observed::observed;
use crate::check::etcd::targets::{TargetChange, cluster_at_fault, target_changed};
use crate::check::excuse::Excuse;
use crate::check::host::{MAX_STALL, starved};
use crate::check::id::CheckId;
use crate::check::result::{Check, Question, Weight};
use crate::history::application::{ApplicationHistory, Wait};
use crate::history::failure::Blame;
use crate::history::record::Record;
use crate::history::step::StepRecord;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::clock::At;
use ktcw_fault::model::error::{Cause, FaultError};
use ktcw_fault::model::injector::Proof;
use ktcw_model::event::Verdict;
use ktcw_model::plural::examples;
use ktcw_model::spec::{NodeName, Role};

/// V1: every effect of each fault was observed, after the injection and again before the repair, and the first targets still matched
/// the drill's rule when the fault began. Returns `None` if the run has only commands, or faults that have failed.
/// It never fails: a missing proof or a wrong target makes it `unknown`.
pub(crate) fn proven(record: &Record) -> Option<Check> {
    if !record.steps.is_empty() && record.steps.iter().all(|step| step.fault.is_none() || step.failure.is_some()) {
        return None;
    }
    let mut proofs = Vec::new();
    let mut missing = Vec::new();
    if let Some(change) = wrong_target(record) {
        missing.push(format!("wrong target just before the fault: {change}"));
    }
    for step in record.steps.iter().filter(|step| step.failure.is_none()) {
        for claim in &step.script.claims {
            let Proof { held, evidence } = if claim.observed() { observed(record, step, claim) } else { confirmed(step, claim) };
            if held {
                proofs.push(format!("{claim} ({evidence})"));
            } else {
                missing.push(format!("no proof that {claim} ({evidence})"));
            }
        }
    }
    // Rounds prove the same again and again.
    proofs.dedup();
    let question = Question::new(CheckId::V1, "proof of the fault");
    let check = if !missing.is_empty() {
        question.unknown(examples(&missing))
    } else if proofs.is_empty() {
        question.unknown("no fault has begun")
    } else {
        question.pass(proofs.join("; "))
    };
    // If the cluster did not recover from the first part of a fault, the rest was not injected and cannot be proven.
    Some(check.weighing(if record.missed_recovery.is_some() { Weight::Expectation } else { Weight::Premise }))
}

/// Says why the targets of the first fault no longer matched the drill's rule when it began. Only a run that watches etcd can tell.
fn wrong_target(record: &Record) -> Option<TargetChange> {
    let target = record.drill.target.as_ref()?;
    if record.marks.inject.is_none() || !record.watches_etcd() {
        return None;
    }
    let cluster = cluster_at_fault(record, silence(record).max(MAX_STALL));
    target_changed(target, &record.first_step().chosen.nodes, &cluster)
}

/// Whether the injector confirmed an effect after the injection and, if the effect had to last, again before the repair.
pub(crate) fn confirmed(step: &StepRecord, claim: &Claim) -> Proof {
    let latest_first = step.proofs.iter().rev().filter(|check| check.claim == *claim);
    let Some(after_injection) = latest_first.clone().find(|check| !check.before_repair) else {
        return Proof { held: false, evidence: "not checked".to_owned() };
    };
    let first = &after_injection.proof;
    if !first.held {
        return first.clone();
    }
    match latest_first.clone().find(|check| check.before_repair) {
        Some(before_repair) => before_repair.proof.clone(),
        None if step.needs_second_proof(claim) => {
            Proof { held: false, evidence: format!("{}; not checked again before the repair", first.evidence) }
        }
        None => first.clone(),
    }
}

/// A step that could not be done keeps the run from passing, but not from failing: a broken application may be the reason.
pub(crate) fn failed_step(record: &Record, step: &StepRecord) -> Option<Check> {
    let failure = step.failure.as_ref()?;
    let seen = match failure.cause {
        Cause::Defect => return Some(refused_drain(record, step, failure)),
        Cause::NotApplicable if step.has_begun() => format!("not applicable: {failure}"),
        _ => failure.to_string(),
    };
    Some(Question::new(CheckId::Schedule, "incomplete schedule").unknown(seen).blaming(Blame::User))
}

/// An application that blocks a drain fails, because it prevents the maintenance of its nodes.
fn refused_drain(record: &Record, drain: &StepRecord, failure: &FaultError) -> Check {
    let check = Question::new(CheckId::Drain, "blocked eviction").fail(failure);
    let time = drain.injection();
    let mut other_steps = record.steps.iter().filter(|step| !std::ptr::eq(*step, drain));
    if let Some(other) = other_steps.find(|step| is_active_fault(step, time.to)) {
        let excuse = Excuse::other(format!("another fault was active ({})", other.title));
        return check.unless_explained(Some(excuse)).blaming(Blame::User);
    }
    if !has_evictable_pod(record, &drain.chosen.nodes, time.to) {
        return check.unless_explained(Some(Excuse::other("that pod is not part of the application"))).blaming(Blame::User);
    }
    check.unless_explained(starved(record, time))
}

/// Whether the step is a fault that was in effect at this moment.
fn is_active_fault(step: &StepRecord, moment: At) -> bool {
    let was_active = step.began().zip(step.ended()).is_some_and(|(from, to)| (from..=to).contains(&moment));
    step.fault.is_some() && step.failure.is_none() && was_active
}

/// Whether the application had a pod on these nodes that a drain must evict, at this moment.
fn has_evictable_pod(record: &Record, nodes: &[NodeName], moment: At) -> bool {
    let frame = record.application.iter().flat_map(|history| &history.frames).rfind(|frame| frame.at <= moment);
    frame.is_some_and(|frame| frame.pods.iter().any(|pod| pod.active && !pod.is_of_daemon_set() && pod.is_on_any(nodes)))
}

/// A run whose faults were all on workers without a pod of the application cannot pass. It can fail, because the application may
/// depend on other pods there. Returns `None` if the faults did reach the application.
pub(crate) fn missed_the_application(record: &Record, application: &ApplicationHistory) -> Option<Check> {
    let touched = record.touched();
    if touched.is_empty() || touched.iter().any(|node| matters_to_application(record, application, node)) {
        return None;
    }
    let names: Vec<String> = touched.iter().map(NodeName::to_string).collect();
    let seen = format!("no pod in namespace {} runs on {}", record.drill.namespaces().join(" or "), names.join(" or "));
    Some(Question::new(CheckId::Effect, "effect of the fault on the application").unknown(seen).blaming(Blame::User))
}

/// Whether the node is a controller, or had a pod of the application at any time before the last repair.
fn matters_to_application(record: &Record, application: &ApplicationHistory, node: &NodeName) -> bool {
    let frames = application.frames.iter().filter(|frame| frame.at <= record.marks.fault().to);
    node.role() == Role::Controller || frames.flat_map(|frame| &frame.pods).any(|pod| pod.active && pod.is_on(node))
}

/// A run with fewer rounds than it should have cannot pass. Its `other_checks` decide whether the application is to blame.
/// Returns `None` if the run has no rounds.
pub(crate) fn rounds(record: &Record, application: &ApplicationHistory, other_checks: &[Check]) -> Option<Check> {
    if !record.has_rounds() {
        return None;
    }
    let question = Question::new(CheckId::Rounds, "rounds");
    let begun = record.steps.iter().filter(|step| step.has_begun()).count();
    let wanted = record.rounds();
    let has_waited_in_vain = [application.probes_wait, application.pods_wait].contains(&Wait::TimedOut);
    let is_down =
        other_checks.iter().any(|check| matches!(check.id, CheckId::Recovery | CheckId::Pods) && check.verdict == Verdict::Fail);
    Some(if has_waited_in_vain && is_down {
        question.fail(format!("the application did not come back in round {begun} of {wanted}"))
    } else if begun < wanted {
        question.unknown(format!("the run ended after round {begun} of {wanted}"))
    } else {
        question.pass(format!("all {wanted}"))
    })
}

/// Checks the premise that the faults are gone. While one is still active, nothing can be expected to recover.
pub(crate) fn repaired(record: &Record) -> Check {
    let question = Question::new(CheckId::Repaired, "the fault must be removed completely");
    let check = match &record.after.leftovers {
        Ok(leftovers) if leftovers.is_empty() => question.pass("nothing is left"),
        Ok(leftovers) => question.unknown(format!("still there: {}", examples(leftovers))),
        Err(error) => question.unknown(error),
    };
    check.weighing(Weight::Premise)
}
