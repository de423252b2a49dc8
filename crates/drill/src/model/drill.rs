//! The definition of a drill, as in `catalogue.toml` and in users' drill files: the fault, its target, the load, how long the
//! fault lasts, and the expected result. The doc comments are part of the published JSON schema.

use super::application::{Client, Probe, Setup, Side, Step};
use crate::model::time_bounds::Bound;
use ktcw_model::spec::{MAX_ETCD, MAX_WORKERS, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::PathBuf;

/// One drill.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Drill {
    /// Name for the command line: lower-case letters, digits and '-', up to 63 characters.
    #[schemars(length(min = 1, max = MAX_NAME_LEN), regex(pattern = "^[a-z0-9-]+$"))]
    pub name: String,
    /// Id of a built-in drill, such as `D01`. Leave it empty in your own drills.
    #[serde(default)]
    pub id: String,
    /// What fails, in a few words.
    #[serde(default)]
    pub title: String,
    /// What happens and what you can learn from it.
    #[serde(default)]
    pub story: String,
    pub fault: Fault,
    pub target: FaultTarget,
    #[serde(default)]
    pub load: Load,
    /// How long the fault lasts after it is confirmed. At least half a second if it is confirmed by members that do not respond,
    /// or by an alarm.
    pub hold: Bound,
    #[serde(default)]
    pub expect: Expect,
    /// Minimum number of etcd members.
    #[serde(default = "one")]
    #[schemars(range(max = MAX_ETCD))]
    pub min_members: u8,
    /// Minimum number of controllers with an API server. With only one, no other can take over.
    #[serde(default)]
    #[schemars(range(max = MAX_ETCD))]
    pub min_control_planes: u8,
    /// Minimum number of workers.
    #[serde(default)]
    #[schemars(range(max = MAX_WORKERS))]
    pub min_workers: u8,
    /// How to tell whether your application works. A drill with probes judges the application instead of etcd.
    #[serde(default, rename = "probe", skip_serializing_if = "Vec::is_empty")]
    pub probes: Vec<Probe>,
    /// Installs the application. Without it, the drill tests what is already installed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub setup: Option<Setup>,
    /// A program that writes to the application, to find out whether it loses data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<Client>,
    /// More faults and commands on the same timeline.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub then: Vec<Step>,
    /// The namespace of the application. Default: `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Where commands run and relative paths start. Default: the directory of the drill file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<PathBuf>,
}

impl Drill {
    /// The text of a drill file to start from: this drill, named `my-…`.
    ///
    /// # Errors
    /// Does not happen for built-in drills, as tests show.
    pub fn to_template(&self) -> Result<String, toml::ser::Error> {
        toml::to_string(&Drill { name: format!("my-{}", self.name), id: String::new(), ..self.clone() })
    }
}

pub fn one() -> u8 {
    1
}

// Variants without options need braces. Otherwise serde ignores unknown fields in them.
/// What happens to the targets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// Kills the process with SIGKILL. It stays down until the repair.
    Kill { process: Process },
    /// Stops the process gracefully. It stays down until the repair.
    Stop { process: Process },
    /// Pauses the process (SIGSTOP): its connections stay open, but it does not respond.
    Pause { process: Process },
    /// Suspends the VM, including its clock.
    Freeze {},
    /// Switches the VM off without a shutdown. The repair switches it on.
    PowerOff {},
    /// Asks the leader to hand over to a follower.
    MoveLeader {},
    /// Restarts the targets one after the other, each after the one before is healthy.
    RollingRestart {},
    /// Replaces the versions of etcd and Kubernetes. Only in reports of `ktcw-vm upgrade`.
    Upgrade {},
    /// Kills and restarts the current leader, `times` times.
    Flap { times: u8 },
    /// Drops packets between members, or from clients.
    Cut {
        shape: Shape,
        #[serde(default)]
        ports: Ports,
    },
    /// Delays or drops packets that the target sends: by up to 5 s, and up to half of them. ktcw-vm needs the same link for the
    /// repair.
    Slow {
        #[schemars(range(max = MAX_DELAY_MS))]
        #[serde(default)]
        delay_ms: u32,
        #[serde(default)]
        jitter_ms: u32,
        #[serde(default)]
        #[schemars(range(max = MAX_LOSS_PERCENT))]
        loss_percent: u8,
    },
    /// Blocks all writes to etcd's disk. In a drill with probes: to the node's system disk, which has the volumes of its pods.
    StallDisk {},
    /// Fills the disk that has the volumes of the node's pods.
    FillDisk {},
    /// Deletes pods with their normal grace period.
    DeletePod {},
    /// Kills all processes of pods with SIGKILL. The kubelet restarts their containers.
    KillPod {},
    /// Freezes all processes of pods: their connections stay open, but they do not respond.
    PausePod {},
    /// Cordons the node and evicts its pods.
    Drain {},
    /// Cuts a worker off. Probes and the client still reach it.
    Partition { from: Side },
    /// Sets a quota `room_mib` above the size of the database and fills it. At most 256 MiB, or less if the members' disks are
    /// small.
    FillQuota {
        #[schemars(range(min = 1, max = MAX_ROOM_MIB))]
        room_mib: u32,
    },
    /// Deletes a member's data, removes the member, and lets it join again as a learner.
    ReplaceMember {},
    /// Deletes all data and restores it from a snapshot taken just before. Needs `load.keys = "append"`.
    Restore {},
    /// Changes the clock of the target by this number of seconds.
    SkewClock { seconds: i32 },
    /// Replaces the target's etcd server certificate by one that expires after this number of seconds, at most 600.
    ExpireCert {
        #[schemars(range(max = MAX_CERT_SECONDS))]
        seconds: u32,
    },
}

