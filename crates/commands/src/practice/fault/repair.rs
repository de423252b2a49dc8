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
use ktcw_fault::model::fault_log::{FaultLog as _, Pending};
use ktcw_model::cluster_time::{from_host, sleep};
use ktcw_model::wait::retry;
use ktcw_state::{ClusterDir, WATCH};
use std::time::Duration;

/// How long to wait for the cluster's lock. The repair of another fault may hold it while a node boots.
const LOCK_TIMEOUT: Duration = Duration::from_secs(300);
/// How often, in real time, `expire` looks whether it is still needed.
const POLL: Duration = Duration::from_secs(5);
/// How often `expire` tries a failed repair again.
const EXPIRY_ATTEMPTS: usize = 10;

/// Whether to wait for the lock that this error reports as taken. `fault expire` waits for anyone. Other commands wait only for `fault`
/// commands, because a drill holds the lock for as long as its own fault lasts.
fn is_worth_waiting(error: &OpError, verb: &str) -> bool {
    let brief_holders = [Command::InjectFault.words(), Command::RepairFault.words(), WATCH];
    let is_held_briefly = error.lock_holder.as_deref().is_some_and(|holder| brief_holders.contains(&holder));
    error.kind == Kind::Busy && (verb == WATCH || is_held_briefly)
}

/// Locks the cluster, and creates the clients for faults. Other users who find the cluster locked see `verb`.
pub(super) async fn open(env: &Env, command: Command, verb: &str) -> Result<(LockedCluster, DrillContext), OpError> {
    let locking = retry("the cluster's lock", LOCK_TIMEOUT, || async {
        // The preconditions refuse an open lab, whose faults a repair would remove too. Not every host needs to be reachable, because
        // the fault to repair may be a host without power.
        match LockedCluster::on_reachable_hosts(env, verb, |session| preconditions::check(command, &session.dir)) {
            Err(error) if is_worth_waiting(&error, verb) => Err(error.message),
            result => Ok(result),
        }
    });
    let cluster = locking.await.map_err(OpError::busy)??;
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

/// Repairs one fault while the others stay, and returns what was repaired. Acts on a node that another fault has stopped are handed over
/// to that fault. Only the repair of the last fault waits until the nodes answer again, and searches them for leftovers.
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
    let repairing = retry(format!("the repair of {id}"), plan.timers.boot_deadline(), || async {
        perform_each(etcd_cluster, vms, &acts, &|_| ()).await
    });
    repairing.await.map_err(|timed_out| not_repaired(plan, RepairError::NotRepaired(timed_out.to_string())))?;
    // A repair that cuts the power of a node also ends other faults there.
    let mut repaired = Vec::new();
    for ended in ended_by(&others, &acts).into_iter().chain([fault]) {
        log.clear(&ended.run).map_err(OpError::failed)?;
        repaired.push(format!("{} ({})", ended.drill, ended.run));
    }
    Ok(repaired)
}

/// The real time until the fault must be repaired, or `None` if the fault or its cluster is gone.
fn time_left(env: &Env, id: &str) -> Result<Option<Duration>, OpError> {
    let Ok(dir) = ClusterDir::open(&env.state_dir, &env.cluster) else { return Ok(None) };
    let faults = ktcw_fault::journal::open(&dir.history()?).map_err(OpError::failed)?;
    let until = faults.iter().find(|fault| fault.run == id).and_then(|fault| fault.until);
    Ok(until.map(|until| Timestamp::now().duration_until(until).try_into().unwrap_or_default()))
}

/// Locks the cluster, and repairs the fault unless its end has moved meanwhile. `fault inject` moves it when it has proven the fault.
async fn repair_if_due(env: &Env, id: &str) -> Result<Vec<String>, OpError> {
    let (_cluster, context) = open(env, Command::RepairFault, WATCH).await?;
    if time_left(env, id)?.is_some_and(|left| left.is_zero()) { repair_one(&context, id).await } else { Ok(Vec::new()) }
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
        match repair_if_due(env, id).await {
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
