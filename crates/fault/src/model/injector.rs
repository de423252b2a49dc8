//! The trait for injecting faults, implemented for virtual machines and, in tests, for processes in network namespaces.
//! Implementations must observe whether a fault is active. They must not rely on remembering what they did.

use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::sample::{DiskSample, SampleRequest};
use crate::model::script::Script;
use crate::model::view::HostView;
use futures::FutureExt;
use futures::future::BoxFuture;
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
pub enum RepairScope {
    /// The whole cluster, for when any node may have been changed.
    AllNodes,
    /// These nodes. The set is empty if no fault needs a repair.
    Only(BTreeSet<NodeName>),
}

impl RepairScope {
    /// The nodes on which these scripts have something to repair. A step that names no node, such as a user's command, can
    /// have changed any.
    pub fn of<'a>(scripts: impl IntoIterator<Item = &'a Script>) -> RepairScope {
        let mut nodes = BTreeSet::new();
        for script in scripts {
            if script.touches().is_empty() {
                return RepairScope::AllNodes;
            }
            nodes.extend(script.repair.iter().flat_map(Act::nodes).cloned());
        }
        RepairScope::Only(nodes)
    }

    /// Whether a repair may run scripts on this node.
    pub fn includes(&self, node: &NodeName) -> bool {
        match self {
            RepairScope::AllNodes => true,
            RepairScope::Only(nodes) => nodes.contains(node),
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
    /// The IDs of the containers that [`Act::CrashVolumes`] or [`Act::LoseVolumes`] has killed on a node. They are known until its repair.
    fn crashed_containers<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Vec<String>, FaultError>> {
        async move { Err(FaultError::ours(format!("{node} has no containers"))) }.boxed()
    }
    /// Looks at some pods of a node during a stall of its volume disk.
    fn sample_disk<'a>(
        &'a self,
        _node: &'a NodeName,
        _request: SampleRequest<'a>,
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
    fn disarm<'a>(&'a self, scope: &'a RepairScope) -> BoxFuture<'a, Result<(), FaultError>>;
    /// Finds all effects of faults that are still present, from any drill. Outside of `scope`, it finds only VMs that do not run.
    fn leftovers<'a>(&'a self, scope: &'a RepairScope) -> BoxFuture<'a, Result<Vec<Leftover>, FaultError>>;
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
