//! Runs drills one after the other. Each result is shown and saved before the next drill begins.
//! The series goes on after a failed drill, but ends if the cluster does not become healthy again.

use crate::practice::drill::watchdog::WatchdogLog;
use jiff::Timestamp;
use ktcw_drill::model::drill::{Drill, FaultTarget};
use ktcw_drill::report::{Report, RunSummary};
use ktcw_drill::run::options::{Options, RunError};
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::faults::context::{DrillContext, explain};
use ktcw_engine::faults::runs::{RunObserver, cancel_on_interrupt, judged, options};
use ktcw_engine::records::adoptions::ensure_not_adopted;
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
        context.vms.for_real = true;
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
    let mut seed = request.seed.unwrap_or_else(random_seed);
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
            if drill.target == FaultTarget::LoadBalancerHolder {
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
        FaultTarget::LoadBalancerHolder => {
            let created = cancel.run_until_cancelled(context.kube.with_load_balancer()).await.ok_or(RunError::NotStarted)?;
            Arc::new(created.map_err(RunError::Unhealthy)?)
        }
        _ => context.kube.clone(),
    };
    let options = Options { kube: Some(kube), ..options(context, drill, seed, cancel) };
    let log = WatchdogLog { env, log: &context.log, dir: &context.dir, child: Mutex::default() };
    let ended = ktcw_drill::run::run(drill, &context.current_etcd_cluster(), &context.vms, &log, &options).await;
    // If a fault is still active, keep the watchdog: it repairs when this process ends.
    if left_no_fault(&ended) {
        log.dismiss();
    }
    Ok(Report::new(ended?))
}

/// Whether a run left no fault.
pub(super) fn left_no_fault<T>(ended: &Result<T, RunError>) -> bool {
    !matches!(ended, Err(RunError::NotRepaired { .. } | RunError::NotCleared { .. } | RunError::Log(_)))
}

pub(super) fn random_seed() -> u64 {
    Timestamp::now().as_millisecond().unsigned_abs() % 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_drill::model::injector::FaultLogError;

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
