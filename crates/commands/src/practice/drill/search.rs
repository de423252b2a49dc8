//! Runs the schedules of a search, and saves its progress, its page and the files of its failures after each run.

use super::runner::{Purpose, Runner, random_seed};
use super::series::{check_watches_application, read_progress, write, write_drill};
use ktcw_drill::file::drill::Drill;
use ktcw_drill::runs::RunObserver;
use ktcw_drill::search::draw::Space;
use ktcw_drill::search::layout::Layout;
use ktcw_drill::search::summary::{Summary, describe, failure_file};
use ktcw_drill::search::trial::{Stuck, Trial};
use ktcw_drill::search::{Search, Shard};
use ktcw_engine::env::Env;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::snapshot::Name;
use ktcw_fault::model::clock::human;
use ktcw_model::host_time;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

const PROGRESS_FILE: &str = "search.json";
pub const PAGE: &str = "search.html";

pub struct SearchRequest {
    pub drill: Drill,
    /// Default: that of the search in `directory`, the drill's, or a random one.
    pub seed: Option<u64>,
    pub shard: Shard,
    /// Names from `PRESETS`. Empty: all.
    pub faults: Vec<String>,
    /// Real time. The search stops after the run during which it is spent.
    pub budget: Duration,
    /// The search also stops when this many schedules have run, including those of earlier calls.
    pub schedules: Option<usize>,
    pub directory: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Progress {
    /// Of the drill and the application.
    digest: String,
    search: Search,
}

pub struct Searcher {
    request: SearchRequest,
    progress: Option<Progress>,
    /// The control run, if it has not passed.
    pub failed_control: Option<Trial>,
}

impl Searcher {
    /// Continues the search in the directory, if there is one. Needs no cluster.
    pub fn open(mut request: SearchRequest) -> Result<Searcher, OpError> {
        check_watches_application("search", &request.drill)?;
        let progress: Option<Progress> = read_progress(&request.directory.join(PROGRESS_FILE))?;
        // A search that has not run a schedule has nothing to lose.
        let begun = progress.as_ref().map(|progress| &progress.search).filter(|search| !search.tried.is_empty());
        request.seed = request.seed.or(begun.map(|search| search.seed)).or(request.drill.seed);
        if request.seed.is_none() && request.shard != Shard::ALL {
            return Err(OpError::usage("--shard needs --seed, so that all shards divide the same schedules"));
        }
        match begun.filter(|search| (Some(search.seed), search.shard) != (request.seed, request.shard)) {
            Some(other) => Err(another_search(&request, &format!("seed {} and shard {}", other.seed, other.shard))),
            None => Ok(Searcher { request, progress, failed_control: None }),
        }
    }

    /// `None`: no schedule has run.
    pub fn summary(&self) -> Option<Summary> {
        let search = &self.progress.as_ref().filter(|progress| !progress.search.tried.is_empty())?.search;
        Some(Summary::of(search, &self.request.drill, &self.request.directory))
    }

    /// Stays quiet about a control run that does not pass: see `failed_control`.
    pub async fn run(&mut self, env: &Env, observer: &mut dyn RunObserver) -> Result<(), OpError> {
        let end = host_time::now() + self.request.budget;
        let time_left = || end.saturating_duration_since(host_time::now());
        let mut runner = Runner::open(env, "drill search", [&self.request.drill], observer).await?;
        if let Some(start) = runner.set_up(&self.request.drill).await? {
            let ended = Box::pin(self.search_from(&mut runner, &start, time_left)).await;
            return ended.map_err(|error| match (error.kind, &error.hint) {
                // The error of the last run alone may say that no fault was injected.
                (Kind::Interrupted, None) => OpError { message: "interrupted; no fault is active".to_owned(), ..error }
                    .hint("the same command continues the search"),
                _ => error,
            });
        }
        let installed = runner.save_installation("search").await?;
        Box::pin(self.search_from(&mut runner, &installed, time_left)).await.inspect_err(|_| runner.show_way_back(&installed))?;
        runner.end_with(&installed, self.summary().is_some_and(|summary| !summary.failures.is_empty())).await
    }

