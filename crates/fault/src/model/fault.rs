//! Faults and their options, as in drill files and labs. The doc comments are part of the published JSON schemas.

use crate::model::disk::{DataDisk, FilledDisk};
use ktcw_model::toml_file::TomlError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

// Variants without options need braces. Otherwise serde ignores unknown fields in them.
/// What happens to the targets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// Kills the process with SIGKILL. It stays down until the repair.
    Kill {
        /// It must run on every target.
        process: Process,
    },
    /// Stops the process gracefully. It stays down until the repair.
    Stop {
        /// It must run on every target.
        process: Process,
    },
    /// Pauses the process (SIGSTOP): its connections stay open, but it does not respond.
    Pause {
        /// It must run on every target.
        process: Process,
    },
    /// Suspends the VM, including its clock.
    Freeze {},
    /// Switches the VM off without a shutdown. The repair switches it on.
    PowerOff {
        /// For how many milliseconds its disks stall first, so that the cut loses what was still in memory. 0: no stall.
        /// Default: 2000 in a drill with a client, and otherwise 0.
        #[schemars(range(max = MAX_STALL_MS))]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stall_ms: Option<u32>,
    },
    /// Does to the volumes of a node what `power-off` does, without the boot: kills their pods, and discards what they have not flushed.
    /// The repair mounts the disk again, and the pods start as after a boot.
    Crash {
        /// As for `power-off`.
        #[schemars(range(max = MAX_STALL_MS))]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stall_ms: Option<u32>,
    },
    /// Shuts a worker down in order: its kubelet first ends the pods gracefully. The repair switches it on.
    Reboot {},
    /// Asks the leader to hand over to a follower.
    MoveLeader {},
    /// Restarts the targets one after the other, each after the one before is healthy.
    RollingRestart {},
    /// Replaces the versions of etcd and Kubernetes. Only in reports of `ktcw-vm upgrade`.
    Upgrade {},
    /// Kills and restarts the current leader, `times` times.
    Flap {
        /// 1 to 255. The cluster must recover after each kill.
        times: u8,
    },
    /// Drops packets between members, or from clients.
    Cut {
        /// Which links are cut, and in which direction.
        shape: Shape,
        /// Which traffic on these links is dropped. Default: `peer`.
        #[serde(default)]
        ports: Ports,
    },
    /// Delays or drops packets that the target sends: by up to 5 s, and up to half of them. ktcw-vm needs the same link for the
    /// repair.
    Slow {
        /// Added to each packet: 0 to 5000 ms of cluster time. This or `loss_percent` must be above 0.
        #[schemars(range(max = MAX_DELAY_MS))]
        #[serde(default)]
        delay_ms: u32,
        /// By how much the delay varies in either direction. At most `delay_ms`.
        #[serde(default)]
        jitter_ms: u32,
        /// The share of packets to drop, 0 to 50.
        #[serde(default)]
        #[schemars(range(max = MAX_LOSS_PERCENT))]
        loss_percent: u8,
    },
    /// Stops a disk without flushing it first.
    StallDisk {
        /// `volumes` or `etcd`. Default: `etcd` if the target is an etcd member or names a controller, and otherwise `volumes`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        disk: Option<DataDisk>,
    },
    /// Delays each write and each flush of a disk, by 1 to 5000 ms.
    SlowDisk {
        /// In cluster time. One `fsync` needs several writes and flushes in a row.
        #[schemars(range(min = 1, max = MAX_DISK_DELAY_MS))]
        delay_ms: u32,
        /// `volumes` or `etcd`. Default: `etcd` if the target is an etcd member or names a controller, and otherwise `volumes`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        disk: Option<DataDisk>,
    },
    /// Fails each write to a disk. The repair cuts the node's power, and starts it again.
    FailDisk {
        /// `volumes` or `etcd`. Default: `etcd` if the target is an etcd member or names a controller, and otherwise `volumes`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        disk: Option<DataDisk>,
    },
    /// Fills a disk, by default the one for volumes.
    FillDisk {
        /// `volumes` or `system`.
        #[serde(default)]
        disk: FilledDisk,
    },
    /// Deletes pods with their normal grace period.
    DeletePod {
        /// Removes them from the API at once. Their processes may then still run beside a successor with the same name.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Has the workloads of pods replace them, as `kubectl rollout restart` does.
    RolloutRestart {},
    /// Kills all processes of pods with SIGKILL. The kubelet restarts their containers.
    KillPod {
        /// Kills only the container with this name, as the OOM killer does. The others keep running.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        container: Option<String>,
    },
    /// Kills pods, and empties the volumes of their claims. The pods start again at once, whatever the `hold` is.
    LoseVolume {
        /// Deletes the claims and the pods too, as an administrator would. A claim that no controller recreates is created again.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        delete_claim: bool,
        /// Kills the pods again while they start: 0 to 30000 ms after they have written the first file to their empty volumes.
        #[schemars(range(max = MAX_KILL_DELAY_MS))]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        kill_after_ms: Option<u32>,
    },
    /// Stops all processes of pods (SIGSTOP): their connections stay open, but they do not respond.
    PausePod {},
    /// Cordons the node and evicts its pods.
    Drain {},
    /// Cuts a worker off. Probes and the client still reach it.
    Partition {
        /// What the worker can no longer reach.
        from: Sides,
        /// Blocks only the connections that peers open to the worker (`in`), or that it opens to them (`out`). Default: both.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        direction: Option<Direction>,
        /// The targets still reach each other, so the workers form two groups.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        together: bool,
    },
    /// Sets a quota `room_mib` above the size of the database and fills it. At most 256 MiB, or less if the members' disks are
    /// small.
    FillQuota {
        /// How much can be written before etcd raises its alarm: 1 to 256 MiB.
        #[schemars(range(min = 1, max = MAX_ROOM_MIB))]
        room_mib: u32,
    },
    /// Deletes a member's data, removes the member, and lets it join again as a learner.
    ReplaceMember {},
    /// Deletes all data and restores it from a snapshot taken just before. Needs `load.keys = "append"`.
    Restore {},
    /// Changes the clock of the target by this number of seconds.
    SkewClock {
        /// Negative values set the clock back. At least 7 in either direction, because a smaller change cannot be proven.
        seconds: i32,
    },
    /// Replaces the target's etcd server certificate by one that expires after this number of seconds, at most 600.
    ExpireCert {
        /// In real time. The run waits until the certificate has expired.
        #[schemars(range(max = MAX_CERT_SECONDS))]
        seconds: u32,
    },
}

