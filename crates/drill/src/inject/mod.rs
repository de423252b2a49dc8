//! Injects faults into VMs through SSH and libvirt, and observes their effects.

mod application;
mod data;
pub mod etcd_cluster;
mod guest;
mod host;
pub mod kube;
mod load_balancer;
pub mod log;
mod probe;
pub mod shell;
pub mod vm;

use crate::model::drill::Process;
use crate::model::hosts::HostView;
use crate::model::injector::{InjectError, Injector, Leftover, ObservedProcess, Proof};
use crate::model::script_actions::{Act, Claim};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use jiff::Timestamp;
use ktcw_clients::kube::Api;
use ktcw_clients::libvirt::Host;
use ktcw_clients::ssh::{Cmd, Guest, Output, run_ok};
use ktcw_model::host::Owner;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::{NodeName, Role};
use ktcw_pki::Keyring;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The VMs of a cluster, as targets of faults.
pub struct Vms {
    pub plan: Arc<Plan>,
    pub host: Arc<dyn Host>,
    pub guest: Arc<dyn Guest>,
    /// Only faults on pods need it.
    pub api: Option<Api>,
    pub owner: Owner,
    pub keyring: Arc<Keyring>,
    /// Clock of the host. Guest clocks are set to it.
    pub clock: fn() -> Timestamp,
    /// End of each member's log when the run began, as a journal cursor.
    pub logs_from: Mutex<BTreeMap<NodeName, String>>,
    /// VMs that were powered on and whose clocks are not set yet. Hardware clocks only provide whole seconds.
    pub switched_on: Mutex<BTreeSet<NodeName>>,
    /// Allows one libvirt call per VM at a time.
    pub domain_locks: Mutex<BTreeMap<NodeName, Arc<tokio::sync::Mutex<()>>>>,
    /// Cut the power of hosts with the user's own commands.
    pub for_real: bool,
}

impl Vms {
    fn node(&self, name: &NodeName) -> Result<&NodePlan, String> {
        self.plan.node(name).ok_or_else(|| format!("the cluster has no node {name}"))
    }

    fn switched_on(&self) -> MutexGuard<'_, BTreeSet<NodeName>> {
        // Each change is a single call, so the set is consistent even after a panic.
        self.switched_on.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn logs_from(&self) -> MutexGuard<'_, BTreeMap<NodeName, String>> {
        self.logs_from.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Timeout for a script on a node.
    fn deadline(&self) -> Duration {
        self.plan.timers.probe_deadline()
    }

    /// Runs a script that must succeed.
    async fn on(&self, node: &NodeName, script: String) -> Result<Output, String> {
        self.within(self.deadline(), node, script).await
    }

    /// Like `on`, with another timeout.
    async fn within(&self, deadline: Duration, node: &NodeName, script: String) -> Result<Output, String> {
        run_ok(&*self.guest, node, Cmd::script(script, deadline)).await.map_err(|error| error.to_string())
    }

    async fn act(&self, act: &Act) -> Result<(), String> {
        match act {
            Act::Suspend { .. } | Act::Resume { .. } | Act::PowerOff { .. } | Act::PowerOn { .. } => self.vm(act).await,
            Act::PowerOffHost { host, nodes, for_real } => self.power_off_host(host, nodes, *for_real).await,
            Act::PowerOnHost { host, .. } => self.power_on_host(host).await,
            Act::SkewClock { .. } | Act::SetClock { .. } => self.set_clock(act).await,
            Act::ExpireCert { node, seconds } => self.expire_cert(node, *seconds).await,
            Act::RenewCert { node } => self.renew_cert(node).await,
            Act::RestoreData { nodes, snapshot } => self.restore(nodes, snapshot).await,
            Act::CutPower { nodes } => self.cut_power(nodes).await,
            Act::DeletePod { pod } => self.delete_pod(pod).await,
            Act::Drain { node } => self.drain(node).await,
            Act::Uncordon { node } => self.cordon(node, false).await,
            Act::Partition { node, from } => self.partition(node, *from).await,
            other => self.in_guest(other).await,
        }
    }
}

impl Injector for Vms {
    fn perform<'a>(&'a self, act: &'a Act) -> BoxFuture<'a, Result<(), InjectError>> {
        let failed = |reason: String| InjectError::Act { act: act.to_string(), reason };
        async move { self.act(act).await.map_err(failed) }.boxed()
    }

    fn prove<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Proof, InjectError>> {
        let failed = |reason: String| InjectError::Look { what: claim.to_string(), reason };
        async move { self.check_claim(claim).await.map_err(failed) }.boxed()
    }

    fn hosts(&self) -> Vec<HostView> {
        self.host_views()
    }

    fn arm<'a>(&'a self, undo: &'a [Act], after: Duration) -> BoxFuture<'a, Result<(), InjectError>> {
        async move {
            let armed = join_all(self.plan.nodes.iter().map(|node| async {
                let Some(script) = shell::arm(undo, &node.name, after) else { return Ok(()) };
                self.on(&node.name, script).await.map(|_| ())
            }));
            let failed = |reason: String| InjectError::Act { act: "start the timers that undo the fault".to_owned(), reason };
            armed.await.into_iter().collect::<Result<Vec<()>, String>>().map(|_| ()).map_err(failed)
        }
        .boxed()
    }

