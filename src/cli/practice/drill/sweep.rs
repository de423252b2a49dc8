//! `ktcw-vm drill sweep`: prints each run, then the matrix.

use super::run::{Printer, exit_code_of, is_outranked};
use crate::cli::args::{DrillSweep, Format, Global};
use crate::cli::junit::{Case, Problem};
use crate::cli::{exit, junit, render};
use ktcw_commands::practice::drill::sweep::{Sweep, failure_file};
use ktcw_drill::file::catalogue::find;
use ktcw_drill::sweep::Cell;
use ktcw_drill::verdict::DrillOutcome;
use ktcw_engine::OpError;
use ktcw_model::plural::counted;
use serde_json::json;

pub async fn sweep(global: &Global, args: &DrillSweep) -> Result<u8, OpError> {
    junit::record(args.junit.as_deref(), "sweep", async |cases| Box::pin(run_sweep(global, args, cases)).await).await
}

fn case_of(drill: &str, cell: &Cell) -> Case {
    let (name, tally) = (format!("{drill}, {}", cell.drill.title), cell.tally());
    match cell.worst_run() {
        Some(run) => Case::of_run(&name, run.result, format!("{tally}\n{}\n{}", run.run, run.reasons.join("\n"))),
        None => Case {
            name,
            problem: Some(Problem::Skipped),
            details: cell.not_applicable.as_ref().map_or(tally.clone(), |why| format!("{tally}: {why}")),
        },
    }
}

async fn run_sweep(global: &Global, args: &DrillSweep, cases: &mut Vec<Case>) -> Result<u8, OpError> {
    let drills = args.files.iter().map(|file| find(file)).collect::<Result<_, _>>()?;
    let mut sweep = Sweep::open(drills, args.faults.clone(), args.runs.into(), &args.out)?;
    let env = global.env()?;
    let mut printer = Printer::new(global.format, &env);
    let ended = Box::pin(sweep.run(&env, args.budget, &mut printer)).await;
    let Sweep { matrix, selection, failed_controls, .. } = &sweep;
    let cells = || matrix.selected(selection).map(|(name, _, cell)| (name, cell));
    if global.format == Format::Text && cells().next().is_some() {
        render::print(&matrix.table(selection));
        for (name, cell) in cells() {
            if let Some(why) = &cell.not_applicable {
                render::print_line(&format!("\n{name}, {}\n  not applicable: {why}", cell.drill.title));
            }
            let Some(run) = cell.worst_run().filter(|run| run.result != DrillOutcome::Pass) else { continue };
            render::print_line(&format!("\n{name}, {}\n  {}", cell.drill.title, run.reasons.join("\n  ")));
            if cell.has_failed() {
                let (file, cluster) = (failure_file(&args.out, cell), &env.cluster);
                render::print_line(&format!("  to repeat it: ktcw-vm drill run {} -c {cluster}", file.display()));
                if cell.drill.setup.is_none() {
                    render::print_line(&format!(
                        "  to undo the damage of that: ktcw-vm snapshot restore {} -c {cluster}",
                        matrix.columns[name].snapshot
                    ));
                }
            }
        }
    }
    cases.extend(cells().map(|(name, cell)| case_of(name, cell)));
    let mut results: Vec<DrillOutcome> = cells().flat_map(|(_, cell)| &cell.runs).map(|run| run.result).collect();
    if let Err(error) = ended {
        return if is_outranked(&error, exit_code_of(&results, false), cases) { Ok(exit::CHECK_FAILED) } else { Err(error) };
    }
    let left: usize = cells().map(|(_, cell)| cell.runs_left(selection.runs)).sum();
    let untested: Vec<&String> = selection
        .drills
        .iter()
        .filter(|drill| cells().all(|(name, cell)| name != *drill || cell.not_applicable.is_some()))
        .collect();
    if global.format == Format::Json {
        let cells = cells().map(|(name, cell)| {
            let file = cell.has_failed().then(|| failure_file(&args.out, cell).display().to_string());
            json!({ "drill": name, "role": cell.role, "fault": cell.fault, "not_applicable": cell.not_applicable, "runs": cell.runs, "file": file })
        });
        render::print_line(&json!({ "cells": cells.collect::<Vec<_>>(), "runs_left": left, "untested": untested }).to_string());
    }
    for drill in &untested {
        let why = if failed_controls.contains_key(*drill) {
            "its control run did not pass"
        } else {
            "no fault applies to a pod with labels"
        };
        render::status(&format!("{drill} was not tested: {why}"));
        cases.push(Case::of_run(drill, failed_controls.get(*drill).copied().unwrap_or(DrillOutcome::Invalid), why.to_owned()));
    }
    if left > 0 {
        render::status(&format!("the budget is spent, with {} left; the same command continues", counted(left, "run")));
    }
    // An incomplete sweep is no success.
    results.extend((left > 0 || !untested.is_empty()).then_some(DrillOutcome::Invalid));
    results.extend(failed_controls.values());
    Ok(exit_code_of(&results, printer.has_unsaved))
}
