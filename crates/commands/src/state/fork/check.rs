//! Everything that can prevent a fork, checked before anything is created.

use ktcw_adapters::ksm::Ksm;
use ktcw_adapters::libvirt::{HostFacts, blocking};
use ktcw_adapters::netns;
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::preflight::memory::{Measured, QEMU_OVERHEAD_MIB};
use ktcw_engine::preflight::resolve::dilation;
use ktcw_engine::preflight::{self, Refusal, Subject};
use ktcw_engine::records::etcd_snapshot;
use ktcw_engine::records::snapshot::{Compatibility, Name, SnapshotRecord};
use ktcw_engine::snapshot;
use ktcw_engine::snapshot::lookup::named;
use ktcw_model::cluster_time;
use ktcw_model::host::SnapshotSize;
use ktcw_model::plan::Plan;
use ktcw_model::wait::{Readiness, until};
use ktcw_state::ClusterDir;
use std::time::Duration;

const UNCHANGED: &str = "No changes were made.";
/// Memory and disk space that a fork must leave free.
const RESERVE_MIB: u64 = 1024;
/// KSM needs two passes to merge a page. This is enough for about 24 GiB.
const MERGE_TIMEOUT: Duration = Duration::from_secs(300);

/// Refuses a cluster on other hosts: a fork copies disk files on this computer.
pub(crate) fn ensure_local(plan: &Plan) -> Result<(), OpError> {
    if plan.spec.placement.is_none() {
        return Ok(());
    }
    Err(OpError::usage(format!("cluster {} runs on other hosts, so it cannot be forked", plan.cluster))
        .reason(Reason::Incompatible)
        .hint("to copy it: ktcw-vm snapshot export FILE, then ktcw-vm snapshot import FILE -c NEW"))
}

/// Refuses a snapshot that does not exist or has only etcd's data.
pub(crate) fn ensure_snapshot_has_vms(dir: &ClusterDir, name: &Name) -> Result<(), OpError> {
    let of_vms = dir.load_snapshots::<SnapshotRecord>()?.iter().any(|(known, _)| known == name.as_str());
    if !of_vms && etcd_snapshot::exists(dir, name.as_str())? {
        return Err(OpError::usage(format!("snapshot {name} has only etcd's data; a fork needs the disks of the VMs"))
            .reason(Reason::Incompatible)
            .hint(format!("ktcw-vm snapshot list -c {}", dir.name())));
    }
    named(dir, name).map(drop)
}

/// Checks that this host can run `plan` from the snapshot.
///
/// `new_forks` counts the forks that the caller will leave running, including this one. The user is warned if the time dilation is too
/// small for that many. The later forks of a series pass 0, which skips only this warning, because the first has checked for all.
pub(crate) async fn ensure_host_fits(
    origin: &LockedCluster,
    record: &SnapshotRecord,
    plan: &Plan,
    new_forks: usize,
) -> Result<(), OpError> {
    ensure_requirements()?;
    if let Some(taken) = netns::existing_namespace(&plan.network) {
        return Err(OpError::host(format!("network namespace {taken} already exists"))
            .hint(format!("choose another name or, if it is unused: sudo ip netns delete {taken}")));
    }
    let host = origin.host.clone();
    let (facts, seen) = blocking(move || Ok((host.facts()?, host.observe()?))).await?;
    let mut refusals = preflight::judge_start(plan, &facts, &seen, None, &Measured::default(), None);
    // `await_capacity` checks the memory, because KSM may still free some.
    refusals.retain(|refusal| refusal.about != Subject::Memory);
    preflight::refuse(&refusals)?;

    // Ignore the version of QEMU: if another one cannot load the memory, the fork boots.
    let facts = HostFacts { qemu_version: record.fits.qemu_version.clone(), ..facts };
    let differs = record.fits.differs(&Compatibility::of(&record.restored_plan(&origin.session.plan), &facts));
    if !differs.is_empty() {
        return Err(OpError::host(format!("snapshot {} cannot be used any more: {}", record.name, differs.join("; ")))
            .reason(Reason::Incompatible)
            .left(UNCHANGED));
    }
    snapshot::complete(&origin.vms, &record.name).await.map_err(|error| OpError::from(error).left(UNCHANGED))?;
    let original = origin.session.plan.clone();
    if new_forks > 0
        && let Some(warning) =
            blocking(move || Ok(dilation::review_concurrent_clusters(&original, &facts, &seen, new_forks))).await??
    {
        origin.session.env.status(&warning);
    }
    await_capacity(origin, &record.name).await
}

