//! A search tries schedules of overlapping faults, and a shrinker reduces one that has failed. Both only produce schedules and
//! count results: the caller asks for the `next` schedule, runs it like any drill, and gives the result to `record`. They do no
//! I/O.
//!
//! Every run starts from the snapshot, so one history covers everything that has happened to the application.

pub mod damage;
pub mod draw;
pub mod layout;
mod patterns;
pub mod result;
pub mod shrink;
pub mod summary;

use crate::search::draw::{Schedule, Space};
use crate::search::result::{InvalidStreak, RunResult, Stuck};
use ktcw_drill::control::Control;
use ktcw_judge::file::drill::{Drill, Expect, MAX_NAME_LEN};
use ktcw_judge::verdict::DrillOutcome;
use serde::{Deserialize, Serialize};
use std::fmt;

/// How many schedules in a row may be unusable before a search gives up.
const MAX_DRAWS: u64 = 5000;
/// A search leaves a schedule alone after this many invalid runs. Otherwise those that can never work would use up its budget.
const MAX_INVALID_RUNS: usize = 3;
/// The name of a drill that repeats a failure ends with at most this many characters of the failed check.
const CHECK_ID_IN_NAME: usize = 10;

/// One part of a search or a sweep that is split among several computers. Part `number` of `count` has every `count`-th schedule, and
/// `number` is between 1 and `count`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    number: u16,
    count: u16,
}

impl Shard {
    /// `1/1`: the whole search.
    pub const ALL: Shard = Shard { number: 1, count: 1 };

    /// Whether the item with this index, counted from 0, belongs to this part.
    pub(crate) fn has(self, index: usize) -> bool {
        index % usize::from(self.count) + 1 == usize::from(self.number)
    }
}

impl std::str::FromStr for Shard {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Shard, &'static str> {
        const ACCEPTED: &str = "accepted: 1/8 to 8/8, or the same for another count";
        let (number, count) = text.split_once('/').ok_or(ACCEPTED)?;
        match (number.parse(), count.parse()) {
            (Ok(number), Ok(count)) if (1..=count).contains(&number) => Ok(Shard { number, count }),
            _ => Err(ACCEPTED),
        }
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}

/// A schedule that has run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The faults that were tried.
    pub schedule: Schedule,
    /// Its verdict, and the name of its report.
    pub result: RunResult,
}

impl Run {
    /// Whether it has proved nothing, although its schedule applies.
    fn is_inconclusive(&self) -> bool {
        self.result.verdict == DrillOutcome::Invalid && self.result.not_applicable.is_none()
    }
}

/// Where the schedules of a series come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// A search draws them, so it must remember those that should run again.
    Drawn,
    /// A sweep sees from its cells which runs are missing.
    Cells,
}

/// The progress of a search or a sweep, as it is saved between two runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Search {
    /// Decides which schedules are drawn. Each runs with this seed plus its own number.
    pub seed: u64,
    /// Which of the schedules this search runs.
    pub shard: Shard,
    /// The names of all faults and actions that it may try.
    pub vocabulary: Vec<String>,
    /// A sentence that says why it leaves out a fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<String>,
    /// The latest control run that has passed.
    pub control: Option<Control>,
    /// The runs that count, oldest first.
    pub runs: Vec<Run>,
    /// The invalid runs of earlier calls that no longer count, because their schedules get another run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) retried: Vec<Run>,
    /// The schedules that a search runs again before it draws a new one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) to_repeat: Vec<Schedule>,
    /// The digest of the build of ktcw-vm that has done the runs. It is empty if that is unknown.
    #[serde(default)]
    pub(crate) program: String,
    #[serde(skip)]
    invalid: InvalidStreak,
}

impl Search {
    /// A search without any run, not even its control run.
    pub fn new(vocabulary: Vec<String>, seed: u64, shard: Shard) -> Search {
        Search {
            seed,
            shard,
            vocabulary,
            skipped: None,
            control: None,
            runs: Vec::new(),
            retried: Vec::new(),
            to_repeat: Vec::new(),
            program: String::new(),
            invalid: InvalidStreak::default(),
        }
    }

