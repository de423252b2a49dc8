//! Draws the schedule with a given number: two of three follow a pattern, and the third is random.
//!
//! A schedule depends on the seed, the drill file and the roles, but not on where the pods run. So all shards of a search agree on it.

use crate::file::drill::Drill;
use crate::file::schedule::{Action, Step};
use crate::file::search::{FAULTS, UserAction};
use crate::run::overlap::can_overlap;
use crate::search::layout::{Layout, Role};
use crate::search::patterns::{Move, PATTERNS, Pattern};
use ktcw_fault::model::fault::{Fault, Sides};
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{Bound, Timing};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

/// How long the effect of a fault is taken to outlast it, in seconds. A fault that starts in this time still overlaps with it.
const AFTERMATH: u16 = 5;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    /// From 1.
    pub number: u64,
    /// The name of its pattern, or "random faults".
    pub origin: String,
    /// One to four faults, and at most one action.
    pub steps: Vec<Step>,
    pub needs_young_data: bool,
}

/// What a search can draw from.
pub struct Space {
    pub drill: Drill,
    pub layout: Layout,
    faults: Vec<(&'static str, Fault)>,
}

/// How often a random schedule has this fault, and its holds in seconds. Crashes and pauses find the most bugs for their time.
fn odds(fault: &Fault) -> (u32, &'static [u16]) {
    match fault {
        Fault::KillPod {} => (6, &[1]),
        Fault::PowerOff {} => (4, &[1, 1, 10]),
        Fault::PausePod {} | Fault::Partition { from: Sides::Peers } => (4, &[5, 10, 20, 40]),
        Fault::SkewClock { seconds: ..0 } => (3, &[10, 20]),
        Fault::DeletePod {} | Fault::Drain {} => (1, &[1]),
        Fault::Partition { .. } => (1, &[60, 90]),
        _ => (1, &[10, 20]),
    }
}

/// A drain may wait for a disruption budget that another fault has used up, and a full disk makes the kubelet evict pods.
fn stands_alone(fault: &Fault) -> bool {
    matches!(fault, Fault::Drain {} | Fault::FillDisk {})
}

fn fault_step(at: u16, fault: &Fault, role: &Role, replicas: &[usize], hold: u16) -> Step {
    let mut numbers = replicas.to_vec();
    numbers.sort_unstable();
    let target = FaultTarget::Replicas { of: role.selector.clone(), numbers };
    Step {
        at: Bound::seconds(at.into()),
        action: Action::Fault { fault: fault.clone(), target, hold: Bound::seconds(hold.into()), is_optional: true },
    }
}

fn action_step(at: u16, UserAction { name, command }: &UserAction) -> Step {
    Step { at: Bound::seconds(at.into()), action: Action::Command { text: command.clone(), name: Some(name.clone()) } }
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
    let follows = earlier.at.of(&Timing::native()) < later.at.of(&Timing::native()) && can_overlap(first, second, true);
    of == role && numbers.iter().any(|number| others.contains(number)) && !follows
}

impl Space {
    /// `only`: names from [`FAULTS`]. Empty: all.
    pub fn new(drill: Drill, layout: Layout, only: &[String]) -> Space {
        let is_wanted =
            |name: &str| (only.is_empty() || only.iter().any(|it| it == name)) && drill.search.at_most.get(name) != Some(&0);
        Space { faults: FAULTS.into_iter().filter(|(name, _)| is_wanted(name)).collect(), drill, layout }
    }

    /// The names of its faults, and then of its actions.
    pub fn vocabulary(&self) -> Vec<String> {
        let actions = self.drill.search.actions.iter().map(|action| action.name.clone());
        self.faults.iter().map(|(name, _)| (*name).to_owned()).chain(actions).collect()
    }

    /// `number` starts at 1. `None`: this schedule does not fit the application, or exceeds what it promises to survive.
    pub fn draw(&self, seed: u64, number: u64) -> Option<Schedule> {
        let mut random = StdRng::seed_from_u64(seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let schedule = if number.is_multiple_of(3) {
            Schedule {
                number,
                origin: "random faults".to_owned(),
                steps: self.random_steps(&mut random)?,
                needs_young_data: false,
            }
        } else {
            let nth = usize::try_from(number - number / 3 - 1).ok()?;
            let pattern = &PATTERNS[nth % PATTERNS.len()];
            let steps = self.pattern_steps(pattern, nth < PATTERNS.len() * 2, &mut random)?;
            Schedule { number, origin: pattern.name.to_owned(), steps, needs_young_data: pattern.needs_young_data }
        };
        self.layout.admits(&self.drill, &schedule.steps).then_some(schedule)
    }

    /// Roles that keep data are drawn more often, and so are large ones.
    fn random_role(&self, min_replicas: usize, random: &mut StdRng) -> Option<&Role> {
        let weight =
            |role: &Role| usize::from(role.replicas >= min_replicas) * role.replicas * if role.has_volumes { 3 } else { 1 };
        self.layout.roles.choose_weighted(random, weight).ok()
    }

    /// `is_plain`: use the first role and the first faults that fit. The first two rounds do, because one run often misses a race.
    fn pattern_steps(&self, pattern: &Pattern, is_plain: bool, random: &mut StdRng) -> Option<Vec<Step>> {
        let role = match is_plain {
            true => self.layout.roles.iter().find(|role| role.replicas >= pattern.min_replicas)?,
            false => self.random_role(pattern.min_replicas, random)?,
        };
        let (order, mut steps) = (shuffled(role, random), Vec::new());
        for &Move(at, names, who, hold) in pattern.moves {
            let faults: Vec<&Fault> = names
                .iter()
                .filter_map(|name| self.faults.iter().find(|(known, _)| known == name))
                .map(|(_, fault)| fault)
                .collect();
            let fault = if is_plain { faults.first() } else { faults.choose(random) }?;
            steps.push(fault_step(at, fault, role, who.among(&order), hold));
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
            let (_, fault) = self.faults.choose_weighted(random, |(_, fault)| odds(fault).0).ok()?;
            let role = self.random_role(1, random)?;
            let (minority, majority) = ((role.replicas.saturating_sub(1) / 2).max(1), role.replicas / 2 + 1);
            let count = if stands_alone(fault) { 1 } else { *[1, 1, 1, 1, minority, majority, role.replicas].choose(random)? };
            let (at, hold) = (random.random_range(last_start..=end), *odds(fault).1.choose(random)?);
            let step = fault_step(at, fault, role, &shuffled(role, random)[..count], hold);
            // See `FAULTS` for why a clock may only step while all containers are old.
            let is_too_late = !steps.is_empty() && (stands_alone(fault) || matches!(fault, Fault::SkewClock { .. }));
            let lacks_a_disk = matches!(fault, Fault::StallDisk {} | Fault::FillDisk {}) && !role.has_volumes;
            if is_too_late || lacks_a_disk || steps.iter().any(|earlier| collides(earlier, &step)) {
                continue;
            }
            steps.push(step);
            (last_start, end) = (at, end.max(at + hold + AFTERMATH));
            if steps.len() == wanted || stands_alone(fault) {
                break;
            }
        }
        // An action may restart containers, which confuses the kubelet after a step of the clock.
        let may_act =
            steps.first()?.fault().is_some_and(|(first, _)| !stands_alone(first) && !matches!(first, Fault::SkewClock { .. }));
        if let Some(action) = self.drill.search.actions.choose(random).filter(|_| may_act && random.random_ratio(1, 3)) {
            steps.push(action_step(random.random_range(0..=end), action));
        }
        Some(steps)
    }
}
