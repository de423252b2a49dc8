//! `crash`: does to the volumes of a node what a power cut does, without the boot. `crash.sh` has the steps on the node.
//!
//! ```text
//! stall ─► freeze the pods ─► kill them and the kubelet ─► fail the disk, unmount ─► hold ─► mount, start the kubelet
//!                                                               └─ the old file system is still in use ─► a real power cut
//! ```

use super::disk::{check_has_volumes, release};
use super::only_nodes;
use super::power_off::{cut_power, power_on, stall_problem};
use crate::kinds::{FaultKind, Removal, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::disk::{DataDisk, Stall};
use crate::model::error::FaultError;
use crate::model::fault::Fault;
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget};
use crate::model::view::ClusterView;
use crate::vms::{STATE_DIR, TargetVms};
use futures::future::join_all;
use ktcw_model::host::DomainState;
use ktcw_model::spec::NodeName;
use std::time::Duration;

/// The directory `state` of `crash.sh`.
pub(crate) const STATE: &str = "/run/ktcw-drill/crash";

/// The timeout for one step on a node, which may wait 10 s for the old file system to go, or replay a long journal.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Sweeps and searches choose its stall.
pub(super) const PRESET: Preset = ("crash", Fault::Crash { stall_ms: None });

pub(super) struct Crash {
    pub stall_ms: u32,
}

impl FaultKind for Crash {
    fn problems(&self) -> Vec<String> {
        Vec::from_iter(stall_problem(self.stall_ms))
    }

    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_nodes(target)
    }

    fn applies(&self, chosen: &Chosen, view: &ClusterView) -> Result<(), FaultError> {
        check_has_volumes(chosen, view)
    }

    fn stall(&self, chosen: &Chosen, _: &ClusterView) -> Option<Stall> {
        let disks = chosen.nodes.iter().map(|node| (node.clone(), DataDisk::Volumes)).collect();
        (self.stall_ms > 0).then_some(Stall { disks, ms: self.stall_ms })
    }

    /// The kubelet is down until the repair.
    fn removal(&self) -> Option<Removal> {
        Some(Removal::Impatient)
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Crash,
            tolerates: &[],
            position: Position::Anywhere,
            weight: 4,
            holds_s: &[1, 1, 10],
            min_hold_s: 0,
            cuts_power: true,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(
            vec![Act::CrashVolumes { nodes: scene.nodes.to_vec() }],
            scene.each_node(|node| Claim::VolumesDiscarded { node }),
            scene.each_node(|node| Act::RemountVolumes { node }),
        )
    }
}

/// The power cut that must follow a crash, for the nodes of those claims that could not be proven. Returns `None` if none of the claims
/// is about a crash.
pub fn fallback<'a>(unproven: impl IntoIterator<Item = &'a Claim>) -> Option<Script> {
    let mut nodes = Vec::new();
    for claim in unproven {
        if let Claim::VolumesDiscarded { node } = claim {
            nodes.push(node.clone());
        }
    }
    if nodes.is_empty() {
        return None;
    }
    let claims = nodes.iter().cloned().map(|node| Claim::PoweredOff { node }).collect();
    let repair = nodes.iter().cloned().map(|node| Act::PowerOn { node }).collect();
    Some(Script::new(vec![Act::CutPower { nodes }], claims, repair))
}

/// The script of a crash, in which its [`fallback`] replaces the proof and the repair of some nodes.
pub fn with_fallback(mut crash: Script, power_cut: &Script) -> Script {
    let off = power_cut.touches();
    crash.claims.retain(|claim| !matches!(claim, Claim::VolumesDiscarded { node } if off.contains(node)));
    crash.repair.retain(|act| !matches!(act, Act::RemountVolumes { node } if off.contains(node)));
    crash.inject.extend_from_slice(&power_cut.inject);
    crash.claims.extend_from_slice(&power_cut.claims);
    crash.repair.extend_from_slice(&power_cut.repair);
    crash
}

/// The script that calls functions of `crash.sh`, if a crash has begun. The lock keeps a repair from overtaking the injection.
fn call(functions: &str) -> String {
    format!(
        "if [ -e {STATE} ]; then exec 9<{STATE}; flock 9; fi\nif [ -e {STATE}/functions ]; then . {STATE}/functions; {functions}; exit; fi\n"
    )
}

