//! Turns the manifests of a setup, as projects ship them, into calls of `kubectl apply`.

use super::chart_files::is_chart_directory;
use crate::access::shell::Shell;
use crate::yaml_errors::without_quotes;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::error::{AnyError, OpError};
use ktcw_model::input_file;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use walkdir::WalkDir;

/// The names that kustomize looks for.
const KUSTOMIZATIONS: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];

/// The endings of the files that kubectl reads from a directory.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

/// A command line is limited, so one call of kubectl gets files whose paths have about this length together.
const MAX_PATH_BYTES: usize = 96 << 10;

/// How kubectl words an error about a file that is no manifest.
const UNREADABLE: [&str; 2] = ["error parsing ", "unable to decode "];

/// The time that kubectl may take to read the files of one call.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

const MAX_KUSTOMIZATION_BYTES: u64 = 1 << 20;

/// What one call of `kubectl apply` reads.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    Files(Vec<PathBuf>),
    Kustomization(PathBuf),
}

impl Source {
    /// kubectl's arguments, quoted for a shell.
    pub(super) fn arguments(&self) -> String {
        match self {
            Source::Files(files) => files.iter().map(|file| argument("-f", &list_item(file))).collect::<Vec<_>>().join(" "),
            Source::Kustomization(directory) => argument("-k", &directory.to_string_lossy()),
        }
    }
}

fn argument(flag: &str, value: &str) -> String {
    format!("{flag} {}", ktcw_adapters::ssh::quote(value))
}

/// A path for kubectl's `-f` or Helm's `--values`, which read their argument as a line of CSV.
pub(super) fn list_item(path: &Path) -> String {
    let path = path.to_string_lossy();
    if path.contains([',', '"']) { format!("\"{}\"", path.replace('"', "\"\"")) } else { path.into_owned() }
}

/// Divides files among as few calls as their paths allow, and keeps their order.
fn batches(files: Vec<PathBuf>) -> Vec<Source> {
    let mut sources = Vec::new();
    let mut bytes = 0;
    for file in files {
        let length = file.as_os_str().len();
        bytes += length;
        match sources.last_mut() {
            Some(Source::Files(batch)) if bytes <= MAX_PATH_BYTES => batch.push(file),
            _ => {
                bytes = length;
                sources.push(Source::Files(vec![file]));
            }
        }
    }
    sources
}

/// Whether an apply has failed only because its files are empty.
pub(super) fn has_no_objects(errors: &str) -> bool {
    errors.contains("no objects passed to apply")
}

/// Whether a server-side apply has refused a list with a repeated key, such as two equal ports.
pub(super) fn has_duplicate_keys(errors: &str) -> bool {
    errors.contains("duplicate entries for key")
}

/// Whether a client-side apply has refused nothing but objects that are too large for its annotation.
pub(super) fn is_only_about_size(errors: &str) -> bool {
    let mut lines = errors.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("Warning:")).peekable();
    lines.peek().is_some() && lines.all(|line| line.contains("metadata.annotations: Too long"))
}

fn unreadable(path: &Path, why: impl Into<AnyError>) -> OpError {
    OpError::usage(why).context(format!("setup: {}", path.display()))
}

fn kustomization_in(directory: &Path) -> Option<PathBuf> {
    KUSTOMIZATIONS.iter().map(|name| directory.join(name)).find(|file| file.is_file())
}

