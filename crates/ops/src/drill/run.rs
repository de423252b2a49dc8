//! Runs drills one after the other. Each result is shown and saved before the next drill begins.
//! The series goes on after a failed drill, but ends if the cluster does not become healthy again.

use super::context::{DrillContext, explain};
use super::watch::WatchdogLog;
use crate::env::{Env, Stop};
use crate::error::{Kind, OpError};
use crate::hosts::adoptions::ensure_not_adopted;
use crate::preconditions::{self, Command};
use crate::session::Session;
use jiff::Timestamp;
use ktcw_drill::model::drill::{Drill, Target};
use ktcw_drill::report::{MAX_REPORT_BYTES, Report, RunSummary, Shortened, hint, shortened};
use ktcw_drill::run::options::{Options, RunError};
use ktcw_state::ClusterDir;
use std::sync::{Arc, Mutex};
use tokio_util::sync::CancellationToken;

/// Which drills to run.
pub struct RunRequest {
    /// Name from the command line, shown to other users who find the cluster locked.
    pub name: String,
    pub drills: Vec<Drill>,
    /// Number of runs of each drill.
    pub repeat: u32,
    /// Random seed that chooses the targets of the first run; incremented for each further run.
    pub seed: Option<u64>,
    /// Cut a host's power with the user's own command.
    pub for_real: bool,
}

/// Receives each result as soon as it is known.
pub trait RunObserver {
    fn judged(&mut self, report: &Report);
    /// The report as it is about to be saved.
    fn json(&mut self, json: &str);
    fn saved(&mut self, run: &str, hint: Option<String>);
    fn save_failed(&mut self, why: &OpError);
}

/// All results, and the error that ended the series, if any.
pub struct Series {
    pub runs: Vec<RunSummary>,
    pub ended: Result<(), OpError>,
}

pub async fn run(env: &Env, request: &RunRequest, observer: &mut dyn RunObserver) -> Result<Series, OpError> {
    // Not beside a lab: repairing the drill would also remove the lab's faults.
    let precheck = |session: &Session| preconditions::check(Command::RunDrill, &session.dir);
    let (session, lock) = Session::open(env)?.lock(&format!("drill run {}", request.name), precheck)?;
    // The fault to repair may be a host without power.
    let host = env.connect_to_reachable(&session.dir)?;
    ensure_not_adopted(&session.dir, &*host)?;
    let mut context = DrillContext::new(session, &lock, host, "drill run")?;
    context.repair_active_fault().await?;
    context.ensure_not_stopped().await?;
    if request.for_real {
        super::for_real::confirm(&context, &request.drills)?;
        context.machines.for_real = true;
    }

    let cancel = cancel_on_interrupt(env.frontend.interrupted());
    let mut runs = Vec::new();
    let ended = run_all(env, request, &context, &cancel, observer, &mut runs).await;
    Ok(Series { runs, ended })
}

/// Removes the faults that drills left behind. Returns what was repaired.
pub async fn repair(env: &Env) -> Result<Vec<String>, OpError> {
    // Not beside a lab: it would also remove the lab's faults.
    let precheck = |session: &Session| preconditions::check(Command::RepairDrill, &session.dir);
    let (session, lock) = Session::open(env)?.lock(Command::RepairDrill.words(), precheck)?;
    let host = env.connect_to_reachable(&session.dir)?;
    ensure_not_adopted(&session.dir, &*host)?;
    let context = DrillContext::new(session, &lock, host, Command::RepairDrill.words())?;
    context.ensure_not_stopped().await?;
    context.repair().await
}

