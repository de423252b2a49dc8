//! Runs the schedules of a search, and saves its progress, its page and the files of its failures after each run.

use super::observation::{digest_of, observe};
use crate::files::write;
use crate::loops::budget::Budget;
use crate::loops::progress::{Progress, Saved, explain_interruption, stuck};
use crate::search::draw::Space;
use crate::search::layout::Layout;
use crate::search::summary::Summary;
use crate::search::{Search, Shard};
use ktcw_drill::reports::RunObserver;
use ktcw_drill::runner::{Runner, random_seed};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::output_file::OutputKind;
use ktcw_engine::records::snapshot::Name;
use ktcw_fault::model::clock::human;
use ktcw_judge::file::drill::Drill;
use std::path::PathBuf;
use std::time::Duration;

const PROGRESS_FILE: &str = "search.json";
/// The file in the search's directory that shows its results. It is rewritten after each run.
pub const PAGE: &str = "search.html";

/// What a search may try, and when it stops.
pub struct SearchRequest {
    /// The seed of the schedules. The default is the seed of the search in `directory`, or else the drill's, or else a random one.
    pub seed: Option<u64>,
    /// The share of the schedules to run, if several searches with the same seed divide the work.
    pub shard: Shard,
    /// The faults to try, by their names in `PRESETS`. An empty list means all of them.
    pub faults: Vec<String>,
    /// The limit in real time. The search stops after the run during which it is spent.
    pub budget: Duration,
    /// The search also stops when this many schedules have run, including those of earlier calls.
    pub schedules: Option<usize>,
    /// The directory that gets the progress, the [`PAGE`], and a drill file for each failure.
    pub directory: PathBuf,
    /// Whether to run the setup even if its snapshot looks current.
    pub fresh_setup: bool,
}

impl SearchRequest {
    /// Whether the search has run as many schedules as the user wants.
    fn is_fulfilled_by(&self, search: &Search) -> bool {
        self.schedules.is_some_and(|wanted| search.runs.len() >= wanted)
    }
}

/// A search for schedules of faults that make one drill fail.
pub struct Searcher {
    request: SearchRequest,
    /// The results so far, including the runs of earlier calls with the same directory.
    pub progress: Progress,
}

impl Searcher {
    /// Continues the search in the directory, if there is one. Needs no cluster.
    ///
    /// # Errors
    /// `Kind::Usage` if the drill has neither a probe nor a client, a shard has no seed, or the saved search is unreadable, has another
    /// seed or shard, or would lose its setup to `fresh_setup`. Also if another file has the name of the page. Nothing is written.
    pub fn open(drill: Drill, mut request: SearchRequest) -> Result<Searcher, OpError> {
        let progress = Progress::open("search", drill, request.directory.join(PROGRESS_FILE))?;
        OutputKind::Page.check(&request.directory.join(PAGE))?;
        let begun = progress.begun().map(|saved| &saved.search);
        request.seed = request.seed.or(begun.map(|search| search.seed)).or(progress.drill.seed);
        if request.seed.is_none() && request.shard != Shard::ALL {
            return Err(OpError::usage("--shard needs --seed, so that all shards divide the same schedules"));
        }
        match begun {
            Some(other) if request.seed != Some(other.seed) || request.shard != other.shard => {
                Err(another_search(&request, &format!("seed {} and shard {}", other.seed, other.shard)))
            }
            Some(_) if request.fresh_setup => Err(another_search(&request, "the setup that --fresh-setup would replace")),
            _ => Ok(Searcher { request, progress }),
        }
    }

    /// The summary of all runs so far, if there are any.
    pub fn summary(&self) -> Option<Summary> {
        Some(Summary::of(&self.progress.begun()?.search, &self.progress.drill, &self.request.directory))
    }

    /// Runs schedules up to the limits of the request. A control run that does not pass ends it without an error: see
    /// [`Progress::failed_control`].
    ///
    /// # Errors
    /// `Kind::Usage` if the saved search has another drill, installation or set of faults. `Kind::Failed` if no schedule fits, or too many
    /// runs in a row are invalid. A failed setup, restore or repair ends it too. Earlier runs stay saved. See also the
    /// [common errors](crate#errors).
    pub async fn run(&mut self, env: &Env, observer: &mut dyn RunObserver) -> Result<(), OpError> {
        let budget = Budget::start(self.request.budget);
        let mut runner = Runner::open(env, "drill search", [&self.progress.drill], observer).await?;
        runner.snapshots.wants_fresh_setup = self.request.fresh_setup;
        runner.drive(async |runner| self.set_up_and_search(runner, budget).await).await
    }

