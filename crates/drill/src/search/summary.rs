//! The result of a search: what failed, and how often each fault and each pair was tried. It never says "safe".

use crate::check::coverage::{self, MissedClaims};
use crate::check::restarts::{self, Restart};
use crate::file::drill::Drill;
use crate::file::schedule::{Action, Step};
use crate::report::ReportError;
use crate::report::table::table;
use crate::search::result::{FailedCheck, limits};
use crate::search::{Run, Search, Shard};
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

/// What a search has tried and found. It never has the text of a command, which may hold a password.
#[derive(Debug, Clone, PartialEq, Serialize, Template)]
#[template(path = "search.html")]
pub struct Summary {
    /// The name in the drill file.
    pub drill: String,
    pub(crate) seed: u64,
    /// Such as `2/8`. The whole search is `1/1`.
    pub shard: String,
    /// Such as "12 schedules: 2 failed, 10 passed, 0 invalid".
    pub headline: String,
    /// In the order in which they were found.
    pub failures: Vec<FailureGroup>,
    pub(crate) coverage: Vec<Coverage>,
    /// Oldest first, without the schedules that have turned out not to apply.
    pub runs: Vec<RunRow>,
    /// The number of each schedule that has turned out not to apply → why.
    pub(crate) not_applicable: BTreeMap<u64, String>,
    /// Which pods the valid runs have hit together. `None`: there is no such run.
    pub pods: Option<coverage::Coverage>,
    /// What the runs leave open, such as pods with claims that they have not hit; one sentence each.
    pub limits: Vec<String>,
}

/// All runs that have failed the same check.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct FailureGroup {
    /// The first failed check of each of these runs has its ID.
    pub check: FailedCheck,
    /// How many schedules had run when it first failed.
    pub(crate) found_after: usize,
    /// The numbers of the schedules.
    pub(crate) schedules: BTreeSet<u64>,
    /// The run with the fewest steps.
    pub smallest: RunRow,
}

