//! `lab check`: grades the open lab in three stages. Each runs only if those before it have passed, so a broken cluster gets a quick answer.
//!
//! ```text
//! the lab's checks and the shop ─► verify finds nothing new ─► trials
//! ```

use crate::cluster::{LabCluster, ensure_attended};
use crate::debrief;
use crate::format::Lab;
use crate::grade::{Graded, Score, finishes_step};
use crate::logbook::Logbook;
use crate::lookup::refused;
use crate::overload::OverloadWatch;
use crate::quick_checks::{self, Looks};
use crate::trial::{self, Outcome};
use crate::{harm, lesson, records};
use jiff::Timestamp;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::records::lab::{Done, Open, Phase, Refused};
use ktcw_engine::{Env, OpError};
use std::path::PathBuf;

const HARMLESS: &str = "the repair has harmed nothing";

/// The result of [`check`].
pub enum Checked {
    /// The faults of `lab start --in` have not come yet.
    NothingYet(Box<Open<Lab>>),
    /// The lab was graded.
    Graded(Box<Report>),
}

/// The grade of one check.
pub struct Report {
    /// The open lab, whose record already includes this score.
    pub open: Open<Lab>,
    /// The score of this check.
    pub score: Score,
    /// What differs from the plan, but costs no point.
    pub notes: Vec<String>,
    /// Why this check says nothing about the repair, as on a busy computer. It then does not count.
    pub proved_nothing: Option<String>,
    /// The step of a lesson that this check has finished, unless it was the last.
    pub finished_step: Option<u8>,
    /// The result, if the lab is solved.
    pub solved: Option<Solved>,
}

impl Report {
    /// Whether all other checks have passed, and then a trial has not.
    pub(crate) fn has_failed_a_trial(&self) -> bool {
        let others = self.score.checks.len().saturating_sub(self.open.lab.trials.len());
        !self.score.done && self.score.checks[..others].iter().all(Graded::has_passed)
    }
}

/// How a lab was solved.
pub struct Solved {
    /// The result from the first check that has passed in this try.
    pub result: Done,
    /// How many orders the shop has confirmed and kept, if the lab has one.
    pub orders: Option<usize>,
    /// The page with the debrief. `lab test` writes none.
    pub debrief: Option<PathBuf>,
}

/// Grades the open lab and records the score.
///
/// # Errors
/// `Reason::NotFound` if no lab is open, `Reason::Unfinished` if its start or reset was interrupted. A check that fails only lowers the
/// score. If the return from a trial fails, the next check finishes it. See also the [common errors](crate#errors).
pub async fn check(env: &Env) -> Result<Checked, OpError> {
    // This needs no lock, which the faults have while they come.
    if let Some(open) = records::load(&Session::open(env)?.dir)?.open.filter(|open| open.phase == Phase::Waiting) {
        return ensure_attended(env).map(|()| Checked::NothingYet(Box::new(open)));
    }
    let mut cluster = lock(env)?;
    trial::recover(&mut cluster).await?;
    if cluster.open()?.solved.is_none() {
        // A check that was killed may have sent the customers home.
        cluster.call_attendant()?;
    }
    let asked = Timestamp::now();
    let mut report = Report {
        open: cluster.open()?.clone(),
        score: Score::of(Vec::new()),
        notes: Vec::new(),
        proved_nothing: None,
        finished_step: None,
        solved: None,
    };
    grade(&mut cluster, &mut report).await?;
    report.finished_step = lesson::current_step(&report.open).filter(|_| finishes_step(&report.open, &report.score));
    if report.proved_nothing.is_none() {
        cluster.update(|open| records::record_score(open, &report.score, asked))?;
    }
    if report.score.done {
        let is_first_time = report.open.solved.is_none();
        report.solved = Some(conclude(&mut cluster, is_first_time).await?);
    }
    report.open = cluster.open()?.clone();
    Ok(Checked::Graded(Box::new(report)))
}

