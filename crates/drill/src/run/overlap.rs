//! Which faults can share a node without spoiling each other's proof or repair. A search draws its schedules by these rules, and
//! an optional step checks them again when it knows where the pods run.

use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::profile::Effect;
use ktcw_fault::model::target::TargetPod;
use ktcw_judge::history::step::StepRecord;

/// Whether the fault `later` can begin on a pod on which `earlier` is active.
pub fn can_overlap_on_pod(earlier: &Fault, later: &Fault) -> bool {
    can_overlap_on_node(earlier, later) && !(is_within_pod(earlier) && is_within_pod(later))
}

/// Whether the fault `later` can begin on a node on which `earlier` is active, if they have chosen different pods.
fn can_overlap_on_node(earlier: &Fault, later: &Fault) -> bool {
    let Some((earlier, later)) = earlier.kind().profile().zip(later.kind().profile()) else { return false };
    earlier.tolerates.contains(&later.effect)
}

fn effect(fault: &Fault) -> Option<Effect> {
    fault.kind().profile().map(|profile| profile.effect)
}

fn is_within_pod(fault: &Fault) -> bool {
    effect(fault).is_some_and(Effect::is_within_pod)
}

/// Whether a fault can hit a running pod, or its node, after the steps so far.
pub(crate) fn can_hit(fault: &Fault, pod: &TargetPod, steps: &[StepRecord]) -> bool {
    let mut steps_on_its_node = steps.iter().filter(|step| step.chosen.nodes.contains(&pod.node));
    steps_on_its_node.all(|step| can_follow(step, fault, pod))
}

/// Whether a fault can hit a pod after an earlier step on the same node.
fn can_follow(step: &StepRecord, fault: &Fault, pod: &TargetPod) -> bool {
    let Some(earlier) = &step.fault else { return true };
    // The kubelet tells the newest container by its start time, so a restart after a step of the clock may never end.
    let restarts_containers = matches!(effect(fault), Some(Effect::Kill | Effect::Eviction | Effect::Crash));
    if restarts_containers && effect(earlier) == Some(Effect::Clock) {
        return false;
    }
    if step.repaired.is_some() {
        return true;
    }
    let is_same_pod = step.chosen.pods.iter().any(|other| other.uid == pod.uid);
    let can_overlap = if is_same_pod { can_overlap_on_pod(earlier, fault) } else { can_overlap_on_node(earlier, fault) };
    // Outside the hold, the new fault could get in the way of the first proof or of the repair, unless each stays within its pod.
    let is_holding = step.proven.is_some() && step.repair.is_none();
    can_overlap && (is_holding || (is_within_pod(earlier) && is_within_pod(fault)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_fault::model::clock::At;
    use ktcw_fault::model::target::Chosen;
    use ktcw_model::spec::NodeName;

    fn pod(uid: &str, worker: u8) -> TargetPod {
        let node = NodeName::worker(worker);
        TargetPod { namespace: String::new(), name: String::new(), uid: uid.to_owned(), node, containers: Vec::new() }
    }

    /// A step that has hit the pod `a` on the first worker.
    fn step(fault: Fault, proven: Option<u64>, repaired: Option<u64>) -> StepRecord {
        let chosen = Chosen { nodes: vec![NodeName::worker(0)], pods: vec![pod("a", 0)], why: String::new() };
        StepRecord { fault: Some(fault), chosen, proven: proven.map(At), repaired: repaired.map(At), ..StepRecord::default() }
    }

    /// Whether a kill can hit that pod, its neighbour, and a pod on another node.
    fn can_kill(step: StepRecord) -> [bool; 3] {
        [pod("a", 0), pod("b", 0), pod("c", 1)]
            .map(|pod| can_hit(&Fault::KillPod { container: None }, &pod, std::slice::from_ref(&step)))
    }

    #[test]
    fn a_fault_within_a_pod_blocks_only_that_pod() {
        assert_eq!(can_kill(step(Fault::PausePod {}, None, None)), [false, true, true]);
    }

    #[test]
    fn a_replica_is_out_of_reach_while_its_node_is_off() {
        assert_eq!(can_kill(step(Fault::PowerOff { stall_ms: None }, Some(1), None)), [false, false, true]);
        assert_eq!(can_kill(step(Fault::PowerOff { stall_ms: None }, Some(1), Some(2))), [true; 3]);
    }

    #[test]
    fn a_replica_is_not_restarted_after_a_step_of_the_clock() {
        assert_eq!(can_kill(step(Fault::SkewClock { seconds: -10 }, Some(1), Some(2))), [false, false, true]);
    }

    #[test]
    fn a_power_cut_waits_until_an_earlier_fault_is_proven() {
        let cut = Fault::PowerOff { stall_ms: None };
        assert!(can_hit(&cut, &pod("a", 0), &[step(Fault::PausePod {}, Some(1), None)]));
        assert!(!can_hit(&cut, &pod("a", 0), &[step(Fault::PausePod {}, None, None)]));
    }
}
