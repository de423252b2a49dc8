//! The git checkout: which code is tested, and the two files in which the runner records its results.

use crate::record::{Record, Run};
use crate::suite::Suite;
use crate::{Result, page, process};
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

const RECORD: &str = "tests/e2e/runs.txt";
const PAGE: &str = "docs/last-runs.md";

pub(crate) struct Checkout {
    pub root: PathBuf,
}

/// The path of `docs/last-runs.md` in the checkout at `root`, and the content that it should have.
///
/// # Errors
/// The record cannot be read, or has a damaged line.
pub fn current_page(root: &Path, suite: &Suite) -> Result<(PathBuf, String)> {
    Ok((root.join(PAGE), page::render(suite, &Checkout { root: root.to_owned() }.record()?)))
}

impl Checkout {
    fn git(&self, arguments: &[&str]) -> Result<String> {
        // Root must not rewrite the caller's index.
        process::output(Command::new("git").arg("--no-optional-locks").arg("-C").arg(&self.root).args(arguments))
    }

    pub(crate) fn head(&self) -> Result<String> {
        self.git(&["rev-parse", "--short=8", "HEAD"])
    }

    /// Whether the tree differs from `commit`, apart from the record. Committing the record during a run is therefore no change.
    pub(crate) fn differs_from(&self, commit: &str) -> Result<bool> {
        let record = format!(":!{RECORD}");
        let page = format!(":!{PAGE}");
        let uncommitted = self.git(&["status", "--porcelain", "--untracked-files=normal", "--", &record, &page])?;
        let committed = self.git(&["diff-tree", "-r", "--name-only", commit, "HEAD", "--", &record, &page])?;
        Ok(!uncommitted.is_empty() || !committed.is_empty())
    }

    pub(crate) fn record(&self) -> Result<Record> {
        let text = fs::read_to_string(self.root.join(RECORD)).map_err(|error| format!("could not read {RECORD}: {error}"))?;
        Ok(Record::parse(&text).map_err(|error| format!("{RECORD}: {error}"))?)
    }

    /// Adds a run to the record, and updates the page.
    pub(crate) fn add(&self, run: &Run, suite: &Suite) -> Result<()> {
        // One write, so that a killed runner leaves no half line.
        fs::File::options().append(true).open(self.root.join(RECORD))?.write_all(format!("{run}\n").as_bytes())?;
        let (path, page) = current_page(&self.root, suite)?;
        Ok(fs::write(path, page)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite;

    struct Repository {
        checkout: Checkout,
        _directory: tempfile::TempDir,
    }

    impl Repository {
        fn new() -> Repository {
            let directory = tempfile::tempdir().expect("a directory");
            let repository = Repository { checkout: Checkout { root: directory.path().to_owned() }, _directory: directory };
            for (name, text) in
                [(RECORD, ""), (PAGE, ""), ("code", "1"), (".gitattributes", include_str!("../../../.gitattributes"))]
            {
                repository.write(name, text);
            }
            repository.git("init --initial-branch main");
            repository.commit();
            repository
        }

        fn write(&self, name: &str, text: &str) {
            let path = self.checkout.root.join(name);
            fs::create_dir_all(path.with_file_name("")).and_then(|()| fs::write(path, text)).expect("written");
        }

        fn git(&self, line: &str) {
            let line = format!("-c user.name=test -c user.email=test@example.org -c commit.gpgsign=false {line}");
            self.checkout.git(&line.split(' ').collect::<Vec<_>>()).expect("git succeeds");
        }

        fn commit(&self) {
            self.git("add --all");
            self.git("commit --message change");
        }

        fn pass(&self, test: &str) {
            let run = Run::parse(&format!("2027-01-03T10:00:00Z abc unchanged tcg 1 first passed {test}")).expect("a run");
            self.checkout.add(&run, &suite::sample()).expect("recorded");
        }
    }

    #[test]
    fn everything_but_the_record_counts_as_a_change() {
        let repository = Repository::new();
        let start = repository.checkout.head().expect("a commit");
        let differs = || repository.checkout.differs_from(&start).expect("an answer");
        repository.pass("status");
        assert!(!differs());
        repository.commit();
        assert!(!differs());
        repository.write("new", "");
        assert!(differs());
        repository.commit();
        assert!(differs());
    }

    #[test]
    fn a_rebase_keeps_the_runs_of_both_sides() {
        let repository = Repository::new();
        repository.git("branch other");
        repository.pass("status");
        repository.commit();
        repository.git("switch other");
        repository.pass("upgrade");
        repository.commit();
        repository.git("rebase main");
        let record = repository.checkout.record().expect("a record");
        assert!(record.standing_of("status").is_some() && record.standing_of("upgrade").is_some());
    }
}
