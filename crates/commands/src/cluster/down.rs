//! `ktcw-vm down`: asks the user, then deletes clusters or shuts one down to its golden snapshot. It can be repeated after an interruption.

use ktcw_adapters::libvirt::blocking;
use ktcw_engine::apply;
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::{fork_namespace, memory_sharing, tools};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::provision::teardown::remove;
use ktcw_engine::records::adoptions::ensure_not_adopted;
use ktcw_engine::records::{etcd_snapshot, golden_record, lab};
use ktcw_engine::snapshot::lookup::how_far_back;
use ktcw_engine::snapshot::{self, golden};
use ktcw_model::host::{ObservedHost, Owner};
use ktcw_model::spec::ClusterName;
use ktcw_model::wait::until;
use ktcw_state::{ClusterDir, Lock, StoreError, WATCH};
use std::time::Duration;

/// How long to wait for the repair of a fault. An emulated node needs minutes to boot, and this is real time, because `down` does not
/// read the time dilation.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(1800);

/// What `down` has deleted.
pub enum DownOutcome {
    /// The cluster's directory, and these objects in libvirt.
    Cluster(apply::Removed),
    /// The cluster has no directory, so only its leftovers in libvirt were deleted.
    Orphans {
        /// One entry for each earlier cluster of this name that had leftovers.
        found: Vec<apply::Removed>,
        /// Why libvirt could not be searched.
        libvirt_error: Option<String>,
    },
}

/// Locks the cluster. If the background process that repairs an expired fault holds the lock, waits for it: the clean-up of a test cannot
/// know when a fault expires.
async fn lock_after_repairs(env: &Env) -> Result<(ClusterDir, Lock), OpError> {
    let locking = until(
        "the repair of a fault",
        REPAIR_TIMEOUT,
        Duration::from_millis(250),
        |text| env.status(text),
        || async {
            match ClusterDir::open_locked(&env.state_dir, &env.cluster, "down") {
                Err(StoreError::Busy { holder: Some(holder), .. }) if holder.command == WATCH => {
                    Err(format!("waiting for {holder}"))
                }
                result => Ok(result),
            }
        },
    );
    let opened = locking.await.map_err(OpError::busy)?;
    Ok(opened?)
}

/// The error if the user declines the deletion.
fn declined(name: &ClusterName) -> OpError {
    OpError::failed("the cluster was not deleted").hint(format!("to delete it without a question: ktcw-vm down -c {name} --yes"))
}

/// Deletes the cluster after asking the user.
///
/// # Errors
/// `Kind::Failed` if the user declines. If libvirt fails, the cluster may be partly deleted, and another call continues. A missing cluster
/// is no error. See also the [common errors](crate#errors).
pub async fn down(env: &Env) -> Result<DownOutcome, OpError> {
    let name = &env.cluster;
    // An interrupted removal may have left keys.
    ktcw_state::finish_removals(&env.state_dir)?;
    if !ClusterDir::exists(&env.state_dir, name) {
        return remove_orphans(env).await;
    }
    let (dir, lock) = lock_after_repairs(env).await?;
    let parts = format!("VMs, disks{} and keys", etcd_snapshot::count_suffix(&dir));
    let created = how_far_back(dir.created(), env.systems.now());
    if !env.frontend.approves(&format!("delete cluster {name} ({parts}), with all work and snapshots since {created}?"))? {
        return Err(declined(name));
    }
    Ok(DownOutcome::Cluster(remove_confirmed(env, dir, lock).await?))
}

/// Deletes all clusters whose names start with `prefix`, after one question. Continues after a failure, and returns each result.
///
/// # Errors
/// `Kind::Failed` if the state directory cannot be read or cleaned up, or the user declines; `Reason::NeedsTerminal` if the user cannot be
/// asked. No cluster is deleted then. The inner errors are those of [`down`].
pub async fn down_by_prefix(env: &Env, prefix: &str) -> Result<Vec<(ClusterName, Result<apply::Removed, OpError>)>, OpError> {
    ktcw_state::finish_removals(&env.state_dir)?;
    let names = ktcw_state::list(&env.state_dir)?.into_iter().map(|listed| listed.name);
    let names: Vec<ClusterName> = names.filter(|name| name.as_str().starts_with(prefix)).collect();
    let list = names.iter().map(ClusterName::as_str).collect::<Vec<_>>().join(", ");
    if !names.is_empty() && !env.frontend.approves(&format!("delete {list} (VMs, disks and keys)?"))? {
        return Err(OpError::failed("no cluster was deleted"));
    }
    let mut results = Vec::new();
    for name in names {
        let result = match lock_after_repairs(&env.of(&name)).await {
            Ok((dir, lock)) => remove_confirmed(&env.of(&name), dir, lock).await,
            Err(error) => Err(error),
        };
        results.push((name, result));
    }
    Ok(results)
}

