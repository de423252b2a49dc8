//! The files that the settings of a cluster name: reads them, and creates containerd's registry configuration.

use crate::error::OpError;
use crate::error::reason::Reason;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ktcw_model::sanitize::url_without_login;
use ktcw_model::secret::Secret;
use ktcw_model::spec::settings::{RawPullProxy, RawRegistry};
use ktcw_model::spec::{ClusterSpec, Component, Problem, RawSpec, UserFile};
use ktcw_model::{digest, input_file};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::time::Duration;

/// Contents of files, by their SHA-256.
pub(crate) type Contents = BTreeMap<String, Secret>;

/// What `read_files` found beside the specification.
#[derive(Debug, Clone, Default)]
pub struct SettingsFiles {
    pub(crate) contents: Contents,
    /// URLs of registries and mirrors that must be reachable.
    pub(crate) registries: Vec<String>,
}

/// Maximum size of one file in bytes. All files of a node are part of its cloud-init data.
const LIMIT: u64 = 256 << 10;

/// The table of the config file that describes registries, which is also the field of its problems.
const REGISTRIES_TABLE: &str = "registries";

/// How long a registry may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Where containerd looks for the configuration of each registry.
const REGISTRIES: &str = "/etc/containerd/certs.d";

/// The drop-in with the proxy for pulls. containerd reads it when it starts.
const PULL_PROXY: &str = "/etc/systemd/system/containerd.service.d/proxy.conf";

