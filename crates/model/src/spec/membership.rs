//! Nodes added to or removed from a cluster since it was created, and the specifications to apply one after the other to resize
//! it. Nodes keep their names and addresses, so a removal leaves a gap in the numbering.

use super::{ClusterSpec, MAX_ETCD, MAX_WORKERS, NodeName, Role};
use serde::{Deserialize, Serialize};

/// Changes to a cluster's nodes since it was created. Empty for a new cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Membership {
    /// Names of removed nodes that are lower than the highest one in use.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) gaps: Vec<NodeName>,
    /// Controllers that joined a running etcd cluster. The others bootstrapped it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub joined: Vec<NodeName>,
    /// The controller being added; at most an etcd learner so far. Only one at a time, because each one changes the quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joining: Option<NodeName>,
    /// The node being removed. The node lists and counts no longer include it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leaving: Option<Leaving>,
}

/// A node being removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leaving {
    /// The node's name. Its VM and disks may still exist.
    pub node: NodeName,
    /// Whether it runs the control plane.
    pub control_plane: bool,
    /// Whether the removal continues even if its pods cannot be evicted in time.
    pub force: bool,
}

/// Why a node cannot be removed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemovalError {
    /// The cluster has no such node, or the node is already being removed.
    #[error("{0} does not exist")]
    NoSuchNode(NodeName),
    /// The addition or removal of another node must finish first.
    #[error("another node is being added or removed")]
    ChangeInProgress,
    /// The cluster would lose all its data.
    #[error("{0} is the only etcd member and holds all of the cluster's data")]
    OnlyEtcdMember(NodeName),
    /// The cluster would have no API server.
    #[error("{0} runs the only control plane")]
    OnlyControlPlane(NodeName),
}

impl Membership {
    /// Whether there is nothing to record, as in a new cluster.
    pub fn is_empty(&self) -> bool {
        *self == Membership::default()
    }

    /// Whether a node is being added or removed.
    pub fn is_changing(&self) -> bool {
        self.joining.is_some() || self.leaving.is_some()
    }
}

/// The maximum number of nodes with this role. An address is reserved for each.
pub(super) fn slots(role: Role) -> u8 {
    match role {
        Role::Controller => MAX_ETCD,
        Role::Worker => MAX_WORKERS,
    }
}

impl ClusterSpec {
    /// All nodes with this role, in order.
    pub fn nodes_of(&self, role: Role) -> Vec<NodeName> {
        let names = (0..slots(role)).map(|index| NodeName::new(role, index));
        names.filter(|name| !self.membership.gaps.contains(name)).take(self.count_of(role).into()).collect()
    }

    /// The number of nodes with this role.
    pub(super) fn count_of(&self, role: Role) -> u8 {
        match role {
            Role::Controller => self.etcd,
            Role::Worker => self.workers,
        }
    }

    fn leaving_node(&self) -> Option<&NodeName> {
        self.membership.leaving.as_ref().map(|leaving| &leaving.node)
    }

    /// The nodes that run etcd, in order. Includes one that is joining, but not one that is being removed.
    pub fn controllers(&self) -> Vec<NodeName> {
        self.nodes_of(Role::Controller)
    }

    /// Controllers that also run the control plane: the first ones.
    pub fn control_plane_nodes(&self) -> Vec<NodeName> {
        let mut nodes = self.controllers();
        nodes.truncate(self.control_planes.into());
        nodes
    }

    /// Sets the number of nodes with this role. New nodes fill gaps first; the highest nodes are removed first.
    /// Does not mark new controllers as joining; `steps_to` adds them one at a time.
    fn sized(&self, role: Role, count: u8) -> Result<ClusterSpec, String> {
        let mut spec = self.clone();
        let current = match role {
            Role::Controller => std::mem::replace(&mut spec.etcd, count),
            Role::Worker => std::mem::replace(&mut spec.workers, count),
        };
        // The control plane runs on the first controllers, so a new controller in a gap could move it to another node.
        let may_fill_gaps = role == Role::Worker || self.control_planes == self.etcd;
        if may_fill_gaps {
            for _ in current..count {
                if let Some(first) = spec.membership.gaps.iter().position(|gap| gap.role() == role) {
                    spec.membership.gaps.remove(first);
                }
            }
        }
        if role == Role::Controller && self.control_planes == self.etcd {
            spec.control_planes = count;
        }
        if spec.nodes_of(role).len() < count.into() {
            return Err(format!("no free name for another {role}: a cluster has at most {}", slots(role)));
        }
        Ok(spec)
    }

