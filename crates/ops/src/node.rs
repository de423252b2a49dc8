//! Adds nodes to a running cluster and removes them.
//! The node to remove is stored in the specification first, so that `up` can finish an interrupted removal.
//! Refuses removals that would break quorum, remove the last control plane or delete the only copy of data (`loss`).

use crate::converge::{ConvergeRequest, converge};
use crate::drill::context::DrillContext;
use crate::env::Env;
use crate::error::OpError;
use crate::hosts::place;
use crate::node::loss::RemoveRequest;
use crate::outcome::Outcome;
use crate::preconditions::{self, Command};
use crate::reason::Reason;
use crate::resolve;
use crate::session::{MIGRATE, Session, check_same_program};
use crate::settings::SettingsFiles;
use crate::snapshot::golden_record;
use crate::snapshot::saved::node_change_warning;
use crate::unfinished;
use crate::up::{UpRequest, create_or_update};
use crate::verify::members;
use ktcw_clients::libvirt::Host;
use ktcw_model::event::Events;
use ktcw_model::plan::{Plan, plan};
use ktcw_model::spec::Component;
use ktcw_model::spec::{ClusterSpec, NodeName, Role, quorum};
use ktcw_state::{ClusterDir, Lock};
use std::sync::Arc;

pub mod loss;

/// Which nodes to add, and how.
#[derive(Debug, Clone, Copy)]
pub struct AddRequest {
    pub role: Role,
    pub count: u8,
    pub verify: bool,
    /// On other hosts: accept that the loss of one costs etcd its quorum.
    pub allow_unsafe: bool,
}

/// Adds nodes to a running cluster.
pub async fn add(env: &Env, nodes: AddRequest, events: &Events) -> Result<Outcome, OpError> {
    let AddRequest { role, count, verify, allow_unsafe } = nodes;
    let (dir, lock) = ClusterDir::open_locked(&env.state_dir, &env.cluster, Command::AddNode.words())?;
    preconditions::check(Command::AddNode, &dir)?;
    let spec = place::place_new_nodes(env, &spec_with_more_nodes(&dir, &lock, role, count)?, allow_unsafe)?;
    let files = SettingsFiles::default();
    let request = request(&dir, &spec, &files, verify);
    create_or_update(env, &request, Some((dir, lock)), events).await
}

