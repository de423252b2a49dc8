//! `fault repair`, and the process that calls it when a fault's time is over.

use jiff::Timestamp;
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::faults::{DrillContext, not_repaired};
use ktcw_fault::active::{Release, ended_by, release};
use ktcw_fault::inject::repair::{RepairError, perform_each};
use ktcw_fault::model::injector::{FaultLog as _, Pending};
use ktcw_model::cluster_time::{from_host, sleep};
use ktcw_model::wait::retry;
use ktcw_state::{ClusterDir, WATCH};
use std::time::Duration;

/// How long to wait for the cluster's lock. The repair of another fault may hold it while a node boots.
const LOCK_TIMEOUT: Duration = Duration::from_secs(300);
/// How often, in real time, `expire` looks whether it is still needed.
const POLL: Duration = Duration::from_secs(5);
const EXPIRY_ATTEMPTS: usize = 10;

/// Locks the cluster. `verb`: shown to other users who find it locked. Waits only for other `fault` commands, because a drill holds
/// the lock for as long as its own fault lasts.
pub(super) async fn open(env: &Env, command: Command, verb: &str) -> Result<(LockedCluster, DrillContext), OpError> {
    // Not beside a lab: a repair would also remove the lab's faults. The fault to repair may be a host without power.
    let lock = || LockedCluster::on_reachable_hosts(env, verb, |session| preconditions::check(command, &session.dir));
    let is_brief = |error: &OpError| {
        let holders = [Command::InjectFault.words(), Command::RepairFault.words(), WATCH];
        error.kind == Kind::Busy && (verb == WATCH || holders.iter().any(|holder| error.message.contains(holder)))
    };
    let attempt = || async {
        match lock() {
            Err(error) if is_brief(&error) => Err(error.message),
            result => Ok(result),
        }
    };
    let locking = retry("the cluster's lock", LOCK_TIMEOUT, attempt);
    let cluster = locking.await.map_err(|late| OpError::busy(late.to_string()))??;
    let context = DrillContext::new(Session::open(env)?, &cluster.lock, cluster.host.clone(), command.words())?;
    context.ensure_not_stopped().await?;
    Ok((cluster, context))
}

/// Repairs the faults with these IDs, or without any ID everything that faults have left behind. Returns what was repaired.
/// An ID that is not active is no error, because its time may be over.
///
/// # Errors
/// `Kind::Failed` if a repair fails. That fault stays in the journal for another attempt, and later IDs are not tried. See also the
/// [common errors](crate#errors).
pub async fn repair(env: &Env, ids: &[String]) -> Result<Vec<String>, OpError> {
    let (_cluster, context) = open(env, Command::RepairFault, Command::RepairFault.words()).await?;
    if ids.is_empty() {
        return context.repair().await;
    }
    let mut done = Vec::new();
    for id in ids {
        done.extend(repair_one(&context, id).await?);
    }
    Ok(done)
}

/// Only the repair of the last fault waits until the nodes answer again, and searches them for leftovers.
pub(super) async fn repair_one(context: &DrillContext, id: &str) -> Result<Vec<String>, OpError> {
    let DrillContext { etcd_cluster, vms, log, plan, .. } = context;
    let (own, others): (Vec<Pending>, Vec<_>) =
        log.pending().map_err(OpError::failed)?.into_iter().partition(|fault| fault.run == id);
    let Some(fault) = own.first() else { return Ok(Vec::new()) };
    if others.is_empty() {
        return context.repair().await;
    }
    let Release { acts, heirs } = release(fault, &others);
    heirs.iter().try_for_each(|heir| log.record(heir)).map_err(OpError::failed)?;
    // Some acts must wait for a node that an earlier one has switched on.
    let attempt = || async { perform_each(etcd_cluster, vms, &acts, &|_| ()).await.map_err(|(_, error)| error) };
    let repaired = retry(format!("the repair of {id}"), plan.timers.boot_deadline(), attempt).await;
    repaired.map_err(|late| not_repaired(plan, &RepairError::NotRepaired(late.to_string())))?;
    let clear =
        |ended: &Pending| log.clear(&ended.run).map(|()| format!("{} ({})", ended.drill, ended.run)).map_err(OpError::failed);
    ended_by(&others, &acts).into_iter().chain([fault]).map(clear).collect()
}

/// The real time until the fault must be repaired. `None`: it is gone, or its cluster is.
fn time_left(env: &Env, id: &str) -> Result<Option<Duration>, OpError> {
    let Ok(dir) = ClusterDir::open(&env.state_dir, &env.cluster) else { return Ok(None) };
    let faults = ktcw_fault::journal::open(&dir.history()?).map_err(OpError::failed)?;
    let until = faults.iter().find(|fault| fault.run == id).and_then(|fault| fault.until);
    Ok(until.map(|until| Timestamp::now().duration_until(until).try_into().unwrap_or_default()))
}

/// `fault expire`: repairs a fault when its time is over. Ends early if another command repairs it.
///
/// # Errors
/// The last error of [`repair`] after ten retries, or `Kind::Failed` if the journal cannot be read. The fault may still be active.
pub async fn expire(env: &Env, id: &str) -> Result<(), OpError> {
    let mut failures = 0;
    while let Some(left) = time_left(env, id)? {
        if !left.is_zero() {
            sleep(from_host(left.min(POLL))).await;
            continue;
        }
        let repairing = async {
            let (_cluster, context) = open(env, Command::RepairFault, WATCH).await?;
            // `fault inject` moves the end when it has proven the fault.
            if time_left(env, id)?.is_some_and(|left| left.is_zero()) { repair_one(&context, id).await } else { Ok(Vec::new()) }
        };
        match repairing.await {
            Ok(done) => done.iter().for_each(|what| env.status(&format!("repaired: {what}"))),
            Err(error) if failures == EXPIRY_ATTEMPTS => return Err(error),
            Err(error) => {
                env.status(&format!("could not repair {id}: {}", error.message));
                failures += 1;
                sleep(from_host(POLL)).await;
            }
        }
    }
    Ok(())
}
