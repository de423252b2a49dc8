//! `snapshot fork NAME --as OTHER`: creates a second cluster from the disks of a snapshot.
//! Its machines have the same names, addresses and certificates, so the host reaches them only from a network namespace.
//! Creates the cluster's directory and disks only; `start` of the new cluster does the rest.

use crate::context::LockedCluster;
use crate::env::Env;
use crate::error::OpError;
use crate::preconditions::{self, Command};
use crate::preflight;
use crate::session;
use crate::snapshot::etcd;
use crate::snapshot::lookup::named;
use crate::snapshot::record::{Compatibility, Name, Record, State};
use jiff::Timestamp;
use ktcw_clients::libvirt::{Host, HostFacts, ObservedHost, Owner, blocking};
pub use ktcw_clients::netns::in_original_namespace;
use ktcw_clients::netns::{self, Namespace, NamespaceNames, NetnsError};
use ktcw_model::plan::{DiskKind, Plan, Resolved, plan};
use ktcw_model::spec::{ClusterName, ClusterSpec};
use ktcw_model::step::ClusterStep;
use ktcw_state::ClusterDir;
use serde_json::json;
use std::path::Path;
use std::sync::Arc;

/// Disk space that a fork must leave free, in MiB.
const RESERVE_MIB: u64 = 512;

/// Plan of a fork: the same machines under another cluster name, on a separate network.
fn forked(of: &Plan, name: &ClusterName) -> Plan {
    let spec = ClusterSpec { name: name.clone(), ..of.spec.clone() };
    let origin = of.resolved.fork_of.clone().unwrap_or_else(|| of.cluster.clone());
    plan(&spec, &Resolved { fork_of: Some(origin), ..of.resolved.clone() })
}

/// Creates the directory and disks of cluster `new` from a snapshot.
pub async fn fork(env: &Env, name: &Name, new: &ClusterName) -> Result<(), OpError> {
    let parent = &env.state_dir;
    let opened = LockedCluster::new(env, &format!("snapshot fork {name}"), |session| {
        preconditions::check(Command::Fork, &session.dir)?;
        has_machines(&session.dir, name)
    })?;
    let record = named(&opened.session.dir, name)?;
    let old = opened.session.plan.clone();
    let plan = forked(&record.restored_plan(&old), new);
    refuse(&opened, &record, &plan, parent).await?;

    let origin = Origin { host: opened.host.clone(), uri: opened.host.uri(), dir: &opened.session.dir, plan: &old };
    make(&origin, &record, &plan, parent, &|text| env.status(text)).await
}

/// Refuses a snapshot that does not exist or has only etcd's data.
fn has_machines(dir: &ClusterDir, name: &Name) -> Result<(), OpError> {
    let of_machines = dir.load_snapshots::<Record>()?.iter().any(|(known, _)| known == name.as_str());
    if !of_machines && etcd::exists(dir, name.as_str())? {
        return Err(OpError::usage(format!("snapshot {name} has only etcd's data; a fork needs the disks of the VMs"))
            .hint(format!("ktcw-vm snapshot list -c {}", dir.name())));
    }
    named(dir, name).map(drop)
}

/// The cluster that is forked.
struct Origin<'a> {
    host: Arc<dyn Host>,
    uri: &'a str,
    dir: &'a ClusterDir,
    plan: &'a Plan,
}

/// Creates the directory and disks. The journal marks them as incomplete until the end.
async fn make(
    origin: &Origin<'_>,
    record: &Record,
    plan: &Plan,
    parent: &Path,
    on_progress: &(dyn Fn(&str) + Sync),
) -> Result<(), OpError> {
    let (new, old, name) = (&plan.cluster, &origin.plan.cluster, &record.name);
    on_progress(&format!("creating cluster {new}"));
    let (mut dir, lock) = ClusterDir::create(parent, &plan.spec, &format!("snapshot fork {name}"), Timestamp::now())?;
    let (journal, _) = dir.journal(&lock, ktcw_state::random_id(), "fork")?;
    journal.begin_with(ClusterStep::Fork, None, json!({ "of": old, "snapshot": name }))?;
    let made = async {
        dir.save_libvirt(&lock, origin.uri)?;
        dir.save_plan(&lock, plan)?;
        dir.copy_keys_from(&lock, origin.dir)?;
        dir.copy_images_from(&lock, origin.dir)?;
        disks(origin, plan, session::mark(&dir), name.as_str(), on_progress).await
    };
    let made = made.await.and_then(|()| Ok(journal.done(ClusterStep::Fork, None)?));
    made.map_err(|error| {
        error
            .left(format!("Cluster {new} is incomplete; cluster {old} was not changed."))
            .hint(format!("delete the incomplete cluster: ktcw-vm down -c {new}"))
    })
}

