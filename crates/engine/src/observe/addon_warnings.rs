//! Finds changes to add-ons, and objects that need an add-on which the cluster does not have.

use futures::future::join_all;
use ktcw_adapters::kube::Api;
use ktcw_model::plan::Plan;
use ktcw_model::sanitize::one_line;
use serde_json::Value;

/// A warning for each add-on that the user has changed.
pub async fn changed(api: &Api, plan: &Plan) -> Vec<Warning> {
    let warnings = plan.addons.iter().map(|addon| async move {
        let changes = api.addon_changes(addon).await.ok()?;
        (!changes.is_empty()).then(|| Warning {
            summary: format!("add-on {}: {}", addon.name, changes.join(", ")),
            hint: format!("to undo that: ktcw-vm addon reset {} -c {}", addon.name, plan.cluster),
        })
    });
    join_all(warnings).await.into_iter().flatten().collect()
}

/// A kind of object that does not work without an add-on.
struct Need {
    addon: &'static str,
    kind: &'static str,
    list: &'static str,
    /// False if the object shows that the user's own software serves it.
    needs_addon: fn(&Value) -> bool,
}

const NEEDS: [Need; 4] = [
    Need {
        addon: "load-balancer",
        kind: "Service",
        list: "/api/v1/services?fieldSelector=spec.type%3DLoadBalancer",
        needs_addon: |service| {
            service["status"]["loadBalancer"]["ingress"].is_null() && service["spec"]["loadBalancerClass"].is_null()
        },
    },
    Need {
        addon: "network-policies",
        kind: "NetworkPolicy",
        list: "/apis/networking.k8s.io/v1/networkpolicies?limit=1",
        needs_addon: |_| true,
    },
    Need {
        addon: "metrics",
        kind: "HorizontalPodAutoscaler",
        list: "/apis/autoscaling/v2/horizontalpodautoscalers",
        needs_addon: |autoscaler| {
            elements(&autoscaler["spec"]["metrics"])
                .any(|metric| metric["type"] == "Resource" || metric["type"] == "ContainerResource")
                && !elements(&autoscaler["status"]["conditions"]).any(|condition| condition["reason"] == "ValidMetricFound")
        },
    },
    Need {
        addon: "ingress",
        kind: "Ingress",
        list: "/apis/networking.k8s.io/v1/ingresses",
        needs_addon: |ingress| {
            ingress["status"]["loadBalancer"]["ingress"].is_null() && ingress["spec"]["ingressClassName"].is_null()
        },
    },
];

/// The items of a JSON array. Any other value, such as that of a missing field, has none.
pub fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Something that the user should know, and the command that changes it.
pub struct Warning {
    /// For example `Ingress default/web needs the add-on ingress`.
    pub summary: String,
    /// Names the command that resolves the warning.
    pub hint: String,
}

impl std::fmt::Display for Warning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}\n  → {}", self.summary, self.hint)
    }
}

impl Need {
    fn warning(&self, list: &Value, cluster: &str) -> Option<Warning> {
        let Need { addon, kind, needs_addon, .. } = self;
        let object = elements(&list["items"]).find(|object| needs_addon(object))?;
        let [namespace, name] =
            ["namespace", "name"].map(|field| one_line(object["metadata"][field].as_str().unwrap_or_default()));
        Some(Warning {
            summary: format!("{kind} {namespace}/{name} needs the add-on {addon}"),
            hint: format!("ktcw-vm up -c {cluster} --addons {addon}"),
        })
    }
}

/// A warning for each missing add-on that an object needs. None if the API does not answer, which the callers report anyway.
pub async fn missing(api: &Api, plan: &Plan) -> Vec<Warning> {
    let absent = NEEDS.iter().filter(|need| !plan.spec.settings.has_addon(need.addon));
    // Most network plugins enforce policies themselves.
    let absent = absent.filter(|need| need.addon != "network-policies" || plan.spec.network.cni.is_built_in());
    let warnings = absent.map(|need| async move { need.warning(&api.get_json(need.list).await.ok()?, plan.cluster.as_str()) });
    join_all(warnings).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_object_that_other_software_serves_causes_no_warning() {
        let [service, policy, autoscaler, ingress] = &NEEDS;
        let cpu = json!({ "metrics": [{ "type": "Resource" }] });
        for (need, items, warns) in [
            (service, json!([{ "status": { "loadBalancer": {} } }]), true),
            (service, json!([{ "status": { "loadBalancer": { "ingress": [{}] } } }]), false),
            (ingress, json!([{}]), true),
            (ingress, json!([{ "spec": { "ingressClassName": "own" } }]), false),
            (policy, json!([{}]), true),
            (policy, json!([]), false),
            (autoscaler, json!([{ "spec": cpu }]), true),
            (autoscaler, json!([{ "spec": cpu, "status": { "conditions": [{ "reason": "ValidMetricFound" }] } }]), false),
            (autoscaler, json!([{ "spec": { "metrics": [{ "type": "External" }] } }]), false),
        ] {
            assert_eq!(need.warning(&json!({ "items": items }), "lab").is_some(), warns, "{items}");
        }
    }
}
