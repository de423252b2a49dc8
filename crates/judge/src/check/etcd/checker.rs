//! Checks whether the responses that clients got are consistent with the order of changes in etcd. Every response carries a
//! revision, so the check takes O(n log n). It is stricter than linearizability of a register, because it requires the order of
//! the revisions.

use crate::check::id::CheckId;
use crate::history::etcd::Sample;
use crate::history::ops::{Answer, Change, Member, Op, OpKind, Outcome, Restored};
use ktcw_fault::model::clock::At;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;

/// A violated guarantee of etcd.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum Violation {
    /// Acknowledged, but not in the final log.
    LostWrite {
        /// The key, without the run's prefix.
        key: String,
        /// Identifies the write, because each value is written only once.
        value: u64,
        /// The revision in the acknowledgement.
        revision: i64,
    },
    /// Acknowledged with one revision, but logged with another.
    WrongRevision {
        /// Identifies the write, because each value is written only once.
        value: u64,
        /// The revision in the acknowledgement.
        message: i64,
        /// The revision in the final log.
        logged: i64,
    },
    /// One write, logged more than once.
    Duplicate {
        /// Identifies the write, because each value is written only once.
        value: u64,
        /// Where the final log has it. At least two.
        revisions: Vec<i64>,
    },
    /// Logged, but never written by the drill; or two changes with the same revision.
    Phantom {
        /// The key, without the run's prefix.
        key: String,
        /// The value in the final log.
        value: u64,
        /// Where the final log has it.
        revision: i64,
    },
    /// Definitely rejected, but logged.
    RefusedYetApplied {
        /// Identifies the write, because each value is written only once.
        value: u64,
        /// Where the final log has it.
        revision: i64,
    },
    /// A write with a revision that had already been returned when the write began.
    OutOfOrder {
        /// Identifies the write, because each value is written only once.
        value: u64,
        /// From its acknowledgement, or else from the final log.
        revision: i64,
        /// The highest revision returned before it began. Its own must be higher.
        floor: i64,
    },
    /// A linearizable read with a lower revision than one that had already been returned when the read began.
    StaleRead {
        /// The key, without the run's prefix.
        key: String,
        /// The member that answered, as an index into the run's members.
        member: Member,
        /// The revision in the response header.
        revision: i64,
        /// The highest revision returned before it began.
        floor: i64,
        /// When the read was sent.
        at: At,
    },
    /// Returned a value that the key did not have at the read's revision, according to the log.
    WrongRead {
        /// The key, without the run's prefix.
        key: String,
        /// The member that answered, as an index into the run's members.
        member: Member,
        /// The revision in the response header.
        revision: i64,
        /// The returned value. `None`: the key was not found.
        read: Option<u64>,
        /// The value at that revision in the final log. `None`: the key did not exist yet.
        logged: Option<u64>,
    },
    /// A member's revision or term decreased.
    Backwards {
        /// The member that answered, as an index into the run's members.
        member: Member,
        /// `revision` or `term`.
        what: String,
        /// The highest value that it had reported since its last restart.
        from: i64,
        /// The lower value that it reported afterwards.
        to: i64,
        /// When the request for the lower value was sent.
        at: At,
    },
}

impl Violation {
    fn phantom(change: &Change) -> Violation {
        Violation::Phantom { key: change.key.clone(), value: change.value, revision: change.revision }
    }

    /// Whether responses alone prove it, without the final log.
    pub(crate) fn needs_no_log(&self) -> bool {
        matches!(self, Violation::OutOfOrder { .. } | Violation::StaleRead { .. } | Violation::Backwards { .. })
    }
    /// The ID of the violated invariant.
    pub(crate) fn invariant(&self) -> CheckId {
        match self {
            Violation::LostWrite { .. } | Violation::WrongRevision { .. } | Violation::Duplicate { .. } => CheckId::I1,
            Violation::Backwards { .. } => CheckId::I3,
            _ => CheckId::I4,
        }
    }
}

