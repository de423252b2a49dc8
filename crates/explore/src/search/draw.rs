//! Draws the schedule with a given number. The first few make sure that the search hits the data. Of the others, two of three
//! follow a pattern, and the third is random.
//!
//! A schedule depends on the seed, the drill file, the roles and the pod that takes the writes, but not on where the pods run. So
//! all shards of a search agree on it.

use crate::search::layout::{Layout, PodRole, Replica};
use crate::search::patterns::{FIRST_FAULTS, Move, PATTERNS, Pattern};
use ktcw_drill::run::overlap::can_overlap_on_pod;
use ktcw_fault::kinds::{CRASH, LOSE_VOLUME, PRESETS};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::profile::{Effect, Position, Profile};
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::schedule::{Action, Step};
use ktcw_judge::file::search::UserAction;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

/// How long the effect of a fault is taken to outlast it, in seconds. A fault that starts in this time still overlaps with it.
const AFTERMATH: u16 = 5;
/// The number of faults in a random schedule is drawn from this list.
const FAULT_COUNTS: [usize; 8] = [1, 2, 2, 2, 3, 3, 3, 4];
/// A random schedule tries this many candidates for each fault that it should have.
const TRIES_PER_FAULT: usize = 8;
/// A role that keeps data is drawn this many times as often as another of the same size.
const DATA_WEIGHT: usize = 3;
/// Spreads the numbers of the schedules over all seeds. It is 2^64 divided by the golden ratio.
const SEED_SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// The steps for one run of a search or a sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    /// Its number in the search, from 1.
    pub number: u64,
    /// The text that follows the name of the drill in the names of its runs and files.
    pub suffix: String,
    /// The name of its pattern, "random faults", or the cell of a sweep.
    pub origin: String,
    /// One to four faults, and at most one action.
    pub steps: Vec<Step>,
}

/// What a search can draw from.
pub struct Space {
    /// Provides the application, the user's actions and the limits in `search.at_most`.
    pub drill: Drill,
    /// The roles at which faults can aim.
    pub layout: Layout,
    /// The pod that took the writes in the control run, by its name in reports, if it is known.
    pub write_pod: Option<String>,
    /// A sentence that says why a wanted fault is never drawn.
    pub skipped: Option<String>,
    faults: Vec<Preset>,
}

/// A fault that a search may draw.
struct Preset {
    name: &'static str,
    fault: Fault,
    profile: Profile,
}

/// The steps of a schedule, with a description of where they come from.
struct Drawn {
    origin: &'static str,
    steps: Vec<Step>,
}

/// Whether a power cut follows a stall of the disk. A stall shows what one server keeps in memory, but gives its standby time to
/// catch up. So a search tries both.
#[derive(Clone, Copy)]
enum CutStyle {
    AfterStall,
    Sudden,
}

/// A random schedule while it is being drawn. Its times are in seconds.
#[derive(Default)]
struct RandomSchedule {
    steps: Vec<Step>,
    /// When the latest fault starts. The next one must not start before it.
    last_start: u16,
    /// When the effects of all faults are over. The next one must not start after it.
    end: u16,
}

impl RandomSchedule {
    /// Whether a fault with this profile may become the next step.
    fn accepts(&self, step: &Step, profile: &Profile) -> bool {
        let is_in_position = self.steps.is_empty() || profile.position == Position::Anywhere;
        is_in_position && !self.steps.iter().any(|earlier| collides(earlier, step))
    }

    fn push(&mut self, step: Step, start: u16, hold: u16) {
        self.steps.push(step);
        self.last_start = start;
        self.end = self.end.max(start + hold + AFTERMATH);
    }
}

fn fault_step(at: u16, fault: &Fault, role: &PodRole, replicas: &[usize], hold: u16) -> Step {
    let mut numbers = replicas.to_vec();
    numbers.sort_unstable();
    let target = FaultTarget::Replicas { of: role.selector.clone(), numbers };
    Step {
        at: DurationExpr::seconds(at.into()),
        action: Action::Fault { fault: fault.clone(), target, hold: DurationExpr::seconds(hold.into()), is_optional: true },
    }
}

