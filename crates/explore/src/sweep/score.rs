//! The result of one cell of a sweep: the verdict of its runs, and their worst outage and loss.

use super::Entry;
use crate::search::damage::{Damage, LostWrites};
use ktcw_judge::verdict::DrillOutcome;
use serde::Serialize;
use std::fmt;

/// What the runs of a cell have shown together. Runs are not deterministic, so it counts them and never says "safe".
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Score {
    /// FAIL if any run has failed, or else INVALID if any was invalid.
    pub verdict: DrillOutcome,
    /// How many runs have that verdict.
    pub runs_with_verdict: usize,
    /// It is at least 1.
    pub runs: usize,
    /// The worst figures of the valid runs, if there is such a run.
    pub damage: Option<Damage>,
    /// Whether no fault has reached a claim, so that the lack of a loss proves nothing.
    pub has_missed_claims: bool,
    /// The name of the worst run, as `drill report` takes it. It is empty if that run has no report.
    pub run: String,
}

impl Score {
    /// Returns `None` if the cell has no run.
    pub fn of(entry: Entry) -> Option<Score> {
        let worst = entry.worst_run()?;
        let coverage = entry.coverage();
        Some(Score {
            verdict: worst.verdict,
            runs_with_verdict: entry.results().filter(|run| run.verdict == worst.verdict).count(),
            runs: entry.results().count(),
            damage: entry.results().filter_map(|run| run.damage).reduce(Damage::worst),
            has_missed_claims: coverage.is_some_and(|coverage| coverage.missed_claims.is_some()),
            run: worst.run.clone(),
        })
    }

    /// Returns `PASS`, or with several runs `FAIL 1 of 3`.
    pub(super) fn verdict_text(&self) -> String {
        let verdict = self.verdict.as_str();
        if self.runs == 1 { verdict.to_owned() } else { format!("{verdict} {} of {}", self.runs_with_verdict, self.runs) }
    }

    pub(super) fn outage_text(&self) -> String {
        self.damage.and_then(|damage| damage.outage).map_or_else(|| "unknown".to_owned(), |outage| outage.to_string())
    }

    pub(super) fn lost_text(&self) -> String {
        match self.damage.map_or(LostWrites::Unknown, |damage| damage.lost) {
            lost @ (LostWrites::Nothing | LostWrites::NoClient) if self.has_missed_claims => format!("{lost} (hit no claim)"),
            lost => lost.to_string(),
        }
    }
}

/// Prints `FAIL · outage: 18 s · lost: all 624 writes`.
impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} · outage: {} · lost: {}", self.verdict_text(), self.outage_text(), self.lost_text())
    }
}
