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
use crate::observe::health::etcd_state;
use crate::preflight::resolve;
use crate::provision::data_loss::RemoveRequest;
use crate::provision::{converge, data_loss};
use crate::records::golden_record;
use ktcw_adapters::etcd::state::EtcdState;
use ktcw_adapters::libvirt::Host;
use ktcw_model::event::Events;
use ktcw_model::plan::{Plan, plan};
use ktcw_model::spec::{ClusterSpec, Component, NodeName, Role};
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
        OpError::usage(why)
            .context(format!("{node} cannot be removed"))
            .reason(Reason::NotRemovable)
            .hint(format!("to delete the whole cluster: ktcw-vm down -c {}", stored.name))
    })
}

/// Removes the node from etcd and the API, then deletes its VM and disks.
///
/// # Errors
/// `Reason::WouldLoseQuorum`, before any change, if the node is an etcd member and etcd lacks a quorum before or after its
/// removal, or its answers do not tell. `force` does not override that. Then the errors of [`converge`].
pub async fn remove(env: &Env, removal: Removal, events: &Events) -> Result<ApplyOutcome, OpError> {
    let Removal { request, session, host, lock, next } = removal;
    let dir = session.dir.clone();
    if request.node.role() == Role::Controller && !is_leaving(&dir, &request.node) {
        let state = etcd_state(&session.plan, &session.keyring, &*session.guests()?).await;
        check_quorum(&session.plan, &request.node, &state)?;
    }
    let resolved = &session.plan.resolved;
    let plans = dir.spec().steps_to(&next).iter().map(|spec| Arc::new(plan(spec, resolved))).collect();
    let files = resolve::cached_files(&session.plan);
    let golden = golden_record::is_kept(&dir);
    let verify = request.verify;
    let request = ConvergeRequest { dir, lock, plans, host, files, command: Command::RemoveNode, only: None, verify, golden };
    converge(env, request, events).await
}

/// Fails unless etcd has quorum now and still has it after the removal.
fn check_quorum(plan: &Plan, node: &NodeName, state: &EtcdState) -> Result<(), OpError> {
    let Err(refusal) = state.check_removal(node) else { return Ok(()) };
    let cluster = &plan.cluster;
    Err(OpError::failed(format!("{node} cannot be removed: {}", state.explain(&refusal)))
        .reason(Reason::WouldLoseQuorum)
        .left("No changes were made.")
        .hint(format!("to see details: ktcw-vm verify -c {cluster}; to start members that are off: ktcw-vm up -c {cluster}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::etcd::Id;
    use ktcw_adapters::etcd::state::samples::Answers;
    use ktcw_model::plan::{Accel, samples};

    #[test]
    fn a_healthy_member_stays_if_another_one_is_a_cluster_of_its_own() {
        let plan = samples::plan("ktcw", 3, 0, Accel::Tcg);
        let check = |node, answers: Answers| check_quorum(&plan, &NodeName::controller(node), &answers.state());
        let restored = Answers::healthy(3).apart(&[2], Id(8));
        assert!(check(1, Answers::healthy(3)).is_ok());
        assert!(check(2, restored.clone()).is_ok(), "removing the restored member is the repair");
        let refused = check(1, restored).expect_err("one of the remaining two works");
        assert_eq!(refused.reason, Some(Reason::WouldLoseQuorum));
        insta::assert_snapshot!(refused.text());
    }
}
