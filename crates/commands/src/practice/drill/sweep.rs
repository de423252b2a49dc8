//! Runs a search of single faults for each drill of a sweep. The drills take turns.
//!
//! Drills without a setup test what is installed now. So each call saves that as a new snapshot, and never restores an older one.

use ktcw_drill::file::drill::Drill;
use ktcw_drill::runner::{Runner, random_seed};
use ktcw_drill::runs::RunObserver;
use ktcw_drill::search::{Search, Shard};
use ktcw_drill::series::Budget;
use ktcw_drill::series::progress::{Progress, Saved, explain_interruption};
use ktcw_drill::sweep::{Entry, cells, next};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::records::snapshot::Name;
use ktcw_fault::model::clock::human;
use ktcw_model::plural::counted;
use std::path::PathBuf;
use std::time::Duration;

/// Which faults a sweep tries, how often, and for how long.
pub struct SweepRequest {
    /// The faults to try, by their names in `PRESETS`. An empty list means all of them.
    pub faults: Vec<String>,
    /// The number of runs for each cell of the matrix.
    pub runs: usize,
    /// The limit in real time. The sweep stops after the run during which it is spent.
    pub budget: Duration,
    /// The directory that gets the progress of each drill, and a drill file for each failure.
    pub directory: PathBuf,
    /// Whether to run the setups even if their snapshots look current.
    pub fresh_setup: bool,
}

/// A matrix of single faults and drills, with its results so far.
pub struct Sweep {
    request: SweepRequest,
    /// The progress of each drill.
    pub columns: Vec<Progress>,
}

impl SweepRequest {
    /// The cells of a drill that the user has asked for.
    fn entries<'a>(&self, column: &'a Progress) -> Vec<Entry<'a>> {
        let Progress { drill, saved: Some(Saved { search, cells, .. }), .. } = column else {
            return Vec::new();
        };
        let wanted = cells.iter().filter(|cell| self.faults.is_empty() || self.faults.contains(&cell.fault));
        wanted.map(|cell| Entry { drill, cell, search }).collect()
    }

    /// Plans a drill's cells, unless its earlier results still apply, and does its control run.
    async fn prepare(&self, runner: &mut Runner<'_>, column: &mut Progress, start: &Name) -> Result<(), OpError> {
        let drill = &column.drill;
        let digest = runner.digest_of(drill, start).await?;
        if column.saved.take_if(|saved| saved.digest != digest).is_some() {
            runner.env.status(&format!("{} or its application has changed, so its sweep starts again", drill.name));
        }
        if column.begun().is_some() {
            return self.ensure_control(runner, column, start).await;
        }
        runner.restore(start).await?;
        let (pods, cluster) = runner.observe(drill).await?;
        let new_search = || Search::new(Vec::new(), drill.seed.unwrap_or_else(random_seed), Shard::ALL);
        let search = column.saved.take().map_or_else(new_search, |saved| saved.search);
        // The cells decide how long the control run is, and the control run shows which pod takes the writes. So they are planned twice.
        column.saved = Some(Saved { digest, search, cells: cells(drill, &pods, &cluster, None) });
        self.ensure_control(runner, column, start).await?;
        let aimed = cells(&column.drill, &pods, &cluster, column.write_pod().as_deref());
        if let Some(saved) = &mut column.saved {
            saved.cells = aimed;
        }
        Ok(())
    }

    /// Makes sure that a control run covers the drill's cells that still need runs.
    async fn ensure_control(&self, runner: &mut Runner<'_>, column: &mut Progress, start: &Name) -> Result<(), OpError> {
        let open = self.entries(column).into_iter().filter(|entry| entry.runs_left(self.runs) > 0);
        let schedules: Vec<_> = open.map(Entry::next_schedule).collect();
        column.ensure_control(runner, start, &schedules).await
    }
}

