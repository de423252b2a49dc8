//! The first read of a run and its final reads. Whether a write is lost is decided by comparing them.

use super::Conversation;
use super::protocol::{Reply, Request, too_many_values};
use crate::workload::context::LoadContext;
use ktcw_fault::model::clock::{Gap, human};
use ktcw_judge::history::backup::{BackupHistory, LossProof};
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::host::overlap;
use ktcw_judge::history::ops::Outcome;
use ktcw_judge::history::writes::{Read, ReplicaValues};
use ktcw_model::cluster_time::{self, sleep};
use std::collections::BTreeSet;
use std::time::Duration;

/// A plain read may reach any replica. This many miss one of three replicas in fewer than one of 10,000 runs.
const FINAL_READS: usize = 24;
/// Slow reads stop after `settle`, but not before there are this many.
const MIN_FINAL_READS: usize = 8;
/// The pause before a failed read is repeated.
const READ_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The answer to a read that has succeeded.
pub(super) struct ReadAnswer {
    pub replicas: ReplicaValues,
    promoted: Vec<String>,
}

/// Whether the replicas have had `client.settle` to catch up with the last write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replicas {
    /// A read that lacks something ends the pass, and all final reads are repeated later.
    MayLag,
    /// Every read counts, whatever the others show.
    Settled,
}

/// How a pass of final reads, or one of its reads, has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadProgress {
    Done,
    /// Something is missing, and the replicas may still catch up.
    MustWait,
}

