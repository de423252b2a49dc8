//! JSON files with a format version and a checksum. The checksum is the last member, `"sum"`, and covers the text before it.
//! A file without a checksum is accepted, so that people can edit these files by hand.

use super::StoreError;
use super::files::{self, SECRET, if_exists};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::path::Path;

/// The format version that this program writes, and the newest one that it reads.
pub(super) const FORMAT: u32 = 1;

/// Writes `value` atomically to a file that only its owner can read.
pub(super) fn write_json<T: Serialize>(path: &Path, value: &T) -> Result<(), StoreError> {
    let text = serde_json::to_string_pretty(value)
        .map_err(|error| StoreError::Generate { what: path.display().to_string(), reason: error.to_string() })?;
    Ok(files::write_atomic(path, add_checksum(&text).as_bytes(), SECRET)?)
}

const CHECKSUM_KEY: &str = ",\n  \"sum\": \"";

/// Adds the checksum to the text of a JSON object.
fn add_checksum(text: &str) -> String {
    let body = text.strip_suffix("\n}").unwrap_or(text);
    format!("{body}{CHECKSUM_KEY}{}\"\n}}\n", checksum(body))
}

/// Whether the checksum matches. A text without a checksum is valid.
fn checksum_is_valid(text: &str) -> bool {
    let Some((body, rest)) = text.rsplit_once(CHECKSUM_KEY) else { return true };
    rest.strip_suffix("\"\n}\n").is_none_or(|stored| stored == checksum(body))
}

/// The first eight bytes of the text's SHA-256, in hex.
fn checksum(body: &str) -> String {
    Sha256::digest(body).iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

/// Reads a file that [`write_json`] wrote. Returns `None` if it does not exist.
pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, StoreError> {
    if_exists(files::read_secret(path))?.map(|text| parse_json(path, text.expose())).transpose()
}

/// Checks the format version before the rest, so that a file of a newer version is not reported as damaged. `path` is only used
/// in error messages.
pub(super) fn parse_json<T: DeserializeOwned>(path: &Path, text: &str) -> Result<T, StoreError> {
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    if !checksum_is_valid(text) {
        let what = "the checksum does not match (if you edited the file by hand, delete the line \"sum\")".to_owned();
        return Err(StoreError::Damaged { path: path.to_owned(), what });
    }
    let Format { format } = serde_json::from_str(text).map_err(|error| StoreError::damaged(path, error.to_string()))?;
    if format > FORMAT {
        return Err(StoreError::Newer { path: path.to_owned(), found: format, known: FORMAT });
    }
    serde_json::from_str(text).map_err(|error| StoreError::damaged(path, error.to_string()))
}
