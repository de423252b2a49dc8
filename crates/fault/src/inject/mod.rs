//! Injects faults into VMs through SSH and libvirt, and observes their effects.

mod dispatch;
mod leftovers;
pub mod repair;
mod shell;

pub use dispatch::perform;

use crate::kinds::{crash, unflushed};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::disk::{DataDisk, DiskSample};
use crate::model::error::FaultError;
use crate::model::fault::Process;
use crate::model::injector::{Injector, Leftover, ObservedProcess, Proof, Scope};
use crate::model::target::TargetPod;
use crate::model::view::HostView;
use crate::vms::Vms;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use ktcw_adapters::ssh::Output;
use ktcw_model::cluster_time::{Instant, sleep, timeout};
use ktcw_model::plan::NodePlan;
use ktcw_model::spec::{NodeName, Role};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long to retry a check that a fault took effect.
pub const PROOF_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks for proof of a claim until it holds, for at most `timeout`. Returns the last evidence.
pub async fn await_proof(injector: &dyn Injector, claim: &Claim, timeout: Duration) -> Proof {
    let end = Instant::now() + timeout;
    loop {
        let proof = injector.prove(claim).await.unwrap_or_else(|error| Proof { held: false, evidence: error.to_string() });
        if proof.held || Instant::now() >= end {
            return proof;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Stalls a disk before a power cut, waits for `length`, and proves that nothing has released it. It stays stalled, even after an
/// error: the cut ends that, or else the search for leftovers. `meanwhile` runs during the stall, and is dropped at its end.
///
/// # Errors
/// The node does not answer, or the disk did not stop.
pub async fn stall_for(
    injector: &dyn Injector,
    node: &NodeName,
    disk: DataDisk,
    length: Duration,
    meanwhile: impl Future<Output = ()>,
) -> Result<(), FaultError> {
    let (act, claim) = (Act::StallDisk { node: node.clone(), disk }, Claim::DiskStalled { node: node.clone(), disk });
    injector.perform(&act).await?;
    let _ = tokio::join!(sleep(length), timeout(length, meanwhile));
    match await_proof(injector, &claim, Duration::ZERO).await {
        Proof { held: true, .. } => Ok(()),
        Proof { evidence, .. } => Err(FaultError::ours(format!("no proof of its effect ({evidence})")).performing(act)),
    }
}

impl Injector for Vms {
    fn perform<'a>(&'a self, act: &'a Act) -> BoxFuture<'a, Result<(), FaultError>> {
        let failed = move |error: FaultError| error.performing(act);
        async move { dispatch::perform_on_vms(self, act).await.map_err(failed) }.boxed()
    }

    fn prove<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Proof, FaultError>> {
        let failed = move |error: FaultError| error.checking(claim);
        async move { dispatch::prove(self, claim).await.map_err(failed) }.boxed()
    }

    fn crashed_containers<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Vec<String>, FaultError>> {
        let failed = |error: FaultError| error.performing("list the containers that the crash has killed");
        async move { crash::killed_containers(self, node).await.map_err(failed) }.boxed()
    }

    fn sample_disk<'a>(
        &'a self,
        node: &'a NodeName,
        pods: &'a [TargetPod],
        length: Duration,
    ) -> BoxFuture<'a, Result<DiskSample, FaultError>> {
        unflushed::sample(self, node, pods, length).boxed()
    }

    fn hosts(&self) -> Vec<HostView> {
        self.host_views()
    }

    fn arm<'a>(&'a self, undo: &'a [Act], after: Duration) -> BoxFuture<'a, Result<(), FaultError>> {
        async move {
            let armed = join_all(self.plan.nodes.iter().map(|node| async {
                let Some(script) = shell::arm(undo, &node.name, after) else { return Ok(()) };
                self.on(&node.name, script).await.map(|_| ())
            }));
            let failed = |error: FaultError| error.performing("start the timers that undo the fault");
            armed.await.into_iter().collect::<Result<Vec<()>, FaultError>>().map(|_| ()).map_err(failed)
        }
        .boxed()
    }

    fn disarm<'a>(&'a self, scope: &'a Scope) -> BoxFuture<'a, Result<(), FaultError>> {
        async move {
            let nodes = self.plan.nodes.iter().filter(|node| scope.includes(&node.name));
            let all = nodes.map(|node| self.on(&node.name, shell::disarm()));
            let failed = |error: FaultError| error.performing("remove the timers that undo the fault");
            join_all(all).await.into_iter().collect::<Result<Vec<Output>, FaultError>>().map(|_| ()).map_err(failed)
        }
        .boxed()
    }

    fn leftovers<'a>(&'a self, scope: &'a Scope) -> BoxFuture<'a, Result<Vec<Leftover>, FaultError>> {
        let failed = |error: FaultError| error.checking("earlier faults left anything behind");
        async move { self.leftovers_in(scope).await.map_err(failed) }.boxed()
    }

    fn begin(&self) -> BoxFuture<'_, Result<(), FaultError>> {
        async move {
            let all = join_all(self.plan.controllers().map(|node| self.on(&node.name, shell::log_cursor()))).await;
            let failed = |error: FaultError| error.checking("etcd's logs are readable");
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
    fn processes(&self) -> BoxFuture<'_, Result<Vec<ObservedProcess>, FaultError>> {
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
            let failed = |error: FaultError| error.checking("other processes have restarted");
            seen.await.into_iter().collect::<Result<Vec<ObservedProcess>, FaultError>>().map_err(failed)
        }
        .boxed()
    }

    fn restore_space<'a>(&'a self, nodes: &'a [NodeName]) -> BoxFuture<'a, Result<Option<u64>, FaultError>> {
        let failed = |error: FaultError| error.checking("etcd's disks have enough room for a restore");
        async move {
            let asked = join_all(nodes.iter().map(|node| self.restore_space_on(node))).await;
            let all = asked.into_iter().collect::<Result<Vec<u64>, FaultError>>().map_err(failed)?;
            Ok(all.into_iter().min())
        }
        .boxed()
    }

    fn alarming_logs(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>> {
        async move {
            let from = self.logs_from().clone();
            let asked = self.plan.controllers().map(|node| {
                let cursor = from.get(&node.name).cloned();
                async move {
                    let cursor = cursor
                        .ok_or_else(|| FaultError::ours(format!("{}: the start of the run in its log is unknown", node.name)))?;
                    let text = self.on(&node.name, shell::alarming_logs(&cursor)).await?.stdout_text();
                    parse_alarming_logs(&node.name, &text)
                }
            });
            let failed = |error: FaultError| error.checking("etcd has logged fatal errors");
            let all = join_all(asked).await.into_iter().collect::<Result<Vec<Vec<String>>, FaultError>>();
            Ok(all.map_err(failed)?.concat())
        }
        .boxed()
    }

    fn incarnation<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<String, FaultError>> {
        async move {
            let failed = |error: FaultError| error.checking(format!("etcd on {node} has restarted"));
            let text = self.on(node, shell::incarnation_of("etcd")).await.map_err(failed)?.stdout_text();
            Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
        }
        .boxed()
    }
}

/// Parses the output of `shell::alarming_logs` and adds the node. Output without its last line is incomplete.
fn parse_alarming_logs(node: &NodeName, text: &str) -> Result<Vec<String>, FaultError> {
    let mut lines: Vec<&str> = text.lines().collect();
    match lines.pop() {
        Some(last) if last.strip_prefix("read ").is_some_and(|count| count.parse::<u64>().is_ok()) => {
            Ok(lines.into_iter().map(|line| format!("{node}: {line}")).collect())
        }
        other => Err(FaultError::ours(format!("{node}: incomplete log, ending in {:?}", other.unwrap_or_default()))),
    }
}

#[cfg(test)]
mod tests;
