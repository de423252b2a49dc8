//! Renders kubeconfigs and merges a cluster into the user's own kubeconfig or removes it again.
//! Entries of other clusters stay unchanged. Comments are lost, as with `kubectl config`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ktcw_model::plan::KubeconfigPlan;
use ktcw_model::secret::Secret;
use ktcw_model::spec::ClusterName;
use kube::config::{AuthInfo, Cluster, Kubeconfig};
use serde_json::{Value, json};

/// Certificates and key for a kubeconfig, PEM.
#[derive(Debug, Clone, Copy)]
pub struct Credentials<'a> {
    /// Certificate of the CA that signed the API server's certificate.
    pub ca: &'a str,
    /// The client certificate, whose subject names the user and the groups.
    pub cert: &'a str,
    /// The private key of `cert`.
    pub key: &'a Secret,
}

/// Why a file was not changed. Never quotes the file, because it may contain secrets of other clusters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KubeconfigError {
    /// The new kubeconfig cannot be serialized as YAML. Holds the serializer's error.
    #[error("{0}")]
    Unreadable(String),
    /// The text cannot be parsed as a kubeconfig, or has another `apiVersion` or `kind`. Names the line or the field, if known.
    #[error("not a kubeconfig: {0}")]
    Shape(String),
}

/// What happens to the `current-context` of a kubeconfig when a cluster is added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CurrentContext {
    /// The added cluster becomes the current one.
    Switch,
    /// The current context stays as it is.
    Keep,
}

/// Names of our entries in a kubeconfig.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Names {
    pub cluster: String,
    pub user: String,
    pub context: String,
}

impl Names {
    pub(crate) fn planned(plan: &KubeconfigPlan) -> Names {
        Names { cluster: plan.cluster.clone(), user: plan.user.clone(), context: plan.cluster.clone() }
    }
    /// Names in a file that also has other clusters.
    fn merged(cluster: &str) -> Names {
        let name = format!("ktcw-{cluster}");
        Names { cluster: name.clone(), user: name.clone(), context: name }
    }
}

/// Renders a kubeconfig with this cluster only, as the current context.
///
/// # Errors
/// [`KubeconfigError::Unreadable`] if the YAML serializer fails. The credentials are not validated.
pub fn render(plan: &KubeconfigPlan, credentials: Credentials<'_>) -> Result<Secret, KubeconfigError> {
    put("", &Names::planned(plan), &plan.server, credentials, CurrentContext::Switch)
}

/// Adds the cluster, its user and its context to the kubeconfig `existing`, all named `ktcw-<cluster>`, or replaces them.
///
/// # Errors
/// [`KubeconfigError::Shape`] if `existing` is neither empty nor a kubeconfig, [`KubeconfigError::Unreadable`] if the result cannot be
/// serialized.
pub fn merge(
    existing: &str,
    plan: &KubeconfigPlan,
    credentials: Credentials<'_>,
    current: CurrentContext,
) -> Result<Secret, KubeconfigError> {
    put(existing, &Names::merged(&plan.cluster), &plan.server, credentials, current)
}

/// Removes `ktcw-<cluster>` if the file contains this CA certificate; otherwise the entries belong to another cluster of the same
/// name. Returns `None` if there was nothing to remove.
///
/// # Errors
/// The same as for [`merge`].
pub fn remove(existing: &str, cluster: &ClusterName, ca: &str) -> Result<Option<Secret>, KubeconfigError> {
    let names = Names::merged(cluster.as_str());
    let mut config = parse(existing)?;
    let before = json!(config);
    config.clusters.retain(|cluster| cluster.name != names.cluster);
    config.auth_infos.retain(|user| user.name != names.user);
    config.contexts.retain(|context| context.name != names.context);
    config.current_context.take_if(|current| *current == names.context);
    let has_our_ca = existing.contains(&STANDARD.encode(ca));
    if !has_our_ca || json!(config) == before {
        return Ok(None);
    }
    to_yaml(&config).map(Some)
}

