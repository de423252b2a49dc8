//! Calls Helm: to download or package a chart, and to install it.

use super::chart_files::{Metadata, check_chart, unusable};
use super::inputs::is_offline;
use super::manifests::list_item;
use crate::user_program::{download_with, user_program};
use crate::yaml_errors::without_quotes;
use ktcw_adapters::ssh::quote;
use ktcw_engine::error::OpError;
use ktcw_engine::user_files::UserFiles;
use ktcw_judge::file::assignments::escape;
use ktcw_judge::file::references::Lookup;
use ktcw_judge::file::steps::Chart;
use ktcw_model::host_time;
use ktcw_model::sanitize::one_line;
use std::fs::Permissions;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::Command;

/// The real time that the download of one chart may take.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(300);

/// A chart that Helm has downloaded.
pub(super) struct Download {
    pub archive: PathBuf,
    /// The version with which Helm finds the chart again. In a registry, that is its tag.
    pub version: String,
}

/// Fails unless Helm is on the `PATH`.
pub(super) fn check_installed() -> Result<(), OpError> {
    if ktcw_host::program::installed("helm") {
        return Ok(());
    }
    Err(OpError::host("the setup needs Helm, which is not on your PATH").hint("install it: https://helm.sh/docs/intro/install"))
}

/// Creates a temporary directory that other users cannot enter, because a chart may be private or have passwords in its values.
pub(super) fn private_directory() -> Result<TempDir, OpError> {
    tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir().map_err(OpError::failed)
}

/// Returns the chart with the exact version that its reference and its `version`, which may be missing or a range, mean today.
/// Like Docker, it accepts a registry on this computer without TLS.
///
/// # Errors
/// `Kind::Host` if Helm is missing. `Kind::Usage` if it cannot download the chart.
pub async fn pin(mut chart: Chart) -> Result<Chart, OpError> {
    check_installed()?;
    let directory = private_directory()?;
    let result = match download(&chart, directory.path()).await {
        Err(error) if lacks_tls(&error) && is_local_registry(&chart.reference) => {
            chart.plain_http = true;
            download(&chart, directory.path()).await
        }
        result => result,
    };
    Ok(Chart { version: Some(result?.version), ..chart })
}

fn is_local_registry(reference: &str) -> bool {
    let host =
        url::Url::parse(reference).ok().filter(|url| url.scheme() == "oci").and_then(|url| Some(url.host_str()?.to_owned()));
    host.is_some_and(|host| host == "localhost" || host == "[::1]" || host.parse::<Ipv4Addr>().is_ok_and(|ip| ip.is_loopback()))
}

/// Whether the error quotes what Go says about a server without TLS.
fn lacks_tls(error: &OpError) -> bool {
    error.message.contains("HTTP response to HTTPS client")
}

/// Downloads a chart into an empty directory, with the user's own repositories and logins.
pub(super) async fn download(chart: &Chart, directory: &Path) -> Result<Download, OpError> {
    let mut helm = user_program("helm");
    helm.current_dir(directory).args(["pull", &chart.reference]);
    helm.args(chart.version.iter().map(|version| format!("--version={version}")));
    helm.args(chart.repo.iter().map(|repo| format!("--repo={repo}")));
    helm.args(chart.plain_http.then_some("--plain-http"));
    let output = host_time::timeout(DOWNLOAD_TIMEOUT, download_with(&mut helm)).await;
    let output = output.map_err(|_| not_downloaded(chart, "Helm did not finish in time"))?.map_err(OpError::failed)?;
    if !output.status.success() {
        return Err(not_downloaded(chart, &last_error(&output)));
    }
    let archive = archive_in(directory)?;
    let found = archive.and_then(|archive| Some(Download { version: Metadata::of_archive(&archive)?.version, archive }));
    let mut found = found.ok_or_else(|| not_downloaded(chart, "the result is not the archive of a chart"))?;
    check_chart(&found.archive)?;
    // The stream with the tag depends on the version of Helm.
    let printed = [output.stdout, output.stderr].join(&b'\n');
    found.version = version_to_record(chart.version.as_deref(), &String::from_utf8_lossy(&printed), &found.version);
    Ok(found)
}

