//! The result of a search: what failed, and how often each fault and each pair was tried. It never says "safe".

use crate::search::result::{FailedCheck, limits};
use crate::search::{Run, Search, Shard};
use askama::Template;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use ktcw_judge::check::coverage::{Coverage, MissedClaims};
use ktcw_judge::check::recovery_point::Loss;
use ktcw_judge::check::restarts::{self, Restart};
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::schedule::{Action, Step};
use ktcw_judge::report::ReportError;
use ktcw_judge::report::table_layout::table;
use ktcw_judge::verdict::DrillOutcome;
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
    /// The seed of the schedules.
    pub seed: u64,
    /// The part of the search, such as `2/8`. The whole search is `1/1`.
    pub shard: String,
    /// The result in one line, such as "12 schedules: 2 failed, 10 passed, 0 invalid".
    pub headline: String,
    /// The different failures, in the order in which they were found.
    pub failures: Vec<FailureGroup>,
    pub(crate) coverage: Vec<FaultCoverage>,
    /// The runs, oldest first, without those whose schedules have turned out not to apply.
    pub runs: Vec<RunRow>,
    /// The reason for each schedule that has turned out not to apply, by its number.
    pub not_applicable: BTreeMap<u64, String>,
    /// Which pods the valid runs have hit together, if there is such a run.
    pub pods: Option<Coverage>,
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
    /// Its steps as they were planned. The report of the run shows what was left out.
    pub steps: Vec<String>,
    /// The name of the run, as `drill report` takes it. It is empty if the run has no report.
    pub run: String,
    /// The verdict of this run. Another run of the same schedule may differ.
    pub result: DrillOutcome,
    /// What failed, or what makes the run invalid; one line each. Empty for a PASS.
    pub reasons: Vec<String>,
    /// The restarts of containers that no fault has caused.
    pub restarts: Vec<Restart>,
    /// The client's writes that are missing. A PASS has some if the drill's RPO accepts them.
    pub loss: Option<Loss>,
    /// Which pods its faults have hit. `None` for an invalid run.
    pub coverage: Option<Coverage>,
    /// Why its PASS says nothing about lost writes.
    pub caveat: Option<MissedClaims>,
    /// The drill file that repeats a failed run.
    pub file: Option<String>,
}

/// How often a search has tried one fault or action, alone and together with others.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct FaultCoverage {
    pub fault: String,
    /// The valid runs in which it took effect.
    pub runs: usize,
    /// For the fault of each earlier row, the number of those runs that had it too.
    pub together_with: Vec<usize>,
}

/// Describes a step, as in "at 10 s: pause-pod on replica 2 of app=db, for 60 s". It never shows the text of a command.
pub fn describe(Step { at, action }: &Step) -> String {
    let what = match action {
        Action::Command { name, .. } => name.clone().unwrap_or_else(|| "a command".to_owned()),
        Action::Fault { fault, target, hold, .. } => {
            let stall = if fault.stall_ms() > 0 { " after a disk stall" } else { "" };
            format!("{}{stall} on {}, for {hold}", fault_name(fault), describe_target(target))
        }
    };
    one_line(&format!("at {at}: {what}"))
}

/// Returns the name of the preset that a fault is, or else the `type` that it has in a drill file.
fn fault_name(fault: &Fault) -> String {
    match fault.preset_name() {
        Some(name) => name.to_owned(),
        None => json!(fault)["type"].as_str().unwrap_or_default().to_owned(),
    }
}

fn describe_target(target: &FaultTarget) -> String {
    match target {
        FaultTarget::Replicas { of, numbers } => {
            let list = numbers.iter().map(usize::to_string).collect::<Vec<_>>().join(", ");
            format!("{} {list} of {of}", if numbers.len() == 1 { "replica" } else { "replicas" })
        }
        FaultTarget::EachDataNode => "each pod with a claim in turn".to_owned(),
        FaultTarget::AllDataPods => "all pods with a claim".to_owned(),
        FaultTarget::PodTakingWrites => "the pod that takes the writes".to_owned(),
        FaultTarget::OnePod(selector) => format!("one pod of {selector}"),
        FaultTarget::NodeOf(selector) => format!("the node of {selector}"),
        // The others read well as they are written in a drill file: `{"node":"worker-0"}` becomes "node worker-0".
        other => json!(other).to_string().replace(['{', '}', '"'], "").replacen(':', " ", 1),
    }
}

