//! The rows of a report's timeline: etcd members, steps of the schedule, probes, the client's writes, pods and events.

use crate::check::etcd::members::{Condition, Lane};
use crate::check::excuse::{DISCONNECTED, STALLED};
use crate::file::application::Consistency;
use crate::history::application::ApplicationHistory;
use crate::history::attempts::Attempt;
use crate::history::failure::Blame;
use crate::history::log::LogLine;
use crate::history::note::Note;
use crate::history::pods::{Frame, PodState};
use crate::history::record::Record;
use crate::history::step::StepRecord;
use crate::report::Report;
use ktcw_fault::model::clock::{At, Gap};
use std::collections::BTreeMap;
use std::fmt::Display;

/// The row for the logs divides the run into this many parts.
const LOG_TICKS: u128 = 200;

/// One row of a timeline.
pub struct Row {
    pub(crate) name: String,
    pub(crate) bars: Vec<Bar>,
}

impl Row {
    /// Shows these bars.
    pub fn new(name: &str, bars: impl IntoIterator<Item = Bar>) -> Row {
        row(name, bars)
    }

    /// Shows the roles of an etcd member.
    pub fn of_member(name: &str, lanes: &[Lane]) -> Row {
        row(name, lanes.iter().map(|lane| member_bar(name, lane)))
    }

    /// Shows the result of each attempt until the next one begins.
    pub fn of_attempts(name: &str, attempts: &[Attempt]) -> Row {
        row(name, attempt_bars(attempts))
    }

    /// Shows a tick for each note.
    pub fn of_notes(name: &str, notes: &[Note]) -> Row {
        row(name, notes.iter().map(|note| bar(note.at, note.at, "neutral", &note.text)))
    }
}

/// A stretch of time in a row.
#[derive(Debug, Clone)]
pub struct Bar {
    /// When it begins and ends.
    pub time: Gap,
    /// A class in `templates/timeline.css`.
    pub class: &'static str,
    /// What it means.
    pub tooltip: String,
    /// A text that is written on the bar, if that is wide enough.
    pub label: Option<String>,
}

fn bar(from: At, to: At, class: &'static str, tooltip: impl Display) -> Bar {
    Bar { time: Gap { from, to }, class, tooltip: tooltip.to_string(), label: None }
}

fn row(name: impl Display, bars: impl IntoIterator<Item = Bar>) -> Row {
    Row { name: name.to_string(), bars: joined(bars) }
}

/// Joins neighbours that look the same, so that long runs stay small.
fn joined(bars: impl IntoIterator<Item = Bar>) -> Vec<Bar> {
    let mut joined: Vec<Bar> = Vec::new();
    for bar in bars {
        match joined.last_mut() {
            Some(last) if last.time.to == bar.time.from && last.class == bar.class && last.tooltip == bar.tooltip => {
                last.time.to = bar.time.to;
            }
            _ => joined.push(bar),
        }
    }
    joined
}

/// Returns the rows from top to bottom: the steps, the etcd members, the application, and the problems of ktcw-vm itself.
pub(crate) fn rows(report: &Report) -> Vec<Row> {
    let Report { record, judgement, .. } = report;
    let mut rows: Vec<Row> = record.steps.iter().filter_map(step_row).collect();
    if record.has_rounds() {
        rows = vec![row("rounds", rows.into_iter().flat_map(|row| row.bars))];
    }
    for (index, lanes) in judgement.etcd.iter().flat_map(|etcd| &etcd.lanes).enumerate() {
        rows.push(Row::of_member(&record.member_name(index), lanes));
    }
    if let Some(application) = &record.application {
        rows.extend(application_rows(report, application));
    }
    rows.extend(own_problems_row(record));
    rows
}

/// Returns `None` if the step has not been completed.
fn step_row(step: &StepRecord) -> Option<Row> {
    let span = step.span()?;
    let stall = step.stalled().map(|time| bar(time.from, time.to, "neutral", "the disks stall before the cut"));
    let active = bar(span.from, span.to, if step.fault.is_some() { "ink" } else { "neutral" }, &step.title);
    Some(row(&step.title, stall.into_iter().chain([active])))
}

