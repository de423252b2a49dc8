//! Everything that drills need of a locked cluster: VMs, etcd members, API and the log of faults. All repairing goes through it.
//! Every operation that changes a cluster first repairs the fault of an interrupted drill.

use crate::cluster::preconditions;
use crate::cluster::preconditions::{ClusterState, Command};
use crate::cluster::session::Session;
use crate::env::Env;
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::power::state::Power;
use jiff::Timestamp;
use ktcw_adapters::libvirt::{Host, blocking};
use ktcw_adapters::ssh::Guest;
use ktcw_fault::etcd::{EtcdCluster, await_healthy, disagreement, etcd_cluster, statuses};
use ktcw_fault::inject::repair::{RepairError, repair};
use ktcw_fault::journal::JournalLog;
use ktcw_fault::kinds::restore::{SNAPSHOT, partial};
use ktcw_fault::kube::Kube as _;
use ktcw_fault::kube::probes::ApiProbes;
use ktcw_fault::model::fault_log::FaultLog as _;
use ktcw_fault::vms::TargetVms;
use ktcw_model::plan::Plan;
use ktcw_model::wait;
use ktcw_model::wait::Readiness;
use ktcw_state::{ClusterDir, Lock};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// The clients with which faults are injected and repaired. The caller must keep the cluster's lock while it uses them.
pub struct DrillContext {
    /// The environment, whose front end shows the progress of repairs and waits.
    pub env: Env,
    /// The cluster's directory, which has the journal and a drill's copy of etcd's data.
    pub dir: ClusterDir,
    /// The plan of the session that this context was created from.
    pub plan: Arc<Plan>,
    /// Performs the actions of faults through libvirt and SSH.
    pub vms: TargetVms,
    /// Access to the etcd members. Its host load is that at creation; [`Self::current_etcd_cluster`] has the current one.
    pub etcd_cluster: EtcdCluster,
    /// Records faults in the journal, so that they can be repaired after a crash.
    pub log: JournalLog,
    /// Probes the Kubernetes API, over both reused and new connections.
    pub kube: Arc<ApiProbes>,
}

impl DrillContext {
    /// Creates the clients, and opens the journal for the command `verb`. Active faults are neither refused nor repaired.
    ///
    /// # Errors
    /// `Reason::Unfinished` or `Reason::GoldenOnly` if the VMs must not run, for example after an interrupted restore. `Kind::Failed` if
    /// credentials are missing or the journal cannot be opened.
    pub fn new(session: Session, lock: &Lock, host: Arc<dyn Host>, verb: &str) -> Result<DrillContext, OpError> {
        // After an interrupted restore VMs must not run, not even to repair them.
        preconditions::check_despite_faults(Command::Start, &session.dir)?;
        DrillContext::with(session, lock, host, verb)
    }

    /// For a restore of etcd's data, which must also be possible after an interrupted one.
    pub(crate) fn for_restore(session: Session, lock: &Lock, host: Arc<dyn Host>) -> Result<DrillContext, OpError> {
        DrillContext::with(session, lock, host, "snapshot")
    }

    /// Creates the clients from a session's credentials, and opens the journal for the command `verb`. Checks no preconditions.
    fn with(session: Session, lock: &Lock, host: Arc<dyn Host>, verb: &str) -> Result<DrillContext, OpError> {
        let guest: Arc<dyn Guest> = session.guests()?;
        let plan = session.plan.clone();
        let owner = session.owner();
        let kept = session.api()?;
        let fresh = session.api()?.unpooled();
        let (load, cpus) = host_load_and_cpus();
        let etcd_cluster = etcd_cluster(&plan, &session.keyring, load, cpus).ok_or_else(|| {
            OpError::failed("etcd's CA or the host's client certificate is not in the key store")
                .hint(format!("ktcw-vm up -c {} creates missing keys and certificates", plan.cluster))
        })?;
        let (journal, _) = session.dir.journal(lock, ktcw_state::random_id(), verb)?;
        let log = JournalLog { journal: Arc::new(journal), path: session.dir.journal_path() };
        let clock = Timestamp::now;
        let vms = TargetVms {
            plan: plan.clone(),
            host,
            guest: guest.clone(),
            owner,
            keyring: Arc::new(session.keyring),
            clock,
            logs_from: std::sync::Mutex::default(),
            switched_on: std::sync::Mutex::default(),
            domain_locks: std::sync::Mutex::default(),
            api: Some(fresh.clone()),
            for_real: false,
        };
        let kube = Arc::new(ApiProbes { plan: plan.clone(), kept, fresh, guest, clock, load_balancer: None, only_vip: false });
        Ok(DrillContext { env: session.env, dir: session.dir, plan, vms, etcd_cluster, log, kube })
    }