/// Deletes a locked cluster without asking. After a fork, ends the sharing of memory if nothing needs it any more.
async fn remove_confirmed(env: &Env, dir: ClusterDir, lock: Lock) -> Result<apply::Removed, OpError> {
    let is_fork = lab::is_fork(&dir);
    let host = env.connect_to_reachable(&dir)?;
    ensure_not_adopted(&dir, &*host)?;
    let removed = remove(env, dir, lock, host.clone(), tools::users_kubeconfig().ok().as_deref()).await?;
    if is_fork {
        memory_sharing::end_if_unused(env, &*host);
    }
    Ok(removed)
}

/// Shuts the cluster down to its golden snapshot after asking the user. Returns the size of the remaining disks in bytes.
/// This deletes all other snapshots of the VMs and the network, and closes an open lab.
///
/// # Errors
/// `Kind::Failed` if there is no golden snapshot or the user declines, `Kind::Host` if `up` could not restore it; nothing is changed then.
/// After a failed shutdown, some VMs may still run. See also the [common errors](crate#errors).
pub async fn keep_golden(env: &Env) -> Result<u64, OpError> {
    let name = &env.cluster;
    let opened =
        LockedCluster::new(env, "down --keep-golden", |session| preconditions::check(Command::DownKeepGolden, &session.dir))?;
    let Some(record) = golden_record::record(&opened.session.dir)? else {
        return Err(OpError::failed(format!("cluster {name} has no golden snapshot")).left("No changes were made.").hint(
            format!("to save one: ktcw-vm up -c {name} without --no-golden; to delete the cluster: ktcw-vm down -c {name}"),
        ));
    };
    golden::ensure_restorable(&opened.vms, &opened.host, &record).await?;
    let taken = how_far_back(record.taken, env.systems.now());
    let also_lost = golden::Discarded::of(&opened.session.dir)?;
    if env.frontend.assumes_yes() {
        env.status(&format!("shutting down cluster {name} and discarding its changes since {taken}{also_lost}"));
    } else if !env.frontend.confirm(&format!("shut down cluster {name} and discard its changes since {taken}{also_lost}?"))? {
        return Err(OpError::failed("the cluster was not shut down")
            .hint(format!("to shut it down without a question: ktcw-vm down -c {name} --keep-golden --yes")));
    }
    let (journal, _) = opened.journal("down")?;
    let context = snapshot::SnapshotContext {
        vms: &opened.vms,
        dir: &opened.session.dir,
        lock: &opened.lock,
        journal: &journal,
        on_progress: &|text| env.status(text),
    };
    golden::shut_down_to_snapshot(&context).await.map_err(|error| {
        let again = format!("to continue: ktcw-vm down -c {name} --keep-golden; to restore the cluster: ktcw-vm up -c {name}");
        error.left("Some VMs may still be running.").hint(again)
    })
}

/// Deletes what libvirt still has of a cluster whose directory no longer exists.
async fn remove_orphans(env: &Env) -> Result<DownOutcome, OpError> {
    let name = &env.cluster;
    let host = match env.connect() {
        Ok(host) => host,
        Err(error) => return Ok(DownOutcome::Orphans { found: Vec::new(), libvirt_error: Some(error.message) }),
    };
    let observer = host.clone();
    let seen = blocking(move || observer.observe()).await?;
    let directory = env.state_dir.join(name.as_str()).display().to_string();
    let orphans = owners_named(&seen, name, &directory);
    if orphans.is_empty() {
        return Ok(DownOutcome::Orphans { found: Vec::new(), libvirt_error: None });
    }
    let question =
        format!("{directory} no longer exists; delete the VMs, disks and network that cluster {name} has left in libvirt?");
    if !env.frontend.approves(&question)? {
        return Err(declined(name));
    }
    let mut found = Vec::new();
    for owner in orphans {
        let removed = apply::remove(host.clone(), owner, |text| env.status(text)).await?;
        fork_namespace::remove(env, None, owner)?;
        found.push(removed);
    }
    Ok(DownOutcome::Orphans { found, libvirt_error: None })
}

/// The distinct owners of VMs, networks and pools that have this name and directory. A name that was reused can have several.
fn owners_named<'a>(seen: &'a ObservedHost, name: &ClusterName, directory: &str) -> Vec<&'a Owner> {
    let of_domains = seen.domains.iter().map(|domain| &domain.owner);
    let of_networks = seen.networks.iter().map(|network| &network.owner);
    let of_pools = seen.pools.iter().map(|pool| &pool.owner);
    let mut owners: Vec<&Owner> = of_domains.chain(of_networks).chain(of_pools).flatten().collect();
    owners.retain(|owner| owner.cluster == *name && owner.state_dir == directory);
    owners.sort_by_key(|owner| owner.instance);
    owners.dedup();
    owners
}
