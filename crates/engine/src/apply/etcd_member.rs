//! Changes etcd's membership one member at a time: adds a learner, promotes it when it has caught up, removes or replaces a member.
//! Every function first checks whether its work is already done, and sends its change to a member that stays in our cluster.

use crate::apply::step_context::{StepContext, unit_start_deadline};
use crate::apply::step_error::StepError;
use crate::apply::world::World;
use futures::future::join_all;
use ktcw_adapters::etcd::etcdctl::{self, parse_members, parse_status};
use ktcw_adapters::etcd::state::{Answer, Asked, Controller, EtcdState, Refusal};
use ktcw_adapters::etcd::{Member, Status};
use ktcw_adapters::ssh::{Cmd, quote, run_ok};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::net::Ipv4Addr;

/// Why a change of the membership cannot be made yet. The caller tries again until its deadline.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotYet {
    #[error(transparent)]
    Step(#[from] StepError),
    #[error("{0} is not in the member list")]
    NotListed(NodeName),
    #[error("{0}")]
    Unsafe(String),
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

async fn ask(plan: &Plan, world: &World, node: &NodePlan) -> Result<Answer, String> {
    let run = async |arguments| run_etcdctl(plan, world, node, node.ip, arguments).await.map_err(|error| error.to_string());
    let status = parse_status(&run("endpoint status -w json").await?).map_err(|error| error.to_string())?;
    if status.learner {
        return Ok(Answer { status, members: Vec::new() });
    }
    let members = parse_members(&run("member list --consistency=s -w json").await?).map_err(|error| error.to_string())?;
    Ok(Answer { status, members })
}

/// Asks the members of `nodes` in parallel.
async fn ask_all(plan: &Plan, world: &World, nodes: Vec<&NodePlan>) -> Vec<Asked> {
    join_all(nodes.into_iter().map(|node| async move { (Controller::of(plan, node), ask(plan, world, node).await) })).await
}

/// A working voter of our cluster that stays in it, and so can take a change of the membership.
struct Contact<'a> {
    node: &'a NodePlan,
    status: &'a Status,
    members: &'a [Member],
}

impl<'a> Contact<'a> {
    fn find(plan: &'a Plan, state: &'a EtcdState) -> Result<Contact<'a>, StepError> {
        let refused = |refusal| StepError::Members { reason: state.explain(&refusal) };
        let ours = state.ours().map_err(refused)?;
        let mut staying = ours.working().filter_map(|(name, status)| {
            let node = permanent_members(plan).into_iter().find(|node| node.name == *name)?;
            Some(Contact { node, status, members: &ours.members })
        });
        staying.next().ok_or_else(|| refused(Refusal::NoLeader))
    }

    /// The entry of a controller in the member list.
    fn entry_of(&self, controller: &Controller) -> Option<&'a Member> {
        self.members.iter().find(|member| controller.is(member))
    }
}

/// The controllers that are members before and after the change.
fn permanent_members(plan: &Plan) -> Vec<&NodePlan> {
    plan.controllers().filter(|node| Controller::of(plan, node).is_permanent).collect()
}

/// Adds the node as a learner, which has no vote. Data of a former member on its disk is deleted first: etcd would start from it.
pub(super) async fn add(plan: &Plan, node: &NodePlan, world: &World) -> Result<bool, StepError> {
    let state = EtcdState::from_iter(ask_all(plan, world, permanent_members(plan)).await);
    let via = Contact::find(plan, &state)?;
    let newcomer = Controller::of(plan, node);
    if via.entry_of(&newcomer).is_some() {
        return Ok(false);
    }
    run_ok(&*world.guest, &node.name, Cmd::script(include_str!("delete_etcd_data.sh"), plan.timers.probe_deadline())).await?;
    let arguments = format!("member add {} --learner --peer-urls={}", node.name, newcomer.peer_url);
    run_etcdctl(plan, world, via.node, via.node.ip, &arguments).await?;
    Ok(true)
}

/// Promotes the learner to a voting member. etcd refuses until the learner has caught up.
pub(super) async fn promote(plan: &Plan, node: &NodePlan, world: &World) -> Result<(), NotYet> {
    let state = EtcdState::from_iter(ask_all(plan, world, permanent_members(plan)).await);
    let via = Contact::find(plan, &state)?;
    match via.entry_of(&Controller::of(plan, node)) {
        None => Err(NotYet::NotListed(node.name.clone())),
        Some(member) if !member.learner => Ok(()),
        Some(member) => {
            run_etcdctl(plan, world, via.node, via.node.ip, &format!("member promote {:x}", member.id.0)).await?;
            Ok(())
        }
    }
}

