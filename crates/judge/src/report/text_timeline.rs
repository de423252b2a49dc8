//! Draws a run in one line of text: which share of the writes to etcd succeeded at each moment, and when the phases began.

use super::data::Report;
use ktcw_fault::model::clock::{At, Gap};
use std::time::Duration;

/// A write that takes less time counts as a success, however fast the writes were before the fault.
const QUICK_WRITE: Duration = Duration::from_millis(200);

/// The writes that began in the time of one character.
#[derive(Clone, Copy, Default)]
struct Column {
    sent: u32,
    succeeded: u32,
}

impl Column {
    fn symbol(self) -> char {
        if self.sent == 0 {
            ' '
        } else if self.succeeded == 0 {
            '█'
        } else if self.succeeded * 10 >= self.sent * 9 {
            '·'
        } else {
            '▒'
        }
    }
}

/// Returns a line of `width` characters in brackets, followed by the length of the run and a legend.
pub(super) fn timeline(report: &Report, width: usize) -> String {
    let record = &report.record;
    let run = record.marks.measured();
    if run.length().is_zero() || width == 0 {
        return "no timeline: the run ended before any client wrote".to_owned();
    }
    // A slow write does not count as a success.
    let slow = QUICK_WRITE.max(record.baseline.p99 * 5);
    let mut columns = vec![Column::default(); width];
    for op in record.ops.iter().filter(|op| op.is_write() && (run.from..=run.to).contains(&op.inv)) {
        let column = &mut columns[column_of(op.inv, run, width)];
        column.sent += 1;
        column.succeeded += u32::from(op.acked() && op.latency() < slow);
    }
    let mut line: Vec<char> = columns.into_iter().map(Column::symbol).collect();

    let (inject, repair, legend) = match record.upgrade {
        Some(_) => ('B', 'E', "B begin, L new leader, E end"),
        None => ('F', 'R', "F fault, L new leader, R repair"),
    };
    let new_leader = report.judgement.etcd.as_ref().and_then(|etcd| etcd.figures.new_leader);
    // If two letters share a column, the later one in this list wins.
    let letters = [(new_leader, 'L'), (record.marks.settled, 'S'), (record.marks.repair, repair), (record.marks.inject, inject)];
    for (moment, letter) in letters {
        if let Some(moment) = moment {
            line[column_of(moment, run, width)] = letter;
        }
    }
    let line = String::from_iter(line);
    format!("[{line}] {:.1} s   {legend}, S settled; █ no write succeeded, ▒ some did", run.length().as_secs_f64())
}

/// The index of the character for this moment, which is always below `width`.
fn column_of(moment: At, run: Gap, width: usize) -> usize {
    let share = moment.since(run.from).as_secs_f64() / run.length().as_secs_f64();
    ((share * width as f64) as usize).min(width - 1)
}
