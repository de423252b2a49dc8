//! What a fault hits: the rule in a drill file or a lab, and the nodes and pods that it means at one moment.

use crate::model::fault::Process;
use crate::model::restore_limits::InsufficientSpace;
use ktcw_model::spec::{HostName, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The load balancer's address has one holder at a time, so it is recorded and judged as a lease with this name.
pub const LOAD_BALANCER: &str = "load-balancer";

/// What the fault affects. The nodes are chosen when the drill starts.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum FaultTarget {
    Leader,
    /// A random follower.
    Follower,
    /// The leader and a random follower.
    LeaderAndFollower,
    TwoFollowers,
    /// As many random members as can fail without losing the quorum. May include the leader.
    Minority,
    /// Just enough random members to lose the quorum.
    Majority,
    AllMembers,
    /// The node with the active kube-controller-manager.
    ControllerManagerHolder,
    /// The node with the active kube-scheduler.
    SchedulerHolder,
    /// The controller that holds the API's virtual address.
    VipHolder,
    /// A random worker.
    Worker,
    /// The worker with the most pods.
    BusiestWorker,
    /// The worker that holds the IP address of a service of type LoadBalancer. The drill creates this service.
    LoadBalancerHolder,
    /// All VMs of the cluster.
    Everything,
    /// All VMs of a random physical host.
    Host,
    /// All VMs of the etcd leader's host.
    HostOfLeader,
    /// All VMs of the host with the API's virtual address.
    HostOfVip,
    /// The link between the etcd leader's host and a random other host with an etcd member.
    TwoHosts,
    /// All pods that match a label selector. Targets that name pods need a probe or a client.
    Pods(String),
    /// One pod that matches a label selector. Consecutive seeds take them in turn.
    OnePod(String),
    /// The pod with this name, or with `NAME.NAMESPACE`.
    Pod(String),
    /// The node of one such pod.
    NodeOf(String),
    /// Some of the pods that match a label selector, or their nodes if the fault affects nodes.
    Replicas {
        of: String,
        /// The matching pods are numbered from 0 in the order of their names, whether they run or not.
        numbers: Vec<usize>,
    },
    Node(NodeName),
    AllWorkers,
}

impl FaultTarget {
    /// The rules that choose among the etcd members.
    pub const MEMBERS: [FaultTarget; 10] = {
        use FaultTarget::*;
        [
            Leader,
            Follower,
            LeaderAndFollower,
            TwoFollowers,
            Minority,
            Majority,
            AllMembers,
            ControllerManagerHolder,
            SchedulerHolder,
            VipHolder,
        ]
    };

    pub fn is_members(&self) -> bool {
        FaultTarget::MEMBERS.contains(self)
    }

    /// Whether the rule can only mean pods, and never their nodes.
    pub fn is_pods(&self) -> bool {
        matches!(self, FaultTarget::Pods(_) | FaultTarget::OnePod(_) | FaultTarget::Pod(_))
    }

    /// Whether the rule depends on the pods of an application.
    pub fn needs_pods(&self) -> bool {
        self.is_pods() || self.selector().is_some()
    }

    pub fn selector(&self) -> Option<&str> {
        match self {
            FaultTarget::Pods(selector) | FaultTarget::OnePod(selector) | FaultTarget::NodeOf(selector) => Some(selector),
            FaultTarget::Replicas { of, .. } => Some(of),
            _ => None,
        }
    }

