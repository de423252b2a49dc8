//! `ktcw-vm lab`.

mod class;
mod grade;
mod list;
mod status;

use crate::cli::args::{Format, Global, LabArgs, LabChoice, LabCommand, LabReset, LabSolution, LabTest};
use crate::cli::{exit, render};
use ktcw_engine::records::lab::ResetAction;
use ktcw_engine::snapshot::restore::Verification;
use ktcw_engine::{Env, OpError};
use ktcw_lab::briefing;
use ktcw_lab::draw::{Choice, Order, Pool, Wish};
use ktcw_lab::help::{self, Hint, Solution};
use ktcw_lab::lookup::{all, found, open_or_found};
use ktcw_lab::proof::{self, Proof, Scope};
use ktcw_lab::reset::{Closed, Ended, Ending, reset};
use ktcw_lab::start::{self, IfOpen, Started};
use ktcw_lab::templates::Placeholders;
use serde_json::{Value, json};
use std::path::Path;

pub(crate) async fn run(global: &Global, args: &LabArgs) -> Result<u8, OpError> {
    let labs = args.labs.as_deref();
    let env = &global.env()?;
    match &args.command {
        LabCommand::List(args) => list::list(global, args, labs),
        LabCommand::Start(choice) => start_lab(global, env, choice, labs, IfOpen::Refuse).await,
        LabCommand::Next(choice) => start_lab(global, env, choice, labs, IfOpen::End).await,
        LabCommand::Board(args) => class::board(global, env, args),
        LabCommand::Forget(args) => class::forget(global, env, args),
        LabCommand::Retry => Ok(show_start(global, &Box::pin(start::retry(env)).await?)),
        LabCommand::Check => grade::check(global, env).await,
        LabCommand::Hint => hint(global, env),
        LabCommand::Reset(args) => reset_lab(global, env, args).await,
        LabCommand::Status(args) => status::status(global, env, args).await,
        LabCommand::Solution(args) => solution(global, env, args, labs),
        LabCommand::Test(args) => test(global, env, args, labs).await,
        LabCommand::Attend => Box::pin(ktcw_lab::attendant::attend(env)).await.map(|()| exit::OK),
    }
}

async fn start_lab(global: &Global, env: &Env, args: &LabChoice, labs: Option<&Path>, if_open: IfOpen) -> Result<u8, OpError> {
    let wish = wish(env, args, labs)?;
    match &args.class.prefix {
        Some(prefix) => class::start(global, env, prefix, &wish, if_open).await,
        None => Ok(show_start(global, &start::start(env, &wish, if_open).await?)),
    }
}

fn wish(env: &Env, args: &LabChoice, labs: Option<&Path>) -> Result<Wish, OpError> {
    let choice = match &args.name {
        Some(name) => Choice::Named(Box::new(open_or_found(env, labs, name)?)),
        None => {
            let order = if args.random { Order::Random } else { Order::EasiestFirst };
            Choice::Drawn(Pool { among: all(labs)?, level: args.level, topic: args.topic, order })
        }
    };
    Ok(Wish { choice, seed: args.seed, delay: args.delay.clone() })
}

fn show_start(global: &Global, Started { session, open, page, ended }: &Started) -> u8 {
    if global.format == Format::Json {
        let start = json!({
            "cluster": session.plan.cluster,
            "story": briefing::story(open),
            "step": status::step_json(&session.plan, open),
            "page": page,
            "snapshot": open.snapshot(),
            "seed": open.seed,
            "ended": ended.as_ref().map(ended_json),
        });
        render::print_line(&status::merged(status::identity(open), start).to_string());
    } else {
        render::print_lines(ended.iter().flat_map(revelation));
        let page = page.as_ref().map(|page| format!("PAGE  {page}"));
        render::print(&format!("\n{}", status::text(session, open, page)));
    }
    exit::OK
}

fn ended_json(ended: &Ended) -> Value {
    json!({ "lab": ended.lab, "incident": ended.incident, "solved": ended.is_solved, "debrief": ended.debrief })
}

/// Says which lab an incident was.
fn revelation(ended: &Ended) -> Vec<String> {
    let name = ended.incident.map(|number| format!("incident {number} was the lab {}", ended.lab));
    name.into_iter().chain(ended.debrief.as_deref().map(grade::debrief_line)).collect()
}

