//! The notes of a report: what the reader must know about a run, besides its checks.

use super::data::Report;
use crate::check::coverage::Coverage;
use crate::check::excuse::OVERLOADED;
use crate::check::id::CheckId;
use crate::check::incidents::{has_lost_a_whole_pause, may_reach_further};
use crate::history::pods::evictions;
use crate::history::record::Record;
use crate::history::step::{StepRecord, injected_acts};
use crate::history::write_pod::WritePod;
use crate::history::writes::Add;
use crate::verdict::DrillOutcome;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::human;
use ktcw_fault::model::disk::DataDisk;
use ktcw_model::event::Verdict;
use ktcw_model::plural::{counted, examples};
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The circumstances of a run that affect what its result means, one sentence each. Rounds do not repeat them.
pub(crate) fn notes(report: &Report) -> Vec<String> {
    let record = &report.record;
    let of_run = [
        acknowledgement_note(record),
        back_off_note(record),
        outside_note(record),
        refusal_note(record),
        secret_note(record),
        eviction_note(record),
        write_pod_note(record),
        failed_control_note(report),
        administrator_note(report),
    ];
    let mut notes: Vec<String> = of_run.into_iter().flatten().collect();
    notes.extend(busy_host_notes(report));
    notes.extend(lost_request_notes(record));
    notes.extend(backup_notes(record));
    notes.extend(accepted_loss_notes(report));
    for step in &record.steps {
        notes.extend(stall_notes(report, step));
        notes.extend(crash_notes(step));
    }
    if report.judgement.data.as_ref().is_some_and(|findings| !findings.duplicated.is_empty()) {
        notes.push("the retries of a driver can cause duplicates; the client must send each write only once".to_owned());
    }
    notes.extend(losses_in_stalls(report).into_iter().chain(losses_by_round(report)));
    notes.extend(report.judgement.coverage.iter().flat_map(Coverage::gaps));
    let mut seen = BTreeSet::new();
    notes.retain(|note| seen.insert(note.clone()));
    notes
}

/// Says how much of each outage the host can explain.
fn busy_host_notes(Report { judgement, .. }: &Report) -> Vec<String> {
    let of_series = judgement.availability.iter().map(|series| (format!("outage of {}", series.name), series.host_delay_us));
    let of_etcd = judgement.etcd.iter().map(|etcd| ("write gap".to_owned(), etcd.figures.host_delay_us));
    let notes = of_series.chain(of_etcd).filter_map(|(what, delay_us)| {
        let delay = human(Duration::from_micros(delay_us?));
        Some(format!("{OVERLOADED}, which explains up to {delay} of the longest {what}"))
    });
    notes.collect()
}

/// Counts the requests that each probe has lost on kept connections, because its outage does not show them.
fn lost_request_notes(record: &Record) -> Vec<String> {
    let Some(application) = &record.application else { return Vec::new() };
    let notes = record.drill.series().into_iter().enumerate().filter_map(|(index, limits)| {
        let first = application.lost_by(index).min_by_key(|lost| lost.sent)?;
        let lost = counted(application.lost_by(index).count(), "request");
        Some(format!("{} has lost {lost}, first at {:.1} s {}", limits.name, first.sent.seconds(), first.failure.as_ref()?))
    });
    notes.collect()
}

/// Wrong data is a FAIL even if the control run has not passed. But the fault may then not be its cause.
fn failed_control_note(Report { record, judgement, .. }: &Report) -> Option<String> {
    let why = record.application.as_ref()?.failed_control.as_ref().filter(|_| judgement.result == DrillOutcome::Fail)?;
    Some(format!("the fault may not be the cause, because the control run did not pass: {why}"))
}

/// The lost writes of this run, without the values that existed before it.
pub(super) fn lost_writes(Report { record, judgement, .. }: &Report) -> Vec<&Add> {
    let Some((findings, application)) = judgement.data.as_ref().zip(record.application.as_ref()) else { return Vec::new() };
    findings.missing().filter_map(|value| application.writes.add_of(value)).collect()
}

/// The index of the first step that has taken effect after this write was sent. Returns `None` if the write came after all.
pub(super) fn next_step(record: &Record, write: &Add) -> Option<usize> {
    record.steps.iter().position(|step| step.injection().to >= write.sent)
}

