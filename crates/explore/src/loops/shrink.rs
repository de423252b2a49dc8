//! Runs the attempts of a shrinker, each from the snapshot, and writes the smallest drill so far after each.

use super::schedule::run_schedule;
use crate::choose::{check_has_steps, check_watches_application};
use crate::files::write_drill;
use crate::loops::budget::Budget;
use crate::search::shrink::Shrinker;
use crate::search::summary::describe;
use ktcw_drill::control::ControlState;
use ktcw_drill::reports::RunObserver;
use ktcw_drill::runner::control_run::{ControlOutcome, ControlRequest};
use ktcw_drill::runner::{Runner, random_seed};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::output_file::OutputKind;
use ktcw_engine::records::snapshot::Name;
use ktcw_fault::model::clock::human;
use ktcw_judge::file::drill::Drill;
use std::path::Path;
use std::time::Duration;

/// Checks the request, and creates the shrinker; see [`Shrinker::new`]. The result will go into `file`. It needs no cluster.
///
/// # Errors
/// `Kind::Usage` if the drill has no steps, a backup, or neither a probe nor a client, or if `file` exists or does not end with `.toml`.
pub fn open(drill: Drill, check_id: Option<String>, final_runs: usize, file: &Path) -> Result<Shrinker, OpError> {
    check_watches_application("shrinker", &drill)?;
    check_has_steps(&drill)?;
    if drill.backup.is_some() {
        return Err(OpError::usage(format!("drill {} tests a backup, and none of its steps can be left out", drill.name))
            .hint("to repeat it: ktcw-vm drill run FILE"));
    }
    if file.extension().is_none_or(|extension| extension != "toml") {
        return Err(OpError::usage(format!("{}: the name of a drill file must end with .toml", file.display()))
            .hint("choose another --out"));
    }
    OutputKind::New.check(file)?;
    // Otherwise each attempt would have other targets.
    Ok(Shrinker::new(Drill { seed: drill.seed.or_else(|| Some(random_seed())), ..drill }, check_id, final_runs))
}

/// Shrinks the drill. Stops after the run during which `budget` (real time) is spent. Returns whether the shrinker is done.
///
/// # Errors
/// `Kind::Failed` if a control run does not pass, the drill does not fail the wanted check, or too many runs in a row are invalid. A failed
/// setup, restore or repair ends it too. `file` keeps the smallest failure so far, if there was one. See also the
/// [common errors](crate#errors).
pub async fn run(
    env: &Env,
    shrinker: &mut Shrinker,
    budget: Duration,
    file: &Path,
    observer: &mut dyn RunObserver,
) -> Result<bool, OpError> {
    let budget = Budget::start(budget);
    let mut runner = Runner::open(env, "drill shrink", [&shrinker.best.drill], observer).await?;
    runner.drive(async |runner| set_up_and_shrink(runner, shrinker, file, budget).await).await
}

/// Shrinks from the drill's setup or, if it has none, from what is installed now.
async fn set_up_and_shrink(
    runner: &mut Runner<'_>,
    shrinker: &mut Shrinker,
    file: &Path,
    budget: Budget,
) -> Result<bool, OpError> {
    if let Some(start) = runner.set_up(&shrinker.best.drill).await? {
        return Box::pin(shrink_from(runner, shrinker, &start, file, budget)).await;
    }
    let installed = runner.save_installation("shrink").await?;
    let ended = Box::pin(shrink_from(runner, shrinker, &installed, file, budget)).await;
    let is_done = ended.inspect_err(|_| runner.show_way_back(&installed))?;
    runner.end_with(&installed, shrinker.check.is_some()).await.map(|()| is_done)
}

/// Does the control run, and then tries the shrinker's attempts from the snapshot `start`. After each, it writes the smallest
/// failure so far to `file`. Returns whether the shrinker is done.
async fn shrink_from(
    runner: &mut Runner<'_>,
    shrinker: &mut Shrinker,
    start: &Name,
    file: &Path,
    budget: Budget,
) -> Result<bool, OpError> {
    // No attempt is longer than the original.
    let request = ControlRequest { drill: &shrinker.best.drill, start: Some(start), seed: 0, is_shared: false };
    let mut control = match runner.control(request).await? {
        ControlOutcome::Passed(seen) => ControlState::after(seen),
        ControlOutcome::NotPassed(report) => return Err(control_failed(&report.judgement.reasons)),
        ControlOutcome::NoTarget(why) => return Err(runner.no_target(why)),
    };
    while let Some(drill) = shrinker.next().map_err(OpError::failed)?.cloned() {
        let steps: String = drill.schedule().iter().map(|step| format!("\n  {}", describe(step))).collect();
        runner.env.status(&format!("\n{} left; trying:{steps}", human(budget.left())));
        if shrinker.record(&run_schedule(runner, &drill, start, &mut control).await?) {
            runner.env.status("that is the smallest failure so far");
        }
        if let Some(smallest) = shrinker.result() {
            write_drill(file, &smallest)?;
        }
        if let Some(failed) = &control.failure {
            return Err(control_failed(&failed.judgement.reasons));
        }
        if budget.is_spent() {
            break;
        }
    }
    Ok(shrinker.next() == Ok(None))
}

fn control_failed(reasons: &[String]) -> OpError {
    OpError::failed(format!("the control run did not pass: {}", reasons.join("; ")))
}
