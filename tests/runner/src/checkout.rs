//! The git checkout: which code is tested, and the file in the cache directory that records its runs.

use crate::record::{Record, Run};
use crate::{Result, process};
use ktcw_model::digest::sha256_hex;
use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) struct Checkout {
    pub root: PathBuf,
    pub record_file: PathBuf,
}

impl Checkout {
    /// Each checkout has its own record, because a pass in one says nothing about the code in another.
    pub(crate) fn new(root: &Path, cache: &Path) -> Checkout {
        let digest = sha256_hex(root.as_os_str().as_encoded_bytes());
        Checkout { root: root.to_owned(), record_file: cache.join(format!("e2e-runs-{}.txt", &digest[..8])) }
    }

    fn git(&self, arguments: &[&str]) -> Result<String> {
        // Root must not rewrite the caller's index.
        process::output(Command::new("git").arg("--no-optional-locks").arg("-C").arg(&self.root).args(arguments))
    }

    pub(crate) fn head(&self) -> Result<String> {
        self.git(&["rev-parse", "--short=8", "HEAD"])
    }

    /// Whether the tree differs from `commit`, by later commits or by changes that are not committed.
    pub(crate) fn differs_from(&self, commit: &str) -> Result<bool> {
        let uncommitted = self.git(&["status", "--porcelain", "--untracked-files=normal"])?;
        let committed = self.git(&["diff-tree", "-r", "--name-only", commit, "HEAD"])?;
        Ok(!uncommitted.is_empty() || !committed.is_empty())
    }

    /// The record is empty until the first run.
    pub(crate) fn record(&self) -> Result<Record> {
        let path = self.record_file.display();
        match fs::read_to_string(&self.record_file) {
            Ok(text) => Ok(Record::parse(&text).map_err(|error| format!("{path}: {error}"))?),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Record::default()),
            Err(error) => Err(format!("could not read {path}: {error}").into()),
        }
    }

    /// Adds a run to the record.
    pub(crate) fn add(&self, run: &Run) -> Result<()> {
        Ok(append_line(&self.record_file, run)
            .map_err(|error| format!("could not write {}: {error}", self.record_file.display()))?)
    }
}

/// Uses one write, so that a killed runner leaves no half line.
fn append_line(path: &Path, run: &Run) -> io::Result<()> {
    fs::File::options().create(true).append(true).open(path)?.write_all(format!("{run}\n").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    fn directory() -> TempDir {
        tempfile::tempdir().expect("a directory")
    }

    fn commit(checkout: &Checkout) {
        let settings = "-c user.name=test -c user.email=test@example.org -c commit.gpgsign=false";
        for line in ["add --all", "commit --allow-empty --message change"] {
            checkout.git(&settings.split(' ').chain(line.split(' ')).collect::<Vec<_>>()).expect("git succeeds");
        }
    }

    fn pass(checkout: &Checkout, test: &str) {
        let run = Run::parse(&format!("2027-01-03T10:00:00Z abc unchanged tcg 1 first passed {test}")).expect("a run");
        checkout.add(&run).expect("recorded");
    }

    fn has_run(checkout: &Checkout, test: &str) -> bool {
        checkout.record().expect("a record").standing_of(test).is_some()
    }

    #[test]
    fn a_new_file_is_a_change_and_a_recorded_run_is_none() {
        let root = directory();
        let cache = directory();
        let checkout = Checkout::new(root.path(), cache.path());
        checkout.git(&["init"]).expect("a repository");
        commit(&checkout);
        let start = checkout.head().expect("a commit");
        let differs = || checkout.differs_from(&start).expect("an answer");
        pass(&checkout, "status");
        assert!(!differs());
        commit(&checkout);
        assert!(!differs());
        fs::write(root.path().join("new"), "").expect("written");
        assert!(differs());
        commit(&checkout);
        assert!(differs());
    }

    #[test]
    fn a_record_starts_empty_and_has_only_the_runs_of_its_checkout() {
        let cache = directory();
        let checkout_at = |root: &str| Checkout::new(Path::new(root), cache.path());
        assert!(!has_run(&checkout_at("/one"), "status"));
        pass(&checkout_at("/one"), "status");
        pass(&checkout_at("/one"), "upgrade");
        assert!(has_run(&checkout_at("/one"), "status") && has_run(&checkout_at("/one"), "upgrade"));
        assert!(!has_run(&checkout_at("/other"), "status"));
    }

    #[test]
    fn a_record_that_cannot_be_read_is_not_taken_for_an_empty_one() {
        let cache = directory();
        let checkout = Checkout::new(Path::new("/one"), cache.path());
        fs::create_dir(&checkout.record_file).expect("created");
        assert!(checkout.record().is_err());
    }
}