fn action_step(at: u16, UserAction { name, command, timeout }: &UserAction) -> Step {
    Step {
        at: DurationExpr::seconds(at.into()),
        action: Action::Command { text: command.clone(), name: Some(name.clone()), timeout: timeout.clone() },
    }
}

fn shuffled(role: &PodRole, random: &mut StdRng) -> Vec<usize> {
    let mut order: Vec<usize> = (0..role.replicas).collect();
    order.shuffle(random);
    order
}

/// Whether `later` would find one of its replicas out of reach because of `earlier`.
fn collides(earlier: &Step, later: &Step) -> bool {
    let Some((earlier_fault, FaultTarget::Replicas { of: earlier_role, numbers: earlier_numbers })) = earlier.fault() else {
        return false;
    };
    let Some((later_fault, FaultTarget::Replicas { of: later_role, numbers: later_numbers })) = later.fault() else {
        return false;
    };
    let share_a_replica = earlier_role == later_role && earlier_numbers.iter().any(|number| later_numbers.contains(number));
    let starts_later = earlier.at.of(&Timing::native()) < later.at.of(&Timing::native());
    share_a_replica && !(starts_later && can_overlap_on_pod(earlier_fault, later_fault))
}

/// Draws how many replicas of a role a fault hits: usually one, but sometimes a minority, a majority or all.
fn random_replica_count(role: &PodRole, random: &mut StdRng) -> Option<usize> {
    let minority = (role.replicas.saturating_sub(1) / 2).max(1);
    let majority = role.replicas / 2 + 1;
    [1, 1, 1, 1, minority, majority, role.replicas].choose(random).copied()
}

impl Space {
    /// Makes the space of the [`PRESETS`] with the names in `only`, or of all if that is empty. Leaves out those that
    /// `search.at_most` forbids, and the loss of a volume unless several pods have claims.
    pub fn new(drill: Drill, layout: Layout, only: &[String]) -> Space {
        let mut faults = Vec::new();
        for (name, fault) in PRESETS {
            let is_wanted = only.is_empty() || only.iter().any(|wanted| wanted == name);
            let is_forbidden = drill.search.limit(name) == Some(0);
            if is_wanted
                && !is_forbidden
                && let Some(profile) = fault.kind().profile()
            {
                faults.push(Preset { name, fault, profile });
            }
        }
        let pods_with_claims = layout.data_replicas().len();
        let why_not = drill.search.why_no_volume_is_lost(pods_with_claims);
        let wants_loss = faults.iter().any(|preset| preset.fault.loses_volumes());
        let skipped = why_not.filter(|_| wants_loss).map(|why| format!("{LOSE_VOLUME} is skipped: {why}"));
        if why_not.is_some() || pods_with_claims == 0 {
            faults.retain(|preset| !preset.fault.loses_volumes());
        }
        Space { faults, drill, layout, write_pod: None, skipped }
    }

    /// The names of its faults, and then of its actions.
    pub fn vocabulary(&self) -> Vec<String> {
        let actions = self.drill.search.actions.iter().map(|action| action.name.clone());
        self.faults.iter().map(|preset| preset.name.to_owned()).chain(actions).collect()
    }

    /// Returns those faults with these names that the search may draw, in the order of the names.
    fn presets_named(&self, names: &[&str]) -> Vec<&Preset> {
        names.iter().filter_map(|name| self.faults.iter().find(|preset| preset.name == *name)).collect()
    }

    /// Draws the schedule with this number, which starts at 1. Returns `None` if that schedule does not fit the application, or
    /// exceeds what it promises to survive.
    pub fn draw(&self, seed: u64, number: u64) -> Option<Schedule> {
        let data_replicas = self.layout.data_replicas();
        // With a single claim, the first pattern hits the data anyway.
        let openings = if data_replicas.len() > 1 { data_replicas.len() as u64 } else { 0 };
        let Drawn { origin, steps } = if number <= openings {
            self.opening(&data_replicas, usize::try_from(number - 1).ok()?)?
        } else {
            self.pattern_or_random(seed, number - openings)?
        };
        Some(Schedule { number, suffix: format!("schedule-{number}"), origin: origin.to_owned(), steps })
    }

