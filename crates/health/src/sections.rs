//! Splits the output of the probe script into sections: `@@<token> begin <name>` … `@@<token> end <name> <exit status>`.
//! The token is new for each run, so that the content of a file cannot be mistaken for a marker.

use ktcw_model::sanitize::one_line;
use std::collections::BTreeMap;

/// The largest accepted section, in bytes. Larger ones are an error.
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
    /// Parses all output of the probe script. Lines outside the sections are ignored.
    pub fn parse(output: &[u8], token: &str) -> Self {
        Self::parse_text(&String::from_utf8_lossy(output), token, None)
    }

    /// Like [`Sections::parse`], for output that has reached the size limit, so that its end is missing.
    pub(crate) fn parse_truncated(output: &[u8], token: &str) -> Self {
        Self::parse_text(&String::from_utf8_lossy(output), token, Some("the output is too long"))
    }

    /// `why_incomplete` explains the missing sections if the last marker is missing too. Without it, the text itself must tell.
    fn parse_text(text: &str, token: &str, why_incomplete: Option<&str>) -> Self {
        let prefix = format!("@@{token} ");
        let mut parser = Parser::default();
        for line in text.split_inclusive('\n') {
            // A marker needs its newline: a truncated one must not end a section.
            match line.strip_suffix('\n').and_then(|line| line.strip_prefix(&prefix)) {
                Some(marker) => parser.read_marker(marker),
                None => parser.read_body_line(line),
            }
        }
        parser.abandon_open_section("truncated");

        let missing_reason = if parser.is_done {
            "not in the output".to_owned()
        } else if let Some(why) = why_incomplete {
            why.to_owned()
        } else if let Some(last) = parser.last_closed {
            format!("the output ends after {last}")
        } else if text.trim().is_empty() {
            "the output is empty".to_owned()
        } else {
            "the output is invalid".to_owned()
        };
        Self { found: parser.found, missing_reason }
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
    /// A message with the exit status and the output if the status is not 0, and the errors of [`Sections::get`].
    pub fn ok(&self, name: &str) -> Result<&str, String> {
        let section = self.get(name)?;
        if section.exit == 0 {
            return Ok(&section.body);
        }
        let output = one_line(&section.body);
        Err(format!("{name} exited with status {}{}{output}", section.exit, if output.is_empty() { "" } else { ": " }))
    }
}

/// A section whose end marker has not been read yet.
struct OpenSection {
    name: String,
    body: String,
}

impl OpenSection {
    fn close(self, exit: &str) -> Result<Section, String> {
        if self.body.len() > MAX_BYTES {
            return Err(format!("longer than {} KiB", MAX_BYTES >> 10));
        }
        let exit = exit.parse().map_err(|_| format!("invalid exit status {exit:?}"))?;
        Ok(Section { body: self.body.strip_suffix('\n').unwrap_or(&self.body).to_owned(), exit })
    }
}

/// Collects sections from one line after another.
#[derive(Default)]
struct Parser {
    found: BTreeMap<String, Result<Section, String>>,
    open: Option<OpenSection>,
    /// The name of the last section that had an end marker.
    last_closed: Option<String>,
    /// The script has printed its last marker.
    is_done: bool,
}

impl Parser {
    /// Handles what follows the token in a marker line. A marker that does not fit at this point is ignored.
    fn read_marker(&mut self, marker: &str) {
        match marker.split(' ').collect::<Vec<_>>()[..] {
            ["begin", name] => {
                self.abandon_open_section("its end marker is missing");
                self.open = Some(OpenSection { name: name.to_owned(), body: String::new() });
            }
            ["end", name, exit] => {
                if let Some(section) = self.open.take_if(|open| open.name == name) {
                    self.last_closed = Some(name.to_owned());
                    self.store(name.to_owned(), section.close(exit));
                }
            }
            ["done"] if self.open.is_none() => self.is_done = true,
            _ => {}
        }
    }

    fn read_body_line(&mut self, line: &str) {
        if let Some(open) = &mut self.open
            && open.body.len() <= MAX_BYTES
        {
            open.body.push_str(line);
        }
    }

    fn abandon_open_section(&mut self, why: &str) {
        if let Some(open) = self.open.take() {
            self.store(open.name, Err(why.to_owned()));
        }
    }

    fn store(&mut self, name: String, section: Result<Section, String>) {
        let is_duplicate = self.found.contains_key(&name);
        self.found.insert(name, if is_duplicate { Err("duplicate".to_owned()) } else { section });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMPLETE: &str = "@@t begin a\none\ntwo\n\n@@t end a 0\n@@t begin b\n\n@@t end b 3\n@@t done\n";

    fn parse(text: &str) -> Sections {
        Sections::parse(text.as_bytes(), "t")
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
        let truncated = Sections::parse_truncated(b"@@t begin a\nxx", "t");
        assert!(truncated.get("a").is_err());
        let messages = [all.get("flood").expect_err("too long"), truncated.get("b").expect_err("cut off")];
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn invalid_utf8_is_replaced() {
        let all = Sections::parse(b"\xff\xfe\x00@@t begin a\n@@t begin a\n\xff\n@@t end a 0\n", "t");
        assert_eq!(all.get("a").map(|s| s.body.as_str()), Ok("\u{fffd}"));
    }
}
