//! Orders of faults that break replicated systems, but are too rare for chance. None knows a particular program.

use Who::{All, Majority, Nth, Others};

/// Replicas of one role, in an order that is drawn for each schedule.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Who {
    Nth(usize),
    /// All but the first.
    Others,
    Majority,
    All,
}

impl Who {
    pub(crate) fn among(self, order: &[usize]) -> &[usize] {
        match self {
            Nth(nth) => &order[nth..=nth],
            Others => &order[1..],
            Majority => &order[..=order.len() / 2],
            All => order,
        }
    }
}

/// When it starts, the faults to choose from (the most telling one first), its targets, and how long it lasts. Times are in seconds.
pub(crate) struct Move(pub u16, pub &'static [&'static str], pub Who, pub u16);

pub(crate) struct Pattern {
    pub name: &'static str,
    pub min_replicas: usize,
    pub moves: &'static [Move],
    /// No replica is left to catch up, so its power cut is first tried with a stall. Other patterns begin without one.
    pub tests_flushes: bool,
    /// One of the user's actions starts at this second.
    pub action_at: Option<u16>,
}

impl Pattern {
    /// Whether all its faults hit the same single replica.
    pub(crate) fn hits_only_one(&self) -> bool {
        self.moves.iter().all(|Move(_, _, who, _)| matches!(who, Nth(0)))
    }
}

const fn pattern(name: &'static str, min_replicas: usize, moves: &'static [Move]) -> Pattern {
    Pattern { name, min_replicas, moves, tests_flushes: false, action_at: None }
}

/// A search begins with one of these on the data, the most telling one first.
pub(crate) const FIRST_FAULTS: &[&str] = &["crash", "power-off", "kill-pod"];
const CRASHES: &[&str] = &["kill-pod", "crash", "power-off"];
/// Only these lose what a program has written but not flushed. A crash is much faster, but needs volumes.
const FORGETS: &[&str] = &["crash", "power-off"];
/// Only a real power cut tests the boot, and the system disk.
const LOSES_POWER: &[&str] = &["power-off", "crash"];
const IS_AWAY: &[&str] = &["pause-pod", "partition-peers"];
const IS_CUT_OFF: &[&str] = &["partition-peers"];

/// The most productive ones first.
pub(crate) const PATTERNS: [Pattern; 22] = [
    Pattern { tests_flushes: true, ..pattern("all forget", 1, &[Move(0, FORGETS, All, 1)]) },
    pattern("all crash while the data is young", 1, &[Move(0, CRASHES, All, 1)]),
    pattern("one forgets", 1, &[Move(0, LOSES_POWER, Nth(0), 1)]),
    pattern("one is cut off", 2, &[Move(0, IS_CUT_OFF, Nth(0), 15)]),
    // The first two then form a majority that lacks the latest writes. The third must stay away until the second has booted.
    pattern(
        "one lags, one forgets, one is away",
        3,
        &[Move(0, IS_AWAY, Nth(0), 14), Move(10, FORGETS, Nth(1), 1), Move(10, IS_AWAY, Nth(2), 75)],
    ),
    // The kernel of a paused program still receives, so that replica may catch up from its sockets. This one cannot. The longer lag leaves
    // time for an election, in case it was the leader.
    pattern(
        "one misses writes, one forgets, one is cut off",
        3,
        &[Move(0, IS_CUT_OFF, Nth(0), 22), Move(18, FORGETS, Nth(1), 1), Move(18, IS_CUT_OFF, Nth(2), 75)],
    ),
    pattern("one lags, then the others crash", 2, &[Move(0, IS_AWAY, Nth(0), 10), Move(9, CRASHES, Others, 1)]),
    pattern(
        "one's clock steps back, then the others are away",
        2,
        &[Move(0, &["clock-back"], Nth(0), 20), Move(3, IS_AWAY, Others, 8)],
    ),
    pattern("one crashes while another catches up", 2, &[Move(0, IS_AWAY, Nth(0), 15), Move(16, CRASHES, Nth(1), 1)]),
    Pattern {
        action_at: Some(8),
        ..pattern("an administrator acts while one lags", 2, &[Move(0, &["delay", "partition-peers"], Nth(0), 20)])
    },
    pattern("a majority is away", 2, &[Move(0, IS_AWAY, Majority, 15)]),
    // By default, Kubernetes waits 50 seconds for a silent node. Only then does an operator begin its failover.
    pattern("one is replaced while clients still reach it", 2, &[Move(0, &["isolate"], Nth(0), 90)]),
    pattern(
        "one crashes after another",
        3,
        &[Move(0, CRASHES, Nth(0), 1), Move(3, CRASHES, Nth(1), 1), Move(6, CRASHES, Nth(2), 1)],
    ),
    // A disk has one fault at a time, so a crash cannot follow its stall or its delay.
    pattern("one's disk stalls, then it forgets", 1, &[Move(0, &["stall-disk"], Nth(0), 10), Move(5, &["power-off"], Nth(0), 1)]),
    pattern("one's disk fails", 1, &[Move(0, &["fail-disk"], Nth(0), 10)]),
    pattern("one's disk is full", 1, &[Move(0, &["fill-disk"], Nth(0), 20)]),
    pattern(
        "one's disk is slow, then it crashes",
        1,
        &[Move(0, &["slow-disk"], Nth(0), 15), Move(10, &["kill-pod", "power-off"], Nth(0), 1)],
    ),
    // Some programs survive a crash, but not a second one after the repair of the first.
    pattern("one crashes again after its recovery", 1, &[Move(0, CRASHES, Nth(0), 1), Move(60, CRASHES, Nth(0), 1)]),
    pattern("one is cut off in one direction", 2, &[Move(0, &["partition-in", "partition-out"], Nth(0), 20)]),
    pattern("the replicas split into two groups", 4, &[Move(0, &["partition-groups"], Majority, 20)]),
    pattern("one runs beside its successor", 1, &[Move(0, &["force-delete-pod"], Nth(0), 1)]),
    pattern("one's node reboots", 1, &[Move(0, &["reboot"], Nth(0), 1)]),
];
