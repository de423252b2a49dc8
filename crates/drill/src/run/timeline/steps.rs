//! The records of the steps of a run, while those steps are in progress.
//!
//! Steps overlap, and each must see what the others have done so far, so they share one list. Only this file borrows that list,
//! and nothing in it is async. A borrow therefore never lasts across an `.await`.

use ktcw_fault::active::is_needless_after_power_cut;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::Clock;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::injector::RepairScope;
use ktcw_fault::model::script::Script;
use ktcw_fault::model::view::ClusterView;
use ktcw_judge::history::step::{StepRecord, injected_acts};
use ktcw_model::spec::NodeName;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// The steps of a run so far, in the order of their start.
pub(super) struct StepLog {
    steps: RefCell<Vec<StepRecord>>,
    clock: Clock,
}

/// A handle through which a step reads and updates its own record in the [`StepLog`].
#[derive(Clone, Copy)]
pub(super) struct StepHandle<'a> {
    log: &'a StepLog,
    index: usize,
}

/// A moment in the life of a step. They are listed in the order in which a fault reaches them.
#[derive(Clone, Copy)]
pub(super) enum Milestone {
    /// The injection, or the command, has started.
    InjectionStarted,
    Injected,
    /// The first proof has ended, whether it has held or not.
    ProofEnded,
    RepairStarted,
}

impl StepLog {
    pub(super) fn new(steps: Vec<StepRecord>, clock: Clock) -> StepLog {
        StepLog { steps: RefCell::new(steps), clock }
    }

    /// Answers a question about all steps. `question` must not use the log itself.
    pub(super) fn read<T>(&self, question: impl FnOnce(&[StepRecord]) -> T) -> T {
        question(&self.steps.borrow())
    }

    fn update<T>(&self, change: impl FnOnce(&mut Vec<StepRecord>) -> T) -> T {
        change(&mut self.steps.borrow_mut())
    }

    pub(super) fn into_records(self) -> Vec<StepRecord> {
        self.steps.into_inner()
    }

    /// Returns the step at this position, which must exist.
    pub(super) fn nth(&self, index: usize) -> StepHandle<'_> {
        StepHandle { log: self, index }
    }

    pub(super) fn add(&self, step: StepRecord) -> StepHandle<'_> {
        let index = self.read(<[_]>::len);
        self.update(|steps| steps.push(step));
        self.nth(index)
    }

    pub(super) fn has_failed_step(&self) -> bool {
        self.read(|steps| steps.iter().any(|step| step.failure.is_some()))
    }

    /// Returns the error of the first fault that could not be planned or injected.
    pub(super) fn first_failed_fault(&self) -> Option<FaultError> {
        self.read(|steps| steps.iter().filter(|step| step.fault.is_some()).find_map(|step| step.failure.clone()))
    }

    pub(super) fn has_run_a_command(&self) -> bool {
        self.read(|steps| steps.iter().any(|step| step.fault.is_none()))
    }

    /// Whether a step has switched this node off or suspended it at some time.
    pub(super) fn has_stopped(&self, node: &NodeName) -> bool {
        self.read(|steps| injected_acts(steps).iter().any(|(_, act)| act.stops_vms() && act.nodes().contains(&node)))
    }

    /// Returns the nodes whose connections suffer from a fault that is active or about to begin.
    pub(super) fn disturbed_nodes(&self, cluster: &ClusterView) -> BTreeSet<NodeName> {
        self.read(|steps| {
            let active = steps.iter().filter(|step| step.repaired.is_none());
            active.flat_map(|step| step.disturbed_nodes(cluster)).collect()
        })
    }

    /// Returns the nodes on which the steps may have left something behind.
    pub(super) fn scope(&self) -> RepairScope {
        self.read(|steps| RepairScope::of(steps.iter().map(|step| &step.script)))
    }

    /// Notes that the repair starts now for each step that has begun and is still active.
    pub(super) fn start_remaining_repairs(&self) {
        self.update(|steps| {
            for step in steps.iter_mut().filter(|step| step.has_begun() && step.repair.is_none()) {
                step.repair = Some(self.clock.now());
            }
        });
    }

    pub(super) fn end_all(&self) {
        for index in 0..self.read(<[_]>::len) {
            self.nth(index).end();
        }
    }
}

