//! `ktcw-vm drill search` and `drill shrink`: print each run, then the result.

use super::run::{Printer, exit_code_of, report_error, report_if_outranked};
use crate::cli::args::{DrillSearch, DrillShrink, Format, Global};
use crate::cli::junit::Case;
use crate::cli::{exit, junit, render};
use ktcw_engine::{Env, OpError};
use ktcw_explore::choose;
use ktcw_explore::loops::search::{PAGE, SearchRequest, Searcher};
use ktcw_explore::loops::shrink;
use ktcw_explore::search::result::Stuck;
use ktcw_explore::search::summary::{RunRow, Summary, describe};
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::plural::counted;
use serde_json::json;

pub(crate) async fn search(global: &Global, args: &DrillSearch) -> Result<u8, OpError> {
    let DrillSearch { file, budget, schedules, seed, shard, faults, out, fresh_setup, .. } = args.clone();
    let searcher = Searcher::open(
        choose::drill(&file)?,
        SearchRequest { seed, shard, faults, budget, schedules, directory: out, fresh_setup },
    )?;
    let env = global.env()?;
    junit::record(args.junit.as_deref(), "search", async |cases| Box::pin(run_search(global, env, args, searcher, cases)).await)
        .await
}

/// A case for each kind of failure and each invalid run, and one with the whole summary.
fn cases_of(summary: &Summary) -> Vec<Case> {
    let mut cases = Vec::new();
    for failure in &summary.failures {
        cases.push(case_of_run(summary, &failure.check.title, &failure.smallest));
    }
    for run in summary.runs.iter().filter(|run| run.result == DrillOutcome::Invalid) {
        cases.push(case_of_run(summary, &format!("schedule {}", run.schedule), run));
    }
    let name = format!("{}, what shard {} has tried", summary.drill, summary.shard);
    cases.push(Case { name, problem: None, details: summary.text("") });
    cases
}

/// The case of one run, with its reasons, its steps and the file that repeats it.
fn case_of_run(summary: &Summary, name: &str, run: &RunRow) -> Case {
    let lines = [&[run.reasons.join("; ")], &run.steps[..], run.file.as_slice()].concat();
    Case::of_run(&format!("{}, {name}", summary.drill), run.result, lines.join("\n"))
}

/// Runs random schedules of faults, and prints what was found even if an error has ended the search. Returns the exit code,
/// which is no success if nothing has run or a report could not be saved.
async fn run_search(
    global: &Global,
    env: Env,
    args: &DrillSearch,
    mut searcher: Searcher,
    cases: &mut Vec<Case>,
) -> Result<u8, OpError> {
    let mut printer = Printer::brief(global.format, &env);
    let ended = Box::pin(searcher.run(&env, &mut printer)).await;
    let summary = searcher.summary();
    let mut results = Vec::new();
    if let Some(control) = searcher.progress.failed_control() {
        cases.push(Case::of_run("control run", control.verdict, control.reasons.join("; ")));
        results.push(control.verdict);
        render::status("the search has stopped, because a control run did not pass");
        // Only one document may be printed.
        if global.format == Format::Json && summary.is_none() {
            render::print_line(&json!({ "control": control }).to_string());
        }
    }
    if let Some(summary) = &summary {
        cases.extend(cases_of(summary));
        results.extend(summary.runs.iter().map(|run| run.result));
        let page = std::path::absolute(args.out.join(PAGE)).map_err(OpError::failed)?;
        render::print_line(&match global.format {
            Format::Json => json!(summary).to_string(),
            Format::Text => format!("\n{}\npage: file://{}", summary.text(&format!(" -c {}", env.cluster)), page.display()),
        });
    }
    let code = exit_code_of(&results, printer.has_unsaved);
    match ended {
        Ok(()) => Ok(code),
        Err(error) if report_if_outranked(&error, code, cases) => Ok(code),
        Err(error) => report_error(error, global.format == Format::Json && summary.is_some(), cases),
    }
}

/// Looks for a smaller drill that still fails the same check, and prints the smallest one so far. Fails if the drill has never failed.
pub(crate) async fn shrink(global: &Global, args: &DrillShrink) -> Result<u8, OpError> {
    let file = args.out.clone().unwrap_or_else(|| format!("{}-shrunk.toml", args.file.trim_end_matches(".toml")).into());
    // `shrink::run` below writes the smallest failing drill so far to `file`, which must not exist yet.
    let mut shrinker = shrink::open(choose::drill(&args.file)?, args.check.clone(), args.runs, &file)?;
    let env = global.env()?;
    let ended = Box::pin(shrink::run(&env, &mut shrinker, args.budget, &file, &mut Printer::brief(global.format, &env))).await;
    let best = &shrinker.best;
    let is_done = matches!(ended, Ok(true));
    let Some(check) = &shrinker.check else {
        // More runs may still fail, so it is too early to say that there is nothing to shrink.
        let so_far = match shrinker.why_not_reproduced() {
            Stuck::NoFailure(_) => format!("the drill has passed {}", counted(best.runs, "run")),
            other => other.to_string(),
        };
        return Err(ended.err().unwrap_or_else(|| OpError::failed(format!("the budget is spent, and {so_far}"))));
    };
    let steps: Vec<String> = best.drill.schedule().iter().map(describe).collect();
    render::print_line(&match global.format {
        Format::Json => {
            let file = file.display().to_string();
            json!({ "file": file, "check": check, "steps": steps, "failures": best.failures, "runs": best.runs, "done": is_done })
                .to_string()
        }
        Format::Text => format!("\n{}: {}\n  {}\n{}", file.display(), check.title, steps.join("\n  "), best.tally()),
    });
    if !is_done {
        render::status(&format!(
            "it may not be the smallest; to go on: ktcw-vm drill shrink {} -c {}",
            file.display(),
            env.cluster
        ));
    }
    match ended {
        Ok(_) => Ok(exit::OK),
        Err(error) => report_error(error, global.format == Format::Json, &mut Vec::new()),
    }
}
