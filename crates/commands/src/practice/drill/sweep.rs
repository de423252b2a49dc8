//! Runs the cells of a sweep, and saves its progress after each run.
//!
//! Drills without a setup test what is installed now. So each call saves that as a new snapshot, and never restores an older one.

use super::runner::{Purpose, Runner, random_seed};
use super::series::{check_watches_application, read_progress, write, write_drill};
use super::setup::snapshot_name;
use ktcw_drill::file::drill::Drill;
use ktcw_drill::runs::RunObserver;
use ktcw_drill::sweep::{Cell, Column, Matrix, RunResult, Selection, cells};
use ktcw_drill::verdict::DrillOutcome;
use ktcw_engine::env::Env;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::snapshot::Name;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_model::host_time;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

const PROGRESS_FILE: &str = "sweep.json";

pub struct Sweep {
    drills: Vec<Drill>,
    /// Has the progress, and a drill file for each cell that has failed.
    directory: PathBuf,
    pub selection: Selection,
    pub matrix: Matrix,
    /// The drills whose control run has not passed in this call, with its verdict.
    pub failed_controls: BTreeMap<String, DrillOutcome>,
}

impl Sweep {
    /// Continues the sweep in `directory`, if there is one. `faults` and `runs`: see [`Selection`].
    pub fn open(drills: Vec<Drill>, faults: Vec<String>, runs: usize, directory: &Path) -> Result<Sweep, OpError> {
        for (nth, drill) in drills.iter().enumerate() {
            check_watches_application("sweep", drill)?;
            if drills[..nth].iter().any(|other| other.name == drill.name) {
                return Err(OpError::usage(format!("two of the drills have the name {}", drill.name)));
            }
        }
        let matrix = read_progress(&directory.join(PROGRESS_FILE))?.unwrap_or_default();
        let selection = Selection { drills: drills.iter().map(|drill| drill.name.clone()).collect(), faults, runs };
        Ok(Sweep { drills, directory: directory.to_owned(), selection, matrix, failed_controls: BTreeMap::new() })
    }

    /// Stops after the run during which `budget` (real time) is spent. Leaves out a drill whose control run does not pass.
    pub async fn run(&mut self, env: &Env, budget: Duration, observer: &mut dyn RunObserver) -> Result<(), OpError> {
        let end = host_time::now() + budget;
        let mut runner = Runner::open(env, "drill sweep", &self.drills, observer).await?;
        self.save()?;
        if self.drills.iter().all(|drill| drill.setup.is_some()) {
            return self.run_cells(&mut runner, None, || host_time::now() >= end).await;
        }
        // Nothing can show that an installation has not changed at all, so old results never stand in for a whole new sweep.
        if self.matrix.next(&self.selection).is_none() {
            for drill in self.drills.iter().filter(|drill| drill.setup.is_none()) {
                self.matrix
                    .columns
                    .remove(&drill.name)
                    .inspect(|_| env.status(&format!("the last sweep of {} is complete, so it starts again", drill.name)));
            }
        }
        let installed = runner.save_installation("sweep").await?;
        if let Some(spare) = self.matrix.spare_snapshot.take() {
            runner.delete(&snapshot_name(&spare)?).await?;
        }
        let ended = self.run_cells(&mut runner, Some(&installed), || host_time::now() >= end).await;
        ended.inspect_err(|_| runner.show_way_back(&installed))?;
        runner.restore(&installed).await?;
        // Repeating a failure may destroy data, and then the user needs this snapshot.
        let has_failed = self.matrix.selected(&self.selection).any(|(.., cell)| cell.has_failed());
        self.matrix.spare_snapshot = (!has_failed).then(|| installed.to_string());
        self.save()
    }