/// Packs the chart whose files are in `staged` into an archive in the empty directory `target`. Helm leaves out what `.helmignore` names,
/// and checks the dependencies. Errors name `source`, which is the user's directory.
pub(super) async fn package(mut helm: Command, source: &Path, staged: &Path, target: &Path) -> Result<PathBuf, OpError> {
    let output = helm.current_dir(target).arg("package").arg(staged).output().await.map_err(OpError::failed)?;
    if !output.status.success() {
        let why = last_error(&output).replace(&*staged.to_string_lossy(), &source.to_string_lossy());
        let error = unusable(source, format!("Helm refuses it: {}", without_quotes(&why)));
        let fetch = format!("helm dependency build {}", quote(&source.to_string_lossy()));
        return Err(if why.contains("missing in charts/") { error.hint(fetch) } else { error });
    }
    archive_in(target)?.ok_or_else(|| unusable(source, "Helm has written no archive of it"))
}

/// The file that Helm has written into a directory that was empty.
fn archive_in(directory: &Path) -> Result<Option<PathBuf>, OpError> {
    Ok(std::fs::read_dir(directory).map_err(OpError::failed)?.flatten().map(|entry| entry.path()).next())
}

/// Helm's error, without the warnings before it.
fn last_error(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).rsplit("Error: ").next().unwrap_or_default().to_owned()
}

/// A registry knows a chart only by its tag, which may differ from the version `in_archive`, if only by a leading `v`.
fn version_to_record(requested: Option<&str>, printed: &str, in_archive: &str) -> String {
    let found = pulled_tag(printed).unwrap_or_else(|| in_archive.to_owned());
    requested.filter(|requested| is_same_version(requested, &found)).map_or(found, str::to_owned)
}

/// The tag in Helm's line `Pulled: REGISTRY/NAME:TAG`. A tag cannot have the `+` of a version, so Helm writes `_` for it.
fn pulled_tag(printed: &str) -> Option<String> {
    let reference = printed.lines().find_map(|line| line.strip_prefix("Pulled: "))?;
    let without_digest = reference.split('@').next()?;
    let (_, tag) = without_digest.rsplit('/').next()?.split_once(':')?;
    Some(tag.trim().replace('_', "+"))
}

pub(super) fn is_same_version(one: &str, other: &str) -> bool {
    one.trim_start_matches('v') == other.trim_start_matches('v')
}

fn not_downloaded(chart: &Chart, why: &str) -> OpError {
    let hint = if is_offline(why) {
        "its server is out of reach; check the address, and your network or proxy"
    } else if chart.reference.starts_with("oci://") {
        "check the name and the version; a private registry needs `helm registry login`, and one without TLS --plain-http"
    } else if chart.repo.is_some() || chart.reference.contains("://") {
        "check the address and the version; for a private repository, run `helm repo add`, and name the chart REPOSITORY/NAME"
    } else {
        "check the path; a repository needs `helm repo add NAME URL`, and a new version `helm repo update`"
    };
    OpError::usage(format!("could not download the chart {}: {}", chart.reference, one_line(why))).hint(hint)
}

/// Returns the shell command that installs a chart from `path`. A value that may be a password goes into one of the private
/// `files`, because other users can read a command line.
pub(super) fn install_command(
    chart: &Chart,
    path: &Path,
    namespace: &str,
    files: &UserFiles,
    lookup: Lookup,
) -> Result<String, OpError> {
    let mut words = vec!["helm".to_owned(), "install".to_owned(), chart.release.clone(), path.display().to_string()];
    words.push(format!("--namespace={namespace}"));
    words.extend(chart.values.iter().map(|file| format!("--values={}", list_item(file))));
    let arguments = chart.arguments(lookup).map_err(OpError::usage)?;
    words.extend(arguments.options);
    for (index, value) in arguments.private.iter().enumerate() {
        let file = files.write(&format!("value-{index}"), value.text.as_bytes()).map_err(OpError::failed)?;
        words.push(format!("--set-file={}={}", value.key, escape(&file.to_string_lossy())));
    }
    // This lets another attempt take the place of a failed release that could not be uninstalled.
    words.push("--replace".to_owned());
    // Helm waits for a chart's hooks in real time, which passes faster than the cluster's.
    words.push("--timeout=1h".to_owned());
    Ok(words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" "))
}

/// Returns the shell command that removes what a failed installation has left, so that the next attempt is an installation too,
/// with the hooks of one. A release that has `adopted` a Namespace must stay: Helm would delete that with all that earlier steps
/// have put there, and it ignores a resource policy that is not in the chart itself.
pub(super) fn uninstall_command(chart: &Chart, namespace: &str, adopted: &[String]) -> Option<String> {
    adopted.is_empty().then(|| format!("helm uninstall {} --namespace={namespace} --no-hooks || true", chart.release))
}