    /// Returns `wanted`, with the nodes that this cluster keeps under their present names.
    pub(super) fn resized(&self, wanted: &ClusterSpec) -> Result<ClusterSpec, String> {
        let sized = self.sized(Role::Controller, wanted.etcd)?.sized(Role::Worker, wanted.workers)?;
        Ok(ClusterSpec { membership: sized.membership, ..wanted.clone() })
    }

    /// Adds a node with this role.
    ///
    /// # Errors
    /// A message for the user if the cluster has the maximum number of such nodes, or no free name for another one.
    pub fn with_one_more(&self, role: Role) -> Result<ClusterSpec, String> {
        match u8::try_from(self.nodes_of(role).len() + 1) {
            Ok(count) if count <= slots(role) => self.sized(role, count),
            _ => Err(format!("a cluster has at most {} {role}s", slots(role))),
        }
    }

    /// Starts the removal of a node, which may still be joining. This only returns a new specification, in which the node is
    /// `leaving` and no longer counted.
    ///
    /// # Errors
    /// A [`RemovalError`] if the node does not exist, is the only etcd member or runs the only control plane, or if another node is
    /// being added or removed. `force` overrides none of these; see [`Leaving::force`].
    pub fn without(&self, node: &NodeName, force: bool) -> Result<ClusterSpec, RemovalError> {
        let role = node.role();
        let nodes = self.nodes_of(role);
        if !nodes.contains(node) {
            return Err(RemovalError::NoSuchNode(node.clone()));
        }
        let is_joining = self.membership.joining.as_ref() == Some(node);
        if self.membership.is_changing() && !is_joining {
            return Err(RemovalError::ChangeInProgress);
        }
        let control_plane = self.control_plane_nodes().contains(node);
        if role == Role::Controller && nodes.len() == 1 {
            return Err(RemovalError::OnlyEtcdMember(node.clone()));
        }
        if control_plane && self.control_planes == 1 {
            return Err(RemovalError::OnlyControlPlane(node.clone()));
        }
        let mut spec = self.clone();
        match role {
            Role::Controller => spec.etcd -= 1,
            Role::Worker => spec.workers -= 1,
        }
        if control_plane {
            spec.control_planes -= 1;
        }
        let membership = &mut spec.membership;
        membership.gaps.push(node.clone());
        membership.gaps.sort();
        membership.joined.retain(|other| other != node);
        membership.joining = None;
        membership.leaving = Some(Leaving { node: node.clone(), control_plane, force });
        // Names after the last node are not gaps.
        let last = nodes.iter().rev().find(|other| *other != node).cloned();
        membership.gaps.retain(|gap| gap.role() != role || last.as_ref().is_some_and(|last| gap < last));
        Ok(spec)
    }

    /// Cancels the removal of a worker. `None` if no worker is being removed.
    pub fn with_leaving_worker_kept(&self) -> Option<ClusterSpec> {
        let mut spec = self.clone();
        let node = spec.membership.leaving.take().map(|leaving| leaving.node).filter(|node| node.role() == Role::Worker)?;
        let workers = [self.nodes_of(Role::Worker), vec![node]].concat();
        let last = workers.iter().map(NodeName::index).max()?;
        spec.workers += 1;
        spec.membership.gaps.retain(|gap| gap.role() != Role::Worker);
        spec.membership.gaps.extend((0..last).map(NodeName::worker).filter(|name| !workers.contains(name)));
        Some(spec)
    }

