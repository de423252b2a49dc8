//! Runs a search of single faults for each drill of a sweep. The drills take turns.
//!
//! Drills without a setup test what is installed now. So each call saves that as a new snapshot, and never restores an older one.

use super::observation::{digest_of, observe};
use crate::files::write;
use crate::loops::budget::Budget;
use crate::loops::progress::{Progress, Saved, explain_interruption};
use crate::search::{Search, Shard};
use crate::sweep::faults::faults_of_shard;
use crate::sweep::score::Score;
use crate::sweep::scorecard::{DrillCells, Scorecard, timeline_path};
use crate::sweep::{Depth, Entry, cells, next};
use ktcw_drill::reports::RunObserver;
use ktcw_drill::runner::{Runner, random_seed};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::output_file::OutputKind;
use ktcw_engine::records::snapshot::Name;
use ktcw_fault::model::clock::human;
use ktcw_judge::file::drill::Drill;
use ktcw_model::plural::counted;
use std::path::PathBuf;
use std::time::Duration;

/// Which faults a sweep tries, how often, and for how long.
pub struct SweepRequest {
    /// The faults to try, by their `fault_names`. An empty list means all of them.
    pub faults: Vec<String>,
    /// The part of those faults that this call tries.
    pub shard: Shard,
    /// Whether each replica gets every fault.
    pub depth: Depth,
    /// The number of runs for each cell of the scorecard.
    pub runs: usize,
    /// The limit in real time. The sweep stops after the run during which it is spent.
    pub budget: Duration,
    /// The directory that gets the scorecard, the progress of each drill, and a drill file for each failure.
    pub directory: PathBuf,
    /// Whether to run the setups even if their snapshots look current.
    pub fresh_setup: bool,
}

/// Single faults on one or more drills, with their results so far.
pub struct Sweep {
    request: SweepRequest,
    /// The progress of each drill.
    pub columns: Vec<Progress>,
}

impl SweepRequest {
    /// Divides the cells of a drill into those that the user has asked for, and the others.
    fn cells_of<'a>(&self, column: &'a Progress) -> DrillCells<'a> {
        let Progress { drill, saved, .. } = column;
        let faults = faults_of_shard(&self.faults, self.shard);
        let all =
            saved.iter().flat_map(|Saved { search, cells, .. }| cells.iter().map(move |cell| Entry { drill, cell, search }));
        let (wanted, left_out) =
            all.partition(|entry| faults.contains(&entry.cell.fault.as_str()) && entry.cell.is_at(self.depth));
        DrillCells { wanted, left_out, failed_control: column.failed_control() }
    }

    /// The cells of a drill that the user has asked for.
    fn entries<'a>(&self, column: &'a Progress) -> Vec<Entry<'a>> {
        self.cells_of(column).wanted
    }

    /// Plans a drill's cells, unless its earlier results still apply, and does its control run.
    async fn prepare(&self, runner: &mut Runner<'_>, column: &mut Progress, start: &Name) -> Result<(), OpError> {
        let drill = &column.drill;
        let digest = digest_of(runner, drill, start).await?;
        if column.saved.take_if(|saved| saved.digest != digest).is_some() {
            runner.env.status(&format!("{} or its application has changed, so its sweep starts again", drill.name));
        }
        if column.begun().is_some() {
            return self.ensure_control(runner, column, start).await;
        }
        runner.restore(start).await?;
        let (pods, cluster) = observe(runner, drill).await?;
        let new_search = || Search::new(Vec::new(), drill.seed.unwrap_or_else(random_seed), Shard::ALL);
        let search = column.saved.take().map_or_else(new_search, |saved| saved.search);
        // The first cell decides how long the control run is, and the control run shows which pod takes the writes. So they are planned twice.
        column.saved = Some(Saved { digest, search, cells: cells(drill, &pods, &cluster, None) });
        self.ensure_control(runner, column, start).await?;
        let aimed = cells(&column.drill, &pods, &cluster, column.write_pod().as_deref());
        if let Some(saved) = &mut column.saved {
            saved.cells = aimed;
        }
        Ok(())
    }

    /// Makes sure that the drill has had a control run, if any of its cells still needs a run.
    async fn ensure_control(&self, runner: &mut Runner<'_>, column: &mut Progress, start: &Name) -> Result<(), OpError> {
        let schedule = next(&self.entries(column), self.runs).map(Entry::next_schedule);
        column.ensure_control(runner, start, schedule.as_ref()).await
    }
}

impl Sweep {
    /// Continues the sweep in the directory, if there is one. Needs no cluster.
    ///
    /// # Errors
    /// `Kind::Usage` if two drills have the same name, one has neither a probe nor a client, the saved progress is unreadable, or
    /// another file has the name of the scorecard.
    pub fn open(drills: Vec<Drill>, request: SweepRequest) -> Result<Sweep, OpError> {
        let mut columns: Vec<Progress> = Vec::new();
        for drill in drills {
            if columns.iter().any(|other| other.drill.name == drill.name) {
                return Err(OpError::usage(format!("two of the drills have the name {}", drill.name)));
            }
            let file = request.directory.join(format!("{}.sweep.json", drill.name));
            columns.push(Progress::open("sweep", drill, file)?);
        }
        let sweep = Sweep { request, columns };
        OutputKind::Page.check(&sweep.page())?;
        OutputKind::Scorecard.check(&sweep.page().with_extension("md"))?;
        Ok(sweep)
    }

