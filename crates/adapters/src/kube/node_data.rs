//! Finds what is lost if a node is removed: pods that no controller recreates, and data that no other node can serve.

use super::ApiError;
use super::drain::must_leave;
use super::objects::full_name;
use crate::kube::Api;
use k8s_openapi::api::core::v1::{
    Node, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume, PersistentVolumeSpec, Pod, Volume,
};
use ktcw_model::spec::NodeName;
use kube::ResourceExt as _;
use std::collections::BTreeSet;

/// Everything that is lost with a node, as text for the user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeData {
    /// Pods without a controller: `default/alone`.
    pub bare_pods: Vec<String>,
    /// Volumes with data that only this node can serve: `claim default/db (volume v1)`.
    pub volumes: Vec<String>,
    /// Pods that their controllers recreate, but without the data of these volumes: `default/web-1 (cache)`.
    pub scratch: Vec<String>,
}

impl Api {
    /// Finds what is lost when the node is removed with its disks.
    ///
    /// # Errors
    /// The [request errors](Api#errors) of listing volumes, pods and nodes. An unregistered node is not an error.
    pub async fn data_on(&self, node: &NodeName) -> Result<NodeData, ApiError> {
        let volumes = self.list_all("").await?;
        Ok(judge(&node.to_string(), &self.pods_on(node).await?, &volumes, &self.nodes().await?))
    }
}

/// Lists what is lost with a node. `pods` are those on the node; `volumes` and `nodes` are all of the cluster.
fn judge(node: &str, pods: &[Pod], volumes: &[PersistentVolume], nodes: &[Node]) -> NodeData {
    let mut data = NodeData::default();
    for pod in pods.iter().filter(|pod| must_leave(pod)) {
        let name = full_name(&pod.metadata);
        let scratch = volumes_of(pod).filter(|volume| volume.empty_dir.is_some() || volume.ephemeral.is_some());
        let scratch: Vec<&str> = scratch.map(|volume| volume.name.as_str()).collect();
        if pod.owner_references().is_empty() {
            data.bare_pods.push(name);
        } else if !scratch.is_empty() {
            data.scratch.push(format!("{name} ({})", scratch.join(", ")));
        }
    }
    let removal = Removal::new(node, pods, nodes);
    data.volumes = volumes.iter().filter_map(|volume| removal.describe_if_lost(volume)).collect();
    data
}

fn volumes_of(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten())
}

/// The facts that decide whether a persistent volume is lost with a node. Claims are named `NAMESPACE/NAME`.
struct Removal<'a> {
    leaving: Node,
    staying: Vec<&'a Node>,
    /// The claims that pods on the leaving node mount.
    used_claims: BTreeSet<String>,
    /// The claims of those pods' ephemeral volumes, which end with their pods anyway.
    temporary_claims: BTreeSet<String>,
}