/// The sources at or below `path`, as absolute paths: first all plain files, then each kustomization. Hidden files are left out.
///
/// # Errors
/// There is no manifest, or the kustomizations are alternatives, such as a base and its overlays.
pub(super) fn sources(path: &Path) -> Result<Vec<Source>, OpError> {
    let root = path.canonicalize().map_err(|error| unreadable(path, error).reason(Reason::NotFound))?;
    if root.is_file() {
        // A link may have another name than its file.
        let is_kustomization = KUSTOMIZATIONS.iter().any(|name| path.ends_with(name));
        let source = if is_kustomization { Source::Kustomization(root.with_file_name("")) } else { Source::Files(vec![root]) };
        return Ok(vec![source]);
    }
    let Contents { files, kustomizations } = Contents::of(&root).map_err(|error| unreadable(path, error))?;
    check_no_alternatives(path, &kustomizations)?;
    let mut sources = batches(files);
    sources.extend(kustomizations.into_iter().map(Source::Kustomization));
    if sources.is_empty() {
        return Err(unreadable(path, "it has no file that ends with .yaml, .yml or .json"));
    }
    Ok(sources)
}

/// The manifests in a directory and its subdirectories, sorted by name.
#[derive(Default)]
struct Contents {
    /// The manifests that are not part of a kustomization.
    files: Vec<PathBuf>,
    /// The directories that have a kustomization.
    kustomizations: Vec<PathBuf>,
}

impl Contents {
    fn of(root: &Path) -> Result<Contents, walkdir::Error> {
        let is_visible = |entry: &walkdir::DirEntry| entry.depth() == 0 || !entry.file_name().to_string_lossy().starts_with('.');
        let mut entries = WalkDir::new(root).follow_links(true).sort_by_file_name().into_iter().filter_entry(is_visible);
        let mut contents = Contents::default();
        while let Some(entry) = entries.next() {
            let path = entry?.into_path();
            if kustomization_in(&path).is_some() {
                entries.skip_current_dir();
                contents.kustomizations.push(path);
            } else if path.is_file() && path.extension().is_some_and(|ending| EXTENSIONS.iter().any(|known| ending == *known)) {
                contents.files.push(path);
            }
        }
        Ok(contents)
    }
}

/// Fails if several of the kustomizations below `path` install the same directory, as a base and its overlays do, or may do so.
fn check_no_alternatives(path: &Path, kustomizations: &[PathBuf]) -> Result<(), OpError> {
    let mut used = BTreeSet::new();
    for kustomization in kustomizations {
        let Bases { directories, unread } = Bases::of(kustomization)?;
        if let Some(file) = unread.filter(|_| kustomizations.len() > 1) {
            let why = format!("its kustomizations may be alternatives, because {} is not plain YAML in UTF-8", file.display());
            return Err(unreadable(path, why).hint("in manifests, name each kustomization that you want"));
        }
        if let Some(shared) = directories.into_iter().find(|directory| !used.insert(directory.clone())) {
            return Err(unreadable(path, format!("several of its kustomizations install {}", shared.display()))
                .hint("in manifests, name the overlay that you want"));
        }
    }
    Ok(())
}

/// Fails if the path of a manifest is the directory of a Helm chart.
pub(super) fn check_is_no_chart(path: &Path) -> Result<(), OpError> {
    if is_chart_directory(path) {
        return Err(unreadable(path, "it is a Helm chart").hint("pass it with --chart, or as a chart in [[setup.install]]"));
    }
    Ok(())
}

/// Fails if kubectl cannot read one of the plain files at or below `path`. It contacts no cluster, and leaves any other problem
/// to the apply. The error does not quote the file, which may be a Secret.
pub(super) async fn check_syntax(shell: &Shell, path: &Path) -> Result<(), OpError> {
    for source in sources(path)?.iter().filter(|source| matches!(source, Source::Files(_))) {
        // Unlike a dry run, a local edit needs no server.
        let line = format!("kubectl label --local --output=name {} unused-", source.arguments());
        let Err(error) = shell.try_run(&line, CHECK_TIMEOUT).await else { continue };
        let mut lines = error.printed.lines().map(|line| line.trim_start_matches("error: "));
        if let Some(why) = lines.find(|line| UNREADABLE.iter().any(|words| line.contains(words))) {
            return Err(OpError::usage(format!("setup: kubectl cannot read a manifest: {}", without_quotes(why))));
        }
    }
    Ok(())
}

