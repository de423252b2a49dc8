//! Settings that `up` can also change on a running cluster: names of the API server, arguments and files of the Kubernetes components, and
//! container registries. The `Raw…` types are tables of the config file; `Settings` is what a cluster stores.

use super::problem::Problem;
use super::{Component, NodeSettings, quota};
use crate::sanitize::url_without_login;
use crate::suggest::did_you_mean;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::path::PathBuf;

/// The stored settings. Only the SHA-256 of each file is stored here; its content may be secret, and is in the key store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Additional DNS names and IPv4 addresses in the API server's certificate.
    pub(crate) api_names: Vec<String>,
    /// Names of the optional add-ons.
    pub addons: Vec<String>,
    /// Arguments such as `--v=2`, in the order in which the component gets them.
    pub args: BTreeMap<Component, Vec<String>>,
    /// The files that the settings put on the nodes.
    pub files: Vec<UserFile>,
    /// Service account issuers that the user has replaced. Running pods still have their tokens.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) former_issuers: Vec<String>,
    /// Whether control plane nodes run a kubelet. Once set, it stays set.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub controller_kubelet: bool,
    /// Whether pods keep `imagePullPolicy: Always` even if their image is loaded.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_pull_policy: bool,
    /// Labels and taints, by the name of a node, `controllers` or `workers`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<String, NodeSettings>,
    /// Additional packages and kernel modules for all nodes.
    #[serde(skip_serializing_if = "Debian::is_empty")]
    pub debian: Debian,
}

/// The values of settings that a stored specification leaves out. Existing clusters depend on them, so they must never change.
impl Default for Settings {
    fn default() -> Settings {
        let addons = ["storage", "metrics", "network-policies", "load-balancer"].map(str::to_owned).into();
        Settings {
            addons,
            api_names: Vec::new(),
            args: BTreeMap::new(),
            files: Vec::new(),
            former_issuers: Vec::new(),
            controller_kubelet: false,
            keep_pull_policy: false,
            nodes: BTreeMap::new(),
            debian: Debian::default(),
        }
    }
}

impl Settings {
    pub(super) fn of_new_cluster() -> Settings {
        let addons = crate::addons::optional().filter(|addon| addon.default).map(|addon| addon.name.to_owned()).collect();
        Settings { addons, ..Settings::default() }
    }

    pub(crate) fn is_default(&self) -> bool {
        *self == Settings::default()
    }

    /// Whether an optional add-on is selected. `false` for those that cannot be left out, such as `dns`.
    pub fn has_addon(&self, name: &str) -> bool {
        self.addons.iter().any(|addon| addon == name)
    }

    /// The user's value for an argument, whose `name` has no leading dashes.
    pub(crate) fn arg(&self, component: Component, name: &str) -> Option<&str> {
        self.args.get(&component)?.iter().find_map(|arg| arg.strip_prefix(&format!("--{name}=")))
    }

    /// The DNS names and the addresses among `api_names`.
    pub(crate) fn api_sans(&self) -> (Vec<String>, Vec<Ipv4Addr>) {
        let mut names = Vec::new();
        let mut ips = Vec::new();
        for name in &self.api_names {
            match name.parse() {
                Ok(ip) => ips.push(ip),
                Err(_) => names.push(name.clone()),
            }
        }
        (names, ips)
    }
}

/// Additional software on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Debian {
    /// Debian packages. The host downloads them.
    pub packages: Vec<String>,
    /// Kernel modules to load at every boot.
    pub modules: Vec<String>,
    /// URL of a Debian mirror. Default: the one that apt uses on the host.
    #[schemars(with = "String")]
    pub mirror: Option<String>,
}

impl Debian {
    /// Whether there is nothing to install or load. A mirror alone does not count.
    pub fn is_empty(&self) -> bool {
        self.packages.is_empty() && self.modules.is_empty()
    }

    /// Whether `url` can stand for a mirror in apt's `sources.list`.
    pub fn is_mirror(url: &str) -> bool {
        let is_http = ["http://", "https://"].iter().any(|scheme| url.len() > scheme.len() && url.starts_with(scheme));
        is_http && !url.contains(|c: char| c.is_whitespace() || c.is_control() || c == ']' || c == '[')
    }

    /// A problem for each name that is not plain, and for a malformed mirror. Valid names need no quoting in a shell.
    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        let invalid = self.packages.iter().chain(&self.modules).filter(|name| !is_package_name(name));
        let of_names = invalid.map(|name| format!("{name:?} is not the name of a package or module"));
        let of_mirror = self.mirror.iter().filter(|url| !Debian::is_mirror(url)).map(|url| {
            format!(
                "{:?} is not the URL of a mirror; accepted: for example https://mirror.example/debian",
                url_without_login(url)
            )
        });
        of_names.chain(of_mirror).map(|message| Problem { field: "debian", message })
    }
}

