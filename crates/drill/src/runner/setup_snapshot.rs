//! Keeps the result of a drill's setup as a snapshot, whose name is a digest of everything that went into it.
//!
//! ```text
//! the user's cluster ─► before-drills ─┬─ setup ─► drill-3f1c… ─► each run
//!                                      └─ another or a changed setup ─► drill-9a07…
//! ```

use super::Runner;
use super::snapshots::snapshot_name;
use crate::testbed::{TagChange, Testbed};
use jiff::{Timestamp, Unit};
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::records::snapshot::{Keeper, Name};
use ktcw_engine::snapshot::save::Checks;
use ktcw_engine::snapshot::unsaved_work::BEFORE_DRILLS;
use ktcw_judge::file::application::Setup;
use ktcw_judge::file::drill::Drill;

/// The name of a snapshot whose inputs have this digest.
fn name_for(digest: &str) -> Result<Name, OpError> {
    snapshot_name(&format!("drill-{digest}"))
}

impl<T: Testbed> Runner<'_, T> {
    /// Returns the snapshot from which the drill's runs start, or `None` if the drill has no setup. It runs the setup if there is
    /// no such snapshot yet. Then it shows what the user should know about the application before any run.
    pub async fn set_up(&mut self, drill: &Drill) -> Result<Option<Name>, OpError> {
        let name = Box::pin(self.find_or_run_setup(drill)).await?;
        if drill.watches_application() {
            for warning in self.testbed.caveats(drill).await? {
                self.env.status(&format!("warning: {warning}"));
            }
        }
        Ok(name)
    }

    async fn find_or_run_setup(&mut self, drill: &Drill) -> Result<Option<Name>, OpError> {
        let Some(setup) = &drill.setup else { return Ok(None) };
        let name = Box::pin(self.ensure_snapshot(drill, setup)).await;
        // The snapshot has the drill's images, so the host needs no copies.
        self.testbed.discard_inputs()?;
        name.map(Some)
    }

    /// Returns the snapshot of a setup. Its name is a digest of all inputs, so the setup runs again whenever one of them changes.
    async fn ensure_snapshot(&mut self, drill: &Drill, setup: &Setup) -> Result<Name, OpError> {
        let mut inputs = self.testbed.read_inputs(drill, setup).await?;
        let base = snapshot_name(BEFORE_DRILLS)?;
        // Without a base, the setup must run. A chart that cannot be downloaded should then fail before the base is saved.
        if self.testbed.find(&base)?.is_none() {
            self.testbed.download(&mut inputs).await?;
        }
        let base_taken = Box::pin(self.ensure_base(drill, &base)).await?;
        let name = name_for(&self.testbed.digest(&inputs, base_taken)?)?;
        if !Box::pin(self.can_reuse(&name, &inputs)).await? {
            self.testbed.download(&mut inputs).await?;
            let base = Box::pin(self.with_loaded_images(base, base_taken)).await?;
            Box::pin(self.install_on(&base, &inputs)).await?;
            self.save_setup(&name, drill).await?;
        }
        self.snapshots.in_use.push(name.clone());
        Ok(name)
    }

    /// Restores `base`, and runs the setup. A node of the base may have an older image under a tag that the application uses. In that
    /// case, it starts over, and pulls those tags first.
    async fn install_on(&mut self, base: &Name, inputs: &T::Inputs) -> Result<(), OpError> {
        self.restore(base).await?;
        self.snapshots.current = None;
        self.testbed.install(inputs).await?;
        let changes = self.testbed.changed_tags(inputs).await?;
        let outdated: Vec<String> =
            changes.into_iter().filter(|(_, change)| *change == TagChange::Pushed).map(|(tag, _)| tag).collect();
        if outdated.is_empty() {
            return Ok(());
        }
        self.restore(base).await?;
        self.snapshots.current = None;
        self.testbed.pull_again(inputs, &outdated).await?;
        self.testbed.install(inputs).await
    }

    /// Saves the installed application, in place of the snapshots of this drill's earlier setups.
    async fn save_setup(&mut self, name: &Name, drill: &Drill) -> Result<(), OpError> {
        let note = format!("drill {} starts here", drill.name);
        self.delete(name).await?;
        self.delete_outdated(&note).await?;
        self.testbed.settle().await?;
        // The base has passed all checks, and the application has just been seen to work.
        self.save(name, &note, Checks::Skip).await
    }

    /// Returns when the base was taken. Saves it if there is none, or if ours no longer fits the cluster.
    async fn ensure_base(&mut self, drill: &Drill, base: &Name) -> Result<Timestamp, OpError> {
        if let Some(snapshot) = self.testbed.find(base)? {
            let is_ours = snapshot.keeper == Keeper::Program;
            match self.testbed.check_restore(base).await {
                Err(misfit) if is_ours && misfit.reason == Some(Reason::Incompatible) => {
                    self.offer_new_base(drill, misfit).await?
                }
                restorable => return Ok(restorable?.taken),
            }
            self.delete(base).await?;
        }
        self.save(base, "the setups of drills start here", Checks::MustPass).await?;
        Ok(self.testbed.check_restore(base).await?.taken)
    }

    /// Asks whether the current state may replace a base that no longer fits the cluster. It refuses while the drill's namespaces
    /// have pods: one of an earlier setup would survive the next setup with its old configuration, and the drill would judge
    /// that.
    async fn offer_new_base(&self, drill: &Drill, misfit: OpError) -> Result<(), OpError> {
        if let Some(namespace) = self.testbed.namespace_with_pods(drill).await? {
            return Err(misfit.hint(format!(
                "uninstall what runs in namespace {namespace}, and repeat this command, which then offers to replace the snapshot; \
                 to have those pods in every setup instead: ktcw-vm snapshot delete {BEFORE_DRILLS} -c {}",
                self.env.cluster
            )));
        }
        let question = format!("{}; replace it with a snapshot of the cluster as it is now?", misfit.message);
        if self.env.frontend.approves(&question)? { Ok(()) } else { Err(misfit) }
    }

    /// Returns the base, or a child of it with the images that the user has loaded since. Otherwise each setup would load them again.
    async fn with_loaded_images(&mut self, base: Name, taken: Timestamp) -> Result<Name, OpError> {
        let Some(digest) = self.testbed.digest_of_newer_images(taken)? else { return Ok(base) };
        let name = name_for(&digest)?;
        let note = format!("{BEFORE_DRILLS} with your loaded images");
        if self.testbed.find(&name)?.is_none() {
            self.restore(&base).await?;
            self.delete_outdated(&note).await?;
            self.save(&name, &note, Checks::Skip).await?;
        }
        Ok(name)
    }

    /// Whether the snapshot exists, and has what the setup would install now. Restores it to find out, as the first run would anyway.
    async fn can_reuse(&mut self, name: &Name, inputs: &T::Inputs) -> Result<bool, OpError> {
        if self.snapshots.in_use.contains(name) {
            return Ok(true);
        }
        if self.snapshots.wants_fresh_setup {
            return Ok(false);
        }
        let Some(snapshot) = self.testbed.find(name)? else { return Ok(false) };
        if !(self.snapshots.accepts_used_setup && self.testbed.is_latest(name)?) {
            self.restore(name).await?;
        }
        if !self.testbed.changed_tags(inputs).await?.is_empty() {
            return Ok(false);
        }
        let age = Timestamp::now().duration_since(snapshot.taken);
        let age = age.round(Unit::Second).unwrap_or(age);
        self.env
            .status(&format!("setup: reusing snapshot {name}, which is {age:#} old; to run the setup again, add --fresh-setup"));
        Ok(true)
    }
}
