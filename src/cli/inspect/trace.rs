//! `ktcw-vm trace`. It prints each row as soon as it arrives, so the columns have fixed widths.

use crate::cli::args::{Format, Global, Trace};
use crate::cli::wrapping::paragraph;
use crate::cli::{exit, render};
use ktcw_engine::OpError;
use ktcw_inside::trace::{self, End, Outcome, Row, Standstill, TraceRequest};
use ktcw_inside::writer::Basis;
use ktcw_model::plural::{counted, examples};
use serde::Serialize;

/// The footnote to writers that have a star.
pub(super) const INFERRED: &str = "* inferred: the cluster records only the program, and nobody for a binding or a deletion";

/// The width of the column `object`.
const OBJECT_WIDTH: usize = 31;
/// A row fits this width unless its object or its change is unusually long. On a terminal, such a row is shortened.
const MIN_WIDTH: usize = 100;

/// A line of JSON.
#[derive(Serialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
enum Event<'a> {
    Write(&'a Row),
    End(&'a End),
}

pub(crate) async fn run(global: &Global, args: &Trace) -> Result<u8, OpError> {
    let request = TraceRequest { command: args.command.clone(), all: args.all, patience: args.wait };
    let mut table =
        Table { width: terminal_size::terminal_size_of(std::io::stdout()).map(|(width, _)| width.0.into()), ..Table::default() };
    let print = |row: &Row| match global.format {
        Format::Text => render::try_print(&table.add(row)),
        Format::Json => render::try_print(&format!("{}\n", serde_json::json!(Event::Write(row)))),
    };
    let end = Box::pin(trace::trace(&global.env()?, &request, print)).await?;
    match global.format {
        Format::Text => {
            render::print_lines(table.has_inferred.then(|| format!("\n{INFERRED}")));
            render::print_lines(
                conclusion(&end).iter().filter(|_| !args.command.is_empty()).map(|text| format!("\n{}", paragraph(text))),
            );
        }
        Format::Json => render::print_line(&serde_json::json!(Event::End(&end)).to_string()),
    }
    Ok(match (end.exit_code, end.outcome) {
        (Some(code @ 1..), _) => code,
        (_, Outcome::Settled) => exit::OK,
        (_, Outcome::Stopped) => exit::CHECK_FAILED,
        (_, Outcome::Interrupted) => exit::INTERRUPTED,
    })
}

#[derive(Default)]
struct Table {
    /// The width of the terminal. A pipe gets whole rows.
    width: Option<usize>,
    has_header: bool,
    has_inferred: bool,
}

impl Table {
    /// Returns the text for one more row, which the header precedes the first time.
    fn add(&mut self, row: &Row) -> String {
        self.has_inferred |= row.writer.basis == Basis::Inferred;
        let is_first = !std::mem::replace(&mut self.has_header, true);
        let header = if is_first { self.line(["time", "revision", "writer", "object", "change"]) } else { String::new() };
        let time = format!("{:.2} s", row.seconds);
        header + &self.line([&time, &row.revision.to_string(), &row.writer.to_string(), &row.object, &row.change])
    }

    fn line(&self, [time, revision, writer, object, change]: [&str; 5]) -> String {
        let line = |object: &str| format!("{time:>7} {revision:>8}  {writer:25} {object:OBJECT_WIDTH$} {change}");
        let whole = line(object);
        match self.width.map(|width| width.max(MIN_WIDTH)) {
            Some(width) if whole.chars().count() > width => shortened(&line(&shortened(object, OBJECT_WIDTH)), width) + "\n",
            _ => whole + "\n",
        }
    }
}

fn shortened(text: &str, width: usize) -> String {
    if text.chars().count() <= width { text.to_owned() } else { text.chars().take(width - 1).chain(['…']).collect() }
}

/// The paragraphs that end the trace of a command.
fn conclusion(end: &End) -> Vec<String> {
    let writes = counted(end.writes, "write");
    let first = match (end.outcome, end.exit_code) {
        (Outcome::Settled, Some(code @ 1..)) => format!("The command has failed with exit code {code}, after {writes}."),
        (Outcome::Settled, _) if end.writes == 0 => {
            "The command has written nothing through the API. To see what else is written meanwhile, add --all.".to_owned()
        }
        (Outcome::Settled, _) => format!("Settled after {writes}."),
        (Outcome::Stopped, _) => format!("The chain has stopped after {writes}."),
        (Outcome::Interrupted, _) => format!("Interrupted after {writes}."),
    };
    std::iter::once(first).chain(end.standstills.iter().map(describe)).collect()
}

fn describe(Standstill { objects, actor, task, cause, has_stale_lease, is_normal }: &Standstill) -> String {
    let objects = examples(objects);
    let mut text = if *is_normal {
        format!("{objects}: later, {actor} will {task}.")
    } else {
        format!("{objects}: next, {actor} should {task}.")
    };
    if *has_stale_lease {
        text += " It has not renewed its lease, so it probably does not run.";
    }
    if let Some(cause) = cause {
        text += &format!(" The cluster says: {cause}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_row_is_shortened_for_a_terminal_and_stays_whole_in_a_pipe() {
        let object = format!("PersistentVolume pvc-{}", "a".repeat(36));
        let line = |width| Table { width, ..Table::default() }.line(["0.10 s", "812", "you", &object, "is Bound"]);
        assert!(line(None).contains(&object));
        assert!(line(Some(80)).trim_end().chars().count() <= MIN_WIDTH && line(Some(80)).ends_with("… is Bound\n"));
    }
}