impl StepHandle<'_> {
    /// Answers a question about this step. `question` must not use the log.
    pub(super) fn read<T>(self, question: impl FnOnce(&StepRecord) -> T) -> T {
        self.log.read(|steps| question(&steps[self.index]))
    }

    /// Changes the record of this step. `change` must not use the log.
    pub(super) fn update(self, change: impl FnOnce(&mut StepRecord)) {
        self.log.update(|steps| change(&mut steps[self.index]));
    }

    /// Returns a copy of the record as it is now.
    pub(super) fn snapshot(self) -> StepRecord {
        self.read(StepRecord::clone)
    }

    pub(super) fn script(self) -> Script {
        self.read(|step| step.script.clone())
    }

    /// Notes that the step has reached this milestone now.
    pub(super) fn mark(self, milestone: Milestone) {
        let now = Some(self.log.clock.now());
        self.update(|step| match milestone {
            Milestone::InjectionStarted => step.inject = now,
            Milestone::Injected => step.injected = now,
            Milestone::ProofEnded => step.proven = now,
            Milestone::RepairStarted => step.repair = now,
        });
    }

    /// Notes that the step is over, by setting the times that it still lacks to now. Does nothing if the step has not begun.
    pub(super) fn end(self) {
        self.update(|step| {
            if step.has_begun() {
                for time in [&mut step.injected, &mut step.repair, &mut step.repaired] {
                    time.get_or_insert(self.log.clock.now());
                }
            }
        });
    }

    /// Marks the other active faults as interrupted if these acts of this step stop one of their nodes. A node that is off or
    /// suspended cannot prove its other faults, and most of them end with its power.
    pub(super) fn interrupt_other_faults(self, acts: &[Act]) {
        let stopped: Vec<&NodeName> = acts.iter().filter(|act| act.stops_vms()).flat_map(Act::nodes).collect();
        self.log.update(|steps| {
            for (index, step) in steps.iter_mut().enumerate() {
                let is_other_active_step = index != self.index && step.repair.is_none();
                if is_other_active_step && step.script.touches().iter().any(|node| stopped.contains(&node)) {
                    step.interrupted.get_or_insert(self.log.clock.now());
                }
            }
        });
    }

    /// Whether a power cut after this step's injection does what this act of its repair would do.
    pub(super) fn is_repaired_by_power_cut(self, repair: &Act) -> bool {
        self.log.read(|steps| is_repaired_by_power_cut(&steps[self.index], repair, steps))
    }
}

/// Whether one of `steps` has cut the power after the injection of `step`, in a way that makes the act `repair` needless.
fn is_repaired_by_power_cut(step: &StepRecord, repair: &Act, steps: &[StepRecord]) -> bool {
    let injected = step.injection().to;
    // The repair of a disk would end the stall before a cut, so for a disk an imminent cut counts too.
    let repairs_a_disk = matches!(repair, Act::ReleaseDisk { .. } | Act::RecoverDisk { .. });
    let mut later_acts: Vec<&Act> = Vec::new();
    for other in steps {
        let was_injected_later = other.inject.is_some_and(|start| start > injected) && other.injected.is_some();
        if was_injected_later || (repairs_a_disk && is_about_to_cut_power(other)) {
            later_acts.extend(&other.script.inject);
        }
        later_acts.extend(other.power_cycles.iter().filter(|(time, _)| *time > injected).map(|(_, act)| act));
    }
    let powered_off: Vec<&NodeName> = later_acts.into_iter().flat_map(Act::powers_off).collect();
    is_needless_after_power_cut(repair, &powered_off)
}

/// Whether the step has begun to stall its disks, but has not completed the cut that follows.
fn is_about_to_cut_power(step: &StepRecord) -> bool {
    step.stall.as_ref().is_some_and(|stall| stall.began.is_some()) && step.injected.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_fault::kinds::script;
    use ktcw_fault::model::clock::At;
    use ktcw_fault::model::fault::Fault;
    use ktcw_fault::model::time_bounds::Timing;

    fn injected_at(time: u64) -> StepRecord {
        StepRecord { inject: Some(At(time)), injected: Some(At(time)), ..StepRecord::default() }
    }

    fn power_cut(worker: u8, time: u64) -> StepRecord {
        let script = script(&Fault::PowerOff { stall_ms: None }, &[NodeName::worker(worker)], &[], &Timing::native(), "");
        StepRecord { script, ..injected_at(time) }
    }

    #[test]
    fn only_a_later_power_cut_of_the_same_node_replaces_a_repair() {
        let repair = Act::Uncut { node: NodeName::worker(0) };
        assert!(is_repaired_by_power_cut(&injected_at(10), &repair, &[power_cut(0, 11)]));
        assert!(!is_repaired_by_power_cut(&injected_at(10), &repair, &[power_cut(0, 9)]));
        assert!(!is_repaired_by_power_cut(&injected_at(10), &repair, &[power_cut(1, 11)]));
    }

    #[tokio::test]
    async fn a_step_that_has_not_begun_gets_no_times_at_the_end() {
        let log = StepLog::new(vec![injected_at(1), StepRecord::default()], Clock::start());
        log.end_all();
        let steps = log.into_records();
        assert!(steps[0].repaired.is_some());
        assert_eq!(steps[1], StepRecord::default());
    }
}
