//! Runs drills one after the other. Each result is shown and saved before the next drill begins.
//! The series goes on after a failed drill, but ends if the cluster does not become healthy again.

mod for_real;

use ktcw_drill::reports::RunObserver;
use ktcw_drill::runner::{Runner, random_seed};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::report::RunSummary;
use ktcw_judge::verdict::DrillOutcome;

/// Which drills to run.
pub struct RunRequest {
    /// The name from the command line, which is shown to other users who find the cluster locked.
    pub name: String,
    /// The drills, each with at least one step, in the order in which they run. If there are
    /// several, one without a target in this cluster is skipped.
    pub drills: Vec<Drill>,
    /// The number of runs of each drill.
    pub repeat: u32,
    /// The seed that chooses the targets of the first run. Each further run adds 1 to it.
    pub seed: Option<u64>,
    /// Whether to cut a host's power with the user's own command.
    pub for_real: bool,
    /// Whether to run the setup even if its snapshot looks current.
    pub fresh_setup: bool,
}

/// All results, and the error that ended the series, if any.
pub struct Series {
    /// The runs and the skipped drills, in their order.
    pub runs: Vec<RunSummary>,
    /// `Ok` does not mean that the drills have passed: `runs` has the verdicts.
    pub ended: Result<(), OpError>,
}

/// Locks the cluster, repairs the fault of an interrupted drill, and runs the series.
///
/// # Errors
/// Only before the first drill; later errors are in [`Series::ended`]. `Kind::Usage` if a drill has an unusable probe, or no
/// drill suits `for_real`. `Kind::Host` if its commands cannot get a network namespace. `Kind::Failed` if the repair fails or the user
/// declines. See also the [common errors](crate#errors).
pub async fn run(env: &Env, request: &RunRequest, observer: &mut dyn RunObserver) -> Result<Series, OpError> {
    let mut runner = Runner::open(env, &format!("drill run {}", request.name), &request.drills, observer).await?;
    runner.snapshots.wants_fresh_setup = request.fresh_setup;
    if request.for_real {
        for_real::confirm(&runner.testbed.context()?, &request.drills)?;
        runner.testbed.for_real = true;
    }
    let ended = runner.drive(async |runner| run_all(runner, request).await).await;
    Ok(Series { runs: runner.runs, ended })
}

/// Runs all drills in order. An error ends the series.
async fn run_all(runner: &mut Runner<'_>, request: &RunRequest) -> Result<(), OpError> {
    let mut seed = request.seed.or(request.drills.first().and_then(|drill| drill.seed)).unwrap_or_else(random_seed);
    for drill in &request.drills {
        match runner.run_drill(drill, request.repeat, &mut seed).await? {
            Some(why) if request.drills.len() == 1 => return Err(runner.no_target(why)),
            Some(why) => runner.runs.push(RunSummary::Skipped { drill: drill.name.clone(), reason: why.to_string() }),
            None => {}
        }
    }
    // Only a run that has watched etcd has figures. After a FAIL, the cluster may never become healthy.
    match runner.runs.iter().rfind(|run| matches!(run, RunSummary::Judged { .. })) {
        Some(RunSummary::Judged { result: DrillOutcome::Pass, figures: Some(_), .. }) => runner.testbed.await_health().await,
        _ => Ok(()),
    }
}
