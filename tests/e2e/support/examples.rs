//! Runs the drills in `examples/`. A test names their images as its needs.

use super::drill_runs::expect_verdict;
use super::rig::{ROOT, Rig, step};
use ktcw_judge::report::{Report, text};
use ktcw_judge::verdict::DrillOutcome;
use serde_json::Value;
use std::path::Path;
use tempfile::TempDir;

pub(crate) fn example(name: &str) -> String {
    format!("{}/examples/{name}.toml", ROOT)
}

/// Writes an example to `copy`, changed by `edit`. The copy still finds the example's manifests and images.
pub(crate) fn copy_example(name: &str, copy: &Path, edit: impl FnOnce(&str) -> String) {
    let original = example(name);
    let home = Path::new(&original).with_file_name("");
    let drill = std::fs::read_to_string(&original).expect("the example");
    std::fs::write(copy, format!("directory = {home:?}\n{}", edit(&drill))).expect("written");
}

/// Copies an example into `directory`, with rounds of `crash` in place of its `power-off`. Returns the path of the copy.
pub(crate) fn copy_with_crashes(name: &str, directory: &Path, rounds: u16) -> String {
    let copy = directory.join("crash.toml");
    copy_example(name, &copy, |drill| format!("rounds = {rounds}\n{}", drill.replace(r#""power-off""#, r#""crash""#)));
    copy.display().to_string()
}

/// A drill that `drill new` has written into a temporary directory, together with its client.
pub(crate) struct Generated {
    pub directory: TempDir,
    pub file: String,
}

impl Generated {
    /// `inputs`: the manifests, in their order, and the archives of the images. Relative paths start at `examples/`.
    pub(crate) fn new(rig: &Rig, url: &str, inputs: &[&str]) -> Generated {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("db.toml").display().to_string();
        let mut options = Vec::new();
        for input in inputs {
            let is_image = Path::new(input).extension().is_some_and(|extension| extension == "tar");
            let option = if is_image { "--image" } else { "--manifest" };
            options.push(format!("{option}={}", Path::new(ROOT).join("examples").join(input).display()));
        }
        let mut words = vec!["drill", "new", file.as_str(), "--url", url];
        words.extend(options.iter().map(String::as_str));
        rig.run(&words).exits(0);
        Generated { directory, file }
    }

    pub(crate) fn edit(&self, change: impl FnOnce(&str) -> String) {
        let old = std::fs::read_to_string(&self.file).expect("the drill");
        std::fs::write(&self.file, change(&old)).expect("written");
    }

    /// Removes the lines that set these keys.
    pub(crate) fn remove_keys(&self, keys: &[&str]) {
        let is_kept = |line: &&str| line.split_once(" = ").is_none_or(|(key, _)| !keys.contains(&key));
        self.edit(|old| old.split_inclusive('\n').filter(is_kept).collect());
    }
}

/// The report of a run that must have this verdict. It is never that of a control run.
#[track_caller]
pub(crate) fn run_expecting(verdict: DrillOutcome, rig: &Rig, file: &str, flags: &[&str]) -> Report {
    let run = rig.run_json(&[&["drill", "run", file, "--yes"], flags].concat());
    let report: Report = serde_json::from_str(&run.out).unwrap_or_else(|_| panic!("no report: {}{}", run.out, run.err));
    step(&text(&report));
    expect_verdict(&run, verdict);
    assert_eq!(run.code, if report.judgement.reasons.is_empty() { 0 } else { 3 }, "{}", text(&report));
    assert!(!report.record.is_control, "the control run did not pass:\n{}", text(&report));
    assert_eq!(report.judgement.result, verdict, "{}", text(&report));
    report
}

/// Continues the search in `directory` until `schedules` have run. Returns its summary and its exit code.
pub(crate) fn search(rig: &Rig, file: &str, directory: &Path, flags: &[&str], schedules: usize) -> (Value, i32) {
    let out = directory.display().to_string();
    let schedules = schedules.to_string();
    let words = ["drill", "search", file, "--yes", "--seed", "1", "--budget", "24h", "--out", &out, "--schedules", &schedules];
    let run = rig.run_json(&[&words, flags].concat());
    step(&run.err);
    // No caller expects an INVALID run.
    let run = if run.code == 4 { run.exits(0) } else { run };
    (run.json(), run.code)
}

/// Adds one schedule at a time, all of which must be valid. Returns the summary, and the number of schedules.
pub(crate) fn search_until_it_fails(rig: &Rig, file: &str, directory: &Path, flags: &[&str], within: usize) -> (Value, usize) {
    for schedules in 1..=within {
        match search(rig, file, directory, flags, schedules) {
            (_, 0) => {}
            (summary, 3) if summary["failures"][0].is_object() => return (summary, schedules),
            (summary, code) => panic!("exit code {code}: {summary}"),
        }
    }
    panic!("{file} has not failed in {within} schedules");
}

pub(crate) fn has_lost_writes(report: &Report) -> bool {
    report.judgement.data.as_ref().is_some_and(|data| !data.lost.is_empty())
}
