//! Whether a drill with `[backup]` has really lost its data, whether the restore has succeeded, and how long all that took.
//!
//! The check `lost` decides whether the data is back. `Writes::after_backup` tells it which writes may be missing.

use crate::check::data::{disconnected, excuse_for_command};
use crate::check::excuse::Excuse;
use crate::check::host::starved;
use crate::check::id::CheckId;
use crate::check::limit::Limit;
use crate::check::result::{Check, Question, Weight};
use crate::file::backup::Backup;
use crate::history::application::ApplicationHistory;
use crate::history::attempts::{is_worse, recovered_at};
use crate::history::backup::{BackupHistory, LossProof};
use crate::history::failure::Blame;
use crate::history::ops::Outcome;
use crate::history::record::Record;
use crate::history::writes::Add;
use ktcw_fault::model::clock::{At, Gap, human, micros};
use ktcw_model::plural::{counted, examples};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The measurements of a backup and its restore. Fields ending in `_us` are in microseconds of cluster time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupFigures {
    /// How long the command `take` ran.
    pub take_us: u64,
    /// How long the command `restore` ran. `None`: it has not succeeded.
    pub restore_us: Option<u64>,
    /// From the loss until all probes and the client's writes worked again. `None`: they never did.
    pub rto_us: Option<u64>,
    /// The writes that were acknowledged between the start of the backup and the loss. They may be missing.
    pub later_writes: usize,
    /// How many of those the last read lacks. `None`: there was no final read.
    pub later_writes_missing: Option<usize>,
    /// From the acknowledgement of the oldest of the missing ones to the loss. `None`: none is known to be missing.
    pub missing_reach_us: Option<u64>,
}

/// The evidence of a run whose backup was taken.
pub(crate) struct BackupRun<'a> {
    record: &'a Record,
    application: &'a ApplicationHistory,
    backup: &'a Backup,
    history: &'a BackupHistory,
}

