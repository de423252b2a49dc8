//! `ktcw-vm drill run`: prints each run, then a summary of all runs.

use crate::cli::args::{DrillRun, Format, Global};
use crate::cli::junit::{Case, Problem};
use crate::cli::{exit, junit, render};
use ktcw_commands::practice::drill;
use ktcw_commands::practice::drill::run;
use ktcw_commands::practice::drill::run::RunRequest;
use ktcw_drill::reports::RunObserver;
use ktcw_engine::OpError;
use ktcw_engine::env::Env;
use ktcw_explore::choose::check_has_steps;
use ktcw_explore::choose::{drills, each_adjusted};
use ktcw_fault::model::clock::{human, micros};
use ktcw_judge::file::drill::Drill;
use ktcw_judge::report::{Report, RunSummary, Runs, SERIES_FORMAT, Series, full_text, headline, text};
use ktcw_judge::verdict::DrillOutcome;
use std::path::PathBuf;

pub(crate) async fn run(global: &Global, args: &DrillRun) -> Result<u8, OpError> {
    let env = global.env()?;
    let drills = each_adjusted(drills(&args.drill)?, &args.gates, args.target.as_deref())?;
    drills.iter().try_for_each(check_has_steps)?;
    junit::record(args.junit.as_deref(), "drill", async |cases| Box::pin(run_all(global, env, args, drills, cases)).await).await
}

/// Runs the chosen drills, prints a summary if there is more than one run, and collects a JUnit case for each. Returns the exit code.
async fn run_all(global: &Global, env: Env, args: &DrillRun, drills: Vec<Drill>, cases: &mut Vec<Case>) -> Result<u8, OpError> {
    let alone = drills.len() == 1 && args.repeat == 1;
    let request = RunRequest {
        name: args.drill.clone(),
        drills,
        repeat: args.repeat,
        seed: args.seed,
        for_real: args.for_real,
        fresh_setup: args.fresh_setup,
    };
    let mut printer = Printer { checks: args.checks, alone, ..Printer::new(global.format, &env) };
    let drill::run::Series { runs, ended } = run::run(&env, &request, &mut printer).await?;
    cases.append(&mut printer.cases);
    for run in &runs {
        if let RunSummary::Skipped { drill, reason } = run {
            cases.push(Case { name: drill.clone(), problem: Some(Problem::Skipped), details: reason.clone() });
        }
    }
    // Print finished runs even if a later one failed or was interrupted.
    if !alone && !runs.is_empty() {
        summary(global, &request.drills, &runs, ended.as_ref().err())?;
    }
    match ended {
        // A failed run decides the exit code even if an ordinary error follows it, such as a failed repair.
        Err(error) if report_if_outranked(&error, exit_code(&runs), cases) => Ok(exit::CHECK_FAILED),
        Err(error) => report_error(error, global.format == Format::Json && !runs.is_empty(), cases),
        Ok(()) => Ok(exit_code(&runs)),
    }
}

/// Prints each run as soon as it has a result.
pub(super) struct Printer {
    format: Format,
    /// Whether to print all checks, and not only the failed ones.
    checks: bool,
    /// Whether the run's own JSON report is the command's result, because there is only one run. Printing it clears this.
    alone: bool,
    /// Whether to print only the headline of a run that has passed.
    is_brief: bool,
    /// Whether only the headline of the last run was printed.
    was_brief: bool,
    /// Whether the hint of the last run is about a state of the cluster that the next restore removes.
    is_hint_outdated: bool,
    cluster: String,
    /// Whether the last run was a control run that has passed, which is no result of its own.
    is_passing_control: bool,
    cases: Vec<Case>,
    /// Whether the report of any run could not be saved.
    pub has_unsaved: bool,
}

impl Printer {
    pub(crate) fn new(format: Format, env: &Env) -> Printer {
        let cluster = env.cluster.to_string();
        Printer {
            format,
            checks: false,
            alone: false,
            is_brief: false,
            was_brief: false,
            is_hint_outdated: false,
            cluster,
            is_passing_control: false,
            cases: Vec::new(),
            has_unsaved: false,
        }
    }

    /// A printer for many runs, most of which pass.
    pub(crate) fn brief(format: Format, env: &Env) -> Printer {
        Printer { is_brief: true, ..Printer::new(format, env) }
    }
}

