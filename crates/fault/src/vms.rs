//! The VMs of a cluster, and the few ways in which faults reach them: scripts over SSH, calls to libvirt, and the API.

use crate::model::error::FaultError;
use crate::model::injector::Proof;
use crate::model::target::TargetPod;
use crate::model::view::HostView;
use jiff::Timestamp;
use ktcw_adapters::kube::Api;
use ktcw_adapters::libvirt::{CALL_TIMEOUT, Host, blocking};
use ktcw_adapters::ssh::{Cmd, Guest, Output, quote, run_ok};
use ktcw_model::host::{DomainState, HostError, Owner};
use ktcw_model::host_time;
use ktcw_model::plan::{DomainPlan, NodePlan, Plan};
use ktcw_model::spec::NodeName;
use ktcw_pki::Keyring;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;

/// The directory for the files of faults on a node. It is lost at a reboot.
pub(crate) const STATE_DIR: &str = "/run/ktcw-drill";
/// The mount point of etcd's disk.
pub(crate) const ETCD_DIR: &str = "/var/lib/etcd";

/// etcd's data directory. If it is missing, etcd starts with an empty database.
pub(crate) const DATA_DIR: &str = "/var/lib/etcd/data";

/// This file marks data that must not be used. It exists from the wipe until the member has restored data, because a VM that boots in
/// between starts etcd, which creates an empty database.
pub(crate) const WIPED_MARKER: &str = "/var/lib/etcd/ktcw-wiped";

/// A shell condition: the member has valid data.
pub(crate) const HAS_DATA: &str = "[ -e /var/lib/etcd/data/member ] && [ ! -e /var/lib/etcd/ktcw-wiped ]";

/// The path for a changed definition of etcd's unit, which Quadlet prefers to [`DEFINITION`]. It is lost at a reboot.
pub(crate) const OVERRIDE: &str = "/run/containers/systemd/etcd.container";

/// The normal definition of etcd's unit.
pub(crate) const DEFINITION: &str = "/etc/containers/systemd/etcd.container";

/// The VMs of a cluster, as targets of faults.
pub struct TargetVms {
    /// The plan provides the nodes, their addresses, and the timers from which timeouts derive.
    pub plan: Arc<Plan>,
    /// The connection to libvirt, to suspend VMs and to switch them off and on.
    pub host: Arc<dyn Host>,
    /// The SSH client, to run scripts on the nodes.
    pub guest: Arc<dyn Guest>,
    /// The client for the Kubernetes API. Only faults on pods need it.
    pub api: Option<Api>,
    /// The owner that libvirt must report before a VM is changed, so that a fault never hits another cluster.
    pub owner: Owner,
    /// The keyring issues the short-lived certificate of `expire-cert`, and has the normal one for its repair.
    pub keyring: Arc<Keyring>,
    /// The clock of the host. Guest clocks are set to it.
    pub clock: fn() -> Timestamp,
    /// The end of each member's log when the run began, as a journal cursor.
    pub logs_from: Mutex<BTreeMap<NodeName, String>>,
    /// The VMs that were powered on and whose clocks are not set yet. Hardware clocks only provide whole seconds.
    pub switched_on: Mutex<BTreeSet<NodeName>>,
    /// One lock for each VM, which allows one libvirt call about it at a time.
    pub domain_locks: Mutex<BTreeMap<NodeName, Arc<tokio::sync::Mutex<()>>>>,
    /// Whether to cut the power of hosts with the user's own commands.
    pub for_real: bool,
}

impl TargetVms {
    pub(crate) fn node(&self, name: &NodeName) -> Result<&NodePlan, FaultError> {
        self.plan.node(name).ok_or_else(|| FaultError::ours(format!("the cluster has no node {name}")))
    }

    pub(crate) fn switched_on(&self) -> MutexGuard<'_, BTreeSet<NodeName>> {
        // Each change is a single call, so the set is consistent even after a panic.
        self.switched_on.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn logs_from(&self) -> MutexGuard<'_, BTreeMap<NodeName, String>> {
        self.logs_from.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The usual timeout for a script on a node.
    pub(crate) fn deadline(&self) -> Duration {
        self.plan.timers.probe_deadline()
    }

    /// Runs a script that must succeed.
    pub(crate) async fn on(&self, node: &NodeName, script: String) -> Result<Output, FaultError> {
        self.within(self.deadline(), node, script).await
    }

    /// Runs a script that must succeed, with a timeout of its own.
    pub(crate) async fn within(&self, deadline: Duration, node: &NodeName, script: String) -> Result<Output, FaultError> {
        run_ok(&*self.guest, node, Cmd::script(script, deadline)).await.map_err(FaultError::ours)
    }

