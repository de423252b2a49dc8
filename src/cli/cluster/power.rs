//! `ktcw-vm stop`, `pause` and `resume`.

use crate::cli::args::{Format, Global, Pause, Resume, Stop};
use crate::cli::{exit, render};
use ktcw_commands::cluster::{pause, stop};
use ktcw_engine::OpError;
use ktcw_engine::power::clocks::{clocks_lines, fractional_millis};
use ktcw_engine::power::{Shift, StopMethod, Stopped};
use ktcw_engine::snapshot::post_resume::clock_sync_hint;
use ktcw_engine::snapshot::restore::Verification;
use ktcw_model::event::Verdict;
use ktcw_model::host_time;
use ktcw_model::plural::counted;
use serde_json::json;

pub(crate) async fn stop(global: &Global, args: &Stop) -> Result<u8, OpError> {
    let begin = host_time::now();
    let env = global.env()?;
    let stopped = stop::stop(&env, args.node.as_ref(), args.force).await?;
    match global.format {
        Format::Json => {
            let elapsed = u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX);
            render::print_line(&json!({ "cluster": env.cluster, "nodes": stopped, "elapsed_ms": elapsed }).to_string());
        }
        Format::Text => {
            render::print_lines(stopped.iter().map(stopped_line));
            render::print_line(&format!(
                "cluster {}: {} stopped in {:.1} s; to start again: ktcw-vm start -c {0}",
                env.cluster,
                args.node.as_ref().map_or_else(|| "all VMs".to_owned(), ToString::to_string),
                begin.elapsed().as_secs_f64()
            ));
        }
    }
    // A node whose power had to be cut is off, but it has not shut down cleanly.
    Ok(if stopped.iter().any(|node| node.how == StopMethod::PowerCut) { exit::FAILED } else { exit::OK })
}

fn stopped_line(stopped: &Stopped) -> String {
    let seconds = f64::from(u32::try_from(stopped.took_ms).unwrap_or(u32::MAX)) / 1000.0;
    let how = match stopped.how {
        StopMethod::WasOff => "was already off".to_owned(),
        StopMethod::Clean => format!("off in {seconds:.1} s"),
        StopMethod::Acpi => format!("off in {seconds:.1} s (ACPI shutdown)"),
        StopMethod::PowerCut => format!("forced off after {seconds:.1} s"),
    };
    match &stopped.why {
        Some(why) => format!("  {}  {how} ({why})", stopped.node),
        None => format!("  {}  {how}", stopped.node),
    }
}

pub(crate) async fn pause(global: &Global, args: &Pause) -> Result<u8, OpError> {
    let env = global.env()?;
    let name = &env.cluster;
    let paused = pause::pause(&env, args.node.as_ref(), args.force).await?;
    render::print_line(&match global.format {
        Format::Json => json!({
            "cluster": name, "paused": paused.nodes, "was_paused": paused.was_paused, "skew_at_most_ms": fractional_millis(paused.skew),
        })
        .to_string(),
        Format::Text => {
            let how = if paused.was_paused {
                "already paused".to_owned()
            } else {
                format!("paused within {:.1} ms", fractional_millis(paused.skew))
            };
            format!("cluster {name}: {} {how}; to continue: ktcw-vm resume -c {name}", counted(paused.nodes.len(), "VM"))
        }
    });
    Ok(exit::OK)
}

/// Resumes the VMs, and prints the corrections of their clocks and the health checks. A clock that could not be set is an error.
pub(crate) async fn resume(global: &Global, args: &Resume) -> Result<u8, OpError> {
    let env = global.env()?;
    let resumed = pause::resume(&env, args.node.as_ref(), Verification::if_requested(!args.no_verify)).await?;
    let name = &env.cluster;
    let skew = fractional_millis(resumed.skew);
    let clock_errors: Vec<&String> = resumed.clocks.iter().filter_map(|(_, shift)| shift.as_ref().err()).collect();
    match global.format {
        Format::Json => {
            let shifts: Vec<&Shift> = resumed.clocks.iter().filter_map(|(_, shift)| shift.as_ref().ok()).collect();
            let mut summary = json!({
                "cluster": name, "resumed": resumed.nodes, "skew_at_most_ms": skew, "clocks": shifts, "clocks_not_set": clock_errors,
            });
            if let Some(report) = &resumed.report {
                summary["verify"] = serde_json::to_value(report).unwrap_or_default();
            }
            render::print_line(&summary.to_string());
        }
        Format::Text => {
            if let Some(report) = &resumed.report {
                render::print(&ktcw_health::render::table(report));
            }
            render::print_lines(clocks_lines(&resumed.clocks));
            let what = match resumed.nodes.len() {
                0 => "clocks checked".to_owned(),
                nodes => format!("{} resumed within {skew:.1} ms", counted(nodes, "VM")),
            };
            render::print_line(&format!("cluster {name}: {what}; all VMs {}", resumed.vms));
        }
    }
    if !clock_errors.is_empty() {
        return Err(OpError::failed("could not set all clocks").hint(clock_sync_hint(name)));
    }
    Ok(exit::of_checks(resumed.report.is_none_or(|report| report.verdict() == Verdict::Pass)))
}
