//! Which results of an earlier call count when a sweep or a search continues.

use super::*;
use crate::search::Shard;
use crate::search::summary::Summary;
use crate::sweep::{Entry, next};
use ktcw_drill::control::Control;
use ktcw_judge::file::TEMPLATE;
use ktcw_judge::file::catalogue::parse;
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};
use serde_json::{Value, json};
use std::path::Path;
use tempfile::TempDir;

fn schedule(suffix: &str, number: u64) -> Schedule {
    Schedule { number, suffix: suffix.to_owned(), origin: String::new(), steps: Vec::new() }
}

fn result(verdict: DrillOutcome) -> RunResult {
    RunResult { verdict, ..RunResult::invalid("") }
}

/// A directory with the progress of one series. Each call reads the file again.
struct Directory(TempDir);

impl Directory {
    /// The build "old" has done its control run. A series without `cells` is a search.
    fn with_cells(names: &[&str]) -> Directory {
        let directory = Directory(tempfile::tempdir().expect("a directory"));
        let cell = |name: &&str| json!({ "role": "db", "fault": name, "schedule": schedule(name, 1), "not_applicable": null });
        let cells = serde_json::from_value(names.iter().map(cell).collect()).expect("cells");
        let mut search = Search::new(Vec::new(), 7, Shard::ALL);
        search.control = Some(Control::default());
        let mut progress = directory.open("old");
        progress.saved = Some(Saved { digest: String::new(), search, cells });
        progress.save().expect("saved");
        directory
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("db.json")
    }

    fn open(&self, program: &str) -> Progress {
        Progress::open_as(program.to_owned(), parse(TEMPLATE).expect("valid"), self.file()).expect("readable")
    }

    /// One call of a sweep with `wanted` runs for each cell, whose budget is enough for these verdicts. Returns what has run.
    fn sweep(&self, program: &str, wanted: usize, verdicts: &[DrillOutcome]) -> Vec<String> {
        self.call(program, verdicts, |drill, Saved { search, cells, .. }| {
            let entries: Vec<Entry> = cells.iter().map(|cell| Entry { drill, cell, search }).collect();
            next(&entries, wanted).map(Entry::next_schedule)
        })
    }

    /// The same for a search, whose new schedules are numbered in turn.
    fn search(&self, program: &str, verdicts: &[DrillOutcome]) -> Vec<String> {
        self.call(program, verdicts, |_, Saved { search, .. }| {
            Some(search.to_repeat.first().cloned().unwrap_or_else(|| schedule("s", search.runs.len() as u64 + 1)))
        })
    }

    fn call(&self, program: &str, verdicts: &[DrillOutcome], next: impl Fn(&Drill, &Saved) -> Option<Schedule>) -> Vec<String> {
        let mut progress = self.open(program);
        progress.set_aside_withdrawn().expect("written");
        let saved = progress.saved.as_mut().expect("planned");
        let mut ran = Vec::new();
        for verdict in verdicts {
            let Some(schedule) = next(&progress.drill, saved) else { break };
            ran.push(format!("{}{}", schedule.suffix, schedule.number));
            saved.search.record(schedule, result(*verdict)).expect("it goes on");
        }
        progress.save().expect("saved");
        ran
    }
}

fn json_in(file: &Path) -> Value {
    read_progress(file).expect("readable").expect("a file")
}

#[test]
fn a_sweep_repeats_an_invalid_run_with_its_own_seed_and_keeps_its_record() {
    let directory = Directory::with_cells(&["a"]);
    assert_eq!(directory.sweep("old", 3, &[Pass, Invalid, Fail, Pass]), ["a1", "a2", "a3"]);
    assert_eq!(directory.sweep("old", 3, &[Pass; 3]), ["a2"]);
    assert_eq!(directory.sweep("old", 3, &[Pass; 3]), [""; 0]);
    assert_eq!(json_in(&directory.file())["search"]["retried"][0]["result"]["result"], "invalid");
}

#[test]
fn cells_that_stay_invalid_neither_hold_up_the_others_nor_stop_the_sweep() {
    let directory = Directory::with_cells(&["a", "b", "c", "d", "e"]);
    let ran = [Invalid, Invalid, Invalid, Invalid, Pass].map(|verdict| directory.sweep("old", 1, &[verdict]).concat());
    assert_eq!(ran, ["a1", "b1", "c1", "d1", "e1"]);
    assert_eq!(directory.sweep("old", 1, &[Invalid; 9]), ["a1", "b1", "c1", "d1"]);
}

#[test]
fn a_fault_that_does_not_apply_is_not_repeated() {
    let mut search = Search::new(Vec::new(), 0, Shard::ALL);
    search
        .record(schedule("a", 1), RunResult { not_applicable: Some("no room".to_owned()), ..result(Invalid) })
        .expect("recorded");
    assert_eq!((search.repeat_invalid(Source::Cells), search.runs.len()), (0, 1));
}

#[test]
fn another_build_repeats_a_sweep_and_its_control_run_and_keeps_the_earlier_file() {
    let directory = Directory::with_cells(&["a", "b"]);
    directory.sweep("old", 1, &[Pass, Fail]);
    let earlier = json_in(&directory.file());
    let has_control = |program| directory.open(program).saved.expect("planned").search.control.is_some();
    assert!(has_control("old") && !has_control("new") && directory.open("new").begun().is_none());
    assert_eq!(json_in(&directory.file()), earlier, "opening changes nothing");

    assert_eq!(directory.sweep("new", 1, &[Pass]), ["a1"]);
    assert_eq!(directory.sweep("new", 1, &[Pass; 2]), ["b1"]);
    let files = std::fs::read_dir(directory.0.path()).expect("a list").map(|entry| entry.expect("an entry").path());
    let copies: Vec<Value> = files.filter(|file| *file != directory.file()).map(|file| json_in(&file)).collect();
    assert_eq!(copies, [earlier]);
}

#[test]
fn results_that_do_not_name_their_build_are_repeated() {
    let directory = Directory::with_cells(&["a"]);
    directory.sweep("old", 1, &[Pass]);
    let mut stored = json_in(&directory.file());
    stored["search"].as_object_mut().expect("an object").remove("program");
    write(&directory.file(), &stored.to_string()).expect("written");
    assert_eq!(directory.sweep("old", 1, &[Pass]), ["a1"]);
}

#[test]
fn another_build_repeats_a_search_with_the_same_seed_and_its_failures_first() {
    let directory = Directory::with_cells(&[]);
    directory.search("old", &[Pass, Fail, Pass]);
    let progress = directory.open("new");
    let search = &progress.begun().expect("it continues").search;
    let summary = Summary::of(search, &progress.drill, Path::new(""));
    assert_eq!((search.seed, summary.runs.len()), (7, 0));
    assert_eq!(summary.limits, ["3 schedules from earlier calls must still run again"]);
    assert_eq!(directory.search("new", &[Pass]), ["s2"]);
    assert_eq!(directory.search("new", &[Pass; 3]), ["s1", "s3", "s4"]);
}

#[test]
fn a_search_repeats_an_invalid_schedule_but_not_for_ever() {
    let directory = Directory::with_cells(&[]);
    directory.search("old", &[Invalid, Invalid, Pass]);
    assert_eq!(directory.search("old", &[Invalid, Pass, Pass]), ["s1", "s2", "s4"]);
    assert_eq!(directory.search("old", &[Invalid]), ["s1"]);
    assert_eq!(directory.search("old", &[Pass]), ["s5"]);
}
