//! Injects faults into VMs through SSH and libvirt, and observes their effects.

mod dispatch;
mod leftovers;
pub mod repair;
mod shell;

pub use dispatch::perform;

use crate::kinds::{crash, unflushed};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::disk::DataDisk;
use crate::model::error::FaultError;
use crate::model::fault::Process;
use crate::model::injector::{Injector, Leftover, ObservedProcess, Proof, RepairScope};
use crate::model::sample::{DiskSample, SampleRequest};
use crate::model::view::HostView;
use crate::vms::{TargetVms, single_spaced};
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, TryFutureExt};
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
    let act = Act::StallDisk { node: node.clone(), disk };
    injector.perform(&act).await?;
    let _ = tokio::join!(sleep(length), timeout(length, meanwhile));
    let proof = await_proof(injector, &Claim::DiskStalled { node: node.clone(), disk }, Duration::ZERO).await;
    if !proof.held {
        return Err(FaultError::ours(format!("no proof of its effect ({})", proof.evidence)).performing(act));
    }
    Ok(())
}

/// Each method adds to its errors what was being attempted.
impl Injector for TargetVms {
    fn perform<'a>(&'a self, act: &'a Act) -> BoxFuture<'a, Result<(), FaultError>> {
        dispatch::perform_on_vms(self, act).map_err(move |error| error.performing(act)).boxed()
    }

    fn prove<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Proof, FaultError>> {
        dispatch::prove(self, claim).map_err(move |error| error.checking(claim)).boxed()
    }

    fn crashed_containers<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Vec<String>, FaultError>> {
        crash::killed_containers(self, node)
            .map_err(|error| error.performing("list the containers that the crash has killed"))
            .boxed()
    }

    fn sample_disk<'a>(
        &'a self,
        node: &'a NodeName,
        request: SampleRequest<'a>,
    ) -> BoxFuture<'a, Result<DiskSample, FaultError>> {
        unflushed::sample(self, node, request).boxed()
    }

    fn hosts(&self) -> Vec<HostView> {
        self.host_views()
    }

    fn arm<'a>(&'a self, undo: &'a [Act], after: Duration) -> BoxFuture<'a, Result<(), FaultError>> {
        self.start_timers(undo, after).map_err(|error| error.performing("start the timers that undo the fault")).boxed()
    }

    fn disarm<'a>(&'a self, scope: &'a RepairScope) -> BoxFuture<'a, Result<(), FaultError>> {
        self.stop_timers(scope).map_err(|error| error.performing("remove the timers that undo the fault")).boxed()
    }

    fn leftovers<'a>(&'a self, scope: &'a RepairScope) -> BoxFuture<'a, Result<Vec<Leftover>, FaultError>> {
        self.leftovers_in(scope).map_err(|error| error.checking("earlier faults left anything behind")).boxed()
    }

    fn begin(&self) -> BoxFuture<'_, Result<(), FaultError>> {
        self.remember_log_cursors().map_err(|error| error.checking("etcd's logs are readable")).boxed()
    }

    fn processes(&self) -> BoxFuture<'_, Result<Vec<ObservedProcess>, FaultError>> {
        self.observe_processes().map_err(|error| error.checking("other processes have restarted")).boxed()
    }

    fn restore_space<'a>(&'a self, nodes: &'a [NodeName]) -> BoxFuture<'a, Result<Option<u64>, FaultError>> {
        self.least_restore_space(nodes).map_err(|error| error.checking("etcd's disks have enough room for a restore")).boxed()
    }

    fn alarming_logs(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>> {
        self.read_alarming_logs().map_err(|error| error.checking("etcd has logged fatal errors")).boxed()
    }

    fn incarnation<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<String, FaultError>> {
        self.incarnation_of(node, Process::Etcd)
            .map_err(move |error| error.checking(format!("etcd on {node} has restarted")))
            .boxed()
    }
}

