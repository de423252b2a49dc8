//! The acts of a script: the single changes that inject or repair a fault.
//! The journal stores acts, so their serialized form must stay readable.

pub(crate) mod allowance;
mod description;
mod properties;

use crate::model::disk::{DataDisk, FilledDisk};
use crate::model::fault::{Process, Side};
use crate::model::packets::{Barrier, Rule};
use crate::model::target::TargetPod;
use ktcw_model::spec::{HostName, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
    /// Starts a rollout of the workloads that own these pods, and waits until the pods are gone.
    RestartWorkloads {
        /// The other pods of their workloads are replaced too.
        pods: Vec<TargetPod>,
    },
    /// Sends SIGKILL to all processes of a pod. The kubelet restarts its containers.
    KillPod {
        /// Only the listed containers are hit. The act fails if all of them have already ended.
        pod: TargetPod,
        /// The name of the only listed container, if the fault spares the others.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        container: Option<String>,
    },
    /// Kills pods and their kubelets, and empties the volumes of the claims that the pods can write to.
    LoseVolumes {
        /// They all stop before the first one dies.
        pods: Vec<TargetPod>,
        /// Whether the pods and their claims are then deleted.
        delete_claim: bool,
        /// Lets the pods start, and kills them again this many milliseconds of cluster time after their first new files.
        kill_after_ms: Option<u32>,
    },
    /// Starts the kubelet after `LoseVolumes`. It first empties a volume whose loss was interrupted.
    RestartPods {
        /// Stays as it is if it has lost no volume.
        node: NodeName,
    },
    /// Completes the deletion of the claims of a pod, and creates those again that no controller does.
    RecreateClaims {
        /// The pod that `LoseVolumes` has deleted.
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
