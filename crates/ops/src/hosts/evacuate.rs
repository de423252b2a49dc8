//! `ktcw-vm host drain` and `host remove`: replaces the nodes of a host with new nodes on other hosts.
//!
//! The host's state and the cluster's size are stored in the specification first. `ClusterSpec::next_move` derives each change from
//! them, so the same command continues after an interruption.

use super::place;
use super::registry::{self, Registry};
use crate::env::Env;
use crate::error::OpError;
use crate::node::loss::{self, RemoveRequest};
use crate::outcome::Outcome;
use crate::preconditions::{self, Command};
use crate::reason::Reason;
use crate::session::{self, Session};
use crate::settings::SettingsFiles;
use crate::snapshot::golden_record;
use crate::snapshot::saved::node_change_warning;
use crate::up::{UpRequest, create_or_update};
use crate::{apply, node};
use futures::future::join_all;
use ktcw_drill::inject::log::{JournalLog, open as open_faults};
use ktcw_drill::model::injector::FaultLog as _;
use ktcw_model::event::{Event, Events};
use ktcw_model::plural::counted;
use ktcw_model::spec::{
    ClusterName, ClusterSpec, EvacuationError, HostName, HostState, MAX_ETCD, MAX_WORKERS, Move, NodeName, Role,
};
use ktcw_model::step::ClusterStep;
use ktcw_state::{ClusterDir, Lock};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

const UNCHANGED: &str = "No changes were made.";

#[derive(Debug, Clone)]
pub struct Evacuation {
    pub host: HostName,
    /// The host is off for good: its nodes are dropped without asking them.
    pub lost: bool,
    /// A host that the clusters should use from now on.
    pub to: Option<HostName>,
    /// Remove workers even if data or pods exist only there.
    pub force: bool,
    pub allow_unsafe: bool,
}

impl Evacuation {
    fn words(&self) -> &'static str {
        if self.lost { "host remove" } else { "host drain" }
    }

    /// The cluster's specification at the start of the evacuation.
    fn begun(&self, env: &Env, dir: &ClusterDir) -> Result<ClusterSpec, OpError> {
        let mut spec = dir.spec().with_host_state(&self.host, if self.lost { HostState::Lost } else { HostState::Draining });
        if let (Some(to), Some(placement)) = (&self.to, &mut spec.placement) {
            place::join(env, dir, placement, to)?;
        }
        Ok(spec)
    }
}

/// Checks that every cluster can leave the host, asks the user, and marks the host as drained. Returns the clusters to evacuate.
pub async fn prepare(env: &Env, request: &Evacuation) -> Result<Vec<ClusterName>, OpError> {
    let (host, registry) = (&request.host, Registry::load(&env.state_dir)?);
    let member = env.member(registry.get(host)?)?;
    if request.to.as_ref() == Some(host) {
        return Err(OpError::usage("--to must name another host"));
    }
    let mut clusters = registry::placed_clusters(&env.state_dir)?;
    clusters.retain(|dir| registry::uses_host(dir, host));
    if request.lost && clusters.iter().any(|dir| !is_lost_in(dir, host)) && member.libvirt().is_ok() {
        return Err(OpError::usage(format!("host {host} answers, so it is not lost"))
            .left(UNCHANGED)
            .hint(format!("ktcw-vm host drain {host}")));
    }
    let mut nodes = 0;
    for dir in &clusters {
        if !(request.lost && is_being_deleted(dir)?) {
            nodes += check(&env.of(dir.name()), dir, request).await?;
        }
    }
    let question = match request.lost {
        true => {
            format!("is {host} switched off for good? Its {} will be replaced, and their data is lost", counted(nodes, "node"))
        }
        false => format!("replace {} on {host} with new nodes on other hosts?", counted(nodes, "node")),
    };
    if !clusters.is_empty() && !env.frontend.assumes_yes() && !env.frontend.confirm(&question)? {
        return Err(OpError::failed(format!("host {host} was not changed")));
    }
    Registry::edit(&env.state_dir, |registry| {
        registry.hosts.iter_mut().filter(|entry| entry.name == *host).for_each(|entry| entry.drained = true);
    })?;
    Ok(clusters.iter().map(|dir| dir.name().clone()).collect())
}

fn is_lost_in(dir: &ClusterDir, host: &HostName) -> bool {
    let placed = dir.spec().placement.as_ref().and_then(|placement| placement.hosts.get(host));
    placed.is_some_and(|host| host.state == HostState::Lost)
}

