//! Reads the built-in labs of `labs/`, and users' files.

use crate::format::{Lab, Needs};
use crate::pairs;
use crate::validate::problems;
use ktcw_fault::choose::TargetRequest;
use ktcw_fault::model::fault::{Fault, describe_toml_error};
use ktcw_model::sanitize::first_problems;
use ktcw_model::toml_file::{self, TomlError};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The name and the text of each of these files in `labs/`.
macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$((concat!($name, ".toml"), include_str!(concat!("../../../labs/", $name, ".toml")))),*]
    };
}

/// The built-in labs. The order of the lessons is that of the course.
const BUILT_IN: &[(&str, &str)] = files![
    "lost-quorum",
    "scheduler-kubeconfig",
    "kube-proxy-rules",
    "clock-skew",
    "failed-upgrade",
    "full-disk",
    "nospace",
    "partitioned-leader",
    "expired-certificate",
    "kubelet-certificate",
    "unit-not-enabled",
    "replicas-on-one-worker",
    "wrong-peer-url",
    "corrupt-member",
    "restore-from-backup",
    "dead-webhook",
    "dead-apiservice",
    "orphaned-finalizer",
    "memory-limit",
    "impatient-probe",
    "full-quota",
    "missing-secret-key",
    "budget-blocks-drain",
    "missing-role",
    "dns-config",
    "wrong-service",
    "forward-chain",
    "no-pod-addresses",
    "pending-claim",
    "broken-runtime",
    "disk-pressure",
    "orders-in-emptydir",
    "unstarted-member",
    "stuck-address",
    "lesson-etcd",
    "lesson-apiserver",
    "lesson-controller-manager",
    "lesson-scheduler",
    "lesson-kubelet",
    "lesson-kube-proxy",
];

/// The maximum size of a lab file in bytes.
const FILE_LIMIT: u64 = 256 << 10;

/// The first errors in lab files, one per line, each with its file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n       "))]
pub struct BadLabs(pub Vec<String>);

/// Why a file is not a lab. The message may have several lines.
#[derive(Debug, thiserror::Error)]
pub enum LabFileError {
    /// The file cannot be read, or is too large.
    #[error(transparent)]
    Unreadable(#[from] std::io::Error),
    /// The first error in its TOML syntax or structure.
    #[error("{}", describe_toml_error(.0))]
    Malformed(TomlError),
    /// All its invalid values.
    #[error("{}", .0.join("\n"))]
    Invalid(Vec<String>),
}

/// A lab, and where it comes from.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The lab with all its variants.
    pub lab: Lab,
    /// The absolute path of its file. A built-in lab has none.
    pub file: Option<PathBuf>,
}

/// The labs that have been read so far, and the problems of the other files.
#[derive(Default)]
struct Loader {
    /// Each lab with the name of its file.
    labs: Vec<(String, Entry)>,
    problems: Vec<String>,
}

impl Loader {
    fn add(&mut self, file: &str, parsed: Result<Entry, LabFileError>) {
        match parsed {
            Ok(lab) => self.labs.push((file.to_owned(), lab)),
            Err(error) => self.problems.extend(error.to_string().lines().map(|line| format!("{file}: {line}"))),
        }
    }

    fn add_directory(&mut self, directory: &Path) {
        match files(directory) {
            Ok(files) if files.is_empty() => {
                self.problems.push(format!("--labs: {} has no file that ends in .toml", directory.display()));
            }
            Ok(files) => {
                for path in files {
                    self.add(&path.display().to_string(), read(&path));
                }
            }
            Err(error) => self.problems.push(format!("--labs: {}: {error}", directory.display())),
        }
    }

    /// Returns the labs, unless a file had a problem or two labs have the same name.
    fn finish(mut self) -> Result<Vec<Entry>, BadLabs> {
        let mut names = BTreeSet::new();
        for (file, Entry { lab, .. }) in &self.labs {
            if !names.insert(&lab.name) {
                self.problems.push(format!("{file}: name: there is another lab {}", lab.name));
            }
        }
        if !self.problems.is_empty() {
            return Err(BadLabs(first_problems(self.problems)));
        }
        Ok(self.labs.into_iter().map(|(_, lab)| lab).collect())
    }
}

/// The built-in labs and their pairs, followed by the labs of a directory (each `*.toml` in it).
///
/// # Errors
/// [`BadLabs`] lists unreadable or invalid files and duplicate names. It also reports a directory that cannot be read or has no
/// lab file.
pub fn entries(directory: Option<&Path>) -> Result<Vec<Entry>, BadLabs> {
    let mut loader = Loader::default();
    for (file, text) in BUILT_IN {
        loader.add(file, parse(text).map(|lab| Entry { lab, file: None }));
    }
    for lab in pairs::of(&loader.labs.iter().map(|(_, entry)| &entry.lab).collect::<Vec<_>>()) {
        loader.add("a built-in pair", Ok(Entry { lab, file: None }));
    }
    if let Some(directory) = directory {
        loader.add_directory(directory);
    }
    loader.finish()
}

/// The labs of [`entries`], without their files.
pub fn labs(directory: Option<&Path>) -> Result<Vec<Lab>, BadLabs> {
    Ok(entries(directory)?.into_iter().map(|entry| entry.lab).collect())
}

/// The lab in one file.
///
/// # Errors
/// [`BadLabs`] says why the file cannot be read, or lists its mistakes.
pub fn entry_of(file: &Path) -> Result<Entry, BadLabs> {
    let mut loader = Loader::default();
    loader.add(&file.display().to_string(), read(file));
    Ok(loader.finish()?.swap_remove(0))
}

/// The TOML files in a directory, sorted by name.
fn files(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|end| end.eq_ignore_ascii_case("toml")) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn read(path: &Path) -> Result<Entry, LabFileError> {
    let lab = parse(&ktcw_model::input_file::read_text(path, FILE_LIMIT)?)?;
    Ok(Entry { lab, file: Some(std::path::absolute(path)?) })
}

/// Parses and validates the text of a lab file.
pub fn parse(text: &str) -> Result<Lab, LabFileError> {
    let lab: Lab = toml_file::parse(text).map_err(LabFileError::Malformed)?;
    let problems = problems(&lab);
    if problems.is_empty() { Ok(lab) } else { Err(LabFileError::Invalid(problems)) }
}

/// What the choice of targets needs to know about a lab with this fault.
pub fn request(lab: &Lab, fault: Fault) -> TargetRequest {
    let Needs { members: min_members, workers: min_workers, .. } = lab.needs;
    TargetRequest { name: lab.name.clone(), fault, target: lab.hit.clone(), min_members, min_control_planes: 0, min_workers }
}

/// The JSON schema of a user's lab file.
pub fn schema() -> schemars::Schema {
    schemars::schema_for!(Lab)
}

#[cfg(test)]
mod tests;
