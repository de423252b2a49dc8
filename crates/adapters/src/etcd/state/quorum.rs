//! Whether etcd has its quorum, for the views of a cluster.

use super::EtcdState;
use ktcw_model::spec::quorum;
use serde::Serialize;

/// What the members' answers say about the quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Standing {
    /// A majority follows a leader.
    Held,
    /// No leader has a majority.
    Lost,
    /// Too few members answer, but one of them still reports a leader. Either it has not noticed the loss yet, or only we are cut off.
    InDoubt,
}

/// etcd's quorum at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Quorum {
    /// Whether there is one.
    pub standing: Standing,
    /// With a quorum, the voters that follow the leader. Without one, the voters that answer.
    pub present: usize,
    /// The voters that etcd lists, or the controllers if no member answers.
    pub voters: usize,
    /// How many voters make a quorum.
    pub needed: usize,
    /// Whether etcd has raised an alarm, and so refuses writes.
    pub has_alarm: bool,
}

impl EtcdState {
    /// Returns `None` if the answers do not show which members are this cluster's.
    pub fn quorum(&self) -> Option<Quorum> {
        let Some(first) = self.clusters.first() else {
            let voters = self.permanent().count();
            return Some(Quorum { standing: Standing::Lost, present: 0, voters, needed: quorum(voters), has_alarm: false });
        };
        let cluster = self.ours().ok().or((self.clusters.len() == 1).then_some(first))?;
        let (standing, present) = match cluster.tolerated_failures() {
            Some(_) => (Standing::Held, cluster.working().count()),
            None if cluster.has_leader() => (Standing::InDoubt, cluster.answering.len()),
            None => (Standing::Lost, cluster.answering.len()),
        };
        let has_alarm = cluster.answering.values().flat_map(|status| &status.errors).any(|error| error.contains("alarm:"));
        Some(Quorum { standing, present, voters: cluster.voter_count(), needed: quorum(cluster.voter_count()), has_alarm })
    }

    /// Whether our cluster is known to have no quorum.
    pub fn has_lost_quorum(&self) -> bool {
        self.quorum().is_some_and(|quorum| quorum.standing == Standing::Lost)
    }
}
