//! Shortens what kubectl and Helm say about a file that they cannot read, because it may quote a password.

use ktcw_model::sanitize::one_line;

/// After these words, their errors go on with text from the file.
const BEFORE_A_QUOTE: [&str; 8] = [
    "is missing",
    "unknown anchor",
    "yaml: anchor",
    "cannot decode",
    "map key",
    "document separator",
    "literal sources",
    "expected string",
];

/// Returns an error of kubectl or Helm up to where it begins to quote the file.
pub(crate) fn without_quotes(error: &str) -> String {
    let end = BEFORE_A_QUOTE.iter().filter_map(|words| Some(error.find(words)? + words.len())).min();
    end.map_or_else(|| one_line(error), |end| format!("{} [the file's text is not shown]", one_line(&error[..end])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_its_cause_and_loses_the_text_of_the_file() {
        for (cause, quote) in [
            (r#"unable to decode "a.yaml": Object 'Kind' is missing"#, r#" in '{"stringData":{"password":"sesame"}}'"#),
            ("yaml: unknown anchor", " 'sesame' referenced"),
            ("loading KV pairs: literal sources", " [password=sesame user]: invalid literal source user"),
            ("yaml: cannot decode", " !!str `sesame` as a !!int"),
            ("yaml: invalid map key", r#": map[interface {}]interface {}{"sesame":interface {}(nil)}"#),
            (".stringData.password: expected string", ", got &value.valueUnstructured{Value:918273645}"),
        ] {
            assert_eq!(without_quotes(&format!("{cause}{quote}")), format!("{cause} [the file's text is not shown]"));
        }
        let harmless = "error parsing anchor.yaml: yaml: line 4: did not find expected ',' or ']'";
        assert_eq!(without_quotes(harmless), harmless);
    }
}
