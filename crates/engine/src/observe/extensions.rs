//! Finds extensions of the API whose servers are gone. They are what an incomplete uninstall leaves behind.

use super::addon_warnings::Warning;
use futures::future::join_all;
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, ValidatingWebhookConfiguration, WebhookClientConfig,
};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use ktcw_adapters::kube::{Api, ApiError};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::ClusterName;

/// Returns a warning for each aggregated API that does not answer. While there is one, no namespace can be deleted.
pub async fn unavailable_apis(api: &Api, cluster: &ClusterName) -> Result<Vec<Warning>, ApiError> {
    Ok(api.list_all::<APIService>("").await?.iter().filter_map(|service| unavailable(service, cluster)).collect())
}

fn unavailable(service: &APIService, cluster: &ClusterName) -> Option<Warning> {
    let mut conditions = service.status.as_ref()?.conditions.iter().flatten();
    let refusal = conditions.find(|condition| condition.type_ == "Available" && condition.status == "False")?;
    let name = one_line(service.metadata.name.as_ref()?);
    let why = one_line(refusal.message.as_deref().unwrap_or_default());
    Some(Warning {
        summary: format!("APIService {name} does not answer, so no namespace can be deleted: {why}"),
        hint: format!("repair its server, or: ktcw-vm -c {cluster} kubectl delete apiservice {name}"),
    })
}

/// What the two kinds of webhooks have in common.
struct Webhook {
    /// Its configuration, as kubectl names it.
    configuration: String,
    name: String,
    client: WebhookClientConfig,
    failure_policy: Option<String>,
}

/// Returns a warning for each webhook that refuses all its requests, because no pod is behind its Service.
pub async fn webhooks_without_server(api: &Api, cluster: &ClusterName) -> Result<Vec<Warning>, ApiError> {
    let strict = webhooks(api).await?.into_iter().filter(|webhook| webhook.failure_policy.as_deref() != Some("Ignore"));
    let warnings = strict.map(async |Webhook { configuration, name, client, .. }| {
        let Some(wanted) = client.service else { return Ok(None) };
        let selector = format!("kubernetes.io/service-name={}", wanted.name);
        let (service, slices) =
            tokio::try_join!(api.service(&wanted.namespace, &wanted.name), api.labelled_in(&wanted.namespace, &selector))?;
        Ok(missing_server(service.as_ref(), &slices).map(|problem| Warning {
            summary: one_line(&format!(
                "webhook {name} refuses all it is asked: its Service {}/{} {problem}",
                wanted.namespace, wanted.name
            )),
            hint: one_line(&format!("repair its server, or: ktcw-vm -c {cluster} kubectl delete {configuration}")),
        }))
    });
    join_all(warnings).await.into_iter().filter_map(Result::transpose).collect()
}

async fn webhooks(api: &Api) -> Result<Vec<Webhook>, ApiError> {
    let (validating, mutating) =
        tokio::try_join!(api.list_all::<ValidatingWebhookConfiguration>(""), api.list_all::<MutatingWebhookConfiguration>(""))?;
    let mut all = Vec::new();
    for ValidatingWebhookConfiguration { metadata, webhooks } in validating {
        let configuration = format!("validatingwebhookconfiguration/{}", metadata.name.unwrap_or_default());
        all.extend(webhooks.into_iter().flatten().map(|it| Webhook {
            configuration: configuration.clone(),
            name: it.name,
            client: it.client_config,
            failure_policy: it.failure_policy,
        }));
    }
    for MutatingWebhookConfiguration { metadata, webhooks } in mutating {
        let configuration = format!("mutatingwebhookconfiguration/{}", metadata.name.unwrap_or_default());
        all.extend(webhooks.into_iter().flatten().map(|it| Webhook {
            configuration: configuration.clone(),
            name: it.name,
            client: it.client_config,
            failure_policy: it.failure_policy,
        }));
    }
    Ok(all)
}

/// Says what a Service lacks to reach a server.
fn missing_server(service: Option<&Service>, slices: &[EndpointSlice]) -> Option<&'static str> {
    let Some(service) = service else { return Some("does not exist") };
    let is_external = service.spec.as_ref().is_some_and(|spec| spec.external_name.is_some());
    let mut endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let has_server = endpoints.any(|endpoint| endpoint.conditions.as_ref().is_none_or(|it| it.ready != Some(false)));
    (!is_external && !has_server).then_some("has no ready pod")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn only_an_api_that_is_not_available_is_named() {
        let warning = |status| {
            let condition = json!({ "type": "Available", "status": status, "message": "service/old is not present" });
            let service = from_value(json!({ "metadata": { "name": "v1.old" }, "status": { "conditions": [condition] } }));
            unavailable(&service.unwrap(), &ClusterName::parse("ktcw").unwrap()).map(|warning| warning.summary)
        };
        assert!(warning("False").is_some_and(|text| text.contains("v1.old") && text.contains("service/old is not present")));
        assert_eq!(warning("True"), None);
    }

    #[test]
    fn a_webhook_needs_a_service_with_a_ready_pod() {
        let slice = |ready| from_value(json!({ "endpoints": [{ "addresses": [], "conditions": { "ready": ready } }] })).unwrap();
        let service = Service::default();
        assert_eq!(missing_server(None, &[]), Some("does not exist"));
        assert_eq!(missing_server(Some(&service), &[slice(false)]), Some("has no ready pod"));
        assert_eq!(missing_server(Some(&service), &[slice(false), slice(true)]), None);
    }
}