impl TargetVms {
    /// Starts timers on each node that can perform some of the acts in `undo` by itself.
    async fn start_timers(&self, undo: &[Act], after: Duration) -> Result<(), FaultError> {
        let mut calls = Vec::new();
        for node in &self.plan.nodes {
            if let Some(script) = shell::arm(undo, &node.name, after) {
                calls.push(self.on(&node.name, script));
            }
        }
        await_all(calls).await.map(drop)
    }

    async fn stop_timers(&self, scope: &RepairScope) -> Result<(), FaultError> {
        let nodes = self.plan.nodes.iter().filter(|node| scope.includes(&node.name));
        let calls = nodes.map(|node| self.on(&node.name, shell::disarm())).collect();
        await_all(calls).await.map(drop)
    }

    /// Remembers where the log of each etcd member ends now.
    async fn remember_log_cursors(&self) -> Result<(), FaultError> {
        let calls = self.plan.controllers().map(|node| self.on(&node.name, shell::log_cursor())).collect();
        let outputs = await_all(calls).await?;
        let mut cursors = BTreeMap::new();
        for (node, output) in self.plan.controllers().zip(outputs) {
            cursors.insert(node.name.clone(), output.stdout_text().trim().to_owned());
        }
        *self.logs_from() = cursors;
        Ok(())
    }

    /// The panics and fatal errors that any etcd member has logged since `remember_log_cursors`.
    async fn read_alarming_logs(&self) -> Result<Vec<String>, FaultError> {
        let cursors = self.logs_from().clone();
        let calls = self.plan.controllers().map(|node| self.alarming_logs_of(&node.name, cursors.get(&node.name))).collect();
        Ok(await_all(calls).await?.concat())
    }

    async fn alarming_logs_of(&self, node: &NodeName, cursor: Option<&String>) -> Result<Vec<String>, FaultError> {
        let cursor = cursor.ok_or_else(|| FaultError::ours(format!("{node}: the start of the run in its log is unknown")))?;
        let text = self.on(node, shell::alarming_logs(cursor)).await?.stdout_text();
        parse_alarming_logs(node, &text)
    }

    /// Identifies the [`watched_process`] of each node.
    async fn observe_processes(&self) -> Result<Vec<ObservedProcess>, FaultError> {
        let mut calls = Vec::new();
        for node in &self.plan.nodes {
            let Some(process) = watched_process(node) else { continue };
            calls.push(async move {
                let incarnation = self.incarnation_of(&node.name, process).await?;
                Ok(ObservedProcess { node: node.name.clone(), name: process.to_string(), incarnation })
            });
        }
        await_all(calls).await
    }

    /// A text that changes whenever the process restarts or its node boots.
    async fn incarnation_of(&self, node: &NodeName, process: Process) -> Result<String, FaultError> {
        let output = self.on(node, shell::incarnation_of(process.as_str())).await?;
        Ok(single_spaced(&output.stdout_text()))
    }

    async fn least_restore_space(&self, nodes: &[NodeName]) -> Result<Option<u64>, FaultError> {
        let calls = nodes.iter().map(|node| self.restore_space_on(node)).collect();
        Ok(await_all(calls).await?.into_iter().min())
    }
}

/// Runs calls concurrently, and returns their results or the first error in the list. Unlike `try_join_all`, it lets every call end.
async fn await_all<T>(calls: Vec<impl Future<Output = Result<T, FaultError>>>) -> Result<Vec<T>, FaultError> {
    join_all(calls).await.into_iter().collect()
}

/// The process of a node, apart from etcd, that must not restart during a drill. Controller managers and schedulers are not watched,
/// because they exit by design when they cannot renew their leases.
fn watched_process(node: &NodePlan) -> Option<Process> {
    match node.role {
        Role::Worker => Some(Process::Kubelet),
        Role::Controller => node.control_plane.then_some(Process::KubeApiserver),
    }
}

/// Parses the output of `shell::alarming_logs`, and prefixes each line with the node. Output without the final count is incomplete.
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
