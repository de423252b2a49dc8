//! Which physical host runs which node, for a cluster that does not run on this computer's own libvirt.
//! A node never changes its host. To empty a host, new nodes are created elsewhere and its own nodes are removed.

use super::membership::slots;
use super::{ClusterSpec, HostName, MAX_ETCD, MAX_WORKERS, NodeName, RemovalError, Role, failure_tolerance};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of hosts of one cluster. The address plan reserves this many gateway addresses.
pub const MAX_HOSTS: u8 = 8;

/// How the nodes of a new cluster are distributed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Strategy {
    /// Over all hosts, so that the cluster survives the loss of one
    Spread,
    /// All on the host with the most unallocated memory
    Whole,
}

/// The hosts of a cluster, and the host of each node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The cluster's hosts. There are at most [`MAX_HOSTS`], including hosts that are being emptied.
    pub hosts: BTreeMap<HostName, PlacedHost>,
    /// The host of each node, including a node that is being removed.
    pub nodes: BTreeMap<NodeName, HostName>,
    /// Largest IP packet between VMs, in bytes.
    pub mtu: u16,
    /// Whether WireGuard encrypts the packets between hosts.
    pub encrypt: bool,
    /// While hosts are being emptied: the size that the cluster had before, and must have afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) size_to_keep: Option<Size>,
}

/// The numbers of controllers and of workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Size {
    pub etcd: u8,
    pub workers: u8,
}

/// What a cluster records about one of its hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedHost {
    /// The failure domain: hosts of one zone may fail together.
    pub zone: HostName,
    /// The number that determines the host's address in the cluster's network. It is below `MAX_HOSTS`.
    pub(crate) slot: u8,
    /// Whether the host stays in the cluster. Only an active host gets new nodes.
    pub state: HostState,
}

/// Whether a host stays in the cluster. This is the user's decision; it does not show whether the host answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HostState {
    /// It keeps its nodes and can get new ones.
    Active,
    /// Its nodes are being replaced by nodes on other hosts.
    Draining,
    /// The user has declared that it is off for good. The other hosts ignore its packets.
    Lost,
}

/// A zone whose failure would cost etcd its quorum.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{zone} would hold {held} of {members} etcd members, but the cluster survives the loss of only {tolerated}")]
pub struct UnsafeZone {
    pub(crate) zone: HostName,
    pub(crate) held: usize,
    pub(crate) members: usize,
    pub(crate) tolerated: usize,
}

/// The next change of a cluster whose hosts are being emptied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Move {
    /// Create a node with this role on an active host.
    Add(Role),
    /// Remove this node, whose host is draining or lost.
    Remove(NodeName),
}

/// Why a host cannot be emptied, or a node cannot be placed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvacuationError {
    /// No active host is left for a new node.
    #[error("the cluster has no other host")]
    NoOtherHost,
    /// One of the host's nodes cannot be removed.
    #[error(transparent)]
    Removal(#[from] RemovalError),
    /// No replacement can be added. Contains the message of [`ClusterSpec::with_one_more`].
    #[error("{0}")]
    Addition(String),
}

/// Memory that no VM has been given, by host, in MiB. Negative on an overcommitted host.
pub type Unallocated = BTreeMap<HostName, i64>;

impl Placement {
    /// A placement without hosts or nodes. `mtu` is the largest IP packet between VMs, in bytes.
    pub fn new(mtu: u16, encrypt: bool) -> Placement {
        Placement { hosts: BTreeMap::new(), nodes: BTreeMap::new(), mtu, encrypt, size_to_keep: None }
    }

    /// Adds a host, unless the cluster has it. Returns `false` if the cluster already has `MAX_HOSTS` others.
    #[must_use]
    pub fn add_host(&mut self, name: &HostName, zone: &HostName) -> bool {
        if !self.hosts.contains_key(name) {
            let Some(slot) = (0..MAX_HOSTS).find(|slot| self.hosts.values().all(|host| host.slot != *slot)) else { return false };
            self.hosts.insert(name.clone(), PlacedHost { zone: zone.clone(), slot, state: HostState::Active });
        }
        true
    }

