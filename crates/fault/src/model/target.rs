//! What a fault hits: the rule in a drill file or a lab, and the nodes and pods that it means at one moment.

use crate::model::fault::Process;
use crate::model::restore_limits::InsufficientSpace;
use ktcw_model::spec::{HostName, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The load balancer's address has one holder at a time, so it is recorded and judged as a lease with this name.
pub(crate) const LOAD_BALANCER: &str = "load-balancer";

/// What the fault affects. The nodes are chosen when the drill starts.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum FaultTarget {
    /// The controller whose etcd member is the leader.
    Leader,
    /// A random follower.
    Follower,
    /// The leader and a random follower.
    LeaderAndFollower,
    /// Two random followers.
    TwoFollowers,
    /// As many random members as can fail without losing the quorum. May include the leader.
    Minority,
    /// Just enough random members to lose the quorum.
    Majority,
    /// Every controller, because each runs an etcd member.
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
    /// All pods that match a label selector, or `service/NAME` for those behind a Service. Targets that name pods need a probe or a client.
    Pods(String),
    /// One pod that matches a label selector. Consecutive seeds take them in turn.
    OnePod(String),
    /// The pod with this name, or with `NAME.NAMESPACE`.
    Pod(String),
    /// The node of one such pod.
    NodeOf(String),
    /// Some of the pods that match a label selector, or their nodes if the fault affects nodes.
    Replicas {
        /// The label selector, such as `app=db`.
        of: String,
        /// The matching pods are numbered from 0 in the order of their names, whether they run or not.
        numbers: Vec<usize>,
    },
    /// Each node with a claim of the application, one after another in one run. Without claims, the nodes behind the client's URL.
    /// A fault for pods hits each of those pods.
    EachDataNode,
    /// All pods of the application that have a claim, at once, or their nodes if the fault affects nodes.
    AllDataPods,
    /// The pod at the other end of the connection that carries the client's writes, or its node if the fault affects nodes.
    PodTakingWrites,
    /// The node with this name, such as `worker-1`.
    Node(NodeName),
    /// Every worker, whether it is Ready or not.
    AllWorkers,
    /// The link between these two controllers, for `cut` with the shape `bridge`, and for `slow`.
    Link([NodeName; 2]),
}

impl FaultTarget {
    /// The rules that choose among the etcd members.
    pub(crate) const MEMBERS: [FaultTarget; 10] = {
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

    /// Whether the rule always chooses among the etcd members. False for a named node, even if it is a controller.
    pub fn is_members(&self) -> bool {
        FaultTarget::MEMBERS.contains(self)
    }

    /// Whether the rule can only mean pods, and never their nodes.
    pub(crate) fn is_pods(&self) -> bool {
        matches!(self, FaultTarget::Pods(_) | FaultTarget::OnePod(_) | FaultTarget::Pod(_))
    }

    /// Whether the rule depends on the pods of an application.
    pub fn needs_pods(&self) -> bool {
        self.is_pods() || self.selector().is_some() || self.needs_drill()
    }

    /// Whether only a drill can resolve the rule, because it depends on the drill's application, client or rounds.
    pub fn needs_drill(&self) -> bool {
        matches!(self, FaultTarget::EachDataNode | FaultTarget::AllDataPods | FaultTarget::PodTakingWrites)
    }

    /// The label selector of the rule, such as `app=db`, or `None` if it does not select by labels.
    pub fn selector(&self) -> Option<&str> {
        match self {
            FaultTarget::Pods(selector) | FaultTarget::OnePod(selector) | FaultTarget::NodeOf(selector) => Some(selector),
            FaultTarget::Replicas { of, .. } => Some(of),
            _ => None,
        }
    }

    /// The rule's keyword in drill files, without any value: `leader` or `node-of`.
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
            FaultTarget::EachDataNode => "each-data-node",
            FaultTarget::AllDataPods => "all-data-pods",
            FaultTarget::PodTakingWrites => "pod-taking-writes",
            FaultTarget::Node(_) => "node",
            FaultTarget::AllWorkers => "all-workers",
            FaultTarget::Link(_) => "link",
        }
    }

    /// Whether the rule chooses physical hosts, with all their VMs.
    pub fn is_host(&self) -> bool {
        matches!(self, FaultTarget::Host | FaultTarget::HostOfLeader | FaultTarget::HostOfVip | FaultTarget::TwoHosts)
    }

    /// Whether the rule chooses one among the workers. False for `all-workers` and for a named node.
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

/// Parses a rule as it is written on the command line: `leader`, or a key and its value, as in `node-of=app=db`.
impl std::str::FromStr for FaultTarget {
    type Err = serde_json::Error;
    fn from_str(text: &str) -> Result<FaultTarget, serde_json::Error> {
        let value = match text.split_once('=') {
            Some(("link", ends)) => serde_json::json!({ "link": ends.split(',').collect::<Vec<_>>() }),
            Some((key, value)) => serde_json::json!({ key: value }),
            None => text.into(),
        };
        serde_json::from_value(value)
    }
}

