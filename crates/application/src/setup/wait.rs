//! Decides when a setup is complete, and when waiting for it is pointless. No I/O: `install.rs` observes the cluster.

use ktcw_judge::history::failure::{Blame, Failure};
use ktcw_model::cluster_time::{Instant, describe};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a state must last before a setup believes it, whether it is good or bad. An operator often creates one replica only
/// when the one before is ready, and replicas often report that they are ready before they have found each other.
pub(super) const QUIET: Duration = Duration::from_secs(10);

/// What a setup remembers while it waits for its application.
///
/// In each round, the caller notes what it has observed, and then asks for the [`next`](Self::next) step.
pub(super) struct SetupWait {
    timeout: Duration,
    /// When the setup gives up, unless another replica becomes ready first.
    deadline: Instant,
    /// The most replicas that were ready at once.
    most_ready: usize,
    /// The objects of the installation, if nothing has been missing since they were first seen.
    unchanged: Option<Unchanged>,
    /// The time since which it has looked as if a pod will never get a node.
    blocked_since: Option<Instant>,
    /// The time since which the probes have been failing because of a mistake in the drill file.
    mistaken_since: Option<Instant>,
}

/// A period in which no object was created or deleted.
struct Unchanged {
    since: Instant,
    uids: BTreeSet<String>,
}

/// What the setup must do after a round.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Look again after a pause. The text says what the setup waits for, and is not masked yet.
    Wait(String),
    /// The application works, and has stopped changing.
    Done,
    /// The time is up.
    GiveUp(Failure),
}

/// The outlook for the pods that have no node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blocked {
    /// No pod is blocked, or something that is still starting may remove the obstacle.
    AtMostForNow,
    /// Only the user can remove the obstacle.
    ForGood,
}

impl SetupWait {
    pub(super) fn new(timeout: Duration, now: Instant) -> SetupWait {
        SetupWait { timeout, deadline: now + timeout, most_ready: 0, unchanged: None, blocked_since: None, mistaken_since: None }
    }

    /// Notes how many replicas are ready, and which objects exist. Each further ready replica starts the timeout again, because an
    /// operator may create them one after the other.
    pub(super) fn note_objects(&mut self, ready_replicas: usize, uids: BTreeSet<String>, now: Instant) {
        if ready_replicas > self.most_ready {
            self.most_ready = ready_replicas;
            self.deadline = now + self.timeout;
        }
        if self.unchanged.as_ref().is_none_or(|unchanged| unchanged.uids != uids) {
            self.unchanged = Some(Unchanged { since: now, uids });
        }
    }

    /// Notes how blocked the pods look at this moment. Returns `ForGood` only when they have looked so for [`QUIET`].
    pub(super) fn note_blocked(&mut self, looks: Blocked, now: Instant) -> Blocked {
        self.blocked_since = (looks == Blocked::ForGood).then(|| self.blocked_since.unwrap_or(now));
        if self.blocked_since.is_some_and(|since| has_lasted(since, now)) { Blocked::ForGood } else { Blocked::AtMostForNow }
    }

    /// Notes what is missing in this round. Returns it if the drill file has been to blame for [`QUIET`], as with a probe that
    /// names an unknown Service.
    pub(super) fn lasting_mistake<'a>(&mut self, missing: Option<&'a Failure>, now: Instant) -> Option<&'a Failure> {
        let mistake = missing.filter(|failure| failure.blame == Blame::User);
        self.mistaken_since = mistake.map(|_| self.mistaken_since.unwrap_or(now));
        mistake.filter(|_| self.mistaken_since.is_some_and(|since| has_lasted(since, now)))
    }

    /// Whether the application has had only one replica so far.
    pub(super) fn has_one_replica(&self) -> bool {
        self.most_ready == 1
    }

    /// Ends a round. `missing` is `None` if all pods are ready and all probes pass.
    pub(super) fn next(&mut self, missing: Option<Failure>, now: Instant) -> Next {
        if let Some(failure) = missing {
            if now >= self.deadline {
                return Next::GiveUp(failure);
            }
            self.unchanged = None;
            return Next::Wait(failure.message);
        }
        if self.unchanged.as_ref().is_some_and(|unchanged| has_lasted(unchanged.since, now)) {
            return Next::Done;
        }
        // An application that began to work just before the deadline still gets the time to prove it.
        if now >= self.deadline + QUIET * 2 {
            return Next::GiveUp(Failure::application("pods are still being created or deleted"));
        }
        Next::Wait(format!("everything works; it must stay so for {}", describe(QUIET)))
    }
}

