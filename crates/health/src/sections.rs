//! Splits the output of the probe script into sections: `@@<token> begin <name>` … `@@<token> end <name> <exit status>`.
//! The token is new for each run, so that the content of a file cannot be mistaken for a marker.

use ktcw_model::sanitize::one_line;
use std::collections::BTreeMap;

/// Largest accepted section, in bytes. Larger ones are an error.
pub(crate) const MAX_BYTES: usize = 1 << 20;

/// The output and exit status of one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Section {
    /// The text between the markers, without the last newline.
    pub body: String,
    pub(crate) exit: u32,
}

/// Sections by name. One that is truncated, duplicated or too long is stored as an error.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sections {
    found: BTreeMap<String, Result<Section, String>>,
    /// Why other sections may be missing.
    missing_reason: String,
}

impl Sections {
    /// `truncated`: the output exceeded the size limit, and its end is missing.
    pub fn parse(output: &[u8], token: &str, truncated: bool) -> Self {
        let text = String::from_utf8_lossy(output);
        let prefix = format!("@@{token} ");
        let mut all = Self { found: BTreeMap::new(), missing_reason: String::new() };
        let mut open: Option<(String, String)> = None;
        let mut last = None;
        let mut done = false;
        for line in text.split_inclusive('\n') {
            // A marker needs its newline: a truncated one must not end a section.
            let marker = line.strip_suffix('\n').and_then(|line| line.strip_prefix(&prefix));
            match (marker.map(|marker| marker.split(' ').collect::<Vec<_>>()).as_deref(), &mut open) {
                (Some(["begin", name]), _) => {
                    if let Some((name, _)) = open.take() {
                        all.put(name, Err("its end marker is missing".to_owned()));
                    }
                    open = Some(((*name).to_owned(), String::new()));
                }
                (Some(["end", name, exit]), Some((opened, body))) if opened == name => {
                    let section = match exit.parse() {
                        _ if body.len() > MAX_BYTES => Err(format!("longer than {} KiB", MAX_BYTES >> 10)),
                        Ok(exit) => Ok(Section { body: body.strip_suffix('\n').unwrap_or(body).to_owned(), exit }),
                        Err(_) => Err(format!("invalid exit status {exit:?}")),
                    };
                    last = Some((*name).to_owned());
                    all.put((*name).to_owned(), section);
                    open = None;
                }
                (Some(["done"]), None) => done = true,
                (Some(_), _) => {}
                (None, Some((_, body))) if body.len() <= MAX_BYTES => body.push_str(line),
                (None, _) => {}
            }
        }
        if let Some((name, _)) = open {
            all.put(name, Err("truncated".to_owned()));
        }
        all.missing_reason = match (done, truncated, last) {
            (true, ..) => "not in the output".to_owned(),
            (_, true, _) => "the output is too long".to_owned(),
            (_, _, Some(last)) => format!("the output ends after {last}"),
            (_, _, None) if text.trim().is_empty() => "the output is empty".to_owned(),
            (_, _, None) => "the output is invalid".to_owned(),
        };
        all
    }

    fn put(&mut self, name: String, section: Result<Section, String>) {
        let duplicate = self.found.contains_key(&name);
        self.found.insert(name, if duplicate { Err("duplicate".to_owned()) } else { section });
    }

    /// A complete section, whatever the exit status of its command.
    ///
    /// # Errors
    /// The reason, as text for the user, if the section is missing, truncated, malformed, duplicated or longer than 1 MiB.
    pub fn get(&self, name: &str) -> Result<&Section, String> {
        match self.found.get(name) {
            Some(Ok(section)) => Ok(section),
            Some(Err(why)) => Err(format!("no {name} data from the node: {why}")),
            None => Err(format!("no {name} data from the node: {}", self.missing_reason)),
        }
    }

    /// The body of a section whose command succeeded.
    ///
    /// # Errors
    /// A message with the exit status and the output if the status is not 0, and those of [`Sections::get`].
    pub fn ok(&self, name: &str) -> Result<&str, String> {
        let section = self.get(name)?;
        if section.exit == 0 {
            return Ok(&section.body);
        }
        let output = one_line(&section.body);
        Err(format!("{name} exited with status {}{}{output}", section.exit, if output.is_empty() { "" } else { ": " }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMPLETE: &str = "@@t begin a\none\ntwo\n\n@@t end a 0\n@@t begin b\n\n@@t end b 3\n@@t done\n";

    fn parse(text: &str) -> Sections {
        Sections::parse(text.as_bytes(), "t", false)
    }

    #[test]
    fn complete_sections_are_returned_unchanged() {
        let all = parse(COMPLETE);
        assert_eq!(all.get("a"), Ok(&Section { body: "one\ntwo\n".to_owned(), exit: 0 }));
        assert_eq!(all.get("b"), Ok(&Section { body: String::new(), exit: 3 }));
        let messages = [all.ok("b").expect_err("it failed"), all.get("c").expect_err("it is missing")];
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn truncation_drops_sections_but_never_changes_one() {
        let complete = parse(COMPLETE);
        for end in 0..COMPLETE.len() {
            let truncated = parse(&COMPLETE[..end]);
            for name in ["a", "b"] {
                if let Ok(section) = truncated.get(name) {
                    assert_eq!(Ok(section), complete.get(name), "truncated at {end}");
                }
            }
            assert!(end > COMPLETE.find("end b").expect("there") || truncated.get("b").is_err(), "truncated at {end}");
        }
    }

    #[test]
    fn invalid_output_is_an_error_with_a_reason() {
        let mut messages = Vec::new();
        for text in [
            "",
            "bash: line 1: fork: Cannot allocate memory\n",
            "@@other begin a\nx\n@@other end a 0\n",
            "@@t begin a\nx\n@@t end a zero\n",
            "@@t begin a\nx\n@@t end b 0\n",
            "@@t begin a\nx\n@@t begin b\n\n@@t end b 0\n",
            "@@t begin a\n\n@@t end a 0\n@@t begin a\n\n@@t end a 0\n",
            "@@t end a 0\n",
        ] {
            messages.push(format!("{text:?}: {}", parse(text).get("a").expect_err(text)));
        }
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn an_oversized_section_does_not_affect_the_others() {
        let flood = "x\n".repeat(MAX_BYTES);
        let all = parse(&format!("@@t begin flood\n{flood}\n@@t end flood 0\n{COMPLETE}"));
        assert!(all.get("a").is_ok() && all.get("b").is_ok());
        let truncated = Sections::parse(b"@@t begin a\nxx", "t", true);
        assert!(truncated.get("a").is_err());
        let messages = [all.get("flood").expect_err("too long"), truncated.get("b").expect_err("cut off")];
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn invalid_utf8_is_replaced() {
        let all = Sections::parse(b"\xff\xfe\x00@@t begin a\n@@t begin a\n\xff\n@@t end a 0\n", "t", false);
        assert_eq!(all.get("a").map(|s| s.body.as_str()), Ok("\u{fffd}"));
    }
}
