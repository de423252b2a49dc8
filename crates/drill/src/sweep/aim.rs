//! Which rows a role gets in a sweep. Replicas with equal labels are not equal if one of them takes the writes, or has the only copy.

use crate::access::pods::view;
use crate::file::drill::Drill;
use k8s_openapi::api::core::v1::Pod;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::{FaultTarget, TargetPod};

/// What the runs of one cell hit.
pub(super) struct Aim<'a> {
    /// The name of its row.
    pub row: String,
    /// The target of its first run.
    pub target: FaultTarget,
    /// See `Cell::turns`.
    pub turns: Vec<FaultTarget>,
    /// The pods that match `target`.
    pub matching: Vec<&'a Pod>,
}

/// A running pod of a role.
struct Member<'a> {
    object: &'a Pod,
    pod: TargetPod,
    keeps_data: bool,
}

impl<'a> Aim<'a> {
    pub(super) fn at_all_workers() -> Aim<'a> {
        Aim::new("all workers".to_owned(), FaultTarget::AllWorkers, Vec::new())
    }

    /// `role`: the label selector of `pods`. `write_pod`: the pod that takes the writes, in any role.
    pub(super) fn at_role(drill: &Drill, fault: &Fault, role: &str, pods: &[&'a Pod], write_pod: Option<&str>) -> Vec<Aim<'a>> {
        if matches!(fault, Fault::Partition { together: true, .. }) {
            let majority = FaultTarget::Replicas { of: role.to_owned(), numbers: (0..=pods.len() / 2).collect() };
            return vec![Aim::new(role.to_owned(), majority, pods.to_vec())];
        }
        let members: Vec<Member> = pods.iter().copied().filter_map(Member::of).collect();
        let writing = members.iter().position(|member| Some(drill.name_of(&member.pod).as_str()) == write_pod);
        match writing {
            _ if members.len() <= 1 => vec![Aim::at_any(fault, role, pods)],
            Some(index) => Aim::at_write_pod_and_others(drill, fault, role, members, index),
            None if write_pod.is_none() && members.iter().any(|member| member.keeps_data) => {
                Aim::at_each_claim(drill, fault, members)
            }
            None => vec![Aim::at_any(fault, role, pods)],
        }
    }

    fn new(row: String, target: FaultTarget, matching: Vec<&'a Pod>) -> Aim<'a> {
        Aim { row, target, turns: Vec::new(), matching }
    }

    /// The seeds of its runs take the pods in turn.
    fn at_any(fault: &Fault, role: &str, pods: &[&'a Pod]) -> Aim<'a> {
        let target = if fault.hits_nodes() { FaultTarget::NodeOf(role.to_owned()) } else { FaultTarget::OnePod(role.to_owned()) };
        Aim::new(role.to_owned(), target, pods.to_vec())
    }

    /// `members` has at least one pod besides the one at `writing`.
    fn at_write_pod_and_others(
        drill: &Drill,
        fault: &Fault,
        role: &str,
        mut members: Vec<Member<'a>>,
        writing: usize,
    ) -> Vec<Aim<'a>> {
        let write_pod = members.remove(writing);
        let mut aims =
            vec![Aim::new("the pod that takes the writes".to_owned(), FaultTarget::PodTakingWrites, vec![write_pod.object])];
        members.retain(|other| other.target(drill, fault) != write_pod.target(drill, fault));
        let turns: Vec<FaultTarget> = members.iter().map(|other| other.target(drill, fault)).collect();
        if let Some(first) = turns.first().cloned() {
            aims.push(Aim { turns, ..Aim::new(format!("another pod of {role}"), first, Vec::new()) });
        }
        aims
    }

    /// A fault for nodes needs only one row for the pods that share a node.
    fn at_each_claim(drill: &Drill, fault: &Fault, members: Vec<Member<'a>>) -> Vec<Aim<'a>> {
        let mut aims: Vec<Aim> = Vec::new();
        for member in members.iter().filter(|member| member.keeps_data) {
            let target = member.target(drill, fault);
            if aims.iter().all(|aim| aim.target != target) {
                aims.push(Aim::new(drill.name_of(&member.pod), target, Vec::new()));
            }
        }
        aims
    }
}

impl<'a> Member<'a> {
    fn of(object: &'a Pod) -> Option<Member<'a>> {
        view(object, true).map(|view| Member { object, keeps_data: view.keeps_data(), pod: view.pod })
    }

    /// Every run starts from the same snapshot, so it can name the pod or its node.
    fn target(&self, drill: &Drill, fault: &Fault) -> FaultTarget {
        match &self.pod {
            pod if fault.hits_nodes() => FaultTarget::Node(pod.node.clone()),
            pod if drill.other_namespaces.is_empty() => FaultTarget::Pod(pod.name.clone()),
            pod => FaultTarget::Pod(format!("{}.{}", pod.name, pod.namespace)),
        }
    }
}
