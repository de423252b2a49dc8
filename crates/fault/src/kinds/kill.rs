//! `kill` and `stop`: a process of the control plane, or a kubelet, ends and stays down until the repair.

use super::only_nodes_of;
use crate::kinds::{FaultKind, Removal, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::Process;
use crate::model::injector::Proof;
use crate::model::profile::Profile;
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use crate::vms::TargetVms;
use ktcw_model::spec::NodeName;

/// Defines the shell function `processes`.
pub(crate) const PROCESSES: &str = include_str!("processes.sh");
/// Defines the shell function `is_joining`.
pub(crate) const IS_JOINING: &str = include_str!("is_joining.sh");

pub(super) struct Kill {
    pub process: Process,
    pub graceful: bool,
}

impl FaultKind for Kill {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_nodes_of(self.process, target)
    }

    fn needs_kubelet(&self) -> bool {
        self.process == Process::Kubelet
    }

    fn removal(&self) -> Option<Removal> {
        (self.process == Process::Kubelet).then_some(Removal::Impatient)
    }

    fn profile(&self) -> Option<Profile> {
        None
    }

    fn script(&self, scene: &Scene) -> Script {
        let Kill { process, graceful } = *self;
        let mut claims = scene.each_node(|node| Claim::Down { node, process });
        if process == Process::Etcd {
            claims.extend(scene.silent_members());
        }
        let inject = scene.each_node(|node| Act::Down { node, process, graceful });
        Script::new(inject, claims, scene.each_node(|node| Act::Start { node, process }))
    }
}

/// The script that stops a unit gracefully.
pub(crate) fn stop(process: Process) -> String {
    format!("systemctl stop {process}.service\n")
}

/// The script that kills a unit's processes. It also stops the unit, which keeps systemd from restarting it after a second.
pub(crate) fn kill(process: Process) -> String {
    format!("systemctl kill --signal=KILL {process}.service || true\n{}", stop(process))
}

/// The script that starts a unit. It does not wait, because etcd is only ready once it has a quorum, which may need the next member.
/// It refuses to start etcd without data, which could take part in creating a new, empty cluster.
pub(crate) fn start(process: Process) -> String {
    let unit =
        format!("systemctl reset-failed {process}.service 2>/dev/null || true\nsystemctl start --no-block {process}.service\n");
    if process != Process::Etcd {
        return unit;
    }
    format!("{IS_JOINING}{}{unit}", include_str!("before_etcd_start.sh"))
}

/// Checks that the unit is inactive or has failed, and that no process of it is left.
pub(crate) async fn prove_down(vms: &TargetVms, node: &NodeName, process: Process) -> Result<Proof, FaultError> {
    let unit = ObservedUnit::read(vms, node, process).await?;
    let held = matches!(unit.state.as_str(), "inactive" | "failed") && unit.processes == 0;
    Ok(Proof { held, evidence: unit.describe() })
}

/// Checks that the unit is active and has a process.
pub(crate) async fn prove_running(vms: &TargetVms, node: &NodeName, process: Process) -> Result<Proof, FaultError> {
    let unit = ObservedUnit::read(vms, node, process).await?;
    Ok(Proof { held: unit.state == "active" && unit.processes > 0, evidence: unit.describe() })
}

/// A systemd unit at one moment.
struct ObservedUnit {
    /// systemd's `ActiveState`.
    state: String,
    processes: usize,
}

impl ObservedUnit {
    async fn read(vms: &TargetVms, node: &NodeName, process: Process) -> Result<ObservedUnit, FaultError> {
        let output =
            vms.output(node, format!("{PROCESSES}systemctl show -P ActiveState {process}\nprocesses {process}\n")).await?;
        let (state, processes) = output.split_once('\n').unwrap_or((&output, ""));
        Ok(ObservedUnit { state: state.to_owned(), processes: processes.lines().count() })
    }

    fn describe(&self) -> String {
        format!("unit {}, {} processes", self.state, self.processes)
    }
}
