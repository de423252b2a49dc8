//! Runs one test: builds what it needs, prepares its cluster, starts its process, and records the result.

use crate::checkout::Checkout;
use crate::clusters::Clusters;
use crate::mode::{Mode, test_kernel};
use crate::process::{self, Ending, supervise};
use crate::record::{EXIT_CRASHED, EXIT_INVALID, Outcome, Record, Run};
use crate::sandbox::{LOGS_VARIABLE, SHORT, remove};
use crate::session::Execute;
use crate::suite::{Entry, Place, Shape, Test};
use crate::{Result, caller};
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// KVM is at least this many times as fast as the emulation for which tests have their estimates.
const KVM_SPEEDUP: u32 = 4;
/// The logs of older failures are deleted.
const KEPT_LOGS: usize = 50;
/// While a test runs, this file has the line that records it as interrupted.
const RUNNING: &str = "running";

/// Adds runs to the record, unless this is CI.
pub(crate) struct Recorder {
    pub checkout: Checkout,
    /// The runner's directory.
    pub home: PathBuf,
    pub is_enabled: bool,
}

impl Recorder {
    fn begin(&self, run: &Run) -> Result<()> {
        if self.is_enabled { Ok(fs::write(self.home.join(RUNNING), run.to_string())?) } else { Ok(()) }
    }

    fn finish(&self, run: &Run) -> Result<()> {
        if self.is_enabled {
            self.checkout.add(run)?;
        }
        remove(&self.home.join(RUNNING))
    }

    /// Records the test during which an earlier runner was killed. It has run until its log last changed.
    pub(crate) fn recover(&self) -> Result<()> {
        let Some(mut run) = Run::parse(&fs::read_to_string(self.home.join(RUNNING)).unwrap_or_default()) else { return Ok(()) };
        if self.checkout.record()?.runs_of(&run.test).any(|recorded| recorded.started == run.started) {
            return remove(&self.home.join(RUNNING));
        }
        println!("the last call was killed during {}; cleaning up", run.test);
        let last_sign = fs::metadata(self.logs_of(&run).join("output.log")).and_then(|log| log.modified());
        run.duration = last_sign.ok().and_then(|time| time.duration_since(run.started.into()).ok()).unwrap_or_default();
        remove(&self.logs_of(&run))?;
        self.finish(&run)
    }

    pub(crate) fn prune_logs(&self) -> Result<()> {
        // Their names begin with the date.
        let logs: BTreeSet<PathBuf> =
            fs::read_dir(self.home.join("logs")).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        logs.iter().rev().skip(KEPT_LOGS).try_for_each(|path| remove(path))
    }

    fn logs_of(&self, run: &Run) -> PathBuf {
        self.home.join(format!("logs/{}-{}", run.started.strftime("%Y%m%d-%H%M%S"), run.test.replace("::", ".")))
    }
}

pub(crate) struct Executor {
    pub recorder: Recorder,
    pub clusters: Clusters,
    /// As it was at the start of the call.
    pub record: Record,
    pub mode: Mode,
    /// The commit from which the program was built.
    pub commit: String,
    /// Whether the tree has differed from it at any time in this call. The program is not built again if the change is undone.
    pub is_changed: bool,
    /// When the running test is stopped.
    pub deadline: Option<Instant>,
    /// The needs that this call has built.
    pub built: BTreeSet<&'static str>,
}

impl Execute for Executor {
    fn time_left(&self) -> Option<Duration> {
        if process::is_interrupted() {
            return Some(Duration::ZERO);
        }
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    fn estimate(&self, Entry { test, .. }: Entry<'_>) -> Duration {
        let declared = test.estimate / if self.has_kvm() { KVM_SPEEDUP } else { 1 };
        self.record.duration_of(&test.name, self.mode).unwrap_or(declared).max(Duration::from_secs(1))
    }

    fn has_kvm(&self) -> bool {
        self.mode != Mode::Tcg
    }

    fn is_kept(&mut self, shape: &'static Shape) -> Result<bool> {
        self.clusters.is_kept(shape)
    }

    fn execute(&mut self, entry: Entry<'_>, is_repeated: bool) -> Result<Outcome> {
        let minutes = self.estimate(entry).as_secs().div_ceil(60);
        println!("\nrunning {}{} (about {minutes} min)", entry.test.name, if is_repeated { " once more" } else { "" });
        let mut run = Run {
            started: Timestamp::from_second(Timestamp::now().as_second())?,
            commit: self.commit.clone(),
            is_changed: self.has_changes()?,
            mode: self.mode,
            duration: Duration::ZERO,
            outcome: Outcome::Interrupted,
            is_repeated,
            test: entry.test.name.clone(),
        };
        let logs = self.recorder.logs_of(&run);
        fs::create_dir_all(&logs)?;
        self.recorder.begin(&run)?;

        let ending = self.build_and_run(entry, &logs, &mut run.duration).unwrap_or_else(|error| {
            eprintln!("{error}");
            let _ = fs::write(logs.join("runner.log"), error.to_string());
            if process::is_interrupted() { Ending::Interrupted } else { Ending::Exited(1) }
        });
        (run.outcome, run.is_changed) = (outcome_of(ending), self.has_changes()?);
        self.recorder.finish(&run)?;
        println!("test {} ... {} ({} s)", run.test, run.outcome.name(), run.duration.as_secs());
        match run.outcome {
            Outcome::Passed | Outcome::Interrupted => remove(&logs)?,
            _ => self.save_evidence(&logs),
        }
        Ok(run.outcome)
    }
}

impl Executor {
    fn has_changes(&mut self) -> Result<bool> {
        self.is_changed |= self.recorder.is_enabled && self.recorder.checkout.differs_from(&self.commit)?;
        Ok(self.is_changed)
    }

