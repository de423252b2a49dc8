//! The panels for practice: the open lab, the list of labs, and the drills with their reports.

use crate::facts::Facts;
use crate::library;
use crate::token::Token;
use ktcw_engine::records::lab::{Open, Phase};
use ktcw_lab::format::Lab;
use ktcw_lab::sections::{self, Section};
use ktcw_lab::templates::Placeholders;
use ktcw_lab::{briefing, debrief, lesson, needs};
use serde::Serialize;

/// The open lab, as far as the learner may know it.
#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct OpenLab {
    heading: String,
    story: Option<String>,
    /// How the shop is doing.
    shop: Option<String>,
    /// Such as `Step 2 of 4`, in a lesson.
    step: Option<String>,
    tasks: Vec<Task>,
    hints: Vec<String>,
    progress: String,
    /// The address of the debrief.
    debrief: Option<String>,
}

#[derive(Debug, PartialEq, Serialize)]
struct Task {
    why: String,
    commands: Vec<String>,
}

impl OpenLab {
    pub(crate) fn of(facts: &Facts, token: &Token) -> Option<OpenLab> {
        let open = facts.records.lab.as_ref()?;
        let placeholders = Placeholders { plan: &facts.plan, hit: &open.hit };
        let step = briefing::due_step(open);
        let tasks = lesson::tasks(open).filter(|_| step.is_some());
        Some(OpenLab {
            heading: briefing::heading(open),
            story: briefing::story(open).map(str::to_owned),
            shop: facts.state.shop.clone(),
            step: step.map(|number| format!("Step {number} of {}", open.lab.steps())),
            tasks: tasks
                .map(|part| Task { why: placeholders.fill_in(&part.why), commands: placeholders.shown_commands(part) })
                .collect(),
            hints: briefing::shown_hints(&facts.plan, open),
            progress: progress(facts, open),
            debrief: facts.records.debrief.as_ref().map(|file| report_address(token, file)),
        })
    }
}

/// A phase counts as interrupted only if no command has the lock.
fn progress(facts: &Facts, open: &Open<Lab>) -> String {
    match (open.phase, &facts.lock_holder) {
        (Phase::Saving | Phase::Breaking, _) if open.delay.is_some() => briefing::NO_ALERT.to_owned(),
        (Phase::Saving | Phase::Breaking, Some(_)) => "the lab is starting".to_owned(),
        (Phase::Trial, Some(_)) => "a trial tests your repair".to_owned(),
        (Phase::Rewinding | Phase::Closing, Some(_)) => "the lab is ending".to_owned(),
        _ => briefing::progress(open, facts.plan.cluster.as_str()),
    }
}

/// What can be started, and what is left of earlier runs.
#[derive(Debug, Serialize)]
pub(crate) struct Catalogue<'a> {
    labs: Vec<ListedLab<'a>>,
    drills: Vec<ListedDrill<'a>>,
    reports: Vec<ListedReport<'a>>,
}

#[derive(Debug, Serialize)]
struct ListedLab<'a> {
    name: &'a str,
    title: &'a str,
    section: String,
    /// Its level and length, and the learner's result or what the cluster lacks.
    standing: String,
    is_solved: bool,
}

#[derive(Debug, Serialize)]
struct ListedDrill<'a> {
    name: &'a str,
    title: &'a str,
    story: &'a str,
}

#[derive(Debug, Serialize)]
struct ListedReport<'a> {
    run: &'a str,
    address: String,
}

impl<'a> Catalogue<'a> {
    pub(crate) fn of(facts: &'a Facts, token: &Token) -> Catalogue<'a> {
        let mut labs: Vec<&Lab> = library::labs().iter().collect();
        labs.sort_by_key(|lab| sections::place(lab));
        let drills = library::drills().iter();
        let runs = facts.records.runs.iter();
        Catalogue {
            labs: labs.into_iter().map(|lab| listed(facts, lab)).collect(),
            drills: drills.map(|drill| ListedDrill { name: &drill.name, title: &drill.title, story: &drill.story }).collect(),
            reports: runs.map(|run| ListedReport { run, address: report_address(token, &format!("{run}.json")) }).collect(),
        }
    }
}

fn listed<'a>(facts: &Facts, lab: &'a Lab) -> ListedLab<'a> {
    let done = facts.records.progress.0.get(&lab.name);
    let remark =
        done.map(debrief::summary).or_else(|| needs::lacking(lab, &facts.plan).map(|lack| format!("needs {}", lack.what)));
    ListedLab {
        name: &lab.name,
        title: &lab.title,
        section: Section::of(lab).to_string(),
        standing: format!(
            "{} · {} min{}",
            lab.level,
            lab.minutes,
            remark.map(|remark| format!(" · {remark}")).unwrap_or_default()
        ),
        is_solved: done.is_some_and(|done| done.solved),
    }
}

/// A link cannot send a header, so its path has a token that opens only this file.
fn report_address(token: &Token, file: &str) -> String {
    format!("/reports/{}/{file}", token.derive(file).0.expose())
}