/// The drill file in `directory` that repeats a failure.
pub fn failure_file(directory: &Path, repetition: &Drill) -> std::path::PathBuf {
    directory.join(format!("{}.toml", repetition.name))
}

impl Summary {
    /// Summarises the runs of a search so far. `directory` is where the drill files of its failures are.
    pub fn of(search: &Search, drill: &Drill, directory: &Path) -> Summary {
        let mut runs = Vec::new();
        let mut failures = Vec::new();
        let mut not_applicable = BTreeMap::new();
        for run in &search.runs {
            if let Some(why) = &run.result.not_applicable {
                not_applicable.insert(run.schedule.number, why.clone());
                continue;
            }
            let file = search.repetition(drill, run).map(|repetition| failure_file(directory, &repetition).display().to_string());
            let row = RunRow::new(run, file);
            if let Some(check) = run.result.failed.first() {
                add_failure(&mut failures, check, &row, runs.len() + 1);
            }
            runs.push(row);
        }
        let results = search.runs.iter().map(|run| &run.result);
        Summary {
            drill: drill.name.clone(),
            seed: search.seed,
            shard: search.shard.to_string(),
            headline: headline(&runs),
            failures,
            coverage: fault_coverage(search),
            runs,
            not_applicable,
            pods: Coverage::together(results.clone().flat_map(|result| &result.coverage)),
            limits: limits(results).into_iter().chain(search.skipped.clone()).chain(still_to_repeat(search)).collect(),
        }
    }

    fn options(&self) -> String {
        let shard = if self.shard == Shard::ALL.to_string() { String::new() } else { format!(", shard {}", self.shard) };
        format!("seed {}{shard}", self.seed)
    }

    fn caveat(&self) -> &'static str {
        "Other schedules, and other runs of these, may still fail."
    }

    /// Returns the summary as a page, from `templates/search.html`.
    ///
    /// # Errors
    /// [`ReportError::Page`] if the template cannot format a value, which is a bug in ktcw-vm.
    pub fn html(&self) -> Result<String, ReportError> {
        self.render().map_err(|error| ReportError::Page(error.to_string()))
    }

    /// Returns the summary for the terminal: the failures, the runs that proved nothing, and what was tried. `options` are added
    /// to the commands that it suggests.
    pub fn text(&self, options: &str) -> String {
        let mut out = format!("{}, {}\n{}\n", self.drill, self.options(), self.headline);
        for failure in &self.failures {
            failure.write_text(&mut out, options);
        }
        for run in self.runs.iter().filter(|run| run.result == DrillOutcome::Invalid) {
            let _ = writeln!(out, "\nINVALID, schedule {}: {}", run.schedule, run.reasons.join("; "));
        }
        for (schedule, why) in &self.not_applicable {
            let _ = writeln!(out, "\nschedule {schedule} is not applicable: {why}");
        }
        for run in &self.runs {
            for restart in restarts::describe(&run.restarts) {
                let _ = writeln!(out, "\na restart that no fault caused, in schedule {}: {restart}", run.schedule);
            }
        }
        self.write_fault_coverage(&mut out);
        if let Some(pods) = &self.pods {
            let _ = writeln!(out, "pods that were hit: {}", pods.describe_hit());
        }
        for limit in &self.limits {
            let _ = writeln!(out, "{limit}");
        }
        out + self.caveat() + "\n"
    }

    /// Writes a table of the faults that have taken effect, and a list of the others.
    fn write_fault_coverage(&self, out: &mut String) {
        let (tested, untested): (Vec<_>, Vec<_>) = self.coverage.iter().enumerate().partition(|(_, row)| row.runs > 0);
        if !tested.is_empty() {
            let rows = tested.iter().map(|(index, row)| [row.fault.clone(), row.runs.to_string(), self.combinations(*index)]);
            let _ = write!(out, "\n{}", table(["fault", "runs", "combined with (runs)"], rows, 1..2));
        }
        if !untested.is_empty() {
            let names: Vec<&str> = untested.iter().map(|(_, row)| row.fault.as_str()).collect();
            let _ = writeln!(out, "not tried: {}", names.join(", "));
        }
    }

    /// Lists the faults with which the one in this row of `coverage` has shared a run, as in "kill-pod (2), delay (1)".
    fn combinations(&self, index: usize) -> String {
        let mut others = Vec::new();
        for (other, row) in self.coverage.iter().enumerate().filter(|(other, row)| *other != index && row.runs > 0) {
            // Only the later of two rows has the count of their pair.
            let shared_runs = self.coverage[other.max(index)].together_with[other.min(index)];
            if shared_runs > 0 {
                others.push(format!("{} ({shared_runs})", row.fault));
            }
        }
        if others.is_empty() { "–".to_owned() } else { others.join(", ") }
    }
}