/// Runs all drills in order. An error ends the series.
async fn run_all(
    env: &Env,
    request: &RunRequest,
    context: &DrillContext,
    cancel: &CancellationToken,
    observer: &mut dyn RunObserver,
    all: &mut Vec<RunSummary>,
) -> Result<(), OpError> {
    let mut seed = request.seed.unwrap_or_else(|| Timestamp::now().as_millisecond().unsigned_abs() % 1_000_000);
    for drill in &request.drills {
        for _ in 0..request.repeat {
            if !all.is_empty() {
                tokio::select! {
                    settled = context.settle() => settled?,
                    () = cancel.cancelled() => return Err(OpError::new(Kind::Interrupted, "interrupted between two drills")),
                }
            }
            let ended = run_one(env, context, drill, seed, cancel).await;
            // The service exists even if the run was refused.
            if drill.target == Target::LoadBalancerHolder {
                context.forget_probes(false).await;
            }
            // Report the result before returning an error of the cleanup.
            let forgotten = context.forget_snapshot_unless_needed();
            seed = seed.wrapping_add(1);
            let mut judged = |report| judged(env, observer, &context.dir, report);
            match ended {
                Ok(report) => all.push(judged(report)),
                Err(RunError::NoTarget(why)) if request.drills.len() > 1 => {
                    all.push(RunSummary::Skipped { drill: drill.name.clone(), reason: why.to_string() });
                    forgotten?;
                    break;
                }
                Err(RunError::NotRepaired { why, record }) => {
                    all.extend(record.map(|record| judged(Report::new(*record))));
                    return Err(explain(&context.plan, RunError::NotRepaired { why, record: None }));
                }
                Err(RunError::NotCleared { why, record }) => {
                    all.extend(record.map(|record| judged(Report::new(*record))));
                    return Err(explain(&context.plan, RunError::NotCleared { why, record: None }));
                }
                Err(error) => {
                    forgotten?;
                    return Err(explain(&context.plan, error));
                }
            }
            forgotten?;
        }
    }
    Ok(())
}

async fn run_one(
    env: &Env,
    context: &DrillContext,
    drill: &Drill,
    seed: u64,
    cancel: &CancellationToken,
) -> Result<Report, RunError> {
    let kube = match drill.target {
        Target::LoadBalancerHolder => {
            let created = cancel.run_until_cancelled(context.kube.with_load_balancer()).await.ok_or(RunError::NotStarted)?;
            Arc::new(created.map_err(RunError::Unhealthy)?)
        }
        _ => context.kube.clone(),
    };
    let options = Options { kube: Some(kube), ..options(context, drill, seed, cancel) };
    let log = WatchdogLog { env, log: &context.log, dir: &context.dir, child: Mutex::default() };
    let ended = ktcw_drill::run::run(drill, &context.current_etcd_cluster(), &context.machines, &log, &options).await;
    // If a fault is still active, keep the watchdog: it repairs when this process ends.
    if left_no_fault(&ended) {
        log.dismiss();
    }
    Ok(Report::new(ended?))
}

pub(crate) fn options(context: &DrillContext, drill: &Drill, seed: u64, cancel: &CancellationToken) -> Options {
    let started = Timestamp::now();
    Options {
        run: format!("{}-{}", drill.name, started.strftime("%Y%m%d-%H%M%S")),
        seed,
        started,
        directory: context.dir.path().to_owned(),
        cancel: cancel.clone(),
        kube: Some(context.kube.clone()),
        progress: {
            let env = context.env.clone();
            Arc::new(move |_, text| env.status(&format!("  · {text}")))
        },
    }
}

pub(crate) fn cancel_on_interrupt(mut interrupted: Stop) -> CancellationToken {
    let cancel = CancellationToken::new();
    let token = cancel.clone();
    tokio::spawn(async move {
        if interrupted.wait_for(|yes| *yes).await.is_ok() {
            token.cancel();
        }
        // Keep the receiver: without one, the next Ctrl-C would end the process.
        std::future::pending::<()>().await;
    });
    cancel
}

/// Whether a run left no fault.
fn left_no_fault<T>(ended: &Result<T, RunError>) -> bool {
    !matches!(ended, Err(RunError::NotRepaired { .. } | RunError::NotCleared { .. } | RunError::Log(_)))
}

/// Shows the result of a run, then saves its report. A failure to save does not change the verdict.
pub(crate) fn judged(env: &Env, observer: &mut dyn RunObserver, dir: &ClusterDir, report: Report) -> RunSummary {
    observer.judged(&report);
    let Report { judgement, record, .. } = &report;
    let (drill, run, seed) = (record.drill.name.clone(), record.run.clone(), record.seed);
    let (result, reasons, figures) = (judgement.result, judgement.reasons.clone(), Box::new(judgement.figures.clone()));
    let report = match save_report(env, dir, report, |json| observer.json(json)) {
        Ok((path, hint)) => {
            observer.saved(&run, hint);
            Some(path)
        }
        Err(why) => {
            observer.save_failed(&why);
            None
        }
    };
    RunSummary::Judged { drill, run, seed, result, reasons, figures, report }
}