impl<'a> Removal<'a> {
    fn new(node: &str, pods: &[Pod], nodes: &'a [Node]) -> Removal<'a> {
        let mut used_claims = BTreeSet::new();
        let mut temporary_claims = BTreeSet::new();
        for pod in pods {
            for volume in volumes_of(pod) {
                if let Some(claim) = &volume.persistent_volume_claim {
                    used_claims.insert(format!("{}/{}", pod.namespace().unwrap_or_default(), claim.claim_name));
                }
                if volume.ephemeral.is_some() {
                    temporary_claims.insert(format!("{}-{}", full_name(&pod.metadata), volume.name));
                }
            }
        }
        let leaving = nodes.iter().find(|other| other.name_any() == node).cloned().unwrap_or_else(|| unregistered(node));
        let staying = nodes.iter().filter(|other| other.name_any() != node).collect();
        Removal { leaving, staying, used_claims, temporary_claims }
    }

    /// Describes a volume to the user if it holds data that only the leaving node has.
    fn describe_if_lost(&self, volume: &PersistentVolume) -> Option<String> {
        let spec = volume.spec.clone().unwrap_or_default();
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Unknown");
        let claim = spec.claim_ref.clone().and_then(|claim| Some(format!("{}/{}", claim.namespace?, claim.name?)));
        let is_temporary = claim.as_ref().is_some_and(|claim| self.temporary_claims.contains(claim));
        if !holds_data(&spec, phase) || is_temporary || !self.takes_only_copy(&spec, claim.as_deref()) {
            return None;
        }
        let name = volume.name_any();
        Some(match claim {
            Some(claim) if phase == "Bound" => format!("claim {claim} (volume {name})"),
            Some(claim) => format!("volume {name} ({phase}, last claimed by {claim})"),
            None => format!("volume {name} ({phase})"),
        })
    }

    /// Whether only the leaving node has the volume's data. If unsure, returns true: an unnecessary confirmation is better than data loss.
    fn takes_only_copy(&self, volume: &PersistentVolumeSpec, claim: Option<&str>) -> bool {
        let terms = volume.node_affinity.as_ref().and_then(|affinity| Some(&affinity.required.as_ref()?.node_selector_terms));
        let can_serve = |node: &Node| terms.map_or(Some(true), |terms| selects(terms, node));
        if can_serve(&self.leaving) == Some(false) {
            return false;
        }
        let on_node_disk = volume.local.is_some() || volume.host_path.is_some();
        let is_used = claim.is_some_and(|claim| self.used_claims.contains(claim));
        // Other nodes may have a directory at the same path, but with other content.
        if on_node_disk && is_used {
            return true;
        }
        (terms.is_some() || on_node_disk) && !self.staying.iter().any(|node| can_serve(node) == Some(true))
    }
}

/// Returns a stand-in for a node that is not registered, with the label that its kubelet would set.
fn unregistered(name: &str) -> Node {
    let mut node = Node::default();
    node.metadata.name = Some(name.to_owned());
    node.labels_mut().insert("kubernetes.io/hostname".to_owned(), name.to_owned());
    node
}

/// Whether the volume is bound, or was kept on purpose after its claim was deleted. With the reclaim policy Delete, the user does not
/// need the data any more.
fn holds_data(volume: &PersistentVolumeSpec, phase: &str) -> bool {
    match phase {
        "Available" | "Pending" => false,
        "Released" | "Failed" => volume.persistent_volume_reclaim_policy.as_deref() != Some("Delete"),
        _ => true,
    }
}

/// Whether a node selector selects a node: one of its terms has to match. Returns `None` if that cannot be decided.
fn selects(terms: &[NodeSelectorTerm], node: &Node) -> Option<bool> {
    let matches: Vec<Option<bool>> = terms.iter().map(|term| term_matches(term, node)).collect();
    if matches.contains(&Some(true)) {
        return Some(true);
    }
    if matches.contains(&None) { None } else { Some(false) }
}

/// Whether all requirements of a term hold, or `None` if that cannot be decided. A term without requirements matches nothing.
fn term_matches(term: &NodeSelectorTerm, node: &Node) -> Option<bool> {
    let expressions =
        term.match_expressions.iter().flatten().map(|rule| holds(rule, node.labels().get(&rule.key).map(String::as_str)));
    // The only field that the API supports is the node's name.
    let field_rules = term.match_fields.iter().flatten();
    let fields = field_rules.map(|rule| if rule.key == "metadata.name" { holds(rule, Some(&node.name_any())) } else { None });
    let all: Vec<Option<bool>> = expressions.chain(fields).collect();
    if all.is_empty() || all.contains(&Some(false)) {
        return Some(false);
    }
    if all.contains(&None) { None } else { Some(true) }
}

/// Evaluates a requirement for the value of a node's label, if it has that label. Returns `None` for an unknown operator.
fn holds(requirement: &NodeSelectorRequirement, value: Option<&str>) -> Option<bool> {
    let wanted: Vec<&str> = requirement.values.iter().flatten().map(String::as_str).collect();
    let number = value.and_then(|value| value.parse::<i64>().ok());
    let limit = wanted.first().and_then(|limit| limit.parse::<i64>().ok());
    match requirement.operator.as_str() {
        "In" => Some(value.is_some_and(|value| wanted.contains(&value))),
        "NotIn" => Some(value.is_none_or(|value| !wanted.contains(&value))),
        "Exists" => Some(value.is_some()),
        "DoesNotExist" => Some(value.is_none()),
        "Gt" => Some(number.zip(limit).is_some_and(|(number, limit)| number > limit)),
        "Lt" => Some(number.zip(limit).is_some_and(|(number, limit)| number < limit)),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
