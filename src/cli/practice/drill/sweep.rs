//! `ktcw-vm drill sweep`: prints each run, then the matrix.

use super::run::{Printer, exit_code_of, report_if_outranked};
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
use ktcw_model::spec::ClusterName;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

pub(crate) async fn sweep(global: &Global, args: &DrillSweep) -> Result<u8, OpError> {
    junit::record(args.junit.as_deref(), "sweep", async |cases| Box::pin(run_sweep(global, args, cases)).await).await
}

fn title(entry: Entry) -> String {
    format!("{}, {}", entry.drill.name, entry.cell.schedule.origin)
}

/// The JUnit case of one cell: its worst run, or a skipped case if it has none.
fn case_of(entry: Entry) -> Case {
    let name = title(entry);
    let tally = entry.outcome();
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

/// Runs each fault against each drill, and prints the matrix even if an error has ended the sweep. Returns the exit code: a sweep that is
/// incomplete, or that could not test a drill, is no success.
async fn run_sweep(global: &Global, args: &DrillSweep, cases: &mut Vec<Case>) -> Result<u8, OpError> {
    let drills = args.files.iter().map(|file| find(file)).collect::<Result<_, _>>()?;
    let DrillSweep { faults, runs, budget, out, fresh_setup, .. } = args.clone();
    let mut sweep = Sweep::open(drills, SweepRequest { faults, runs: runs.into(), budget, directory: out, fresh_setup })?;
    let env = global.env()?;
    let mut printer = Printer::brief(global.format, &env);
    let ended = Box::pin(sweep.run(&env, &mut printer)).await;

    let entries = sweep.entries();
    let limits = limits_by_drill(&entries);
    if global.format == Format::Text && !entries.is_empty() {
        print_text(&entries, &limits, &args.out, &env.cluster);
    }
    cases.extend(entries.iter().copied().map(case_of));
    for (drill, limits) in &limits {
        cases.push(Case { name: format!("{drill}, what the sweep leaves open"), problem: None, details: limits.join("\n") });
    }
    let mut results: Vec<DrillOutcome> = entries.iter().flat_map(|entry| entry.results()).map(|run| run.verdict).collect();
    if let Err(error) = ended {
        let code = exit_code_of(&results, printer.has_unsaved);
        return if report_if_outranked(&error, code, cases) { Ok(exit::CHECK_FAILED) } else { Err(error) };
    }

    let left = sweep.runs_left();
    let untested = untested_drills(&sweep, &entries);
    for &Untested { drill, result, why } in &untested {
        render::status(&format!("cannot test {drill}: {why}"));
        cases.push(Case::of_run(drill, result, why.to_owned()));
        results.push(result);
    }
    if global.format == Format::Json {
        let cells: Vec<Value> = entries.iter().map(|entry| json_cell(*entry, &args.out)).collect();
        let untested: Vec<&str> = untested.iter().map(|untested| untested.drill).collect();
        render::print_line(&json!({ "cells": cells, "runs_left": left, "untested": untested, "limits": limits }).to_string());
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
fn untested_drills<'a>(sweep: &'a Sweep, entries: &[Entry]) -> Vec<Untested<'a>> {
    let mut untested = Vec::new();
    for column in &sweep.columns {
        let drill = column.drill.name.as_str();
        if let Some(control) = &column.failed_control {
            untested.push(Untested { drill, result: control.verdict, why: "its control run did not pass" });
        } else if !entries.iter().any(|entry| entry.drill.name == drill && entry.not_applicable().is_none()) {
            untested.push(Untested { drill, result: DrillOutcome::Invalid, why: "no fault applies to a pod with labels" });
        }
    }
    untested
}

/// Prints the matrix, the remarks on its cells, and what the sweep leaves open. `directory` has the files that repeat failures.
fn print_text(entries: &[Entry], limits: &BTreeMap<&str, Vec<String>>, directory: &Path, cluster: &ClusterName) {
    render::print(&format!("\n{}", matrix(entries)));
    for &entry in entries {
        let mut lines = Vec::from_iter(entry.not_applicable().map(|why| format!("not applicable: {why}")));
        lines.extend(entry.worst_run().into_iter().flat_map(|run| run.reasons.clone()));
        let restarts = restarts::describe(entry.results().flat_map(|run| &run.restarts));
        lines.extend(restarts.iter().map(|restart| format!("a restart that no fault caused: {restart}")));
        if let Some(file) = file_to_repeat(entry, directory) {
            lines.push(format!("to repeat it: ktcw-vm drill run {file} -c {cluster}"));
        }
        if !lines.is_empty() {
            render::print_line(&format!("\n{}\n  {}", title(entry), lines.join("\n  ")));
        }
    }
    for (drill, limits) in limits {
        render::print_line(&format!("\n{drill}, what the sweep leaves open\n  {}", limits.join("\n  ")));
    }
}

fn json_cell(entry: Entry, directory: &Path) -> Value {
    let runs: Vec<_> = entry.results().collect();
    json!({
        "drill": entry.drill.name, "role": entry.cell.role, "fault": entry.cell.fault, "not_applicable": entry.not_applicable(),
        "runs": runs, "file": file_to_repeat(entry, directory),
    })
}

/// The drill file that repeats the failure of a cell, if it has one.
fn file_to_repeat(entry: Entry, directory: &Path) -> Option<String> {
    entry.repetition().map(|drill| failure_file(directory, &drill).display().to_string())
}
