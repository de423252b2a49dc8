//! Which rows a fault gets in a sweep. Replicas with equal labels are not equal if one of them takes the writes, or has the only
//! copy.

use crate::access::pods::{view_among, view_of_match};
use crate::file::drill::Drill;
use crate::roles::roles;
use k8s_openapi::api::core::v1::Pod;
use ktcw_fault::choose::choose;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::{FaultTarget, TargetPod};
use ktcw_fault::model::view::ClusterView;
use std::collections::BTreeSet;

/// What the runs of one cell hit.
pub(super) struct Aim<'a> {
    /// The name of its row.
    pub row: String,
    /// The target of its first run.
    pub target: FaultTarget,
    /// The targets that its runs take in turn. It is empty if they all have `target`.
    pub turns: Vec<FaultTarget>,
    /// The pods that match `target`.
    matching: Vec<&'a Pod>,
}

/// A running pod.
struct RunningPod<'a> {
    object: &'a Pod,
    pod: TargetPod,
    keeps_data: bool,
}

/// Chooses the rows of a sweep for the application as the snapshot has it.
pub(super) struct AimPlanner<'a> {
    drill: &'a Drill,
    pods: &'a [Pod],
    cluster: &'a ClusterView,
    write_pod: Option<&'a str>,
    /// How many pods have a claim.
    data_pods: usize,
}

impl<'a> Aim<'a> {
    fn new(row: &str, target: FaultTarget, matching: Vec<&'a Pod>) -> Aim<'a> {
        Aim { row: row.to_owned(), target, turns: Vec::new(), matching }
    }
}

fn running_pods<'a>(pods: impl IntoIterator<Item = &'a Pod>) -> Vec<RunningPod<'a>> {
    let running = pods.into_iter().filter_map(|object| Some((object, view_of_match(object)?)));
    running.map(|(object, view)| RunningPod { object, keeps_data: view.keeps_data(), pod: view.pod }).collect()
}

fn forms_groups(fault: &Fault) -> bool {
    matches!(fault, Fault::Partition { together: true, .. })
}

