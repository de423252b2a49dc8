//! Prints results on standard output, progress and errors on standard error, and asks yes-or-no questions on the terminal.
//! A failed write does not stop a command; `main` reports it at the end. A closed pipe is not an error.

use comfy_table::{ContentArrangement, Table, presets};
use ktcw_engine::{OpError, Reason};
use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;

/// The first error from writing to standard output.
static WRITE_ERROR: OnceLock<String> = OnceLock::new();

/// The width of a table in a file or a pipe.
const PIPE_WIDTH: u16 = 140;

pub(crate) fn print(text: &str) {
    let _ = try_print(text);
}

/// Returns false if the output can no longer be written, for commands that print until then.
pub(crate) fn try_print(text: &str) -> bool {
    let mut out = anstream::stdout().lock();
    record(out.write_all(text.as_bytes()).and_then(|()| out.flush()))
}

/// Returns whether the write succeeded, and keeps the error for `output_error`.
pub(crate) fn record(result: io::Result<()>) -> bool {
    if let Some(message) = result.as_ref().err().and_then(message) {
        let _ = WRITE_ERROR.set(message);
    }
    result.is_ok()
}

/// The message for a failed write, or `None` for a closed pipe, whose reader needs no more output.
fn message(error: &io::Error) -> Option<String> {
    (error.kind() != io::ErrorKind::BrokenPipe).then(|| error.to_string())
}

/// The error if some results could not be written.
pub(crate) fn output_error() -> Option<OpError> {
    WRITE_ERROR.get().map(|message| OpError::failed(format!("could not write to standard output: {message}")))
}

pub(crate) fn print_line(text: &str) {
    print(&format!("{text}\n"));
}

pub(crate) fn print_lines(lines: impl IntoIterator<Item = impl AsRef<str>>) {
    for line in lines {
        print_line(line.as_ref());
    }
}

/// Prints a value as an indented JSON document.
pub(crate) fn print_pretty_json(value: &(impl serde::Serialize + ?Sized)) -> Result<(), OpError> {
    print_line(&serde_json::to_string_pretty(value).map_err(OpError::failed)?);
    Ok(())
}

/// An empty table. Its cells wrap at the width of the terminal, or at `PIPE_WIDTH` without one.
pub(crate) fn table<const N: usize>(header: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_HORIZONTAL_ONLY).set_header(header);
    table.set_content_arrangement(ContentArrangement::Dynamic);
    if !table.is_tty() {
        table.set_width(PIPE_WIDTH);
    }
    table
}

pub(crate) fn status(text: &str) {
    let _ = writeln!(anstream::stderr().lock(), "{text}");
}

/// Prints an error. `-v`, which turns on debug messages, adds its causes.
pub(crate) fn error(error: &OpError) {
    status(&error.text());
    if tracing::enabled!(tracing::Level::DEBUG) {
        error.causes().iter().for_each(|cause| status(&format!("caused by: {cause}")));
    }
}

/// The last line of `--format json`, an event like the lines before it.
pub(crate) fn error_json(error: &OpError) -> String {
    let OpError { kind, reason, message, left, hint, .. } = error;
    let exit = kind.exit_code();
    serde_json::json!({ "event": "error", "reason": reason, "message": message, "left": left, "hint": hint, "exit": exit })
        .to_string()
}

/// Fails if standard input is not a terminal. Commands call it before any work that ends with a question.
pub(crate) fn needs_terminal(question: &str) -> Result<(), OpError> {
    if io::stdin().is_terminal() {
        return Ok(());
    }
    Err(OpError::usage(format!("{question} (standard input is not a terminal)"))
        .reason(Reason::NeedsTerminal)
        .hint("add --yes to confirm"))
}

/// Asks on the terminal. Fails without one.
pub(crate) fn confirm(question: &str) -> Result<bool, OpError> {
    needs_terminal(question)?;
    let _ = write!(anstream::stderr().lock(), "{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(OpError::failed)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_error_has_the_same_fields_as_the_text() {
        let error = OpError::host("no room").reason(Reason::HostUnfit).left("No changes were made.").hint("free some");
        insta::assert_snapshot!(error.text());
        let value: serde_json::Value = serde_json::from_str(&error_json(&error)).expect("one line of JSON");
        let expected = serde_json::json!({
            "event": "error", "reason": "host-unfit", "message": "no room", "left": "No changes were made.",
            "hint": "free some", "exit": 69,
        });
        assert_eq!(value, expected);
        let plain: serde_json::Value = serde_json::from_str(&error_json(&OpError::failed("two\nlines"))).expect("JSON");
        assert_eq!((&plain["left"], &plain["hint"], &plain["exit"]), (&().into(), &().into(), &1.into()));
        assert!(!error_json(&OpError::failed("two\nlines")).contains('\n'));
    }

    #[test]
    fn a_full_disk_is_an_error_and_a_closed_pipe_is_not() {
        let full = std::fs::File::options().write(true).open("/dev/full").and_then(|mut full| full.write_all(b"x"));
        assert!(message(&full.expect_err("it is full")).is_some_and(|message| message.contains("No space left")));
        let (reader, mut writer) = io::pipe().expect("a pipe");
        drop(reader);
        assert_eq!(message(&writer.write_all(b"x").expect_err("closed")), None);
    }
}
