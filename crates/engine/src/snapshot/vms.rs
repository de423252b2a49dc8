//! Saves, restores and deletes snapshots of all VMs. Every step is journaled first, so that a crash leaves either the old or the new
//! state complete. Does not check whether the cluster is healthy or whether a snapshot fits the host: callers do.

use crate::power::Vms;
use crate::power::error::PowerError;
use crate::power::state::{Power, is_paused};
use crate::records::restore::open_restore;
use crate::records::snapshot::{Name, SnapshotRecord, State};
use crate::snapshot::error::SnapshotError;
use crate::snapshot::parts::{complete, parts};
use ktcw_adapters::hosts::ResumeGuard;
use ktcw_adapters::libvirt::{Host, blocking, fleet};
use ktcw_model::host::HostError;
use ktcw_model::host::Owner;
use ktcw_model::host_time;
use ktcw_model::step::{ClusterStep, NamedStep, StepId};
use ktcw_state::journal::{Entry, History, Journal, JournalRecord, Phase};
use ktcw_state::{ClusterDir, Lock};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// What saving, restoring and deleting need.
pub struct SnapshotContext<'a> {
    /// The VMs that are saved or reverted together.
    pub vms: &'a Vms,
    /// Stores the snapshots' records, and the name of the current snapshot.
    pub dir: &'a ClusterDir,
    /// Proves the right to write to `dir`.
    pub lock: &'a Lock,
    /// Records each step first, so that [`remove_incomplete`] can clean up after a crash.
    pub journal: &'a Journal,
    /// Receives lines for the user, such as `suspending all VMs`.
    pub on_progress: &'a (dyn Fn(&str) + Sync),
}

impl SnapshotContext<'_> {
    fn records(&self) -> Result<Vec<SnapshotRecord>, SnapshotError> {
        Ok(self.dir.load_snapshots::<SnapshotRecord>()?.into_iter().filter_map(|(_, record)| record.ok()).collect())
    }

    fn save_record(&self, record: &SnapshotRecord) -> Result<(), SnapshotError> {
        Ok(self.dir.save_snapshot(self.lock, record.name.as_str(), record)?)
    }

    /// Runs one journaled step.
    async fn step<T>(&self, name: ClusterStep, work: impl Future<Output = Result<T, PowerError>>) -> Result<T, SnapshotError> {
        self.journal.begin(name, None)?;
        match work.await {
            Ok(done) => {
                self.journal.done(name, None)?;
                Ok(done)
            }
            Err(error) => {
                self.journal.failed(name, None, &error.to_string())?;
                Err(error.into())
            }
        }
    }

    /// Resumes paused VMs, even if the journal cannot be written: a full disk must not leave them paused.
    async fn resume_paused(&self) -> Result<Duration, SnapshotError> {
        let begun = self.journal.begin(ClusterStep::ResumeAfterSnapshot, None);
        match resume_paused(self.vms).await {
            Ok(window) => {
                begun.and_then(|_| self.journal.done(ClusterStep::ResumeAfterSnapshot, None))?;
                Ok(window)
            }
            Err(error) => {
                begun.and_then(|_| self.journal.failed(ClusterStep::ResumeAfterSnapshot, None, &error.to_string()))?;
                Err(error.into())
            }
        }
    }

    async fn pool_bytes(&self) -> Result<u64, SnapshotError> {
        let host = self.vms.host.clone();
        let pool = self.vms.plan.storage.pool.clone();
        let seen = blocking(move || host.observe()).await?;
        let pool = seen.pools.iter().find(|found| found.name == pool);
        Ok(pool.map_or(0, |pool| pool.volumes.iter().map(|volume| volume.allocation).sum()))
    }
}

/// Suspends all VMs, saves them and resumes them. All VMs must run. Returns `record` with the measured values filled in.
/// A failed save resumes the VMs and deletes its parts; if only resuming fails, the snapshot is complete.
pub(crate) async fn save(context: &SnapshotContext<'_>, record: SnapshotRecord) -> Result<SnapshotRecord, SnapshotError> {
    let step = save_step(&record.name);
    let before = context.pool_bytes().await?;
    context.journal.begin_with(&step, None, json!({ "snapshot": record.name, "pool_bytes": before }))?;
    let mut record = SnapshotRecord { state: State::Making, ..record };
    context.save_record(&record)?;
    let mut guards = Vec::new();
    let captured = capture(context, &mut record, &mut guards).await;
    // The VMs are resumed even after an error, because none may stay paused.
    (context.on_progress)("resuming the VMs");
    let resumed = context.resume_paused().await;
    // Other hosts now resume whatever this computer could not.
    drop(guards);
    match captured.and(resumed) {
        Ok(_) => {
            finish_save(context, &mut record, Some(before)).await?;
            Ok(record)
        }
        Err(error) => {
            // Errors of the cleanup are only reported: the next save repeats it, and the caller needs the first error.
            if let Err(also) = context.journal.failed(&step, None, &error.to_string()) {
                (context.on_progress)(&also.to_string());
            } else if let Err(also) = remove_incomplete(context).await {
                // `remove_incomplete` keeps a complete snapshot, whose VMs only failed to resume.
                (context.on_progress)(&also.to_string());
            }
            Err(error)
        }
    }
}

