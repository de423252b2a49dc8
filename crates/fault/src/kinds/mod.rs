//! One file for each fault: which options and targets it accepts, its script, and how its acts are performed and proven.

pub(crate) mod back_off;
pub(crate) mod boot_settings;
pub mod crash;
pub(crate) mod delete_pod;
pub mod disk;
pub(crate) mod drain;
pub(crate) mod expire_cert;
pub(crate) mod fail_disk;
pub(crate) mod fill_disk;
pub mod fill_quota;
pub(crate) mod flap;
pub(crate) mod freeze;
pub(crate) mod kill;
pub(crate) mod kill_pod;
pub(crate) mod lose_volume;
pub(crate) mod move_leader;
pub(crate) mod partition;
pub(crate) mod partition_etcd;
pub(crate) mod pause;
pub(crate) mod pause_pod;
pub(crate) mod power_off;
pub(crate) mod reboot;
pub(crate) mod replace_member;
pub mod restore;
pub(crate) mod rolling_restart;
pub(crate) mod rollout_restart;
pub(crate) mod skew_clock;
pub(crate) mod slow;
pub(crate) mod slow_disk;
pub(crate) mod stall_disk;
#[cfg(test)]
mod tests;
pub(crate) mod unflushed;
pub(crate) mod upgrade;
pub(crate) mod writeback;

use crate::model::claim::Claim;
use crate::model::disk::Stall;
use crate::model::error::FaultError;
use crate::model::fault::{Fault, Process, Shape};
use crate::model::profile::{Preset, Profile};
use crate::model::script::Script;
use crate::model::selector;
use crate::model::target::{Chosen, FaultTarget, TargetPod};
use crate::model::time_bounds::Timing;
use crate::model::view::{ClusterView, HostView};
use ktcw_model::spec::{NodeName, Role};

/// The faults of sweeps and searches, the most telling ones first. Every fault with a [`Profile`] must be among them.
pub const PRESETS: [Preset; 25] = [
    kill_pod::PRESET,
    crash::PRESET,
    power_off::PRESET,
    partition::PEERS,
    partition::ISOLATE,
    lose_volume::PRESET,
    delete_pod::PRESET,
    pause_pod::PRESET,
    drain::PRESET,
    reboot::PRESET,
    delete_pod::FORCED,
    lose_volume::WITH_CLAIM,
    lose_volume::THEN_KILL,
    partition::INCOMING,
    partition::OUTGOING,
    partition::GROUPS,
    partition::API,
    slow::DELAY,
    slow::LOSS,
    stall_disk::PRESET,
    slow_disk::PRESET,
    fail_disk::PRESET,
    fill_disk::PRESET,
    skew_clock::FORWARD,
    skew_clock::BACK,
];

/// The name of the preset for power cuts.
pub const POWER_OFF: &str = power_off::PRESET.0;

/// The name of the preset that replaces a power cut where the application has volumes.
pub const CRASH: &str = crash::PRESET.0;

/// The name of the preset under which `search.at_most` counts all forms of `lose-volume`.
pub const LOSE_VOLUME: &str = lose_volume::PRESET.0;

/// Which pods a fault can delete or evict. Those that no controller recreates would be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// The fault removes only the pods that were chosen as targets.
    Targets,
    /// Any pod on the target nodes.
    All,
    /// The kubelet stops reporting, so pods are evicted unless they tolerate that for as long as the fault lasts.
    Impatient,
}

/// What validation, labs, drills and sweeps need to know about a fault. All methods are pure.
pub trait FaultKind {
    /// Lists what is wrong with its options, one line each, with the accepted values.
    fn problems(&self) -> Vec<String> {
        Vec::new()
    }

    /// Checks the rule for its targets, without looking at a cluster.
    ///
    /// # Errors
    /// The fault cannot have this target on any cluster. The message lists the accepted ones.
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError>;

    /// Checks the chosen targets against the observed cluster.
    ///
    /// # Errors
    /// The fault would have no effect on these targets, and why.
    fn applies(&self, _chosen: &Chosen, _view: &ClusterView) -> Result<(), FaultError> {
        Ok(())
    }

    /// The fewest etcd members with which the fault can work.
    fn min_members(&self) -> u8 {
        1
    }

    /// Whether it works on etcd itself, so that a drill must observe etcd to prove and to judge it.
    fn needs_etcd(&self) -> bool {
        false
    }

    /// Whether every target must run a kubelet, which controllers do only on request.
    fn needs_kubelet(&self) -> bool {
        false
    }

    /// Whether a correct program may exit or refuse all work until the repair. Then only its data and its recovery are judged.
    fn may_stop_programs(&self) -> bool {
        false
    }

    /// Whether its repair follows its proof, without a hold.
    fn is_repaired_at_once(&self) -> bool {
        false
    }

    /// Which pods of its nodes it can delete or evict.
    fn removal(&self) -> Option<Removal> {
        None
    }

    /// The disks that must stall before the script begins.
    fn stall(&self, _chosen: &Chosen, _view: &ClusterView) -> Option<Stall> {
        None
    }

