//! The last minutes of the cluster: its scenes, its events in sentences, and the rows of the drawing. Times are cluster time.

use crate::facts::Facts;
use crate::scene::{Card, Scene};
use ktcw_commands::inspect::top::state::{MemberRole, leader_change};
use ktcw_commands::inspect::top::{Node, State};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_inside::mirror::{PodStage, PodSummary};
use ktcw_judge::report::{Bar, Condition, Lane, Row, strip_of};
use ktcw_model::plural::counted;
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// How far back scenes are kept. That is further than the drawing reaches, because a page may stay in the past for a while.
const MEMORY: Duration = Duration::from_secs(300);
const MAX_SCENES: usize = 1000;
const MAX_EVENTS: usize = 200;
/// The drawing begins with this length, and grows to the next.
const MIN_DRAWN: Duration = Duration::from_secs(30);
const MAX_DRAWN: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(crate) struct Timeline {
    now: At,
    /// Each scene with its beginning. There is none for a time in which the cluster was not watched.
    scenes: VecDeque<(At, Option<Arc<Scene>>)>,
    pub events: VecDeque<Event>,
    members: BTreeMap<String, Track<(Condition, u64)>>,
    faults: Track<Vec<String>>,
    test_writes: Track<bool>,
    /// What the next events are found against.
    last: Option<Remembered>,
}

