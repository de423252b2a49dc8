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
use std::io::Read as _;
use std::path::Path;
use walkdir::WalkDir;

const METADATA_FILE: &str = "Chart.yaml";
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

    /// Reads the `Chart.yaml` in the top directory of an archive. Returns `None` if the file is no chart.
    pub(super) fn of_archive(file: &Path) -> Option<Metadata> {
        let mut archive = tar::Archive::new(GzDecoder::new(std::fs::File::open(file).ok()?));
        let is_metadata = |path: &Path| path.ends_with(METADATA_FILE) && path.components().count() == 2;
        let entry =
            archive.entries().ok()?.map_while(Result::ok).find(|entry| entry.path().is_ok_and(|path| is_metadata(&path)))?;
        let mut text = String::new();
        entry.take(MAX_METADATA_BYTES).read_to_string(&mut text).ok()?;
        Some(Metadata::parse(&text).unwrap_or_default())
    }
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
    let metadata = if path.is_dir() {
        check_directory(path)?
    } else {
        let no_archive =
            || unusable(path, "it is not the archive of a Helm chart").hint("name the chart's directory, or its .tgz file");
        Metadata::of_archive(path).ok_or_else(no_archive)?
    };
    if metadata.kind.as_deref() == Some("library") {
        return Err(unusable(path, "it is a library chart, which Helm does not install").hint("name a chart that uses it"));
    }
    Ok(())
}

fn check_directory(directory: &Path) -> Result<Metadata, OpError> {
    if !is_chart_directory(directory) {
        return Err(unusable(directory, "it is not a Helm chart, because it has no Chart.yaml").hint(where_to_look(directory)));
    }
    // If we cannot parse the file, Helm has the last word.
    let metadata = Metadata::of_file(&directory.join(METADATA_FILE)).unwrap_or_default();
    // Charts of API version 1 list their dependencies in a file of their own.
    let requirements = Metadata::of_file(&directory.join("requirements.yaml")).unwrap_or_default();
    let present = subcharts(directory);
    let needed = metadata.dependencies.iter().chain(&requirements.dependencies).flatten();
    let missing: Vec<&str> =
        needed.map(|needed| needed.name.as_str()).filter(|name| !present.iter().any(|own| own == name)).collect();
    if !missing.is_empty() {
        let why = format!("its directory charts lacks these dependencies: {}", one_line(&missing.join(", ")));
        return Err(unusable(directory, why).hint(format!("helm dependency build {}", quote(&directory.to_string_lossy()))));
    }
    Ok(metadata)
}

/// The names of the charts in a chart's directory `charts`.
fn subcharts(directory: &Path) -> Vec<String> {
    let paths = std::fs::read_dir(directory.join("charts")).into_iter().flatten().flatten().map(|entry| entry.path());
    let metadata = paths.filter_map(|path| Metadata::of_file(&path.join(METADATA_FILE)).or_else(|| Metadata::of_archive(&path)));
    metadata.map(|metadata| metadata.name).collect()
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
}
