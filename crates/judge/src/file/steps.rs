//! The steps of a setup: manifests, Helm charts and commands. The doc comments of `StepKeys` are part of the published JSON schema.

use super::assignments::{self, Arguments, Flag};
use super::references::{Lookup, Reference, expand};
use ktcw_fault::model::selector::is_dns_name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Helm's limit for the name of a release.
const MAX_RELEASE_LEN: usize = 53;

/// One thing that a setup installs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "StepKeys", into = "StepKeys")]
#[schemars(with = "StepKeys")]
pub enum SetupStep {
    /// A file, a directory or a kustomization, for `kubectl apply`.
    Manifest(PathBuf),
    /// A release of a Helm chart.
    Chart(Chart),
    /// A line for `sh`.
    Command(String),
}

/// A Helm chart, and how it is installed. [`StepKeys`] describes the fields.
#[derive(Debug, Clone, Default, PartialEq)]
#[expect(missing_docs, reason = "StepKeys describes the fields")]
pub struct Chart {
    pub reference: String,
    pub version: Option<String>,
    pub repo: Option<String>,
    pub plain_http: bool,
    pub release: String,
    pub namespace: Option<String>,
    pub values: Vec<PathBuf>,
    pub set: Vec<String>,
    pub set_string: Vec<String>,
}

/// One of `manifest`, `chart` and `command`. All other keys belong to a chart.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
struct StepKeys {
    /// A file, a directory with its subdirectories, or a kustomization, for `kubectl apply`.
    #[serde(skip_serializing_if = "Option::is_none")]
    manifest: Option<PathBuf>,
    /// A shell command, which runs on this computer.
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
    /// A Helm chart: a directory or an archive. With a `version`, it is `REPOSITORY/NAME`, `oci://…`, the URL of an archive, or a
    /// name in `repo`.
    #[serde(skip_serializing_if = "Option::is_none")]
    chart: Option<String>,
    /// The exact version of a chart that must be downloaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    /// The URL of the chart's repository, if Helm does not know it by a name.
    #[serde(skip_serializing_if = "Option::is_none")]
    repo: Option<String>,
    /// Whether the chart's OCI registry has no TLS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    plain_http: bool,
    /// The name of the release. Each chart needs one.
    #[serde(skip_serializing_if = "Option::is_none")]
    release: Option<String>,
    /// The namespace of the release, which is created if it is missing. Default: that of the drill.
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
    /// Files with values, as for Helm's `--values`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    values: Vec<PathBuf>,
    /// `KEY=VALUE`, as for Helm's `--set`. In a value, `${NAME}` stands for an environment variable. No report has them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    set: Vec<String>,
    /// Like `set`, but each value is a string, as for Helm's `--set-string`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    set_string: Vec<String>,
}

impl TryFrom<StepKeys> for SetupStep {
    type Error = &'static str;

    fn try_from(mut keys: StepKeys) -> Result<SetupStep, &'static str> {
        match (keys.manifest.take(), keys.command.take(), keys.chart.take()) {
            (None, None, Some(reference)) => {
                let StepKeys { version, repo, plain_http, release, namespace, values, set, set_string, .. } = keys;
                let release = release.ok_or("a chart needs a release")?;
                Ok(SetupStep::Chart(Chart { reference, version, repo, plain_http, release, namespace, values, set, set_string }))
            }
            (Some(_), None, None) | (None, Some(_), None) if keys != StepKeys::default() => {
                Err("only a chart has further keys, such as namespace or values")
            }
            (Some(manifest), None, None) => Ok(SetupStep::Manifest(manifest)),
            (None, Some(command), None) => Ok(SetupStep::Command(command)),
            _ => Err("each [[setup.install]] needs exactly one of chart, manifest and command"),
        }
    }
}

impl From<SetupStep> for StepKeys {
    fn from(step: SetupStep) -> StepKeys {
        match step {
            SetupStep::Manifest(manifest) => StepKeys { manifest: Some(manifest), ..StepKeys::default() },
            SetupStep::Command(command) => StepKeys { command: Some(command), ..StepKeys::default() },
            SetupStep::Chart(Chart { reference, version, repo, plain_http, release, namespace, values, set, set_string }) => {
                StepKeys {
                    chart: Some(reference),
                    version,
                    repo,
                    plain_http,
                    release: Some(release),
                    namespace,
                    values,
                    set,
                    set_string,
                    ..StepKeys::default()
                }
            }
        }
    }
}

impl Chart {
    /// The chart's directory or archive, or `None` if Helm must download it.
    pub fn local_path(&self) -> Option<&Path> {
        let is_remote = self.version.is_some() || self.repo.is_some() || self.reference.contains("://");
        (!is_remote).then(|| Path::new(&self.reference))
    }

    /// The entries of `set` and `set_string`.
    pub fn assignments(&self) -> impl Iterator<Item = &String> {
        self.set.iter().chain(&self.set_string)
    }

    /// What Helm gets for `set` and `set_string`. Fails if `lookup` does.
    pub fn arguments(&self, lookup: Lookup) -> Result<Arguments, String> {
        let mut arguments = Arguments::default();
        self.set.iter().try_for_each(|entry| arguments.add(Flag::Set, entry, lookup))?;
        self.set_string.iter().try_for_each(|entry| arguments.add(Flag::SetString, entry, lookup))?;
        Ok(arguments)
    }