/// Whether `name` can be the name of a package or a module. It must not end in a dash, which means "remove" for apt.
fn is_package_name(name: &str) -> bool {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "+-._".contains(c));
    is_plain && name.starts_with(|c: char| c.is_ascii_alphanumeric()) && !name.ends_with('-')
}

/// A file on the nodes that comes from the user's settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserFile {
    /// The table that names it, for example `apiserver` or `registries`.
    pub table: String,
    /// Absolute path on the nodes.
    pub path: String,
    /// SHA-256 of its content in hex.
    pub sha256: String,
}

impl UserFile {
    /// The component on whose nodes the file belongs. containerd's files go where the kubelet's do.
    pub(crate) fn component(&self) -> Component {
        Component::ALL.into_iter().find(|component| component.table() == self.table).unwrap_or(Component::Kubelet)
    }
}

/// Arguments and files of a component.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RawComponent {
    /// Command-line arguments without dashes, for example `v = 2`.
    pub(crate) args: BTreeMap<String, ArgValue>,
    /// Files that the arguments refer to. The nodes have them in /etc/kubernetes/TABLE/, and those of etcd in /etc/etcd/files/.
    pub files: Vec<PathBuf>,
}

impl RawComponent {
    fn value(&self, name: &str) -> Option<String> {
        self.args.get(name).map(ToString::to_string)
    }

    fn number(&self, name: &str) -> Option<u32> {
        self.value(name)?.parse().ok()
    }
}

/// The value of an argument.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "the value of an argument must be a string, a whole number, true or false")]
pub(crate) enum ArgValue {
    Text(String),
    Number(i64),
    Switch(bool),
}

impl fmt::Display for ArgValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ArgValue::Text(text) => f.write_str(text),
            ArgValue::Number(number) => write!(f, "{number}"),
            ArgValue::Switch(on) => write!(f, "{on}"),
        }
    }
}

/// How workers pull images from a registry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct RawRegistry {
    /// URLs of mirrors, tried in this order before the registry itself.
    pub mirrors: Vec<String>,
    /// File with the CA certificates (PEM) of the registry.
    #[schemars(with = "String")]
    pub ca: Option<PathBuf>,
    /// User name. Needs `password-file`.
    #[schemars(with = "String")]
    pub username: Option<String>,
    /// File with the password or token.
    #[schemars(with = "String")]
    pub password_file: Option<PathBuf>,
}

/// The proxy through which workers pull images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct RawPullProxy {
    /// For example `http://proxy.example:3128`. Empty: no proxy.
    #[serde(default)]
    pub url: String,
    /// Registries to connect to directly: names, domains that start with a dot, addresses or networks.
    #[serde(default)]
    pub exclude: Vec<String>,
}

/// The arguments of a component as it gets them. Adds a problem for each that is invalid or would break the cluster.
pub(super) fn args(component: Component, raw: &RawComponent, problems: &mut Vec<Problem>) -> Vec<String> {
    let field = component.table();
    let mut args = Vec::new();
    for (name, value) in &raw.args {
        let is_quota = component == Component::Etcd && name == quota::ARGUMENT;
        let value = if is_quota { quota::in_bytes(value.to_string()) } else { value.to_string() };
        match arg_problem(component, name, &value) {
            Some(message) => problems.push(Problem { field, message }),
            None => args.push(format!("--{name}={value}")),
        }
    }
    if let Some(message) = conflict(component, raw) {
        problems.push(Problem { field, message: message.to_owned() });
    }
    args
}

/// What is wrong with a single argument, if anything.
fn arg_problem(component: Component, name: &str, value: &str) -> Option<String> {
    if !name.starts_with(|c: char| c.is_ascii_lowercase()) || !name.chars().all(is_name_char) {
        // The user may have written a whole argument, whose value may be secret.
        let name = name.split_once(['=', ' ']).map_or_else(|| name.to_owned(), |(name, _)| format!("{name}=…"));
        return Some(format!("{name:?} is not the name of an argument; accepted: a name without leading dashes, such as v"));
    }
    if let Some(harm) = component.harm(name, value) {
        return Some(format!("--{name}={} would break the cluster: {harm}", value.escape_debug()));
    }
    if let Some(why) = component.why_ignored(name) {
        return Some(format!("--{name} would have no effect: {why}"));
    }
    // systemd and Podman would interpret the other characters.
    if !value.chars().all(|c| matches!(c, ' '..='~') && !"\"\\$`".contains(c)) {
        return Some(format!("the value of --{name} has unsupported characters; accepted: printable ASCII except \" \\ $ and `"));
    }
    None
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-'
}

