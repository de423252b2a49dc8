//! Reads what a Helm chart says about itself, and finds the mistakes for which Helm would certainly refuse it. It needs no Helm.

use flate2::read::GzDecoder;
use ktcw_adapters::ssh::quote;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_model::input_file;
use ktcw_model::plural::examples;
use ktcw_model::sanitize::one_line;
use serde::Deserialize;
use serde_saphyr::DuplicateKeyPolicy;
use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use walkdir::WalkDir;

const METADATA_FILE: &str = "Chart.yaml";
/// Charts of API version 1 list their dependencies in this file.
const REQUIREMENTS_FILE: &str = "requirements.yaml";
const MAX_METADATA_BYTES: u64 = 1 << 20;

/// Repositories keep their charts in directories such as `charts/NAME` or `deploy/helm/NAME`.
const SEARCH_DEPTH: usize = 4;

/// The keys of `Chart.yaml` that concern us.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Metadata {
    name: String,
    pub version: String,
    #[serde(rename = "type")]
    kind: Option<String>,
    dependencies: Option<Vec<Dependency>>,
}

#[derive(Debug, Deserialize)]
struct Dependency {
    name: String,
}

impl Metadata {
    fn parse(text: &str) -> Option<Metadata> {
        let options = serde_saphyr::options! { duplicate_keys: DuplicateKeyPolicy::LastWins };
        serde_saphyr::from_str_with_options(text, options).ok()
    }

    fn of_file(file: &Path) -> Option<Metadata> {
        Metadata::parse(&input_file::read_text(file, MAX_METADATA_BYTES).ok()?)
    }

    fn read(file: impl Read) -> Metadata {
        let text = std::io::read_to_string(file.take(MAX_METADATA_BYTES)).unwrap_or_default();
        Metadata::parse(&text).unwrap_or_default()
    }

    /// Reads the `Chart.yaml` in the top directory of an archive. Returns `None` if the file is no chart.
    pub(super) fn of_archive(file: &Path) -> Option<Metadata> {
        Metadata::of_packed(File::open(file).ok()?)
    }

    fn of_packed(packed: impl Read) -> Option<Metadata> {
        let mut archive = tar::Archive::new(GzDecoder::new(packed));
        let is_metadata = |path: &Path| path.ends_with(METADATA_FILE) && path.components().count() == 2;
        let entry =
            archive.entries().ok()?.map_while(Result::ok).find(|entry| entry.path().is_ok_and(|path| is_metadata(&path)))?;
        Some(Metadata::read(entry))
    }

    /// Reads what a chart's directory or archive says. Returns `None` if it is neither.
    fn of_chart(path: &Path) -> Option<Metadata> {
        if is_chart_directory(path) {
            return Some(Metadata::of_file(&path.join(METADATA_FILE)).unwrap_or_default());
        }
        Metadata::of_archive(path)
    }
}

/// What a chart needs, and what its directory `charts` has.
#[derive(Default)]
struct Dependencies {
    needed: Vec<Dependency>,
    present: Vec<Metadata>,
}

impl Dependencies {
    fn of_directory(directory: &Path) -> Dependencies {
        let lists = [METADATA_FILE, REQUIREMENTS_FILE].into_iter().filter_map(|name| Metadata::of_file(&directory.join(name)));
        Dependencies {
            needed: lists.filter_map(|list| list.dependencies).flatten().collect(),
            present: subcharts(directory).filter_map(|path| Metadata::of_chart(&path)).collect(),
        }
    }

    fn of_archive(file: &Path) -> Option<Dependencies> {
        let mut archive = tar::Archive::new(GzDecoder::new(File::open(file).ok()?));
        let mut found = Dependencies::default();
        for entry in archive.entries().ok()? {
            let entry = entry.ok()?;
            let path = entry.path().ok()?.to_string_lossy().into_owned();
            match path.split('/').collect::<Vec<_>>()[..] {
                [_, METADATA_FILE | REQUIREMENTS_FILE] => {
                    found.needed.extend(Metadata::read(entry).dependencies.into_iter().flatten())
                }
                [_, "charts", _, METADATA_FILE] => found.present.push(Metadata::read(entry)),
                [_, "charts", _] => found.present.extend(Metadata::of_packed(entry)),
                _ => {}
            }
        }
        Some(found)
    }