impl fmt::Display for Violation {
    /// The messages do not name the member, which is only an index here, and no caller adds it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |value: &Option<u64>| value.map_or("nothing".to_owned(), |v| v.to_string());
        match self {
            Violation::LostWrite { key, value, revision } => {
                write!(f, "write {value} to key {key} was acknowledged at revision {revision}, but is lost")
            }
            Violation::WrongRevision { value, message, logged } => {
                write!(f, "write {value} was acknowledged at revision {message}, but etcd has it at revision {logged}")
            }
            Violation::Duplicate { value, revisions } => {
                write!(f, "write {value} was applied more than once, at revisions {revisions:?}")
            }
            Violation::Phantom { key, value, revision } => {
                write!(
                    f,
                    "etcd has {key} = {value} at revision {revision}, but no client wrote it, or the revision is used twice"
                )
            }
            Violation::RefusedYetApplied { value, revision } => {
                write!(f, "write {value} was rejected, but applied at revision {revision}")
            }
            Violation::OutOfOrder { value, revision, floor } => {
                write!(f, "write {value} got revision {revision}, although revision {floor} was returned before the write began")
            }
            Violation::StaleRead { key, revision, floor, at, .. } => {
                write!(
                    f,
                    "linearizable read of {key} at {at} returned revision {revision}, although revision {floor} was returned before the read began"
                )
            }
            Violation::WrongRead { key, revision, read, logged, .. } => {
                write!(f, "read of {key} at revision {revision} returned {}, but the value was {}", shown(read), shown(logged))
            }
            Violation::Backwards { what, from, to, at, .. } => write!(f, "{what} decreased from {from} to {to} at {at}"),
        }
    }
}

/// What was checked, and the violations found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Checked {
    pub(crate) acked_writes: usize,
    pub(crate) reads: usize,
    /// Writes of unknown outcome that were applied according to the log, and those that were not.
    pub(crate) unknown_applied: usize,
    pub(crate) unknown_not_applied: usize,
    /// Acknowledged writes that are lost because they came after the restored snapshot.
    pub(crate) beyond_snapshot: usize,
    /// Sorted by their type, and without duplicates.
    pub violations: Vec<Violation>,
}

impl Checked {
    pub(crate) fn lost(&self) -> usize {
        self.violations.iter().filter(|v| matches!(v, Violation::LostWrite { .. })).count()
    }
}

/// When each member may have restarted. After a restart a member may report a lower revision or term than before, because it
/// remembers only what was on its disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Restarts(pub BTreeMap<Member, Vec<At>>);

impl Restarts {
    /// Number of restarts of a member up to a moment.
    pub(crate) fn of(&self, member: Member, at: At) -> usize {
        self.0.get(&member).map_or(0, |starts| starts.iter().filter(|start| **start <= at).count())
    }
}

/// Compares the requests with the final log and with each other: each write and read on its own, their order in real time, and the
/// revisions and terms of each member.
///
/// `log` must contain every change below the run's prefix up to a linearizable read made after the last request ended
/// (in a restored cluster: every change in the snapshot, and all changes since).
///
/// A write of unknown outcome that is not in the log may still be applied later. That cannot contradict this check, because its
/// revision would be higher than all revisions checked here.
pub(crate) fn check(ops: &[Op], log: &[Change], restored: Option<Restored>, restarts: &Restarts) -> Checked {
    let mut checked = Checked::default();
    let index = Index::new(log, &mut checked.violations);
    let written: HashSet<u64> = ops.iter().filter(|op| op.is_write()).filter_map(|op| op.value).collect();
    for change in log.iter().filter(|change| !written.contains(&change.value)) {
        checked.violations.push(Violation::phantom(change));
    }
    for op in ops {
        // The log has the changes of the old cluster only up to the snapshot.
        let complete_to = restored.filter(|restore| op.inv < restore.at).map_or(i64::MAX, |restore| restore.snapshot_revision);
        if op.is_write() {
            check_write(op, &index, complete_to, &mut checked);
        } else if let Some(answer) = op.answer {
            checked.reads += 1;
            if answer.revision <= complete_to {
                checked.violations.extend(check_read(op, &index));
            }
        }
    }
    let (before, after): (Vec<&Op>, Vec<&Op>) = ops.iter().partition(|op| restored.is_some_and(|restore| op.inv < restore.at));
    for epoch in [before, after] {
        check_order(&epoch, &index, &mut checked.violations);
    }
    checked.violations.extend(monotonic(ops.iter().filter_map(Reported::in_response), restarts));
    checked.violations.sort();
    checked.violations.dedup();
    checked
}

