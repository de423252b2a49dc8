//! Runs one schedule of a sweep, a search or a shrinker.

use crate::search::result::RunResult;
use ktcw_drill::control::ControlState;
use ktcw_drill::runner::Runner;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::snapshot::Name;
use ktcw_judge::file::drill::Drill;

/// Repairs any earlier fault, and does one run from `start`. An error of the run makes its result invalid, so that the series can
/// go on.
///
/// # Errors
/// The user has pressed Ctrl-C, or the cluster cannot be brought back to `start`.
pub(super) async fn run_schedule(
    runner: &mut Runner<'_>,
    drill: &Drill,
    start: &Name,
    control: &mut ControlState,
) -> Result<RunResult, OpError> {
    runner.testbed.context()?.repair_active_fault().await?;
    runner.restore(start).await?;
    let ended = runner.run_against(control, drill, Some(start), drill.seed.unwrap_or_default()).await;
    runner.runs.clear();
    let finding = runner.take_last_failure();
    match ended {
        Ok(Ok(report)) => Ok(RunResult::of(&report)),
        Ok(Err(no_target)) => Ok(RunResult::invalid(&no_target.to_string())),
        Err(error) if error.kind == Kind::Interrupted => Err(error),
        Err(error) => {
            runner.env.status(&error.text());
            // A failed repair does not undo a finding.
            Ok(finding.map_or_else(|| RunResult::invalid(&error.message), |report| RunResult::of(&report)))
        }
    }
}
