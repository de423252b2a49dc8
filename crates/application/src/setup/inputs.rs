//! Everything that decides what a setup installs: its files, its steps with their variables, and the images behind its tags.
//! If one of them were missed, a drill would test an old release.

use super::manifests::{Bases, Source, sources};
use super::own_files::{application_files, files_of_client};
use k8s_openapi::api::core::v1::Pod;
use ktcw_adapters::ssh::{Cmd, Guest, GuestError, quote, run_ok};
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::images::containers::LoadedArchive;
use ktcw_engine::preflight::resolve::file_digest;
use ktcw_image::archive::full_name;
use ktcw_judge::file::application::Setup;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::references::Reference;
use ktcw_judge::file::steps::Chart;
use ktcw_model::input_file;
use ktcw_model::spec::NodeName;
use serde::Serialize;
use std::collections::BTreeSet;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

/// Variables that the shell or ktcw-vm sets for the command, or that differ from one terminal to the next.
const VOLATILE: [&str; 7] = ["_", "PWD", "OLDPWD", "SHLVL", "TERM", "PATH", "KUBECONFIG"];

/// The endings of files that a command reads. Other files may be the command's own output, which changes in every run.
const SCRIPT_EXTENSIONS: [&str; 10] = ["py", "sh", "js", "ts", "rb", "go", "jar", "sql", "yaml", "yml"];

/// Larger files are not searched for the names of variables.
const MAX_SEARCHED_BYTES: u64 = 1 << 20;

/// Stands for the digest of inputs that we cannot find. It differs for each command, so that no old setup is reused.
static UNKNOWN_DIGEST: LazyLock<String> = LazyLock::new(|| ktcw_state::random_id().to_string());

/// The first 12 hexadecimal digits of the SHA-256 of a value's JSON.
pub fn digest(value: &impl Serialize) -> Result<String, OpError> {
    let json = serde_json::to_vec(value).map_err(OpError::failed)?;
    Ok(ktcw_model::digest::sha256(&json[..]).map_err(OpError::failed)?[..12].to_owned())
}

/// The relative path and the digest of each file that the steps read, except the files of drills among them.
/// [`Charts::digests`](super::charts::Charts::digests) has those of the charts.
pub fn file_digests(setup: &Setup, directory: &Path) -> Result<Vec<(PathBuf, String)>, OpError> {
    let bases = bases_of(setup, directory)?;
    let mut roots: Vec<&PathBuf> = setup.all_manifests().chain(&setup.inputs).collect();
    roots.extend(setup.charts().flat_map(|chart| &chart.values));
    roots.extend(bases.iter().flat_map(|bases| &bases.directories));
    let mut files = Vec::new();
    for root in roots {
        files.extend(application_files(&directory.join(root)).map_err(|error| missing_input(root, error))?);
    }
    let known = files.iter().map(|file| Ok((file.strip_prefix(directory).unwrap_or(file).to_owned(), file_digest(file)?)));
    let unknown = bases.into_iter().filter_map(|bases| Some(Ok((bases.unread?, UNKNOWN_DIGEST.clone()))));
    known.chain(unknown).collect()
}

/// What each kustomization of a setup builds on.
pub(super) fn bases_of(setup: &Setup, directory: &Path) -> Result<Vec<Bases>, OpError> {
    let mut all = Vec::new();
    for manifest in setup.all_manifests() {
        for source in sources(&directory.join(manifest))? {
            if let Source::Kustomization(kustomization) = source {
                all.push(Bases::of(&kustomization)?);
            }
        }
    }
    Ok(all)
}

fn missing_input(root: &Path, error: walkdir::Error) -> OpError {
    let path = error.path().unwrap_or(root).to_owned();
    let message =
        format!("setup: {}: {}", path.display(), error.io_error().map_or_else(|| error.to_string(), ToString::to_string));
    OpError { message, ..OpError::usage(error).reason(Reason::NotFound) }
}

/// The digests of the client's script, and of the scripts that the drill's commands name.
pub fn script_digests(drill: &Drill) -> Result<Vec<String>, OpError> {
    digests(&scripts_of(drill))
}

fn digests(files: &[PathBuf]) -> Result<Vec<String>, OpError> {
    files.iter().map(|path| file_digest(path)).collect()
}

fn scripts_of(drill: &Drill) -> Vec<PathBuf> {
    scripts(&drill.commands(), drill.directory()).into_iter().chain(files_of_client(drill)).collect()
}

