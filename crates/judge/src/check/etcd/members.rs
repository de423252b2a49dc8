//! What the status samples say about the members: who led when, and when a member was down.

use crate::check::etcd::checker::Restarts;
use crate::history::etcd::Sample;
use crate::history::ops::Member;
use ktcw_adapters::etcd::{Id, Status};
use ktcw_fault::model::clock::{At, Gap};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A leader and its term. A restored cluster has a new cluster ID and starts its terms again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leader {
    pub member: Member,
    pub cluster: Id,
    pub term: u64,
}

impl Leader {
    /// The member, if it reports itself as leader.
    pub(crate) fn of(sample: &Sample) -> Option<Leader> {
        let status = sample.status.as_ref().filter(|status| status.is_leader())?;
        Some(Leader { member: sample.member, cluster: status.cluster, term: status.term })
    }

    /// Whether this is another leadership than `other`: another member, a later term, or another cluster.
    pub(crate) fn is_after(&self, other: &Leader) -> bool {
        self.member != other.member || self.cluster != other.cluster || self.term > other.term
    }
}

/// A period in which a member reported itself as leader without interruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Leadership {
    pub member: Member,
    pub cluster: Id,
    pub term: u64,
    pub from: At,
    pub to: At,
    /// The reported term is too old. etcd reports the term of the last applied entry, and a new leader has not applied one of its
    /// own yet. Detected when a member leads in a term in which it followed another member, and has committed nothing or only
    /// just now. If it keeps committing in that term, it really leads in it.
    pub term_behind: bool,
}

impl Leadership {
    pub(crate) fn leader(&self) -> Leader {
        Leader { member: self.member, cluster: self.cluster, term: self.term }
    }
}

/// A leadership that is being pieced together from the samples of its member.
struct Tenure {
    leadership: Leadership,
    /// The Raft index in its first sample.
    first_index: u64,
    /// When a sample first showed a higher index.
    first_commit: Option<At>,
}

impl Tenure {
    fn begin(sample: &Sample, status: &Status) -> Tenure {
        let leadership = Leadership {
            member: sample.member,
            cluster: status.cluster,
            term: status.term,
            from: sample.at,
            to: sample.at,
            term_behind: false,
        };
        Tenure { leadership, first_index: status.index, first_commit: None }
    }

    /// Whether the member still leads the same cluster, and has not been silent in between.
    fn is_continued_by(&self, at: At, status: &Status, silence: Duration) -> bool {
        status.is_leader() && status.cluster == self.leadership.cluster && at.since(self.leadership.to) <= silence
    }

    fn extend(&mut self, at: At, status: &Status) {
        self.leadership.to = at;
        self.leadership.term = self.leadership.term.max(status.term);
        if status.index > self.first_index {
            self.first_commit.get_or_insert(at);
        }
    }

    /// Decides whether the reported term is too old. `first_followed` is when the member first followed another one in that term.
    fn finish(self, first_followed: Option<At>, silence: Duration) -> Leadership {
        let has_followed = first_followed.is_some_and(|at| at < self.leadership.from);
        let has_barely_committed = self.first_commit.is_none_or(|at| self.leadership.to.since(at) <= silence);
        Leadership { term_behind: has_followed && has_barely_committed, ..self.leadership }
    }
}

/// All leaderships as the members reported them, in chronological order. One ends when its member reports something else, or nothing
/// for longer than `silence`.
pub(crate) fn leaderships(samples: &[Sample], silence: Duration) -> Vec<Leadership> {
    let mut ended: Vec<Tenure> = Vec::new();
    let mut ongoing: BTreeMap<Member, Tenure> = BTreeMap::new();
    // When each member first followed a leader, by member, cluster and term.
    let mut first_followed: BTreeMap<(Member, Id, u64), At> = BTreeMap::new();
    for sample in samples {
        let Some(status) = &sample.status else { continue };
        if let Some(tenure) = ongoing.get_mut(&sample.member)
            && tenure.is_continued_by(sample.at, status, silence)
        {
            tenure.extend(sample.at, status);
            continue;
        }
        ended.extend(ongoing.remove(&sample.member));
        if status.is_leader() {
            ongoing.insert(sample.member, Tenure::begin(sample, status));
        } else if status.leader != Id(0) {
            first_followed.entry((sample.member, status.cluster, status.term)).or_insert(sample.at);
        }
    }
    let mut leaderships = Vec::new();
    for tenure in ended.into_iter().chain(ongoing.into_values()) {
        let Leadership { member, cluster, term, .. } = tenure.leadership;
        leaderships.push(tenure.finish(first_followed.get(&(member, cluster, term)).copied(), silence));
    }
    leaderships.sort_by_key(|leadership| leadership.from);
    leaderships
}

/// When the first leader after `old` was seen, and which member it is.
pub(crate) fn new_leader(samples: &[Sample], old: Option<Leader>, since: At) -> Option<(At, Member)> {
    let mut later = samples.iter().filter(|sample| sample.sent >= since);
    let first = later.find(|sample| Leader::of(sample).is_some_and(|leader| old.is_none_or(|old| leader.is_after(&old))))?;
    Some((first.at, first.member))
}

