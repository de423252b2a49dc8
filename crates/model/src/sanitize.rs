//! Cleans untrusted text from nodes, servers and logs before it is shown or stored: removes control characters and limits its
//! length. Search for a substring in the original text, not in the shortened one.

/// Stands where [`one_line`] has left out the middle of a text.
pub const OMISSION: &str = " … ";

/// Puts text on one line without control characters. Keeps only the start and the end of long text, because the cause of an error
/// is usually at the end.
pub fn one_line(text: &str) -> String {
    const HEAD: usize = 140;
    const TAIL: usize = 180;
    let clean = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let clean: Vec<char> = clean.chars().filter(|c| !c.is_control()).collect();
    if clean.len() <= HEAD + TAIL {
        return clean.into_iter().collect();
    }
    format!("{}{OMISSION}{}", String::from_iter(&clean[..HEAD]), String::from_iter(&clean[clean.len() - TAIL..]))
}

/// Maximum length of an error message from a node, in bytes.
const MAX_ERROR_LEN: usize = 2 << 10;

/// Limits an error message to 2 KiB. Keeps its line breaks, removes other control characters, and keeps both ends of a longer
/// text.
pub fn bounded(text: &str) -> String {
    const GAP: &str = "\n…\n";
    let clean: String = text.chars().filter(|c| !c.is_control() || *c == '\n').collect();
    if clean.len() <= MAX_ERROR_LEN {
        return clean;
    }
    let half = (MAX_ERROR_LEN - GAP.len()) / 2;
    let head_end = clean.floor_char_boundary(half);
    let tail_start = clean.ceil_char_boundary(clean.len() - half);
    [&clean[..head_end], GAP, &clean[tail_start..]].concat()
}

/// Replaces each control character except tabs with U+FFFD, so that a log line cannot control the terminal.
pub fn visible(text: &str) -> String {
    text.chars().map(|c| if c.is_control() && c != '\t' { '\u{fffd}' } else { c }).collect()
}

/// An error and its causes in one line, without repetitions.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let inner_text = inner.to_string();
        if !text.contains(&inner_text) {
            text = format!("{text}: {inner_text}");
        }
        cause = inner.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_a_node_cannot_break_a_line_or_control_the_terminal() {
        assert_eq!(one_line("a\r\n\tb \u{1b}[31mc"), "a b [31mc");
        let long = one_line(&format!("begin {} connection refused", "x".repeat(5000)));
        assert!(long.starts_with("begin x") && long.ends_with("x connection refused") && long.chars().count() < 330, "{long}");
        assert_eq!(one_line(&"\u{1b}".repeat(4 << 20)), "");
        assert_eq!(visible("ready\u{1b}[31m\tnow\u{9b}1m"), "ready\u{fffd}[31m\tnow\u{fffd}1m");
    }

    #[test]
    fn an_error_keeps_its_line_breaks_and_a_long_one_keeps_both_ends() {
        assert_eq!(bounded("one\n\u{1b}[2Jtwo\r\n"), "one\n[2Jtwo\n");
        // Characters of one, two and three bytes, so that cuts fall on every kind of boundary.
        for filler in ["x", "ä", "…", "\u{1b}"] {
            let text = bounded(&format!("begin {}y refused", filler.repeat(4 << 20)));
            assert!(text.len() <= MAX_ERROR_LEN && text.starts_with("begin ") && text.ends_with("y refused"), "{text}");
            assert!(!text.chars().any(|c| c.is_control() && c != '\n'), "{text:?}");
        }
    }
}
