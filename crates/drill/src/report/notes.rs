//! The notes of a report: what the reader must know about a run, besides its checks.

use super::data::Report;
use crate::check::coverage::Coverage;
use crate::history::record::Record;
use crate::history::step::StepRecord;
use crate::history::write_pod::{UnknownWritePod, WritePod};
use crate::history::writes::Add;
use crate::verdict::DrillOutcome;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::disk::DataDisk;
use ktcw_fault::model::fault::Fault;
use ktcw_model::plural::examples;
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};

/// The circumstances of a run that affect what its result means, one sentence each. Rounds do not repeat them.
pub(crate) fn notes(report: &Report) -> Vec<String> {
    let of_steps = report.record.steps.iter().flat_map(|step| [stall_notes(report, step), crash_notes(step)].concat());
    let of_run = [acknowledgement_note, back_off_note, outside_note, refusal_note, secret_note].map(|note| note(&report.record));
    let mut notes: Vec<String> = of_run.into_iter().flatten().chain(write_pod_note(report)).chain(of_steps).collect();
    if report.judgement.data.as_ref().is_some_and(|findings| !findings.duplicated.is_empty()) {
        notes.push("the retries of a driver can cause duplicates; the client must send each write only once".to_owned());
    }
    notes.extend(losses_in_stalls(report).into_iter().chain(losses_by_round(report)));
    notes.extend(report.judgement.coverage.iter().flat_map(Coverage::gaps));
    let mut seen = BTreeSet::new();
    notes.retain(|note| seen.insert(note.clone()));
    notes
}

/// The lost writes of this run, without the values that existed before it.
pub(super) fn lost_writes(Report { record, judgement, .. }: &Report) -> Vec<&Add> {
    let Some((findings, application)) = judgement.data.as_ref().zip(record.application.as_ref()) else { return Vec::new() };
    findings.lost.iter().chain(&findings.intermittent).filter_map(|value| application.writes.add_of(*value)).collect()
}

/// The index of the first step that has taken effect after this write was sent. `None`: the write is younger than all.
pub(super) fn next_step(record: &Record, write: &Add) -> Option<usize> {
    record.steps.iter().position(|step| step.injection().to >= write.sent)
}

/// Which disks have stalled before a cut, and what the cut may have missed.
fn stall_notes(Report { record, judgement, .. }: &Report, step: &StepRecord) -> Vec<String> {
    let cut = match (step.crash.is_some(), record.has_rounds()) {
        (true, true) => "each crash",
        (true, false) => "the crash",
        (false, true) => "each power cut",
        (false, false) => "the power cut",
    };
    let Some(stall) = step.stall.as_ref().filter(|_| step.stalled().is_some()) else {
        let may_be_luck =
            step.fault.as_ref().is_some_and(Fault::is_cut) && judgement.result == DrillOutcome::Pass && judgement.data.is_some();
        return Vec::from_iter(
            may_be_luck.then(|| format!("{cut} of {} had no disk stall, which can miss a loss", step.chosen.names())),
        );
    };
    let describe = |same: &[(NodeName, DataDisk)]| {
        let nodes: Vec<String> = same.iter().map(|(node, _)| node.to_string()).collect();
        format!("the {}{} of {}", same[0].1, if nodes.len() > 1 { "s" } else { "" }, nodes.join(", "))
    };
    let disks: Vec<String> = stall.plan.disks.chunk_by(|a, b| a.1 == b.1).map(describe).collect();
    let mut notes = vec![format!("{} stalled for {} s before {cut}", disks.join(" and "), stall.plan.length().as_secs_f64())];
    if !stall.missed.is_empty() && step.crash.is_none() {
        notes.push(format!("the stall does not cover {}, so the cut can miss a loss there", stall.missed.join(", ")));
    }
    notes
}

