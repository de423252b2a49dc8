//! The result of one check, and how much it weighs in the verdict.

use crate::check::excuse::{Excuse, ExcuseKind};
use crate::check::id::CheckId;
use crate::history::failure::Blame;
use ktcw_model::event::Verdict;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt::Display;

/// How a check that does not pass affects the verdict of its run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Weight {
    /// Its failure proves wrong data, whatever else has gone wrong.
    Guarantee,
    /// Unless it passes, expectations say nothing.
    Premise,
    /// Something comes back, or stays within a limit.
    Expectation,
}

/// One question about a run, with its answer and the evidence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Check {
    /// Such as `I1`, `V1`, `write-gap` or `recovery`. Several probes have the same.
    #[schemars(with = "String")]
    pub id: CheckId,
    /// What is checked, such as "Kubernetes is healthy again after the repair".
    pub title: String,
    /// It is `unknown` if evidence is missing, or if the host or our connection can explain a failure.
    pub verdict: Verdict,
    /// Decides whether a failure makes the run a FAIL or INVALID.
    pub weight: Weight,
    /// Whose fault it is. `None`: it has passed.
    pub blame: Option<Blame>,
    /// What was observed.
    pub seen: String,
    /// What the drill expects, for its own checks.
    pub expected: Option<String>,
    /// The drill violates this invariant by design, or the cluster has nothing to check: the check is reported, but does not affect the
    /// verdict.
    pub waived: bool,
    /// It failed only because a measured time was too long, not because something never happened.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub too_slow: bool,
    /// It is among the reasons of the verdict.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub decides: bool,
    /// The kind of excuse that has made the check `unknown`. A saved report has the excuse only as text, in `seen`.
    #[serde(skip)]
    pub excuse: Unsaved<Option<ExcuseKind>>,
}

/// A value that is not saved with a report. Comparisons ignore it, so that a report equals its saved copy.
#[derive(Debug, Clone, Copy, Default)]
pub struct Unsaved<T>(pub T);

impl<T> PartialEq for Unsaved<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for Unsaved<T> {}

/// A check that has no result yet. Each method answers the question, with `seen` as the evidence.
pub(crate) struct Question {
    id: CheckId,
    title: String,
}

impl Question {
    pub(crate) fn new(id: CheckId, title: impl Into<String>) -> Question {
        Question { id, title: title.into() }
    }

    /// Returns a check with this verdict, and the weight of an expectation.
    pub(crate) fn answer(&self, verdict: Verdict, seen: impl Display) -> Check {
        Check {
            id: self.id,
            title: self.title.clone(),
            verdict,
            weight: Weight::Expectation,
            blame: None,
            seen: seen.to_string(),
            expected: None,
            waived: false,
            too_slow: false,
            decides: false,
            excuse: Unsaved(None),
        }
    }

    pub(crate) fn pass(&self, seen: impl Display) -> Check {
        self.answer(Verdict::Pass, seen)
    }

    pub(crate) fn fail(&self, seen: impl Display) -> Check {
        self.answer(Verdict::Fail, seen)
    }

    pub(crate) fn unknown(&self, seen: impl Display) -> Check {
        self.answer(Verdict::Unknown, seen)
    }

    /// Passes if the condition holds, and fails otherwise.
    pub(crate) fn pass_if(&self, condition: bool, seen: impl Display) -> Check {
        if condition { self.pass(seen) } else { self.fail(seen) }
    }
}

impl Check {
    pub(crate) fn weighing(self, weight: Weight) -> Check {
        Check { weight, ..self }
    }

    pub(crate) fn expecting(self, expected: impl Display) -> Check {
        Check { expected: Some(expected.to_string()), ..self }
    }

    /// Overrides the default, which blames the application for a failure, and ktcw-vm for missing evidence.
    pub(crate) fn blaming(self, blame: Blame) -> Check {
        Check { blame: Some(blame), ..self }
    }

    /// Notes why the check is `unknown`. Its message must already mention the excuse.
    pub(crate) fn because_of(self, excuse: &Excuse) -> Check {
        Check { excuse: Unsaved(Some(excuse.kind)), ..self }
    }

    /// Turns a failure into `unknown`, if there is an excuse for it.
    pub(crate) fn unless_explained(self, excuse: Option<Excuse>) -> Check {
        match excuse {
            Some(excuse) if self.verdict == Verdict::Fail => {
                let seen = format!("{}, but {excuse}", self.finding());
                Check { verdict: Verdict::Unknown, too_slow: false, seen, ..self }.because_of(&excuse)
            }
            _ => self,
        }
    }

    /// Whether the check has proved wrong data, regardless of a waiver.
    pub fn violates_guarantee(&self) -> bool {
        self.weight == Weight::Guarantee && self.verdict == Verdict::Fail
    }

    /// Orders the results of one question: a failure is the worst, and then missing evidence.
    pub(crate) fn severity(&self) -> u8 {
        match self.verdict {
            Verdict::Pass => 0,
            Verdict::Unknown => 1,
            Verdict::Fail => 2,
        }
    }

    /// What was observed and, for a failed check, what was expected instead.
    pub(crate) fn finding(&self) -> String {
        match &self.expected {
            Some(expected) if self.verdict == Verdict::Fail => format!("{} (expected: {expected})", self.seen),
            _ => self.seen.clone(),
        }
    }

    /// One line for the reasons of a verdict.
    pub(crate) fn reason(&self) -> String {
        format!("{}: {} [check: {}]", self.title, self.finding(), self.id)
    }
}