/// Removes the node from the member list, after moving the leadership away from it. It checks the quorum again, because `up` may
/// continue a removal long after it began.
pub(super) async fn remove(plan: &Plan, node: &NodePlan, world: &World) -> Result<(), NotYet> {
    let state = state_without(plan, node, world).await;
    let via = Contact::find(plan, &state)?;
    let Some(member) = via.entry_of(&Controller::of(plan, node)) else { return Ok(()) };
    state.check_removal(&node.name).map_err(|refusal| NotYet::Unsafe(state.explain(&refusal)))?;
    if via.status.leader == member.id {
        // Only the leader itself accepts move-leader. If it does not answer, the others elect a new one after its removal.
        let arguments = format!("move-leader {:x}", via.status.id.0);
        if let Err(error) = run_etcdctl(plan, world, via.node, node.ip, &arguments).await
            && run_etcdctl(plan, world, via.node, node.ip, "endpoint status -w json").await.is_ok()
        {
            return Err(error.into());
        }
    }
    run_etcdctl(plan, world, via.node, via.node.ip, &format!("member remove {:x}", member.id.0)).await?;
    Ok(())
}

/// Asks the members that stay. That of `node` may be dead, and its answer would not change a decision about it.
async fn state_without(plan: &Plan, node: &NodePlan, world: &World) -> EtcdState {
    let staying = permanent_members(plan).into_iter().filter(|other| other.name != node.name).collect();
    let leaving = (Controller::of(plan, node), Err("it is leaving".to_owned()));
    ask_all(plan, world, staying).await.into_iter().chain([leaving]).collect()
}

/// Whether the other members list the node as a voter.
pub(super) async fn is_voter(plan: &Plan, node: &NodePlan, world: &World) -> bool {
    let controller = Controller::of(plan, node);
    let state = state_without(plan, node, world).await;
    state.ours().is_ok_and(|ours| ours.members.iter().any(|member| controller.is(member) && !member.learner))
}

/// Gives the node a new member, and keeps what is left of the old one's data. An interrupted replacement starts again from the top.
pub(super) async fn replace(context: StepContext<'_>, node: &NodePlan) -> Result<bool, StepError> {
    let StepContext { plan, world, events, .. } = context;
    let name = &node.name;
    let deadline = plan.timers.etcd_deadline();
    let can_do_without = async || {
        let state = state_without(plan, node, world).await;
        state.check_quorum().map_err(|refusal| state.explain(&refusal))
    };
    context.wait("the other etcd members to have a quorum", plan.timers.probe_deadline(), can_do_without).await?;

    let set_aside = Cmd::script(include_str!("set_etcd_data_aside.sh"), unit_start_deadline(plan));
    let aside = one_line(&run_ok(&*world.guest, name, set_aside).await?.stdout_text());
    if !aside.is_empty() {
        events.note(format!("{name}: what was left of etcd's data is now in {aside}"));
    }
    context.wait(format!("the old member of {name} to be removed"), deadline, || remove(plan, node, world)).await?;
    // etcd refuses a new member until the others have been connected for five seconds.
    context.wait(format!("{name} to be added as a learner"), deadline, async || add(plan, node, world).await.map(drop)).await?;
    start_as_newcomer(plan, node, world).await?;
    context.wait(format!("etcd learner {name} to be promoted"), deadline, || promote(plan, node, world)).await
}

/// The unit's own arguments are those for founding a cluster, or for the member list of an earlier day.
async fn start_as_newcomer(plan: &Plan, node: &NodePlan, world: &World) -> Result<(), StepError> {
    let state = state_without(plan, node, world).await;
    let newcomer = Controller::of(plan, node);
    let mut entries = Vec::new();
    for member in Contact::find(plan, &state)?.members {
        // A member has no name before its first start.
        let name = if newcomer.is(member) { node.name.to_string() } else { format!("member-{}", member.id) };
        entries.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    let script = format!("MEMBERS={}\n{}", quote(&entries.join(",")), include_str!("join_etcd.sh"));
    run_ok(&*world.guest, &node.name, Cmd::script(script, unit_start_deadline(plan))).await?;
    Ok(())
}

/// Fails if this member works and another voter does not, because restarting it could then cost the quorum.
pub(super) async fn check_restart(plan: &Plan, node: &NodePlan, world: &World) -> Result<(), NotYet> {
    let state = EtcdState::from_iter(ask_all(plan, world, Controller::nodes(plan).collect()).await);
    state.check_restart(&node.name).map_err(|refusal| NotYet::Unsafe(state.explain(&refusal)))
}
