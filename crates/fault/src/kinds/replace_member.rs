//! `replace-member`: an etcd member loses its data, is removed, and joins again as a learner.

use super::only;
use crate::etcd::{EtcdCluster, index, link, recovery_timeout, until};
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::Process;
use crate::model::injector::{Injector, Proof};
use crate::model::profile::Profile;
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use crate::vms::{DATA_DIR, TargetVms, WIPED_MARKER, override_unit};
use etcd_client::MemberAddOptions;
use ktcw_adapters::etcd::link::Link;
use ktcw_adapters::etcd::{Id, Member};
use ktcw_model::spec::NodeName;
use ktcw_model::wait::Readiness;
use std::sync::Arc;

pub(super) struct ReplaceMember;

impl FaultKind for ReplaceMember {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        use FaultTarget::{ControllerManagerHolder, Follower, Leader, SchedulerHolder, VipHolder};
        let accepted = [Leader, Follower, ControllerManagerHolder, SchedulerHolder, VipHolder];
        only(target, "only one member can be replaced at a time", &accepted)
    }

    /// With two members, losing one costs the quorum, so it cannot be added again.
    fn min_members(&self) -> u8 {
        3
    }

    fn needs_etcd(&self) -> bool {
        true
    }

    fn profile(&self) -> Option<Profile> {
        None
    }

    fn script(&self, scene: &Scene) -> Script {
        let process = Process::Etcd;
        let inject = scene.each_node(|node| {
            [
                Act::Down { node: node.clone(), process, graceful: false },
                Act::RemoveMember { node: node.clone() },
                Act::Wipe { node },
            ]
        });
        let claims = [
            scene.each_node(|node| Claim::Down { node, process }),
            scene.each_node(|node| Claim::Wiped { node }),
            scene.each_node(|node| Claim::NewIdentity { node }),
        ];
        Script::new(inject.concat(), claims.concat(), scene.each_node(|node| Act::Rejoin { node })).in_sequence()
    }
}

/// The script that deletes the data of a stopped member.
pub(crate) const WIPE: &str = include_str!("wipe.sh");

/// The script that starts a member without data, so that it joins the existing cluster and gets its data from there.
pub(crate) fn start_joining() -> String {
    let existing = override_unit("s/--initial-cluster-state=new/--initial-cluster-state=existing/");
    format!(
        "{existing}rm -f {WIPED_MARKER}\nsystemctl reset-failed etcd.service 2>/dev/null || true\nsystemctl start --no-block etcd.service\n"
    )
}

pub(crate) async fn prove_wiped(vms: &TargetVms, node: &NodeName) -> Result<Proof, FaultError> {
    let seen = vms.output(node, format!("if [ -e {DATA_DIR} ]; then echo data; else echo none; fi\n")).await?;
    Ok(Proof { held: seen.trim() == "none", evidence: format!("{DATA_DIR}: {}", seen.trim()) })
}

/// Connects to a member other than `node` that has a leader.
async fn healthy_peer(etcd_cluster: &EtcdCluster, node: &NodeName) -> Result<Arc<Link>, FaultError> {
    let mut last = "there is no other member".to_owned();
    for (i, member) in etcd_cluster.members.iter().enumerate().filter(|(_, member)| member.node != *node) {
        let link = link(etcd_cluster, i)?;
        match link.status(etcd_cluster.ask_timeout()).await {
            Ok(status) if status.leader != Id(0) => return Ok(link),
            Ok(_) => last = format!("{} has no leader", member.node),
            Err(error) => last = format!("{}: {error}", member.node),
        }
    }
    Err(FaultError::unhealthy(last))
}

/// The URL at which the other members reach a node.
fn peer_url<'a>(etcd_cluster: &'a EtcdCluster, node: &NodeName) -> Result<&'a String, FaultError> {
    let member = etcd_cluster.members.get(index(etcd_cluster, node)?);
    Ok(&member.ok_or_else(|| FaultError::ours("no such member"))?.peer_url)
}

/// Finds a node in the member list. It matches the peer URL, because the name is empty before a member's first start.
async fn find_member(etcd_cluster: &EtcdCluster, link: &Link, node: &NodeName) -> Result<Option<Member>, FaultError> {
    let url = peer_url(etcd_cluster, node)?;
    let list = link.members(etcd_cluster.ask_timeout()).await.map_err(FaultError::unhealthy)?;
    Ok(list.into_iter().find(|member| member.peer_urls.contains(url)))
}