    /// Says which dependencies are missing. A subchart whose name we cannot read may be any of them, so Helm has the last word.
    fn problem(&self) -> Option<String> {
        let is_present = |name: &str| self.present.iter().any(|own| own.name == name || own.name.is_empty());
        let missing: Vec<&str> = self.needed.iter().map(|needed| needed.name.as_str()).filter(|name| !is_present(name)).collect();
        (!missing.is_empty()).then(|| format!("its directory charts lacks these dependencies: {}", one_line(&missing.join(", "))))
    }
}

/// The name that a chart on this computer gives itself.
pub fn declared_name(path: &Path) -> Option<String> {
    Metadata::of_chart(path).map(|metadata| metadata.name).filter(|name| !name.is_empty())
}

pub(super) fn is_chart_directory(path: &Path) -> bool {
    path.join(METADATA_FILE).is_file()
}

/// Fails unless `path` is the directory or the archive of a chart that can be installed.
pub(super) fn check_chart(path: &Path) -> Result<(), OpError> {
    if let Err(error) = path.metadata() {
        let hint = "a chart in a repository also needs its version";
        return Err(unusable(path, error).reason(Reason::NotFound).hint(hint));
    }
    let metadata = if path.is_dir() { check_directory(path)? } else { check_archive(path)? };
    if metadata.kind.as_deref() == Some("library") {
        return Err(unusable(path, "it is a library chart, which Helm does not install").hint("name a chart that uses it"));
    }
    Ok(())
}

fn check_directory(directory: &Path) -> Result<Metadata, OpError> {
    if !is_chart_directory(directory) {
        return Err(unusable(directory, "it is not a Helm chart, because it has no Chart.yaml").hint(where_to_look(directory)));
    }
    check_dependencies(directory)?;
    // If we cannot parse the file, Helm has the last word.
    Ok(Metadata::of_file(&directory.join(METADATA_FILE)).unwrap_or_default())
}

/// Also checks the unpacked subcharts, because `helm dependency build` does not descend into them.
fn check_dependencies(directory: &Path) -> Result<(), OpError> {
    if let Some(why) = Dependencies::of_directory(directory).problem() {
        return Err(unusable(directory, why).hint(format!("helm dependency build {}", quote(&directory.to_string_lossy()))));
    }
    subcharts(directory).filter(|path| is_chart_directory(path)).try_for_each(|subchart| check_dependencies(&subchart))
}

fn check_archive(file: &Path) -> Result<Metadata, OpError> {
    let Some(metadata) = Metadata::of_archive(file) else {
        return Err(unusable(file, "it is not the archive of a Helm chart").hint("name the chart's directory, or its .tgz file"));
    };
    match Dependencies::of_archive(file).and_then(|dependencies| dependencies.problem()) {
        Some(why) => Err(unusable(file, why).hint("pack it again with `helm package --dependency-update DIRECTORY`")),
        None => Ok(metadata),
    }
}

