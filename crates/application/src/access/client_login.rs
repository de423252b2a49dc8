//! Gives a client its URL, with the current values of its references.

use super::scope::Scope;
use crate::network::names::{Meaning, Names};
use crate::network::router::Router;
use ktcw_engine::user_files::UserFiles;
use ktcw_judge::file::application::Client;
use ktcw_judge::file::client_url;
use ktcw_judge::file::references::{Reference, SecretData, is_pem, line_break_remark};
use ktcw_judge::history::failure::Failure;

/// The URL of a client, whose host is in the cluster.
#[derive(Clone)]
pub(super) struct ClientLogin {
    /// The URL with its references.
    url: String,
    /// Whether the client is a script. Python has no JDBC, whereas a command may be a Java program.
    is_python: bool,
}

impl ClientLogin {
    /// Tells the client's router the host of `url`. Fails if that is outside the cluster. This must be known before the client starts:
    /// its first read may create a table, so it is too late to ask afterwards which server has answered.
    pub(super) fn new(client: &Client, url: &str, secrets: &SecretData, router: &mut Router) -> Result<ClientLogin, Failure> {
        let host = client_url::host(url, &|reference| reference.resolve(secrets)).map_err(Failure::user)?;
        router.url_host = Some(host.clone());
        if !client.through_api {
            router.check_in_cluster(&host).map_err(|failure| failure.during("client.url"))?;
        }
        Ok(ClientLogin { url: url.to_owned(), is_python: client.script.is_some() })
    }

    /// Returns the value of `KTCW_URL`. A certificate or a key becomes one of the private `files`, and the URL has its path.
    pub(super) fn resolve(&self, secrets: &SecretData, files: &UserFiles) -> Result<String, Failure> {
        let lookup = |reference: Reference| {
            let value = reference.resolve(secrets)?;
            if is_pem(&value) {
                store(&value, files).map_err(|error| format!("could not store {reference}: {error}"))
            } else {
                Ok(value)
            }
        };
        let url =
            if self.is_python { client_url::resolve_plain(&self.url, &lookup) } else { client_url::resolve(&self.url, &lookup) };
        url.map_err(Failure::user)
    }

    /// Says what may keep the client from logging in, although its references are right.
    pub(super) fn remark(&self, secrets: &SecretData) -> Option<String> {
        let lookup = |reference: Reference| reference.resolve(secrets);
        line_break_remark(|lookup| drop(client_url::resolve(&self.url, lookup)), secrets)
            .or_else(|| client_url::password_remark(&self.url, &lookup))
            .or_else(|| client_url::jdbc_remark(&self.url, &lookup).filter(|_| self.is_python))
    }
}

/// Fails if a whole URL leads to a namespace that the drill does not watch. Its faults would miss the server, so it would pass
/// without a reason. The host of any other URL is in the drill file, where the user has chosen it.
pub(super) fn check_in_scope(url: &str, router: &Router, scope: &Scope) -> Result<(), Failure> {
    let Some(host) = router.url_host.as_ref().filter(|_| client_url::is_whole_reference(url)) else { return Ok(()) };
    match namespace_of(host, &router.names.borrow()) {
        Some(namespace) if !scope.namespaces.contains(&namespace) => Err(Failure::user(format!(
            "client.url: {host} is in the namespace {namespace}, which the drill does not test; {}",
            namespace_remedy(&namespace)
        ))),
        _ => Ok(()),
    }
}

/// The namespace of the Service or the pod that a host leads to.
fn namespace_of(host: &str, names: &Names) -> Option<String> {
    match names.follow(host)? {
        Meaning::Service(service) => service.metadata.namespace.clone(),
        Meaning::Address(ip) => names.pod_at(ip).map(|(namespace, _)| namespace.clone()),
        Meaning::Absent => None,
    }
}

/// Says how to make this the namespace of the application.
pub(super) fn namespace_remedy(namespace: &str) -> String {
    format!(
        "set namespace = \"{namespace}\" in the drill file, or pass --namespace {namespace} to `drill new` before any --chart"
    )
}

