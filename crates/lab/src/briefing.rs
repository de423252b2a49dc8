//! What the learner may know about the open lab, for `lab status` and `ui`. A blind incident has no name and no title here.

use crate::format::{Lab, Level};
use crate::lesson;
use crate::templates::Placeholders;
use ktcw_engine::records::lab::{Open, Phase, Title};
use ktcw_model::plan::Plan;

/// The answer while the faults of `lab start --in` have not come.
pub const NO_ALERT: &str = "no alert so far";

/// One line that says which lab is open.
pub fn heading(open: &Open<Lab>) -> String {
    let lab = &open.lab;
    match (open.title(), story(open)) {
        (title, None) => format!("{title}: you are on call"),
        (Title::Lab(name), Some(_)) => format!("lab {name}: {} ({}, about {} min)", lab.title, lab.level, lab.minutes),
        (incident, Some(_)) => format!("{incident} ({}, about {} min)", lab.level, typical_minutes(lab.level)),
    }
}

/// The hints that the learner has asked for.
pub fn shown_hints(plan: &Plan, open: &Open<Lab>) -> Vec<String> {
    let placeholders = Placeholders { plan, hit: &open.hit };
    open.lab.hints.iter().take(open.hints).map(|hint| placeholders.fill_in(hint)).collect()
}

/// The story, once the faults have come.
pub fn story(open: &Open<Lab>) -> Option<&str> {
    (!open.hit.is_empty() && open.phase != Phase::Waiting || open.delay.is_none()).then_some(&open.lab.story)
}

/// The step of a lesson that the learner can work on now.
pub fn due_step(open: &Open<Lab>) -> Option<u8> {
    lesson::current_step(open).filter(|_| open.phase == Phase::Open && open.solved.is_none())
}

/// A lab's own minutes would identify it in `lab list`.
fn typical_minutes(level: Level) -> u16 {
    match level {
        Level::Beginner => 15,
        Level::Intermediate => 20,
        Level::Expert => 25,
    }
}

/// How far the learner has come, or what an interrupted command has left to do.
pub fn progress(open: &Open<Lab>, cluster: &str) -> String {
    match (open.phase, open.title()) {
        (Phase::Saving | Phase::Breaking, Title::Lab(name)) => {
            format!("the start was interrupted; run it again: ktcw-vm lab start {name} -c {cluster}")
        }
        (Phase::Saving | Phase::Breaking, _) => {
            format!("the start was interrupted; run it again: ktcw-vm lab retry -c {cluster}")
        }
        (Phase::Rewinding | Phase::Closing, _) => {
            format!("the reset was interrupted; to finish it: ktcw-vm lab reset -c {cluster}")
        }
        (Phase::Trial, _) => {
            format!("a trial is running; if it was interrupted, this returns to your repair: ktcw-vm lab check -c {cluster}")
        }
        (Phase::Waiting, _) => NO_ALERT.to_owned(),
        (Phase::Open, _) if open.solved.is_some() => "solved".to_owned(),
        (Phase::Open, _) if open.looks == 0 => "not checked yet".to_owned(),
        (Phase::Open, _) => format!("best score: {} of {} points", open.best, open.points()),
    }
}
