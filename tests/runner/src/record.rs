//! The record of all runs, one line each.
//!
//! Lines are only added. A run counts by its date and not by its commit, which a rebase would replace.

use crate::mode::Mode;
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The exit code of a test that has failed only because a drill was INVALID.
pub const EXIT_INVALID: u8 = 4;
/// The exit code of a test whose failure a crash of the test kernel explains.
pub const EXIT_CRASHED: u8 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    Failed,
    Invalid,
    Crashed,
    TimedOut,
    /// By a signal or by the end of the budget. This says nothing about the test.
    Interrupted,
}

impl Outcome {
    const ALL: [Outcome; 6] =
        [Outcome::Passed, Outcome::Failed, Outcome::Invalid, Outcome::Crashed, Outcome::TimedOut, Outcome::Interrupted];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Outcome::Passed => "passed",
            Outcome::Failed => "failed",
            Outcome::Invalid => "invalid",
            Outcome::Crashed => "crashed",
            Outcome::TimedOut => "timed-out",
            Outcome::Interrupted => "interrupted",
        }
    }

    /// Whether the test gets a second attempt.
    pub(crate) fn is_inconclusive(self) -> bool {
        matches!(self, Outcome::Invalid | Outcome::Crashed)
    }
}

/// One attempt at one test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Run {
    pub started: Timestamp,
    pub commit: String,
    /// Whether the tree differed from the commit.
    pub is_changed: bool,
    pub mode: Mode,
    /// Real time, with the restore of the cluster.
    pub duration: Duration,
    pub outcome: Outcome,
    /// Whether this is the second attempt, after an inconclusive one.
    pub is_repeated: bool,
    pub test: String,
}

const TREES: [&str; 2] = ["unchanged", "changed"];
const ATTEMPTS: [&str; 2] = ["first", "repeated"];

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tree = TREES[usize::from(self.is_changed)];
        let attempt = ATTEMPTS[usize::from(self.is_repeated)];
        let mode = self.mode.name();
        let seconds = self.duration.as_secs();
        let outcome = self.outcome.name();
        write!(f, "{:.0} {} {tree} {mode} {seconds} {attempt} {outcome} {}", self.started, self.commit, self.test)
    }
}

impl Run {
    pub(crate) fn parse(line: &str) -> Option<Run> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [started, commit, tree, mode, seconds, attempt, outcome, test] = words[..] else { return None };
        let flag = |names: [&str; 2], word| names.iter().position(|name| *name == word).map(|index| index == 1);
        Some(Run {
            started: started.parse().ok()?,
            commit: commit.to_owned(),
            is_changed: flag(TREES, tree)?,
            mode: Mode::parse(mode)?,
            duration: Duration::from_secs(seconds.parse().ok()?),
            outcome: Outcome::ALL.into_iter().find(|known| known.name() == outcome)?,
            is_repeated: flag(ATTEMPTS, attempt)?,
            test: test.to_owned(),
        })
    }
}

/// All runs, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Record(Vec<Run>);

impl Record {
    /// Fails for a damaged line, because skipping a failure would show an older pass.
    pub(crate) fn parse(text: &str) -> Result<Record, String> {
        let lines = text.lines().enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let parse = |(index, line)| Run::parse(line).ok_or_else(|| format!("line {} is not a run: {line}", index + 1));
        let mut runs = lines.map(parse).collect::<Result<Vec<_>, _>>()?;
        runs.sort_by_key(|run| run.started);
        Ok(Record(runs))
    }

    /// The runs of one test, oldest first.
    pub(crate) fn runs_of(&self, test: &str) -> impl DoubleEndedIterator<Item = &Run> {
        self.0.iter().filter(move |run| run.test == test)
    }

    /// The newest run in each mode that was not interrupted.
    pub(crate) fn results_of(&self, test: &str) -> BTreeMap<Mode, &Run> {
        self.runs_of(test).filter(|run| run.outcome != Outcome::Interrupted).map(|run| (run.mode, run)).collect()
    }

    /// The run that stands for the test: its newest result, unless it fails in another mode. KVM can hide a defect, and so can emulation.
    pub(crate) fn standing_of(&self, test: &str) -> Option<&Run> {
        self.results_of(test).into_values().max_by_key(|run| (run.outcome != Outcome::Passed, run.started))
    }

    /// How long its last pass took in this mode.
    pub(crate) fn duration_of(&self, test: &str, mode: Mode) -> Option<Duration> {
        self.runs_of(test).rfind(|run| run.mode == mode && run.outcome == Outcome::Passed).map(|run| run.duration)
    }
}

/// A record from lines of the form `DAY_IN_JANUARY MODE OUTCOME TEST`, for the runner's own tests.
#[cfg(test)]
pub(crate) fn sample(runs: &[&str]) -> Record {
    let expand = |run: &&str| match run.split(' ').collect::<Vec<_>>()[..] {
        [day, mode, outcome, test] => format!("2027-01-{day}T12:00:00Z abc unchanged {mode} 120 first {outcome} {test}\n"),
        _ => format!("{run}\n"),
    };
    Record::parse(&runs.iter().map(expand).collect::<String>()).expect("a valid record")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_is_read_as_it_was_written() {
        let line = "2027-01-03T10:00:00Z 44b8c7a6 changed kvm-test-kernel 61 repeated timed-out lab::nospace";
        let run = Run::parse(line).expect("a run");
        assert!(run.is_changed && run.is_repeated && run.outcome == Outcome::TimedOut);
        assert_eq!(run.to_string(), line);
    }

    #[test]
    fn a_damaged_line_is_an_error() {
        for line in ["<<<<<<< HEAD", "2027-01-03T10:00:00Z abc unchanged tcg 61 first pased status"] {
            assert!(Record::parse(&format!("# a comment\n{line}")).is_err_and(|error| error.starts_with("line 2")));
        }
    }

    #[test]
    fn the_newest_result_stands_in_any_order_of_lines() {
        let standing = |runs: &[&str]| sample(runs).standing_of("a").map(|run| run.outcome);
        assert_eq!(standing(&["02 tcg failed a", "01 tcg passed a"]), Some(Outcome::Failed));
        assert_eq!(standing(&["01 tcg failed a", "02 tcg passed a", "03 tcg interrupted a"]), Some(Outcome::Passed));
        assert_eq!(standing(&["01 tcg failed a", "02 kvm passed a"]), Some(Outcome::Failed));
        assert_eq!(standing(&["01 tcg interrupted a", "01 tcg passed b"]), None);
    }
}
