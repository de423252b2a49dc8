//! A sweep is a search whose schedules are single faults. This plans them, and decides which runs next. It does no I/O.
//!
//! `faults` orders the faults, `aim` chooses their targets, and `scorecard` shows the results.

mod aim;
pub mod faults;
pub mod score;
pub mod scorecard;
mod summary;

use crate::search::draw::Schedule;
use crate::search::result::RunResult;
use crate::search::{Run, Search};
use crate::sweep::aim::{Aim, AimPlanner};
use crate::sweep::faults::{Risk, SweepFault};
use k8s_openapi::api::core::v1::Pod;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_fault::model::view::ClusterView;
use ktcw_judge::check::coverage::Coverage;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::schedule::{Action, Step};
use ktcw_judge::verdict::DrillOutcome;
use serde::{Deserialize, Serialize};

/// The role of the cells that are aimed at the pod that takes the writes.
const WRITE_POD: &str = "the pod that takes the writes";

/// How many replicas a sweep tries each fault on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Depth {
    /// Replicas share some faults, and are spared others.
    Usual,
    /// Each replica gets every fault.
    Full,
}

/// What the targets of a cell have to lose. Those with the most run first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Stake {
    /// They take the writes, or may do so.
    #[default]
    Data,
    /// Another pod takes the writes.
    Replica,
    NoClaim,
}

/// The place of a cell in the order of runs. Earlier fields count more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    spares_data: bool,
    stake: Stake,
    fault: Option<usize>,
}

/// One fault on one role.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cell {
    /// The short name of a role or a pod, or a phrase such as "all 3 pods of db".
    pub role: String,
    /// One of the [`fault_names`](faults::fault_names).
    pub fault: String,
    /// The schedule of the cell's first run.
    pub schedule: Schedule,
    /// The targets that its runs take in turn. It is empty if they all have the target of `schedule`.
    #[serde(default)]
    turns: Vec<FaultTarget>,
    /// Why the fault cannot affect this role. Such a cell is listed, but never run.
    not_applicable: Option<String>,
    #[serde(default)]
    stake: Stake,
    /// The only depth of a sweep that has this cell. `None`: both have it.
    #[serde(default)]
    only_at: Option<Depth>,
}

impl Cell {
    /// Whether a sweep of this depth has the cell.
    pub fn is_at(&self, depth: Depth) -> bool {
        self.only_at.is_none_or(|only| only == depth)
    }
}

/// Plans the cells of a drill for both depths. `pods` are those of its namespaces, and `write_pod` is the one that takes the writes, if that is
/// known.
pub fn cells(drill: &Drill, pods: &[Pod], cluster: &ClusterView, write_pod: Option<&str>) -> Vec<Cell> {
    let planner = AimPlanner::new(drill, pods, cluster, write_pod);
    let mut cells = Vec::new();
    for kind in SweepFault::all() {
        let kind = SweepFault { fault: kind.fault.or_stall(drill.derived_stall_ms()), ..kind };
        let SweepFault { name, fault, .. } = &kind;
        for (nth, aim) in planner.aims(&kind).into_iter().enumerate() {
            let not_applicable = planner.obstacle(fault, &aim, 0);
            let Aim { row, target, turns, stake, only_at, .. } = aim;
            let action = Action::Fault { fault: fault.clone(), target, hold: hold(&kind, drill), is_optional: false };
            let steps = vec![Step { at: DurationExpr::seconds(0.0), action }];
            let schedule = Schedule { number: 1, suffix: format!("{name}-{}", nth + 1), origin: format!("{name}: {row}"), steps };
            cells.push(Cell { role: row, fault: (*name).to_owned(), schedule, turns, not_applicable, stake, only_at });
        }
    }
    cells
}

/// Returns how long a fault lasts: the drill's own time, but at least long enough for someone to notice the fault.
fn hold(kind: &SweepFault, drill: &Drill) -> DurationExpr {
    let least = f64::from(kind.min_hold_s());
    let own = drill.hold.clone().unwrap_or_else(|| DurationExpr::seconds(1.0));
    std::cmp::max_by_key(own, DurationExpr::seconds(least), |bound| bound.of(&Timing::native()))
}

