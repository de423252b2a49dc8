//! A search tries schedules of overlapping faults, and a shrinker reduces one that has failed. Both only produce schedules and count
//! results: the caller asks for the `next` schedule, runs it like any drill, and gives the result to `record`. No I/O.
//!
//! Every run starts from the snapshot, so one history covers everything that has happened to the application.

pub mod draw;
pub mod layout;
mod patterns;
pub mod result;
pub mod shrink;
pub mod summary;

use crate::file::drill::{Drill, Expect, MAX_NAME_LEN};
use crate::search::draw::{Schedule, Space};
use crate::search::result::{Control, InvalidStreak, RunResult, Stuck};
use ktcw_fault::model::time_bounds::Timing;
use serde::{Deserialize, Serialize};
use std::fmt;

/// How many schedules in a row may be unusable before a search gives up.
const MAX_DRAWS: u64 = 5000;
/// The control run is as long as the longest of at most this many schedules.
const SAMPLE: usize = 50;

/// Part `number` of `count`, which has every `count`-th schedule. 1 ≤ `number` ≤ `count`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    number: u16,
    count: u16,
}

impl Shard {
    /// `1/1`: the whole search.
    pub const ALL: Shard = Shard { number: 1, count: 1 };
}

impl std::str::FromStr for Shard {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Shard, &'static str> {
        let shard = text
            .split_once('/')
            .and_then(|(number, count)| Some(Shard { number: number.parse().ok()?, count: count.parse().ok()? }));
        shard
            .filter(|shard| (1..=shard.count).contains(&shard.number))
            .ok_or("accepted: 1/8 to 8/8, or the same for another count")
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
    pub(crate) schedule: Schedule,
    /// Its verdict, and the name of its report.
    pub result: RunResult,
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
    /// `None` until the control run has passed.
    pub control: Option<Control>,
    /// Oldest first. A search continues after the schedule of the last one.
    pub runs: Vec<Run>,
    #[serde(skip)]
    invalid: InvalidStreak,
}

impl Search {
    /// A search without any run, not even its control run.
    pub fn new(vocabulary: Vec<String>, seed: u64, shard: Shard) -> Search {
        let (control, runs, invalid) = Default::default();
        Search { seed, shard, vocabulary, control, runs, invalid }
    }

    /// This shard's usable schedules with a number above `after`.
    fn schedules<'a>(&'a self, space: &'a Space, after: u64) -> impl Iterator<Item = Schedule> + 'a {
        let Shard { number, count } = self.shard;
        let first = if after == 0 { number.into() } else { after + u64::from(count) };
        (0..MAX_DRAWS).filter_map(move |nth| space.draw(self.seed, first + nth * u64::from(count)))
    }

    /// The schedules that decide the length of the control run. `limit`: after how many the search stops, if that is known.
    pub fn sample(&self, space: &Space, limit: Option<usize>) -> Vec<Schedule> {
        if limit.is_some_and(|limit| self.runs.len() >= limit) {
            return Vec::new();
        }
        let all: Vec<Schedule> = self.schedules(space, 0).take(SAMPLE).collect();
        let wanted = &all[..limit.unwrap_or(SAMPLE).min(all.len())];
        match (&self.control, self.control_drill(&space.drill, wanted)) {
            // A limit that has been raised once may be raised again, which should not cost a control run each time.
            (Some(control), Some(drill)) if !control.covers(&drill) => all,
            _ => wanted.to_vec(),
        }
    }

    /// The drill for the control run, which is as long as the longest of these schedules. `None`: there is none.
    pub fn control_drill(&self, file: &Drill, schedules: &[Schedule]) -> Option<Drill> {
        let drills = schedules.iter().filter_map(|schedule| self.drill(file, schedule));
        Some(Drill { name: file.name.clone(), ..drills.max_by_key(|drill| drill.length(&Timing::native()))? })
    }

    /// This shard's first usable schedule after the last recorded one.
    ///
    /// # Errors
    /// [`Stuck::NoSchedule`] if no further schedule fits the application.
    pub fn next(&self, space: &Space) -> Result<Schedule, Stuck> {
        self.schedules(space, self.runs.last().map_or(0, |last| last.schedule.number)).next().ok_or(Stuck::NoSchedule)
    }

    /// Adds a finished run.
    ///
    /// # Errors
    /// [`Stuck::Invalid`] if this run and those before it were all invalid. It is recorded all the same.
    pub fn record(&mut self, schedule: Schedule, result: RunResult) -> Result<(), Stuck> {
        self.invalid.record(&result);
        self.runs.push(Run { schedule, result });
        self.invalid.check()
    }

    /// An ordinary drill that repeats a failed run, with the same seed and on the same pod or node. `None`: it has not failed.
    pub fn repetition(&self, file: &Drill, Run { schedule, result }: &Run) -> Option<Drill> {
        let (drill, check) = (self.drill(file, schedule)?, result.failed.first()?);
        Some(Drill {
            name: format!("{}-{:.10}", drill.name, check.id.as_str().to_lowercase()),
            story: format!("A search found this in run {}: {}", result.run, result.reasons.join("; ")),
            target: result.target.clone().or(drill.target.clone()),
            ..drill
        })
    }

    /// The application of `file` with this schedule. `None`: it has no step.
    pub fn drill(&self, file: &Drill, Schedule { number, suffix, origin, steps }: &Schedule) -> Option<Drill> {
        // The name of a repetition adds ten characters of a check, and there are two hyphens.
        let room = MAX_NAME_LEN.saturating_sub(suffix.len() + 12);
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