/// What is wrong with a combination of arguments that are valid on their own.
fn conflict(component: Component, raw: &RawComponent) -> Option<&'static str> {
    match component {
        Component::Apiserver => apiserver_conflict(raw),
        Component::Etcd => etcd_conflict(raw),
        _ => None,
    }
}

fn apiserver_conflict(raw: &RawComponent) -> Option<&'static str> {
    let is_authorization_flag = |name: &String| name == "authorization-mode" || name.starts_with("authorization-webhook-");
    if raw.args.contains_key("authorization-config") && raw.args.keys().any(is_authorization_flag) {
        return Some(
            "authorization-config replaces authorization-mode and authorization-webhook-*; with both, the API server would not start",
        );
    }
    let uses_webhook = raw.value("authorization-mode").is_some_and(|modes| modes.contains("Webhook"));
    if uses_webhook && !raw.args.contains_key("authorization-webhook-config-file") {
        return Some(
            "the mode Webhook also needs the argument authorization-webhook-config-file; without it, the API server would not start",
        );
    }
    if raw.args.contains_key("service-account-signing-key-file") && !raw.args.contains_key("service-account-key-file") {
        return Some(
            "a new signing key also needs service-account-key-file; without it, the API server would reject its own tokens",
        );
    }
    None
}

fn etcd_conflict(raw: &RawComponent) -> Option<&'static str> {
    let heartbeat_ms = raw.number("heartbeat-interval").unwrap_or(100);
    let election_ms = raw.number("election-timeout").unwrap_or(1000);
    if (heartbeat_ms.saturating_mul(5)..=50_000).contains(&election_ms) {
        return None;
    }
    Some(
        "etcd would not start: election-timeout (default 1000) must be between 5 times heartbeat-interval (default 100) and 50000",
    )
}

/// Checks the names of the optional add-ons, and returns them in the order of the catalogue. The `existing` add-ons of a cluster
/// stay.
pub(super) fn addons(names: &[String], existing: &[String], problems: &mut Vec<Problem>) -> Vec<String> {
    let known: Vec<&str> = crate::addons::optional().map(|addon| addon.name).collect();
    let wanted: Vec<&str> = names.iter().map(String::as_str).filter(|name| *name != "none").collect();
    for name in wanted.iter().filter(|name| !known.contains(name)) {
        let suggestion = did_you_mean(name, known.iter().copied());
        let message = format!("there is no add-on {name:?}; accepted: none, {}{suggestion}", known.join(", "));
        problems.push(Problem { field: "addons", message });
    }
    let stays = |name: &str| existing.iter().any(|existing| existing == name);
    known.into_iter().filter(|name| wanted.contains(name) || stays(name)).map(str::to_owned).collect()
}

/// Checks the names for the API server's certificate.
pub(super) fn api_names(names: &[String], problems: &mut Vec<Problem>) -> Vec<String> {
    for name in names {
        if name.parse::<Ipv4Addr>().is_err() && !is_dns_name(name) {
            let message = format!("{name:?} is not valid; accepted: a DNS name in lower case or an IPv4 address");
            problems.push(Problem { field: "api-name", message });
        }
    }
    let mut names = names.to_vec();
    names.sort();
    names.dedup();
    names
}

/// Whether `name` is a DNS name in lower case, possibly with a leading `*.`. Digits and dots alone are a mistyped address.
fn is_dns_name(name: &str) -> bool {
    let labels = name.strip_prefix("*.").unwrap_or(name);
    let is_numeric = labels.chars().all(|c| c.is_ascii_digit() || c == '.');
    !is_numeric && name.len() <= 253 && labels.split('.').all(is_dns_label)
}

