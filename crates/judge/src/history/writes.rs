//! Compares the writes that an application has acknowledged with the values that it has in the end.
//! This is Jepsen's checker for a set that only grows, extended by duplicates, replicas and repeated reads.

use crate::history::failure::Failure;
use crate::history::ops::Outcome;
use ktcw_fault::model::clock::{At, Gap};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// One `add` request to the client. Its value follows from its position among the run's adds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Add {
    /// When the request went to the client.
    pub sent: At,
    /// `None`: the client never answered.
    pub answered: Option<At>,
    /// It is `unknown` unless the client has given a clear answer.
    pub outcome: Outcome,
}

/// Replica → its values, in any order. A plain list of values has the name "".
pub type ReplicaValues = BTreeMap<String, Vec<u64>>;

/// A successful `read` of all values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Read {
    /// When the answer arrived. An `add` that was answered later may or may not be in it.
    pub answered: At,
    /// It began after the replicas had had their time to catch up, so it must be complete.
    pub is_settled: bool,
    /// The values of each replica, in any order. A plain list of values has the name "".
    pub replicas: ReplicaValues,
}

/// A read while the clients write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct InterimRead {
    pub sent: At,
    pub answered: At,
    /// The first and the last of each series of consecutive values. A run has hundreds of these reads, and each has all values so far.
    pub(crate) replicas: BTreeMap<String, Vec<(u64, u64)>>,
}

impl InterimRead {
    /// A read that was `sent` and `answered` at these times, with the values of each replica.
    pub fn new(sent: At, answered: At, replicas: ReplicaValues) -> InterimRead {
        InterimRead {
            sent,
            answered,
            replicas: replicas.into_iter().map(|(replica, values)| (replica, to_ranges(values))).collect(),
        }
    }

    fn expand(&self) -> Read {
        let replicas = self.replicas.iter().map(|(replica, ranges)| (replica.clone(), from_ranges(ranges))).collect();
        Read { answered: self.answered, is_settled: false, replicas }
    }
}

/// Returns the first and the last of each series of consecutive values. A duplicate begins a new series, so it is not lost.
fn to_ranges(mut values: Vec<u64>) -> Vec<(u64, u64)> {
    values.sort_unstable();
    values.chunk_by(|a, b| b - a == 1).map(|series| (series[0], series[series.len() - 1])).collect()
}

fn from_ranges(ranges: &[(u64, u64)]) -> Vec<u64> {
    ranges.iter().flat_map(|&(first, last)| first..=last).collect()
}

/// Whether the value is in one of the ranges of a replica in an [`InterimRead`].
fn contains(ranges: &[(u64, u64)], value: u64) -> bool {
    ranges.get(ranges.partition_point(|(_, last)| *last < value)).is_some_and(|(first, _)| *first <= value)
}

/// How we know that the application has stored a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Known {
    BeforeTheRun,
    Acknowledged(At),
    /// Its write had no clear answer, but a read has returned it.
    Read(At),
}

impl Known {
    fn is_before(self, moment: At) -> bool {
        match self {
            Known::BeforeTheRun => true,
            Known::Acknowledged(at) | Known::Read(at) => at < moment,
        }
    }
}

/// A read that lacks a value, although the value was known before the read began. Jepsen's checker `set-full` calls it stale.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StaleRead<'a> {
    pub read: &'a InterimRead,
    pub replica: &'a str,
    /// One of the values that it lacks.
    pub value: u64,
    pub known: Known,
}

/// Everything that the copies of the client have written and read in one run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Writes {
    /// Value → its number of copies before the run. These values must stay too.
    pub existing: BTreeMap<u64, u8>,
    /// The replicas that the first read has named.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub first_replicas: BTreeSet<String>,
    /// The replicas that a final read has found to be the primary now. Their values are in that read, under another name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub promoted: BTreeSet<String>,
    /// What the client has waited for before each `ok`, in its own words, such as "the commit has returned".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledgement: Option<String>,
    /// They add consecutive values, which start above the existing ones.
    pub adds: Vec<Add>,
    /// The reads during the run that succeeded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub interim_reads: Vec<InterimRead>,
    /// All final reads that succeeded.
    pub reads: Vec<Read>,
    /// Whether the client has done all the final reads that it should.
    pub is_finished: bool,
    /// Why the client did not finish.
    pub failure: Option<Failure>,
    /// When it tried in vain to read, if that is why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_read: Option<Gap>,
    /// From the start of a backup to the loss of all volumes. The writes that were acknowledged meanwhile may be missing after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_backup: Option<Gap>,
}

