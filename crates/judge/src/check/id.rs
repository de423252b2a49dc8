//! The IDs of all checks. Reports, `expect.waive` and `drill shrink --check` spell them in kebab case, such as `write-gap`.

use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, IntoStaticStr};

/// Which question a check answers. The checks of several probes have the same ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display, EnumString, IntoStaticStr, Serialize, Deserialize)]
#[strum(serialize_all = "kebab-case")]
#[serde(into = "&'static str", try_from = "String")]
pub enum CheckId {
    /// The faults have taken effect.
    #[strum(serialize = "V1")]
    V1,
    /// The load on etcd has run.
    #[strum(serialize = "V2")]
    V2,
    /// Nothing is left of the faults.
    Repaired,
    /// This host has not stood still.
    Host,
    /// A step could not be done.
    Schedule,
    /// The application has come back in each round.
    Rounds,
    /// The application has blocked an eviction.
    Drain,
    /// The faults have missed the application.
    Effect,
    /// A probe, or the client, works without a fault.
    Baseline,
    /// A probe, or the client, works again in time.
    Recovery,
    /// The longest outage of a probe, or of the client.
    Gap,
    /// The number of failed attempts of a probe, or of the client.
    Failures,
    /// The pods are as they should be after the fault.
    Pods,
    /// The restarts that no fault has caused.
    Restarts,
    /// Something has acknowledged writes while all pods of the application were down.
    OtherServer,
    /// The client has done its writes and final reads.
    Client,
    /// No acknowledged write is missing.
    Lost,
    /// No value is stored twice.
    Duplicated,
    /// No value is stored that was never written.
    Unexpected,
    /// The replicas have the same values.
    Replicas,
    /// The final reads name every replica.
    Absent,
    /// A read during the run has succeeded.
    Reads,
    /// A read during the run lacked an acknowledged write.
    Stale,
    /// The user's own check.
    Check,
    /// The backup had data to save, and that data was really lost.
    Backup,
    /// The user's command has restored the backup.
    Restore,
    /// `backup.rto`
    Rto,
    /// etcd has lost no acknowledged write.
    #[strum(serialize = "I1")]
    I1,
    /// Each term has one leader.
    #[strum(serialize = "I2")]
    I2,
    /// Terms and revisions never go back.
    #[strum(serialize = "I3")]
    I3,
    /// Reads and writes are linearizable.
    #[strum(serialize = "I4")]
    I4,
    /// All members have the same data.
    #[strum(serialize = "I5")]
    I5,
    /// The members are the same as before.
    #[strum(serialize = "I6")]
    I6,
    /// There is no alarm, and no fatal error.
    #[strum(serialize = "I7")]
    I7,
    /// Every member accepts writes again.
    #[strum(serialize = "I8")]
    I8,
    /// No write is acknowledged without a majority.
    #[strum(serialize = "I9")]
    I9,
    /// Watches deliver every change.
    #[strum(serialize = "I10")]
    I10,
    /// Processes that the fault has spared have not restarted.
    #[strum(serialize = "I11")]
    I11,
    /// etcd has recovered between two parts of a fault.
    StepRecovery,
    /// A restore has brought back the snapshot.
    Restored,
    /// Kubernetes is healthy again.
    Kubernetes,
    /// `expect.write_gap`
    WriteGap,
    /// `expect.gap_total`
    GapTotal,
    /// `expect.failed_writes`
    FailedWrites,
    /// `expect.new_leader`
    NewLeader,
    /// `expect.leader`
    Leader,
    /// `expect.full_membership`
    Membership,
    /// `expect.first_write`
    FirstWrite,
    /// `expect.alarm`
    Alarm,
    /// `expect.api_gap`
    ApiGap,
    /// `expect.takeover`
    Takeover,
    /// `expect.not_ready`
    NotReady,
    /// `expect.serial_reads`
    SerialReads,
}

impl CheckId {
    /// Returns the ID as reports spell it.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Whether it is one of etcd's invariants, I1 to I11.
    pub(crate) fn is_invariant(self) -> bool {
        (CheckId::I1..=CheckId::I11).contains(&self)
    }

    /// Whether a run has one such check for each probe, and one for the client's writes.
    pub(crate) fn is_per_probe(self) -> bool {
        matches!(self, CheckId::Baseline | CheckId::Recovery | CheckId::Gap | CheckId::Failures)
    }
}

impl TryFrom<String> for CheckId {
    type Error = String;

    fn try_from(text: String) -> Result<CheckId, String> {
        text.parse().map_err(|_| format!("there is no check {text:?}"))
    }
}