/// Removes a node from etcd's member list, if it is there. It retries, because with one of three members down, etcd refuses the removal
/// until the others have been connected for 5 s.
pub(crate) async fn remove_member(etcd_cluster: &EtcdCluster, node: &NodeName) -> Result<(), FaultError> {
    until("the etcd member to be removed", recovery_timeout(etcd_cluster), || async {
        match try_to_remove(etcd_cluster, node).await {
            Ok(()) => Readiness::Ready(()),
            Err(error) => Readiness::NotYet(error.message),
        }
    })
    .await
}

async fn try_to_remove(etcd_cluster: &EtcdCluster, node: &NodeName) -> Result<(), FaultError> {
    let peer = healthy_peer(etcd_cluster, node).await?;
    let Some(member) = find_member(etcd_cluster, &peer, node).await? else { return Ok(()) };
    let request = peer.ask(etcd_cluster.ask_timeout(), |mut client| async move { client.member_remove(member.id.0).await });
    request.await.map(drop).map_err(FaultError::unhealthy)
}

/// Brings a node back as a voting member, whether it is absent, added, started or a learner.
pub(crate) async fn rejoin(etcd_cluster: &EtcdCluster, injector: &dyn Injector, node: &NodeName) -> Result<(), FaultError> {
    let url = peer_url(etcd_cluster, node)?;
    until("the etcd member to become a voting member", recovery_timeout(etcd_cluster), || async {
        rejoin_step(etcd_cluster, injector, node, url).await.unwrap_or_else(|error| Readiness::NotYet(error.message))
    })
    .await
}

/// Looks a node up in the member list, and takes the next step towards making it a voting member: an absent node is added as a learner
/// and started, and a learner is promoted. The result names the step that was taken, or is `Ready` if the node already votes, in
/// which case its etcd is started. After an error, the caller tries again.
async fn rejoin_step(
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    node: &NodeName,
    url: &str,
) -> Result<Readiness<()>, FaultError> {
    let peer = healthy_peer(etcd_cluster, node).await?;
    let timeout = etcd_cluster.ask_timeout();
    let step = match find_member(etcd_cluster, &peer, node).await? {
        None => {
            let options = MemberAddOptions::new().with_is_learner();
            let request = peer.ask(timeout, |mut client| async move { client.member_add([url], Some(options)).await });
            request.await.map_err(FaultError::unhealthy)?;
            restart_without_data(injector, node).await?;
            await_first_start(etcd_cluster, &peer, node).await?;
            "started"
        }
        // A member without a name has never started, so an earlier attempt was interrupted. The disk may hold the removed member's
        // data, or entries that the new member has already acknowledged. Raft does not allow a member to forget those, so it must start
        // again with a new member ID.
        Some(member) if member.name.is_empty() => {
            remove_member(etcd_cluster, node).await?;
            "removed"
        }
        Some(member) if member.learner => {
            let request = peer.ask(timeout, |mut client| async move { client.member_promote(member.id.0).await });
            request.await.map_err(FaultError::unhealthy)?;
            "promoted"
        }
        Some(_) => {
            injector.perform(&Act::Start { node: node.clone(), process: Process::Etcd }).await?;
            return Ok(Readiness::Ready(()));
        }
    };
    Ok(Readiness::NotYet(step.to_owned()))
}

/// Starts etcd so that it joins the cluster. The data on its disk is deleted first, because it belongs to the removed member.
async fn restart_without_data(injector: &dyn Injector, node: &NodeName) -> Result<(), FaultError> {
    injector.perform(&Act::Down { node: node.clone(), process: Process::Etcd, graceful: false }).await?;
    injector.perform(&Act::Wipe { node: node.clone() }).await?;
    injector.perform(&Act::StartJoining { node: node.clone() }).await
}

/// Waits until a new member has published its name, which it does when it first starts.
async fn await_first_start(etcd_cluster: &EtcdCluster, peer: &Link, node: &NodeName) -> Result<(), FaultError> {
    until("the new etcd member to start", recovery_timeout(etcd_cluster) / 2, || async {
        match find_member(etcd_cluster, peer, node).await {
            Ok(Some(member)) if !member.name.is_empty() => Readiness::Ready(()),
            Ok(_) => Readiness::NotYet("it has not published its name".to_owned()),
            Err(error) => Readiness::NotYet(error.message),
        }
    })
    .await
}
