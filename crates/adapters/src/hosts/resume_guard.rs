//! A dead man's switch on a host: it resumes the cluster's VMs if this computer stops sending heartbeats while it has them paused.

use super::Shell;
use ktcw_model::host::HostError;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The script resumes the VMs after 15 s without a heartbeat.
const HEARTBEAT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Dropping it makes the host resume the VMs that are still paused. That waits for the host, so that a later pause is not undone.
pub struct ResumeGuard {
    host: String,
    /// `None` closes the script's input.
    questions: Option<Sender<()>>,
    answers: Mutex<Receiver<String>>,
}

impl ResumeGuard {
    /// Starts the guard for these libvirt domains, and returns when the host is watching.
    ///
    /// # Errors
    /// [`HostError::Script`] if the script cannot start, ends early or is silent for 30 s of real time, also if the host is unreachable.
    /// Nothing would resume the VMs then, so do not pause them.
    pub fn arm(shell: &Shell, domains: &[String]) -> Result<ResumeGuard, HostError> {
        let (host, action) = (shell.name().to_owned(), "start the timer that resumes its VMs");
        let mut command = shell.command(&format!("{}guard {}", include_str!("resume_guard.sh"), domains.join(" ")));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut child = child.map_err(|error| HostError::Script { place: host.clone(), action, reason: error.to_string() })?;
        let ((questions, asked), (answer, answers)) = (mpsc::channel(), mpsc::channel());
        if let (Some(mut stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) {
            std::thread::spawn(move || {
                loop {
                    let line = match asked.recv_timeout(HEARTBEAT) {
                        Ok(()) => "ask\n",
                        Err(RecvTimeoutError::Timeout) => "\n",
                        Err(RecvTimeoutError::Disconnected) => return,
                    };
                    if stdin.write_all(line.as_bytes()).is_err() {
                        return;
                    }
                }
            });
            std::thread::spawn(move || {
                BufReader::new(stdout).lines().map_while(Result::ok).for_each(|line| drop(answer.send(line)));
                drop(answer);
                child.wait()
            });
        }
        let guard = ResumeGuard { host, questions: Some(questions), answers: Mutex::new(answers) };
        guard.expect("armed", action, "it did not answer")?;
        Ok(guard)
    }

    /// Asks the host to confirm that it has not resumed any VM.
    ///
    /// # Errors
    /// [`HostError::Script`] if no confirmation arrives. The VMs may have run in the meantime.
    pub fn confirm_waiting(&self) -> Result<(), HostError> {
        let _ = self.questions.as_ref().map(|questions| questions.send(()));
        self.expect("waiting", "keep its VMs paused", "the connection was interrupted, so it may have resumed them")
    }

    fn expect(&self, wanted: &str, action: &'static str, reason: &str) -> Result<(), HostError> {
        // A login script may print lines of its own.
        let answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        let mut lines = std::iter::from_fn(|| answers.recv_timeout(ANSWER_TIMEOUT).ok()).take(100);
        match lines.any(|line| line == wanted) {
            true => Ok(()),
            false => Err(HostError::Script { place: self.host.clone(), action, reason: reason.to_owned() }),
        }
    }
}

impl Drop for ResumeGuard {
    fn drop(&mut self) {
        self.questions = None;
        // A host that does not answer resumes its VMs after the heartbeat's timeout.
        let _ = self.expect("resumed", "resume its VMs", "it did not answer");
    }
}
