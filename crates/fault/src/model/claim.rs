//! The claims of a script: the effects that must be observed to prove its fault.

use crate::model::disk::{DataDisk, FilledDisk};
use crate::model::fault::Process;
use crate::model::packets::Barrier;
use crate::model::target::TargetPod;
use ktcw_model::spec::{HostName, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The tolerance in seconds when a changed clock is checked. A change must be more than twice as large, so that an unchanged clock
/// cannot be mistaken for a changed one.
pub(crate) const CLOCK_TOLERANCE_SECONDS: u32 = 3;

/// An effect that must be observed to prove the fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "claim", rename_all = "kebab-case")]
pub enum Claim {
    // The injector checks these during the run.
    /// The unit is inactive or has failed, and has no process left.
    Down {
        /// Where the unit is inspected.
        node: NodeName,
        /// Names the systemd unit.
        process: Process,
    },
    /// The unit has processes, and a signal has stopped all of them.
    Paused {
        /// Where the unit is inspected.
        node: NodeName,
        /// Names the systemd unit.
        process: Process,
    },
    /// The rules exist and have dropped packets.
    Dropping {
        /// Where the counters of the nftables rules are read.
        node: NodeName,
    },
    /// Packets are delayed and lost as configured.
    Slowed {
        /// The sender. At least one of its packets must have passed through netem.
        node: NodeName,
        /// The delay that `tc` must report, in milliseconds of cluster time.
        delay_ms: u32,
        /// The variation of the delay that `tc` must report.
        jitter_ms: u32,
        /// The share of dropped packets that `tc` must report, 0 to 50.
        loss_percent: u8,
    },
    /// The kernel reports the device as suspended.
    DiskStalled {
        /// The VM that has the disk.
        node: NodeName,
        /// The device below its mount point is inspected.
        disk: DataDisk,
    },
    /// The device's mapping has the delay, and a flush takes about that long or longer.
    DiskSlowed {
        /// The VM that has the disk.
        node: NodeName,
        /// The device that is flushed.
        disk: DataDisk,
        /// In milliseconds of cluster time.
        delay_ms: u32,
    },
    /// A direct write meets an I/O error, or a file system that has become read-only.
    DiskFailing {
        /// The VM that has the disk.
        node: NodeName,
        /// Where the write is tried.
        disk: DataDisk,
    },
    /// The device fails all requests, and nothing has it open. So the kernel has dropped the old file system and its cache.
    VolumesDiscarded {
        /// The VM that has the volume disk.
        node: NodeName,
    },
    /// libvirt reports the VM as paused.
    Suspended {
        /// The claim does not hold if its VM is missing in libvirt.
        node: NodeName,
    },
    /// libvirt reports the VM as shut off.
    PoweredOff {
        /// The claim does not hold if its VM is missing in libvirt.
        node: NodeName,
    },
    /// The host does not answer.
    HostDown {
        /// A physical host of the cluster's placement.
        host: HostName,
        /// The VMs on it. The proof does not ask them.
        nodes: Vec<NodeName>,
    },
    /// A node's wall clock differs from the host's as planned, within 3 s plus the uncertainty of the measurement.
    ClockOff {
        /// Whose clock is read.
        node: NodeName,
        /// How far ahead of the host's clock. Negative: behind it.
        seconds: i32,
    },
    /// etcd's server certificate has expired, by the host's clock.
    CertExpired {
        /// The controller from which the certificate file is read.
        node: NodeName,
    },
    /// The process is running, so the fault did not just stop it.
    Running {
        /// Where the unit is inspected.
        node: NodeName,
        /// Names the systemd unit.
        process: Process,
    },
    /// etcd's data directory does not exist.
    Wiped {
        /// The controller that runs the etcd member.
        node: NodeName,
    },
    /// The API no longer has the pod.
    PodDeleted {
        /// It is recognised by its UID, so a successor with the same name does not count.
        pod: TargetPod,
    },
    /// None of the pod's containers has a process left.
    PodKilled {
        /// Only the listed containers count, not those that the kubelet has started since.
        pod: TargetPod,
        /// The name of the only listed container, if the fault spares the others.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        container: Option<String>,
    },
    /// The pod has no process left, and the directories of its claims are empty.
    VolumesEmptied {
        /// The claims that it only reads do not count.
        pod: TargetPod,
    },
    /// The pod has had its time to write to its emptied volumes, and has no process left again.
    StartInterrupted {
        /// It is recognised by its UID, because its containers are new.
        pod: TargetPod,
    },
    /// The API no longer has the claims of the pod.
    ClaimsDeleted {
        /// Its claims are recognised by their UIDs, so new ones with the same names do not count.
        pod: TargetPod,
    },
    /// Each of the pod's containers has a process that a signal has stopped.
    PodPaused {
        /// Only the listed containers count, not those that the kubelet has started since.
        pod: TargetPod,
    },
    /// No pod from before the cordon is left, apart from those of DaemonSets.
    Drained {
        /// The cordoned node.
        node: NodeName,
    },
    /// The rules have dropped packets. The proof tries to connect first, because the application may send nothing.
    Partitioned(Barrier),
    /// Allocating another MiB fails for lack of space.
    DiskFull {
        /// The VM that has the disk.
        node: NodeName,
        /// Where the allocation is tried.
        disk: FilledDisk,
    },
    // The judge checks these after the run, in the status samples.
    /// The member does not respond.
    Silent {
        /// The controller that runs the etcd member.
        node: NodeName,
    },
    /// Another member leads.
    LeaderMoved {
        /// The leader before the fault.
        from: NodeName,
    },
    /// The alarm was raised.
    Alarm {
        /// As etcd spells it, such as `NOSPACE`.
        name: String,
    },
    /// The member has a new ID.
    NewIdentity {
        /// The controller that runs the etcd member.
        node: NodeName,
    },
    /// The VM was rebooted.
    Booted {
        /// Its boot IDs before and after the run must differ.
        node: NodeName,
    },
    /// The process of every target was restarted.
    Restarted {
        /// The controllers whose etcd must be a new process after the run. An empty list proves nothing.
        nodes: Vec<NodeName>,
    },
    /// There were at least this many elections.
    Elections {
        /// Counts the Raft terms whose leader appeared between the injection and the repair.
        times: u8,
    },
}

impl Claim {
    /// Whether it must hold until the repair. Kubernetes may rightly end the others: it restarts a paused pod, and frees the system disk.
    /// A lost volume has no hold.
    pub fn must_last(&self) -> bool {
        use Claim::{ClaimsDeleted, DiskFull, Drained, PodDeleted, PodKilled, PodPaused, StartInterrupted, VolumesEmptied};
        !matches!(
            self,
            PodDeleted { .. }
                | PodKilled { .. }
                | PodPaused { .. }
                | DiskFull { disk: FilledDisk::System, .. }
                | Drained { .. }
                | VolumesEmptied { .. }
                | StartInterrupted { .. }
                | ClaimsDeleted { .. }
        )
    }

    /// Whether the judge checks it after the run, not the injector during the run.
    pub fn observed(&self) -> bool {
        matches!(
            self,
            Claim::Silent { .. }
                | Claim::LeaderMoved { .. }
                | Claim::Alarm { .. }
                | Claim::NewIdentity { .. }
                | Claim::Booted { .. }
                | Claim::Restarted { .. }
                | Claim::Elections { .. }
        )
    }
}

impl fmt::Display for Claim {
    /// Writes a statement that can follow "no proof that", such as `pod db-0 is gone`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Claim::Down { node, process } => write!(f, "{process} on {node} is down"),
            Claim::Paused { node, process } => write!(f, "{process} on {node} is paused"),
            Claim::Dropping { node } => write!(f, "{node} drops packets"),
            Claim::Slowed { node, delay_ms, jitter_ms, loss_percent } => {
                write!(f, "{node} delays its packets by {delay_ms} ± {jitter_ms} ms and drops {loss_percent} %")
            }
            Claim::DiskStalled { node, disk } => write!(f, "the {disk} of {node} is stalled"),
            Claim::DiskSlowed { node, disk, delay_ms } => write!(f, "the {disk} of {node} delays writes by {delay_ms} ms"),
            Claim::DiskFailing { node, disk } => write!(f, "the {disk} of {node} fails writes"),
            Claim::VolumesDiscarded { node } => write!(f, "the old file system of the volumes on {node} is gone"),
            Claim::Suspended { node } => write!(f, "{node} is suspended"),
            Claim::PoweredOff { node } => write!(f, "{node} is switched off"),
            Claim::HostDown { host, .. } => write!(f, "host {host} is down"),
            Claim::ClockOff { node, seconds } => write!(f, "the clock of {node} is off by {seconds:+} s"),
            Claim::CertExpired { node } => write!(f, "the etcd certificate of {node} has expired"),
            Claim::Running { node, process } => write!(f, "{process} on {node} is running"),
            Claim::PodDeleted { pod } => write!(f, "pod {} is gone", pod.name),
            Claim::PodKilled { pod, container: None } => write!(f, "the processes of pod {} are gone", pod.name),
            Claim::PodKilled { pod, container: Some(name) } => {
                write!(f, "the processes of container {name} of pod {} are gone", pod.name)
            }
            Claim::VolumesEmptied { pod } => write!(f, "the volumes of pod {} are empty", pod.name),
            Claim::StartInterrupted { pod } => write!(f, "pod {} was killed again after the loss of its volumes", pod.name),
            Claim::ClaimsDeleted { pod } => write!(f, "the claims of pod {} are gone", pod.name),
            Claim::PodPaused { pod } => write!(f, "pod {} is paused", pod.name),
            Claim::Drained { node } => write!(f, "{node} is drained"),
            Claim::Partitioned(barrier) => write!(f, "{} is cut off from {}", barrier.node, barrier.other_side()),
            Claim::DiskFull { node, disk } => write!(f, "the {disk} of {node} is full"),
            Claim::Wiped { node } => write!(f, "{node} has no etcd data"),
            Claim::Silent { node } => write!(f, "etcd on {node} does not respond"),
            Claim::LeaderMoved { from } => write!(f, "{from} is no longer the leader"),
            Claim::Alarm { name } => write!(f, "etcd raised the alarm {name}"),
            Claim::NewIdentity { node } => write!(f, "{node} has a new etcd member ID"),
            Claim::Booted { node } => write!(f, "{node} was rebooted"),
            Claim::Restarted { nodes } if nodes.len() == 1 => f.write_str("1 member was restarted"),
            Claim::Restarted { nodes } => write!(f, "{} members were restarted", nodes.len()),
            Claim::Elections { times } => write!(f, "etcd elected a leader at least {times} times"),
        }
    }
}
