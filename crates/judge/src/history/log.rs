//! The application's logs during a run. They are saved beside its report, because the report ends up in JUnit files and support bundles.

use ktcw_fault::model::clock::At;
use std::fmt;

/// One line of a container's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// When it reached us. The lines from before the run arrive at its start.
    pub at: At,
    /// Its origin, as `POD/CONTAINER`.
    pub source: String,
    /// The line itself, without secrets and control characters.
    pub text: String,
}

impl fmt::Display for LogLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.at, self.source, self.text)
    }
}

impl LogLine {
    /// Reverses `to_string`. The time is then in whole milliseconds.
    pub(crate) fn parse(line: &str) -> Option<LogLine> {
        let (seconds, rest) = line.split_once(" s ")?;
        let (source, text) = rest.split_once(": ")?;
        let at = At(seconds.replace('.', "").parse::<u64>().ok()?.checked_mul(1000)?);
        Some(LogLine { at, source: source.to_owned(), text: text.to_owned() })
    }
}

/// What is left of a line without its times, counters and addresses. Lines with the same shape say the same.
pub(crate) fn shape(text: &str) -> String {
    text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.contains(|c: char| c.is_ascii_digit())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_line_is_read_again() {
        let line = LogLine { at: At(12_034_000), source: "db-0/db".into(), text: "took 1 s : ok".into() };
        assert_eq!([LogLine::parse(&line.to_string()), LogLine::parse("a note")], [Some(line), None]);
    }
}