/// The log by value, and by key sorted by revision.
struct Index<'a> {
    by_value: HashMap<u64, &'a Change>,
    /// The revision and the value of each change of a key.
    by_key: HashMap<&'a str, Vec<(i64, u64)>>,
}

impl<'a> Index<'a> {
    /// Indexes the log, and adds a violation for each value and each revision that it has more than once.
    fn new(log: &'a [Change], violations: &mut Vec<Violation>) -> Index<'a> {
        let mut revisions: BTreeMap<u64, Vec<i64>> = BTreeMap::new();
        let mut taken: BTreeSet<i64> = BTreeSet::new();
        let mut by_value = HashMap::new();
        let mut by_key: HashMap<&str, Vec<(i64, u64)>> = HashMap::new();
        for change in log {
            revisions.entry(change.value).or_default().push(change.revision);
            // Every put is a separate transaction, so two changes cannot have the same revision.
            if !taken.insert(change.revision) {
                violations.push(Violation::phantom(change));
            }
            by_value.entry(change.value).or_insert(change);
            by_key.entry(&change.key).or_default().push((change.revision, change.value));
        }
        for (value, revisions) in revisions {
            if revisions.len() > 1 {
                violations.push(Violation::Duplicate { value, revisions });
            }
        }
        for changes in by_key.values_mut() {
            changes.sort_unstable();
        }
        Index { by_value, by_key }
    }

    /// The revision and the value of the last change of a key, at or before a revision.
    fn last_change(&self, key: &str, revision: i64) -> Option<(i64, u64)> {
        let changes = self.by_key.get(key)?;
        let after = changes.partition_point(|(changed, _)| *changed <= revision);
        after.checked_sub(1).and_then(|i| changes.get(i)).copied()
    }

    /// Revision at which a write took effect: from its response, otherwise from the log.
    fn effect(&self, op: &Op) -> Option<i64> {
        let acknowledged = op.answer.map(|answer| answer.revision);
        acknowledged.or_else(|| op.value.and_then(|value| self.by_value.get(&value)).map(|change| change.revision))
    }
}

/// Compares the outcome of a write with the log, and counts it. An acknowledged write must be in the log, unless its revision is
/// above `complete_to`. A rejected one must not, and one without a clear response may or may not.
fn check_write(op: &Op, index: &Index, complete_to: i64, checked: &mut Checked) {
    let Some(value) = op.value else { return };
    let logged = index.by_value.get(&value).map(|change| change.revision);
    match (op.answer, logged) {
        (Some(answer), logged) => {
            checked.acked_writes += 1;
            match logged {
                None if answer.revision > complete_to => checked.beyond_snapshot += 1,
                None => {
                    checked.violations.push(Violation::LostWrite { key: op.key.clone(), value, revision: answer.revision });
                }
                Some(logged) if logged != answer.revision => {
                    checked.violations.push(Violation::WrongRevision { value, message: answer.revision, logged });
                }
                Some(_) => (),
            }
        }
        (None, Some(revision)) if op.outcome == Outcome::Failed => {
            checked.violations.push(Violation::RefusedYetApplied { value, revision });
        }
        (None, Some(_)) => checked.unknown_applied += 1,
        (None, None) if op.outcome == Outcome::Unknown => checked.unknown_not_applied += 1,
        (None, None) => (),
    }
}

/// A read must return the last change of its key up to the revision in its response.
fn check_read(op: &Op, index: &Index) -> Option<Violation> {
    let answer = op.answer?;
    let logged = index.last_change(&op.key, answer.revision);
    let read = op.value.map(|value| (answer.mod_revision, value));
    (read != logged).then(|| Violation::WrongRead {
        key: op.key.clone(),
        member: op.member,
        revision: answer.revision,
        read: op.value,
        logged: logged.map(|(_, value)| value),
    })
}

/// Checks the order in real time: a request must not get a lower revision than one that was returned before the request began. A
/// write must get a higher one.
fn check_order(ops: &[&Op], index: &Index, violations: &mut Vec<Violation>) {
    // Serializable reads may return old data.
    let linearizable = ops.iter().copied().filter(|op| op.kind != OpKind::SerialRead);
    let mut ended: Vec<(At, i64)> =
        linearizable.clone().filter(|op| op.acked()).filter_map(|op| Some((op.ret, op.answer?.revision))).collect();
    ended.sort_unstable();
    let mut begun: Vec<(&Op, i64)> = linearizable
        .filter_map(|op| {
            let revision = if op.is_write() { index.effect(op) } else { op.answer.map(|answer| answer.revision) };
            Some((op, revision?))
        })
        .collect();
    begun.sort_by_key(|(op, _)| op.inv);
    let mut ended = ended.into_iter().peekable();
    // The highest revision that had been returned when the current request began.
    let mut floor = 0;
    for (op, revision) in begun {
        while let Some((_, seen)) = ended.next_if(|(ret, _)| *ret < op.inv) {
            floor = floor.max(seen);
        }
        if op.is_write() && revision <= floor {
            violations.push(Violation::OutOfOrder { value: op.value.unwrap_or_default(), revision, floor });
        } else if !op.is_write() && revision < floor {
            violations.push(Violation::StaleRead { key: op.key.clone(), member: op.member, revision, floor, at: op.inv });
        }
    }
}

/// Revision and term that a member reported, and when.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reported {
    pub member: Member,
    pub asked: At,
    pub answered: At,
    pub revision: i64,
    pub term: u64,
}

