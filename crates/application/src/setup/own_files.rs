//! Tells the files of drills from those of the application. People keep drills inside their chart, where an edit of the client must
//! neither run the setup again nor become a part of the release.

use super::archive_path;
use ktcw_judge::file::catalogue;
use ktcw_judge::file::drill::Drill;
use ktcw_model::input_file;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use walkdir::{DirEntry, WalkDir};

/// Directories that change by themselves, and are never part of an application.
const VOLATILE_DIRECTORIES: [&str; 2] = [".git", "__pycache__"];

/// The first lines of a file of `--junit`.
const JUNIT_START: [&str; 2] = [r#"<?xml version="1.0" encoding="UTF-8"?>"#, "<testsuites>"];

const MAX_RESULT_BYTES: u64 = 64 << 20;

/// Lists the files at or below `root` in a fixed order, following links. It leaves out drill files, their clients and image
/// archives, and the results of runs, sweeps and searches. If `root` itself is such a file, it is listed.
pub(super) fn application_files(root: &Path) -> Result<Vec<PathBuf>, walkdir::Error> {
    let files = walk(root).collect::<Result<_, _>>()?;
    Ok(if root.is_dir() { without_own(files) } else { files })
}

/// Like [`application_files`], but also lists what cannot be read, such as a dangling link. Only Helm knows whether a chart needs it.
pub(super) fn files_of_chart(chart: &Path) -> Vec<PathBuf> {
    without_own(walk(chart).filter_map(|file| file.map_or_else(|error| error.path().map(Path::to_owned), Some)).collect())
}

fn walk(root: &Path) -> impl Iterator<Item = Result<PathBuf, walkdir::Error>> {
    let is_lasting = |entry: &DirEntry| entry.depth() == 0 || !VOLATILE_DIRECTORIES.iter().any(|name| entry.file_name() == *name);
    let entries = WalkDir::new(root).follow_links(true).sort_by_file_name().into_iter().filter_entry(is_lasting);
    entries
        .filter(|entry| !entry.as_ref().is_ok_and(|entry| !entry.file_type().is_file()))
        .map(|entry| entry.map(DirEntry::into_path))
}

fn without_own(mut files: Vec<PathBuf>) -> Vec<PathBuf> {
    let own: BTreeSet<PathBuf> = files.iter().flat_map(|file| own_files_named_by(file)).map(|file| resolved(&file)).collect();
    files.retain(|file| !own.contains(&resolved(&edited_file(file))));
    files
}

/// If this file is one of ours, returns it together with the files that belong to it.
fn own_files_named_by(file: &Path) -> Vec<PathBuf> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let companions = match name.rsplit_once('.') {
        Some((_, "toml")) => files_of_drill(file),
        Some((_, "xml")) if is_junit(file) => Some(Vec::new()),
        Some((stem, "json")) if (stem == "search" || stem.ends_with(".sweep")) && is_progress(file) => {
            Some(vec![file.with_extension("html")])
        }
        _ => None,
    };
    companions.map(|companions| [vec![file.to_owned()], companions].concat()).unwrap_or_default()
}

/// The client and the image archives of a drill, or `None` if the file is no drill.
fn files_of_drill(file: &Path) -> Option<Vec<PathBuf>> {
    let drill = catalogue::find(&file.to_string_lossy()).ok().filter(|drill| drill.watches_application())?;
    let images = drill.setup.iter().flat_map(|setup| &setup.images);
    Some(images.filter_map(|image| archive_path(&drill, image)).chain(files_of_client(&drill)).collect())
}

/// The client's script, and the part that the ready-made clients share if it lies beside the script.
pub(super) fn files_of_client(drill: &Drill) -> Vec<PathBuf> {
    let Some(script) = drill.client_script() else { return Vec::new() };
    let shared_part = Some(script.with_file_name("client_support.py")).filter(|file| file.is_file());
    [script].into_iter().chain(shared_part).collect()
}

fn is_junit(file: &Path) -> bool {
    input_file::read_text(file, MAX_RESULT_BYTES).is_ok_and(|text| text.lines().take(2).eq(JUNIT_START))
}

/// Whether a file has the progress of a sweep or a search. A chart may have a `search.json` too, such as a dashboard.
fn is_progress(file: &Path) -> bool {
    #[derive(Deserialize)]
    struct Progress {
        #[serde(rename = "digest")]
        _digest: String,
        #[serde(rename = "search")]
        _search: IgnoredAny,
    }
    input_file::read_text(file, MAX_RESULT_BYTES).is_ok_and(|text| serde_json::from_str::<Progress>(&text).is_ok())
}

/// The file for which an editor keeps this swap file or backup. Any other file stands for itself.
fn edited_file(file: &Path) -> PathBuf {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let swapped = name.strip_prefix('.').and_then(|name| name.strip_suffix(".swp"));
    file.with_file_name(swapped.unwrap_or(name.trim_end_matches('~').trim_matches('#')))
}

fn resolved(file: &Path) -> PathBuf {
    file.canonicalize().unwrap_or_else(|_| file.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::samples::tree;

    const DRILL: &str = "name = 'db'\nclient.script = 'db-client.py'\nsetup.images = ['db.tar']";

    fn listed(files: &[(&str, &str)]) -> Vec<String> {
        let (_directory, root) = tree(files);
        let found = application_files(&root).expect("readable");
        found.iter().map(|file| file.strip_prefix(&root).expect("below it").display().to_string()).collect()
    }

    #[test]
    fn a_drill_and_what_belongs_to_it_are_left_out() {
        let own =
            ["db-client.py", "client_support.py", ".db-client.py.swp", "db.toml~", "db.tar", ".git/index"].map(|name| (name, ""));
        assert_eq!(listed(&[&own[..], &[("db.toml", DRILL), ("Chart.yaml", "")]].concat()), ["Chart.yaml"]);
    }

    #[test]
    fn results_are_left_out() {
        let progress = r#"{"digest": "1", "search": {}, "cells": []}"#;
        for line_end in ["\n", "\r\n"] {
            let junit = JUNIT_START.map(|line| format!("{line}{line_end}")).concat();
            let results = [("a/search.json", progress), ("a/search.html", ""), ("b/db.sweep.json", progress), ("ci.xml", &junit)];
            assert_eq!(listed(&results), [""; 0]);
        }
    }

    #[test]
    fn files_that_only_look_like_ours_stay() {
        let files = [("config.toml", "name = 'db'"), ("db-client.py", ""), ("log.xml", "<a/>"), ("search.json", "{}")];
        assert_eq!(listed(&files), files.map(|(name, _)| name));
    }

    #[test]
    fn a_dangling_link_is_an_error_except_in_a_chart_where_helm_decides() {
        let (_directory, root) = tree(&[("db.toml", DRILL), ("db-client.py", ""), ("Chart.yaml", "")]);
        std::os::unix::fs::symlink("missing", root.join("python")).expect("linked");
        assert_eq!(BTreeSet::from_iter(files_of_chart(&root)), ["Chart.yaml", "python"].map(|name| root.join(name)).into());
        assert!(application_files(&root).is_err());
    }
}
