//! Fills in the template of a drill file for `drill new --url`. No I/O.

use super::known_clients::KnownClient;
use ktcw_engine::error::OpError;
use ktcw_judge::file::client_url::ClientUrl;
use ktcw_judge::file::steps::SetupStep;
use std::collections::BTreeSet;
use toml::Value;

/// How a reference to a Secret begins.
const SECRET_START: &str = "${secret:";

/// The parts of a new drill that have paths.
pub(super) struct Inputs {
    pub steps: Vec<SetupStep>,
    pub images: Vec<String>,
}

/// The parts of a new drill that do not depend on where its file is.
pub(super) struct NewDrill<'a> {
    pub name: &'a str,
    /// The file name of the client's script.
    pub script: &'a str,
    pub url_text: &'a str,
    /// It is `None` if the whole URL is a reference.
    pub url: Option<&'a ClientUrl>,
    /// What the user must know about the URL that was written instead of theirs.
    pub url_remark: Option<String>,
    pub client: &'a KnownClient,
    /// The application's namespace, if an option names it.
    pub namespace: Option<&'a str>,
}

impl NewDrill<'_> {
    /// Returns the text of the drill file. It has the paths of `inputs` as they are.
    pub(super) fn text(&self, inputs: &Inputs) -> Result<String, OpError> {
        let main = self.main_namespace(&inputs.steps)?;
        Ok(format!(
            include_str!("for_url.toml.in"),
            name = self.name,
            namespaces = namespace_keys(main, &inputs.steps),
            setup = setup_table(inputs)?,
            probe = self.url.map(|url| self.probe_table(url)).unwrap_or_default(),
            script = self.script,
            full_url = Value::from(unqualified(&self.with_defaults(), main.unwrap_or("default"))),
            url_comment = self.url_comment(),
            settle_s = self.client.settle_s,
        ))
    }

    fn url_comment(&self) -> String {
        let remark = if self.url.is_none() { Some("to add parameters, append ?NAME=VALUE") } else { self.url_remark.as_deref() };
        remark.map(|remark| format!("   # {remark}")).unwrap_or_default()
    }

    /// The namespace that an option or the URL names, or else that of the chart which installs the application itself.
    fn main_namespace<'a>(&'a self, steps: &'a [SetupStep]) -> Result<Option<&'a str>, OpError> {
        let preferred =
            self.namespace.or_else(|| namespace_of_secret(self.url_text)).or_else(|| self.namespace_of_own_chart(steps));
        let Some(url) = self.url else { return Ok(preferred) };
        let in_url = namespace_of(&url.host, preferred).or_else(|_| namespace_of(&url.host, self.namespace))?;
        Ok(in_url.or(preferred))
    }

    /// The last chart is taken for the application. But a whole URL in a Secret usually comes from an operator, so with such a URL,
    /// a chart that a manifest follows is taken for the operator of that resource.
    fn namespace_of_own_chart<'a>(&self, steps: &'a [SetupStep]) -> Option<&'a str> {
        let last_chart = steps.iter().rfind(|step| matches!(step, SetupStep::Chart(_)));
        let own_step = if self.url.is_some() { last_chart } else { steps.last() };
        own_step.and_then(namespace_of_chart)
    }

    /// Returns a TCP probe for the server's port, unless the server would not tolerate one, or only DNS knows its port.
    fn probe_table(&self, url: &ClientUrl) -> String {
        // MySQL blocks a host after 100 connections without a login, and a probe would open them within seconds.
        if self.client.schemes.contains(&"mysql") || url.scheme.ends_with("+srv") {
            return String::new();
        }
        let uses_https = url.scheme == "s3" && (self.url_text.contains("tls=true") || self.url_text.contains("tls_cert="));
        let port = url.port.unwrap_or(if uses_https { 443 } else { self.client.port });
        format!("[[probe]]\ntcp = \"{}:{port}\"\nrecover = \"200 s\"\n\n", url.host)
    }

    /// Returns the URL with the default of each parameter that it lacks, so that the user sees what counts as acknowledged. A URL
    /// in a Secret gets none, because they would override its own.
    fn with_defaults(&self) -> String {
        let mut text = self.url_text.trim_end_matches(['?', '&']).to_owned();
        let Some(url) = self.url else { return text };
        for (name, value) in self.client.parameters {
            if !url.parameters.iter().any(|given| given.eq_ignore_ascii_case(name)) {
                let separator = if text.contains('?') { '&' } else { '?' };
                text += &format!("{separator}{name}={value}");
            }
        }
        text
    }
}

/// Returns the keys `namespace` and `other_namespaces`. What the charts install elsewhere, such as an operator, must recover too.
fn namespace_keys(main: Option<&str>, steps: &[SetupStep]) -> String {
    let others: BTreeSet<&str> =
        steps.iter().filter_map(namespace_of_chart).filter(|other| *other != main.unwrap_or("default")).collect();
    let mut keys = main.map(|main| line("namespace", main)).unwrap_or_default();
    if !others.is_empty() {
        keys += &line("other_namespaces", Vec::from_iter(others));
    }
    keys
}

/// The namespace of a whole URL in `${secret:NAME.NAMESPACE/KEY}`.
fn namespace_of_secret(url: &str) -> Option<&str> {
    split_qualified(url.strip_prefix(SECRET_START)?).map(|(_, namespace, _)| namespace)
}

/// Splits `NAME.NAMESPACE/REST`. Several dots are taken for a part of the name, as some operators have them.
fn split_qualified(reference: &str) -> Option<(&str, &str, &str)> {
    let (secret, rest) = reference.split_once('/')?;
    let (name, namespace) = secret.split_once('.')?;
    (!namespace.contains('.')).then_some((name, namespace, rest))
}

/// Removes the `main` namespace from the references in a URL, because a drill knows the Secrets there by their plain names.
fn unqualified(url: &str, main: &str) -> String {
    let mut parts = url.split(SECRET_START);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        text += SECRET_START;
        match split_qualified(part) {
            Some((name, namespace, rest)) if namespace == main => text += &format!("{name}/{rest}"),
            _ => text += part,
        }
    }
    text
}

fn namespace_of_chart(step: &SetupStep) -> Option<&str> {
    if let SetupStep::Chart(chart) = step { chart.namespace.as_deref() } else { None }
}

/// Returns the table `[setup]`, or a comment if there is nothing to install. Manifests alone fit on one line.
fn setup_table(Inputs { steps, images }: &Inputs) -> Result<String, OpError> {
    if steps.is_empty() && images.is_empty() {
        return Ok("# Without a [setup], the drill tests what is installed. Data that it loses stays lost.\n".to_owned());
    }
    let mut keys = if images.is_empty() { String::new() } else { line("images", images.clone()) };
    let mut tables = String::new();
    let only_manifests: Option<Vec<String>> = steps
        .iter()
        .map(|step| if let SetupStep::Manifest(path) = step { Some(path.display().to_string()) } else { None })
        .collect();
    match only_manifests {
        Some(manifests) if !manifests.is_empty() => keys += &line("manifests", manifests),
        _ => {
            for step in steps {
                tables += &format!("\n[[setup.install]]\n{}", toml::to_string(step).map_err(OpError::failed)?);
            }
        }
    }
    Ok(format!("[setup]\n{keys}timeout = \"300 s\"\n{tables}"))
}

/// One line of TOML.
fn line(key: &str, value: impl Into<Value>) -> String {
    format!("{key} = {}\n", value.into())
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
