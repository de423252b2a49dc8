//! Whether the cluster has come back: between the parts of a fault, after the repair, and after a restore.

use crate::check::id::CheckId;
use crate::check::result::{Check, Question};
use crate::history::etcd::Sample;
use crate::history::record::Record;
use ktcw_adapters::etcd::Id;
use std::collections::BTreeSet;

/// Some faults have several steps, each of which waits until the cluster has recovered from the one before.
/// Returns `None` if it always did.
pub(super) fn recovered_from_each_step(record: &Record) -> Option<Check> {
    let why = record.missed_recovery.as_ref()?;
    Some(Question::new(CheckId::StepRecovery, "the cluster must recover from each step of the fault").fail(why))
}

/// Checks that nodes are Ready, every API server responds and dead pods are restarted. The repair itself only checks that the systemd
/// units run. Returns `None` if the drill does not probe the API.
pub(super) fn kube_recovered(record: &Record) -> Option<Check> {
    if !record.drill.load.api {
        return None;
    }
    let question = Question::new(CheckId::Kubernetes, "Kubernetes must be healthy again after the repair");
    Some(match &record.kube_back {
        Some(Ok(())) => question.pass("every API server responds, every node is Ready, and both elections have a leader"),
        Some(Err(why)) => question.fail(why),
        None => question.unknown("this was not checked"),
    })
}

/// A restored cluster must have a new cluster ID, and revisions above all of the old ones: otherwise clients that cache by
/// revision would take old data for new. Returns `None` if the run has restored nothing.
pub(super) fn restored(record: &Record) -> Option<Check> {
    let restore = record.restored?.at;
    let question =
        Question::new(CheckId::Restored, "the restored cluster must have a new ID and higher revisions than the old one");
    let answers = record.ops.iter().filter(|op| op.acked()).filter_map(|op| Some((op.inv, op.answer?.revision)));
    let highest_before = answers.clone().filter(|(sent, _)| *sent < restore).map(|(_, revision)| revision).max();
    let lowest_after = answers.filter(|(sent, _)| *sent >= restore).map(|(_, revision)| revision).min();
    let Some((highest, lowest)) = highest_before.zip(lowest_after) else {
        return Some(question.unknown("no requests were answered before or after the restore"));
    };
    let old = cluster_ids(record, |sample| sample.at < restore);
    let new = cluster_ids(record, |sample| record.marks.settled.is_some_and(|settled| sample.sent >= settled));
    if old.is_empty() || new.is_empty() {
        return Some(question.unknown("no member reported its status before or after the restore"));
    }
    let seen = format!("revision {highest} before, {lowest} after; cluster ID {} before, {} after", list(&old), list(&new));
    Some(question.pass_if(lowest > highest && old.is_disjoint(&new), seen))
}

/// The cluster IDs in those status samples that count.
fn cluster_ids(record: &Record, counts: impl Fn(&Sample) -> bool) -> BTreeSet<Id> {
    record.samples.iter().filter(|sample| counts(sample)).filter_map(|sample| Some(sample.status.as_ref()?.cluster)).collect()
}

fn list(ids: &BTreeSet<Id>) -> String {
    ids.iter().map(Id::to_string).collect::<Vec<_>>().join(", ")
}
