//! Finds what is lost if a node is removed: pods that no controller recreates, and volumes that no other node can serve.

use super::ApiError;
use super::drain::must_leave;
use super::objects::full_name;
use crate::kube::Api;
use k8s_openapi::api::core::v1::{
    Node, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume, PersistentVolumeSpec, Pod, Volume,
};
use ktcw_model::spec::NodeName;
use kube::ResourceExt as _;
use kube::api::ListParams;
use std::collections::BTreeSet;

/// Everything that is lost with a node, as text for the user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeData {
    /// Pods without a controller: `default/alone`.
    pub bare_pods: Vec<String>,
    /// Persistent volumes with data that only this node can serve, by claim: `claim default/db (volume v1)`.
    pub volumes: Vec<String>,
    /// Pods that their controllers recreate, but without the data of these volumes: `default/web-1 (cache)`.
    pub scratch: Vec<String>,
}

impl Api {
    /// What is lost when the node is removed with its disks.
    ///
    /// # Errors
    /// The [request errors](Api#errors) of listing volumes, pods and nodes. An unregistered node is not an error.
    pub async fn data_on(&self, node: &NodeName) -> Result<NodeData, ApiError> {
        let volumes = self.send(self.all().list(&ListParams::default())).await?.items;
        Ok(judge(&node.to_string(), &self.pods_on(node).await?, &volumes, &self.nodes().await?))
    }
}

/// `pods`: those on the node; `volumes` and `nodes`: all of the cluster.
fn judge(node: &str, pods: &[Pod], volumes: &[PersistentVolume], nodes: &[Node]) -> NodeData {
    // An unregistered node gets the label that its kubelet would set.
    let mut unregistered = Node::default();
    unregistered.metadata.name = Some(node.to_owned());
    unregistered.labels_mut().insert("kubernetes.io/hostname".to_owned(), node.to_owned());
    let (leaving, staying): (Vec<&Node>, Vec<&Node>) = nodes.iter().partition(|other| other.name_any() == node);
    let leaving = leaving.first().copied().unwrap_or(&unregistered);

    let (mut data, mut used_claims, mut temporary_claims) = (NodeData::default(), BTreeSet::new(), BTreeSet::new());
    for pod in pods {
        let (name, namespace) = (full_name(&pod.metadata), pod.namespace().unwrap_or_default());
        let own = || pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let claims = own().filter_map(|volume| volume.persistent_volume_claim.as_ref());
        used_claims.extend(claims.map(|claim| format!("{namespace}/{}", claim.claim_name)));
        temporary_claims
            .extend(own().filter(|volume| volume.ephemeral.is_some()).map(|volume| format!("{name}-{}", volume.name)));
        let is_scratch = |volume: &&Volume| volume.empty_dir.is_some() || volume.ephemeral.is_some();
        let scratch: Vec<&str> = own().filter(is_scratch).map(|volume| volume.name.as_str()).collect();
        if must_leave(pod) && pod.owner_references().is_empty() {
            data.bare_pods.push(name);
        } else if must_leave(pod) && !scratch.is_empty() {
            data.scratch.push(format!("{name} ({})", scratch.join(", ")));
        }
    }
    for volume in volumes {
        let (name, spec) = (volume.name_any(), volume.spec.clone().unwrap_or_default());
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Unknown");
        let claim = spec.claim_ref.clone().and_then(|claim| Some(format!("{}/{}", claim.namespace?, claim.name?)));
        let is_in = |claims: &BTreeSet<String>| claim.as_ref().is_some_and(|claim| claims.contains(claim));
        if holds_data(&spec, phase) && !is_in(&temporary_claims) && is_only_copy(&spec, leaving, &staying, is_in(&used_claims)) {
            data.volumes.push(match claim {
                Some(claim) if phase == "Bound" => format!("claim {claim} (volume {name})"),
                Some(claim) => format!("volume {name} ({phase}, last claimed by {claim})"),
                None => format!("volume {name} ({phase})"),
            });
        }
    }
    data
}

/// Bound, or kept on purpose after its claim was deleted. With the reclaim policy Delete, the user does not need the data any more.
fn holds_data(volume: &PersistentVolumeSpec, phase: &str) -> bool {
    match phase {
        "Available" | "Pending" => false,
        "Released" | "Failed" => volume.persistent_volume_reclaim_policy.as_deref() != Some("Delete"),
        _ => true,
    }
}

/// Whether only the leaving node has the volume's data. If unsure, returns true: an unnecessary confirmation is better than data loss.
/// `is_used`: a pod on the leaving node mounts the volume.
fn is_only_copy(volume: &PersistentVolumeSpec, leaving: &Node, staying: &[&Node], is_used: bool) -> bool {
    let terms = volume.node_affinity.as_ref().and_then(|affinity| Some(&affinity.required.as_ref()?.node_selector_terms));
    let can_serve = |node: &Node| terms.map_or(Some(true), |terms| selects(terms, node));
    let on_node_disk = volume.local.is_some() || volume.host_path.is_some();
    if can_serve(leaving) == Some(false) {
        return false;
    }
    // Other nodes may have a directory at the same path, but with other content.
    if on_node_disk && is_used {
        return true;
    }
    (terms.is_some() || on_node_disk) && !staying.iter().any(|node| can_serve(node) == Some(true))
}

/// Whether a node selector selects a node: one of its terms has to match. `None`: unknown.
fn selects(terms: &[NodeSelectorTerm], node: &Node) -> Option<bool> {
    let matches: Vec<Option<bool>> = terms.iter().map(|term| term_matches(term, node)).collect();
    if matches.contains(&Some(true)) {
        return Some(true);
    }
    if matches.contains(&None) { None } else { Some(false) }
}

/// All requirements of a term must hold; a term without any matches nothing.
fn term_matches(term: &NodeSelectorTerm, node: &Node) -> Option<bool> {
    let expressions =
        term.match_expressions.iter().flatten().map(|rule| holds(rule, node.labels().get(&rule.key).map(String::as_str)));
    // The API supports only this field.
    let fields = term
        .match_fields
        .iter()
        .flatten()
        .map(|rule| holds(rule, Some(&node.name_any())).filter(|_| rule.key == "metadata.name"));
    let all: Vec<Option<bool>> = expressions.chain(fields).collect();
    if all.is_empty() || all.contains(&Some(false)) {
        return Some(false);
    }
    if all.contains(&None) { None } else { Some(true) }
}

/// Evaluates a `NodeSelectorRequirement`. `value`: the node's label; `None`: it has no such label.
fn holds(requirement: &NodeSelectorRequirement, value: Option<&str>) -> Option<bool> {
    let wanted: Vec<&str> = requirement.values.iter().flatten().map(String::as_str).collect();
    let compared = |holds: fn(i64, i64) -> bool| {
        let numbers = value.and_then(|value| value.parse().ok()).zip(wanted.first().and_then(|limit| limit.parse().ok()));
        numbers.is_some_and(|(value, limit)| holds(value, limit))
    };
    match requirement.operator.as_str() {
        "In" => Some(value.is_some_and(|value| wanted.contains(&value))),
        "NotIn" => Some(value.is_none_or(|value| !wanted.contains(&value))),
        "Exists" => Some(value.is_some()),
        "DoesNotExist" => Some(value.is_none()),
        "Gt" => Some(compared(|value, limit| value > limit)),
        "Lt" => Some(compared(|value, limit| value < limit)),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