async fn reset_lab(global: &Global, env: &Env, args: &LabReset) -> Result<u8, OpError> {
    let ending = if args.keep { Ending::Keep } else { Ending::Restore(Verification::if_requested(!args.no_verify)) };
    let Closed { ended, rewind, restored, leftovers } = Box::pin(reset(env, ending)).await?;
    leftovers.iter().for_each(|leftover| env.status(&format!("warning: {leftover}")));
    if global.format == Format::Json {
        let reset = json!({ "cluster": env.cluster, "restored": rewind == ResetAction::Restore, "leftovers": leftovers });
        render::print_line(&status::merged(ended_json(&ended), reset).to_string());
        return Ok(exit::OK);
    }
    let how = match rewind {
        ResetAction::Restore => "the cluster is restored",
        ResetAction::Nothing { .. } => "it had not changed the cluster",
        ResetAction::Keep if ended.is_solved => "the cluster keeps your repair",
        ResetAction::Keep => "the cluster was not restored and may still contain faults",
    };
    render::print_lines(restored.iter().flat_map(|restored| restored.lines()).chain(revelation(&ended)));
    render::print_line(&format!("lab {} closed: {how}", ended.lab));
    Ok(exit::OK)
}

fn hint(global: &Global, env: &Env) -> Result<u8, OpError> {
    let cluster = &env.cluster;
    render::print_line(&match (help::hint(env)?, global.format) {
        (Hint::NothingYet, Format::Json) => json!({ "hint": null }).to_string(),
        (Hint::NothingYet, Format::Text) => briefing::NO_ALERT.to_owned(),
        (Hint::NoMore { of }, Format::Json) => json!({ "hint": null, "of": of }).to_string(),
        (Hint::NoMore { .. }, Format::Text) => format!(
            "no more hints; to see them again: ktcw-vm lab status -c {cluster}; for the solution: ktcw-vm lab solution -c {cluster}"
        ),
        (Hint::Next { number, of, text }, Format::Json) => json!({ "hint": text, "number": number, "of": of }).to_string(),
        (Hint::Next { number, of, text }, Format::Text) => format!("hint {number} of {of}: {text}"),
    });
    Ok(exit::OK)
}

/// Prints the solution of the named lab, or else of the open one. For the open lab, the commands name the nodes that it has hit.
fn solution(global: &Global, env: &Env, args: &LabSolution, labs: Option<&Path>) -> Result<u8, OpError> {
    let Solution { session, lab, hit, debrief } = help::solution(env, labs, args.name.as_deref())?;
    let placeholders = Placeholders { plan: &session.plan, hit: &hit };
    if args.commands {
        render::print_lines(lab.solution.iter().flat_map(|step| placeholders.script_lines(step)));
        return Ok(exit::OK);
    }
    // The open lab has only the variant that it was started with.
    let variants: Vec<_> = lab.variant_names().into_iter().map(|name| (lab.in_variant(name.as_deref()), name)).collect();
    let mut steps = Vec::new();
    let mut text = format!("lab {}: {}\n", lab.name, lab.title);
    for (variant, name) in &variants {
        if let Some(name) = name.as_ref().filter(|_| variants.len() > 1) {
            text += &format!("\nVariant {name}\n");
        }
        for step in &variant.solution {
            text += &status::part_text(placeholders, step);
            steps.push(status::merged(status::part_json(placeholders, step), json!({ "variant": name })));
        }
    }
    text.extend(debrief.as_deref().map(|page| format!("\n{}\n", grade::debrief_line(page))));
    match global.format {
        Format::Json => render::print_line(&json!({ "lab": lab.name, "solution": steps, "debrief": debrief }).to_string()),
        Format::Text => render::print(&text),
    }
    Ok(exit::OK)
}

/// Prints a line for each variant as soon as it is tested. A lab that does not fit the cluster has not passed.
async fn test(global: &Global, env: &Env, args: &LabTest, labs: Option<&Path>) -> Result<u8, OpError> {
    let mut entries = Vec::new();
    for name in &args.names {
        entries.extend(if name == "all" { all(labs)? } else { vec![found(labs, name)?] });
    }
    let scope = if args.no_cheats { Scope::WithoutCheats } else { Scope::Whole };
    let mut have_all_passed = true;
    let report = |proof: Proof| {
        have_all_passed &= proof.problem.is_none();
        let variant = proof.variant.as_ref().map_or_else(String::new, |variant| format!(" ({variant})"));
        render::print_line(&match (global.format, &proof.problem) {
            (Format::Json, _) => json!(proof).to_string(),
            (Format::Text, None) if args.no_cheats => format!("PASS  {}{variant}, but no cheat was tried", proof.lab),
            (Format::Text, None) => format!("PASS  {}{variant}", proof.lab),
            (Format::Text, Some(problem)) => format!("FAIL  {}{variant}: {problem}", proof.lab),
        });
    };
    Box::pin(proof::test(env, &entries, scope, report)).await?;
    Ok(exit::of_checks(have_all_passed))
}