/// Checks everything that could prevent the fork, before anything is created.
async fn refuse(opened: &LockedCluster, record: &Record, plan: &Plan, parent: &Path) -> Result<(), OpError> {
    let (new, old) = (&plan.cluster, &opened.session.plan);
    if ClusterDir::exists(parent, new) {
        return Err(OpError::usage(format!("--as: cluster {new} already exists"))
            .hint(format!("choose another name, or delete that cluster: ktcw-vm down -c {new}")));
    }
    if !opened.host.is_local() {
        return Err(OpError::host(format!("a fork needs libvirt on this host, and {} is remote", opened.host.uri())));
    }
    let mut missing = netns::missing_requirements();
    let runs = std::process::Command::new("qemu-img")
        .arg("--version")
        .stdin(std::process::Stdio::null())
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null())
        .status();
    if !runs.is_ok_and(|status| status.success()) {
        missing.push("the program qemu-img (package qemu-utils)".to_owned());
    }
    if !missing.is_empty() {
        return Err(OpError::host(format!("a fork runs behind a network namespace, which needs\n  {}", missing.join("\n  ")))
            .left("No changes were made."));
    }
    if let Some(taken) = netns::existing_namespace(&plan.network) {
        return Err(OpError::host(format!("network namespace {taken} already exists"))
            .hint(format!("choose another name with --as OTHER, or, if it is unused: ip netns delete {taken}")));
    }
    let host = opened.host.clone();
    let (facts, seen) = blocking(move || Ok((host.facts()?, host.observe()?))).await?;
    // A fork boots instead of restoring memory, so the QEMU version does not matter.
    let now =
        Compatibility { qemu_version: record.fits.qemu_version.clone(), ..Compatibility::of(&record.restored_plan(old), &facts) };
    let differs = record.fits.differs(&now);
    if !differs.is_empty() {
        return Err(OpError::host(format!("snapshot {} cannot be used any more: {}", record.name, differs.join("; ")))
            .left("No changes were made."));
    }
    crate::snapshot::parts::complete(&opened.machines, &record.name)
        .await
        .map_err(|error| OpError::from(error).left("No changes were made."))?;
    let records = opened.session.dir.load_snapshots::<Record>()?.into_iter().filter_map(|(_, record)| record.ok());
    let memory = records.filter(|record| record.state == State::Complete).map(|record| record.bytes).sum();
    check_capacity(plan, old, &facts, (&seen, memory), opened.host.free_disk_mib())
}

/// Checks memory, names and disk space for the second cluster. `memory`: bytes that snapshots added to the disks. They are nearly all
/// machine memory, which is not copied.
fn check_capacity(
    plan: &Plan,
    old: &Plan,
    facts: &HostFacts,
    (seen, memory): (&ObservedHost, u64),
    free_disk_mib: Option<u64>,
) -> Result<(), OpError> {
    let all = preflight::judge(plan, facts, seen, None, 0, free_disk_mib);
    crate::preflight::refuse(&all.into_iter().filter(|refusal| refusal.about != "disk").collect::<Vec<_>>())?;
    let pool = seen.pools.iter().find(|pool| pool.name == old.storage.pool);
    let taken: u64 = pool.map_or(0, |pool| pool.volumes.iter().map(|volume| volume.allocation).sum());
    let (need, free) =
        ((taken.saturating_sub(memory) >> 20) + RESERVE_MIB, pool.and_then(|pool| pool.available).map(|bytes| bytes >> 20));
    match free {
        Some(free) if free < need => Err(OpError::host(format!(
            "the fork's disks may take {need} MiB; {free} MiB are free in the storage pool's file system"
        ))
        .left("No changes were made.")
        .hint(format!("free disk space, or ktcw-vm snapshot delete NAME -c {}", old.cluster))),
        _ => Ok(()),
    }
}

/// Creates the pools and copies every disk that has data.
async fn disks(
    origin: &Origin<'_>,
    plan: &Plan,
    mark: Owner,
    snapshot: &str,
    on_progress: &(dyn Fn(&str) + Sync),
) -> Result<(), OpError> {
    let (host, from) = (origin.host.clone(), origin.plan.storage.clone());
    let (own, pools, marked) = (host.clone(), plan.storage.clone(), mark.clone());
    blocking(move || own.ensure_pools(&pools, &marked)).await?;
    for node in &plan.nodes {
        on_progress(&format!("copying the disks of {}", node.name));
        for disk in &node.domain.disks {
            let base = match disk.kind {
                DiskKind::Seed => continue,
                DiskKind::Root { .. } => Some(plan.storage.base_volume.clone()),
                DiskKind::Etcd { .. } => None,
            };
            let (host, from, to, mark) = (host.clone(), from.clone(), plan.storage.clone(), mark.clone());
            let (volume, snapshot) = (disk.volume.clone(), snapshot.to_owned());
            blocking(move || host.ensure_copy(&from, &to, &volume, &snapshot, base.as_deref(), &mark)).await?;
        }
    }
    Ok(())
}

/// Enters the network namespace of a fork, for commands that connect to its machines. Does nothing for other clusters, and for those that
/// cannot be opened: the command itself reports that.
pub fn enter(env: &Env) -> Result<(), OpError> {
    let name = &env.cluster;
    let Ok(dir) = ClusterDir::open(&env.state_dir, name) else { return Ok(()) };
    let plan = dir.load_plan().ok().flatten();
    let own = plan.as_ref().and_then(|plan| Namespace::of(&plan.network, name, dir.instance()));
    let Some(own) = own else { return Ok(()) };
    own.enter().map_err(|error| {
        let missing = netns::missing_requirements();
        let refused = OpError::host(format!("network namespace {} of fork {name}: {error}", own.name()));
        match error.hint() {
            Some(hint) => refused.hint(hint),
            None if missing.is_empty() => refused,
            None => refused.hint(format!("this needs {}", missing.join("; "))),
        }
    })
}

/// Deletes the network namespace of a fork; without a plan, looks for it by name. Keeps a namespace that is not ours.
pub fn remove_namespace(env: &Env, plan: Option<&Plan>, mark: &Owner) -> Result<(), OpError> {
    if plan.is_some_and(|plan| !plan.network.namespace) {
        return Ok(());
    }
    match NamespaceNames::of(&mark.cluster, mark.instance).remove() {
        Err(error @ NetnsError::NotOurs { .. }) => {
            env.status(&format!("{error}; it is kept"));
            Ok(())
        }
        removed => removed.map_err(|error| OpError::failed(error).left("An empty network namespace was not deleted.")),
    }
}

#[cfg(test)]
mod tests;
