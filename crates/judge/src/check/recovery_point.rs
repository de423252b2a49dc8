//! How far back a loss reaches, and whether the drill's recovery point objective (`client.rpo`) accepts it.

use crate::check::incidents::{Incident, incidents, observed_from};
use crate::history::record::Record;
use crate::history::writes::{Findings, Writes};
use ktcw_fault::model::clock::micros;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// The acknowledged writes that the final reads of a run lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Loss {
    /// How many there are, after all faults together. It is at least 1.
    pub writes: usize,
    /// How many of them existed before the run. If there are any, the loss reaches back further than `reach_us` says.
    pub earlier_writes: usize,
    /// The time from the oldest lost write to the fault that came after it, or to the newest lost write if that is later. It is in
    /// microseconds of cluster time, without `stall_us`. With several faults, it is that of the worst loss.
    pub reach_us: u64,
    /// For how long ktcw-vm had stalled a disk in that time, in microseconds.
    pub stall_us: u64,
    /// Whether `client.rpo` accepts all of it. The run may still have failed another check.
    pub is_accepted: bool,
}

impl Loss {
    /// Returns `None` if no acknowledged write is missing.
    pub(crate) fn of(record: &Record, writes: &Writes, findings: &Findings) -> Option<Loss> {
        let missing: BTreeSet<u64> = findings.missing().collect();
        let worst = incidents(record, writes, &missing).into_iter().max_by_key(|incident| incident.reach(record))?;
        Some(Loss {
            writes: missing.len(),
            earlier_writes: missing.iter().filter(|value| writes.existing.contains_key(value)).count(),
            reach_us: micros(worst.reach(record)),
            stall_us: micros(worst.stall(record)),
            is_accepted: Ruling::of(record, writes, findings).is_accepted,
        })
    }

    /// How far back it reaches, in cluster time and without our own stall.
    pub fn reach(&self) -> Duration {
        Duration::from_micros(self.reach_us)
    }

    /// Returns the loss that reaches back furthest.
    pub fn worst(losses: impl IntoIterator<Item = Loss>) -> Option<Loss> {
        losses.into_iter().max_by_key(|loss| (loss.earlier_writes > 0, loss.reach_us))
    }
}

/// Says how far back it reaches, as in `reaching back 0.55 s, not counting our stall of 2.01 s`.
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.reach().as_secs_f64();
        if self.earlier_writes > 0 {
            write!(f, "reaching back to before the run, at least {seconds:.2} s")?;
        } else {
            write!(f, "reaching back {seconds:.2} s")?;
        }
        if self.stall_us > 0 {
            write!(f, ", not counting our stall of {:.2} s", Duration::from_micros(self.stall_us).as_secs_f64())?;
        }
        Ok(())
    }
}

/// What the drill's RPO says about the findings of a run.
pub(super) struct Ruling {
    /// Whether no acknowledged write is missing, except those that the RPO accepts.
    pub is_accepted: bool,
    /// The lost values that it does not accept, in ascending order. Without an RPO, these are all lost values.
    pub refused: Vec<u64>,
    /// What the drill expects, in words that explain a refusal. `None`: the drill has no RPO.
    pub expected: Option<String>,
}

impl Ruling {
    pub(super) fn of(record: &Record, writes: &Writes, findings: &Findings) -> Ruling {
        let Some(rpo) = record.drill.rpo() else {
            return Ruling { is_accepted: findings.missing().next().is_none(), refused: findings.lost.clone(), expected: None };
        };
        let rules = Rules { record, writes, rpo, survivors: writes.returned_since(observed_from(record)) };
        let mut refused = Vec::new();
        let mut refusals = BTreeSet::new();
        for incident in incidents(record, writes, &findings.lost.iter().copied().collect()) {
            if let Some(refusal) = rules.refusal(&incident) {
                refusals.insert(refusal);
                refused.extend(incident.values);
            }
        }
        if !findings.intermittent.is_empty() {
            refusals.insert(Refusal::ReadsDisagree);
        }
        let expected = match refusals.first() {
            None | Some(Refusal::TooFarBack) => format!("≤ {} s (rpo)", rpo.as_secs_f64()),
            Some(Refusal::FromBeforeTheRun) => "no loss of data from before the run, whatever the rpo".to_owned(),
            Some(Refusal::NoFault) => "no loss without a fault or after the recovery, whatever the rpo".to_owned(),
            Some(Refusal::ReadsDisagree) => "no write that only some reads lack, whatever the rpo".to_owned(),
        };
        Ruling { is_accepted: refusals.is_empty(), refused, expected: Some(expected) }
    }
}

/// Why an RPO does not accept a loss. A report gives the first reason that applies, so those that a larger RPO would not remove come first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Refusal {
    FromBeforeTheRun,
    NoFault,
    ReadsDisagree,
    TooFarBack,
}

/// What is needed to judge each incident of a run.
struct Rules<'a> {
    record: &'a Record,
    writes: &'a Writes,
    rpo: Duration,
    /// The values that were still there after the last recovery, so that no fault explains their loss.
    survivors: BTreeSet<u64>,
}

impl Rules<'_> {
    /// Returns `None` if the RPO accepts the incident.
    fn refusal(&self, incident: &Incident) -> Option<Refusal> {
        if incident.values.iter().any(|value| self.writes.existing.contains_key(value)) {
            Some(Refusal::FromBeforeTheRun)
        } else if incident.has_unexplained_write || incident.values.iter().any(|value| self.survivors.contains(value)) {
            Some(Refusal::NoFault)
        } else {
            (incident.reach(self.record) > self.rpo).then_some(Refusal::TooFarBack)
        }
    }
}
