//! The picture of the cluster: a card for each node, and the links between etcd's members.

use crate::facts::Facts;
use crate::links::{Flow, Link};
use ktcw_adapters::etcd::state::Standing;
use ktcw_commands::inspect::top::state::MemberRole;
use ktcw_commands::inspect::top::{Etcd, Node, Reading};
use ktcw_fault::model::act::Act;
use ktcw_inside::mirror::{PodStage, PodSummary};
use ktcw_model::plan::NodePlan;
use ktcw_model::spec::{NodeName, Role};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The halves are sent separately, because the workers are large and change seldom.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(crate) struct Scene {
    pub control: Control,
    pub workers: Arc<Workers>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(crate) struct Control {
    pub headline: Headline,
    pub cards: Vec<Arc<Card>>,
    pub links: Vec<MemberLink>,
    /// What is wrong with etcd's membership.
    pub problems: Vec<String>,
}

#[derive(Debug, Default, PartialEq, Serialize)]
pub(crate) struct Workers {
    pub cards: Vec<Arc<Card>>,
    /// The pods that have no node, or one that the cluster does not have.
    pub homeless: Vec<Arc<PodSummary>>,
    /// Why the pods may be outdated or missing.
    pub caveat: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(crate) struct Headline {
    pub tone: Tone,
    pub text: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Tone {
    Good,
    Warning,
    Bad,
    #[default]
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct MemberLink {
    ends: [NodeName; 2],
    #[serde(flatten)]
    link: Link,
}

#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Card {
    pub name: NodeName,
    /// The state of its VM, if that does not run.
    pub power: Option<String>,
    pub member: Option<Member>,
    pub components: Vec<Component>,
    /// The API's virtual address, if it has that.
    pub address: Option<String>,
    pub kubelet: Option<Kubelet>,
    /// What faults have done to it.
    pub faults: Vec<String>,
    /// What is wrong with it, in a word.
    pub trouble: Option<String>,
}

#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Member {
    pub role: &'static str,
    pub term: Option<u64>,
    /// How many entries of the log it lacks.
    pub lag: Option<u64>,
    pub alarms: Vec<String>,
}

#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Component {
    /// Its systemd unit, without `.service`.
    pub unit: String,
    pub label: String,
    pub tone: Tone,
    pub state: String,
    pub holds_lease: bool,
}

/// What a node has if it runs pods.
#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Kubelet {
    /// Its condition Ready, if the API has answered.
    pub is_ready: Option<bool>,
    pub pods: Vec<Arc<PodSummary>>,
    /// Whether the stored states of its pods may be untrue, because its kubelet cannot report them.
    pub is_in_doubt: bool,
    pub to_api: Link,
    pub to_peers: Link,
}

impl Scene {
    /// What has not changed is shared with `before`, so that the timeline can keep many scenes.
    pub(crate) fn of(facts: &Facts, before: &Scene) -> Scene {
        let mut pods = pods_by_node(facts);
        let mut controllers = Vec::new();
        let mut workers = Vec::new();
        for (planned, seen) in facts.plan.nodes.iter().zip(&facts.state.nodes) {
            let own_pods = pods.remove(&Some(seen.name.as_str())).unwrap_or_default();
            let card = card(facts, planned, seen, own_pods);
            match planned.role {
                Role::Controller => controllers.push(shared(card, before.control.cards.get(controllers.len()))),
                Role::Worker => workers.push(shared(card, before.workers.cards.get(workers.len()))),
            }
        }
        let workers = Workers { cards: workers, homeless: pods.into_values().flatten().collect(), caveat: caveat(facts) };
        let problems = facts.state.etcd_problems.clone();
        Scene {
            control: Control { headline: headline(facts), cards: controllers, links: member_links(facts), problems },
            workers: shared(workers, Some(&before.workers)),
        }
    }

    pub(crate) fn cards(&self) -> impl Iterator<Item = &Arc<Card>> {
        self.control.cards.iter().chain(&self.workers.cards)
    }
}

fn shared<T: PartialEq>(new: T, old: Option<&Arc<T>>) -> Arc<T> {
    old.filter(|old| ***old == new).cloned().unwrap_or_else(|| Arc::new(new))
}

fn pods_by_node(facts: &Facts) -> BTreeMap<Option<&str>, Vec<Arc<PodSummary>>> {
    let mut by_node: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for pod in facts.mirror.pods.values() {
        by_node.entry(pod.node.as_deref()).or_default().push(pod.clone());
    }
    by_node
}

fn caveat(facts: &Facts) -> Option<String> {
    if facts.can_store_reports() {
        return None;
    }
    Some(match &facts.mirror.problem {
        Some(problem) if facts.has_quorum() => format!("The pods cannot be read: {problem}"),
        _ if facts.mirror.keys.is_empty() => "The pods are not known yet.".to_owned(),
        _ => "The pods are shown as etcd last stored them.".to_owned(),
    })
}

