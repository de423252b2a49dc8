//! What the host has done to a run, and which failures that can explain besides those of time limits.

use crate::check::id::CheckId;
use crate::check::limit::{OVERLOADED, STALLED, TOO_SLOW};
use crate::check::result::Check;
use crate::history::host::overlap;
use crate::history::record::Record;
use ktcw_fault::model::clock::{Gap, human};
use ktcw_model::event::Verdict;
use std::time::Duration;

/// If ktcw-vm itself was paused for longer, it may have missed an election.
pub(crate) const MAX_STALL: Duration = Duration::from_millis(500);

/// Reports the host's stalls and overload. A long stall keeps a drill of etcd from passing, but undoes no failure.
pub(crate) fn check(record: &Record) -> Check {
    let (title, run) = ("time that the host took from the run", record.marks.measured());
    match long_stall(record).filter(|_| record.watches_etcd()) {
        Some(stall) => Check::new(CheckId::Host, title, Verdict::Unknown, stall),
        None => {
            let (delay, stalled) = (record.host.delay(run), overlap(run, &record.host.stalls));
            let seen =
                format!("{} in stalls and {} in overload, of {}", human(stalled), human(delay - stalled), human(run.length()));
            Check::new(CheckId::Host, title, Verdict::Pass, seen)
        }
    }
}

/// Describes the longest stall, if it was long enough to make members and clients give up on each other.
pub(crate) fn long_stall(record: &Record) -> Option<String> {
    let run = record.marks.measured();
    let in_run = record.host.stalls.iter().filter(|stall| stall.to > run.from && stall.from < run.to);
    let stall =
        in_run.max_by_key(|stall| stall.length()).filter(|stall| stall.length() > MAX_STALL.max(record.baseline.p99 * 2))?;
    Some(format!("{STALLED} for {} at {}: this host is too busy or was suspended", human(stall.length()), stall.from))
}

/// Explains a timeout in `period`, if the host took most of that time.
pub(crate) fn starved(record: &Record, period: Gap) -> Option<String> {
    let (delay, length) = (human(record.host.delay(period)), human(period.length()));
    record.host.was_starved(period).then(|| format!("{OVERLOADED} or stalled for {delay} of {length}: {TOO_SLOW}"))
}
