//! `ktcw-vm lab`.

use crate::cli::args::{Format, Global, LabArgs, LabCommand, LabList, LabReset, LabSolution};
use crate::cli::wrapping::paragraph;
use crate::cli::{exit, render};
use ktcw_engine::OpError;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::records::lab::{LabDefinition as _, Open, Phase, Refused, ResetAction};
use ktcw_engine::snapshot::restore::Verification;
use ktcw_lab::catalogue;
use ktcw_lab::check_and_hint;
use ktcw_lab::format::Lab;
use ktcw_lab::grade::Score;
use ktcw_lab::lookup::{self, ClusterSize, all, found, open_or_found, refused};
use ktcw_lab::records;
use ktcw_lab::reset::{Closed, reset};
use ktcw_lab::start;
use ktcw_lab::templates::Placeholders;
use ktcw_model::event::Verdict;
use serde_json::json;
use std::path::Path;

pub(crate) async fn run(global: &Global, args: &LabArgs) -> Result<u8, OpError> {
    let labs = args.labs.as_deref();
    match &args.command {
        LabCommand::List(args) => list(global, args, labs),
        LabCommand::Start(args) => start_lab(global, &open_or_found(&global.env()?, labs, &args.name)?).await,
        LabCommand::Check => check(global).await,
        LabCommand::Hint => hint(global),
        LabCommand::Reset(args) => reset_lab(global, args).await,
        LabCommand::Status => status(global),
        LabCommand::Solution(args) => solution(global, args, labs),
    }
}

async fn start_lab(global: &Global, lab: &Lab) -> Result<u8, OpError> {
    let (session, open) = start::start(&global.env()?, lab).await?;
    match global.format {
        Format::Json => {
            let value = json!({
                "cluster": session.plan.cluster, "lab": lab.name, "story": lab.story, "snapshot": lab.snapshot(), "seed": open.seed,
            });
            render::print_line(&value.to_string());
        }
        Format::Text => render::print(&format!("\n{}", lab_text(&session, &open))),
    }
    Ok(exit::OK)
}

async fn reset_lab(global: &Global, args: &LabReset) -> Result<u8, OpError> {
    let verification = Verification::if_requested(!args.no_verify);
    let Closed { cluster, lab, rewind, restored } = reset(&global.env()?, args.keep, verification).await?;
    let how = match rewind {
        ResetAction::Restore => "the cluster is restored",
        ResetAction::Nothing { .. } => "it had not changed the cluster",
        ResetAction::Keep => "the cluster was not restored and may still contain faults",
    };
    match global.format {
        Format::Json => {
            let restored = rewind == ResetAction::Restore;
            render::print_line(&json!({ "cluster": cluster, "lab": lab, "restored": restored }).to_string());
        }
        Format::Text => {
            restored.iter().flat_map(|restored| restored.lines()).for_each(|line| render::print_line(&line));
            render::print_line(&format!("lab {lab} closed: {how}"));
        }
    }
    Ok(exit::OK)
}

async fn check(global: &Global) -> Result<u8, OpError> {
    let check_and_hint::Scored { session, open: now, score } = check_and_hint::check(&global.env()?).await?;
    match global.format {
        Format::Json => {
            let value = json!({ "cluster": session.plan.cluster, "lab": now.lab.name, "score": score, "best": now.best, "looks": now.looks, "hints": now.hints });
            render::print_line(&value.to_string());
        }
        Format::Text => render::print(&score_text(&session, &now, &score)),
    }
    Ok(exit::of_checks(score.done))
}

fn hint(global: &Global) -> Result<u8, OpError> {
    let env = global.env()?;
    let cluster = &env.cluster;
    let (next, of) = check_and_hint::hint(&env)?;
    render::print_line(&match (next, global.format) {
        (None, Format::Json) => json!({ "hint": null, "of": of }).to_string(),
        (None, Format::Text) => format!(
            "no more hints; to see them again: ktcw-vm lab status -c {cluster}; for the solution: ktcw-vm lab solution -c {cluster}"
        ),
        (Some((number, text)), Format::Json) => json!({ "hint": text, "number": number, "of": of }).to_string(),
        (Some((number, text)), Format::Text) => format!("hint {number} of {of}: {text}"),
    });
    Ok(exit::OK)
}

