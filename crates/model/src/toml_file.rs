//! Parses the TOML files that users write. Errors give the line, the key and the cause, but never quote the file: any line or value
//! may have a password, and errors end up in the logs of CI jobs.

use serde::de::DeserializeOwned;
use std::ops::Range;
use toml::Spanned;
use toml::de::{DeTable, Deserializer};

/// A mistake in the syntax or the structure of a file.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
#[error("line {line}, column {column}: {message}")]
pub struct TomlError {
    /// Starts at 1.
    pub line: usize,
    /// Starts at 1, and counts characters.
    pub column: usize,
    /// The bytes of the text that the parser has rejected.
    pub span: Range<usize>,
    /// What is wrong, on one line.
    pub message: String,
}

impl TomlError {
    pub(crate) fn at(text: &str, span: Range<usize>, message: String) -> TomlError {
        let before = &text[..text.floor_char_boundary(span.start)];
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        TomlError { line: before.matches('\n').count() + 1, column, span, message }
    }

    /// The error for valid TOML that does not fit the type of the file.
    pub(crate) fn of_structure(text: &str, error: &toml::de::Error) -> TomlError {
        let cause = without_value(error.message());
        let message = match key_path(error) {
            Some(path) => format!("{path}: {cause}"),
            None => cause,
        };
        TomlError::at(text, error.span().unwrap_or_default(), message.replace(char::is_control, " "))
    }
}

/// Parses a whole file.
///
/// # Errors
/// The first mistake.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T, TomlError> {
    T::deserialize(Deserializer::from(parse_syntax(text)?)).map_err(|error| TomlError::of_structure(text, &error))
}

/// Parses a file into keys and values that know their positions.
pub(crate) fn parse_syntax(text: &str) -> Result<Spanned<DeTable<'_>>, TomlError> {
    DeTable::parse(text).map_err(|error| {
        let mut error = TomlError::at(text, error.span().unwrap_or_default(), error.message().to_owned());
        if let Some(advice) = text.lines().nth(error.line - 1).and_then(|line| advice_for_line(line, &error.message)) {
            error.message = format!("{}; {advice}", error.message);
        }
        error
    })
}

/// The likely cause of a syntax error that is hard to see, or that the parser describes in its own terms.
fn advice_for_line(line: &str, message: &str) -> Option<&'static str> {
    let is_odd_space = |c: char| (c.is_whitespace() && !c.is_ascii()) || matches!(c, '\u{200b}' | '\u{feff}');
    if line.starts_with("```") {
        Some("remove the Markdown fence")
    } else if line.contains('\r') {
        Some("save the file with LF or CRLF as line ends")
    } else if line.contains('\0') {
        Some("the file may be UTF-16, so save it as UTF-8")
    } else if line.contains(is_odd_space) {
        Some("the line has a no-break or invisible space, so type it again")
    } else if line.contains(['“', '”', '„', '‘', '’']) {
        Some("the line has typographic quotes, so replace them with \" or '")
    } else if message.contains("escape") || message.contains("unicode") {
        Some("for a literal backslash, write \\\\, or put the text in single quotes")
    } else {
        None
    }
}

/// The keys that lead to the mistake, such as `setup.install.set`. The library shows them only in the text of an error.
fn key_path(error: &toml::de::Error) -> Option<String> {
    let text = error.to_string();
    let path = text.strip_prefix(error.message())?.trim().strip_prefix("in `")?.strip_suffix('`')?;
    // Users choose the keys of some tables, and may have put a whole header or login there.
    let keys: Vec<&str> = path.split('.').take_while(|key| is_word(key)).collect();
    (!keys.is_empty()).then(|| keys.join("."))
}

