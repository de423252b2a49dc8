//! Faults that stay active after `fault inject` has ended: which ones can, and how several share a cluster. This module does no I/O.

use crate::model::act::Act;
use crate::model::disk::{DataDisk, FilledDisk};
use crate::model::error::FaultError;
use crate::model::fault::Fault;
use crate::model::fault_log::Pending;
use crate::model::script::Script;
use jiff::Timestamp;
use ktcw_model::spec::NodeName;
use serde::Serialize;
use serde_json::{Map, Value};
use std::fmt;

/// A fault as `fault list` and `status` show it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ActiveFault {
    pub(crate) id: String,
    pub(crate) description: String,
    /// When the fault will be repaired. It is `None` if the fault belongs to a drill.
    pub(crate) until: Option<Timestamp>,
}

impl From<&Pending> for ActiveFault {
    fn from(Pending { run, drill, until, .. }: &Pending) -> ActiveFault {
        let description = if until.is_some() { drill.clone() } else { format!("drill {drill}") };
        ActiveFault { id: run.clone(), description, until: *until }
    }
}

impl fmt::Display for ActiveFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.id, self.description)?;
        self.until.map_or(Ok(()), |until| write!(f, ", until {until:.0}"))
    }
}

/// Parses a fault from the command line: its type, and options such as `from=api`.
///
/// # Errors
/// The fault would not be valid in a drill file either, or only a drill can prove it.
pub fn parse(kind: &str, options: &[String]) -> Result<Fault, FaultError> {
    let mut table = Map::from_iter([("type".to_owned(), Value::from(kind))]);
    for option in options {
        let (key, value) = option
            .split_once('=')
            .ok_or_else(|| FaultError::user(format!("{option:?} is not an option; accepted: KEY=VALUE")))?;
        if table.insert(key.to_owned(), option_value(value)).is_some() {
            return Err(FaultError::user(format!("{key} is set twice")));
        }
    }
    let fault = serde_json::from_value(table.into()).map_err(FaultError::user)?;
    if is_etcd_procedure(&fault) {
        return Err(FaultError::user(format!(
            "{kind} is a procedure on etcd that only a drill can prove; see ktcw-vm drill list"
        )));
    }
    Ok(fault)
}

/// Reads the value of an option as a number or a boolean if it is one, and otherwise as text.
fn option_value(text: &str) -> Value {
    if let Ok(number) = text.parse::<i64>() {
        return number.into();
    }
    text.parse::<bool>().map_or_else(|_| text.into(), Value::from)
}

/// Whether the fault is a sequence of steps on etcd, whose proof needs the samples of a drill.
pub fn is_etcd_procedure(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::MoveLeader {}
            | Fault::RollingRestart {}
            | Fault::Upgrade {}
            | Fault::Flap { .. }
            | Fault::FillQuota { .. }
            | Fault::ReplaceMember {}
            | Fault::Restore {}
            | Fault::ExpireCert { .. }
    )
}

/// Whether the fault keeps this node from answering.
fn has_stopped(fault: &Pending, node: &NodeName) -> bool {
    fault.repair.iter().any(|act| act.starts_vms() && act.nodes().contains(&node))
}

/// Whether one repair would also end the fault of the other, or be blocked by it.
pub fn share_a_repair(a: &Act, b: &Act) -> bool {
    match (a, b) {
        // `Uncut` deletes all packet rules of its node.
        (Act::Uncut { node }, Act::Reconnect { node: other, .. }) | (Act::Reconnect { node, .. }, Act::Uncut { node: other }) => {
            node == other
        }
        (Act::ContinuePod { pod }, Act::ContinuePod { pod: other }) => pod.uid == other.uid,
        _ => a == b || repaired_disk(a).is_some_and(|disk| repaired_disk(b) == Some(disk)),
    }
}

/// The disk that a repair works on. Two faults cannot share it: a disk has only one mapping, and it must work to be filled, freed or emptied.
fn repaired_disk(repair: &Act) -> Option<(&NodeName, DataDisk)> {
    match repair {
        Act::ReleaseDisk { node, disk } | Act::RecoverDisk { node, disk } => Some((node, *disk)),
        Act::FreeDisk { node, disk: FilledDisk::Volumes } | Act::RemountVolumes { node } | Act::RestartPods { node } => {
            Some((node, DataDisk::Volumes))
        }
        _ => None,
    }
}

/// Why this script cannot be injected beside the active faults, if it cannot.
pub fn conflict(active: &[Pending], script: &Script) -> Option<String> {
    active.iter().find_map(|fault| {
        if let Some(node) = script.touches().iter().find(|node| has_stopped(fault, node)) {
            return Some(format!("{node} does not run, because of {fault}"));
        }
        let overlaps = script.repair.iter().any(|act| fault.repair.iter().any(|other| share_a_repair(act, other)));
        overlaps.then(|| format!("a fault of the same kind is active on this target: {fault}"))
    })
}

/// The active faults of which nothing is left after these acts have cut the power of their nodes.
pub fn ended_by<'a>(active: &'a [Pending], acts: &[Act]) -> Vec<&'a Pending> {
    let off: Vec<&NodeName> = acts.iter().flat_map(Act::powers_off).collect();
    active.iter().filter(|fault| fault.repair.iter().all(|act| is_needless_after_power_cut(act, &off))).collect()
}