    pub(crate) fn host_of(&self, node: &NodeName) -> Option<(&HostName, &PlacedHost)> {
        self.hosts.get_key_value(self.nodes.get(node)?)
    }

    /// The nodes of a host, controllers first. Includes a node that is being removed.
    pub fn nodes_on<'a>(&'a self, host: &'a HostName) -> impl Iterator<Item = &'a NodeName> {
        self.nodes.iter().filter(move |(_, own)| *own == host).map(|(node, _)| node)
    }

    fn active_hosts(&self) -> impl Iterator<Item = (&HostName, &PlacedHost)> {
        self.hosts.iter().filter(|(_, host)| host.state == HostState::Active)
    }

    /// The hosts of the nodes with this role that stay, one entry for each node.
    fn staying(&self, role: Role) -> impl Iterator<Item = (&HostName, &PlacedHost)> {
        let hosts = self.nodes.keys().filter(move |node| node.role() == role).filter_map(|node| self.host_of(node));
        hosts.filter(|(_, host)| host.state == HostState::Active)
    }

    /// Chooses the host for a new node. etcd members go to the zone with the fewest of them. Workers go where most memory is
    /// left, once two zones have one.
    fn best_host(&self, role: Role, unallocated: &Unallocated) -> Option<HostName> {
        let zones: BTreeSet<&HostName> = self.staying(role).map(|(_, host)| &host.zone).collect();
        let must_spread = role == Role::Controller || zones.len() < 2;
        let best = self.active_hosts().min_by_key(|(name, host)| {
            let in_zone = self.staying(role).filter(|(_, other)| other.zone == host.zone).count();
            let on_host = self.staying(role).filter(|(other, _)| other == name).count();
            (must_spread.then_some((in_zone, on_host)), Reverse(unallocated.get(*name)))
        });
        best.map(|(name, _)| name.clone())
    }

    /// The zone with too many etcd members, if any. A cluster on a single host makes no promise, so it has none.
    pub fn unsafe_zone(&self) -> Option<UnsafeZone> {
        let mut held: BTreeMap<&HostName, usize> = BTreeMap::new();
        for (_, host) in self.staying(Role::Controller) {
            *held.entry(&host.zone).or_default() += 1;
        }
        let members = held.values().sum();
        let tolerated = failure_tolerance(members);
        let (zone, held) = held.into_iter().min_by_key(|(_, held)| Reverse(*held))?;
        (held > tolerated && self.hosts.len() > 1).then(|| UnsafeZone { zone: zone.clone(), held, members, tolerated })
    }
}

impl ClusterSpec {
    /// All nodes, including one that is being removed.
    fn all_nodes(&self) -> Vec<NodeName> {
        let leaving = self.membership.leaving.iter().map(|leaving| leaving.node.clone());
        self.controllers().into_iter().chain(self.nodes_of(Role::Worker)).chain(leaving).collect()
    }

    /// The hosts that were declared lost, and whose nodes are not all replaced yet.
    pub fn lost_hosts(&self) -> impl Iterator<Item = &HostName> {
        let hosts = self.placement.iter().flat_map(|placement| &placement.hosts);
        hosts.filter(|(_, host)| host.state == HostState::Lost).map(|(name, _)| name)
    }

    /// Whether the node's host was declared lost.
    pub fn is_lost(&self, node: &NodeName) -> bool {
        let host = self.placement.as_ref().and_then(|placement| placement.host_of(node));
        host.is_some_and(|(_, host)| host.state == HostState::Lost)
    }

    /// The nodes that still need a host. Empty for a cluster on this computer's own libvirt.
    pub fn unplaced_nodes(&self) -> Vec<NodeName> {
        let Some(placement) = &self.placement else { return Vec::new() };
        self.all_nodes().into_iter().filter(|node| placement.host_of(node).is_none()).collect()
    }