struct Remembered {
    state: State,
    acts: Vec<Act>,
    busy_with: Option<String>,
    test_write: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Event {
    pub at: At,
    pub text: String,
    /// Whether it stands out, as a new leader or a restore does.
    pub is_major: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct Drawing {
    from: At,
    to: At,
    now: At,
    svg: String,
}

/// The values that something has had, each with its time.
struct Track<T> {
    spans: VecDeque<(Gap, T)>,
    /// Whether the last span goes on.
    is_open: bool,
}

impl<T> Default for Track<T> {
    fn default() -> Self {
        Track { spans: VecDeque::new(), is_open: false }
    }
}

impl<T: PartialEq> Track<T> {
    fn note(&mut self, now: At, value: Option<T>) {
        let open = self.spans.back_mut().filter(|_| self.is_open);
        let goes_on = open.is_some_and(|(time, last)| {
            time.to = now;
            Some(&*last) == value.as_ref()
        });
        self.is_open = value.is_some();
        self.spans.extend(value.filter(|_| !goes_on).map(|value| (Gap { from: now, to: now }, value)));
        while self.spans.pop_front_if(|(time, _)| now.since(time.to) > MAX_DRAWN).is_some() {}
    }

    fn since(&self, start: At) -> impl Iterator<Item = (Gap, &T)> {
        self.spans.iter().filter(move |(time, _)| time.to >= start).map(|(time, value)| (*time, value))
    }
}

impl Timeline {
    pub(crate) fn now(&self) -> At {
        self.now
    }

    pub(crate) fn advance(&mut self, elapsed: Duration) {
        self.now = self.now.plus(elapsed);
        let horizon = self.now.minus(MEMORY);
        // A scene lasts until the next one begins.
        while self.scenes.len() > MAX_SCENES || self.scenes.get(1).is_some_and(|(begun, _)| *begun < horizon) {
            self.scenes.pop_front();
        }
    }

    /// Records the present.
    pub(crate) fn add(&mut self, facts: &Facts) -> Arc<Scene> {
        let before = self.scene_at(self.now);
        let scene = Scene::of(facts, before.as_deref().unwrap_or(&Scene::default()));
        let about_leader = self.last.as_ref().and_then(|last| leader_change(&last.state, &facts.state));
        let mut sentences = self.changes(facts);
        let scene = match before {
            Some(before) if *before == scene => before,
            _ => {
                sentences.extend(before.iter().flat_map(|before| scene_changes(before, &scene)));
                let scene = Arc::new(scene);
                self.scenes.push_back((self.now, Some(scene.clone())));
                scene
            }
        };
        for text in sentences {
            let is_major = about_leader.as_ref() == Some(&text);
            self.tell(text, is_major);
        }
        self.members.retain(|name, _| facts.state.nodes.iter().any(|node| node.name == *name));
        for node in facts.state.nodes.iter().filter(|node| node.member) {
            self.members.entry(node.name.clone()).or_default().note(self.now, condition(node));
        }
        let faults: Vec<String> = facts.acts().map(Act::to_string).collect();
        self.faults.note(self.now, (!faults.is_empty()).then_some(faults));
        self.test_writes.note(self.now, facts.test_write);
        scene
    }

    /// Records that nothing is known about the present. What is seen afterwards is not compared with what was before.
    pub(crate) fn interrupt(&mut self) {
        if self.last.take().is_some() {
            self.scenes.push_back((self.now, None));
        }
        self.members.values_mut().for_each(|track| track.note(self.now, None));
        self.faults.note(self.now, None);
        self.test_writes.note(self.now, None);
    }

    pub(crate) fn tell(&mut self, text: String, is_major: bool) {
        self.events.push_back(Event { at: self.now, text, is_major });
        if self.events.len() > MAX_EVENTS {
            self.events.pop_front();
        }
    }

    /// Describes what has changed since the last call.
    fn changes(&mut self, facts: &Facts) -> Vec<String> {
        // `top` names whole faults and drills. We name their single acts.
        let state = State { open: Vec::new(), ..facts.state.clone() };
        let acts: Vec<Act> = facts.acts().cloned().collect();
        let busy_with = facts.busy_with().filter(|command| !command.starts_with("fault ")).map(str::to_owned);
        let Some(last) = self.last.take() else {
            self.last = Some(Remembered { state, acts, busy_with, test_write: facts.test_write });
            return Vec::new();
        };
        let mut sentences = Vec::from_iter(
            busy_with.iter().filter(|_| busy_with != last.busy_with).map(|command| format!("the command `{command}` has begun")),
        );
        sentences.extend(acts.iter().filter(|act| !last.acts.contains(act)).map(|act| format!("fault: {act}")));
        sentences.extend(last.acts.iter().filter(|act| !acts.contains(act)).map(|act| format!("repaired: {act}")));
        match (last.test_write, facts.test_write) {
            (None | Some(true), Some(false)) => sentences.push("test writes fail".to_owned()),
            (Some(false), Some(true)) => sentences.push("test writes succeed again".to_owned()),
            _ => {}
        }
        let mut state = state.after(&last.state);
        sentences.extend(state.events.drain(..).map(|(_, text)| text));
        self.last = Some(Remembered { state, acts, busy_with, test_write: facts.test_write });
        sentences
    }

    /// Returns `None` if that moment is forgotten, or the cluster was not watched then.
    pub(crate) fn scene_at(&self, at: At) -> Option<Arc<Scene>> {
        self.scenes.iter().rfind(|(begun, _)| *begun <= at)?.1.clone()
    }

    pub(crate) fn drawing(&self) -> Drawing {
        let period = Gap { from: self.now.minus(MAX_DRAWN), to: self.now.max(At::after(MIN_DRAWN)) };
        let mut rows = Vec::new();
        for (name, track) in &self.members {
            let lanes =
                track.since(period.from).map(|(time, &(condition, term))| Lane { from: time.from, to: time.to, condition, term });
            rows.push(Row::of_member(name, &lanes.collect::<Vec<_>>()));
        }
        let faults = self.faults.since(period.from).map(|(time, acts)| fault_bar(time, acts));
        rows.push(Row::new("faults", faults));
        rows.push(Row::new("test writes", self.test_writes.since(period.from).map(|(time, &is_ok)| write_bar(time, is_ok))));
        Drawing { from: period.from, to: period.to, now: self.now, svg: strip_of(period, &rows) }
    }
}

fn fault_bar(time: Gap, acts: &[String]) -> Bar {
    Bar { time, class: "ink", tooltip: acts.join("; "), label: Some(counted(acts.len(), "fault")) }
}

fn write_bar(time: Gap, has_succeeded: bool) -> Bar {
    let (class, word) = if has_succeeded { ("good", "succeed") } else { ("bad", "fail") };
    Bar { time, class, tooltip: format!("writes {word}"), label: Some(word.to_owned()) }
}

/// The condition of a node's member, and its term.
fn condition(node: &Node) -> Option<(Condition, u64)> {
    let condition = match node.role()? {
        MemberRole::Leader => Condition::Leader,
        MemberRole::Follower => Condition::Follower,
        MemberRole::Learner => Condition::Learner,
        MemberRole::Leaderless => Condition::Leaderless,
        MemberRole::NotPolled if !node.is_known_not_to_run() => return None,
        MemberRole::NotPolled | MemberRole::Silent | MemberRole::Foreign => Condition::Away,
    };
    Some((condition, node.term()))
}

/// Describes the changes that `top` does not see.
fn scene_changes(before: &Scene, now: &Scene) -> Vec<String> {
    let changed = before.cards().zip(now.cards()).filter(|(old, new)| !Arc::ptr_eq(old, new));
    let mut sentences = Vec::new();
    for (old, new) in changed {
        sentences.extend(pod_change(old, new, [PodStage::Ready, PodStage::Unready], "no longer ready"));
        sentences.extend(pod_change(old, new, [PodStage::Unready, PodStage::Ready], "ready"));
    }
    sentences
}

/// Describes the pods of a node that have gone from one stage to another.
fn pod_change(before: &Card, now: &Card, [from, to]: [PodStage; 2], result: &str) -> Option<String> {
    let old = &before.kubelet.as_ref()?.pods;
    let was_there =
        |pod: &PodSummary| old.iter().any(|it| it.stage == from && it.name == pod.name && it.namespace == pod.namespace);
    let changed: Vec<_> = now.kubelet.as_ref()?.pods.iter().filter(|pod| pod.stage == to && was_there(pod)).collect();
    match changed.as_slice() {
        [] => None,
        [pod] => Some(format!("pod {} on {} is {result}", pod.name, now.name)),
        pods => Some(format!("{} on {} are {result}", counted(pods.len(), "pod"), now.name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{election, healthy, power_off, unready_pods};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    fn sentences(timeline: &Timeline) -> Vec<&str> {
        timeline.events.iter().map(|event| event.text.as_str()).collect()
    }

    #[test]
    fn an_election_is_told_and_can_be_seen_again() {
        let mut timeline = Timeline::default();
        for (elapsed, facts) in election() {
            timeline.advance(elapsed);
            timeline.add(&facts);
        }
        assert!(sentences(&timeline).contains(&"fault: kill etcd on controller-1"));
        assert!(
            sentences(&timeline).contains(&"controller-0 was elected in term 4, after 1.4 s without a leader"),
            "{:?}",
            sentences(&timeline)
        );
        let role = |at| timeline.scene_at(at).unwrap().control.cards[1].member.as_ref().unwrap().role;
        assert_eq!([role(At::after(Duration::from_secs(1))), role(timeline.now())], ["leader", "silent"]);
    }

    #[test]
    fn nothing_is_shown_or_compared_across_an_interruption() {
        let mut timeline = Timeline::default();
        timeline.add(&healthy(3, 2));
        timeline.interrupt();
        assert_eq!(timeline.scene_at(timeline.now()), None);
        timeline.add(&power_off(healthy(3, 2), "worker-0"));
        assert_eq!(sentences(&timeline), Vec::<&str>::new());
        timeline.add(&unready_pods(power_off(healthy(3, 2), "worker-0"), "worker-0"));
        assert_eq!(sentences(&timeline), ["3 pods on worker-0 are no longer ready"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 4, ..ProptestConfig::default() })]

        #[test]
        fn memory_is_bounded_however_long_it_runs(steps in proptest::collection::vec((0..3usize, 200..400u64), 2500)) {
            let states = [healthy(1, 1), power_off(healthy(1, 1), "controller-0"), power_off(healthy(1, 1), "worker-0")];
            let mut timeline = Timeline::default();
            for (state, millis) in steps {
                timeline.advance(Duration::from_millis(millis));
                let scene = timeline.add(&Facts { test_write: Some(state == 0), ..states[state].clone() });
                prop_assert_eq!(timeline.scene_at(timeline.now()), Some(scene));
            }
            prop_assert!(timeline.scenes.len() <= MAX_SCENES + 1 && timeline.events.len() <= MAX_EVENTS);
            prop_assert!(timeline.test_writes.spans.len() <= 601 && timeline.members["controller-0"].spans.len() <= 601);
            prop_assert_eq!(timeline.scene_at(At::ZERO), None);
        }
    }
}