    /// How sweeps and searches use the fault. Without a profile, searches never use it, and no optional step shares a node with it.
    fn profile(&self) -> Option<Profile>;

    /// The acts that inject and repair the fault on these targets, and the claims that prove it.
    fn script(&self, scene: &Scene) -> Script;
}

impl Fault {
    /// The implementation of this fault, with its options. A `stall_ms` that is not set becomes 0, which means no stall.
    pub fn kind(&self) -> Box<dyn FaultKind> {
        match *self {
            Fault::Kill { process } => Box::new(kill::Kill { process, graceful: false }),
            Fault::Stop { process } => Box::new(kill::Kill { process, graceful: true }),
            Fault::Pause { process } => Box::new(pause::Pause { process }),
            Fault::Freeze {} => Box::new(freeze::Freeze),
            Fault::PowerOff { .. } => Box::new(power_off::PowerOff { stall_ms: self.stall_ms() }),
            Fault::Crash { .. } => Box::new(crash::Crash { stall_ms: self.stall_ms() }),
            Fault::MoveLeader {} => Box::new(move_leader::MoveLeader),
            Fault::RollingRestart {} => Box::new(rolling_restart::RollingRestart),
            Fault::Upgrade {} => Box::new(upgrade::Upgrade),
            Fault::Flap { times } => Box::new(flap::Flap { times }),
            Fault::Cut { shape, ports } => Box::new(partition_etcd::Cut { shape, ports }),
            Fault::Slow { delay_ms, jitter_ms, loss_percent } => Box::new(slow::Slow { delay_ms, jitter_ms, loss_percent }),
            Fault::StallDisk { disk } => Box::new(stall_disk::StallDisk { disk }),
            Fault::SlowDisk { delay_ms, disk } => Box::new(slow_disk::SlowDisk { delay_ms, disk }),
            Fault::FailDisk { disk } => Box::new(fail_disk::FailDisk { disk }),
            Fault::FillDisk { disk } => Box::new(fill_disk::FillDisk { disk }),
            Fault::DeletePod { force } => Box::new(delete_pod::DeletePod { force }),
            Fault::RolloutRestart {} => Box::new(rollout_restart::RolloutRestart),
            Fault::Reboot {} => Box::new(reboot::Reboot),
            Fault::KillPod { ref container } => Box::new(kill_pod::KillPod { container: container.clone() }),
            Fault::LoseVolume { delete_claim, kill_after_ms } => {
                Box::new(lose_volume::LoseVolume { delete_claim, kill_after_ms })
            }
            Fault::PausePod {} => Box::new(pause_pod::PausePod),
            Fault::Drain {} => Box::new(drain::Drain),
            Fault::Partition { from, direction, together } => Box::new(partition::Partition { from, direction, together }),
            Fault::FillQuota { room_mib } => Box::new(fill_quota::FillQuota { room_mib }),
            Fault::ReplaceMember {} => Box::new(replace_member::ReplaceMember),
            Fault::Restore {} => Box::new(restore::Restore),
            Fault::SkewClock { seconds } => Box::new(skew_clock::SkewClock { seconds }),
            Fault::ExpireCert { seconds } => Box::new(expire_cert::ExpireCert { seconds }),
        }
    }

    /// Its name in [`PRESETS`]. A power cut or a crash has the same name with any stall.
    pub fn preset_name(&self) -> Option<&'static str> {
        PRESETS.into_iter().find_map(|(name, preset)| (preset.or_stall(self.stall_ms()) == self.or_stall(0)).then_some(name))
    }

    /// Whether it affects whole nodes, and not single pods.
    pub fn hits_nodes(&self) -> bool {
        self.kind().accepts(&FaultTarget::Worker).is_ok()
    }

    /// All problems of this fault with this target, one line each.
    pub fn problems(&self, target: &FaultTarget) -> Vec<String> {
        let mut problems = self.kind().problems();
        let is_well_formed = match target {
            FaultTarget::Pod(name) => selector::check_pod_name(name),
            FaultTarget::Link(ends) => check_link(self, ends),
            _ => target.selector().map_or(Ok(()), selector::check),
        };
        match is_well_formed {
            Ok(()) => problems.extend(self.kind().accepts(target).err().map(|error| error.message)),
            Err(why) => problems.push(format!("target: {why}")),
        }
        if matches!(target, FaultTarget::Replicas { numbers, .. } if numbers.is_empty()) {
            problems.push("target: the list of numbers is empty".to_owned());
        }
        problems
    }
}

/// The targets of a fault, and what else its script depends on.
pub struct Scene<'a> {
    /// The rule that has chosen `nodes` and `pods`.
    pub target: &'a FaultTarget,
    /// The target nodes, or the nodes of the target pods.
    pub nodes: &'a [NodeName],
    /// The target pods. The list is empty unless the rule selects pods.
    pub pods: &'a [TargetPod],
    /// All etcd members.
    pub members: &'a [NodeName],
    /// All physical hosts. The list is empty if this computer runs all nodes.
    pub hosts: &'a [HostView],
    /// The cluster's timers, for acts that wait.
    pub timing: &'a Timing,
    /// The path for a snapshot of etcd, if the fault needs one.
    pub snapshot: &'a str,
}