/// Reads the files that `raw` names and adds them to `spec`. Tables that `raw` does not have keep their files.
/// `spec` gets only their checksums. The result has their contents, and the registry URLs that must be reachable.
///
/// # Errors
/// All problems at once: files that are unreadable, larger than 256 KiB or badly named, and invalid settings of registries or the proxy.
/// `spec` is then unchanged.
pub fn read_files(raw: &RawSpec, spec: &mut ClusterSpec) -> Result<SettingsFiles, Vec<Problem>> {
    let mut reader = Reader::default();
    let mut tables = Vec::new();
    for component in Component::ALL {
        if let Some(table) = raw.component(component) {
            tables.push(component.table());
            table.files.iter().for_each(|path| reader.component_file(component, path));
        }
    }
    if let Some(registries) = &raw.registries {
        tables.push(REGISTRIES_TABLE);
        reader.registries(registries);
    }
    if let Some(proxy) = &raw.pull_proxy {
        tables.push("pull-proxy");
        reader.pull_proxy(proxy);
    }
    let Reader { mut files, mut contents, problems, for_all } = reader;
    if !problems.is_empty() {
        return Err(problems);
    }
    for old in std::mem::take(&mut spec.settings.files) {
        if !tables.contains(&old.table.as_str()) {
            files.push(old);
        } else if !files.iter().any(|new| new.path == old.path) {
            // Nodes may still have the file. An empty one has the same effect as none, but because of it containerd would ignore the
            // settings for all registries.
            let text = for_all.clone().filter(|_| old.path.ends_with("/hosts.toml")).unwrap_or_default();
            files.push(UserFile { sha256: add(&mut contents, text), ..old });
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    spec.settings.files = files;
    // Behind a proxy, this computer cannot tell whether workers reach a mirror.
    let empty = digest::sha256(io::empty()).unwrap_or_default();
    let has_proxy = spec.settings.files.iter().any(|file| file.path == PULL_PROXY && file.sha256 != empty);
    let direct = raw.registries.iter().filter(|_| !has_proxy).flatten();
    Ok(SettingsFiles { contents, registries: direct.flat_map(|(name, registry)| first_urls(name, registry)).collect() })
}

/// Where workers look first for the images of a registry.
fn first_urls(name: &str, registry: &RawRegistry) -> Vec<String> {
    if registry.mirrors.is_empty() && name != "*" { vec![format!("https://{name}")] } else { registry.mirrors.clone() }
}

/// Tries to connect to each registry or mirror, because workers would otherwise wait for it at every pull.
pub(crate) fn check_registries(urls: &[String]) -> Result<(), OpError> {
    for url in urls {
        let host = mirror_host(url).unwrap_or_default();
        let port = if url.starts_with("https") { ":443" } else { ":80" };
        let address = if host.contains(':') { host.to_owned() } else { format!("{host}{port}") };
        if let Err(error) = connect(&address) {
            return Err(OpError::usage(error)
                .context(format!("registries: cannot connect to {url}"))
                .reason(Reason::Unreachable)
                .left("No changes were made.")
                .hint("start the registry, or remove it from the config file"));
        }
    }
    Ok(())
}

/// Connects to the first address of `host:port` that answers. The error is that of the last attempt.
fn connect(host_and_port: &str) -> io::Result<TcpStream> {
    let mut result = Err(io::Error::other("no address found"));
    for address in host_and_port.to_socket_addrs()? {
        result = result.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
    }
    result
}

/// Stores a text under its digest, and returns the digest.
fn add(contents: &mut Contents, text: String) -> String {
    // Reading from memory does not fail.
    let sha256 = digest::sha256(text.as_bytes()).unwrap_or_default();
    contents.insert(sha256.clone(), Secret::from(text));
    sha256
}

/// Collects the files for the nodes, and all problems with them.
#[derive(Default)]
struct Reader {
    files: Vec<UserFile>,
    contents: Contents,
    problems: Vec<Problem>,
    /// The configuration for registries without a table of their own.
    for_all: Option<String>,
}

impl Reader {
    fn reject(&mut self, field: &'static str, message: String) {
        self.problems.push(Problem { field, message });
    }

    fn put(&mut self, table: &str, path: String, text: String) {
        let sha256 = add(&mut self.contents, text);
        self.files.push(UserFile { table: table.to_owned(), path, sha256 });
    }

    fn read(&mut self, field: &'static str, path: &Path) -> Option<String> {
        input_file::read_text(path, LIMIT).map_err(|error| self.reject(field, format!("{}: {error}", path.display()))).ok()
    }

    fn component_file(&mut self, component: Component, path: &Path) {
        let table = component.table();
        let Some(text) = self.read(table, path) else { return };
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let target = format!("{}/{name}", component.directory());
        if !name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
            self.reject(table, format!("{name:?} is not a valid file name; accepted: a-z, A-Z, 0-9, '.', '_' and '-'"));
        } else if self.files.iter().any(|file| file.path == target) {
            self.reject(table, format!("two files are called {name}, but they go into the same directory; rename one"));
        } else {
            self.put(table, target, text);
        }
    }

    /// Adds a `hosts.toml` and the CA certificates for each registry.
    fn registries(&mut self, registries: &BTreeMap<String, RawRegistry>) {
        let mut access = BTreeMap::new();
        for (name, registry) in registries {
            if name != "*" && !is_host(name) {
                let name = url_without_login(name);
                let message = format!("{name:?} is not a registry; accepted: a host such as docker.io or 10.1.2.3:5000, or *");
                self.reject(REGISTRIES_TABLE, message);
                continue;
            }
            let ca = self.registry_ca(name, registry);
            let login = self.registry_login(name, registry);
            access.insert(name.as_str(), Access { ca, login });
        }
        for (name, registry) in registries {
            for mirror in registry.mirrors.iter().filter(|mirror| mirror_host(mirror).is_none()) {
                self.reject(REGISTRIES_TABLE, mirror_problem(mirror));
            }
            let text = hosts(name, &registry.mirrors, &access);
            if name == "*" {
                self.for_all = Some(text.clone());
            }
            self.put(REGISTRIES_TABLE, format!("{}/hosts.toml", directory(name)), text);
        }
    }

    /// Adds the CA certificates of a registry, if it has any, and returns their path on the nodes.
    fn registry_ca(&mut self, name: &str, registry: &RawRegistry) -> Option<String> {
        let path = registry.ca.as_ref()?;
        let text = self.read(REGISTRIES_TABLE, path)?;
        if !text.contains("-----BEGIN CERTIFICATE-----") {
            self.reject(REGISTRIES_TABLE, format!("{}: no PEM certificate in this file", path.display()));
            return None;
        }
        let target = format!("{}/ca.pem", directory(name));
        self.put(REGISTRIES_TABLE, target.clone(), text);
        Some(target)
    }

    /// Reads the password of a registry, if it has one, and encodes it with the user name for HTTP basic authentication.
    fn registry_login(&mut self, name: &str, registry: &RawRegistry) -> Option<String> {
        let problem = match (&registry.username, &registry.password_file) {
            (None, None) => return None,
            (Some(_), Some(_)) if name == "*" => {
                "* cannot have a username and password: they would be sent to every registry".to_owned()
            }
            (Some(user), Some(path)) => match input_file::read_text(path, LIMIT) {
                Ok(password) => return Some(BASE64.encode(format!("{user}:{}", password.trim_end_matches('\n')))),
                // The message omits the path, because the user may have written the password itself.
                Err(error) => format!("{name}: password-file: {error}; accepted: the path of a file with the password"),
            },
            _ => format!("{name}: username and password-file are needed together"),
        };
        self.reject(REGISTRIES_TABLE, problem);
        None
    }

    /// Adds the systemd drop-in that makes containerd pull through a proxy.
    fn pull_proxy(&mut self, proxy: &RawPullProxy) {
        if proxy.url.is_empty() && proxy.exclude.is_empty() {
            return;
        }
        if !is_proxy_url(&proxy.url) {
            // The message omits the value, which may contain a password.
            self.reject(
                "pull-proxy",
                "url is not the URL of a proxy; accepted: for example http://proxy.example:3128".to_owned(),
            );
        }
        for host in proxy.exclude.iter().filter(|host| host.is_empty() || !is_plain(host) || host.contains(',')) {
            let host = url_without_login(host);
            self.reject(
                "pull-proxy",
                format!("{host:?} is not valid; accepted: a name, a domain such as .example, or a network"),
            );
        }
        let url = &proxy.url;
        let exclude = proxy.exclude.join(",");
        let text = format!(
            "[Service]\nEnvironment=\"HTTP_PROXY={url}\"\nEnvironment=\"HTTPS_PROXY={url}\"\nEnvironment=\"NO_PROXY={exclude}\"\n"
        );
        // systemd expands %, which an encoded password contains.
        self.put("pull-proxy", PULL_PROXY.to_owned(), text.replace('%', "%%"));
    }
}

/// Whether the text can stand between double quotes in a systemd unit without escapes.
fn is_plain(text: &str) -> bool {
    text.chars().all(|c| matches!(c, '!'..='~') && !"\"'\\$`".contains(c))
}

fn is_proxy_url(url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once("://") else { return false };
    ["http", "https", "socks5"].contains(&scheme) && !rest.is_empty() && is_plain(rest)
}

/// How to reach a registry or mirror.
struct Access {
    /// Path of its CA certificates on the nodes.
    ca: Option<String>,
    /// User name and password as in HTTP basic authentication.
    login: Option<String>,
}

/// The directory of a registry's configuration.
fn directory(name: &str) -> String {
    format!("{REGISTRIES}/{}", if name == "*" { "_default" } else { name })
}

/// Whether this is a host name or IPv4 address, with or without a port.
fn is_host(name: &str) -> bool {
    let (host, port) = name.split_once(':').unwrap_or((name, "1"));
    let has_valid_characters = host.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || ".-".contains(c));
    host.starts_with(|c: char| c.is_ascii_alphanumeric()) && has_valid_characters && port.parse::<u16>().is_ok()
}

