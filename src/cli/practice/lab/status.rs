//! `lab status`, and the description of the open lab that other commands show too. For a blind incident, it has no name and no title.

use crate::cli::args::{Format, Global, LabStatus};
use crate::cli::wrapping::paragraph;
use crate::cli::{exit, render};
use jiff::Timestamp;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::records::lab::{Open, Phase, Progress, ShopNews};
use ktcw_engine::{Env, OpError};
use ktcw_lab::briefing::{self, due_step, progress, story};
use ktcw_lab::format::{Lab, Solved};
use ktcw_lab::templates::Placeholders;
use ktcw_lab::{lesson, records, shop};
use ktcw_model::host_time;
use ktcw_model::plan::Plan;
use serde_json::{Value, json};
use std::io::IsTerminal as _;
use std::time::Duration;

/// Shows the open lab, or else how many labs the user has solved.
pub(super) async fn status(global: &Global, env: &Env, args: &LabStatus) -> Result<u8, OpError> {
    let session = Session::open(env)?;
    ktcw_lab::ensure_attended(env)?;
    if args.wait {
        await_alert(&session).await?;
    }
    let open = records::load(&session.dir)?.open;
    let progress = Progress::of(&env.state_dir, &env.cluster)?;
    let shop = open.as_ref().and_then(|open| ShopNews::line(&session.dir, open, Timestamp::now()));
    match (global.format, &open) {
        (Format::Json, _) => {
            let open = open.as_ref().map(|open| json_of(&session.plan, open, shop));
            render::print_line(&json!({ "open": open, "done": progress }).to_string());
        }
        (Format::Text, Some(open)) => render::print(&text(&session, open, shop)),
        (Format::Text, None) => render::print_line(&format!(
            "no lab is open; {} solved so far. To list all labs: ktcw-vm lab list -c {}",
            progress.0.values().filter(|done| done.solved).count(),
            session.plan.cluster
        )),
    }
    Ok(exit::OK)
}

/// Waits until the faults have come, and rings the terminal's bell.
async fn await_alert(session: &Session) -> Result<(), OpError> {
    let mut pace = host_time::interval(Duration::from_secs(2));
    while records::load(&session.dir)?.open.is_some_and(|open| open.phase == Phase::Waiting) {
        ktcw_lab::ensure_attended(&session.env)?;
        pace.tick().await;
    }
    if std::io::stderr().is_terminal() {
        render::status("\x07");
    }
    Ok(())
}

/// The JSON object that says which lab is meant, as far as the learner may know.
pub(super) fn identity(open: &Open<Lab>) -> Value {
    json!({ "lab": (!open.is_blind()).then_some(&open.lab.name), "incident": open.incident })
}

fn json_of(plan: &Plan, open: &Open<Lab>, shop: Option<String>) -> Value {
    let known = json!({
        "phase": open.phase, "begun": open.begun, "hints": open.all_hints(), "looks": open.looks, "best": open.best,
        "of": if open.is_blind() { open.of } else { Some(open.points()) }, "solved": open.solved, "story": story(open),
        "step": step_json(plan, open), "shop": shop,
    });
    merged(identity(open), known)
}

/// The tasks of the due step of a lesson, or `null`.
pub(super) fn step_json(plan: &Plan, open: &Open<Lab>) -> Value {
    let tasks: Vec<Value> = lesson::tasks(open).map(|part| part_json(Placeholders { plan, hit: &open.hit }, part)).collect();
    json!(due_step(open).map(|number| json!({ "number": number, "of": open.lab.steps(), "tasks": tasks })))
}

/// The tasks of that step, or nothing.
pub(super) fn step_text(plan: &Plan, open: &Open<Lab>) -> String {
    let tasks: String = lesson::tasks(open).map(|part| part_text(Placeholders { plan, hit: &open.hit }, part)).collect();
    due_step(open).map(|number| format!("\nStep {number} of {}\n{tasks}", open.lab.steps())).unwrap_or_default()
}

/// One part of a solution.
pub(super) fn part_json(placeholders: Placeholders<'_>, part: &Solved) -> Value {
    json!({ "why": placeholders.fill_in(&part.why), "run": placeholders.shown_commands(part) })
}

/// One part of a solution.
pub(super) fn part_text(placeholders: Placeholders<'_>, part: &Solved) -> String {
    let commands: String =
        placeholders.shown_commands(part).iter().map(|command| format!("  $ {}\n", command.trim_end())).collect();
    let gap = if commands.is_empty() { "" } else { "\n" };
    format!("\n{}\n{gap}{commands}", paragraph(&placeholders.fill_in(&part.why)))
}

/// One object with the fields of two.
pub(super) fn merged(mut first: Value, second: Value) -> Value {
    if let (Some(fields), Value::Object(more)) = (first.as_object_mut(), second) {
        fields.extend(more);
    }
    first
}

/// The story of the lab, the shown hints, the progress, and what to run next. `news` says how the shop is doing.
pub(super) fn text(session: &Session, open: &Open<Lab>, news: Option<String>) -> String {
    let cluster = &session.plan.cluster;
    let mut text = briefing::heading(open) + "\n";
    text.extend(news.map(|news| format!("{news}\n")));
    text.extend(story(open).map(|story| format!("\n{}\n", paragraph(story))));
    if let Some(node) = session.plan.workers().next().filter(|_| open.baseline.has_shop) {
        // The learner's shell may not reach the nodes of a fork, or those of a private libvirt.
        let order =
            format!("ktcw-vm ssh {} -c {cluster} -- curl -sS '{}:{}/cgi-bin/order?sample'", node.name, node.ip, shop::PORT);
        text += &format!("\nThe shop is in the namespace {}. To send an order:\n  {order}\n", shop::NAMESPACE);
    }
    text += &step_text(&session.plan, open);
    for (number, hint) in (1..).zip(briefing::shown_hints(&session.plan, open)) {
        text += &format!("\nhint {number}: {hint}\n");
    }
    text += &format!("\n{}\n\n", progress(open, cluster.as_str()));
    text + &commands(next_commands(open), cluster.as_str())
}

/// Verbs of `lab`, each with what it does.
pub(super) type Commands = &'static [(&'static str, &'static str)];

pub(super) fn next_commands(open: &Open<Lab>) -> Commands {
    const RESET: (&str, &str) = ("reset", "restore the cluster");
    match open.phase {
        Phase::Open if open.solved.is_some() => &[("next", "start the next lab"), RESET],
        Phase::Open if open.lab.is_lesson() => &[("check", "check this step, and show the next"), ("hint", "get help"), RESET],
        Phase::Open => &[("check", "check your solution"), ("hint", "show the next hint"), RESET],
        Phase::Waiting => &[("status --wait", "wait for the alert"), RESET],
        Phase::Saving | Phase::Breaking | Phase::Trial | Phase::Rewinding | Phase::Closing => &[RESET],
    }
}

pub(super) fn commands(commands: Commands, cluster: &str) -> String {
    let width = commands.iter().map(|(verb, _)| verb.len()).max().unwrap_or(0);
    let line = |(verb, what): &(&str, &str)| format!("  ktcw-vm lab {verb} -c {cluster}{:1$}   {what}\n", "", width - verb.len());
    commands.iter().map(line).collect()
}
