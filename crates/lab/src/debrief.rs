//! The page that a learner gets after a lab. It has the style and the timeline of a drill's report.

use crate::format::Lab;
use crate::logbook::Logbook;
use crate::templates::Placeholders;
use askama::Template;
use ktcw_engine::OpError;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::records::lab::{Done, Open};
use ktcw_fault::model::clock::{At, Gap, human};
use ktcw_judge::history::note::Note;
use ktcw_judge::report::{Row, STYLE, timeline_of};
use ktcw_model::plan::Plan;
use ktcw_model::plural::counted;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Template)]
#[template(path = "debrief.html")]
struct Page<'a> {
    style: &'a str,
    title: String,
    story: &'a str,
    is_solved: bool,
    summary: String,
    cause: Vec<String>,
    timeline: String,
    /// Each change with its time.
    changes: Vec<(String, &'a str)>,
    diagnosis: Vec<String>,
    /// Each step with its commands.
    solution: Vec<(String, Vec<String>)>,
    prevention: Option<String>,
}

/// A result in a few words, such as `solved in 11 min 05 s · 1 hint`.
pub fn summary(result: &Done) -> String {
    let outcome = match (result.solved, result.solved_after_s) {
        (true, Some(seconds)) => format!("solved in {}", learners_time(seconds)),
        (true, None) => "solved".to_owned(),
        (false, _) => format!("{} of {} points", result.best, result.of),
    };
    format!("{outcome} · {}", help(result))
}

/// The time that a learner has taken, which has no fractions of seconds.
pub fn learners_time(seconds: u64) -> String {
    if seconds < 60 { format!("{seconds} s") } else { human(Duration::from_secs(seconds)) }
}

/// The hints, the look at the solution and the retries of a result.
pub fn help(result: &Done) -> String {
    let mut parts = vec![if result.hints == 0 { "no hints".to_owned() } else { counted(result.hints, "hint") }];
    parts.extend(result.saw_solution.then(|| "with a look at the solution".to_owned()));
    parts.extend((result.retries > 0).then(|| format!("try {}", result.retries.saturating_add(1))));
    parts.join(" · ")
}

/// Says how long the shop was down.
pub fn outage(time: Duration) -> String {
    if time.is_zero() { "the shop was never down".to_owned() } else { format!("the shop was down for {}", human(time)) }
}

/// Writes the page into the cluster's reports, and returns its path.
pub(crate) fn write(session: &Session, open: &Open<Lab>, result: &Done) -> Result<PathBuf, OpError> {
    let page = render(&session.plan, open, result, &Logbook::load(&session.dir)?)?;
    Ok(session.dir.save_report(&file_name(open), page.as_bytes())?)
}

/// The name of the page among the cluster's reports. It has the lab's name, so a blind incident must not show it.
pub fn file_name(open: &Open<Lab>) -> String {
    format!("lab-{}-{}.html", open.lab.name, open.begun.strftime("%Y%m%d-%H%M%S"))
}

fn render(plan: &Plan, open: &Open<Lab>, result: &Done, log: &Logbook) -> Result<String, OpError> {
    let lab = &open.lab;
    let placeholders = Placeholders { plan, hit: &open.hit };
    let fill_in = |text: &String| placeholders.fill_in(text);
    let mut summary = summary(result);
    let mut rows = Vec::new();
    if open.baseline.has_shop {
        summary += &format!(" · {}", outage(log.orders.attempts.outage));
        rows.push(Row::of_attempts("the customers' orders", &log.orders.attempts.outline()));
        rows.push(Row::of_attempts("the team's deploys", &log.deploys.outline()));
    }
    rows.push(Row::of_notes("the alert", &Vec::from_iter(log.alert.map(|at| Note { at, text: "the alert".to_owned() }))));
    rows.push(Row::of_notes("changes to the cluster", &log.changes.0));
    let page = Page {
        style: STYLE,
        title: format!("{}: {}", lab.name, lab.title),
        story: &lab.story,
        is_solved: result.solved,
        summary,
        cause: match &lab.debrief {
            Some(debrief) => vec![fill_in(&debrief.cause)],
            None => lab.faults.iter().map(|fault| format!("The lab {}.", fault.does)).collect(),
        },
        timeline: timeline_of(Gap { from: At::ZERO, to: log.elapsed }, &rows),
        changes: log.changes.0.iter().map(|note| (format!("{:.0} s", note.at.seconds()), note.text.as_str())).collect(),
        diagnosis: lab.debrief.as_ref().map_or(&lab.hints, |debrief| &debrief.diagnosis).iter().map(fill_in).collect(),
        solution: lab.solution.iter().map(|step| (fill_in(&step.why), placeholders.shown_commands(step))).collect(),
        prevention: lab.debrief.as_ref().map(|debrief| fill_in(&debrief.prevention)),
    };
    page.render().map_err(OpError::failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::tests::of_first_lab;
    use crate::shop::series::tests::series;
    use ktcw_model::plan::{Accel, samples};

    #[test]
    fn the_page_has_the_cause_the_timeline_and_the_advice_and_keeps_text_as_text() {
        let mut open = of_first_lab().open.expect("open");
        open.baseline.has_shop = true;
        let mut log = Logbook { elapsed: At::after(Duration::from_secs(20)), ..Logbook::default() };
        log.orders.attempts = series([vec![false; 20], vec![true; 20]].concat());
        log.changes.add(Note { at: At::ZERO, text: "/root/<script>x</script> was created".to_owned() });
        let page = render(&samples::plan("ktcw", 3, 1, Accel::Tcg), &open, &open.result(open.begun), &log).expect("a page");
        for part in ["is masked", "HTTP 503", "the shop was down for 10.00 s", "Alert on", "systemctl unmask", "was created"] {
            assert!(page.contains(part), "{part}");
        }
        assert!(!page.contains("<script>"));
    }

    #[test]
    fn a_look_at_the_solution_is_never_shown_as_solved_without_help() {
        let mut open = of_first_lab().open.expect("open");
        open.solved = Some(open.begun + Duration::from_secs(665));
        assert_eq!(summary(&open.result(open.begun)), "solved in 11 min 05 s · no hints");
        let helped = Open { saw_solution: true, hints: 1, verifications: 2, retries: 1, ..open };
        assert_eq!(
            summary(&helped.result(helped.begun)),
            "solved in 11 min 05 s · 3 hints · with a look at the solution · try 2"
        );
    }
}