    /// Chooses a host for every node that has none.
    ///
    /// # Errors
    /// [`EvacuationError::NoOtherHost`] if a node needs a host and none is active.
    pub fn with_nodes_placed(&self, unallocated: &Unallocated) -> Result<ClusterSpec, EvacuationError> {
        let mut spec = self.clone();
        let mut unallocated = unallocated.clone();
        let Some(placement) = &mut spec.placement else { return Ok(spec) };
        for node in self.unplaced_nodes() {
            let host = placement.best_host(node.role(), &unallocated).ok_or(EvacuationError::NoOtherHost)?;
            *unallocated.entry(host.clone()).or_default() -= i64::from(self.vms.memory_mib(node.role()));
            placement.nodes.insert(node, host);
        }
        Ok(spec)
    }

    /// Takes the hosts from `other`, and forgets nodes that this specification does not have.
    pub(super) fn with_placement_of(mut self, other: &ClusterSpec) -> ClusterSpec {
        let mut known = self.placement.take().map(|placement| placement.nodes).unwrap_or_default();
        let nodes = self.all_nodes();
        self.placement = other.placement.clone().map(|placement| {
            known.extend(placement.nodes);
            known.retain(|node, _| nodes.contains(node));
            Placement { nodes: known, ..placement }
        });
        self
    }

    /// Begins to empty a host. A host that is lost stays lost.
    pub fn with_host_state(&self, host: &HostName, state: HostState) -> ClusterSpec {
        let mut spec = self.clone();
        if let Some(placement) = &mut spec.placement
            && let Some(host) = placement.hosts.get_mut(host).filter(|host| host.state != HostState::Lost)
        {
            host.state = state;
            placement.size_to_keep.get_or_insert(Size { etcd: self.etcd, workers: self.workers });
        }
        spec
    }

    /// Lets a host that is being drained keep the nodes that it still has.
    pub fn with_drain_cancelled(&self, host: &HostName) -> ClusterSpec {
        let mut spec = self.clone();
        if let Some(placement) = &mut spec.placement
            && let Some(host) = placement.hosts.get_mut(host).filter(|host| host.state == HostState::Draining)
        {
            host.state = HostState::Active;
            if placement.hosts.values().all(|host| host.state == HostState::Active) {
                placement.size_to_keep = None;
            }
        }
        spec
    }

    /// The next change that empties the hosts which are not active. `None`: they are empty, and the cluster has its old size.
    ///
    /// Lost nodes go first, because etcd accepts no new member while another one is unreachable. A node that still works goes
    /// only after its replacement has joined, so that the cluster survives another failure meanwhile.
    pub fn next_move(&self) -> Option<Move> {
        let size = self.placement.as_ref()?.size_to_keep?;
        for role in [Role::Worker, Role::Controller] {
            if let Some(lost) = self.first_node_on_host_in(HostState::Lost, role) {
                return Some(Move::Remove(lost));
            }
        }
        self.next_move_of(Role::Controller, size.etcd).or_else(|| self.next_move_of(Role::Worker, size.workers))
    }

    /// The next change that takes the nodes of one role off the draining hosts, and leaves `wanted` of them. A node is removed once
    /// its replacement exists, or first if the cluster has no room for one more.
    fn next_move_of(&self, role: Role, wanted: u8) -> Option<Move> {
        let count = self.count_of(role);
        match self.first_node_on_host_in(HostState::Draining, role) {
            Some(node) if count > wanted || count == slots(role) => Some(Move::Remove(node)),
            Some(_) => Some(Move::Add(role)),
            None => (count < wanted).then_some(Move::Add(role)),
        }
    }

    fn first_node_on_host_in(&self, state: HostState, role: Role) -> Option<NodeName> {
        let placement = self.placement.as_ref()?;
        self.nodes_of(role).into_iter().find(|node| placement.host_of(node).is_some_and(|(_, host)| host.state == state))
    }