    async fn search_from(
        &mut self,
        runner: &mut Runner<'_>,
        start: &Name,
        time_left: impl Fn() -> Duration,
    ) -> Result<(), OpError> {
        let space = self.prepare(runner, start).await?;
        let stuck = |why: Stuck| OpError::failed(why).hint("remove the cause; the same command then continues the search");
        let mut is_first = true;
        while let Some(Progress { search, .. }) = &mut self.progress {
            if search.control.is_empty() {
                let drill = search.control_drill(&space).ok_or_else(|| stuck(Stuck::NoSchedule))?;
                let report = runner.run_one(&drill, start, search.seed, Purpose::SharedControl).await?;
                if !report.is_passing_control() {
                    self.failed_control = Some(Trial::of(&report));
                    break;
                }
                search.control = report.tallies();
            }
            let (attempt, drill) = search.next(&space).map_err(stuck)?;
            let has_enough = !attempt.is_repeat && self.request.schedules.is_some_and(|wanted| search.count() >= wanted);
            if has_enough {
                runner.env.status("the schedules are done; the same command with a higher --schedules continues the search");
                break;
            }
            if !std::mem::take(&mut is_first) && time_left().is_zero() {
                runner.env.status("the budget is spent; the same command continues the search");
                break;
            }
            let again = if attempt.is_repeat { ", again from the snapshot" } else { "" };
            let steps: String = drill.schedule().iter().map(|step| format!("\n  {}", describe(step))).collect();
            runner.env.status(&format!("\nschedule {}{again}: {}{steps}", attempt.schedule.number, drill.title));
            let trial = runner.trial(&drill, attempt.chain.is_empty().then_some(start), &search.control).await?;
            search.record(attempt, trial);
            if let Some(repetition) = search.tried.last().and_then(|tried| search.repetition(&space.drill, tried)) {
                let file = failure_file(&self.request.directory, &repetition);
                write_drill(&file, &repetition)?;
                runner.env.status(&format!("FAIL; to repeat it: ktcw-vm drill run {} -c {}", file.display(), runner.env.cluster));
            }
            self.save()?;
            self.summary().inspect(|summary| runner.env.status(&format!("{} · {} left", summary.headline, human(time_left()))));
        }
        Ok(())
    }

    /// Finds the roles in the snapshot, and checks that the earlier runs were about the same application.
    async fn prepare(&mut self, runner: &mut Runner<'_>, start: &Name) -> Result<Space, OpError> {
        let SearchRequest { drill, seed, shard, faults, .. } = &self.request;
        let digest = runner.digest_of(drill, start).await?;
        let is_begun = |progress: &&Progress| !progress.search.tried.is_empty();
        let earlier = self.progress.as_ref().filter(is_begun);
        if earlier.is_some_and(|earlier| earlier.digest != digest) {
            self.progress = None;
            return Err(another_search(&self.request, "another drill file, other scripts, or another installation"));
        }
        runner.restore(start).await?;
        let (pods, cluster) = runner.observe(drill).await?;
        let space = Space::new(drill.clone(), Layout::of(&pods, &cluster), faults);
        let search = earlier
            .map_or_else(|| Search::new(&space, seed.unwrap_or_else(random_seed), *shard), |earlier| earlier.search.clone());
        if search.vocabulary != space.vocabulary() {
            self.progress = None;
            return Err(another_search(&self.request, "other --faults"));
        }
        let roles: Vec<String> = space.layout.roles.iter().map(|role| format!("{} × {}", role.replicas, role.selector)).collect();
        runner.env.status(&format!("searching with seed {}; the roles: {}", search.seed, roles.join("; ")));
        self.progress = Some(Progress { digest, search });
        self.save().map(|()| space)
    }

    fn save(&self) -> Result<(), OpError> {
        let (Some(progress), directory) = (&self.progress, &self.request.directory) else { return Ok(()) };
        write(&directory.join(PROGRESS_FILE), &serde_json::to_string(progress).map_err(OpError::failed)?)?;
        self.summary().map_or(Ok(()), |summary| write(&directory.join(PAGE), &summary.html().map_err(OpError::failed)?))
    }
}

/// Starting again would overwrite what that search has found.
fn another_search(request: &SearchRequest, difference: &str) -> OpError {
    OpError::usage(format!("{} has a search with {difference}", request.directory.display()))
        .hint("delete it, or choose another --out")
}