impl RunObserver for Printer {
    fn judged(&mut self, report: &Report) {
        let Report { judgement, record, .. } = report;
        let name = format!("{}{}", record.drill.name, if record.is_control { " without a fault" } else { "" });
        let first_line = if judgement.reasons.is_empty() { headline(report) } else { judgement.reasons.join("; ") };
        self.cases.push(Case::of_run(&name, judgement.result, format!("{first_line}\n{}", text(report))));
        self.is_passing_control = report.is_passing_control();
        // In full, a control run that has passed would look like the verdict of the drill.
        self.was_brief = (self.is_brief && judgement.result == DrillOutcome::Pass) || (self.is_passing_control && !self.checks);
        self.is_hint_outdated = self.is_brief && judgement.result == DrillOutcome::Fail && !record.is_control;
        if self.format != Format::Text {
            return;
        }
        if self.was_brief {
            let hit =
                judgement.coverage.as_ref().map(|coverage| format!(" · hit {}", coverage.describe_hit())).unwrap_or_default();
            render::print_line(&format!("{name}: {}{hit}", headline(report)));
        } else {
            render::print(&format!("\n{}", if self.checks { full_text(report) } else { text(report) }));
        }
    }
    fn json(&mut self, json: &str) {
        // A control run that finds wrong data is published first, and decides the exit code. Only one document may be printed.
        if self.alone && !self.is_passing_control && self.format == Format::Json {
            self.alone = false;
            render::print_line(json);
        }
    }
    fn saved(&mut self, run: &str, page: Option<PathBuf>, logs: Option<PathBuf>, hint: Option<String>) {
        if self.format != Format::Text || self.was_brief {
            return;
        }
        if let Some(page) = page {
            render::print_line(&format!("  timeline  file://{}", page.display()));
        }
        if let Some(logs) = logs {
            render::print_line(&format!("  logs      {}", logs.display()));
        }
        render::print_line(&format!("  report    ktcw-vm drill report {run} -c {}", self.cluster));
        match hint {
            Some(hint) if !self.is_hint_outdated => render::print_line(&format!("hint: {hint}\n")),
            _ => render::print_line(""),
        }
    }
    fn save_failed(&mut self, why: &OpError) {
        self.has_unsaved = true;
        render::error(why);
    }
}

/// The exit code of `drill run`. Skipped drills do not count.
fn exit_code(all: &[RunSummary]) -> u8 {
    let results = all.iter().filter_map(|run| match run {
        RunSummary::Judged { result, .. } => Some(*result),
        RunSummary::Skipped { .. } => None,
    });
    let has_unsaved = all.iter().any(|run| matches!(run, RunSummary::Judged { report: None, .. }));
    exit_code_of(&results.collect::<Vec<_>>(), has_unsaved)
}

/// A failed run takes precedence over an invalid one, and that over a report that could not be saved. It is also invalid if no drill
/// could run at all.
pub(super) fn exit_code_of(results: &[DrillOutcome], has_unsaved: bool) -> u8 {
    if results.contains(&DrillOutcome::Fail) {
        exit::CHECK_FAILED
    } else if results.contains(&DrillOutcome::Invalid) || results.is_empty() {
        exit::INVALID
    } else if has_unsaved {
        exit::FAILED
    } else {
        exit::OK
    }
}

/// Prints the summary of several runs: a table if they are of different drills, and otherwise the statistics of the series.
fn summary(global: &Global, chosen: &[Drill], all: &[RunSummary], ended: Option<&OpError>) -> Result<(), OpError> {
    let series: Vec<Series> = chosen.iter().map(|drill| Series::of(&drill.name, all)).collect();
    if global.format == Format::Json {
        let ended = ended.map(|error| error.message.clone());
        let runs = Runs { format: SERIES_FORMAT.to_owned(), runs: all.to_vec(), series, ended };
        render::print_pretty_json(&runs)?;
        return Ok(());
    }
    if chosen.len() > 1 {
        render::print(&table(all));
    } else {
        series.iter().for_each(|series| render::print(&series.to_string()));
    }
    Ok(())
}

/// One line per run with its result and figures, or the reason why it was skipped.
fn table(all: &[RunSummary]) -> String {
    let mut out =
        format!("  {:24} {:9} {:>10} {:>11} {:>11} {:>5}\n", "", "result", "write gap", "new leader", "recovered", "lost");

    for run in all {
        match run {
            RunSummary::Judged { drill, result, reasons, figures, .. } => {
                let figures = figures.as_deref();
                out.push_str(&format!(
                    "  {drill:24} {:9} {:>10} {:>11} {:>11} {:>5}\n",
                    word(*result),
                    shown_micros(figures.map(|figures| micros(figures.longest_write_gap.length()))),
                    shown_micros(figures.and_then(|figures| figures.time_to_new_leader_us)),
                    shown_micros(figures.and_then(|figures| figures.time_to_full_membership_us)),
                    figures
                        .and_then(|figures| figures.lost_acknowledged_writes)
                        .map_or_else(|| "?".to_owned(), |lost| lost.to_string()),
                ));
                reasons.iter().for_each(|reason| out.push_str(&format!("      {reason}\n")));
            }
            RunSummary::Skipped { drill, reason } => out.push_str(&format!("  {drill:24} skipped: {reason}\n")),
        }
    }
    out
}

