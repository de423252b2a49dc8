//! Drills whose targets are whole hosts: which nodes they affect, and their scripts.

use crate::model::drill::{Drill, Fault, FaultTarget, Ports, Shape};
use crate::model::script::Script;
use crate::model::script_actions::{Act, Claim, Direction, Rule};
use ktcw_model::spec::{HostName, NodeName, Role, failure_tolerance};
use rand::Rng;
use rand::seq::IteratorRandom as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A physical host that runs nodes of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HostView {
    pub name: HostName,
    pub nodes: Vec<NodeName>,
    /// Whether a power cut uses the user's command. Otherwise it switches off only the host's VMs.
    pub real_power: bool,
}

impl HostView {
    fn members(&self) -> impl Iterator<Item = &NodeName> {
        self.nodes.iter().filter(|node| node.role() == Role::Controller)
    }

    /// The nodes that certainly exchange packets with other hosts: etcd members, or else kubelets.
    fn talkers(&self) -> Vec<NodeName> {
        if self.members().next().is_some() { self.members().cloned().collect() } else { self.nodes.clone() }
    }
}

/// Why no host can be chosen.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum NoHost {
    #[error("it needs a cluster on several hosts (up --hosts)")]
    TooFew,
    #[error("{host} holds {held} of {members} etcd members, so its failure would cost the quorum")]
    HasQuorum { host: HostName, held: usize, members: usize },
}

/// The nodes of the chosen hosts, and their names. `anchor`: a node that the first host must have; it comes first. `None`: any host.
pub fn choose(
    drill: &Drill,
    hosts: &[HostView],
    anchor: Option<&NodeName>,
    rng: &mut impl Rng,
) -> Result<(Vec<NodeName>, String), NoHost> {
    let candidates = hosts.iter().filter(|host| anchor.is_none_or(|anchor| host.nodes.contains(anchor)));
    let first = candidates.choose(rng).filter(|_| hosts.len() > 1).ok_or(NoHost::TooFew)?;
    let mut nodes = first.nodes.clone();
    nodes.sort_by_key(|node| Some(node) != anchor);
    if drill.target == FaultTarget::TwoHosts {
        let others = hosts.iter().filter(|host| *host != first && host.members().next().is_some());
        let second = others.choose(rng).ok_or(NoHost::TooFew)?;
        return Ok(([nodes, second.nodes.clone()].concat(), format!("{} and {}", first.name, second.name)));
    }
    let (held, members) = (first.members().count(), hosts.iter().flat_map(HostView::members).count());
    match held > failure_tolerance(members) {
        true => Err(NoHost::HasQuorum { host: first.name.clone(), held, members }),
        false => Ok((nodes, first.name.to_string())),
    }
}

/// The script of a fault that `validate` accepts for hosts. `targets`: the nodes that `choose` returned.
pub fn script(fault: &Fault, targets: &[NodeName], hosts: &[HostView]) -> Script {
    let mut chosen: Vec<&HostView> = hosts.iter().filter(|host| host.nodes.iter().any(|node| targets.contains(node))).collect();
    chosen.sort_by_key(|host| targets.first().is_none_or(|first| !host.nodes.contains(first)));
    match (fault, chosen.as_slice()) {
        (Fault::PowerOff {}, [host]) => power_off(host),
        (Fault::Cut { shape: Shape::Isolate, .. }, [host]) => {
            let others = hosts.iter().filter(|other| other != host).flat_map(|other| other.nodes.clone());
            cut(host, &others.collect::<Vec<_>>())
        }
        (Fault::Cut { shape: Shape::Bridge, .. }, [host, other]) => cut(host, &other.nodes),
        (&Fault::Slow { delay_ms, jitter_ms, loss_percent }, &[a, b]) => {
            let ends = [(a, b), (b, a)]
                .into_iter()
                .flat_map(|(from, to)| from.nodes.iter().map(move |node| (node.clone(), to.nodes.clone())));
            let talkers = [a.talkers(), b.talkers()].concat().into_iter();
            Script {
                inject: ends.map(|(node, peers)| Act::SlowLink { node, peers, delay_ms, jitter_ms, loss_percent }).collect(),
                claims: talkers.map(|node| Claim::Slowed { node, delay_ms, jitter_ms, loss_percent }).collect(),
                repair: targets.iter().map(|node| Act::Unslow { node: node.clone() }).collect(),
                ..Script::default()
            }
        }
        _ => Script::default(),
    }
}

