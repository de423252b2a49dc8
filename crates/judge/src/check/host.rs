//! What the host has done to a run, and which failures that can explain besides those of time limits.

use crate::check::excuse::Excuse;
use crate::check::id::CheckId;
use crate::check::result::{Check, Question};
use crate::history::host::overlap;
use crate::history::record::Record;
use ktcw_fault::model::clock::{Gap, human};
use std::time::Duration;

/// If ktcw-vm itself was paused for longer, it may have missed an election.
pub(crate) const MAX_STALL: Duration = Duration::from_millis(500);

/// Reports the host's stalls and overload. A long stall keeps a drill of etcd from passing, but undoes no failure.
pub(crate) fn check(record: &Record) -> Check {
    let question = Question::new(CheckId::Host, "time that the host took from the run");
    if let Some(stall) = long_stall(record)
        && record.watches_etcd()
    {
        return question.unknown(&stall).because_of(&stall);
    }
    let run = record.marks.measured();
    let stalled = overlap(run, &record.host.stalls);
    let overloaded = record.host.delay(run) - stalled;
    question.pass(format!("{} in stalls and {} in overload, of {}", human(stalled), human(overloaded), human(run.length())))
}

/// Describes the longest stall, if it was long enough to make members and clients give up on each other.
pub(crate) fn long_stall(record: &Record) -> Option<Excuse> {
    let run = record.marks.measured();
    let in_run = record.host.stalls.iter().filter(|stall| stall.to > run.from && stall.from < run.to);
    let longest = in_run.max_by_key(|stall| stall.length())?;
    let harmless = MAX_STALL.max(record.baseline.p99 * 2);
    (longest.length() > harmless).then(|| Excuse::stalled(format!("for {} at {}", human(longest.length()), longest.from)))
}

/// Explains a timeout in `period`, if the host took most of that time.
pub(crate) fn starved(record: &Record, period: Gap) -> Option<Excuse> {
    if !record.host.was_starved(period) {
        return None;
    }
    Some(Excuse::overloaded(format!("or stalled for {} of {}", human(record.host.delay(period)), human(period.length()))))
}