impl Fault {
    /// A partition in both directions, which also separates its targets from each other.
    pub(crate) const fn partition(from: Sides) -> Fault {
        Fault::Partition { from, direction: None, together: false }
    }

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

    /// The milliseconds for which disks stall before the power cut or the crash, or 0 for other faults.
    pub fn stall_ms(&self) -> u32 {
        self.explicit_stall_ms().unwrap_or(0)
    }

    /// The value of its option `stall_ms`, or `None` if it is not set or the fault has no such option.
    pub fn explicit_stall_ms(&self) -> Option<u32> {
        if let Fault::PowerOff { stall_ms } | Fault::Crash { stall_ms } = self { *stall_ms } else { None }
    }

    /// Whether it discards what programs have not flushed, and has the option `stall_ms`.
    pub fn is_cut(&self) -> bool {
        matches!(self, Fault::PowerOff { .. } | Fault::Crash { .. })
    }

    /// Whether it destroys the data of its targets on purpose.
    pub fn loses_volumes(&self) -> bool {
        matches!(self, Fault::LoseVolume { .. })
    }

    /// A power cut or a crash that does not set its stall gets this one. Other faults stay as they are.
    pub fn or_stall(&self, ms: u32) -> Fault {
        match self {
            Fault::PowerOff { stall_ms: None } => Fault::PowerOff { stall_ms: Some(ms) },
            Fault::Crash { stall_ms: None } => Fault::Crash { stall_ms: Some(ms) },
            other => other.clone(),
        }
    }

