//! Which writes in etcd a request to the API server has asked for.

use crate::key::ObjectName;
use crate::write::Write;
use hyper::{Method, Uri};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize;

/// The path of a request that may write, as in `/apis/apps/v1/namespaces/default/deployments/web/scale`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    resource: String,
    namespace: Option<String>,
    /// A request that creates an object, or deletes a whole collection, has no name.
    name: Option<String>,
    deletes: bool,
    binds: bool,
}

impl Target {
    /// Returns `None` for a request that stores nothing.
    pub(super) fn of(method: &Method, uri: &Uri) -> Option<Target> {
        const STREAMS: [&str; 4] = ["attach", "exec", "portforward", "proxy"];
        let is_dry_run = uri.query().is_some_and(|query| query.split('&').any(|pair| pair.starts_with("dryRun=")));
        if method.is_safe() || is_dry_run {
            return None;
        }
        let segments: Vec<&str> = uri.path().split('/').filter(|segment| !segment.is_empty()).collect();
        let (["api", _, below @ ..] | ["apis", _, _, below @ ..]) = &segments[..] else { return None };
        let (namespace, below) = match below {
            ["namespaces", _, "status" | "finalize"] | ["namespaces", _] => (None, below),
            ["namespaces", namespace, rest @ ..] => (Some(*namespace), rest),
            _ => (None, below),
        };
        let subresource = below.get(2).copied().unwrap_or_default();
        (!STREAMS.contains(&subresource)).then_some(Target {
            resource: (*below.first()?).to_owned(),
            namespace: namespace.map(str::to_owned),
            name: below.get(1).map(|name| (*name).to_owned()),
            deletes: method == Method::DELETE || subresource == "eviction",
            binds: subresource == "binding",
        })
    }

    /// What the request has written, given the body of its successful answer. The deletion of a collection lists its objects.
    pub(super) fn answered(self, body: &[u8]) -> Vec<Requested> {
        #[derive(Deserialize, Default)]
        struct Answer {
            #[serde(default)]
            metadata: ObjectMeta,
            #[serde(default)]
            items: Option<Vec<Answer>>,
        }
        let answer: Answer = serde_json::from_slice(body).unwrap_or_default();
        let objects = if self.deletes && self.name.is_none() { answer.items.unwrap_or_default() } else { vec![answer] };
        objects.into_iter().filter_map(|object| self.clone().about(object.metadata)).collect()
    }

    fn about(mut self, metadata: ObjectMeta) -> Option<Requested> {
        let object = ObjectName { resource: self.resource, namespace: self.namespace, name: self.name.or(metadata.name)? };
        // The API server deletes an object as soon as a change has removed its last finalizer.
        let is_gone = metadata.deletion_grace_period_seconds == Some(0) && metadata.finalizers.is_none();
        // An object that is only marked has the revision of that write.
        self.deletes = is_gone || (self.deletes && metadata.deletion_timestamp.is_none());
        let revision = metadata.resource_version.and_then(|version| version.parse().ok()).filter(|_| !self.deletes);
        Some(Requested { object, deletes: self.deletes, binds: self.binds, revision })
    }
}

/// A request that the API server has carried out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Requested {
    pub object: ObjectName,
    deletes: bool,
    binds: bool,
    /// The revision of its write. The answer to a deletion or a binding does not tell.
    revision: Option<i64>,
}

impl Requested {
    pub(super) fn is_answered_by(&self, write: &Write) -> bool {
        let is_same_write =
            self.revision == Some(write.revision) || (self.deletes && write.is_deletion()) || (self.binds && write.is_binding());
        is_same_write && write.name().as_ref() == Some(&self.object)
    }

    /// Whether no write after this one can belong to the request.
    pub(super) fn is_over_at(&self, write: &Write) -> bool {
        self.revision.is_some_and(|revision| revision <= write.revision) || self.is_answered_by(write)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    fn object(method: Method, path: &str) -> Option<ObjectName> {
        let answer = br#"{"metadata":{"name":"new"},"items":[{"metadata":{"name":"listed"}}]}"#;
        Some(Target::of(&method, &path.parse().ok()?)?.answered(answer).pop()?.object)
    }

    #[test]
    fn a_path_names_its_object() {
        let named = |resource, namespace, name| Some(ObjectName::new(resource, namespace, name));
        assert_eq!(object(Method::POST, "/api/v1/namespaces/a/pods"), named("pods", Some("a"), "new"));
        assert_eq!(object(Method::POST, "/api/v1/namespaces"), named("namespaces", None, "new"));
        assert_eq!(object(Method::PUT, "/api/v1/namespaces/a/finalize"), named("namespaces", None, "a"));
        assert_eq!(object(Method::PATCH, "/apis/apps/v1/namespaces/a/deployments/b/scale"), named("deployments", Some("a"), "b"));
        assert_eq!(object(Method::DELETE, "/api/v1/nodes/b"), named("nodes", None, "b"));
        assert_eq!(object(Method::DELETE, "/api/v1/nodes"), named("nodes", None, "listed"));
    }

    #[test]
    fn reads_dry_runs_and_streams_write_nothing() {
        assert_eq!(object(Method::GET, "/api/v1/nodes/b"), None);
        assert_eq!(object(Method::DELETE, "/api/v1/nodes/b?dryRun=All"), None);
        assert_eq!(object(Method::POST, "/api/v1/namespaces/a/pods/b/exec"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn only_paths_of_the_api_name_an_object(path in "(/(api|apis|v1|namespaces|a|)){0,7}") {
            prop_assert!(object(Method::POST, &path).is_none() || path.trim_start_matches('/').starts_with("api"));
        }
    }
}
