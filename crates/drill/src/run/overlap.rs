//! Which faults can share a node without spoiling each other's proof or repair. A search draws its schedules by these rules, and an
//! optional step checks them again when it knows where the pods run.

use crate::history::step::StepRecord;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::profile::Effect;
use ktcw_fault::model::target::TargetPod;

/// Whether `later` can begin on a node on which `earlier` is active. `is_same_pod`: both have chosen the same pod.
pub(crate) fn can_overlap(earlier: &Fault, later: &Fault, is_same_pod: bool) -> bool {
    let Some((earlier, later)) = earlier.kind().profile().zip(later.kind().profile()) else { return false };
    earlier.tolerates.contains(&later.effect) && !(is_same_pod && earlier.effect.is_within_pod() && later.effect.is_within_pod())
}

/// Whether a fault can hit a running pod, or its node, after the steps so far.
pub(crate) fn can_hit(fault: &Fault, pod: &TargetPod, steps: &[StepRecord]) -> bool {
    let effect = |fault: &Fault| fault.kind().profile().map(|profile| profile.effect);
    let is_pod_fault = |fault: &Fault| effect(fault).is_some_and(Effect::is_within_pod);
    steps.iter().filter(|step| step.chosen.nodes.contains(&pod.node)).all(|step| match &step.fault {
        // The kubelet tells the newest container by its start time, so a restart after a step of the clock may never end.
        Some(earlier)
            if effect(earlier) == Some(Effect::Clock)
                && matches!(effect(fault), Some(Effect::Kill | Effect::Eviction | Effect::Crash)) =>
        {
            false
        }
        Some(earlier) if step.repaired.is_none() => {
            // Otherwise the new fault could get in the way of the first proof, or of the repair.
            let is_holding = step.proven.is_some() && step.repair.is_none();
            let is_same_pod = step.chosen.pods.iter().any(|other| other.uid == pod.uid);
            can_overlap(earlier, fault, is_same_pod) && (is_holding || is_pod_fault(earlier) && is_pod_fault(fault))
        }
        _ => true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_fault::model::clock::At;
    use ktcw_fault::model::target::Chosen;
    use ktcw_model::spec::NodeName;

    #[test]
    fn a_replica_is_out_of_reach_while_its_node_is_off_and_is_not_restarted_after_a_step_of_the_clock() {
        let pod = |uid: &str, worker| {
            let (namespace, name) = Default::default();
            TargetPod { namespace, name, uid: uid.to_owned(), node: NodeName::worker(worker), containers: Vec::new() }
        };
        let step = |fault, proven: Option<u64>, repaired: Option<u64>| {
            let chosen = Chosen { nodes: vec![NodeName::worker(0)], pods: vec![pod("a", 0)], why: String::new() };
            StepRecord { fault: Some(fault), chosen, proven: proven.map(At), repaired: repaired.map(At), ..StepRecord::default() }
        };
        let can_kill = |step: StepRecord| {
            [pod("a", 0), pod("b", 0), pod("c", 1)].map(|pod| can_hit(&Fault::KillPod {}, &pod, std::slice::from_ref(&step)))
        };
        assert_eq!(can_kill(step(Fault::PausePod {}, None, None)), [false, true, true]);
        assert_eq!(can_kill(step(Fault::PowerOff { stall_ms: None }, Some(1), None)), [false, false, true]);
        assert_eq!(can_kill(step(Fault::PowerOff { stall_ms: None }, Some(1), Some(2))), [true; 3]);
        assert_eq!(can_kill(step(Fault::SkewClock { seconds: -10 }, Some(1), Some(2))), [false, false, true]);
        let can_cut =
            |proven| can_hit(&Fault::PowerOff { stall_ms: None }, &pod("a", 0), &[step(Fault::PausePod {}, proven, None)]);
        assert!(can_cut(Some(1)) && !can_cut(None));
    }
}
