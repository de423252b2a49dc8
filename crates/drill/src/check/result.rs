//! The result of one check, and how much it weighs in the verdict.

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
}

impl Check {
    /// An expectation.
    pub(crate) fn new(id: CheckId, title: &str, verdict: Verdict, seen: impl Display) -> Check {
        let (title, seen) = (title.to_owned(), seen.to_string());
        Check {
            id,
            title,
            verdict,
            weight: Weight::Expectation,
            blame: None,
            seen,
            expected: None,
            waived: false,
            too_slow: false,
            decides: false,
        }
    }

    pub(crate) fn weighing(self, weight: Weight) -> Check {
        Check { weight, ..self }
    }

    /// Without this, a failure is the application's, and missing evidence is ours.
    pub(crate) fn blaming(self, blame: Blame) -> Check {
        Check { blame: Some(blame), ..self }
    }

    /// Turns a failure into `unknown`, if the host or our connection can explain it.
    pub(crate) fn unless_explained(self, explanation: Option<impl Display>) -> Check {
        match explanation.filter(|_| self.verdict == Verdict::Fail) {
            Some(why) => {
                Check { verdict: Verdict::Unknown, too_slow: false, seen: format!("{}, but {why}", self.finding()), ..self }
            }
            None => self,
        }
    }

    /// Orders the results of one question: a failure is the worst, and then missing evidence.
    pub(crate) fn severity(&self) -> (bool, bool) {
        (self.verdict == Verdict::Fail, self.verdict != Verdict::Pass)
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
