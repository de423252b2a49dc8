//! The replicas that a search can aim at, and where they run.

use crate::roles::{INSTANCE_LABELS, PLACEMENT_LABELS, has_volumes, roles};
use k8s_openapi::api::core::v1::Pod;
use ktcw_application::access::pods::{owner, view_among};
use ktcw_fault::choose::choose;
use ktcw_fault::kinds::{LOSE_VOLUME, POWER_OFF};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::{Chosen, FaultTarget};
use ktcw_fault::model::view::{ClusterView, PodView};
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::schedule::Step;
use ktcw_judge::file::search::ANY_FAULT;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A group of pods that a search treats as replicas of each other, such as the standbys of a database.
#[derive(Debug, Clone, PartialEq)]
pub struct PodRole {
    /// The label selector for these pods, such as `app=db,role=standby`.
    pub selector: String,
    /// How many pods match it, without those of Jobs.
    pub replicas: usize,
    pub(crate) has_volumes: bool,
    /// Whether it has only some pods of their owner, so that a failover may give it to others.
    can_move: bool,
    /// The cluster, with the pods of this role marked as matching.
    view: ClusterView,
}

/// A running pod, as the target `replicas` names it.
#[derive(Debug, Clone, Copy)]
pub struct Replica<'a> {
    /// The pods that have the same labels.
    pub role: &'a PodRole,
    /// Its place among them, counted from 0.
    pub number: usize,
    /// The pod, with its node and its volumes.
    pub view: &'a PodView,
}

/// The roles of an application. A pod can have several.
#[derive(Debug, Clone, PartialEq)]
pub struct Layout {
    /// The roles that keep data come first, and among them the largest.
    pub roles: Vec<PodRole>,
}

/// Returns the pods that match all these terms of a label selector, except those of Jobs.
fn select<'a>(pods: &'a [Pod], terms: &[&str]) -> Vec<&'a Pod> {
    pods.iter().filter(|pod| owner(pod).is_some() && terms.iter().all(|term| matches_term(pod, term))).collect()
}

/// Whether a pod matches a term, which is `KEY=VALUE` or `!KEY`.
fn matches_term(pod: &Pod, term: &str) -> bool {
    match term.split_once('=') {
        Some((key, value)) => label(pod, key) == Some(value),
        None => label(pod, &term[1..]).is_none(),
    }
}

fn label<'a>(pod: &'a Pod, key: &str) -> Option<&'a str> {
    pod.metadata.labels.as_ref()?.get(key).map(String::as_str)
}

/// Drops the terms that make no difference, the longest first. Charts and operators set a dozen labels.
fn shorten<'a>(pods: &[Pod], mut terms: Vec<&'a str>) -> Vec<&'a str> {
    let count = select(pods, &terms).len();
    let mut by_length = terms.clone();
    by_length.sort_by_key(|term| Reverse(term.len()));
    for term in by_length {
        let rest: Vec<&str> = terms.iter().copied().filter(|other| *other != term).collect();
        if rest.iter().any(|term| term.contains('=')) && select(pods, &rest).len() == count {
            terms = rest;
        }
    }
    terms
}

/// Returns the shortest selector such as `role in (primary,standby)` for exactly the pods with volumes, and those pods. Returns
/// `None` if there is no such selector, or fewer than two such pods.
fn all_with_volumes(pods: &[Pod]) -> Option<(String, Vec<&Pod>)> {
    let (with_volumes, others): (Vec<&Pod>, Vec<&Pod>) = select(pods, &[]).into_iter().partition(|pod| has_volumes(&[pod]));
    // The key must be on all of these pods, so any of them has it. Asking the second also makes sure that there are two.
    let keys = with_volumes.get(1)?.metadata.labels.as_ref()?.keys();
    let stable_keys = keys.filter(|key| !INSTANCE_LABELS.contains(&key.as_str()) && !PLACEMENT_LABELS.contains(&key.as_str()));
    let selector = stable_keys.filter_map(|key| set_selector(key, &with_volumes, &others)).min_by_key(String::len)?;
    Some((selector, with_volumes))
}

/// Returns the selector `KEY in (…)` that matches all `wanted` pods and none of the `others`, if this key can tell them apart.
fn set_selector(key: &str, wanted: &[&Pod], others: &[&Pod]) -> Option<String> {
    let values: BTreeSet<&str> = wanted.iter().map(|pod| label(pod, key)).collect::<Option<_>>()?;
    let is_exact = others.iter().all(|pod| label(pod, key).is_none_or(|value| !values.contains(value)));
    is_exact.then(|| format!("{key} in ({})", Vec::from_iter(values).join(",")))
}

/// Returns, for each owner of pods, the terms that the selectors of all its roles share, if those match no pod of another owner.
/// `roles` has the pods of each selector.
fn selectors_of_owners<'a>(pods: &[Pod], roles: &'a BTreeMap<String, Vec<&Pod>>) -> Vec<Vec<&'a str>> {
    let mut shared_terms: BTreeMap<Option<String>, Vec<&str>> = BTreeMap::new();
    for (selector, members) in roles {
        let terms: Vec<&str> = selector.split(',').collect();
        shared_terms.entry(owner(members[0])).or_insert_with(|| terms.clone()).retain(|term| terms.contains(term));
    }
    shared_terms.retain(|name, terms| !terms.is_empty() && select(pods, terms).iter().all(|pod| owner(pod) == *name));
    shared_terms.into_values().collect()
}