/// Which disks have stalled before a cut, and what the cut may have missed.
fn stall_notes(Report { record, judgement, .. }: &Report, step: &StepRecord) -> Vec<String> {
    let article = if record.has_rounds() { "each" } else { "the" };
    let cut = if step.crash.is_some() { format!("{article} crash") } else { format!("{article} power cut") };
    let Some(stall) = step.stall.as_ref().filter(|_| step.stalled().is_some()) else {
        let may_be_luck = step.is_cut() && judgement.result == DrillOutcome::Pass && judgement.data.is_some();
        if !may_be_luck {
            return Vec::new();
        }
        return vec![format!("{cut} of {} had no disk stall, which can miss a loss", step.chosen.names())];
    };
    let disks: Vec<String> = stall.plan.disks.chunk_by(|(_, a), (_, b)| a == b).map(describe_disks).collect();
    let mut notes = vec![format!("{} stalled for {} s before {cut}", disks.join(" and "), stall.plan.length().as_secs_f64())];
    if !stall.missed.is_empty() && step.crash.is_none() {
        notes.push(format!("the stall does not cover {}, so the cut can miss a loss there", stall.missed.join(", ")));
    }
    notes
}

/// Names the same disk of one or more nodes.
fn describe_disks(disks: &[(NodeName, DataDisk)]) -> String {
    let (_, disk) = &disks[0];
    let nodes: Vec<String> = disks.iter().map(|(node, _)| node.to_string()).collect();
    let plural = if nodes.len() > 1 { "s" } else { "" };
    format!("the {disk}{plural} of {}", nodes.join(", "))
}

/// Says where a crash has become a real power cut, and which data it could not reach.
fn crash_notes(step: &StepRecord) -> Vec<String> {
    let Some(crash) = step.crash.as_ref().filter(|_| step.has_begun()) else { return Vec::new() };
    let mut notes = Vec::new();
    for node in step.script.inject.iter().flat_map(Act::powers_off) {
        notes.push(format!(
            "something still used the old file system of {node} after the crash, so that node got a real power cut"
        ));
    }
    if !crash.missed.is_empty() {
        notes.push(format!("a crash does not reach {}; only power-off can lose data there", crash.missed.join(", ")));
    }
    notes
}

/// Says why a loss that the RPO accepts may be worse than it looks.
pub fn accepted_loss_notes(Report { record, judgement, .. }: &Report) -> Vec<String> {
    let evidence = judgement.data.as_ref().zip(record.application.as_ref());
    let Some((findings, application)) = evidence.filter(|_| judgement.loss.is_some_and(|loss| loss.is_accepted)) else {
        return Vec::new();
    };
    let lost: BTreeSet<u64> = findings.missing().collect();
    let mut notes = Vec::new();
    if may_reach_further(record, &application.writes, &lost) {
        notes.push(
            "writes that were sent during a fault count as lost by that fault, although a later one may have lost them; \
             to find out, set reads = \"eventual\" in [client]"
                .to_owned(),
        );
    }
    if has_lost_a_whole_pause(record, &application.writes, &lost) {
        notes.push("all writes between two faults were lost, so a longer pause between them might exceed the rpo".to_owned());
    }
    notes
}

/// Says that a pod has stayed down with its empty volume, unless too much data was lost, which is the larger problem.
fn administrator_note(Report { record, judgement, .. }: &Report) -> Option<String> {
    let has_lost_too_much = judgement.loss.is_some_and(|loss| !loss.is_accepted);
    // After the loss of all volumes, only the restore can help.
    if judgement.result != DrillOutcome::Fail || has_lost_too_much || record.drill.backup.is_some() {
        return None;
    }
    let last_pods = &record.application.as_ref()?.frames.last()?.pods;
    let is_down = |name: &String| last_pods.iter().any(|pod| !pod.ready && pod.name == *name);
    let has_kept_data = judgement.loss.is_none()
        && judgement.checks.iter().any(|check| check.id == CheckId::Lost && check.verdict == Verdict::Pass);
    let data = if has_kept_data { "no data was lost, but " } else { "" };
    injected_acts(&record.steps).into_iter().rev().find_map(|(_, act)| {
        let Act::LoseVolumes { pods, delete_claim: false, kill_after_ms } = act else { return None };
        let down = pods.iter().map(|pod| record.drill.name_of(pod)).find(is_down)?;
        let advice = match kill_after_ms {
            None => "Some operators refill only a new claim; to test that, add delete_claim = true to the fault",
            Some(_) => "It was killed during its first start, and may take its incomplete files for a finished installation",
        };
        Some(format!("{data}{down} stays down after the loss of its volume, so it needs an administrator. {advice}"))
    })
}