/// Removes the value from a message of serde. An unknown key or keyword stays if it is a single word, because it is then a typo.
fn without_value(message: &str) -> String {
    if let Some(rest) = message.strip_prefix("invalid value: integer ")
        && let Some((number, expected)) = rest.split_once(", expected ")
        && is_integer_type(expected)
    {
        return format!("{number} is out of range");
    }
    if (message.starts_with("invalid type: ") || message.starts_with("invalid value: "))
        && let Some((found, expected)) = message.rsplit_once(", expected ")
    {
        let kind = found.split(['"', '`']).next().unwrap_or_default().trim_end();
        let expected = if is_integer_type(expected) { "a whole number" } else { expected };
        return format!("{kind}, expected {expected}");
    }
    if let Some((unknown @ ("unknown field" | "unknown variant"), rest)) = message.split_once(" `")
        && let Some(end) = rest.rfind("`, expected ").or_else(|| rest.rfind("`, there are no "))
        && !is_word(&rest[..end])
    {
        return format!("{unknown} (not shown, because it is not a single word){}", &rest[end + 1..]);
    }
    message.to_owned()
}

/// Whether this is Rust's name of an integer type, such as `u16`.
fn is_integer_type(name: &str) -> bool {
    name.strip_prefix(['u', 'i']).is_some_and(|bits| bits == "size" || bits.parse::<u8>().is_ok())
}

fn is_word(text: &str) -> bool {
    text.chars().count() <= 40 && text.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde::Deserialize;
    use std::collections::BTreeMap;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct File {
        count: u8,
        command: String,
        set: Vec<String>,
        headers: BTreeMap<String, String>,
        level: Option<Level>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Level {
        Low,
        High,
    }

    fn error(text: &str) -> String {
        parse::<File>(text).expect_err(text).to_string()
    }

    #[test]
    fn an_error_has_the_line_the_key_and_the_cause() {
        assert_eq!(parse("count = 2\nlevel = 'low'"), Ok(File { count: 2, level: Some(Level::Low), ..File::default() }));
        for (text, expected) in [
            ("# é\ncount = '2'", "line 2, column 9: count: invalid type: string, expected a whole number"),
            ("count = 300", "line 1, column 9: count: `300` is out of range"),
            ("level = 'guru'", "line 1, column 9: level: unknown variant `guru`, expected `low` or `high`"),
            ("[headers]\n\nCookie = 1234", "line 3, column 10: headers.Cookie: invalid type: integer, expected a string"),
        ] {
            assert_eq!(error(text), expected);
        }
        assert!(error("\ncuont = 1").starts_with("line 2, column 1: unknown field `cuont`, expected one of `count`"));
    }

    #[test]
    fn a_cause_that_is_hard_to_see_is_named() {
        for (text, cause) in [
            ("```toml\ncount = 1\n```", "Markdown fence"),
            ("count\u{a0}= 1", "no-break"),
            ("count = 1\n\u{feff}set = []", "invisible space"),
            ("command = “true”", "typographic quotes"),
            (r#"command = "grep '\d'""#, "literal backslash"),
            (r#"command = "C:\Users""#, "literal backslash"),
            ("count = 1\rset = []", "line ends"),
            ("c\0o\0u\0n\0t\0", "UTF-16"),
        ] {
            assert!(error(text).contains(cause), "{}", error(text));
        }
        assert_eq!(parse::<File>("command = '“a\u{a0}b”'").expect("valid in a string").command, "“a\u{a0}b”");
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64,
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn no_error_has_a_password(around in "([ -&(-~]|, expected |`, expected ){0,12}") {
            let password = format!("{around}sesame{around}");
            for text in [
                format!("command = \"\"\"\nmysql -p{password} -e \\G\n\"\"\""),
                format!("command = 'login {password}"),
                format!("set = 'root={password}'"),
                format!("count = '{password}'"),
                format!("level = 'me:{password}'"),
                format!("'me:{password}' = 1"),
                format!("headers.'X-Key: {}' = 1", password.replace('.', "")),
                format!("headers.Cookie = x{password}"),
            ] {
                let error = error(&text);
                prop_assert!(error.starts_with("line ") && !error.contains("sesame"), "{error}");
            }
        }
    }
}