/// The keys of a kustomization that lead to other directories or to Helm.
#[derive(Default, Deserialize)]
#[serde(default)]
struct References {
    resources: Option<Vec<String>>,
    bases: Option<Vec<String>>,
    components: Option<Vec<String>>,
    #[serde(rename = "helmCharts")]
    charts: Option<Vec<serde::de::IgnoredAny>>,
}

/// Returns the files, directories and URLs that a kustomization file builds on, or `None` if we cannot read it, although kubectl
/// may. Fails if it needs Helm.
fn references_in(file: &Path) -> Result<Option<Vec<String>>, OpError> {
    let text = input_file::read_text(file, MAX_KUSTOMIZATION_BYTES).ok();
    let Some(References { resources, bases, components, charts }) = text.and_then(|text| serde_saphyr::from_str(&text).ok())
    else {
        return Ok(None);
    };
    if charts.is_some_and(|charts| !charts.is_empty()) {
        return Err(unreadable(file, "it has helmCharts, and `kubectl apply -k` does not run Helm")
            .hint("write command = \"kubectl kustomize --enable-helm DIRECTORY | kubectl apply -f -\", and list it in inputs"));
    }
    Ok(Some([resources, bases, components].into_iter().flat_map(Option::unwrap_or_default).collect()))
}

/// What a kustomization builds on.
#[derive(Default)]
pub(super) struct Bases {
    /// Its own directory, and all local ones that it is known to build on.
    pub directories: BTreeSet<PathBuf>,
    /// A kustomization file among them that we cannot read. It may name any other directory.
    pub unread: Option<PathBuf>,
}

