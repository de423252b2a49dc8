//! Decides when snapshots are saved, restored and deleted, and asks or saves before the user's work is discarded.

use super::Runner;
use crate::testbed::{AfterRestore, Restorable, Testbed};
use jiff::Timestamp;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::snapshot::{Keeper, Name};
use ktcw_engine::snapshot::restore::discard_question;
use ktcw_engine::snapshot::save::{Checks, SaveRequest};
use ktcw_judge::file::drill::Drill;

/// What a runner knows about the cluster's snapshots.
#[derive(Default)]
pub struct SnapshotState {
    /// The user has agreed to lose the state in which the runner found the cluster.
    pub(super) may_discard: bool,
    /// Whether each setup must run again, even if its snapshot looks current.
    pub wants_fresh_setup: bool,
    /// Whether an installed setup needs no restore, whatever has happened to it since. Runs must not set this, because they must be
    /// repeatable.
    pub accepts_used_setup: bool,
    /// The snapshots that this runner has saved. They are newer than all of the user's work.
    pub(super) saved: Vec<Name>,
    /// The snapshot that has just been saved or restored, with no change since.
    pub(super) current: Option<Name>,
    /// The snapshot that has all of the user's work in the cluster, because only this runner has made changes since.
    pub(super) origin: Option<Name>,
    /// The snapshot in which this runner has saved the user's work before it went back.
    saved_work: Option<Name>,
    /// The snapshots of the setups of this series. Drills with equal setups share one.
    pub(super) in_use: Vec<Name>,
    /// The installation as it was before the first run that would destroy its data without any other snapshot to return to.
    before_loss: Option<Name>,
}

impl SnapshotState {
    /// Whether this runner has saved the snapshot, as it does after a setup.
    pub fn is_new(&self, name: &Name) -> bool {
        self.saved.contains(name)
    }
}

pub(super) fn snapshot_name(text: &str) -> Result<Name, OpError> {
    Name::parse(text).map_err(OpError::failed)
}