/// Finishes a complete save: records its size and makes it the current snapshot. `before` is the pool's earlier size in bytes.
async fn finish_save(
    context: &SnapshotContext<'_>,
    record: &mut SnapshotRecord,
    before: Option<u64>,
) -> Result<(), SnapshotError> {
    if let Some(before) = before {
        record.bytes = context.pool_bytes().await?.saturating_sub(before);
        context.save_record(record)?;
    }
    context.dir.set_current_snapshot(context.lock, Some(record.name.as_str()))?;
    Ok(context.journal.done(save_step(&record.name), None)?)
}

/// Journal step of a save.
fn save_step(name: &Name) -> StepId {
    NamedStep::SaveSnapshot.of(name.as_str())
}

/// Suspends and saves all VMs, then marks the record complete. The caller keeps `guards` until it has resumed the VMs.
async fn capture(
    context: &SnapshotContext<'_>,
    record: &mut SnapshotRecord,
    guards: &mut Vec<ResumeGuard>,
) -> Result<(), SnapshotError> {
    let vms = context.vms;
    *guards = vms.arm_resume_guards().await?;
    let sizes = vms.resident_bytes(vms.nodes(None)).await?;
    record.resident_mib = sizes.into_iter().map(|(node, bytes)| (node, bytes >> 20)).collect();
    (context.on_progress)("suspending all VMs");
    let began = host_time::now();
    let skew = context.step(ClusterStep::SuspendForSnapshot, vms.suspend(vms.nodes(None))).await?;
    record.skew_at_most_us = u64::try_from(skew.as_micros()).unwrap_or(u64::MAX);
    (context.on_progress)("saving memory and disks of all VMs");
    let name = record.name.to_string();
    let saving = vms.each(vms.nodes(None), move |host, domain, owner| host.ensure_snapshot(domain, &name, owner));
    context.step(ClusterStep::CaptureSnapshot, saving).await?;
    // A VM that its host has resumed too early is ahead of the others.
    guards.iter().try_for_each(ResumeGuard::confirm_waiting)?;
    record.state = State::Complete;
    record.stood_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    context.save_record(record)
}

/// Resumes all paused VMs that it can reach, and fails if there are others. Returns the time between the first resume and the last.
async fn resume_paused(vms: &Vms) -> Result<Duration, PowerError> {
    let host = fleet::reachable(&vms.host);
    let seen = blocking(move || host.observe()).await?;
    let power = Power::of(&vms.plan, &seen);
    let nodes = vms.nodes(None).into_iter().filter(|node| is_paused(power.get(&node.name))).collect();
    let (_, window) = vms.resume(nodes).await?;
    // The caller may have left out the nodes of a lost host.
    let mut hosts = vms.plan.nodes.iter().filter_map(|node| node.domain.host.as_ref());
    let outage = hosts.find_map(|host| Some(seen.unreachable.get(host)?.error(host)));
    outage.map_or(Ok(window), |outage| Err(outage.into()))
}

/// Reverts all VMs, then resumes them together. None runs before the last is reverted, so that VMs at different snapshot states
/// never talk to each other. Returns the time between the first resume and the last.
pub(crate) async fn restore(context: &SnapshotContext<'_>, record: &SnapshotRecord) -> Result<Duration, SnapshotError> {
    let vms = context.vms;
    // This check precedes the journal entry, because an unfinished restore blocks most other commands.
    complete(vms, &record.name).await?;
    context.journal.begin_with(ClusterStep::Restore, None, json!({ "snapshot": record.name }))?;
    match revert_and_resume(context, &record.name).await {
        Ok(window) => {
            context.journal.done(ClusterStep::Restore, None)?;
            Ok(window)
        }
        Err(error) => {
            context.journal.failed(ClusterStep::Restore, None, &error.to_string())?;
            Err(error)
        }
    }
}

