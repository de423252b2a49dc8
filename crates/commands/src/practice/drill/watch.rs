//! `drill watch`: the watchdog process of a run. It removes the fault if the run dies.

use ktcw_drill::vms::watchdog::abandoned;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_fault::journal::open;
use ktcw_model::wait::Readiness;
use ktcw_model::{cluster_time, wait};
use ktcw_state::{ClusterDir, Lock, StoreError, WATCH};
use std::path::Path;
use std::time::Duration;

/// How long to wait for the cluster's lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1800);

/// `drill watch`: waits for the end of the run that started it, and repairs if that run died.
///
/// `run` is the name of that run. The repair begins `after` seconds of real time after its death.
///
/// # Errors
/// `Kind::Failed` if the cluster stays locked or the repair fails, `Reason::Unreachable` if libvirt does not answer. The fault then stays
/// in the journal, for `fault repair`.
pub async fn watch(env: &Env, run: &str, after: u64) -> Result<(), OpError> {
    // A new session, so that Ctrl-C and the end of the terminal do not kill the watchdog.
    let _ = nix::unistd::setsid();
    // The run holds the other end of standard input, and sends a dismissal before closing it, unless it dies.
    let died = tokio::task::spawn_blocking(|| abandoned(std::io::stdin().lock())).await.map_err(OpError::failed)?;
    if !died {
        return Ok(());
    }
    env.status(&format!("run {run} died without removing its fault"));
    cluster_time::sleep(cluster_time::from_host(Duration::from_secs(after))).await;
    let Some((dir, lock)) = await_lock(&env.state_dir, &env.cluster).await? else {
        env.status("the cluster was deleted");
        return Ok(());
    };
    // Another command may have repaired it meanwhile.
    let pending = open(&dir.history()?).map_err(OpError::failed)?;
    if !pending.iter().any(|fault| fault.run == run) {
        env.status("already repaired");
        return Ok(());
    }
    let host = env.connect_to_reachable(&dir)?;
    let context = DrillContext::new(Session::open(env)?, &lock, host, WATCH)?;
    for repaired in context.repair().await? {
        env.status(&format!("repaired: {repaired}"));
    }
    Ok(())
}

/// Waits for the cluster's lock. Returns `None` if the cluster was deleted.
async fn await_lock(parent: &Path, name: &ktcw_model::spec::ClusterName) -> Result<Option<(ClusterDir, Lock)>, OpError> {
    let take = || async {
        match ClusterDir::open_locked(parent, name, WATCH) {
            Ok(both) => Readiness::Ready(Ok(Some(both))),
            Err(error @ StoreError::Busy { .. }) => Readiness::NotYet(error.to_string()),
            Err(StoreError::NoCluster { .. } | StoreError::Vanished { .. }) => Readiness::Ready(Ok(None)),
            Err(error) => Readiness::Ready(Err(error)),
        }
    };
    let waited = wait::until("the cluster's lock", LOCK_TIMEOUT, Duration::from_secs(2), |_| (), take).await;
    Ok(waited.map_err(OpError::failed)??)
}
