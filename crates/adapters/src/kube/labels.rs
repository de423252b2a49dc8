//! Gives a Node its planned labels, taints and pod network. A kubelet can set only some of them, and only when it registers.

use super::{Api, ApiError};
use k8s_openapi::api::core::v1::Node;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::Taint;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// This annotation holds the last [`Applied`]. Only later changes of the plan are made, so the user's `kubectl label` and `kubectl taint` stay.
const APPLIED: &str = "ktcw-vm/applied";

/// The labels and taints that a plan has given a Node.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Applied {
    labels: BTreeMap<String, String>,
    taints: Vec<Taint>,
}

impl Api {
    /// Whether the Node exists and [`Api::label_node`] would change nothing.
    pub(crate) async fn is_labelled(&self, plan: &Plan, node: &NodePlan) -> bool {
        self.node(&node.name).await.is_ok_and(|live| patch(plan, node, &live).is_none())
    }

    /// Applies the changes to the planned labels and taints since the last call, and sets the pod network if the Node has none.
    ///
    /// # Errors
    /// Status 404 until the node is registered, and 409 if it changes at the same time; retry in both cases. Also the
    /// [request errors](Api#errors).
    pub async fn label_node(&self, plan: &Plan, node: &NodePlan) -> Result<(), ApiError> {
        let Some(patch) = patch(plan, node, &self.node(&node.name).await?) else { return Ok(()) };
        self.patch_node(&node.name, patch).await
    }
}

/// Returns a JSON merge patch for the Node, or `None` if it is up to date.
fn patch(plan: &Plan, node: &NodePlan, live: &Node) -> Option<Value> {
    let new = Applied { labels: plan.spec.labels_of(&node.name), taints: plan.spec.taints_of(&node.name) };
    let old: Option<Applied> = live.annotations().get(APPLIED).and_then(|text| serde_json::from_str(text).ok());
    if old.as_ref() == Some(&new) {
        return None;
    }
    let old = old.unwrap_or_default();
    let mut spec = json!({ "taints": updated_taints(live, &old, &new) });
    if live.spec.as_ref().is_none_or(|spec| spec.pod_cidr.is_none()) {
        spec["podCIDR"] = json!(node.pod_subnet);
    }
    let metadata = json!({
        // The patch replaces all taints, so it must fail if a controller has just changed one.
        "resourceVersion": live.metadata.resource_version,
        "labels": changed_labels(&old, &new),
        "annotations": { APPLIED: json!(new).to_string() },
    });
    Some(json!({ "metadata": metadata, "spec": spec }))
}

/// Returns the new value of each label that has changed. `None` removes a label.
fn changed_labels<'a>(old: &'a Applied, new: &'a Applied) -> BTreeMap<&'a String, Option<&'a String>> {
    let keys = old.labels.keys().chain(new.labels.keys());
    keys.filter(|key| old.labels.get(*key) != new.labels.get(*key)).map(|key| (key, new.labels.get(key))).collect()
}

/// Returns all taints that the Node has after the changes from `old` to `new`. A taint is identified by its key and its effect.
fn updated_taints(live: &Node, old: &Applied, new: &Applied) -> Vec<Value> {
    let added = new.taints.iter().filter(|taint| !old.taints.contains(taint));
    let removed = old.taints.iter().filter(|taint| !new.taints.contains(taint));
    let mut kept = live.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default();
    for changed in removed.chain(added.clone()) {
        kept.retain(|taint| taint.key != changed.key || taint.effect != changed.effect);
    }
    kept.iter().map(|taint| json!(taint)).chain(added.map(|taint| json!(taint))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::samples;
    use ktcw_model::spec::parse_config;

    #[test]
    fn only_changes_of_the_plan_reach_the_node() {
        let patch_for = |settings: &str, live: &Value| {
            let mut plan = samples::plan("lab", 1, 1, samples::kvm());
            plan.spec.settings.nodes = parse_config(&format!("nodes.workers = {settings}")).0.nodes.unwrap();
            patch(&plan, &plan.nodes[1], &Node::deserialize(live).expect("a Node"))
        };
        let taint = |key| json!({ "key": key, "effect": "NoSchedule" });
        let first = "{ labels = { a = '1', b = '1' }, taints = ['a:NoSchedule', 'b:NoSchedule'] }";
        let mut live = patch_for(first, &json!({ "spec": { "taints": [taint("a")] } })).unwrap();
        assert_eq!(live["spec"], json!({ "podCIDR": "10.244.101.0/24", "taints": [taint("a"), taint("b")] }));

        live["spec"]["taints"] = json!([taint("b"), taint("users")]);
        assert_eq!(patch_for(first, &live), None);
        let second = patch_for("{ labels = { a = '1', c = '1' }, taints = ['a:NoSchedule', 'c:NoSchedule'] }", &live).unwrap();
        assert_eq!(second["metadata"]["labels"], json!({ "b": null, "c": "1" }));
        assert_eq!(second["spec"], json!({ "taints": [taint("users"), taint("c")] }));
    }
}
