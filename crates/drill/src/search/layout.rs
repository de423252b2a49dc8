//! The replicas that a search can aim at, and where they run.

use crate::access::pods::{owner, view_among};
use crate::file::drill::Drill;
use crate::file::schedule::Step;
use crate::file::search::ANY_FAULT;
use crate::roles::{INSTANCE_LABELS, PLACEMENT_LABELS, has_volumes, roles};
use k8s_openapi::api::core::v1::Pod;
use ktcw_fault::choose::choose;
use ktcw_fault::kinds::POWER_OFF;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::{Chosen, FaultTarget};
use ktcw_fault::model::view::{ClusterView, PodView};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A group of pods that a search treats as replicas of each other, such as the standbys of a database.
#[derive(Debug, Clone, PartialEq)]
pub struct Role {
    /// The label selector for these pods, such as `app=db,role=standby`.
    pub selector: String,
    /// How many pods match it, without those of Jobs.
    pub replicas: usize,
    pub(crate) has_volumes: bool,
    /// It has only some pods of their owner, so a failover may give it to others.
    can_move: bool,
    /// In which the role's pods match.
    view: ClusterView,
}

/// A running pod, as the target `replicas` names it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Replica<'a> {
    pub role: &'a Role,
    pub number: usize,
    pub view: &'a PodView,
}

/// The roles of an application. A pod can have several.
#[derive(Debug, Clone, PartialEq)]
pub struct Layout {
    /// Those that keep data come first, and among them the largest.
    pub roles: Vec<Role>,
}

/// The pods that are no Job's and have all these terms, each of which is `KEY=VALUE` or `!KEY`.
fn select<'a>(pods: &'a [Pod], terms: &[&str]) -> Vec<&'a Pod> {
    let has = |pod: &Pod, term: &str| {
        let label = |key: &str| pod.metadata.labels.as_ref().and_then(|labels| labels.get(key));
        term.split_once('=')
            .map_or_else(|| label(&term[1..]).is_none(), |(key, value)| label(key).is_some_and(|own| own == value))
    };
    pods.iter().filter(|pod| owner(pod).is_some() && terms.iter().all(|term| has(pod, term))).collect()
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

/// A selector such as `role in (primary,standby)` for exactly the pods with volumes, and those pods. `None`: there is none, or only one pod.
fn all_with_volumes(pods: &[Pod]) -> Option<(String, Vec<&Pod>)> {
    let (own, others): (Vec<&Pod>, Vec<&Pod>) = select(pods, &[]).into_iter().partition(|pod| has_volumes(&[pod]));
    let label = |pod: &Pod, key: &str| pod.metadata.labels.as_ref()?.get(key).cloned();
    let selector = |key: &String| {
        let values: BTreeSet<String> = own.iter().map(|pod| label(pod, key)).collect::<Option<_>>()?;
        let is_exact = others.iter().all(|pod| label(pod, key).is_none_or(|value| !values.contains(&value)));
        is_exact.then(|| format!("{key} in ({})", Vec::from_iter(values).join(",")))
    };
    let is_stable = |key: &&String| !INSTANCE_LABELS.iter().chain(&PLACEMENT_LABELS).any(|label| label == key);
    let keys = own.get(1)?.metadata.labels.as_ref()?.keys().filter(is_stable);
    keys.filter_map(selector).min_by_key(String::len).map(|selector| (selector, own))
}

