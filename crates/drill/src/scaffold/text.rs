//! Fills in the template of a drill file for `drill new --url`. No I/O.

use super::Application;
use super::known_clients::KnownClient;
use crate::file::client_url::ClientUrl;
use crate::setup::helm;
use ktcw_engine::error::OpError;
use std::path::PathBuf;
use toml::Value;

/// The parts of a new drill that do not depend on where its file is.
pub(super) struct NewDrill<'a> {
    pub name: &'a str,
    /// The file name of the client's script.
    pub script: &'a str,
    pub url: &'a ClientUrl,
    pub client: &'a KnownClient,
}

impl NewDrill<'_> {
    /// Returns the text of the drill file. It has the paths of `application` as they are.
    pub(super) fn text(&self, application: &Application) -> Result<String, OpError> {
        let requested = application.namespace.as_deref();
        let namespace = requested.or(namespace_of(&self.url.host, requested)?);
        Ok(format!(
            include_str!("../file/templates/for_url.toml.in"),
            name = self.name,
            namespace = namespace.map(|namespace| line("namespace", namespace)).unwrap_or_default(),
            setup = self.setup_table(application),
            probe = self.probe_table(&application.url),
            script = self.script,
            full_url = Value::from(self.with_defaults(&application.url)),
            settle_s = self.client.settle_s,
        ))
    }

    /// Returns the table `[setup]`, or a comment if there is nothing to install.
    fn setup_table(&self, application: &Application) -> String {
        let inputs = displayed(application.chart.iter().chain(&application.values));
        let manifests = displayed(&application.manifests);
        let mut keys = String::new();
        for (key, list) in [("images", &application.images), ("manifests", &manifests), ("inputs", &inputs)] {
            if !list.is_empty() {
                keys += &line(key, list.clone());
            }
        }
        if let [chart, values @ ..] = &inputs[..] {
            let release = application.release.as_deref().unwrap_or(self.name);
            keys += &line("command", helm::install_command(release, chart, values));
        }
        if keys.is_empty() {
            return "# Without a [setup], the drill tests what is installed. Data that it loses stays lost.\n".to_owned();
        }
        format!("[setup]\n{keys}timeout = \"300 s\"\n")
    }

    /// Returns a TCP probe for the server's port, unless the server would not tolerate one.
    fn probe_table(&self, url_text: &str) -> String {
        // MySQL blocks a host after 100 connections without a login, and a probe would open them within seconds.
        if self.client.schemes.contains(&"mysql") {
            return String::new();
        }
        let uses_https = self.url.scheme == "s3" && url_text.contains("tls=true");
        let port = self.url.port.unwrap_or(if uses_https { 443 } else { self.client.port });
        format!("[[probe]]\ntcp = \"{}:{port}\"\nrecover = \"200 s\"\n\n", self.url.host)
    }

    /// Returns the URL with the default of each parameter that it lacks, so that the user sees what counts as acknowledged.
    fn with_defaults(&self, url_text: &str) -> String {
        let mut text = url_text.trim_end_matches(['?', '&']).to_owned();
        for (name, value) in self.client.parameters {
            if !self.url.parameters.iter().any(|given| given.eq_ignore_ascii_case(name)) {
                let separator = if text.contains('?') { '&' } else { '?' };
                text += &format!("{separator}{name}={value}");
            }
        }
        text
    }
}

/// One line of TOML.
fn line(key: &str, value: impl Into<Value>) -> String {
    format!("{key} = {}\n", value.into())
}

fn displayed<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Vec<String> {
    paths.into_iter().map(|path| path.display().to_string()).collect()
}

/// Returns the namespace that a host names, if any. Fails if the host is neither a Service nor a pod, or is not in the namespace that
/// the user has `requested`.
fn namespace_of<'a>(host: &'a str, requested: Option<&str>) -> Result<Option<&'a str>, OpError> {
    let fits = |namespace: &str| requested.is_none_or(|requested| requested == namespace);
    let short = host.trim_end_matches(".cluster.local").trim_end_matches(".svc");
    match short.split('.').collect::<Vec<_>>()[..] {
        [_] if host != "localhost" => Ok(None),
        // `db-0.db` is one pod of the Service `db`.
        [pod, service] if short == host && is_pod(pod) && requested != Some(service) => Ok(None),
        [_, namespace] if fits(namespace) => Ok(Some(namespace)),
        [pod, _, namespace] if is_pod(pod) && fits(namespace) => Ok(Some(namespace)),
        _ => Err(OpError::usage(format!("--url: {host} is not a Service in the drill's namespace"))
            .hint("write the host as a pod would, such as db")),
    }
}

/// Whether a label of a host name looks like the pod of a StatefulSet, such as `db-0`.
fn is_pod(label: &str) -> bool {
    label.rsplit_once('-').is_some_and(|(_, number)| number.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_may_name_the_namespace_of_its_service_or_pod() {
        for (host, namespace, expected) in [
            ("db", None, Some(None)),
            ("db.shop", None, Some(Some("shop"))),
            ("db-0.db", None, Some(None)),
            ("db-0.shop", Some("shop"), Some(Some("shop"))),
            ("db-0.db.shop.svc.cluster.local", None, Some(Some("shop"))),
            ("db.shop", Some("other"), None),
            ("db.example.com", None, None),
            ("10.0.0.1", None, None),
        ] {
            assert_eq!(namespace_of(host, namespace).ok(), expected, "{host}");
        }
    }
}