fn is_dns_label(label: &str) -> bool {
    (1..=63).contains(&label.len()) && label.chars().all(is_name_char) && !label.starts_with('-') && !label.ends_with('-')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{parse_config, validate, validate_existing};

    fn problems(text: &str) -> String {
        let (raw, errors) = parse_config(text);
        assert_eq!(errors, [], "{text}");
        let found = validate(&raw).expect_err(text);
        found.iter().map(|problem| format!("{}: {}\n", problem.field, problem.message)).collect()
    }

    #[test]
    fn arguments_are_passed_on_in_a_fixed_order() {
        let text = "[apiserver.args]\nv = 2\naudit-log-path = \"-\"\nprofiling = true\n[kubelet]\nargs = { max-pods = 30 }";
        let spec = validate(&parse_config(text).0).expect("valid");
        assert_eq!(spec.settings.args[&Component::Apiserver], ["--audit-log-path=-", "--profiling=true", "--v=2"]);
        assert_eq!(spec.settings.args[&Component::Kubelet], ["--max-pods=30"]);
    }

    #[test]
    fn arguments_that_the_cluster_depends_on_are_rejected() {
        let mut messages = Vec::new();
        for (table, arg) in [
            ("apiserver", "etcd-servers"),
            ("apiserver", "client-ca-file"),
            ("apiserver", "anonymous-auth"),
            ("controller-manager", "leader-elect"),
            ("scheduler", "kubeconfig"),
            ("kubelet", "node-ip"),
            ("scheduler", "bind-address"),
            ("apiserver", "authorization-mode"),
            ("kube-proxy", "healthz-bind-address"),
            ("kube-proxy", "metrics-bind-address"),
        ] {
            messages.push(problems(&format!("[{table}.args]\n{arg} = \"x\"")));
        }
        messages.push(problems("[scheduler.args]\n\"--v\" = 2"));
        messages.push(problems("[scheduler.args]\nv = \"$(reboot)\""));
        messages.push(problems("[etcd.args]\ndata-dir = \"/tmp\""));
        messages.push(problems("[apiserver.args]\nauthorization-mode = \"Node,RBAC,Webhook\""));
        messages.push(problems("[debian]\npackages = [\"a b\", \"udev-\"]"));
        messages.push(problems("etcd.args.election-timeout = 100"));
        insta::assert_snapshot!(messages.concat());
    }

    #[test]
    fn names_of_the_api_server_are_dns_names_or_addresses() {
        let spec = validate(&parse_config("api-name = [\"lab.example\", \"10.1.2.3\", \"*.lab.example\"]").0).expect("valid");
        let (names, ips) = spec.settings.api_sans();
        assert_eq!((names.len(), ips), (2, vec![Ipv4Addr::new(10, 1, 2, 3)]));
        for bad in ["", "10.1.2", "Lab", "a..b", "-a", "https://lab", "10.1.2.300"] {
            assert!(problems(&format!("api-name = [{bad:?}]")).starts_with("api-name: "), "{bad}");
        }
    }

    #[test]
    fn add_ons_can_be_added_later_and_stay() {
        let first = validate(&parse_config("addons = [\"storage\"]").0).expect("valid");
        let later = parse_config("addons = [\"metrics\"]").0.or((&first).into());
        assert_eq!(validate_existing(&later, Some(&first)).expect("valid").settings.addons, ["storage", "metrics"]);
        assert!(validate(&parse_config("addons = [\"none\"]").0).expect("valid").settings.addons.is_empty());
        insta::assert_snapshot!(problems("addons = [\"metric\"]"));
    }

    #[test]
    fn a_table_omitted_from_a_later_config_keeps_its_settings() {
        let first = validate(&parse_config("[apiserver.args]\nv = 2\n[kubelet.args]\nv = 3").0).expect("valid");
        let again = |text: &str| validate_existing(&parse_config(text).0.or((&first).into()), Some(&first)).expect("valid");
        assert_eq!(again("").settings, first.settings);
        let changed = again("[apiserver]").settings;
        assert_eq!((changed.args.get(&Component::Apiserver), changed.args[&Component::Kubelet].len()), (None, 1));
    }

    #[test]
    fn a_file_of_authorizers_excludes_the_other_arguments_for_them() {
        let file = "[apiserver.args]\nauthorization-config = 'a.yaml'\n";
        assert!(validate(&parse_config(file).0).is_ok());
        for other in ["authorization-mode = 'Node,RBAC'", "authorization-webhook-version = 'v1'"] {
            assert!(problems(&format!("{file}{other}")).contains("with both"), "{other}");
        }
    }

    #[test]
    fn a_problem_does_not_show_a_password() {
        assert!(validate(&parse_config("debian.mirror = 'https://me:sesame@mirror/debian'").0).is_ok());
        for (text, shown) in [
            ("debian.mirror = 'me:sesame@mirror/debian'", "<redacted>@mirror/debian"),
            ("debian.mirror = 'https://me:open sesame@mirror'", "https://<redacted>@mirror"),
            ("apiserver.args.'--token=sesame' = true", "--token=…"),
        ] {
            let message = problems(text);
            assert!(message.contains(shown) && !message.contains("sesame"), "{message}");
        }
    }
}
