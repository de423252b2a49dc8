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
use crate::vms::{ETCD_DIR, HAS_DATA, JOINING, OVERRIDE, PROCESSES, Vms};
use ktcw_model::spec::NodeName;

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

pub(crate) fn down(process: Process, graceful: bool) -> String {
    // The `stop` keeps systemd from restarting the service after a second.
    let kill = if graceful { String::new() } else { format!("systemctl kill --signal=KILL {process}.service || true\n") };
    format!("{kill}systemctl stop {process}.service\n")
}

/// Starts a unit without waiting for it, because etcd is only ready once it has a quorum, which may need the next member. Refuses
/// to start etcd without data: it could take part in creating a new, empty cluster.
pub(crate) fn start(process: Process) -> String {
    let unit =
        format!("systemctl reset-failed {process}.service 2>/dev/null || true\nsystemctl start --no-block {process}.service\n");
    if process != Process::Etcd {
        return unit;
    }
    format!(
        "if ! mountpoint -q {ETCD_DIR}; then systemctl start var-lib-etcd.mount; fi\n\
         if ! {{ {HAS_DATA}; }}; then echo 'etcd has no data here, and would start as a new, empty member' >&2; exit 1; fi\n\
         if {JOINING}; then rm -f {OVERRIDE}; systemctl daemon-reload; fi\n{unit}"
    )
}

/// Whether the process runs, or, without `should_run`, whether it is down.
pub(crate) async fn prove(vms: &Vms, node: &NodeName, process: Process, should_run: bool) -> Result<Proof, FaultError> {
    let seen = vms.output(node, format!("{PROCESSES}systemctl show -P ActiveState {process}\nprocesses {process}\n")).await?;
    let (unit, running) = seen.split_once('\n').unwrap_or((&seen, ""));
    let count = running.lines().count();
    let held = if should_run { unit == "active" && count > 0 } else { ["inactive", "failed"].contains(&unit) && count == 0 };
    Ok(Proof { held, evidence: format!("unit {unit}, {count} processes") })
}
