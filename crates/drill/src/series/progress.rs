//! The progress of one drill's search or sweep. It is saved after each run, so that the same command can continue.

use super::check_watches_application;
use super::files::{read_progress, write, write_drill};
use crate::file::drill::Drill;
use crate::runner::Runner;
use crate::runner::control::{ControlOutcome, ControlRequest, ControlState};
use crate::search::Search;
use crate::search::draw::Schedule;
use crate::search::result::{RunResult, Stuck};
use crate::search::summary::{describe, failure_file};
use crate::sweep::Cell;
use crate::verdict::DrillOutcome;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::snapshot::Name;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The content of the progress file.
#[derive(Serialize, Deserialize)]
pub struct Saved {
    /// The digest of the drill and the application. When it changes, the results no longer apply.
    pub digest: String,
    /// The runs so far, and the control run.
    pub search: Search,
    /// The schedules of a sweep. A search has none, because it draws its own.
    pub cells: Vec<Cell>,
}

/// The results of one drill's schedules so far, and the control run that they are compared with.
pub struct Progress {
    /// The user's drill, from which the drill of each schedule is derived.
    pub drill: Drill,
    /// The progress file. The drill files of failures go next to it.
    file: PathBuf,
    /// What the file has. It is `None` while nothing is planned.
    pub saved: Option<Saved>,
    control: ControlState,
}

/// Explains that a series cannot go on.
pub fn stuck(why: Stuck) -> OpError {
    OpError::failed(why).hint("remove the cause; the same command then continues")
}

/// Words an interruption for the whole series. The error of the last run alone may say that no fault was injected.
pub fn explain_interruption(error: OpError) -> OpError {
    if error.kind != Kind::Interrupted || error.hint.is_some() {
        return error;
    }
    OpError { message: "interrupted; no fault is active".to_owned(), ..error }.hint("the same command continues")
}

impl Progress {
    /// Reads `file` if it exists. It needs no cluster. `verb` is the name of the command.
    pub fn open(verb: &str, drill: Drill, file: PathBuf) -> Result<Progress, OpError> {
        check_watches_application(verb, &drill)?;
        Ok(Progress { drill, saved: read_progress(&file)?, file, control: ControlState::default() })
    }

    /// The saved progress, if any schedule has run. Otherwise there is nothing to lose.
    pub fn begun(&self) -> Option<&Saved> {
        self.saved.as_ref().filter(|saved| !saved.search.runs.is_empty())
    }

    /// The pod that took the writes in the control run, if one has passed and has found it.
    pub fn write_pod(&self) -> Option<String> {
        self.saved.as_ref()?.search.control.as_ref()?.write_pod.clone()
    }

    /// The control run of this call, if it has not passed. No further schedule may run then.
    pub fn failed_control(&self) -> Option<&RunResult> {
        self.control.failure.as_ref()
    }

    /// Whether any run so far has failed a check.
    pub fn has_failures(&self) -> bool {
        self.saved.iter().flat_map(|saved| &saved.search.runs).any(|run| !run.result.failed.is_empty())
    }

    /// Does a control run as long as the schedule that is `next`, unless one has passed before. It shows which pod takes the
    /// writes. A longer schedule gets a control run of its own only if its verdict needs one.
    pub async fn ensure_control(
        &mut self,
        runner: &mut Runner<'_>,
        start: &Name,
        next: Option<&Schedule>,
    ) -> Result<(), OpError> {
        // A directory that cannot be written should show before the run.
        self.save()?;
        let Some(Saved { search, .. }) = &mut self.saved else { return Ok(()) };
        let Some(drill) = next.and_then(|schedule| search.drill(&self.drill, schedule)) else { return Ok(()) };
        if let Some(seen) = &search.control {
            runner
                .env
                .status(&format!("reusing the control run {}, because the drill and its application are unchanged", seen.run));
            self.control = ControlState::reusing(seen.clone());
            return Ok(());
        }
        let drill = Drill { name: self.drill.name.clone(), ..drill };
        match runner.control(ControlRequest { drill: &drill, start: Some(start), seed: search.seed, is_shared: true }).await? {
            ControlOutcome::Passed(seen) => {
                search.control = Some(seen.clone());
                self.control = ControlState::after(seen);
            }
            ControlOutcome::NotPassed(report) => self.control.failure = Some(RunResult::of(&report)),
            ControlOutcome::NoTarget(why) => return Err(runner.no_target(why)),
        }
        self.save()
    }

    /// Runs a schedule from `start`, saves its result, and writes a drill file if it fails.
    pub async fn run(&mut self, runner: &mut Runner<'_>, start: &Name, schedule: Schedule) -> Result<(), OpError> {
        let unplanned = || stuck(Stuck::NoSchedule);
        let search = &mut self.saved.as_mut().ok_or_else(unplanned)?.search;
        let drill = search.drill(&self.drill, &schedule).ok_or_else(unplanned)?;
        let steps: String = schedule.steps.iter().map(|step| format!("\n  {}", describe(step))).collect();
        runner.env.status(&format!("\n{}: {}{steps}", drill.name, schedule.origin));
        let result = runner.run_schedule(&drill, start, &mut self.control).await?;
        // After a control run that has not passed, the next call begins with a new one.
        let has_failed_control = self.control.failure.is_some();
        search.control = self.control.seen.clone().filter(|_| !has_failed_control);
        // It then tries this schedule again, unless the data was wrong, which is a finding in any case.
        if has_failed_control && result.verdict != DrillOutcome::Fail {
            return self.save();
        }
        let recorded = search.record(schedule, result);
        if let Some(repetition) = search.runs.last().and_then(|run| search.repetition(&self.drill, run)) {
            let file = failure_file(&self.file.with_file_name(""), &repetition);
            write_drill(&file, &repetition)?;
            runner.env.status(&format!("FAIL; to repeat it: ktcw-vm drill run {} -c {}", file.display(), runner.env.cluster));
        }
        self.save()?;
        recorded.map_err(stuck)
    }

    fn save(&self) -> Result<(), OpError> {
        let Some(saved) = &self.saved else { return Ok(()) };
        write(&self.file, &serde_json::to_string(saved).map_err(OpError::failed)?)
    }
}
