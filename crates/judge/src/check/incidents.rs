//! Groups the lost writes of a run into incidents, and measures how far back each one reaches.
//!
//! The final reads show that a write is lost, but not when that happened. So a write is put down to the fault that came after it,
//! or to the fault from which the application had not yet recovered when it was sent. Only a read during the run can show that it
//! has survived that fault.

use crate::history::host::{merged, overlap};
use crate::history::pods::{Frame, PodHistory};
use crate::history::record::Record;
use crate::history::step::StepRecord;
use crate::history::writes::Writes;
use ktcw_fault::model::clock::{At, Gap};
use std::collections::BTreeSet;
use std::time::Duration;

/// When a fault has ended and the pods are back, the application has recovered once it has kept all writes for this long. One kept
/// write is too little, because another copy of the client may still write to a server that is about to discard its data.
const CALM: Duration = Duration::from_millis(250);

/// Lost writes that belong together: one fault explains them, or the application has kept no write between them.
pub(super) struct Incident {
    /// In ascending order. There is at least one.
    pub values: Vec<u64>,
    /// Whether no fault explains one of them, because it was sent after the last recovery, or in a run without faults.
    pub has_unexplained_write: bool,
    /// Whether one of them was put down to the fault during which it was sent, although a later fault may have lost it.
    pub may_reach_further: bool,
    /// From the oldest write to the fault that came after it, or to the newest write if that is later.
    period: Gap,
    /// The fault that explains the oldest write.
    cause: Option<FaultTimes>,
}

impl Incident {
    /// The part of its period in which ktcw-vm had stalled a disk before a cut. A stall that begins during another fault does not
    /// count, because that fault may have lost the writes without it.
    pub(super) fn stall(&self, record: &Record) -> Duration {
        // A disk stays stalled until the cut is complete.
        let stalls = record.steps.iter().filter_map(|step| Some(Gap { to: step.injection().to, ..step.stalled()? }));
        let lone_stalls = stalls.filter(|stall| !is_fault_active(record, stall.from));
        overlap(self.period, &merged(lone_stalls.collect()))
    }

    /// How far back it reaches, without the stall.
    pub(super) fn reach(&self, record: &Record) -> Duration {
        self.period.length().saturating_sub(self.stall(record))
    }

    fn new(oldest: &Write, cause: Option<FaultTimes>) -> Incident {
        let fault = cause.map_or(oldest.answered, |fault| fault.injection.from);
        let period = Gap { from: oldest.answered, to: fault.max(oldest.answered) };
        Incident { values: Vec::new(), has_unexplained_write: false, may_reach_further: false, period, cause }
    }

    /// Whether a later write is part of it although other writes were kept in between, as when only one shard loses data.
    fn goes_on_until(&self, write: &Write) -> bool {
        self.cause.is_none_or(|fault| write.sent < fault.recovered)
    }

    fn add(&mut self, write: &Write, cause: Option<FaultTimes>) {
        self.values.push(write.value);
        self.has_unexplained_write |= cause.is_none();
        self.may_reach_further |= cause.is_some_and(|fault| write.sent > fault.injection.to && fault.has_unread_successor);
        // Several copies of the client get their answers in any order.
        self.period = Gap { from: self.period.from.min(write.answered), to: self.period.to.max(write.answered) };
    }
}

