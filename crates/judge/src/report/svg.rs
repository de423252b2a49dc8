//! Draws the timeline and the latency plot of a report as SVG. The colours are in the style sheet of `templates/timeline.css`.

use super::data::Report;
use crate::history::record::Record;
use crate::report::lanes::{Bar, Row, rows};
use ktcw_fault::model::clock::{At, Gap, human};
use std::fmt::Write as _;
use std::time::Duration;

// All lengths are in pixels.
const WIDTH: f64 = 1000.0;
/// The left margin, which has the names of the rows.
const LEFT: f64 = 240.0;
/// The right margin.
const RIGHT: f64 = 20.0;
/// The height of one row of the timeline.
const LANE: f64 = 26.0;
/// The top margin, which has two lines for the labels of the marks.
const TOP: f64 = 34.0;
const FIRST_LABEL_LINE: f64 = 12.0;
const SECOND_LABEL_LINE: f64 = 26.0;
/// The height of the tallest bar of writes.
const WRITES_HEIGHT: f64 = 48.0;
/// The height of the latency plot, without its time axis.
const LATENCY_HEIGHT: f64 = 220.0;
/// A bar in a row gets its label only if it is wider than this.
const MIN_LABELLED_WIDTH: f64 = 46.0;
/// The left margin fits this many characters.
const MAX_NAME_CHARS: usize = 36;
/// The width of one bar of writes.
const BAR: f64 = 4.0;
/// The space for the longest label of a mark.
const LABEL: f64 = 120.0;

/// Escapes text for HTML.
pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Maps the moments of a run to horizontal positions.
struct Scale {
    start: At,
    /// The length of the run in seconds, which is never zero.
    length: f64,
}

impl Scale {
    fn of(record: &Record) -> Scale {
        Scale::over(record.marks.measured())
    }

    fn over(run: Gap) -> Scale {
        Scale { start: run.from, length: run.length().as_secs_f64().max(0.001) }
    }

    fn x(&self, at: At) -> f64 {
        let share = at.since(self.start).as_secs_f64() / self.length;
        LEFT + share.min(1.0) * (WIDTH - LEFT - RIGHT)
    }

    fn seconds(&self, at: At) -> f64 {
        at.since(self.start).as_secs_f64()
    }
}

/// Draws the timeline: a lane for each row, bars for the writes to etcd, and vertical lines for events such as the fault.
pub(crate) fn timeline(report: &Report) -> String {
    let scale = Scale::of(&report.record);
    let rows = rows(report);
    let below_rows = TOP + rows.len() as f64 * LANE + 12.0;
    let bottom = if report.judgement.etcd.is_some() { below_rows + WRITES_HEIGHT + 12.0 } else { below_rows };
    let mut out = begin_timeline(&rows, &scale, bottom);
    if report.judgement.etcd.is_some() {
        out += &write_bars(&report.record, &scale, below_rows);
    }
    out += &axis(&scale, bottom);
    out += &marks(report, &scale, bottom);
    if report.record.application.is_some() {
        let _ = writeln!(out, "<line id=\"cursor\" y1=\"{TOP}\" y2=\"{bottom:.0}\"/>");
    }
    out + "</svg>"
}

/// Draws a timeline that has only these rows, for a page that has [`STYLE`](super::STYLE).
pub fn timeline_of(period: Gap, rows: &[Row]) -> String {
    let scale = Scale::over(period);
    let bottom = TOP + rows.len() as f64 * LANE + 12.0;
    begin_timeline(rows, &scale, bottom) + &axis(&scale, bottom) + "</svg>"
}

/// Draws a timeline for a live view. It has narrow margins, and its ticks are at round times, so that they move with the bars.
pub fn strip_of(period: Gap, rows: &[Row]) -> String {
    /// Its rows have short names, so it leaves out this much of the left margin.
    const CUT: f64 = 130.0;
    /// Many rows share this height.
    const MAX_HEIGHT: f64 = 135.0;
    let scale = Scale::over(period);
    let pitch = (MAX_HEIGHT / rows.len() as f64).floor().min(LANE - 3.0);
    let bottom = rows.len() as f64 * pitch;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"{CUT} 0 {:.0} {:.0}\" role=\"img\" aria-label=\"timeline\">\n",
        WIDTH - CUT,
        bottom + 20.0
    );
    for (index, row) in rows.iter().enumerate() {
        out += &lane(row, &scale, index as f64 * pitch, (pitch * 0.87).round());
    }
    let step = (tick_step(&scale) as usize).max(1);
    let ticks = (period.from.seconds().ceil() as usize).next_multiple_of(step)..=period.to.seconds() as usize;
    for second in ticks.step_by(step) {
        let x = scale.x(At::after(Duration::from_secs(second as u64)));
        let _ = writeln!(
            out,
            "<text x=\"{x:.1}\" y=\"{:.0}\" class=\"tick\">{}:{:02}</text>",
            bottom + 14.0,
            second / 60,
            second % 60
        );
    }
    out + "</svg>"
}