    /// The specification after all moves, with the emptied hosts still in it.
    ///
    /// # Errors
    /// The [`EvacuationError`] of the first impossible move: a node cannot be removed, or its replacement gets no name or no host.
    pub fn after_all_moves(&self, unallocated: &Unallocated) -> Result<ClusterSpec, EvacuationError> {
        let mut spec = self.settled();
        // Each node is removed and added at most once.
        for _ in 0..2 * (MAX_ETCD + MAX_WORKERS) {
            spec = match spec.next_move() {
                None => break,
                Some(Move::Add(role)) => {
                    spec.with_one_more(role).map_err(EvacuationError::Addition)?.with_nodes_placed(unallocated)?
                }
                Some(Move::Remove(node)) => spec.without(&node, false)?.settled(),
            };
        }
        Ok(spec)
    }

    /// Forgets the hosts that were emptied. Call it when there is no next move.
    pub fn without_emptied_hosts(&self) -> ClusterSpec {
        let mut spec = self.clone();
        if let Some(placement) = &mut spec.placement {
            placement.hosts.retain(|_, host| host.state == HostState::Active);
            placement.size_to_keep = None;
        }
        spec
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::samples::{host, spread};

    /// The hosts of the nodes with this role, in the order of the nodes.
    fn hosts(spec: &ClusterSpec, role: Role) -> String {
        let placement = spec.placement.as_ref().expect("placed");
        spec.nodes_of(role).iter().map(|node| placement.nodes[node].to_string()).collect::<Vec<_>>().join(" ")
    }

    fn unsafe_zone(spec: &ClusterSpec) -> Option<(String, usize, usize)> {
        spec.placement.as_ref()?.unsafe_zone().map(|found| (found.zone.to_string(), found.held, found.tolerated))
    }

    fn moves(mut spec: ClusterSpec) -> Vec<Move> {
        let mut all = Vec::new();
        while let Some(next) = spec.next_move().filter(|_| all.len() < 20) {
            spec = match &next {
                Move::Add(role) => {
                    spec.with_one_more(*role).expect("room").with_nodes_placed(&Unallocated::new()).expect("a host")
                }
                Move::Remove(node) => spec.without(node, false).expect("removable").settled(),
            };
            all.push(next);
        }
        all
    }

    #[test]
    fn three_zones_are_safe_for_every_size_and_two_for_none() {
        for etcd in [3, 5, 7] {
            assert_eq!(unsafe_zone(&spread(etcd, 0, &["a", "b", "c"])), None, "{etcd}");
            let half = usize::try_from(etcd).expect("small") / 2;
            assert_eq!(unsafe_zone(&spread(etcd, 0, &["a", "b"])), Some(("a".to_owned(), half + 1, half)));
        }
        assert_eq!(unsafe_zone(&spread(1, 0, &["a", "b", "c"])), Some(("a".to_owned(), 1, 0)));
        assert_eq!(unsafe_zone(&spread(3, 0, &["a"])), None);
    }

    #[test]
    fn hosts_of_one_zone_count_as_one() {
        assert_eq!(hosts(&spread(3, 0, &["a/shelf", "b/shelf", "c", "d"]), Role::Controller), "a c d");
        assert_eq!(unsafe_zone(&spread(3, 0, &["a/shelf", "b/shelf", "c"])), Some(("shelf".to_owned(), 2, 1)));
    }

    #[test]
    fn workers_use_two_zones_and_then_the_host_with_most_memory() {
        let unallocated = Unallocated::from([(host("a"), 4000), (host("b"), 64_000), (host("c"), 8000)]);
        let spec = ClusterSpec { workers: 4, ..spread(3, 0, &["a", "b", "c"]) }.with_nodes_placed(&unallocated).expect("hosts");
        assert_eq!(hosts(&spec, Role::Worker), "b c b b");
        assert_eq!(hosts(&spec, Role::Controller), "a b c", "existing nodes stay");
    }

    #[test]
    fn a_drained_node_leaves_after_its_replacement_has_joined() {
        let spec = spread(3, 3, &["a", "b", "c", "d"]).with_host_state(&host("a"), HostState::Draining);
        let controller = NodeName::controller(0);
        let worker = NodeName::worker(1);
        assert_eq!(
            moves(spec.clone()),
            [Move::Add(Role::Controller), Move::Remove(controller), Move::Add(Role::Worker), Move::Remove(worker)]
        );
        let end = spec.after_all_moves(&Unallocated::new()).expect("possible");
        assert_eq!((hosts(&end, Role::Controller), end.workers, unsafe_zone(&end)), ("b c d".to_owned(), 3, None));
        let placement = end.without_emptied_hosts().placement.expect("placed");
        assert!(!placement.hosts.contains_key(&host("a")) && placement.nodes_on(&host("a")).next().is_none());
    }

    #[test]
    fn lost_nodes_leave_first_and_their_replacements_get_their_names() {
        let spec = spread(3, 3, &["a", "b", "c"]).with_host_state(&host("b"), HostState::Lost);
        let removals = [Move::Remove(NodeName::worker(1)), Move::Remove(NodeName::controller(1))];
        assert_eq!(moves(spec.clone()), [removals, [Move::Add(Role::Controller), Move::Add(Role::Worker)]].concat());
        let end = spec.after_all_moves(&Unallocated::new()).expect("possible");
        assert_eq!((end.controllers(), unsafe_zone(&end)), (spec.controllers(), Some(("a".to_owned(), 2, 1))));
    }

    #[test]
    fn a_drain_can_be_cancelled_but_a_loss_cannot() {
        let spec = spread(3, 3, &["a", "b", "c"]);
        assert_eq!(spec.with_host_state(&host("a"), HostState::Draining).with_drain_cancelled(&host("a")), spec);
        let lost = spec.with_host_state(&host("a"), HostState::Lost);
        assert_eq!(lost.with_drain_cancelled(&host("a")), lost);
    }

    #[test]
    fn hosts_that_are_lost_together_lose_their_members_before_any_is_replaced() {
        let spec = spread(5, 0, &["a", "b", "c", "d", "e"]);
        let spec = ["a", "b"].iter().fold(spec, |spec, name| spec.with_host_state(&host(name), HostState::Lost));
        let removals = [0, 1].map(|index| Move::Remove(NodeName::controller(index)));
        assert_eq!(moves(spec), [removals, [Move::Add(Role::Controller), Move::Add(Role::Controller)]].concat());
    }

    #[test]
    fn a_full_etcd_cluster_shrinks_before_it_grows() {
        let spec = spread(7, 0, &["a", "b", "c", "d"]).with_host_state(&host("d"), HostState::Draining);
        assert_eq!(moves(spec), [Move::Remove(NodeName::controller(3)), Move::Add(Role::Controller)]);
    }

    #[test]
    fn impossible_moves_are_found_in_advance() {
        let after = |spec: ClusterSpec, state| spec.with_host_state(&host("a"), state).after_all_moves(&Unallocated::new());
        assert_eq!(after(spread(3, 0, &["a"]), HostState::Draining), Err(EvacuationError::NoOtherHost));
        let only = RemovalError::OnlyEtcdMember(NodeName::controller(0));
        assert_eq!(after(spread(1, 0, &["a", "b"]), HostState::Lost), Err(only.into()));
    }

    #[test]
    fn every_step_of_a_change_places_exactly_its_own_nodes() {
        let old = spread(3, 2, &["a", "b", "c"]);
        let grown = ClusterSpec { etcd: 5, control_planes: 5, workers: 3, ..old.clone() };
        let grown = grown.with_nodes_placed(&Unallocated::new()).expect("hosts");
        let shrunk = old.without(&NodeName::worker(0), false).expect("removable");
        for step in [old.steps_to(&grown), old.steps_to(&shrunk), vec![shrunk.settled()]].concat() {
            let placed: BTreeSet<NodeName> = step.placement.as_ref().expect("placed").nodes.keys().cloned().collect();
            assert_eq!(placed, step.all_nodes().into_iter().collect());
        }
    }
}
