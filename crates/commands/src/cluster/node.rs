//! `ktcw-vm node add` and `node remove`.

use ktcw_engine::apply::outcome::ApplyOutcome;
use ktcw_engine::cluster::preconditions;
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::preflight::placement;
use ktcw_engine::preflight::settings::SettingsFiles;
use ktcw_engine::provision::data_loss::RemoveRequest;
use ktcw_engine::provision::remove_node::{Removal, is_leaving, spec_without};
use ktcw_engine::provision::{create_or_update, data_loss, request};
use ktcw_engine::records::unfinished;
use ktcw_engine::snapshot::lookup::node_change_warning;
use ktcw_engine::snapshot::restore::Verification;
use ktcw_model::event::Events;
use ktcw_model::spec::{ClusterSpec, Component, Role};
use ktcw_state::{ClusterDir, Lock};

/// Which nodes to add, and how.
#[derive(Debug, Clone, Copy)]
pub struct AddRequest {
    /// The role of the new nodes. A new controller also becomes an etcd member.
    pub role: Role,
    /// How many to add, including those that an interrupted run began to add.
    pub count: u8,
    /// Run the health checks afterwards.
    pub verify: bool,
    /// Accept a placement on several hosts in which the loss of one host costs etcd its quorum.
    pub allow_unsafe: bool,
}

/// Adds nodes to a running cluster.
///
/// # Errors
/// `Kind::Usage` if the cluster cannot have that many nodes, `Reason::WouldLoseQuorum` for an unsafe placement, `Reason::HostUnfit` if the
/// host has no room; nothing is changed then. After a failed step, the same request continues. See also the [common errors](crate#errors).
pub async fn add(env: &Env, nodes: AddRequest, events: &Events) -> Result<ApplyOutcome, OpError> {
    let AddRequest { role, count, verify, allow_unsafe } = nodes;
    let (dir, lock) = ClusterDir::open_locked(&env.state_dir, &env.cluster, Command::AddNode.words())?;
    preconditions::check(Command::AddNode, &dir)?;
    let spec = placement::place_new_nodes(env, &spec_with_more_nodes(&dir, &lock, role, count)?, allow_unsafe)?;
    let files = SettingsFiles::default();
    let request = request(&dir, &spec, &files, Verification::if_requested(verify));
    create_or_update(env, &request, Some((dir, lock)), events).await
}

/// The spec with `count` more nodes. Nodes that an interrupted run began to add count towards `count`. Requires the lock, because
/// otherwise another process could be adding those nodes right now.
fn spec_with_more_nodes(dir: &ClusterDir, _held: &Lock, role: Role, count: u8) -> Result<ClusterSpec, OpError> {
    let mut spec = dir.spec().clone();
    let being_added = unfinished::nodes_being_added(&dir.history()?);
    let existing = spec.nodes_of(role);
    let begun = being_added.iter().filter(|node| existing.contains(node)).count();
    for _ in begun..count.into() {
        spec = spec.with_one_more(role).map_err(OpError::usage)?;
    }
    Ok(spec)
}

/// Checks that a node can be removed, and asks the user. Changes nothing, except that it repairs faults of an interrupted drill.
///
/// The quorum of etcd is not checked here, but later, when the [`Removal`] is carried out. `--force` accepts the loss of data that
/// exists only on the node, and lets the removal violate PodDisruptionBudgets. It overrides neither the question, nor the check that
/// the cluster can do without the node, nor that of the quorum.
///
/// # Errors
/// `Reason::NotRemovable` if the cluster needs the node, `Reason::WouldLoseData` if data exists only there, `Reason::Incompatible` if
/// another version of ktcw-vm created the cluster, `Kind::Failed` if the user declines. See also the [common errors](crate#errors).
pub async fn prepare_removal(env: &Env, args: RemoveRequest) -> Result<Removal, OpError> {
    let name = &env.cluster;
    // The lock keeps the checks valid until the question is answered.
    let (_, lock) = ClusterDir::open_locked(&env.state_dir, name, "node remove")?;
    let session = Session::open(env)?;
    preconditions::check(Command::RemoveNode, &session.dir)?;
    let next = spec_without(&session, &args)?;
    if let Some(cost) = node_change_warning(&session.dir, args.verify)? {
        env.status(&cost);
    }
    if args.node.role() == Role::Controller
        && let Some(placement) = next.settled().placement
        && let Some(zone) = placement.unsafe_zone()
    {
        env.status(&format!("warning: {zone}"));
    }
    let question = format!("remove {} from cluster {name} and delete its VM and disks?", args.node);
    if !env.frontend.assumes_yes() {
        env.frontend.can_ask(&question)?;
    }
    let host = env.connect_to(&session.dir)?;
    // Repair before checking for data on the node, because the fault of a crashed drill may block the API.
    DrillContext::repair_after_a_crash(env, &session.dir, &lock, host.clone(), "node remove").await?;
    if session.plan.spec.runs(&args.node, Component::Kubelet) && !is_leaving(&session.dir, &args.node) {
        data_loss::check(&session, &args).await?;
    }
    if !env.frontend.approves(&question)? {
        let force = if args.force { " --force" } else { "" };
        return Err(OpError::failed("the node was not removed")
            .hint(format!("to remove it without a question: ktcw-vm node remove {} -c {name}{force} --yes", args.node)));
    }
    Ok(Removal { request: args, session, host, lock, next })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{Accel, plan, samples};
    use ktcw_state::StoreError;

    /// Regression test: the second of two `node add` runs mistook the first one's unfinished node for its own.
    #[test]
    fn two_node_adds_in_a_row_add_two_nodes() {
        let parent = tempfile::tempdir().expect("a directory");
        let old = samples::plan("ktcw", 1, 1, Accel::Tcg);
        let (created, lock) = ClusterDir::create(parent.path(), &old.spec, "up", jiff::Timestamp::now()).expect("made");
        created.save_plan(&lock, &old).expect("saved");
        drop(lock);
        let early = ClusterDir::open(parent.path(), &old.cluster).expect("opened");
        let add = || ClusterDir::open_locked(parent.path(), &old.cluster, "node add");
        let workers = |spec: &ClusterSpec| spec.nodes_of(Role::Worker).len();

        let (mut first, lock) = add().expect("free");
        let next = plan(&spec_with_more_nodes(&first, &lock, Role::Worker, 1).expect("room for it"), &old.resolved);
        let (journal, history) = first.journal(&lock, ktcw_state::random_id(), "node add").expect("opened");
        unfinished::journal_new_nodes(&journal, &history, &old, &next).expect("written");
        first.save_target(&lock, &next).expect("written");
        assert!(matches!(add(), Err(StoreError::Busy { .. })), "the first run holds the lock");
        drop(lock);

        // After an interruption at this point, rerunning the command finishes adding the node.
        let (again, lock) = add().expect("free");
        assert_eq!(workers(&spec_with_more_nodes(&again, &lock, Role::Worker, 1).expect("room")), 2);
        assert_eq!(workers(&spec_with_more_nodes(&again, &lock, Role::Worker, 2).expect("room")), 3);
        unfinished::mark_nodes_added(&journal, &again.history().expect("readable")).expect("written");
        drop((journal, lock));

        let (second, lock) = add().expect("free");
        assert_eq!(
            workers(&spec_with_more_nodes(&second, &lock, Role::Worker, 1).expect("room")),
            3,
            "no addition is unfinished"
        );
        drop(lock);
        assert!(matches!(early.lock("up"), Err(StoreError::Changed { .. })), "it was opened when there was one worker");
    }
}
