//! Answers of healthy and broken clusters, for tests.

use super::{Answer, Asked, Controller, EtcdState};
use crate::etcd::{Id, Member, Status};
use ktcw_model::spec::NodeName;

/// The answers of all controllers, by their index.
#[derive(Debug, Clone)]
pub struct Answers(pub Vec<Asked>);

fn peer_url(index: u8) -> String {
    format!("https://192.0.2.{index}:2380")
}

fn member(index: u8) -> Member {
    let name = NodeName::controller(index).to_string();
    Member { id: Id(u64::from(index) + 1), name, peer_urls: vec![peer_url(index)], client_urls: Vec::new(), learner: false }
}

fn answer(index: u8, cluster: Id, members: Vec<Member>) -> Answer {
    let status = Status {
        id: member(index).id,
        cluster,
        leader: members.first().map_or(Id::NONE, |first| first.id),
        term: 2,
        index: 9,
        revision: 5,
        learner: false,
        db_bytes: 4 << 20,
        version: "3.6.4".to_owned(),
        errors: Vec::new(),
    };
    Answer { status, members }
}

impl Answers {
    /// The ID of the cluster that `healthy` returns.
    pub const OUR_ID: Id = Id(7);

    /// All `count` members follow the first one.
    pub fn healthy(count: u8) -> Answers {
        let asked = (0..count).map(|index| {
            let controller = Controller { node: NodeName::controller(index), peer_url: peer_url(index), is_permanent: true };
            (controller, Ok(answer(index, Self::OUR_ID, (0..count).map(member).collect())))
        });
        Answers(asked.collect())
    }

    /// These members do not answer.
    pub fn silent(mut self, indexes: &[u8]) -> Answers {
        for &index in indexes {
            self.0[usize::from(index)].1 = Err("connection refused".to_owned());
        }
        self
    }

    /// These members answer, but know no leader.
    pub fn leaderless(mut self, indexes: &[u8]) -> Answers {
        for &index in indexes {
            if let Ok(answer) = &mut self.0[usize::from(index)].1 {
                answer.status.leader = Id::NONE;
            }
        }
        self
    }

    /// These members have formed a cluster of their own, with the ID `cluster`.
    pub fn apart(mut self, indexes: &[u8], cluster: Id) -> Answers {
        for &index in indexes {
            self.0[usize::from(index)].1 = Ok(answer(index, cluster, indexes.iter().copied().map(member).collect()));
        }
        // The others elect a new leader if theirs has left.
        let successor = (0..).find(|index| !indexes.contains(index)).map_or(Id::NONE, |index| member(index).id);
        let left: Vec<Id> = indexes.iter().map(|&index| member(index).id).collect();
        for Answer { status, .. } in self.0.iter_mut().flat_map(|(_, answer)| answer) {
            if left.contains(&status.leader) && !left.contains(&status.id) {
                status.leader = successor;
            }
        }
        self
    }

    /// Someone has added a voter that never started.
    pub fn with_unstarted_voter(self) -> Answers {
        self.with_lists(|members| members.push(Member { name: String::new(), ..member(99) }))
    }

    /// Changes the member list of all that answer.
    pub fn with_lists(mut self, change: impl Fn(&mut Vec<Member>)) -> Answers {
        self.0.iter_mut().flat_map(|(_, answer)| answer).for_each(|answer| change(&mut answer.members));
        self
    }

    /// What these answers show.
    pub fn state(self) -> EtcdState {
        self.0.into_iter().collect()
    }
}