/// Opens the drawing, whose time axis is at `bottom`, and draws its rows.
fn begin_timeline(rows: &[Row], scale: &Scale, bottom: f64) -> String {
    let mut out = format!(
        "<svg viewBox=\"0 0 {WIDTH} {:.0}\" role=\"img\" aria-label=\"timeline of the run\" id=\"timeline\">\n",
        bottom + 30.0
    );
    for (index, row) in rows.iter().enumerate() {
        out += &lane(row, scale, TOP + index as f64 * LANE, LANE - 5.0);
    }
    out
}

/// Draws the name and the bars of one row, whose top is at `y`. Even a single moment gets a bar that is two pixels wide.
fn lane(row: &Row, scale: &Scale, y: f64, height: f64) -> String {
    let text_y = y + height / 2.0 + 4.5;
    let is_too_long = row.name.chars().count() > MAX_NAME_CHARS;
    let name = if is_too_long { format!("{:.*}…", MAX_NAME_CHARS - 1, row.name) } else { row.name.clone() };
    let mut out = format!("<text x=\"{:.0}\" y=\"{text_y:.0}\" class=\"name\">{}</text>\n", LEFT - 8.0, escape(&name));
    for Bar { time, class, tooltip, label } in &row.bars {
        let x = scale.x(time.from);
        let width = (scale.x(time.to) - x).max(2.0);
        let tooltip = format!("{}, {:.2}–{:.2} s", escape(tooltip), scale.seconds(time.from), scale.seconds(time.to));
        let _ = writeln!(
            out,
            "<rect x=\"{x:.1}\" y=\"{y:.0}\" width=\"{width:.1}\" height=\"{height:.0}\" class=\"{class}\"><title>{tooltip}</title></rect>"
        );
        if let Some(label) = label.as_ref().filter(|_| width > MIN_LABELLED_WIDTH) {
            let _ = writeln!(out, "<text x=\"{:.1}\" y=\"{text_y:.0}\" class=\"term\">{label}</text>", x + 5.0);
        }
    }
    out
}

/// The writes that began in the time of one bar.
#[derive(Clone, Copy, Default)]
struct Bin {
    acked: u32,
    other: u32,
}

fn bins(record: &Record, scale: &Scale) -> Vec<Bin> {
    let count = ((WIDTH - LEFT - RIGHT) / BAR).ceil() as usize;
    let mut bins = vec![Bin::default(); count];
    for op in record.ops.iter().filter(|op| op.is_write() && op.inv >= scale.start) {
        let index = ((scale.x(op.inv) - LEFT) / BAR) as usize;
        let bin = &mut bins[index.min(count - 1)];
        if op.acked() { bin.acked += 1 } else { bin.other += 1 }
    }
    bins
}

/// Draws the number of writes by their start time, as stacked bars below `y`. The acknowledged ones are at the bottom.
fn write_bars(record: &Record, scale: &Scale, y: f64) -> String {
    let bins = bins(record, scale);
    let most = bins.iter().map(|bin| bin.acked + bin.other).max().unwrap_or(1).max(1);
    let mut out = format!("<text x=\"{:.0}\" y=\"{:.0}\" class=\"name\">writes</text>\n", LEFT - 8.0, y + 32.0);
    for (index, bin) in bins.iter().enumerate() {
        let x = LEFT + index as f64 * BAR;
        let mut top = y + WRITES_HEIGHT;
        for (count, class, what) in [(bin.acked, "acked", "acknowledged"), (bin.other, "failed", "failed or unknown")] {
            if count == 0 {
                continue;
            }
            let height = f64::from(count) / f64::from(most) * WRITES_HEIGHT;
            top -= height;
            let _ = writeln!(
                out,
                "<rect x=\"{x:.1}\" y=\"{top:.1}\" width=\"{:.1}\" height=\"{height:.1}\" class=\"{class}\"><title>{count} {what}</title></rect>",
                BAR - 1.0
            );
        }
    }
    out
}

/// Maximum number of steps on an axis.
const MAX_STEPS: f64 = 12.0;

/// The seconds between two ticks of the time axis.
fn tick_step(scale: &Scale) -> f64 {
    // A damaged report may claim an extremely long run. Then use steps of a multiple of ten minutes.
    [0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 120.0, 300.0]
        .into_iter()
        .find(|step| scale.length / step <= MAX_STEPS)
        .unwrap_or_else(|| (scale.length / MAX_STEPS / 600.0).ceil() * 600.0)
}

/// Draws the time axis, with ticks at round numbers of seconds.
fn axis(scale: &Scale, y: f64) -> String {
    let step = tick_step(scale);
    let mut out = format!("<line x1=\"{LEFT}\" x2=\"{:.0}\" y1=\"{y:.0}\" y2=\"{y:.0}\" class=\"axis\"/>\n", WIDTH - RIGHT);
    let mut second = 0.0;
    while second <= scale.length {
        let x = scale.x(scale.start.plus(Duration::from_secs_f64(second)));
        let _ = writeln!(out, "<text x=\"{x:.1}\" y=\"{:.0}\" class=\"tick\">{second} s</text>", y + 16.0);
        second += step;
    }
    out
}