/// Activates the pools and the network, suspends the running VMs, reverts all VMs, and resumes them. Returns the time between the
/// first resume and the last.
async fn revert_and_resume(context: &SnapshotContext<'_>, snapshot: &Name) -> Result<Duration, SnapshotError> {
    let vms = context.vms;
    let storage = vms.plan.storage.clone();
    let network = vms.plan.network.clone();
    let activating = host_call(vms, move |host, owner| {
        host.ensure_pools(&storage, owner)?;
        host.ensure_network(&network, owner)
    });
    context.step(ClusterStep::Network, activating).await?;

    (context.on_progress)("suspending all running VMs");
    let power = vms.power().await?;
    let running = vms.nodes(None).into_iter().filter(|node| power.is_running(&node.name)).collect();
    context.step(ClusterStep::SuspendForSnapshot, vms.suspend(running)).await?;

    (context.on_progress)("reverting all VMs");
    let name = snapshot.to_string();
    let reverting = vms.each(vms.nodes(None), move |host, domain, owner| host.revert(domain, &name, owner));
    context.step(ClusterStep::RevertVms, reverting).await?;

    (context.on_progress)("resuming the VMs");
    let window = context.resume_paused().await?;
    context.dir.set_current_snapshot(context.lock, Some(snapshot.as_str()))?;
    Ok(window)
}

async fn host_call<T: Send + 'static>(
    vms: &Vms,
    call: impl FnOnce(&dyn Host, &Owner) -> Result<T, HostError> + Send + 'static,
) -> Result<T, PowerError> {
    let host = vms.host.clone();
    let owner = vms.owner.clone();
    Ok(blocking(move || call(&*host, &owner)).await?)
}

/// Deletes a snapshot that ktcw-vm has made for itself, or one that is incomplete. It keeps the user's, and one whose record cannot be
/// read. Every deletion that the user has not asked for goes through here.
///
/// # Errors
/// The errors of [`remove`].
pub async fn remove_if_ours(context: &SnapshotContext<'_>, name: &Name) -> Result<(), SnapshotError> {
    let record = context.records()?.into_iter().find(|record| record.name == *name);
    if record.is_some_and(|record| record.is_ours() || record.state != State::Complete) {
        remove(context, name).await?;
    }
    Ok(())
}

/// Deletes a complete or partial snapshot, even if the user has made it. Its children get its parent.
///
/// # Errors
/// [`SnapshotError::Power`] if a VM's part cannot be deleted; `Store` or `Journal` if the cluster's directory is unusable. The record is
/// marked first, so a partly deleted snapshot cannot be restored, and [`remove_incomplete`] deletes the rest.
pub async fn remove(context: &SnapshotContext<'_>, name: &Name) -> Result<(), SnapshotError> {
    let step = NamedStep::RemoveSnapshot.of(name.as_str());
    let records = context.records()?;
    let own = records.iter().find(|record| record.name == *name);
    context.journal.begin(&step, None)?;
    if let Some(record) = own.filter(|record| record.state != State::Removing) {
        context.save_record(&SnapshotRecord { state: State::Removing, ..record.clone() })?;
    }
    let gone = name.to_string();
    context.vms.each(context.vms.nodes(None), move |host, domain, owner| host.remove_snapshot(domain, &gone, owner)).await?;
    let parent = own.and_then(|record| record.parent.clone());
    for child in records.iter().filter(|record| record.parent.as_ref() == Some(name)) {
        context.save_record(&SnapshotRecord { parent: parent.clone(), ..child.clone() })?;
    }
    if context.dir.current_snapshot()?.as_deref() == Some(name.as_str()) {
        context.dir.set_current_snapshot(context.lock, parent.as_ref().map(Name::as_str))?;
    }
    context.dir.remove_snapshot(context.lock, name.as_str())?;
    context.journal.done(&step, None)?;
    Ok(())
}

/// Deletes snapshots that an interrupted save or deletion left incomplete, and ours that have lost their record. Returns their names.
///
/// # Errors
/// The errors of [`parts()`] and [`remove`]. Complete snapshots are kept, and another call continues the cleanup.
pub async fn remove_incomplete(context: &SnapshotContext<'_>) -> Result<Vec<Name>, SnapshotError> {
    let incomplete = find_incomplete(context).await?;
    for name in &incomplete {
        (context.on_progress)(&format!("deleting incomplete snapshot {name}"));
        remove(context, name).await?;
        context.journal.done(save_step(name), None)?;
    }
    for pending in unfinished_saves(&context.dir.history()?) {
        match context.records()?.into_iter().find(|record| record.name.as_str() == pending.name) {
            Some(mut record) if pending.last => finish_save(context, &mut record, pending.before).await?,
            Some(record) => context.journal.done(save_step(&record.name), None)?,
            // The record was never written, or is unreadable.
            None => context.journal.done(NamedStep::SaveSnapshot.of(&pending.name), None)?,
        }
    }
    close_steps(context)?;
    Ok(incomplete.into_iter().collect())
}

