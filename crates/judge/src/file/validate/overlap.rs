//! Finds faults that get in each other's way on a node or a pod that the file names. Other targets are only known during the run.

use crate::file::drill::Drill;
use crate::file::schedule::{Action, Step};
use ktcw_fault::active::share_a_repair;
use ktcw_fault::kinds::Scene;
use ktcw_fault::model::script::Script;
use ktcw_fault::model::target::{FaultTarget, TargetPod};
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_model::spec::{MAX_WORKERS, NodeName};
use std::ops::Range;
use std::time::Duration;

/// Returns one line for each fault that begins while another is active with which it cannot share its target. The line
/// names the latest of those others.
pub(super) fn problems(drill: &Drill) -> Vec<String> {
    let mut faults: Vec<KnownFault> = drill.schedule().into_iter().filter_map(KnownFault::of).collect();
    faults.sort_by_key(|fault| fault.active.start);
    let mut problems = Vec::new();
    for (index, later) in faults.iter().enumerate() {
        let mut active = faults[..index].iter().rev().filter(|earlier| earlier.active.contains(&later.active.start));
        if let Some((earlier, why)) = active.find_map(|earlier| Some((earlier, conflict(earlier, later)?))) {
            problems.push(format!(
                "then at {}: it overlaps with the fault at {}, and {why}; accepted: a start after {} s",
                later.at,
                earlier.at,
                earlier.active.end.as_secs_f64()
            ));
        }
    }
    problems
}

/// A fault whose targets the file names, so that its script is known without a cluster.
struct KnownFault {
    /// Its start, as the file writes it.
    at: DurationExpr,
    active: Range<Duration>,
    /// The nodes that it names. A fault for a pod has none.
    nodes: Vec<NodeName>,
    script: Script,
}

impl KnownFault {
    /// Returns `None` for a command, and for a fault whose targets are chosen during the run.
    fn of(Step { at, action }: Step) -> Option<KnownFault> {
        let Action::Fault { fault, target, hold, .. } = action else { return None };
        let (nodes, pods) = match &target {
            FaultTarget::Node(node) => (vec![node.clone()], Vec::new()),
            FaultTarget::AllWorkers => ((0..MAX_WORKERS).map(NodeName::worker).collect(), Vec::new()),
            FaultTarget::Pod(name) => (Vec::new(), vec![stand_in_for_pod(name)]),
            _ => return None,
        };
        let timing = &Timing::native();
        let scene = Scene { target: &target, nodes: &nodes, pods: &pods, members: &nodes, hosts: &[], timing, snapshot: "" };
        let script = fault.kind().script(&scene);
        let start = at.of(timing);
        Some(KnownFault { at, active: start..start + hold.of(timing), nodes, script })
    }
}

/// The repair of a pod is identified by its UID, so the name serves as that, and any node will do.
fn stand_in_for_pod(name: &str) -> TargetPod {
    TargetPod {
        namespace: String::new(),
        name: name.to_owned(),
        uid: name.to_owned(),
        node: NodeName::worker(0),
        containers: Vec::new(),
    }
}

/// Returns why `later` cannot begin while `earlier` is active, if that is so.
fn conflict(earlier: &KnownFault, later: &KnownFault) -> Option<String> {
    let shared = earlier.script.repair.iter().find(|act| later.script.repair.iter().any(|own| share_a_repair(own, act)));
    if let Some(act) = shared {
        return Some(format!("they would share one repair ({act})"));
    }
    let mut powered_off = earlier.script.inject.iter().flat_map(|act| act.powers_off());
    powered_off.find(|node| later.nodes.contains(node)).map(|node| format!("{node} is off then"))
}
