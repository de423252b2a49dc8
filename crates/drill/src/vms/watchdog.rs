//! The watchdog of a drill: a small process on the host that removes the fault if the run dies.
//! Faults that no timer in a guest can undo need one. It detects the run's death when its standard input closes without a message.

use ktcw_engine::env::Env;
use ktcw_fault::journal::JournalLog;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::fault_log::{FaultLog, FaultLogError, Pending};
use ktcw_model::mutex::lock;
use ktcw_state::ClusterDir;
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

/// The message to a watchdog that is no longer needed.
const DISMISSED: &[u8] = b"repaired";

/// How many seconds a watchdog waits before it repairs, because the user may already be running another command that repairs.
const REPAIR_DELAY_S: u64 = 45;

/// The log of the watchdog, in the cluster's directory.
const LOG: &str = "drill-watch.log";

/// A fault log that starts a watchdog before the first fault that needs one.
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

    /// Starts this program as `drill watch`, with a pipe on its standard input.
    fn start(&self, run: &str) -> std::io::Result<Child> {
        let log_file =
            std::fs::OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(self.dir.path().join(LOG))?;
        // This path is the running program, even if its file was replaced.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("ktcw-vm").args(["drill", "watch", run, "--after", &REPAIR_DELAY_S.to_string()]).args(self.env.arguments());
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log_file).spawn()
    }

    /// Ends the watchdog after a run that left no fault.
    pub(crate) fn dismiss(&self) {
        let child = lock(&self.child).take();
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
    /// Records the fault, and starts the watchdog if only the host can repair it. If the watchdog does not start, the record is
    /// cleared again, and the fault must not be injected.
    fn record(&self, fault: &Pending) -> Result<(), FaultLogError> {
        self.log.record(fault)?;
        let cluster = self.dir.name();
        self.env
            .frontend
            .set_abort_message(Some(format!("a fault may still be active; to remove it: ktcw-vm fault repair -c {cluster}")));
        // A running watchdog repairs all faults of the run.
        let watched = lock(&self.child).is_some();
        if watched || !fault.repair.iter().chain(&fault.tidy).any(Act::needs_the_host) {
            return Ok(());
        }
        match self.start(&fault.run) {
            Ok(child) => {
                *lock(&self.child) = Some(child);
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
pub fn abandoned(mut input: impl Read) -> bool {
    let mut message = Vec::new();
    match input.by_ref().take(64).read_to_end(&mut message) {
        Ok(_) => message != DISMISSED,
        Err(_) => true,
    }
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