    pub(crate) fn plans_of<'a>(&self, nodes: impl Iterator<Item = &'a NodeName>) -> Result<Vec<&NodePlan>, FaultError> {
        nodes.map(|node| self.node(node)).collect()
    }

    pub(crate) fn api(&self) -> Result<&Api, FaultError> {
        self.api.as_ref().ok_or_else(|| FaultError::ours("there is no connection to the API"))
    }

    /// Runs a script that stops at its first error.
    pub(crate) async fn change(&self, node: &NodeName, script: String) -> Result<(), FaultError> {
        self.on(node, format!("set -e\n{script}")).await.map(drop)
    }

    /// Runs a script and returns what it prints, whatever its exit code is.
    pub(crate) async fn output(&self, node: &NodeName, script: String) -> Result<String, FaultError> {
        let output = self.guest.run(node, Cmd::script(script, self.deadline())).await;
        output.map(|output| output.stdout_text()).map_err(FaultError::ours)
    }

    /// Counts the containers of a pod for which `command` succeeds. The command finds the container's cgroup in `$group`.
    pub(crate) async fn count_containers(&self, pod: &TargetPod, command: &str) -> Result<usize, FaultError> {
        let output = self.on(&pod.node, for_containers(pod, &format!("if {command}; then echo; fi"))).await?;
        Ok(output.stdout_text().lines().count())
    }

    /// Runs `command` for the cgroup `$group` of each container of a pod. Fails if there is none, because containers that had already
    /// ended must not count as hit.
    pub(crate) async fn change_containers(&self, pod: &TargetPod, command: &str) -> Result<(), FaultError> {
        let output = self.on(&pod.node, format!("set -e\n{}", for_containers(pod, &format!("{command}; echo")))).await?;
        if output.stdout_text().is_empty() { Err(FaultError::unhealthy("its containers have already ended")) } else { Ok(()) }
    }

    /// Calls libvirt about the VM of a node, on a blocking thread, after earlier calls about that VM have ended.
    pub(crate) async fn with_domain<T: Send + 'static>(
        &self,
        node: &NodeName,
        work: impl FnOnce(&dyn Host, &DomainPlan, &Owner) -> Result<T, HostError> + Send + 'static,
    ) -> Result<(), FaultError> {
        let host = self.host.clone();
        let domain = self.node(node)?.domain.clone();
        let owner = self.owner.clone();
        let guard = self.lock_domain(node).await?;
        let done = blocking(move || {
            let done = work(&*host, &domain, &owner);
            // The lock is held until the call ends, even if the caller has stopped waiting.
            drop(guard);
            done
        });
        done.await.map(|_| ()).map_err(FaultError::ours)
    }

    /// Waits for the previous libvirt call about this VM. After Ctrl-C during a power-off, the call continues in the
    /// background: without the lock, the repair would find the VM running, and it would go off afterwards.
    async fn lock_domain(&self, node: &NodeName) -> Result<OwnedMutexGuard<()>, FaultError> {
        let lock = self.domain_locks.lock().unwrap_or_else(PoisonError::into_inner).entry(node.clone()).or_default().clone();
        let waited = host_time::timeout(CALL_TIMEOUT, lock.lock_owned()).await;
        waited.map_err(|_| {
            FaultError::ours(format!("{node}: an earlier call to libvirt has not ended within {} s", CALL_TIMEOUT.as_secs()))
        })
    }

    /// The state of each node's VM. VMs that are missing in libvirt are left out.
    pub(crate) async fn states(&self) -> Result<BTreeMap<NodeName, DomainState>, FaultError> {
        let host = self.host.clone();
        let seen = blocking(move || host.observe()).await.map_err(FaultError::ours)?;
        Ok(self.plan.nodes.iter().filter_map(|node| Some((node.name.clone(), seen.state_of(&node.domain)?))).collect())
    }

    /// Asks libvirt whether the VM of a node is in the `wanted` state.
    pub(crate) async fn prove_state(&self, node: &NodeName, wanted: DomainState) -> Result<Proof, FaultError> {
        let state = self.states().await?.remove(node);
        let evidence = state.map_or("no VM".to_owned(), |state| format!("libvirt says {state:?}"));
        Ok(Proof { held: state == Some(wanted), evidence })
    }

    /// The physical hosts that run nodes. The list is empty if this computer runs all of them.
    pub(crate) fn host_views(&self) -> Vec<HostView> {
        let Some(placement) = &self.plan.spec.placement else { return Vec::new() };
        let hosts = placement.hosts.keys().map(|name| HostView {
            name: name.clone(),
            nodes: placement.nodes_on(name).cloned().collect(),
            real_power: self.for_real,
        });
        hosts.filter(|host| !host.nodes.is_empty()).collect()
    }
}

/// The script that runs `command` for the cgroup `$group` of each container of the pod that still has one.
pub(crate) fn for_containers(pod: &TargetPod, command: &str) -> String {
    let names: String = pod.containers.iter().map(|id| format!(" -o -name {}", quote(&format!("*{id}*")))).collect();
    format!("for group in $(find /sys/fs/cgroup/kubepods* -type d \\( -false{names} \\) -prune); do {command}; done\n")
}

/// The script that loads nftables rules in one transaction.
pub(crate) fn load_rules(ruleset: &str) -> String {
    format!("nft -f - <<'RULES'\n{ruleset}RULES\n")
}

/// The script that installs a copy of etcd's unit definition, to which the `sed` expression `change` is applied.
pub(crate) fn override_unit(change: &str) -> String {
    format!(
        "mkdir -p /run/containers/systemd\nsed -E {} {DEFINITION} >{OVERRIDE}.new\nmv {OVERRIDE}.new {OVERRIDE}\n\
         systemctl daemon-reload\n",
        quote(change)
    )
}

/// The words of a text, separated by single spaces.
pub(crate) fn single_spaced(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Joins the lines of a text, or returns `none` for an empty text.
pub(crate) fn one_line_or(text: &str, none: &str) -> String {
    let text = single_spaced(text);
    if text.is_empty() { none.to_owned() } else { text }
}
