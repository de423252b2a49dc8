//! `ktcw-vm list`: all clusters of the state directory, with the state of their VMs.
//! Also works without libvirt; then the state is unknown.

use ktcw_engine::cluster::preconditions::is_interrupted_fork;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::power::state::{ClusterPower, Power};
use ktcw_model::host::HostError;
use ktcw_model::host::{DomainState, ObservedHost};
use ktcw_model::plan::Plan;
use ktcw_state::{ClusterDir, Listed};
use serde::Serialize;
use std::collections::BTreeMap;

/// A line of `ktcw-vm list`. If `problem` is set, the only other meaningful field is `name`.
#[derive(Debug, Default, Serialize)]
pub struct ClusterRow {
    /// What `--cluster` selects it by.
    pub name: String,
    /// The number of etcd members in its specification.
    pub etcd: u8,
    /// The number of workers in its specification.
    pub workers: u8,
    /// `https://VIP:6443`. `None`: it has no readable plan.
    pub api: Option<String>,
    /// Set for a fork: the network namespace in which `api` is its address, and not the original's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// A fork that is being created, or whose creation was interrupted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
    /// Running VMs, when libvirt answers.
    pub(crate) running: Option<usize>,
    /// The state of all VMs in one word, if libvirt answers.
    pub vms: Option<ClusterPower>,
    /// Why the state of the VMs is not known.
    pub unknown: Option<String>,
    /// In UTC, for example `2026-01-02 03:04`.
    pub created: Option<String>,
    /// Why the cluster's directory cannot be read.
    pub problem: Option<String>,
}

/// The objects in a libvirt, or why they are unknown.
type Answer = Result<ObservedHost, String>;

/// Lists all clusters. An error in `address` (an invalid libvirt URI) becomes the reason why their states are unknown.
///
/// # Errors
/// `Kind::Failed` if the state directory cannot be listed. An unreadable cluster gets a row with a `problem`.
pub fn list(env: &Env, address: Result<(), &OpError>) -> Result<Vec<ClusterRow>, OpError> {
    // Ask each libvirt only once.
    let mut asked: BTreeMap<Option<String>, Answer> = BTreeMap::new();
    let mut ask = |dir: &ClusterDir| -> Answer {
        if let Err(error) = address {
            return Err(error.message.clone());
        }
        if let Some(placement) = &dir.spec().placement {
            let observe = || Ok::<_, OpError>(env.connect_to_reachable(dir)?.observe()?);
            let hosts = placement.hosts.keys().map(|host| host.as_str()).collect::<Vec<_>>().join(", ");
            return asked.entry(Some(hosts)).or_insert_with(|| observe().map_err(|error| error.message)).clone();
        }
        let uri = env.libvirt.as_deref().or(dir.libvirt()).map(str::to_owned);
        let observe = || -> Result<ObservedHost, HostError> { env.systems.libvirt(uri.as_deref())?.observe() };
        asked.entry(uri.clone()).or_insert_with(|| observe().map_err(|error| error.to_string())).clone()
    };
    Ok(ktcw_state::list(&env.state_dir)?.into_iter().map(|listed| row(listed, &mut ask)).collect())
}

fn row(listed: Listed, ask: &mut dyn FnMut(&ClusterDir) -> Answer) -> ClusterRow {
    let name = listed.name.to_string();
    let dir = match listed.opened {
        Ok(dir) => dir,
        Err(error) => return ClusterRow { name, problem: Some(error.to_string()), ..ClusterRow::default() },
    };
    let plan: Option<Plan> = dir.load_plan().ok().flatten();
    let power = plan.as_ref().map(|plan| ask(&dir).map(|seen| Power::of(plan, &seen)));
    let (power, unknown) = match power {
        Some(Ok(power)) => (Some(power), None),
        Some(Err(reason)) => (None, Some(reason)),
        None => (None, None),
    };
    let running = |power: &Power| power.0.iter().filter(|(_, state)| *state == Some(DomainState::Running)).count();
    ClusterRow {
        name,
        etcd: dir.spec().etcd,
        workers: dir.spec().workers,
        namespace: plan.as_ref().filter(|plan| plan.network.namespace).map(|plan| plan.network.name.clone()),
        incomplete: dir.history().is_ok_and(|history| is_interrupted_fork(&history)),
        api: plan.map(|plan| format!("https://{}:6443", plan.network.vip)),
        running: power.as_ref().map(running),
        vms: power.map(|power| power.summary()),
        unknown,
        created: Some(dir.created().strftime("%Y-%m-%d %H:%M").to_string()),
        problem: None,
    }
}