/// A pod at the moment of a fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TargetPod {
    /// One of the application's namespaces.
    pub namespace: String,
    /// Without its namespace, such as `db-0`.
    pub name: String,
    /// Tells the pod from a successor with the same name.
    pub uid: String,
    /// Where its containers run.
    pub node: NodeName,
    /// containerd's IDs of its running containers.
    pub containers: Vec<String>,
}

/// The chosen targets, and why they were chosen.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Chosen {
    /// The target nodes, or the nodes of the target pods.
    pub nodes: Vec<NodeName>,
    /// The pods that the rule has selected, also if the fault hits their nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pods: Vec<TargetPod>,
    /// For the report, such as "a follower, chosen with seed 7".
    pub why: String,
}

impl Chosen {
    /// Whether the target means this pod: it is one of the chosen pods, or, if the rule has selected none, it runs on a chosen node.
    pub(crate) fn means(&self, pod: &TargetPod) -> bool {
        if self.pods.is_empty() { self.nodes.contains(&pod.node) } else { self.pods.contains(pod) }
    }

    /// The nodes, separated by commas.
    pub fn names(&self) -> String {
        self.nodes.iter().map(NodeName::to_string).collect::<Vec<_>>().join(", ")
    }
}

/// Why a fault cannot be aimed at this cluster. It has not been injected.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum NoTarget {
    /// The cluster has too few etcd members.
    #[error("{drill} needs {needs} etcd members, the cluster has {has}")]
    Members {
        /// The name of the drill or the lab.
        drill: String,
        /// The minimum of the drill or of its fault, whichever is higher.
        needs: u8,
        /// All members, whether they respond or not.
        has: usize,
    },
    /// Too few controllers run an API server.
    #[error("{drill} needs {needs} control planes, the cluster has {has}: no other one could take over")]
    ControlPlanes {
        /// The name of the drill or the lab.
        drill: String,
        /// Its `min_control_planes`.
        needs: u8,
        /// The number in the cluster.
        has: usize,
    },
    /// The cluster has too few workers.
    #[error("{drill} needs {needs} worker{}, the cluster has {has}", if *needs == 1 { "" } else { "s" })]
    Workers {
        /// The name of the drill or the lab.
        drill: String,
        /// Its `min_workers`.
        needs: u8,
        /// All workers, whether they are Ready or not.
        has: usize,
    },
    /// Nothing in the cluster fits the rule at this moment.
    #[error("{drill} needs {wanted}, but {seen}")]
    NoMatch {
        /// The name of the drill or the lab.
        drill: String,
        /// What the rule looks for, such as "the etcd leader".
        wanted: &'static str,
        /// A clause that says why there is none, such as "etcd has no leader".
        seen: String,
    },
    /// The fault affects a process of the control plane, but a target is not a control plane node.
    #[error("{drill} targets {process} on {node}, but it does not run there; it runs on {available_on}")]
    ProcessNotOnNode {
        /// The name of the drill or the lab.
        drill: String,
        /// What the fault would kill, stop or pause.
        process: Process,
        /// The first target that does not run it.
        node: NodeName,
        /// The nodes that run it, separated by commas, or "no node of this cluster".
        available_on: String,
    },
    /// `fill-quota` could fill the members' disks completely, and etcd cannot recover from that.
    #[error("{drill} adds {room} MiB to an etcd database of {held} MiB, which is too much for the members' disks; {}", accepted(*max_addable))]
    InsufficientSpace {
        /// The name of the drill or the lab.
        drill: String,
        /// What the fault would add, in MiB.
        room: u32,
        /// The current size of the database, in MiB.
        held: u32,
        /// The most that could be added now, in MiB.
        max_addable: u32,
    },
    /// `restore` would delete a database that the members' disks have no space to restore.
    #[error("{drill}: {why}")]
    NotRestorable {
        /// The name of the drill or the lab.
        drill: String,
        /// The needed and the available space.
        why: InsufficientSpace,
    },
    /// The rule is about physical hosts, and the placement of the nodes does not allow it.
    #[error("{drill}: {why}")]
    NoHost {
        /// The name of the drill or the lab.
        drill: String,
        /// What is wrong with the placement.
        why: NoHost,
    },
}

fn accepted(max_addable: u32) -> String {
    if max_addable == 0 { "there is not enough space for this drill".to_owned() } else { format!("accepted: 1 to {max_addable}") }
}

/// Why no host can be chosen.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum NoHost {
    /// All nodes run on one host, or `two-hosts` finds no second host with an etcd member.
    #[error("it needs a cluster on several hosts (up --hosts)")]
    TooFew,
    /// etcd cannot keep its quorum without the chosen host.
    #[error("{host} holds {held} of {members} etcd members, so its failure would cost the quorum")]
    HasQuorum {
        /// The host that the rule has chosen.
        host: HostName,
        /// The number of etcd members on it.
        held: usize,
        /// The number of etcd members on all hosts.
        members: usize,
    },
}