impl Sweep {
    /// Continues the sweep in the directory, if there is one. Needs no cluster.
    ///
    /// # Errors
    /// `Kind::Usage` if two drills have the same name, one has neither a probe nor a client, or the saved progress is unreadable.
    pub fn open(drills: Vec<Drill>, request: SweepRequest) -> Result<Sweep, OpError> {
        let mut columns: Vec<Progress> = Vec::new();
        for drill in drills {
            if columns.iter().any(|other| other.drill.name == drill.name) {
                return Err(OpError::usage(format!("two of the drills have the name {}", drill.name)));
            }
            let file = request.directory.join(format!("{}.sweep.json", drill.name));
            columns.push(Progress::open("sweep", drill, file)?);
        }
        Ok(Sweep { request, columns })
    }

    /// The matrix, column by column.
    pub fn entries(&self) -> Vec<Entry<'_>> {
        self.columns.iter().flat_map(|column| self.request.entries(column)).collect()
    }

    /// The matrix without the drills whose control run has not passed. Their earlier results stay in `entries`.
    fn runnable_entries(&self) -> Vec<Entry<'_>> {
        self.columns
            .iter()
            .filter(|column| column.failed_control.is_none())
            .flat_map(|column| self.request.entries(column))
            .collect()
    }

    /// The runs that the requested cells still need. Does not count drills that are not planned yet, or whose control run did not pass.
    pub fn runs_left(&self) -> usize {
        self.runnable_entries().into_iter().map(|entry| entry.runs_left(self.request.runs)).sum()
    }

    /// Runs the cells until all are done or the budget is spent. Leaves out a drill whose control run does not pass.
    ///
    /// # Errors
    /// `Kind::Failed` if too many runs in a row are invalid. A failed setup, restore or repair ends it too. Earlier runs stay saved. See
    /// also the [common errors](crate#errors).
    pub async fn run(&mut self, env: &Env, observer: &mut dyn RunObserver) -> Result<(), OpError> {
        let budget = Budget::start(self.request.budget);
        let mut runner = Runner::open(env, "drill sweep", self.columns.iter().map(|column| &column.drill), observer).await?;
        runner.snapshots.wants_fresh_setup = self.request.fresh_setup;
        if self.columns.iter().all(|column| column.drill.setup.is_some()) {
            return Box::pin(self.run_cells(&mut runner, None, budget)).await.map_err(explain_interruption);
        }
        // Nothing can show that an installation has not changed at all, so old results never stand in for a whole new sweep.
        if self.runs_left() == 0 {
            for Progress { drill, saved, .. } in self.columns.iter_mut().filter(|column| column.drill.setup.is_none()) {
                if saved.take().is_some() {
                    env.status(&format!("the last sweep of {} is complete, so it starts again", drill.name));
                }
            }
        }
        let installed = runner.save_installation("sweep").await?;
        Box::pin(self.run_cells(&mut runner, Some(&installed), budget))
            .await
            .inspect_err(|_| runner.show_way_back(&installed))?;
        runner.end_with(&installed, self.columns.iter().any(Progress::has_failures)).await
    }

    /// Sets up and plans each drill, and then runs the cells in turn until all are done or the budget is spent. Drills without a
    /// setup start from the snapshot `installed`.
    async fn run_cells(&mut self, runner: &mut Runner<'_>, installed: Option<&Name>, budget: Budget) -> Result<(), OpError> {
        let mut starts = Vec::new();
        for column in &mut self.columns {
            let start = runner.set_up(&column.drill).await?.or(installed.cloned());
            let start = start.ok_or_else(|| OpError::failed("the installation was not saved"))?;
            Box::pin(self.request.prepare(runner, column, &start)).await?;
            starts.push(start);
        }
        if self.runs_left() == 0 && self.runnable_entries().iter().any(|entry| entry.worst_run().is_some()) {
            let directory = self.request.directory.display();
            runner.env.status(&format!(
                "nothing has changed, so these are the earlier results; to repeat all runs, delete {directory}"
            ));
        }
        while let Some(entry) = next(&self.runnable_entries(), self.request.runs)
            && let Some(index) = self.columns.iter().position(|column| column.drill.name == entry.drill.name)
        {
            let schedule = entry.next_schedule();
            self.columns[index].run(runner, &starts[index], schedule).await?;
            runner.env.status(&format!("{} to go · {} left", counted(self.runs_left(), "run"), human(budget.left())));
            if budget.is_spent() {
                break;
            }
        }
        Ok(())
    }
}