    /// `duration` gets the time without the builds.
    fn build_and_run(&mut self, entry: Entry<'_>, logs: &Path, duration: &mut Duration) -> Result<Ending> {
        if self.build_needs(entry.test, &logs.join("output.log"))? == Ending::Interrupted {
            return Ok(Ending::Interrupted);
        }
        let began = Instant::now();
        let ending = self.run(entry, logs);
        *duration = began.elapsed();
        ending
    }

    fn build_needs(&mut self, test: &Test, log: &Path) -> Result<Ending> {
        for need in test.place.shape().iter().flat_map(|shape| shape.needs).chain(test.needs) {
            if self.built.contains(need) {
                continue;
            }
            // A compiler would starve the VMs.
            self.clusters.park()?;
            let mut command = caller::build_command(&self.recorder.checkout.root, &self.clusters.sandbox.program, need);
            match supervise(&mut command, log, self.deadline, true)? {
                Ending::Exited(0) => self.built.insert(need),
                Ending::Interrupted => return Ok(Ending::Interrupted),
                _ => return Err(format!("the test needs `{need}`, which failed; see docs/testing.md").into()),
            };
        }
        Ok(Ending::Exited(0))
    }

    fn run(&mut self, Entry { part, test }: Entry<'_>, logs: &Path) -> Result<Ending> {
        match test.place {
            Place::Shared(shape) => match self.clusters.restore(shape, &logs.join("restore.log"), self.deadline)? {
                Ending::Exited(0) => {}
                Ending::Interrupted => return Ok(Ending::Interrupted),
                _ => return Err(format!("could not restore the cluster {}; see restore.log", shape.name).into()),
            },
            Place::Creates(_) | Place::Empty => self.clusters.empty().and_then(|()| self.clusters.sandbox.start(0))?,
            Place::Host => self.clusters.empty()?,
        }
        let sandbox = &self.clusters.sandbox;
        let limit = test.time_limit(part.tier);
        let mut command = if test.place == Place::Host { sandbox.outside(limit) } else { sandbox.inside(limit) };
        command.args(test.wrapper).arg(caller::own_program()?).args(["--body", &test.name]);
        command.env("KTCW_E2E_REQUESTED_MODE", std::env::var_os(Mode::VARIABLE).unwrap_or_default());
        command.env(Mode::VARIABLE, self.mode.name()).env(Mode::KERNEL_VARIABLE, test_kernel(&self.recorder.home));
        let ending = supervise(command.env(LOGS_VARIABLE, logs), &logs.join("output.log"), self.deadline, true)?;
        match (ending, test.place) {
            (Ending::Exited(0), Place::Shared(shape)) => self.clusters.release(shape, test.effect),
            (Ending::Exited(0), Place::Creates(shape)) => self.clusters.keep(shape)?,
            (Ending::TimedOut, _) => println!("stopped the test after {} minutes", limit.as_secs() / 60),
            _ => {}
        }
        Ok(ending)
    }

    /// Saves what `verify` finds in each cluster, a support bundle, and libvirt's logs. The test has failed anyway, so errors are ignored.
    fn save_evidence(&self, logs: &Path) {
        let sandbox = &self.clusters.sandbox;
        for cluster in sandbox.clusters().iter().filter(|_| sandbox.is_running()) {
            let bundle = logs.join(format!("{cluster}-support-bundle.tar.gz"));
            for arguments in [&["support", "bundle", &bundle.to_string_lossy()][..], &["verify"]] {
                let log = logs.join(format!("{cluster}-verify.log"));
                let _ = supervise(&mut sandbox.ktcw(cluster, arguments, SHORT), &log, self.deadline, false);
            }
        }
        let _ = process::output(
            sandbox.outside(SHORT).args(["cp", "-r"]).arg(sandbox.directory.join("libvirt/log")).arg(logs.join("libvirt")),
        );
        println!("its logs are in {}", logs.display());
    }
}

fn outcome_of(ending: Ending) -> Outcome {
    match ending {
        Ending::Exited(0) => Outcome::Passed,
        Ending::Exited(code) if code == i32::from(EXIT_INVALID) => Outcome::Invalid,
        Ending::Exited(code) if code == i32::from(EXIT_CRASHED) => Outcome::Crashed,
        Ending::Exited(_) => Outcome::Failed,
        Ending::TimedOut => Outcome::TimedOut,
        Ending::Interrupted => Outcome::Interrupted,
    }
}