impl Layout {
    /// Finds the roles among `pods`, which are those of the drill's namespaces. If the pods of one owner have several roles, such
    /// as primary and standby, they are also one role together. So are all pods with volumes, if each of them would otherwise be
    /// alone.
    pub fn of(pods: &[Pod], cluster: &ClusterView) -> Layout {
        let by_labels = roles(pods);
        let mut selectors: Vec<Vec<&str>> = by_labels.keys().map(|selector| selector.split(',').collect()).collect();
        selectors.extend(selectors_of_owners(pods, &by_labels));

        let mut roles = Vec::new();
        for terms in selectors {
            let members = select(pods, &terms);
            roles.push(PodRole::new(shorten(pods, terms).join(","), &members, pods, cluster));
        }
        let has_replicated_data = roles.iter().any(|role| role.has_volumes && role.replicas > 1);
        if !has_replicated_data && let Some((selector, members)) = all_with_volumes(pods) {
            roles.push(PodRole::new(selector, &members, pods, cluster));
        }
        roles.sort_by_key(|role| (Reverse((role.has_volumes, role.replicas)), role.selector.clone()));
        roles.dedup_by(|a, b| a.selector == b.selector);
        Layout { roles }
    }

    /// The pods of all roles, in the order of the roles.
    pub fn replicas(&self) -> impl Iterator<Item = Replica<'_>> {
        self.roles
            .iter()
            .flat_map(|role| role.view.pods.iter().filter_map(move |view| Some(Replica { role, number: view.replica?, view })))
    }

    /// Each pod with a claim, as a replica of the first role that has it.
    pub(crate) fn data_replicas(&self) -> Vec<Replica<'_>> {
        let mut seen = BTreeSet::new();
        self.replicas().filter(|replica| replica.view.keeps_data() && seen.insert(&replica.view.pod.uid)).collect()
    }

    /// Whether each fault has an effect where the pods run, and all of them together stay within `search.at_most`.
    pub fn admits(&self, drill: &Drill, steps: &[Step]) -> bool {
        // This counts the hits for each key of `at_most`.
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        // A pod whose role cannot move counts only once for the key `any`, however often it is hit.
        let mut fixed_pods: BTreeSet<&str> = BTreeSet::new();
        for (fault, target) in steps.iter().filter_map(Step::fault) {
            let Some(role) = self.roles.iter().find(|role| Some(role.selector.as_str()) == target.selector()) else {
                return false;
            };
            let Some(hit) = self.replicas_hit(drill, fault, target, role) else { return false };
            for name in limit_keys(fault) {
                *counts.entry(name).or_default() += hit.len();
            }
            // Two faults on "the primary" may hit two pods.
            if role.can_move {
                *counts.entry(ANY_FAULT).or_default() += hit.len();
            } else {
                fixed_pods.extend(hit);
            }
        }
        *counts.entry(ANY_FAULT).or_default() += fixed_pods.len();
        counts.into_iter().all(|(key, count)| drill.search.limit(key).is_none_or(|most| count <= most))
    }

    /// Returns the UIDs of the pods that the fault hits, in the role that suffers most. Returns `None` if it would have no
    /// effect.
    fn replicas_hit<'a>(
        &'a self,
        drill: &Drill,
        fault: &Fault,
        target: &FaultTarget,
        aimed_at: &'a PodRole,
    ) -> Option<Vec<&'a str>> {
        let chosen = choose(&drill.request(fault, target), &aimed_at.view, 0).ok()?;
        fault.kind().applies(&chosen, &aimed_at.view).ok()?;
        self.roles.iter().chain([aimed_at]).map(|role| role.pods_hit(fault, &chosen)).max_by_key(Vec::len)
    }
}

/// Returns the keys of `search.at_most` that count this fault: its own name, `power-off` if it cuts the power, and
/// `lose-volume` for each form of that.
fn limit_keys(fault: &Fault) -> BTreeSet<&'static str> {
    let mut keys = BTreeSet::from_iter(fault.preset_name());
    if fault.kind().profile().is_some_and(|profile| profile.cuts_power) {
        keys.insert(POWER_OFF);
    }
    if fault.loses_volumes() {
        keys.insert(LOSE_VOLUME);
    }
    keys
}

impl PodRole {
    /// Describes the role that `members` have among `all_pods`.
    fn new(selector: String, members: &[&Pod], all_pods: &[Pod], cluster: &ClusterView) -> PodRole {
        let view = ClusterView { pods: all_pods.iter().filter_map(|pod| view_among(pod, members)).collect(), ..cluster.clone() };
        let pods_of_same_owners = all_pods.iter().filter(|pod| members.iter().any(|member| owner(member) == owner(pod)));
        let can_move = pods_of_same_owners.count() > members.len();
        PodRole { selector, replicas: members.len(), has_volumes: has_volumes(members), can_move, view }
    }

    /// Whether its pods keep data on the volume disks of their nodes.
    pub(crate) fn has_volume_disk(&self) -> bool {
        self.view.pods.iter().any(|pod| pod.is_match && self.view.uses_volume_disk(pod))
    }

    /// Returns the UIDs of its pods that a fault hits, directly or with their nodes.
    fn pods_hit(&self, fault: &Fault, chosen: &Chosen) -> Vec<&str> {
        let members = self.view.pods.iter().filter(|view| view.is_match).map(|view| &view.pod);
        let hit = members.filter(|pod| chosen.pods.contains(pod) || (fault.hits_nodes() && chosen.nodes.contains(&pod.node)));
        hit.map(|pod| pod.uid.as_str()).collect()
    }
}