    /// For other commands: repairs the fault of an interrupted drill. If the journal has none, does nothing else.
    ///
    /// # Errors
    /// `Kind::Failed` if the journal cannot be read. If it has a fault, also the errors of [`Session::open`], [`Self::new`] and
    /// [`Self::repair_active_fault`].
    pub async fn repair_after_a_crash(
        env: &Env,
        dir: &ClusterDir,
        lock: &Lock,
        host: Arc<dyn Host>,
        verb: &str,
    ) -> Result<(), OpError> {
        let open = ktcw_fault::journal::open(&dir.history()?).map_err(OpError::failed)?;
        if open.is_empty() {
            return Ok(());
        }
        DrillContext::new(Session::open(&env.of(dir.name()))?, lock, host, verb)?.repair_active_fault().await
    }

    /// Removes the faults and files that drills left behind. Returns what was repaired.
    ///
    /// # Errors
    /// `Kind::Failed` if a repair fails or the journal is unusable: the fault may then still be active, and another call tries again. The
    /// same kind if the drill's copy of etcd's data cannot be deleted afterwards.
    pub async fn repair(&self) -> Result<Vec<String>, OpError> {
        let had_open_fault = !self.log.pending().map_err(OpError::failed)?.is_empty();
        let done = repair(&self.etcd_cluster, &self.vms, &self.log).await.map_err(|error| not_repaired(&self.plan, error))?;
        self.forget_snapshot()?;
        if had_open_fault {
            self.forget_probes_after_fault().await;
        } else {
            self.forget_probes().await;
        }
        Ok(done)
    }

    /// Deletes the objects that probes created. If the API does not answer, only reports that they may remain.
    pub async fn forget_probes(&self) {
        if let Err(error) = self.kube.forget().await {
            self.report_remaining_probes(&error);
        }
    }

    /// Like [`Self::forget_probes`], but waits for the API, which may still be recovering from the fault.
    async fn forget_probes_after_fault(&self) {
        if self.kube.forget().await.is_ok() {
            return;
        }
        let timeout = self.plan.timers.apiserver_deadline() / 3;
        if let Err(timed_out) = wait::retry("the API", timeout, || self.kube.forget()).await {
            self.report_remaining_probes(&timed_out);
        }
    }

    fn report_remaining_probes(&self, why: &dyn std::fmt::Display) {
        self.env.status(&format!("could not delete the ConfigMaps default/ktcw-drill-probe…: {why}"));
    }