impl<'a> BackupRun<'a> {
    /// Returns `None` if the run has taken no backup. If it should have, it has ended early, and cannot pass.
    pub(crate) fn of(record: &'a Record, application: &'a ApplicationHistory) -> Option<BackupRun<'a>> {
        Some(BackupRun { record, application, backup: record.drill.backup.as_ref()?, history: application.backup.as_ref()? })
    }

    pub(crate) fn checks(&self) -> Vec<Check> {
        [self.premise(), Some(self.restore()), self.rto_within_limit()].into_iter().flatten().collect()
    }

    /// A correct restore can duplicate the values of a server that was not empty.
    pub(crate) fn excuse_duplicates(&self, check: Check) -> Check {
        let is_excused = check.id == CheckId::Duplicated && self.survivors() > 0;
        check.unless_explained(is_excused.then(|| Excuse::other("the restore has met data that had survived the loss")))
    }

    pub(crate) fn figures(&self) -> BackupFigures {
        let writes = &self.application.writes;
        let later: Vec<(u64, &Add)> = self.acknowledged().filter(|(_, add)| writes.is_after_backup(add)).collect();
        let missing: Option<Vec<&Add>> = writes.reads.last().map(|read| {
            let stored: BTreeSet<&u64> = read.replicas.values().flatten().collect();
            later.iter().filter(|(value, _)| !stored.contains(value)).map(|(_, add)| *add).collect()
        });
        let oldest = missing.iter().flatten().filter_map(|add| add.answered).min();
        let restore = self.history.restore.as_ref().filter(|restore| restore.is_ok());
        BackupFigures {
            take_us: micros(self.history.taken.length()),
            restore_us: restore.map(|restore| micros(restore.time().length())),
            rto_us: self.rto().map(|rto| micros(rto.length())),
            later_writes: later.len(),
            later_writes_missing: missing.as_ref().map(Vec::len),
            missing_reach_us: self.history.lost.zip(oldest).map(|(lost, oldest)| micros(lost.since(oldest))),
        }
    }

    /// The acknowledged writes of this run, with their values.
    fn acknowledged(&self) -> impl Iterator<Item = (u64, &'a Add)> {
        let writes = &self.application.writes;
        writes.added(Outcome::Ok).filter_map(|value| Some((value, writes.add_of(value)?)))
    }

    /// The acknowledged values that were sent between the end of the backup and the loss, so that the backup cannot have them.
    fn witnesses(&self) -> Vec<u64> {
        let writes = &self.application.writes;
        let witnesses = self.acknowledged().filter(|(_, add)| add.sent > self.history.taken.to && writes.is_after_backup(add));
        witnesses.map(|(value, _)| value).collect()
    }

    /// How many writes were read after the loss, although no restore should have brought them back. These are witnesses, or for a
    /// continuous backup, any writes that were read before the restore.
    fn survivors(&self) -> usize {
        if self.backup.continuous {
            return self.history.loss_proof.as_ref().map_or(0, |proof| proof.survivors);
        }
        let in_final_reads = self.application.writes.reads.iter().flat_map(|read| read.replicas.values().flatten());
        let stored: BTreeSet<&u64> = in_final_reads.chain(&self.history.values_after_failure).collect();
        self.witnesses().iter().filter(|value| stored.contains(value)).count()
    }

    /// The pods that had a claim at the loss, but were not among its targets.
    fn spared_pods(&self, lost: At) -> Vec<&'a str> {
        let targets: BTreeSet<&String> =
            self.record.steps.iter().flat_map(|step| &step.chosen.pods).map(|pod| &pod.uid).collect();
        let spared = self.application.pods_at(lost).iter().filter(|pod| pod.keeps_data() && !targets.contains(&pod.uid));
        spared.map(|pod| pod.name.as_str()).collect()
    }

    /// Checks that the backup had something to save, and that only the restore can have brought it back.
    /// Returns `None` if the run ended before the loss.
    fn premise(&self) -> Option<Check> {
        let mut spared = self.spared_pods(self.history.lost?);
        spared.extend(self.history.lost_again.into_iter().flat_map(|lost| self.spared_pods(lost)));
        let earlier = self.acknowledged().filter(|(_, add)| !self.application.writes.is_after_backup(add));
        let saved = earlier.filter(|(_, add)| add.sent < self.history.taken.from).count();
        let witnesses = self.witnesses().len();
        let survivors = self.survivors();

        let question = Question::new(CheckId::Backup, "test of the backup");
        let check = if saved == 0 {
            question.unknown("no write of this run was acknowledged before the backup began")
        } else if !spared.is_empty() {
            question.unknown(format!("the loss has spared the claims of {}", examples(&spared)))
        } else if witnesses == 0 {
            question.unknown("no write was acknowledged between the backup and the loss, so nothing shows that the data was lost")
        } else if let Some(doubt) = self.doubt_about_continuous_loss() {
            question.unknown(doubt)
        } else if survivors > 0 {
            question.unknown(format!(
                "the application still has {survivors} of the {} from after the end of the backup. Either its data has survived \
                 outside the claims, or backup.take has ended before the backup was complete. If the restore replays an archive \
                 of later writes, set backup.continuous = true",
                counted(witnesses, "write")
            ))
        } else {
            question
                .pass(format!("{} acknowledged before it, and {witnesses} between its end and the loss", counted(saved, "write")))
        };
        Some(check.weighing(Weight::Premise).blaming(Blame::User))
    }

    /// Says why the reads before a continuous restore do not prove the loss. Returns `None` if they do, or if the witnesses must.
    fn doubt_about_continuous_loss(&self) -> Option<String> {
        if !self.backup.continuous {
            return None;
        }
        match &self.history.loss_proof {
            None => Some("nothing was read between the loss and the restore".to_owned()),
            Some(LossProof { survivors: survivors @ 1.., .. }) => Some(format!(
                "the application still had {} of this run before the restore. Either its data has survived outside the claims, or \
                 it restores itself, which cannot be told from that",
                counted(*survivors, "write")
            )),
            Some(LossProof { failure: Some(failure), .. }) => Some(format!(
                "nothing shows that the data was lost, because the empty servers could not be read ({failure}). If they cannot \
                 answer before the restore, restore only up to the end of the backup, and remove backup.continuous"
            )),
            Some(_) => None,
        }
    }

    /// Judges the command `restore`. Its failure is the application's, unless the host or our connection explains it.
    fn restore(&self) -> Check {
        let question = Question::new(CheckId::Restore, "restore of the backup");
        let Some(attempt) = &self.history.restore else { return question.unknown("it has not run") };
        let Some(failure) = &attempt.failure else { return question.pass(format!("it took {}", human(attempt.time().length()))) };
        let excuse = excuse_for_command(self.record, self.application, attempt.time());
        let Some(wait) = self.history.waited_in_vain else { return question.fail(failure).unless_explained(excuse) };
        let excuse = excuse.or_else(|| starved(self.record, wait)).or_else(|| disconnected(self.application, wait));
        let seen = format!("{failure}; the empty servers were still not ready {} after the loss", human(wait.length()));
        question.fail(seen).unless_explained(excuse)
    }

    /// The period from the last loss until the last of the probes and clients works again. Returns `None` if one of them does not.
    fn rto(&self) -> Option<Gap> {
        let mut rto = self.history.without_data()?;
        rto.from = self.history.lost_again.unwrap_or(rto.from);
        for series in 0..self.application.attempts.len() {
            rto.to = rto.to.max(self.works_again(series)?);
        }
        Some(rto)
    }

    /// When a series has begun to work for good after the restore.
    fn works_again(&self, series: usize) -> Option<At> {
        let observation = self.application.observation?;
        let usual = self.application.usual(series, self.record.first_fault());
        if is_worse(&self.application.usable(series, observation), usual) {
            return None;
        }
        let period = Gap { from: self.history.restored()?, to: observation.to };
        let attempts = self.application.usable(series, period);
        // The client has made no attempt in its pause, so only a success shows that it works.
        let first_success = attempts.iter().find(|attempt| attempt.is_ok())?.ended;
        Some(recovered_at(&attempts, period, usual)?.max(first_success))
    }

    /// Returns `None` if the drill sets no limit, or if the application has not come back, which other checks report.
    fn rto_within_limit(&self) -> Option<Check> {
        let limit = Limit::of(self.backup.rto.as_ref()?, self.record).disconnected_during(&self.application.disconnected);
        Some(limit.check(&Question::new(CheckId::Rto, "time from the loss until the application works"), &[self.rto()?]))
    }
}