    /// Whether only the pods of an application can show its effect.
    pub fn is_for_pods(&self) -> bool {
        use Fault::{Crash, DeletePod, Drain, FillDisk, KillPod, LoseVolume, Partition, PausePod, Reboot, RolloutRestart};
        matches!(
            self,
            Crash { .. }
                | DeletePod { .. }
                | RolloutRestart {}
                | Reboot {}
                | KillPod { .. }
                | LoseVolume { .. }
                | PausePod {}
                | Drain {}
                | Partition { .. }
                | FillDisk { .. }
        )
    }

    /// The process that the fault stops or pauses, if it is a single one.
    pub(crate) fn process(&self) -> Option<Process> {
        match self {
            Fault::Kill { process } | Fault::Stop { process } | Fault::Pause { process } => Some(*process),
            _ => None,
        }
    }
}

/// A systemd service on a node that a fault can kill, stop or pause.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Process {
    /// Stores the cluster's state. It runs on every controller.
    Etcd,
    /// Serves the Kubernetes API. It is active on all control plane nodes at once.
    KubeApiserver,
    /// Runs Kubernetes' built-in controllers. Only the holder of its lease is active.
    KubeControllerManager,
    /// Assigns pods to nodes. Only the holder of its lease is active.
    KubeScheduler,
    /// Manages the pods of its node. Their containers keep running without it.
    Kubelet,
}

impl Process {
    /// Whether it runs only on control plane nodes. Not every etcd member is one.
    pub(crate) fn of_control_plane(self) -> bool {
        matches!(self, Process::KubeApiserver | Process::KubeControllerManager | Process::KubeScheduler)
    }

    pub(crate) fn as_str(self) -> &'static str {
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

/// Which traffic a `cut` drops.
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

/// Which way packets or connections go, as seen from the affected node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// From others to the node.
    In,
    /// From the node to others.
    Out,
}

/// What a worker is cut off from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Sides {
    /// The other workers, and the pods on all other nodes.
    Peers,
    /// The API servers, for its kubelet and its pods.
    Api,
    /// Both. An operator then replaces a primary that may still serve its clients.
    PeersAndApi,
}

impl Sides {
    /// The parts of the partition, each of which gets packet rules of its own.
    pub(crate) fn each(self) -> &'static [Side] {
        match self {
            Sides::Peers => &[Side::Peers],
            Sides::Api => &[Side::Api],
            Sides::PeersAndApi => &[Side::Peers, Side::Api],
        }
    }
}

/// One part of a partition, with packet rules and a proof of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Side {
    /// The other workers, and the pods on all other nodes.
    Peers,
    /// Port 6443 of the API servers and of their virtual address.
    Api,
}

impl Side {
    pub(crate) fn as_str(self) -> &'static str {
        if self == Side::Peers { "peers" } else { "API" }
    }
}

/// The maximum delay of `slow` faults. ktcw-vm controls the node over the same link, and each command needs several packets.
pub(crate) const MAX_DELAY_MS: u32 = 5000;

/// The maximum loss of `slow` faults, for the same reason.
pub(crate) const MAX_LOSS_PERCENT: u8 = 50;

/// The stall before a power cut. A client writes at least once a second, so several of its writes fall into this time.
pub const DEFAULT_STALL_MS: u32 = 2000;

/// The longest stall before a power cut. It does not count as an outage, so a longer one should be a `stall-disk` of its own.
pub(crate) const MAX_STALL_MS: u32 = 30_000;

/// The maximum of `kill_after_ms`. A later kill can be a step of its own.
pub(crate) const MAX_KILL_DELAY_MS: u32 = 30_000;

/// The maximum delay of `slow-disk`. Its proof waits for a flush, which takes a few times as long.
pub(crate) const MAX_DISK_DELAY_MS: u32 = 5000;

/// The maximum of `room_mib`: enough to see the alarm, and quick to fill.
pub(crate) const MAX_ROOM_MIB: u32 = 256;

/// The maximum lifetime of the certificate in an `expire-cert` fault, in seconds. The run waits until it has expired.
pub(crate) const MAX_CERT_SECONDS: u32 = 600;

/// The message of a TOML error, with its line. Corrects serde's "there are no fields" for faults without options, which still
/// have a `type`.
pub fn describe_toml_error(error: &TomlError) -> String {
    let no_options = "; this fault has no options besides its type";
    error.to_string().replace(", there are no fields", no_options)
}