/// The scripts and programs that any word of these commands names.
fn scripts(commands: &[String], directory: &Path) -> Vec<PathBuf> {
    let words = commands.iter().flat_map(|command| command.split(|c: char| c.is_whitespace() || "'\";|&=<()".contains(c)));
    words.map(|word| directory.join(word)).filter(|path| is_script(path)).collect()
}

fn is_script(path: &Path) -> bool {
    let is_executable = path.metadata().is_ok_and(|file| file.permissions().mode() & 0o111 != 0);
    let has_known_ending = path.extension().is_some_and(|ending| SCRIPT_EXTENSIONS.iter().any(|known| ending == *known));
    path.is_file() && (is_executable || has_known_ending)
}

/// A digest of the setup's steps, which needs no network: a remote chart counts with its exact version. The same command installs
/// something else in another directory, after a change to its script, or with other variables. `variable` looks up the value of an
/// environment variable.
pub fn steps_digest(setup: &Setup, directory: &Path, variable: impl Fn(&str) -> Option<String>) -> Result<String, OpError> {
    let commands = setup.commands();
    let scripts = scripts(&commands, directory);
    let inputs = setup.inputs.iter().flat_map(|input| application_files(&directory.join(input)).unwrap_or_default());
    let references = setup.charts().flat_map(Chart::assignments).filter(|assignment| assignment.contains("${"));
    let texts: Vec<&str> = commands.iter().chain(references).map(String::as_str).collect();
    let variables = variables_in(texts.join(" "), inputs.chain(scripts.clone()), &variable);
    let place = (!commands.is_empty()).then_some(directory);
    // The types that Helm gets are a part of the setup too.
    let lookup = |reference: Reference| match reference {
        Reference::Variable(name) => Ok(variable(name).unwrap_or_default().into_bytes()),
        Reference::Secret(..) => reference.resolve_before_setup(),
    };
    let options: Vec<String> = setup.charts().flat_map(|chart| chart.arguments(&lookup).unwrap_or_default().options).collect();
    digest(&(setup.steps(), place, digests(&scripts)?, variables, options))
}

/// The variables that `text` or the files may read, with their values. Each language has its own syntax for variables, so any
/// word counts as one.
fn variables_in(
    text: String,
    files: impl IntoIterator<Item = PathBuf>,
    variable: impl Fn(&str) -> Option<String>,
) -> Vec<(String, String)> {
    let texts: Vec<String> = files.into_iter().filter_map(|file| searched_text(&file)).chain([text]).collect();
    let words: BTreeSet<&str> =
        texts.iter().flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')).collect();
    words
        .into_iter()
        .filter(|word| !VOLATILE.contains(word))
        .filter_map(|name| Some((name.to_owned(), variable(name)?)))
        .collect()
}

/// The names of variables are ASCII, so a comment in another encoding must not hide them. In a binary file, they are chance.
fn searched_text(file: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    let length = input_file::open(file).ok()?.take(MAX_SEARCHED_BYTES + 1).read_to_end(&mut bytes).ok()?;
    (length as u64 <= MAX_SEARCHED_BYTES && !bytes.contains(&0)).then(|| String::from_utf8_lossy(&bytes).into_owned())
}

/// The tags that these pods have pulled from a registry.
pub fn pulled_tags(pods: &[Pod], archives: &[&LoadedArchive]) -> BTreeSet<String> {
    let is_loaded = |name: &str| archives.iter().flat_map(|archive| &archive.images).any(|image| image.name == name);
    let mut tags = BTreeSet::new();
    for spec in pods.iter().filter_map(|pod| pod.spec.as_ref()) {
        let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let names = containers
            .filter(|container| container.image_pull_policy.as_deref() != Some("Never"))
            .filter_map(|container| container.image.as_deref().map(full_name));
        let pulled = names.filter(|name| !name.contains('@') && !name.starts_with("localhost/") && !is_loaded(name));
        tags.extend(pulled);
    }
    tags
}

/// Whether the error of a pull means that the registry is out of reach, and not that it has refused.
pub fn is_offline(error: &str) -> bool {
    ["dial tcp", "no such host", "i/o timeout", "proxyconnect"].iter().any(|part| error.contains(part))
}

