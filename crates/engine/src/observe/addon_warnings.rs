//! Finds changes to add-ons, and objects that need an add-on which the cluster does not have.

use futures::future::join_all;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::{Ingress, NetworkPolicy};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use ktcw_adapters::kube::{Api, ApiError, Watchable};
use ktcw_model::plan::Plan;
use ktcw_model::sanitize::one_line;

/// Something that the user should know, and the command that changes it.
pub struct Warning {
    /// The finding in one line, such as `Ingress default/web needs the add-on ingress`.
    pub summary: String,
    /// The hint names the command that resolves the warning.
    pub hint: String,
}

impl std::fmt::Display for Warning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}\n  → {}", self.summary, self.hint)
    }
}

/// Returns a warning for each add-on that the user has changed.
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

/// Returns a warning for each missing add-on that an object needs. There is none if the API does not answer, which the callers report
/// anyway.
pub async fn missing(api: &Api, plan: &Plan) -> Vec<Warning> {
    let (service, policy, autoscaler, ingress) = tokio::join!(
        missing_for::<Service>(api, plan),
        missing_for::<NetworkPolicy>(api, plan),
        missing_for::<HorizontalPodAutoscaler>(api, plan),
        missing_for::<Ingress>(api, plan)
    );
    [service, policy, autoscaler, ingress].into_iter().flatten().collect()
}

async fn missing_for<K: NeedsAddon>(api: &Api, plan: &Plan) -> Option<Warning> {
    if K::is_supported_by(plan) {
        return None;
    }
    warn_about_first(&K::candidates(api).await.ok()?, plan.cluster.as_str())
}

/// Returns a warning about the first object that needs its add-on.
fn warn_about_first<K: NeedsAddon>(objects: &[K], cluster: &str) -> Option<Warning> {
    let metadata = objects.iter().find(|object| object.needs_addon())?.metadata();
    let namespace = one_line(metadata.namespace.as_deref().unwrap_or_default());
    let name = one_line(metadata.name.as_deref().unwrap_or_default());
    Some(Warning {
        summary: format!("{} {namespace}/{name} needs the add-on {}", K::KIND, K::ADDON),
        hint: format!("ktcw-vm up -c {cluster} --addons {}", K::ADDON),
    })
}

/// A kind of object that does not work without an add-on.
trait NeedsAddon: Watchable + k8s_openapi::Metadata<Ty = ObjectMeta> {
    /// The name of that add-on.
    const ADDON: &str;

    /// Whether the cluster already has what objects of this kind need.
    fn is_supported_by(plan: &Plan) -> bool {
        plan.spec.settings.has_addon(Self::ADDON)
    }

    /// Lists the objects that may need the add-on.
    async fn candidates(api: &Api) -> Result<Vec<Self>, ApiError> {
        api.list_all("").await
    }

    /// Returns false if the object shows that the user's own software serves it.
    fn needs_addon(&self) -> bool;
}

impl NeedsAddon for Service {
    const ADDON: &str = "load-balancer";

    async fn candidates(api: &Api) -> Result<Vec<Self>, ApiError> {
        api.list_all("spec.type=LoadBalancer").await
    }

    fn needs_addon(&self) -> bool {
        let addresses = self.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        let class = self.spec.as_ref().and_then(|spec| spec.load_balancer_class.as_ref());
        addresses.is_none() && class.is_none()
    }
}

impl NeedsAddon for NetworkPolicy {
    const ADDON: &str = "network-policies";

    /// Most network plugins enforce policies themselves.
    fn is_supported_by(plan: &Plan) -> bool {
        plan.spec.settings.has_addon(Self::ADDON) || !plan.spec.network.cni.is_built_in()
    }

    async fn candidates(api: &Api) -> Result<Vec<Self>, ApiError> {
        api.list_at_most(1, "").await
    }

    fn needs_addon(&self) -> bool {
        true
    }
}

impl NeedsAddon for HorizontalPodAutoscaler {
    const ADDON: &str = "metrics";

    fn needs_addon(&self) -> bool {
        let mut metrics = self.spec.metrics.iter().flatten();
        let mut conditions = self.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let scales_by_resources = metrics.any(|metric| matches!(metric.type_.as_str(), "Resource" | "ContainerResource"));
        let gets_metrics = conditions.any(|condition| condition.reason.as_deref() == Some("ValidMetricFound"));
        scales_by_resources && !gets_metrics
    }
}

impl NeedsAddon for Ingress {
    const ADDON: &str = "ingress";

    fn needs_addon(&self) -> bool {
        let addresses = self.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        let class = self.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_ref());
        addresses.is_none() && class.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn warns<K: NeedsAddon>(items: Value) -> bool {
        warn_about_first(&serde_json::from_value::<Vec<K>>(items).expect("valid objects"), "lab").is_some()
    }

    #[test]
    fn a_service_with_an_address_causes_no_warning() {
        assert!(warns::<Service>(json!([{ "status": { "loadBalancer": {} } }])));
        assert!(!warns::<Service>(json!([{ "status": { "loadBalancer": { "ingress": [{}] } } }])));
    }

    #[test]
    fn an_ingress_with_a_class_causes_no_warning() {
        assert!(warns::<Ingress>(json!([{}])));
        assert!(!warns::<Ingress>(json!([{ "spec": { "ingressClassName": "own" } }])));
    }

    #[test]
    fn any_network_policy_causes_a_warning() {
        assert!(warns::<NetworkPolicy>(json!([{}])));
        assert!(!warns::<NetworkPolicy>(json!([])));
    }

    #[test]
    fn an_autoscaler_causes_a_warning_only_if_it_lacks_resource_metrics() {
        let warns = warns::<HorizontalPodAutoscaler>;
        let cpu = json!({ "metrics": [{ "type": "Resource" }] });
        assert!(warns(json!([{ "spec": cpu }])));
        assert!(!warns(json!([{ "spec": cpu, "status": { "conditions": [{ "reason": "ValidMetricFound" }] } }])));
        assert!(!warns(json!([{ "spec": { "metrics": [{ "type": "External" }] } }])));
    }
}
