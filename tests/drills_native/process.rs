//! Finds processes by a command line argument, and identifies them by process ID and start time.

use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use std::fs;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Process {
    pub pid: Pid,
    /// `S`, `R`, `T` (stopped) …
    pub state: char,
    /// Start time in clock ticks since boot. Distinguishes processes that reuse an ID.
    started: String,
}

impl Process {
    /// The process with this ID, unless it has ended. Reaps it if it is our child.
    pub(crate) fn of(pid: u32) -> Option<Process> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let state = fields.first()?.chars().next()?;
        let pid = Pid::from_raw(pid as i32);
        if ['Z', 'X'].contains(&state) {
            // Fails for other processes' children, which is fine.
            let _ = waitpid(pid, Some(WaitPidFlag::WNOHANG));
            return None;
        }
        Some(Process { pid, state, started: (*fields.get(19)?).to_owned() })
    }

    /// Identifies this process uniquely.
    pub(crate) fn identity(&self) -> String {
        format!("{}@{}", self.pid, self.started)
    }
}

/// The current process with this argument. Tries the one seen last before searching.
pub(crate) fn refreshed(seen: &mut Option<Process>, argument: &str) -> Option<Process> {
    let same = seen.as_ref().and_then(|old| Process::of(old.pid.as_raw() as u32).filter(|new| new.started == old.started));
    *seen = same.or_else(|| with_argument(argument).into_iter().next());
    seen.clone()
}

/// All processes with exactly this argument.
pub(crate) fn with_argument(argument: &str) -> Vec<Process> {
    let pids = fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let has_argument = |pid: &u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split(|byte| *byte == 0).any(|one| one == argument.as_bytes())
    };
    pids.filter(has_argument).filter_map(Process::of).collect()
}
