//! Acts performed through libvirt: suspend, resume, power off and power on.

use super::Vms;
use crate::model::script_actions::Act;
use ktcw_clients::libvirt::{CALL_TIMEOUT, Host, blocking, ensure_pools_and_network};
use ktcw_model::host::HostError;
use ktcw_model::host::{DomainState, Done, Owner};
use ktcw_model::host_time;
use ktcw_model::plan::{DomainPlan, Plan};
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;
use std::sync::PoisonError;
use tokio::sync::OwnedMutexGuard;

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

impl Vms {
    pub(super) async fn vm(&self, act: &Act) -> Result<(), String> {
        match act {
            Act::Suspend { node } => self.with_domain(node, |host, domain, owner| host.suspend(domain, owner)).await,
            Act::Resume { node } => {
                self.with_domain(node, |host, domain, owner| host.resume(domain, owner)).await?;
                self.set_clock(&Act::SetClock { node: node.clone() }).await
            }
            Act::PowerOff { node } => {
                self.with_domain(node, |host, domain, owner| host.power_off(domain, owner)).await?;
                // An existing connection would only notice by a timeout.
                self.guest.forget(node).await;
                Ok(())
            }
            Act::PowerOn { node } => {
                self.guest.forget(node).await;
                let (plan, name) = (self.plan.clone(), node.clone());
                self.with_domain(node, move |host, domain, owner| start_domain(host, &plan, domain, &name, owner)).await?;
                self.switched_on().insert(node.clone());
                Ok(())
            }
            other => Err(format!("{other} cannot be done through libvirt")),
        }
    }

    async fn with_domain<T: Send + 'static>(
        &self,
        node: &NodeName,
        work: impl FnOnce(&dyn Host, &DomainPlan, &Owner) -> Result<T, HostError> + Send + 'static,
    ) -> Result<(), String> {
        let (host, domain, owner) = (self.host.clone(), self.node(node)?.domain.clone(), self.owner.clone());
        let guard = self.lock_domain(node).await?;
        let done = blocking(move || {
            let done = work(&*host, &domain, &owner);
            // Held until the call ends, even if the caller has stopped waiting.
            drop(guard);
            done
        });
        done.await.map(|_| ()).map_err(|error| error.to_string())
    }

    /// Waits for the previous libvirt call about this VM. After Ctrl-C during a power-off, the call continues in the
    /// background: without the lock, the repair would find the VM running, and it would go off afterwards.
    async fn lock_domain(&self, node: &NodeName) -> Result<OwnedMutexGuard<()>, String> {
        let lock = self.domain_locks.lock().unwrap_or_else(PoisonError::into_inner).entry(node.clone()).or_default().clone();
        let waited = host_time::timeout(CALL_TIMEOUT, lock.lock_owned()).await;
        waited.map_err(|_| format!("{node}: an earlier call to libvirt has not ended within {} s", CALL_TIMEOUT.as_secs()))
    }

    /// State of each node's VM. VMs missing in libvirt are left out.
    pub(super) async fn states(&self) -> Result<BTreeMap<NodeName, DomainState>, String> {
        let host = self.host.clone();
        let seen = blocking(move || host.observe()).await.map_err(|error| error.to_string())?;
        Ok(self.plan.nodes.iter().filter_map(|node| Some((node.name.clone(), seen.state_of(&node.domain)?))).collect())
    }
}
