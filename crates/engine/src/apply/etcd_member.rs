//! Changes etcd's membership one member at a time: adds a learner, promotes it when it has caught up, removes a member.
//! Every function first checks whether its work is already done, and asks members that stay in the cluster.

use crate::apply::step_error::StepError;
use crate::apply::world::World;
use ktcw_adapters::etcd::etcdctl::{self, parse_members, parse_status};
use ktcw_adapters::etcd::{Id, Member};
use ktcw_adapters::ssh::{Cmd, run_ok};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::NodeName;
use std::net::Ipv4Addr;

/// Why a change of the membership cannot be made yet. The caller tries again until its deadline.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotYet {
    #[error(transparent)]
    Step(#[from] StepError),
    #[error("{0} is not in the member list")]
    NotListed(NodeName),
    #[error("{node}: cannot read its etcd status: {reason}")]
    UnreadableStatus { node: NodeName, reason: String },
    #[error("etcd has no leader")]
    NoLeader,
    #[error("{node} does not answer: {error}")]
    OtherMemberDown { node: NodeName, error: StepError },
}

fn peer_url(node: &NodePlan) -> String {
    format!("https://{}:2380", node.ip)
}

/// The controllers that are members before and after the change.
fn permanent_members(plan: &Plan) -> impl Iterator<Item = &NodePlan> {
    plan.controllers().filter(|node| plan.spec.membership.joining.as_ref() != Some(&node.name))
}

/// Runs `etcdctl` on the node `via` against the member at `endpoint`.
async fn run_etcdctl(
    plan: &Plan,
    world: &World,
    via: &NodePlan,
    endpoint: Ipv4Addr,
    arguments: &str,
) -> Result<String, StepError> {
    let cmd = Cmd::script(etcdctl::script(endpoint, arguments), plan.timers.probe_deadline());
    Ok(run_ok(&*world.guest, &via.name, cmd).await?.stdout_text())
}

/// The member list, and the node that returned it: the first permanent member that answers.
async fn list_members<'a>(plan: &'a Plan, world: &World) -> Result<(&'a NodePlan, Vec<Member>), StepError> {
    let mut last_error = None;
    for via in permanent_members(plan) {
        match run_etcdctl(plan, world, via, via.ip, "member list -w json").await {
            Ok(output) => {
                let unreadable = |reason| StepError::Unreadable { node: via.name.clone(), what: "etcd member list", reason };
                return Ok((via, parse_members(&output).map_err(|error| unreadable(error.to_string()))?));
            }
            Err(error) => last_error = Some(error),
        }
    }
    Err(last_error.unwrap_or_else(|| StepError::Members { reason: "no member is left to ask".to_owned() }))
}

/// Finds a node by its peer URL: a member has no name until it has started once.
fn find_member<'a>(members: &'a [Member], node: &NodePlan) -> Option<&'a Member> {
    let url = peer_url(node);
    members.iter().find(|member| member.peer_urls.contains(&url))
}

/// Adds the node as a learner, which has no vote. Data of a former member on its disk is deleted first: etcd would start from it.
pub(super) async fn add(plan: &Plan, node: &NodePlan, world: &World) -> Result<bool, StepError> {
    let (via, members) = list_members(plan, world).await?;
    if find_member(&members, node).is_some() {
        return Ok(false);
    }
    run_ok(&*world.guest, &node.name, Cmd::script(include_str!("delete_etcd_data.sh"), plan.timers.probe_deadline())).await?;
    let arguments = format!("member add {} --learner --peer-urls={}", node.name, peer_url(node));
    run_etcdctl(plan, world, via, via.ip, &arguments).await?;
    Ok(true)
}

/// Promotes the learner to a voting member. etcd refuses until the learner has caught up.
pub(super) async fn promote(plan: &Plan, node: &NodePlan, world: &World) -> Result<(), NotYet> {
    let (via, members) = list_members(plan, world).await?;
    match find_member(&members, node) {
        None => Err(NotYet::NotListed(node.name.clone())),
        Some(member) if !member.learner => Ok(()),
        Some(member) => {
            run_etcdctl(plan, world, via, via.ip, &format!("member promote {:x}", member.id.0)).await?;
            Ok(())
        }
    }
}

/// Removes the node from the member list, after moving the leadership away from it.
pub(super) async fn remove(plan: &Plan, node: &NodePlan, world: &World) -> Result<(), NotYet> {
    let (via, members) = list_members(plan, world).await?;
    let Some(member) = find_member(&members, node) else { return Ok(()) };
    let output = run_etcdctl(plan, world, via, via.ip, "endpoint status -w json").await?;
    let status = parse_status(&output)
        .map_err(|reason| NotYet::UnreadableStatus { node: via.name.clone(), reason: reason.to_string() })?;
    if status.leader == Id::NONE {
        return Err(NotYet::NoLeader);
    }
    if status.leader == member.id {
        // Only the leader itself accepts move-leader. If it does not answer, the others elect a new one after its removal.
        let arguments = format!("move-leader {:x}", status.id.0);
        if let Err(error) = run_etcdctl(plan, world, via, node.ip, &arguments).await
            && run_etcdctl(plan, world, via, node.ip, "endpoint status -w json").await.is_ok()
        {
            return Err(error.into());
        }
    }
    run_etcdctl(plan, world, via, via.ip, &format!("member remove {:x}", member.id.0)).await?;
    Ok(())
}

/// Fails if this member works and another one does not, because restarting it could then cost the quorum.
pub(super) async fn check_restart(plan: &Plan, node: &NodePlan, world: &World) -> Result<(), NotYet> {
    let health = |address| run_etcdctl(plan, world, node, address, "get ktcw-health --consistency=l");
    if health(node.ip).await.is_ok() {
        for other in permanent_members(plan).filter(|other| other.name != node.name) {
            health(other.ip).await.map_err(|error| NotYet::OtherMemberDown { node: other.name.clone(), error })?;
        }
    }
    Ok(())
}
