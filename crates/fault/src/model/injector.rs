//! The trait for injecting faults, implemented for virtual machines and, in tests, for processes in network namespaces.
//! Implementations must observe whether a fault is active. They must not rely on remembering what they did.

use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::disk::DiskSample;
use crate::model::error::FaultError;
use crate::model::script::Script;
use crate::model::target::TargetPod;
use crate::model::time_bounds::Timing;
use crate::model::view::HostView;
use futures::FutureExt;
use futures::future::BoxFuture;
use ktcw_model::dilation::Dilation;
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// Evidence for or against a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Proof {
    /// Whether the claim was true when it was checked.
    pub held: bool,
    /// What was observed.
    pub evidence: String,
}

/// An observed effect of a fault that is still present, and the act that undoes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Leftover {
    /// Where the effect was found.
    pub node: NodeName,
    /// Description for the user.
    pub what: String,
    /// A repair performs it, even if the journal does not know the fault.
    pub undo: Act,
}

impl fmt::Display for Leftover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.what, self.node)
    }
}

/// A process that must not restart during a drill, with its identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ObservedProcess {
    /// Where the process runs.
    pub node: NodeName,
    /// `kubelet` on a worker, or `kube-apiserver` on a controller.
    pub name: String,
    /// Changes with every restart. For processes on VMs, the first word is the boot ID.
    pub incarnation: String,
}

/// The nodes on which a repair runs its scripts. Scripts on all nodes at once can stall etcd for longer than a drill's limits allow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// The whole cluster, for when any node may have been changed.
    AllNodes,
    /// These nodes. The set is empty if no fault needs a repair.
    Only(BTreeSet<NodeName>),
}

impl Scope {
    /// The nodes on which these scripts have something to repair. A step that names no node, such as a user's command, can
    /// have changed any.
    pub fn of<'a>(scripts: impl IntoIterator<Item = &'a Script>) -> Scope {
        let mut nodes = BTreeSet::new();
        for script in scripts {
            if script.touches().is_empty() {
                return Scope::AllNodes;
            }
            nodes.extend(script.repair.iter().flat_map(Act::nodes).cloned());
        }
        Scope::Only(nodes)
    }

    /// Whether a repair may run scripts on this node.
    pub fn includes(&self, node: &NodeName) -> bool {
        match self {
            Scope::AllNodes => true,
            Scope::Only(nodes) => nodes.contains(node),
        }
    }
}

/// Injects faults into a cluster and observes their effects.
pub trait Injector: Send + Sync {
    /// Performs an act on a VM or process. Acts that are requests to etcd are not passed to it.
    fn perform<'a>(&'a self, act: &'a Act) -> BoxFuture<'a, Result<(), FaultError>>;
    /// Checks whether a claim is true now.
    fn prove<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Proof, FaultError>>;
    /// The physical hosts that run nodes. The list is empty if this computer runs all of them.
    fn hosts(&self) -> Vec<HostView> {
        Vec::new()
    }
    /// The IDs of the containers that [`Act::CrashVolumes`] has killed on a node. They are known until its repair.
    fn crashed_containers<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Vec<String>, FaultError>> {
        async move { Err(FaultError::ours(format!("{node} has no containers"))) }.boxed()
    }
    /// Looks at these pods of a node late in a stall of its volume disk, which lasts for another `length`.
    fn sample_disk<'a>(
        &'a self,
        _node: &'a NodeName,
        _pods: &'a [TargetPod],
        _length: Duration,
    ) -> BoxFuture<'a, Result<DiskSample, FaultError>> {
        async { Ok(DiskSample::default()) }.boxed()
    }
    /// Whether a run skips the injection, but does everything else. Only tests ask for that, and such a run must be invalid.
    fn skips_injection(&self) -> bool {
        false
    }
    /// Starts timers on the targets that perform `undo` after a while, in case ktcw-vm dies. Acts that need the host are skipped.
    fn arm<'a>(&'a self, undo: &'a [Act], after: Duration) -> BoxFuture<'a, Result<(), FaultError>>;
    /// Removes those timers.
    fn disarm<'a>(&'a self, scope: &'a Scope) -> BoxFuture<'a, Result<(), FaultError>>;
    /// Finds all effects of faults that are still present, from any drill. Outside of `scope`, it finds only VMs that do not run.
    fn leftovers<'a>(&'a self, scope: &'a Scope) -> BoxFuture<'a, Result<Vec<Leftover>, FaultError>>;
    /// Marks the start of a run, from which on `alarming_logs` reads the logs.
    fn begin(&self) -> BoxFuture<'_, Result<(), FaultError>> {
        async { Ok(()) }.boxed()
    }
    /// Identifies the processes other than etcd that must not restart, except on nodes that the fault affects.
    fn processes(&self) -> BoxFuture<'_, Result<Vec<ObservedProcess>, FaultError>> {
        async { Ok(vec![]) }.boxed()
    }
    /// The bytes available for etcd data on the fullest disk of `nodes`, if they are known: free space plus current etcd data.
    fn restore_space<'a>(&'a self, _nodes: &'a [NodeName]) -> BoxFuture<'a, Result<Option<u64>, FaultError>> {
        async { Ok(None) }.boxed()
    }
    /// The lines in etcd's logs since the start of the run that report panics, fatal errors or data loss.
    fn alarming_logs(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>>;
    /// The identity of the etcd process on a node, which changes with a restart. On VMs, it is the boot ID and the unit's invocation ID.
    fn incarnation<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<String, FaultError>>;
}