    /// Makes all runs due again, and the control run too, because another build of ktcw-vm may judge them differently. Those that
    /// have failed come first.
    pub(crate) fn repeat_all(&mut self, source: Source) {
        let mut runs = std::mem::take(&mut self.runs);
        runs.sort_by_key(|run| run.result.verdict != DrillOutcome::Fail);
        if source == Source::Drawn {
            self.to_repeat.splice(..0, runs.into_iter().map(|run| run.schedule));
        }
        self.retried.clear();
        self.control = None;
    }

    /// Makes the invalid runs due again, because their cause may be gone. Returns their number.
    pub fn repeat_invalid(&mut self, source: Source) -> usize {
        let runs = std::mem::take(&mut self.runs);
        let has_tries_left = |run: &Run| source == Source::Cells || self.retries_of(&run.schedule) + 1 < MAX_INVALID_RUNS;
        let (due, kept): (Vec<Run>, Vec<Run>) = runs.into_iter().partition(|run| run.is_inconclusive() && has_tries_left(run));
        self.runs = kept;
        if source == Source::Drawn {
            self.to_repeat.extend(due.iter().map(|run| run.schedule.clone()));
        }
        let count = due.len();
        self.retried.extend(due);
        count
    }

    /// How many invalid runs of this schedule no longer count.
    pub(crate) fn retries_of(&self, schedule: &Schedule) -> usize {
        self.retried.iter().filter(|run| run.schedule.suffix == schedule.suffix && run.schedule.number == schedule.number).count()
    }

    /// This shard's usable schedules with a number above `after`.
    fn schedules<'a>(&'a self, space: &'a Space, after: u64) -> impl Iterator<Item = Schedule> + 'a {
        let Shard { number, count } = self.shard;
        let first = if after == 0 { number.into() } else { after + u64::from(count) };
        (0..MAX_DRAWS).filter_map(move |nth| space.draw(self.seed, first + nth * u64::from(count)))
    }

    /// The first schedule that must run again, or else this shard's first usable one after all that have run.
    ///
    /// # Errors
    /// [`Stuck::NoSchedule`] if no further schedule fits the application.
    pub fn next(&self, space: &Space) -> Result<Schedule, Stuck> {
        if let Some(schedule) = self.to_repeat.first() {
            return Ok(schedule.clone());
        }
        let last_number = self.runs.iter().map(|run| run.schedule.number).max().unwrap_or(0);
        self.schedules(space, last_number).next().ok_or(Stuck::NoSchedule)
    }

    /// Adds a finished run.
    ///
    /// # Errors
    /// [`Stuck::Invalid`] if this run and those before it were all invalid. It is recorded all the same.
    pub fn record(&mut self, schedule: Schedule, result: RunResult) -> Result<(), Stuck> {
        // A schedule that is invalid once more does not show that the others would be.
        if result.verdict != DrillOutcome::Invalid || self.retries_of(&schedule) == 0 {
            self.invalid.record(&result);
        }
        self.to_repeat.retain(|due| due.number != schedule.number);
        self.runs.push(Run { schedule, result });
        self.invalid.check()
    }

    /// Returns an ordinary drill that repeats a failed run, with the same seed and on the same pod or node. Returns `None` if the
    /// run has not failed.
    pub fn repetition(&self, file: &Drill, Run { schedule, result }: &Run) -> Option<Drill> {
        let drill = self.drill(file, schedule)?;
        let check = result.failed.first()?;
        Some(Drill {
            name: format!("{}-{:.CHECK_ID_IN_NAME$}", drill.name, check.id.as_str().to_lowercase()),
            story: format!("This schedule failed in run {}: {}", result.run, result.reasons.join("; ")),
            target: result.target.clone().or(drill.target.clone()),
            ..drill
        })
    }

    /// Returns a drill for the application of `file` with this schedule, or `None` if the schedule has no step.
    pub fn drill(&self, file: &Drill, Schedule { number, suffix, origin, steps }: &Schedule) -> Option<Drill> {
        // The name must leave room for the suffix and for the check that a repetition adds, each with a hyphen.
        let room = MAX_NAME_LEN.saturating_sub(suffix.len() + CHECK_ID_IN_NAME + 2);
        Some(Drill {
            name: format!("{:.room$}-{suffix}", file.name),
            title: origin.clone(),
            story: String::new(),
            // TOML's integers end at 2^63.
            seed: Some(self.seed.wrapping_add(*number) % (1 << 63)),
            // These describe the file's own fault.
            expect: Expect::default(),
            rounds: 1,
            ..file.with_schedule(steps)?
        })
    }
}