/// Finds the snapshots whose record is not complete, and those that we have saved and that only the VMs still have.
async fn find_incomplete(context: &SnapshotContext<'_>) -> Result<BTreeSet<Name>, SnapshotError> {
    let listed = context.dir.load_snapshots::<SnapshotRecord>()?;
    let readable = listed.iter().filter_map(|(_, record)| record.as_ref().ok());
    let mut incomplete: BTreeSet<Name> =
        readable.filter(|record| record.state != State::Complete).map(|record| record.name.clone()).collect();
    let history = context.dir.history()?;
    for name in parts(context.vms).await?.names() {
        // An unreadable record may be of a complete snapshot, so keep that.
        if !listed.iter().any(|(file, _)| file == name)
            && let Ok(name) = Name::parse(name)
            && was_saved_here(&history, &name)
        {
            incomplete.insert(name);
        }
    }
    Ok(incomplete)
}

/// Whether the journal has a save under this name, and no finished deletion after it. Otherwise the user has made it, as with `virsh`.
fn was_saved_here(history: &History, name: &Name) -> bool {
    let saving = save_step(name);
    let removal = NamedStep::RemoveSnapshot.of(name.as_str());
    let last = history.records.iter().rev().find_map(|record| match &record.entry {
        Entry::Step { step, phase: Phase::Begin, .. } if *step == saving => Some(step),
        Entry::Step { step, phase: Phase::Done, .. } if *step == removal => Some(step),
        _ => None,
    });
    last == Some(&saving)
}

/// The step of a journal record, if `remove_incomplete` finishes it.
fn cleanup_step(record: &JournalRecord) -> Option<&StepId> {
    let Entry::Step { step, .. } = &record.entry else { return None };
    let ours = matches!(
        step,
        StepId::Cluster(ClusterStep::SuspendForSnapshot | ClusterStep::CaptureSnapshot)
            | StepId::Named(NamedStep::SaveSnapshot | NamedStep::RemoveSnapshot, _)
    );
    ours.then_some(step)
}

/// Whether a save or a deletion was interrupted and not tidied up yet.
pub(crate) fn unfinished(history: &History) -> bool {
    history.pending().into_iter().any(|record| cleanup_step(record).is_some())
}

/// Closes the journal steps of interrupted runs after the cleanup. Leaves open that VMs were resumed: their clocks may not be synced.
fn close_steps(context: &SnapshotContext<'_>) -> Result<(), SnapshotError> {
    let history = context.dir.history()?;
    if open_restore(&history).is_some() {
        return Ok(());
    }
    let listed = context.dir.load_snapshots::<SnapshotRecord>()?;
    for step in history.pending().into_iter().filter_map(cleanup_step) {
        let kept = matches!(step, StepId::Named(NamedStep::RemoveSnapshot, name) if listed.iter().any(|(file, _)| file == name));
        if kept {
            context.journal.failed(step, None, "interrupted before anything was deleted")?;
        } else {
            context.journal.done(step, None)?;
        }
    }
    Ok(())
}

/// A save that the journal does not show as finished.
#[derive(Debug, PartialEq, Eq)]
struct UnfinishedSave {
    name: String,
    /// No save or restore followed, so this is the current snapshot.
    last: bool,
    /// Size of the pool before it, in bytes.
    before: Option<u64>,
}

/// Replays the journal to find the saves that have begun but not finished.
fn unfinished_saves(history: &History) -> Vec<UnfinishedSave> {
    let mut open: Vec<UnfinishedSave> = Vec::new();
    for record in &history.records {
        let Entry::Step { step, phase, detail, .. } = &record.entry else { continue };
        match (step, phase) {
            (StepId::Named(NamedStep::SaveSnapshot, name), Phase::Begin | Phase::Done) => {
                open.retain(|pending| pending.name != *name);
                supersede(&mut open);
                if *phase == Phase::Begin {
                    let before = detail.get("pool_bytes").and_then(|bytes| bytes.as_u64());
                    open.push(UnfinishedSave { name: name.to_owned(), last: true, before });
                }
            }
            (StepId::Cluster(ClusterStep::Restore), Phase::Done) => supersede(&mut open),
            _ => {}
        }
    }
    open
}

/// Notes that another save or a restore has followed these saves.
fn supersede(saves: &mut [UnfinishedSave]) {
    for save in saves {
        save.last = false;
    }
}