    /// Deletes a drill's copy of etcd's data, complete or not, because it has all secrets of the cluster.
    pub(crate) fn forget_snapshot(&self) -> Result<(), OpError> {
        let path = self.dir.path().join(SNAPSHOT);
        for path in [partial(&path), path] {
            match std::fs::remove_file(&path) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(OpError::failed(error)
                        .context(path.display())
                        .left("A copy of etcd's data, including all secrets, was not deleted."));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Repairs the fault of an interrupted run, and injected faults whose time is over. Does nothing if the journal has none.
    ///
    /// # Errors
    /// `Reason::ActiveFault` if a fault of `fault inject` is still wanted; then nothing is repaired. Otherwise the errors of [`Self::repair`].
    pub async fn repair_active_fault(&self) -> Result<(), OpError> {
        let open = self.log.pending().map_err(OpError::failed)?;
        if open.iter().any(|fault| fault.is_wanted(Timestamp::now())) {
            return preconditions::check(Command::RunDrill, &self.dir);
        }
        for fault in &open {
            self.env.status(&match fault.until {
                Some(_) => format!("the time of fault {fault} is over; removing it first"),
                None => format!("{fault} was interrupted; removing its fault first"),
            });
        }
        if !open.is_empty() {
            for what in self.repair().await? {
                self.env.status(&format!("repaired: {what}"));
            }
        }
        Ok(())
    }

    /// Refuses a cluster that the user paused or stopped, wholly or in part: `fault repair` must not undo that. Allows everything while a
    /// fault is active, because that may be the cause.
    ///
    /// # Errors
    /// `Reason::NotRunning` for such a cluster. `Reason::Unreachable` if a host does not answer, so that the state of its VMs is unknown.
    pub async fn ensure_not_stopped(&self) -> Result<(), OpError> {
        if !self.log.pending().map_err(OpError::failed)?.is_empty() {
            return Ok(());
        }
        let host = self.vms.host.clone();
        let seen = blocking(move || host.observe()).await?;
        if let Some(outage) = seen.outages().next() {
            return Err(outage.into());
        }
        let power = Power::of(&self.plan, &seen);
        let cluster = self.plan.cluster.as_str();
        preconditions::check_vms(Command::RepairFault, &power, cluster)?;
        let stopped = ClusterState::stopped_nodes(&power, &self.dir.history()?, &self.plan);
        preconditions::allowed(Command::RepairFault, &stopped, cluster)
    }

    /// Waits until etcd members, API servers and nodes are healthy.
    ///
    /// # Errors
    /// `Kind::Failed` after a timeout. etcd, and then Kubernetes, each get the plan's `node_ready_deadline` of cluster time.
    pub async fn settle(&self) -> Result<(), OpError> {
        let timeout = self.plan.timers.node_ready_deadline();
        if let Some(problem) = disagreement(&self.etcd_cluster, &statuses(&self.etcd_cluster).await) {
            self.env.status(&format!("waiting for etcd: {problem}"));
        }
        await_healthy(&self.etcd_cluster, timeout).await.map_err(OpError::failed)?;
        let ready = wait::until(
            "all API servers and nodes to be ready",
            timeout,
            Duration::from_millis(500),
            |problem| self.env.status(&format!("waiting for the cluster: {problem}")),
            || self.kubernetes_readiness(),
        );
        ready.await.map_err(|error| OpError::failed(error).hint(format!("ktcw-vm verify -c {}", self.plan.cluster)))
    }

    /// Whether all API servers and nodes are ready, and the controller manager and the scheduler have leaders.
    async fn kubernetes_readiness(&self) -> Readiness<()> {
        let api = &self.kube.fresh;
        for node in self.plan.control_planes() {
            if let Err(error) = api.ready(node.ip).await {
                return Readiness::NotYet(format!("{}: {error}", node.name));
            }
        }
        // Without a built-in CNI, the nodes are not Ready until the user has installed one.
        if self.plan.spec.network.cni.is_built_in() {
            for node in self.plan.kubelets() {
                if let Err(error) = api.node_ready(&node.name).await {
                    return Readiness::NotYet(format!("{}: {error}", node.name));
                }
            }
        }
        Readiness::from(api.leaders_elected().await)
    }

    /// The etcd cluster for the next run, with the current load of the host.
    pub fn current_etcd_cluster(&self) -> EtcdCluster {
        let mut etcd_cluster = self.etcd_cluster.clone();
        (etcd_cluster.environment.host_load, etcd_cluster.environment.host_cpus) = host_load_and_cpus();
        etcd_cluster
    }

    /// Deletes a drill's copy of etcd's data, unless a fault is active and its repair may need the copy.
    ///
    /// # Errors
    /// `Kind::Failed` if the journal cannot be read or the file cannot be deleted. The copy, which has all secrets, then remains.
    pub fn forget_snapshot_unless_needed(&self) -> Result<(), OpError> {
        if self.log.pending().map_err(OpError::failed)?.is_empty() { self.forget_snapshot() } else { Ok(()) }
    }
}

/// The host's load average over one minute and its number of processors. Each is 0 if it is unknown.
fn host_load_and_cpus() -> (f64, usize) {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = text.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(0.0);
    (load, std::thread::available_parallelism().map_or(0, |n| n.get()))
}

/// The error of a drill that has not begun, because the cluster has this `problem`.
pub fn too_unhealthy(plan: &Plan, problem: impl Display) -> OpError {
    let name = &plan.cluster;
    OpError::failed(format!("no fault was injected: the cluster is not healthy: {problem}"))
        .reason(Reason::Unhealthy)
        .hint(format!("ktcw-vm verify -c {name}; ktcw-vm up -c {name}"))
}

/// Converts a failed repair to an error with hints for this cluster.
pub fn not_repaired(plan: &Plan, error: RepairError) -> OpError {
    let again = format!("ktcw-vm fault repair -c {}", plan.cluster);
    match error {
        RepairError::NotRepaired(_) => OpError::failed(error).left("The fault may still be active.").hint(again),
        // The most likely reason for an unwritable journal is a full disk.
        RepairError::Log(_) => OpError::failed(error).hint(format!("free disk space (df -h), then: {again}")),
    }
}