fn headline(facts: &Facts) -> Headline {
    let nodes = &facts.state.nodes;
    if let Some(first) = nodes.first().filter(|first| nodes.iter().all(|node| node.is_known_not_to_run() && node.vm == first.vm))
    {
        return Headline { tone: Tone::Unknown, text: format!("all VMs are {}", first.vm) };
    }
    let Some(seen) = &facts.state.quorum else { return Headline { tone: Tone::Unknown, text: "asking the cluster".to_owned() } };
    // The members' own word on a quorum lags behind a fault by an election timeout.
    if seen.is_held() && facts.test_write == Some(false) {
        let mut contradicted = seen.clone();
        contradicted.works = "but a test write has failed";
        return Headline { tone: Tone::Warning, text: contradicted.to_string() };
    }
    let api_answers = facts.state.api_answers();
    let tone = match seen.quorum {
        Some(quorum)
            if quorum.standing == Standing::Held && quorum.present == quorum.voters && !quorum.has_alarm && api_answers =>
        {
            Tone::Good
        }
        Some(quorum) if quorum.standing != Standing::Lost => Tone::Warning,
        _ => Tone::Bad,
    };
    Headline { tone, text: seen.to_string() }
}

fn member_links(facts: &Facts) -> Vec<MemberLink> {
    let members: Vec<&NodeName> = facts.plan.controllers().map(|node| &node.name).collect();
    let mut links = Vec::new();
    for (index, &one) in members.iter().enumerate() {
        for &other in &members[index + 1..] {
            links.push(MemberLink { ends: [one.clone(), other.clone()], link: Link::between(facts, one, other) });
        }
    }
    links
}

fn card(facts: &Facts, planned: &NodePlan, seen: &Node, pods: Vec<Arc<PodSummary>>) -> Card {
    let name = &planned.name;
    let components: Vec<Component> =
        planned.units.iter().map(|unit| component(facts, name, seen, unit)).filter(is_worth_showing).collect();
    let to_api = Link::to_api(facts, name);
    let is_kubelet_down = components.iter().any(|component| component.unit == "kubelet" && component.tone == Tone::Bad);
    let can_report =
        seen.runs() && !is_kubelet_down && to_api.out < Flow::Cut && to_api.back < Flow::Cut && facts.can_store_reports();
    let card = Card {
        name: name.clone(),
        power: seen.is_known_not_to_run().then(|| seen.vm.to_string()),
        member: seen.role().map(|role| member(facts, seen, role)),
        components,
        address: seen.holds_vip.then(|| facts.state.vip.clone()),
        kubelet: planned.has_kubelet().then(|| Kubelet {
            is_ready: seen.ready.value().copied(),
            pods,
            is_in_doubt: !can_report,
            to_api,
            to_peers: Link::to_peers(facts, name),
        }),
        faults: facts.acts().filter(|act| act.nodes().contains(&name)).map(Act::to_string).collect(),
        trouble: None,
    };
    Card { trouble: trouble(&card).map(str::to_owned), ..card }
}

fn trouble(card: &Card) -> Option<&str> {
    let broken = card.components.iter().find(|component| matches!(component.tone, Tone::Bad | Tone::Warning));
    let kubelet = card.kubelet.as_ref();
    let has_unready_pod = kubelet.is_some_and(|kubelet| kubelet.pods.iter().any(|pod| pod.stage == PodStage::Unready));
    (card.power.as_deref())
        .or(broken.map(|component| component.label.as_str()))
        .or(card.faults.first().map(|_| "fault"))
        .or(kubelet.filter(|kubelet| kubelet.is_ready == Some(false)).map(|_| "NotReady"))
        .or(has_unready_pod.then_some("pods"))
}

fn member(facts: &Facts, seen: &Node, role: MemberRole) -> Member {
    let role = match role {
        MemberRole::Leader if facts.state.leader().is_some_and(|newest| newest.term() > seen.term()) => "old leader",
        MemberRole::Leader => "leader",
        MemberRole::Follower => "follower",
        MemberRole::Learner => "learner",
        MemberRole::Leaderless => "no leader",
        MemberRole::Foreign => "other cluster",
        MemberRole::Silent => "silent",
        MemberRole::NotPolled => "unknown",
    };
    let etcd = seen.etcd.value();
    let alarms = etcd.into_iter().flat_map(Etcd::alarms).cloned().collect();
    Member { role, term: etcd.map(|etcd| etcd.term), lag: facts.state.lag(seen), alarms }
}

/// Our own helpers teach nothing about Kubernetes, so they appear only if they have failed.
fn is_worth_showing(component: &Component) -> bool {
    !component.unit.starts_with("ktcw-") || component.tone == Tone::Bad
}

