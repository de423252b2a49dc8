//! Recognizes a Helm chart, and reads its name and version. It needs no Helm, which judges everything else.

use flate2::read::GzDecoder;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::error::{AnyError, OpError};
use ktcw_model::input_file;
use ktcw_model::plural::examples;
use serde::Deserialize;
use serde_saphyr::DuplicateKeyPolicy;
use std::fs::File;
use std::io::Read;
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
        let mut archive = tar::Archive::new(GzDecoder::new(File::open(file).ok()?));
        let is_metadata = |path: &Path| path.ends_with(METADATA_FILE) && path.components().count() == 2;
        let entry =
            archive.entries().ok()?.map_while(Result::ok).find(|entry| entry.path().is_ok_and(|path| is_metadata(&path)))?;
        let text = std::io::read_to_string(entry.take(MAX_METADATA_BYTES)).unwrap_or_default();
        Some(Metadata::parse(&text).unwrap_or_default())
    }

    /// Reads what a chart's directory or archive says. Returns `None` if it is neither.
    fn of_chart(path: &Path) -> Option<Metadata> {
        if is_chart_directory(path) {
            // If we cannot parse the file, Helm has the last word.
            return Some(Metadata::of_file(&path.join(METADATA_FILE)).unwrap_or_default());
        }
        Metadata::of_archive(path)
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
    let metadata = Metadata::of_chart(path).ok_or_else(|| no_chart(path))?;
    if metadata.kind.as_deref() == Some("library") {
        return Err(unusable(path, "it is a library chart, which Helm does not install").hint("name a chart that uses it"));
    }
    Ok(())
}

fn no_chart(path: &Path) -> OpError {
    if path.is_dir() {
        return unusable(path, "it is not a Helm chart, because it has no Chart.yaml").hint(where_to_look(path));
    }
    unusable(path, "it is not the archive of a Helm chart").hint("name the chart's directory, or its .tgz file")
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

pub(super) fn unusable(path: &Path, why: impl Into<AnyError>) -> OpError {
    OpError::usage(why).context(format!("setup: {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::samples::{tree, write_archive};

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

    #[test]
    fn windows_line_ends_change_nothing() {
        let (_directory, root) = tree(&[("Chart.yaml", "name: db\r\ntype: library\r\n")]);
        assert_eq!(declared_name(&root).as_deref(), Some("db"));
        assert!(check_chart(&root).expect_err("a library").message.contains("library"));
    }
}
