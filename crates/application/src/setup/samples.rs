//! Files for the tests of setups.

#![expect(clippy::expect_used, reason = "tests use it, and fail where it finds a fault")]

use flate2::write::GzEncoder;
use std::path::{Path, PathBuf};

/// Creates a temporary directory with these files and their texts. Also returns its canonical path.
pub fn tree(files: &[(&str, &str)]) -> (tempfile::TempDir, PathBuf) {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path().canonicalize().expect("a path");
    for (name, text) in files {
        std::fs::create_dir_all(root.join(name).with_file_name("")).expect("created");
        std::fs::write(root.join(name), text).expect("written");
    }
    (directory, root)
}

/// Writes the archive of a chart that has only this `Chart.yaml`.
pub fn write_archive(path: &Path, metadata: &str) {
    let file = std::fs::File::create(path).expect("created");
    let mut archive = tar::Builder::new(GzEncoder::new(file, flate2::Compression::fast()));
    let mut header = tar::Header::new_gnu();
    header.set_size(metadata.len() as u64);
    archive.append_data(&mut header, "chart/Chart.yaml", metadata.as_bytes()).expect("written");
    archive.into_inner().and_then(GzEncoder::finish).expect("written");
}