    /// Treats every controller as an initial etcd member. For bootstrapping etcd again after all its data is lost.
    pub fn as_initial_cluster(&self) -> ClusterSpec {
        let mut spec = self.clone();
        spec.membership.joined.clear();
        spec.membership.joining = None;
        spec
    }

    /// The specification after the current addition or removal has finished.
    pub fn settled(&self) -> ClusterSpec {
        let mut spec = self.clone();
        spec.membership.leaving = None;
        if let Some(node) = spec.membership.joining.take() {
            spec.membership.joined.push(node);
            spec.membership.joined.sort();
        }
        spec.with_placement_of(self)
    }

    /// The specifications to apply, in order, to get from this one to `target`. Never empty.
    ///
    /// An addition or removal that has begun is finished first. Controllers are then added one at a time, each after the previous
    /// one has joined. If `target` removes a node that is still joining, that node does not have to join first, because it may be
    /// unable to.
    pub fn steps_to(&self, target: &ClusterSpec) -> Vec<ClusterSpec> {
        self.membership_steps_to(target).into_iter().map(|step| step.with_placement_of(target)).collect()
    }

    /// The steps of [`ClusterSpec::steps_to`], before they get the placement of `target`.
    fn membership_steps_to(&self, target: &ClusterSpec) -> Vec<ClusterSpec> {
        let cancels_addition = self.membership.joining.is_some() && self.membership.joining.as_ref() == target.leaving_node();
        if cancels_addition {
            return vec![target.clone()];
        }
        let mut steps = Vec::new();
        let mut current = self.clone();
        let continues_removal = self.leaving_node().is_some() && self.leaving_node() == target.leaving_node();
        if continues_removal {
            // `force` may be set now.
            current.membership.leaving.clone_from(&target.membership.leaving);
        }
        // Finish the change that has begun.
        if current.membership.is_changing() {
            steps.push(current.clone());
            current = current.settled();
        }
        if !continues_removal && target.leaving_node().is_some() {
            steps.push(target.clone());
            return steps;
        }
        let existing = current.controllers();
        let new_controllers: Vec<NodeName> = target.controllers().into_iter().filter(|node| !existing.contains(node)).collect();
        if new_controllers.is_empty() {
            let last = target.with_members_of(&current).with_placement_of(target);
            if steps.is_empty() || last != current {
                steps.push(last);
            }
        } else {
            steps.extend(current.steps_adding(&new_controllers, target));
        }
        steps
    }

    /// One step for each new controller, in which it joins etcd. The last step also makes all other changes of `target`, such as
    /// adding workers.
    fn steps_adding(&self, controllers: &[NodeName], target: &ClusterSpec) -> Vec<ClusterSpec> {
        let mut steps = Vec::new();
        let mut current = self.clone();
        for (index, node) in controllers.iter().enumerate() {
            let Ok(mut next) = current.with_one_more(Role::Controller) else { break };
            next.membership.joining = Some(node.clone());
            next.control_planes = target.control_planes.min(next.etcd);
            if index + 1 == controllers.len() {
                next = target.with_members_of(&next);
            }
            current = next.settled();
            steps.push(next);
        }
        steps
    }

    /// This specification with its own gaps, but with the joined, joining and leaving nodes of `other`.
    fn with_members_of(&self, other: &ClusterSpec) -> ClusterSpec {
        let membership = Membership { gaps: self.membership.gaps.clone(), ..other.membership.clone() };
        ClusterSpec { membership, ..self.clone() }
    }

