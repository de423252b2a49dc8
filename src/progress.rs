//! Shows progress events: as progress bars on a terminal, otherwise as log lines or JSON lines.

use indicatif::{MultiProgress, ProgressBar, ProgressState, ProgressStyle};
use ktcw_model::event::{Event, Stage, Verdict};
use ktcw_model::host_time;
use ktcw_model::spec::NodeName;
use ktcw_model::timings::Timings;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinHandle;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// One line per node with its current step and the time that has taken so far.
    Bars,
    Lines,
    Json,
}

impl Mode {
    /// The mode for text output: bars on a terminal, unless `$NO_PROGRESS` is set.
    pub(crate) fn for_text() -> Mode {
        if std::io::stderr().is_terminal() && std::env::var_os("NO_PROGRESS").is_none() { Mode::Bars } else { Mode::Lines }
    }
}

/// How often log lines repeat the estimate. Without them, a step of an emulated cluster is silent for minutes.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);

/// Shows events until the channel closes. Returns how long each step took.
pub(crate) fn show(mode: Mode, mut events: UnboundedReceiver<Event>) -> JoinHandle<Timings> {
    tokio::spawn(async move {
        let mut view = View::new(mode);
        let mut reminders = host_time::interval(REMINDER_INTERVAL);
        reminders.reset();
        loop {
            tokio::select! {
                received = events.recv() => match received {
                    Some(event) => view.handle(&event),
                    None => return view.finish(),
                },
                _ = reminders.tick() => view.remind(),
            }
        }
    })
}

/// What the display of progress remembers between events.
struct View {
    mode: Mode,
    begin: Instant,
    timings: Timings,
    /// The bars exist only in [`Mode::Bars`].
    bars: Option<Bars>,
    estimate: Option<Estimate>,
}

impl View {
    fn new(mode: Mode) -> View {
        let begin = host_time::now();
        View { mode, begin, timings: Timings::default(), bars: (mode == Mode::Bars).then(Bars::new), estimate: None }
    }

    /// Records an event, revises the estimate, and shows the event.
    fn handle(&mut self, event: &Event) {
        self.timings.record(event, self.begin.elapsed());
        if let Some(revised) = Estimate::after(event, self.begin.elapsed(), self.estimate) {
            self.estimate = Some(revised);
            if let Some(bars) = &mut self.bars {
                bars.show_estimate(self.begin.elapsed(), revised);
            }
        }
        if self.mode == Mode::Json {
            write_line(&mut std::io::stdout(), &json(event, self.begin.elapsed()));
            return;
        }
        if is_detail(event) && !tracing::enabled!(tracing::Level::DEBUG) {
            return;
        }
        if let Some(bars) = &mut self.bars {
            bars.handle(event);
        } else if let Some(line) = line(event) {
            log(self.begin.elapsed(), &line);
        }
    }

    /// Repeats the estimate as a log line. The bars show it all the time.
    fn remind(&self) {
        if self.mode == Mode::Lines
            && let Some(estimate) = self.estimate
        {
            log(self.begin.elapsed(), &estimate.time_left(self.begin.elapsed()));
        }
    }

    fn finish(self) -> Timings {
        if let Some(bars) = self.bars {
            bars.finish();
        }
        self.timings
    }
}

/// Whether only `-v` shows an event. Checks fail while a cluster starts; the command prints their final results.
fn is_detail(event: &Event) -> bool {
    matches!(event, Event::StepDetail { .. } | Event::Checked { .. })
}

/// When the work on the VMs began and is expected to end, both counted from the start of the command.
#[derive(Clone, Copy)]
struct Estimate {
    begin: Duration,
    end: Duration,
}

impl Estimate {
    /// The new estimate, if the event changes it. The first one is rough, so the actual progress
    /// replaces it.
    fn after(event: &Event, now: Duration, current: Option<Estimate>) -> Option<Estimate> {
        // These shares were measured with emulated clusters of four and five VMs.
        let percent_done = match event {
            Event::Estimate { remaining } => return Some(Estimate { begin: now, end: now + *remaining }),
            Event::StageFinished { stage: Stage::Etcd, changed: true, .. } => 36,
            Event::StageStarted { stage: Stage::Verify } => 93,
            _ => return None,
        };
        current.map(|Estimate { begin, .. }| Estimate { begin, end: begin + now.saturating_sub(begin) * 100 / percent_done })
    }

