//! Which rows a fault gets in a sweep. Replicas with equal labels are not equal if one of them takes the writes, or has the only
//! copy.

use super::faults::{Risk, SweepFault};
use super::{Depth, Stake, WRITE_POD};
use crate::roles::roles;
use k8s_openapi::api::core::v1::Pod;
use ktcw_application::access::pods::{view_among, view_of_match};
use ktcw_fault::choose::choose;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::{FaultTarget, TargetPod};
use ktcw_fault::model::view::ClusterView;
use ktcw_judge::file::drill::Drill;
use std::collections::BTreeSet;

/// What the runs of one cell hit.
pub(super) struct Aim<'a> {
    /// The name of its row.
    pub row: String,
    /// The target of its first run.
    pub target: FaultTarget,
    /// The targets that its runs take in turn. It is empty if they all have `target`.
    pub turns: Vec<FaultTarget>,
    pub stake: Stake,
    /// The only depth of a sweep that has this row. `None`: both have it.
    pub only_at: Option<Depth>,
    /// The pods that match `target`.
    matching: Vec<&'a Pod>,
}

/// A running pod.
struct RunningPod<'a> {
    object: &'a Pod,
    pod: TargetPod,
    /// The name of its owner, without the kind.
    owner: String,
    keeps_data: bool,
}

/// The running pods with the same labels.
struct Role<'a> {
    /// A name that is short, and that no other role has.
    name: String,
    selector: String,
    members: Vec<RunningPod<'a>>,
}

/// Chooses the rows of a sweep for the application as the snapshot has it.
pub(super) struct AimPlanner<'a> {
    drill: &'a Drill,
    pods: &'a [Pod],
    cluster: &'a ClusterView,
    roles: Vec<Role<'a>>,
    write_pod: Option<RunningPod<'a>>,
    /// How many pods have a claim.
    data_pods: usize,
}

impl<'a> Aim<'a> {
    fn new(row: impl Into<String>, target: FaultTarget, stake: Stake) -> Aim<'a> {
        Aim { row: row.into(), target, turns: Vec::new(), stake, only_at: None, matching: Vec::new() }
    }
}

impl<'a> Role<'a> {
    fn keeps_data(&self) -> bool {
        self.members.iter().any(|member| member.keeps_data)
    }

    /// Returns a row whose `target` selects pods by the labels of this role.
    fn aim(&self, row: String, target: FaultTarget) -> Aim<'a> {
        let stake = if self.keeps_data() { Stake::Data } else { Stake::NoClaim };
        Aim { matching: self.members.iter().map(|member| member.object).collect(), ..Aim::new(row, target, stake) }
    }

    /// Names `count` of its pods, as in "2 of 3 pods of db".
    fn describe(&self, count: usize) -> String {
        let Role { name, members, .. } = self;
        match members.len() {
            1 => name.clone(),
            all if all == count => format!("all {all} pods of {name}"),
            _ if count == 1 => format!("one pod of {name}"),
            all => format!("{count} of {all} pods of {name}"),
        }
    }
}

fn running_pods<'a>(pods: impl IntoIterator<Item = &'a Pod>) -> Vec<RunningPod<'a>> {
    let running = |object: &'a Pod| {
        let view = view_of_match(object)?;
        let owner = view.owner.as_deref().and_then(|owner| owner.rsplit('/').next()).unwrap_or(&view.pod.name).to_owned();
        Some(RunningPod { object, owner, keeps_data: view.keeps_data(), pod: view.pod })
    };
    pods.into_iter().filter_map(running).collect()
}

/// Names each role after the owners of its pods. Roles that would get the same name, such as a primary and its replicas, are named
/// after their pods instead.
fn named_roles<'a>(drill: &Drill, pods: &'a [Pod]) -> Vec<Role<'a>> {
    let mut named = Vec::new();
    for (selector, pods) in roles(pods) {
        let members = running_pods(pods);
        let owners: BTreeSet<&str> = members.iter().map(|member| member.owner.as_str()).collect();
        named.push(Role { name: Vec::from_iter(owners).join("+"), selector, members });
    }
    let names: Vec<String> = named.iter().map(|role| role.name.clone()).collect();
    for role in named.iter_mut().filter(|role| names.iter().filter(|name| **name == role.name).count() > 1) {
        role.name = role.members.iter().map(|member| drill.name_of(&member.pod)).collect::<Vec<_>>().join("+");
    }
    named
}

fn forms_groups(fault: &Fault) -> bool {
    matches!(fault, Fault::Partition { together: true, .. })
}

