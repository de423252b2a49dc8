//! Suggestions for mistyped names.

/// Minimum Jaro similarity of a suggestion. Clap uses 0.7, which would suggest "leader-pause" for "leader-crash".
const MIN_SIMILARITY: f64 = 0.88;

/// The known name most similar to `word`, if any is similar enough.
pub fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let scored = known.into_iter().map(|name| (strsim::jaro(word, name), name));
    let similar = scored.filter(|(similarity, _)| *similarity >= MIN_SIMILARITY);
    similar.max_by(|(a, _), (b, _)| a.total_cmp(b)).map(|(_, name)| name)
}

/// The suggestion as the end of an error message. Empty if no name is similar enough.
pub fn did_you_mean<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    nearest(word, known).map_or_else(String::new, |name| format!("; did you mean {name}?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_get_a_suggestion_and_other_words_do_not() {
        let known = ["leader-kill", "leader-pause", "leader-stop", "nospace", "corrupt-member"];
        for (word, name) in [
            ("leaderkill", Some("leader-kill")),
            ("lader-kill", Some("leader-kill")),
            ("nospce", Some("nospace")),
            ("corrupt-membr", Some("corrupt-member")),
            ("leader-crash", None),
            ("leader", None),
            ("nothing", None),
            ("", None),
        ] {
            assert_eq!(nearest(word, known), name, "{word}");
        }
        assert!(did_you_mean("nospce", known).contains("nospace"));
        assert_eq!(did_you_mean("nothing", known) + &did_you_mean("nospce", []), "");
    }
}
