//! Groups the lost writes of a run into incidents, and measures how far back each one reaches.
//!
//! The final reads show that a write is lost, but not when that happened. So a write is put down to the fault that came after it,
//! or to the fault from which the application had not yet recovered when it was sent.

use crate::history::host::{merged, overlap};
use crate::history::record::Record;
use crate::history::step::StepRecord;
use crate::history::writes::Writes;
use ktcw_fault::model::clock::{At, Gap};
use std::collections::BTreeSet;
use std::time::Duration;

/// After the end of a fault, the application has recovered when it has kept all writes for this long. One kept write is too little,
/// because another copy of the client may still write to a server that is about to discard its data.
const CALM: Duration = Duration::from_millis(250);

/// Lost writes that belong together: one fault explains them, or the application has kept no write between them.
pub(super) struct Incident {
    /// In ascending order. There is at least one.
    pub values: Vec<u64>,
    /// Whether no fault explains one of them, because it was sent after the last recovery, or in a run without faults.
    pub has_unexplained_write: bool,
    /// From the oldest write to the fault that came after it, or to the newest write if that is later.
    period: Gap,
    /// The fault that explains the oldest write.
    cause: Option<FaultTimes>,
}

impl Incident {
    /// The part of its period in which ktcw-vm had stalled a disk before a cut.
    pub(super) fn stall(&self, record: &Record) -> Duration {
        // A disk stays stalled until the cut is complete.
        let stalls = record.steps.iter().filter_map(|step| Some(Gap { to: step.injection().to, ..step.stalled()? }));
        overlap(self.period, &merged(stalls.collect()))
    }

    /// How far back it reaches, without the stall.
    pub(super) fn reach(&self, record: &Record) -> Duration {
        self.period.length().saturating_sub(self.stall(record))
    }

    fn new(oldest: &Write, cause: Option<FaultTimes>) -> Incident {
        let fault = cause.map_or(oldest.answered, |fault| fault.injection.from);
        let period = Gap { from: oldest.answered, to: fault.max(oldest.answered) };
        Incident { values: Vec::new(), has_unexplained_write: false, period, cause }
    }

    /// Whether a later write is part of it although other writes were kept in between, as when only one shard loses data.
    fn goes_on_until(&self, write: &Write) -> bool {
        self.cause.is_none_or(|fault| write.sent < fault.recovered)
    }

    fn add(&mut self, write: &Write, cause: Option<FaultTimes>) {
        self.values.push(write.value);
        self.has_unexplained_write |= cause.is_none();
        // Several copies of the client get their answers in any order.
        self.period = Gap { from: self.period.from.min(write.answered), to: self.period.to.max(write.answered) };
    }
}

/// Returns the incidents that these `lost` values form, oldest first.
pub(super) fn incidents(record: &Record, writes: &Writes, lost: &BTreeSet<u64>) -> Vec<Incident> {
    let writes = acknowledged(writes, lost);
    let faults: Vec<FaultTimes> = record.steps.iter().filter_map(|step| FaultTimes::of(record, step, &writes)).collect();
    let mut incidents: Vec<Incident> = Vec::new();
    for series in writes.chunk_by(|a, b| a.is_lost == b.is_lost).filter(|series| series[0].is_lost) {
        let oldest = &series[0];
        let ongoing = incidents.pop_if(|last| last.goes_on_until(oldest));
        let mut incident = ongoing.unwrap_or_else(|| Incident::new(oldest, cause(&faults, oldest)));
        for write in series {
            incident.add(write, cause(&faults, write));
        }
        incidents.push(incident);
    }
    incidents
}

/// When the observation after the last recovery began. Returns the end of time if the run has ended before that.
pub(super) fn observed_from(record: &Record) -> At {
    record.application.as_ref().and_then(|history| history.observation).map_or(At::NEVER, |observation| observation.from)
}

/// A write that the application has acknowledged.
struct Write {
    value: u64,
    sent: At,
    answered: At,
    is_lost: bool,
}

/// Returns the acknowledged writes in the order in which they were sent. The age of a value from before the run is unknown, so it
/// gets the time of the run's first write.
fn acknowledged(writes: &Writes, lost: &BTreeSet<u64>) -> Vec<Write> {
    let start = writes.adds.first().map_or(At::ZERO, |first| first.sent);
    let write = |value| {
        let add = writes.add_of(value);
        let sent = add.map_or(start, |add| add.sent);
        Write { value, sent, answered: add.and_then(|add| add.answered).unwrap_or(sent), is_lost: lost.contains(&value) }
    };
    writes.acknowledged().map(write).collect()
}

/// The times that decide which writes a fault can explain.
#[derive(Clone, Copy)]
struct FaultTimes {
    injection: Gap,
    /// When the application had recovered from it.
    recovered: At,
}

impl FaultTimes {
    /// Returns `None` for a command, and for a fault that has not happened.
    fn of(record: &Record, step: &StepRecord, writes: &[Write]) -> Option<FaultTimes> {
        if step.fault.is_none() || !step.has_begun() || step.not_applicable().is_some() {
            return None;
        }
        let injection = step.injection();
        let calm = step.ended().and_then(|ended| first_calm(writes, ended.max(injection.to)));
        Some(FaultTimes { injection, recovered: calm.unwrap_or(At::NEVER).min(observed_from(record)) })
    }
}

/// The first moment at which the application had kept all writes for [`CALM`], counting from `start`.
fn first_calm(writes: &[Write], start: At) -> Option<At> {
    let later = &writes[writes.partition_point(|write| write.sent < start)..];
    let mut kept = later.chunk_by(|a, b| a.is_lost == b.is_lost).filter(|series| !series[0].is_lost);
    kept.find_map(|series| series.iter().map(|write| write.sent).find(|sent| sent.since(series[0].sent) >= CALM))
}

/// The fault that explains the loss of a write. Of two that overlap, it is the later one, which gives the longer reach.
fn cause(faults: &[FaultTimes], write: &Write) -> Option<FaultTimes> {
    let next = faults.iter().filter(|fault| write.sent < fault.injection.from).min_by_key(|fault| fault.injection.from);
    let ongoing = faults.iter().filter(|fault| (fault.injection.from..fault.recovered).contains(&write.sent));
    match (ongoing.max_by_key(|fault| fault.recovered), next) {
        (Some(ongoing), Some(next)) if next.injection.from < ongoing.recovered => Some(*next),
        (ongoing, next) => ongoing.or(next).copied(),
    }
}