    /// Returns what is wrong with the place that the chart comes from. The text does not quote it.
    pub fn source_problem(&self) -> Option<&'static str> {
        if [Some(&self.reference), self.repo.as_ref()].into_iter().flatten().any(|address| has_login(address)) {
            return Some(
                "its address has a login, which would end up in files and logs; use `helm repo add` or `helm registry login`",
            );
        }
        (self.reference.is_empty() || self.reference.starts_with('-')).then_some("it is neither a path nor the name of a chart")
    }

    /// Returns what is wrong with these keys, one line for each problem.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::from_iter(self.source_problem().map(|problem| format!("chart: {problem}")));
        if self.local_path().is_none() && !self.version.as_deref().is_some_and(is_exact_version) {
            problems.push("version: a chart that is downloaded needs an exact one, such as \"1.2.3\"".to_owned());
        }
        if !is_dns_name(&self.release) || self.release.len() > MAX_RELEASE_LEN {
            problems
                .push(format!("release: accepted: up to {MAX_RELEASE_LEN} lower-case letters and digits, with '-' between them"));
        }
        problems.extend(self.set.iter().filter_map(|assignment| assignment_problem(assignment)).map(|why| format!("set: {why}")));
        let of_strings = self.set_string.iter().filter_map(|assignment| assignment_problem(assignment));
        problems.extend(of_strings.map(|why| format!("set_string: {why}")));
        problems
    }
}

fn has_login(address: &str) -> bool {
    address.split_once("://").is_some_and(|(_, rest)| rest.split('/').next().is_some_and(|authority| authority.contains('@')))
}

/// Whether this can be the version of a chart, unlike a range such as `1.2.x` or `^1.2.3`. Some charts have a short one, such as
/// `25.3`. If Helm takes that for a range and finds another version, the setup refuses the download.
fn is_exact_version(version: &str) -> bool {
    let numbers = version.trim_start_matches('v').split(['-', '+']).next().unwrap_or_default();
    let parts: Vec<&str> = numbers.split('.').collect();
    parts.len() <= 3 && parts.iter().all(|part| part.parse::<u64>().is_ok()) && !version.contains([' ', ',', '|'])
}

/// Returns what is wrong with an entry of `set`. The text does not quote it, because it may have a password.
fn assignment_problem(assignment: &str) -> Option<String> {
    let Some((key, value)) = assignment.split_once('=') else { return Some("accepted: KEY=VALUE".to_owned()) };
    if key.contains("${") || (value.contains("${") && value.contains(',') && value.contains('=')) {
        return Some("a reference must be in the value of an entry with only one KEY=VALUE".to_owned());
    }
    if !value.contains("${") {
        return assignments::parse(assignment).is_none().then(|| assignments::SYNTAX.to_owned());
    }
    let only_variables = |reference: Reference| match reference {
        Reference::Variable(_) => Ok(Vec::new()),
        Reference::Secret(..) => Err("a value can refer to an environment variable, but not to a Secret".to_owned()),
    };
    expand(value, &only_variables, &mut Vec::new()).err()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(text: &str) -> Result<SetupStep, String> {
        toml::from_str(text).map_err(|error| error.message().to_owned())
    }

    fn problems(keys: &str) -> String {
        let Ok(SetupStep::Chart(chart)) = step(&format!("release = 'db'\n{keys}")) else { panic!("no chart: {keys}") };
        chart.problems().join("\n")
    }

    #[test]
    fn a_step_is_exactly_one_thing() {
        assert_eq!(step("manifest = 'db.yaml'"), Ok(SetupStep::Manifest("db.yaml".into())));
        for text in ["", "manifest = 'a'\nchart = 'b'", "manifest = 'a'\nnamespace = 'b'", "chart = 'b'"] {
            assert!(step(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_chart_is_written_as_it_was_read() {
        let text = "chart = \"db\"\nversion = \"1.0.0\"\nrepo = \"http://charts\"\nrelease = \"db\"\nset = [\"a=b\"]\n";
        assert_eq!(toml::to_string(&step(text).expect("valid")).expect("written"), text);
    }

    #[test]
    fn a_chart_that_is_downloaded_needs_an_exact_version() {
        for version in ["1.2.3", "v1.2.3", "1.2.3-rc.1+build", "25.3"] {
            assert_eq!(problems(&format!("chart = 'oci://registry/db'\nversion = '{version}'")), "", "{version}");
        }
        for keys in
            ["", "version = ''", "version = '~1.2'", "version = '^1.2.3'", "version = '1.2.x'", "version = '1.2.3-0 || 2.0.0'"]
        {
            assert!(problems(&format!("chart = 'oci://registry/db'\n{keys}")).contains("exact"), "{keys}");
        }
    }

    #[test]
    fn a_login_in_an_address_is_refused_without_being_shown() {
        let problem = problems("chart = 'db'\nversion = '1.0.0'\nrepo = 'https://me:sesame@charts'");
        assert!(problem.contains("helm repo add") && !problem.contains("sesame"));
        assert_eq!(problems("chart = 'oci://registry/db@sha256:00'\nversion = '1.0.0'"), "");
    }

    #[test]
    fn a_value_may_refer_only_to_a_variable() {
        assert_eq!(problems("chart = '.'\nset = ['a=1,b={2,3}', 'password=${WORD}']"), "");
        for entry in ["sesame", "a=${secret:db/sesame}", "a=sesame,b=${WORD}", "a=${sesame", "a=open,sesame"] {
            let problem = problems(&format!("chart = '.'\nset = ['{entry}']"));
            assert!(problem.starts_with("set: ") && !problem.contains("sesame"), "{entry}");
        }
    }
}
