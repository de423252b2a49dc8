//! `power-off`: VMs lose their power at one instant, optionally after their disks have stalled.
//! With `--for-real`, the user's own commands switch off a whole host.

use super::{ONE_HOST, only, only_nodes};
use crate::kinds::{FaultKind, Removal, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::disk::{DataDisk, Stall};
use crate::model::error::FaultError;
use crate::model::fault::{Fault, MAX_STALL_MS};
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget};
use crate::model::view::{ClusterView, HostView};
use crate::vms::TargetVms;
use futures::future::{join_all, try_join_all};
use ktcw_adapters::hosts::Shell;
use ktcw_adapters::libvirt::fleet::Member;
use ktcw_adapters::libvirt::{Host, blocking, ensure_pools_and_network};
use ktcw_adapters::ssh::quote;
use ktcw_model::host::{Done, HostError, OutageCause, Owner};
use ktcw_model::plan::{DomainPlan, Plan};
use ktcw_model::spec::{HostName, NodeName, Role};
use ktcw_model::wait::{Readiness, until};
use std::sync::Arc;
use std::time::Duration;

/// How long a host may take to go off. The user's command may only begin a shutdown.
const OFF_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a host may take to boot. Servers test their memory for minutes.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);

/// Sweeps and searches choose its stall.
pub(super) const PRESET: Preset = ("power-off", Fault::PowerOff { stall_ms: None });

pub(super) struct PowerOff {
    pub stall_ms: u32,
}

impl FaultKind for PowerOff {
    fn problems(&self) -> Vec<String> {
        Vec::from_iter(stall_problem(self.stall_ms))
    }

    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        if target.is_host() { only(target, "only one host can lose power", &ONE_HOST) } else { only_nodes(target) }
    }

    fn stall(&self, chosen: &Chosen, view: &ClusterView) -> Option<Stall> {
        let members =
            chosen.nodes.iter().filter(|node| node.role() == Role::Controller).map(|node| (node.clone(), DataDisk::Etcd));
        let kubelets = view.kubelets().filter(|node| chosen.nodes.contains(node)).map(|node| (node.clone(), DataDisk::Volumes));
        (self.stall_ms > 0).then(|| Stall { disks: members.chain(kubelets).collect(), ms: self.stall_ms })
    }

    fn removal(&self) -> Option<Removal> {
        Some(Removal::Impatient)
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Power,
            tolerates: &[],
            position: Position::Anywhere,
            weight: 1,
            holds_s: &[1, 1, 10],
            min_hold_s: 0,
            cuts_power: true,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        let nodes = scene.nodes.to_vec();
        let mut script = Script::new(
            vec![Act::CutPower { nodes: nodes.clone() }],
            scene.each_node(|node| Claim::PoweredOff { node }),
            scene.each_node(|node| Act::PowerOn { node }),
        );
        if let [HostView { name: host, real_power: true, .. }] = scene.target_hosts()[..] {
            script.inject = vec![Act::PowerOffHost { host: host.clone(), nodes: nodes.clone() }];
            script.claims = vec![Claim::HostDown { host: host.clone(), nodes: nodes.clone() }];
            script.repair.insert(0, Act::PowerOnHost { host: host.clone(), nodes });
        }
        script.claims.extend([scene.silent_members(), scene.each_node(|node| Claim::Booted { node })].concat());
        script
    }
}

/// What is wrong with the option `stall_ms`, if anything.
pub(super) fn stall_problem(stall_ms: u32) -> Option<String> {
    (stall_ms > MAX_STALL_MS).then(|| format!("fault.stall_ms: {stall_ms} is too long; accepted: 0 to {MAX_STALL_MS}"))
}

/// Switches these VMs off, at what is one instant for them.
pub(crate) async fn cut_power(vms: &TargetVms, nodes: &[NodeName]) -> Result<(), FaultError> {
    // All are suspended first. Ending QEMU takes so long that a VM would see the others die, and react.
    if nodes.len() > 1 {
        try_join_all(nodes.iter().map(|node| super::freeze::suspend(vms, node))).await?;
    }
    join_all(nodes.iter().map(|node| switch_off(vms, node))).await.into_iter().collect()
}

async fn switch_off(vms: &TargetVms, node: &NodeName) -> Result<(), FaultError> {
    vms.with_domain(node, |host, domain, owner| host.power_off(domain, owner)).await?;
    // An existing connection would only notice by a timeout.
    vms.guest.forget(node).await;
    Ok(())
}

