//! Turns the manifests of a setup, as projects ship them, into calls of `kubectl apply`.

use super::chart_files::is_chart_directory;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_model::input_file;
use serde::Deserialize;
use serde_saphyr::{DuplicateKeyPolicy, NonFiniteFloatPolicy};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use walkdir::WalkDir;

/// The names that kustomize looks for.
const KUSTOMIZATIONS: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];

/// The endings of the files that kubectl reads from a directory.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

const MAX_MANIFEST_BYTES: u64 = 256 << 20;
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
            Source::Files(files) => files.iter().map(|file| argument("-f", file)).collect::<Vec<_>>().join(" "),
            Source::Kustomization(directory) => argument("-k", directory),
        }
    }
}

fn argument(flag: &str, path: &Path) -> String {
    format!("{flag} {}", ktcw_adapters::ssh::quote(&path.to_string_lossy()))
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

fn unreadable(path: &Path, why: impl Display) -> OpError {
    OpError::usage(format!("setup: {}: {why}", path.display()))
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
    if let Some(shared) = shared_directory(&kustomizations)? {
        return Err(unreadable(path, format!("several of its kustomizations install {}", shared.display()))
            .hint("in manifests, name the overlay that you want"));
    }
    let mut sources = Vec::new();
    if !files.is_empty() {
        sources.push(Source::Files(files));
    }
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

/// Returns a directory that several of these kustomizations install, as a base and its overlays do.
fn shared_directory(kustomizations: &[PathBuf]) -> Result<Option<PathBuf>, OpError> {
    let mut used = BTreeSet::new();
    for kustomization in kustomizations {
        for directory in directories_of(kustomization)? {
            if !used.insert(directory.clone()) {
                return Ok(Some(directory));
            }
        }
    }
    Ok(None)
}

/// Fails if kubectl would certainly refuse one of the plain files at or below `path`. The error does not quote it: it may be a Secret.
pub(super) fn check_syntax(path: &Path) -> Result<(), OpError> {
    if is_chart_directory(path) {
        return Err(unreadable(path, "it is a Helm chart").hint("pass it with --chart, or as a chart in [[setup.install]]"));
    }
    let Some(Source::Files(files)) = sources(path)?.into_iter().next() else { return Ok(()) };
    for file in &files {
        let text = input_file::read_text(file, MAX_MANIFEST_BYTES).map_err(|error| unreadable(file, error))?;
        if let Some(why) = syntax_problem(&text) {
            return Err(unreadable(file, why));
        }
    }
    Ok(())
}

/// Returns why the text is not a stream of Kubernetes objects in YAML or JSON, or `None` if it is one.
fn syntax_problem(text: &str) -> Option<String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Head {
        api_version: Option<String>,
        kind: Option<String>,
    }
    // kubectl accepts a stream of JSON objects, repeated keys, files of any size, and a commit ID that looks like a huge number.
    let as_json: Result<Vec<Option<Head>>, _> = serde_json::Deserializer::from_str(text).into_iter().collect();
    let options = serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::FirstWins,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        budget: None,
        with_snippet: false,
    };
    match as_json.or_else(|_| serde_saphyr::from_multiple_with_options(text, options)) {
        Ok(objects) => {
            let index = objects.iter().flatten().position(|head| head.api_version.is_none() || head.kind.is_none())?;
            Some(format!("its document {} needs apiVersion and kind", index + 1))
        }
        Err(error) => Some(format!("it is not a manifest: {error}")),
    }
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

/// Returns the files, directories and URLs that a kustomization file builds on. Fails if it needs Helm.
fn references_in(file: &Path) -> Result<Vec<String>, OpError> {
    let text = input_file::read_text(file, MAX_KUSTOMIZATION_BYTES).map_err(|error| unreadable(file, error))?;
    let References { resources, bases, components, charts } =
        serde_saphyr::from_str(&text).map_err(|error| unreadable(file, error))?;
    if charts.is_some_and(|charts| !charts.is_empty()) {
        return Err(unreadable(file, "it has helmCharts, and `kubectl apply -k` does not run Helm")
            .hint("write command = \"kubectl kustomize --enable-helm DIRECTORY | kubectl apply -f -\", and list it in inputs"));
    }
    Ok([resources, bases, components].into_iter().flat_map(Option::unwrap_or_default).collect())
}

/// Returns the directory of a kustomization, and all local ones that it builds on. Fails if one of them needs Helm.
pub(super) fn directories_of(kustomization: &Path) -> Result<BTreeSet<PathBuf>, OpError> {
    let mut found = BTreeSet::new();
    let mut to_visit = vec![kustomization.to_owned()];
    while let Some(directory) = to_visit.pop() {
        // Other references are files, which must be inside the directory, or URLs.
        let Some(file) = kustomization_in(&directory) else { continue };
        let Ok(directory) = directory.canonicalize() else { continue };
        if found.insert(directory.clone()) {
            to_visit.extend(references_in(&file)?.iter().map(|reference| directory.join(reference)));
        }
    }
    Ok(found)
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
            directories_of(&root.join("overlays/prod")).expect("valid"),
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
    fn a_manifest_is_refused_only_if_kubectl_would_refuse_it() {
        let yaml = "apiVersion: v1\nkind: Pod\n";
        let json = r#"{"apiVersion": "v1", "kind": "Pod"}"#;
        for good in
            [String::new(), format!("---\n# none\n---\n{yaml}---\n{yaml}spec: {{a: &b =, a: *b, 1: 81e7354}}"), json.repeat(2)]
        {
            assert_eq!(syntax_problem(&good), None, "{good}");
        }
        for bad in [format!("{yaml}spec: [sesame"), format!("{yaml} spec: sesame"), format!("{yaml}---\nkind: sesame")] {
            assert!(syntax_problem(&bad).is_some_and(|why| !why.contains("sesame")), "{bad}");
        }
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
