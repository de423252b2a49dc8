//! The schedule of a drill: its faults and commands, as steps with times.

use crate::file::application::Then;
use crate::file::backup::Backup;
use crate::file::drill::Drill;
use ktcw_fault::choose::{TargetRequest, check_size};
use ktcw_fault::model::fault::{DEFAULT_STALL_MS, Fault};
use ktcw_fault::model::target::{FaultTarget, NoTarget};
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// One entry of a schedule: the drill's first fault, or one of its `[[then]]` tables.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// When it begins, counted from the moment at which the first fault is confirmed, or else from the end of the baseline.
    pub at: DurationExpr,
    /// What begins at that time.
    pub action: Action,
}

/// What a step does.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// Injects a fault, keeps it active, and repairs it.
    Fault {
        /// The fault as the file has it, so a power cut may still lack its default stall.
        fault: Fault,
        /// The rule that chooses its nodes or pods.
        target: FaultTarget,
        /// How long the fault lasts after it is confirmed.
        hold: DurationExpr,
        /// Leave out the replicas that an earlier fault keeps out of reach, instead of making the run INVALID. Never set for the
        /// first fault.
        is_optional: bool,
    },
    /// Runs a shell command of the user on this computer.
    Command {
        /// The command line. It may hold a password, so it must not appear in reports.
        text: String,
        /// What reports call the command.
        name: Option<String>,
        /// How long it may take. The default is two minutes.
        timeout: Option<DurationExpr>,
    },
}

impl Step {
    /// The step's fault with its target, or `None` if the step is a command.
    pub fn fault(&self) -> Option<(&Fault, &FaultTarget)> {
        match &self.action {
            Action::Fault { fault, target, .. } => Some((fault, target)),
            Action::Command { .. } => None,
        }
    }

    /// Returns when the step is planned to end. A command counts as taking no time.
    fn end(&self, timing: &Timing) -> Duration {
        match &self.action {
            Action::Fault { hold, .. } => self.at.of(timing) + hold.of(timing),
            Action::Command { .. } => self.at.of(timing),
        }
    }

    /// The same step, some seconds later. It starts at 0 s at the earliest.
    pub(crate) fn shifted(&self, seconds: f64) -> Step {
        let at = (self.at.of(&Timing::native()).as_secs_f64() + seconds).max(0.0);
        Step { at: DurationExpr::seconds((at * 1000.0).round() / 1000.0), action: self.action.clone() }
    }

    /// The same fault with another target, which it must not leave out.
    pub fn aimed_at(mut self, new_target: FaultTarget) -> Step {
        if let Action::Fault { target, is_optional, .. } = &mut self.action {
            *target = new_target;
            *is_optional = false;
        }
        self
    }

    fn to_then(&self) -> Then {
        let empty = Then {
            at: self.at.clone(),
            fault: None,
            target: None,
            hold: None,
            command: None,
            name: None,
            timeout: None,
            optional: false,
        };
        match self.action.clone() {
            Action::Fault { fault, target, hold, is_optional } => {
                Then { fault: Some(fault), target: Some(target), hold: Some(hold), optional: is_optional, ..empty }
            }
            Action::Command { text, name, timeout } => Then { command: Some(text), name, timeout, ..empty },
        }
    }
}

impl Drill {
    /// The fault at the top of the file, with its target and its hold.
    pub fn first_fault(&self) -> Option<(&Fault, &FaultTarget, &DurationExpr)> {
        Some((self.fault.as_ref()?, self.target.as_ref()?, self.hold.as_ref()?))
    }

    /// The first fault, and then the steps of `then`, which may overlap. Empty in a file that is only meant for searches.
    pub fn schedule(&self) -> Vec<Step> {
        let first = self.first_fault().map(|(fault, target, hold)| Step {
            at: DurationExpr::seconds(0.0),
            action: Action::Fault { fault: fault.clone(), target: target.clone(), hold: hold.clone(), is_optional: false },
        });
        first.into_iter().chain(self.later_steps()).collect()
    }

    /// The steps of `then`.
    pub fn later_steps(&self) -> impl Iterator<Item = Step> {
        self.then.iter().cloned().filter_map(|then| {
            let action = match then {
                Then { fault: Some(fault), target: Some(target), hold: Some(hold), optional, .. } => {
                    Action::Fault { fault, target, hold, is_optional: optional }
                }
                Then { command, name, timeout, .. } => Action::Command { text: command?, name, timeout },
            };
            Some(Step { at: then.at, action })
        })
    }

