//! `ktcw-vm fork` and `ktcw-vm run`.

use crate::cli::args::{ForkArgs, Format, Global, RunArgs};
use crate::cli::{exit, render};
use ktcw_commands::state::fork::create::{self, Forked, Options};
use ktcw_commands::state::fork::run::{self, RunRequest};
use ktcw_engine::OpError;
use ktcw_engine::snapshot::lookup::millis;
use ktcw_model::event::Verdict;
use ktcw_model::host_time;
use serde_json::json;

pub(crate) async fn fork(global: &Global, args: &ForkArgs) -> Result<u8, OpError> {
    let (env, snapshot) = (global.env()?, &args.name);
    let (existing, names): (Vec<_>, Vec<_>) = match (&args.prefix, args.count) {
        (Some(prefix), Some(count)) => {
            create::numbered(prefix, count)?.into_iter().partition(|name| create::is_fork_of(&env, snapshot, name))
        }
        _ => (Vec::new(), args.new.iter().cloned().collect()),
    };
    names.iter().try_for_each(|name| create::check_name(&env, name))?;
    existing
        .iter()
        .for_each(|name| render::status(&format!("keeping the existing fork {name}; to check it: ktcw-vm verify -c {name}")));
    // Each fork of a paused series runs only until the next one starts.
    let new_forks = if args.paused { 1 } else { names.len() };
    for (done, name) in names.iter().enumerate() {
        let options = Options {
            boot: args.boot,
            verify: !args.no_verify,
            pause: args.paused,
            share_memory: !args.no_ksm,
            // The first fork has checked the whole series.
            new_forks: if done == 0 { new_forks } else { 0 },
        };
        let began = host_time::now();
        let Forked { from_memory, report } = create::fork(&env, snapshot, name, options).await.map_err(|error| match done {
            0 => error,
            _ => error.left(format!("The forks before {name} are complete. The same command creates the others.")),
        })?;
        let failed = report.as_ref().filter(|report| report.verdict() != Verdict::Pass);
        render::print_line(&match (global.format, failed) {
            (Format::Json, _) => json!({
                "cluster": name, "snapshot": snapshot, "from_memory": from_memory, "elapsed_ms": millis(began.elapsed()), "verify": report,
            })
            .to_string(),
            (Format::Text, Some(report)) => format!("{}cluster {name} was created, but is not healthy", ktcw_health::render::table(report)),
            (Format::Text, None) => format!(
                "cluster {name} forked from snapshot {snapshot} in {:.1} s; next: ktcw-vm {} -c {name}",
                began.elapsed().as_secs_f64(),
                if args.paused { "resume" } else { "status" }
            ),
        });
        if failed.is_some() {
            if let Some(next) = names.get(done + 1) {
                render::status(&format!("{next} and later forks were not created; the same command creates them"));
            }
            return Ok(exit::CHECK_FAILED);
        }
    }
    Ok(exit::OK)
}

pub(crate) async fn run(global: &Global, args: &RunArgs) -> Result<u8, OpError> {
    let mut words = args.command.iter().cloned();
    let program = words.next().unwrap_or_default();
    let options = Options { verify: !args.no_verify, share_memory: !args.no_ksm, new_forks: 1, ..Options::default() };
    let request = RunRequest { snapshot: args.from.clone(), program, args: words.collect(), options };
    let status = run::run(&global.env()?, request).await?;
    Ok(exit::of_program(status))
}