impl Layout {
    /// `pods`: those of the drill's namespaces. If the pods of one owner have several roles, such as primary and standby, they are also
    /// one role together. So are all pods with volumes, if each of them would otherwise be alone.
    pub fn of(pods: &[Pod], cluster: &ClusterView) -> Layout {
        let exact = roles(pods);
        let mut selectors: Vec<Vec<&str>> = exact.keys().map(|selector| selector.split(',').collect()).collect();
        let mut of_owners: BTreeMap<Option<String>, Vec<&str>> = BTreeMap::new();
        for (terms, own) in selectors.iter().zip(exact.values()) {
            of_owners.entry(owner(own[0])).or_insert_with(|| terms.clone()).retain(|term| terms.contains(term));
        }
        let is_exact = |name: &Option<String>, terms: &[&str]| select(pods, terms).iter().all(|pod| owner(pod) == *name);
        selectors.extend(
            of_owners.into_iter().filter(|(name, terms)| !terms.is_empty() && is_exact(name, terms)).map(|(_, terms)| terms),
        );
        let role = |selector: String, own: &[&Pod]| {
            let view = ClusterView { pods: pods.iter().filter_map(|pod| view_among(pod, own)).collect(), ..cluster.clone() };
            let siblings = pods.iter().filter(|pod| own.iter().any(|it| owner(it) == owner(pod)));
            Role { selector, replicas: own.len(), has_volumes: has_volumes(own), can_move: siblings.count() > own.len(), view }
        };
        let mut roles: Vec<Role> =
            selectors.into_iter().map(|terms| role(shorten(pods, terms.clone()).join(","), &select(pods, &terms))).collect();
        if !roles.iter().any(|role| role.has_volumes && role.replicas > 1) {
            roles.extend(all_with_volumes(pods).map(|(selector, own)| role(selector, &own)));
        }
        roles.sort_by_key(|role| (Reverse((role.has_volumes, role.replicas)), role.selector.clone()));
        roles.dedup_by(|a, b| a.selector == b.selector);
        Layout { roles }
    }

    /// The pods of all roles, in the order of the roles.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = Replica<'_>> {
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
    pub(crate) fn admits(&self, drill: &Drill, steps: &[Step]) -> bool {
        let (mut counts, mut fixed): (BTreeMap<&str, usize>, BTreeSet<&str>) = Default::default();
        for (fault, target) in steps.iter().filter_map(Step::fault) {
            let Some(role) = self.roles.iter().find(|role| Some(role.selector.as_str()) == target.selector()) else {
                return false;
            };
            let Some(hit) = self.replicas_hit(drill, fault, target, role) else { return false };
            let cuts_power = fault.kind().profile().is_some_and(|profile| profile.cuts_power);
            for name in BTreeSet::from_iter(fault.preset_name().into_iter().chain(cuts_power.then_some(POWER_OFF))) {
                *counts.entry(name).or_default() += hit.len();
            }
            // Two faults on "the primary" may hit two pods.
            if role.can_move {
                *counts.entry(ANY_FAULT).or_default() += hit.len();
            } else {
                fixed.extend(hit);
            }
        }
        *counts.entry(ANY_FAULT).or_default() += fixed.len();
        drill.search.at_most.iter().all(|(name, most)| counts.get(name.as_str()).is_none_or(|count| count <= most))
    }

    /// The UIDs of the pods that the fault hits, in the role that suffers most. `None`: it would have no effect.
    fn replicas_hit<'a>(
        &'a self,
        drill: &Drill,
        fault: &Fault,
        target: &FaultTarget,
        aimed_at: &'a Role,
    ) -> Option<Vec<&'a str>> {
        let chosen = choose(&drill.request(fault, target), &aimed_at.view, 0).ok()?;
        fault.kind().applies(&chosen, &aimed_at.view).ok()?;
        self.roles.iter().chain([aimed_at]).map(|role| role.pods_among(&chosen, fault.hits_nodes())).max_by_key(Vec::len)
    }
}

impl Role {
    /// Whether its pods keep data on the volume disks of their nodes.
    pub(crate) fn has_volume_disk(&self) -> bool {
        self.view.pods.iter().any(|it| it.is_match && self.view.uses_volume_disk(it))
    }

    fn pods_among(&self, chosen: &Chosen, whole_nodes: bool) -> Vec<&str> {
        let own = self.view.pods.iter().filter(|pod| pod.is_match).map(|pod| &pod.pod);
        own.filter(|pod| chosen.pods.contains(pod) || whole_nodes && chosen.nodes.contains(&pod.node))
            .map(|pod| pod.uid.as_str())
            .collect()
    }
}