pub(crate) fn request<'a>(dir: &ClusterDir, spec: &'a ClusterSpec, files: &'a SettingsFiles, verify: bool) -> UpRequest<'a> {
    let golden = golden_record::is_kept(dir);
    UpRequest { spec, command: Command::AddNode, verify, golden, kernel_given: false, preflight_only: false, files }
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

/// A removal that passed all checks and that the user has confirmed.
pub struct Removal {
    request: RemoveRequest,
    session: Session,
    host: Arc<dyn Host>,
    lock: Lock,
    next: ClusterSpec,
}

/// Checks that a node can be removed, and asks the user. Changes nothing, except that it repairs faults of an interrupted drill.
pub async fn prepare_removal(env: &Env, args: RemoveRequest) -> Result<Removal, OpError> {
    let (name, parent) = (&env.cluster, &env.state_dir);
    // The lock keeps the checks valid until the question is answered.
    let (_, lock) = ClusterDir::open_locked(parent, name, "node remove")?;
    let session = Session::open(env)?;
    preconditions::check(Command::RemoveNode, &session.dir)?;
    let next = spec_without(&session, &args)?;
    if let Some(cost) = node_change_warning(&session.dir, args.verify)? {
        env.status(&cost);
    }
    let placement = next.settled().placement.filter(|_| args.node.role() == Role::Controller);
    if let Some(zone) = placement.and_then(|placement| placement.unsafe_zone()) {
        env.status(&format!("warning: {zone}"));
    }
    let question = format!("remove {} from cluster {name} and delete its VM and disks?", args.node);
    if !env.frontend.assumes_yes() {
        env.frontend.can_ask(&question)?;
    }
    let host = env.connect_to(&session.dir)?;
    // Before the check for data on the node, because the fault of a crashed drill may block the API.
    DrillContext::repair_after_a_crash(env, &session.dir, &lock, host.clone(), "node remove").await?;
    if session.plan.spec.runs(&args.node, Component::Kubelet) && !is_leaving(&session.dir, &args.node) {
        loss::check(&session, &args).await?;
    }
    if !env.frontend.approves(&question)? {
        let force = if args.force { " --force" } else { "" };
        return Err(OpError::failed("the node was not removed")
            .hint(format!("to remove it without a question: ktcw-vm node remove {} -c {name}{force} --yes", args.node)));
    }
    Ok(Removal { request: args, session, host, lock, next })
}

/// Removes a node without a question, for a caller that has asked the user and holds the lock.
pub async fn remove_confirmed(env: &Env, lock: Lock, request: RemoveRequest, events: &Events) -> Result<Outcome, OpError> {
    let session = Session::open(env)?;
    let (next, host) = (spec_without(&session, &request)?, env.connect_to(&session.dir)?);
    DrillContext::repair_after_a_crash(env, &session.dir, &lock, host.clone(), "node remove").await?;
    if session.plan.spec.runs(&request.node, Component::Kubelet) && !request.force {
        loss::check(&session, &request).await?;
    }
    Box::pin(remove(env, Removal { request, session, host, lock, next }, events)).await
}

/// Whether an earlier run began to remove the node.
fn is_leaving(dir: &ClusterDir, node: &NodeName) -> bool {
    dir.spec().membership.leaving.as_ref().is_some_and(|leaving| leaving.node == *node)
}

/// The spec without the node, or an error that says why it cannot be removed. Finishes an interrupted removal of this node. If
/// the node is still joining, it is removed right away; any other membership change is completed first.
fn spec_without(session: &Session, args: &RemoveRequest) -> Result<ClusterSpec, OpError> {
    check_same_program(&session.plan, MIGRATE)?;
    let (stored, node) = (session.dir.spec(), &args.node);
    if let Some(leaving) = stored.membership.leaving.as_ref().filter(|leaving| leaving.node == *node) {
        let mut again = stored.clone();
        again.membership.leaving = Some(ktcw_model::spec::Leaving { force: leaving.force || args.force, ..leaving.clone() });
        return Ok(again);
    }
    let settled = if stored.membership.joining.as_ref() == Some(node) { stored.clone() } else { stored.settled() };
    if !settled.nodes_of(node.role()).contains(node) {
        session.node(node)?;
    }
    settled.without(node, args.force).map_err(|why| {
        OpError::usage(format!("{node} cannot be removed: {why}"))
            .reason(Reason::NotRemovable)
            .hint(format!("to delete the whole cluster: ktcw-vm down -c {}", stored.name))
    })
}

/// Removes the node from etcd and the API, then deletes its VM and disks.
pub async fn remove(env: &Env, removal: Removal, events: &Events) -> Result<Outcome, OpError> {
    let Removal { request: args, session, host, lock, next } = removal;
    let dir = session.dir.clone();
    if args.node.role() == Role::Controller && !is_leaving(&dir, &args.node) {
        // Ask etcd, not libvirt: a running VM whose etcd does not answer has no vote.
        let (_, silent) = members(&session.plan, &session.keyring, &*session.guests()?).await;
        check_quorum(&session.plan, &args.node, &silent)?;
    }
    let resolved = &session.plan.resolved;
    let plans = dir.spec().steps_to(&next).iter().map(|spec| Arc::new(plan(spec, resolved))).collect();
    let files = resolve::cached_files(&session.plan);
    let golden = golden_record::is_kept(&dir);
    let request =
        ConvergeRequest { dir, lock, plans, host, files, command: Command::RemoveNode, only: None, verify: args.verify, golden };
    converge(env, request, events).await
}

/// Fails unless etcd has quorum now and still has it after the removal. A joining member that does not answer has no vote yet.
fn check_quorum(plan: &Plan, node: &NodeName, silent: &[(NodeName, String)]) -> Result<(), OpError> {
    let joining = |member: &NodeName| plan.spec.membership.joining.as_ref() == Some(member);
    let votes = |member: &&NodeName| !joining(member) || !silent.iter().any(|(other, _)| other == *member);
    let members: Vec<&NodeName> = plan.controllers().map(|member| &member.name).filter(votes).collect();
    let refused = |why: String| {
        OpError::failed(format!("{node} cannot be removed: {why}"))
            .reason(Reason::WouldLoseQuorum)
            .left("No changes were made.")
            .hint(format!(
                "to see details: ktcw-vm verify -c {0}; to start members that are off: ktcw-vm up -c {0}",
                plan.cluster
            ))
    };
    let answers = |member: &NodeName| !silent.iter().any(|(other, _)| other == member);
    let why = || silent.iter().map(|(node, why)| format!("{node}: {why}")).collect::<Vec<_>>().join("; ");
    let healthy: Vec<&&NodeName> = members.iter().filter(|member| answers(member)).collect();
    let needed_now = quorum(members.len());
    if healthy.len() < needed_now {
        let count = format!("only {} of {} etcd members answer; quorum is {needed_now}", healthy.len(), members.len());
        return Err(refused(format!("{count} ({})", why())));
    }
    let left = healthy.iter().filter(|member| ***member != node).count();
    let remaining = members.iter().filter(|member| **member != node).count();
    let needed = quorum(remaining);
    if left < needed {
        let count = format!("only {left} of the {remaining} remaining etcd members answer; quorum is {needed}");
        return Err(refused(format!("{count} ({})", why())));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{Accel, samples};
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

    #[test]
    fn node_add_does_not_create_a_golden_snapshot_if_there_was_none() {
        let parent = tempfile::tempdir().expect("a directory");
        let spec = samples::plan("ktcw", 1, 1, Accel::Tcg).spec;
        let (dir, _lock) = ClusterDir::create(parent.path(), &spec, "up --no-golden", jiff::Timestamp::now()).expect("made");
        let files = SettingsFiles::default();
        let request = request(&dir, &spec, &files, true);
        assert!(request.verify && !request.golden);
    }

    #[test]
    fn a_member_whose_etcd_does_not_answer_does_not_count_towards_quorum() {
        let plan = samples::plan("ktcw", 3, 0, Accel::Tcg);
        let silent = |members: &[u8]| -> Vec<(NodeName, String)> {
            members.iter().map(|n| (NodeName::controller(*n), "connection refused".to_owned())).collect()
        };
        let check = |node, members: &[u8]| check_quorum(&plan, &NodeName::controller(node), &silent(members));
        assert!(check(2, &[]).is_ok());
        assert!(check(1, &[1]).is_ok(), "a failed member can be removed");
        let would_lose = check(2, &[1]).expect_err("the remaining two have no quorum");
        let has_lost = check(1, &[1, 2]).expect_err("there is no quorum");
        insta::assert_snapshot!([would_lose.text(), has_lost.text()].join("\n"));

        // A second member was added but never started, so it is at most a learner.
        let one = samples::plan("ktcw", 1, 0, Accel::Tcg);
        let mut spec = one.spec.with_one_more(Role::Controller).expect("room");
        spec.membership.joining = Some(NodeName::controller(1));
        let growing = ktcw_model::plan::plan(&spec, &one.resolved);
        assert!(check_quorum(&growing, &NodeName::controller(1), &silent(&[1])).is_ok());
        assert!(check_quorum(&growing, &NodeName::controller(1), &silent(&[0, 1])).is_err());
    }
}
