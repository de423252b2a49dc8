//! Runs drills on a testbed, one at a time, and decides which snapshots are saved, restored and deleted for them.
//!
//! Within [`Runner::drive`], `drill run` calls [`Runner::run_drill`]. Sweeps and searches call [`Runner::set_up`] (`setup_snapshot`) for
//! each drill, and then [`Runner::run_against`] (`control_run`) for each run.

pub mod control_run;
mod setup_snapshot;
pub mod snapshots;

use crate::control::ControlState;
use crate::explain::explain;
use crate::reports::RunObserver;
use crate::run::options::RunError;
use crate::testbed::{Ended, Purpose, RunOrder, Testbed};
use crate::vms::VmTestbed;
use control_run::{ControlOutcome, ControlRequest};
use jiff::Timestamp;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::records::snapshot::Name;
use ktcw_fault::model::target::NoTarget;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::report::{Report, RunSummary};
use ktcw_judge::verdict::DrillOutcome;
use snapshots::SnapshotState;

/// Runs a series of drills on one testbed.
pub struct Runner<'a, T = VmTestbed<'a>> {
    /// The settings of the command, and the way to the user.
    pub env: &'a Env,
    /// The cluster.
    pub testbed: T,
    observer: &'a mut dyn RunObserver,
    /// All runs so far, except control runs that have passed.
    pub runs: Vec<RunSummary>,
    /// The report of the current run if it is a FAIL, which an error of its repair would hide.
    last_failure: Option<Report>,
    /// The last run may have left the cluster in the middle of its recovery.
    must_settle: bool,
    /// What the runner knows about snapshots, and which of them it may reuse.
    pub snapshots: SnapshotState,
    /// What the last control run has written, until a restore or another run follows. That run must still find these values.
    control_writes: Vec<u64>,
}

impl<'a> Runner<'a> {
    /// A runner on the VMs of the command's cluster: see [`VmTestbed::open`].
    pub async fn open(
        env: &'a Env,
        verb: &str,
        drills: impl IntoIterator<Item = &Drill>,
        observer: &'a mut dyn RunObserver,
    ) -> Result<Runner<'a>, OpError> {
        Ok(Runner::new(env, VmTestbed::open(env, verb, drills).await?, observer))
    }
}

impl<'a, T: Testbed> Runner<'a, T> {
    /// A runner that has done nothing yet. `observer` gets its reports.
    pub fn new(env: &'a Env, testbed: T, observer: &'a mut dyn RunObserver) -> Runner<'a, T> {
        Runner {
            env,
            testbed,
            observer,
            runs: Vec::new(),
            last_failure: None,
            must_settle: false,
            snapshots: SnapshotState::default(),
            control_writes: Vec::new(),
        }
    }

    /// Does the setup of one drill, and then `repeat` runs with faults. Each of those advances `seed`. Returns what the cluster lacks for
    /// the drill, if anything. A control run that does not pass ends the drill early, also with `None`.
    pub async fn run_drill(&mut self, drill: &Drill, repeat: u32, seed: &mut u64) -> Result<Option<NoTarget>, OpError> {
        let start = self.set_up(drill).await?;
        let mut control = ControlState::default();
        // Without a snapshot, nothing could undo the damage of a fault, so the control run cannot wait until it is needed.
        if drill.watches_application() && start.is_none() {
            match self.control(ControlRequest { drill, start: None, seed: *seed, is_shared: false }).await? {
                ControlOutcome::Passed(seen) => control = ControlState::after(seen),
                ControlOutcome::NotPassed(_) => return Ok(None),
                ControlOutcome::NoTarget(why) => return Ok(Some(why)),
            }
        }
        for number in 1..=repeat {
            control.keeps_failed_state = number == repeat;
            if let Err(no_target) = self.run_against(&mut control, drill, start.as_ref(), *seed).await? {
                return Ok(Some(no_target));
            }
            if control.failure.is_some() {
                break;
            }
            *seed = seed.wrapping_add(1);
        }
        Ok(None)
    }

    /// Runs a drill once, from the snapshot `start` or else from the current state. The caller must [`publish`](Self::publish)
    /// the report. If the repair or the cleanup fails, the report is published here.
    ///
    /// The inner error means that the cluster lacks the drill's targets, so nothing was done.
    async fn run(
        &mut self,
        drill: &Drill,
        start: Option<&Name>,
        seed: u64,
        purpose: Purpose<'_>,
    ) -> Result<Result<Report, NoTarget>, OpError> {
        self.last_failure = None;
        if let Some(start) = start {
            self.restore(start).await?;
        }
        let way_back = if start.is_none() { Box::pin(self.save_before_loss(drill)).await? } else { None };
        self.snapshots.current = None;
        let order = RunOrder {
            seed,
            purpose,
            must_settle: std::mem::replace(&mut self.must_settle, true),
            starts_from_snapshot: start.is_some(),
            earlier_writes: std::mem::take(&mut self.control_writes),
            way_back,
        };
        let ended = Box::pin(self.testbed.run(drill, order)).await?;
        self.conclude(ended)
    }

    /// Turns the record of a run into a report. A report that an error would hide is published first.
    fn conclude(&mut self, Ended { result, cleanup }: Ended) -> Result<Result<Report, NoTarget>, OpError> {
        match result {
            Ok(record) => {
                let report = Report::new(record);
                if let Err(error) = cleanup {
                    self.publish(&report);
                    return Err(error);
                }
                Ok(Ok(report))
            }
            Err(RunError::NoTarget(why)) => cleanup.map(|()| Err(why)),
            Err(mut error) => {
                if let RunError::NotRepaired { record, .. } | RunError::NotCleared { record, .. } = &mut error
                    && let Some(record) = record.take()
                {
                    self.publish(&Report::new(*record));
                } else {
                    cleanup?;
                }
                Err(explain(self.testbed.plan(), error))
            }
        }
    }

    /// Shows, saves and counts a report.
    fn publish(&mut self, report: &Report) {
        let summary = self.testbed.publish(self.observer, report);
        if !report.is_passing_control() {
            self.runs.push(summary);
        }
        self.last_failure = (report.judgement.result == DrillOutcome::Fail).then(|| report.clone());
    }

    /// The report of the last run, if it is a FAIL. It also exists if the run has ended with an error.
    pub fn take_last_failure(&mut self) -> Option<Report> {
        self.last_failure.take()
    }
}

/// A seed that is short enough to type again.
pub fn random_seed() -> u64 {
    Timestamp::now().as_millisecond().unsigned_abs() % 1_000_000
}