/// Each list has values in ascending order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Findings {
    /// Acknowledged, but in no read.
    pub lost: Vec<u64>,
    /// Acknowledged, and in some reads but not in others.
    pub intermittent: Vec<u64>,
    /// More than once on some replica.
    pub(crate) duplicated: Vec<u64>,
    /// Stored, although they were never added, or their `add` failed.
    pub(crate) unexpected: Vec<u64>,
    /// Replica → the values that it lacks, although another replica has them in the same read.
    pub behind: BTreeMap<String, Vec<u64>>,
}

impl Findings {
    /// The acknowledged values that a settled read lacks: first the lost ones, and then the intermittent ones.
    pub fn missing(&self) -> impl Iterator<Item = u64> {
        self.lost.iter().chain(&self.intermittent).copied()
    }
}

/// What a read may show of one value.
struct Expected {
    value: u64,
    /// The outcome of its write. A value from before the run counts as acknowledged.
    outcome: Outcome,
    /// A value from before the run may have had duplicates already.
    allowed_copies: u8,
}

impl Writes {
    /// Starts with the answer to a first `read`.
    pub fn after(read: &ReplicaValues) -> Writes {
        let mut existing = BTreeMap::new();
        for values in read.values() {
            let mut sorted = values.clone();
            sorted.sort_unstable();
            for copies in sorted.chunk_by(u64::eq) {
                let most = existing.entry(copies[0]).or_default();
                *most = u8::try_from(copies.len()).unwrap_or(u8::MAX).max(*most);
            }
        }
        Writes { existing, first_replicas: read.keys().filter(|name| !name.is_empty()).cloned().collect(), ..Writes::default() }
    }

    /// Adds the answer to the first `read` to the values that are known from the control run.
    ///
    /// # Errors
    /// Fails if all of those values are gone. No fault has happened yet, and a client that clears its data is far more likely than such a loss.
    pub fn begin(&mut self, read: &ReplicaValues) -> Result<(), Failure> {
        let earlier = std::mem::replace(self, Writes::after(read)).existing;
        if !earlier.is_empty() && !earlier.keys().any(|value| self.existing.contains_key(value)) {
            return Err(Failure::user(
                "its first read has none of the control run's values; if the client deletes them, do that in after_restore",
            ));
        }
        self.existing = earlier.into_iter().chain(std::mem::take(&mut self.existing)).collect();
        Ok(())
    }

    /// The value of the first `add`.
    pub fn first_value(&self) -> u64 {
        self.existing.keys().next_back().map_or(1, |last| last.saturating_add(1))
    }

    /// The values of this run's writes with this outcome, in ascending order.
    pub(crate) fn added(&self, outcome: Outcome) -> impl Iterator<Item = u64> {
        self.adds.iter().zip(self.first_value()..=u64::MAX).filter(move |(add, _)| add.outcome == outcome).map(|(_, value)| value)
    }

    /// Whether the value was acknowledged in this run, or existed before it.
    pub(crate) fn is_acknowledged(&self, value: u64) -> bool {
        self.add_of(value).map_or_else(|| self.existing.contains_key(&value), |add| add.outcome == Outcome::Ok)
    }

    /// The values that were acknowledged in this run, or existed before it, in ascending order.
    pub fn acknowledged(&self) -> impl Iterator<Item = u64> {
        self.existing.keys().copied().chain(self.added(Outcome::Ok))
    }

    /// Whether the write was answered between the start of a backup and the loss, so that the restore need not bring it back.
    pub(crate) fn is_after_backup(&self, add: &Add) -> bool {
        self.after_backup.zip(add.answered).is_some_and(|(period, answered)| (period.from..=period.to).contains(&answered))
    }

    /// The values that the application must have in the end: the [`acknowledged`](Self::acknowledged) ones, except those that a
    /// restore need not bring back.
    pub fn required(&self) -> impl Iterator<Item = u64> {
        self.acknowledged().filter(|value| !self.add_of(*value).is_some_and(|add| self.is_after_backup(add)))
    }