fn crash_notes(step: &StepRecord) -> Vec<String> {
    let Some(crash) = step.crash.as_ref().filter(|_| step.has_begun()) else { return Vec::new() };
    let fallback =
        |node| format!("something still used the old file system of {node} after the crash, so that node got a real power cut");
    let mut notes: Vec<String> = step.script.inject.iter().flat_map(Act::powers_off).map(fallback).collect();
    if !crash.missed.is_empty() {
        notes.push(format!("a crash does not reach {}; only power-off can lose data there", crash.missed.join(", ")));
    }
    notes
}

fn losses_in_stalls(report: &Report) -> Option<String> {
    // A disk stays stalled until the cut is complete.
    let stalls: Vec<_> = report.record.steps.iter().filter_map(|step| Some(step.stalled()?.from..=step.injection().to)).collect();
    let lost = lost_writes(report);
    let during = lost.iter().filter_map(|write| write.answered).filter(|at| stalls.iter().any(|stall| stall.contains(at)));
    (!lost.is_empty() && !stalls.is_empty())
        .then(|| format!("{} of the lost writes had been acknowledged during the stall", during.count()))
}

/// A later round can also destroy older data, so this says only when the writes were made.
fn losses_by_round(report: &Report) -> Option<String> {
    let (record, mut counts) = (&report.record, BTreeMap::<usize, usize>::new());
    for write in lost_writes(report) {
        *counts.entry(next_step(record, write).unwrap_or(usize::MAX)).or_default() += 1;
    }
    let describe = |(index, count): (&usize, &usize)| match index.checked_add(1) {
        Some(round) => format!("{count} in round {round}"),
        None => format!("{count} after the last round"),
    };
    let rounds: Vec<String> = counts.iter().map(describe).collect();
    (record.has_rounds() && !rounds.is_empty())
        .then(|| format!("lost writes, by the round that made them: {}", rounds.join(", ")))
}

fn acknowledgement_note(record: &Record) -> Option<String> {
    Some(format!("\"acknowledged\" means: {}", record.application.as_ref()?.writes.acknowledgement.as_ref()?))
}

fn outside_note(record: &Record) -> Option<String> {
    let contacts = &record.application.as_ref()?.contacts;
    let addresses = Vec::from_iter(&contacts.outside);
    // Otherwise the run has stopped, and its reason names them.
    (!addresses.is_empty() && (contacts.application || contacts.api))
        .then(|| format!("the client has also connected to {}, outside the cluster", examples(&addresses)))
}

fn refusal_note(record: &Record) -> Option<String> {
    record.application.as_ref()?.contacts.refusal()
}

fn secret_note(record: &Record) -> Option<String> {
    let changes: Vec<String> = record.application.as_ref()?.secret_changes.iter().map(ToString::to_string).collect();
    (!changes.is_empty()).then(|| examples(&changes))
}

/// Only if no fault of the run has known that pod.
fn write_pod_note(Report { record, judgement, .. }: &Report) -> Option<String> {
    let findings: Vec<&WritePod> = record.steps.iter().flat_map(|step| &step.write_pod).collect();
    let why = findings.first()?.as_ref().err().filter(|_| findings.iter().all(|found| found.is_err()))?;
    let is_hit = |name: &str| judgement.coverage.iter().flat_map(|coverage| &coverage.hit).any(|pod| pod.name == name);
    let limit = match why {
        UnknownWritePod::Proxy(name) if !is_hit(name) => "; no fault hit it, so any data of its own is untested",
        _ => "",
    };
    Some(format!("the pod that takes the writes is unknown: {why}{limit}"))
}

fn back_off_note(record: &Record) -> Option<String> {
    if record.has_short_back_off() {
        return Some("during this run, kubelets restarted containers within 1 s (maxContainerRestartPeriod); by default they wait up to 5 min".to_owned());
    }
    let nodes: Vec<String> = record.application.as_ref()?.back_off_reset.iter().map(ToString::to_string).collect();
    (!nodes.is_empty()).then(|| {
        format!("the kubelet of {} was restarted first, to reset its back-off from earlier restarts", nodes.join(" and "))
    })
}
