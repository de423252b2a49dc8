//! Works through the queue: creates missing clusters, repeats an inconclusive test once, and keeps to the budget.

use crate::Result;
use crate::record::Outcome;
use crate::suite::{Entry, Place, Shape, Suite};
use std::time::Duration;

/// The side effects of a session.
pub(crate) trait Execute {
    /// `None`: there is no budget.
    fn time_left(&self) -> Option<Duration>;
    /// How long the test will probably take.
    fn estimate(&self, entry: Entry<'_>) -> Duration;
    fn has_kvm(&self) -> bool;
    /// Whether a cluster of this shape is kept, with the current image and plan.
    fn is_kept(&mut self, shape: &'static Shape) -> Result<bool>;
    /// Runs the test once, and records that.
    fn execute(&mut self, entry: Entry<'_>, is_repeated: bool) -> Result<Outcome>;
}

/// The names of the tests, by what has happened to them.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Summary {
    pub passed: Vec<String>,
    pub failed: Vec<String>,
    /// Without a result: for lack of time, after an interruption or a failure, or because their cluster could not be created.
    pub left: Vec<String>,
    pub without_kvm: Vec<String>,
    /// Whether the last test that ran has failed. Its cluster then stays.
    pub ends_with_failure: bool,
}

pub(crate) fn run(suite: &Suite, queue: &[Entry<'_>], executor: &mut dyn Execute, fail_fast: bool) -> Result<Summary> {
    let mut session = Session { executor, fail_fast, summary: Summary::default(), is_over: false };
    for &entry in queue {
        session.take(suite, entry)?;
    }
    Ok(session.summary)
}

struct Session<'a> {
    executor: &'a mut dyn Execute,
    fail_fast: bool,
    summary: Summary,
    is_over: bool,
}

impl Session<'_> {
    fn take(&mut self, suite: &Suite, entry: Entry<'_>) -> Result<()> {
        let name = entry.test.name.clone();
        if entry.test.needs_kvm && !self.executor.has_kvm() {
            self.summary.without_kvm.push(name);
            return Ok(());
        }
        if self.is_over || !self.fits([entry]) {
            self.summary.left.push(name);
            return Ok(());
        }
        let creation = match entry.test.place {
            Place::Shared(shape) if !self.executor.is_kept(shape)? => {
                Some(suite.creation_of(shape).ok_or_else(|| format!("no test creates the cluster {}", shape.name))?)
            }
            _ => None,
        };
        let is_possible = creation.is_none_or(|creation| !self.summary.failed.contains(&creation.test.name))
            && self.fits(creation.into_iter().chain([entry]));
        let is_ready = is_possible && creation.map_or(Ok(true), |creation| self.attempt(creation))?;
        if is_ready {
            self.attempt(entry)?;
        } else {
            self.summary.left.push(name);
        }
        Ok(())
    }

    fn fits<'e>(&self, entries: impl IntoIterator<Item = Entry<'e>>) -> bool {
        let needed: Duration = entries.into_iter().map(|entry| self.executor.estimate(entry)).sum();
        self.executor.time_left().is_none_or(|left| needed <= left)
    }