/// A cell of one drill, with its runs so far.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    /// The drill, which is its column in the scorecard.
    pub drill: &'a Drill,
    /// The cell, which is its row in the scorecard.
    pub cell: &'a Cell,
    /// The search that has the runs of all cells of this drill.
    pub search: &'a Search,
}

impl<'a> Entry<'a> {
    fn runs(self) -> impl Iterator<Item = &'a Run> {
        self.search.runs.iter().filter(|run| run.schedule.suffix == self.cell.schedule.suffix)
    }

    /// Returns the results of its runs, except one that has only shown that the fault does not apply.
    pub fn results(self) -> impl Iterator<Item = &'a RunResult> {
        self.runs().map(|run| &run.result).filter(|result| result.not_applicable.is_none())
    }

    /// Why the fault cannot affect this role, as the plan or a run has shown.
    pub fn not_applicable(self) -> Option<&'a str> {
        self.cell.not_applicable.as_deref().or_else(|| self.runs().find_map(|run| run.result.not_applicable.as_deref()))
    }

    /// A run that has failed, or else an invalid one, or else any. Of several, it is the one with the worst loss and outage.
    pub fn worst_run(self) -> Option<&'a RunResult> {
        self.results().max_by_key(|run| {
            let damage = run.damage.map(|damage| (damage.lost, damage.outage));
            (run.verdict == DrillOutcome::Fail, run.verdict == DrillOutcome::Invalid, damage)
        })
    }

    /// The drill that repeats its last failure.
    pub fn repetition(self) -> Option<Drill> {
        self.runs().filter_map(|run| self.search.repetition(self.drill, run)).last()
    }

    /// Names the drill, the fault and the role.
    pub fn title(self) -> String {
        format!("{}, {}", self.drill.name, self.cell.schedule.origin)
    }

    /// Which pods its valid runs have hit together, if it has such a run.
    fn coverage(self) -> Option<Coverage> {
        Coverage::together(self.results().flat_map(|run| &run.coverage))
    }

    /// Returns how many runs it still needs, if each cell should have `wanted` of them.
    pub fn runs_left(self, wanted: usize) -> usize {
        if self.not_applicable().is_some() { 0 } else { wanted.saturating_sub(self.results().count()) }
    }

    /// Returns the schedule of its next run. The runs of a cell have consecutive numbers, and so consecutive seeds, which take
    /// the pods of a role in turn.
    pub fn next_schedule(self) -> Schedule {
        let Cell { schedule, turns, .. } = self.cell;
        let number = self.next_number();
        let steps = match turns.iter().cycle().nth(number as usize - 1) {
            Some(target) => schedule.steps.iter().map(|step| step.clone().aimed_at(target.clone())).collect(),
            None => schedule.steps.clone(),
        };
        Schedule { number, steps, ..schedule.clone() }
    }

    /// The lowest number without a run. An invalid run that no longer counts has left a gap, so its seed and its pod get their turn.
    fn next_number(self) -> u64 {
        let count = self.runs().count() as u64;
        (1..=count).find(|number| self.runs().all(|run| run.schedule.number != *number)).unwrap_or(count + 1)
    }

    /// How often its next run has been invalid before.
    fn retries(self) -> usize {
        self.search.retries_of(&self.next_schedule())
    }

    fn rank(self) -> Rank {
        let Cell { fault, stake, .. } = self.cell;
        let kind = SweepFault::named(fault);
        let can_lose_data = *stake != Stake::NoClaim && kind.as_ref().is_some_and(|kind| kind.risk != Risk::Outage);
        Rank { spares_data: !can_lose_data, stake: *stake, fault: kind.map(|kind| kind.position) }
    }
}

/// Returns the entry to run next, or `None` if each has its `wanted` runs. Every one runs once before any runs twice, and
/// those that can destroy data come first. Runs that were invalid come last, so that they cannot use up every budget.
pub fn next<'a>(entries: &[Entry<'a>], wanted: usize) -> Option<Entry<'a>> {
    entries
        .iter()
        .copied()
        .filter(|entry| entry.runs_left(wanted) > 0)
        .min_by_key(|entry| (entry.retries(), entry.results().count(), entry.rank()))
}

#[cfg(test)]
mod tests;