impl<'a> AimPlanner<'a> {
    pub(super) fn new(drill: &'a Drill, pods: &'a [Pod], cluster: &'a ClusterView, write_pod: Option<&'a str>) -> AimPlanner<'a> {
        let data_pods = running_pods(pods).iter().filter(|member| member.keeps_data).count();
        AimPlanner { drill, pods, cluster, write_pod, data_pods }
    }

    /// Returns the rows of one fault: one or more for each role, and for a power cut also one for all workers together.
    pub(super) fn aims(&self, fault: &Fault) -> Vec<Aim<'a>> {
        let mut roles = roles(self.pods);
        let mut aims = Vec::from_iter(self.at_all_claims_in_one_run(fault));
        if !aims.is_empty() {
            roles.retain(|_, pods| !running_pods(pods.iter().copied()).iter().all(|member| member.keeps_data));
        }
        aims.extend(roles.into_iter().flat_map(|(role, pods)| self.at_role(fault, &role, pods)));
        let nodes: BTreeSet<_> = running_pods(self.pods).into_iter().map(|member| member.pod.node).collect();
        if fault.is_cut() && nodes.len() > 1 {
            aims.push(Aim::new("all workers", FaultTarget::AllWorkers, Vec::new()));
        }
        aims
    }

    /// Returns why the fault cannot affect the target that this seed chooses, or `None` if it can.
    pub(super) fn obstacle(&self, fault: &Fault, aim: &Aim, seed: u64) -> Option<String> {
        let pods = self.pods.iter().filter_map(|pod| view_among(pod, &aim.matching)).collect();
        let cluster = ClusterView { pods, ..self.cluster.clone() };
        match choose(&self.drill.request(fault, &aim.target), &cluster, seed) {
            Ok(chosen) => {
                fault.kind().applies(&chosen, &cluster).err().map(|why| why.message).or_else(|| self.why_skipped(fault))
            }
            Err(why) => Some(why.to_string()),
        }
    }

    /// Returns why a fault that would have an effect is left out all the same.
    fn why_skipped(&self, fault: &Fault) -> Option<String> {
        self.drill.search.why_no_volume_is_lost(self.data_pods).filter(|_| fault.loses_volumes()).map(str::to_owned)
    }

    /// Returns a row whose single run hits each pod with a claim in turn. Each run creates the client's queue or stream again,
    /// maybe on another broker, so one run for each pod could miss it every time. Returns `None` if the place of the data is
    /// known, or if the fault does not apply to all of these pods.
    fn at_all_claims_in_one_run(&self, fault: &Fault) -> Option<Aim<'a>> {
        // A run loses only one volume, because a replica may be ready long before it has copied the data again.
        if fault.loses_volumes() {
            return None;
        }
        let is_needed = self.drill.client.is_some() && self.write_pod.is_none() && self.data_pods > 1 && !forms_groups(fault);
        let aim = Aim::new("each pod with a claim", FaultTarget::EachDataNode, Vec::new());
        (is_needed && (0..self.data_pods as u64).all(|seed| self.obstacle(fault, &aim, seed).is_none())).then_some(aim)
    }

    /// Returns the rows for the `pods` of one role, whose label selector is `role`. Replicas share a row, unless one of them is
    /// known to take the writes, or they have claims and any of them might.
    fn at_role(&self, fault: &Fault, role: &str, pods: Vec<&'a Pod>) -> Vec<Aim<'a>> {
        if forms_groups(fault) {
            let majority = FaultTarget::Replicas { of: role.to_owned(), numbers: (0..=pods.len() / 2).collect() };
            return vec![Aim::new(role, majority, pods)];
        }
        let mut members = running_pods(pods.iter().copied());
        let has_several = members.len() > 1;
        let writing = members.iter().position(|member| Some(self.drill.name_of(&member.pod).as_str()) == self.write_pod);
        if let Some(index) = writing
            && (has_several || self.data_pods > 1)
        {
            let write_pod = members.remove(index);
            return self.at_write_pod_and_others(fault, role, &write_pod, &members);
        }
        if has_several && self.write_pod.is_none() && members.iter().any(|member| member.keeps_data) {
            return self.at_each_claim(fault, &members);
        }
        // The seeds of its runs take the pods in turn.
        let any = if fault.hits_nodes() { FaultTarget::NodeOf(role.to_owned()) } else { FaultTarget::OnePod(role.to_owned()) };
        vec![Aim::new(role, any, pods)]
    }

    /// Returns a row for the pod that takes the writes, and one whose runs take the other pods of its role in turn.
    fn at_write_pod_and_others(
        &self,
        fault: &Fault,
        role: &str,
        write_pod: &RunningPod<'a>,
        others: &[RunningPod],
    ) -> Vec<Aim<'a>> {
        let mut aims = vec![Aim::new("the pod that takes the writes", FaultTarget::PodTakingWrites, vec![write_pod.object])];
        let mut turns: Vec<FaultTarget> = others.iter().map(|other| self.target(fault, other)).collect();
        turns.retain(|target| *target != self.target(fault, write_pod));
        if let Some(first) = turns.first().cloned() {
            aims.push(Aim { turns, ..Aim::new(&format!("another pod of {role}"), first, Vec::new()) });
        }
        aims
    }

    /// Returns a row for each pod with a claim. A fault for nodes needs only one row for the pods that share a node.
    fn at_each_claim(&self, fault: &Fault, members: &[RunningPod]) -> Vec<Aim<'a>> {
        let mut aims: Vec<Aim> = Vec::new();
        for member in members.iter().filter(|member| member.keeps_data) {
            let target = self.target(fault, member);
            if aims.iter().all(|aim| aim.target != target) {
                aims.push(Aim::new(&self.drill.name_of(&member.pod), target, Vec::new()));
            }
        }
        aims
    }

    /// Returns a target that names the pod or its node. That is possible because every run starts from the same snapshot.
    fn target(&self, fault: &Fault, RunningPod { pod, .. }: &RunningPod) -> FaultTarget {
        if fault.hits_nodes() { FaultTarget::Node(pod.node.clone()) } else { self.drill.target_for_pod(pod) }
    }
}