/// Lists all labs with their requirements and the user's progress, or prints the schema of a lab file.
fn list(global: &Global, args: &LabList, labs: Option<&Path>) -> Result<u8, OpError> {
    if args.schema {
        render::print_pretty_json(&catalogue::schema())?;
        return Ok(exit::OK);
    }
    let labs = all(labs)?;
    // The list works without a cluster too, and `spec` is `None` then.
    let (lab_records, spec) = lookup::known(&global.env()?)?;
    if global.format == Format::Json {
        let rows = labs.iter().map(|lab| {
            json!({
                "name": lab.name, "title": lab.title, "level": lab.level, "minutes": lab.minutes, "needs": lab.needs,
                "lacking": spec.and_then(|ClusterSize { members, workers }| lab.needs.missing(members, workers)), "done": lab_records.done.get(&lab.name),
                "open": lab_records.open.as_ref().is_some_and(|open| open.lab.name == lab.name),
            })
        });
        let rows: Vec<_> = rows.collect();
        render::print_pretty_json(&rows)?;
        return Ok(exit::OK);
    }
    let mut table = render::table(["lab", "title", "level", "min", "members", "workers", "progress"]);
    for lab in &labs {
        let missing = spec.and_then(|ClusterSize { members, workers }| lab.needs.missing(members, workers));
        let note = match (&lab_records.open, lab_records.done.get(&lab.name), missing) {
            (Some(open), _, _) if open.lab.name == lab.name => "open".to_owned(),
            (_, Some(done), _) if done.solved => format!("solved {}", with_hints(done.hints)),
            (_, Some(done), _) => format!("{} of {} points", done.best, done.of),
            (_, _, Some(_)) => "needs a larger cluster".to_owned(),
            _ => String::new(),
        };
        table.add_row([
            lab.name.clone(),
            lab.title.clone(),
            lab.level.to_string(),
            lab.minutes.to_string(),
            lab.needs.members.to_string(),
            lab.needs.workers.to_string(),
            note,
        ]);
    }
    render::print_line(&table.to_string());
    Ok(exit::OK)
}

/// A table with a row for each check on each of its nodes, then the total and the commands to run next.
fn score_text(session: &Session, open: &Open<Lab>, score: &Score) -> String {
    let cluster = &session.plan.cluster;
    let mut table = render::table(["points", "check", "node", "result"]);
    for check in &score.checks {
        for (i, outcome) in check.outcomes.iter().enumerate() {
            let node = outcome.node.as_ref().map_or_else(|| "host".to_owned(), ToString::to_string);
            let first = i == 0;
            let points = if first { format!("{} of {}", check.got, check.of) } else { String::new() };
            let what = if first { check.what.clone() } else { String::new() };
            let verdict = match outcome.verdict {
                Verdict::Pass => "",
                Verdict::Fail => "fail: ",
                Verdict::Unknown => "unknown: ",
            };
            table.add_row([points, what, node, format!("{verdict}{}", outcome.evidence)]);
        }
        if check.outcomes.is_empty() {
            table.add_row([
                format!("0 of {}", check.of),
                check.what.clone(),
                "none".to_owned(),
                "the cluster has no such node".to_owned(),
            ]);
        }
    }
    let mut text = format!("{table}\nlab {}: {} of {} points", open.lab.name, score.got, score.of);
    if score.done {
        let hints = with_hints(open.hints);
        text.push_str(&format!(", solved {hints}\n\n  ktcw-vm lab solution -c {cluster}   show the solution\n  "));
        text.push_str(&format!("ktcw-vm lab reset -c {cluster}      restore the cluster\n"));
    } else {
        text.push_str(&format!("\n\n  ktcw-vm lab hint -c {cluster}\n"));
    }
    text
}

fn with_hints(hints: usize) -> String {
    match hints {
        0 => "without hints".to_owned(),
        1 => "with 1 hint".to_owned(),
        n => format!("with {n} hints"),
    }
}

