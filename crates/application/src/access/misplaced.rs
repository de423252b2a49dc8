//! Finds a Service or a Secret that a drill expects in one namespace, but that exists only in another.

use super::client_login::namespace_remedy;
use super::scope::Scope;
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use ktcw_adapters::kube::{Api, Watchable};
use ktcw_judge::file::client_url::ClientUrl;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::failure::Failure;

/// Returns the mistake with its remedy, or `None` if there is none or the API does not answer.
pub(crate) async fn find(api: &Api, drill: &Drill) -> Option<Failure> {
    let scope = Scope::of(drill);
    for referenced in drill.secret_keys() {
        let (name, namespace) = scope.split(&referenced.secret);
        if let Some(failure) = find_object::<Secret>(api, name, namespace).await {
            return Some(failure);
        }
    }
    // A host with a dot may name its namespace itself.
    let url = ClientUrl::parse(drill.client_url()?).ok().filter(|url| !url.host.contains('.'))?;
    find_object::<Service>(api, &url.host, drill.namespace()).await
}

async fn find_object<K>(api: &Api, name: &str, expected: &str) -> Option<Failure>
where
    K: Watchable + k8s_openapi::Metadata<Ty = ObjectMeta>,
{
    let objects = api.list_all::<K>(&format!("metadata.name={name}")).await.ok()?;
    let namespaces: Vec<&str> = objects.iter().filter_map(|object| object.metadata().namespace.as_deref()).collect();
    mistake(&format!("{} {name}", K::KIND), expected, &namespaces)
}

/// Describes an object that exists in these `namespaces`, unless the `expected` one is among them.
fn mistake(object: &str, expected: &str, namespaces: &[&str]) -> Option<Failure> {
    let other = namespaces.first().filter(|_| !namespaces.contains(&expected))?;
    Some(Failure::user(format!("{object} is in the namespace {other}, not in {expected}; {}", namespace_remedy(other))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_that_exists_only_elsewhere_is_named_with_the_remedy() {
        let message = mistake("Secret db-app", "default", &["shop"]).expect("a mistake").message;
        assert!(message.contains(r#"namespace = "shop""#) && message.contains("--namespace shop"), "{message}");
    }

    #[test]
    fn an_object_that_is_in_its_place_or_does_not_exist_yet_is_no_mistake() {
        assert_eq!(mistake("Secret db-app", "shop", &["default", "shop"]), None);
        assert_eq!(mistake("Secret db-app", "shop", &[]), None);
    }
}
