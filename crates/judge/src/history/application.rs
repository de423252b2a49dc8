//! What a run has seen of the user's application.

use crate::history::attempts::{Attempt, Tally};
use crate::history::backup::BackupHistory;
use crate::history::contacts::Contacts;
use crate::history::failure::Failure;
use crate::history::host::merged;
use crate::history::log::LogLine;
use crate::history::note::Note;
use crate::history::pods::{Frame, PodState};
use crate::history::write_pod::{Alternatives, WritePod, WriteTrace};
use crate::history::writes::Writes;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The evidence about the application from one run: the attempts of its probes, its data and its pods.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct ApplicationHistory {
    /// The attempts of each probe of the drill, and then the writes of each client.
    pub attempts: Vec<Vec<Attempt>>,
    /// The requests that HTTP probes have lost on the connections that they keep open, beside their attempts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_requests: Vec<LostRequest>,
    /// The series of `attempts` in the control run. Empty in the control run itself, and in a run that has needed none.
    pub control: Vec<Tally>,
    /// Why the control run that followed this run has not passed. `None`: it has passed, or none has followed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_control: Option<Failure>,
    /// A control run has followed this run, so the cluster no longer shows what happened.
    #[serde(default)]
    pub state_was_replaced: bool,
    /// What the client has written and read. Empty if the drill has no client.
    pub writes: Writes,
    /// Whom the client had reached by the end of the run.
    #[serde(default)]
    pub contacts: Contacts,
    /// The values in Secrets that the client's URL or a probe refers to, and that have changed during the run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secret_changes: Vec<SecretChange>,
    /// Where the latest writes have gone. Not part of the JSON report.
    #[serde(skip)]
    pub write_trace: WriteTrace,
    /// The pods behind the client's URL before its first write.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub url_endpoints: Vec<String>,
    /// Which other pods accept the client's writes. Not part of the JSON report.
    #[serde(skip)]
    pub alternatives: Alternatives,
    /// The pod that took the writes in a control run. Other runs have one for each fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_pod: Option<WritePod>,
    /// What the installation keeps this run from testing, such as a NetworkPolicy without effect. One sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// One for each change.
    pub frames: Vec<Frame>,
    /// When the last request for a frame was sent that the API has answered. `None`: it has answered none.
    pub last_frame_at: Option<At>,
    /// When our own way into the cluster did not work. Attempts at these times say nothing about the application.
    pub disconnected: Vec<Gap>,
    /// Kubernetes' events about the application's namespace and the nodes.
    pub events: Vec<Note>,
    /// `POD/CONTAINER (STATUS)` → its last lines.
    pub logs: BTreeMap<String, Vec<String>>,
    /// In the order of time. Not part of the JSON report.
    #[serde(skip)]
    pub followed_logs: Vec<LogLine>,
    /// The ID of a container that has ended during the run → its last lines.
    pub exit_logs: BTreeMap<String, Vec<String>>,
    /// The nodes whose kubelets were restarted before the run, to reset their back-off.
    pub back_off_reset: Vec<NodeName>,
    pub probes_wait: Wait,
    pub pods_wait: Wait,
    /// The observation after the recovery. `None`: the run ended before it.
    pub observation: Option<Gap>,
    /// The user's own check, as a single attempt. `None`: it has not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub final_check: Option<Attempt>,
    /// `None`: the run has taken no backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupHistory>,
}

/// A request that has failed on a kept connection. It counts as a failure, but not for an outage or a recovery: its client opens a
/// new connection, and the attempts show whether that works. A dead connection may also time out long after the recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct LostRequest {
    /// The position of its probe in the drill.
    pub probe: usize,
    pub attempt: Attempt,
}

/// A new value in a Secret. The history has neither the old value nor the new one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct SecretChange {
    /// When ktcw-vm noticed it.
    pub at: At,
    pub secret: String,
    pub key: String,
    /// Whether the client's URL refers to it. Otherwise only a probe does.
    pub is_in_url: bool,
}

