//! What a run has cost the application: how long it was down, and what it has lost.

use ktcw_fault::model::clock::micros;
use ktcw_judge::check::id::CheckId;
use ktcw_judge::history::host::ON_A_BUSY_HOST;
use ktcw_judge::history::record::Record;
use ktcw_judge::history::writes::{Findings, Writes};
use ktcw_judge::report::Report;
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::event::Verdict;
use ktcw_model::plural::counted;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// The two figures of a valid run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// The longest outage of any probe, or of the client's writes. `None`: the run has ended before its observation.
    pub outage: Option<Outage>,
    /// What has become of the acknowledged writes.
    pub lost: LostWrites,
}

/// A time without a success. The worse of two is the greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Outage {
    /// Whether the application had not recovered when the run ended, so that the real outage is longer.
    pub is_unfinished: bool,
    /// In microseconds of cluster time.
    pub length_us: u64,
    /// How much of it an overloaded host can explain, in microseconds of cluster time. Only if that is a large part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_delay_us: Option<u64>,
}

/// What the final reads have shown. The worse of two is the greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "extent", rename_all = "kebab-case")]
pub enum LostWrites {
    /// The drill has only probes.
    NoClient,
    /// Every acknowledged write is there.
    Nothing,
    /// The final reads have failed, or have left the question open.
    Unknown,
    /// Some writes are gone.
    Part {
        /// How far back the loss reaches, in microseconds of cluster time.
        reach_us: u64,
        /// It is at least 1.
        writes: usize,
    },
    /// All writes from before the first fault are gone.
    All {
        /// It includes those that were lost after the fault.
        writes: usize,
    },
}

impl Damage {
    /// Returns `None` for an invalid run, whose figures say nothing about the application.
    pub(super) fn of(report: &Report) -> Option<Damage> {
        let series = &report.judgement.availability;
        let outages = series.iter().map(|series| Outage {
            is_unfinished: series.recovery.is_none(),
            length_us: micros(series.outage.length()),
            host_delay_us: series.host_delay_us,
        });
        (report.judgement.result != DrillOutcome::Invalid).then(|| Damage { outage: outages.max(), lost: LostWrites::of(report) })
    }

    /// Takes the worse value of each figure.
    pub(crate) fn worst(self, other: Damage) -> Damage {
        Damage { outage: self.outage.max(other.outage), lost: self.lost.max(other.lost) }
    }
}

impl LostWrites {
    fn of(Report { record, judgement, .. }: &Report) -> LostWrites {
        let Some(application) = record.application.as_ref().filter(|_| record.drill.client.is_some()) else {
            return LostWrites::NoClient;
        };
        let has_passed = |id| judgement.checks.iter().any(|check| check.id == id && check.verdict == Verdict::Pass);
        match judgement.loss.zip(judgement.data.as_ref()) {
            Some((loss, findings)) if has_lost_everything(record, &application.writes, findings) => {
                LostWrites::All { writes: loss.writes }
            }
            Some((loss, _)) => LostWrites::Part { reach_us: loss.reach_us, writes: loss.writes },
            None if has_passed(CheckId::Lost) && has_passed(CheckId::Client) => LostWrites::Nothing,
            None => LostWrites::Unknown,
        }
    }
}

fn has_lost_everything(record: &Record, writes: &Writes, findings: &Findings) -> bool {
    let missing: BTreeSet<u64> = findings.missing().collect();
    let is_earlier = |value: &u64| writes.add_of(*value).is_none_or(|add| add.sent < record.first_fault());
    writes.acknowledged().filter(is_earlier).all(|value| missing.contains(&value))
}

/// Rounds to two or three digits, because two runs differ by more than that.
pub(crate) fn rounded(microseconds: u64) -> String {
    let seconds = Duration::from_micros(microseconds).as_secs_f64();
    if seconds < 9.95 { format!("{seconds:.1} s") } else { format!("{seconds:.0} s") }
}

/// Prints `18 s`, `over 75 s` if it has not ended, or `112 s on a busy host`.
impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_unfinished { "over " } else { "" }, rounded(self.length_us))?;
        self.host_delay_us.map_or(Ok(()), |_| write!(f, " {ON_A_BUSY_HOST}"))
    }
}

/// Prints `none`, `102 writes, 0.6 s back`, or `all 624 writes`.
impl fmt::Display for LostWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            LostWrites::NoClient => f.write_str("–"),
            LostWrites::Nothing => f.write_str("none"),
            LostWrites::Unknown => f.write_str("unknown"),
            LostWrites::Part { reach_us, writes } => write!(f, "{}, {} back", counted(writes, "write"), rounded(reach_us)),
            LostWrites::All { writes } => write!(f, "all {}", counted(writes, "write")),
        }
    }
}