/// Adds or replaces the cluster, user and context with these names. Returns `existing` byte for byte if it already has these
/// entries.
pub(super) fn put(
    existing: &str,
    names: &Names,
    server: &str,
    credentials: Credentials<'_>,
    current: CurrentContext,
) -> Result<Secret, KubeconfigError> {
    let mut config = parse(existing)?;
    let before = json!(config);
    let [ca, cert, key] = [credentials.ca, credentials.cert, credentials.key.expose()].map(|pem| Some(STANDARD.encode(pem)));
    let cluster = Cluster { server: Some(server.to_owned()), certificate_authority_data: ca, ..Cluster::default() };
    let user = AuthInfo { client_certificate_data: cert, client_key_data: key.map(Into::into), ..AuthInfo::default() };
    entry(&mut config.clusters, &names.cluster, |entry| &mut entry.name).cluster = Some(cluster);
    entry(&mut config.auth_infos, &names.user, |entry| &mut entry.name).auth_info = Some(user);
    // Keep other fields of the context, such as a namespace that the user chose.
    let context = entry(&mut config.contexts, &names.context, |entry| &mut entry.name).context.get_or_insert_default();
    context.cluster = names.cluster.clone();
    context.user = Some(names.user.clone());
    if current == CurrentContext::Switch {
        config.current_context = Some(names.context.clone());
    }
    if json!(config) == before { Ok(Secret::new(existing)) } else { to_yaml(&config) }
}

/// Whether `existing` has one of the clusters or users of `ours` with other content. A renewed certificate does not count.
pub(super) fn has_edited_entries(existing: &str, ours: &str) -> bool {
    let (Ok(existing), Ok(ours)) = (parse(existing), parse(ours)) else { return false };
    let ours = comparable_entries(ours);
    comparable_entries(existing)
        .iter()
        .any(|(id, content)| ours.iter().any(|(our_id, planned)| our_id == id && planned != content))
}

/// Identifies an entry of a kubeconfig.
#[derive(PartialEq)]
enum EntryId {
    User(String),
    Cluster(String),
}

/// The users without their certificates, and the clusters. They are JSON, because their own types cannot be compared.
fn comparable_entries(config: Kubeconfig) -> Vec<(EntryId, Value)> {
    let mut entries = Vec::new();
    for user in config.auth_infos {
        let without_certificate = user.auth_info.map(|info| AuthInfo { client_certificate_data: None, ..info });
        entries.push((EntryId::User(user.name), json!(without_certificate)));
    }
    for cluster in config.clusters {
        entries.push((EntryId::Cluster(cluster.name), json!(cluster.cluster)));
    }
    entries
}

/// The entry with this name. Adds it if it is missing.
fn entry<'a, T: Default>(list: &'a mut Vec<T>, name: &str, name_of: fn(&mut T) -> &mut String) -> &'a mut T {
    if let Some(index) = list.iter_mut().position(|entry| name_of(entry) == name) {
        return &mut list[index];
    }
    let mut added = T::default();
    *name_of(&mut added) = name.to_owned();
    let index = list.len();
    list.push(added);
    &mut list[index]
}

/// Parses a kubeconfig. Like kubectl, it accepts an empty file. `Kubeconfig` keeps the fields that it does not know.
fn parse(text: &str) -> Result<Kubeconfig, KubeconfigError> {
    let parsed = serde_saphyr::from_str::<Option<Kubeconfig>>(text).map_err(|error| {
        KubeconfigError::Shape(error.location().map_or("invalid YAML".to_owned(), |at| format!("see line {}", at.line())))
    });
    let mut config = parsed?.unwrap_or_default();
    // Any other YAML file, such as a chart's values, would parse as a kubeconfig with unknown fields.
    if config.kind.is_none() && config.clusters.is_empty() && !config.other.is_empty() {
        return Err(KubeconfigError::Shape("it has neither a kind nor clusters".to_owned()));
    }
    for (key, value, expected) in [("apiVersion", &mut config.api_version, "v1"), ("kind", &mut config.kind, "Config")] {
        if value.get_or_insert_with(|| expected.to_owned()) != expected {
            return Err(KubeconfigError::Shape(format!("{key} is not {expected}")));
        }
    }
    Ok(config)
}

