//! Runs the cells of a sweep, and saves its progress after each run.

use super::setup::{digest, snapshot_name};
use super::{Observer, Runner};
use jiff::Timestamp;
use ktcw_clients::kube::retry_read;
use ktcw_drill::application::report::RunResult;
use ktcw_drill::application::sweep::{Cell, Column, Matrix, Selection, cells, tally};
use ktcw_drill::judge::DrillOutcome;
use ktcw_drill::model::drill::Drill;
use ktcw_engine::env::Env;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::snapshot::Name;
use ktcw_model::{host_time, input_file};
use ktcw_state::files;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

const PROGRESS_FILE: &str = "sweep.json";

pub struct Sweep {
    drills: Vec<Drill>,
    /// Has the progress, and a drill file for each cell that has failed.
    directory: PathBuf,
    pub selection: Selection,
    pub matrix: Matrix,
}

impl Sweep {
    /// Continues the sweep in `directory`, if there is one. `faults` and `runs`: see [`Selection`].
    pub fn open(drills: Vec<Drill>, faults: Vec<String>, runs: usize, directory: &Path) -> Result<Sweep, OpError> {
        for (nth, drill) in drills.iter().enumerate() {
            if !drill.is_for_application() {
                return Err(
                    OpError::usage(format!("a sweep needs probes, but drill {} has none", drill.name)).hint("ktcw-vm drill new")
                );
            }
            if drills[..nth].iter().any(|other| other.name == drill.name) {
                return Err(OpError::usage(format!("two of the drills have the name {}", drill.name)));
            }
        }
        let path = directory.join(PROGRESS_FILE);
        let unreadable =
            |why: &dyn Display| OpError::usage(format!("{}: {why}", path.display())).hint("delete it, or choose another --out");
        let matrix = match path.exists() {
            true => serde_json::from_str(&input_file::read_text(&path, 64 << 20).map_err(|error| unreadable(&error))?)
                .map_err(|error| unreadable(&error))?,
            false => Matrix::default(),
        };
        let selection = Selection { drills: drills.iter().map(|drill| drill.name.clone()).collect(), faults, runs };
        Ok(Sweep { drills, directory: directory.to_owned(), selection, matrix })
    }

    /// Stops after the run during which `budget` (real time) is spent. Leaves out a drill whose control run does not pass.
    pub async fn run(&mut self, env: &Env, budget: Duration, observer: Observer<'_>) -> Result<(), OpError> {
        let began = host_time::now();
        let mut runner = Runner::open(env, "drill sweep", None, observer).await?;
        self.save()?;
        let (mut drills, mut starts) = (self.drills.clone(), BTreeMap::new());
        // What is installed must be saved before a setup replaces it.
        drills.sort_by_key(|drill| drill.setup.is_some());
        for drill in &drills {
            starts.insert(&drill.name, self.prepare(&mut runner, drill).await?);
            self.save()?;
        }
        while let Some((name, cell)) = self.matrix.next(&self.selection) {
            runner.restore(&starts[&name]).await?;
            let ended = runner.run(&cell.drill, None, false).await;
            match &ended {
                Ok(report) => cell.runs.push(report.result()),
                Err(error) if error.kind == Kind::Interrupted => {}
                // It counts as a run, so that the sweep continues with the next cell when it is resumed.
                Err(error) => cell.runs.push(RunResult {
                    run: cell.drill.name.clone(),
                    result: DrillOutcome::Invalid,
                    reasons: vec![error.message.clone()],
                }),
            }
            if let Some(RunResult { run, result: DrillOutcome::Fail, reasons }) = cell.worst_run() {
                let story =
                    format!("In a sweep of {name}, this {}. Run {run}: {}", tally(&cell.runs).to_lowercase(), reasons.join("; "));
                let text = toml::to_string(&Drill { story, ..cell.drill.clone() }).map_err(OpError::failed)?;
                write(&failure_file(&self.directory, cell), &text)?;
            }
            self.save().and(ended)?;
            if began.elapsed() >= budget {
                break;
            }
        }
        // Without a setup, the faults have damaged the user's own installation.
        if let Some(drill) = drills.iter().find(|drill| drill.setup.is_none() && runner.may_discard) {
            runner.restore(&starts[&drill.name]).await?;
        }
        Ok(())
    }

    /// Plans the drill's column, unless that is up to date. Returns the snapshot from which its runs start.
    async fn prepare(&mut self, runner: &mut Runner<'_>, drill: &Drill) -> Result<Name, OpError> {
        let of_setup = runner.set_up(drill).await?;
        let digest = digest(&(drill, &of_setup))?;
        if let Some(column) = self.matrix.0.get(&drill.name).filter(|column| column.digest == digest) {
            let start = snapshot_name(&column.snapshot)?;
            if runner.has_snapshot(&start)? {
                return Ok(start);
            }
        }
        if self.matrix.0.remove(&drill.name).is_some() {
            runner.env.status(&format!("{} or its setup has changed, so its sweep starts again", drill.name));
        }
        let start =
            of_setup.map_or_else(|| snapshot_name(&Timestamp::now().strftime("before-sweep-%y%m%d-%H%M%S").to_string()), Ok)?;
        if drill.setup.is_none() {
            runner.save(&start, &format!("the sweep of {} starts here", drill.name)).await?;
        }
        if runner.run(drill, Some(&start), true).await?.judgement.result == DrillOutcome::Pass {
            let context = runner.context()?;
            let pods = retry_read(|| context.kube.fresh.pods_in(drill.namespace(), "")).await.map_err(OpError::failed)?;
            self.matrix.0.insert(
                drill.name.clone(),
                Column { digest, snapshot: start.to_string(), cells: cells(drill, &pods, context.plan.workers().count()) },
            );
        }
        Ok(start)
    }

    fn save(&self) -> Result<(), OpError> {
        std::fs::create_dir_all(&self.directory)
            .map_err(|error| OpError::usage(format!("--out {}: {error}", self.directory.display())))?;
        write(&self.directory.join(PROGRESS_FILE), &serde_json::to_string(&self.matrix).map_err(OpError::failed)?)
    }
}

/// The drill file that repeats a failed cell.
pub fn failure_file(directory: &Path, cell: &Cell) -> PathBuf {
    directory.join(format!("{}.toml", cell.drill.name))
}

/// The commands of a drill may contain passwords.
fn write(path: &Path, text: &str) -> Result<(), OpError> {
    files::write_atomic(path, text.as_bytes(), files::SECRET).map_err(OpError::failed)
}
