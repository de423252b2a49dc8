//! The schedule of a drill with `[backup]`: the backup, the loss of all volumes, and the restore. Each waits for the one before.

use super::steps::Milestone;
use super::{Stop, Timeline};
use crate::workload::application::ApplicationLoad;
use ktcw_fault::model::clock::Gap;
use ktcw_fault::model::time_bounds::DurationExpr;
use ktcw_judge::file::backup::Backup;
use ktcw_judge::history::attempts::Attempt;
use ktcw_judge::history::backup::{BackupHistory, LossProof};
use ktcw_judge::history::failure::{Blame, Failure};
use ktcw_judge::history::step::StepRecord;
use std::time::Duration;

/// How long the client writes between the backup and the loss. No backup can have these writes, so they show whether the data
/// was really lost.
const WRITING_AFTER_BACKUP: Duration = Duration::from_secs(2);

impl Timeline<'_> {
    /// Performs the three steps. The client pauses from the loss on, and goes on only after a restore that has succeeded.
    pub(super) async fn run_backup(&self, backup: &Backup, load: &ApplicationLoad) -> Result<(), Stop> {
        let taken = self.take_backup(backup, load).await?;
        load.history().backup = Some(BackupHistory::new(taken));
        // A backup may stop the server. If that does not come back, the judge finds no recovery, which the loss would hide.
        if !self.state.await_next_round(load, &self.record_so_far(), WRITING_AFTER_BACKUP).await {
            return Ok(());
        }
        self.lose_volumes(backup, load, taken).await?;
        if backup.continuous {
            self.prove_loss(backup, load).await?;
        }
        if backup.wait_for_pods {
            let waited_in_vain = self.state.await_empty_servers(load, &self.record_so_far()).await.err();
            update(load, |history| history.waited_in_vain = waited_in_vain);
        }
        Ok(self.restore_backup(backup, load).await?)
    }

    /// Returns when the command ran. Without a backup there is nothing to test, so its failure ends the run.
    async fn take_backup(&self, backup: &Backup, load: &ApplicationLoad) -> Result<Gap, Failure> {
        let attempt = self.attempt_command("the backup", &backup.take, &backup.timeout, load).await;
        match attempt.failure {
            None => Ok(attempt.time()),
            // The application has just been found to work, so the command is to blame.
            Some(failure) if failure.blame == Blame::Application => Err(Failure::user(failure)),
            Some(failure) => Err(failure),
        }
    }

    /// Pauses the client, and then loses the volumes. A client that went on would create its table again on the empty server.
    async fn lose_volumes(&self, backup: &Backup, load: &ApplicationLoad, taken: Gap) -> Result<(), Stop> {
        let (fault, target) = backup.loss();
        let planned = self.state.plan_now(fault, target, Duration::ZERO).await?;
        // Only the client's open connections show where its writes go.
        let write_pod = self.state.write_pod().await;
        self.state.report_progress("pausing the client until the restore has ended");
        load.pause_client().await?;

        let now = self.state.clock.now();
        load.history().writes.after_backup = Some(Gap { from: taken.from, to: now });
        update(load, |history| history.lost = Some(now));
        self.inject_loss(StepRecord { write_pod, ..planned }).await
    }

    /// A continuous restore brings back every write, so afterwards nothing would show that they were ever gone. So the client looks
    /// for them first. That may create its table, with which a correct restore would collide, so the volumes are then lost again.
    async fn prove_loss(&self, backup: &Backup, load: &ApplicationLoad) -> Result<(), Stop> {
        // Servers that are not ready may answer all the same.
        let _ = self.state.await_empty_servers(load, &self.record_so_far()).await;
        self.state.report_progress("reading before the restore, to prove that the data is gone");
        load.prove_loss().await;
        let proof = load.history().backup.as_ref().and_then(|history| history.loss_proof.clone());
        if !proof.as_ref().is_some_and(LossProof::has_touched_empty_server) {
            return Ok(());
        }
        let (fault, target) = backup.loss();
        let planned = self.state.plan_now(fault, target, Duration::ZERO).await?;
        update(load, |history| history.lost_again = Some(self.state.clock.now()));
        self.inject_loss(planned).await
    }

    async fn inject_loss(&self, planned: StepRecord) -> Result<(), Stop> {
        let step = self.steps.add(planned);
        let hold = DurationExpr::seconds(0.0);
        self.inject(step, &hold).await?;
        self.hold_and_repair(step, &hold).await;
        // Some volumes may still have their data, and a correct restore could collide with that.
        if let Some(error) = step.read(|step| step.failure.clone()) {
            return Err(error.into());
        }
        self.complete_repair(step).await
    }

    /// A restore that runs and fails is a result of the drill. One that cannot be started is an error.
    async fn restore_backup(&self, backup: &Backup, load: &ApplicationLoad) -> Result<(), Failure> {
        let attempt = self.attempt_command("the restore", &backup.restore, &backup.timeout, load).await;
        match &attempt.failure {
            None => load.resume_client(),
            Some(failure) if failure.blame == Blame::Application => {}
            Some(failure) => return Err(failure.clone()),
        }
        update(load, |history| history.restore = Some(attempt));
        Ok(())
    }

    /// Runs a command as a step, and leaves it to the caller what its failure means.
    async fn attempt_command(&self, title: &str, text: &str, timeout: &DurationExpr, load: &ApplicationLoad) -> Attempt {
        let step = self.steps.add(StepRecord { title: title.to_owned(), ..StepRecord::default() });
        step.mark(Milestone::InjectionStarted);
        let failure = self.state.run_command(title, text, Some(timeout)).await.err();
        step.end();
        let Gap { from, to } = step.read(StepRecord::injection);
        load.reload_secrets().await;
        Attempt { sent: from, ended: to, failure }
    }
}

fn update(load: &ApplicationLoad, change: impl FnOnce(&mut BackupHistory)) {
    if let Some(history) = &mut load.history().backup {
        change(history);
    }
}
