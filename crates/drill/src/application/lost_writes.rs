//! Compares the writes that an application has acknowledged with the values that it has in the end.
//! This is Jepsen's checker for a set that only grows, extended by duplicates and replicas.

use crate::model::clock::At;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How an `add` ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Acknowledged: the value must be stored.
    Ok,
    /// Certainly not stored.
    Failed,
    /// The value may or may not be stored.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Add {
    pub sent: At,
    /// `None`: the client never answered.
    pub answered: Option<At>,
    pub outcome: Outcome,
}

/// Replica → its values, in any order.
pub type Replicas = BTreeMap<String, Vec<u64>>;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct History {
    /// Value → its number of copies before the run. These values must stay too.
    pub existing: BTreeMap<u64, u8>,
    /// They add consecutive values, which start above the existing ones.
    pub adds: Vec<Add>,
    /// `None`: no final `read` succeeded.
    pub read: Option<Replicas>,
}

/// Each list has values in ascending order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Findings {
    /// Acknowledged, but on no replica.
    pub lost: Vec<u64>,
    /// More than once on some replica.
    pub duplicated: Vec<u64>,
    /// Stored, although they were never added, or their `add` failed.
    pub invented: Vec<u64>,
    /// Replica → the values that it lacks, although another replica has them.
    pub behind: BTreeMap<String, Vec<u64>>,
}

impl History {
    /// Starts with the answer to a first `read`.
    pub fn after(read: &Replicas) -> History {
        let mut existing = BTreeMap::new();
        for values in read.values() {
            let mut sorted = values.clone();
            sorted.sort_unstable();
            for copies in sorted.chunk_by(u64::eq) {
                let most = existing.entry(copies[0]).or_default();
                *most = u8::try_from(copies.len()).unwrap_or(u8::MAX).max(*most);
            }
        }
        History { existing, ..History::default() }
    }

    /// The value of the first `add`.
    pub fn first_value(&self) -> u64 {
        self.existing.last_key_value().map_or(1, |(last, _)| last.saturating_add(1))
    }

    /// Whether the value was acknowledged in this run, or existed before it.
    pub fn is_acknowledged(&self, value: u64) -> bool {
        let add = value.checked_sub(self.first_value()).and_then(|nth| self.adds.get(usize::try_from(nth).ok()?));
        add.map_or_else(|| self.existing.contains_key(&value), |add| add.outcome == Outcome::Ok)
    }

    pub fn count(&self, outcome: Outcome) -> usize {
        self.adds.iter().filter(|add| add.outcome == outcome).count()
    }

    /// `None` without a final read. Takes linear time for the values of this run.
    pub fn check(&self) -> Option<Findings> {
        let (read, first) = (self.read.as_ref()?, self.first_value());
        let old: Vec<u64> = self.existing.keys().copied().collect();
        let known = old.len() + self.adds.len();
        let position = |value: u64| match value.checked_sub(first) {
            None => old.binary_search(&value).ok(),
            Some(nth) => usize::try_from(nth).ok()?.checked_add(old.len()).filter(|at| *at < known),
        };
        let mut findings = Findings::default();
        // For each replica, how often it has each known value.
        let mut copies = vec![vec![0_u8; known]; read.len()];
        for (values, copies) in read.values().zip(&mut copies) {
            for &value in values {
                match position(value) {
                    Some(at) => copies[at] = copies[at].saturating_add(1),
                    None => findings.invented.push(value),
                }
            }
        }
        let existing = self.existing.iter().map(|(&value, &allowed)| (value, Outcome::Ok, allowed));
        let added = self.adds.iter().zip(first..=u64::MAX).map(|(add, value)| (value, add.outcome, 1));
        for (at, (value, outcome, allowed)) in existing.chain(added).enumerate() {
            let most = copies.iter().map(|copies| copies[at]).max().unwrap_or(0);
            match (outcome, most) {
                (Outcome::Ok, 0) => findings.lost.push(value),
                (Outcome::Failed, 1..) => findings.invented.push(value),
                _ if most > allowed => findings.duplicated.push(value),
                _ => {}
            }
            for (replica, _) in read.keys().zip(&copies).filter(|(_, copies)| most > 0 && copies[at] == 0) {
                findings.behind.entry(replica.clone()).or_default().push(value);
            }
        }
        findings.invented.sort_unstable();
        findings.invented.dedup();
        Some(findings)
    }
}
