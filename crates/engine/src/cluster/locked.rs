//! A locked cluster with its libvirt connection and its VMs, for operations on all VMs.

use crate::cluster::preconditions::{self, Command};
use crate::cluster::session::Session;
use crate::env::{Env, Stop};
use crate::error::{Kind, OpError};
use crate::power::Vms;
use crate::power::state::Power;
use crate::records::adoptions::ensure_not_adopted;
use ktcw_clients::libvirt::Host;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::{Readiness, until};
use ktcw_state::journal::{History, Journal};
use ktcw_state::{ClusterDir, Lock};
use std::sync::Arc;
use std::time::Duration;

pub struct LockedCluster {
    pub session: Session,
    pub lock: Lock,
    pub host: Arc<dyn Host>,
    pub vms: Vms,
    pub stop: Stop,
}

impl LockedCluster {
    /// `verb`: the command, shown to other users who find the cluster locked. `wrong` refuses the operation. It is called before taking the
    /// lock, to fail early, and again under the lock.
    pub fn new(env: &Env, verb: &str, wrong: impl FnMut(&Session) -> Result<(), OpError>) -> Result<LockedCluster, OpError> {
        LockedCluster::open(env, verb, wrong, Env::connect_to)
    }

    /// Like `new`, but if another command has the lock, names it and waits for at most `timeout`.
    pub async fn when_free(
        env: &Env,
        verb: &str,
        timeout: Duration,
        wrong: impl Fn(&Session) -> Result<(), OpError>,
    ) -> Result<LockedCluster, OpError> {
        let attempt = || async {
            match LockedCluster::new(env, verb, &wrong) {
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
    pub fn on_reachable_hosts(
        env: &Env,
        verb: &str,
        wrong: impl FnMut(&Session) -> Result<(), OpError>,
    ) -> Result<LockedCluster, OpError> {
        LockedCluster::open(env, verb, wrong, Env::connect_to_reachable)
    }

    fn open(
        env: &Env,
        verb: &str,
        wrong: impl FnMut(&Session) -> Result<(), OpError>,
        connect: impl Fn(&Env, &ClusterDir) -> Result<Arc<dyn Host>, OpError>,
    ) -> Result<LockedCluster, OpError> {
        let (session, lock) = Session::open(env)?.lock(verb, wrong)?;
        let host = connect(env, &session.dir)?;
        ensure_not_adopted(&session.dir, &*host)?;
        let vms = Vms { plan: session.plan.clone(), host: host.clone(), owner: session.owner() };
        Ok(LockedCluster { session, lock, host, vms, stop: env.frontend.interrupted() })
    }

    /// Opens the journal for this run. Also returns the earlier records.
    pub fn journal(&self, verb: &str) -> Result<(Journal, History), OpError> {
        Ok(self.session.dir.journal(&self.lock, ktcw_state::random_id(), verb)?)
    }

    /// Refuses a command that needs the VMs in another state.
    pub fn check_vms(&self, command: Command, power: &Power) -> Result<(), OpError> {
        preconditions::check_vms(command, power, self.session.plan.cluster.as_str())
    }
}

/// For commands with `--node`: refuses a node that the cluster does not have.
pub fn known(session: &Session, node: Option<&NodeName>) -> Result<(), OpError> {
    node.map_or(Ok(()), |node| session.node(node).map(|_| ()))
}

/// Runs `work` until Ctrl-C, which drops it at its next wait. Finished steps are not undone. `left`: see `OpError::left`.
pub async fn or_interrupted<T>(stop: &Stop, left: &str, work: impl Future<Output = T>) -> Result<T, OpError> {
    let mut stop = stop.clone();
    tokio::select! {
        done = work => Ok(done),
        _ = stop.wait_for(|stop| *stop) => Err(OpError::new(Kind::Interrupted, "interrupted").left(left)),
    }
}