    /// Returns the same application with another schedule, which is moved so that its earliest step starts at 0 s. That step
    /// becomes the first fault, unless it is a command. Returns `None` if there is no step.
    pub fn with_schedule(&self, steps: &[Step]) -> Option<Drill> {
        let mut later = steps.to_vec();
        later.sort_by_key(|step| step.at.of(&Timing::native()));
        let offset = later.first()?.at.of(&Timing::native()).as_secs_f64();
        let mut drill = Drill { fault: None, target: None, hold: None, backup: None, ..self.clone() };
        if let Action::Fault { fault, target, hold, .. } = later[0].action.clone() {
            later.remove(0);
            drill = Drill { fault: Some(fault), target: Some(target), hold: Some(hold), ..drill };
        }
        // Times that depend on the cluster's timers stay as they are, if possible.
        drill.then =
            later.iter().map(|step| if offset > 0.0 { step.shifted(-offset).to_then() } else { step.to_then() }).collect();
        Some(drill)
    }

    /// How long the schedule is planned to last. A control run waits that long instead.
    pub fn length(&self, timing: &Timing) -> Duration {
        self.schedule().iter().map(|step| step.end(timing)).max().unwrap_or_default()
    }

    /// The first fault, those of `then`, and the loss between a backup and its restore.
    pub fn faults(&self) -> impl Iterator<Item = (&Fault, &FaultTarget)> {
        let later = self.then.iter().filter_map(|step| step.fault.as_ref().zip(step.target.as_ref()));
        self.fault.iter().zip(&self.target).chain(later).chain(self.backup.iter().map(Backup::loss))
    }

    /// The stall of power cuts that do not set one, in milliseconds. Only a client can show what it makes a cut lose.
    fn default_stall_ms(&self) -> u32 {
        if self.client.is_some() { DEFAULT_STALL_MS } else { 0 }
    }

    /// The fault as this drill injects it: a power cut that does not set its stall gets the default.
    pub fn with_default_stall(&self, fault: &Fault) -> Fault {
        fault.or_stall(self.default_stall_ms())
    }

    /// How long before its `at` a later step begins: a power cut is due then, so its stall comes first. Zero if it would overtake
    /// another step, or the end of another power cut.
    pub fn lead_time(&self, step: &Step, timing: &Timing) -> Duration {
        let stall_ms = step.fault().map_or(0, |(fault, _)| self.with_default_stall(fault).stall_ms());
        let due = step.at.of(timing);
        let stall = due.saturating_sub(Duration::from_millis(stall_ms.into()))..due;
        let power_cuts = self.schedule().into_iter().filter(|other| other.fault().is_some_and(|(fault, _)| fault.is_cut()));
        let mut events = self.then.iter().map(|other| other.at.of(timing)).chain(power_cuts.map(|cut| cut.end(timing)));
        if events.any(|time| stall.contains(&time)) { Duration::ZERO } else { due - stall.start }
    }

    /// The stall of the power cuts that sweeps and searches derive from this drill, in milliseconds: that of its own, or the
    /// default.
    pub fn derived_stall_ms(&self) -> u32 {
        let own = self.faults().find_map(|(fault, _)| fault.explicit_stall_ms());
        own.unwrap_or(self.default_stall_ms())
    }

    /// What is needed to choose the targets of one of its faults.
    pub fn request(&self, fault: &Fault, target: &FaultTarget) -> TargetRequest {
        let Drill { min_members, min_control_planes, min_workers, .. } = *self;
        TargetRequest {
            name: self.name.clone(),
            fault: fault.clone(),
            target: target.clone(),
            min_members,
            min_control_planes,
            min_workers,
        }
    }

    /// Checks the minimum numbers of nodes, which needs no running cluster.
    ///
    /// # Errors
    /// A cluster with these numbers of nodes is too small for the drill, or for one of its faults.
    pub fn check_size(&self, members: usize, control_planes: usize, workers: usize) -> Result<(), NoTarget> {
        // Any cluster is large enough for this fault, so it stands for the drill's own minimums.
        let mut faults = self.faults().chain([(&Fault::KillPod { container: None }, &FaultTarget::Worker)]);
        faults.try_for_each(|(fault, target)| check_size(&self.request(fault, target), members, control_planes, workers))
    }
}
