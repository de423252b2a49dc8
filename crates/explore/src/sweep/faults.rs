//! The faults of a sweep, and what each puts at risk. That decides which pods get a fault, and how early it runs.

use crate::search::Shard;
use ktcw_fault::kinds::PRESETS;
use ktcw_fault::model::fault::Fault;

/// What a fault can cost an application that has a defect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Risk {
    /// It can lose data, and a replica must catch up after it.
    DataAndCatchUp,
    /// It can lose data, but shows nothing on a replica that another fault does not.
    Data,
    /// It only interrupts the service.
    Outage,
}

const DELETE_ALL_PODS: &str = "delete-all-pods";
const ROLLOUT_RESTART: &str = "rollout-restart";
const LONG_POWER_OFF: &str = "long-power-off";

/// Kubernetes marks a silent node after 50 s, and many operators begin their failover only then.
const FAILOVER_HOLD_S: u16 = 90;

/// The most destructive faults come first. Among similar ones, the quick ones do.
const ORDER: [(&str, Risk); 28] = [
    ("lose-volume", Risk::DataAndCatchUp),
    ("crash", Risk::DataAndCatchUp),
    ("kill-pod", Risk::DataAndCatchUp),
    (DELETE_ALL_PODS, Risk::Data),
    ("power-off", Risk::Data),
    ("partition-peers", Risk::DataAndCatchUp),
    ("lose-claim", Risk::DataAndCatchUp),
    ("lose-volume-and-kill", Risk::DataAndCatchUp),
    ("pause-pod", Risk::DataAndCatchUp),
    ("force-delete-pod", Risk::Data),
    ("fail-disk", Risk::Data),
    ("fill-disk", Risk::Data),
    ("isolate", Risk::Data),
    (LONG_POWER_OFF, Risk::DataAndCatchUp),
    ("delete-pod", Risk::Outage),
    (ROLLOUT_RESTART, Risk::Outage),
    ("drain", Risk::Outage),
    ("reboot", Risk::Outage),
    ("partition-in", Risk::Outage),
    ("partition-out", Risk::Outage),
    ("partition-groups", Risk::Outage),
    ("partition-api", Risk::Outage),
    ("delay", Risk::Outage),
    ("loss", Risk::Outage),
    ("stall-disk", Risk::Outage),
    ("slow-disk", Risk::Outage),
    ("skew-clock", Risk::Outage),
    ("clock-back", Risk::Outage),
];

/// A fault as a sweep uses it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct SweepFault {
    pub name: &'static str,
    pub fault: Fault,
    pub risk: Risk,
    /// Its place in the order of all faults, from 0.
    pub position: usize,
}

impl SweepFault {
    /// All presets, and three faults that only sweeps have, in their order.
    pub(super) fn all() -> impl Iterator<Item = SweepFault> {
        let numbered = ORDER.into_iter().enumerate();
        numbered.filter_map(|(position, (name, risk))| Some(SweepFault { name, fault: fault_named(name)?, risk, position }))
    }

    pub(super) fn named(name: &str) -> Option<SweepFault> {
        SweepFault::all().find(|fault| fault.name == name)
    }

    /// Whether one run hits all pods of a role.
    pub(super) fn hits_whole_role(&self) -> bool {
        [DELETE_ALL_PODS, ROLLOUT_RESTART].contains(&self.name)
    }

    /// Whether another row does the same to a role with one pod.
    pub(super) fn needs_several_pods(&self) -> bool {
        self.name == DELETE_ALL_PODS
    }

    /// Whether it also gets a row for all workers together. Nothing could take over during a long cut of all of them.
    pub(super) fn hits_all_workers(&self) -> bool {
        self.fault.is_cut() && self.name != LONG_POWER_OFF
    }

    /// The shortest hold, in seconds.
    pub(super) fn min_hold_s(&self) -> u16 {
        if self.name == LONG_POWER_OFF {
            return FAILOVER_HOLD_S;
        }
        self.fault.kind().profile().map_or(0, |profile| profile.min_hold_s)
    }
}

fn fault_named(name: &str) -> Option<Fault> {
    match name {
        DELETE_ALL_PODS => Some(Fault::DeletePod { force: false }),
        ROLLOUT_RESTART => Some(Fault::RolloutRestart {}),
        LONG_POWER_OFF => Some(Fault::PowerOff { stall_ms: None }),
        _ => PRESETS.into_iter().find_map(|(preset, fault)| (preset == name).then_some(fault)),
    }
}

/// The names of all faults of a sweep, the most destructive first.
pub fn fault_names() -> Vec<&'static str> {
    ORDER.map(|(name, _)| name).to_vec()
}

/// Returns the faults that a shard tries, out of those that are `wanted`, or out of all if that list is empty.
///
/// Shards divide faults and not rows, because each plans its rows on its own cluster, where the pods may have other names or nodes.
pub(crate) fn faults_of_shard(wanted: &[String], shard: Shard) -> Vec<&'static str> {
    let all = fault_names().into_iter().filter(|name| wanted.is_empty() || wanted.iter().any(|wanted| wanted == name));
    all.enumerate().filter(|(index, _)| shard.has(*index)).map(|(_, name)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_has_every_preset_and_knows_every_name() {
        assert_eq!(SweepFault::all().map(|fault| fault.name).collect::<Vec<_>>(), fault_names());
        for (name, _) in PRESETS {
            assert!(fault_names().contains(&name), "{name}");
        }
    }

    #[test]
    fn the_shards_of_a_sweep_have_each_fault_once() {
        let some = ["drain", "crash", "kill-pod"].map(str::to_owned);
        for (wanted, count) in [(&[][..], 2), (&[][..], 5), (&some[..], 2), (&some[..], 4)] {
            let shards = (1..=count).map(|number| format!("{number}/{count}").parse().expect("a shard"));
            let mut together: Vec<&str> = shards.flat_map(|shard| faults_of_shard(wanted, shard)).collect();
            let mut whole = faults_of_shard(wanted, Shard::ALL);
            together.sort_unstable();
            whole.sort_unstable();
            assert_eq!(together, whole);
        }
    }
}
