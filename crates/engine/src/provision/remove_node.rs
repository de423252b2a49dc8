//! Removes a node, unless that would break quorum or remove the last control plane.
//! The node is stored in the specification first, so that `up` can finish an interrupted removal.

use crate::apply::outcome::ApplyOutcome;
use crate::cluster::preconditions::Command;
use crate::cluster::session::{MIGRATE, Session, check_same_program};
use crate::converge::ConvergeRequest;
use crate::env::Env;
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::faults::DrillContext;
use crate::observe::health::members;
use crate::preflight::resolve;
use crate::provision::data_loss::RemoveRequest;
use crate::provision::{converge, data_loss};
use crate::records::golden_record;
use ktcw_adapters::libvirt::Host;
use ktcw_model::event::Events;
use ktcw_model::plan::{Plan, plan};
use ktcw_model::spec::{ClusterSpec, Component, NodeName, Role, quorum};
use ktcw_state::{ClusterDir, Lock};
use std::sync::Arc;

/// A removal that passed all checks and that the user has confirmed.
pub struct Removal {
    /// The node, and the user's options.
    pub request: RemoveRequest,
    /// The cluster before the removal, loaded under `lock`.
    pub session: Session,
    /// The cluster's libvirt, or the fleet of its hosts.
    pub host: Arc<dyn Host>,
    /// The cluster's lock. It is released when the removal ends.
    pub lock: Lock,
    /// The specification to reach, from [`spec_without`].
    pub next: ClusterSpec,
}

/// Removes a node without a question, for a caller that has asked the user and holds the lock.
///
/// # Errors
/// Before the removal begins: the errors of [`Session::open`], [`spec_without`], [`Env::connect_to`], [`DrillContext::repair_after_a_crash`] and
/// [`data_loss::check`]. Then the errors of [`remove`].
pub async fn remove_confirmed(env: &Env, lock: Lock, request: RemoveRequest, events: &Events) -> Result<ApplyOutcome, OpError> {
    let session = Session::open(env)?;
    let next = spec_without(&session, &request)?;
    let host = env.connect_to(&session.dir)?;
    DrillContext::repair_after_a_crash(env, &session.dir, &lock, host.clone(), "node remove").await?;
    if session.plan.spec.runs(&request.node, Component::Kubelet) && !request.force {
        data_loss::check(&session, &request).await?;
    }
    Box::pin(remove(env, Removal { request, session, host, lock, next }, events)).await
}

/// Whether an earlier run began to remove the node.
pub fn is_leaving(dir: &ClusterDir, node: &NodeName) -> bool {
    dir.spec().membership.leaving.as_ref().is_some_and(|leaving| leaving.node == *node)
}

/// The specification without the node. Applying it finishes an interrupted removal of this node. If the node is still joining, it is
/// removed right away; any other membership change is completed first.
///
/// # Errors
/// `Reason::NotFound` for an unknown node, and `Reason::NotRemovable` for the only etcd member or control plane. `Reason::Incompatible` if
/// another version of ktcw-vm created the cluster.
pub fn spec_without(session: &Session, request: &RemoveRequest) -> Result<ClusterSpec, OpError> {
    check_same_program(&session.plan, MIGRATE)?;
    let stored = session.dir.spec();
    let node = &request.node;
    if let Some(leaving) = stored.membership.leaving.as_ref().filter(|leaving| leaving.node == *node) {
        let mut again = stored.clone();
        again.membership.leaving = Some(ktcw_model::spec::Leaving { force: leaving.force || request.force, ..leaving.clone() });
        return Ok(again);
    }
    let settled = if stored.membership.joining.as_ref() == Some(node) { stored.clone() } else { stored.settled() };
    if !settled.nodes_of(node.role()).contains(node) {
        session.node(node)?;
    }
    settled.without(node, request.force).map_err(|why| {
        OpError::usage(format!("{node} cannot be removed: {why}"))
            .reason(Reason::NotRemovable)
            .hint(format!("to delete the whole cluster: ktcw-vm down -c {}", stored.name))
    })
}

/// Removes the node from etcd and the API, then deletes its VM and disks.
///
/// # Errors
/// `Reason::WouldLoseQuorum`, before any change, if the node is an etcd member and too few members answer for a quorum before or after its
/// removal. `force` does not override that. Then the errors of [`converge`].
pub async fn remove(env: &Env, removal: Removal, events: &Events) -> Result<ApplyOutcome, OpError> {
    let Removal { request, session, host, lock, next } = removal;
    let dir = session.dir.clone();
    if request.node.role() == Role::Controller && !is_leaving(&dir, &request.node) {
        // Ask etcd, not libvirt: a running VM whose etcd does not answer has no vote.
        let (_, silent) = members(&session.plan, &session.keyring, &*session.guests()?).await;
        check_quorum(&session.plan, &request.node, &silent)?;
    }
    let resolved = &session.plan.resolved;
    let plans = dir.spec().steps_to(&next).iter().map(|spec| Arc::new(plan(spec, resolved))).collect();
    let files = resolve::cached_files(&session.plan);
    let golden = golden_record::is_kept(&dir);
    let verify = request.verify;
    let request = ConvergeRequest { dir, lock, plans, host, files, command: Command::RemoveNode, only: None, verify, golden };
    converge(env, request, events).await
}

/// Fails unless etcd has quorum now and still has it after the removal. `silent` lists the members that do not answer, each with
/// the reason.
fn check_quorum(plan: &Plan, node: &NodeName, silent: &[(NodeName, String)]) -> Result<(), OpError> {
    let Some(shortage) = quorum_shortage(plan, node, silent) else { return Ok(()) };
    let reasons: Vec<String> = silent.iter().map(|(member, why)| format!("{member}: {why}")).collect();
    let cluster = &plan.cluster;
    Err(OpError::failed(format!("{node} cannot be removed: {shortage} ({})", reasons.join("; ")))
        .reason(Reason::WouldLoseQuorum)
        .left("No changes were made.")
        .hint(format!("to see details: ktcw-vm verify -c {cluster}; to start members that are off: ktcw-vm up -c {cluster}")))
}

/// Says how many members answer and how many are needed, if they are too few now or without `leaving`.
fn quorum_shortage(plan: &Plan, leaving: &NodeName, silent: &[(NodeName, String)]) -> Option<String> {
    let answers = |member: &NodeName| !silent.iter().any(|(other, _)| other == member);
    let joining = plan.spec.membership.joining.as_ref();
    let mut voters: Vec<&NodeName> = plan.controllers().map(|member| &member.name).collect();
    // A joining member that does not answer has no vote yet.
    voters.retain(|member| Some(*member) != joining || answers(member));

    let answering = voters.iter().filter(|member| answers(member)).count();
    let needed = quorum(voters.len());
    if answering < needed {
        return Some(format!("only {answering} of {} etcd members answer; quorum is {needed}", voters.len()));
    }

    voters.retain(|member| *member != leaving);
    let answering = voters.iter().filter(|member| answers(member)).count();
    let needed = quorum(voters.len());
    (answering < needed)
        .then(|| format!("only {answering} of the {} remaining etcd members answer; quorum is {needed}", voters.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{Accel, samples};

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
