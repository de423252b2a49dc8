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
pub(crate) const RESTART_ELECTIONS: u32 = 40;

/// How long a pod may take to end after its own grace period, and how long a disruption budget may block a drain.
pub(crate) const POD_TERMINATION: Duration = Duration::from_secs(120);

/// One action on the cluster. All are idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "act", rename_all = "kebab-case")]
pub enum Act {
    /// Kills or stops a process, and keeps systemd from restarting it.
    Down {
        /// Where the process runs.
        node: NodeName,
        /// Names the systemd unit.
        process: Process,
        /// `true`: only `systemctl stop`. `false`: SIGKILL first.
        graceful: bool,
    },
    /// Starts a process without waiting until it is ready. Refuses to start etcd without data.
    Start {
        /// Where the process runs.
        node: NodeName,
        /// Names the systemd unit.
        process: Process,
    },
    /// Sends SIGSTOP. Connections stay open, but the process does not respond.
    Pause {
        /// Where the process runs.
        node: NodeName,
        /// Every process in its systemd unit gets the signal.
        process: Process,
    },
    /// Ends a pause with SIGCONT.
    Continue {
        /// Where the process runs.
        node: NodeName,
        /// Every process in its systemd unit gets the signal.
        process: Process,
    },
    /// Drops packets on `node` with nftables.
    Cut {
        /// Where the rules are installed.
        node: NodeName,
        /// They replace all packet rules of earlier faults on this node.
        rules: Vec<Rule>,
    },
    /// Deletes the packet rules of all faults on a node, including those of partitions.
    Uncut {
        /// Where the rules were installed.
        node: NodeName,
    },
    /// Delays and drops the packets that a node sends, with netem.
    Slow {
        /// The sender of the packets.
        node: NodeName,
        /// Added to each packet, in milliseconds of cluster time.
        delay_ms: u32,
        /// By how much the delay varies in either direction. At most `delay_ms`.
        jitter_ms: u32,
        /// The share of packets to drop, 0 to 50.
        loss_percent: u8,
    },
    /// Like `Slow`, but only for packets to these nodes and their pods.
    SlowLink {
        /// The sender of the packets.
        node: NodeName,
        /// The nodes at the other end of the link.
        peers: Vec<NodeName>,
        /// Added to each packet, in milliseconds of cluster time.
        delay_ms: u32,
        /// By how much the delay varies in either direction. At most `delay_ms`.
        jitter_ms: u32,
        /// The share of packets to drop, 0 to 50.
        loss_percent: u8,
    },
    /// Ends `Slow` and `SlowLink`.
    Unslow {
        /// The sender of the packets.
        node: NodeName,
    },
    /// Suspends a device without a flush. New requests wait in the guest's memory, so a power cut drops them.
    StallDisk {
        /// The VM that has the disk.
        node: NodeName,
        /// The device to suspend.
        disk: DataDisk,
    },
    /// Delays writes and flushes with `dm-delay`. Reads keep their speed.
    SlowDisk {
        /// The VM that has the disk.
        node: NodeName,
        /// The device whose mapping is replaced.
        disk: DataDisk,
        /// For each write and each flush, in milliseconds of cluster time.
        delay_ms: u32,
    },
    /// Ends a stall or a delay.
    ReleaseDisk {
        /// The VM that has the disk.
        node: NodeName,
        /// Stays as it is if it fails writes. That needs `RecoverDisk`.
        disk: DataDisk,
    },
    /// Fails all writes with `dm-flakey`. Reads still work.
    FailDisk {
        /// The VM that has the disk.
        node: NodeName,
        /// The device whose mapping is replaced.
        disk: DataDisk,
    },
    /// If the disk fails writes: cuts the node's power, and starts it again.
    RecoverDisk {
        /// It is also started if it is already off.
        node: NodeName,
        /// The device that `FailDisk` has changed.
        disk: DataDisk,
    },
    /// Flushes all disks once. From then on, the kernel keeps written data in memory for about 30 s, also after a reboot.
    DelayWriteback {
        /// The setting applies to the whole VM.
        node: NodeName,
    },
    /// Restores the kernel settings from before `DelayWriteback`.
    ResetWriteback {
        /// Stays as it is if its writeback is not delayed.
        node: NodeName,
    },
    /// Pauses a VM in libvirt.
    Suspend {
        /// It keeps its memory, but its clock stops.
        node: NodeName,
    },
    /// Lets a suspended VM run again, and corrects its clock.
    Resume {
        /// It may already be running.
        node: NodeName,
    },
    /// Shuts a worker down in order, and waits until it is off.
    ShutDown {
        /// Its kubelet first ends the pods gracefully.
        node: NodeName,
    },
    /// Starts a VM without waiting for its boot. Defines it again if it is missing in libvirt.
    PowerOn {
        /// It may already be running.
        node: NodeName,
    },
    /// Runs the user's command, and waits until the host is down.
    PowerOffHost {
        /// A physical host of the cluster's placement.
        host: HostName,
        /// The VMs that lose power with it.
        nodes: Vec<NodeName>,
    },
    /// Runs the user's command, and waits until the host answers.
    PowerOnHost {
        /// A physical host of the cluster's placement.
        host: HostName,
        /// The VMs on it. This act does not start them.
        nodes: Vec<NodeName>,
    },
    /// Makes a node's wall clock jump.
    SkewClock {
        /// Its time service stays stopped until `SetClock`.
        node: NodeName,
        /// How far ahead of the host's clock. Negative: behind it.
        seconds: i32,
    },
    /// Sets the clock to the host's.
    SetClock {
        /// Its time service is started again, if a fault has stopped it.
        node: NodeName,
    },
    /// Restarts etcd with another quota. `None`: the normal quota.
    Quota {
        /// The controller that runs the etcd member.
        node: NodeName,
        /// The whole quota in MiB, not the room above the current database.
        mib: Option<u32>,
    },
    /// Gives etcd a short-lived server certificate, waits until it has expired, and restarts etcd to close its connections.
    ExpireCert {
        /// The controller that runs the etcd member.
        node: NodeName,
        /// The lifetime of the certificate, in real time.
        seconds: u32,
    },
    /// Installs etcd's normal server certificate again. etcd needs no restart for that.
    RenewCert {
        /// The controller that runs the etcd member.
        node: NodeName,
    },
    /// Deletes the data of a stopped member.
    Wipe {
        /// The controller that runs the etcd member.
        node: NodeName,
    },
    /// Starts a member without data so that it joins the existing cluster.
    StartJoining {
        /// The controller that runs the etcd member.
        node: NodeName,
    },
    /// Restores the snapshot on stopped members without data. Does nothing if all members have data.
    RestoreData {
        /// All members. If any of them lacks data, the data of all is replaced.
        nodes: Vec<NodeName>,
        /// File on the host.
        snapshot: String,
    },
    /// Switches these VMs off at one instant.
    CutPower {
        /// They get no chance to shut down or to flush their disks.
        nodes: Vec<NodeName>,
    },
    /// Kills the kubelet and all pods with a volume on the volume disk, and unmounts that disk without writing to it.
    CrashVolumes {
        /// Their pods all stop before the first one dies.
        nodes: Vec<NodeName>,
    },
    /// Mounts the volume disk after a crash, which replays its journal, and starts the kubelet.
    RemountVolumes {
        /// It loses power and boots if something still uses the old file system.
        node: NodeName,
    },
    /// Deletes a pod with its normal grace period, and waits until it is gone.
    DeletePod {
        /// It is deleted by its UID, so a successor with the same name stays.
        pod: TargetPod,
    },
    /// Removes the pod from the API before its processes have ended.
    ForceDeletePod {
        /// It is deleted by its UID, so a successor with the same name stays.
        pod: TargetPod,
    },
    /// Sends SIGKILL to all processes of a pod. The kubelet restarts its containers.
    KillPod {
        /// Only the listed containers are hit. The act fails if all of them have already ended.
        pod: TargetPod,
    },
    /// Makes a kubelet forget earlier restarts of its containers, after which it would wait longer and longer.
    ResetBackOff {
        /// Its kubelet is restarted, while its containers keep running.
        node: NodeName,
    },
    /// Makes a kubelet wait at most a second before it restarts a container, also after a reboot.
    ShortenBackOff {
        /// Its kubelet is restarted, while its containers keep running.
        node: NodeName,
    },
    /// Ends `ShortenBackOff`.
    RestoreBackOff {
        /// Its kubelet is restarted, unless it has its usual back-off already.
        node: NodeName,
    },
    /// Sends SIGSTOP to the processes of a pod.
    PausePod {
        /// Only the listed containers are hit. The act fails if all of them have already ended.
        pod: TargetPod,
    },
    /// Ends the pause of a pod with SIGCONT.
    ContinuePod {
        /// Containers that have ended meanwhile are skipped.
        pod: TargetPod,
    },
    /// Cordons a node, evicts its pods, and waits until they are gone. Respects disruption budgets.
    Drain {
        /// The pods of DaemonSets stay on it.
        node: NodeName,
    },
    /// Lets the scheduler use a drained node again.
    Uncordon {
        /// It need not run, because a cordon is stored in the API.
        node: NodeName,
    },
    /// Cuts a node off from its peers or from the API servers, with nftables.
    Partition(Barrier),
    /// Ends one side of a partition.
    Reconnect {
        /// Where the rules were installed.
        node: NodeName,
        /// The side to open. Rules for the other side stay.
        from: Side,
    },
    /// Takes all free space of a disk with one file, which survives a reboot.
    FillDisk {
        /// The VM that has the disk.
        node: NodeName,
        /// The volume disk stays full even if the application deletes files.
        disk: FilledDisk,
    },
    /// Deletes the file of `FillDisk`.
    FreeDisk {
        /// The VM that has the disk.
        node: NodeName,
        /// For the system disk, the kubelet is restarted too, so that it stops reporting disk pressure.
        disk: FilledDisk,
    },
    // The following acts are requests to etcd, not to the injector.
    /// Asks etcd's leader to hand over its role.
    MoveLeader {
        /// The current leader, which gets the request.
        from: NodeName,
        /// The follower that takes over.
        to: NodeName,
    },
    /// Removes a member from etcd's list of members, by a request to another member.
    RemoveMember {
        /// The controller that runs the etcd member.
        node: NodeName,
    },
    /// Adds a removed member as a learner, starts it, and promotes it when it has caught up.
    Rejoin {
        /// The controller that runs the etcd member.
        node: NodeName,
    },
    /// Writes until etcd rejects writes because the quota is reached.
    Fill,
    /// Compacts the history, defragments every member and clears the alarm.
    FreeSpace,
    /// Downloads a snapshot of etcd from the leader.
    SaveSnapshot {
        /// File on the host.
        snapshot: String,
    },
    /// Kills the current leader, waits for a new one and restarts the old one, `times` times.
    Flap {
        /// The number of kills, at least 1.
        times: u8,
    },
    /// Waits until every member follows one leader.
    AwaitHealthy,
    /// Waits. etcd rejects membership changes until the cluster has been healthy for 5 s.
    Rest {
        /// Milliseconds of cluster time.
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
            | Act::RemountVolumes { node }
            | Act::DelayWriteback { node }
            | Act::ResetWriteback { node }
            | Act::Suspend { node }
            | Act::Resume { node }
            | Act::ResetBackOff { node }
            | Act::ShortenBackOff { node }
            | Act::RestoreBackOff { node }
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
            | Act::CrashVolumes { nodes }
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
    pub(crate) fn allowance(&self, timing: &Timing) -> Duration {
        let (election, boot) = (timing.election(), Duration::from_millis(timing.boot_ms));
        let request = election.max(Duration::from_secs(1)) * 2;
        match self {
            // A kill, an election, a start, and the wait for the member.
            Act::Flap { times } => (election * 5 + Duration::from_secs(10)) * u32::from(*times),
            Act::Drain { .. } | Act::DeletePod { .. } | Act::ForceDeletePod { .. } | Act::ShutDown { .. } => POD_TERMINATION,
            Act::AwaitHealthy => (election * 20).max(boot),
            Act::Rest { ms } => Duration::from_millis(u64::from(*ms)),
            Act::ExpireCert { seconds, .. } => {
                Duration::from_secs(u64::from(*seconds)) + request * 5 + election * RESTART_ELECTIONS
            }
            // A leader with open watches waits for them before it exits.
            Act::Down { graceful: true, .. } => request + Duration::from_secs(10),
            Act::Fill
            | Act::FreeSpace
            | Act::SaveSnapshot { .. }
            | Act::RestoreData { .. }
            | Act::Rejoin { .. }
            | Act::CrashVolumes { .. } => Duration::from_secs(30) + election * 20,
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
            || matches!(
                self,
                Act::Drain { .. }
                    | Act::DeletePod { .. }
                    | Act::ForceDeletePod { .. }
                    | Act::ExpireCert { .. }
                    | Act::RemoveMember { .. }
            )
    }

    /// Whether the act needs libvirt, other members or a file on the host, so that a timer on the node cannot perform it.
    pub fn needs_the_host(&self) -> bool {
        matches!(
            self,
            Act::Resume { .. }
                | Act::Uncordon { .. }
                | Act::RecoverDisk { .. }
                | Act::ResetWriteback { .. }
                | Act::RestoreBackOff { .. }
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
            Act::ShortenBackOff { node } => write!(f, "restart the kubelet of {node} with a back-off of 1 s"),
            Act::RestoreBackOff { node } => write!(f, "restart the kubelet of {node} with its usual back-off"),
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
            Act::CrashVolumes { nodes } => {
                write!(f, "crash the volumes of {}", nodes.iter().map(NodeName::to_string).collect::<Vec<_>>().join(", "))
            }
            Act::RemountVolumes { node } => write!(f, "mount the volume disk of {node} again, and start its kubelet"),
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
    /// The sender of incoming packets, or the receiver of outgoing ones.
    pub peer: Option<NodeName>,
    /// As seen from the node that has the rule.
    pub direction: Direction,
    /// Which kind of traffic is dropped.
    pub ports: Ports,
}

/// What a partition blocks on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Barrier {
    pub(crate) node: NodeName,
    /// What the node can no longer reach.
    pub from: Side,
    /// Of the connections that it blocks. `None`: both.
    pub(crate) direction: Option<Direction>,
    /// The peers on the node's own side.
    pub(crate) spared: Vec<NodeName>,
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