    /// The results so far.
    pub fn scorecard(&self) -> Scorecard {
        let drills: Vec<DrillCells> = self.columns.iter().map(|column| self.request.cells_of(column)).collect();
        Scorecard::of(&drills, &self.request.directory)
    }

    /// The file with the scorecard as a page. The Markdown is beside it, with the extension `md`.
    pub fn page(&self) -> PathBuf {
        self.request.directory.join("scorecard.html")
    }

    /// Whether a fault of the whole sweep can affect this drill. A single shard may have got none of them.
    pub fn has_applicable_fault(&self, column: &Progress) -> bool {
        let faults = faults_of_shard(&self.request.faults, Shard::ALL);
        let DrillCells { wanted, left_out, .. } = self.request.cells_of(column);
        let mut of_all_shards = wanted.iter().chain(&left_out).filter(|entry| faults.contains(&entry.cell.fault.as_str()));
        of_all_shards.any(|entry| entry.cell.is_at(self.request.depth) && entry.not_applicable().is_none())
    }

    fn write_scorecard(&self) -> Result<(), OpError> {
        let scorecard = self.scorecard();
        write(&self.page(), &scorecard.html().map_err(OpError::failed)?)?;
        write(&self.page().with_extension("md"), &scorecard.markdown())
    }

    /// Shows the row of the drill with this `index` that has just run, and copies its timeline beside the scorecard, which then also
    /// works when the cluster is gone.
    fn publish_last_run(&self, runner: &Runner<'_>, index: usize, suffix: &str) -> Result<(), OpError> {
        let entries = self.request.entries(&self.columns[index]);
        let Some(&entry) = entries.iter().find(|entry| entry.cell.schedule.suffix == suffix) else { return Ok(()) };
        if let Some(score) = Score::of(entry) {
            runner.env.status(&format!("{} · {} · {score}", entry.cell.fault, entry.hits()));
        }
        // A run whose report could not be saved has no page, and has said so.
        if let Some(last) = entry.results().last()
            && let Ok(page) =
                std::fs::read_to_string(runner.testbed.cluster.session.dir.reports().join(format!("{}.html", last.run)))
        {
            write(&self.request.directory.join(timeline_path(&last.run)), &page)?;
        }
        self.write_scorecard()
    }

    /// The cells that the user has asked for, column by column.
    pub fn entries(&self) -> Vec<Entry<'_>> {
        self.columns.iter().flat_map(|column| self.request.entries(column)).collect()
    }

    /// The cells without those of the drills whose control run has not passed. Their earlier results stay in `entries`.
    fn runnable_entries(&self) -> Vec<Entry<'_>> {
        self.columns
            .iter()
            .filter(|column| column.failed_control().is_none())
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
        runner.drive(async |runner| self.save_and_sweep(runner, budget).await).await
    }

    /// Runs the cells. If a drill has no setup, it first saves what is installed now, and restores that in the end.
    async fn save_and_sweep(&mut self, runner: &mut Runner<'_>, budget: Budget) -> Result<(), OpError> {
        if self.columns.iter().all(|column| column.drill.setup.is_some()) {
            return Box::pin(self.run_cells(runner, None, budget)).await.map_err(explain_interruption);
        }
        // Nothing can show that an installation has not changed at all, so old results never stand in for a whole new sweep.
        if self.runs_left() == 0 {
            for Progress { drill, saved, .. } in self.columns.iter_mut().filter(|column| column.drill.setup.is_none()) {
                if saved.take().is_some() {
                    runner.env.status(&format!("the last sweep of {} is complete, so it starts again", drill.name));
                }
            }
        }
        let installed = runner.save_installation("sweep").await?;
        Box::pin(self.run_cells(runner, Some(&installed), budget)).await.inspect_err(|_| runner.show_way_back(&installed))?;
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
        self.write_scorecard()?;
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
            let suffix = schedule.suffix.clone();
            let ran = self.columns[index].run(runner, &starts[index], schedule).await;
            let published = self.publish_last_run(runner, index, &suffix);
            ran.and(published)?;
            runner.env.status(&format!("{} to go · {} left", counted(self.runs_left(), "run"), human(budget.left())));
            if budget.is_spent() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_engine::error::reason::Reason;
    use ktcw_judge::file::catalogue::parse;

    #[test]
    fn a_sweep_replaces_its_own_scorecard_and_no_other_file() {
        for name in ["scorecard.html", "scorecard.md"] {
            let place = tempfile::tempdir().expect("a directory");
            let open = || {
                let request = SweepRequest {
                    faults: Vec::new(),
                    shard: Shard::ALL,
                    depth: Depth::Usual,
                    runs: 1,
                    budget: Duration::ZERO,
                    directory: place.path().to_owned(),
                    fresh_setup: false,
                };
                Sweep::open(vec![parse("name = 'web'\nprobe = [{ command = 'true' }]").expect("valid")], request)
            };
            open().and_then(|sweep| sweep.write_scorecard()).expect("written");
            assert!(open().is_ok());
            std::fs::write(place.path().join(name), "mine").expect("written");
            assert_eq!(open().err().and_then(|error| error.reason), Some(Reason::AlreadyExists), "{name}");
        }
    }
}