fn component(facts: &Facts, node: &NodeName, seen: &Node, service: &str) -> Component {
    let unit = service.trim_end_matches(".service");
    let is_paused =
        facts.acts().any(|act| matches!(act, Act::Pause { node: hit, process } if hit == node && process.to_string() == unit));
    let systemd = seen.units.value().and_then(|units| units.get(service)).map(String::as_str);
    // A server is asked more often than systemd, so its answer is the newer one.
    let (tone, state) = match (serves(seen, unit), systemd) {
        _ if seen.is_known_not_to_run() => (Tone::Unknown, "its VM does not run"),
        _ if is_paused => (Tone::Bad, "paused"),
        (Some(true), _) | (None, Some("active")) => (Tone::Good, "running"),
        (Some(false), None | Some("active")) => (Tone::Warning, "not ready"),
        (_, Some(state)) => (Tone::Bad, state),
        (None, None) => (Tone::Unknown, "unknown"),
    };
    let label = match unit {
        "kube-apiserver" => "API server",
        "kube-controller-manager" => "manager",
        "kube-scheduler" => "scheduler",
        other => other,
    };
    let holds_lease = facts.state.leases.get(unit).is_some_and(|holder| holder.as_ref() == Some(&seen.name));
    Component { unit: unit.to_owned(), label: label.to_owned(), tone, state: state.to_owned(), holds_lease }
}

/// Whether a component answers as it should. Returns `None` if it was not asked.
fn serves(seen: &Node, unit: &str) -> Option<bool> {
    match unit {
        "etcd" if seen.etcd != Reading::NotPolled => Some(seen.etcd.value().is_some()),
        "kube-apiserver" if seen.api != Reading::NotPolled => Some(seen.api.value().is_some_and(Result::is_ok)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{elect, healthy, power_off, with_fault, without_quorum};

    fn scene(facts: &Facts) -> Scene {
        Scene::of(facts, &Scene::default())
    }

    fn tones(facts: &Facts) -> Vec<Tone> {
        scene(facts).cards().flat_map(|card| &card.components).map(|component| component.tone).collect()
    }

    #[test]
    fn only_what_has_answered_is_good() {
        let mut facts = healthy(3, 2);
        assert!(tones(&facts).iter().all(|tone| *tone == Tone::Good));
        assert_eq!(scene(&facts).control.headline.tone, Tone::Good);
        facts.state.nodes.iter_mut().for_each(Node::clear_readings);
        assert!(!tones(&facts).contains(&Tone::Good));
        assert_ne!(scene(&facts).control.headline.tone, Tone::Good);
    }

    #[test]
    fn a_paused_process_is_not_running_although_systemd_says_so() {
        let facts = with_fault(healthy(3, 2), "pause process=kube-scheduler --target node=controller-1");
        assert_eq!(tones(&facts).iter().filter(|tone| **tone == Tone::Bad).count(), 1);
    }

    #[test]
    fn the_stored_state_of_a_pod_is_in_doubt_unless_its_kubelet_can_report() {
        let doubts = |facts: Facts| -> Vec<bool> {
            scene(&facts).workers.cards.iter().flat_map(|card| &card.kubelet).map(|kubelet| kubelet.is_in_doubt).collect()
        };
        assert_eq!(doubts(healthy(3, 2)), [false, false]);
        assert_eq!(doubts(power_off(healthy(3, 2), "worker-1")), [false, true]);
        assert_eq!(doubts(without_quorum(healthy(3, 2))), [true, true]);
        assert_eq!(doubts(with_fault(healthy(3, 2), "partition from=api --target node=worker-0")), [true, false]);
        assert_eq!(doubts(with_fault(healthy(3, 2), "pause process=kubelet --target node=worker-0")), [true, false]);
        let mut without_api = healthy(3, 2);
        without_api.state.nodes.iter_mut().for_each(|node| node.api = Reading::NoAnswer);
        assert_eq!(doubts(without_api), [true, true]);
    }

    #[test]
    fn the_headline_never_says_that_writes_work_while_a_test_write_fails() {
        let says_so = |test_write| scene(&Facts { test_write, ..healthy(3, 2) }).control.headline.text.contains("writes work");
        assert_eq!([None, Some(true), Some(false)].map(says_so), [true, true, false]);
    }

    #[test]
    fn of_two_leaders_the_one_in_the_earlier_term_is_the_old_one() {
        let cards = scene(&elect(healthy(3, 2))).control.cards;
        let roles: Vec<&str> = cards.iter().flat_map(|card| &card.member).map(|member| member.role).collect();
        assert_eq!(roles, ["leader", "old leader", "follower"]);
    }

    #[test]
    fn an_unchanged_card_is_stored_once() {
        let first = scene(&healthy(3, 2));
        let second = Scene::of(&power_off(healthy(3, 2), "worker-1"), &first);
        let is_shared: Vec<bool> = first.cards().zip(second.cards()).map(|(old, new)| Arc::ptr_eq(old, new)).collect();
        assert_eq!(is_shared, [true, true, true, true, false]);
    }
}
