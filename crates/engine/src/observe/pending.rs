//! Explains pods that stay Pending because the controllers are not Nodes, or because they are the only ones.

use super::addon_warnings::{Warning, elements};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::{CONTROL_PLANE_ROLE, ClusterSpec};
use serde_json::Value;

/// API path of the pods that have no node.
pub const UNSCHEDULED_PODS: &str = "/api/v1/pods?fieldSelector=spec.nodeName%3D&limit=200";

/// A warning about the first such pod in the list.
pub fn explain(spec: &ClusterSpec, pods: &Value) -> Option<Warning> {
    let cluster = &spec.name;
    elements(&pods["items"]).find_map(|pod| {
        let needs_controller = spec.workers == 0 || selects_control_plane(&pod["spec"]);
        let (reason, hint) = match spec.settings.controller_kubelet {
            false if needs_controller => ("controllers run no kubelet", format!("ktcw-vm up -c {cluster} --controller-kubelet")),
            true if needs_controller && is_blocked_by_the_taint(pod) => (
                "it does not tolerate their taints",
                format!("to remove the usual one: ktcw-vm -c {cluster} kubectl taint nodes -l {CONTROL_PLANE_ROLE} {CONTROL_PLANE_ROLE}-"),
            ),
            _ => return None,
        };
        let [namespace, name] = ["namespace", "name"].map(|field| one_line(pod["metadata"][field].as_str().unwrap_or_default()));
        Some(Warning { summary: format!("pod {namespace}/{name} is Pending: it can run only on control plane nodes, and {reason}"), hint })
    })
}

fn selects_control_plane(pod: &Value) -> bool {
    let terms = &pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"];
    let requires = |rule: &Value| rule["key"] == CONTROL_PLANE_ROLE && (rule["operator"] == "Exists" || rule["operator"] == "In");
    pod["nodeSelector"][CONTROL_PLANE_ROLE].is_string()
        || elements(terms).flat_map(|term| elements(&term["matchExpressions"])).any(requires)
}

fn is_blocked_by_the_taint(pod: &Value) -> bool {
    let mut messages = elements(&pod["status"]["conditions"]).filter_map(|condition| condition["message"].as_str());
    messages.any(|message| message.contains("untolerated taint"))
        && elements(&pod["spec"]["tolerations"]).all(|toleration| toleration["key"] != CONTROL_PLANE_ROLE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::samples;
    use serde_json::json;

    #[test]
    fn only_pods_that_ask_for_the_control_plane_are_explained() {
        let spec = samples::plan("lab", 1, 1, samples::kvm()).spec;
        let is_explained = |pod: Value| explain(&spec, &json!({ "items": [{ "spec": pod }] })).is_some();
        let affinity = |operator| {
            let terms =
                json!({ "nodeSelectorTerms": [{ "matchExpressions": [{ "key": CONTROL_PLANE_ROLE, "operator": operator }] }] });
            json!({ "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } } })
        };
        assert!(is_explained(json!({ "nodeSelector": { CONTROL_PLANE_ROLE: "" } })) && is_explained(affinity("Exists")));
        assert!(!is_explained(json!({})) && !is_explained(affinity("DoesNotExist")));
    }
}
