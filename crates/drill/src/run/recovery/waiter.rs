//! Waits for a rule about the application to hold. Time that the application is not to blame for extends the limit of the wait.

use crate::run::state::RunState;
use crate::workload::application::ApplicationLoad;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_judge::history::application::{ApplicationHistory, Wait};
use ktcw_judge::history::host::overlap;
use ktcw_judge::history::record::Record;
use ktcw_model::cluster_time::sleep;
use std::time::Duration;

/// A wait is extended by the time that the host or our connection takes, up to this multiple of its limit.
const MAX_WAIT_FACTOR: u32 = 3;

/// Polls the history of the application.
pub(super) struct Waiter<'a> {
    pub state: &'a RunState<'a>,
    pub load: &'a ApplicationLoad,
    /// The record with the steps so far.
    pub record: &'a Record,
    pub poll_interval: Duration,
}

impl Waiter<'_> {
    /// Waits until `rule` holds, or until `limit` has passed since `start`. The rule gets the history and the current time.
    pub(super) async fn until(&self, start: At, limit: Duration, rule: impl Fn(&ApplicationHistory, At) -> bool) -> Wait {
        let mut success = Wait::Recovered;
        loop {
            if rule(&self.load.history(), self.state.clock.now()) {
                return success;
            }
            let waited = Gap { from: start, to: self.state.clock.now() };
            if waited.length() >= limit {
                match self.excuses(waited).judge(waited.length(), limit) {
                    Overtime::Excused => success = Wait::Recovered,
                    Overtime::Late => success = Wait::RecoveredLate,
                    Overtime::GiveUp(outcome) => return outcome,
                }
            }
            sleep(self.poll_interval).await;
        }
    }

    fn excuses(&self, waited: Gap) -> Excuses {
        let booting = overlap(waited, &self.record.slow_boots(&self.load.history().frames));
        let disconnected = overlap(waited, &self.load.history().disconnected);
        let host = self.state.host.history();
        Excuses { booting, disconnected, host_delay: host.delay(waited), foreign_delay: host.foreign_delay(waited) }
    }
}

/// The parts of a wait that the application may not be to blame for.
#[derive(Default)]
struct Excuses {
    /// An emulated node was still booting, although it would have been up with KVM.
    booting: Duration,
    /// Our own connection to the cluster was down.
    disconnected: Duration,
    /// The host was overloaded.
    host_delay: Duration,
    /// The part of `host_delay` that the cluster's own workers have not caused.
    foreign_delay: Duration,
}

/// What to do about a wait that has exceeded its limit.
#[derive(Debug, PartialEq, Eq)]
enum Overtime {
    /// Keep waiting. The host or our connection explains the delay, so a recovery would still be in time.
    Excused,
    /// Keep waiting. Only a slow boot explains the delay, so a recovery would be late.
    Late,
    GiveUp(Wait),
}

impl Excuses {
    fn judge(&self, waited: Duration, limit: Duration) -> Overtime {
        let allowed = limit + self.disconnected;
        let is_late = waited >= allowed + self.host_delay;
        if is_late && waited >= allowed + self.booting {
            return Overtime::GiveUp(Wait::TimedOut);
        }
        if waited >= limit * MAX_WAIT_FACTOR + self.booting {
            // The workers' own load has extended the wait, but must not excuse a livelock.
            let had_its_time = waited >= allowed + self.foreign_delay;
            return Overtime::GiveUp(if had_its_time { Wait::TimedOut } else { Wait::Starved });
        }
        if is_late { Overtime::Late } else { Overtime::Excused }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);

    #[test]
    fn a_wait_without_an_excuse_ends_at_its_limit() {
        assert_eq!(Excuses::default().judge(LIMIT, LIMIT), Overtime::GiveUp(Wait::TimedOut));
    }

    #[test]
    fn a_slow_boot_extends_the_wait_but_makes_the_recovery_late() {
        assert_eq!(Excuses { booting: LIMIT, ..Excuses::default() }.judge(LIMIT, LIMIT), Overtime::Late);
    }

    #[test]
    fn only_the_load_of_other_programs_excuses_a_wait_that_never_ends() {
        let longest = LIMIT * MAX_WAIT_FACTOR;
        let own_load = Excuses { host_delay: longest, ..Excuses::default() };
        assert_eq!(own_load.judge(LIMIT * 2, LIMIT), Overtime::Excused);
        assert_eq!(own_load.judge(longest, LIMIT), Overtime::GiveUp(Wait::TimedOut));
        assert_eq!(Excuses { foreign_delay: longest, ..own_load }.judge(longest, LIMIT), Overtime::GiveUp(Wait::Starved));
    }
}