/// The entries of a chart's directory `charts`.
fn subcharts(directory: &Path) -> impl Iterator<Item = PathBuf> {
    std::fs::read_dir(directory.join("charts")).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Advice for a directory that is no chart, such as the top of a clone.
fn where_to_look(directory: &Path) -> String {
    let entries = WalkDir::new(directory).max_depth(SEARCH_DEPTH).sort_by_file_name().into_iter().flatten();
    let charts: Vec<String> =
        entries.filter(|entry| is_chart_directory(entry.path())).map(|entry| entry.path().display().to_string()).collect();
    if charts.is_empty() {
        "name the directory that has Chart.yaml; plain manifests and kustomizations need no chart".to_owned()
    } else {
        format!("name one of the charts below it: {}", examples(&charts))
    }
}

fn unusable(path: &Path, why: impl Display) -> OpError {
    OpError::usage(format!("setup: {}: {why}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::samples::{tree, write_archive};
    use flate2::write::GzEncoder;

    const WITH_DEPENDENCY: (&str, &str) = ("db/Chart.yaml", "name: db\nversion: 1.0\ndependencies: [{name: common, alias: c}]");

    #[test]
    fn a_missing_dependency_is_refused_with_the_command_that_fetches_it() {
        for files in [&[WITH_DEPENDENCY][..], &[("db/Chart.yaml", "name: db"), ("db/requirements.yaml", WITH_DEPENDENCY.1)]] {
            let (_directory, root) = tree(files);
            let error = check_chart(&root.join("db")).expect_err("incomplete").text();
            assert!(error.contains("dependencies: common") && error.contains("helm dependency build"), "{error}");
        }
    }

    #[test]
    fn a_dependency_may_be_a_directory_or_an_archive() {
        let (_directory, root) = tree(&[WITH_DEPENDENCY, ("db/charts/any/Chart.yaml", "name: common")]);
        check_chart(&root.join("db")).expect("complete");
        let (_directory, root) = tree(&[WITH_DEPENDENCY, ("db/charts/README", "")]);
        write_archive(&root.join("db/charts/common-2.0.0.tgz"), "name: common");
        check_chart(&root.join("db")).expect("complete");
    }

    #[test]
    fn the_top_of_a_clone_is_refused_with_the_charts_below_it() {
        let (_directory, root) = tree(&[("charts/db/Chart.yaml", "name: db")]);
        let error = check_chart(&root).expect_err("no chart").text();
        assert!(error.contains("no Chart.yaml") && error.contains("charts/db"), "{error}");
    }

    #[test]
    fn a_file_must_be_the_archive_of_a_chart() {
        let (_directory, root) = tree(&[("values.yaml", "name: db")]);
        write_archive(&root.join("db.tgz"), "name: db");
        check_chart(&root.join("db.tgz")).expect("an archive");
        assert!(check_chart(&root.join("values.yaml")).expect_err("no archive").message.contains("not the archive"));
    }

    #[test]
    fn a_library_chart_is_refused() {
        let (_directory, root) = tree(&[("Chart.yaml", "name: common\ntype: library")]);
        assert!(check_chart(&root).expect_err("a library").message.contains("library"));
    }

    /// Checks an archive of the directory `db` below `root`.
    fn check_packed(root: &Path) -> Result<(), OpError> {
        let file = File::create(root.join("db.tgz")).expect("created");
        let mut archive = tar::Builder::new(GzEncoder::new(file, flate2::Compression::fast()));
        archive.append_dir_all("db", root.join("db")).expect("written");
        archive.into_inner().and_then(GzEncoder::finish).expect("written");
        check_chart(&root.join("db.tgz"))
    }

    #[test]
    fn an_archive_needs_its_dependencies_too() {
        let (_directory, root) = tree(&[WITH_DEPENDENCY, ("db/charts/README", "")]);
        assert!(check_packed(&root).expect_err("incomplete").text().contains("--dependency-update"));
        write_archive(&root.join("db/charts/common-2.0.0.tgz"), "name: common");
        check_packed(&root).expect("complete");
        let (_directory, root) = tree(&[WITH_DEPENDENCY, ("db/charts/any/Chart.yaml", "name: common")]);
        check_packed(&root).expect("complete");
    }

    #[test]
    fn an_unpacked_subchart_needs_its_own_dependencies() {
        let subchart = ("db/charts/common/Chart.yaml", "name: common\ndependencies: [{name: base}]");
        let (_directory, root) = tree(&[WITH_DEPENDENCY, subchart, ("db/charts/common/charts/README", "")]);
        let error = check_chart(&root.join("db")).expect_err("incomplete").text();
        assert!(error.contains("dependencies: base") && error.contains("db/charts/common"), "{error}");
        write_archive(&root.join("db/charts/common/charts/base.tgz"), "name: base");
        check_chart(&root.join("db")).expect("complete");
    }

    #[test]
    fn a_subchart_that_we_cannot_read_is_left_to_helm() {
        let (_directory, root) = tree(&[WITH_DEPENDENCY, ("db/charts/common/Chart.yaml", "")]);
        std::fs::write(root.join("db/charts/common/Chart.yaml"), b"\xff\xfen\0").expect("written");
        check_chart(&root.join("db")).expect("accepted");
    }

    #[test]
    fn windows_line_ends_change_nothing() {
        let (_directory, root) =
            tree(&[("Chart.yaml", "name: db\r\n"), ("requirements.yaml", "dependencies:\r\n- name: common\r\n")]);
        assert_eq!(declared_name(&root).as_deref(), Some("db"));
        assert!(check_chart(&root).expect_err("incomplete").message.ends_with("dependencies: common"));
    }
}
