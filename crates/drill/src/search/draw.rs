//! Draws the schedule with a given number. The first few make sure that the search hits the data. Of the others, two of three follow a
//! pattern, and the third is random.
//!
//! A schedule depends on the seed, the drill file, the roles and the pod that takes the writes, but not on where the pods run. So all
//! shards of a search agree on it.

use crate::file::drill::Drill;
use crate::file::schedule::{Action, Step};
use crate::file::search::UserAction;
use crate::run::overlap::can_overlap_on_pod;
use crate::search::layout::{Layout, Replica, Role};
use crate::search::patterns::{FIRST_FAULTS, Move, PATTERNS, Pattern};
use ktcw_fault::kinds::{CRASH, PRESETS};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::profile::{Effect, Position, Profile};
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

/// How long the effect of a fault is taken to outlast it, in seconds. A fault that starts in this time still overlaps with it.
const AFTERMATH: u16 = 5;

/// The steps for one run of a search or a sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    /// From 1.
    pub(crate) number: u64,
    /// Follows the name of the drill in those of its runs and files.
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
    /// The pod that took the writes in the control run, by its name in reports. `None`: it is unknown.
    pub write_pod: Option<String>,
    faults: Vec<(&'static str, Fault, Profile)>,
}

fn fault_step(at: u16, fault: &Fault, role: &Role, replicas: &[usize], hold: u16) -> Step {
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

fn shuffled(role: &Role, random: &mut StdRng) -> Vec<usize> {
    let mut order: Vec<usize> = (0..role.replicas).collect();
    order.shuffle(random);
    order
}

/// Whether `later` would find one of its replicas out of reach because of `earlier`.
fn collides(earlier: &Step, later: &Step) -> bool {
    let (
        Some((first, FaultTarget::Replicas { of, numbers })),
        Some((second, FaultTarget::Replicas { of: role, numbers: others })),
    ) = (earlier.fault(), later.fault())
    else {
        return false;
    };
    let follows = earlier.at.of(&Timing::native()) < later.at.of(&Timing::native()) && can_overlap_on_pod(first, second);
    of == role && numbers.iter().any(|number| others.contains(number)) && !follows
}

impl Space {
    /// `only`: names from [`PRESETS`]. Empty: all.
    pub fn new(drill: Drill, layout: Layout, only: &[String]) -> Space {
        let is_wanted =
            |name: &str| (only.is_empty() || only.iter().any(|it| it == name)) && drill.search.at_most.get(name) != Some(&0);
        let wanted = PRESETS.into_iter().filter(|(name, _)| is_wanted(name));
        let faults = wanted.filter_map(|(name, fault)| fault.kind().profile().map(|profile| (name, fault, profile))).collect();
        Space { faults, drill, layout, write_pod: None }
    }

    /// The names of its faults, and then of its actions.
    pub fn vocabulary(&self) -> Vec<String> {
        let actions = self.drill.search.actions.iter().map(|action| action.name.clone());
        self.faults.iter().map(|(name, ..)| (*name).to_owned()).chain(actions).collect()
    }

    /// `number` starts at 1. `None`: this schedule does not fit the application, or exceeds what it promises to survive.
    pub(crate) fn draw(&self, seed: u64, number: u64) -> Option<Schedule> {
        let data_replicas = self.layout.data_replicas();
        // With a single claim, the first pattern hits the data anyway.
        let openings = if data_replicas.len() > 1 { data_replicas.len() as u64 } else { 0 };
        let (origin, steps) = if number <= openings {
            self.opening(&data_replicas, usize::try_from(number - 1).ok()?)?
        } else {
            self.pattern_or_random(seed, number - openings)?
        };
        Some(Schedule { number, suffix: format!("schedule-{number}"), origin: origin.to_owned(), steps })
    }

    /// A single fault on the pod that takes the writes, or else on each pod with a claim. Chance alone could miss them for long.
    /// `nth` counts from 0.
    fn opening(&self, data_replicas: &[Replica], nth: usize) -> Option<(&'static str, Vec<Step>)> {
        if let Some(replica) = self.write_replica() {
            let step = self.first_fault_on(&[replica]).filter(|_| nth == 0)?;
            return Some(("the pod that takes the writes is hit", vec![step.aimed_at(FaultTarget::PodTakingWrites)]));
        }
        // Each run creates the client's queue or stream again, maybe on another broker. So one run hits them all, if `at_most` allows.
        match self.first_fault_on(data_replicas) {
            Some(step) => {
                (nth == 0).then(|| ("each pod with a claim is hit in turn", vec![step.aimed_at(FaultTarget::EachDataNode)]))
            }
            None => Some(("a pod with a claim is hit", vec![self.first_fault_on(data_replicas.get(nth..=nth)?)?])),
        }
    }

    /// The most telling fault that fits any one of these replicas, as a step for the first. `None`: it may not hit them all.
    fn first_fault_on(&self, replicas: &[Replica]) -> Option<Step> {
        let preferred = FIRST_FAULTS.iter().filter_map(|name| self.faults.iter().find(|(known, ..)| known == name));
        let steps_of = |(_, fault, profile): &(&str, Fault, Profile)| -> Vec<Step> {
            let hold = profile.holds_s.iter().copied().min().unwrap_or(1);
            replicas.iter().map(|it| fault_step(0, &self.with_stall(fault, true), it.role, &[it.number], hold)).collect()
        };
        let fits_each = |steps: &Vec<Step>| steps.chunks(1).all(|step| self.layout.admits(&self.drill, step));
        let steps = preferred.chain(&self.faults).map(steps_of).find(fits_each)?;
        steps.first().filter(|_| self.layout.admits(&self.drill, &steps)).cloned()
    }

    fn write_replica(&self) -> Option<Replica<'_>> {
        self.layout.replicas().find(|replica| Some(self.drill.name_of(&replica.view.pod)) == self.write_pod)
    }

    /// `number` counts these schedules from 1. Returns the origin and the steps.
    fn pattern_or_random(&self, seed: u64, number: u64) -> Option<(&'static str, Vec<Step>)> {
        let mut random = StdRng::seed_from_u64(seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let (origin, steps) = if number.is_multiple_of(3) {
            ("random faults", self.random_steps(&mut random)?)
        } else {
            let nth = usize::try_from(number - number / 3 - 1).ok()?;
            let pattern = &PATTERNS[nth % PATTERNS.len()];
            (pattern.name, self.pattern_steps(pattern, nth / PATTERNS.len(), &mut random)?)
        };
        self.layout.admits(&self.drill, &steps).then_some((origin, steps))
    }

    /// Roles that keep data are drawn more often, and so are large ones.
    fn random_role(&self, min_replicas: usize, random: &mut StdRng) -> Option<&Role> {
        let weight =
            |role: &Role| usize::from(role.replicas >= min_replicas) * role.replicas * if role.has_volumes { 3 } else { 1 };
        self.layout.roles.choose_weighted(random, weight).ok()
    }

    /// A stall before a power cut shows what one server keeps in memory, but gives its standby time to catch up. So a search tries both.
    fn with_stall(&self, fault: &Fault, stalls: bool) -> Fault {
        fault.or_stall(if stalls { self.drill.derived_stall_ms() } else { 0 })
    }

    /// `round`: how often the pattern has been drawn before. The first two rounds use the first role and the first faults that fit,
    /// because one run often misses a race. Power cuts have a stall in every second round. In the first round, a pattern for one
    /// replica hits the pod that takes the writes.
    fn pattern_steps(&self, pattern: &Pattern, round: usize, random: &mut StdRng) -> Option<Vec<Step>> {
        let (is_plain, stalls) = (round < 2, pattern.tests_flushes == round.is_multiple_of(2));
        let write_replica =
            self.write_replica().filter(|it| round == 0 && pattern.hits_only_one() && it.role.replicas >= pattern.min_replicas);
        let role = match write_replica {
            Some(replica) => replica.role,
            None if is_plain => self.layout.roles.iter().find(|role| role.replicas >= pattern.min_replicas)?,
            None => self.random_role(pattern.min_replicas, random)?,
        };
        if pattern.tests_flushes && role.replicas == 1 && (!role.has_volumes || self.drill.client.is_none()) {
            // It would be the same as "one forgets".
            return None;
        }
        let order = write_replica.map_or_else(|| shuffled(role, random), |replica| vec![replica.number]);
        let mut steps = Vec::new();
        for &Move(at, names, who, hold) in pattern.moves {
            let mut faults: Vec<_> =
                names.iter().filter_map(|name| self.faults.iter().find(|(known, ..)| known == name)).collect();
            faults.retain(|(name, ..)| *name != CRASH || role.has_volume_disk());
            let weight = |(.., profile): &&(&str, Fault, Profile)| profile.weight;
            let (_, fault, _) = if is_plain { faults.first() } else { faults.choose_weighted(random, weight).ok() }?;
            steps.push(fault_step(at, &self.with_stall(fault, stalls), role, who.among(&order), hold));
        }
        if let Some(at) = pattern.action_at {
            steps.push(action_step(at, self.drill.search.actions.choose(random)?));
        }
        Some(steps)
    }

    /// Each step starts while an earlier one is active, or right after it.
    fn random_steps(&self, random: &mut StdRng) -> Option<Vec<Step>> {
        let (wanted, mut steps) = (*[1, 2, 2, 2, 3, 3, 3, 4].choose(random)?, Vec::<Step>::new());
        let (mut last_start, mut end) = (0, 0);
        for _ in 0..wanted * 8 {
            let (_, fault, profile) = self.faults.choose_weighted(random, |(.., profile)| profile.weight).ok()?;
            let (role, is_alone) = (self.random_role(1, random)?, profile.position == Position::Alone);
            let (minority, majority) = ((role.replicas.saturating_sub(1) / 2).max(1), role.replicas / 2 + 1);
            let count = if is_alone { 1 } else { *[1, 1, 1, 1, minority, majority, role.replicas].choose(random)? };
            let (at, hold) = (random.random_range(last_start..=end), *profile.holds_s.choose(random)?);
            let step = fault_step(at, &self.with_stall(fault, random.random()), role, &shuffled(role, random)[..count], hold);
            let is_too_late = !steps.is_empty() && profile.position != Position::Anywhere;
            let lacks_a_disk = matches!(profile.effect, Effect::Disk | Effect::Crash) && !role.has_volumes;
            if is_too_late || lacks_a_disk || steps.iter().any(|earlier| collides(earlier, &step)) {
                continue;
            }
            steps.push(step);
            (last_start, end) = (at, end.max(at + hold + AFTERMATH));
            if steps.len() == wanted || is_alone {
                break;
            }
        }
        let may_act = steps.first()?.fault()?.0.kind().profile()?.position == Position::Anywhere;
        if let Some(action) = self.drill.search.actions.choose(random).filter(|_| may_act && random.random_ratio(1, 3)) {
            steps.push(action_step(random.random_range(0..=end), action));
        }
        Some(steps)
    }
}
