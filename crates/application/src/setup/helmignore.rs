//! The rules of a chart's `.helmignore`, which name the files that are no part of the chart.

use glob::{MatchOptions, Pattern};
use ktcw_model::input_file;
use std::path::{Path, PathBuf};

const FILE_NAME: &str = ".helmignore";
const MAX_BYTES: u64 = 1 << 20;

/// The rules of one chart. The default ignores nothing.
#[derive(Default)]
pub(super) struct Helmignore {
    root: PathBuf,
    rules: Vec<Rule>,
}

struct Rule {
    pattern: Pattern,
    /// Whether the pattern is for the whole path from the chart's directory, and not for its last part.
    is_anchored: bool,
    needs_directory: bool,
}

impl Helmignore {
    pub(super) fn of(chart: &Path) -> Helmignore {
        let text = input_file::read_text(&chart.join(FILE_NAME), MAX_BYTES).unwrap_or_default();
        Helmignore { root: chart.to_owned(), rules: text.lines().filter_map(Rule::parse).collect() }
    }

    /// Whether a rule names this entry of the chart. The file with the rules always stays, because Helm must apply it too.
    pub(super) fn ignores(&self, path: &Path) -> bool {
        let Ok(relative) = path.strip_prefix(&self.root) else { return false };
        let is_essential = relative.as_os_str().is_empty() || relative == Path::new(FILE_NAME);
        !is_essential && self.rules.iter().any(|rule| rule.matches(relative) && (!rule.needs_directory || path.is_dir()))
    }
}

impl Rule {
    /// Returns `None` for a comment, and for a rule that is left to Helm. Unlike in Git, a rule with `!` never brings a file back,
    /// so skipping it loses nothing.
    fn parse(line: &str) -> Option<Rule> {
        let line = line.trim();
        if line.is_empty() || line.starts_with(['#', '!']) {
            return None;
        }
        let path = line.trim_end_matches('/');
        // Go negates a class of characters with another sign.
        let pattern = Pattern::new(&path.trim_start_matches('/').replace("[^", "[!")).ok()?;
        Some(Rule { pattern, is_anchored: path.contains('/'), needs_directory: line.ends_with('/') })
    }

    fn matches(&self, relative: &Path) -> bool {
        let subject = if self.is_anchored { relative } else { Path::new(relative.file_name().unwrap_or_default()) };
        self.pattern.matches_path_with(subject, MatchOptions { require_literal_separator: true, ..MatchOptions::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::samples::tree;

    #[test]
    fn a_rule_names_the_last_part_of_a_path_unless_it_has_a_slash() {
        let (_directory, root) =
            tree(&[(FILE_NAME, "# a\n.*\n*.bak\n/top\ndocs/*.md\nbuild/"), ("build/a", ""), ("a/build", "")]);
        let rules = Helmignore::of(&root);
        for ignored in [".venv", "a/b.bak", "top", "docs/a.md", "build"] {
            assert!(rules.ignores(&root.join(ignored)), "{ignored}");
        }
        for kept in ["", FILE_NAME, "# a", "a/top", "docs/a/b.md", "a/build"] {
            assert!(!rules.ignores(&root.join(kept)), "{kept}");
        }
    }

    #[test]
    fn windows_line_ends_change_nothing() {
        let (_directory, root) = tree(&[(FILE_NAME, "*.bak\r\nbuild/\r\n"), ("build/a", "")]);
        assert_eq!(["a.bak", "build", "a"].map(|name| Helmignore::of(&root).ignores(&root.join(name))), [true, true, false]);
    }
}