/// Crashes the volumes of all these nodes.
pub(crate) async fn crash(vms: &TargetVms, nodes: &[NodeName]) -> Result<(), FaultError> {
    let pod_cgroups = run_on_all(vms, nodes, &format!("{}prepare\n", include_str!("crash.sh"))).await?;
    if pod_cgroups.is_empty() {
        run_on_all(vms, nodes, &format!("rm -r {STATE}\n")).await?;
        return Err(FaultError::not_applicable("no pod there has a volume on the volume disk"));
    }
    if nodes.len() > 1 {
        // No pod may die before those on all nodes are frozen, because the others would see that, and react.
        run_on_all(vms, nodes, &call("freeze")).await?;
        run_on_all(vms, nodes, &call("discard")).await?;
    } else {
        run_on_all(vms, nodes, &call("freeze; discard")).await?;
    }
    Ok(())
}

/// Runs a script on all nodes at once, and returns their outputs one after another.
async fn run_on_all(vms: &TargetVms, nodes: &[NodeName], script: &str) -> Result<String, FaultError> {
    let script = format!("set -e\n{script}");
    let outputs = join_all(nodes.iter().map(|node| vms.within(TIMEOUT, node, script.clone()))).await;
    outputs.into_iter().map(|output| Ok(output?.stdout_text())).collect()
}

/// Checks that the kernel has dropped the old file system, and with it all unflushed data.
pub(crate) async fn prove(vms: &TargetVms, node: &NodeName) -> Result<Proof, FaultError> {
    let held = vms.output(node, call("! is_discarded || echo discarded")).await?.trim() == "discarded";
    let evidence = if held { "nothing has its device open" } else { "something still uses it" };
    Ok(Proof { held, evidence: evidence.to_owned() })
}

/// The IDs of the containers that the current crash or loss of volumes has killed. A node can have only one of these faults.
pub(crate) async fn killed_containers(vms: &TargetVms, node: &NodeName) -> Result<Vec<String>, FaultError> {
    Ok(vms.on(node, format!("cat {STATE_DIR}/*/containers\n")).await?.stdout_text().lines().map(str::to_owned).collect())
}

/// The script that calls `remount` of `crash.sh`, with `then` appended to that command. If no crash has followed the stall, it only
/// ends the stall.
fn remount_script(then: &str) -> String {
    format!("set -e\n{}rm -rf {STATE}\n{}", call(&format!("remount{then}")), release(DataDisk::Volumes))
}

/// The repair for the timer in the guest. Without the host, only a reset of the VM can drop a file system that is still in use.
pub(crate) fn remount_in_guest() -> String {
    remount_script(" | if grep -q held; then echo b >/proc/sysrq-trigger; fi")
}

/// Repairs a crash. Cuts the node's power if something still uses the old file system, and starts a node that is off.
pub(crate) async fn remount(vms: &TargetVms, node: &NodeName) -> Result<(), FaultError> {
    if vms.states().await?.get(node) == Some(&DomainState::Running) {
        if !vms.within(TIMEOUT, node, remount_script("")).await?.stdout_text().contains("held") {
            return Ok(());
        }
        cut_power(vms, std::slice::from_ref(node)).await?;
    }
    power_on(vms, node).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::time_bounds::Timing;

    #[test]
    fn only_a_node_without_proof_loses_its_power() {
        let [proven, held] = [0, 1].map(NodeName::worker);
        let crash = crate::kinds::script(&PRESET.1, &[proven.clone(), held.clone()], &[], &Timing::native(), "");
        assert_eq!(fallback(&[Claim::Drained { node: held.clone() }]), None);
        let both = with_fallback(crash.clone(), &fallback(&crash.claims[1..]).expect("a power cut"));
        assert_eq!(both.inject[1..], [Act::CutPower { nodes: vec![held.clone()] }]);
        assert_eq!(both.claims, [Claim::VolumesDiscarded { node: proven.clone() }, Claim::PoweredOff { node: held.clone() }]);
        assert_eq!(both.repair, [Act::RemountVolumes { node: proven }, Act::PowerOn { node: held }]);
    }
}