    /// Returns one of the first schedules: a single fault on the pod that takes the writes, or else on each pod with a claim.
    /// Chance alone could miss them for long. `index` counts from 0. If one run is enough, there is no schedule for the other
    /// indices.
    fn opening(&self, data_replicas: &[Replica], index: usize) -> Option<Drawn> {
        let (origin, step) = if let Some(replica) = self.write_replica() {
            ("the pod that takes the writes is hit", self.first_fault_on(&[replica])?.aimed_at(FaultTarget::PodTakingWrites))
        } else if let Some(step) = self.first_fault_on(data_replicas) {
            // Each run creates the client's queue or stream again, maybe on another broker. So one run hits them all, if
            // `at_most` allows.
            ("each pod with a claim is hit in turn", step.aimed_at(FaultTarget::EachDataNode))
        } else {
            let step = self.first_fault_on(&[*data_replicas.get(index)?])?;
            return Some(Drawn { origin: "a pod with a claim is hit", steps: vec![step] });
        };
        (index == 0).then(|| Drawn { origin, steps: vec![step] })
    }

    /// Finds the most telling fault that fits any one of these replicas, and returns it as a step for the first. Returns `None`
    /// if there is none, or if `search.at_most` does not let it hit them all.
    fn first_fault_on(&self, replicas: &[Replica]) -> Option<Step> {
        let presets = self.presets_named(FIRST_FAULTS).into_iter().chain(&self.faults);
        let mut candidates = presets.map(|preset| self.step_for_each(preset, replicas));
        let steps = candidates.find(|steps| steps.chunks(1).all(|step| self.layout.admits(&self.drill, step)))?;
        if self.layout.admits(&self.drill, &steps) { steps.into_iter().next() } else { None }
    }

    /// Returns one step for each replica, with the shortest hold of the fault.
    fn step_for_each(&self, preset: &Preset, replicas: &[Replica]) -> Vec<Step> {
        let fault = self.styled(&preset.fault, CutStyle::AfterStall);
        let hold = preset.profile.holds_s.iter().copied().min().unwrap_or(1);
        replicas.iter().map(|replica| fault_step(0, &fault, replica.role, &[replica.number], hold)).collect()
    }

