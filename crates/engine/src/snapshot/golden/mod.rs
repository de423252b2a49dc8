//! The golden snapshot, which `up` saves once the cluster is healthy. After `down --keep-golden`, `up` restores it instead of booting.
//! It is an ordinary snapshot named `golden`.

use crate::apply::outcome::{ApplyOutcome, Golden};
use crate::cluster::locked::or_interrupted;
use crate::env::Env;
use crate::error::OpError;
use crate::images::reload::reload;
use crate::observe::health::{await_healthy, members};
use crate::power::Vms;
use crate::power::state::ClusterPower;
use crate::records;
use crate::records::golden_record::{NAME, record};
use crate::records::lab::{LabRecords, close_with_its_cluster};
use crate::records::snapshot::{Compatibility, Keeper, Name, SnapshotRecord};
use crate::records::unfinished;
use crate::snapshot;
use crate::snapshot::error::SnapshotError;
use crate::snapshot::lookup::{failed_save_leftovers, is_in_use, shown_time};
use crate::snapshot::parts::Parts;
use crate::snapshot::post_resume::{clock_sync_hint, sync_and_compare};
use crate::snapshot::save::ensure_disk_space;
use crate::snapshot::vms::SnapshotContext;
use crate::stage_timer::StageTimer;
use jiff::Timestamp;
use ktcw_adapters::libvirt::{Host, HostFacts, blocking};
use ktcw_adapters::ssh::Guest;
use ktcw_health::Since;
use ktcw_model::event::{Events, Stage};
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_model::step::ClusterStep;
use ktcw_pki::Keyring;
use ktcw_state::{ClusterDir, Lock};
use std::fmt;
use std::sync::Arc;

/// Result of `keep`.
#[derive(Debug)]
pub(crate) enum SaveOutcome {
    /// No VM was paused: a valid snapshot exists, or none can be taken (already reported).
    Skipped,
    /// All VMs were paused for it, and run again.
    Attempted {
        /// The record, or `None` if the save failed. The failure was then reported and cleaned up.
        saved: Option<Box<SnapshotRecord>>,
        /// Clocks are synced and the etcd members are unchanged.
        healthy: bool,
    },
}

/// Saves a golden snapshot of a cluster that was just verified, unless a valid one exists. If that is impossible or fails, reports it
/// and returns `Ok`: the cluster itself works.
///
/// # Errors
/// VMs are paused and could not be resumed, or libvirt does not answer.
pub(crate) async fn keep(
    context: &SnapshotContext<'_>,
    keyring: &Keyring,
    guests: &dyn Guest,
    host: &Arc<dyn Host>,
    events: &Events,
) -> Result<SaveOutcome, OpError> {
    let plan = &context.vms.plan;
    let observer = host.clone();
    let facts = blocking(move || observer.facts()).await?;
    let fits = Compatibility::of(plan, &facts);
    let parts = snapshot::parts(context.vms).await?;
    let existing = record(context.dir).unwrap_or_default();
    if let Some(record) = &existing
        && incompatibility(record, &fits, &parts).is_none()
    {
        return Ok(SaveOutcome::Skipped);
    }
    if !may_replace(context, existing.as_ref()).await? {
        let cluster = &plan.cluster;
        events.note(format!(
            "no golden snapshot was saved, because the existing one may be yours; to get a new one: \
             ktcw-vm snapshot delete {NAME} -c {cluster}, then ktcw-vm up -c {cluster}"
        ));
        return Ok(SaveOutcome::Skipped);
    }
    if let Err(error) = ensure_disk_space(context.vms, host).await {
        events.note(format!("no golden snapshot was saved: {}", error.message));
        return Ok(SaveOutcome::Skipped);
    }
    let (answering, silent) = members(plan, keyring, guests).await;
    if let Some((node, why)) = silent.first() {
        events.note(format!("no golden snapshot was saved: {node}: etcd does not answer: {why}"));
        return Ok(SaveOutcome::Skipped);
    }
    let name = Name::parse(NAME).map_err(OpError::failed)?;
    snapshot::remove_if_ours(context, &name).await?;
    let begun = SnapshotRecord::begun(name.clone(), fits, answering.clone(), Timestamp::now());
    let record = SnapshotRecord { note: Some("as up left it".to_owned()), keeper: Some(Keeper::Program), ..begun };
    let saved = match snapshot::save(context, record).await {
        Ok(record) => Some(Box::new(record)),
        Err(error) if context.vms.power().await?.summary() == ClusterPower::Running => {
            events.note(format!("no golden snapshot was saved: {error}"));
            None
        }
        Err(error) => {
            let cluster = &plan.cluster;
            return Err(OpError::from(error)
                .left(format!("{}; VMs may be paused.", failed_save_leftovers(context.dir, &name)))
                .hint(format!("ktcw-vm resume -c {cluster}; to do without the snapshot: ktcw-vm up -c {cluster} --no-golden")));
        }
    };
    let after = sync_and_compare(context.journal, plan, keyring, guests, &answering).await;
    if !after.is_healthy() {
        after.lines().into_iter().for_each(|line| events.note(line));
    }
    Ok(SaveOutcome::Attempted { saved, healthy: after.is_healthy() })
}