/// Starts a VM without waiting for its boot, and remembers that its clock must be set.
pub(crate) async fn power_on(vms: &TargetVms, node: &NodeName) -> Result<(), FaultError> {
    vms.guest.forget(node).await;
    let plan = vms.plan.clone();
    let name = node.clone();
    vms.with_domain(node, move |host, domain, owner| start_domain(host, &plan, domain, &name, owner)).await?;
    vms.switched_on().insert(node.clone());
    Ok(())
}

/// Starts a VM. Defines it again, with its existing disks, if it is missing in libvirt.
fn start_domain(host: &dyn Host, plan: &Plan, domain: &DomainPlan, node: &NodeName, owner: &Owner) -> Result<Done, HostError> {
    ensure_pools_and_network(host, plan, owner)?;
    match host.ensure_running(domain, owner) {
        Err(HostError::Missing { .. }) => {
            host.ensure_domain(domain, &plan.storage, node, owner)?;
            host.ensure_running(domain, owner)
        }
        done => done,
    }
}

impl TargetVms {
    /// Runs the user's command that cuts the power of a host, and waits until the host no longer answers.
    pub(crate) async fn power_off_host(&self, host: &HostName, nodes: &[NodeName]) -> Result<(), FaultError> {
        let member = self.member(host)?;
        run_command("run the power-off command", member.entry.power_off.as_deref()).await?;
        let off = until(
            format!("host {host} to power off"),
            OFF_TIMEOUT,
            Duration::from_millis(200),
            |_| (),
            || async {
                match probe(&member).await {
                    HostState::Down(_) => Readiness::Ready(()),
                    HostState::Up | HostState::Unusable(_) => Readiness::NotYet("it still answers".to_owned()),
                }
            },
        );
        off.await.map_err(FaultError::ours)?;
        join_all(nodes.iter().map(|node| self.guest.forget(node))).await;
        Ok(())
    }

    /// Runs the user's command that restores the power of a host, and waits until its libvirt answers. Does not run the command for a
    /// host that is on, because it may toggle the power.
    pub(crate) async fn power_on_host(&self, host: &HostName) -> Result<(), FaultError> {
        let member = self.member(host)?;
        if let HostState::Down(_) = probe(&member).await {
            run_command("run the power-on command", member.entry.power_on.as_deref()).await?;
        }
        let on = until(
            format!("host {host} to boot"),
            BOOT_TIMEOUT,
            Duration::from_secs(1),
            |_| (),
            || async {
                match probe(&member).await {
                    HostState::Up => Readiness::Ready(()),
                    HostState::Down(detail) | HostState::Unusable(detail) => Readiness::NotYet(detail),
                }
            },
        );
        on.await.map_err(FaultError::ours)
    }

    pub(crate) async fn prove_host_down(&self, host: &HostName) -> Result<Proof, FaultError> {
        Ok(match probe(&self.member(host)?).await {
            HostState::Up => Proof { held: false, evidence: "its libvirt answers".to_owned() },
            HostState::Unusable(evidence) => Proof { held: false, evidence },
            HostState::Down(evidence) => Proof { held: true, evidence },
        })
    }

    fn member(&self, host: &HostName) -> Result<Arc<Member>, FaultError> {
        let fleet = self.host.fleet().ok_or_else(|| FaultError::ours("the cluster has no hosts"))?;
        fleet.member(host).cloned().map_err(FaultError::ours)
    }
}

/// What an attempt to connect says about a physical host.
enum HostState {
    /// Its libvirt answers.
    Up,
    /// The host does not answer at all. The text has the details.
    Down(String),
    /// The connection fails for another reason, so the host may well have power.
    Unusable(String),
}

/// Opens a new connection to the host's libvirt.
async fn probe(member: &Arc<Member>) -> HostState {
    let member = member.clone();
    let connected = blocking(move || {
        member.disconnect();
        member.libvirt().map(drop)
    });
    let Err(error) = connected.await else { return HostState::Up };
    match error.outage() {
        Some(outage) if outage.cause == OutageCause::NoAnswer => HostState::Down(outage.detail),
        Some(outage) => HostState::Unusable(outage.detail),
        None => HostState::Unusable(error.to_string()),
    }
}

/// Runs a command of the user on this computer. Errors do not show the command, which may contain a password.
async fn run_command(action: &'static str, command: Option<&str>) -> Result<(), FaultError> {
    let command = command.ok_or_else(|| FaultError::user("the host has no such command; see ktcw-vm host add --help"))?;
    let script = format!("sh -c {} || exit 1", quote(command));
    blocking(move || Shell::Local.run(action, &script)).await.map(drop).map_err(FaultError::ours)
}