impl Reported {
    fn in_response(op: &Op) -> Option<Reported> {
        let Answer { revision, term, .. } = op.answer?;
        Some(Reported { member: op.member, asked: op.inv, answered: op.ret, revision, term })
    }

    pub(crate) fn in_status(sample: &Sample) -> Option<Reported> {
        let status = sample.status.as_ref()?;
        Some(Reported {
            member: sample.member,
            asked: sample.sent,
            answered: sample.at,
            revision: status.revision,
            term: status.term,
        })
    }
}

/// Checks that revision and term of a member never decrease between two restarts.
pub(crate) fn monotonic(reports: impl Iterator<Item = Reported>, restarts: &Restarts) -> Vec<Violation> {
    let mut by_process: BTreeMap<(Member, usize), Vec<Reported>> = BTreeMap::new();
    for report in reports {
        let restart_count = restarts.of(report.member, report.asked);
        // Skip requests during which the member may have restarted.
        if restart_count == restarts.of(report.member, report.answered) {
            by_process.entry((report.member, restart_count)).or_default().push(report);
        }
    }
    by_process.into_values().flat_map(decreases).collect()
}

/// Finds the reports of one process that are lower than another one, which had arrived before they were requested.
fn decreases(mut reports: Vec<Reported>) -> Vec<Violation> {
    let mut by_arrival = reports.clone();
    by_arrival.sort_by_key(|report| report.answered);
    let mut by_arrival = by_arrival.into_iter().peekable();
    reports.sort_by_key(|report| report.asked);

    let mut violations = Vec::new();
    let mut highest_revision = 0;
    let mut highest_term = 0;
    for Reported { member, asked: at, revision, term, .. } in reports {
        while let Some(earlier) = by_arrival.next_if(|earlier| earlier.answered < at) {
            highest_revision = highest_revision.max(earlier.revision);
            highest_term = highest_term.max(earlier.term);
        }
        if revision < highest_revision {
            violations.push(Violation::Backwards {
                member,
                what: "revision".to_owned(),
                from: highest_revision,
                to: revision,
                at,
            });
        }
        if term < highest_term {
            let [from, to] = [highest_term, term].map(|term| i64::try_from(term).unwrap_or(i64::MAX));
            violations.push(Violation::Backwards { member, what: "term".to_owned(), from, to, at });
        }
    }
    violations
}
