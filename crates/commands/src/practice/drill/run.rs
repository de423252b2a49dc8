//! Runs drills one after the other. Each result is shown and saved before the next drill begins.
//! The series goes on after a failed drill, but ends if the cluster does not become healthy again.

use super::runner::{Purpose, Runner, random_seed};
use super::series::check_has_steps;
use ktcw_drill::file::drill::Drill;
use ktcw_drill::report::RunSummary;
use ktcw_drill::runs::{RunObserver, explain};
use ktcw_drill::search::trial::Control;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;

/// Which drills to run.
pub struct RunRequest {
    /// Name from the command line, shown to other users who find the cluster locked.
    pub name: String,
    pub drills: Vec<Drill>,
    /// Number of runs of each drill.
    pub repeat: u32,
    /// Random seed that chooses the targets of the first run; incremented for each further run.
    pub seed: Option<u64>,
    /// Cut a host's power with the user's own command.
    pub for_real: bool,
    /// Run the setup even if its snapshot looks current.
    pub fresh_setup: bool,
}

/// All results, and the error that ended the series, if any.
pub struct Series {
    pub runs: Vec<RunSummary>,
    pub ended: Result<(), OpError>,
}

pub async fn run(env: &Env, request: &RunRequest, observer: &mut dyn RunObserver) -> Result<Series, OpError> {
    request.drills.iter().try_for_each(check_has_steps)?;
    let mut runner = Runner::open(env, &format!("drill run {}", request.name), &request.drills, observer).await?;
    runner.snapshots.wants_fresh_setup = request.fresh_setup;
    if request.for_real {
        super::for_real::confirm(&runner.context()?, &request.drills)?;
        runner.for_real = true;
    }
    let ended = Box::pin(run_all(&mut runner, request)).await;
    Ok(Series { runs: runner.runs, ended })
}

/// Runs all drills in order. An error ends the series. The runs with a fault follow only if their control run passes.
async fn run_all(runner: &mut Runner<'_>, request: &RunRequest) -> Result<(), OpError> {
    let mut seed = request.seed.or(request.drills.first().and_then(|drill| drill.seed)).unwrap_or_else(random_seed);
    for drill in &request.drills {
        let start = runner.set_up(drill).await?;
        let mut control = (!drill.watches_application()).then(Control::default);
        let mut runs_left = request.repeat;
        while runs_left > 0 {
            let purpose = control.as_ref().map_or(Purpose::Control, Purpose::Fault);
            match (runner.run(drill, start.as_ref(), seed, purpose).await?, &control) {
                (Ok(_), Some(_)) => (seed, runs_left) = (seed.wrapping_add(1), runs_left - 1),
                (Ok(report), None) if report.is_passing_control() => control = Control::of(&report),
                (Ok(_), None) => break,
                (Err(why), _) if request.drills.len() > 1 => {
                    runner.runs.push(RunSummary::Skipped { drill: drill.name.clone(), reason: why.to_string() });
                    break;
                }
                (Err(why), _) => return Err(explain(&runner.cluster.session.plan, why.into())),
            }
        }
    }
    Ok(())
}
