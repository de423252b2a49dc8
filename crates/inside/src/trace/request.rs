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

    /// What the request has written, given the body of its successful answer.
    pub(super) fn answered(mut self, body: &[u8]) -> Requested {
        #[derive(Deserialize, Default)]
        struct Answer {
            #[serde(default)]
            metadata: ObjectMeta,
        }
        let Answer { metadata } = serde_json::from_slice(body).unwrap_or_default();
        self.name = self.name.or(metadata.name);
        // The API server deletes an object as soon as a change has removed its last finalizer.
        let is_gone = metadata.deletion_grace_period_seconds == Some(0) && metadata.finalizers.is_none();
        // An object that is only marked has the revision of that write.
        self.deletes = is_gone || (self.deletes && metadata.deletion_timestamp.is_none());
        let revision = metadata.resource_version.and_then(|version| version.parse().ok()).filter(|_| !self.deletes);
        Requested { target: self, revision }
    }
}

/// A request that the API server has carried out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Requested {
    target: Target,
    /// The revision of its write. The answer to a deletion or a binding does not tell.
    revision: Option<i64>,
}

impl Requested {
    /// The object that the request is about, unless it is about a whole collection.
    pub(super) fn object(&self) -> Option<ObjectName> {
        let Target { resource, namespace, name, .. } = &self.target;
        Some(ObjectName::new(resource, namespace.as_deref(), name.as_ref()?))
    }

    pub(super) fn is_answered_by(&self, write: &Write) -> bool {
        let Some(written) = write.name() else { return false };
        let Target { resource, namespace, name, deletes, binds } = &self.target;
        let is_named = name.as_ref().is_none_or(|name| *name == written.name);
        let is_same_object = *resource == written.resource && *namespace == written.namespace && is_named;
        let is_same_write =
            self.revision == Some(write.revision) || (*deletes && write.is_deletion()) || (*binds && write.is_binding());
        is_same_object && is_same_write
    }

    /// Whether no write after this revision can belong to the request.
    pub(super) fn is_over_at(&self, write: &Write) -> bool {
        self.revision.is_some_and(|revision| revision <= write.revision)
            || (self.target.name.is_some() && self.is_answered_by(write))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    fn object(method: Method, path: &str) -> Option<ObjectName> {
        Target::of(&method, &path.parse().ok()?)?.answered(br#"{"metadata":{"name":"new"}}"#).object()
    }

    #[test]
    fn a_path_names_its_object() {
        let named = |resource, namespace, name| Some(ObjectName::new(resource, namespace, name));
        assert_eq!(object(Method::POST, "/api/v1/namespaces/a/pods"), named("pods", Some("a"), "new"));
        assert_eq!(object(Method::POST, "/api/v1/namespaces"), named("namespaces", None, "new"));
        assert_eq!(object(Method::PUT, "/api/v1/namespaces/a/finalize"), named("namespaces", None, "a"));
        assert_eq!(object(Method::PATCH, "/apis/apps/v1/namespaces/a/deployments/b/scale"), named("deployments", Some("a"), "b"));
        assert_eq!(object(Method::DELETE, "/api/v1/nodes/b"), named("nodes", None, "b"));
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