/// Host and port in the URL of a mirror. A path may follow.
fn mirror_host(url: &str) -> Option<&str> {
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"))?;
    let valid = rest.chars().all(|c| matches!(c, '!'..='~') && !"\"'\\@".contains(c));
    rest.split('/').next().filter(|host| valid && is_host(host))
}

/// Why a text is not accepted as a mirror.
fn mirror_problem(url: &str) -> String {
    let shown = url_without_login(url);
    if url.contains('@') {
        format!("{shown:?} has a login; give the mirror a table of its own, with username and password-file")
    } else {
        format!("{shown:?} is not the URL of a mirror; accepted: for example https://mirror.example:5000")
    }
}

/// containerd's `hosts.toml` for a registry. A mirror uses the CA and the login of its own table.
///
/// containerd sends the `Authorization` header to the registry and to its token server, but not to the hosts that they redirect to.
fn hosts(name: &str, mirrors: &[String], access: &BTreeMap<&str, Access>) -> String {
    let mut text = access_lines(access, name, "header");
    for url in mirrors {
        let own = access_lines(access, mirror_host(url).unwrap_or_default(), &format!("host.\"{url}\".header"));
        let _ = write!(text, "\n[host.\"{url}\"]\ncapabilities = [\"pull\", \"resolve\"]\n{own}");
    }
    text
}