/// Writes a private file, and returns its path. Each content has a name of its own, so a renewed certificate does not change the
/// files of a client that is still running.
fn store(content: &[u8], files: &UserFiles) -> std::io::Result<Vec<u8>> {
    let digest = ktcw_model::digest::sha256(content)?;
    Ok(files.write(&format!("{}.pem", &digest[..12]), content)?.into_os_string().into_encoded_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::samples;
    use ktcw_judge::history::failure::Blame;
    use std::os::unix::fs::PermissionsExt as _;

    fn secret(key: &str, value: &str) -> SecretData {
        [("db".to_owned(), [(key.to_owned(), value.as_bytes().to_vec())].into())].into()
    }

    #[test]
    fn a_key_becomes_a_private_file_that_ends_with_the_run() {
        let place = tempfile::tempdir().expect("a directory");
        let files = UserFiles::create(place.path()).expect("created");
        let key = "-----BEGIN EXAMPLE-----\nsesame\n";
        let login = ClientLogin { url: "rediss://db?tls_key=${secret:db/tls.key}".to_owned(), is_python: true };
        let url = url::Url::parse(&login.resolve(&secret("tls.key", key), &files).expect("resolved")).expect("a URL");
        let path = url.query_pairs().next().expect("a parameter").1.into_owned();
        assert_eq!(std::fs::read_to_string(&path).expect("written"), key);
        assert_eq!(std::fs::metadata(&path).expect("written").permissions().mode() & 0o777, 0o600);
        drop(files);
        assert!(std::fs::metadata(&path).is_err());
    }

    #[test]
    fn only_a_script_gets_a_jdbc_url_translated() {
        let place = tempfile::tempdir().expect("a directory");
        let files = UserFiles::create(place.path()).expect("created");
        let jdbc = "jdbc:postgresql://db/app?user=app";
        for (is_python, expected) in [(true, "postgresql://app@db/app"), (false, jdbc)] {
            let login = ClientLogin { url: "${secret:db/uri}".to_owned(), is_python };
            assert_eq!(login.resolve(&secret("uri", jdbc), &files).as_deref(), Ok(expected));
        }
    }

    fn remark_about(url: &str) -> Option<String> {
        ClientLogin { url: "${secret:db/uri}".to_owned(), is_python: true }.remark(&secret("uri", url))
    }

    #[test]
    fn a_line_break_in_the_password_of_a_whole_url_gets_a_remark() {
        let remark = remark_about("redis://:sesame%0A@db").expect("a remark");
        assert!(remark.contains("${secret:db/uri} ends in a line break") && !remark.contains("sesame"), "{remark}");
        assert_eq!(remark_about("redis://:sesame@db\n"), None);
    }

    #[test]
    fn an_option_that_a_script_does_not_get_is_named() {
        assert!(remark_about("jdbc:postgresql://db/app?sslfactory=a.B").is_some_and(|remark| remark.contains("sslfactory")));
        assert_eq!(remark_about("jdbc:postgresql://db/app?sslmode=require"), None);
    }

    #[tokio::test]
    async fn a_whole_url_must_lead_to_a_namespace_of_the_drill() {
        let mut router = samples::router(&std::sync::Arc::default(), samples::names());
        let scope = |namespaces: [&str; 2]| Scope { namespaces: namespaces.map(str::to_owned).into(), unready: None };
        for host in ["plain.shop", "db-0.db.shop.svc", "10.96.0.2"] {
            router.url_host = Some(host.to_owned());
            let failure = check_in_scope("${secret:db/uri}", &router, &scope(["default", "ops"])).expect_err(host);
            assert!(failure.blame == Blame::User && failure.message.contains("--namespace shop"), "{failure}");
            assert_eq!(check_in_scope("${secret:db/uri}", &router, &scope(["default", "shop"])), Ok(()));
        }
    }
}
