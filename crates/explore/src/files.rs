//! Reads and writes the files that sweeps, searches and shrinking keep: their progress, and the drill files of failures.

use ktcw_engine::error::{AnyError, OpError};
use ktcw_judge::file::drill::Drill;
use ktcw_model::input_file;
use ktcw_state::files;
use serde::de::DeserializeOwned;
use std::path::{Component, Path, PathBuf};

const MAX_PROGRESS_BYTES: u64 = 64 << 20;

/// Reads a file with the progress of an earlier call. Returns `None` if there is no such file yet.
pub(crate) fn read_progress<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, OpError> {
    // Otherwise the first write would fail, after the whole setup.
    if let Some(file) = path.ancestors().skip(1).find(|parent| parent.is_file()) {
        return Err(OpError::usage(format!("{} is not a directory", file.display())).hint("choose another --out"));
    }
    if !path.exists() {
        return Ok(None);
    }
    let text = input_file::read_text(path, MAX_PROGRESS_BYTES).map_err(|error| unreadable(path, error))?;
    serde_json::from_str(&text).map(Some).map_err(|error| unreadable(path, error))
}

fn unreadable(path: &Path, why: impl Into<AnyError>) -> OpError {
    OpError::usage(why).context(path.display()).hint("delete it, or choose another --out")
}

/// Creates or replaces a file that only the user can read, because the commands of a drill may contain passwords.
pub fn write(path: &Path, text: &str) -> Result<(), OpError> {
    let failed = |error| OpError::usage(error).context(path.display());
    std::fs::create_dir_all(path.with_file_name("")).map_err(failed)?;
    files::write_atomic(path, text.as_bytes(), files::SECRET).map_err(OpError::failed)
}

/// Writes a drill file. The drill's directory becomes relative to the file, so that the file also works in another checkout, as
/// after a search in CI.
pub(crate) fn write_drill(path: &Path, drill: &Drill) -> Result<(), OpError> {
    let own = path.with_file_name(".").canonicalize().ok();
    let directory = own.map_or_else(|| drill.directory().to_owned(), |own| relative(&own, drill.directory()));
    write(path, &toml::to_string(&Drill { directory: Some(directory), ..drill.clone() }).map_err(OpError::failed)?)
}

/// The path from one canonical path to another. It stays absolute if they only share the root.
pub(crate) fn relative(from: &Path, to: &Path) -> PathBuf {
    let shared = from.components().zip(to.components()).take_while(|(a, b)| a == b).count();
    let up = from.components().skip(shared).map(|_| Component::ParentDir);
    if shared > 1 {
        [Component::CurDir].into_iter().chain(up).chain(to.components().skip(shared)).collect()
    } else {
        to.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_engine::error::Kind;
    use ktcw_judge::file::catalogue::find;

    #[test]
    fn progress_may_be_missing_but_its_directory_must_not_be_a_file() {
        let parent = tempfile::tempdir().expect("a directory");
        let progress = parent.path().join("out/shard/search.json");
        assert_eq!(read_progress::<u8>(&progress).expect("none yet"), None);
        write(&parent.path().join("out"), "").expect("written");
        assert_eq!(read_progress::<u8>(&progress).expect_err("a file").kind, Kind::Usage);
    }

    #[test]
    fn the_file_of_a_failure_can_move_with_its_project() {
        let parent = tempfile::tempdir().expect("a directory");
        let [before, after] = ["before", "after"].map(|name| parent.path().canonicalize().expect("a path").join(name));
        write(&before.join("drills/web.toml"), ktcw_judge::file::TEMPLATE).expect("written");
        write(&before.join("search/search.json"), "").expect("written");
        let read = |path: PathBuf| find(&path.to_string_lossy()).expect("a drill");
        write_drill(&before.join("search/web-1.toml"), &read(before.join("drills/web.toml"))).expect("written");
        std::fs::rename(before, &after).expect("moved");
        assert_eq!(read(after.join("search/web-1.toml")).directory(), after.join("drills"));
    }
}