/// Whether the name is free, or belongs to a snapshot of ours. `existing` is the record of that name, if it is complete and readable.
async fn may_replace(context: &SnapshotContext<'_>, existing: Option<&SnapshotRecord>) -> Result<bool, OpError> {
    if let Some(record) = existing {
        return Ok(record.is_ours());
    }
    // The new record must not include a part of an interrupted save.
    snapshot::remove_incomplete(context).await?;
    Ok(!is_in_use(context.dir, NAME)? && !snapshot::parts(context.vms).await?.names().contains(NAME))
}

/// What `down --keep-golden` deletes besides all later changes: every other snapshot of the VMs, and the open lab.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Discarded {
    snapshots: Vec<String>,
    lab: Option<String>,
}

impl Discarded {
    /// Finds out what would be lost, so that the user can confirm it. Changes nothing.
    ///
    /// # Errors
    /// `Kind::Failed` if the lab records cannot be read or the snapshots cannot be listed.
    pub fn of(dir: &ClusterDir) -> Result<Discarded, OpError> {
        let lab_records: Option<LabRecords> = dir.load_labs()?;
        Ok(Discarded {
            snapshots: others(dir)?,
            lab: lab_records.and_then(|lab_records| lab_records.open).map(|open| open.lab.name),
        })
    }
}

impl fmt::Display for Discarded {
    /// `, snapshots one, two and open lab nospace`; empty if nothing is lost.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let snapshots = match self.snapshots.as_slice() {
            [] => None,
            [one] => Some(format!("snapshot {one}")),
            all => Some(format!("snapshots {}", all.join(", "))),
        };
        let lab = self.lab.as_ref().map(|lab| format!("open lab {lab}"));
        let all: Vec<String> = snapshots.into_iter().chain(lab).collect();
        if all.is_empty() { Ok(()) } else { write!(f, ", and {}", all.join(" and ")) }
    }
}

/// File names of all snapshots except the golden one.
fn others(dir: &ClusterDir) -> Result<Vec<String>, OpError> {
    Ok(dir.load_snapshots::<SnapshotRecord>()?.into_iter().map(|(name, _)| name).filter(|name| name != NAME).collect())
}

/// Shuts a cluster down to its golden snapshot: powers VMs off, deletes all other snapshots and the network, closes an open lab.
/// Returns the size of the remaining disks in bytes.
/// It neither saves nor checks the golden snapshot, and the VMs get no clean shutdown.
///
/// # Errors
/// A call to libvirt or an access to the cluster's directory fails: see [`OpError`]. VMs may then be off and other snapshots deleted. The
/// golden snapshot is kept, and another call continues.
pub async fn shut_down_to_snapshot(context: &SnapshotContext<'_>) -> Result<u64, OpError> {
    let vms = context.vms;
    context.journal.begin(ClusterStep::DownToGolden, None)?;
    (context.on_progress)("powering off all VMs");
    let existing = vms.power().await?;
    let defined = vms.nodes(None).into_iter().filter(|node| existing.get(&node.name).is_some()).collect();
    vms.each(defined, |host, domain, owner| host.power_off(domain, owner)).await?;
    for name in others(context.dir)? {
        let Ok(name) = Name::parse(&name) else { continue };
        (context.on_progress)(&format!("deleting snapshot {name}"));
        snapshot::remove(context, &name).await?;
    }
    close_with_its_cluster(context.dir, context.lock)?;
    let host = vms.host.clone();
    let owner = vms.owner.clone();
    let plan = vms.plan.clone();
    let seen = blocking(move || {
        host.remove_network(&plan.network.name, &owner)?;
        host.observe()
    })
    .await?;
    let volumes = seen.pools.iter().filter(|pool| pool.name == vms.plan.storage.pool).flat_map(|pool| &pool.volumes);
    let bytes = volumes.map(|volume| volume.allocation).sum();
    context.journal.done(ClusterStep::DownToGolden, None)?;
    Ok(bytes)
}

/// Says why `up` cannot reach the plan `wanted` by restoring the golden snapshot. Returns `None` if it can.
pub(crate) fn restore_obstacle(
    record: Option<&SnapshotRecord>,
    old: &Plan,
    wanted: &Plan,
    facts: &HostFacts,
    parts: &Parts,
) -> Option<String> {
    if old != wanted {
        return Some("it was taken with other settings".to_owned());
    }
    let Some(record) = record else { return Some("it does not exist any more".to_owned()) };
    incompatibility(record, &Compatibility::of(wanted, facts), parts)
}