fn is_being_deleted(dir: &ClusterDir) -> Result<bool, OpError> {
    Ok(dir.history()?.is_unfinished(&ClusterStep::RemoveCluster.into()))
}

/// Refuses an evacuation that cannot be finished, or that loses data or the tolerance of a failure. Returns the number of nodes.
async fn check(env: &Env, dir: &ClusterDir, request: &Evacuation) -> Result<usize, OpError> {
    let (host, cluster, spec) = (&request.host, dir.name(), request.begun(env, dir)?);
    preconditions::check(Command::RemoveNode, dir)?;
    let Some(placement) = &spec.placement else { return Ok(0) };
    let nodes: Vec<&NodeName> = placement.nodes_on(host).collect();
    let delete = format!("to delete the cluster: ktcw-vm down -c {cluster}");
    let end = spec.after_all_moves(&place::unallocated(env, &env.fleet(placement)?)?).map_err(|why| {
        let hint = if why == EvacuationError::NoOtherHost { format!("name a new host with --to; {delete}") } else { delete };
        OpError::usage(format!("cluster {cluster} cannot leave {host}: {why}"))
            .reason(Reason::NotRemovable)
            .left(UNCHANGED)
            .hint(hint)
    })?;
    if !request.allow_unsafe && nodes.iter().any(|node| node.role() == Role::Controller) {
        place::ensure_safe(&end.without_emptied_hosts(), "name a host in another zone with --to")?;
    }
    if end.control_planes < spec.control_planes && end.control_planes < end.etcd {
        env.status(&format!("cluster {cluster} will have only {}", counted(end.control_planes.into(), "control plane")));
    }
    let session = Session::open(env)?;
    if request.lost {
        ensure_silent(&session, &nodes).await?;
    }
    for worker in nodes.iter().filter(|node| node.role() == Role::Worker && !request.lost) {
        let removal = RemoveRequest { node: (*worker).clone(), force: request.force, verify: false };
        let with_force = |error: OpError| match error.reason {
            Some(Reason::WouldLoseData) => error.hint("copy what you need, then add --force"),
            _ => error,
        };
        loss::check(&session, &removal).await.map_err(with_force)?;
    }
    if let Some(cost) = node_change_warning(dir, true)? {
        env.status(&format!("cluster {cluster}: {cost}"));
    }
    Ok(nodes.len())
}

/// Refuses to replace VMs that are running: only their host's SSH or libvirt may be broken.
async fn ensure_silent(session: &Session, nodes: &[&NodeName]) -> Result<(), OpError> {
    let planned = nodes.iter().filter_map(|name| session.plan.node(name));
    let answers = join_all(planned.map(|node| async move {
        let connected = tokio::time::timeout(Duration::from_secs(3), TcpStream::connect((node.ip, 22))).await;
        matches!(connected, Ok(Ok(_))).then_some(&node.name)
    }));
    let Some(node) = answers.await.into_iter().flatten().next() else { return Ok(()) };
    Err(OpError::usage(format!("{node} of cluster {} still answers, so its host is running", session.plan.cluster))
        .left(UNCHANGED)
        .hint("switch the host off first; ktcw-vm host list shows why it is unreachable"))
}

/// Stores the host's new state in the cluster of `env`. Returns `false` if the cluster is being deleted, and so needs no new nodes.
pub fn begin(env: &Env, request: &Evacuation) -> Result<bool, OpError> {
    let (mut dir, lock) = ClusterDir::open_locked(&env.state_dir, &env.cluster, request.words())?;
    let spec = request.begun(env, &dir)?;
    dir.save_spec(&lock, &spec)?;
    forget_faults_of_lost_nodes(&dir, &lock, request)?;
    Ok(!is_being_deleted(&dir)?)
}

/// A drill whose host never came back cannot be repaired.
fn forget_faults_of_lost_nodes(dir: &ClusterDir, lock: &Lock, request: &Evacuation) -> Result<(), OpError> {
    let is_lost = |node: &NodeName| dir.spec().placement.as_ref().is_some_and(|placement| placement.is_lost(node));
    let (journal, history) = dir.journal(lock, ktcw_state::random_id(), request.words())?;
    let log = JournalLog { journal: Arc::new(journal), path: dir.journal_path() };
    for fault in open_faults(&history).map_err(OpError::failed)? {
        let nodes: Vec<&NodeName> = fault.repair.iter().flat_map(|act| act.nodes()).collect();
        if !nodes.is_empty() && nodes.into_iter().all(is_lost) {
            log.clear(&fault.run).map_err(OpError::failed)?;
        }
    }
    Ok(())
}

