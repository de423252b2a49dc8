//! The progress of one drill's search or sweep. It is saved after each run, so that the same command can continue.

use super::schedule::run_schedule;
use crate::choose::check_watches_application;
use crate::files::{read_progress, write, write_drill};
use crate::search::draw::Schedule;
use crate::search::result::{RunResult, Stuck};
use crate::search::summary::{describe, failure_file};
use crate::search::{Search, Source};
use crate::sweep::Cell;
use ktcw_application::setup::inputs::digest;
use ktcw_drill::control::ControlState;
use ktcw_drill::runner::Runner;
use ktcw_drill::runner::control_run::{ControlOutcome, ControlRequest};
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::output_file::OutputKind;
use ktcw_engine::records::snapshot::Name;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::digest::sha256;
use ktcw_model::plural::counted;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::path::PathBuf;

/// The content of the progress file.
#[derive(Clone, Serialize, Deserialize)]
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
    failed_control: Option<RunResult>,
    /// The digest of this build of ktcw-vm.
    program: String,
    /// Which earlier results no longer count. It is `None` once the user has been told.
    withdrawn: Option<Withdrawn>,
}

/// The results of earlier calls that must run again.
enum Withdrawn {
    /// Another build of ktcw-vm has done the runs. This is the content of its progress file.
    All(Box<Saved>),
    /// So many runs were invalid.
    Invalid(usize),
}

impl Saved {
    /// Takes out the results that must not stand in for a new run by this `program`.
    fn withdraw_results(&mut self, program: &str) -> Option<Withdrawn> {
        let source = if self.cells.is_empty() { Source::Drawn } else { Source::Cells };
        if self.search.program == program {
            return Some(self.search.repeat_invalid(source)).filter(|count| *count > 0).map(Withdrawn::Invalid);
        }
        let earlier = Box::new(self.clone());
        self.search.repeat_all(source);
        (!earlier.search.runs.is_empty() || !earlier.search.retried.is_empty()).then_some(Withdrawn::All(earlier))
    }
}

/// The digest of the running program. Its version number would not do, because that stays the same between builds.
fn program_digest() -> Result<String, OpError> {
    File::open("/proc/self/exe").and_then(sha256).map_err(|error| OpError::failed(error).context("/proc/self/exe"))
}

/// Explains that a series cannot go on.
pub fn stuck(why: Stuck) -> OpError {
    OpError::failed(why).hint("remove the cause; the same command then continues")
}

/// Words an interruption for the whole series. The error of the last run alone may say that no fault was injected.
pub(crate) fn explain_interruption(error: OpError) -> OpError {
    if error.kind != Kind::Interrupted || error.hint.is_some() {
        return error;
    }
    OpError { left: error.left, ..OpError::new(error.kind, "interrupted; no fault is active") }.hint("the same command continues")
}

impl Progress {
    /// Reads `file` if it exists, and leaves out the results that must run again. It needs no cluster, and writes nothing. `verb` is
    /// the name of the command.
    pub fn open(verb: &str, drill: Drill, file: PathBuf) -> Result<Progress, OpError> {
        check_watches_application(verb, &drill)?;
        Progress::open_as(program_digest()?, drill, file)
    }

    fn open_as(program: String, drill: Drill, file: PathBuf) -> Result<Progress, OpError> {
        let mut saved: Option<Saved> = read_progress(&file)?;
        let withdrawn = saved.as_mut().and_then(|saved| saved.withdraw_results(&program));
        Ok(Progress { drill, saved, file, control: ControlState::default(), failed_control: None, program, withdrawn })
    }

    /// The saved progress, if it has a result or a schedule to repeat. Otherwise there is nothing to lose.
    pub fn begun(&self) -> Option<&Saved> {
        self.saved.as_ref().filter(|saved| !saved.search.runs.is_empty() || !saved.search.to_repeat.is_empty())
    }

    /// The pod that took the writes in the control run, if one has passed and has found it.
    pub fn write_pod(&self) -> Option<String> {
        self.saved.as_ref()?.search.control.as_ref()?.write_pod.clone()
    }

    /// The control run of this call, if it has not passed. No further schedule may run then.
    pub fn failed_control(&self) -> Option<&RunResult> {
        self.failed_control.as_ref()
    }

    /// Whether any run so far has failed a check.
    pub(crate) fn has_failures(&self) -> bool {
        self.saved.iter().flat_map(|saved| &saved.search.runs).any(|run| !run.result.failed.is_empty())
    }

    /// Does a control run as long as the schedule that is `next`, unless one has passed before. It shows which pod takes the
    /// writes. A longer schedule gets a control run of its own only if its verdict needs one.
    pub(crate) async fn ensure_control(
        &mut self,
        runner: &mut Runner<'_>,
        start: &Name,
        next: Option<&Schedule>,
    ) -> Result<(), OpError> {
        if let Some(notice) = self.set_aside_withdrawn()? {
            runner.env.status(&notice);
        }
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
            ControlOutcome::NotPassed(report) => self.failed_control = Some(RunResult::of(&report)),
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
        let result = run_schedule(runner, &drill, start, &mut self.control).await?;
        // After a control run that has not passed, the next call begins with a new one.
        self.failed_control = self.control.failure.as_deref().map(RunResult::of);
        let has_failed_control = self.failed_control.is_some();
        search.control = self.control.seen.clone().filter(|_| !has_failed_control);
        // It then tries this schedule again, unless the data was wrong, which is a finding in any case.
        if has_failed_control && result.verdict != DrillOutcome::Fail {
            return self.save();
        }
        let recorded = search.record(schedule, result);
        if let Some(repetition) = search.runs.last().and_then(|run| search.repetition(&self.drill, run)) {
            let file = failure_file(&self.file.with_file_name(""), &repetition);
            self.save()?;
            OutputKind::Repetition.check(&file)?;
            write_drill(&file, &repetition)?;
            runner.env.status(&format!("FAIL; to repeat it: ktcw-vm drill run {} -c {}", file.display(), runner.env.cluster));
        }
        self.save()?;
        recorded.map_err(stuck)
    }

    /// Copies the results of another build to a file of their own, before the first `save` replaces them. Returns a sentence that
    /// says what runs again, if anything does.
    fn set_aside_withdrawn(&mut self) -> Result<Option<String>, OpError> {
        let name = &self.drill.name;
        let notice = match &self.withdrawn {
            None => return Ok(None),
            // The series has started again meanwhile.
            Some(Withdrawn::Invalid(_)) if self.saved.as_ref().is_none_or(|saved| saved.search.retried.is_empty()) => {
                return Ok(None);
            }
            Some(Withdrawn::Invalid(count)) => format!("repeating {} of {name}", counted(*count, "invalid run")),
            Some(Withdrawn::All(earlier)) => {
                let copy = self.file.with_extension(format!("old-{}.json", digest(earlier)?));
                write(&copy, &serde_json::to_string(earlier).map_err(OpError::failed)?)?;
                format!("ktcw-vm has changed, so all runs of {name} are repeated; the earlier results are in {}", copy.display())
            }
        };
        self.withdrawn = None;
        Ok(Some(notice))
    }

    fn save(&mut self) -> Result<(), OpError> {
        let Some(saved) = &mut self.saved else { return Ok(()) };
        saved.search.program.clone_from(&self.program);
        write(&self.file, &serde_json::to_string(saved).map_err(OpError::failed)?)
    }
}

#[cfg(test)]
mod tests;