/// Says why the cluster in its present state cannot be restored from the snapshot. Returns `None` if it can.
fn incompatibility(record: &SnapshotRecord, now: &Compatibility, parts: &Parts) -> Option<String> {
    let mut all = record.fits.differs(now);
    let missing = parts.missing(&record.name);
    if all.is_empty() && !missing.is_empty() {
        all.push(format!("it does not include the current VM of {}", records::snapshot::listed(&missing)));
    }
    (!all.is_empty()).then(|| all.join("; "))
}

/// Refuses `down --keep-golden` if `up` could not restore the golden snapshot.
///
/// # Errors
/// `Kind::Host` if the plan or QEMU has changed since the snapshot, or a VM does not have it. `Reason::Unreachable` if libvirt does not
/// answer. Nothing is changed.
pub async fn ensure_restorable(vms: &Vms, host: &Arc<dyn Host>, record: &SnapshotRecord) -> Result<(), OpError> {
    let observer = host.clone();
    let facts = blocking(move || observer.facts()).await?;
    let plan = &vms.plan;
    let parts = snapshot::parts(vms).await?;
    let Some(why) = restore_obstacle(Some(record), plan, plan, &facts, &parts) else { return Ok(()) };
    let cluster = &plan.cluster;
    Err(OpError::host(why)
        .context(format!("the golden snapshot of cluster {cluster} could not be restored"))
        .left("No changes were made.")
        .hint(format!("ktcw-vm stop -c {cluster} powers the cluster off; ktcw-vm down -c {cluster} deletes it")))
}

/// Arguments of `restore_golden`.
pub(crate) struct RestoreRequest<'a> {
    pub dir: &'a ClusterDir,
    pub lock: &'a Lock,
    pub plan: Arc<Plan>,
    pub host: Arc<dyn Host>,
    pub verify: bool,
}

/// Restores the golden snapshot for `up`: reverts the VMs, corrects their clocks, compares the etcd members with the record,
/// reloads the user's container images, and verifies the cluster.
/// Failed checks and members that differ from the record are no error: the caller must read `report` and `as_recorded`.
pub(crate) async fn restore_golden(
    env: &Env,
    request: RestoreRequest<'_>,
    record: &SnapshotRecord,
    events: &Events,
) -> Result<ApplyOutcome, OpError> {
    let RestoreRequest { dir, lock, plan, host, verify } = request;
    let cluster = plan.cluster.clone();
    let stop = env.frontend.interrupted();
    let (journal, history) = dir.journal(lock, ktcw_state::random_id(), "up")?;
    let names: Vec<NodeName> = plan.nodes.iter().map(|node| node.name.clone()).collect();
    let ssh = dir.ssh(&names)?;
    let keyring = Keyring::load(&dir.pki(), &plan.certs, &plan.kubeconfigs)?;
    let guests = env.systems.nodes(&plan, &ssh)?;
    let vms = Vms { plan: plan.clone(), host, owner: dir.owner() };
    events.note(format!("restoring the golden snapshot of {}", shown_time(record.taken)));
    let timer = StageTimer::begin(events, Stage::Vms);
    let on_progress = |text: &str| events.note(text);
    let context = SnapshotContext { vms: &vms, dir, lock, journal: &journal, on_progress: &on_progress };
    snapshot::restore(&context, record).await.map_err(|error| match error {
        SnapshotError::MissingParts { .. } => error.into(),
        error => OpError::from(error)
            .left("VMs are paused or off, and may be at different snapshot states.")
            .hint(format!("retry: ktcw-vm up -c {cluster}; or delete the cluster: ktcw-vm down -c {cluster}")),
    })?;
    let resumed_at = Timestamp::now();
    timer.finish_as_step("golden restore");
    if let Some(message) = unfinished::reopen_later_renewal(&history, record.taken, &journal, cluster.as_str())? {
        events.note(message);
    }
    let timer = StageTimer::begin(events, Stage::Etcd);
    let left = format!("Cluster {cluster} is restored from its golden snapshot, but not verified, and its clocks may be late.");
    let syncing = sync_and_compare(&journal, &plan, &keyring, &*guests, &record.members);
    let after = or_interrupted(&stop, &left, syncing).await.map_err(|error| error.hint(clock_sync_hint(&cluster)))?;
    let left = format!("Cluster {cluster} is restored from its golden snapshot, but not verified.");
    timer.finish_as_step("clocks and etcd members");
    or_interrupted(&stop, &left, reload(dir, &plan, &*guests, &keyring, &|text| events.note(text))).await??;
    let mut report = None;
    if verify {
        let timer = StageTimer::begin(events, Stage::Verify);
        let verifying = await_healthy(&plan, &keyring, &*guests, Since::restored(resumed_at), events);
        report = Some(or_interrupted(&stop, &left, verifying).await??);
        timer.finish();
    }
    if !after.is_healthy() {
        after.lines().into_iter().for_each(|text| events.note(text));
    }
    Ok(ApplyOutcome {
        changed: plan.nodes.len(),
        plan,
        report,
        golden: Some(Golden::Used),
        as_recorded: after.is_healthy(),
        replaced: None,
    })
}

#[cfg(test)]
mod tests;
