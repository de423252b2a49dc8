//! The notes of a report: what the reader must know about a run, besides its checks.

use super::data::Report;
use crate::history::record::{Record, StepRecord};
use crate::verdict::DrillOutcome;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::human;
use ktcw_fault::model::fault::Fault;

/// The circumstances of a run that affect what its result means, one sentence each.
pub(crate) fn notes(report: &Report) -> impl Iterator<Item = String> {
    back_off_note(&report.record)
        .into_iter()
        .chain(report.record.steps.iter().flat_map(|step| [stall_notes(report, step), crash_notes(step)].concat()))
}

/// What the stall before a power cut has shown, and what the cut may have missed.
fn stall_notes(Report { record, judgement, .. }: &Report, step: &StepRecord) -> Vec<String> {
    let data = judgement.data.as_ref().zip(record.application.as_ref());
    let Some((stall, time)) = step.stall.as_ref().zip(step.stalled()) else {
        let may_be_luck =
            step.fault.as_ref().is_some_and(Fault::is_cut) && judgement.result == DrillOutcome::Pass && data.is_some();
        return Vec::from_iter(
            may_be_luck.then(|| {
                format!("the {} of {} had no disk stall, which can miss a loss", name_of_cut(step), step.chosen.names())
            }),
        );
    };
    let disks: Vec<String> = stall.plan.disks.iter().map(|(node, disk)| format!("the {disk} of {node}")).collect();
    let mut notes =
        vec![format!("{} stalled for {} before the {}", disks.join(" and "), human(time.length()), name_of_cut(step))];
    if let Some((findings, application)) = data {
        let lost: Vec<u64> = findings.lost.iter().chain(&findings.intermittent).copied().collect();
        // The disk stays stalled until the VM is off.
        let during = lost
            .iter()
            .filter_map(|value| application.writes.add_of(*value)?.answered)
            .filter(|at| (time.from..=step.injection().to).contains(at));
        notes.extend(
            (!lost.is_empty()).then(|| format!("{} of the lost writes had been acknowledged during the stall", during.count())),
        );
    }
    if !stall.missed.is_empty() && step.crash.is_none() {
        notes.push(format!("the stall does not cover {}, so the cut can miss a loss there", stall.missed.join(", ")));
    }
    notes
}

fn name_of_cut(step: &StepRecord) -> &'static str {
    if step.crash.is_some() { "crash" } else { "power cut" }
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

fn back_off_note(record: &Record) -> Option<String> {
    let nodes: Vec<String> = record.application.as_ref()?.back_off_reset.iter().map(ToString::to_string).collect();
    (!nodes.is_empty()).then(|| {
        format!("the kubelet of {} was restarted first, to reset its back-off from earlier restarts", nodes.join(" and "))
    })
}
