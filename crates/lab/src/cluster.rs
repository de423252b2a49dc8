//! A locked cluster with its lab records, its lab's snapshots, and the background process that attends to the lab.

use crate::format::Lab;
use crate::lookup::refused;
use crate::records;
use crate::scripts::ScriptRunner;
use crate::shop::storefront::Storefront;
use jiff::Timestamp;
use ktcw_adapters::ssh::Guest;
use ktcw_engine::cluster::background;
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::power::clocks::Memory;
use ktcw_engine::records::lab::{LabRecords, Open, Refused, close_fault_step, load_lab_records};
use ktcw_engine::records::snapshot::{Keeper, Name, SnapshotRecord, State};
use ktcw_engine::snapshot::lookup::context;
use ktcw_engine::snapshot::restore::may_restore;
use ktcw_engine::snapshot::save::{Checks, SaveRequest, Saved, save_opened};
use ktcw_engine::snapshot::{remove_if_ours, remove_incomplete};
use ktcw_engine::{Env, OpError, power};
use ktcw_model::host::DomainState;
use ktcw_model::step::ClusterStep;
use ktcw_model::wait::{Readiness, until};
use ktcw_state::{ClusterDir, LabPost};
use std::time::Duration;

pub(crate) struct LabCluster {
    pub locked: LockedCluster,
    pub records: LabRecords<Lab>,
}

impl LabCluster {
    /// Locks the cluster, unless `check` refuses.
    pub(crate) fn lock(env: &Env, verb: &str, check: impl FnMut(&Session) -> Result<(), OpError>) -> Result<LabCluster, OpError> {
        LabCluster::of(LockedCluster::new(env, verb, check)?)
    }

    pub(crate) fn of(locked: LockedCluster) -> Result<LabCluster, OpError> {
        let records = records::load(&locked.session.dir)?;
        Ok(LabCluster { locked, records })
    }

    pub(crate) fn session(&self) -> &Session {
        &self.locked.session
    }

    pub(crate) fn env(&self) -> &Env {
        &self.session().env
    }

    pub(crate) fn dir(&self) -> &ClusterDir {
        &self.session().dir
    }

    /// The open lab, in any phase.
    pub(crate) fn open(&self) -> Result<&Open<Lab>, OpError> {
        self.records.open.as_ref().ok_or_else(|| refused(self.dir())(Refused::None))
    }

    /// Changes the records. Those in memory change only after the save, because error messages depend on what is stored.
    pub(crate) fn update_records(&mut self, change: impl FnOnce(&mut LabRecords<Lab>)) -> Result<(), OpError> {
        let mut changed = self.records.clone();
        change(&mut changed);
        self.dir().save_labs(&self.locked.lock, &changed)?;
        self.records = changed;
        Ok(())
    }

    /// Changes the record of the open lab.
    pub(crate) fn update(&mut self, change: impl FnOnce(&mut Open<Lab>)) -> Result<(), OpError> {
        self.update_records(|records| {
            if let Some(open) = &mut records.open {
                change(open);
            }
        })
    }

    pub(crate) fn runner<'a>(&'a self, guest: &'a dyn Guest) -> Result<ScriptRunner<'a>, OpError> {
        ScriptRunner::of(self.session(), self.open()?, guest)
    }

    /// The way to the shop, if the open lab has one.
    pub(crate) fn storefront(&self) -> Option<Storefront> {
        self.records.open.as_ref()?.baseline.has_shop.then(|| Storefront::of(&self.session().plan))
    }

    /// New clients for faults, because a restore breaks the old connections.
    pub(crate) fn context(&self) -> Result<DrillContext, OpError> {
        DrillContext::new(Session::open(self.env())?, &self.locked.lock, self.locked.host.clone(), "lab")
    }

    /// Closes the journal's step of an injection that was killed.
    pub(crate) fn close_fault_step(&self) -> Result<(), OpError> {
        let (journal, history) = self.locked.journal("lab")?;
        Ok(close_fault_step(&journal, &history, self.open()?)?)
    }

    /// Whether the snapshot exists and is complete.
    pub(crate) fn has_snapshot(&self, name: &str) -> Result<bool, OpError> {
        let records = self.dir().load_snapshots::<SnapshotRecord>()?;
        Ok(records
            .iter()
            .any(|(known, record)| known == name && record.as_ref().is_ok_and(|record| record.state == State::Complete)))
    }