fn has_lasted(since: Instant, now: Instant) -> bool {
    now.saturating_duration_since(since) >= QUIET
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A wait with a timeout of 60 s.
    struct Test {
        wait: SetupWait,
        start: Instant,
    }

    impl Test {
        fn new() -> Test {
            let start = Instant::now();
            Test { wait: SetupWait::new(Duration::from_secs(60), start), start }
        }

        fn at(&self, second: u64) -> Instant {
            self.start + Duration::from_secs(second)
        }

        fn round(&mut self, second: u64, ready_replicas: usize, uid: &str, missing: Option<Failure>) -> Next {
            let now = self.at(second);
            self.wait.note_objects(ready_replicas, [uid.to_owned()].into(), now);
            self.wait.next(missing, now)
        }
    }

    fn not_ready() -> Failure {
        Failure::application("pod db-1 is not ready")
    }

    #[test]
    fn a_working_application_is_done_when_its_objects_have_stopped_changing() {
        let mut test = Test::new();
        assert!(matches!(test.round(0, 1, "a", None), Next::Wait(_)));
        assert!(matches!(test.round(11, 1, "b", None), Next::Wait(_)));
        assert!(matches!(test.round(20, 1, "b", None), Next::Wait(_)));
        assert_eq!(test.round(22, 1, "b", None), Next::Done);
    }

    #[test]
    fn a_failure_starts_the_quiet_period_again() {
        let mut test = Test::new();
        test.round(0, 1, "a", None);
        assert_eq!(test.round(8, 1, "a", Some(not_ready())), Next::Wait(not_ready().message));
        assert!(matches!(test.round(19, 1, "a", None), Next::Wait(_)));
        assert_eq!(test.round(30, 1, "a", None), Next::Done);
    }

    #[test]
    fn only_a_new_record_of_ready_replicas_extends_the_deadline() {
        let mut test = Test::new();
        for (second, ready_replicas) in [(50, 1), (100, 0), (109, 1)] {
            assert!(matches!(test.round(second, ready_replicas, "a", Some(not_ready())), Next::Wait(_)), "{second}");
        }
        assert_eq!(test.round(111, 1, "a", Some(not_ready())), Next::GiveUp(not_ready()));
    }

    #[test]
    fn an_application_that_works_but_keeps_changing_gets_some_extra_time() {
        let mut test = Test::new();
        assert!(matches!(test.round(79, 0, "a", None), Next::Wait(_)));
        assert!(matches!(test.round(81, 0, "b", None), Next::GiveUp(_)));
    }

    #[test]
    fn an_obstacle_is_final_only_if_it_lasts_without_a_break() {
        use Blocked::{AtMostForNow, ForGood};
        let mut test = Test::new();
        for (second, looks, expected) in
            [(0, ForGood, AtMostForNow), (5, AtMostForNow, AtMostForNow), (11, ForGood, AtMostForNow), (22, ForGood, ForGood)]
        {
            assert_eq!(test.wait.note_blocked(looks, test.at(second)), expected, "{second}");
        }
    }

    #[test]
    fn a_mistake_counts_only_if_it_is_the_users_and_lasts_without_a_break() {
        let mut test = Test::new();
        let typo = Failure::user("there is no Service wep");
        for (second, missing, counts) in [(0, &typo, false), (11, &not_ready(), false), (12, &typo, false), (23, &typo, true)] {
            assert_eq!(test.wait.lasting_mistake(Some(missing), test.at(second)).is_some(), counts, "{second}");
        }
    }
}