/// Returns the incidents that these `lost` values form, oldest first.
pub(super) fn incidents(record: &Record, writes: &Writes, lost: &BTreeSet<u64>) -> Vec<Incident> {
    let writes = acknowledged(writes, lost);
    let faults = FaultTimes::of_all(record, &writes);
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

/// Whether one of these `lost` values was sent during one fault, and may have been lost by a later one.
pub(crate) fn may_reach_further(record: &Record, writes: &Writes, lost: &BTreeSet<u64>) -> bool {
    incidents(record, writes, lost).iter().any(|incident| incident.may_reach_further)
}

/// Whether a fault has lost everything that was acknowledged since the fault before it. A longer pause might then have lost more.
pub(crate) fn has_lost_a_whole_pause(record: &Record, writes: &Writes, lost: &BTreeSet<u64>) -> bool {
    let writes = acknowledged(writes, lost);
    let injections: Vec<Gap> = faults(record).map(StepRecord::injection).collect();
    injections.windows(2).any(|pair| {
        let mut between = writes.iter().filter(|write| (pair[0].to..pair[1].from).contains(&write.sent)).peekable();
        between.peek().is_some() && between.all(|write| write.is_lost)
    })
}

/// Whether each series of `lost` values begins after a kept write, reaches into a fault or its recovery, and ends before the run
/// does. An application that drops writes by itself, or lets old ones expire, leaves another pattern.
pub fn is_only_around_faults(record: &Record, writes: &Writes, lost: &BTreeSet<u64>) -> bool {
    let writes = acknowledged(writes, lost);
    let faults = FaultTimes::of_all(record, &writes);
    if writes.first().into_iter().chain(writes.last()).any(|write| write.is_lost) {
        return false;
    }
    let series: Vec<&[Write]> = writes.chunk_by(|a, b| a.is_lost == b.is_lost).collect();
    series.windows(2).filter(|pair| pair[0][0].is_lost).all(|pair| {
        let newest_lost = &pair[0][pair[0].len() - 1];
        let next_kept = &pair[1][0];
        faults.iter().any(|fault| fault.injection.from < next_kept.answered && newest_lost.sent < fault.recovered)
    })
}

/// The steps that are faults, and have happened.
fn faults(record: &Record) -> impl Iterator<Item = &StepRecord> {
    record.steps.iter().filter(|step| step.fault.is_some() && step.has_begun() && step.not_applicable().is_none())
}

fn is_fault_active(record: &Record, moment: At) -> bool {
    faults(record).any(|step| step.injection().from < moment && step.ended().is_none_or(|ended| moment < ended))
}

/// A write that the application has acknowledged.
struct Write {
    value: u64,
    sent: At,
    answered: At,
    is_lost: bool,
    /// If it is lost, the start of the last read during the run that still had it.
    last_seen: Option<At>,
}

/// Returns the acknowledged writes in the order in which they were sent. The age of a value from before the run is unknown, so it
/// gets the time of the run's first write.
fn acknowledged(writes: &Writes, lost: &BTreeSet<u64>) -> Vec<Write> {
    let start = writes.adds.first().map_or(At::ZERO, |first| first.sent);
    let write = |value| {
        let add = writes.add_of(value);
        let sent = add.map_or(start, |add| add.sent);
        let answered = add.and_then(|add| add.answered).unwrap_or(sent);
        let is_lost = lost.contains(&value);
        let last_seen = if is_lost { writes.last_seen(value) } else { None };
        Write { value, sent, answered, is_lost, last_seen }
    };
    writes.acknowledged().map(write).collect()
}

/// The times that decide which writes a fault can explain.
#[derive(Clone, Copy)]
struct FaultTimes {
    injection: Gap,
    /// When the application had recovered from it.
    recovered: At,
    /// The start of the last read that was answered before it began.
    last_read: Option<At>,
    /// Whether another fault has followed its recovery, without a read in between.
    has_unread_successor: bool,
}

impl FaultTimes {
    fn of_all(record: &Record, writes: &[Write]) -> Vec<FaultTimes> {
        let Some(application) = &record.application else { return Vec::new() };
        let pods = record.pod_history(&application.frames).without_dead();
        let last_read_before = |step: &StepRecord| {
            let mut reads = application.writes.interim_reads.iter();
            reads.rfind(|read| Some(read.answered) < step.began()).map(|read| read.sent)
        };
        let times = |step: &StepRecord| {
            let injection = step.injection();
            let ended = step.ended().map(|ended| ended.max(injection.to));
            let back = ended.map(|ended| pods_back(&pods, &application.frames, pause_after(record, ended)));
            let calm = back.and_then(|back| first_calm(writes, back));
            let recovered = calm.unwrap_or(At::NEVER).min(observed_from(record));
            let last_fault = faults(record).last().filter(|last| last.injection().from >= recovered);
            let has_unread_successor = last_fault.is_some_and(|last| last_read_before(last) < Some(recovered));
            FaultTimes { injection, recovered, last_read: last_read_before(step), has_unread_successor }
        };
        faults(record).map(times).collect()
    }
}

/// The period from the end of a fault to the start of the next one, or to the observation.
fn pause_after(record: &Record, ended: At) -> Gap {
    let next = faults(record).filter_map(StepRecord::began).filter(|began| *began > ended).min();
    Gap { from: ended, to: next.unwrap_or(At::NEVER).min(observed_from(record)) }
}

/// The end of the last problem of the pods in this `pause`, or its start if they had none. An old primary may take writes when it
/// returns, long after the others have recovered without it.
fn pods_back(pods: &PodHistory, frames: &[Frame], pause: Gap) -> At {
    let mut in_pause = frames.windows(2).filter(|pair| pair[1].at > pause.from && pair[0].at < pause.to);
    let last_problem = in_pause.rfind(|pair| !pods.problems(Gap { from: pair[0].at, to: pair[0].at }).is_empty());
    last_problem.map_or(pause.from, |pair| pair[1].at)
}

/// The first moment at which the application had kept all writes for [`CALM`], counting from `start`.
fn first_calm(writes: &[Write], start: At) -> Option<At> {
    let later = &writes[writes.partition_point(|write| write.sent < start)..];
    let mut kept = later.chunk_by(|a, b| a.is_lost == b.is_lost).filter(|series| !series[0].is_lost);
    kept.find_map(|series| series.iter().map(|write| write.sent).find(|sent| sent.since(series[0].sent) >= CALM))
}

/// The fault that explains the loss of a write. It is a later one than the first if the last read before that one still had the write.
fn cause(faults: &[FaultTimes], write: &Write) -> Option<FaultTimes> {
    let first = first_fault(faults, write)?;
    let has_seen_it = |fault: &&FaultTimes| fault.last_read >= Some(first.recovered) && write.last_seen >= fault.last_read;
    Some(faults.iter().rfind(has_seen_it).copied().unwrap_or(first))
}

/// The first fault that can have lost a write. Of two that overlap, it is the later one, which gives the longer reach.
fn first_fault(faults: &[FaultTimes], write: &Write) -> Option<FaultTimes> {
    // A fault takes effect at some time during its injection, so such a write may still have come before it.
    if let Some(imminent) = faults.iter().rfind(|fault| (fault.injection.from..=fault.injection.to).contains(&write.sent)) {
        return Some(*imminent);
    }
    let next = faults.iter().filter(|fault| write.sent < fault.injection.from).min_by_key(|fault| fault.injection.from);
    let ongoing = faults.iter().filter(|fault| (fault.injection.from..fault.recovered).contains(&write.sent));
    match (ongoing.max_by_key(|fault| fault.recovered), next) {
        (Some(ongoing), Some(next)) if next.injection.from < ongoing.recovered => Some(*next),
        (ongoing, next) => ongoing.or(next).copied(),
    }
}