    fn time_left(self, now: Duration) -> String {
        match self.end.saturating_sub(now).as_secs().div_ceil(60) {
            0 => "taking longer than estimated".to_owned(),
            minutes => format!("about {minutes} min left"),
        }
    }
}

fn log(at: Duration, line: &str) {
    write_line(&mut std::io::stderr(), &format!("{:>7.1}s  {line}", at.as_secs_f64()));
}

/// Ignores write errors: a closed pipe must not stop the operation.
fn write_line(to: &mut dyn Write, text: &str) {
    let _ = writeln!(to, "{text}");
    let _ = to.flush();
}

/// An event as a JSON line, `{"at_ms": …, "event": …, …}`, with its durations in milliseconds.
fn json(event: &Event, at: Duration) -> String {
    let mut value = serde_json::to_value(event).unwrap_or_default();
    if let Some(object) = value.as_object_mut() {
        for field in ["elapsed", "remaining"] {
            if let Some(elapsed) = object.remove(field) {
                let seconds = elapsed.get("secs").and_then(serde_json::Value::as_u64).unwrap_or(0);
                let nanos = elapsed.get("nanos").and_then(serde_json::Value::as_u64).unwrap_or(0);
                object.insert(format!("{field}_ms"), (seconds * 1000 + nanos / 1_000_000).into());
            }
        }
        let at = u64::try_from(at.as_millis()).unwrap_or(u64::MAX);
        object.insert("at_ms".to_owned(), at.into());
    }
    value.to_string()
}

/// The log line for an event. `None` for events that only matter live, such as steps that changed nothing.
fn line(event: &Event) -> Option<String> {
    Some(match event {
        Event::StageStarted { stage } => format!("── {stage}"),
        Event::StageFinished { stage, elapsed, changed } => {
            let changed = if *changed { "" } else { ", nothing changed" };
            format!("── {stage}: {:.1} s{changed}", elapsed.as_secs_f64())
        }
        Event::StepStarted { .. } | Event::Estimate { .. } => return None,
        Event::StepStatus { node, status, .. } | Event::StepDetail { node, detail: status, .. } => {
            format!("{:<14} … {status}", label(node.as_ref()))
        }
        Event::StepFinished { node, step, elapsed, changed: true, .. } => {
            format!("{:<14} ✓ {step} ({:.1} s)", label(node.as_ref()), elapsed.as_secs_f64())
        }
        Event::StepFinished { .. } => return None,
        Event::StepFailed { node, step, error, .. } => format!("{:<14} ✗ {step}: {error}", label(node.as_ref())),
        Event::Checked { check, node, verdict, evidence } if *verdict != Verdict::Pass => {
            format!("{:<14} {verdict} {check}: {evidence}", label(node.as_ref()))
        }
        Event::Checked { .. } => return None,
        Event::Note { text } => text.clone(),
    })
}

/// The node that an event concerns, or else the cluster.
fn label(node: Option<&NodeName>) -> String {
    node.map_or_else(|| "cluster".to_owned(), NodeName::to_string)
}

const BUSY: &str = "{spinner:.cyan} {prefix:<14} {elapsed:>5} {wide_msg}";
const TOTAL: &str = "  {elapsed_precise} elapsed, {left}";
const IDLE: &str = "  {prefix:<14}       {wide_msg}";

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner())
}

/// The line of one node, or of the cluster.
struct NodeBar {
    bar: ProgressBar,
    /// The steps that run now, with their start times.
    running: Vec<(String, Instant)>,
}

/// One bar for the cluster and one per node, created with its first event.
struct Bars {
    all: MultiProgress,
    bars: BTreeMap<Option<NodeName>, NodeBar>,
    stages: BTreeSet<Stage>,
    /// The last line, with the elapsed time and the estimate.
    total: ProgressBar,
}

impl Bars {
    fn new() -> Bars {
        Bars { all: MultiProgress::new(), bars: BTreeMap::new(), stages: BTreeSet::new(), total: ProgressBar::hidden() }
    }

    /// The bar of a node, which is created if necessary. The bars are sorted by node, after that of the cluster.
    fn bar(&mut self, node: &Option<NodeName>) -> &mut NodeBar {
        if !self.bars.contains_key(node) {
            let index = self.bars.range(..node.clone()).count();
            let bar = self.all.insert(index, ProgressBar::new_spinner());
            bar.set_style(style(BUSY));
            bar.set_prefix(label(node.as_ref()));
            bar.enable_steady_tick(Duration::from_millis(120));
            self.bars.insert(node.clone(), NodeBar { bar, running: Vec::new() });
        }
        self.bars.entry(node.clone()).or_insert_with(|| NodeBar { bar: ProgressBar::hidden(), running: Vec::new() })
    }