fn power_off(target: &HostView) -> Script {
    let (host, nodes, for_real) = (target.name.clone(), target.nodes.clone(), target.real_power);
    let each = || nodes.iter().cloned();
    let mut claims = match for_real {
        true => vec![Claim::HostDown { host: host.clone(), nodes: nodes.clone() }],
        false => each().map(|node| Claim::PoweredOff { node }).collect(),
    };
    claims.extend(target.members().map(|node| Claim::Silent { node: node.clone() }));
    claims.extend(each().map(|node| Claim::Booted { node }));
    let host_on = for_real.then(|| Act::PowerOnHost { host: host.clone(), nodes: nodes.clone() });
    let repair = host_on.into_iter().chain(each().map(|node| Act::PowerOn { node })).collect();
    Script { inject: vec![Act::PowerOffHost { host, nodes, for_real }], claims, repair, ..Script::default() }
}

/// Rules on one side are enough, because they drop packets in both directions. This computer still reaches every node.
fn cut(host: &HostView, peers: &[NodeName]) -> Script {
    let both = |peer: &NodeName| {
        [Direction::In, Direction::Out].map(|direction| Rule { peer: Some(peer.clone()), direction, ports: Ports::All })
    };
    let rules: Vec<Rule> = peers.iter().flat_map(both).collect();
    Script {
        inject: host.nodes.iter().map(|node| Act::Cut { node: node.clone(), rules: rules.clone() }).collect(),
        claims: host.talkers().into_iter().map(|node| Claim::Dropping { node }).collect(),
        repair: host.nodes.iter().map(|node| Act::Uncut { node: node.clone() }).collect(),
        ..Script::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::quorum::without_quorum;
    use crate::model::catalogue::find;
    use ktcw_model::plan::samples::{host, spread};
    use rand::SeedableRng as _;

    fn hosts(names: &[&str]) -> Vec<HostView> {
        let placement = spread(3, 3, names).placement.expect("placed");
        let view = |name: &HostName| HostView {
            name: name.clone(),
            nodes: placement.nodes_on(name).cloned().collect(),
            real_power: false,
        };
        placement.hosts.keys().map(view).collect()
    }

    /// The script if controller-1, on host b, leads.
    fn script_of(name: &str, hosts: &[HostView]) -> Result<Script, NoHost> {
        let (drill, leader) = (find(name).expect("built in"), NodeName::controller(1));
        let (nodes, _) = choose(&drill, hosts, Some(&leader), &mut rand::rngs::StdRng::seed_from_u64(1))?;
        assert_eq!(nodes[0], leader);
        Ok(script(&drill.fault, &nodes, hosts))
    }

    #[test]
    fn a_power_cut_hits_all_nodes_of_one_host_in_one_act() {
        let (mut hosts, nodes) = (hosts(&["a", "b", "c"]), vec![NodeName::controller(1), NodeName::worker(1)]);
        let simulated = script_of("host-power-off", &hosts).expect("a host");
        assert_eq!(simulated.inject, [Act::PowerOffHost { host: host("b"), nodes: nodes.clone(), for_real: false }]);
        assert_eq!(simulated.repair.len(), 2);
        hosts[1].real_power = true;
        let real = script_of("host-power-off", &hosts).expect("a host");
        assert_eq!(real.repair[0], Act::PowerOnHost { host: host("b"), nodes: nodes.clone() });
        assert!(real.claims.contains(&Claim::HostDown { host: host("b"), nodes }) && real.needs_the_host());
    }

    #[test]
    fn an_isolated_host_has_no_quorum_but_both_ends_of_a_cut_link_do() {
        let members: Vec<NodeName> = (0..3).map(NodeName::controller).collect();
        let without = |name| without_quorum(&script_of(name, &hosts(&["a", "b", "c"])).expect("hosts"), &members);
        assert_eq!((without("host-isolated"), without("host-partition")), ([1].into(), [].into()));
    }

    #[test]
    fn a_slow_link_delays_both_directions_between_two_hosts_only() {
        let script = script_of("host-slow-link", &hosts(&["a", "b", "c"])).expect("hosts");
        assert_eq!((script.touches().len(), script.repair.len(), script.claims.len()), (4, 4, 2));
        for act in &script.inject {
            let Act::SlowLink { node, peers, .. } = act else { panic!("{act}") };
            assert!(peers.len() == 2 && !peers.contains(node) && peers.iter().all(|peer| script.touches().contains(peer)));
        }
    }

    #[test]
    fn a_host_that_the_quorum_depends_on_is_refused() {
        assert_eq!(script_of("host-isolated", &hosts(&["a"])), Err(NoHost::TooFew));
        let mut two = hosts(&["a", "b"]);
        let moved = two[0].nodes.remove(0);
        two[1].nodes.push(moved);
        assert_eq!(script_of("host-power-off", &two), Err(NoHost::HasQuorum { host: host("b"), held: 2, members: 3 }));
    }
}