/// The moment after `since` from which every member responded and followed the final leader.
pub(crate) fn full_membership(samples: &[Sample], members: usize, since: At) -> Option<At> {
    let later: Vec<&Sample> = samples.iter().filter(|sample| sample.sent >= since).collect();
    let final_leader = later.iter().rev().find_map(|sample| sample.status.as_ref())?.leader;
    if final_leader == Id(0) {
        return None;
    }
    let mut last_joined = None;
    for member in 0..members {
        let latest_first = later.iter().rev().filter(|sample| sample.member == member);
        let joined = latest_first.take_while(|sample| votes_under(sample, final_leader)).last()?;
        last_joined = last_joined.max(Some(joined.at));
    }
    last_joined
}

/// Whether the member has answered as a voting member that knows this leader.
fn votes_under(sample: &Sample, leader: Id) -> bool {
    sample.status.as_ref().is_some_and(|status| status.leader == leader && !status.learner)
}

/// State of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// Says that it leads.
    Leader,
    /// Follows a leader.
    Follower,
    /// Has no vote yet.
    Learner,
    /// Responds, but knows no leader.
    Leaderless,
    /// Does not respond.
    Away,
}

/// A period in which a member has one state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Lane {
    /// That state.
    pub condition: Condition,
    /// The term that it reports.
    pub term: u64,
    /// The beginning of the period.
    pub from: At,
    /// Its end.
    pub to: At,
}

impl Condition {
    fn of(status: &Status) -> Condition {
        if status.learner {
            Condition::Learner
        } else if status.is_leader() {
            Condition::Leader
        } else if status.leader == Id(0) {
            Condition::Leaderless
        } else {
            Condition::Follower
        }
    }
}

/// The states of a member from `start` to `end`, without gaps. A status lasts until the next one. If that takes longer than `silence`,
/// the member counts as `Away` in between.
pub(crate) fn lanes(samples: &[Sample], member: Member, start: At, end: At, silence: Duration) -> Vec<Lane> {
    let mut lanes = Vec::new();
    let mut since = start;
    let mut previous: Option<&Status> = None;
    for sample in samples.iter().filter(|sample| sample.member == member && (start..=end).contains(&sample.at)) {
        let Some(status) = &sample.status else { continue };
        // The first status also stands for the time before it.
        append(&mut lanes, Lane::of(previous.or(Some(status)), Gap { from: since, to: sample.at }, silence));
        since = sample.at;
        previous = Some(status);
    }
    append(&mut lanes, Lane::of(previous, Gap { from: since, to: end }, silence));
    lanes
}

impl Lane {
    /// The lane for a period without a response, which begins with this status.
    fn of(status: Option<&Status>, period: Gap, silence: Duration) -> Lane {
        let Gap { from, to } = period;
        match status {
            Some(status) if period.length() <= silence => Lane { condition: Condition::of(status), term: status.term, from, to },
            _ => Lane { condition: Condition::Away, term: 0, from, to },
        }
    }
}

/// Adds a lane unless it is empty. If it has the same state as the last one, it extends that instead.
fn append(lanes: &mut Vec<Lane>, lane: Lane) {
    if lane.to <= lane.from {
        return;
    }
    match lanes.last_mut() {
        Some(last) if last.condition == lane.condition && last.term == lane.term => last.to = lane.to,
        _ => lanes.push(lane),
    }
}

/// When each member responded again after a failure. It may have restarted then.
pub(crate) fn possible_restarts(samples: &[Sample], members: usize, silence: Duration) -> Restarts {
    Restarts((0..members).map(|member| (member, possible_restarts_of(samples, member, silence))).collect())
}