pub(crate) fn lock(env: &Env) -> Result<LabCluster, OpError> {
    LabCluster::of(LockedCluster::on_reachable_hosts(env, Command::CheckLab.words(), |session| {
        match records::load(&session.dir)?.running() {
            Ok(_) | Err(Refused::InTrial(_)) => preconditions::check(Command::CheckLab, &session.dir),
            Err(refusal) => Err(refused(&session.dir)(refusal)),
        }
    })?)
}

/// Runs the stages, and puts their results into the report.
async fn grade(cluster: &mut LabCluster, report: &mut Report) -> Result<(), OpError> {
    let overload = OverloadWatch::start();
    let mut graded = grade_present_state(cluster, report).await?;
    let present = Score::of(graded.clone());
    if present.is_doubtful() && overload.has_prevailed() {
        report.proved_nothing =
            Some(format!("this computer was overloaded, which can explain this: {}", present.symptoms().join("; ")));
    }
    drop(overload);

    let trials = &report.open.lab.trials;
    let are_due = !trials.is_empty() && graded.iter().all(Graded::has_passed);
    let mut outcomes = if are_due { Box::pin(trial::run_all(cluster)).await? } else { Vec::new() }.into_iter();
    for trial in trials {
        let what = format!("the repair survives {}", trial.what);
        let row = match outcomes.next() {
            Some(Outcome::Held) => Graded::unless(&what, Vec::new()),
            Some(Outcome::Failed(symptoms)) => Graded::unless(&what, symptoms),
            Some(Outcome::ProvedNothing(why)) => {
                report.proved_nothing = Some(why);
                Graded::not_tried(&what)
            }
            None => Graded::not_tried(&what),
        };
        graded.push(row.worth(trial.points));
    }
    report.score = Score::of(graded);
    Ok(())
}

/// The two stages that change nothing.
async fn grade_present_state(cluster: &LabCluster, report: &mut Report) -> Result<Vec<Graded>, OpError> {
    const LEFT: &str = "No changes were made.";
    cluster.env().status("checking the cluster");
    let mut graded = or_interrupted(&cluster.locked.stop, LEFT, quick_checks::run(cluster, Looks::Several)).await??;
    if !graded.iter().all(Graded::has_passed) {
        graded.push(Graded::not_tried(HARMLESS));
        return Ok(graded);
    }
    let baseline = &report.open.baseline;
    cluster.env().status("the symptoms are gone; verifying the rest of the cluster");
    let guests = cluster.session().guests()?;
    let edited = harm::edited_files(cluster.session(), &*guests).await;
    let audit = harm::audit_repair(cluster.session(), &cluster.runner(&*guests)?, &baseline.known_problems).await?;
    let is_doubtful = !audit.has_certain_harm();
    let (symptoms, evidence) = audit.problems.into_iter().map(|problem| (problem.symptom, problem.evidence)).unzip();
    graded.push(Graded::unless(HARMLESS, symptoms).with_evidence(evidence).doubtful_if(is_doubtful));
    report.notes = [audit.notes, edited].concat();
    Ok(graded)
}

/// Sends the customers home, and records the result at once, so that it survives whatever happens to the open lab.
async fn conclude(cluster: &mut LabCluster, is_first_time: bool) -> Result<Solved, OpError> {
    drop(cluster.dismiss_attendant().await?);
    let log = Logbook::load(cluster.dir())?;
    let open = cluster.open()?.clone();
    let has_shop = open.baseline.has_shop;
    let mut result = open.result(Timestamp::now());
    result.outage_ms = has_shop.then(|| ktcw_engine::snapshot::lookup::millis(log.orders.attempts.outage));
    let orders = has_shop.then(|| log.orders.required().count());
    if open.is_test {
        return Ok(Solved { result, orders, debrief: None });
    }
    match cluster.records.done.get(&open.lab.name) {
        Some(first) if !is_first_time && first.solved => result = first.clone(),
        _ => cluster.update_records(|records| {
            records.done.insert(open.lab.name.clone(), result.clone());
        })?,
    }
    let debrief = debrief::write(cluster.session(), &open, &result)?;
    Ok(Solved { result, orders, debrief: Some(debrief) })
}