/// The lines of a `hosts.toml` with the CA and the login of `host`. The login goes into the table `header`. A host without a CA
/// of its own gets the one for all registries.
fn access_lines(access: &BTreeMap<&str, Access>, host: &str, header: &str) -> String {
    let own = access.get(host);
    let ca = own.and_then(|own| own.ca.as_ref()).or_else(|| access.get("*")?.ca.as_ref());
    let mut lines = ca.map_or_else(String::new, |ca| format!("ca = \"{ca}\"\n"));
    if let Some(login) = own.and_then(|own| own.login.as_ref()) {
        // Writing to a String does not fail.
        let _ = write!(lines, "[{header}]\nAuthorization = \"Basic {login}\"\n");
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::spec::{parse_config, validate, validate_existing};

    /// Reads a configuration whose relative paths start at `dir`.
    fn read(dir: &Path, text: &str, existing: Option<&ClusterSpec>) -> Result<(ClusterSpec, Contents), String> {
        let (mut raw, errors) = parse_config(text);
        assert_eq!(errors, []);
        raw.files_mut().into_iter().for_each(|path| *path = dir.join(&*path));
        let raw = existing.map_or_else(|| raw.clone(), |existing| raw.clone().or(existing.into()));
        let mut spec = validate_existing(&raw, existing).expect("valid");
        let contents = read_files(&raw, &mut spec);
        contents.map(|files| (spec, files.contents)).map_err(|found| found.iter().map(|one| format!("{one}\n")).collect())
    }

    fn text<'a>(spec: &ClusterSpec, contents: &'a Contents, path: &str) -> &'a str {
        let file = spec.settings.files.iter().find(|file| file.path == path).unwrap_or_else(|| panic!("{path}: {spec:?}"));
        contents[&file.sha256].expose()
    }

    #[test]
    fn files_are_kept_until_their_table_changes_and_are_then_emptied() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("audit.yaml"), "kind: Policy\n").expect("written");
        let (first, contents) = read(dir.path(), "[apiserver]\nfiles = [\"audit.yaml\"]", None).expect("read");
        assert_eq!(text(&first, &contents, "/etc/kubernetes/apiserver/audit.yaml"), "kind: Policy\n");
        std::fs::remove_file(dir.path().join("audit.yaml")).expect("removed");
        let (same, contents) = read(dir.path(), "[kubelet]", Some(&first)).expect("read");
        assert_eq!((&same.settings.files, contents.len()), (&first.settings.files, 0));
        let (emptied, contents) = read(dir.path(), "[apiserver]", Some(&first)).expect("read");
        assert_eq!(text(&emptied, &contents, "/etc/kubernetes/apiserver/audit.yaml"), "");
        let missing = read(dir.path(), "[apiserver]\nfiles = [\"audit.yaml\"]", Some(&first)).expect_err("it is missing");
        assert!(missing.contains("audit.yaml"), "{missing}");
    }

    #[test]
    fn a_mirror_gets_only_its_own_login() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("token"), "secret\n").expect("written");
        std::fs::write(dir.path().join("ca.pem"), "-----BEGIN CERTIFICATE-----\n").expect("written");
        let config = r#"
            [registries."docker.io"]
            mirrors = ["https://mirror.example:5000", "http://10.1.2.3/hub"]
            username = "jane"
            password-file = "token"
            [registries."mirror.example:5000"]
            ca = "ca.pem"
            [registries."*"]
        "#;
        let (spec, contents) = read(dir.path(), config, None).expect("read");
        let expected = "[header]\nAuthorization = \"Basic amFuZTpzZWNyZXQ=\"\n\n\
             [host.\"https://mirror.example:5000\"]\ncapabilities = [\"pull\", \"resolve\"]\n\
             ca = \"/etc/containerd/certs.d/mirror.example:5000/ca.pem\"\n\n\
             [host.\"http://10.1.2.3/hub\"]\ncapabilities = [\"pull\", \"resolve\"]\n";
        assert_eq!(text(&spec, &contents, "/etc/containerd/certs.d/docker.io/hosts.toml"), expected);
        toml::from_str::<toml::Table>(expected).expect("TOML");
        assert!(!format!("{spec:?}").contains("amFuZ"), "the specification has no secrets");
        let invalid = [
            "[registries.\"*\"]\nusername = \"a\"\npassword-file = \"token\"",
            "[registries.\"a.b\"]\nusername = \"a\"",
            "[registries.\"a.b\"]\nca = \"token\"",
            "[registries.\"a.b\"]\nmirrors = [\"mirror\"]",
            "[registries.\"https://a.b\"]",
            "[pull-proxy]\nurl = \"proxy:3128\"",
        ];
        let errors = invalid.map(|config| read(dir.path(), config, None).expect_err(config));
        insta::assert_snapshot!(errors.concat().replace(&dir.path().display().to_string(), "DIR"));
    }

    #[test]
    fn a_new_cluster_without_settings_has_no_files() {
        let mut spec = validate(&RawSpec::default()).expect("valid");
        assert!(read_files(&RawSpec::default(), &mut spec).expect("read").contents.is_empty() && spec.settings.files.is_empty());
    }

    #[test]
    fn no_problem_shows_a_password() {
        let dir = tempfile::tempdir().expect("a directory");
        for (config, cause) in [
            ("registries.a.mirrors = ['https://me:sesame@mirror']", "has a login"),
            ("registries.a.mirrors = ['https://me:12/sesame@mirror']", "has a login"),
            ("registries.a.mirrors = ['me:open sesame@mirror']", "has a login"),
            ("[registries.'me:sesame@mirror']", "not a registry"),
            ("registries.a = { username = 'me', password-file = 'sesame' }", "a: password-file: No such file"),
            ("pull-proxy.url = 'me:sesame@proxy'", "not the URL of a proxy"),
        ] {
            let error = read(dir.path(), config, None).expect_err(config);
            assert!(error.contains(cause) && !error.contains("sesame"), "{error}");
        }
    }

    #[test]
    fn a_password_file_from_windows_gives_the_same_login() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("token"), "\u{feff}secret\r\n").expect("written");
        let (spec, contents) =
            read(dir.path(), "registries.a = { username = 'jane', password-file = 'token' }", None).expect("read");
        assert!(text(&spec, &contents, "/etc/containerd/certs.d/a/hosts.toml").contains("Basic amFuZTpzZWNyZXQ="));
    }
}