impl Bases {
    /// Follows the references of a kustomization. Fails if it or one of its bases needs Helm.
    pub(super) fn of(kustomization: &Path) -> Result<Bases, OpError> {
        let mut found = Bases::default();
        let mut to_visit = vec![kustomization.to_owned()];
        while let Some(directory) = to_visit.pop() {
            // Other references are files, which must be inside the directory, or URLs.
            let Some(file) = kustomization_in(&directory) else { continue };
            let Ok(directory) = directory.canonicalize() else { continue };
            if found.directories.insert(directory.clone()) {
                match references_in(&file)? {
                    Some(references) => to_visit.extend(references.iter().map(|reference| directory.join(reference))),
                    None => found.unread = Some(file),
                }
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::samples::tree;

    #[test]
    fn a_directory_includes_its_subdirectories_and_builds_its_kustomizations() {
        let kustomization = ("web/kustomization.yaml", "namePrefix: my-\nresources: [web.yaml]");
        let (_directory, root) = tree(&[
            ("a.yaml", ""),
            ("db/b.json", ""),
            ("README.md", ""),
            (".git/c.yaml", ""),
            kustomization,
            ("web/web.yaml", ""),
        ]);
        let files = Source::Files(vec![root.join("a.yaml"), root.join("db/b.json")]);
        let web = || Source::Kustomization(root.join("web"));
        assert_eq!(sources(&root).expect("valid"), [files, web()]);
        for path in ["web", "web/kustomization.yaml"] {
            assert_eq!(sources(&root.join(path)).expect("valid"), [web()], "{path}");
        }
    }

    #[test]
    fn alternatives_and_empty_directories_are_refused() {
        let overlay = ("overlays/prod/kustomization.yaml", "resources: [../../base, 'https://example.org/more']");
        let (_directory, root) = tree(&[("base/kustomization.yaml", "resources:"), overlay, ("docs/README.md", "")]);
        assert!(sources(&root).expect_err("ambiguous").message.contains("several of its kustomizations"));
        assert!(sources(&root.join("docs")).expect_err("empty").message.contains("no file"));
        assert_eq!(
            Bases::of(&root.join("overlays/prod")).expect("valid").directories,
            [root.join("base"), root.join("overlays/prod")].into()
        );
    }

    #[test]
    fn a_kustomization_that_needs_helm_is_refused_also_as_a_base() {
        let (_directory, root) =
            tree(&[("base/kustomization.yaml", "helmCharts: [{name: db}]"), ("prod/kustomization.yaml", "resources: [../base]")]);
        assert!(sources(&root.join("prod")).expect_err("needs Helm").message.contains("helmCharts"));
    }

    #[test]
    fn a_kustomization_that_we_cannot_read_is_accepted_unless_it_may_be_an_alternative() {
        let (_directory, root) = tree(&[("base/kustomization.yaml", "resources: []\r\n"), ("prod/kustomization.yaml", "")]);
        std::fs::write(root.join("prod/kustomization.yaml"), b"\xff\xfer\0").expect("written");
        for name in ["base", "prod"] {
            assert_eq!(sources(&root.join(name)).expect(name), [Source::Kustomization(root.join(name))]);
        }
        assert!(sources(&root).expect_err("ambiguous").message.contains("may be alternatives"));
    }

    /// A shell in which this script stands in for kubectl.
    fn shell_with_kubectl(root: &Path, script: &str) -> Shell {
        std::fs::write(root.join("script"), format!("#!/bin/sh\n{script}")).expect("written");
        // A file that this process has written may still be open in the child of another test, and could then not be run.
        let installed = std::process::Command::new("install").current_dir(root).args(["script", "kubectl"]).status();
        assert!(installed.expect("install").success());
        let environment = vec![("PATH".into(), format!("{}:/usr/bin:/bin", root.display()).into())];
        Shell { directory: root.to_owned(), environment, sandbox: None }
    }

    #[tokio::test]
    async fn only_kubectl_refuses_a_manifest_and_the_error_does_not_quote_it() {
        let (_directory, root) = tree(&[("a.yaml", "command: [kubectl, apply, -f, -]")]);
        for script in ["true", "echo 'error: something else' >&2; exit 1"] {
            check_syntax(&shell_with_kubectl(&root, script), &root).await.expect(script);
        }
        let refusal = "echo \"error: unable to decode a.yaml: Object 'Kind' is missing in '{sesame}'\" >&2; exit 1";
        let error = check_syntax(&shell_with_kubectl(&root, refusal), &root).await.expect_err("refused");
        assert!(
            error.message.contains("a.yaml: Object 'Kind' is missing") && !error.message.contains("sesame"),
            "{}",
            error.message
        );
    }

    #[tokio::test]
    async fn kubectl_gets_each_of_many_files_once_and_in_order() {
        let names: Vec<String> = (1000..2600).map(|number| format!("{}-{number}.yaml", "configmap".repeat(10))).collect();
        let (_directory, root) = tree(&Vec::from_iter(names.iter().map(|name| (name.as_str(), ""))));
        let shell = shell_with_kubectl(&root, "printf '%s\\n' \"$@\" | sed -n 's|.*/||p'");
        let mut passed = String::new();
        for source in sources(&root).expect("valid") {
            assert!(source.arguments().len() < 128 << 10);
            passed += &shell.run(&format!("kubectl {}", source.arguments()), CHECK_TIMEOUT).await.expect("it starts");
        }
        assert_eq!(Vec::from_iter(passed.lines()), names);
    }

    #[test]
    fn a_comma_does_not_split_a_path() {
        assert_eq!(["a b.yaml", "a,\"b\".yaml"].map(|path| list_item(Path::new(path))), ["a b.yaml", r#""a,""b"".yaml""#]);
    }

    #[test]
    fn an_apply_is_only_about_size_if_it_has_no_other_error() {
        let too_long =
            "\n    Warning: old\n    The CustomResourceDefinition is invalid: metadata.annotations: Too long: may not be more";
        assert!(is_only_about_size(too_long));
        assert!(!is_only_about_size(&format!("{too_long}\n    error: other")));
        assert!(!is_only_about_size(""));
    }
}
