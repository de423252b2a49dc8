//! Runs commands as processes of their own. So they lock, prove and expire as in a terminal, and a killed server cuts none short.

use crate::offers::Offer;
use crate::parts::{Part, Parts};
use ktcw_engine::cluster::fork_namespace;
use ktcw_engine::{Kind, OpError};
use ktcw_model::host_time;
use ktcw_model::sanitize::visible;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Serialize;
use std::collections::VecDeque;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};

const MAX_RUNNING: usize = 4;
/// How many commands, and how many of the last lines of each, the page shows.
const MAX_JOBS: usize = 12;
const MAX_LINES: usize = 150;
/// How long a command that only reads may take, in real time.
const READ_TIMEOUT: Duration = Duration::from_secs(300);

/// This program, and the arguments that select the cluster.
pub(crate) struct Program {
    pub path: PathBuf,
    pub arguments: Vec<OsString>,
}

impl Program {
    fn spawn(&self, words: &[String], configure: impl FnOnce(&mut Command) -> &mut Command) -> io::Result<Child> {
        let mut command = Command::new(&self.path);
        command.args(&self.arguments).args(words).env("NO_COLOR", "1").stdin(Stdio::null());
        // Neither Ctrl-C in the server's terminal nor the end of the server is meant for it.
        command.process_group(0).env_remove(ktcw_host::sudo::WAITING);
        fork_namespace::as_first_started(|| configure(&mut command).spawn())?
    }

    /// Runs a command that changes nothing, and returns its output or else its error.
    pub(crate) async fn read(&self, words: &[String]) -> Result<String, OpError> {
        let child = self.spawn(words, |command| command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true));
        let output = host_time::timeout(READ_TIMEOUT, child.map_err(OpError::failed)?.wait_with_output()).await;
        let output = output.map_err(OpError::failed)?.map_err(OpError::failed)?;
        Ok(String::from_utf8_lossy(if output.status.success() { &output.stdout } else { &output.stderr }).into_owned())
    }

    /// Starts a command whose two outputs go into one pipe, in the order in which a terminal would show them.
    fn start(&self, words: &[String]) -> io::Result<(Child, pipe::Receiver)> {
        let (reader, writer) = io::pipe()?;
        let output = pipe::Receiver::from_owned_fd(reader.into())?;
        let copy = writer.try_clone()?;
        Ok((self.spawn(words, |command| command.stdout(writer).stderr(copy))?, output))
    }
}

#[derive(Serialize)]
struct Job {
    id: u64,
    command: String,
    lines: VecDeque<String>,
    outcome: Outcome,
    #[serde(skip)]
    process: Option<Pid>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Outcome {
    Running,
    Done,
    /// A check or a drill has not passed, or has proved nothing.
    NotPassed,
    Interrupted,
    /// The command was refused, or has failed.
    Failed,
}

impl Outcome {
    fn of(exit_code: Option<i32>) -> Outcome {
        let is = |kind: Kind| exit_code == Some(kind.exit_code().into());
        match exit_code {
            Some(0) => Outcome::Done,
            _ if is(Kind::CheckFailed) || is(Kind::Invalid) => Outcome::NotPassed,
            _ if is(Kind::Interrupted) => Outcome::Interrupted,
            _ => Outcome::Failed,
        }
    }
}

/// The latest commands of all pages, the oldest first.
#[derive(Clone)]
pub(crate) struct Jobs {
    all: Arc<Mutex<VecDeque<Job>>>,
    parts: Parts,
}

impl Jobs {
    pub(crate) fn new(parts: Parts) -> Jobs {
        parts.publish(Part::Jobs, &Vec::<Job>::new());
        Jobs { all: Arc::default(), parts }
    }

    fn all(&self) -> MutexGuard<'_, VecDeque<Job>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The commands that have not ended.
    pub(crate) fn running(&self) -> Vec<String> {
        self.all().iter().filter(|job| job.outcome == Outcome::Running).map(|job| job.command.clone()).collect()
    }

    pub(crate) fn start(&self, program: &Program, offer: &Offer) -> Result<(), OpError> {
        let mut all = self.all();
        let running: Vec<&Job> = all.iter().filter(|job| job.outcome == Outcome::Running).collect();
        // A double click must not take two hints.
        if running.iter().any(|job| job.command == offer.command) {
            return Err(OpError::busy("this command is running already").hint("wait until it has ended"));
        }
        if running.len() >= MAX_RUNNING {
            return Err(OpError::busy(format!("{MAX_RUNNING} commands are running")).hint("wait until one has ended"));
        }
        let (child, output) =
            program.start(&offer.words).map_err(|error| OpError::failed(error).context("could not start the command"))?;
        let id = all.back().map_or(1, |job| job.id + 1);
        let process = child.id().map(|id| Pid::from_raw(id.cast_signed()));
        all.push_back(Job { id, command: offer.command.clone(), lines: VecDeque::new(), outcome: Outcome::Running, process });
        if let Some(oldest) = all.iter().position(|job| job.outcome != Outcome::Running).filter(|_| all.len() > MAX_JOBS) {
            all.remove(oldest);
        }
        self.parts.publish(Part::Jobs, &*all);
        tokio::spawn(self.clone().follow(id, child, output));
        Ok(())
    }

    /// Does what Ctrl-C does, but only once: a second signal would keep the command from repairing its fault.
    pub(crate) fn interrupt(&self, id: u64) {
        self.change(id, |job| {
            let _ = job.process.take().map(|process| kill(process, Signal::SIGINT));
        });
    }

    async fn follow(self, id: u64, mut child: Child, output: pipe::Receiver) {
        let mut lines = BufReader::new(output).split(b'\n');
        while let Ok(Some(line)) = lines.next_segment().await {
            self.change(id, |job| {
                job.lines.push_back(visible(&String::from_utf8_lossy(&line)));
                if job.lines.len() > MAX_LINES {
                    job.lines.pop_front();
                }
            });
        }
        // Once the process is reaped, its ID may belong to another.
        self.change(id, |job| job.process = None);
        let exit_code = child.wait().await.ok().and_then(|status| status.code());
        self.change(id, |job| job.outcome = Outcome::of(exit_code));
    }

    fn change(&self, id: u64, change: impl FnOnce(&mut Job)) {
        let mut all = self.all();
        if let Some(job) = all.iter_mut().find(|job| job.id == id) {
            change(job);
        }
        self.parts.publish(Part::Jobs, &*all);
    }
}
