//! Orders of faults that break replicated systems, but are too rare for chance. None knows a particular program.

use Victims::{All, Majority, Nth, Others};

/// The replicas of one role that a move hits, in an order that is drawn for each schedule.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Victims {
    Nth(usize),
    /// All but the first.
    Others,
    Majority,
    All,
}

impl Victims {
    pub(crate) fn among(self, order: &[usize]) -> &[usize] {
        match self {
            Nth(nth) => &order[nth..=nth],
            Others => &order[1..],
            Majority => &order[..=order.len() / 2],
            All => order,
        }
    }
}

/// One fault of a pattern. Its times are in seconds.
pub(crate) struct Move {
    pub start: u16,
    /// The names of the faults to choose from, with the most telling one first.
    pub faults: &'static [&'static str],
    pub victims: Victims,
    pub hold: u16,
}

/// An order of faults on the replicas of one role.
pub(crate) struct Pattern {
    pub name: &'static str,
    pub min_replicas: usize,
    pub moves: &'static [Move],
    /// Whether no replica is left to catch up, so that the power cut is first tried with a stall. Other patterns begin without
    /// one.
    pub tests_flushes: bool,
    /// One of the user's actions starts at this second.
    pub action_at: Option<u16>,
}

impl Pattern {
    /// Whether all its faults hit the same single replica.
    pub(crate) fn hits_only_one(&self) -> bool {
        self.moves.iter().all(|step| matches!(step.victims, Nth(0)))
    }
}

const fn pattern(name: &'static str, min_replicas: usize, moves: &'static [Move]) -> Pattern {
    Pattern { name, min_replicas, moves, tests_flushes: false, action_at: None }
}

/// A search begins with one of these on the data, the most telling one first.
pub(crate) const FIRST_FAULTS: &[&str] = &["crash", "power-off", "kill-pod"];
const CRASHES: &[&str] = &["kill-pod", "crash", "power-off"];
/// The only faults that lose what a program has written but not flushed. A crash is much faster, but needs volumes.
const FORGETS: &[&str] = &["crash", "power-off"];
/// Only a real power cut tests the boot, and the system disk.
const LOSES_POWER: &[&str] = &["power-off", "crash"];
const IS_AWAY: &[&str] = &["pause-pod", "partition-peers"];
const IS_CUT_OFF: &[&str] = &["partition-peers"];

