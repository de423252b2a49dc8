//! A dead man's switch on a host: it resumes the cluster's VMs if this computer stops sending heartbeats while it has them paused.

use super::Shell;
use ktcw_model::host::HostError;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The interval between heartbeats. The script resumes the VMs after 15 s without one.
const HEARTBEAT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// A login script may print lines of its own, so this many lines are searched for an answer.
const MAX_LINES: usize = 100;

/// A running guard. Dropping it makes the host resume the VMs that are still paused.
/// That waits for the host, so that a later pause is not undone.
pub struct ResumeGuard {
    host: String,
    /// Each message makes the script report its state. Dropping the sender closes the script's input.
    questions: Option<Sender<()>>,
    /// The lines that the script prints.
    answers: Mutex<Receiver<String>>,
}

impl ResumeGuard {
    /// Starts the guard for these libvirt domains, and returns when the host is watching.
    ///
    /// # Errors
    /// [`HostError::Script`] if the script cannot start, ends early or is silent for 30 s of real time, also if the host is unreachable.
    /// Nothing would resume the VMs then, so do not pause them.
    pub fn arm(shell: &Shell, domains: &[String]) -> Result<ResumeGuard, HostError> {
        let action = "start the timer that resumes its VMs";
        let mut command = shell.command(&format!("{}guard {}", include_str!("resume_guard.sh"), domains.join(" ")));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut child = child.map_err(|error| shell.error(action, error))?;
        let (questions, pending_questions) = mpsc::channel();
        let (answer_sender, answers) = mpsc::channel();
        if let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) {
            std::thread::spawn(move || send_heartbeats(stdin, &pending_questions));
            std::thread::spawn(move || forward_answers(child, stdout, answer_sender));
        }
        let guard = ResumeGuard { host: shell.name().to_owned(), questions: Some(questions), answers: Mutex::new(answers) };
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

    /// Waits until the script prints the line `wanted`. `action` and `reason` are for the error.
    fn expect(&self, wanted: &str, action: &'static str, reason: &str) -> Result<(), HostError> {
        let answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        let mut lines = std::iter::from_fn(|| answers.recv_timeout(ANSWER_TIMEOUT).ok()).take(MAX_LINES);
        if lines.any(|line| line == wanted) {
            return Ok(());
        }
        Err(HostError::Script { place: self.host.clone(), action, reason: reason.to_owned() })
    }
}

/// Sends the script each question, and an empty line as a heartbeat in between, until the guard is dropped or the script ends.
fn send_heartbeats(mut stdin: ChildStdin, questions: &Receiver<()>) {
    loop {
        let line = match questions.recv_timeout(HEARTBEAT) {
            Ok(()) => "ask\n",
            Err(RecvTimeoutError::Timeout) => "\n",
            Err(RecvTimeoutError::Disconnected) => return,
        };
        if stdin.write_all(line.as_bytes()).is_err() {
            return;
        }
    }
}

/// Passes on the lines that the script prints, and then waits for its process.
fn forward_answers(mut child: Child, stdout: ChildStdout, answers: Sender<String>) {
    for line in BufReader::new(stdout).lines().map_while(Result::ok) {
        let _ = answers.send(line);
    }
    drop(answers);
    let _ = child.wait();
}

impl Drop for ResumeGuard {
    fn drop(&mut self) {
        self.questions = None;
        // A host that does not answer resumes its VMs after the heartbeat's timeout.
        let _ = self.expect("resumed", "resume its VMs", "it did not answer");
    }
}
