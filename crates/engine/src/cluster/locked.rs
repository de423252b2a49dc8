//! A locked cluster with its libvirt connection and its VMs, for operations on all VMs.

use crate::cluster::preconditions::{self, Command};
use crate::cluster::session::Session;
use crate::env::{Env, Stop};
use crate::error::{Kind, OpError};
use crate::power::Vms;
use crate::power::state::Power;
use crate::records::adoptions::ensure_not_adopted;
use ktcw_adapters::libvirt::Host;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::{Readiness, until};
use ktcw_state::journal::{History, Journal};
use ktcw_state::{ClusterDir, Lock};
use std::sync::Arc;
use std::time::Duration;

/// A cluster that no other command can change until this value is dropped.
pub struct LockedCluster {
    /// The session was loaded after the lock was taken, so it has all changes of earlier commands.
    pub session: Session,
    /// Proves the right to write to the cluster's directory.
    pub lock: Lock,
    /// The cluster's libvirt, or the fleet of its hosts.
    pub host: Arc<dyn Host>,
    /// The VMs of the session's plan, reached through `host`.
    pub vms: Vms,
    /// Signals Ctrl-C. Pass it to [`or_interrupted`].
    pub stop: Stop,
}

impl LockedCluster {
    /// Opens and locks the cluster of `env`, and connects to all of its hosts. `verb` names the command for others who find the cluster
    /// locked. `check` may refuse the operation: it is called before the lock is taken, to fail early, and again under the lock.
    ///
    /// # Errors
    /// The errors of [`Session::open`], [`Session::lock`] and [`Env::connect_to`]. `Reason::Adopted` if another computer has taken over the
    /// cluster. The cluster is unchanged, and the lock is not kept.
    pub fn new(env: &Env, verb: &str, check: impl FnMut(&Session) -> Result<(), OpError>) -> Result<LockedCluster, OpError> {
        LockedCluster::open(env, verb, check, Env::connect_to)
    }

    /// Like `new`, but if another command has the lock, names it and waits for at most `timeout` of cluster time.
    ///
    /// # Errors
    /// `Kind::Busy` after the timeout, and `Kind::Interrupted` on Ctrl-C. Any other error of [`Self::new`] ends the wait at once.
    pub async fn when_free(
        env: &Env,
        verb: &str,
        timeout: Duration,
        check: impl Fn(&Session) -> Result<(), OpError>,
    ) -> Result<LockedCluster, OpError> {
        let attempt = || async {
            match LockedCluster::new(env, verb, &check) {
                Err(error) if error.kind == Kind::Busy => Readiness::NotYet(format!("waiting: {}", error.message)),
                result => Readiness::Ready(result),
            }
        };
        let locking = until("the cluster's lock", timeout, Duration::from_millis(250), |text| env.status(text), attempt);
        or_interrupted(&env.frontend.interrupted(), "No changes were made.", locking)
            .await?
            .map_err(|late| OpError::busy(format!("cluster {} is still busy after {} s", env.cluster, late.after.as_secs())))?
    }

    /// Like `new`, for operations that also work while some hosts are unreachable.
    ///
    /// # Errors
    /// The errors of [`Self::new`], except that a host of a fleet may be unreachable.
    pub fn on_reachable_hosts(
        env: &Env,
        verb: &str,
        check: impl FnMut(&Session) -> Result<(), OpError>,
    ) -> Result<LockedCluster, OpError> {
        LockedCluster::open(env, verb, check, Env::connect_to_reachable)
    }

    fn open(
        env: &Env,
        verb: &str,
        check: impl FnMut(&Session) -> Result<(), OpError>,
        connect: impl Fn(&Env, &ClusterDir) -> Result<Arc<dyn Host>, OpError>,
    ) -> Result<LockedCluster, OpError> {
        let (session, lock) = Session::open(env)?.lock(verb, check)?;
        let host = connect(env, &session.dir)?;
        ensure_not_adopted(&session.dir, &*host)?;
        let vms = Vms { plan: session.plan.clone(), host: host.clone(), owner: session.owner() };
        Ok(LockedCluster { session, lock, host, vms, stop: env.frontend.interrupted() })
    }

    /// Opens the journal for this run. Also returns the earlier records.
    ///
    /// # Errors
    /// `Kind::Failed` if the journal is damaged, or cannot be read or written.
    pub fn journal(&self, verb: &str) -> Result<(Journal, History), OpError> {
        Ok(self.session.dir.journal(&self.lock, ktcw_state::random_id(), verb)?)
    }

    /// Refuses a command that needs the VMs in another state.
    ///
    /// # Errors
    /// `Reason::NotRunning` if `command` needs VMs that are paused, off or missing. The hint says how to start them.
    pub fn check_vms(&self, command: Command, power: &Power) -> Result<(), OpError> {
        preconditions::check_vms(command, power, self.session.plan.cluster.as_str())
    }
}

/// Refuses a `--node` that the cluster does not have.
///
/// # Errors
/// `Reason::NotFound`, with a list of the existing nodes. `None` is always accepted.
pub fn known(session: &Session, node: Option<&NodeName>) -> Result<(), OpError> {
    node.map_or(Ok(()), |node| session.node(node).map(|_| ()))
}

/// Runs `work` until Ctrl-C, which drops it at its next wait. Finished steps are not undone. `left` says what that leaves behind.
///
/// # Errors
/// `Kind::Interrupted` on Ctrl-C. An error of `work` itself is returned inside `Ok`.
pub async fn or_interrupted<T>(stop: &Stop, left: &str, work: impl Future<Output = T>) -> Result<T, OpError> {
    let mut stop = stop.clone();
    tokio::select! {
        done = work => Ok(done),
        _ = stop.wait_for(|stop| *stop) => Err(OpError::new(Kind::Interrupted, "interrupted").left(left)),
    }
}
