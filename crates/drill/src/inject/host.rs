//! Acts on a whole host: its power, with the user's own commands or by switching off its VMs.

use super::Vms;
use crate::model::hosts::HostView;
use crate::model::injector::Proof;
use crate::model::script_actions::Act;
use futures::future::join_all;
use ktcw_clients::hosts::Shell;
use ktcw_clients::libvirt::blocking;
use ktcw_clients::libvirt::fleet::Member;
use ktcw_clients::ssh::quote;
use ktcw_model::host::Cause;
use ktcw_model::spec::{HostName, NodeName};
use ktcw_model::wait::{Readiness, until};
use std::sync::Arc;
use std::time::Duration;

/// The user's command may only begin a shutdown.
const OFF_TIMEOUT: Duration = Duration::from_secs(120);
/// Servers test their memory for minutes.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);

impl Vms {
    pub(super) fn host_views(&self) -> Vec<HostView> {
        let Some(placement) = &self.plan.spec.placement else { return Vec::new() };
        let view = |name: &HostName| HostView {
            name: name.clone(),
            nodes: placement.nodes_on(name).cloned().collect(),
            real_power: self.for_real,
        };
        placement.hosts.keys().map(view).filter(|host| !host.nodes.is_empty()).collect()
    }

    pub(super) async fn power_off_host(&self, host: &HostName, nodes: &[NodeName], for_real: bool) -> Result<(), String> {
        if !for_real {
            let acts: Vec<Act> = nodes.iter().map(|node| Act::PowerOff { node: node.clone() }).collect();
            return join_all(acts.iter().map(|act| self.vm(act))).await.into_iter().collect();
        }
        let member = self.member(host)?;
        run_command("run the power-off command", member.entry.power_off.as_deref()).await?;
        let is_off = || async {
            match probe(&member).await {
                Err((Cause::NoAnswer, _)) => Readiness::Ready(()),
                _ => Readiness::NotYet("it still answers".to_owned()),
            }
        };
        until(format!("host {host} to power off"), OFF_TIMEOUT, Duration::from_millis(200), |_| (), is_off)
            .await
            .map_err(|late| late.to_string())?;
        join_all(nodes.iter().map(|node| self.guest.forget(node))).await;
        Ok(())
    }

    /// Waits until the host's libvirt answers. Does not run the command for a host that is on, because it may toggle the power.
    pub(super) async fn power_on_host(&self, host: &HostName) -> Result<(), String> {
        let member = self.member(host)?;
        if let Err((Cause::NoAnswer, _)) = probe(&member).await {
            run_command("run the power-on command", member.entry.power_on.as_deref()).await?;
        }
        let is_on = || async { probe(&member).await.map_or_else(|(_, detail)| Readiness::NotYet(detail), Readiness::Ready) };
        until(format!("host {host} to boot"), BOOT_TIMEOUT, Duration::from_secs(1), |_| (), is_on)
            .await
            .map_err(|late| late.to_string())
    }

    pub(super) async fn prove_host_down(&self, host: &HostName) -> Result<Proof, String> {
        Ok(match probe(&self.member(host)?).await {
            Ok(()) => Proof { held: false, evidence: "its libvirt answers".to_owned() },
            Err((cause, evidence)) => Proof { held: cause == Cause::NoAnswer, evidence },
        })
    }

    fn member(&self, host: &HostName) -> Result<Arc<Member>, String> {
        let fleet = self.host.fleet().ok_or("the cluster has no hosts")?;
        fleet.member(host).cloned().map_err(|error| error.to_string())
    }
}

/// Opens a new connection to the host's libvirt.
async fn probe(member: &Arc<Member>) -> Result<(), (Cause, String)> {
    let member = member.clone();
    let connected = blocking(move || {
        member.disconnect();
        member.libvirt().map(drop)
    });
    connected.await.map_err(|error| {
        error.outage().map_or_else(|| (Cause::Libvirt, error.to_string()), |outage| (outage.cause, outage.detail))
    })
}

/// Errors do not show the command, which may contain a password.
async fn run_command(action: &'static str, command: Option<&str>) -> Result<(), String> {
    let script =
        format!("sh -c {} || exit 1", quote(command.ok_or("the host has no such command; see ktcw-vm host add --help")?));
    blocking(move || Shell::Local.run(action, &script)).await.map(drop).map_err(|error| error.to_string())
}
