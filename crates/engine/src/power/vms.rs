//! Suspends, resumes and starts all VMs of a cluster in parallel.

use crate::power::error::PowerError;
use crate::power::state::Power;
use futures::future::join_all;
use ktcw_adapters::hosts::{ResumeGuard, try_in_parallel};
use ktcw_adapters::libvirt::{Host, blocking, ensure_pools_and_network, fleet};
use ktcw_model::host::HostError;
use ktcw_model::host::{Done, Owner};
use ktcw_model::host_time;
use ktcw_model::plan::{DomainPlan, NodePlan, Plan};
use ktcw_model::spec::{HostName, NodeName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The VMs of one cluster.
#[derive(Clone)]
pub struct Vms {
    /// Its nodes decide which VMs the methods work on.
    pub plan: Arc<Plan>,
    /// The cluster's libvirt, or the fleet of its hosts.
    pub host: Arc<dyn Host>,
    /// The cluster's mark in libvirt, which protects foreign VMs of the same name.
    pub owner: Owner,
}

/// When a call to libvirt began and returned. Its effect happened in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub(crate) began: Instant,
    pub(crate) ended: Instant,
}

/// Time from the first start to the last end: an upper bound for the time between any two effects.
pub(crate) fn window<'a>(spans: impl IntoIterator<Item = &'a Span>) -> Duration {
    let spans: Vec<&Span> = spans.into_iter().collect();
    match (spans.iter().map(|span| span.began).min(), spans.iter().map(|span| span.ended).max()) {
        (Some(first), Some(last)) => last.saturating_duration_since(first),
        _ => Duration::ZERO,
    }
}

impl Vms {
    /// Asks libvirt for the state of each VM. VMs on an unreachable host of a fleet have the state `Unknown`.
    ///
    /// # Errors
    /// libvirt cannot list its objects or, for a cluster on this computer, does not answer.
    pub async fn power(&self) -> Result<Power, HostError> {
        let host = fleet::reachable(&self.host);
        let seen = blocking(move || host.observe_domains()).await?;
        Ok(Power::of(&self.plan, &seen))
    }

    /// Connects to the host of the node `only`, or to those of all nodes. Does nothing for a cluster on this computer.
    ///
    /// # Errors
    /// [`HostError::HostUnreachable`] if one of these hosts does not answer.
    pub async fn ensure_reachable(&self, only: Option<&NodeName>) -> Result<(), HostError> {
        let Some(fleet) = self.host.fleet().cloned() else { return Ok(()) };
        let hosts: BTreeSet<HostName> = self.nodes(only).into_iter().filter_map(|node| node.domain.host).collect();
        blocking(move || try_in_parallel(&hosts, |host| fleet.member(host)?.libvirt()).map(drop)).await
    }

    /// Makes each host resume its VMs by itself if it loses contact with this computer.
    pub(crate) async fn arm_resume_guards(&self) -> Result<Vec<ResumeGuard>, HostError> {
        let Some(fleet) = self.host.fleet().cloned() else { return Ok(Vec::new()) };
        let plan = self.plan.clone();
        blocking(move || {
            try_in_parallel(fleet.members(), |member| {
                let domains: Vec<String> = plan.on_host(member.name()).nodes.into_iter().map(|node| node.domain.name).collect();
                ResumeGuard::arm(&member.shell, &domains)
            })
        })
        .await
    }

    /// The node named `only`, or all nodes.
    pub fn nodes(&self, only: Option<&NodeName>) -> Vec<NodePlan> {
        self.plan.nodes.iter().filter(|node| only.is_none_or(|only| node.name == *only)).cloned().collect()
    }

    /// Makes the same call for each VM in parallel. Waits for all calls, even if one fails.
    ///
    /// # Errors
    /// [`PowerError::Host`] with the first error in the order of `nodes`. The calls that succeeded are not undone.
    pub async fn each<T, F>(&self, nodes: Vec<NodePlan>, call: F) -> Result<BTreeMap<NodeName, (T, Span)>, PowerError>
    where
        T: Send + 'static,
        F: Fn(&dyn Host, &DomainPlan, &Owner) -> Result<T, HostError> + Clone + Send + 'static,
    {
        let calls = nodes.into_iter().map(|node| {
            let host = self.host.clone();
            let owner = self.owner.clone();
            let call = call.clone();
            blocking(move || {
                let began = host_time::now();
                let done = call(&*host, &node.domain, &owner)?;
                Ok((node.name, (done, Span { began, ended: host_time::now() })))
            })
        });
        // libvirt's errors name the domain, which contains the node's name.
        join_all(calls).await.into_iter().collect::<Result<_, _>>().map_err(PowerError::Host)
    }

    /// Host memory that each running VM uses, in bytes.
    pub(crate) async fn resident_bytes(&self, nodes: Vec<NodePlan>) -> Result<BTreeMap<NodeName, u64>, PowerError> {
        let sizes = self.each(nodes, |host, domain, _| host.resident_bytes(domain)).await?;
        Ok(sizes.into_iter().map(|(node, (bytes, _))| (node, bytes)).collect())
    }

    /// Suspends VMs at the same moment. Returns an upper bound for the real time between any two.
    ///
    /// # Errors
    /// [`PowerError::Host`] if a VM cannot be suspended. The others stay paused until the caller resumes them.
    pub async fn suspend(&self, nodes: Vec<NodePlan>) -> Result<Duration, PowerError> {
        let done = self.each(nodes, |host, domain, owner| host.suspend(domain, owner)).await?;
        Ok(window(done.values().map(|(_, span)| span)))
    }

    /// Activates the network and pools, then starts or resumes every VM. Returns the nodes that were not running.
    ///
    /// # Errors
    /// [`PowerError::Host`]. If the network or a pool failed, no VM was started. If a VM failed, the others were still started.
    pub async fn ensure_running(&self) -> Result<Vec<NodeName>, PowerError> {
        let host = self.host.clone();
        let owner = self.owner.clone();
        let plan = self.plan.clone();
        blocking(move || ensure_pools_and_network(&*host, &plan, &owner)).await?;
        let done = self.each(self.nodes(None), |host, domain, owner| host.ensure_running(domain, owner)).await?;
        Ok(done.into_iter().filter(|(_, (done, _))| *done == Done::Changed).map(|(node, _)| node).collect())
    }

    /// Resumes paused VMs at the same moment; VMs that are off stay off. Returns the resumed nodes and an upper bound for the real time
    /// between any two.
    ///
    /// # Errors
    /// [`PowerError::Host`] if a VM cannot be resumed. The others are still resumed.
    pub async fn resume(&self, nodes: Vec<NodePlan>) -> Result<(Vec<NodeName>, Duration), PowerError> {
        let done = self.each(nodes, |host, domain, owner| host.resume(domain, owner)).await?;
        let window = window(done.values().map(|(_, span)| span));
        Ok((done.into_iter().filter(|(_, (done, _))| *done == Done::Changed).map(|(node, _)| node).collect(), window))
    }
}