/// An event that is drawn as a vertical line with a label.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mark {
    Fault,
    Repair,
    UpgradeBegin,
    UpgradeEnd,
    NewLeader,
    Settled,
    Observation,
}

impl Mark {
    fn label(self) -> &'static str {
        match self {
            Mark::Fault => "fault",
            Mark::Repair => "repair",
            Mark::UpgradeBegin => "begin",
            Mark::UpgradeEnd => "end",
            Mark::NewLeader => "new leader",
            Mark::Settled => "settled",
            Mark::Observation => "observation",
        }
    }

    /// Its class in `templates/report.css`.
    fn class(self) -> &'static str {
        if self == Mark::NewLeader { "new-leader" } else { self.label() }
    }

    /// What the run does is labelled in the first line, and how the cluster reacts in the second.
    fn label_line(self) -> f64 {
        match self {
            Mark::Fault | Mark::Repair | Mark::UpgradeBegin | Mark::UpgradeEnd => FIRST_LABEL_LINE,
            Mark::NewLeader | Mark::Settled | Mark::Observation => SECOND_LABEL_LINE,
        }
    }
}

/// The marks of a run, each with its moment if the run has got that far.
fn marks_of(Report { record, judgement, .. }: &Report) -> [(Mark, Option<At>); 4] {
    let is_upgrade = record.upgrade.is_some();
    let observation = record.application.as_ref().and_then(|application| application.observation);
    [
        (if is_upgrade { Mark::UpgradeBegin } else { Mark::Fault }, record.marks.inject),
        (Mark::NewLeader, judgement.etcd.as_ref().and_then(|etcd| etcd.figures.new_leader)),
        (if is_upgrade { Mark::UpgradeEnd } else { Mark::Repair }, record.marks.repair),
        match observation {
            Some(observation) => (Mark::Observation, Some(observation.from)),
            None => (Mark::Settled, record.marks.settled),
        },
    ]
}

/// Draws each mark as a line from its label down to `bottom`.
fn marks(report: &Report, scale: &Scale, bottom: f64) -> String {
    let mut out = String::new();
    for (mark, moment) in marks_of(report) {
        let Some(moment) = moment else { continue };
        let x = scale.x(moment);
        let y = mark.label_line();
        let class = mark.class();
        // A label goes to the left of its line at the right edge, and for the fault, whose repair may follow at once.
        let is_on_the_left = x > WIDTH - LABEL || matches!(mark, Mark::Fault | Mark::UpgradeBegin);
        let (label_x, anchor) = if is_on_the_left { (x - 4.0, "end") } else { (x + 4.0, "start") };
        let _ = writeln!(out, "<line x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{y:.0}\" y2=\"{bottom:.0}\" class=\"mark {class}\"/>");
        let _ = writeln!(
            out,
            "<text x=\"{label_x:.1}\" y=\"{y:.0}\" text-anchor=\"{anchor}\" class=\"mark {class}\">{} {:.2} s</text>",
            mark.label(),
            scale.seconds(moment)
        );
    }
    out
}

/// The vertical position of a latency, on a logarithmic scale from 0.1 ms to 60 s.
fn latency_y(latency: Duration) -> f64 {
    let share = (latency.as_secs_f64().max(1e-4).log10() + 4.0) / (60f64.log10() + 4.0);
    LATENCY_HEIGHT - share.min(1.0) * (LATENCY_HEIGHT - 20.0)
}

/// Draws the latency of every write over its start time, with a grid line for each power of ten.
pub(crate) fn latency(report: &Report) -> String {
    let record = &report.record;
    let scale = Scale::of(record);
    let mut out = format!(
        "<svg viewBox=\"0 0 {WIDTH} {:.0}\" role=\"img\" aria-label=\"latency of writes\" id=\"latency\">\n",
        LATENCY_HEIGHT + 30.0
    );
    for latency in [1u64, 10, 100, 1000, 10_000].map(Duration::from_millis) {
        let y = latency_y(latency);
        let _ = writeln!(out, "<line x1=\"{LEFT}\" x2=\"{:.0}\" y1=\"{y:.1}\" y2=\"{y:.1}\" class=\"grid\"/>", WIDTH - RIGHT);
        let _ = writeln!(out, "<text x=\"{:.0}\" y=\"{:.1}\" class=\"name\">{}</text>", LEFT - 8.0, y + 4.0, human(latency));
    }
    // Writes of unknown outcome are drawn as failed too.
    let (acked, failed): (Vec<_>, Vec<_>) =
        record.ops.iter().filter(|op| op.is_write() && op.inv >= scale.start).partition(|op| op.acked());
    for (class, writes) in [("acked", acked), ("failed", failed)] {
        // Each write is a short horizontal stroke.
        let mut path = String::new();
        for op in writes {
            let _ = write!(path, "M{:.1} {:.1}h2", scale.x(op.inv), latency_y(op.latency()));
        }
        if !path.is_empty() {
            let _ = writeln!(out, "<path d=\"{path}\" class=\"dots {class}\"/>");
        }
    }
    out += &axis(&scale, LATENCY_HEIGHT);
    out += &marks(report, &scale, LATENCY_HEIGHT);
    out + "</svg>"
}
