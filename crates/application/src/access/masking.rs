//! Finds out from the cluster what must be masked, and what is no secret.

use super::scope::Scope;
use crate::network::names::{DOMAIN, key};
use crate::secrets::Secrets;
use k8s_openapi::api::core::v1::{Pod, Service};
use ktcw_adapters::kube::{Api, ApiError, retry_read};
use ktcw_judge::file::drill::Drill;
use std::collections::BTreeSet;

/// The secrets of the drill and of its namespaces, and those of `other_namespaces`, whose pods or events are about to be quoted.
///
/// # Errors
/// The API has not answered, so no text from the cluster is safe to show.
pub(crate) async fn secrets_of_namespaces(
    api: &Api,
    drill: &Drill,
    other_namespaces: &BTreeSet<String>,
) -> Result<Secrets, ApiError> {
    let mut scope = Scope::of(drill);
    let added: Vec<String> = other_namespaces.iter().filter(|other| !scope.namespaces.contains(other)).cloned().collect();
    scope.namespaces.extend(added);
    let services = retry_read(|| api.list_all::<Service>("")).await?;
    let pods = retry_read(|| scope.pods(api, "")).await?;
    Ok(Secrets::of(drill).and_data(&scope.secrets(api).await?).except(public_words(&services, &pods)))
}

/// The names and ports that the API shows to anyone who may list Services and pods.
pub(super) fn public_words<'a>(
    services: impl IntoIterator<Item = &'a Service>,
    pods: impl IntoIterator<Item = &'a Pod>,
) -> BTreeSet<String> {
    let mut words = BTreeSet::new();
    for service in services {
        let (namespace, name) = key(&service.metadata);
        for domain in ["", &format!(".{namespace}"), &format!(".{namespace}.svc"), &format!(".{namespace}.svc.{DOMAIN}")] {
            words.insert(format!("{name}{domain}"));
        }
        for port in service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()) {
            words.extend([port.port.to_string(), format!("{name}:{}", port.port)]);
        }
        words.insert(namespace);
    }
    for pod in pods {
        let (namespace, name) = key(&pod.metadata);
        words.extend([namespace, name]);
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::samples::names;

    #[test]
    fn services_and_pods_are_public_by_their_names_and_ports() {
        let names = names();
        let words = public_words(names.services.values(), names.pods.values());
        for word in ["plain", "plain:80", "80", "plain.shop.svc.cluster.local", "shop", "db-0"] {
            assert!(words.contains(word), "{word}");
        }
    }
}