/// All patterns, with the most productive ones first.
pub(crate) const PATTERNS: [Pattern; 24] = [
    Pattern { tests_flushes: true, ..pattern("all forget", 1, &[Move { start: 0, faults: FORGETS, victims: All, hold: 1 }]) },
    pattern("all crash while the data is young", 1, &[Move { start: 0, faults: CRASHES, victims: All, hold: 1 }]),
    pattern("one forgets", 1, &[Move { start: 0, faults: LOSES_POWER, victims: Nth(0), hold: 1 }]),
    pattern("one is cut off", 2, &[Move { start: 0, faults: IS_CUT_OFF, victims: Nth(0), hold: 15 }]),
    // The first two then form a majority that lacks the latest writes. The third must stay away until the second has booted.
    pattern(
        "one lags, one forgets, one is away",
        3,
        &[
            Move { start: 0, faults: IS_AWAY, victims: Nth(0), hold: 14 },
            Move { start: 10, faults: FORGETS, victims: Nth(1), hold: 1 },
            Move { start: 10, faults: IS_AWAY, victims: Nth(2), hold: 75 },
        ],
    ),
    // The kernel of a paused program still receives, so that replica may catch up from its sockets. This one cannot. The longer
    // lag leaves time for an election, in case it was the leader.
    pattern(
        "one misses writes, one forgets, one is cut off",
        3,
        &[
            Move { start: 0, faults: IS_CUT_OFF, victims: Nth(0), hold: 22 },
            Move { start: 18, faults: FORGETS, victims: Nth(1), hold: 1 },
            Move { start: 18, faults: IS_CUT_OFF, victims: Nth(2), hold: 75 },
        ],
    ),
    pattern(
        "one lags, then the others crash",
        2,
        &[
            Move { start: 0, faults: IS_AWAY, victims: Nth(0), hold: 10 },
            Move { start: 9, faults: CRASHES, victims: Others, hold: 1 },
        ],
    ),
    pattern(
        "one's clock steps back, then the others are away",
        2,
        &[
            Move { start: 0, faults: &["clock-back"], victims: Nth(0), hold: 20 },
            Move { start: 3, faults: IS_AWAY, victims: Others, hold: 8 },
        ],
    ),
    pattern(
        "one crashes while another catches up",
        2,
        &[
            Move { start: 0, faults: IS_AWAY, victims: Nth(0), hold: 15 },
            Move { start: 16, faults: CRASHES, victims: Nth(1), hold: 1 },
        ],
    ),
    pattern("one loses its volume", 2, &[Move { start: 0, faults: &["lose-volume", "lose-claim"], victims: Nth(0), hold: 1 }]),
    // A program that is killed in its first start may later take its incomplete files for a finished installation.
    pattern(
        "one loses its volume, and is killed while it starts",
        2,
        &[Move { start: 0, faults: &["lose-volume-and-kill"], victims: Nth(0), hold: 1 }],
    ),
    Pattern {
        action_at: Some(8),
        ..pattern(
            "an administrator acts while one lags",
            2,
            &[Move { start: 0, faults: &["delay", "partition-peers"], victims: Nth(0), hold: 20 }],
        )
    },
    pattern("a majority is away", 2, &[Move { start: 0, faults: IS_AWAY, victims: Majority, hold: 15 }]),
    // By default, Kubernetes waits 50 seconds for a silent node. Only then does an operator begin its failover.
    pattern(
        "one is replaced while clients still reach it",
        2,
        &[Move { start: 0, faults: &["isolate"], victims: Nth(0), hold: 90 }],
    ),
    pattern(
        "one crashes after another",
        3,
        &[
            Move { start: 0, faults: CRASHES, victims: Nth(0), hold: 1 },
            Move { start: 3, faults: CRASHES, victims: Nth(1), hold: 1 },
            Move { start: 6, faults: CRASHES, victims: Nth(2), hold: 1 },
        ],
    ),
    // A disk has one fault at a time, so a crash cannot follow its stall or its delay.
    pattern(
        "one's disk stalls, then it forgets",
        1,
        &[
            Move { start: 0, faults: &["stall-disk"], victims: Nth(0), hold: 10 },
            Move { start: 5, faults: &["power-off"], victims: Nth(0), hold: 1 },
        ],
    ),
    pattern("one's disk fails", 1, &[Move { start: 0, faults: &["fail-disk"], victims: Nth(0), hold: 10 }]),
    pattern("one's disk is full", 1, &[Move { start: 0, faults: &["fill-disk"], victims: Nth(0), hold: 20 }]),
    pattern(
        "one's disk is slow, then it crashes",
        1,
        &[
            Move { start: 0, faults: &["slow-disk"], victims: Nth(0), hold: 15 },
            Move { start: 10, faults: &["kill-pod", "power-off"], victims: Nth(0), hold: 1 },
        ],
    ),
    // Some programs survive a crash, but not a second one after the repair of the first.
    pattern(
        "one crashes again after its recovery",
        1,
        &[
            Move { start: 0, faults: CRASHES, victims: Nth(0), hold: 1 },
            Move { start: 60, faults: CRASHES, victims: Nth(0), hold: 1 },
        ],
    ),
    pattern(
        "one is cut off in one direction",
        2,
        &[Move { start: 0, faults: &["partition-in", "partition-out"], victims: Nth(0), hold: 20 }],
    ),
    pattern(
        "the replicas split into two groups",
        4,
        &[Move { start: 0, faults: &["partition-groups"], victims: Majority, hold: 20 }],
    ),
    pattern("one runs beside its successor", 1, &[Move { start: 0, faults: &["force-delete-pod"], victims: Nth(0), hold: 1 }]),
    pattern("one's node reboots", 1, &[Move { start: 0, faults: &["reboot"], victims: Nth(0), hold: 1 }]),
];
