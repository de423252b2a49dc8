//! `lab start --prefix`, `lab board` and `lab forget`.

use super::show_start;
use crate::cli::args::{Format, Global, LabClass};
use crate::cli::{exit, render};
use ktcw_engine::{Env, Kind, OpError};
use ktcw_fault::model::clock::human;
use ktcw_lab::board::{self, Attempt};
use ktcw_lab::class::{self, Assignment};
use ktcw_lab::debrief;
use ktcw_lab::draw::Wish;
use ktcw_lab::start::IfOpen;
use serde_json::json;
use std::time::Duration;

/// Starts the same lab on each fork, one after the other. Continues after a failure, and fails at the end if there was one.
pub(super) async fn start(global: &Global, env: &Env, prefix: &str, wish: &Wish, if_open: IfOpen) -> Result<u8, OpError> {
    let forks = class::forks(env, prefix)?;
    let Assignment { wish, served } = class::assign(wish, &forks)?;
    let repeat = format!("to start the same lab on the others, repeat the command with --seed {}", wish.seed.unwrap_or_default());
    // Each fork has a runtime of its own, and the task that waits for Ctrl-C must outlive those.
    let stop = env.frontend.interrupted();
    let mut failed = Vec::new();
    for fork in &forks {
        let name = &fork.cluster;
        if served.contains(name) {
            render::status(&format!("{name} has this lab already"));
            continue;
        }
        if *stop.borrow() {
            return Err(OpError::new(Kind::Interrupted, format!("interrupted before {name}")).hint(repeat));
        }
        render::status(&format!("starting the lab on {name}"));
        match class::start_on(fork, &wish, if_open).await {
            Ok(started) if global.format == Format::Json => drop(show_start(global, &started)),
            Ok(started) => render::print_line(&format!("{name} has {}: ktcw-vm lab status -c {name}", started.open.title())),
            Err(error) => {
                render::error(&error.context(name));
                failed.push(name.as_str());
            }
        }
    }
    if failed.is_empty() {
        return Ok(exit::OK);
    }
    Err(OpError::failed(format!("could not start the lab on {}", failed.join(", "))).hint(repeat))
}

pub(super) fn board(global: &Global, env: &Env, args: &LabClass) -> Result<u8, OpError> {
    let clusters = args.prefix.as_ref().map_or_else(|| Ok(vec![env.clone()]), |prefix| class::forks(env, prefix))?;
    let learners = board::board(&clusters)?;
    if global.format == Format::Json {
        render::print_pretty_json(&learners)?;
        return Ok(exit::OK);
    }
    let mut table = render::table(["cluster", "lab", "result", "time", "outage", "help"]);
    for learner in &learners {
        let mut cluster = learner.cluster.to_string();
        if learner.attempts.is_empty() {
            table.add_row([cluster.as_str(), "", "no lab yet"]);
        }
        for attempt in &learner.attempts {
            table.add_row(row(std::mem::take(&mut cluster), attempt));
        }
    }
    render::print_line(&table.to_string());
    Ok(exit::OK)
}

fn row(cluster: String, Attempt { lab, is_open, seconds, result }: &Attempt) -> [String; 6] {
    let points = format!("{} of {} points", result.best, result.of);
    let outcome = match (result.solved, is_open) {
        (true, _) => "solved".to_owned(),
        (false, true) if result.looks == 0 => "open".to_owned(),
        (false, true) => format!("open, {points}"),
        // This may be no more than a look at the solution of a lab that was never started.
        (false, false) if result.looks == 0 => "not solved".to_owned(),
        (false, false) => format!("given up, {points}"),
    };
    [
        cluster,
        lab.clone().unwrap_or_else(|| "(hidden)".to_owned()),
        outcome,
        seconds.map(debrief::learners_time).unwrap_or_default(),
        result.outage_ms.map(|outage| human(Duration::from_millis(outage))).unwrap_or_default(),
        debrief::help(result),
    ]
}

pub(super) fn forget(global: &Global, env: &Env, args: &LabClass) -> Result<u8, OpError> {
    let forks = args.prefix.as_ref().map(|prefix| class::forks(env, prefix)).transpose()?;
    board::forget(env, forks.as_deref())?;
    render::print_line(&match global.format {
        Format::Json => json!({ "event": "forgotten" }).to_string(),
        Format::Text => "the results are deleted".to_owned(),
    });
    Ok(exit::OK)
}