    fn write_replica(&self) -> Option<Replica<'_>> {
        self.layout.replicas().find(|replica| Some(self.drill.name_of(&replica.view.pod)) == self.write_pod)
    }

    /// Draws a schedule after the openings. `number` counts these from 1. Every third is random, and the others take the patterns
    /// in turn.
    fn pattern_or_random(&self, seed: u64, number: u64) -> Option<Drawn> {
        let mut random = StdRng::seed_from_u64(seed ^ number.wrapping_mul(SEED_SPREAD));
        let drawn = if number.is_multiple_of(3) {
            Drawn { origin: "random faults", steps: self.random_steps(&mut random)? }
        } else {
            let earlier_patterns = usize::try_from(number - number / 3 - 1).ok()?;
            let pattern = &PATTERNS[earlier_patterns % PATTERNS.len()];
            Drawn { origin: pattern.name, steps: self.pattern_steps(pattern, earlier_patterns / PATTERNS.len(), &mut random)? }
        };
        self.layout.admits(&self.drill, &drawn.steps).then_some(drawn)
    }

    /// Draws a role with enough replicas. Roles that keep data are drawn more often, and so are large ones.
    fn random_role(&self, min_replicas: usize, random: &mut StdRng) -> Option<&PodRole> {
        self.layout.roles.choose_weighted(random, |role| role_weight(role, min_replicas)).ok()
    }

    /// Gives a power cut the stall of this style. Other faults stay as they are.
    fn styled(&self, fault: &Fault, style: CutStyle) -> Fault {
        fault.or_stall(match style {
            CutStyle::AfterStall => self.drill.derived_stall_ms(),
            CutStyle::Sudden => 0,
        })
    }

    /// Turns a pattern into steps, by choosing a role, an order of its replicas, and a fault for each move. `round` says how
    /// often the pattern has been drawn before. Returns `None` if the application has no role or fault that fits.
    fn pattern_steps(&self, pattern: &Pattern, round: usize, random: &mut StdRng) -> Option<Vec<Step>> {
        // The first two rounds use the first role and the first faults that fit, because one run often misses a race.
        let is_plain = round < 2;
        // Power cuts have a stall in every second round.
        let style = if pattern.tests_flushes == round.is_multiple_of(2) { CutStyle::AfterStall } else { CutStyle::Sudden };
        // In the first round, a pattern for one replica hits the pod that takes the writes.
        let aims_at_writes = round == 0 && pattern.hits_only_one();
        let write_replica =
            self.write_replica().filter(|replica| aims_at_writes && replica.role.replicas >= pattern.min_replicas);
        let role = match write_replica {
            Some(replica) => replica.role,
            None if is_plain => self.layout.roles.iter().find(|role| role.replicas >= pattern.min_replicas)?,
            None => self.random_role(pattern.min_replicas, random)?,
        };
        if pattern.tests_flushes && role.replicas == 1 && (!role.has_volumes || self.drill.client.is_none()) {
            // It would be the same as the pattern "one forgets".
            return None;
        }
        let order = write_replica.map_or_else(|| shuffled(role, random), |replica| vec![replica.number]);

        let mut steps = Vec::new();
        for &Move { start, faults, victims, hold } in pattern.moves {
            let mut presets = self.presets_named(faults);
            presets.retain(|preset| preset.name != CRASH || role.has_volume_disk());
            let preset =
                if is_plain { presets.first()? } else { presets.choose_weighted(random, |preset| preset.profile.weight).ok()? };
            steps.push(fault_step(start, &self.styled(&preset.fault, style), role, victims.among(&order), hold));
        }
        if let Some(start) = pattern.action_at {
            steps.push(action_step(start, self.drill.search.actions.choose(random)?));
        }
        Some(steps)
    }

    /// Draws up to four faults, each of which starts while an earlier one is active, or right after it. One of three schedules
    /// also gets an action of the user. The order of the draws must not change, or a seed would mean other schedules.
    fn random_steps(&self, random: &mut StdRng) -> Option<Vec<Step>> {
        let wanted = *FAULT_COUNTS.choose(random)?;
        let mut schedule = RandomSchedule::default();
        for _ in 0..wanted * TRIES_PER_FAULT {
            let Preset { fault, profile, .. } = self.faults.choose_weighted(random, |preset| preset.profile.weight).ok()?;
            let role = self.random_role(1, random)?;
            let is_alone = profile.position == Position::Alone;
            let count = if is_alone { 1 } else { random_replica_count(role, random)? };
            let start = random.random_range(schedule.last_start..=schedule.end);
            let hold = *profile.holds_s.choose(random)?;
            let style = if random.random() { CutStyle::AfterStall } else { CutStyle::Sudden };
            let step = fault_step(start, &self.styled(fault, style), role, &shuffled(role, random)[..count], hold);

            let lacks_a_disk = matches!(profile.effect, Effect::Disk | Effect::Crash) && !role.has_volumes;
            if lacks_a_disk || !schedule.accepts(&step, profile) {
                continue;
            }
            schedule.push(step, start, hold);
            if schedule.steps.len() == wanted || is_alone {
                break;
            }
        }

        let (first_fault, _) = schedule.steps.first()?.fault()?;
        let allows_action = first_fault.kind().profile()?.position == Position::Anywhere;
        if let Some(action) = self.drill.search.actions.choose(random)
            && allows_action
            && random.random_ratio(1, 3)
        {
            schedule.steps.push(action_step(random.random_range(0..=schedule.end), action));
        }
        Some(schedule.steps)
    }
}

fn role_weight(role: &PodRole, min_replicas: usize) -> usize {
    if role.replicas < min_replicas {
        0
    } else if role.has_volumes {
        role.replicas * DATA_WEIGHT
    } else {
        role.replicas
    }
}
