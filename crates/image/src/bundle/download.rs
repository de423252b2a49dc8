//! Downloads a bundle with curl, which knows the host's proxies and certificate authorities.

use super::BundleError;
use crate::cache::{self, is_digest};
use crate::command::Tool;
use crate::{ImageError, ImageEvent};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// How long a server may send nothing.
pub(crate) const MAX_SILENCE: Duration = Duration::from_secs(30);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// How curl's message starts if the server does not support ranges (`CURLE_RANGE_ERROR`).
const CANNOT_RESUME: &str = "curl: (33)";

/// How curl's message starts for an answer such as 404 (`CURLE_HTTP_RETURNED_ERROR`).
const HTTP_ERROR: &str = "curl: (22)";

/// Downloads `url` into the cache `root`, and checks its digest. Returns the file, which is named after the digest, so a download
/// resumes only with the same content. Without `sha256`, the digest comes from the file SHA256SUMS next to `url`, and it is an
/// error if there is none.
pub(crate) fn fetch(
    root: &Path,
    url: &str,
    sha256: Option<&str>,
    max_silence: Duration,
    on: &mut dyn FnMut(ImageEvent),
) -> Result<PathBuf, ImageError> {
    let expected = sha256.map_or_else(|| published_digest(url, max_silence), |digest| Ok(digest.to_owned()))?;
    let directory = root.join(cache::DOWNLOADS);
    fs::create_dir_all(&directory).map_err(ImageError::io("creating", &directory))?;
    let file = directory.join(&expected);
    if check_digest(&file, &expected).is_ok() {
        return Ok(file);
    }
    // Some servers answer only GET.
    let total = curl(url, max_silence).arg("--head").output().ok().and_then(|headers| content_length(&headers));
    cache::check_disk_space(root, total.unwrap_or(0).saturating_sub(received_bytes(&file)) >> 20)?;
    let mut report = || on(progress(&file, total));
    let resume = curl(url, max_silence).arg("--output").arg(&file).args(["--continue-at", "-"]);
    let result = match run_with_progress(resume, &mut report) {
        Err(message) if message.starts_with(CANNOT_RESUME) => {
            run_with_progress(curl(url, max_silence).arg("--output").arg(&file), &mut report)
        }
        result => result,
    };
    if let Err(message) = result {
        // curl does not say why it could not write.
        let is_full = cache::check_disk_space(root, 1).is_err();
        return Err(if is_full { BundleError::DiskFull(root.to_owned()) } else { BundleError::Download(message) }.into());
    }
    report();
    if let Err(error) = check_digest(&file, &expected) {
        fs::remove_file(&file).map_err(ImageError::io("removing", &file))?;
        return Err(error);
    }
    Ok(file)
}

fn received_bytes(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |metadata| metadata.len())
}

/// Says how much of the download has arrived in `file`.
fn progress(file: &Path, total_bytes: Option<u64>) -> ImageEvent {
    let of_total = total_bytes.map(|bytes| format!(" of {}", bytes >> 20)).unwrap_or_default();
    ImageEvent::Detail { step: "download".into(), line: format!("{}{of_total} MiB", received_bytes(file) >> 20) }
}

pub(crate) fn check_digest(file: &Path, expected: &str) -> Result<(), ImageError> {
    let actual = cache::digest(file)?;
    if actual == expected { Ok(()) } else { Err(BundleError::WrongDigest { expected: expected.into(), actual }.into()) }
}

fn curl(url: &str, max_silence: Duration) -> Tool {
    let seconds = max_silence.as_secs().to_string();
    Tool::new("curl")
        .args(["--silent", "--show-error", "--fail", "--location", "--globoff", "--netrc-optional", "--proto", "=http,https"])
        .args(["--connect-timeout", &seconds, "--speed-time", &seconds, "--speed-limit", "1", "--url", url])
}

/// Runs curl in another thread, and calls `report` regularly until it exits.
fn run_with_progress(curl: Tool, report: &mut impl FnMut()) -> Result<String, String> {
    let (sender, receiver) = mpsc::channel();
    report();
    std::thread::spawn(move || sender.send(curl.output()));
    loop {
        match receiver.recv_timeout(PROGRESS_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => report(),
            result => return result.map_err(|error| error.to_string())?,
        }
    }
}

/// Looks the file up in SHA256SUMS in the same directory, which has the format of `sha256sum`.
fn published_digest(url: &str, max_silence: Duration) -> Result<String, BundleError> {
    let (directory, name) = url.split(['?', '#']).next().and_then(|path| path.rsplit_once('/')).unwrap_or_default();
    let list = curl(&format!("{directory}/SHA256SUMS"), max_silence).args(["--max-filesize", "1M", "--max-time", "60"]).output();
    let list = match list {
        Ok(list) => list,
        Err(message) if message.starts_with(HTTP_ERROR) => return Err(BundleError::NoDigest(message)),
        Err(message) => return Err(BundleError::Download(message)),
    };
    for (digest, file) in list.lines().filter_map(|line| line.split_once(' ')) {
        if is_digest(digest) && file.trim_start_matches([' ', '*']).trim_start_matches("./") == name {
            return Ok(digest.to_lowercase());
        }
    }
    Err(BundleError::NoDigest(format!("it does not list {name:?}")))
}

/// The length in the last response. Those before it are redirects.
fn content_length(headers: &str) -> Option<u64> {
    let last = headers.rsplit("\r\n\r\n").next()?.to_lowercase();
    last.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok())
}
