//! Tells the roles of an application's pods from their labels.

use crate::access::pods::{view, volumes};
use k8s_openapi::api::core::v1::Pod;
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

/// The labels that a pod shares with the other pods of its role.
fn role_labels(pod: &Pod) -> BTreeMap<&String, &String> {
    // Operators often repeat the name of a pod in a label.
    let is_shared = |(key, value): &(&String, &String)| {
        !INSTANCE_LABELS.contains(&key.as_str()) && Some(*value) != pod.metadata.name.as_ref()
    };
    let all = || pod.metadata.labels.iter().flatten().filter(|(key, _)| !PLACEMENT_LABELS.contains(&key.as_str()));
    if all().any(|label| is_shared(&label)) { all().filter(is_shared).collect() } else { all().collect() }
}

/// Running pods with the same labels have the same role, except those of Jobs. Each role is named by a selector that matches only its own
/// pods: `app=db,!primary` if there are also pods with the labels `app=db,primary=yes`.
pub(crate) fn roles(pods: &[Pod]) -> BTreeMap<String, Vec<&Pod>> {
    let permanent = || pods.iter().filter(|pod| view(pod, false).is_some_and(|pod| pod.owner.is_some()));
    let mut roles: BTreeMap<String, Vec<&Pod>> = BTreeMap::new();
    for pod in permanent() {
        let own = role_labels(pod);
        let with_more = permanent().map(role_labels).filter(|other| own.iter().all(|(key, value)| other.get(key) == Some(value)));
        let excluded: BTreeSet<&String> =
            with_more.filter_map(|other| other.into_keys().find(|key| !own.contains_key(key))).collect();
        let terms = own.iter().map(|(key, value)| format!("{key}={value}")).chain(excluded.iter().map(|key| format!("!{key}")));
        let selector = terms.collect::<Vec<_>>().join(",");
        if !selector.is_empty() {
            roles.entry(selector).or_default().push(pod);
        }
    }
    roles
}

/// Whether one of the pods has a claim or a host path.
pub(crate) fn has_volumes(pods: &[&Pod]) -> bool {
    pods.iter().flat_map(|pod| volumes(pod)).any(|volume| matches!(volume, Volume::Claim(_) | Volume::HostPath(_)))
}