/// Whether the fault that this act repairs has ended with the power of these nodes.
pub fn is_needless_after_power_cut(repair: &Act, off: &[&NodeName]) -> bool {
    let survives =
        repair.starts_vms() || matches!(repair, Act::FreeDisk { .. } | Act::Uncordon { .. } | Act::RecreateClaims { .. });
    !survives && !repair.nodes().is_empty() && repair.nodes().iter().all(|node| off.contains(node))
}

/// How to end one fault while others stay.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Release {
    /// The acts to perform now.
    pub acts: Vec<Act>,
    /// The other faults that have stopped a node. Each has inherited the acts that must wait until its node runs again.
    pub heirs: Vec<Pending>,
}

/// Splits the repair of `fault` into the acts that can run now, and those that wait for a node that one of `others` has stopped.
pub fn release(fault: &Pending, others: &[Pending]) -> Release {
    let mut acts = Vec::new();
    let mut heirs = others.to_vec();
    for act in &fault.repair {
        // Cordons and claims are in the API, not on their node.
        let needs_node = !matches!(act, Act::Uncordon { .. } | Act::RecreateClaims { .. });
        match heirs.iter_mut().find(|other| needs_node && act.nodes().iter().any(|node| has_stopped(other, node))) {
            Some(heir) => heir.repair.push(act.clone()),
            None => acts.push(act.clone()),
        }
    }
    // A fault that is unchanged has inherited nothing.
    heirs.retain(|heir| !others.contains(heir));
    Release { acts, heirs }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::script;
    use crate::model::fault::Sides;
    use crate::model::time_bounds::Timing;

    fn words(line: &str) -> Result<Fault, FaultError> {
        let mut words = line.split(' ').map(str::to_owned);
        parse(&words.next().expect("a type"), &words.collect::<Vec<_>>())
    }

    fn on(worker: u8, fault: &str) -> Script {
        script(&words(fault).expect("valid"), &[NodeName::worker(worker)], &[], &Timing::native(), "")
    }

    fn active(worker: u8, fault: &str) -> Pending {
        let repair = on(worker, fault).repair;
        let until = Some(Timestamp::UNIX_EPOCH);
        Pending { run: "id".to_owned(), drill: fault.to_owned(), repair, until, ..Pending::default() }
    }

    #[test]
    fn faults_have_the_names_and_options_of_drill_files() {
        assert_eq!(words("partition from=peers-and-api"), Ok(Fault::partition(Sides::PeersAndApi)));
        assert_eq!(words("delete-pod force=true"), Ok(Fault::DeletePod { force: true }));
        assert_eq!(words("skew-clock seconds=-60"), Ok(Fault::SkewClock { seconds: -60 }));
        for bad in ["explode", "partition", "partition api", "power-off now=1", "slow delay_ms=x", "slow type=drain", "restore"] {
            assert!(words(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn faults_may_overlap_unless_they_share_a_repair_or_the_node_is_off() {
        let active = [active(0, "partition from=api"), active(1, "power-off")];
        let is_refused = |worker, fault| conflict(&active, &on(worker, fault)).is_some();
        assert!(!is_refused(0, "partition from=peers") && !is_refused(0, "power-off") && !is_refused(2, "partition from=api"));
        assert!(is_refused(0, "partition from=peers-and-api") && is_refused(1, "fill-disk") && is_refused(1, "freeze"));
    }

    #[test]
    fn a_disk_has_one_fault_at_a_time() {
        let faults = ["stall-disk", "slow-disk delay_ms=5", "fail-disk", "fill-disk", "crash", "lose-volume"];
        for (first, second) in faults.into_iter().flat_map(|first| faults.map(|second| (first, second))) {
            assert_eq!([0, 1].map(|worker| conflict(&[active(0, first)], &on(worker, second)).is_some()), [true, false]);
        }
    }

    #[test]
    fn a_power_cut_ends_the_faults_in_the_memory_of_its_node() {
        let active = [active(0, "slow delay_ms=5"), active(1, "slow delay_ms=5"), active(0, "fill-disk"), active(0, "drain")];
        assert_eq!(ended_by(&active, &on(0, "power-off").inject), [&active[0]]);
        assert_eq!(ended_by(&active, &on(0, "fail-disk").repair), [&active[0]]);
        assert!(ended_by(&active, &on(0, "freeze").inject).is_empty());
    }

    #[test]
    fn a_repair_on_a_node_that_is_off_waits_for_its_power() {
        let full = active(0, "fill-disk");
        let off = active(0, "power-off");
        let heir = Pending { repair: [off.repair.clone(), full.repair.clone()].concat(), ..off.clone() };
        assert_eq!(release(&full, std::slice::from_ref(&off)), Release { acts: Vec::new(), heirs: vec![heir] });
        for (fault, other) in [(&full, active(1, "power-off")), (&active(0, "drain"), off.clone()), (&off, full.clone())] {
            assert_eq!(release(fault, &[other]), Release { acts: fault.repair.clone(), heirs: Vec::new() });
        }
    }
}