    fn disarm(&self) -> BoxFuture<'_, Result<(), InjectError>> {
        async move {
            let all = self.plan.nodes.iter().map(|node| self.on(&node.name, shell::disarm()));
            let failed = |reason: String| InjectError::Act { act: "remove the timers that undo the fault".to_owned(), reason };
            join_all(all).await.into_iter().collect::<Result<Vec<Output>, String>>().map(|_| ()).map_err(failed)
        }
        .boxed()
    }

    fn leftovers(&self) -> BoxFuture<'_, Result<Vec<Leftover>, InjectError>> {
        let failed = |reason: String| InjectError::Look { what: "earlier faults left anything behind".to_owned(), reason };
        async move { self.all_leftovers().await.map_err(failed) }.boxed()
    }

    fn begin(&self) -> BoxFuture<'_, Result<(), InjectError>> {
        async move {
            let all = join_all(self.plan.controllers().map(|node| self.on(&node.name, shell::log_cursor()))).await;
            let failed = |reason: String| InjectError::Look { what: "etcd's logs are readable".to_owned(), reason };
            let mut from = BTreeMap::new();
            for (node, output) in self.plan.controllers().zip(all) {
                from.insert(node.name.clone(), output.map_err(failed)?.stdout_text().trim().to_owned());
            }
            *self.logs_from() = from;
            Ok(())
        }
        .boxed()
    }

    /// API servers and kubelets. Excludes controller managers and schedulers, which exit by design when they cannot renew their
    /// leases.
    fn processes(&self) -> BoxFuture<'_, Result<Vec<ObservedProcess>, InjectError>> {
        async move {
            let process = |node: &NodePlan| match node.role {
                Role::Worker => Some(Process::Kubelet),
                Role::Controller => node.control_plane.then_some(Process::KubeApiserver),
            };
            let asked = self.plan.nodes.iter().filter_map(|node| Some((&node.name, process(node)?)));
            let seen = join_all(asked.map(|(node, process)| async move {
                let text = self.on(node, shell::incarnation_of(process.as_str())).await?.stdout_text();
                let incarnation = text.split_whitespace().collect::<Vec<_>>().join(" ");
                Ok(ObservedProcess { node: node.clone(), name: process.to_string(), incarnation })
            }));
            let failed = |reason: String| InjectError::Look { what: "other processes have restarted".to_owned(), reason };
            seen.await.into_iter().collect::<Result<Vec<ObservedProcess>, String>>().map_err(failed)
        }
        .boxed()
    }

    fn restore_space<'a>(&'a self, nodes: &'a [NodeName]) -> BoxFuture<'a, Result<Option<u64>, InjectError>> {
        let failed =
            |reason: String| InjectError::Look { what: "etcd's disks have enough room for a restore".to_owned(), reason };
        async move {
            let asked = join_all(nodes.iter().map(|node| self.restore_space_on(node))).await;
            let all = asked.into_iter().collect::<Result<Vec<u64>, String>>().map_err(failed)?;
            Ok(all.into_iter().min())
        }
        .boxed()
    }

    fn alarming_logs(&self) -> BoxFuture<'_, Result<Vec<String>, InjectError>> {
        async move {
            let from = self.logs_from().clone();
            let asked = self.plan.controllers().map(|node| {
                let cursor = from.get(&node.name).cloned();
                async move {
                    let cursor = cursor.ok_or_else(|| format!("{}: the start of the run in its log is unknown", node.name))?;
                    let text = self.on(&node.name, shell::alarming_logs(&cursor)).await?.stdout_text();
                    parse_alarming_logs(&node.name, &text)
                }
            });
            let failed = |reason: String| InjectError::Look { what: "etcd has logged fatal errors".to_owned(), reason };
            let all = join_all(asked).await.into_iter().collect::<Result<Vec<Vec<String>>, String>>();
            Ok(all.map_err(failed)?.concat())
        }
        .boxed()
    }

    fn incarnation<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<String, InjectError>> {
        async move {
            let failed = |reason: String| InjectError::Look { what: format!("etcd on {node} has restarted"), reason };
            let text = self.on(node, shell::incarnation_of("etcd")).await.map_err(failed)?.stdout_text();
            Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
        }
        .boxed()
    }
}

/// Parses the output of `shell::alarming_logs` and adds the node. Output without its last line is incomplete.
fn parse_alarming_logs(node: &NodeName, text: &str) -> Result<Vec<String>, String> {
    let mut lines: Vec<&str> = text.lines().collect();
    match lines.pop() {
        Some(last) if last.strip_prefix("read ").is_some_and(|count| count.parse::<u64>().is_ok()) => {
            Ok(lines.into_iter().map(|line| format!("{node}: {line}")).collect())
        }
        other => Err(format!("{node}: incomplete log, ending in {:?}", other.unwrap_or_default())),
    }
}

#[cfg(test)]
mod tests;