/// Shows the open lab, or else how many labs the user has solved. Only the latest attempt at each lab counts.
fn status(global: &Global) -> Result<u8, OpError> {
    let env = global.env()?;
    let session = Session::open(&env)?;
    let lab_records = records::load(&session.dir)?;
    let Some(open) = &lab_records.open else {
        match global.format {
            Format::Json => render::print_line(&json!({ "open": null, "done": lab_records.done }).to_string()),
            Format::Text => render::print_line(&format!(
                "no lab is open; {} solved so far. To list all labs: ktcw-vm lab list -c {}",
                lab_records.done.values().filter(|done| done.solved).count(),
                session.plan.cluster
            )),
        }
        return Ok(exit::OK);
    };
    if global.format == Format::Json {
        let value = json!({
            "open": {
                "lab": open.lab.name, "phase": open.phase, "begun": open.begun, "hints": open.hints, "looks": open.looks,
                "best": open.best, "of": open.lab.points(), "solved": open.solved,
            },
            "done": lab_records.done,
        });
        render::print_line(&value.to_string());
        return Ok(exit::OK);
    }
    render::print(&lab_text(&session, open));
    Ok(exit::OK)
}

/// The story of the lab, the shown hints, the progress, and what to run next.
fn lab_text(session: &Session, open: &Open<Lab>) -> String {
    let cluster = &session.plan.cluster;
    let lab = &open.lab;
    let placeholders = Placeholders { plan: &session.plan, hit: &open.hit };
    let mut text =
        format!("lab {}: {} ({}, about {} min)\n\n{}\n", lab.name, lab.title, lab.level, lab.minutes, paragraph(&lab.story));
    for (i, hint) in lab.hints.iter().take(open.hints).enumerate() {
        text.push_str(&format!("\nhint {}: {}\n", i + 1, placeholders.fill_in(hint)));
    }
    let progress = match open.phase {
        Phase::Saving | Phase::Breaking => {
            format!("the start was interrupted; run it again: ktcw-vm lab start {} -c {cluster}", lab.name)
        }
        Phase::Rewinding | Phase::Closing => format!("the reset was interrupted; to finish it: ktcw-vm lab reset -c {cluster}"),
        Phase::Open if open.solved.is_some() => "solved".to_owned(),
        Phase::Open if open.looks == 0 => "not checked yet".to_owned(),
        Phase::Open => format!("best score: {} of {} points", open.best, lab.points()),
    };
    text.push_str(&format!("\n{progress}\n\n"));
    for (verb, what) in next_commands(open.phase) {
        text.push_str(&format!("  ktcw-vm lab {verb} -c {cluster}   {what}\n"));
    }
    text
}

/// The commands that are allowed in a phase.
fn next_commands(phase: Phase) -> &'static [(&'static str, &'static str)] {
    const ALL: [(&str, &str); 3] =
        [("check", "check your solution"), ("hint", "show the next hint"), ("reset", "restore the cluster")];
    // An interrupted start or reset allows only `reset`.
    if phase == Phase::Open { &ALL } else { &ALL[2..] }
}

/// Prints the solution of the named lab, or else of the open one. For the open lab, the commands name the nodes that it has hit.
fn solution(global: &Global, args: &LabSolution, labs: Option<&Path>) -> Result<u8, OpError> {
    let env = global.env()?;
    let session = Session::open(&env)?;
    let lab_records = records::load(&session.dir)?;
    let (lab, hit) = match (&args.name, &lab_records.open) {
        (Some(name), Some(open)) if open.lab.name == *name => (open.lab.clone(), open.hit.clone()),
        (Some(name), _) => (found(labs, name)?, vec![]),
        (None, Some(open)) => (open.lab.clone(), open.hit.clone()),
        (None, None) => return Err(refused(&session.dir)(Refused::None)),
    };
    let placeholders = Placeholders { plan: &session.plan, hit: &hit };
    if args.commands {
        let commands: Vec<String> = lab.solution.iter().flat_map(|step| placeholders.commands(step)).collect();
        render::print(&format!("{}\n", commands.join("\n")));
        return Ok(exit::OK);
    }

    if global.format == Format::Json {
        let steps: Vec<_> =
            lab.solution.iter().map(|step| json!({ "why": step.why, "run": placeholders.shown_commands(step) })).collect();
        render::print_line(&json!({ "lab": lab.name, "solution": steps }).to_string());
        return Ok(exit::OK);
    }
    let mut text = format!("lab {}: {}\n", lab.name, lab.title);
    for step in &lab.solution {
        text.push_str(&format!("\n{}\n\n", paragraph(&step.why)));
        for command in placeholders.shown_commands(step) {
            text.push_str(&format!("  $ {command}\n"));
        }
    }
    render::print(&text);
    Ok(exit::OK)
}
