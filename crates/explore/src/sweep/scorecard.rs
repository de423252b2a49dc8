//! The result of a sweep: for each fault, how long the application was down and how much it lost. It is printed as text, as a page
//! and as Markdown, all from the same rows.

use super::score::Score;
use super::summary::summary;
use super::{Entry, WRITE_POD};
use crate::search::damage::rounded;
use crate::search::result::{RunResult, limits};
use crate::search::summary::failure_file;
use askama::Template;
use ktcw_judge::check::excuse::OVERLOADED;
use ktcw_judge::check::restarts;
use ktcw_judge::report::ReportError;
use ktcw_judge::report::table_layout::table;
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::plural::counted;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

/// The directory beside the page that has the timelines of its runs.
const TIMELINES: &str = "runs";

/// The three columns of each drill.
const FIGURES: [&str; 3] = ["verdict", "outage", "lost"];

/// The results of a sweep so far. It never has the text of a command, which may hold a password.
#[derive(Template)]
#[template(path = "scorecard.html")]
pub struct Scorecard {
    /// One for each drill, in the order of the command line.
    pub columns: Vec<Column>,
    /// The rows with a run, the failures first.
    rows: Vec<Row>,
    /// The details of the cells that have any, in the order of the rows.
    remarks: Vec<Remark>,
}

/// What a sweep says about one drill as a whole.
pub struct Column {
    /// The name in the drill file.
    pub drill: String,
    /// One sentence with the verdicts, the worst figures, and what was not tried.
    pub summary: String,
    /// What its runs together leave open; one sentence each.
    pub limits: Vec<String>,
    /// Each reason why faults do not apply, after the names of those faults.
    not_applicable: Vec<String>,
}

/// One fault on one role.
struct Row {
    fault: String,
    hits: String,
    /// One for each drill. It is `None` if that drill has no run of this row.
    scores: Vec<Option<Score>>,
}

/// Why a cell has not passed, and the restarts that its fault does not explain.
struct Remark {
    title: String,
    lines: Vec<String>,
    /// The drill file that repeats its failure.
    file: Option<String>,
}

/// The cells of one drill.
pub struct DrillCells<'a> {
    /// Those that the user has asked for.
    pub wanted: Vec<Entry<'a>>,
    /// All others.
    pub left_out: Vec<Entry<'a>>,
    /// The control run that has ended the drill's sweep, because it has not passed.
    pub failed_control: Option<&'a RunResult>,
}

/// The path of a run's timeline, relative to the page of its sweep.
pub(crate) fn timeline_path(run: &str) -> PathBuf {
    Path::new(TIMELINES).join(format!("{run}.html"))
}

impl Column {
    /// Returns `None` if the user has asked for none of the drill's cells.
    fn of(DrillCells { wanted, left_out, failed_control }: &DrillCells) -> Option<Column> {
        let mut faults_by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for entry in wanted {
            if let Some(why) = entry.not_applicable() {
                faults_by_reason.entry(why).or_default().push(&entry.cell.fault);
            }
        }
        faults_by_reason.values_mut().for_each(Vec::dedup);
        let runs: Vec<_> = wanted.iter().flat_map(|entry| entry.results()).collect();
        Some(Column {
            drill: wanted.first()?.drill.name.clone(),
            summary: summary(wanted, left_out, *failed_control),
            limits: limits(runs.into_iter()).into_iter().chain(busy_host(wanted)).collect(),
            not_applicable: faults_by_reason.iter().map(|(why, faults)| format!("{}: {why}", faults.join(", "))).collect(),
        })
    }
}

/// Explains the mark on outages that the host can explain. Returns `None` if no row has it.
fn busy_host(entries: &[Entry]) -> Option<String> {
    let delays_us: Vec<u64> = entries.iter().filter_map(|entry| Score::of(*entry)?.damage?.outage?.host_delay_us).collect();
    let longest = rounded(*delays_us.iter().max()?);
    let rows = counted(delays_us.len(), "row");
    Some(format!(
        "{OVERLOADED} in {rows}, which explains up to {longest} of an outage; on an idle host, it may be that much shorter"
    ))
}

