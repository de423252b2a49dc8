//! Copies the state directory and the VMs of a cluster. The journal marks the copy as incomplete until `create` has finished it.

use futures::future::join_all;
use jiff::Timestamp;
use ktcw_adapters::libvirt::{blocking, ensure_pools_and_network};
use ktcw_engine::apply::update_seeds;
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::power::Vms;
use ktcw_engine::records::snapshot::{Name, SnapshotRecord};
use ktcw_engine::records::unfinished::reopen_later_renewal;
use ktcw_model::host::HostError;
use ktcw_model::plan::{NodePlan, Plan, Resolved, plan};
use ktcw_model::spec::{ClusterName, ClusterSpec};
use ktcw_model::step::ClusterStep;
use ktcw_state::ClusterDir;
use ktcw_state::journal::{Entry, History};
use serde_json::{Value, json};

/// How the VMs of a fork begin to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Startup {
    /// All VMs are paused with the snapshot's memory, and resume.
    FromMemory,
    /// All VMs are off, and boot from the snapshot's disks.
    Boot,
}

/// The plan of a fork: the same VMs under another cluster name, on a separate network.
pub(crate) fn forked(original: &Plan, name: &ClusterName) -> Plan {
    let spec = ClusterSpec { name: name.clone(), ..original.spec.clone() };
    let origin = original.resolved.fork_of.clone().unwrap_or_else(|| original.cluster.clone());
    plan(&spec, &Resolved { fork_of: Some(origin), ..original.resolved.clone() })
}

/// The detail of a fork's first journal record. The time distinguishes it from a later snapshot with the same name.
fn source(origin: &ClusterName, snapshot: &SnapshotRecord) -> Value {
    json!({ "of": origin, "snapshot": snapshot.name, "taken": snapshot.taken })
}

/// Whether a cluster's journal says that it was forked from this snapshot of `origin`.
pub(crate) fn began_as_fork(history: &History, origin: &ClusterName, snapshot: &SnapshotRecord) -> bool {
    let source = source(origin, snapshot);
    history.records.iter().any(
        |record| matches!(&record.entry, Entry::Step { step, detail, .. } if *step == ClusterStep::Fork && *detail == source),
    )
}

/// Creates and locks the fork's directory, with the keys and the loaded images of the original. `env` is the environment of the fork.
pub(crate) fn directory(
    env: &Env,
    origin: &LockedCluster,
    plan: &Plan,
    snapshot: &SnapshotRecord,
) -> Result<LockedCluster, OpError> {
    let (mut dir, lock) = ClusterDir::create(&env.state_dir, &plan.spec, "fork", Timestamp::now())?;
    let (journal, _) = dir.journal(&lock, ktcw_state::random_id(), "fork")?;
    journal.begin_with(ClusterStep::Fork, None, source(&origin.session.plan.cluster, snapshot))?;
    dir.save_libvirt(&lock, origin.host.uri())?;
    dir.save_plan(&lock, plan)?;
    dir.copy_keys_from(&lock, &origin.session.dir)?;
    dir.copy_images_from(&lock, &origin.session.dir)?;
    if let Some(message) = reopen_later_renewal(&origin.session.dir.history()?, snapshot.taken, &journal, plan.cluster.as_str())?
    {
        env.status(&message);
    }
    let session = Session::open(env)?;
    let host = origin.host.clone();
    let vms = Vms { plan: session.plan.clone(), host: host.clone(), owner: session.owner() };
    Ok(LockedCluster { session, lock, host, vms, stop: origin.stop.clone() })
}

/// Creates the network, disks and VMs. Returns how the VMs will start: as `wanted`, except that all boot if one cannot load its
/// memory. They do not run yet: those with loaded memory are paused, and the others are off.
pub(crate) async fn vms(origin: &Plan, fork: &LockedCluster, snapshot: &Name, wanted: Startup) -> Result<Startup, OpError> {
    let vms = &fork.vms;
    let Vms { plan, host, owner } = vms.clone();
    blocking(move || ensure_pools_and_network(&*host, &plan, &owner)).await?;
    update_seeds(fork, &vms.plan, None).await?;

    let copies = vms.nodes(None).into_iter().map(|node| copy_node(vms, origin, snapshot, node));
    for copied in join_all(copies).await {
        copied?;
    }

    // All VMs begin at the same moment: while one loads its memory, libvirt 9 delays those that come later.
    let storage = vms.plan.storage.clone();
    let snapshot = snapshot.to_string();
    let loads = vms.each(vms.nodes(None), move |host, domain, owner| {
        let load_error = match wanted {
            Startup::FromMemory => host.revert(domain, &snapshot, owner).err(),
            Startup::Boot => None,
        };
        for disk in domain.writable_disks() {
            host.discard_saved_memory(&storage, &disk.volume, &snapshot, owner)?;
        }
        host.remove_snapshot(domain, &snapshot, owner).map(|_| load_error)
    });
    let Some(error) = loads.await?.into_values().find_map(|(load_error, _)| load_error) else { return Ok(wanted) };
    fork.session.env.status(&format!("could not load the snapshot's memory; booting from its disks: {error}"));
    vms.each(vms.nodes(None), |host, domain, owner| host.power_off(domain, owner)).await?;
    Ok(Startup::Boot)
}

/// Copies the snapshot of one node's disks from the pool of `origin`, and defines the fork's VM with that snapshot.
async fn copy_node(fork: &Vms, origin: &Plan, snapshot: &Name, node: NodePlan) -> Result<(), HostError> {
    let Vms { plan, host, owner } = fork.clone();
    let source = origin.storage.clone();
    let snapshot = snapshot.to_string();
    blocking(move || {
        for disk in node.domain.writable_disks() {
            host.copy_snapshot(&source, &plan.storage, &disk.volume, &snapshot, &owner)?;
        }
        host.ensure_domain(&node.domain, &plan.storage, &node.name, &owner)?;
        host.adopt_snapshot(&node.domain, &snapshot, &owner)?;
        Ok(())
    })
    .await
}