/// Refuses a host without the privileges and programs that a fork needs.
fn ensure_requirements() -> Result<(), OpError> {
    let mut missing = netns::missing_requirements();
    if !ktcw_host::program::installed("qemu-img") {
        missing.push("the program qemu-img (package qemu-utils)".to_owned());
    }
    if missing.is_empty() {
        return Ok(());
    }
    Err(OpError::host(format!("a fork needs\n  {}", missing.join("\n  "))).left(UNCHANGED))
}

/// Refuses a host without enough memory or disk space for the snapshot. Waits first if only memory is missing, and KSM, the kernel's
/// merging of equal pages, may still free some.
async fn await_capacity(origin: &LockedCluster, name: &Name) -> Result<(), OpError> {
    let host = origin.host.clone();
    let plan = origin.session.plan.clone();
    let name = name.to_string();
    let sizes: Vec<SnapshotSize> = blocking(move || {
        let disks = plan.nodes.iter().flat_map(|node| node.domain.writable_disks());
        disks.map(|disk| host.snapshot_size(&plan.storage, &disk.volume, &name)).collect()
    })
    .await?;

    let merged = until(
        "enough memory",
        cluster_time::from_host(MERGE_TIMEOUT),
        cluster_time::from_host(Duration::from_secs(2)),
        |text| origin.session.env.status(text),
        || async {
            match current_capacity(origin, &sizes).await.as_deref() {
                Ok([Refusal { about: Subject::Memory, .. }]) if Ksm::of_host().is_on() => Readiness::NotYet(format!(
                    "too little free memory; waiting up to {} s for KSM to free some",
                    MERGE_TIMEOUT.as_secs()
                )),
                _ => Readiness::Ready(()),
            }
        },
    );
    // The refusal says more than a timeout.
    let _ = merged.await;
    preflight::refuse(&current_capacity(origin, &sizes).await?)
}

/// Applies [`capacity`] to what is free on the host now.
async fn current_capacity(origin: &LockedCluster, sizes: &[SnapshotSize]) -> Result<Vec<Refusal>, OpError> {
    let host = origin.host.clone();
    let facts = blocking(move || host.facts()).await?;
    Ok(capacity(&origin.session.plan, sizes, facts.free_memory_mib, origin.host.free_disk_mib()))
}

/// The refusals for too little memory or disk space. The saved memory also takes disk space until it is loaded.
pub(crate) fn capacity(plan: &Plan, sizes: &[SnapshotSize], free_memory_mib: u64, free_disk_mib: Option<u64>) -> Vec<Refusal> {
    let guests: u64 = sizes.iter().map(|size| size.memory >> 20).sum();
    let disks: u64 = sizes.iter().map(|size| size.disk >> 20).sum();
    let qemu: u64 = plan.nodes.iter().map(|node| QEMU_OVERHEAD_MIB + node.domain.translations_mib.map_or(0, u64::from)).sum();
    let memory = shortage(Subject::Memory, guests + qemu, free_memory_mib);
    let disk = free_disk_mib.and_then(|free| shortage(Subject::Disk, guests + disks, free));
    memory.into_iter().chain(disk).collect()
}

/// A refusal if `free` MiB do not cover `need` MiB and the reserve.
fn shortage(about: Subject, need: u64, free: u64) -> Option<Refusal> {
    (free < need + RESERVE_MIB).then(|| Refusal {
        about,
        message: format!("the fork needs {need} MiB and a reserve of {RESERVE_MIB} MiB, but only {free} MiB are free"),
        hint: "delete another cluster; `ktcw-vm list` shows them".to_owned(),
    })
}