impl Row {
    /// `entries` are the cells with a run that have the same fault and role.
    fn of(entries: &[Entry], columns: &[Column]) -> Row {
        let cell = entries[0].cell;
        let hits = entries[0].hits();
        let have_same_hits = entries.iter().all(|entry| entry.hits() == hits);
        let score = |column: &Column| Score::of(*entries.iter().find(|entry| entry.drill.name == column.drill)?);
        Row {
            fault: cell.fault.clone(),
            hits: if have_same_hits { hits } else { cell.role.clone() },
            scores: columns.iter().map(score).collect(),
        }
    }

    fn texts(&self) -> Vec<String> {
        let mut texts = vec![self.fault.clone(), self.hits.clone()];
        for score in &self.scores {
            match score {
                Some(score) => texts.extend([score.verdict_text(), score.outage_text(), score.lost_text()]),
                None => texts.extend(["–", "", ""].map(str::to_owned)),
            }
        }
        texts
    }
}

impl Remark {
    fn of(entry: Entry, directory: &Path) -> Option<Remark> {
        let mut lines = entry.worst_run()?.reasons.clone();
        let restarts = restarts::describe(entry.results().flat_map(|run| &run.restarts));
        lines.extend(restarts.iter().map(|restart| format!("a restart that no fault caused: {restart}")));
        let file = entry.repetition().map(|drill| failure_file(directory, &drill).display().to_string());
        (!lines.is_empty()).then(|| Remark { title: entry.title(), lines, file })
    }

    /// Its lines, and then the command that repeats the failure, with `options` at its end.
    fn lines_with_command(&self, options: &str) -> Vec<String> {
        let command = self.file.as_ref().map(|file| format!("to repeat it: ktcw-vm drill run {file}{options}"));
        self.lines.iter().cloned().chain(command).collect()
    }
}

/// Groups the cells with a run into rows. Failures come first, then invalid rows, and otherwise they keep the order of their runs.
fn grouped<'a>(drills: &[DrillCells<'a>]) -> Vec<Vec<Entry<'a>>> {
    let mut rows: Vec<Vec<Entry>> = Vec::new();
    for &entry in drills.iter().flat_map(|drill| &drill.wanted).filter(|entry| entry.worst_run().is_some()) {
        let is_same_row = |row: &&mut Vec<Entry>| row[0].cell.fault == entry.cell.fault && row[0].cell.role == entry.cell.role;
        match rows.iter_mut().find(is_same_row) {
            Some(row) => row.push(entry),
            None => rows.push(vec![entry]),
        }
    }
    rows.sort_by_key(|row| {
        let has = |verdict| row.iter().flat_map(|entry| entry.results()).any(|run| run.verdict == verdict);
        (Reverse(has(DrillOutcome::Fail)), Reverse(has(DrillOutcome::Invalid)), row[0].rank())
    });
    rows
}

impl Scorecard {
    /// `directory` is where the drill files of the failures are.
    pub fn of(drills: &[DrillCells], directory: &Path) -> Scorecard {
        let columns: Vec<Column> = drills.iter().filter_map(Column::of).collect();
        let groups = grouped(drills);
        Scorecard {
            rows: groups.iter().map(|entries| Row::of(entries, &columns)).collect(),
            remarks: groups.iter().flatten().filter_map(|entry| Remark::of(*entry, directory)).collect(),
            columns,
        }
    }

    /// With several drills, their names stand in place of "verdict".
    fn header(&self) -> Vec<&str> {
        let mut header = vec!["fault", "hits"];
        let [verdict, outage, lost] = FIGURES;
        for column in &self.columns {
            header.extend([if self.columns.len() > 1 { column.drill.as_str() } else { verdict }, outage, lost]);
        }
        header
    }

    fn title(&self) -> String {
        format!("Sweep of {}", self.columns.iter().map(|column| column.drill.as_str()).collect::<Vec<_>>().join(" and "))
    }

