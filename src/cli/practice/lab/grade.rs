//! `lab check`. Until the lab is solved or given up, it shows only symptoms and points, because the checks would name the cause.

use super::status;
use crate::cli::args::{Format, Global};
use crate::cli::{exit, render};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::{Env, OpError};
use ktcw_lab::briefing::NO_ALERT;
use ktcw_lab::check::{self, Checked, Report, Solved};
use ktcw_lab::debrief;
use ktcw_lab::grade::Score;
use ktcw_model::event::Verdict;
use ktcw_model::plan::Plan;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

pub(super) async fn check(global: &Global, env: &Env) -> Result<u8, OpError> {
    let report = match Box::pin(check::check(env)).await? {
        Checked::Graded(report) => report,
        Checked::NothingYet(open) => {
            let value = status::merged(status::identity(&open), json!({ "cluster": env.cluster, "score": null }));
            render::print_line(&if global.format == Format::Json { value.to_string() } else { NO_ALERT.to_owned() });
            return Ok(exit::of_checks(false));
        }
    };
    let plan = Session::open(env)?.plan;
    match global.format {
        Format::Json => render::print_line(&json_of(&plan, &report).to_string()),
        Format::Text => render::print(&text(&plan, &report)),
    }
    Ok(if report.proved_nothing.is_some() { exit::INVALID } else { exit::of_checks(report.score.done) })
}

fn json_of(plan: &Plan, Report { open, score, notes, proved_nothing, finished_step, solved }: &Report) -> Value {
    let points = json!({ "got": score.got, "of": score.of, "done": score.done, "checks": [] });
    let grade = json!({
        "cluster": plan.cluster,
        "finished_step": finished_step,
        "step": status::step_json(plan, open),
        "score": if open.is_revealed { json!(score) } else { points },
        "symptoms": score.symptoms(),
        "notes": if open.is_revealed { notes.as_slice() } else { &[] },
        "proved_nothing": proved_nothing,
        "best": open.best,
        "looks": open.looks,
        "hints": open.all_hints(),
        "result": solved.as_ref().map(|solved| &solved.result),
        "orders": solved.as_ref().and_then(|solved| solved.orders),
        "debrief": solved.as_ref().and_then(|solved| solved.debrief.as_ref()),
    });
    status::merged(status::identity(open), grade)
}

fn text(plan: &Plan, Report { open, score, notes, proved_nothing, finished_step, solved }: &Report) -> String {
    let cluster = plan.cluster.as_str();
    if let Some(step) = finished_step {
        let commands = status::commands(status::next_commands(open), cluster);
        return format!("step {step} is done\n{}\n{commands}", status::step_text(plan, open));
    }
    let mut text = String::new();
    if open.is_revealed {
        text += &format!("{}\n", table(score));
        text.extend(notes.iter().map(|note| format!("note: {note}\n")));
    }
    let incident =
        open.incident.filter(|_| open.is_revealed).map_or_else(String::new, |number| format!("incident {number} was "));
    text += &format!("{incident}{}: {} of {} points\n", open.title(), score.got, score.of);
    match (solved, proved_nothing) {
        (Some(solved), _) => text += &result_lines(solved),
        (None, Some(why)) => {
            text += &format!("this check has proved nothing, which is not your fault: {why}\nplease check again\n")
        }
        (None, None) => text.extend(score.symptoms().iter().map(|symptom| format!("  - {symptom}\n"))),
    }
    const UNSOLVED: status::Commands = &[("hint", "show the next hint"), ("retry", "start again, with the same fault")];
    const IN_A_LESSON: status::Commands = &[("status", "show this step again"), ("hint", "get help"), ("retry", "start again")];
    let commands = match (score.done, open.lab.is_lesson()) {
        (true, _) => status::next_commands(open),
        (false, true) => IN_A_LESSON,
        (false, false) => UNSOLVED,
    };
    format!("{text}\n{}", status::commands(commands, cluster))
}

fn result_lines(Solved { result, orders, debrief }: &Solved) -> String {
    let mut line = debrief::summary(result);
    line.extend(result.outage_ms.map(|outage| format!(" · {}", debrief::outage(Duration::from_millis(outage)))));
    line.extend(orders.map(|orders| format!(" · 0 of {orders} orders lost")));
    std::iter::once(line).chain(debrief.as_deref().map(debrief_line)).map(|line| line + "\n").collect()
}

pub(super) fn debrief_line(page: &Path) -> String {
    format!("debrief  file://{}", page.display())
}

/// A row for each check on each of its nodes.
fn table(score: &Score) -> String {
    let mut table = render::table(["points", "check", "node", "result"]);
    for check in &score.checks {
        let mut heading = [format!("{} of {}", check.got, check.of), check.what.clone()];
        if check.outcomes.is_empty() {
            table.add_row([&heading[0], &heading[1], "", "not tried"]);
        }
        for outcome in &check.outcomes {
            let node = outcome.node.as_ref().map(ToString::to_string).unwrap_or_default();
            let verdict = match outcome.verdict {
                Verdict::Pass => "",
                Verdict::Fail => "fail: ",
                Verdict::Unknown => "unknown: ",
            };
            let [points, what] = std::mem::take(&mut heading);
            table.add_row([points, what, node, format!("{verdict}{}", outcome.evidence)]);
        }
    }
    table.to_string()
}
