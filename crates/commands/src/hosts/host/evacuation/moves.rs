//! Replaces the nodes of one cluster, one after the other.

use super::{Evacuation, is_being_deleted, open_operations};
use ktcw_engine::apply::outcome::ApplyOutcome;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::preflight::placement;
use ktcw_engine::preflight::settings::SettingsFiles;
use ktcw_engine::provision::data_loss::RemoveRequest;
use ktcw_engine::provision::{create_or_update, remove_node};
use ktcw_engine::records::host_registry::Registry;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_engine::snapshot::restore::Verification;
use ktcw_engine::{apply, provision};
use ktcw_fault::journal::{JournalLog, open as open_faults};
use ktcw_fault::model::fault_log::FaultLog as _;
use ktcw_model::event::Events;
use ktcw_model::spec::{ClusterSpec, HostName, HostState, MAX_ETCD, MAX_WORKERS, Move, NodeName, Role};
use ktcw_state::{ClusterDir, Lock};
use std::sync::Arc;

/// Stores the host's new state in the cluster of `env`. Returns `false` if the cluster is being deleted, and so needs no new nodes.
///
/// # Errors
/// `Kind::Busy` if the cluster is locked. Also fails if a host of `request.to` cannot join it, or its files cannot be read or written.
pub fn begin(env: &Env, request: &Evacuation) -> Result<bool, OpError> {
    let (mut dir, lock) = ClusterDir::open_locked(&env.state_dir, &env.cluster, request.words())?;
    let spec = request.starting_spec(env, &dir)?;
    dir.save_hosts(&lock, &spec)?;
    forget_faults_of_lost_nodes(&dir, &lock, request)?;
    Ok(!is_being_deleted(&dir)?)
}

/// Clears the open faults whose repair concerns only lost nodes, because they can never be repaired.
fn forget_faults_of_lost_nodes(dir: &ClusterDir, lock: &Lock, request: &Evacuation) -> Result<(), OpError> {
    let (journal, history) = dir.journal(lock, ktcw_state::random_id(), request.words())?;
    let log = JournalLog { journal: Arc::new(journal), path: dir.journal_path() };
    for fault in open_faults(&history).map_err(OpError::failed)? {
        let nodes: Vec<&NodeName> = fault.repair.iter().flat_map(|act| act.nodes()).collect();
        if !nodes.is_empty() && nodes.into_iter().all(|node| dir.spec().is_lost(node)) {
            log.clear(&fault.run).map_err(OpError::failed)?;
        }
    }
    Ok(())
}

/// Makes all moves in the cluster of `env`, deletes what it has left on the host, and verifies it.
///
/// # Errors
/// The errors of adding and removing a node. Finished moves are kept, and another call continues with the rest.
pub async fn finish(env: &Env, request: &Evacuation, events: &Events) -> Result<ApplyOutcome, OpError> {
    make_all_moves(env, request, events).await.map_err(|error| {
        let again = format!("to continue, repeat `{}`", request.words());
        let hint = error.hint.as_ref().map_or_else(|| again.clone(), |hint| format!("{again}; {hint}"));
        error.left(format!("Cluster {} still uses {}.", env.cluster, request.names())).hint(hint)
    })
}

/// Adds or removes one node after the other until the hosts are empty. Each round reads the specification again, and first finishes a
/// change of membership that was interrupted.
async fn make_all_moves(env: &Env, request: &Evacuation, events: &Events) -> Result<ApplyOutcome, OpError> {
    let mut changed = 0;
    if request.lost {
        open_operations::end_restore_and_lab(env).await?;
    }
    // Each node takes at most two moves. The limit only guards against an endless loop.
    for _ in 0..=2 * (MAX_ETCD + MAX_WORKERS) + 1 {
        let (dir, lock) = ClusterDir::open_locked(&env.state_dir, &env.cluster, request.words())?;
        let spec = dir.spec().clone();
        let outcome = match (spec.next_move(), spec.membership.joining.clone()) {
            // etcd accepts no new member while another one is unreachable. The node is added again later.
            (Some(Move::Remove(lost)), Some(node)) if spec.is_lost(&lost) => {
                remove_node::remove_confirmed(env, lock, RemoveRequest { node, force: true, verify: false }, events).await
            }
            _ if spec.membership.is_changing() => update(env, (dir, lock), &spec, Round::Intermediate, events).await,
            (Some(Move::Add(role)), _) => add_node(env, (dir, lock), role, events).await,
            (Some(Move::Remove(node)), _) => {
                events.note(format!("removing {node}"));
                let force = request.force || spec.is_lost(&node);
                remove_node::remove_confirmed(env, lock, RemoveRequest { node, force, verify: false }, events).await
            }
            (None, _) => {
                remove_remains(env, &dir, events).await?;
                let outcome = update(env, (dir, lock), &spec.without_emptied_hosts(), Round::Last, events).await?;
                return Ok(ApplyOutcome { changed: changed + outcome.changed, ..outcome });
            }
        };
        changed += outcome?.changed;
    }
    Err(OpError::failed(format!("could not move all nodes off {}", request.names())))
}

/// Adds one node on a host that has room for it.
async fn add_node(env: &Env, (mut dir, lock): (ClusterDir, Lock), role: Role, events: &Events) -> Result<ApplyOutcome, OpError> {
    let larger = dir.spec().with_one_more(role).map_err(OpError::failed)?;
    let placed = placement::place_new_nodes_unchecked(env, &larger)?;
    for node in larger.unplaced_nodes() {
        open_operations::choose_versions(&mut dir, &lock, &node)?;
        let host = placed.placement.as_ref().and_then(|placement| placement.nodes.get(&node));
        events.note(format!("adding {node} on {}", host.map_or("", HostName::as_str)));
    }
    let placed = ClusterSpec { versions: dir.spec().versions.clone(), ..placed };
    update(env, (dir, lock), &placed, Round::Intermediate, events).await
}

/// Whether more changes follow an update.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    Intermediate,
    /// The last update verifies the cluster, and may save a golden snapshot.
    Last,
}

/// Changes the cluster to `spec`, as `up` does.
async fn update(
    env: &Env,
    (dir, lock): (ClusterDir, Lock),
    spec: &ClusterSpec,
    round: Round,
    events: &Events,
) -> Result<ApplyOutcome, OpError> {
    let is_last = round == Round::Last;
    let files = SettingsFiles::default();
    let mut request = provision::request(&dir, spec, &files, Verification::if_requested(is_last));
    let is_upgrading = Upgrade::unfinished(&dir.history()?).is_some();
    request.golden &= is_last && !is_upgrading;
    if is_last && is_upgrading {
        env.status(&format!("the upgrade is not finished; to continue it afterwards: ktcw-vm upgrade -c {}", env.cluster));
    }
    Box::pin(create_or_update(env, &request, Some((dir, lock)), events)).await
}

/// Deletes the cluster's network and pool on the drained hosts.
async fn remove_remains(env: &Env, dir: &ClusterDir, events: &Events) -> Result<(), OpError> {
    let registry = Registry::load(&env.state_dir)?;
    for (name, host) in dir.spec().placement.iter().flat_map(|placement| &placement.hosts) {
        if host.state == HostState::Draining {
            let member = env.member(registry.get(name)?)?;
            apply::remove_from_member(Arc::new(member), &dir.owner(), &|text: &str| events.note(text)).await?;
        }
    }
    Ok(())
}