impl<T: Testbed> Runner<'_, T> {
    /// Deletes a snapshot if it exists and is ours.
    pub(super) async fn delete(&self, name: &Name) -> Result<(), OpError> {
        if self.testbed.find(name)?.is_some_and(|snapshot| snapshot.keeper == Keeper::Program) {
            self.testbed.delete(name).await?;
        }
        Ok(())
    }

    /// Deletes our snapshots that have this note, except those that this series uses.
    pub(super) async fn delete_outdated(&self, note: &str) -> Result<(), OpError> {
        for old in self.testbed.list()? {
            if old.note.as_deref() == Some(note) && !self.snapshots.in_use.contains(&old.name) {
                self.delete(&old.name).await?;
            }
        }
        Ok(())
    }

    /// Saves the cluster as a snapshot of ours.
    pub(super) async fn save(&mut self, name: &Name, note: &str, checks: Checks) -> Result<(), OpError> {
        self.testbed.prepare_start().await?;
        self.env.status(&format!("saving snapshot {name}: {note}"));
        let request = SaveRequest { name: name.clone(), note: Some(note.to_owned()), keeper: Keeper::Program, checks };
        self.testbed.save(&request).await?;
        self.snapshots.saved.push(name.clone());
        self.snapshots.origin = Some(name.clone());
        self.snapshots.current = Some(name.clone());
        Ok(())
    }

    /// Saves what is installed now, for drills without a setup. `verb` is the name of the command, such as `sweep`.
    pub async fn save_installation(&mut self, verb: &str) -> Result<Name, OpError> {
        let name = snapshot_name(&format!("before-{verb}-{}", Timestamp::now().strftime("%y%m%d-%H%M%S")))?;
        self.save(&name, &format!("your installation before a {verb}"), Checks::MustPass).await?;
        Ok(name)
    }

    /// Says how to get back to `installed`, which a command that ends with an error does not restore.
    pub fn show_way_back(&self, installed: &Name) {
        let undo = format!("ktcw-vm snapshot restore {installed} -c {}", self.env.cluster);
        self.env.status(&format!("to get your installation back as it was: {undo}"));
    }

    /// Restores `installed`. Repeating a failure may destroy data, so the snapshot stays if there was one.
    pub async fn end_with(&mut self, installed: &Name, has_failed: bool) -> Result<(), OpError> {
        self.restore(installed).await?;
        if !has_failed {
            return self.delete(installed).await;
        }
        self.env
            .status(&format!("your installation is restored; snapshot {installed} can undo the damage if you repeat a failure"));
        Ok(())
    }

    /// Makes sure that there is a snapshot to return to, if a drill without a setup loses volumes. Returns a warning that names it.
    pub(super) async fn save_before_loss(&mut self, drill: &Drill) -> Result<Option<String>, OpError> {
        if drill.setup.is_some() || !drill.faults().any(|(fault, _)| fault.loses_volumes()) {
            return Ok(None);
        }
        let name = match self.snapshots.before_loss.take() {
            Some(name) => name,
            None => {
                if self.must_settle {
                    self.testbed.settle().await?;
                }
                self.save_installation("drill").await?
            }
        };
        let restore = format!("ktcw-vm snapshot restore {name} -c {}", self.env.cluster);
        self.snapshots.before_loss = Some(name);
        Ok(Some(format!("the drill has no setup, so its lost volumes stay lost; to get them back: {restore}")))
    }

    /// Restores a snapshot, unless the cluster is unchanged since it was saved or restored. Fails if that would undo an upgrade,
    /// if the user declines, or if the cluster is not healthy afterwards.
    pub async fn restore(&mut self, name: &Name) -> Result<(), OpError> {
        if self.snapshots.current.as_ref() == Some(name) {
            return Ok(());
        }
        let Restorable { taken, undoes_upgrade } = self.testbed.check_restore(name).await?;
        let cluster = &self.env.cluster;
        if undoes_upgrade {
            return Err(OpError::usage(format!("snapshot {name} is from before an upgrade, which the drill would undo"))
                .reason(Reason::Incompatible)
                .hint(format!("ktcw-vm snapshot delete {name} -c {cluster}")));
        }
        Box::pin(self.protect_work(name, taken)).await?;
        self.env.status(&format!("restoring snapshot {name}"));
        self.control_writes.clear();
        self.snapshots.origin = None;
        let restored = self.testbed.restore(name).await?;
        self.snapshots.origin = Some(name.clone());
        if let AfterRestore::Unhealthy(problems) = restored {
            return Err(OpError::failed(problems.join("\n")).hint(format!("ktcw-vm verify -c {cluster}")));
        }
        self.snapshots.current = Some(name.clone());
        Ok(())
    }

    /// Asks the user once whether a restore may discard their work. With `--yes` nobody sees how far back it goes, so the work is saved
    /// instead. A snapshot that this runner has saved is newer than all of it.
    async fn protect_work(&mut self, name: &Name, taken: Timestamp) -> Result<(), OpError> {
        if self.snapshots.may_discard || self.snapshots.is_new(name) {
            return Ok(());
        }
        let cluster = &self.env.cluster;
        let question = discard_question(self.env, &format!("restore snapshot {name}"), taken);
        if !self.env.frontend.approves(&question)? {
            let hint = format!("to keep your work: ktcw-vm snapshot save NAME -c {cluster}");
            return Err(OpError::failed("the drill was not run").hint(hint));
        }
        if self.env.frontend.assumes_yes() && self.snapshots.saved.is_empty() {
            self.save_unsaved_work(name).await?;
        }
        self.snapshots.may_discard = true;
        Ok(())
    }

    /// Saves the cluster for the user, unless it is as our last run has left it. `target` is the snapshot that is about to be restored.
    async fn save_unsaved_work(&mut self, target: &Name) -> Result<(), OpError> {
        let Some(work) = self.testbed.unsaved_work().await? else { return Ok(()) };
        let name = self.testbed.free_name(&format!("your-work-{}", Timestamp::now().strftime("%y%m%d-%H%M%S")))?;
        self.env.status(&format!("{work}; saving it as snapshot {name}"));
        let note = Some(format!("your cluster before a drill went back to {target}"));
        let request = SaveRequest { name: name.clone(), note, keeper: Keeper::User, checks: Checks::MayFail };
        self.testbed.save(&request).await.map_err(|error| self.explain_unsaved(error, target))?;
        self.snapshots.saved_work = Some(name);
        Ok(())
    }

    fn explain_unsaved(&self, error: OpError, target: &Name) -> OpError {
        if error.kind == Kind::Interrupted {
            return error;
        }
        let discard = format!("to discard that work: ktcw-vm snapshot restore {target} -c {}", self.env.cluster);
        let hint = error.hint.as_ref().map_or_else(|| discard.clone(), |hint| format!("{hint}; {discard}"));
        error.context("the drill was not run, because your work could not be saved").hint(hint)
    }

    /// Does a command's work. Whatever its result, it then records the state that is left, so that the next drill can tell the user's
    /// changes from ours, and names the snapshot with the user's work.
    pub async fn drive<R>(&mut self, work: impl AsyncFnOnce(&mut Self) -> Result<R, OpError>) -> Result<R, OpError> {
        let result = Box::pin(work(self)).await;
        if let Some(origin) = &self.snapshots.origin {
            self.testbed.record_no_unsaved_work(origin).await;
        }
        if let Some(name) = &self.snapshots.saved_work {
            let restore = format!("ktcw-vm snapshot restore {name} -c {}", self.env.cluster);
            self.env.status(&format!(
                "snapshot {name} has your earlier work, and stays until you delete it; to get it back: {restore}"
            ));
        }
        result
    }
}
