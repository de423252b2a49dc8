//! The clock for all measurements of a run: microseconds of cluster time since its start.
//! Wall clocks are not used, because drills change the clocks of nodes, and the host's clock may be set during a run.

use ktcw_model::cluster_time::Instant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// A moment of a run, in microseconds of cluster time since its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct At(pub u64);

impl At {
    /// The start of the run.
    pub const ZERO: At = At(0);
    /// The end of time, which is later than every real moment.
    pub const NEVER: At = At(u64::MAX);
    /// The moment `duration` after the start of the run.
    pub fn after(duration: Duration) -> At {
        At(micros(duration))
    }
    /// Seconds since the start of the run.
    pub fn seconds(self) -> f64 {
        self.0 as f64 / 1e6
    }
    /// Time from `earlier` to this moment; zero if `earlier` is later.
    pub fn since(self, earlier: At) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
    /// The moment `duration` later. Saturates instead of overflowing.
    pub fn plus(self, duration: Duration) -> At {
        At(self.0.saturating_add(At::after(duration).0))
    }
    /// The moment `duration` earlier, but not before the start of the run.
    pub fn minus(self, duration: Duration) -> At {
        At(self.0.saturating_sub(At::after(duration).0))
    }
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3} s", self.seconds())
    }
}

/// A duration in microseconds, saturating at `u64::MAX`.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Measures time since `start`. Copies show the same time.
#[derive(Debug, Clone, Copy)]
pub struct Clock(Instant);

impl Clock {
    /// A clock for which the present moment is [`At::ZERO`].
    pub fn start() -> Clock {
        Clock(Instant::now())
    }
    /// The cluster time that has passed since the start.
    pub fn now(&self) -> At {
        At::after(self.0.elapsed())
    }
}

/// Formats a duration: `12 ms`, `1.24 s`, `2 min 05 s`.
pub fn human(duration: Duration) -> String {
    let seconds = duration.as_secs_f64();
    if seconds < 0.9995 {
        format!("{:.0} ms", seconds * 1e3)
    } else if seconds < 60.0 {
        format!("{seconds:.2} s")
    } else if seconds >= 7200.0 {
        let minutes = duration.as_secs() / 60;
        format!("{} h {:02} min", minutes / 60, minutes % 60)
    } else {
        let seconds = duration.as_secs();
        format!("{} min {:02} s", seconds / 60, seconds % 60)
    }
}

/// A period without acknowledgements, responses, or CPU time for ktcw-vm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Gap {
    /// When the period began.
    pub from: At,
    /// When the period ended.
    pub to: At,
}

impl Gap {
    /// The period that begins at `from` and never ends.
    pub fn since(from: At) -> Gap {
        Gap { from, to: At::NEVER }
    }

    /// The length in cluster time. It is zero if `to` is before `from`.
    pub fn length(self) -> Duration {
        self.to.since(self.from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_for_people() {
        let shown = |ms| human(Duration::from_millis(ms));
        assert_eq!([shown(0), shown(12), shown(1240), shown(125_000)], ["0 ms", "12 ms", "1.24 s", "2 min 05 s"]);
    }

    #[test]
    fn subtraction_does_not_wrap() {
        assert_eq!(At(5).since(At(9)), Duration::ZERO);
        assert_eq!(At(5).minus(Duration::from_secs(1)), At::ZERO);
    }
}
