//! What a run takes over from the run before it, if there is no restore between them.

use crate::file::drill::Drill;
use crate::history::pods::{Frame, PodState};
use crate::history::record::Record;
use crate::history::writes::Writes;
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default)]
pub struct Handover {
    /// The next run starts with these instead of its first read, which would hide a loss between the two runs.
    pub(super) writes: Writes,
    /// A pod's UID → how many of its restarts its kubelet has already forgotten.
    forgotten_restarts: BTreeMap<String, i32>,
}

impl Handover {
    pub fn after(record: &Record) -> Handover {
        let Some(history) = &record.application else { return Handover::default() };
        let after_reset = history.frames.first().filter(|_| !record.is_control && depends_on_back_off(&record.drill));
        let pods = after_reset.iter().flat_map(|frame| &frame.pods);
        Handover {
            writes: history.writes.for_next_run(),
            forgotten_restarts: pods.map(|pod| (pod.uid.clone(), pod.restarts)).collect(),
        }
    }
}

/// A power cut resets the back-off by itself.
fn depends_on_back_off(drill: &Drill) -> bool {
    drill.faults().any(|(fault, _)| !fault.kind().profile().is_some_and(|profile| profile.cuts_power))
}

/// A kubelet waits longer after each restart of a container, and forgets that only after ten minutes. Without a reset of these nodes,
/// each run of a series would be slower than the one before.
pub(super) fn nodes_in_back_off(drill: &Drill, frame: &Frame, handover: Option<&Handover>) -> BTreeSet<NodeName> {
    let forgotten = |pod: &PodState| handover.and_then(|it| it.forgotten_restarts.get(&pod.uid)).copied().unwrap_or(0);
    let restarted = frame.pods.iter().filter(|pod| depends_on_back_off(drill) && pod.ready && pod.restarts > forgotten(pod));
    restarted.filter_map(|pod| NodeName::parse(&pod.node).ok()).collect()
}
