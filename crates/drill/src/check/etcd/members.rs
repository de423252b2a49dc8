//! What the status samples say about the members: who led when, and when a member was down.

use crate::check::etcd::checker::Restarts;
use crate::history::etcd::Sample;
use crate::history::ops::Member;
use ktcw_adapters::etcd::Id;
use ktcw_fault::model::clock::At;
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

/// All leaderships as the members reported them, in chronological order.
pub(crate) fn leaderships(samples: &[Sample], silence: Duration) -> Vec<Leadership> {
    /// A leadership that may continue, the first index that the member reported, and when the index increased.
    struct Open {
        led: Leadership,
        index: u64,
        committed: Option<At>,
    }
    let mut all: Vec<Open> = Vec::new();
    let mut open: BTreeMap<Member, Open> = BTreeMap::new();
    let mut followed: BTreeMap<(Member, Id, u64), At> = BTreeMap::new();
    for sample in samples {
        let Some(status) = &sample.status else { continue };
        if let Some(Open { led, index, committed }) = open.get_mut(&sample.member) {
            if status.is_leader() && status.cluster == led.cluster && sample.at.since(led.to) <= silence {
                led.to = sample.at;
                led.term = led.term.max(status.term);
                if status.index > *index {
                    committed.get_or_insert(sample.at);
                }
                continue;
            }
            all.extend(open.remove(&sample.member));
        }
        if status.is_leader() {
            let led = Leadership {
                member: sample.member,
                cluster: status.cluster,
                term: status.term,
                from: sample.at,
                to: sample.at,
                term_behind: false,
            };
            open.insert(sample.member, Open { led, index: status.index, committed: None });
        } else if status.leader != Id(0) {
            followed.entry((sample.member, status.cluster, status.term)).or_insert(sample.at);
        }
    }
    all.extend(open.into_values());
    let judged = |Open { led, committed, .. }: Open| {
        let before = followed.get(&(led.member, led.cluster, led.term)).is_some_and(|at| *at < led.from);
        let lags = committed.is_none_or(|at| led.to.since(at) <= silence);
        Leadership { term_behind: before && lags, ..led }
    };
    let mut all: Vec<Leadership> = all.into_iter().map(judged).collect();
    all.sort_by_key(|leadership| leadership.from);
    all
}

/// When the first leader after `old` was seen, and which member it is.
pub(crate) fn new_leader(samples: &[Sample], old: Option<Leader>, since: At) -> Option<(At, Member)> {
    let differs = |sample: &&Sample| Leader::of(sample).is_some_and(|leader| old.is_none_or(|old| leader.is_after(&old)));
    samples.iter().filter(|sample| sample.sent >= since).find(differs).map(|sample| (sample.at, sample.member))
}

/// The moment after `since` from which every member responded and followed the final leader.
pub(crate) fn full_membership(samples: &[Sample], members: usize, since: At) -> Option<At> {
    let after: Vec<&Sample> = samples.iter().filter(|sample| sample.sent >= since).collect();
    let leader =
        after.iter().rev().find_map(|sample| sample.status.as_ref().map(|status| status.leader)).filter(|id| *id != Id(0))?;
    let good = |sample: &Sample| sample.status.as_ref().is_some_and(|status| status.leader == leader && !status.learner);
    let back = (0..members).map(|member| {
        let own: Vec<&&Sample> = after.iter().filter(|sample| sample.member == member).collect();
        let first = own.iter().rposition(|sample| !good(sample)).map_or(0, |bad| bad + 1);
        own.get(first).map(|sample| sample.at)
    });
    back.collect::<Option<Vec<At>>>()?.into_iter().max()
}

/// State of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Condition {
    Leader,
    Follower,
    Learner,
    /// Responds, but knows no leader.
    Leaderless,
    /// Does not respond.
    Away,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Lane {
    pub condition: Condition,
    pub term: u64,
    pub from: At,
    pub to: At,
}

/// The states of a member from `start` to `end`, without gaps. A member counts as `Away` after `silence` without a response.
pub(crate) fn lanes(samples: &[Sample], member: Member, start: At, end: At, silence: Duration) -> Vec<Lane> {
    let mut lanes: Vec<Lane> = Vec::new();
    let mut push = |condition, term, from: At, to: At| {
        if to <= from {
            return;
        }
        match lanes.last_mut() {
            Some(last) if last.condition == condition && last.term == term => last.to = to,
            _ => lanes.push(Lane { condition, term, from, to }),
        }
    };
    let mut last: Option<(At, Condition, u64)> = None;
    for sample in samples.iter().filter(|sample| sample.member == member && sample.at >= start && sample.at <= end) {
        let Some(status) = &sample.status else { continue };
        let condition = match status {
            s if s.learner => Condition::Learner,
            s if s.is_leader() => Condition::Leader,
            s if s.leader == Id(0) => Condition::Leaderless,
            _ => Condition::Follower,
        };
        let (from, was, term) = last.unwrap_or((start, condition, status.term));
        if sample.at.since(from) > silence {
            push(Condition::Away, 0, from, sample.at);
        } else {
            push(was, term, from, sample.at);
        }
        last = Some((sample.at, condition, status.term));
    }
    match last {
        Some((at, condition, term)) if end.since(at) <= silence => push(condition, term, at, end),
        Some((at, ..)) => push(Condition::Away, 0, at, end),
        None => push(Condition::Away, 0, start, end),
    }
    lanes
}

/// When each member responded again after a failure. It may have restarted then.
pub(crate) fn possible_restarts(samples: &[Sample], members: usize, silence: Duration) -> Restarts {
    let mut restarts = Restarts::default();
    for member in 0..members {
        let mut last: Option<At> = None;
        let mut refused = false;
        let mut starts = Vec::new();
        for sample in samples.iter().filter(|sample| sample.member == member) {
            if sample.status.is_none() {
                refused = true;
                continue;
            }
            if let Some(last) = last
                && (refused || sample.sent.since(last) > silence)
            {
                // The restart was somewhere between these two responses.
                starts.extend([last.plus(Duration::from_micros(1)), sample.sent]);
            }
            refused = false;
            last = Some(sample.at);
        }
        restarts.0.insert(member, starts);
    }
    restarts
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::etcd::Status;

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
