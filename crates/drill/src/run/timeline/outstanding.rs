//! The acts that must still be performed to undo the faults of a run. The journal and the timers on the nodes are written from
//! them.
//!
//! Overlapping steps share this list. Nothing in this file is async, so a borrow never lasts across an `.await`.

use ktcw_fault::active::share_a_repair;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::At;
use ktcw_fault::model::script::Script;
use std::cell::RefCell;

/// The repairs that have not succeeded yet. An act is added before its fault is injected.
#[derive(Default)]
pub(super) struct OutstandingRepairs {
    repairs: RefCell<Vec<Repair>>,
    /// The script of each fault that may still have a repair among them.
    scripts: RefCell<Vec<Script>>,
    /// The repairs as they were when the last script was added, which is what the journal has.
    journalled: RefCell<Vec<Act>>,
}

struct Repair {
    act: Act,
    /// When the timer on its node may perform the act, in case this process has died.
    timer_due: At,
}

/// What the timers on some nodes must do, and when.
#[derive(Debug, PartialEq)]
pub(super) struct Timers {
    pub acts: Vec<Act>,
    /// The latest time of any of these acts. It is `None` if there are no acts.
    pub due: Option<At>,
}

impl OutstandingRepairs {
    /// Adds the repair of a script.
    pub(super) fn add(&self, script: &Script, timer_due: At) {
        let mut scripts = self.scripts.borrow_mut();
        // A later round may bring the same repair back.
        scripts.retain(|earlier| self.is_unrepaired(earlier));
        // The acts of a sequence undo each other, so they are never all in effect.
        scripts.extend((!script.is_sequence).then(|| script.clone()));
        self.repairs.borrow_mut().extend(script.repair.iter().map(|act| Repair { act: act.clone(), timer_due }));
        self.journalled.replace(self.acts());
    }

    pub(super) fn journalled(&self) -> Vec<Act> {
        self.journalled.borrow().clone()
    }

    /// Removes an act that has succeeded, or that is no longer needed.
    pub(super) fn remove(&self, act: &Act) {
        self.repairs.borrow_mut().retain(|repair| repair.act != *act);
    }

    pub(super) fn clear(&self) {
        self.repairs.borrow_mut().clear();
    }

    pub(super) fn contains(&self, act: &Act) -> bool {
        self.repairs.borrow().iter().any(|repair| repair.act == *act)
    }

    fn is_unrepaired(&self, script: &Script) -> bool {
        script.repair.iter().any(|act| self.contains(act))
    }

    /// The acts that have injected the faults which are not repaired yet.
    pub(super) fn in_effect(&self) -> Vec<Act> {
        self.scripts
            .borrow()
            .iter()
            .filter(|script| self.is_unrepaired(script))
            .flat_map(|script| script.inject.clone())
            .collect()
    }

    /// Returns an outstanding act that would also undo this script, or that the repair of this script would perform too early.
    pub(super) fn shared_with(&self, script: &Script) -> Option<Act> {
        let repairs = self.repairs.borrow();
        let shared = repairs.iter().find(|repair| script.repair.iter().any(|act| share_a_repair(act, &repair.act)))?;
        Some(shared.act.clone())
    }

    /// Returns the acts in the order of their scripts, except that VMs are started first. They must be on before anything can be
    /// undone in them.
    pub(super) fn acts(&self) -> Vec<Act> {
        let mut acts: Vec<Act> = self.repairs.borrow().iter().map(|repair| repair.act.clone()).collect();
        acts.sort_by_key(|act| !act.starts_vms());
        acts
    }

    /// Returns the timers to start for a script that has just been added. New timers replace all earlier ones on their nodes, so
    /// they include the repairs of the other faults there.
    pub(super) fn timers_for(&self, script: &Script) -> Timers {
        let nodes = script.touches();
        let mut timers = Timers { acts: Vec::new(), due: None };
        for Repair { act, timer_due } in self.repairs.borrow().iter() {
            if script.repair.contains(act) || act.nodes().iter().any(|node| nodes.contains(node)) {
                timers.acts.push(act.clone());
                timers.due = timers.due.max(Some(*timer_due));
            }
        }
        timers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::spec::NodeName;

    fn repaired_by(act: &Act) -> Script {
        Script { repair: vec![act.clone()], ..Script::default() }
    }

    #[test]
    fn new_timers_keep_the_earlier_repairs_of_their_node_and_wait_for_the_latest() {
        let earlier = Act::Uncut { node: NodeName::worker(0) };
        let elsewhere = Act::Uncut { node: NodeName::worker(1) };
        let new = Act::SetClock { node: NodeName::worker(0) };
        let outstanding = OutstandingRepairs::default();
        outstanding.add(&repaired_by(&earlier), At(50));
        outstanding.add(&repaired_by(&elsewhere), At(90));
        outstanding.add(&repaired_by(&new), At(30));
        assert_eq!(outstanding.timers_for(&repaired_by(&new)), Timers { acts: vec![earlier, new], due: Some(At(50)) });
    }

    #[test]
    fn a_fault_is_in_effect_until_its_repair_and_a_later_one_does_not_revive_it() {
        let node = NodeName::worker(0);
        let repair = Act::SetClock { node: node.clone() };
        let skew = |seconds| Script { inject: vec![Act::SkewClock { node: node.clone(), seconds }], ..repaired_by(&repair) };
        let outstanding = OutstandingRepairs::default();
        outstanding.add(&skew(10), At(1));
        assert_eq!(outstanding.in_effect(), skew(10).inject);
        outstanding.remove(&repair);
        assert_eq!(outstanding.in_effect(), []);
        assert_eq!(outstanding.journalled(), skew(10).repair, "another process must still wait for the node");
        outstanding.add(&skew(20), At(2));
        assert_eq!(outstanding.in_effect(), skew(20).inject);
    }

    #[test]
    fn a_vm_is_started_before_anything_is_undone_in_it() {
        let uncut = Act::Uncut { node: NodeName::worker(0) };
        let power_on = Act::PowerOn { node: NodeName::worker(0) };
        let outstanding = OutstandingRepairs::default();
        outstanding.add(&repaired_by(&uncut), At(1));
        outstanding.add(&repaired_by(&power_on), At(2));
        assert_eq!(outstanding.acts(), [power_on, uncut]);
    }
}