impl RunRow {
    fn new(Run { schedule, result }: &Run, file: Option<String>) -> RunRow {
        RunRow {
            schedule: schedule.number,
            origin: schedule.origin.clone(),
            steps: schedule.steps.iter().map(describe).collect(),
            run: result.run.clone(),
            result: result.verdict,
            reasons: result.reasons.clone(),
            restarts: result.restarts.clone(),
            loss: result.loss,
            coverage: result.coverage.clone(),
            caveat: result.caveat(),
            file,
        }
    }
}

impl FailureGroup {
    /// Writes the smallest schedule with this failure, and the command that shrinks it further, which ends with `options`.
    fn write_text(&self, out: &mut String, options: &str) {
        let FailureGroup { check, schedules, smallest, .. } = self;
        let _ = writeln!(out, "\nFAIL: {}\n  found by schedule {}:", smallest.reasons.join("; "), smallest.schedule);
        for step in &smallest.steps {
            let _ = writeln!(out, "    {step}");
        }
        if let Some(coverage) = &smallest.coverage {
            let _ = writeln!(out, "  it hit {}", coverage.describe_hit());
        }
        let others: Vec<_> = schedules.iter().filter(|number| **number != smallest.schedule).map(u64::to_string).collect();
        if !others.is_empty() {
            let _ = writeln!(out, "  other schedules that failed this check: {}", others.join(", "));
        }
        if let Some(file) = &smallest.file {
            let _ = writeln!(out, "  to shrink it: ktcw-vm drill shrink {file} --check {}{options}", check.id);
        }
    }
}

/// Adds a failed run to the group of its check, or starts that group. `runs_so_far` includes this run.
fn add_failure(groups: &mut Vec<FailureGroup>, check: &FailedCheck, row: &RunRow, runs_so_far: usize) {
    let Some(group) = groups.iter_mut().find(|group| group.check.id == check.id) else {
        let schedules = BTreeSet::from([row.schedule]);
        groups.push(FailureGroup { check: check.clone(), found_after: runs_so_far, schedules, smallest: row.clone() });
        return;
    };
    group.schedules.insert(row.schedule);
    if row.steps.len() < group.smallest.steps.len() {
        group.smallest = row.clone();
    }
}

/// Says how many earlier results are left out until their schedules have run again, if any.
fn still_to_repeat(search: &Search) -> Option<String> {
    let count = search.to_repeat.len();
    (count > 0).then(|| format!("{} from earlier calls must still run again", counted(count, "schedule")))
}

fn headline(runs: &[RunRow]) -> String {
    let [failed, passed, invalid] = [DrillOutcome::Fail, DrillOutcome::Pass, DrillOutcome::Invalid]
        .map(|verdict| runs.iter().filter(|run| run.result == verdict).count());
    format!("{}: {failed} failed, {passed} passed, {invalid} invalid", counted(runs.len(), "schedule"))
}

/// Returns one row for each fault and action that the search may try.
fn fault_coverage(search: &Search) -> Vec<FaultCoverage> {
    let rows = search.vocabulary.iter().enumerate().map(|(index, fault)| FaultCoverage {
        fault: fault.clone(),
        runs: runs_with_all(search, &[fault]),
        together_with: search.vocabulary[..index].iter().map(|other| runs_with_all(search, &[fault, other])).collect(),
    });
    rows.collect()
}

/// Counts the runs that have tested all of these faults.
fn runs_with_all(search: &Search, faults: &[&String]) -> usize {
    search.runs.iter().filter(|run| faults.iter().all(|fault| run.result.tested.contains(*fault))).count()
}