    /// Returns whether the test has passed.
    fn attempt(&mut self, entry: Entry<'_>) -> Result<bool> {
        let mut outcome = self.executor.execute(entry, false)?;
        if outcome.is_inconclusive() && self.fits([entry]) {
            outcome = self.executor.execute(entry, true)?;
        }
        let summary = &mut self.summary;
        let name = entry.test.name.clone();
        summary.left.retain(|left| *left != name);
        summary.ends_with_failure = !matches!(outcome, Outcome::Passed | Outcome::Interrupted);
        self.is_over = outcome == Outcome::Interrupted || (summary.ends_with_failure && self.fail_fast);
        match outcome {
            Outcome::Passed => summary.passed.push(name),
            Outcome::Interrupted => summary.left.push(name),
            _ => summary.failed.push(name),
        }
        Ok(outcome == Outcome::Passed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite;
    use Outcome::{Crashed, Failed, Interrupted, Invalid, Passed, TimedOut};

    /// Each test takes as long as estimated, and passes once its scripted outcomes are used up.
    #[derive(Default)]
    struct Fake {
        budget: Option<Duration>,
        kept: Vec<&'static str>,
        outcomes: Vec<(&'static str, Outcome)>,
        executed: Vec<String>,
    }

    impl Execute for Fake {
        fn time_left(&self) -> Option<Duration> {
            self.budget
        }
        fn estimate(&self, entry: Entry<'_>) -> Duration {
            entry.test.estimate
        }
        fn has_kvm(&self) -> bool {
            false
        }
        fn is_kept(&mut self, shape: &'static Shape) -> Result<bool> {
            Ok(self.kept.contains(&shape.name))
        }
        fn execute(&mut self, Entry { test, .. }: Entry<'_>, is_repeated: bool) -> Result<Outcome> {
            self.budget = self.budget.map(|left| left - test.estimate);
            self.executed.push(format!("{}{}", test.name, if is_repeated { "(again)" } else { "" }));
            let scripted = self.outcomes.iter().position(|(name, _)| *name == test.name);
            let outcome = scripted.map_or(Passed, |index| self.outcomes.remove(index).1);
            if let (Place::Creates(shape), Passed) = (test.place, outcome) {
                self.kept.push(shape.name);
            }
            Ok(outcome)
        }
    }

    /// Returns the tests that were executed, and the summary.
    fn session(names: &str, mut fake: Fake, fail_fast: bool) -> (String, Summary) {
        let suite = suite::sample();
        let entry = |name| suite.entries().find(|entry| entry.test.name == name).expect("a test");
        let summary = run(&suite, &names.split(' ').map(entry).collect::<Vec<_>>(), &mut fake, fail_fast).expect("no error");
        (fake.executed.join(" "), summary)
    }

    fn with_status(outcomes: &[Outcome]) -> Fake {
        Fake { kept: vec!["small"], outcomes: outcomes.iter().map(|outcome| ("status", *outcome)).collect(), ..Fake::default() }
    }

    #[test]
    fn only_a_missing_cluster_is_created() {
        assert_eq!(session("status lab::quorum", with_status(&[]), false).0, "status up::large lab::quorum");
        assert_eq!(session("up::small status lab::disk", Fake::default(), false).0, "up::small status lab::disk");
    }

    #[test]
    fn a_cluster_that_cannot_be_created_is_tried_once() {
        let fake = Fake { outcomes: vec![("up::small", Failed)], ..Fake::default() };
        let (executed, summary) = session("status lab::disk lab::quorum", fake, false);
        assert_eq!(executed, "up::small up::large lab::quorum");
        assert_eq!((summary.failed.concat(), summary.left.join(" ")), ("up::small".into(), "status lab::disk".into()));
    }

    #[test]
    fn only_an_inconclusive_test_is_repeated_and_only_once() {
        for (outcomes, executed, has_passed) in [
            (&[Invalid][..], "status status(again)", true),
            (&[Crashed], "status status(again)", true),
            (&[Invalid, Invalid], "status status(again)", false),
            (&[Invalid, Failed], "status status(again)", false),
            (&[Failed], "status", false),
            (&[TimedOut], "status", false),
        ] {
            let (actual, summary) = session("status", with_status(outcomes), false);
            assert_eq!((actual.as_str(), summary.failed.is_empty()), (executed, has_passed), "{outcomes:?}");
        }
    }

    #[test]
    fn a_failure_ends_the_session_only_on_request() {
        let (executed, summary) = session("status lab::disk", with_status(&[Failed]), false);
        assert!(executed == "status lab::disk" && !summary.ends_with_failure);
        let (executed, summary) = session("status lab::disk", with_status(&[Failed]), true);
        assert!(executed == "status" && summary.ends_with_failure && summary.left == ["lab::disk"]);
    }

    #[test]
    fn an_interrupted_test_is_left_with_the_rest() {
        let (executed, summary) = session("status lab::disk", with_status(&[Interrupted]), false);
        assert!(executed == "status" && summary.failed.is_empty() && summary.left == ["status", "lab::disk"]);
    }

    #[test]
    fn a_test_starts_only_if_it_fits_the_budget_together_with_its_cluster() {
        let fake = Fake { budget: Some(Duration::from_secs(12 * 60)), ..with_status(&[]) };
        let (executed, summary) = session("status upgrade lab::quorum lab::disk", fake, false);
        assert_eq!((executed.as_str(), summary.left.join(" ")), ("status lab::disk", "upgrade lab::quorum".into()));
    }

    #[test]
    fn a_test_that_needs_kvm_is_named_and_does_not_pass() {
        assert_eq!(session("kvm", Fake::default(), false).1, Summary { without_kvm: vec!["kvm".into()], ..Summary::default() });
    }
}