impl Conversation<'_> {
    /// Does the final reads. If something is missing, waits until the replicas have had their time, and does them again.
    pub(super) async fn conclude(&mut self) -> Result<(), Failure> {
        let settled_at = cluster_time::Instant::now() + self.client.settle.of(&self.context.timing);
        if self.final_reads(Replicas::MayLag).await? == ReadProgress::MustWait {
            cluster_time::sleep_until(settled_at).await;
            self.final_reads(Replicas::Settled).await?;
        }
        Ok(())
    }

    /// Looks for the values of this run between the loss and the restore, records what it finds, and ends the process again.
    pub(super) async fn prove_loss(&mut self) {
        let mut proof = LossProof::default();
        proof.failure = self.look_for_survivors(&mut proof).await.err();
        self.process = None;
        let mut history = self.context.history();
        // These reads may fail without making the client fail.
        history.writes.failed_read = None;
        if let Some(backup) = &mut history.backup {
            backup.loss_proof = Some(proof);
        }
    }

    /// Reads wherever the final reads would, and gives the replicas as much time. One that has kept the data may refill the others.
    async fn look_for_survivors(&mut self, proof: &mut LossProof) -> Result<(), Failure> {
        let LoadContext { application, timing, .. } = self.context;
        self.restart()?;
        self.count_survivors(proof).await?;
        sleep(self.client.settle.of(timing)).await;
        for _ in 0..MIN_FINAL_READS {
            self.count_survivors(proof).await?;
        }
        let endpoints = self.hidden_endpoints().len().max(self.endpoints_of_url().len());
        for turn in 0..if self.client.read_each_endpoint { endpoints } else { 0 } {
            application.steer(Some(turn));
            self.restart()?;
            let counted = self.count_survivors(proof).await;
            application.steer(None);
            counted?;
        }
        Ok(())
    }

    /// Adds one read to the proof. Older values do not count, because a server may load them at its first start.
    async fn count_survivors(&mut self, proof: &mut LossProof) -> Result<(), Failure> {
        let answer = self.read("proving", self.client.start_timeout(&self.context.timing)).await?;
        let writes = &self.context.history().writes;
        let survivors: BTreeSet<&u64> =
            answer.replicas.values().flatten().filter(|value| writes.add_of(**value).is_some()).collect();
        proof.reads += 1;
        proof.survivors = proof.survivors.max(survivors.len());
        Ok(())
    }

    /// Tries one read if a restore has failed. The data may have survived the loss, and a correct restore may have collided with it.
    pub(super) async fn read_after_failed_restore(&mut self) {
        let has_failed = self.context.history().backup.as_ref().is_some_and(BackupHistory::has_restore_failed);
        if !has_failed || self.restart().is_err() {
            return;
        }
        let reply = self.ask_to_read(Request::Read, self.client.start_timeout(&self.context.timing)).await;
        if let Ok(Some(mut reply @ Reply { result: Outcome::Ok, .. })) = reply
            && let Ok(replicas) = reply.take_values()
            && let Some(backup) = &mut self.context.history().backup
        {
            backup.values_after_failure = replicas.into_values().flatten().collect();
        }
    }

    /// Makes one pass of final reads that should reach every replica: first repeatedly with this process, and then once through
    /// each endpoint with a new one.
    async fn final_reads(&mut self, replicas: Replicas) -> Result<ReadProgress, Failure> {
        let LoadContext { timing, clock, .. } = self.context;
        let settle = self.client.settle.of(timing);
        let deadline = clock.now().plus(settle);
        for count in 1..=FINAL_READS {
            let answer = self.read("final", settle).await?;
            let names_its_replicas = !answer.replicas.contains_key("");
            let progress = self.record_final_read(answer, replicas);
            let lacks_a_replica = !self.context.history().absent_replicas(&self.client.may_leave).is_empty();
            if progress == ReadProgress::MustWait || (lacks_a_replica && replicas == Replicas::MayLag) {
                return Ok(ReadProgress::MustWait);
            }
            // A client that names the replicas has chosen them itself, so another read would show the same.
            if names_its_replicas && (!lacks_a_replica || count == MIN_FINAL_READS) {
                return self.read_endpoints(self.endpoints_of_url(), replicas).await;
            }
            if count >= MIN_FINAL_READS && clock.now() >= deadline {
                break;
            }
        }
        let endpoints = std::cmp::max_by_key(self.hidden_endpoints(), self.endpoints_of_url(), Vec::len);
        self.read_endpoints(endpoints, replicas).await
    }

    /// Describes each endpoint that a sticky or headless Service may have kept from the client.
    fn hidden_endpoints(&self) -> Vec<String> {
        let count = self.context.application.hidden_endpoints();
        if count <= 1 {
            return Vec::new();
        }
        (1..=count).map(|number| format!("endpoint {number} of {count} of a sticky or headless Service")).collect()
    }

    /// Describes each endpoint behind the URL. A node may have returned as a cluster of its own, which the others know nothing
    /// about.
    fn endpoints_of_url(&self) -> Vec<String> {
        self.context.application.url_endpoints().iter().map(|endpoint| format!("a new client at {endpoint}")).collect()
    }

    /// Does one final read through each endpoint, each with a new process. `endpoints` describes them for error messages.
    async fn read_endpoints(&mut self, endpoints: Vec<String>, replicas: Replicas) -> Result<ReadProgress, Failure> {
        let LoadContext { application, timing, .. } = self.context;
        if !self.client.read_each_endpoint {
            return Ok(ReadProgress::Done);
        }
        let remedy =
            if endpoints.len() > 1 { " (if that never serves reads, set client.read_each_endpoint = false)" } else { "" };
        for (turn, endpoint) in endpoints.iter().enumerate() {
            application.steer(Some(turn));
            self.restart()?;
            let answer = self.read("final", self.client.start_timeout(timing)).await;
            application.steer(None);
            let answer = answer.map_err(|failure| failure.during(format!("{endpoint}{remedy}")))?;
            if self.record_final_read(answer, replicas) == ReadProgress::MustWait {
                return Ok(ReadProgress::MustWait);
            }
        }
        Ok(ReadProgress::Done)
    }

    fn record_final_read(&self, answer: ReadAnswer, replicas: Replicas) -> ReadProgress {
        let is_settled = replicas == Replicas::Settled;
        let read = Read { answered: self.context.clock.now(), is_settled, replicas: answer.replicas };
        let writes = &mut self.context.history().writes;
        let must_wait = !is_settled && writes.is_incomplete(&read);
        writes.reads.push(read);
        writes.promoted.extend(answer.promoted);
        if must_wait { ReadProgress::MustWait } else { ReadProgress::Done }
    }

    /// Repeats a read until it succeeds, for at most `timeout`. `which` is a word such as "final", for error messages.
    ///
    /// A read that keeps failing is the application's failure, but a client that does not answer is the user's.
    pub(super) async fn read(&mut self, which: &str, timeout: Duration) -> Result<ReadAnswer, Failure> {
        let clock = &self.context.clock;
        let began = clock.now();
        loop {
            self.restart_if_url_has_changed()?;
            let failure = match self.ask_to_read(Request::Read, timeout).await? {
                Some(mut reply @ Reply { result: Outcome::Ok, .. }) => {
                    return Ok(ReadAnswer { replicas: reply.take_values()?, promoted: reply.promoted });
                }
                Some(Reply { still_arriving: true, .. }) => {
                    return Err(too_many_values(timeout).during(format!("the {which} read")));
                }
                Some(reply) => Failure::application(format!("the {which} read kept failing: {}", self.reason(&reply))),
                None => Failure::user(format!("it did not answer the {which} read within {} (settle)", human(timeout))),
            };
            let tried = Gap { from: began, to: clock.now() };
            if tried.length() >= timeout {
                return Err(self.give_up_reading(tried, failure));
            }
            sleep(READ_RETRY_PAUSE).await;
        }
    }

    /// Records that reads have failed throughout `tried`, and returns the failure. It becomes ours if our connection was down
    /// meanwhile.
    fn give_up_reading(&self, tried: Gap, failure: Failure) -> Failure {
        let mut history = self.context.history();
        history.writes.failed_read = Some(tried);
        if overlap(tried, &history.disconnected).is_zero() {
            failure
        } else {
            Failure::ours(format!("{failure}, while our own connection was down"))
        }
    }
}