impl Fault {
    /// The same fault with the quota counted from the current database size, in bytes.
    pub fn for_database_size(&self, bytes: i64) -> Fault {
        match self {
            Fault::FillQuota { room_mib } => {
                let size_mib = bytes.max(0).unsigned_abs().div_ceil(1 << 20);
                Fault::FillQuota { room_mib: room_mib.saturating_add(u32::try_from(size_mib).unwrap_or(u32::MAX)) }
            }
            other => other.clone(),
        }
    }

    /// The process that the fault stops or pauses, if it is a single one.
    pub fn process(&self) -> Option<Process> {
        match self {
            Fault::Kill { process } | Fault::Stop { process } | Fault::Pause { process } => Some(*process),
            _ => None,
        }
    }

    /// Minimum number of etcd members that this fault needs, in addition to the drill's own minimum.
    pub fn min_members(&self) -> u8 {
        match self {
            Fault::MoveLeader {} | Fault::Cut { ports: Ports::Peer | Ports::All, .. } => 2,
            // With two members, losing one costs the quorum, so there is no election and no way to add the member again.
            Fault::Flap { .. } | Fault::ReplaceMember {} => 3,
            _ => 1,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Process {
    Etcd,
    KubeApiserver,
    KubeControllerManager,
    KubeScheduler,
    Kubelet,
}

impl Process {
    /// Whether it runs only on control plane nodes. Not every etcd member is one.
    pub fn of_control_plane(self) -> bool {
        matches!(self, Process::KubeApiserver | Process::KubeControllerManager | Process::KubeScheduler)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Process::Etcd => "etcd",
            Process::KubeApiserver => "kube-apiserver",
            Process::KubeControllerManager => "kube-controller-manager",
            Process::KubeScheduler => "kube-scheduler",
            Process::Kubelet => "kubelet",
        }
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Which network links are cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Shape {
    /// All links of the target, in both directions.
    Isolate,
    /// The target receives nothing from the others.
    Deaf,
    /// The others receive nothing from the target.
    Mute,
    /// Only the link between the two targets.
    Bridge,
    /// All links between members.
    SplitAll,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Ports {
    /// Traffic between etcd members (port 2380).
    #[default]
    Peer,
    /// Traffic from etcd clients (port 2379).
    Client,
    /// All IP traffic, including that of pods. Only with hosts as the target.
    All,
}

/// What the fault affects. The nodes are chosen when the drill starts.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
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
    /// All pods that match a label selector. This target and the following ones need probes, and are chosen when the fault begins.
    Pods(String),
    /// A random pod that matches a label selector.
    OnePod(String),
    /// The node of a random pod that matches a label selector.
    NodeOf(String),
    Node(NodeName),
    AllWorkers,
}

impl FaultTarget {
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
            FaultTarget::NodeOf(_) => "node-of",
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

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Load {
    /// Milliseconds between two writes of one client, 5 to 1000. Raised automatically on slow clusters.
    #[schemars(range(min = MIN_INTERVAL_MS, max = MAX_INTERVAL_MS))]
    pub interval_ms: u32,
    /// Whether clients overwrite a few keys, or create a new key with each write.
    pub keys: Keys,
    /// How long the load runs before the fault.
    pub baseline: Bound,
    /// Whether to probe the Kubernetes API too.
    pub api: bool,
}

impl Default for Load {
    fn default() -> Load {
        Load { interval_ms: 25, keys: Keys::Registers, baseline: Bound::seconds(2.0), api: false }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Keys {
    /// Overwrite two keys: one for the fail-over client, one shared by all others.
    Registers,
    /// Create a new key with each write. A restore needs this, because it deletes the history of keys.
    Append,
}

/// Expected results, each checked only if it is set. In addition, the invariants (I1 to I11) are checked in every drill.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Expect {
    /// Longest time in which no client can write.
    pub write_gap: Option<Bound>,
    /// Longest total time in which no client can write. Counts only gaps longer than five times the 99th percentile of the
    /// latency before the fault.
    pub gap_total: Option<Bound>,
    /// Maximum number of failed or unanswered requests of the client that switches members.
    pub failed_writes: Option<u32>,
    /// Longest time from the fault to a new leader.
    pub new_leader: Option<Bound>,
    /// What happens to the leader during the fault.
    pub leader: Option<LeaderExpectation>,
    /// Longest time from the repair until every member follows one leader.
    pub full_membership: Option<Bound>,
    /// Longest time from the repair to the first acknowledged write.
    pub first_write: Option<Bound>,
    /// Which members must not acknowledge writes during the fault. Members without a majority never may, even if this is not set.
    pub no_acks: Option<NoAcks>,
    /// Alarm that the fault must raise and the repair must clear. Only `NOSPACE`, with the fault `fill-quota`.
    #[schemars(regex(pattern = "^NOSPACE$"))]
    pub alarm: Option<String>,
    /// Longest time without a response from the API through the virtual address, on new connections.
    pub api_gap: Option<Bound>,
    /// Longest time until another node takes over the lease, or the load balancer's address.
    pub takeover: Option<Bound>,
    /// Earliest and latest time after the fault at which Kubernetes reports the node as not Ready.
    pub not_ready: Option<(Bound, Bound)>,
    /// Which members must answer serializable reads during the fault. The data may be old.
    pub serial_reads: Option<MemberScope>,
    /// What happens to the pods on the targets.
    pub pods: Option<PodExpectation>,
    /// Ids of the invariants that this drill violates by design.
    pub waive: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LeaderExpectation {
    /// Another member becomes leader before the repair.
    Changes,
    /// The same member leads, in the same term.
    Stays,
    /// There is no leader before the repair.
    Lost,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NoAcks {
    /// Members must not acknowledge writes during the fault.
    Anywhere,
    /// The targets must not acknowledge writes during the fault.
    Targets,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MemberScope {
    /// On every member.
    Everywhere,
    /// On the members that are not targets.
    Others,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PodExpectation {
    /// They keep running.
    Stay,
    /// They die and are restarted, without being replaced.
    Restart,
}

/// The load balancer's address has one holder at a time, so it is recorded and judged as a lease with this name.
pub const LOAD_BALANCER: &str = "load-balancer";

/// Maximum length of a name, because it becomes part of file names and etcd keys.
pub const MAX_NAME_LEN: usize = 63;

/// Allowed range of `load.interval_ms`. Shorter intervals would mostly measure the load itself; longer ones would make the
/// baseline take minutes.
pub const MIN_INTERVAL_MS: u32 = 5;
pub const MAX_INTERVAL_MS: u32 = 1000;

/// Maximum delay and loss of `slow` faults. ktcw-vm controls the node over the same link, and each command needs several packets.
pub const MAX_DELAY_MS: u32 = 5000;
pub const MAX_LOSS_PERCENT: u8 = 50;

/// Maximum of `room_mib`: enough to see the alarm, and quick to fill.
pub const MAX_ROOM_MIB: u32 = 256;

/// Maximum lifetime of the certificate in an `expire-cert` fault, in seconds. The run waits until it has expired.
pub const MAX_CERT_SECONDS: u32 = 600;