    /// Whether a read that began at `sent` must have a value. After a restore, it may lack those that became known after the
    /// backup had begun.
    fn is_due(&self, known: Known, sent: At) -> bool {
        let may_be_lost = match (known, self.after_backup) {
            (Known::Acknowledged(at) | Known::Read(at), Some(period)) => {
                (period.from..=period.to).contains(&at) && sent > period.to
            }
            _ => false,
        };
        known.is_before(sent) && !may_be_lost
    }

    /// The write of this value. Returns `None` if this run has not written it.
    pub fn add_of(&self, value: u64) -> Option<&Add> {
        self.adds.get(usize::try_from(value.checked_sub(self.first_value())?).ok()?)
    }

    /// The values that the application is known to have stored, each with the evidence for that.
    fn known_values(&self) -> Vec<(u64, Known)> {
        let mut known = Vec::new();
        for value in self.acknowledged() {
            let answered = self.add_of(value).and_then(|add| add.answered);
            known.push((value, answered.map_or(Known::BeforeTheRun, Known::Acknowledged)));
        }
        for value in self.added(Outcome::Unknown) {
            let first_read = self.interim_reads.iter().find(|read| read.replicas.values().any(|ranges| contains(ranges, value)));
            known.extend(first_read.map(|read| (value, Known::Read(read.answered))));
        }
        known
    }

