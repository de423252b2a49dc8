//! `ktcw-vm fork` and `ktcw-vm run`.

use crate::cli::args::{ForkArgs, Format, Global, RunArgs};
use crate::cli::{exit, render};
use ktcw_commands::state::fork::create::{self, ForkOptions, Forked};
use ktcw_commands::state::fork::run::{self, RunRequest};
use ktcw_engine::OpError;
use ktcw_engine::snapshot::lookup::millis;
use ktcw_model::event::Verdict;
use ktcw_model::host_time;
use ktcw_model::spec::ClusterName;
use serde_json::json;
use std::time::Duration;

/// Creates one fork, or a numbered series of which it keeps those that exist. Stops at the first fork that fails or is not healthy.
pub(crate) async fn fork(global: &Global, args: &ForkArgs) -> Result<u8, OpError> {
    let env = global.env()?;
    let snapshot = &args.name;
    let (existing, names): (Vec<_>, Vec<_>) = match (&args.prefix, args.count) {
        (Some(prefix), Some(count)) => {
            create::numbered(prefix, count)?.into_iter().partition(|name| create::is_fork_of(&env, snapshot, name))
        }
        _ => (Vec::new(), args.new.iter().cloned().collect()),
    };
    for name in &names {
        create::check_name(&env, name)?;
    }
    for name in existing {
        render::status(&format!("keeping the existing fork {name}; to check it: ktcw-vm verify -c {name}"));
    }
    // `new_forks` only drives a warning that the time dilation is too small; memory is checked for every fork anyway.
    // Each fork of a paused series runs only until the next one starts.
    let new_forks = if args.paused { 1 } else { names.len() };
    for (done, name) in names.iter().enumerate() {
        let options = ForkOptions {
            boot: args.boot,
            verify: !args.no_verify,
            pause: args.paused,
            share_memory: !args.no_ksm,
            // 0 skips the warning, which the first fork has considered for the whole series.
            new_forks: if done == 0 { new_forks } else { 0 },
        };
        let began = host_time::now();
        let forked = create::fork(&env, snapshot, name, options).await.map_err(|error| match done {
            0 => error,
            _ => error.left(format!("The forks before {name} are complete. The same command creates the others.")),
        })?;
        render::print_line(&describe(global.format, args, name, &forked, began.elapsed()));
        if forked.report.is_some_and(|report| report.verdict() != Verdict::Pass) {
            if let Some(next) = names.get(done + 1) {
                render::status(&format!("{next} and later forks were not created; the same command creates them"));
            }
            return Ok(exit::CHECK_FAILED);
        }
    }
    Ok(exit::OK)
}

/// The output for one new fork. As text, it includes the health checks only if they do not pass.
fn describe(format: Format, args: &ForkArgs, name: &ClusterName, forked: &Forked, elapsed: Duration) -> String {
    let Forked { from_memory, report, has_lab } = forked;
    let snapshot = &args.name;
    if format == Format::Json {
        let line = json!({
            "cluster": name, "snapshot": snapshot, "from_memory": from_memory, "elapsed_ms": millis(elapsed), "verify": report,
            "has_lab": has_lab,
        });
        return line.to_string();
    }
    if let Some(report) = report.as_ref().filter(|report| report.verdict() != Verdict::Pass) {
        return format!("{}cluster {name} was created, but is not healthy", ktcw_health::render::table(report));
    }
    let next = match (args.paused, has_lab) {
        (true, _) => "resume",
        (false, true) => "lab status",
        (false, false) => "status",
    };
    format!("cluster {name} forked from snapshot {snapshot} in {:.1} s; next: ktcw-vm {next} -c {name}", elapsed.as_secs_f64())
}

pub(crate) async fn run(global: &Global, args: &RunArgs) -> Result<u8, OpError> {
    let mut words = args.command.iter().cloned();
    let program = words.next().unwrap_or_default();
    let options = ForkOptions { verify: !args.no_verify, share_memory: !args.no_ksm, new_forks: 1, ..ForkOptions::default() };
    let request = RunRequest { snapshot: args.from.clone(), program, args: words.collect(), options };
    let status = run::run(&global.env()?, request).await?;
    Ok(exit::of_program(status))
}