    /// Checks that `membership`, as read from a file, is consistent and fits the node counts. Returns the first problem, if any.
    pub(super) fn membership_problem(&self) -> Option<String> {
        let Membership { gaps, joined, joining, leaving } = &self.membership;
        let controllers = self.controllers();
        for role in [Role::Controller, Role::Worker] {
            let count = self.count_of(role);
            let nodes = self.nodes_of(role);
            if nodes.len() != usize::from(count) {
                return Some(format!("there are too few names for {count} {role}s"));
            }
            if gaps.iter().any(|gap| gap.role() == role && nodes.last().is_none_or(|last| gap > last)) {
                return Some(format!("there is a gap after the last {role}"));
            }
        }
        if !gaps.is_sorted_by(|a, b| a < b) || !joined.is_sorted_by(|a, b| a < b) {
            return Some("a list of nodes is not sorted".to_owned());
        }
        if joined.iter().chain(joining).any(|node| !controllers.contains(node)) {
            return Some("an etcd member that joined is not a controller of the cluster".to_owned());
        }
        if joining.as_ref().is_some_and(|node| joined.contains(node)) {
            return Some("an etcd member is listed both as joining and as joined".to_owned());
        }
        match leaving {
            Some(leaving) if self.nodes_of(leaving.node.role()).contains(&leaving.node) => {
                Some(format!("{} is being removed but is still counted", leaving.node))
            }
            Some(leaving) if leaving.node.index() >= slots(leaving.node.role()) => {
                Some(format!("{} is being removed but was never a valid node", leaving.node))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{RawSpec, validate, validate_existing};
    use proptest::prelude::*;

    fn spec(etcd: u64, workers: u64) -> ClusterSpec {
        validate(&RawSpec { etcd: Some(etcd), workers: Some(workers), ..RawSpec::default() }).expect("valid")
    }

    fn names(spec: &ClusterSpec, role: Role) -> Vec<u8> {
        spec.nodes_of(role).iter().map(NodeName::index).collect()
    }

    #[test]
    fn a_cancelled_removal_restores_the_node_list() {
        let four = crate::plan::samples::plan("lab", 1, 4, crate::plan::Accel::Tcg).spec;
        let with_gap = four.without(&NodeName::worker(2), false).expect("it exists").settled();
        assert_eq!(with_gap.with_leaving_worker_kept(), None);
        for node in with_gap.nodes_of(Role::Worker) {
            let leaving = with_gap.without(&node, false).expect("it exists");
            assert_eq!(leaving.with_leaving_worker_kept().as_ref(), Some(&with_gap), "{node}");
        }
    }

    #[test]
    fn remaining_nodes_keep_their_names_and_a_new_node_fills_the_gap() {
        let two = spec(3, 3).without(&NodeName::worker(1), false).expect("removable");
        assert_eq!(names(&two, Role::Worker), [0, 2]);
        assert_eq!(two.membership.leaving.as_ref().map(|l| l.node.clone()), Some(NodeName::worker(1)));
        let two = two.settled();
        let three = two.with_one_more(Role::Worker).expect("room");
        assert_eq!((names(&three, Role::Worker), three.membership.is_empty()), (vec![0, 1, 2], true));
        let last = spec(3, 3).without(&NodeName::worker(2), false).expect("removable").settled();
        assert!(last.membership.is_empty(), "removing the last worker leaves no gap");
        let none = spec(1, 1).without(&NodeName::worker(0), false).expect("removable").settled();
        assert_eq!((none.workers, none.membership.is_empty()), (0, true));
    }

    #[test]
    fn controllers_are_added_one_at_a_time() {
        let three = spec(3, 1);
        let five = spec(5, 2);
        let target = validate_existing(&RawSpec::from(&five), Some(&three)).expect("valid");
        let steps = three.steps_to(&target);
        let joining: Vec<_> = steps.iter().map(|spec| (spec.etcd, spec.workers, spec.membership.joining.clone())).collect();
        assert_eq!(joining, [(4, 1, Some(NodeName::controller(3))), (5, 2, Some(NodeName::controller(4)))]);
        assert_eq!(steps[1].membership.joined, [NodeName::controller(3)]);
        assert_eq!(steps[1].control_planes, 5, "every controller still runs the control plane");
        // After an interruption the joining controller is added first.
        let again = steps[0].steps_to(&validate_existing(&RawSpec::from(&five), Some(&steps[0])).expect("valid"));
        assert_eq!(again, steps);
        // Growing from one to three goes through two.
        let one = spec(1, 0);
        let sizes: Vec<u8> = one
            .steps_to(&validate_existing(&RawSpec { etcd: Some(3), ..RawSpec::from(&one) }, Some(&one)).expect("valid"))
            .iter()
            .map(|s| s.etcd)
            .collect();
        assert_eq!(sizes, [2, 3]);
        assert_eq!(three.steps_to(&three), std::slice::from_ref(&three), "without changes there is one step");
    }

    #[test]
    fn a_joining_controller_can_be_removed_before_it_has_joined() {
        let three = spec(3, 1);
        let target = validate_existing(&RawSpec::from(&spec(5, 1)), Some(&three)).expect("valid");
        let growing = three.steps_to(&target)[0].clone();
        let newest = NodeName::controller(3);
        assert_eq!(growing.membership.joining.as_ref(), Some(&newest));
        let cancelled = growing.without(&newest, false).expect("removable");
        assert_eq!(cancelled.membership.leaving.as_ref().map(|leaving| &leaving.node), Some(&newest));
        assert_eq!((growing.steps_to(&cancelled), cancelled.membership_problem()), (vec![cancelled.clone()], None));
        assert_eq!(cancelled.settled(), three, "as before the addition");
        assert_eq!(growing.without(&NodeName::controller(0), false), Err(RemovalError::ChangeInProgress));
    }

    #[test]
    fn the_only_etcd_member_and_the_only_control_plane_cannot_be_removed() {
        let first = NodeName::controller(0);
        assert_eq!(spec(1, 1).without(&first, true), Err(RemovalError::OnlyEtcdMember(first.clone())));
        let raw = RawSpec { etcd: Some(3), control_planes: Some(1), ..RawSpec::default() };
        let one_plane = validate(&raw).expect("valid");
        assert_eq!(one_plane.without(&first, true), Err(RemovalError::OnlyControlPlane(first.clone())));
        let smaller = one_plane.without(&NodeName::controller(1), false).expect("it runs no control plane");
        assert_eq!(smaller.control_plane_nodes(), [NodeName::controller(0)]);
        let settled = smaller.settled();
        // The new controller does not fill the gap, because it could then take over the control plane.
        assert_eq!(names(&settled.with_one_more(Role::Controller).expect("room"), Role::Controller), [0, 2, 3]);
        assert_eq!(spec(3, 1).without(&NodeName::worker(4), false), Err(RemovalError::NoSuchNode(NodeName::worker(4))));
    }

    #[test]
    fn an_even_etcd_size_is_valid_only_if_the_cluster_has_it_already() {
        let four = spec(3, 0).with_one_more(Role::Controller).expect("room").settled();
        let raw = RawSpec::from(&four);
        assert!(validate(&raw).is_err());
        assert_eq!(validate_existing(&raw, Some(&four)).expect("unchanged"), four);
        let two = RawSpec { etcd: Some(2), ..raw };
        assert!(validate_existing(&two, Some(&four)).is_err());
    }

    proptest! {
            /// Remaining nodes keep their names, and each specification can be read back.
            #[test]
            fn any_sequence_of_node_changes_gives_a_valid_spec(moves in proptest::collection::vec((any::<bool>(), any::<bool>(), 0u8..9), 0..40)) {
                let mut current = spec(3, 2);
                for (add, worker, index) in moves {
                    let role = if worker { Role::Worker } else { Role::Controller };
                    let before = current.nodes_of(role);
    let node = NodeName::new(role, index); let next = if add { current.with_one_more(role) } else { current.without(&node, false).map_err(|error| error.to_string()) };
                    let Ok(next) = next else { continue };
                    let after = next.nodes_of(role);
                    let same = before.iter().filter(|name| after.contains(name)).count();
                    prop_assert_eq!(same, before.len().min(after.len()));
                    prop_assert_eq!(next.membership_problem(), None);
                    prop_assert_eq!(validate_existing(&RawSpec::from(&next), Some(&next)).expect("valid"), next.clone());
                    current = next.settled();
                    prop_assert_eq!(current.membership_problem(), None);
                }
            }
        }
}
