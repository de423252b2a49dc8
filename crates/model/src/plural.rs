//! Numbers with their nouns, for messages.

/// Formats a count such as `1 worker` or `2 workers`. The noun's plural must be formed by adding `s`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Maximum number of findings listed in one message.
const MAX_EXAMPLES: usize = 3;

/// The first few of a list, and how many more there are.
pub fn examples<T: std::fmt::Display>(all: &[T]) -> String {
    let shown: Vec<String> = all.iter().take(MAX_EXAMPLES).map(ToString::to_string).collect();
    let more = if all.len() > MAX_EXAMPLES { format!(" and {} more", all.len() - MAX_EXAMPLES) } else { String::new() };
    format!("{}{more}", shown.join("; "))
}