    /// Whether the snapshot exists in any state. If the snapshots cannot be listed, it may.
    pub(crate) fn has_any_record_of(&self, name: &str) -> bool {
        self.dir().load_snapshots::<SnapshotRecord>().map_or(true, |all| all.iter().any(|(known, _)| known == name))
    }

    pub(crate) async fn save_snapshot(&self, name: &str, note: String, checks: Checks) -> Result<Saved, OpError> {
        save_opened(&self.locked, &SaveRequest { name: parsed(name)?, note: Some(note), keeper: Keeper::Program, checks }).await
    }

    /// The record of a snapshot that can be restored now.
    pub(crate) async fn restorable(&self, name: &str) -> Result<SnapshotRecord, OpError> {
        may_restore(&self.locked, &parsed(name)?).await
    }

    /// Deletes a snapshot, unless it does not exist or is the user's.
    pub(crate) async fn remove_snapshot(&self, name: &str) -> Result<(), OpError> {
        let (journal, _) = self.locked.journal("lab")?;
        Ok(remove_if_ours(&context(&self.locked, &journal, &|text| self.env().status(text)), &parsed(name)?).await?)
    }

    /// Cleans up after an interrupted save: resumes paused VMs, syncs their clocks, and removes incomplete snapshots.
    pub(crate) async fn resume_after_save(&self) -> Result<(), OpError> {
        let locked = &self.locked;
        let (journal, history) = locked.journal("lab")?;
        let is_clock_sync_pending = !power::pending_clock_sync(&history).is_empty();
        let power = locked.vms.power().await?;
        let mut paused = locked.vms.nodes(None);
        paused.retain(|node| matches!(power.get(&node.name), Some(DomainState::Paused | DomainState::PausedIoError)));
        if !paused.is_empty() || is_clock_sync_pending {
            self.env().status("a save was interrupted; resuming the VMs");
            journal.begin(ClusterStep::Clocks, None)?;
            let (resumed, _) = locked.vms.resume(paused).await?;
            let names = power::nodes_to_sync(is_clock_sync_pending, &resumed, &locked.vms.power().await?);
            let guests = locked.session.guests()?;
            let clocks = power::sync_clocks(&locked.session.plan, &*guests, Timestamp::now, &names, Memory::Restored).await;
            if clocks.iter().all(|(_, shift)| shift.is_ok()) {
                journal.done(ClusterStep::Clocks, None)?;
                power::mark_clocks_synced(&journal, &history)?;
            }
        }
        remove_incomplete(&context(locked, &journal, &|text| self.env().status(text))).await?;
        Ok(())
    }

    /// Lets the customers come, and the notes be taken.
    pub(crate) fn call_attendant(&mut self) -> Result<(), OpError> {
        self.update(|open| open.is_attended = true)?;
        ensure_attended(self.env())
    }

    /// Ends the background process, and takes over its log. Orders that it confirmed during a rewind would count as lost.
    pub(crate) async fn dismiss_attendant(&mut self) -> Result<LabPost, OpError> {
        self.update(|open| open.is_attended = false)?;
        await_post(self.dir(), Duration::from_secs(60)).await
    }
}

fn parsed(snapshot: &str) -> Result<Name, OpError> {
    Name::parse(snapshot).map_err(OpError::failed)
}

/// Waits until no other process writes the lab's log.
pub(crate) async fn await_post(dir: &ClusterDir, timeout: Duration) -> Result<LabPost, OpError> {
    let take = || async {
        dir.take_lab_post().transpose().map_or_else(|| Readiness::NotYet("it still runs".to_owned()), Readiness::Ready)
    };
    let taken = until("the lab's background process to end", timeout, Duration::from_millis(20), |_| (), take).await;
    Ok(taken.map_err(OpError::busy)??)
}

/// Starts the background process of the open lab if it should run, but does not, as after `stop` or a reboot of the host.
///
/// # Errors
/// `Kind::Failed` if the cluster's directory cannot be read, or the process cannot be started.
pub fn ensure_attended(env: &Env) -> Result<(), OpError> {
    let dir = ClusterDir::open(&env.state_dir, &env.cluster)?;
    if !load_lab_records(&dir)?.open.is_some_and(|open| open.is_attended) || dir.take_lab_post()?.is_none() {
        return Ok(());
    }
    background::start(env, &dir, &["lab", "attend"], "lab-attend.log")
        .map_err(|error| OpError::failed(error).context("could not start the lab's background process"))
}
