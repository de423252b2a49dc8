//! A search tries schedules of overlapping faults, and a shrinker reduces one that has failed. Both only produce schedules and count
//! results: the caller asks for the `next` attempt, runs it like any drill, and gives the result to `record`. No I/O.
//!
//! ```text
//! snapshot ─► PASS ─► PASS ─► FAIL      the chain so far is the failure's schedule,
//! snapshot ─► FAIL                      unless its last part also fails alone
//! snapshot ─► …
//! ```

pub mod draw;
pub mod layout;
mod patterns;
pub mod shrink;
pub mod summary;
pub mod trial;

use crate::file::drill::{Drill, Expect};
use crate::file::schedule::Step;
use crate::history::attempts::Tally;
use crate::search::draw::{Schedule, Space};
use crate::search::trial::{InvalidStreak, Stuck, Trial};
use crate::verdict::DrillOutcome;
use ktcw_fault::model::time_bounds::Timing;
use serde::{Deserialize, Serialize};
use std::fmt;

/// How many runs follow each other without a restore. Some bugs need young data, and each read grows with the data.
const MAX_CHAIN: usize = 5;
/// How many schedules in a row may be unusable before a search gives up.
const MAX_DRAWS: u64 = 5000;
/// The control run is as long as the longest of this many schedules.
const SAMPLE: usize = 50;

/// Part `number` of `count`, which has every `count`-th schedule. 1 ≤ `number` ≤ `count`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    number: u16,
    count: u16,
}

impl Shard {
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

/// A run that a search asks for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Attempt {
    pub schedule: Schedule,
    /// The runs since the last restore, as indices into [`Search::tried`]. Empty: restore the snapshot first.
    pub chain: Vec<usize>,
    /// The schedule has just failed, or been invalid, at the end of a chain.
    pub is_repeat: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Tried {
    pub attempt: Attempt,
    pub trial: Trial,
}

/// The progress of a search, as it is saved between two runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Search {
    pub seed: u64,
    pub shard: Shard,
    /// The names of all faults and actions that it may try.
    pub vocabulary: Vec<String>,
    /// What the control run has seen. Empty until it has passed.
    pub control: Vec<Tally>,
    pub tried: Vec<Tried>,
    /// Nothing is known about the cluster after a pause, so this is not saved.
    #[serde(skip)]
    chain: Vec<usize>,
    #[serde(skip)]
    invalid: InvalidStreak,
}

impl Search {
    pub fn new(space: &Space, seed: u64, shard: Shard) -> Search {
        let (control, tried, chain, invalid) = Default::default();
        Search { seed, shard, vocabulary: space.vocabulary(), control, tried, chain, invalid }
    }

    /// This shard's usable schedules with a number above `after`.
    fn schedules<'a>(&'a self, space: &'a Space, after: u64) -> impl Iterator<Item = Schedule> + 'a {
        let Shard { number, count } = self.shard;
        let first = if after == 0 { number.into() } else { after + u64::from(count) };
        (0..MAX_DRAWS).filter_map(move |nth| space.draw(self.seed, first + nth * u64::from(count)))
    }

    /// The drill for the control run. `None`: no schedule fits the application.
    pub fn control_drill(&self, space: &Space) -> Option<Drill> {
        let drills =
            self.schedules(space, 0).take(SAMPLE).filter_map(|schedule| self.drill(&space.drill, &schedule, &schedule.steps));
        Some(Drill { name: space.drill.name.clone(), ..drills.max_by_key(|drill| drill.length(&Timing::native()))? })
    }

    /// How many schedules have run, not counting repeats.
    pub fn count(&self) -> usize {
        self.tried.iter().filter(|tried| !tried.attempt.is_repeat).count()
    }

    /// The attempt, and its drill.
    ///
    /// # Errors
    /// The last runs were all invalid, or no schedule fits the application.
    pub fn next(&self, space: &Space) -> Result<(Attempt, Drill), Stuck> {
        self.invalid.check()?;
        let attempt = match self.tried.last() {
            Some(Tried { attempt, trial }) if trial.result != DrillOutcome::Pass && !attempt.chain.is_empty() => {
                Attempt { schedule: attempt.schedule.clone(), chain: Vec::new(), is_repeat: true }
            }
            last => {
                let mut schedules = self.schedules(space, last.map_or(0, |last| last.attempt.schedule.number));
                let schedule = schedules.next().ok_or(Stuck::NoSchedule)?;
                let chain = if schedule.needs_young_data { Vec::new() } else { self.chain.clone() };
                Attempt { schedule, chain, is_repeat: false }
            }
        };
        let drill = self.drill(&space.drill, &attempt.schedule, &attempt.schedule.steps).ok_or(Stuck::NoSchedule)?;
        Ok((attempt, drill))
    }

    pub fn record(&mut self, attempt: Attempt, trial: Trial) {
        self.invalid.record(&trial);
        let leaves_traces =
            |step: &Step| step.fault().and_then(|(fault, _)| fault.kind().profile()).is_none_or(|profile| profile.needs_restore);
        self.chain = [&attempt.chain[..], &[self.tried.len()]].concat();
        if trial.result != DrillOutcome::Pass || attempt.schedule.steps.iter().any(leaves_traces) || self.chain.len() == MAX_CHAIN
        {
            self.chain.clear();
        }
        self.tried.push(Tried { attempt, trial });
    }

    /// All steps from the restore to the end of this run, at the times at which they happened.
    pub fn steps_since_restore(&self, tried: &Tried) -> Vec<Step> {
        let (mut steps, mut seconds) = (Vec::new(), 0.0);
        for (nth, Tried { attempt, trial }) in
            tried.attempt.chain.iter().filter_map(|index| self.tried.get(*index)).chain([tried]).enumerate()
        {
            seconds += if nth == 0 { 0.0 } else { trial.seconds_before_fault };
            steps.extend(attempt.schedule.steps.iter().map(|step| step.shifted(seconds.ceil())));
            seconds += trial.seconds_after_fault;
        }
        steps
    }

    /// An ordinary drill that repeats a failed run from the snapshot. `None`: it has not failed.
    pub fn repetition(&self, file: &Drill, tried: &Tried) -> Option<Drill> {
        let (drill, check) =
            (self.drill(file, &tried.attempt.schedule, &self.steps_since_restore(tried))?, tried.trial.failed.first()?);
        let story = format!("A search found this in run {}: {}", tried.trial.run, tried.trial.reasons.join("; "));
        Some(Drill { name: format!("{:.50}-{:.12}", drill.name, check.id.to_lowercase()), story, ..drill })
    }

    fn drill(&self, file: &Drill, schedule: &Schedule, steps: &[Step]) -> Option<Drill> {
        Some(Drill {
            name: format!("{:.42}-{}", file.name, schedule.number),
            title: schedule.origin.clone(),
            story: String::new(),
            // TOML's integers end at 2^63.
            seed: Some(self.seed.wrapping_add(schedule.number) % (1 << 63)),
            // These describe the file's own fault.
            expect: Expect::default(),
            ..file.with_schedule(steps)?
        })
    }
}