impl fmt::Display for SecretChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let effect = if self.is_in_url {
            "the client restarted with the new value, as a new pod would"
        } else {
            "probes use the new value"
        };
        write!(f, "the key {} of Secret {} changed at {:.1} s, so {effect}", self.key, self.secret, self.at.seconds())
    }
}

/// How the wait for a recovery ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub enum Wait {
    #[default]
    Skipped,
    Recovered,
    /// It recovered after the limit, which the slow boot of an emulated node can explain.
    RecoveredLate,
    /// The whole limit has passed, not counting the time that the host or our connection took.
    TimedOut,
    /// The host or our connection took so much time that the run gave up before that.
    Starved,
}

impl ApplicationHistory {
    fn all_attempts(&self, series: usize) -> &[Attempt] {
        self.attempts.get(series).map_or(&[], Vec::as_slice)
    }

    /// Whether an attempt has failed through our fault, or was on its way while our connection was down.
    fn is_spoiled(&self, attempt: &Attempt) -> bool {
        attempt.is_our_failure() || self.disconnected.iter().any(|gap| gap.from <= attempt.ended && attempt.sent <= gap.to)
    }

    /// The attempts of one series that began in `period`, without those for which we are to blame.
    pub fn usable(&self, series: usize, period: Gap) -> Vec<&Attempt> {
        let all = self.all_attempts(series);
        let later = all[all.partition_point(|attempt| attempt.sent < period.from)..].iter();
        later.take_while(|attempt| attempt.sent < period.to).filter(|attempt| !self.is_spoiled(attempt)).collect()
    }

    /// The requests that one series has lost on kept connections, without those for which we are to blame.
    pub(crate) fn lost_by(&self, series: usize) -> impl Iterator<Item = &Attempt> {
        let of_series = self.lost_requests.iter().filter(move |lost| lost.probe == series);
        of_series.map(|lost| &lost.attempt).filter(|attempt| !self.is_spoiled(attempt))
    }

    /// How often a series fails without a fault: in the control run, and in this run until `first_fault`.
    pub fn usual(&self, series: usize, first_fault: At) -> Tally {
        Tally::of(&self.baseline(series, first_fault)).plus(self.control.get(series).copied().unwrap_or_default())
    }

    /// The usable attempts that were over before the first fault.
    pub fn baseline(&self, series: usize, first_fault: At) -> Vec<&Attempt> {
        let begun = self.usable(series, Gap { from: At::ZERO, to: first_fault });
        begun.into_iter().filter(|attempt| attempt.ended <= first_fault).collect()
    }

    /// The periods in which a failure of ours kept a series from seeing the application. They are in order, and do not overlap.
    pub(crate) fn blind_spots(&self, series: usize) -> Vec<Gap> {
        let before_our_failures = self.all_attempts(series).windows(2).filter(|pair| pair[1].is_our_failure());
        let ours = before_our_failures.map(|pair| Gap { from: pair[0].ended, to: pair[1].ended });
        merged(ours.chain(self.disconnected.iter().copied()).collect())
    }

    /// The replicas of the first read that no final read names, although they should still exist. Those in the drill's `may_leave`
    /// need not, and neither need those that were promoted, renamed or scaled away.
    pub fn absent_replicas(&self, may_leave: &[String]) -> Vec<&str> {
        let Writes { first_replicas, reads, promoted, .. } = &self.writes;
        // A replica that was behind in an early read must not get away by vanishing, so only the settled reads count if there are any.
        let has_settled = reads.iter().any(|read| read.is_settled);
        let named: BTreeSet<&String> =
            reads.iter().filter(|read| read.is_settled == has_settled).flat_map(|read| read.replicas.keys()).collect();
        let unnamed =
            first_replicas.iter().filter(|name| !named.contains(name) && !may_leave.contains(name) && !promoted.contains(*name));

        let pods_before = permanent_pods(self.frames.first());
        let pods_after = permanent_pods(self.frames.last());
        let (mut absent, without_pod): (Vec<&str>, Vec<&str>) =
            unnamed.map(String::as_str).partition(|replica| pods_after.iter().any(|pod| is_named_after(replica, pod)));
        // Those without a pod may have been scaled away, or have returned with another name or address.
        let successors = named.iter().filter(|name| !name.is_empty() && !first_replicas.contains(**name)).count();
        if without_pod.len() > successors + scaled_away(&pods_before, &pods_after) {
            absent.extend(without_pod);
        }
        absent
    }