impl<'a> AimPlanner<'a> {
    pub(super) fn new(drill: &'a Drill, pods: &'a [Pod], cluster: &'a ClusterView, write_pod: Option<&str>) -> AimPlanner<'a> {
        let running = running_pods(pods);
        let data_pods = running.iter().filter(|member| member.keeps_data).count();
        let write_pod = running.into_iter().find(|member| Some(drill.name_of(&member.pod).as_str()) == write_pod);
        AimPlanner { drill, pods, cluster, roles: named_roles(drill, pods), write_pod, data_pods }
    }

    /// Returns the rows of one fault: one or more for each role, and for a power cut also one for all workers together.
    pub(super) fn aims(&self, kind: &SweepFault) -> Vec<Aim<'a>> {
        let mut aims = Vec::from_iter(self.at_all_claims_in_one_run(kind));
        let covers_all_claims = !aims.is_empty();
        for role in &self.roles {
            if !(covers_all_claims && role.members.iter().all(|member| member.keeps_data)) {
                aims.extend(self.at_role(kind, role));
            }
        }
        let nodes: BTreeSet<_> = running_pods(self.pods).into_iter().map(|member| member.pod.node).collect();
        if kind.hits_all_workers() && nodes.len() > 1 {
            aims.push(Aim::new("all workers", FaultTarget::AllWorkers, Stake::Data));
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
    /// known, if the fault cannot lose data, or if it does not apply to all of these pods.
    fn at_all_claims_in_one_run(&self, kind: &SweepFault) -> Option<Aim<'a>> {
        // A run loses only one volume, because a replica may be ready long before it has copied the data again.
        if kind.fault.loses_volumes() || kind.risk == Risk::Outage || kind.hits_whole_role() {
            return None;
        }
        let is_needed = self.drill.client.is_some() && self.write_pod.is_none() && self.data_pods > 1;
        let aim = Aim::new("each pod with a claim", FaultTarget::EachDataNode, Stake::Data);
        (is_needed && (0..self.data_pods as u64).all(|seed| self.obstacle(&kind.fault, &aim, seed).is_none())).then_some(aim)
    }

    /// Returns the rows for the pods of one role.
    fn at_role(&self, kind: &SweepFault, role: &Role<'a>) -> Vec<Aim<'a>> {
        let size = role.members.len();
        let selector = role.selector.clone();
        if kind.needs_several_pods() && size == 1 {
            return Vec::new();
        }
        if kind.hits_whole_role() {
            return vec![role.aim(role.describe(size), FaultTarget::Pods(selector))];
        }
        if forms_groups(&kind.fault) {
            let majority = FaultTarget::Replicas { of: selector, numbers: (0..=size / 2).collect() };
            return vec![role.aim(role.describe(size / 2 + 1), majority)];
        }
        match &self.write_pod {
            Some(write_pod) if role.keeps_data() && self.data_pods > 1 => self.at_write_pod_and_replicas(kind, role, write_pod),
            Some(write_pod) if size > 1 && role.members.iter().any(|member| member.pod == write_pod.pod) => {
                self.at_write_pod_and_replicas(kind, role, write_pod)
            }
            None if role.keeps_data() && size > 1 => self.at_possible_write_pods(kind, role),
            _ => {
                // The seeds of its runs take the pods in turn.
                let any = if kind.fault.hits_nodes() { FaultTarget::NodeOf(selector) } else { FaultTarget::OnePod(selector) };
                vec![role.aim(role.describe(1), any)]
            }
        }
    }

    /// Returns a row for the pod that takes the writes, if it is in this role, and the rows for the role's other pods. Those share
    /// the faults after which they must catch up.
    fn at_write_pod_and_replicas(&self, kind: &SweepFault, role: &Role<'a>, write_pod: &RunningPod<'a>) -> Vec<Aim<'a>> {
        let mut aims = Vec::new();
        let mut shared_row = role.describe(1);
        if role.members.iter().any(|member| member.pod == write_pod.pod) {
            let aim = Aim::new(WRITE_POD, FaultTarget::PodTakingWrites, Stake::Data);
            aims.push(Aim { matching: vec![write_pod.object], ..aim });
            shared_row = format!("another pod of {}", role.name);
        }
        let mut replicas = self.at_each(&kind.fault, &role.members, Stake::Replica);
        replicas.retain(|aim| aim.target != self.target(&kind.fault, write_pod));
        if kind.risk == Risk::DataAndCatchUp {
            aims.extend(shared(shared_row, &replicas, 0));
        }
        aims.extend(replicas.into_iter().map(|aim| Aim { only_at: Some(Depth::Full), ..aim }));
        aims
    }

    /// Returns the rows for a role in which any pod with a claim may take the writes. Each gets the faults that can lose data, and
    /// they share the others.
    fn at_possible_write_pods(&self, kind: &SweepFault, role: &Role<'a>) -> Vec<Aim<'a>> {
        let each = self.at_each(&kind.fault, role.members.iter().filter(|member| member.keeps_data), Stake::Data);
        if kind.risk != Risk::Outage {
            return each;
        }
        let mut aims = Vec::from_iter(shared(role.describe(1), &each, kind.position));
        aims.extend(each.into_iter().map(|aim| Aim { only_at: Some(Depth::Full), ..aim }));
        aims
    }

    /// Returns a row for each of these pods. A fault for nodes needs only one row for the pods that share a node.
    fn at_each<'m>(&self, fault: &Fault, members: impl IntoIterator<Item = &'m RunningPod<'a>>, stake: Stake) -> Vec<Aim<'a>>
    where
        'a: 'm,
    {
        let mut aims: Vec<Aim> = Vec::new();
        for member in members {
            let target = self.target(fault, member);
            if aims.iter().all(|aim| aim.target != target) {
                aims.push(Aim::new(self.drill.name_of(&member.pod), target, stake));
            }
        }
        aims
    }

    /// Returns a target that names the pod or its node. That is possible because every run starts from the same snapshot.
    fn target(&self, fault: &Fault, RunningPod { pod, .. }: &RunningPod) -> FaultTarget {
        if fault.hits_nodes() { FaultTarget::Node(pod.node.clone()) } else { self.drill.target_for_pod(pod) }
    }
}

/// Returns one row that replaces these `rows` in a usual sweep. Its runs take their targets in turn, after skipping `offset` turns.
fn shared<'a>(name: String, rows: &[Aim], offset: usize) -> Option<Aim<'a>> {
    let turns: Vec<FaultTarget> = rows.iter().cycle().skip(offset).take(rows.len()).map(|aim| aim.target.clone()).collect();
    let first = Aim::new(name, turns.first()?.clone(), rows.first()?.stake);
    Some(Aim { turns, only_at: Some(Depth::Usual), ..first })
}