/// Records a fault before it is injected and removes it after the repair.
pub trait FaultLog: Send + Sync {
    /// Records a fault durably. Replaces an earlier record of the same run, because the targets may change before the injection.
    ///
    /// # Errors
    /// The record may not be durable, so the caller must not inject the fault.
    fn record(&self, fault: &Pending) -> Result<(), FaultLogError>;
    /// Removes the record of a run whose fault is repaired.
    ///
    /// # Errors
    /// The log cannot be written, so the fault may stay pending until the next repair.
    fn clear(&self, run: &str) -> Result<(), FaultLogError>;
    /// The faults that are recorded and not removed, from this process or one that died.
    ///
    /// # Errors
    /// The log cannot be read, or has a record that cannot be parsed. Whether a fault is active is then unknown.
    fn pending(&self) -> Result<Vec<Pending>, FaultLogError>;
}

/// A [`FaultLog`] could not be read or written, for example because the disk is full.
#[derive(Debug, thiserror::Error)]
#[error("cannot access the fault log {path}: {reason}")]
pub struct FaultLogError {
    /// The journal's file.
    pub path: String,
    /// The error and its causes, separated by colons.
    pub reason: String,
}

/// A fault that may be active.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// The name of the run, which is the key in the fault log.
    pub run: String,
    /// The name of the drill, for messages.
    pub drill: String,
    /// The acts that undo the fault, even if its injection was interrupted.
    pub repair: Vec<Act>,
    /// The acts that undo the preparation for the fault.
    pub tidy: Vec<Act>,
    /// When the fault ends, if `fault inject` has left it active on purpose. `run` is then its ID, and `drill` its description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<jiff::Timestamp>,
}

impl Pending {
    /// Whether a test still relies on it. After its time, as after a reboot of the host, it is a forgotten fault like any other.
    pub fn is_wanted(&self, now: jiff::Timestamp) -> bool {
        self.until.is_some_and(|until| until > now)
    }
}

impl fmt::Display for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.until {
            Some(_) => write!(f, "{} ({})", self.run, self.drill),
            None => write!(f, "drill {} (run {})", self.drill, self.run),
        }
    }
}

/// The cluster and the host, for the report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Environment {
    /// The name of the cluster.
    pub cluster: String,
    /// `processes`, `kvm` or `tcg`.
    pub acceleration: String,
    /// All durations in the report are cluster time. On the host, they took this many times as long.
    pub time_dilation: Dilation,
    /// Its version, with a leading `v`.
    pub kubernetes: String,
    /// The timers to which the drill's limits refer.
    pub timing: Timing,
    /// One-minute load average of the host at the start.
    pub host_load: f64,
    /// The number of the host's processors, against which to read `host_load`.
    pub host_cpus: usize,
}

impl Environment {
    /// Describes the acceleration as `kvm`, or as `tcg, time dilation 8 (durations are cluster time)`.
    pub fn describe_acceleration(&self) -> String {
        match self.time_dilation {
            Dilation::NONE => self.acceleration.clone(),
            factor => format!("{}, time dilation {factor} (durations are cluster time)", self.acceleration),
        }
    }
}

/// A fault log in memory, for tests and for clusters that end with the process.
#[derive(Default)]
pub struct MemoryLog(std::sync::Mutex<Vec<Pending>>);

impl MemoryLog {
    fn with<T>(&self, f: impl FnOnce(&mut Vec<Pending>) -> T) -> T {
        // A panic cannot leave the list half changed, so ignore the poisoning.
        f(&mut self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner()))
    }
}

impl FaultLog for MemoryLog {
    fn record(&self, fault: &Pending) -> Result<(), FaultLogError> {
        self.with(|all| {
            all.retain(|earlier| earlier.run != fault.run);
            all.push(fault.clone());
        });
        Ok(())
    }
    fn clear(&self, run: &str) -> Result<(), FaultLogError> {
        self.with(|all| all.retain(|fault| fault.run != run));
        Ok(())
    }
    fn pending(&self) -> Result<Vec<Pending>, FaultLogError> {
        Ok(self.with(|all| all.clone()))
    }
}