    fn show_estimate(&mut self, elapsed: Duration, estimate: Estimate) {
        let left = move |state: &ProgressState, out: &mut dyn std::fmt::Write| {
            let _ = out.write_str(&estimate.time_left(state.elapsed()));
        };
        self.total.finish_and_clear();
        self.total =
            self.all.add(ProgressBar::new_spinner().with_elapsed(elapsed).with_style(style(TOTAL).with_key("left", left)));
        self.total.enable_steady_tick(Duration::from_secs(1));
    }

    /// Updates the bar of the event's node. Finished stages, failures and notes are printed above the bars, where they stay.
    fn handle(&mut self, event: &Event) {
        match event {
            Event::StageStarted { stage } => {
                self.stages.insert(*stage);
            }
            Event::StageFinished { stage, elapsed, .. } => {
                self.stages.remove(stage);
                let _ = self.all.println(format!("  {:<22} {:>6.1} s", stage.title(), elapsed.as_secs_f64()));
            }
            Event::StepStarted { node, what, step, .. } => {
                let NodeBar { bar, running } = self.bar(node);
                running.push((step.clone(), host_time::now()));
                bar.set_style(style(BUSY));
                bar.reset_elapsed();
                bar.set_message(what.clone());
            }
            Event::StepStatus { node, status, step, .. } | Event::StepDetail { node, detail: status, step } => {
                self.bar(node).bar.set_message(format!("{step}: {status}"));
            }
            Event::StepFinished { node, step, .. } => {
                let NodeBar { bar, running } = self.bar(node);
                running.retain(|(other, _)| other != step);
                if let Some((other, since)) = running.last() {
                    bar.set_elapsed(since.elapsed());
                    bar.set_message(other.clone());
                } else {
                    bar.set_style(style(IDLE));
                    bar.set_message(format!("{step} ✓"));
                }
            }
            Event::StepFailed { node, step, error, .. } => {
                let text = format!("✗ {step}: {error}");
                self.bar(node).bar.set_message(text.clone());
                let _ = self.all.println(text);
            }
            Event::Checked { .. } => {
                if let Some(text) = line(event) {
                    let _ = self.all.println(text);
                }
            }
            Event::Estimate { .. } => {}
            Event::Note { text } => {
                let _ = self.all.println(text);
            }
        }
    }

    fn finish(self) {
        self.total.finish_and_clear();
        for NodeBar { bar, .. } in self.bars.values() {
            bar.finish_and_clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_lines_have_times_in_milliseconds() {
        let event = Event::StageFinished { stage: Stage::Etcd, elapsed: Duration::from_millis(1234), changed: true };
        let value: serde_json::Value = serde_json::from_str(&json(&event, Duration::from_secs(2))).expect("JSON");
        assert_eq!(value["event"], "stage-finished");
        assert_eq!((&value["elapsed_ms"], &value["at_ms"]), (&1234.into(), &2000.into()));
    }

    #[test]
    fn log_lines_name_the_node_and_omit_unchanged_steps() {
        let finished = |changed| Event::StepFinished {
            stage: Stage::Etcd,
            step: "etcd controller-0".into(),
            node: Some(NodeName::controller(0)),
            elapsed: Duration::from_secs(1),
            changed,
        };
        assert!(line(&finished(true)).is_some_and(|l| l.starts_with("controller-0")));
        assert_eq!(line(&finished(false)), None);
    }

    #[test]
    fn actual_progress_corrects_the_estimate() {
        let minutes = Duration::from_mins;
        let etcd = Event::StageFinished { stage: Stage::Etcd, elapsed: minutes(1), changed: true };
        // The image build before the first estimate does not count.
        let first = Estimate::after(&Event::Estimate { remaining: minutes(20) }, minutes(30), None);
        assert_eq!(first.map(|estimate| estimate.end), Some(minutes(50)));
        assert_eq!(Estimate::after(&etcd, minutes(39), first).map(|estimate| estimate.end), Some(minutes(55)));
        assert!(Estimate::after(&etcd, minutes(1), None).is_none(), "only an emulated cluster has an estimate");
    }
}