impl Scene<'_> {
    /// Makes one act or claim for each target node.
    fn each_node<T>(&self, make: impl Fn(NodeName) -> T) -> Vec<T> {
        self.nodes.iter().cloned().map(make).collect()
    }

    /// Makes one act or claim for each target pod.
    fn each_pod<T>(&self, make: impl Fn(TargetPod) -> T) -> Vec<T> {
        self.pods.iter().cloned().map(make).collect()
    }

    /// The claims that the etcd members among the targets do not respond.
    fn silent_members(&self) -> Vec<Claim> {
        let members = self.nodes.iter().filter(|node| node.role() == Role::Controller);
        members.map(|node| Claim::Silent { node: node.clone() }).collect()
    }

    /// The hosts that are the target, starting with the host of the first node. The list is empty if the target is not about hosts.
    fn target_hosts(&self) -> Vec<&HostView> {
        if !self.target.is_host() {
            return Vec::new();
        }
        let mut hosts: Vec<&HostView> =
            self.hosts.iter().filter(|host| host.nodes.iter().any(|node| self.nodes.contains(node))).collect();
        hosts.sort_by_key(|host| self.nodes.first().is_none_or(|first| !host.nodes.contains(first)));
        hosts
    }
}

/// The script of a fault on single nodes of the control plane. For pods and hosts, use [`FaultKind::script`].
pub fn script(fault: &Fault, nodes: &[NodeName], members: &[NodeName], timing: &Timing, snapshot: &str) -> Script {
    fault.kind().script(&Scene { target: &FaultTarget::AllMembers, nodes, pods: &[], members, hosts: &[], timing, snapshot })
}

/// The targets that choose a single physical host.
const ONE_HOST: [FaultTarget; 3] = [FaultTarget::Host, FaultTarget::HostOfLeader, FaultTarget::HostOfVip];

/// Refuses a target that is not among the `accepted` ones, and gives `why` as the reason.
fn only(target: &FaultTarget, why: &str, accepted: &[FaultTarget]) -> Result<(), FaultError> {
    if accepted.contains(target) {
        return Ok(());
    }
    let names: Vec<&str> = accepted.iter().map(FaultTarget::as_str).collect();
    Err(FaultError::user(format!("target: {why}; accepted: {}", names.join(", "))))
}

/// Other faults would hit both ends instead of the link. Only between controllers is there always traffic to prove a fault.
fn check_link(fault: &Fault, [one, other]: &[NodeName; 2]) -> Result<(), FaultError> {
    if !matches!(fault, Fault::Slow { .. } | Fault::Cut { shape: Shape::Bridge, .. }) {
        return Err(FaultError::user("this fault does not affect a single link; accepted: slow, and cut with the shape bridge"));
    }
    if one == other || one.role() != Role::Controller || other.role() != Role::Controller {
        return Err(FaultError::user("a link has two different controllers as its ends; for a worker, use partition"));
    }
    Ok(())
}

/// Accepts only the targets that always choose etcd members.
fn only_members(target: &FaultTarget, why: &str) -> Result<(), FaultError> {
    match target {
        FaultTarget::Node(node) if node.role() == Role::Controller => Ok(()),
        _ => only(target, why, &FaultTarget::MEMBERS),
    }
}

/// Refuses the targets that choose pods or physical hosts.
fn only_nodes(target: &FaultTarget) -> Result<(), FaultError> {
    if target.is_pods() {
        return Err(FaultError::user("target: this fault affects nodes; use node-of"));
    }
    if target.is_host() {
        return Err(FaultError::user("target: this fault needs single nodes, such as leader, worker or node-of"));
    }
    Ok(())
}

/// Accepts only the targets that can choose pods.
fn only_pods(target: &FaultTarget) -> Result<(), FaultError> {
    if target.is_pods() || target.needs_drill() || matches!(target, FaultTarget::Replicas { .. }) {
        return Ok(());
    }
    Err(FaultError::user(
        "target: this fault affects pods; accepted: { pods = \"…\" }, { one-pod = \"…\" } or { pod = \"NAME\" }",
    ))
}

/// Accepts only the targets that choose nodes on which this process can run.
fn only_nodes_of(process: Process, target: &FaultTarget) -> Result<(), FaultError> {
    match process {
        // With `--controller-kubelet`, all members have one.
        Process::Kubelet if target.is_members() && *target != FaultTarget::AllMembers => {
            only(target, "kubelet runs only on workers", &[FaultTarget::Worker, FaultTarget::BusiestWorker])
        }
        Process::Kubelet => only_nodes(target),
        _ if target.is_worker() => only_members(target, &format!("{process} runs only on controllers")),
        _ => only_members(target, NEEDS_MEMBERS),
    }
}

const NEEDS_MEMBERS: &str = "this fault needs etcd members";