/// Returns both ends of each interruption between two responses of a member, because a restart may have been anywhere in between.
fn possible_restarts_of(samples: &[Sample], member: Member, silence: Duration) -> Vec<At> {
    let mut moments = Vec::new();
    let mut last_response: Option<At> = None;
    let mut has_failed_since = false;
    for sample in samples.iter().filter(|sample| sample.member == member) {
        if sample.status.is_none() {
            has_failed_since = true;
            continue;
        }
        if let Some(last_response) = last_response
            && (has_failed_since || sample.sent.since(last_response) > silence)
        {
            moments.extend([last_response.plus(Duration::from_micros(1)), sample.sent]);
        }
        has_failed_since = false;
        last_response = Some(sample.at);
    }
    moments
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(n: u64) -> At {
        At(n * 1000)
    }

    fn sample(member: Member, at: u64, leader: u64, term: u64) -> Sample {
        let status = Status {
            id: Id(member as u64 + 1),
            cluster: Id(9),
            leader: Id(leader),
            term,
            index: 0,
            revision: 1,
            learner: false,
            db_bytes: 0,
            version: "3.6.16".to_owned(),
            errors: vec![],
        };
        Sample { member, sent: ms(at - 1), at: ms(at), status: Some(status), error: None }
    }

    fn silent(member: Member, at: u64) -> Sample {
        Sample { status: None, error: Some("refused".to_owned()), ..sample(member, at, 0, 0) }
    }

    const SILENCE: Duration = Duration::from_millis(400);

    #[test]
    fn an_outdated_term_of_a_new_leader_is_detected() {
        // Member 1 follows member 0 in term 2, is elected (term still shown as 2), then shows 3.
        let samples =
            [sample(0, 100, 1, 2), sample(1, 110, 1, 2), sample(1, 300, 2, 2), sample(1, 400, 2, 3), sample(0, 410, 2, 2)];
        let led = leaderships(&samples, SILENCE);
        let brief: Vec<(Member, u64, bool)> = led.iter().map(|l| (l.member, l.term, l.term_behind)).collect();
        assert_eq!(brief, [(0, 2, false), (1, 3, false)]);
        let never = leaderships(&samples[..3], SILENCE);
        assert!(never.iter().any(|l| l.member == 1 && l.term_behind));
    }

    fn in_cluster(cluster: u64, mut sample: Sample) -> Sample {
        sample.status.iter_mut().for_each(|status| status.cluster = Id(cluster));
        sample
    }

    #[test]
    fn a_new_leader_is_a_different_member_or_a_reelected_one() {
        let old = |term| Some(Leader { member: 0, cluster: Id(9), term });
        let samples = [sample(0, 100, 1, 2), sample(0, 700, 1, 2), sample(1, 1500, 2, 3)];
        assert_eq!(new_leader(&samples, old(2), ms(200)), Some((ms(1500), 1)));
        assert_eq!(new_leader(&[sample(0, 900, 1, 3)], old(2), ms(200)), Some((ms(900), 0)));
        assert_eq!(new_leader(&samples[..2], old(2), ms(200)), None);
        // A restored cluster starts again at a low term, so every leader in it is new.
        let restored = [sample(0, 300, 1, 7), in_cluster(10, sample(0, 900, 1, 2))];
        assert_eq!(new_leader(&restored, old(7), ms(200)), Some((ms(900), 0)));
    }

    #[test]
    fn terms_of_a_restored_cluster_are_separate() {
        let samples = [
            sample(0, 100, 1, 5),
            sample(1, 100, 1, 5),
            in_cluster(10, sample(0, 300, 2, 5)),
            in_cluster(10, sample(1, 300, 2, 5)),
            in_cluster(10, sample(0, 400, 2, 5)),
        ];
        let led = leaderships(&samples, SILENCE);
        let brief: Vec<(Member, Id, At, bool)> = led.iter().map(|l| (l.member, l.cluster, l.to, l.term_behind)).collect();
        // Following in a term of the old cluster does not make the same term of the new cluster outdated.
        assert_eq!(brief, [(0, Id(9), ms(100), false), (1, Id(10), ms(300), false)]);
        let both = [sample(0, 100, 1, 5), in_cluster(10, sample(0, 300, 1, 2))];
        assert_eq!(leaderships(&both, SILENCE).iter().map(|l| l.term).collect::<Vec<_>>(), [5, 2]);
    }

    #[test]
    fn membership_is_full_when_every_member_keeps_following() {
        let mut samples = vec![sample(0, 100, 1, 2), silent(1, 100), sample(0, 200, 1, 2), sample(1, 250, 0, 2)];
        assert_eq!(full_membership(&samples, 2, ms(0)), None);
        samples.extend([sample(1, 300, 1, 2), sample(1, 350, 1, 2)]);
        assert_eq!(full_membership(&samples, 2, ms(0)), Some(ms(300)));
    }

    #[test]
    fn lanes_have_no_gaps_and_silence_counts_as_away() {
        let samples = [
            sample(0, 100, 1, 2),
            sample(0, 200, 1, 2),
            silent(0, 500),
            sample(0, 2000, 2, 3),
            sample(0, 2100, 2, 3),
            sample(0, 2200, 0, 3),
        ];
        let lanes = lanes(&samples, 0, ms(0), ms(2250), SILENCE);
        let conditions: Vec<Condition> = lanes.iter().map(|lane| lane.condition).collect();
        assert_eq!(conditions, [Condition::Leader, Condition::Away, Condition::Follower, Condition::Leaderless]);
        assert!(lanes.windows(2).all(|pair| pair[0].to == pair[1].from));
        assert_eq!((lanes[0].from, lanes[3].to), (ms(0), ms(2250)));
    }

    #[test]
    fn a_member_that_responds_again_may_have_restarted() {
        let samples = [sample(0, 100, 1, 2), silent(0, 200), sample(0, 300, 2, 3)];
        let restarts = possible_restarts(&samples, 1, SILENCE);
        assert!(restarts.of(0, ms(100)) < restarts.of(0, ms(300)));
    }
}
