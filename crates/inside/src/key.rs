//! The keys under which the API server stores objects: `/registry/[GROUP/]RESOURCE/[NAMESPACE/]NAME`.

const REGISTRY: &str = "/registry/";

/// The resources whose directory has another name, for historical reasons.
const DIRECTORIES: [(&str, &str); 7] = [
    ("nodes", "minions"),
    ("services", "services/specs"),
    ("endpoints", "services/endpoints"),
    ("ingresses", "ingress"),
    ("replicationcontrollers", "controllers"),
    ("apiservices", "apiregistration.k8s.io/apiservices"),
    ("customresourcedefinitions", "apiextensions.k8s.io/customresourcedefinitions"),
];

/// kubectl's short names. It gets them from the API server, which may be down.
const SHORT_NAMES: [(&str, &str); 28] = [
    ("cj", "cronjobs"),
    ("cm", "configmaps"),
    ("crd", "customresourcedefinitions"),
    ("crds", "customresourcedefinitions"),
    ("csr", "certificatesigningrequests"),
    ("deploy", "deployments"),
    ("ds", "daemonsets"),
    ("ep", "endpoints"),
    ("ev", "events"),
    ("hpa", "horizontalpodautoscalers"),
    ("ing", "ingresses"),
    ("ip", "ipaddresses"),
    ("limits", "limitranges"),
    ("netpol", "networkpolicies"),
    ("no", "nodes"),
    ("ns", "namespaces"),
    ("pc", "priorityclasses"),
    ("pdb", "poddisruptionbudgets"),
    ("po", "pods"),
    ("pv", "persistentvolumes"),
    ("pvc", "persistentvolumeclaims"),
    ("quota", "resourcequotas"),
    ("rc", "replicationcontrollers"),
    ("rs", "replicasets"),
    ("sa", "serviceaccounts"),
    ("sc", "storageclasses"),
    ("sts", "statefulsets"),
    ("svc", "services"),
];

/// An object, as the API names it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ObjectName {
    /// The plural in lower case, such as `pods`.
    pub resource: String,
    pub namespace: Option<String>,
    pub name: String,
}

impl ObjectName {
    pub(crate) fn new(resource: &str, namespace: Option<&str>, name: &str) -> ObjectName {
        ObjectName { resource: resource.to_owned(), namespace: namespace.map(str::to_owned), name: name.to_owned() }
    }

    /// The object that is stored under a key. Returns `None` for a key that is not Kubernetes'.
    pub(crate) fn of_key(key: &str) -> Option<ObjectName> {
        let (resource, rest) = split_resource(key.strip_prefix(REGISTRY)?)?;
        Some(match rest.split_once('/') {
            Some((namespace, name)) => ObjectName::new(resource, Some(namespace), name),
            None => ObjectName::new(resource, None, rest),
        })
    }
}

/// Splits a key below `/registry/` into its resource and what follows the resource's directory.
fn split_resource(path: &str) -> Option<(&str, &str)> {
    for (resource, directory) in DIRECTORIES {
        if let Some(rest) = path.strip_prefix(directory).and_then(|rest| rest.strip_prefix('/')) {
            return Some((resource, rest));
        }
    }
    let (first, rest) = path.split_once('/')?;
    let is_group = first.contains('.');
    if is_group { rest.split_once('/') } else { Some((first, rest)) }
}

/// The directory of a built-in resource, without a final slash.
pub(crate) fn directory(resource: &str) -> String {
    let renamed = DIRECTORIES.iter().find(|(known, _)| *known == resource);
    format!("{REGISTRY}{}", renamed.map_or(resource, |(_, directory)| directory))
}

/// The directory of a custom resource, without a final slash.
pub(crate) fn custom_directory(group: &str, resource: &str) -> String {
    format!("{REGISTRY}{group}/{resource}")
}

/// The built-in resource that a user means by a word such as `Pod`, `pods`, `po` or `deployment.apps`. It need not exist.
pub(crate) fn built_in_resource(word: &str) -> String {
    let word = word.split('.').next().unwrap_or_default().to_lowercase();
    if let Some((_, resource)) = SHORT_NAMES.iter().find(|(short, _)| *short == word) {
        return (*resource).to_owned();
    }
    match word.strip_suffix('y') {
        Some(stem) => format!("{stem}ies"),
        None if word.ends_with("ss") => format!("{word}es"),
        None if word.ends_with('s') => word,
        None => format!("{word}s"),
    }
}

/// Whether a key is rewritten all the time only to show that a component lives.
pub(crate) fn is_heartbeat(key: &str) -> bool {
    const LEASES: [&str; 4] = ["leases", "leasecandidates", "masterleases", "peerserverleases"];
    key == "compact_rev_key" || ObjectName::of_key(key).is_some_and(|object| LEASES.contains(&object.resource.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    #[test]
    fn each_way_to_name_a_resource_leads_to_its_directory() {
        for (words, expected) in [
            ("pod pods Pod po", "pods"),
            ("node no", "minions"),
            ("svc Service", "services/specs"),
            ("endpoints ep", "services/endpoints"),
            ("ingress ingresses ing", "ingress"),
            ("NetworkPolicy networkpolicies", "networkpolicies"),
            ("storageclass sc", "storageclasses"),
            ("deployment.apps deployments.v1.apps", "deployments"),
        ] {
            for word in words.split(' ') {
                assert_eq!(directory(&built_in_resource(word)), format!("/registry/{expected}"), "{word}");
            }
        }
    }

    #[test]
    fn only_leases_are_heartbeats() {
        assert!(is_heartbeat("/registry/leases/kube-system/kube-scheduler") && is_heartbeat("/registry/masterleases/10.0.0.1"));
        assert!(!is_heartbeat("/registry/configmaps/leases/a") && !is_heartbeat("/leases/a"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_key_names_its_object(
            (_, resource) in proptest::sample::select(&SHORT_NAMES[..]),
            namespace in proptest::option::of("[a-z]{1,8}"),
            name in "[a-z.:-]{1,12}",
        ) {
            let object = Some(ObjectName::new(resource, namespace.as_deref(), &name));
            let rest = namespace.map_or_else(|| name.clone(), |namespace| format!("{namespace}/{name}"));
            prop_assert_eq!(&ObjectName::of_key(&format!("{}/{rest}", directory(resource))), &object);
            prop_assert_eq!(&ObjectName::of_key(&format!("{}/{rest}", custom_directory("example.org", resource))), &object);
        }
    }
}