/// One schedule with its result, as the summary lists it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct RunRow {
    /// Its number, from 1.
    pub schedule: u64,
    /// The name of its pattern, "random faults", or the cell of a sweep.
    pub origin: String,
    /// As planned; the report of the run shows what was left out.
    pub steps: Vec<String>,
    /// For `drill report`. Empty: the run has no report.
    pub run: String,
    /// The verdict of this run. Another run of the same schedule may differ.
    pub result: DrillOutcome,
    /// What failed, or what makes the run invalid; one line each. Empty for a PASS.
    pub reasons: Vec<String>,
    /// The restarts of containers that no fault has caused.
    pub restarts: Vec<Restart>,
    /// Which pods its faults have hit. `None` for an invalid run.
    pub coverage: Option<coverage::Coverage>,
    /// Why its PASS says nothing about lost writes.
    pub caveat: Option<MissedClaims>,
    /// The drill file that repeats a failed run.
    pub file: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Coverage {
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
                FaultTarget::EachDataNode => "each pod with a claim in turn".to_owned(),
                FaultTarget::PodTakingWrites => "the pod that takes the writes".to_owned(),
                FaultTarget::OnePod(selector) => format!("one pod of {selector}"),
                FaultTarget::NodeOf(selector) => format!("the node of {selector}"),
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
        let row = |run @ Run { schedule, result }: &Run| RunRow {
            schedule: schedule.number,
            origin: schedule.origin.clone(),
            steps: schedule.steps.iter().map(describe).collect(),
            run: result.run.clone(),
            result: result.verdict,
            reasons: result.reasons.clone(),
            restarts: result.restarts.clone(),
            coverage: result.coverage.clone(),
            caveat: result.caveat(),
            file: search.repetition(drill, run).map(|repetition| failure_file(directory, &repetition).display().to_string()),
        };
        let (applied, skipped): (Vec<&Run>, Vec<_>) = search.runs.iter().partition(|run| run.result.not_applicable.is_none());
        let runs: Vec<RunRow> = applied.iter().copied().map(row).collect();
        let mut failures = Vec::<FailureGroup>::new();
        for (index, (run, row)) in applied.iter().zip(&runs).enumerate() {
            let Some(check) = run.result.failed.first() else { continue };
            match failures.iter_mut().find(|failure| failure.check.id == check.id) {
                Some(failure) => {
                    failure.schedules.insert(row.schedule);
                    if row.steps.len() < failure.smallest.steps.len() {
                        failure.smallest = row.clone();
                    }
                }
                None => {
                    let (check, schedules) = (check.clone(), [row.schedule].into());
                    failures.push(FailureGroup { check, found_after: index + 1, schedules, smallest: row.clone() });
                }
            }
        }
        let [failed, passed, invalid] = [DrillOutcome::Fail, DrillOutcome::Pass, DrillOutcome::Invalid]
            .map(|wanted| runs.iter().filter(|run| run.result == wanted).count());
        let headline = format!("{}: {failed} failed, {passed} passed, {invalid} invalid", counted(runs.len(), "schedule"));
        let (drill, shard) = (drill.name.clone(), search.shard.to_string());
        let not_applicable =
            skipped.iter().filter_map(|it| Some((it.schedule.number, it.result.not_applicable.clone()?))).collect();
        let results = search.runs.iter().map(|run| &run.result);
        let pods = coverage::Coverage::together(results.clone().flat_map(|result| &result.coverage));
        Summary {
            drill,
            seed: search.seed,
            shard,
            headline,
            failures,
            coverage: coverage(search),
            runs,
            not_applicable,
            pods,
            limits: limits(results),
        }
    }

    fn options(&self) -> String {
        let shard = if self.shard == Shard::ALL.to_string() { String::new() } else { format!(", shard {}", self.shard) };
        format!("seed {}{shard}", self.seed)
    }

    fn caveat(&self) -> &'static str {
        "Other schedules, and other runs of these, may still fail."
    }

    /// The summary as a page, from `templates/search.html`.
    ///
    /// # Errors
    /// [`ReportError::Page`] if the template cannot format a value, which is a bug in ktcw-vm.
    pub fn html(&self) -> Result<String, ReportError> {
        self.render().map_err(|error| ReportError::Page(error.to_string()))
    }

    /// `options`: what to add to the commands that it suggests.
    pub fn text(&self, options: &str) -> String {
        let mut out = format!("{}, {}\n{}\n", self.drill, self.options(), self.headline);
        for FailureGroup { check, schedules, smallest, .. } in &self.failures {
            let _ = writeln!(out, "\nFAIL: {}\n  found by schedule {}:", smallest.reasons.join("; "), smallest.schedule);
            out.extend(smallest.steps.iter().map(|line| format!("    {line}\n")));
            out.extend(smallest.coverage.iter().map(|coverage| format!("  it hit {}\n", coverage.describe_hit())));
            let others: Vec<_> = schedules.iter().filter(|number| **number != smallest.schedule).map(u64::to_string).collect();
            if !others.is_empty() {
                let _ = writeln!(out, "  other schedules that failed this check: {}", others.join(", "));
            }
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
        for RunRow { schedule, restarts, .. } in &self.runs {
            out.extend(
                restarts::describe(restarts)
                    .iter()
                    .map(|it| format!("\na restart that no fault caused, in schedule {schedule}: {it}\n")),
            );
        }
        let (tested, untested): (Vec<_>, Vec<_>) = self.coverage.iter().enumerate().partition(|(_, row)| row.runs > 0);
        let rows = tested.iter().map(|(nth, row)| {
            let count = |other: usize| self.coverage[other.max(*nth)].together_with[other.min(*nth)];
            let pairs = tested.iter().filter(|(other, _)| other != nth && count(*other) > 0);
            let pairs: Vec<String> = pairs.map(|(other, row)| format!("{} ({})", row.fault, count(*other))).collect();
            [row.fault.clone(), row.runs.to_string(), if pairs.is_empty() { "–".to_owned() } else { pairs.join(", ") }]
        });
        if !tested.is_empty() {
            let _ = write!(out, "\n{}", table(["fault", "runs", "combined with (runs)"], rows, 1..2));
        }
        if !untested.is_empty() {
            let _ =
                writeln!(out, "not tried: {}", untested.iter().map(|(_, row)| row.fault.as_str()).collect::<Vec<_>>().join(", "));
        }
        out.extend(self.pods.iter().map(|pods| format!("pods that were hit: {}\n", pods.describe_hit())));
        out.extend(self.limits.iter().map(|limit| format!("{limit}\n")));
        out + self.caveat() + "\n"
    }
}

fn coverage(search: &Search) -> Vec<Coverage> {
    let count = |one: &String, other: &String| {
        search.runs.iter().filter(|run| run.result.tested.contains(one) && run.result.tested.contains(other)).count()
    };
    let row = |(nth, fault): (usize, &String)| Coverage {
        fault: fault.clone(),
        runs: count(fault, fault),
        together_with: search.vocabulary[..nth].iter().map(|other| count(fault, other)).collect(),
    };
    search.vocabulary.iter().enumerate().map(row).collect()
}
