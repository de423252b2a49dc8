//! The claims of a script: the effects that must be observed to prove its fault.

use crate::model::act::Barrier;
use crate::model::disk::{DataDisk, FilledDisk};
use crate::model::fault::Process;
use crate::model::target::TargetPod;
use ktcw_model::spec::{HostName, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Tolerance in seconds when checking a changed clock. Clock changes must be more than twice as large, so that an unchanged clock
/// cannot be mistaken for a changed one.
pub const CLOCK_TOLERANCE_SECONDS: u32 = 3;

/// An effect that must be observed to prove the fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "claim", rename_all = "kebab-case")]
pub enum Claim {
    // The injector checks these during the run.
    Down {
        node: NodeName,
        process: Process,
    },
    Paused {
        node: NodeName,
        process: Process,
    },
    /// The rules exist and have dropped packets.
    Dropping {
        node: NodeName,
    },
    /// Packets are delayed and lost as configured.
    Slowed {
        node: NodeName,
        delay_ms: u32,
        // Missing in reports of old versions.
        #[serde(default)]
        jitter_ms: u32,
        loss_percent: u8,
    },
    DiskStalled {
        node: NodeName,
        disk: DataDisk,
    },
    DiskSlowed {
        node: NodeName,
        disk: DataDisk,
        delay_ms: u32,
    },
    DiskFailing {
        node: NodeName,
        disk: DataDisk,
    },
    Suspended {
        node: NodeName,
    },
    PoweredOff {
        node: NodeName,
    },
    /// The host does not answer.
    HostDown {
        host: HostName,
        nodes: Vec<NodeName>,
    },
    ClockOff {
        node: NodeName,
        seconds: i32,
    },
    CertExpired {
        node: NodeName,
    },
    /// The process is running, so the fault did not just stop it.
    Running {
        node: NodeName,
        process: Process,
    },
    Wiped {
        node: NodeName,
    },
    PodDeleted {
        pod: TargetPod,
    },
    PodKilled {
        pod: TargetPod,
    },
    PodPaused {
        pod: TargetPod,
    },
    Drained {
        node: NodeName,
    },
    Partitioned(Barrier),
    DiskFull {
        node: NodeName,
        disk: FilledDisk,
    },
    // The judge checks these after the run, in the status samples.
    /// The member does not respond.
    Silent {
        node: NodeName,
    },
    /// Another member leads.
    LeaderMoved {
        from: NodeName,
    },
    /// The alarm was raised.
    Alarm {
        name: String,
    },
    /// The member has a new ID.
    NewIdentity {
        node: NodeName,
    },
    /// The VM was rebooted.
    Booted {
        node: NodeName,
    },
    /// The process of every target was restarted.
    Restarted {
        nodes: Vec<NodeName>,
    },
    /// There were at least this many elections.
    Elections {
        times: u8,
    },
}

impl Claim {
    /// Whether it must hold until the repair. Kubernetes may rightly end the others: it restarts a paused pod, and frees the system disk.
    pub fn must_last(&self) -> bool {
        use Claim::{DiskFull, Drained, PodDeleted, PodKilled, PodPaused};
        !matches!(
            self,
            PodDeleted { .. } | PodKilled { .. } | PodPaused { .. } | DiskFull { disk: FilledDisk::System, .. } | Drained { .. }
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
            Claim::Suspended { node } => write!(f, "{node} is suspended"),
            Claim::PoweredOff { node } => write!(f, "{node} is switched off"),
            Claim::HostDown { host, .. } => write!(f, "host {host} is down"),
            Claim::ClockOff { node, seconds } => write!(f, "the clock of {node} is off by {seconds:+} s"),
            Claim::CertExpired { node } => write!(f, "the etcd certificate of {node} has expired"),
            Claim::Running { node, process } => write!(f, "{process} on {node} is running"),
            Claim::PodDeleted { pod } => write!(f, "pod {} is gone", pod.name),
            Claim::PodKilled { pod } => write!(f, "the processes of pod {} are gone", pod.name),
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