fn shown_micros(micros: Option<u64>) -> String {
    micros.map_or_else(|| "–".to_owned(), |micros| human(std::time::Duration::from_micros(micros)))
}

fn word(result: DrillOutcome) -> &'static str {
    match result {
        DrillOutcome::Pass => "pass",
        DrillOutcome::Fail => "FAIL",
        DrillOutcome::Invalid => "invalid",
    }
}

/// Whether a failed run decides the exit code although an error has followed it, such as a failed repair. If so, reports the error.
pub(super) fn report_if_outranked(error: &OpError, code_of_runs: u8, cases: &mut Vec<Case>) -> bool {
    let is_outranked = code_of_runs == exit::CHECK_FAILED && error.kind.exit_code() == exit::FAILED;
    if is_outranked {
        cases.push(Case::from(error));
        render::error(error);
    }
    is_outranked
}

/// Returns the error, or reports it here if the results have been printed as JSON: `main` would add a second document.
pub(super) fn report_error(error: OpError, printed_json: bool, cases: &mut Vec<Case>) -> Result<u8, OpError> {
    if !printed_json {
        return Err(error);
    }
    cases.push(Case::from(&error));
    render::error(&error);
    Ok(error.kind.exit_code())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_judge::history::samples::leader_kill;
    use ktcw_judge::report::series_schema;
    use ktcw_judge::verdict::judge;

    fn ran(result: DrillOutcome) -> RunSummary {
        let judgement = ktcw_judge::verdict::Judgement { result, ..judge(&leader_kill()) };
        RunSummary::of(&leader_kill(), &judgement, Some("/reports/leader-kill-1.json".to_owned()))
    }

    fn skipped() -> RunSummary {
        RunSummary::Skipped { drill: "kubelet-stop".to_owned(), reason: "it needs 1 workers".to_owned() }
    }

    #[test]
    fn a_failed_run_takes_precedence_over_an_invalid_one() {
        let of = |results: &[DrillOutcome]| exit_code(&results.iter().copied().map(ran).collect::<Vec<_>>());
        assert_eq!(of(&[DrillOutcome::Pass, DrillOutcome::Pass]), exit::OK);
        assert_eq!(of(&[DrillOutcome::Pass, DrillOutcome::Invalid]), exit::INVALID);
        assert_eq!(of(&[DrillOutcome::Invalid, DrillOutcome::Fail, DrillOutcome::Pass]), exit::CHECK_FAILED);
        assert_eq!(of(&[]), exit::INVALID);
        assert_eq!(exit_code(&[skipped()]), exit::INVALID);
        assert_eq!(exit_code(&[skipped(), ran(DrillOutcome::Pass)]), exit::OK);
    }

    #[test]
    fn a_failed_repair_does_not_hide_a_failed_run() {
        let error = OpError::failed("the fault is still active");
        let mut cases = Vec::new();
        assert!(
            !report_if_outranked(&error, exit::INVALID, &mut cases)
                && report_if_outranked(&error, exit::CHECK_FAILED, &mut cases)
        );
        assert_eq!(cases.len(), 1);
    }

    #[test]
    fn the_json_of_several_runs_matches_its_schema() {
        let runs = Runs {
            format: SERIES_FORMAT.to_owned(),
            runs: vec![ran(DrillOutcome::Pass), skipped()],
            series: vec![Series::of("leader-kill", &[ran(DrillOutcome::Pass)])],
            ended: Some("interrupted between two drills".to_owned()),
        };
        let value = serde_json::to_value(&runs).expect("prints");
        let schema = series_schema().to_value();
        let validator = jsonschema::validator_for(&schema).expect("a schema");
        let errors: Vec<String> = validator.iter_errors(&value).map(|error| error.to_string()).collect();
        assert_eq!(errors, Vec::<String>::new());
        assert_eq!(serde_json::from_value::<Runs>(value.clone()).expect("reads"), runs);
        assert_eq!(value["runs"][0]["seed"], 7);
        let mut broken = value;
        broken["runs"][0]["result"] = "green".into();
        assert!(!validator.is_valid(&broken));
    }

    #[test]
    fn an_error_after_the_first_result_prints_no_second_json_document() {
        assert_eq!(report_error(OpError::failed("c"), true, &mut Vec::new()).ok(), Some(exit::FAILED));
        assert!(report_error(OpError::failed("c"), false, &mut Vec::new()).is_err());
    }
}
