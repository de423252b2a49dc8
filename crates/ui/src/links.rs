//! The state of the links between nodes. It follows from the faults in the journal; no packet is sent to measure it.

use crate::facts::Facts;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::fault::{Direction, Ports, Side};
use ktcw_fault::model::packets::Rule;
use ktcw_model::spec::NodeName;
use serde::Serialize;

/// What happens to packets in one direction. Of several, the last in this order counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Flow {
    Whole,
    /// A lab's faults are not in the journal.
    Unknown,
    Slow,
    Cut,
    /// The VM at one end does not run.
    Down,
}

/// Both directions of a link, as seen from its first end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Link {
    pub out: Flow,
    pub back: Flow,
}

impl Link {
    pub(crate) fn between(facts: &Facts, one: &NodeName, other: &NodeName) -> Link {
        Link { out: flow(facts, one, Some(other)), back: flow(facts, other, Some(one)) }
    }

    /// The link from a node with a kubelet to the API's virtual address.
    pub(crate) fn to_api(facts: &Facts, node: &NodeName) -> Link {
        let holder = facts.nodes().find(|(name, seen)| seen.holds_vip && *name != node);
        let link = holder.map_or_else(|| Link::to_anyone(facts, node), |(holder, _)| Link::between(facts, node, holder));
        link.with_partitions(facts, node, Side::Api)
    }

    /// The link from a node with a kubelet to the other such nodes and their pods.
    pub(crate) fn to_peers(facts: &Facts, node: &NodeName) -> Link {
        Link::to_anyone(facts, node).with_partitions(facts, node, Side::Peers)
    }

    fn to_anyone(facts: &Facts, node: &NodeName) -> Link {
        Link { out: flow(facts, node, None), back: without_faults(facts, [node]) }
    }

    fn with_partitions(mut self, facts: &Facts, node: &NodeName, side: Side) -> Link {
        for act in facts.acts() {
            let Act::Partition(barrier) = act else { continue };
            if barrier.node != *node || barrier.from != side {
                continue;
            }
            if barrier.direction != Some(Direction::In) {
                self.out = self.out.max(Flow::Cut);
            }
            if barrier.direction != Some(Direction::Out) {
                self.back = self.back.max(Flow::Cut);
            }
        }
        self
    }
}

/// The flow from one node to another. Without a receiver, only what affects all of the sender's packets counts.
fn flow(facts: &Facts, sender: &NodeName, receiver: Option<&NodeName>) -> Flow {
    let effects = facts.acts().filter_map(|act| effect(act, sender, receiver));
    effects.fold(without_faults(facts, std::iter::once(sender).chain(receiver)), Flow::max)
}

fn without_faults<'a>(facts: &Facts, ends: impl IntoIterator<Item = &'a NodeName>) -> Flow {
    let has_dead_end = ends.into_iter().filter_map(|end| facts.node(end)).any(|end| end.is_known_not_to_run());
    if has_dead_end {
        Flow::Down
    } else if facts.has_open_lab() {
        Flow::Unknown
    } else {
        Flow::Whole
    }
}

fn effect(act: &Act, sender: &NodeName, receiver: Option<&NodeName>) -> Option<Flow> {
    match (act, receiver) {
        (Act::Slow { node, .. }, _) if node == sender => Some(Flow::Slow),
        (Act::SlowLink { node, peers, .. }, Some(receiver)) if node == sender && peers.contains(receiver) => Some(Flow::Slow),
        (Act::Cut { node, rules }, Some(receiver)) if node == sender && drops(rules, Direction::Out, receiver) => Some(Flow::Cut),
        (Act::Cut { node, rules }, Some(receiver)) if node == receiver && drops(rules, Direction::In, sender) => Some(Flow::Cut),
        _ => None,
    }
}

fn drops(rules: &[Rule], direction: Direction, peer: &NodeName) -> bool {
    rules.iter().any(|rule| rule.direction == direction && rule.ports != Ports::Client && rule.peer.as_ref() == Some(peer))
}

#[cfg(test)]
mod tests {
    use super::Flow::{Cut, Down, Slow, Unknown, Whole};
    use super::*;
    use crate::samples::{blind, healthy, power_off, with_fault};

    #[test]
    fn each_fault_shows_on_its_links_and_in_its_direction() {
        let [a, b, c] = [0, 1, 2].map(NodeName::controller);
        for (fault, a_to_b, b_to_a, b_to_c) in [
            ("cut shape=isolate --target node=controller-0", Cut, Cut, Whole),
            ("cut shape=mute --target node=controller-0", Cut, Whole, Whole),
            ("cut shape=deaf --target node=controller-0", Whole, Cut, Whole),
            ("cut shape=isolate ports=client --target node=controller-0", Whole, Whole, Whole),
            ("cut shape=bridge --target link=controller-1,controller-0", Cut, Cut, Whole),
            ("slow delay_ms=100 --target link=controller-0,controller-1", Slow, Slow, Whole),
            ("slow delay_ms=100 --target node=controller-1", Whole, Slow, Slow),
        ] {
            let facts = with_fault(healthy(3, 2), fault);
            assert_eq!(Link::between(&facts, &a, &b), Link { out: a_to_b, back: b_to_a }, "{fault}");
            assert_eq!(Link::between(&facts, &b, &c).out, b_to_c, "{fault}");
        }
    }

    #[test]
    fn a_partition_cuts_only_its_side_of_its_worker() {
        let facts = with_fault(healthy(3, 2), "partition from=peers direction=in --target node=worker-0");
        let whole = Link { out: Whole, back: Whole };
        assert_eq!(Link::to_peers(&facts, &NodeName::worker(0)), Link { out: Whole, back: Cut });
        assert_eq!(Link::to_api(&facts, &NodeName::worker(0)), whole);
        assert_eq!(Link::to_peers(&facts, &NodeName::worker(1)), whole);
    }

    #[test]
    fn no_link_is_called_whole_in_a_lab_or_without_power() {
        let worker = NodeName::worker(0);
        assert_eq!(Link::to_api(&blind(healthy(3, 2)), &worker).out, Unknown);
        assert_eq!(Link::to_api(&power_off(healthy(3, 2), "worker-0"), &worker), Link { out: Down, back: Down });
    }
}