/// Whether Helm has refused a chart that has this Namespace, because it exists already.
pub(super) fn refuses_namespace(errors: &str, namespace: &str) -> bool {
    errors.contains(&format!("Namespace \"{namespace}\"")) && errors.contains("cannot be imported into the current release")
}

/// Returns the shell command that lets a release in `release_namespace` adopt the Namespace `adopted`.
pub(super) fn adoption_command(chart: &Chart, release_namespace: &str, adopted: &str) -> String {
    let owner = format!("meta.helm.sh/release-name={} meta.helm.sh/release-namespace={release_namespace}", chart.release);
    format!("kubectl label namespace {adopted} app.kubernetes.io/managed-by=Helm; kubectl annotate namespace {adopted} {owner}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_judge::file::references::Reference;

    #[test]
    fn a_password_stays_off_the_command_line_and_a_boolean_keeps_its_type() {
        let place = tempfile::tempdir().expect("a directory");
        let files = UserFiles::create(place.path()).expect("created");
        let set = ["enabled=${P}", "password=${WORD}"].map(str::to_owned).to_vec();
        let chart = Chart { release: "db".to_owned(), set, ..Chart::default() };
        let lookup = |reference: Reference| Ok(if reference == Reference::Variable("P") { "false" } else { "sesame" }.into());
        let command = install_command(&chart, Path::new("my chart"), "shop", &files, &lookup).expect("a command");
        let words = shlex::split(&command).expect("words");
        assert_eq!(words[..6], ["helm", "install", "db", "my chart", "--namespace=shop", "--set=enabled=false"]);
        let file = words[6].strip_prefix("--set-file=password=").expect("a file");
        assert_eq!(std::fs::read_to_string(file).expect("written"), "sesame");
    }

    #[test]
    fn only_the_refusal_of_that_namespace_counts() {
        let refusal =
            |kind: &str| format!(r#"{kind} "shop" in namespace "" exists and cannot be imported into the current release: …"#);
        assert!(refuses_namespace(&refusal("Namespace"), "shop"));
        assert!(!refuses_namespace(&refusal("Namespace"), "other") && !refuses_namespace(&refusal("ClusterRole"), "shop"));
    }

    #[test]
    fn only_a_registry_on_this_computer_may_lack_tls_by_itself() {
        assert!(is_local_registry("oci://localhost:5000/db") && is_local_registry("oci://127.0.0.1/db"));
        assert!(!is_local_registry("oci://registry.example/db") && !is_local_registry("oci://127.example/db"));
    }

    #[test]
    fn only_its_owner_can_enter_the_directory_of_a_chart() {
        let directory = private_directory().expect("created");
        assert_eq!(directory.path().metadata().expect("it exists").permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn a_string_reaches_helm_as_one() {
        let place = tempfile::tempdir().expect("a directory");
        let files = UserFiles::create(place.path()).expect("created");
        let chart = Chart { set: vec!["a=1".to_owned()], set_string: vec!["b=2".to_owned()], ..Chart::default() };
        let command = install_command(&chart, Path::new("db"), "shop", &files, &|_| Ok(Vec::new())).expect("a command");
        let words = shlex::split(&command).expect("words");
        assert_eq!(words[5..7], ["--set=a=1", "--set-string=b=2"]);
    }

    #[test]
    fn the_tag_in_a_registry_wins_over_the_version_in_the_archive() {
        for (requested, printed, expected) in [
            (None, "Pulled: localhost:5000/store:2.0.0\nDigest: sha256:00", "2.0.0"),
            (Some("^2"), "Pulled: registry/store:2.0.1_build", "2.0.1+build"),
            (None, "Pulled: localhost:5000/store@sha256:00", "v2.0.0"),
            (Some("2.0.0"), "", "2.0.0"),
            (Some("2.0"), "", "v2.0.0"),
        ] {
            assert_eq!(version_to_record(requested, printed, "v2.0.0"), expected, "{requested:?}, {printed}");
        }
    }

    #[test]
    fn a_release_that_has_adopted_a_namespace_is_not_uninstalled() {
        assert!(uninstall_command(&Chart::default(), "shop", &[]).is_some());
        assert_eq!(uninstall_command(&Chart::default(), "shop", &["shop".to_owned()]), None);
    }
}