    /// Finds the reads during the run that lack a value which was known before they began. Each replica's answer counts as a read.
    pub(crate) fn stale_reads(&self) -> Vec<StaleRead<'_>> {
        let due = self.known_values();
        let mut stale = Vec::new();
        for read in &self.interim_reads {
            for (replica, ranges) in &read.replicas {
                let missing = due.iter().find(|(value, known)| self.is_due(*known, read.sent) && !contains(ranges, *value));
                stale.extend(missing.map(|&(value, known)| StaleRead { read, replica, value, known }));
            }
        }
        stale
    }

    /// How many writes of this run have this outcome. Values from before the run do not count.
    pub fn count(&self, outcome: Outcome) -> usize {
        self.adds.iter().filter(|add| add.outcome == outcome).count()
    }

    /// How many values the application must have: those acknowledged in this run, and those from before it.
    pub(crate) fn count_with_earlier_runs(&self) -> usize {
        self.required().count()
    }

    /// The final reads that must be complete, because the replicas have had their time to catch up.
    pub(crate) fn settled_reads(&self) -> impl Iterator<Item = &Read> {
        self.reads.iter().filter(|read| read.is_settled)
    }

    /// The values that every replica had in a final read, or in a read during the run that began at `moment` or later.
    pub(crate) fn returned_since(&self, moment: At) -> BTreeSet<u64> {
        let interim_reads = self.interim_reads.iter().filter(|read| read.sent >= moment).map(|read| Cow::Owned(read.expand()));
        let mut returned = BTreeSet::new();
        for read in interim_reads.chain(self.reads.iter().map(Cow::Borrowed)) {
            let replicas = read.replicas.values().map(|values| values.iter().copied().collect::<BTreeSet<u64>>());
            returned.extend(replicas.reduce(|common, values| &common & &values).unwrap_or_default());
        }
        returned
    }

    /// The start of the last read during the run in which a replica had this value.
    pub(crate) fn last_seen(&self, value: u64) -> Option<At> {
        let last = self.interim_reads.iter().rfind(|read| read.replicas.values().any(|ranges| contains(ranges, value)))?;
        Some(last.sent)
    }

    /// Whether a read lacks anything that it should have in the end.
    pub fn is_incomplete(&self, read: &Read) -> bool {
        let Findings { lost, behind, .. } = self.check_read(read);
        !lost.is_empty() || !behind.is_empty()
    }

    /// What all reads together prove. A later read cannot take anything back. Any read can show a duplicate or an unexpected value,
    /// but only a settled one shows that a value is missing. Returns `None` if there is no final read, and no finding.
    pub fn findings(&self) -> Option<Findings> {
        let mut all = Findings::default();
        // For each value, how many settled reads lack it.
        let mut misses: BTreeMap<u64, usize> = BTreeMap::new();
        let interim_reads = self.interim_reads.iter().map(|read| Cow::Owned(read.expand()));
        for read in interim_reads.chain(self.reads.iter().map(Cow::Borrowed)) {
            let findings = self.check_read(&read);
            all.duplicated.extend(findings.duplicated);
            all.unexpected.extend(findings.unexpected);
            // A replica that is still catching up has lost nothing.
            if !read.is_settled {
                continue;
            }
            for value in findings.lost {
                *misses.entry(value).or_default() += 1;
            }
            for (replica, values) in findings.behind {
                all.behind.entry(replica).or_default().extend(values);
            }
        }
        let settled = self.settled_reads().count();
        // A value is lost only if every settled read lacks it. Otherwise it is intermittent, which is a finding too.
        (all.lost, all.intermittent) = misses.keys().partition(|value| misses[value] == settled);
        for values in [&mut all.duplicated, &mut all.unexpected].into_iter().chain(all.behind.values_mut()) {
            values.sort_unstable();
            values.dedup();
        }
        (!self.reads.is_empty() || all != Findings::default()).then_some(all)
    }

    /// How many writes without a clear answer are in the last read.
    pub(crate) fn unknown_but_stored(&self) -> usize {
        let stored: BTreeSet<&u64> = self.reads.last().into_iter().flat_map(|read| read.replicas.values().flatten()).collect();
        self.added(Outcome::Unknown).filter(|value| stored.contains(value)).count()
    }

    /// What a read may show of each value that was ever written, in ascending order.
    fn expected_in(&self, read: &Read) -> Vec<Expected> {
        let mut expected: Vec<Expected> = self
            .existing
            .iter()
            .map(|(&value, &copies)| Expected { value, outcome: Outcome::Ok, allowed_copies: copies })
            .collect();
        for (add, value) in self.adds.iter().zip(self.first_value()..=u64::MAX) {
            // A late answer may have come after this read.
            let is_late = add.answered > Some(read.answered);
            let may_be_lost = add.outcome == Outcome::Ok && self.is_after_backup(add);
            let outcome = if is_late || may_be_lost { Outcome::Unknown } else { add.outcome };
            expected.push(Expected { value, outcome, allowed_copies: 1 });
        }
        expected
    }

    /// Compares one read with the writes. It counts how often each replica has each value, and then judges the values one by one.
    /// An acknowledged value is `lost` only if no replica has it. If just some replicas lack a value, they are `behind`.
    fn check_read(&self, read: &Read) -> Findings {
        let expected = self.expected_in(read);
        let first_value = self.first_value();
        let earlier_values = &expected[..self.existing.len()];
        // The values of this run are consecutive, so they need no search. That keeps the time linear.
        let position = |value: u64| match value.checked_sub(first_value) {
            None => earlier_values.binary_search_by_key(&value, |expected| expected.value).ok(),
            Some(nth) => usize::try_from(nth).ok()?.checked_add(earlier_values.len()),
        };

        let mut findings = Findings::default();
        // For each replica, how often it has each expected value.
        let mut copies = vec![vec![0_u8; expected.len()]; read.replicas.len()];
        for (values, copies) in read.replicas.values().zip(&mut copies) {
            for &value in values {
                match position(value).and_then(|index| copies.get_mut(index)) {
                    Some(count) => *count = count.saturating_add(1),
                    None => findings.unexpected.push(value),
                }
            }
        }
        for (index, &Expected { value, outcome, allowed_copies }) in expected.iter().enumerate() {
            let most = copies.iter().map(|copies| copies[index]).max().unwrap_or(0);
            match (outcome, most) {
                (Outcome::Ok, 0) => findings.lost.push(value),
                (Outcome::Failed, 1..) => findings.unexpected.push(value),
                _ if most > allowed_copies => findings.duplicated.push(value),
                _ => {}
            }
            for (replica, copies) in read.replicas.keys().zip(&copies) {
                if most > 0 && copies[index] == 0 {
                    findings.behind.entry(replica.clone()).or_default().push(value);
                }
            }
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes 1, 2, 3 … with these outcomes. Each read has a list of values for each replica.
    fn writes(outcomes: &[Outcome], reads: &[&[&[u64]]]) -> Writes {
        let read = |replicas: &&[&[u64]]| Read {
            answered: At(9),
            is_settled: true,
            replicas: replicas.iter().enumerate().map(|(nth, values)| (format!("web-{nth}"), values.to_vec())).collect(),
        };
        let adds = outcomes.iter().map(|&outcome| Add { sent: At(1), answered: Some(At(1)), outcome }).collect();
        Writes { adds, reads: reads.iter().map(read).collect(), ..Writes::default() }
    }

    #[test]
    fn the_checker_finds_each_kind_of_wrong_data() {
        let check = |replicas: &[&[u64]]| {
            writes(&[Outcome::Ok, Outcome::Ok, Outcome::Failed, Outcome::Unknown], &[replicas]).findings().expect("a read")
        };
        let none = Findings::default;
        assert_eq!(check(&[&[2, 1]]), none());
        assert_eq!(check(&[&[1, 2, 4], &[4, 2, 1]]), none(), "an unknown write may be stored");
        assert_eq!(check(&[&[2]]), Findings { lost: vec![1], ..none() });
        assert_eq!(check(&[&[], &[]]), Findings { lost: vec![1, 2], ..none() });
        assert_eq!(check(&[&[1, 2, 4, 2, 4]]), Findings { duplicated: vec![2, 4], ..none() });
        assert_eq!(check(&[&[u64::MAX, 0, 1, 2, 3, 5]]), Findings { unexpected: vec![0, 3, 5, u64::MAX], ..none() });
        let behind = [("web-0".to_owned(), vec![4]), ("web-1".to_owned(), vec![2])].into();
        assert_eq!(check(&[&[1, 2], &[1, 4]]), Findings { behind, ..none() });
    }

    #[test]
    fn the_values_of_an_earlier_run_must_stay_as_they_were() {
        let existing = Writes::after(&[(String::new(), vec![7, 3, 7])].into()).existing;
        let check = |values: &[u64]| Writes { existing: existing.clone(), ..writes(&[Outcome::Ok], &[&[values]]) }.findings();
        assert_eq!(check(&[3, 7, 7, 8]), Some(Findings::default()));
        let wrong = Findings { lost: vec![3], duplicated: vec![7], unexpected: vec![4], ..Findings::default() };
        assert_eq!(check(&[4, 7, 7, 7, 8]), Some(wrong));
    }

    #[test]
    fn a_read_is_stale_only_if_the_write_was_acknowledged_before_it_began() {
        let mut history = writes(&[Outcome::Ok, Outcome::Unknown, Outcome::Ok, Outcome::Ok], &[]);
        history.adds[3].answered = Some(At(5));
        let mut lacks = |sent, values: &[u64]| {
            history.interim_reads = vec![InterimRead::new(At(sent), At(9), [(String::new(), values.to_vec())].into())];
            (
                history.stale_reads().first().map(|stale| stale.value),
                history.findings().map(|all| (all.duplicated, all.unexpected)),
            )
        };
        assert_eq!(lacks(5, &[3, 1]), (None, None), "4 was still on its way, and 2 may have failed");
        assert_eq!(lacks(6, &[1, 2, 3]), (Some(4), None));
        assert_eq!(lacks(5, &[1, 2, 4]), (Some(3), None));
        assert_eq!(lacks(6, &[1, 2, 3, 3, 4, 7]), (None, Some((vec![3], vec![7]))));
    }

    #[test]
    fn a_write_without_an_answer_is_due_once_a_read_has_returned_it() {
        let mut history = writes(&[Outcome::Unknown], &[]);
        let read = |sent, values: &[u64]| InterimRead::new(At(sent), At(sent + 2), [(String::new(), values.to_vec())].into());
        history.interim_reads = vec![read(2, &[]), read(5, &[1]), read(6, &[])];
        assert_eq!(history.stale_reads(), [], "the last two overlap");
        history.interim_reads.push(read(8, &[]));
        assert!(matches!(history.stale_reads()[..], [StaleRead { value: 1, known: Known::Read(At(7)), .. }]));
    }

    #[test]
    fn a_complete_read_does_not_undo_an_incomplete_one() {
        let mut history = writes(&[Outcome::Ok, Outcome::Ok, Outcome::Unknown], &[&[&[2]], &[&[1, 2, 3]]]);
        assert_eq!(history.findings(), Some(Findings { intermittent: vec![1], ..Findings::default() }));
        assert_eq!(history.unknown_but_stored(), 1);
        history.adds[0].answered = Some(At(10));
        assert_eq!(history.findings(), Some(Findings::default()), "it was acknowledged after the read");
        (history.adds[0].answered, history.reads[0].is_settled) = (Some(At(1)), false);
        assert_eq!(history.findings(), Some(Findings::default()), "the replica still had time");
    }
}
