//! The result of a search: what failed, and how often each fault and each pair was tried. It never says "safe".

use crate::check::restarts::Restart;
use crate::file::drill::Drill;
use crate::file::schedule::{Action, Step};
use crate::report::ReportError;
use crate::search::trial::FailedCheck;
use crate::search::{Search, Shard, Tried};
use crate::verdict::DrillOutcome;
use askama::Template;
use ktcw_fault::model::target::FaultTarget;
use ktcw_model::plural::counted;
use ktcw_model::sanitize::one_line;
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

/// It has no text of a command.
#[derive(Debug, Clone, PartialEq, Serialize, Template)]
#[template(path = "search.html")]
pub struct Summary {
    pub drill: String,
    pub seed: u64,
    pub shard: String,
    /// Such as "12 schedules: 2 failed, 10 passed, 0 invalid".
    pub headline: String,
    /// In the order in which they were found.
    pub failures: Vec<Failure>,
    pub coverage: Vec<Coverage>,
    pub runs: Vec<Run>,
    /// The number of each schedule that has turned out not to apply → why.
    pub not_applicable: BTreeMap<u64, String>,
}

/// All runs that have failed the same check.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Failure {
    pub check: FailedCheck,
    /// How many schedules had run when it first failed.
    pub found_after: usize,
    /// The numbers of the schedules.
    pub schedules: BTreeSet<u64>,
    /// The run with the fewest steps.
    pub smallest: Run,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Run {
    pub schedule: u64,
    pub origin: String,
    /// As planned; the report of the run shows what was left out.
    pub steps: Vec<String>,
    pub run: String,
    pub result: DrillOutcome,
    pub reasons: Vec<String>,
    pub restarts: Vec<Restart>,
    /// The drill file that repeats a failed run.
    pub file: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Coverage {
    pub fault: String,
    /// The valid runs in which it took effect.
    pub runs: usize,
    /// Those that also had the fault of an earlier row, for each such row.
    pub together_with: Vec<usize>,
}

/// Such as "at 10 s: pause-pod on replica 2 of app=db, for 60 s".
pub fn describe(Step { at, action }: &Step) -> String {
    let what = match action {
        Action::Command { name, .. } => name.clone().unwrap_or_else(|| "a command".to_owned()),
        Action::Fault { fault, target, hold, .. } => {
            let name =
                fault.preset_name().map_or_else(|| json!(fault)["type"].as_str().unwrap_or_default().to_owned(), str::to_owned);
            let target = match target {
                FaultTarget::Replicas { of, numbers } => {
                    let list = numbers.iter().map(usize::to_string).collect::<Vec<_>>().join(", ");
                    format!("{} {list} of {of}", if numbers.len() == 1 { "replica" } else { "replicas" })
                }
                other => json!(other).to_string().replace(['{', '}', '"'], "").replacen(':', " ", 1),
            };
            let stall = if fault.stall_ms() > 0 { " after a disk stall" } else { "" };
            format!("{name}{stall} on {target}, for {hold}")
        }
    };
    one_line(&format!("at {at}: {what}"))
}

/// The drill file in `directory` that repeats a failure.
pub fn failure_file(directory: &Path, repetition: &Drill) -> std::path::PathBuf {
    directory.join(format!("{}.toml", repetition.name))
}

impl Summary {
    /// `directory`: where the files of the failures are.
    pub fn of(search: &Search, drill: &Drill, directory: &Path) -> Summary {
        let run = |tried @ Tried { schedule, trial }: &Tried| Run {
            schedule: schedule.number,
            origin: schedule.origin.clone(),
            steps: schedule.steps.iter().map(describe).collect(),
            run: trial.run.clone(),
            result: trial.result,
            reasons: trial.reasons.clone(),
            restarts: trial.restarts.clone(),
            file: search.repetition(drill, tried).map(|repetition| failure_file(directory, &repetition).display().to_string()),
        };
        let (applied, skipped): (Vec<&Tried>, Vec<_>) =
            search.tried.iter().partition(|tried| tried.trial.not_applicable.is_none());
        let runs: Vec<Run> = applied.iter().copied().map(run).collect();
        let mut failures = Vec::<Failure>::new();
        for (index, (tried, run)) in applied.iter().zip(&runs).enumerate() {
            let Some(check) = tried.trial.failed.first() else { continue };
            match failures.iter_mut().find(|failure| failure.check.id == check.id) {
                Some(failure) => {
                    failure.schedules.insert(run.schedule);
                    if run.steps.len() < failure.smallest.steps.len() {
                        failure.smallest = run.clone();
                    }
                }
                None => {
                    let (check, schedules) = (check.clone(), [run.schedule].into());
                    failures.push(Failure { check, found_after: index + 1, schedules, smallest: run.clone() });
                }
            }
        }
        let [failed, passed, invalid] = [DrillOutcome::Fail, DrillOutcome::Pass, DrillOutcome::Invalid]
            .map(|wanted| runs.iter().filter(|run| run.result == wanted).count());
        let headline = format!("{}: {failed} failed, {passed} passed, {invalid} invalid", counted(runs.len(), "schedule"));
        let (drill, shard) = (drill.name.clone(), search.shard.to_string());
        let not_applicable =
            skipped.iter().filter_map(|it| Some((it.schedule.number, it.trial.not_applicable.clone()?))).collect();
        Summary { drill, seed: search.seed, shard, headline, failures, coverage: coverage(search), runs, not_applicable }
    }

    fn options(&self) -> String {
        let shard = if self.shard == Shard::ALL.to_string() { String::new() } else { format!(", shard {}", self.shard) };
        format!("seed {}{shard}", self.seed)
    }

    fn caveat(&self) -> &'static str {
        "Other schedules, and other runs of these, may still fail."
    }

    pub fn html(&self) -> Result<String, ReportError> {
        self.render().map_err(|error| ReportError::Page(error.to_string()))
    }

    /// `options`: what to add to the commands that it suggests.
    pub fn text(&self, options: &str) -> String {
        let mut out = format!("{}, {}\n{}\n", self.drill, self.options(), self.headline);
        for Failure { check, schedules, found_after, smallest, .. } in &self.failures {
            let (count, after) = (counted(schedules.len(), "schedule"), counted(*found_after, "schedule"));
            let _ = writeln!(out, "\nFAIL in {count}, first after {after}: {}", smallest.reasons.join("; "));
            out.extend(smallest.steps.iter().map(|line| format!("  {line}\n")));
            out.extend(
                smallest
                    .file
                    .iter()
                    .map(|file| format!("  to shrink it: ktcw-vm drill shrink {file} --check {}{options}\n", check.id)),
            );
        }
        for run in self.runs.iter().filter(|run| run.result == DrillOutcome::Invalid) {
            let _ = writeln!(out, "\nINVALID, schedule {}: {}", run.schedule, run.reasons.join("; "));
        }
        for (schedule, why) in &self.not_applicable {
            let _ = writeln!(out, "\nschedule {schedule} is not applicable: {why}");
        }
        for Run { schedule, restarts, .. } in &self.runs {
            out.extend(
                restarts
                    .iter()
                    .map(|it| format!("\na restart that no fault caused, in schedule {schedule}: {}\n", it.with_log())),
            );
        }
        let (tested, untested): (Vec<_>, Vec<_>) = self.coverage.iter().enumerate().partition(|(_, row)| row.runs > 0);
        let width = tested.iter().map(|(_, row)| row.fault.chars().count()).max().unwrap_or(0);
        out.extend(tested.first().map(|_| format!("\n{:width$}  runs  together with\n", "")));
        for (nth, row) in &tested {
            let count = |other: usize| self.coverage[other.max(*nth)].together_with[other.min(*nth)];
            let pairs = tested.iter().filter(|(other, _)| other != nth && count(*other) > 0);
            let pairs: Vec<String> = pairs.map(|(other, row)| format!("{} {}", row.fault, count(*other))).collect();
            let _ = writeln!(
                out,
                "{:width$}  {:4}  {}",
                row.fault,
                row.runs,
                if pairs.is_empty() { "–".to_owned() } else { pairs.join(", ") }
            );
        }
        if !untested.is_empty() {
            let _ =
                writeln!(out, "not tried: {}", untested.iter().map(|(_, row)| row.fault.as_str()).collect::<Vec<_>>().join(", "));
        }
        out + self.caveat() + "\n"
    }
}

fn coverage(search: &Search) -> Vec<Coverage> {
    let count = |one: &String, other: &String| {
        search.tried.iter().filter(|tried| tried.trial.tested.contains(one) && tried.trial.tested.contains(other)).count()
    };
    let row = |(nth, fault): (usize, &String)| Coverage {
        fault: fault.clone(),
        runs: count(fault, fault),
        together_with: search.vocabulary[..nth].iter().map(|other| count(fault, other)).collect(),
    };
    search.vocabulary.iter().enumerate().map(row).collect()
}
