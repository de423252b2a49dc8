//! `ktcw-vm upgrade`.

use crate::cli::args::{Format, Global, UpgradeArgs};
use crate::cli::state::snapshot;
use crate::cli::{exit, render};
use ktcw_commands::cluster::upgrade;
use ktcw_commands::cluster::upgrade::{Goal, Prepared, RunOptions, Upgraded};
use ktcw_drill::reports::RunObserver;
use ktcw_engine::OpError;
use ktcw_engine::cluster::preconditions::unfinished_upgrade_hint;
use ktcw_judge::report::{Report, text};
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::event::Verdict;
use ktcw_model::host_time;
use serde_json::json;
use std::time::Instant;

/// Restores the snapshot of the last upgrade, or else shows the steps and obstacles of an upgrade or a rollback, and runs it.
pub(crate) async fn run(global: &Global, args: &UpgradeArgs) -> Result<u8, OpError> {
    let env = global.env()?;
    let begin = host_time::now();
    if args.back && !args.keep_data {
        if args.check || args.cut_power || args.stop_after.is_some() {
            return Err(OpError::usage("with --back, the options --check, --cut-power and --stop-after need --keep-data"));
        }
        let restored = upgrade::restore_snapshot(&env).await?;
        snapshot::print_restored(global, &env, &restored);
        return Ok(exit::of_checks(restored.is_healthy()));
    }
    let goal = if args.back { Goal::Rollback } else { Goal::Versions(args.versions.wanted()) };
    // With `ignore_requests`, it is no obstacle that clients have used APIs which the new release lacks.
    let prepared = upgrade::prepare(&env, goal, args.ignore_requests).await?;
    let mut printer = Printer { format: global.format, cluster: env.cluster.as_str() };
    printer.preview(&prepared)?;
    prepared.check()?;
    if args.check || prepared.is_up_to_date() {
        return Ok(exit::OK);
    }
    let options = RunOptions { stop_after: args.stop_after.map(Into::into), cut_power: args.cut_power };
    let upgraded = upgrade::run(&prepared, options, &mut printer).await?;
    printer.summary(&prepared, &upgraded, begin);
    // `measured` judges what happened during the steps, and is `None` if no step was left to run.
    Ok(match (upgraded.health.verdict(), upgraded.measured) {
        (Verdict::Pass, None | Some(DrillOutcome::Pass)) => exit::OK,
        (Verdict::Pass, Some(DrillOutcome::Invalid)) => exit::INVALID,
        _ => exit::CHECK_FAILED,
    })
}

struct Printer<'a> {
    format: Format,
    cluster: &'a str,
}

impl Printer<'_> {
    /// Prints what the upgrade would do.
    fn preview(&self, prepared: &Prepared) -> Result<(), OpError> {
        let Prepared { upgrade, steps, obstacles, .. } = prepared;
        let cluster = self.cluster;
        let from = upgrade.source();
        let to = upgrade.target();
        if self.format == Format::Json {
            let obstacles: Vec<_> =
                obstacles.iter().map(|error| json!({ "message": error.message, "hint": error.hint })).collect();
            render::print_line(
                &json!({ "event": "plan", "from": from, "to": to, "steps": steps, "obstacles": obstacles }).to_string(),
            );
        } else if prepared.is_up_to_date() {
            render::print_line(&format!("cluster {cluster} already runs {to}; nothing to do"));
        } else {
            render::print_line(&format!("cluster {cluster}: from {from} to {to}\n"));
            if prepared.takes_snapshot() {
                render::print_line(&format!("      save snapshot {}", upgrade.snapshot().map_err(OpError::failed)?));
            }
            for (number, step) in (1..).zip(steps) {
                render::print_line(&format!("  {number:>2}. {step}"));
            }
            if prepared.interrupts_api() {
                render::print_line("\nThis cluster is not highly available, so its API does not answer during some steps.");
            }
            render::print_line(if obstacles.is_empty() && !prepared.is_midway { "\nNo obstacles found.\n" } else { "" });
        }
        Ok(())
    }

    /// Prints which versions the cluster runs now, its health, and how to continue or undo the upgrade.
    fn summary(&self, prepared: &Prepared, upgraded: &Upgraded, begin: Instant) {
        let Upgraded { remaining_steps, measured, health } = upgraded;
        let cluster = self.cluster;
        let elapsed = begin.elapsed();
        if self.format == Format::Json {
            let summary = json!({
                "event": "summary", "remaining_steps": remaining_steps, "result": measured, "verify": health,
                "elapsed_ms": elapsed.as_millis() as u64,
            });
            return render::print_line(&summary.to_string());
        }
        if health.verdict() != Verdict::Pass {
            render::print(&ktcw_health::render::table(health));
        }
        if *remaining_steps > 0 {
            return render::print_line(&format!(
                "cluster {cluster} runs mixed versions; steps left: {remaining_steps}\n{}",
                unfinished_upgrade_hint(cluster)
            ));
        }
        let target = prepared.upgrade.target();
        let seconds = elapsed.as_secs_f64();
        render::print_line(&format!("cluster {cluster} runs {target}; health checks: {}; {seconds:.1} s", health.verdict()));
        if !prepared.upgrade.rollback {
            render::print_line(&format!("to undo the upgrade and everything written since: ktcw-vm upgrade --back -c {cluster}"));
        }
    }
}

impl RunObserver for Printer<'_> {
    fn judged(&mut self, report: &Report) {
        if self.format == Format::Text {
            render::print(&format!("\n{}", text(report)));
        }
    }
    fn json(&mut self, json: &str) {
        if self.format == Format::Json {
            render::print_line(json);
        }
    }
    fn saved(
        &mut self,
        run: &str,
        _page: Option<std::path::PathBuf>,
        _logs: Option<std::path::PathBuf>,
        _hint_for_drills: Option<String>,
    ) {
        if self.format == Format::Text {
            render::print_line(&format!("  report    ktcw-vm drill report {run} -c {}\n", self.cluster));
        }
    }
    fn save_failed(&mut self, why: &OpError) {
        render::error(why);
    }
}