/// Serializes with one line for each scalar. Quotes strings that kubectl's YAML 1.1 parser would read as another type.
fn to_yaml(value: &Kubeconfig) -> Result<Secret, KubeconfigError> {
    let text = serde_saphyr::to_string_with_options(value, serde_saphyr::ser_options! { prefer_block_scalars: false });
    text.map(Secret::from).map_err(|error| KubeconfigError::Unreadable(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> KubeconfigPlan {
        KubeconfigPlan {
            id: "admin".to_owned(),
            server: "https://192.168.77.10:6443".to_owned(),
            cluster: "lab".to_owned(),
            user: "kubernetes-admin".to_owned(),
            cert: "admin".to_owned(),
            node: None,
            at: None,
        }
    }
    fn with<T>(cert: &str, then: impl FnOnce(Credentials<'_>) -> T) -> T {
        then(Credentials { ca: CA, cert, key: &Secret::new("KEY\n") })
    }
    fn merged(existing: &str, cert: &str, make_current: bool) -> Result<String, KubeconfigError> {
        let current = if make_current { CurrentContext::Switch } else { CurrentContext::Keep };
        with(cert, |credentials| merge(existing, &plan(), credentials, current)).map(|secret| secret.expose().to_owned())
    }
    fn lab() -> ClusterName {
        ClusterName::parse("lab").expect("valid")
    }

    #[test]
    fn another_yaml_file_is_not_taken_for_a_kubeconfig() {
        assert!(matches!(merged("replicas: 3\n", "CERT", true), Err(KubeconfigError::Shape(_))));
        assert!(merged("current-context: other\n", "CERT", true).is_ok());
    }

    const CA: &str = "CA\n";
    const OTHERS: &str = "\
# mine
apiVersion: v1
clusters:
- cluster: {server: 'https://10.0.0.1:6443', insecure-skip-tls-verify: yes, proxy-url: 'socks5://x'}
  name: work
contexts:
- context:
    cluster: work
    namespace: 'on'
    user: me
    unknown-field: kept
  name: work
current-context: work
kind: Config
preferences: {}
users:
- name: me
  user:
    exec:
      apiVersion: client.authentication.k8s.io/v1
      args: [token, '0123', \"yes\", 12:30]
      command: login
      env: null
      interactiveMode: IfAvailable
extensions:
- name: client-info
  extension: {last-update: \"Mon, 01 Jan 2029\", version: v1.38}
";

    #[test]
    fn a_rendered_kubeconfig_is_complete() {
        let text = with("CERT\n", |credentials| render(&plan(), credentials)).expect("rendered");
        insta::assert_snapshot!(text.expose());
    }

    #[test]
    fn merging_and_removing_leaves_other_entries_unchanged() {
        let text = merged(OTHERS, "CERT", true).expect("merged");
        assert!(text.contains("current-context: ktcw-lab"));
        assert!(
            text.contains("namespace: \"on\"") || text.contains("namespace: 'on'"),
            "a YAML 1.1 reader must not see true: {text}"
        );
        let removed = remove(&text, &lab(), CA).expect("removed").expect("changed");
        insta::assert_snapshot!(removed.expose());
        assert_eq!(remove(removed.expose(), &lab(), CA).expect("fine"), None, "already removed");
        assert_eq!(remove(OTHERS, &lab(), CA).expect("fine"), None);
        assert_eq!(remove("", &lab(), CA).expect("fine"), None);
    }

    #[test]
    fn merging_again_replaces_the_entries_and_keeps_the_users_namespace() {
        let once = merged(OTHERS, "OLD", false).expect("merged");
        assert!(once.contains("current-context: work"));
        assert_eq!(merged(&once, "OLD", false).expect("merged"), once, "byte for byte");
        let edited = once.replace("cluster: ktcw-lab\n", "cluster: ktcw-lab\n    namespace: web\n");
        let twice = merged(&edited, "NEW", false).expect("merged");
        assert!(
            twice.contains("namespace: web")
                && twice.contains(&STANDARD.encode("NEW"))
                && !twice.contains(&STANDARD.encode("OLD"))
        );
        assert_eq!(twice.matches("name: ktcw-lab").count(), 3);
    }

    #[test]
    fn invalid_kubeconfigs_are_rejected_with_a_reason() {
        let mut messages = Vec::new();
        for text in [
            "just text",
            "- a\n- b\n",
            "kind: Pod\napiVersion: v1\n",
            "apiVersion: v2\n",
            "clusters: none\n",
            "users:\n- user: {token: hunter2}\n",
            "contexts: {a: b}\n",
            "clusters: [\n",
            "a: b\n---\nc: d\n",
            "\0\u{1}",
        ] {
            let error = merged(text, "CERT", true).expect_err(text);
            messages.push(format!("{text:?}: {error}"));
            assert!(remove(text, &lab(), CA).is_err());
            assert!(!error.to_string().contains("hunter2"));
        }
        insta::assert_snapshot!(messages.join("\n"));
        for empty in ["", "\n\n", "apiVersion: v1\nkind: Config\nclusters: null\n"] {
            assert!(merged(empty, "CERT", true).expect("empty is fine").contains("current-context: ktcw-lab"));
        }
    }
}