    /// The pods as the API showed them at this moment, or else in the first frame.
    pub fn pods_at(&self, moment: At) -> &[PodState] {
        let frame = self.frames.iter().rfind(|frame| frame.at <= moment).or(self.frames.first());
        frame.map_or(&[], |frame| &frame.pods)
    }

    /// The period from the loss of all volumes to the end of the restore. Returns `None` unless a drill of a backup has got that far.
    pub(crate) fn without_data(&self) -> Option<Gap> {
        self.backup.as_ref()?.without_data()
    }

    /// Whether the run has destroyed the data, and no restore has brought it back. Nothing can be expected of the application then.
    pub fn is_left_without_data(&self) -> bool {
        self.without_data().is_some_and(|period| period.to == At::NEVER)
    }

    /// How often the client's URL has changed so far.
    pub fn url_changes(&self) -> usize {
        self.secret_changes.iter().filter(|change| change.is_in_url).count()
    }

    /// The tally of each series of a control run, to which the runs with faults are compared.
    pub fn tallies(&self) -> Vec<Tally> {
        (0..self.attempts.len()).map(|series| self.usual(series, At::NEVER)).collect()
    }
}

/// The pods of a frame that are neither ending nor part of a Job.
fn permanent_pods(frame: Option<&Frame>) -> Vec<&PodState> {
    frame.into_iter().flat_map(|frame| &frame.pods).filter(|pod| pod.is_permanent()).collect()
}

/// Whether the client's name for a replica, such as `db-0` or `db-0.db:5432`, refers to this pod.
fn is_named_after(replica: &str, pod: &PodState) -> bool {
    replica.split(['.', ':']).next() == pod.name.split('.').next()
}

/// The number of pods by which the owners have shrunk. An owner that has grown does not make up for another.
fn scaled_away(before: &[&PodState], after: &[&PodState]) -> usize {
    let owners: BTreeSet<&Option<String>> = before.iter().map(|pod| &pod.owner).collect();
    let size = |pods: &[&PodState], owner: &Option<String>| pods.iter().filter(|pod| pod.owner == *owner).count();
    owners.into_iter().map(|owner| size(before, owner).saturating_sub(size(after, owner))).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::writes::Read;

    #[test]
    fn a_replica_may_change_its_name_or_be_scaled_away_but_not_vanish() {
        let absent = |pods: [&str; 2], reads: [&str; 2]| {
            let pod = |name: &str| PodState {
                name: name.to_owned(),
                owner: Some("db".to_owned()),
                active: true,
                ..PodState::default()
            };
            let frames = pods.map(|names| Frame { pods: names.split(' ').map(pod).collect(), ..Frame::default() }).to_vec();
            let [first, replicas] = reads.map(|names| names.split(' ').map(|name| (name.to_owned(), Vec::new())).collect());
            let writes = Writes { reads: vec![Read { answered: At::ZERO, is_settled: true, replicas }], ..Writes::after(&first) };
            ApplicationHistory { frames, writes, ..ApplicationHistory::default() }.absent_replicas(&[]).join(" ")
        };
        assert_eq!(absent(["a b", "a c"], ["a b", "a c"]), "");
        assert_eq!(absent(["a b", "a c"], ["a b", "a"]), "b");
        assert_eq!(absent(["a b", "a b"], ["10.0.0.1 10.0.0.2", "10.0.0.1 10.0.0.3"]), "");
        assert_eq!(absent(["a b", "a b"], ["10.0.0.1 10.0.0.2", "10.0.0.1"]), "10.0.0.2");
        assert_eq!(absent(["a b c", "a b"], ["a.db b.db c.db", "a.db"]), "b.db");
    }
}