/// Saves a report. Calls `on_json` with the JSON before writing it. Returns the path and a hint for the user.
///
/// # Errors
/// The report could not be saved. The message names the run.
fn save_report(
    env: &Env,
    dir: &ClusterDir,
    report: Report,
    on_json: impl FnOnce(&str),
) -> Result<(String, Option<String>), OpError> {
    let run = report.record.run.clone();
    let not_saved =
        |error: OpError| OpError { message: format!("could not save the report of {run}: {}", error.message), ..error };
    let Shortened { report, json, left_out } =
        shortened(report, MAX_REPORT_BYTES).map_err(|error| not_saved(OpError::failed(error)))?;
    if let Some(left_out) = left_out {
        env.status(&left_out);
    }
    on_json(&json);
    let path = dir.save_report(&format!("{run}.json"), json.as_bytes()).map_err(|error| not_saved(error.into()))?;
    let path = path.display().to_string();
    let hint = hint(&report, &path);
    Ok((path, hint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_drill::judge::DrillOutcome;
    use ktcw_drill::model::injector::FaultLogError;
    use ktcw_drill::model::sample_record::leader_kill;
    use ktcw_model::spec::{RawSpec, validate};

    /// Records what it receives.
    #[derive(Default)]
    struct Notes {
        json: String,
        unsaved: Vec<String>,
    }

    impl RunObserver for Notes {
        fn judged(&mut self, _: &Report) {}
        fn json(&mut self, json: &str) {
            json.clone_into(&mut self.json);
        }
        fn saved(&mut self, _: &str, _: Option<String>) {}
        fn save_failed(&mut self, why: &OpError) {
            self.unsaved.push(why.message.clone());
        }
    }

    #[test]
    fn a_report_that_cannot_be_saved_does_not_change_the_verdict() {
        let parent = tempfile::tempdir().expect("a directory");
        let spec = validate(&RawSpec::default()).expect("valid");
        let (dir, _lock) = ClusterDir::create(parent.path(), &spec, "up", Timestamp::UNIX_EPOCH).expect("made");
        let env = crate::samples::env(parent.path(), &spec.name);
        let mut notes = Notes::default();
        let mut judge = |record| match judged(&env, &mut notes, &dir, Report::new(record)) {
            RunSummary::Judged { result, report, .. } => (result, report.is_some()),
            RunSummary::Skipped { .. } => panic!("it was run"),
        };
        let failed = || {
            let mut record = leader_kill();
            record.drill.expect.full_membership = "100ms".parse().ok();
            record
        };
        std::fs::remove_dir(dir.reports()).expect("empty");
        std::fs::write(dir.reports(), "").expect("in the way");
        assert_eq!((judge(leader_kill()), judge(failed())), ((DrillOutcome::Pass, false), (DrillOutcome::Fail, false)));
        std::fs::remove_file(dir.reports()).expect("out of the way");
        assert_eq!((judge(failed()), judge(leader_kill())), ((DrillOutcome::Fail, true), (DrillOutcome::Pass, true)));
        assert_eq!(notes.unsaved.len(), 2);
        let why = &notes.unsaved[0];
        assert!(why.contains("sample") && why.contains("reports"), "{why}");
        assert_eq!(Report::from_json("json", &notes.json).expect("whole"), Report::new(leader_kill()));
        assert!(dir.reports().join("sample.json").is_file());
    }

    #[test]
    fn the_watchdog_stays_while_a_fault_is_active() {
        let not_repaired = RunError::NotRepaired { why: "controller-0 does not answer".to_owned(), record: None };
        let unwritten = FaultLogError { path: "journal.jsonl".to_owned(), reason: "no space left".to_owned() };
        assert!(!left_no_fault::<()>(&Err(not_repaired)));
        assert!(!left_no_fault::<()>(&Err(RunError::Log(unwritten))));
        assert!(left_no_fault::<()>(&Err(RunError::Interrupted)));
        assert!(left_no_fault(&Ok(())));
    }
}