/// Returns the rows for the probes and clients, for lost writes and stale reads, and for pods, logs and events.
fn application_rows(Report { record, judgement, .. }: &Report, application: &ApplicationHistory) -> Vec<Row> {
    let mut rows = Vec::new();
    for (index, (limits, attempts)) in record.drill.series().iter().zip(&application.attempts).enumerate() {
        rows.push(Row::of_attempts(&limits.name, attempts));
        let lost: Vec<Bar> = application.lost_by(index).flat_map(|lost| attempt_bars(std::slice::from_ref(lost))).collect();
        rows.extend((!lost.is_empty()).then(|| row("its kept connections", lost)));
    }
    if let Some(findings) = &judgement.data {
        let lost = findings.missing().filter_map(|value| application.writes.add_of(value));
        rows.push(row("lost writes", lost.map(|add| bar(add.sent, add.answered.unwrap_or(add.sent), "bad", "lost"))));
    }
    if record.drill.client.as_ref().is_some_and(|client| client.reads == Some(Consistency::Linearizable)) {
        let stale = application.writes.stale_reads().into_iter();
        rows.push(row("stale reads", stale.map(|stale| bar(stale.read.sent, stale.read.answered, "bad", "stale"))));
    }
    rows.extend(pod_rows(&application.frames, record.marks.measured().to));
    rows.extend(log_row(&application.followed_logs, record.marks.measured()));
    rows.push(Row::of_notes("Kubernetes events", &application.events));
    rows
}

/// Shows when ktcw-vm was paused or disconnected. Returns `None` if it never was.
fn own_problems_row(record: &Record) -> Option<Row> {
    let mut bars: Vec<Bar> = record.host.stalls.iter().map(|gap| bar(gap.from, gap.to, "odd", STALLED)).collect();
    let disconnected = record.application.iter().flat_map(|application| &application.disconnected);
    bars.extend(disconnected.map(|gap| bar(gap.from, gap.to, "odd", DISCONNECTED)));
    (!bars.is_empty()).then(|| row("ktcw-vm itself", bars))
}

/// Draws a tick for the last line in each part of the run. The slider shows the other lines.
fn log_row(lines: &[LogLine], run: Gap) -> Option<Row> {
    let part = |line: &LogLine| line.at.since(run.from).as_micros() * LOG_TICKS / run.length().as_micros().max(1);
    let ticks = lines.chunk_by(|a, b| part(a) == part(b)).filter_map(<[_]>::last).filter(|line| line.at <= run.to);
    (!lines.is_empty())
        .then(|| row("logs", ticks.map(|line| bar(line.at, line.at, "neutral", format!("{}: {}", line.source, line.text)))))
}

fn member_bar(name: &str, lane: &Lane) -> Bar {
    let (class, does) = match lane.condition {
        Condition::Leader => ("leader", "leads"),
        Condition::Follower => ("follower", "follows"),
        Condition::Learner => ("learner", "is a learner"),
        Condition::Leaderless => ("leaderless", "knows no leader"),
        Condition::Away => ("away", "does not respond"),
    };
    let term = if lane.condition == Condition::Away { String::new() } else { format!(" in term {}", lane.term) };
    let label = (lane.condition == Condition::Leader).then(|| format!("term {}", lane.term));
    Bar { label, ..bar(lane.from, lane.to, class, format!("{name} {does}{term}")) }
}

/// Draws the result of each attempt until the next one begins.
pub(crate) fn attempt_bars(attempts: &[Attempt]) -> Vec<Bar> {
    joined(attempts.iter().enumerate().map(|(index, attempt)| {
        let to = attempts.get(index + 1).map_or(attempt.ended, |next| next.sent);
        match &attempt.failure {
            None => bar(attempt.sent, to, "good", "passes"),
            Some(failure) => bar(attempt.sent, to, if failure.blame == Blame::KtcwVm { "odd" } else { "bad" }, failure),
        }
    }))
}

/// Returns a row for each pod name, with a tick wherever that pod was restarted or replaced.
fn pod_rows(frames: &[Frame], end: At) -> impl Iterator<Item = Row> {
    let mut pods: BTreeMap<&String, (&PodState, Vec<Bar>)> = BTreeMap::new();
    for (index, frame) in frames.iter().enumerate() {
        let to = frames.get(index + 1).map_or(end, |next| next.at);
        for pod in &frame.pods {
            let (before, bars) = pods.entry(&pod.name).or_insert((pod, Vec::new()));
            let (class, status) = if pod.ready { ("good", pod.status.clone()) } else { ("bad", pod.describe_status()) };
            bars.push(bar(frame.at, to, class, format!("{status} on {}", pod.node)));
            if pod.restarts > before.restarts || pod.uid != before.uid {
                bars.push(bar(frame.at, frame.at, "ink", "restarted"));
            }
            *before = pod;
        }
    }
    pods.into_iter().map(|(name, (_, bars))| row(format!("pod {name}"), bars))
}