    /// `installed`: the snapshot for drills without a setup.
    async fn run_cells(
        &mut self,
        runner: &mut Runner<'_>,
        installed: Option<&Name>,
        is_over: impl Fn() -> bool,
    ) -> Result<(), OpError> {
        for drill in self.drills.clone() {
            Box::pin(self.prepare(runner, &drill, installed)).await?;
            self.save()?;
        }
        if self.matrix.next(&self.selection).is_none()
            && self.matrix.selected(&self.selection).any(|(.., cell)| !cell.runs.is_empty())
        {
            let directory = self.directory.display();
            runner.env.status(&format!(
                "nothing has changed, so these are the earlier results; to repeat all runs, delete {directory}"
            ));
        }
        while let Some((column, index)) = self.matrix.next(&self.selection) {
            let (cell, start) = (&mut column.cells[index], snapshot_name(&column.snapshot)?);
            let seed = column.seed.wrapping_add(cell.runs.len() as u64);
            runner.restore(&start).await?;
            let ended = runner.run_one(&cell.drill, &start, seed, Purpose::Fault(&column.control)).await;
            match (&ended, runner.runs.last()) {
                (Ok(report), _) => cell.runs.push(RunResult::of(&cell.drill, report)),
                (Err(error), _) if error.kind == Kind::Interrupted => {}
                // It counts as a run, so that the sweep continues with the next cell when it is resumed.
                (Err(error), last) => cell.runs.push(RunResult::after_error(&cell.drill, seed, &error.message, last)),
            }
            if let Some(repetition) = cell.repetition() {
                write_drill(&failure_file(&self.directory, cell), &repetition)?;
            }
            runner.runs.clear();
            self.save().and(ended)?;
            if is_over() {
                break;
            }
        }
        Ok(())
    }

    /// Plans the drill's column, and keeps its results if neither the drill nor the application has changed.
    async fn prepare(&mut self, runner: &mut Runner<'_>, drill: &Drill, installed: Option<&Name>) -> Result<(), OpError> {
        let of_setup = runner.set_up(drill).await?;
        let start = of_setup.as_ref().or(installed).ok_or_else(|| OpError::failed("the installation was not saved"))?;
        let digest = runner.digest_of(drill, start).await?;
        let earlier = self.matrix.columns.get(&drill.name).filter(|column| column.digest == digest).cloned();
        if earlier.as_ref().is_some_and(|column| of_setup.is_some() && !column.control.is_empty()) {
            return Ok(());
        }
        if self.matrix.columns.remove(&drill.name).is_some() && earlier.is_none() {
            runner.env.status(&format!("{} or its application has changed, so its sweep starts again", drill.name));
        }
        runner.restore(start).await?;
        let (seed, cells) = match earlier {
            Some(Column { seed, cells, .. }) => (seed, cells),
            None => {
                let (pods, cluster) = runner.observe(drill).await?;
                (drill.seed.unwrap_or_else(random_seed), cells(drill, &pods, &cluster))
            }
        };
        // The control run must be as long as the longest run. Without any run, it has nothing to do.
        let to_run = cells.iter().filter(|cell| self.selection.has(cell) && cell.not_applicable.is_none());
        let mut control = Vec::new();
        if let Some(longest) = to_run.max_by_key(|cell| cell.drill.hold.of(&Timing::native())) {
            let same_length = Drill { name: drill.name.clone(), ..longest.drill.clone() };
            let report = runner.run_one(&same_length, start, seed, Purpose::SharedControl).await?;
            if !report.is_passing_control() {
                self.failed_controls.insert(drill.name.clone(), report.judgement.result);
                return Ok(());
            }
            control = report.tallies();
            runner.runs.clear();
        }
        self.matrix.columns.insert(drill.name.clone(), Column { digest, snapshot: start.to_string(), seed, control, cells });
        Ok(())
    }

    fn save(&self) -> Result<(), OpError> {
        write(&self.directory.join(PROGRESS_FILE), &serde_json::to_string(&self.matrix).map_err(OpError::failed)?)
    }
}

/// The drill file that repeats a failed cell.
pub fn failure_file(directory: &Path, cell: &Cell) -> PathBuf {
    directory.join(format!("{}.toml", cell.drill.name))
}