    pub fn as_str(&self) -> &'static str {
        match self {
            FaultTarget::Leader => "leader",
            FaultTarget::Follower => "follower",
            FaultTarget::LeaderAndFollower => "leader-and-follower",
            FaultTarget::TwoFollowers => "two-followers",
            FaultTarget::Minority => "minority",
            FaultTarget::Majority => "majority",
            FaultTarget::AllMembers => "all-members",
            FaultTarget::ControllerManagerHolder => "controller-manager-holder",
            FaultTarget::SchedulerHolder => "scheduler-holder",
            FaultTarget::VipHolder => "vip-holder",
            FaultTarget::Worker => "worker",
            FaultTarget::BusiestWorker => "busiest-worker",
            FaultTarget::LoadBalancerHolder => "load-balancer-holder",
            FaultTarget::Everything => "everything",
            FaultTarget::Host => "host",
            FaultTarget::HostOfLeader => "host-of-leader",
            FaultTarget::HostOfVip => "host-of-vip",
            FaultTarget::TwoHosts => "two-hosts",
            FaultTarget::Pods(_) => "pods",
            FaultTarget::OnePod(_) => "one-pod",
            FaultTarget::Pod(_) => "pod",
            FaultTarget::NodeOf(_) => "node-of",
            FaultTarget::Replicas { .. } => "replicas",
            FaultTarget::Node(_) => "node",
            FaultTarget::AllWorkers => "all-workers",
        }
    }

    pub fn is_host(&self) -> bool {
        matches!(self, FaultTarget::Host | FaultTarget::HostOfLeader | FaultTarget::HostOfVip | FaultTarget::TwoHosts)
    }

    pub fn is_worker(&self) -> bool {
        matches!(self, FaultTarget::Worker | FaultTarget::BusiestWorker | FaultTarget::LoadBalancerHolder)
    }

    /// The lease that the target holds, if it is chosen by a lease.
    pub fn lease(&self) -> Option<&'static str> {
        match self {
            FaultTarget::ControllerManagerHolder => Some("kube-controller-manager"),
            FaultTarget::SchedulerHolder => Some("kube-scheduler"),
            FaultTarget::LoadBalancerHolder => Some(LOAD_BALANCER),
            _ => None,
        }
    }
}

/// As on the command line: `leader`, or a key and its value, as in `node-of=app=db`.
impl std::str::FromStr for FaultTarget {
    type Err = serde_json::Error;
    fn from_str(text: &str) -> Result<FaultTarget, serde_json::Error> {
        serde_json::from_value(text.split_once('=').map_or_else(|| text.into(), |(key, value)| serde_json::json!({ key: value })))
    }
}

/// A pod at the moment of a fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TargetPod {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub node: NodeName,
    /// containerd's IDs of its running containers.
    pub containers: Vec<String>,
}

/// The chosen targets, and why they were chosen.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Chosen {
    pub nodes: Vec<NodeName>,
    /// The pods that the rule has selected, also if the fault hits their nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pods: Vec<TargetPod>,
    pub why: String,
}

impl Chosen {
    /// The nodes, separated by commas.
    pub fn names(&self) -> String {
        self.nodes.iter().map(NodeName::to_string).collect::<Vec<_>>().join(", ")
    }
}

#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum NoTarget {
    #[error("{drill} needs {needs} etcd members, the cluster has {has}")]
    Members { drill: String, needs: u8, has: usize },
    #[error("{drill} needs {needs} control planes, the cluster has {has}: no other one could take over")]
    ControlPlanes { drill: String, needs: u8, has: usize },
    #[error("{drill} needs {needs} worker{}, the cluster has {has}", if *needs == 1 { "" } else { "s" })]
    Workers { drill: String, needs: u8, has: usize },
    #[error("{drill} needs {wanted}, but {seen}")]
    NoMatch { drill: String, wanted: &'static str, seen: String },
    #[error("{drill} targets {process} on {node}, but it does not run there; it runs on {available_on}")]
    ProcessNotOnNode { drill: String, process: Process, node: NodeName, available_on: String },
    #[error("{drill} adds {room} MiB to an etcd database of {held} MiB, which is too much for the members' disks; {}", accepted(*max_addable))]
    InsufficientSpace {
        drill: String,
        room: u32,
        held: u32,
        /// Maximum that could be added now.
        max_addable: u32,
    },
    #[error("{drill}: {why}")]
    NotRestorable { drill: String, why: InsufficientSpace },
    #[error("{drill}: {why}")]
    NoHost { drill: String, why: NoHost },
}

fn accepted(max_addable: u32) -> String {
    if max_addable == 0 { "there is not enough space for this drill".to_owned() } else { format!("accepted: 1 to {max_addable}") }
}

/// Why no host can be chosen.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum NoHost {
    #[error("it needs a cluster on several hosts (up --hosts)")]
    TooFew,
    #[error("{host} holds {held} of {members} etcd members, so its failure would cost the quorum")]
    HasQuorum { host: HostName, held: usize, members: usize },
}