/// Pulls a tag again if the node has it, with the cluster's mirrors and logins. Returns whether it now means another image.
pub async fn refresh_tag(guest: &dyn Guest, node: &NodeName, tag: &str, timeout: Duration) -> Result<bool, GuestError> {
    let script = format!("tag={}\n{}", quote(tag), include_str!("refresh_tag.sh"));
    Ok(!run_ok(guest, node, Cmd::script(script, timeout)).await?.stdout_text().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setup_follows_only_the_variables_that_it_uses() {
        let setup: Setup = toml::from_str("command = 'cd $PWD; python3 install.py --set tag=${TAG:-1}'").expect("valid");
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::write(directory.path().join("install.py"), b"# f\xfcr Jan\r\nos.environ['CHART']\r\n").expect("written");
        let with =
            |set: &str| steps_digest(&setup, directory.path(), |name| (name == set).then(|| "2".to_owned())).expect("readable");
        assert_eq!(["TAG", "CHART", "PWD", "EDITOR"].map(|name| with(name) != with("NONE")), [true, true, false, false]);
    }

    #[test]
    fn only_a_tag_in_a_registry_can_change() {
        let images = ["web:1", "db@sha256:0", "localhost/ktcw/pause:1.0"].map(|image| serde_json::json!({ "image": image }));
        let pod = serde_json::from_value(serde_json::json!({ "spec": { "containers": images } })).expect("a pod");
        assert_eq!(pulled_tags(&[pod], &[]), ["docker.io/library/web:1".to_owned()].into());
    }

    #[test]
    fn a_command_is_another_setup_in_another_directory_or_with_another_script() {
        let setup: Setup = toml::from_str("command = 'sh install.sh'").expect("valid");
        let [here, there] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let digest_in = |directory: &tempfile::TempDir| steps_digest(&setup, directory.path(), |_| None).expect("readable");
        let first = digest_in(&here);
        assert!(digest_in(&here) == first && digest_in(&there) != first);
        std::fs::write(here.path().join("install.sh"), "changed").expect("written");
        assert_ne!(digest_in(&here), first);
    }

    #[test]
    fn only_changes_to_manifests_and_inputs_rebuild_a_setup() {
        let dir = tempfile::tempdir().expect("a directory");
        let setup: Setup = toml::from_str("manifests = ['web.yaml']\ninputs = ['chart']").expect("valid");
        std::fs::create_dir_all(dir.path().join("chart/templates")).expect("created");
        assert!(file_digests(&setup, dir.path()).expect_err("missing").message.contains("web.yaml: No such file"));
        let after = |file: &str, text: &str| {
            std::fs::write(dir.path().join(file), text).expect("written");
            file_digests(&setup, dir.path()).expect("readable")
        };
        let first = after("web.yaml", "a");
        assert_eq!(after("client.py", "b"), first);
        assert_ne!(after("web.yaml", "b"), first);
        assert_eq!(after("web.yaml", "a"), first);
        assert_ne!(after("chart/templates/service.yaml", ""), first);
    }

    #[test]
    fn a_remote_chart_is_another_setup_with_another_version_or_value() {
        let digest_of = |keys: &str, word: &str| {
            let setup = toml::from_str(&format!("[[install]]\nchart = 'repo/db'\nrelease = 'db'\n{keys}")).expect("valid");
            steps_digest(&setup, Path::new("."), |name| (name == "WORD").then(|| word.to_owned())).expect("a digest")
        };
        let keys = "version = '1.0.0'\nset = ['a=${WORD}']";
        let first = digest_of(keys, "1");
        assert_eq!(digest_of(keys, "1"), first);
        for other in
            [digest_of(keys, "2"), digest_of(&keys.replace("1.0.0", "1.0.1"), "1"), digest_of(&keys.replace("a=", "b="), "1")]
        {
            assert_ne!(other, first);
        }
    }

    #[test]
    fn a_registry_that_refuses_is_not_offline() {
        assert!(is_offline(r#"failed to do request: Head "https://registry/v2/": dial tcp: lookup registry: no such host"#));
        assert!(!is_offline("pull access denied, repository does not exist or may require authorization"));
    }

    #[test]
    fn a_setup_is_never_reused_if_we_cannot_tell_what_its_kustomization_builds_on() {
        let setup: Setup = toml::from_str("manifests = ['prod']").expect("valid");
        let (_directory, root) = crate::setup::samples::tree(&[("prod/kustomization.yaml", "resources: []")]);
        let is_unknown = || file_digests(&setup, &root).expect("accepted").iter().any(|(_, digest)| *digest == *UNKNOWN_DIGEST);
        assert!(!is_unknown());
        std::fs::write(root.join("prod/kustomization.yaml"), b"\xff\xfer\0").expect("written");
        assert!(is_unknown());
    }
}
