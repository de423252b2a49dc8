//! Draws the timeline and the latency plot of a report as SVG. The colours are in the style sheet of `templates/report.css`.

use super::data::Report;
use crate::history::ops::Outcome;
use crate::history::record::Record;
use crate::report::lanes::Bar;
use ktcw_fault::model::clock::{At, human};
use std::fmt::Write as _;
use std::time::Duration;

const WIDTH: f64 = 1000.0;
const LEFT: f64 = 240.0;
const RIGHT: f64 = 20.0;
const LANE: f64 = 26.0;
const TOP: f64 = 34.0;
/// Width of one bar of writes, in pixels.
const BAR: f64 = 4.0;
/// Space for the longest label of a mark.
const LABEL: f64 = 120.0;

/// Escapes text for HTML.
pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

struct Scale {
    start: At,
    length: f64,
}

impl Scale {
    fn of(record: &Record) -> Scale {
        let run = record.marks.measured();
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

/// The timeline: a lane for each row, bars for the writes to etcd, and vertical lines for events such as the fault.
pub(crate) fn timeline(report: &Report) -> String {
    let (scale, rows) = (Scale::of(&report.record), super::lanes::rows(report));
    let writes = TOP + rows.len() as f64 * LANE + 12.0;
    let bottom = if report.judgement.etcd.is_some() { writes + 60.0 } else { writes };
    let mut out = format!(
        "<svg viewBox=\"0 0 {WIDTH} {:.0}\" role=\"img\" aria-label=\"timeline of the run\" id=\"timeline\">\n",
        bottom + 30.0
    );
    for (i, row) in rows.iter().enumerate() {
        let (y, height) = (TOP + i as f64 * LANE, LANE - 5.0);
        let name = if row.name.chars().count() > 36 { format!("{:.35}…", row.name) } else { row.name.clone() };
        let _ = writeln!(out, "<text x=\"{:.0}\" y=\"{:.0}\" class=\"name\">{}</text>", LEFT - 8.0, y + 15.0, escape(&name));
        for Bar { time, class, tooltip, label } in &row.bars {
            let (x, width) = (scale.x(time.from), (scale.x(time.to) - scale.x(time.from)).max(2.0));
            let tooltip = format!("{}, {:.2}–{:.2} s", escape(tooltip), scale.seconds(time.from), scale.seconds(time.to));
            let _ = writeln!(
                out,
                "<rect x=\"{x:.1}\" y=\"{y:.0}\" width=\"{width:.1}\" height=\"{height:.0}\" class=\"{class}\"><title>{tooltip}</title></rect>"
            );
            if let Some(label) = label.as_ref().filter(|_| width > 46.0) {
                let _ = writeln!(out, "<text x=\"{:.1}\" y=\"{:.0}\" class=\"term\">{label}</text>", x + 5.0, y + 15.0);
            }
        }
    }
    out.extend(report.judgement.etcd.iter().map(|_| bars(&report.record, &scale, writes)));
    out.push_str(&axis(&scale, bottom));
    out.push_str(&marks(report, &scale, bottom));
    if report.record.application.is_some() {
        let _ = writeln!(out, "<line id=\"cursor\" y1=\"{TOP}\" y2=\"{bottom:.0}\"/>");
    }
    out + "</svg>"
}

/// Bars for the number of writes by start time: acknowledged ones above, others below.
fn bars(record: &Record, scale: &Scale, y: f64) -> String {
    let count = ((WIDTH - LEFT - RIGHT) / BAR).ceil() as usize;
    let mut bins = vec![(0u32, 0u32); count];
    for op in record.ops.iter().filter(|op| op.is_write() && op.inv >= scale.start) {
        let bin = ((scale.x(op.inv) - LEFT) / BAR) as usize;
        if let Some(bin) = bins.get_mut(bin.min(count - 1)) {
            if op.outcome == Outcome::Ok { bin.0 += 1 } else { bin.1 += 1 }
        }
    }
    let most = bins.iter().map(|(acked, other)| acked + other).max().unwrap_or(1).max(1);
    let mut out = format!("<text x=\"{:.0}\" y=\"{:.0}\" class=\"name\">writes</text>\n", LEFT - 8.0, y + 32.0);
    for (i, (acked, other)) in bins.iter().enumerate() {
        let x = LEFT + i as f64 * BAR;
        let (up, down) = (f64::from(*acked) / f64::from(most) * 48.0, f64::from(*other) / f64::from(most) * 48.0);
        if *acked > 0 {
            let _ = writeln!(
                out,
                "<rect x=\"{x:.1}\" y=\"{:.1}\" width=\"{:.1}\" height=\"{up:.1}\" class=\"acked\"><title>{acked} acknowledged</title></rect>",
                y + 48.0 - up,
                BAR - 1.0
            );
        }
        if *other > 0 {
            let _ = writeln!(
                out,
                "<rect x=\"{x:.1}\" y=\"{:.1}\" width=\"{:.1}\" height=\"{down:.1}\" class=\"failed\"><title>{other} failed or unknown</title></rect>",
                y + 48.0 - up - down,
                BAR - 1.0
            );
        }
    }
    out
}

/// Maximum number of steps on an axis.
const MAX_STEPS: f64 = 12.0;

fn axis(scale: &Scale, y: f64) -> String {
    // A damaged report may claim an extremely long run. Then use steps of a multiple of ten minutes.
    let step = [0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 120.0, 300.0]
        .into_iter()
        .find(|step| scale.length / step <= MAX_STEPS)
        .unwrap_or_else(|| (scale.length / MAX_STEPS / 600.0).ceil() * 600.0);
    let mut out = format!("<line x1=\"{LEFT}\" x2=\"{:.0}\" y1=\"{y:.0}\" y2=\"{y:.0}\" class=\"axis\"/>\n", WIDTH - RIGHT);
    let mut second = 0.0;
    while second <= scale.length {
        let x = scale.x(scale.start.plus(Duration::from_secs_f64(second)));
        let _ = writeln!(out, "<text x=\"{x:.1}\" y=\"{:.0}\" class=\"tick\">{second} s</text>", y + 16.0);
        second += step;
    }
    out
}

fn marks(report: &Report, scale: &Scale, bottom: f64) -> String {
    let marks = report.record.marks;
    let leader = report.judgement.etcd.as_ref().and_then(|etcd| etcd.figures.new_leader);
    let mut out = String::new();
    let (first, last) = if report.record.upgrade.is_some() { ("begin", "end") } else { ("fault", "repair") };
    let observation = report.record.application.as_ref().and_then(|application| application.observation);
    let back = observation.map_or((marks.settled, "settled", 26.0), |observation| (Some(observation.from), "observation", 26.0));
    let all = [(marks.inject, first, 12.0), (leader, "new leader", 26.0), (marks.repair, last, 12.0), back];
    for (at, name, y) in all {
        let Some(at) = at else { continue };
        let x = scale.x(at);
        let class = name.replace(' ', "-");
        // A label goes to the left of its line at the right edge, and for the fault, whose repair may follow at once.
        let (label, anchor) = if x > WIDTH - LABEL || name == first { (x - 4.0, "end") } else { (x + 4.0, "start") };
        let _ = writeln!(out, "<line x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{y:.0}\" y2=\"{bottom:.0}\" class=\"mark {class}\"/>");
        let _ = writeln!(
            out,
            "<text x=\"{label:.1}\" y=\"{y:.0}\" text-anchor=\"{anchor}\" class=\"mark {class}\">{name} {:.2} s</text>",
            scale.seconds(at)
        );
    }
    out
}

/// The latency of every write over its start time, on a logarithmic scale.
pub(crate) fn latency(report: &Report) -> String {
    let record = &report.record;
    let scale = Scale::of(record);
    let height = 220.0;
    // The scale goes from 0.1 ms to 60 s.
    let y = |latency: Duration| {
        let decades = (latency.as_secs_f64().max(1e-4).log10() + 4.0) / (60f64.log10() + 4.0);
        height - decades.min(1.0) * (height - 20.0)
    };
    let mut out = format!(
        "<svg viewBox=\"0 0 {WIDTH} {:.0}\" role=\"img\" aria-label=\"latency of writes\" id=\"latency\">\n",
        height + 30.0
    );
    for latency in [1u64, 10, 100, 1000, 10_000].map(Duration::from_millis) {
        let _ = writeln!(
            out,
            "<line x1=\"{LEFT}\" x2=\"{:.0}\" y1=\"{:.1}\" y2=\"{:.1}\" class=\"grid\"/>",
            WIDTH - RIGHT,
            y(latency),
            y(latency)
        );
        let _ =
            writeln!(out, "<text x=\"{:.0}\" y=\"{:.1}\" class=\"name\">{}</text>", LEFT - 8.0, y(latency) + 4.0, human(latency));
    }
    for (class, wanted) in [("acked", true), ("failed", false)] {
        let mut path = String::new();
        for op in record.ops.iter().filter(|op| op.is_write() && op.inv >= scale.start && op.acked() == wanted) {
            let _ = write!(path, "M{:.1} {:.1}h2", scale.x(op.inv), y(op.latency()));
        }
        if !path.is_empty() {
            let _ = writeln!(out, "<path d=\"{path}\" class=\"dots {class}\"/>");
        }
    }
    out.push_str(&axis(&scale, height));
    out.push_str(&marks(report, &scale, height));
    out.push_str("</svg>");
    out
}
