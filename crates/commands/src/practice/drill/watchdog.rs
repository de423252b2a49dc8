//! The watchdog of a drill: a small process on the host that removes the fault if the run dies.
//! Needed for faults that no timer in a guest can undo. It detects the run's death when its standard input closes without a message.

use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_fault::journal::{JournalLog, open};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::injector::{FaultLog, FaultLogError, Pending};
use ktcw_model::wait::Readiness;
use ktcw_model::{cluster_time, wait};
use ktcw_state::{ClusterDir, Lock, StoreError, WATCH};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

/// Message to a watchdog that is no longer needed.
const DISMISSED: &[u8] = b"repaired";

/// Seconds to wait before repairing: the user may already be running another command that repairs.
const AFTER_S: u64 = 45;

/// How long to wait for the cluster's lock.
const BUSY: Duration = Duration::from_secs(1800);

/// Log of the watchdog, in the cluster's directory.
const LOG: &str = "drill-watch.log";

/// Fault log that starts a watchdog before the first fault that needs one.
pub(crate) struct WatchdogLog<'a> {
    pub env: &'a Env,
    pub log: &'a JournalLog,
    pub dir: &'a ClusterDir,
    pub child: Mutex<Option<Child>>,
}

impl WatchdogLog<'_> {
    fn error(&self, reason: impl ToString) -> FaultLogError {
        FaultLogError { path: self.dir.path().display().to_string(), reason: reason.to_string() }
    }

    fn start(&self, run: &str) -> std::io::Result<Child> {
        let message =
            std::fs::OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(self.dir.path().join(LOG))?;
        // This path is the running program, even if its file was replaced.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("ktcw-vm").args(["drill", "watch", run, "--after", &AFTER_S.to_string()]).args(self.env.arguments());
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(message).spawn()
    }

    /// Ends the watchdog after a run that left no fault.
    pub(crate) fn dismiss(&self) {
        let child = self.child.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).take();
        let Some(mut child) = child else { return };
        if let Some(mut stdin) = child.stdin.take() {
            let _ = stdin.write_all(DISMISSED);
        }
        // It should end by itself; make sure that it does.
        let _ = child.kill();
        let _ = child.wait();
        // The log is empty.
        let _ = std::fs::remove_file(self.dir.path().join(LOG));
    }
}

impl FaultLog for WatchdogLog<'_> {
    fn record(&self, fault: &Pending) -> Result<(), FaultLogError> {
        self.log.record(fault)?;
        let cluster = self.dir.name();
        self.env
            .frontend
            .set_abort_message(Some(format!("a fault may still be active; to remove it: ktcw-vm fault repair -c {cluster}")));
        // A running watchdog repairs all faults of the run.
        let watched = self.child.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).is_some();
        if watched || !fault.repair.iter().chain(&fault.tidy).any(Act::needs_the_host) {
            return Ok(());
        }
        match self.start(&fault.run) {
            Ok(child) => {
                *self.child.lock().unwrap_or_else(|poisoned| poisoned.into_inner()) = Some(child);
                Ok(())
            }
            Err(error) => {
                self.clear(&fault.run)?;
                Err(self.error(format!("could not start the watchdog: {error}")))
            }
        }
    }

    fn clear(&self, run: &str) -> Result<(), FaultLogError> {
        self.log.clear(run)?;
        self.env.frontend.set_abort_message(None);
        Ok(())
    }

    fn pending(&self) -> Result<Vec<Pending>, FaultLogError> {
        self.log.pending()
    }
}

/// Reads to the end of the stream. Returns whether the run died, that is, sent no dismissal.
fn abandoned(mut words: impl Read) -> bool {
    let mut message = Vec::new();
    match words.by_ref().take(64).read_to_end(&mut message) {
        Ok(_) => message != DISMISSED,
        Err(_) => true,
    }
}

/// `drill watch`: waits for the end of the run that started it, and repairs if that run died.
///
/// `run`: the run to watch. `after`: seconds of real time to wait before repairing.
///
/// # Errors
/// `Kind::Failed` if the cluster stays locked or the repair fails, `Reason::Unreachable` if libvirt does not answer. The fault then stays
/// in the journal, for `fault repair`.
pub async fn watch(env: &Env, run: &str, after: u64) -> Result<(), OpError> {
    // A new session, so that Ctrl-C and the end of the terminal do not kill the watchdog.
    let _ = nix::unistd::setsid();
    let died = tokio::task::spawn_blocking(|| abandoned(std::io::stdin().lock())).await.map_err(OpError::failed)?;
    if !died {
        return Ok(());
    }
    env.status(&format!("run {run} died without removing its fault"));
    cluster_time::sleep(cluster_time::from_host(Duration::from_secs(after))).await;
    let Some((dir, lock)) = locked(&env.state_dir, &env.cluster).await? else {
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
    context.repair().await?.iter().for_each(|what| env.status(&format!("repaired: {what}")));
    Ok(())
}

/// Waits for the cluster's lock; `None`: the cluster was deleted.
async fn locked(parent: &Path, name: &ktcw_model::spec::ClusterName) -> Result<Option<(ClusterDir, Lock)>, OpError> {
    let take = || async {
        match ClusterDir::open_locked(parent, name, WATCH) {
            Ok(both) => Readiness::Ready(Ok(Some(both))),
            Err(error @ StoreError::Busy { .. }) => Readiness::NotYet(error.to_string()),
            Err(StoreError::NoCluster { .. } | StoreError::Vanished { .. }) => Readiness::Ready(Ok(None)),
            Err(error) => Readiness::Ready(Err(error)),
        }
    };
    let waited = wait::until("the cluster's lock", BUSY, Duration::from_secs(2), |_| (), take).await;
    Ok(waited.map_err(OpError::failed)??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_that_ends_without_the_dismissal_means_that_the_run_died() {
        assert!(abandoned(&b""[..]));
        assert!(abandoned(&b"repair"[..]));
        assert!(!abandoned(DISMISSED));
    }
}