    /// Searches from the drill's setup or, if it has none, from what is installed now.
    async fn set_up_and_search(&mut self, runner: &mut Runner<'_>, budget: Budget) -> Result<(), OpError> {
        if let Some(start) = runner.set_up(&self.progress.drill).await? {
            return Box::pin(self.search_from(runner, &start, budget)).await.map_err(explain_interruption);
        }
        let installed = runner.save_installation("search").await?;
        Box::pin(self.search_from(runner, &installed, budget)).await.inspect_err(|_| runner.show_way_back(&installed))?;
        runner.end_with(&installed, self.progress.has_failures()).await
    }

    /// Runs one schedule after another from the snapshot `start`, and rewrites the page after each. The first schedule runs even
    /// if the preparation has spent the budget.
    async fn search_from(&mut self, runner: &mut Runner<'_>, start: &Name, budget: Budget) -> Result<(), OpError> {
        let space = Box::pin(self.prepare(runner, start)).await?;
        let mut is_first = true;
        while self.progress.failed_control().is_none()
            && let Some(Saved { search, .. }) = &self.progress.saved
        {
            if self.request.is_fulfilled_by(search) {
                runner.env.status("the schedules are done; the same command with a higher --schedules continues the search");
                break;
            }
            if !is_first && budget.is_spent() {
                runner.env.status("the budget is spent; the same command continues the search");
                break;
            }
            is_first = false;
            let schedule = search.next(&space).map_err(stuck)?;
            let ended = self.progress.run(runner, start, schedule).await;
            if let Some(summary) = self.summary() {
                write(&self.request.directory.join(PAGE), &summary.html().map_err(OpError::failed)?)?;
                runner.env.status(&format!("{} · {} left", summary.headline, human(budget.left())));
            }
            ended?;
        }
        Ok(())
    }

    /// Finds the roles in the snapshot, checks that the earlier runs were about the same application, and does the control run. A
    /// control run that does not pass is no error: see [`Progress::failed_control`].
    async fn prepare(&mut self, runner: &mut Runner<'_>, start: &Name) -> Result<Space, OpError> {
        let SearchRequest { seed, shard, faults, .. } = &self.request;
        let drill = &self.progress.drill;
        let digest = digest_of(runner, drill, start).await?;
        let earlier = self.progress.begun();
        if earlier.is_some_and(|earlier| earlier.digest != digest) {
            self.progress.saved = None;
            return Err(another_search(&self.request, "another drill file, other scripts, or another installation"));
        }
        runner.restore(start).await?;
        let (pods, cluster) = observe(runner, drill).await?;
        let mut space = Space::new(drill.clone(), Layout::of(&pods, &cluster), faults);
        let mut search = earlier.map_or_else(
            || Search::new(space.vocabulary(), seed.unwrap_or_else(random_seed), *shard),
            |earlier| earlier.search.clone(),
        );
        if search.vocabulary != space.vocabulary() {
            self.progress.saved = None;
            return Err(another_search(&self.request, "other --faults"));
        }
        search.skipped.clone_from(&space.skipped);
        if let Some(skipped) = &space.skipped {
            runner.env.status(skipped);
        }
        let roles: Vec<String> = space.layout.roles.iter().map(|role| format!("{} × {}", role.replicas, role.selector)).collect();
        runner.env.status(&format!("searching with seed {}; the roles: {}", search.seed, roles.join("; ")));
        let next = search.next(&space).ok().filter(|_| !self.request.is_fulfilled_by(&search));
        self.progress.saved = Some(Saved { digest, search, cells: Vec::new() });
        self.progress.ensure_control(runner, start, next.as_ref()).await?;
        space.write_pod = self.progress.write_pod();
        Ok(space)
    }
}

/// Refuses a directory that has a different search, because starting again would overwrite what that search has found.
fn another_search(request: &SearchRequest, difference: &str) -> OpError {
    OpError::usage(format!("{} has a search with {difference}", request.directory.display()))
        .hint("delete it, or choose another --out")
}