/// Makes all moves in the cluster of `env`, deletes what it has left on the host, and verifies it.
pub async fn finish(env: &Env, request: &Evacuation, events: &Events) -> Result<Outcome, OpError> {
    moves(env, request, events).await.map_err(|error| {
        let again = format!("to continue, repeat the command `{} {}`", request.words(), request.host);
        let hint = error.hint.as_ref().map_or_else(|| again.clone(), |hint| format!("{again}; {hint}"));
        error.left(format!("Cluster {} has not left {} yet.", env.cluster, request.host)).hint(hint)
    })
}

async fn moves(env: &Env, request: &Evacuation, events: &Events) -> Result<Outcome, OpError> {
    let (note, mut changed) = (|text: String| events.send(Event::Note { text }), 0);
    for _ in 0..=2 * (MAX_ETCD + MAX_WORKERS) + 1 {
        let (dir, lock) = ClusterDir::open_locked(&env.state_dir, &env.cluster, request.words())?;
        let spec = dir.spec().clone();
        let outcome = match spec.next_move() {
            _ if spec.membership.is_changing() => update(env, (dir, lock), &spec, false, events).await,
            Some(Move::Add(role)) => {
                let larger = spec.with_one_more(role).map_err(OpError::failed)?;
                let placed = place::place_new_nodes(env, &larger, true)?;
                for node in larger.unplaced_nodes() {
                    let host = placed.placement.as_ref().and_then(|placement| placement.nodes.get(&node));
                    note(format!("adding {node} on {}", host.map_or("", HostName::as_str)));
                }
                update(env, (dir, lock), &placed, false, events).await
            }
            Some(Move::Remove(node)) => {
                note(format!("removing {node}"));
                let is_lost = spec.placement.as_ref().is_some_and(|placement| placement.is_lost(&node));
                node::remove_confirmed(env, lock, RemoveRequest { node, force: request.force || is_lost, verify: false }, events)
                    .await
            }
            None => {
                remove_remains(env, &dir, &note).await?;
                let outcome = update(env, (dir, lock), &spec.without_emptied_hosts(), true, events).await?;
                return Ok(Outcome { changed: changed + outcome.changed, ..outcome });
            }
        };
        changed += outcome?.changed;
    }
    Err(OpError::failed("the cluster's nodes keep changing"))
}

async fn update(
    env: &Env,
    cluster: (ClusterDir, Lock),
    spec: &ClusterSpec,
    is_last: bool,
    events: &Events,
) -> Result<Outcome, OpError> {
    let (files, golden) = (&SettingsFiles::default(), is_last && golden_record::is_kept(&cluster.0));
    let command = Command::AddNode;
    let request = UpRequest { spec, command, verify: is_last, golden, kernel_given: false, preflight_only: false, files };
    Box::pin(create_or_update(env, &request, Some(cluster), events)).await
}

/// Deletes the cluster's network and pool on the drained hosts.
async fn remove_remains(env: &Env, dir: &ClusterDir, note: &(dyn Fn(String) + Sync)) -> Result<(), OpError> {
    let registry = Registry::load(&env.state_dir)?;
    for (name, host) in dir.spec().placement.iter().flat_map(|placement| &placement.hosts) {
        if host.state == HostState::Draining {
            let member = env.member(registry.get(name)?)?;
            apply::remove_from_member(Arc::new(member), &session::mark(dir), &|text: &str| note(text.to_owned())).await?;
        }
    }
    Ok(())
}

/// Removes a host from the registry. Refuses one that a cluster still needs.
pub fn forget(env: &Env, host: &HostName) -> Result<(), OpError> {
    let entry = Registry::load(&env.state_dir)?.get(host)?.clone();
    for dir in registry::placed_clusters(&env.state_dir)? {
        if registry::uses_host(&dir, host) && !(is_lost_in(&dir, host) && is_being_deleted(&dir)?) {
            return Err(OpError::usage(format!("cluster {} uses host {host}", dir.name()))
                .reason(Reason::NotRemovable)
                .left(UNCHANGED)
                .hint(format!("ktcw-vm host drain {host}; if it is gone for good: ktcw-vm host remove {host} --lost")));
        }
    }
    Registry::edit(&env.state_dir, |registry| registry.hosts.retain(|other| other.name != *host))?;
    for (path, ..) in entry.ssh_files(&registry::ensure_ssh_dir(&env.state_dir)?) {
        // They are harmless, and exist only if the host was used.
        let _ = std::fs::remove_file(path);
    }
    Ok(())
}
