//! The rule for files that a command writes where the user says: an output replaces nothing but an earlier output of its kind.
//! Commands apply it after they have checked their other arguments, and before they start their work.

use crate::error::OpError;
use crate::error::reason::Reason;
use ktcw_model::input_file;
use std::io::{self, Read as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

/// How much of a file is read to recognize it.
const HEAD_BYTES: u64 = 16 << 10;

/// Every page that we write includes `timeline.css`, which begins like this.
const PAGE_STYLE: &str = ":root { color-scheme: light dark; --ink:";

/// What a command writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputKind {
    /// A file that replaces nothing, because an earlier one could not be made again: an archive, or a drill for the user to edit.
    New,
    /// Results as JUnit XML. They may also go to a pipe or a device, such as `/dev/stdout`.
    Junit,
    /// The HTML page of a run, a sweep or a search.
    Page,
    /// The scorecard of a sweep as Markdown.
    Scorecard,
    /// The drill file that repeats a failure of a sweep or a search.
    Repetition,
}

impl OutputKind {
    /// Checks that this output may be written to `path`. Changes nothing.
    ///
    /// # Errors
    /// `Reason::AlreadyExists` if something else is there, `Kind::Usage` if what is there cannot be read.
    pub fn check(self, path: &Path) -> Result<(), OpError> {
        let shown = path.display();
        if self.may_write(path).map_err(|error| OpError::usage(error).context(&shown))? {
            return Ok(());
        }
        let detail = match self {
            OutputKind::New => "",
            OutputKind::Junit => ", and is not JUnit XML; --junit takes the name of the file to write",
            OutputKind::Page => ", and is not a page of ktcw-vm",
            OutputKind::Scorecard => ", and is not a scorecard",
            OutputKind::Repetition => ", and is not the drill file of an earlier failure",
        };
        Err(OpError::usage(format!("{shown} already exists{detail}"))
            .reason(Reason::AlreadyExists)
            .hint("choose another name for the output, or move that file away"))
    }

    fn may_write(self, path: &Path) -> io::Result<bool> {
        if self == OutputKind::New {
            return Ok(path.symlink_metadata().is_err());
        }
        // If the path is unusable, writing to it says why.
        let Ok(found) = path.metadata().map(|metadata| metadata.file_type()) else { return Ok(true) };
        if !found.is_file() {
            return Ok(self == OutputKind::Junit && (found.is_fifo() || found.is_char_device()));
        }
        let mut head = Vec::new();
        input_file::open(path)?.take(HEAD_BYTES).read_to_end(&mut head)?;
        // Scripts create empty files with `mktemp`.
        Ok(head.is_empty() || self.is_start_of_one(&String::from_utf8_lossy(&head)))
    }

    /// Whether a file that begins with `head` is an output of this kind.
    fn is_start_of_one(self, head: &str) -> bool {
        match self {
            OutputKind::New => false,
            OutputKind::Junit => root_element(head).is_some_and(|root| root.starts_with("testsuite")),
            OutputKind::Page => head.starts_with("<!doctype html>") && head.contains(PAGE_STYLE),
            OutputKind::Scorecard => head.starts_with("## Sweep of "),
            OutputKind::Repetition => {
                let mut stories = head.lines().filter(|line| line.starts_with("story = "));
                stories.any(|story| story.contains("This schedule failed in run "))
            }
        }
    }
}

/// The text from the name of an XML document's first element to the next tag.
fn root_element(xml: &str) -> Option<&str> {
    xml.strip_prefix('<')?.split('<').find(|tag| !tag.starts_with(['?', '!']))
}

#[cfg(test)]
mod tests {
    use super::OutputKind::*;
    use super::*;

    const ALL: [OutputKind; 5] = [New, Junit, Page, Scorecard, Repetition];

    fn kinds_allowed_at(path: &Path) -> Vec<OutputKind> {
        ALL.into_iter().filter(|kind| kind.check(path).is_ok()).collect()
    }

    fn kinds_that_replace(content: &[u8]) -> Vec<OutputKind> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, content).expect("written");
        kinds_allowed_at(file.path())
    }

    #[test]
    fn an_output_replaces_only_its_own_kind() {
        for (kind, text) in [
            (Junit, "<?xml version=\"1.0\"?>\n<testsuites>\n<testsuite name=\"drill\">"),
            (Junit, "<testsuite name=\"of another program\"/>"),
            (Page, &format!("<!doctype html>\n<style>\n{PAGE_STYLE}")),
            (Scorecard, "## Sweep of web\n"),
            (Repetition, "name = \"web-1\"\nstory = \"This schedule failed in run web-1: lost\"\n"),
        ] {
            assert_eq!(kinds_that_replace(text.as_bytes()), [kind], "{text}");
        }
    }

    #[test]
    fn no_output_replaces_a_file_of_the_user() {
        for content in [
            &b"name = \"web\"\nstory = \"Mine\"\n"[..],
            b"<?xml version=\"1.0\"?>\n<phpunit><testsuites/></phpunit>",
            b"<!doctype html>\n<title>My page</title>",
            b"# Notes\n<testsuites> is the root.\n## Sweep of web\n",
            b"\x1f\x8b\xff\x00",
        ] {
            assert_eq!(kinds_that_replace(content), [], "{}", String::from_utf8_lossy(content));
        }
    }

    #[test]
    fn a_path_is_judged_by_what_it_leads_to() {
        let place = tempfile::tempdir().expect("a directory");
        let at = |name: &str| place.path().join(name);
        std::fs::write(at("drill.toml"), "name = 'web'").expect("written");
        std::os::unix::fs::symlink("drill.toml", at("link.xml")).expect("linked");
        nix::unistd::mkfifo(&at("pipe"), nix::sys::stat::Mode::S_IRWXU).expect("made");
        assert_eq!(kinds_allowed_at(&at("missing/new")), ALL);
        assert_eq!(kinds_allowed_at(&at("link.xml")), []);
        assert_eq!(kinds_allowed_at(place.path()), []);
        assert_eq!(kinds_allowed_at(&at("pipe")), [Junit]);
        assert_eq!(kinds_that_replace(b""), [Junit, Page, Scorecard, Repetition]);
    }
}