/// Counts the lost writes that the application has acknowledged while its disk could not have stored them.
fn losses_in_stalls(report: &Report) -> Option<String> {
    // A disk stays stalled until the cut is complete.
    let stalls: Vec<_> = report.record.steps.iter().filter_map(|step| Some(step.stalled()?.from..=step.injection().to)).collect();
    let lost = lost_writes(report);
    let during = lost.iter().filter_map(|write| write.answered).filter(|at| stalls.iter().any(|stall| stall.contains(at)));
    (!lost.is_empty() && !stalls.is_empty())
        .then(|| format!("{} of the lost writes had been acknowledged during the stall", during.count()))
}

/// Counts the lost writes of each round. A later round can also destroy older data, so this says only when the writes were made.
fn losses_by_round(report: &Report) -> Option<String> {
    let record = &report.record;
    let lost = lost_writes(report);
    if !record.has_rounds() || lost.is_empty() {
        return None;
    }
    let mut by_round: BTreeMap<usize, usize> = BTreeMap::new();
    let mut after_last_round = 0;
    for write in lost {
        match next_step(record, write) {
            Some(index) => *by_round.entry(index + 1).or_default() += 1,
            None => after_last_round += 1,
        }
    }
    let mut counts: Vec<String> = by_round.iter().map(|(round, count)| format!("{count} in round {round}")).collect();
    if after_last_round > 0 {
        counts.push(format!("{after_last_round} after the last round"));
    }
    Some(format!("lost writes, by the round that made them: {}", counts.join(", ")))
}

fn acknowledgement_note(record: &Record) -> Option<String> {
    Some(format!("\"acknowledged\" means: {}", record.application.as_ref()?.writes.acknowledgement.as_ref()?))
}

fn outside_note(record: &Record) -> Option<String> {
    let contacts = &record.application.as_ref()?.contacts;
    let addresses = Vec::from_iter(&contacts.outside);
    // If the client has reached nothing in the cluster, the run has stopped, and its reason names these addresses.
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

fn eviction_note(record: &Record) -> Option<String> {
    let evictions = evictions(&record.application.as_ref()?.frames);
    (!evictions.is_empty()).then(|| examples(&evictions))
}

/// Says why the pod that takes the writes is unknown, if it was unknown at every fault of the run.
fn write_pod_note(record: &Record) -> Option<String> {
    let findings: Vec<&WritePod> = record.steps.iter().flat_map(|step| &step.write_pod).collect();
    let why = findings.first()?.as_ref().err().filter(|_| findings.iter().all(|found| found.is_err()))?;
    Some(format!("the pod that takes the writes is unknown: {why}"))
}

/// Says what the run has done to the kubelets' back-off, because that changes how long an outage lasts.
fn back_off_note(record: &Record) -> Option<String> {
    if record.has_short_back_off() {
        return Some("during this run, kubelets restarted containers within 1 s (maxContainerRestartPeriod); by default they wait up to 5 min".to_owned());
    }
    let nodes: Vec<String> = record.application.as_ref()?.back_off_reset.iter().map(ToString::to_string).collect();
    (!nodes.is_empty()).then(|| {
        format!("the kubelet of {} was restarted first, to reset its back-off from earlier restarts", nodes.join(" and "))
    })
}

/// Says what weakens the run as a test of the backup, and what has inflated its RTO.
fn backup_notes(record: &Record) -> Vec<String> {
    let history = record.application.as_ref().and_then(|application| application.backup.as_ref());
    let Some((history, backup)) = history.zip(record.drill.backup.as_ref()) else { return Vec::new() };
    let mut notes = Vec::new();
    if history.restored().is_some() {
        notes.push(
            "the client paused from the loss until the end of the restore; its time to recover counts from there".to_owned(),
        );
    }
    if history.lost_again.is_some() {
        notes.push(
            "the volumes were lost twice, because the reads that prove the first loss may create tables; the RTO counts from the second"
                .to_owned(),
        );
    } else if backup.continuous && history.restored().is_some() && history.loss_proof.is_none() {
        notes.push("this run cannot tell restored data from data that has survived outside the claims".to_owned());
    }
    if let Some(wait) = history.waited_in_vain {
        notes.push(format!(
            "the restore began after {}, although the empty servers were not ready; if they need it for that, set backup.wait_for_pods = false",
            human(wait.length())
        ));
    }
    notes
}
