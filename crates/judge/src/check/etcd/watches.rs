//! I10: the watch on each member delivers every change of the final log once and in order.

use crate::check::etcd::invariants::{Problems, with_log};
use crate::check::id::CheckId;
use crate::check::result::{Check, Question};
use crate::history::etcd::{FinalState, WatchLog};
use crate::history::ops::Change;
use crate::history::record::Record;
use ktcw_fault::model::act::Act;
use ktcw_model::plural::{counted, examples};
use std::collections::{BTreeMap, BTreeSet};

/// Compares each watch with the final log. A wrong, missing or reordered change is a failure. A watch that has ended early, or a
/// member without a watch, only leaves the question open. If the final log could not be read, a pass becomes `unknown`.
pub(super) fn i10_watches(record: &Record) -> Check {
    let question = Question::new(CheckId::I10, "watches must deliver every change once and in order");
    let mut problems = Problems::default();
    for member in 0..record.members.len() {
        if !record.watches.iter().any(|watch| watch.member == member) {
            problems.unknown.push(format!("{}: there was no watch", record.member_name(member)));
        }
    }
    if record.members.is_empty() {
        problems.unknown.push("there were no members to watch".to_owned());
    }
    let log = FinalLog::of(&record.after);
    for watch in &record.watches {
        let name = record.member_name(watch.member);
        let mistakes = [reordered(watch), log.invented_by(watch), log.skipped_by(watch)];
        problems.wrong.extend(mistakes.into_iter().flatten().map(|mistake| format!("{name}: {mistake}")));
        // A compaction ends the watches that are behind. Their changes up to there are still checked.
        let was_compacted = repair_compacts(record) && watch.broken.is_some();
        if let Some(why) = log.ended_early(watch)
            && !was_compacted
        {
            problems.unknown.push(format!("{name}: {why}"));
        }
    }
    problems.answer(&question, examples).unwrap_or_else(|| {
        let delivered: usize = record.watches.iter().map(|watch| watch.changes.len()).sum();
        with_log(record, question.pass(format!("{delivered} changes delivered to {}", counted(record.watches.len(), "watcher"))))
    })
}

/// The repair of a full database compacts it.
fn repair_compacts(record: &Record) -> bool {
    let script = &record.first_step().script;
    script.repair.contains(&Act::FreeSpace) || script.tidy.contains(&Act::FreeSpace)
}

/// Describes the first change whose revision is not higher than that of the one before it.
fn reordered(watch: &WatchLog) -> Option<String> {
    let pair = watch.changes.windows(2).find(|pair| pair[0].revision >= pair[1].revision)?;
    Some(format!("revision {} was delivered after {}", pair[1].revision, pair[0].revision))
}

/// The highest revision that a watch has delivered, or 0.
fn highest_revision(watch: &WatchLog) -> i64 {
    watch.changes.iter().map(|change| change.revision).max().unwrap_or(0)
}

/// The part of the final log with which the watches can be compared.
struct FinalLog<'a> {
    /// The revision at which the log was read. Watches continue for a while after that.
    read_at: i64,
    /// The changes up to that revision, by their revisions.
    changes: BTreeMap<i64, &'a Change>,
}

impl<'a> FinalLog<'a> {
    fn of(state: &'a FinalState) -> FinalLog<'a> {
        let read_at = if !state.has_log() {
            // Then only the order of the delivered changes can be checked.
            0
        } else if state.log_revision > 0 {
            state.log_revision
        } else {
            state.log.iter().map(|change| change.revision).max().unwrap_or(0)
        };
        let changes = state.log.iter().filter(|change| change.revision <= read_at).map(|change| (change.revision, change));
        FinalLog { read_at, changes: changes.collect() }
    }

    /// Describes the first delivered change that is not in the log.
    fn invented_by(&self, watch: &WatchLog) -> Option<String> {
        let mut comparable = watch.changes.iter().filter(|change| change.revision <= self.read_at);
        let Change { key, value, revision } = comparable.find(|change| self.changes.get(&change.revision) != Some(change))?;
        Some(format!("delivered {key} = {value} at revision {revision}, but etcd does not have this change"))
    }

    /// Describes the first change that the watch has left out, although it has delivered a later one.
    fn skipped_by(&self, watch: &WatchLog) -> Option<String> {
        let delivered: BTreeSet<i64> = watch.changes.iter().map(|change| change.revision).collect();
        let due = watch.from..=highest_revision(watch);
        let skipped = self.changes.keys().find(|revision| due.contains(*revision) && !delivered.contains(*revision))?;
        Some(format!("revision {skipped} was not delivered"))
    }

    /// Says why the watch has not reached the end of the log. Returns `None` if it has.
    fn ended_early(&self, watch: &WatchLog) -> Option<String> {
        let last = self.changes.keys().next_back().copied().unwrap_or(0);
        let reached = highest_revision(watch);
        (reached < last)
            .then(|| watch.broken.clone().unwrap_or_else(|| format!("the watch got only to revision {reached} of {last}")))
    }
}