    /// Returns the scorecard for the terminal. The table comes last, so that it stays on the screen. `options` are added to the commands
    /// that it suggests.
    pub fn text(&self, options: &str) -> String {
        let mut out = String::new();
        for remark in &self.remarks {
            let _ = writeln!(out, "\n{}\n  {}", remark.title, remark.lines_with_command(options).join("\n  "));
        }
        for Column { drill, limits, not_applicable, .. } in &self.columns {
            for (heading, lines) in [("not applicable", not_applicable), ("what the sweep leaves open", limits)] {
                if !lines.is_empty() {
                    let _ = writeln!(out, "\n{drill}, {heading}\n  {}", lines.join("\n  "));
                }
            }
        }
        if !self.rows.is_empty() {
            let _ = write!(out, "\n{}", table(self.header(), self.rows.iter().map(Row::texts), 3..4));
        }
        for Column { drill, summary, .. } in &self.columns {
            let _ = writeln!(out, "\n{drill}: {summary}");
        }
        out
    }

    /// Returns the scorecard as GitHub's Markdown, for a pull request or the summary of a CI job.
    pub fn markdown(&self) -> String {
        let mut out = format!("## {}\n", escaped(&self.title()));
        for Column { drill, summary, .. } in &self.columns {
            let _ = writeln!(out, "\n**{}**: {}", escaped(drill), escaped(summary));
        }
        if !self.rows.is_empty() {
            let _ = writeln!(out, "\n{}\n|---|---|{}", markdown_row(&self.header()), "---|--:|---|".repeat(self.columns.len()));
        }
        for row in &self.rows {
            let _ = writeln!(out, "{}", markdown_row(&row.texts()).replace("| FAIL", "| **FAIL**"));
        }
        for remark in &self.remarks {
            write_markdown_list(&mut out, &remark.title, &remark.lines_with_command(""));
        }
        for Column { drill, limits, not_applicable, .. } in &self.columns {
            write_markdown_list(&mut out, &format!("{drill}, not applicable"), not_applicable);
            write_markdown_list(&mut out, &format!("{drill}, what the sweep leaves open"), limits);
        }
        out
    }

    /// Returns the scorecard as a page, from `templates/scorecard.html`. Each verdict links to the [`timeline_path`] of its worst run.
    ///
    /// # Errors
    /// [`ReportError::Page`] if the template cannot format a value, which is a bug in ktcw-vm.
    pub fn html(&self) -> Result<String, ReportError> {
        self.render().map_err(|error| ReportError::Page(error.to_string()))
    }
}

impl Entry<'_> {
    /// What its runs hit: the pod that has taken the writes if they were aimed at it or have hit only it, or else its role.
    pub fn hits(self) -> String {
        let hit = self.coverage().map(|coverage| coverage.hit).unwrap_or_default();
        let writing: Vec<_> = hit.iter().filter(|pod| pod.takes_writes == Some(true)).collect();
        match writing[..] {
            [pod] if hit.len() == 1 || self.cell.role == WRITE_POD => format!("{}, takes the writes", pod.name),
            _ => self.cell.role.clone(),
        }
    }
}

fn markdown_row(cells: &[impl AsRef<str>]) -> String {
    format!("| {} |", cells.iter().map(|cell| escaped(cell.as_ref())).collect::<Vec<_>>().join(" | "))
}

fn write_markdown_list(out: &mut String, heading: &str, items: &[String]) {
    if !items.is_empty() {
        let _ = writeln!(out, "\n**{}**\n", escaped(heading));
    }
    for item in items {
        // The further lines of an item quote a log, so each becomes an item below it.
        let lines: Vec<String> = item.lines().map(|line| escaped(line.trim())).collect();
        let _ = writeln!(out, "- {}", lines.join("\n  - "));
    }
}

/// Keeps what an application has printed from being read as Markdown or HTML.
fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if "\\`*_[]<>|~&".contains(character) {
            escaped.push('\\');
        }
        escaped.push(if character == '\n' { ' ' } else { character });
    }
    escaped
}
