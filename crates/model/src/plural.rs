//! Numbers with their nouns, for messages.

/// `1 worker`, `2 workers`. Only for nouns whose plural ends in `s`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
