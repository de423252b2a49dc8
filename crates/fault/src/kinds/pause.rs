//! `pause`: a process gets SIGSTOP. Its connections stay open, but it does not respond.

use super::kill::PROCESSES;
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
use crate::vms::{TargetVms, one_line_or};
use ktcw_model::spec::NodeName;

pub(super) struct Pause {
    pub process: Process,
}

impl FaultKind for Pause {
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
        let process = self.process;
        let mut claims = scene.each_node(|node| Claim::Paused { node, process });
        if process == Process::Etcd {
            claims.extend(scene.silent_members());
        }
        let inject = scene.each_node(|node| Act::Pause { node, process });
        Script::new(inject, claims, scene.each_node(|node| Act::Continue { node, process }))
    }
}

pub(crate) fn pause(process: Process) -> String {
    format!("systemctl kill --signal=STOP {process}.service\n")
}

pub(crate) fn resume(process: Process) -> String {
    format!("systemctl kill --signal=CONT {process}.service\n")
}

/// Checks that the unit has processes, and that all are in the kernel's state `T`, which means stopped by a signal.
pub(crate) async fn prove(vms: &TargetVms, node: &NodeName, process: Process) -> Result<Proof, FaultError> {
    let seen = vms.output(node, format!("{PROCESSES}processes {process}\n")).await?;
    let states: Vec<&str> = seen.lines().filter_map(|line| line.split(' ').nth(1)).collect();
    let held = !states.is_empty() && states.iter().all(|state| *state == "T");
    Ok(Proof { held, evidence: one_line_or(&seen, "no process") })
}
