//! `ktcw-vm list`: all clusters of the state directory, with the state of their VMs.
//! Also works without libvirt; then the state is unknown.

use ktcw_engine::cluster::preconditions::is_interrupted_fork;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::power::state::{ClusterPower, Power};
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
    /// The API's URL, `https://VIP:6443`. It is `None` if the cluster has no readable plan.
    pub api: Option<String>,
    /// For a fork, this is the network namespace in which `api` is its address, and not the original's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Whether it is a fork that is being created, or whose creation was interrupted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
    /// The number of running VMs, if libvirt answers.
    pub(crate) running: Option<usize>,
    /// The state of all VMs in one word, if libvirt answers.
    pub vms: Option<ClusterPower>,
    /// Why the state of the VMs is not known.
    pub unknown: Option<String>,
    /// The time of its creation in UTC, for example `2026-01-02 03:04`.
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
    let mut libvirts = Libvirts { env, address, answers: BTreeMap::new() };
    Ok(ktcw_state::list(&env.state_dir)?.into_iter().map(|listed| row(listed, &mut libvirts)).collect())
}

/// Asks each libvirt only once, however many clusters it has.
struct Libvirts<'a> {
    env: &'a Env,
    address: Result<(), &'a OpError>,
    /// The answers so far, by the URI or by the names of a fleet's hosts. The default URI is `None`.
    answers: BTreeMap<Option<String>, Answer>,
}

impl Libvirts<'_> {
    /// The objects in the libvirt, or on the hosts, of this cluster.
    fn observe(&mut self, dir: &ClusterDir) -> Answer {
        self.address.map_err(|error| error.message.clone())?;
        let env = self.env;
        if let Some(placement) = &dir.spec().placement {
            let hosts = placement.hosts.keys().map(|host| host.as_str()).collect::<Vec<_>>().join(", ");
            return self
                .answers
                .entry(Some(hosts))
                .or_insert_with(|| observe_fleet(env, dir).map_err(|error| error.message))
                .clone();
        }
        let uri = env.libvirt.as_deref().or(dir.libvirt());
        let answer = self.answers.entry(uri.map(str::to_owned));
        answer
            .or_insert_with(|| env.systems.libvirt(uri).and_then(|host| host.observe()).map_err(|error| error.to_string()))
            .clone()
    }
}

fn observe_fleet(env: &Env, dir: &ClusterDir) -> Result<ObservedHost, OpError> {
    Ok(env.connect_to_reachable(dir)?.observe()?)
}

fn count_running(power: &Power) -> usize {
    power.0.iter().filter(|(_, state)| *state == Some(DomainState::Running)).count()
}

/// Describes one cluster. libvirt is asked only if the cluster has a readable plan, which names its VMs.
fn row(listed: Listed, libvirts: &mut Libvirts) -> ClusterRow {
    let name = listed.name.to_string();
    let dir = match listed.opened {
        Ok(dir) => dir,
        Err(error) => return ClusterRow { name, problem: Some(error.to_string()), ..ClusterRow::default() },
    };
    let plan: Option<Plan> = dir.load_plan().ok().flatten();
    let answer = plan.as_ref().map(|plan| libvirts.observe(&dir).map(|seen| Power::of(plan, &seen)));
    let power = answer.as_ref().and_then(|answer| answer.as_ref().ok());
    ClusterRow {
        name,
        etcd: dir.spec().etcd,
        workers: dir.spec().workers,
        namespace: plan.as_ref().filter(|plan| plan.network.namespace).map(|plan| plan.network.name.clone()),
        incomplete: dir.history().is_ok_and(|history| is_interrupted_fork(&history)),
        api: plan.map(|plan| format!("https://{}:6443", plan.network.vip)),
        running: power.map(count_running),
        vms: power.map(Power::summary),
        unknown: answer.and_then(Result::err),
        created: Some(dir.created().strftime("%Y-%m-%d %H:%M").to_string()),
        problem: None,
    }
}
