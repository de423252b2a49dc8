//! The observed cluster, from which the targets of a fault are chosen.

use crate::model::disk::{Storage, Volume, is_on_volume_disk};
use crate::model::target::TargetPod;
use ktcw_adapters::etcd::{Id, current_leader};
use ktcw_model::spec::{HostName, NodeName, Role};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// State of a cluster before the fault.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterView {
    /// All etcd members, including those that have not answered.
    pub members: Vec<MemberView>,
    /// Controllers with an API server. Empty if there is no Kubernetes.
    pub control_planes: Vec<NodeName>,
    /// All workers, including those that are not Ready.
    pub workers: Vec<WorkerView>,
    /// Node that holds each leader-election lease, by the name of the lease.
    #[schemars(with = "BTreeMap<String, String>")]
    pub lease_holders: BTreeMap<String, NodeName>,
    /// The controller with the API's virtual address. `None`: no holder was found.
    pub vip_holder: Option<NodeName>,
    /// Empty if this computer runs all nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<HostView>,
    /// Whether the controllers run kubelets too.
    pub controller_kubelets: bool,
    /// The claims whose data is not on a volume disk, such as those of Longhorn or NFS, as `NAMESPACE/NAME`.
    #[serde(skip)]
    pub foreign_claims: BTreeSet<String>,
    /// Empty unless a drill watches an application.
    #[serde(skip)]
    pub pods: Vec<PodView>,
}

impl ClusterView {
    /// The nodes that can run pods.
    pub fn kubelets(&self) -> impl Iterator<Item = &NodeName> {
        self.control_planes.iter().filter(|_| self.controller_kubelets).chain(self.workers.iter().map(|worker| &worker.node))
    }

    /// Whether this volume of a pod is on the volume disk of the pod's node.
    pub(crate) fn is_on_volume_disk(&self, pod: &TargetPod, volume: &Volume) -> bool {
        match volume {
            Volume::Claim(name) => !self.foreign_claims.contains(&format!("{}/{name}", pod.namespace)),
            Volume::HostPath(path) => is_on_volume_disk(path),
            Volume::EmptyDir(_) | Volume::Other(_) => false,
        }
    }

    /// Whether any volume of a pod is on the volume disk of its node.
    pub fn uses_volume_disk(&self, pod: &PodView) -> bool {
        pod.volumes.iter().any(|volume| self.is_on_volume_disk(&pod.pod, volume))
    }

    /// The largest database size of the members, in bytes.
    pub fn database_size(&self) -> i64 {
        self.members.iter().map(|member| member.db_bytes).max().unwrap_or(0)
    }
}

/// What an etcd member says about itself.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MemberView {
    /// The controller that runs the member.
    pub node: NodeName,
    /// etcd's ID of the member. 0: unknown.
    pub id: Id,
    /// Whether it claims to lead. A deposed leader may still do so, with an older term.
    pub leader: bool,
    /// Its Raft term. 0: unknown.
    pub term: u64,
    /// Whether it has answered the request for its status.
    pub reachable: bool,
    /// Size of its database on disk, in bytes. The quota limits this size.
    pub db_bytes: i64,
}

impl MemberView {
    /// A member that has not answered, or was not asked.
    pub fn unknown(node: NodeName) -> MemberView {
        MemberView { node, id: Id::NONE, leader: false, term: 0, reachable: false, db_bytes: 0 }
    }
}

/// The leader, with its position in `members`.
pub fn leader_among(members: &[MemberView]) -> Option<(usize, &MemberView)> {
    let claims = members.iter().enumerate().filter(|(_, member)| member.leader);
    current_leader(claims.map(|claim| (claim, claim.1.term)))
}

/// A worker, as the Kubernetes API reports it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerView {
    /// The name of both its VM and its Node object.
    pub node: NodeName,
    /// Whether it is registered, and its condition `Ready` is `True`.
    pub ready: bool,
    /// How many pods on it are meant to run permanently, in all namespaces.
    pub pods: u32,
}

/// A running pod in one of the application's namespaces.
#[derive(Debug, Clone, PartialEq)]
pub struct PodView {
    /// What a fault needs to find the pod and its containers.
    pub pod: TargetPod,
    /// The pod's controller, such as `StatefulSet/db`. It is `None` if the pod belongs to a Job.
    pub owner: Option<String>,
    /// Whether the label selector of the target matches it. For `each-data-node`, whether it is behind the client's URL, and for
    /// `pod-taking-writes`, whether it is that pod.
    pub is_match: bool,
    /// The pod's number in the target `replicas`. It is `None` if the pod does not match, or belongs to a Job.
    pub replica: Option<usize>,
    /// Where it keeps data, which decides whether a disk fault can affect it.
    pub volumes: Vec<Volume>,
    /// The ID of each running container, by its name.
    pub container_ids: BTreeMap<String, String>,
    /// Whether a kubelet runs it from a file, so that the API can neither delete nor evict it.
    pub is_static: bool,
    /// Its containers in the order of its specification, followed by the sidecars among its init containers.
    pub containers: Vec<ContainerView>,
}

/// A container that is meant to run as long as its pod.
#[derive(Debug, Clone, PartialEq)]
pub struct ContainerView {
    /// Its name in the pod.
    pub name: String,
    /// The volumes to which it can write, by their paths in the container.
    pub mounts: BTreeMap<String, Storage>,
}

impl PodView {
    /// The names of its claims, in their order in the pod.
    pub fn claims(&self) -> Vec<&str> {
        self.volumes.iter().filter_map(Volume::claim).collect()
    }

    /// Whether it has a claim and does not belong to a Job, such as a backup that only borrows one.
    pub fn keeps_data(&self) -> bool {
        self.owner.is_some() && !self.claims().is_empty()
    }
}

/// A physical host that runs nodes of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HostView {
    /// As in the cluster's placement.
    pub name: HostName,
    /// The controllers and workers on it. Not empty.
    pub nodes: Vec<NodeName>,
    /// Whether a power cut uses the user's command. Otherwise it switches off only the host's VMs.
    pub real_power: bool,
}

impl HostView {
    /// The etcd members on this host.
    pub(crate) fn members(&self) -> impl Iterator<Item = &NodeName> {
        self.nodes.iter().filter(|node| node.role() == Role::Controller)
    }

    /// The nodes that certainly exchange packets with other hosts: etcd members, or else kubelets.
    pub(crate) fn talkers(&self) -> Vec<NodeName> {
        if self.members().next().is_some() { self.members().cloned().collect() } else { self.nodes.clone() }
    }
}

/// Why etcd is not healthy enough for a drill.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EtcdProblem {
    /// These members have not answered.
    #[error("etcd does not respond on {}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
    Silent(Vec<NodeName>),
    /// All members answer, but none claims to lead.
    #[error("etcd has no leader")]
    NoLeader,
    /// This many members claim to lead, as when a deposed leader has not noticed the election yet.
    #[error("{0} etcd members claim to be the leader")]
    SeveralLeaders(usize),
}

/// Why etcd is not healthy enough for a drill, or `None` if all members answer and exactly one leads.
pub fn etcd_problem(view: &ClusterView) -> Option<EtcdProblem> {
    let silent: Vec<NodeName> =
        view.members.iter().filter(|member| !member.reachable).map(|member| member.node.clone()).collect();
    if !silent.is_empty() {
        return Some(EtcdProblem::Silent(silent));
    }
    match view.members.iter().filter(|member| member.leader).count() {
        1 => None,
        0 => Some(EtcdProblem::NoLeader),
        n => Some(EtcdProblem::SeveralLeaders(n)),
    }
}
