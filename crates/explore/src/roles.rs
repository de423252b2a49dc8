//! Tells the roles of an application's pods from their labels.

use k8s_openapi::api::core::v1::Pod;
use ktcw_application::access::pods::{view, volumes};
use ktcw_fault::model::disk::Volume;
use std::collections::{BTreeMap, BTreeSet};

/// Labels that controllers add to tell replicas or revisions apart.
pub(crate) const INSTANCE_LABELS: [&str; 5] = [
    "pod-template-hash",
    "pod-template-generation",
    "controller-revision-hash",
    "statefulset.kubernetes.io/pod-name",
    "apps.kubernetes.io/pod-index",
];

/// Labels that Kubernetes copies from a node to its pods. Each of our workers is a zone, so they would give each replica a role of its own.
pub(crate) const PLACEMENT_LABELS: [&str; 2] = ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];

type Labels<'a> = BTreeMap<&'a String, &'a String>;

/// The labels that a pod shares with the other pods of its role. A pod without such labels is a role of its own.
fn role_labels(pod: &Pod) -> Labels<'_> {
    let all: Labels = pod.metadata.labels.iter().flatten().filter(|(key, _)| !PLACEMENT_LABELS.contains(&key.as_str())).collect();
    let mut shared = all.clone();
    // Operators often repeat the name of a pod in a label.
    shared.retain(|key, value| !INSTANCE_LABELS.contains(&key.as_str()) && Some(*value) != pod.metadata.name.as_ref());
    if shared.is_empty() { all } else { shared }
}

/// Groups the running pods by their labels, except those of Jobs. Each role is named by a selector that matches only its own pods.
pub(crate) fn roles(pods: &[Pod]) -> BTreeMap<String, Vec<&Pod>> {
    let permanent: Vec<&Pod> = pods.iter().filter(|pod| view(pod).is_some_and(|pod| pod.owner.is_some())).collect();
    let all_labels: Vec<Labels> = permanent.iter().map(|pod| role_labels(pod)).collect();
    let mut roles: BTreeMap<String, Vec<&Pod>> = BTreeMap::new();
    for (pod, labels) in permanent.iter().zip(&all_labels) {
        let selector = exclusive_selector(labels, &all_labels);
        if !selector.is_empty() {
            roles.entry(selector).or_default().push(pod);
        }
    }
    roles
}

/// A selector for the pods with exactly these labels: `app=db,!primary` if there are also pods with the labels `app=db,primary=yes`.
fn exclusive_selector(labels: &Labels, all_labels: &[Labels]) -> String {
    let supersets = all_labels.iter().filter(|other| labels.iter().all(|(key, value)| other.get(key) == Some(value)));
    let excluded: BTreeSet<&String> =
        supersets.filter_map(|other| other.keys().copied().find(|key| !labels.contains_key(key))).collect();
    let mut terms: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    terms.extend(excluded.iter().map(|key| format!("!{key}")));
    terms.join(",")
}

/// Whether one of the pods has a claim or a host path.
pub(crate) fn has_volumes(pods: &[&Pod]) -> bool {
    pods.iter().flat_map(|pod| volumes(pod)).any(|volume| matches!(volume, Volume::Claim(_) | Volume::HostPath(_)))
}
