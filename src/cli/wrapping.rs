//! Wraps text to the width of the terminal.

use terminal_size::{Width, terminal_size_of};

/// The most columns of any text. Longer lines are hard to read.
const MAX_WIDTH: usize = 114;
/// The most columns of a paragraph of prose.
const MAX_PARAGRAPH_WIDTH: usize = 98;
/// The fewest columns. Narrower terminals break lines themselves.
const MIN_WIDTH: usize = 40;

/// The width of the terminal, within limits, or `MAX_WIDTH` if standard output is not a terminal.
pub(crate) fn width() -> usize {
    terminal_size_of(std::io::stdout()).map_or(MAX_WIDTH, |(Width(columns), _)| usize::from(columns)).clamp(MIN_WIDTH, MAX_WIDTH)
}

/// Joins words to lines of at most `width` characters. A longer word gets its own line.
pub(crate) fn wrap<'a>(words: impl IntoIterator<Item = &'a str>, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Wraps a paragraph to the width of the terminal, within a limit.
pub(crate) fn paragraph(text: &str) -> String {
    wrap(text.split_whitespace(), width().min(MAX_PARAGRAPH_WIDTH)).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_words_are_not_split() {
        let words = "etcd’s leader is away, and somebody-with-a-long-name follows";
        let lines = wrap(words.split(' '), 14);
        assert_eq!(lines, ["etcd’s leader", "is away, and", "somebody-with-a-long-name", "follows"]);
        assert_eq!(wrap(words.split(' '), 400), [words]);
        assert!(wrap([], 14).is_empty());
        assert!((MIN_WIDTH..=MAX_WIDTH).contains(&width()));
    }
}
