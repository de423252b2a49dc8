//! `ktcw-vm drill sweep`: prints each run, then the matrix.

use super::run::{Printer, exit_code_of, is_outranked};
use crate::cli::args::{DrillSweep, Format, Global};
use crate::cli::junit::{Case, Problem};
use crate::cli::{exit, junit, render};
use ktcw_commands::practice::drill::sweep::{Sweep, SweepRequest};
use ktcw_drill::check::restarts;
use ktcw_drill::file::catalogue::find;
use ktcw_drill::search::result::limits;
use ktcw_drill::search::summary::failure_file;
use ktcw_drill::sweep::{Entry, matrix};
use ktcw_drill::verdict::DrillOutcome;
use ktcw_engine::OpError;
use ktcw_model::plural::counted;
use serde_json::json;
use std::collections::BTreeMap;

pub(crate) async fn sweep(global: &Global, args: &DrillSweep) -> Result<u8, OpError> {
    junit::record(args.junit.as_deref(), "sweep", async |cases| Box::pin(run_sweep(global, args, cases)).await).await
}

fn title(entry: Entry) -> String {
    format!("{}, {}", entry.drill.name, entry.cell.schedule.origin)
}

fn case_of(entry: Entry) -> Case {
    let (name, tally) = (title(entry), entry.outcome());
    match entry.worst_run() {
        Some(run) => Case::of_run(&name, run.verdict, format!("{tally}\n{}\n{}", run.run, run.reasons.join("\n"))),
        None => Case {
            name,
            problem: Some(Problem::Skipped),
            details: entry.not_applicable().map_or(tally.clone(), |why| format!("{tally}: {why}")),
        },
    }
}

/// What the runs of each drill leave open together. Drills without any such limit are left out.
fn limits_by_drill<'a>(entries: &[Entry<'a>]) -> BTreeMap<&'a str, Vec<String>> {
    let of_drills = entries.chunk_by(|a, b| a.drill.name == b.drill.name).map(|column| {
        let runs: Vec<_> = column.iter().flat_map(|entry| entry.results()).collect();
        (column[0].drill.name.as_str(), limits(runs.into_iter()))
    });
    of_drills.filter(|(_, limits)| !limits.is_empty()).collect()
}

async fn run_sweep(global: &Global, args: &DrillSweep, cases: &mut Vec<Case>) -> Result<u8, OpError> {
    let drills = args.files.iter().map(|file| find(file)).collect::<Result<_, _>>()?;
    let DrillSweep { faults, runs, budget, out, fresh_setup, .. } = args.clone();
    let mut sweep = Sweep::open(drills, SweepRequest { faults, runs: runs.into(), budget, directory: out, fresh_setup })?;
    let env = global.env()?;
    let mut printer = Printer::brief(global.format, &env);
    let ended = Box::pin(sweep.run(&env, &mut printer)).await;
    let entries = sweep.entries();
    let limits = limits_by_drill(&entries);
    let file = |entry: Entry| entry.repetition().map(|drill| failure_file(&args.out, &drill).display().to_string());
    if global.format == Format::Text && !entries.is_empty() {
        render::print(&format!("\n{}", matrix(&entries)));
        for &entry in &entries {
            let mut lines = Vec::from_iter(entry.not_applicable().map(|why| format!("not applicable: {why}")));
            lines.extend(entry.worst_run().into_iter().flat_map(|run| run.reasons.clone()));
            lines.extend(
                restarts::describe(entry.results().flat_map(|run| &run.restarts))
                    .iter()
                    .map(|it| format!("a restart that no fault caused: {it}")),
            );
            lines.extend(file(entry).map(|file| format!("to repeat it: ktcw-vm drill run {file} -c {}", env.cluster)));
            if !lines.is_empty() {
                render::print_line(&format!("\n{}\n  {}", title(entry), lines.join("\n  ")));
            }
        }
        for (drill, limits) in &limits {
            render::print_line(&format!("\n{drill}, what the sweep leaves open\n  {}", limits.join("\n  ")));
        }
    }
    cases.extend(entries.iter().copied().map(case_of));
    for (drill, limits) in &limits {
        cases.push(Case { name: format!("{drill}, what the sweep leaves open"), problem: None, details: limits.join("\n") });
    }
    let mut results: Vec<DrillOutcome> = entries.iter().flat_map(|entry| entry.results()).map(|run| run.verdict).collect();
    if let Err(error) = ended {
        return if is_outranked(&error, exit_code_of(&results, false), cases) { Ok(exit::CHECK_FAILED) } else { Err(error) };
    }
    let (left, mut untested) = (sweep.runs_left(), Vec::new());
    for column in &sweep.columns {
        let name = &column.drill.name;
        let (result, why) = match &column.failed_control {
            Some(control) => (control.verdict, "its control run did not pass"),
            None if entries.iter().any(|entry| entry.drill.name == *name && entry.not_applicable().is_none()) => continue,
            None => (DrillOutcome::Invalid, "no fault applies to a pod with labels"),
        };
        render::status(&format!("cannot test {name}: {why}"));
        cases.push(Case::of_run(name, result, why.to_owned()));
        results.push(result);
        untested.push(name);
    }
    if global.format == Format::Json {
        let cells = entries.iter().map(|&entry @ Entry { drill, cell, .. }| {
            let (why, runs) = (entry.not_applicable(), entry.results().collect::<Vec<_>>());
            json!({ "drill": drill.name, "role": cell.role, "fault": cell.fault, "not_applicable": why, "runs": runs, "file": file(entry) })
        });
        render::print_line(
            &json!({ "cells": cells.collect::<Vec<_>>(), "runs_left": left, "untested": untested, "limits": limits }).to_string(),
        );
    }
    if left > 0 {
        render::status(&format!("the budget is spent, with {} left; the same command continues", counted(left, "run")));
        // An incomplete sweep is no success.
        results.push(DrillOutcome::Invalid);
    }
    Ok(exit_code_of(&results, printer.has_unsaved))
}
