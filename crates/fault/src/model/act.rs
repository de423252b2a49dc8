//! The acts of a script, which change something, and their packet rules.
//! The journal stores acts, so their serialized form must stay readable.

use crate::model::disk::{DataDisk, FilledDisk};
use crate::model::fault::{Direction, Ports, Process, Side};
use crate::model::target::TargetPod;
use crate::model::time_bounds::Timing;
use ktcw_model::plural::counted;
use ktcw_model::spec::{HostName, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// Election timeouts that etcd gets to stop and to serve again. On a busy host, the start alone takes 10 s.
pub const RESTART_ELECTIONS: u32 = 40;

/// How long a pod may take to end after its own grace period, and how long a disruption budget may block a drain.
pub const POD_TERMINATION: Duration = Duration::from_secs(120);

/// One action on the cluster. All are idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "act", rename_all = "kebab-case")]
pub enum Act {
    /// Kills or stops a process, and keeps systemd from restarting it.
    Down {
        node: NodeName,
        process: Process,
        graceful: bool,
    },
    Start {
        node: NodeName,
        process: Process,
    },
    Pause {
        node: NodeName,
        process: Process,
    },
    Continue {
        node: NodeName,
        process: Process,
    },
    /// Drops packets on `node` with nftables.
    Cut {
        node: NodeName,
        rules: Vec<Rule>,
    },
    Uncut {
        node: NodeName,
    },
    Slow {
        node: NodeName,
        delay_ms: u32,
        jitter_ms: u32,
        loss_percent: u8,
    },
    /// Like `Slow`, but only for packets to these nodes and their pods.
    SlowLink {
        node: NodeName,
        peers: Vec<NodeName>,
        delay_ms: u32,
        jitter_ms: u32,
        loss_percent: u8,
    },
    Unslow {
        node: NodeName,
    },
    StallDisk {
        node: NodeName,
        disk: DataDisk,
    },
    SlowDisk {
        node: NodeName,
        disk: DataDisk,
        delay_ms: u32,
    },
    /// Ends a stall or a delay.
    ReleaseDisk {
        node: NodeName,
        disk: DataDisk,
    },
    FailDisk {
        node: NodeName,
        disk: DataDisk,
    },
    /// If the disk fails writes: cuts the node's power, and starts it again.
    RecoverDisk {
        node: NodeName,
        disk: DataDisk,
    },
    /// Flushes all disks once. From then on, the kernel keeps written data in memory for about 30 s, also after a reboot.
    DelayWriteback {
        node: NodeName,
    },
    ResetWriteback {
        node: NodeName,
    },
    Suspend {
        node: NodeName,
    },
    Resume {
        node: NodeName,
    },
    /// Shuts a worker down in order, and waits until it is off.
    ShutDown {
        node: NodeName,
    },
    PowerOn {
        node: NodeName,
    },
    /// Runs the user's command, and waits until the host is down.
    PowerOffHost {
        host: HostName,
        nodes: Vec<NodeName>,
    },
    /// Runs the user's command, and waits until the host answers.
    PowerOnHost {
        host: HostName,
        nodes: Vec<NodeName>,
    },
    SkewClock {
        node: NodeName,
        seconds: i32,
    },
    /// Sets the clock to the host's.
    SetClock {
        node: NodeName,
    },
    /// Restarts etcd with another quota. `None`: the normal quota.
    Quota {
        node: NodeName,
        mib: Option<u32>,
    },
    ExpireCert {
        node: NodeName,
        seconds: u32,
    },
    RenewCert {
        node: NodeName,
    },
    /// Deletes the data of a stopped member.
    Wipe {
        node: NodeName,
    },
    /// Starts a member without data so that it joins the existing cluster.
    StartJoining {
        node: NodeName,
    },
    /// Restores the snapshot on stopped members without data. Does nothing if all members have data.
    RestoreData {
        nodes: Vec<NodeName>,
        /// File on the host.
        snapshot: String,
    },
    /// Switches these VMs off at one instant.
    CutPower {
        nodes: Vec<NodeName>,
    },
    DeletePod {
        pod: TargetPod,
    },
    /// Removes the pod from the API without waiting for its processes.
    ForceDeletePod {
        pod: TargetPod,
    },
    KillPod {
        pod: TargetPod,
    },
    /// Makes a kubelet forget earlier restarts of its containers, after which it would wait longer and longer.
    ResetBackOff {
        node: NodeName,
    },
    PausePod {
        pod: TargetPod,
    },
    ContinuePod {
        pod: TargetPod,
    },
    Drain {
        node: NodeName,
    },
    Uncordon {
        node: NodeName,
    },
    Partition(Barrier),
    Reconnect {
        node: NodeName,
        from: Side,
    },
    FillDisk {
        node: NodeName,
        disk: FilledDisk,
    },
    FreeDisk {
        node: NodeName,
        disk: FilledDisk,
    },
    // The following acts are requests to etcd, not to the injector.
    MoveLeader {
        from: NodeName,
        to: NodeName,
    },
    RemoveMember {
        node: NodeName,
    },
    /// Adds a removed member as a learner, starts it, and promotes it when it has caught up.
    Rejoin {
        node: NodeName,
    },
    /// Writes until etcd rejects writes because the quota is reached.
    Fill,
    /// Compacts the history, defragments every member and clears the alarm.
    FreeSpace,
    SaveSnapshot {
        /// File on the host.
        snapshot: String,
    },
    /// Kills the current leader, waits for a new one and restarts the old one, `times` times.
    Flap {
        times: u8,
    },
    /// Waits until every member follows one leader.
    AwaitHealthy,
    /// Waits. etcd rejects membership changes until the cluster has been healthy for 5 s.
    Rest {
        ms: u32,
    },
}

impl Act {
    /// Nodes that the act affects. Empty for requests to the etcd cluster as a whole.
    pub fn nodes(&self) -> Vec<&NodeName> {
        match self {
            Act::Down { node, .. }
            | Act::Start { node, .. }
            | Act::Pause { node, .. }
            | Act::Continue { node, .. }
            | Act::Cut { node, .. }
            | Act::Uncut { node }
            | Act::Slow { node, .. }
            | Act::SlowLink { node, .. }
            | Act::Unslow { node }
            | Act::StallDisk { node, .. }
            | Act::SlowDisk { node, .. }
            | Act::ReleaseDisk { node, .. }
            | Act::FailDisk { node, .. }
            | Act::RecoverDisk { node, .. }
            | Act::DelayWriteback { node }
            | Act::ResetWriteback { node }
            | Act::Suspend { node }
            | Act::Resume { node }
            | Act::ResetBackOff { node }
            | Act::PowerOn { node }
            | Act::SkewClock { node, .. }
            | Act::SetClock { node }
            | Act::Quota { node, .. }
            | Act::ExpireCert { node, .. }
            | Act::RenewCert { node }
            | Act::Wipe { node }
            | Act::StartJoining { node }
            | Act::RemoveMember { node }
            | Act::Drain { node }
            | Act::Uncordon { node }
            | Act::ShutDown { node }
            | Act::Partition(Barrier { node, .. })
            | Act::Reconnect { node, .. }
            | Act::FillDisk { node, .. }
            | Act::FreeDisk { node, .. }
            | Act::Rejoin { node } => vec![node],
            Act::DeletePod { pod }
            | Act::ForceDeletePod { pod }
            | Act::KillPod { pod }
            | Act::PausePod { pod }
            | Act::ContinuePod { pod } => vec![&pod.node],
            Act::CutPower { nodes }
            | Act::RestoreData { nodes, .. }
            | Act::PowerOffHost { nodes, .. }
            | Act::PowerOnHost { nodes, .. } => nodes.iter().collect(),
            Act::MoveLeader { from, to } => vec![from, to],
            Act::Fill | Act::FreeSpace | Act::SaveSnapshot { .. } | Act::Flap { .. } | Act::AwaitHealthy | Act::Rest { .. } => {
                vec![]
            }
        }
    }

    /// Maximum duration on an otherwise healthy cluster.
    pub fn allowance(&self, timing: &Timing) -> Duration {
        let (election, boot) = (timing.election(), Duration::from_millis(timing.boot_ms));
        let request = election.max(Duration::from_secs(1)) * 2;
        match self {
            // A kill, an election, a start, and the wait for the member.
            Act::Flap { times } => (election * 5 + Duration::from_secs(10)) * u32::from(*times),
            Act::Drain { .. } | Act::DeletePod { .. } | Act::ShutDown { .. } => POD_TERMINATION,
            Act::AwaitHealthy => (election * 20).max(boot),
            Act::Rest { ms } => Duration::from_millis(u64::from(*ms)),
            Act::ExpireCert { seconds, .. } => {
                Duration::from_secs(u64::from(*seconds)) + request * 5 + election * RESTART_ELECTIONS
            }
            // A leader with open watches waits for them before it exits.
            Act::Down { graceful: true, .. } => request + Duration::from_secs(10),
            Act::Fill | Act::FreeSpace | Act::SaveSnapshot { .. } | Act::RestoreData { .. } | Act::Rejoin { .. } => {
                Duration::from_secs(30) + election * 20
            }
            _ => request,
        }
    }

    /// The nodes whose processes all end.
    pub fn powers_off(&self) -> &[NodeName] {
        match self {
            Act::CutPower { nodes } | Act::PowerOffHost { nodes, .. } => nodes,
            Act::RecoverDisk { node, .. } | Act::ShutDown { node } => std::slice::from_ref(node),
            _ => &[],
        }
    }

    /// Whether its nodes cannot answer after it is done.
    pub fn stops_vms(&self) -> bool {
        !self.powers_off().is_empty() || matches!(self, Act::Suspend { .. })
    }

    /// Whether its nodes cannot answer before it is done.
    pub fn starts_vms(&self) -> bool {
        matches!(self, Act::PowerOnHost { .. } | Act::PowerOn { .. } | Act::Resume { .. })
    }

    /// Whether connections through its nodes suffer, from the act or from its repair.
    pub fn disturbs_connections(&self) -> bool {
        self.stops_vms()
            || matches!(self, Act::Slow { .. } | Act::SlowLink { .. } | Act::FailDisk { .. })
            || matches!(self, Act::Cut { rules, .. } if rules.iter().any(|rule| rule.ports == Ports::All))
    }

    /// Whether it spends most of its time waiting, and is safe to cancel at any point. Other acts would continue on their node, and
    /// could overtake their repair.
    pub fn is_cancellable(&self) -> bool {
        self.nodes().is_empty()
            || matches!(self, Act::Drain { .. } | Act::DeletePod { .. } | Act::ExpireCert { .. } | Act::RemoveMember { .. })
    }

    /// Whether the act needs libvirt, other members or a file on the host, so that a timer on the node cannot perform it.
    pub fn needs_the_host(&self) -> bool {
        matches!(
            self,
            Act::Resume { .. }
                | Act::Uncordon { .. }
                | Act::RecoverDisk { .. }
                | Act::ResetWriteback { .. }
                | Act::PowerOn { .. }
                | Act::PowerOnHost { .. }
                | Act::Quota { .. }
                | Act::RestoreData { .. }
                | Act::MoveLeader { .. }
                | Act::RemoveMember { .. }
                | Act::Rejoin { .. }
                | Act::FreeSpace
        )
    }
}

impl fmt::Display for Act {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Act::Down { node, process, graceful: true } => write!(f, "stop {process} on {node}"),
            Act::Down { node, process, graceful: false } => write!(f, "kill {process} on {node}"),
            Act::Start { node, process } => write!(f, "start {process} on {node}"),
            Act::Pause { node, process } => write!(f, "pause {process} on {node}"),
            Act::Continue { node, process } => write!(f, "continue {process} on {node}"),
            Act::Cut { node, rules } => write!(f, "drop packets on {node} ({} rules)", rules.len()),
            Act::Uncut { node } => write!(f, "remove packet rules on {node}"),
            Act::Slow { node, delay_ms, loss_percent, .. } => {
                write!(f, "delay packets from {node} by {delay_ms} ms and drop {loss_percent} %")
            }
            Act::SlowLink { node, peers, delay_ms, loss_percent, .. } => {
                write!(f, "delay packets from {node} to {} nodes by {delay_ms} ms and drop {loss_percent} %", peers.len())
            }

            Act::PowerOffHost { host, .. } => write!(f, "cut the power of {host}"),
            Act::PowerOnHost { host, .. } => write!(f, "restore the power of {host}"),
            Act::Unslow { node } => write!(f, "remove the packet delay on {node}"),
            Act::StallDisk { node, disk } => write!(f, "stall the {disk} of {node}"),
            Act::SlowDisk { node, disk, delay_ms } => write!(f, "delay writes to the {disk} of {node} by {delay_ms} ms"),
            Act::ReleaseDisk { node, disk } => write!(f, "release the {disk} of {node}"),
            Act::FailDisk { node, disk } => write!(f, "fail writes to the {disk} of {node}"),
            Act::RecoverDisk { node, disk } => write!(f, "power {node} off and on, to recover its {disk}"),
            Act::DelayWriteback { node } => write!(f, "flush the disks of {node}, and delay their writeback"),
            Act::ResetWriteback { node } => write!(f, "reset the writeback of {node}"),
            Act::Suspend { node } => write!(f, "suspend {node}"),
            Act::Resume { node } => write!(f, "resume {node}"),
            Act::ResetBackOff { node } => write!(f, "restart the kubelet of {node}, to reset its back-off"),
            Act::PowerOn { node } => write!(f, "power on {node}"),
            Act::SkewClock { node, seconds } => write!(f, "change the clock of {node} by {seconds:+} s"),
            Act::SetClock { node } => write!(f, "correct the clock of {node}"),
            Act::Quota { node, mib: Some(mib) } => write!(f, "restart etcd on {node} with a quota of {mib} MiB"),
            Act::Quota { node, mib: None } => write!(f, "restart etcd on {node} with its normal quota"),
            Act::ExpireCert { node, seconds } => write!(f, "give etcd on {node} a certificate that expires in {seconds} s"),
            Act::RenewCert { node } => write!(f, "restore the etcd certificate of {node}"),
            Act::Wipe { node } => write!(f, "delete etcd's data on {node}"),
            Act::StartJoining { node } => write!(f, "start etcd on {node} to join the cluster"),
            Act::RestoreData { nodes, .. } => write!(f, "restore the snapshot on {}", counted(nodes.len(), "member")),
            Act::MoveLeader { from, to } => write!(f, "move leadership from {from} to {to}"),
            Act::RemoveMember { node } => write!(f, "remove {node} from the etcd cluster"),
            Act::Rejoin { node } => write!(f, "add {node} to the etcd cluster again"),
            Act::CutPower { nodes } => {
                write!(f, "power off {}", nodes.iter().map(NodeName::to_string).collect::<Vec<_>>().join(", "))
            }
            Act::DeletePod { pod } => write!(f, "delete pod {}", pod.name),
            Act::ForceDeletePod { pod } => write!(f, "delete pod {} by force", pod.name),
            Act::ShutDown { node } => write!(f, "shut down {node}"),
            Act::KillPod { pod } => write!(f, "kill pod {}", pod.name),
            Act::PausePod { pod } => write!(f, "pause pod {}", pod.name),
            Act::ContinuePod { pod } => write!(f, "continue pod {}", pod.name),
            Act::Drain { node } => write!(f, "drain {node}"),
            Act::Uncordon { node } => write!(f, "uncordon {node}"),
            Act::Partition(barrier) => write!(f, "cut {} off from {}", barrier.node, barrier.other_side()),
            Act::Reconnect { node, from } => write!(f, "reconnect {node} to its {}", from.as_str()),
            Act::FillDisk { node, disk } => write!(f, "fill the {disk} of {node}"),
            Act::FreeDisk { node, disk } => write!(f, "free the {disk} of {node}"),
            Act::Fill => f.write_str("fill the etcd database"),
            Act::FreeSpace => f.write_str("compact and defragment etcd, and clear the alarm"),
            Act::SaveSnapshot { .. } => f.write_str("save a snapshot"),
            Act::Flap { times } => write!(f, "kill the leader {times} times"),
            Act::AwaitHealthy => f.write_str("wait until all members follow one leader"),
            Act::Rest { ms } => write!(f, "wait {ms} ms"),
        }
    }
}

/// Packets to drop on a node. Without `peer`: packets from or to any address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rule {
    pub peer: Option<NodeName>,
    pub direction: Direction,
    pub ports: Ports,
}

/// What a partition blocks on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Barrier {
    pub node: NodeName,
    pub from: Side,
    /// Of the connections that it blocks. `None`: both.
    pub direction: Option<Direction>,
    /// The peers on the node's own side.
    #[serde(default)]
    pub spared: Vec<NodeName>,
}

impl Barrier {
    /// Such as `its peers except worker-1 (incoming connections only)`.
    pub(super) fn other_side(&self) -> String {
        let names: Vec<String> = self.spared.iter().map(NodeName::to_string).collect();
        let except = if names.is_empty() { String::new() } else { format!(" except {}", names.join(" and ")) };
        let direction = match self.direction {
            Some(Direction::In) => " (incoming connections only)",
            Some(Direction::Out) => " (outgoing connections only)",
            None => "",
        };
        format!("its {}{except}{direction}", self.from.as_str())
    }
}
