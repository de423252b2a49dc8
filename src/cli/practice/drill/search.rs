//! `ktcw-vm drill search` and `drill shrink`: print each run, then the result.

use super::run::{Printer, exit_code_of, is_outranked, report_error};
use crate::cli::args::{DrillSearch, DrillShrink, Format, Global};
use crate::cli::junit::Case;
use crate::cli::{exit, junit, render};
use ktcw_commands::practice::drill::search::{PAGE, SearchRequest, Searcher};
use ktcw_commands::practice::drill::shrink;
use ktcw_drill::file::catalogue::find;
use ktcw_drill::search::result::Stuck;
use ktcw_drill::search::summary::{RunRow, Summary, describe};
use ktcw_drill::verdict::DrillOutcome;
use ktcw_engine::OpError;
use ktcw_model::plural::counted;
use serde_json::json;
use std::path::Path;

pub(crate) async fn search(global: &Global, args: &DrillSearch) -> Result<u8, OpError> {
    junit::record(args.junit.as_deref(), "search", async |cases| Box::pin(run_search(global, args, cases)).await).await
}

/// A case for each kind of failure and each invalid run, and one with the whole summary.
fn cases_of(summary: &Summary) -> Vec<Case> {
    let case = |name: &str, run: &RunRow| {
        let lines = [&[run.reasons.join("; ")], &run.steps[..], run.file.as_slice()].concat();
        Case::of_run(&format!("{}, {name}", summary.drill), run.result, lines.join("\n"))
    };
    let failures = summary.failures.iter().map(|failure| case(&failure.check.title, &failure.smallest));
    let invalid = summary.runs.iter().filter(|run| run.result == DrillOutcome::Invalid);
    let tried = Case {
        name: format!("{}, what shard {} has tried", summary.drill, summary.shard),
        problem: None,
        details: summary.text(""),
    };
    failures.chain(invalid.map(|run| case(&format!("schedule {}", run.schedule), run))).chain([tried]).collect()
}

async fn run_search(global: &Global, args: &DrillSearch, cases: &mut Vec<Case>) -> Result<u8, OpError> {
    let DrillSearch { file, budget, schedules, seed, shard, faults, out, fresh_setup, .. } = args.clone();
    let mut searcher =
        Searcher::open(find(&file)?, SearchRequest { seed, shard, faults, budget, schedules, directory: out, fresh_setup })?;
    let env = global.env()?;
    let mut printer = Printer::brief(global.format, &env);
    let ended = Box::pin(searcher.run(&env, &mut printer)).await;
    let (summary, mut results) = (searcher.summary(), Vec::new());
    if let Some(control) = &searcher.progress.failed_control {
        cases.push(Case::of_run("control run", control.verdict, control.reasons.join("; ")));
        results.push(control.verdict);
        render::status("no schedule was tried, because the control run did not pass");
        if global.format == Format::Json {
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
    match (ended, exit_code_of(&results, printer.has_unsaved)) {
        (Ok(()), code) => Ok(code),
        (Err(error), code) if is_outranked(&error, code, cases) => Ok(code),
        (Err(error), _) => report_error(error, global.format == Format::Json && summary.is_some(), cases),
    }
}

pub(crate) async fn shrink(global: &Global, args: &DrillShrink) -> Result<u8, OpError> {
    let default = || Path::new(&format!("{}-shrunk.toml", args.file.trim_end_matches(".toml"))).to_owned();
    let file = args.out.clone().unwrap_or_else(default);
    let (mut shrinker, env) = (shrink::open(find(&args.file)?, args.check.clone(), args.runs, &file)?, global.env()?);
    let ended = Box::pin(shrink::run(&env, &mut shrinker, args.budget, &file, &mut Printer::brief(global.format, &env))).await;
    let (best, is_done) = (&shrinker.best, matches!(ended, Ok(true)));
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
    ended.map_or_else(|error| report_error(error, global.format == Format::Json, &mut Vec::new()), |_| Ok(exit::OK))
}
