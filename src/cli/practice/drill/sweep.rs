//! `ktcw-vm drill sweep`: prints each run, then the scorecard.

use super::run::{Printer, exit_code_of, report_error, report_if_outranked};
use crate::cli::args::{DrillSweep, Format, Global};
use crate::cli::junit::{Case, Problem};
use crate::cli::{exit, junit, render};
use ktcw_engine::{Env, OpError};
use ktcw_explore::choose;
use ktcw_explore::loops::sweep::{Sweep, SweepRequest};
use ktcw_explore::search::summary::failure_file;
use ktcw_explore::sweep::score::Score;
use ktcw_explore::sweep::scorecard::Column;
use ktcw_explore::sweep::{Depth, Entry};
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::plural::counted;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

pub(crate) async fn sweep(global: &Global, args: &DrillSweep) -> Result<u8, OpError> {
    let drills = args.files.iter().map(|file| choose::drill(file)).collect::<Result<_, _>>()?;
    let DrillSweep { faults, shard, all_replicas, runs, budget, out, fresh_setup, .. } = args.clone();
    let depth = if all_replicas { Depth::Full } else { Depth::Usual };
    let request = SweepRequest { faults, shard, depth, runs: runs.into(), budget, directory: out, fresh_setup };
    let sweep = Sweep::open(drills, request)?;
    let env = global.env()?;
    junit::record(args.junit.as_deref(), "sweep", async |cases| Box::pin(run_sweep(global, env, args, sweep, cases)).await).await
}

/// The JUnit case of one cell: its figures and its worst run, or a skipped case if it has no run.
fn case_of(entry: Entry) -> Case {
    let name = entry.title();
    match Score::of(entry).zip(entry.worst_run()) {
        Some((score, run)) => Case::of_run(&name, run.verdict, format!("{score}\n{}\n{}", run.run, run.reasons.join("\n"))),
        None => Case {
            name,
            problem: Some(Problem::Skipped),
            details: entry.not_applicable().map_or("not run yet".to_owned(), |why| format!("not applicable: {why}")),
        },
    }
}

/// The JUnit case with the summary of a drill, and with what its runs leave open.
fn case_of_column(Column { drill, summary, limits, .. }: &Column) -> Case {
    Case {
        name: format!("{drill}, what the sweep leaves open"),
        problem: None,
        details: format!("{summary}\n{}", limits.join("\n")),
    }
}

/// Runs each fault against each drill, and prints the scorecard even if an error has ended the sweep. Returns the exit code: a sweep that is
/// incomplete, or that could not test a drill, is no success.
async fn run_sweep(global: &Global, env: Env, args: &DrillSweep, mut sweep: Sweep, cases: &mut Vec<Case>) -> Result<u8, OpError> {
    let mut printer = Printer::brief(global.format, &env);
    let ended = Box::pin(sweep.run(&env, &mut printer)).await;

    let entries = sweep.entries();
    let scorecard = sweep.scorecard();
    if global.format == Format::Text && !entries.is_empty() {
        render::print(&scorecard.text(&format!(" -c {}", env.cluster)));
        if let Ok(page) = sweep.page().canonicalize() {
            render::print_line(&format!("\nscorecard  file://{}", page.display()));
        }
    }
    cases.extend(entries.iter().copied().map(case_of));
    cases.extend(scorecard.columns.iter().map(case_of_column));
    let mut results: Vec<DrillOutcome> = entries.iter().flat_map(|entry| entry.results()).map(|run| run.verdict).collect();
    let left = sweep.runs_left();
    // After an error, a drill may not even be planned.
    let untested = if ended.is_ok() { untested_drills(&sweep) } else { Vec::new() };
    for &Untested { drill, result, why } in &untested {
        render::status(&format!("cannot test {drill}: {why}"));
        cases.push(Case::of_run(drill, result, why.to_owned()));
        results.push(result);
    }
    let prints_json = global.format == Format::Json && (ended.is_ok() || !results.is_empty());
    if prints_json {
        let cells: Vec<Value> = entries.iter().map(|entry| json_cell(*entry, &args.out)).collect();
        let untested: Vec<&str> = untested.iter().map(|untested| untested.drill).collect();
        let limits: BTreeMap<_, _> = scorecard.columns.iter().map(|column| (&column.drill, &column.limits)).collect();
        let summaries: BTreeMap<_, _> = scorecard.columns.iter().map(|column| (&column.drill, &column.summary)).collect();
        let result = json!({ "cells": cells, "runs_left": left, "untested": untested, "limits": limits, "summaries": summaries });
        render::print_line(&result.to_string());
    }
    if let Err(error) = ended {
        let is_outranked = report_if_outranked(&error, exit_code_of(&results, printer.has_unsaved), cases);
        return if is_outranked { Ok(exit::CHECK_FAILED) } else { report_error(error, prints_json, cases) };
    }
    if left > 0 {
        render::status(&format!("the budget is spent, with {} left; the same command continues", counted(left, "run")));
        results.push(DrillOutcome::Invalid);
    }
    Ok(exit_code_of(&results, printer.has_unsaved))
}

/// A drill about which the sweep can say nothing.
struct Untested<'a> {
    drill: &'a str,
    /// The result that it contributes to the exit code.
    result: DrillOutcome,
    why: &'static str,
}

/// The drills whose control run did not pass, or to which no fault applies.
fn untested_drills(sweep: &Sweep) -> Vec<Untested<'_>> {
    let mut untested = Vec::new();
    for column in &sweep.columns {
        let drill = column.drill.name.as_str();
        if let Some(control) = column.failed_control() {
            untested.push(Untested { drill, result: control.verdict, why: "its control run did not pass" });
        } else if !sweep.has_applicable_fault(column) {
            untested.push(Untested { drill, result: DrillOutcome::Invalid, why: "no fault applies to a pod with labels" });
        }
    }
    untested
}

fn json_cell(entry: Entry, directory: &Path) -> Value {
    let runs: Vec<_> = entry.results().collect();
    json!({
        "drill": entry.drill.name, "role": entry.cell.role, "fault": entry.cell.fault, "not_applicable": entry.not_applicable(),
        "hits": entry.hits(), "score": Score::of(entry), "runs": runs, "file": file_to_repeat(entry, directory),
    })
}

/// The drill file that repeats the failure of a cell, if it has one.
fn file_to_repeat(entry: Entry, directory: &Path) -> Option<String> {
    entry.repetition().map(|drill| failure_file(directory, &drill).display().to_string())
}
