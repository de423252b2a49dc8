//! Finds uses of API versions that another Kubernetes release does not have. The releases themselves list their kinds.

use ktcw_engine::error::OpError;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

/// A built-in kind, as printed by `images/hyperkube/kinds.go`.
#[derive(Debug, Deserialize)]
pub(crate) struct ApiKind {
    api_version: String,
    kind: String,
    resource: String,
    removed: bool,
}

/// Asks the release whose binaries are in the directory `programs` for its built-in kinds.
pub(crate) fn kinds(programs: &Path) -> Result<Vec<ApiKind>, OpError> {
    let program = programs.join("hyperkube");
    let output = Command::new(&program).arg("kinds").stdin(Stdio::null()).output();
    let kinds = output.and_then(|output| Ok(serde_json::from_slice(&output.stdout)?));
    kinds.map_err(|error| OpError::failed(error).context(format!("could not list the kinds of {}", program.display())))
}

/// What the old release has and the new one lacks. Pairs start with the API version.
#[derive(Debug)]
pub(crate) struct Removed<'a> {
    /// Kinds that the new API server cannot read from etcd.
    kinds: BTreeSet<(&'a str, &'a str)>,
    /// Resources that it does not serve.
    resources: BTreeSet<(&'a str, &'a str)>,
    /// API versions that it does not know at all.
    api_versions: BTreeSet<&'a str>,
}

impl<'a> Removed<'a> {
    pub(crate) fn between(old: &'a [ApiKind], new: &'a [ApiKind]) -> Removed<'a> {
        Removed {
            kinds: &known_kinds(old) - &known_kinds(new),
            resources: &served_resources(old) - &served_resources(new),
            api_versions: &api_versions(old) - &api_versions(new),
        }
    }

    /// The API version and kind of a value in etcd, if the new release cannot read it.
    pub(crate) fn stored(&self, value: &[u8]) -> Option<String> {
        let (api_version, kind) = stored_type(value)?;
        self.kinds.contains(&(api_version, kind)).then(|| format!("{api_version} {kind}"))
    }

    /// The removed resources that an API server's lines of the metric `apiserver_request_total` name.
    pub(crate) fn requested(&self, metrics: &str) -> BTreeSet<String> {
        let requested = metrics.lines().filter_map(requested_resource);
        requested
            .filter(|(api_version, resource)| self.resources.contains(&(api_version.as_str(), *resource)))
            .map(|(api_version, resource)| format!("{api_version} {resource}"))
            .collect()
    }

    /// Removed API versions in the API server's arguments. Its parser accepts them in `--runtime-config`, but it then fails to start.
    pub(crate) fn configured(&self, args: &[String]) -> Vec<&'a str> {
        self.api_versions.iter().copied().filter(|version| args.iter().any(|arg| arg.contains(version))).collect()
    }
}

fn known_kinds(release: &[ApiKind]) -> BTreeSet<(&str, &str)> {
    release.iter().map(|kind| (&*kind.api_version, &*kind.kind)).collect()
}

fn served_resources(release: &[ApiKind]) -> BTreeSet<(&str, &str)> {
    release.iter().filter(|kind| !kind.removed).map(|kind| (&*kind.api_version, &*kind.resource)).collect()
}

fn api_versions(release: &[ApiKind]) -> BTreeSet<&str> {
    release.iter().map(|kind| &*kind.api_version).collect()
}

/// The API version and the resource that a line of the metric `apiserver_request_total` counts.
fn requested_resource(line: &str) -> Option<(String, &str)> {
    let api_version = format!("{}/{}", label(line, "group")?, label(line, "version")?);
    // The core group has no name.
    Some((api_version.trim_start_matches('/').to_owned(), label(line, "resource")?))
}

/// The value of a label in a line of Prometheus' text format.
fn label<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    line.split(['{', ',', '}']).find_map(|pair| pair.strip_prefix(name)?.strip_prefix("=\"")?.strip_suffix('"'))
}

/// Reads the start of Kubernetes' protobuf envelope: a magic number, then field 1 with the API version (1) and the kind (2).
/// `None` for custom resources, which are JSON, and for encrypted Secrets.
fn stored_type(value: &[u8]) -> Option<(&str, &str)> {
    /// A field and what follows it. These fields are shorter than 128 bytes, so their length is one byte.
    fn field(number: u8, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        const LENGTH_DELIMITED: u8 = 2;
        let (length, rest) = bytes.strip_prefix(&[(number << 3) | LENGTH_DELIMITED])?.split_first()?;
        rest.split_at_checked(usize::from(*length))
    }
    let (type_meta, _) = field(1, value.strip_prefix(b"k8s\0")?)?;
    let (api_version, rest) = field(1, type_meta)?;
    let (kind, _) = field(2, rest)?;
    Some((std::str::from_utf8(api_version).ok()?, std::str::from_utf8(kind).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The new release drops x/v1alpha1, and stops serving x/v1beta1.
    fn releases() -> [Vec<ApiKind>; 2] {
        let job = |api_version: &str, removed| ApiKind {
            api_version: api_version.into(),
            kind: "Job".into(),
            resource: "jobs".into(),
            removed,
        };
        [
            vec![job("x/v1alpha1", false), job("x/v1beta1", false), job("x/v1", false)],
            vec![job("x/v1beta1", true), job("x/v1", false)],
        ]
    }

    #[test]
    fn only_objects_that_the_new_release_cannot_decode_block_the_upgrade() {
        let [old, new] = releases();
        let removed = Removed::between(&old, &new);
        let alpha = b"k8s\0\x0a\x11\x0a\x0ax/v1alpha1\x12\x03Job";
        assert_eq!(removed.stored(alpha).as_deref(), Some("x/v1alpha1 Job"));
        assert_eq!(removed.stored(b"k8s\0\x0a\x10\x0a\x09x/v1beta1\x12\x03Job"), None);
        assert!((0..alpha.len()).all(|length| removed.stored(&alpha[..length]).is_none()));
    }

    #[test]
    fn removed_api_versions_are_found_in_request_metrics_and_flags() {
        let [old, new] = releases();
        let removed = Removed::between(&old, &new);
        let line = |version| {
            format!("apiserver_request_total{{group=\"x\",subresource=\"\",resource=\"jobs\",version=\"{version}\"}} 1\n")
        };
        assert_eq!(removed.requested(&["v1beta1", "v1"].map(line).concat()), ["x/v1beta1 jobs".to_owned()].into());
        assert_eq!(removed.configured(&["--runtime-config=x/v1=true,x/v1alpha1=true".to_owned()]), ["x/v1alpha1"]);
    }
}
