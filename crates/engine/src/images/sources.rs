//! Reads a container image from a file, from standard input, or from a container tool on this host.

use crate::error::OpError;
use crate::error::reason::Reason;
use crate::images::containers::{LoadedArchive, RESERVE};
use jiff::Timestamp;
use ktcw_image::archive::{self, ArchiveError};
use ktcw_state::{ClusterDir, Lock};
use std::fs::File;
use std::io::Write as _;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Programs that can write an image to their standard output, with the arguments before its name.
const TOOLS: [(&str, &[&str]); 4] = [
    ("docker", &["image", "save"]),
    ("podman", &["image", "save"]),
    ("nerdctl", &["image", "save"]),
    ("ctr", &["images", "export", "-"]),
];

/// The free disk space is checked again after this many bytes of a copy.
const CHUNK_BYTES: u64 = 16 << 20;

/// Copies an archive to the cluster's directory and checks it. Returns the path of the copy, and its record. `source` is a file, `-` for
/// standard input, or the name of an image in a container tool. `name` is for an image that has no name in the archive.
///
/// # Errors
/// `Kind::Usage` for an unusable source: with `Reason::NotFound` if there is no such file or image, `Reason::Damaged` if it is corrupt, and
/// `Reason::Incompatible` if it is for another platform. `Kind::Host` if the disk is nearly full. The copy is deleted.
pub fn read_source(dir: &ClusterDir, lock: &Lock, source: &str, name: Option<&str>) -> Result<(PathBuf, LoadedArchive), OpError> {
    let (path, copy) = dir.new_image_archive(lock)?;
    let checked =
        copy_source(dir, source, &copy).and_then(|implied_name| check_copy(&path, &copy, source, name.or(implied_name)));
    match checked {
        Ok(archive) => Ok((path, archive)),
        Err(error) => {
            // It is overwritten by the next call if this fails.
            let _ = std::fs::remove_file(&path);
            Err(error)
        }
    }
}

/// Writes the source to `copy`, and flushes it. Returns a name for the image if the archive is known to have none.
fn copy_source<'a>(dir: &ClusterDir, source: &'a str, copy: &File) -> Result<Option<&'a str>, OpError> {
    let mut implied_name = None;
    if source == "-" {
        unpack(dir, describe(source), io::stdin().lock(), copy)?;
    } else if Path::new(source).is_dir() || matches!(Path::new(source).try_exists(), Ok(false)) {
        // Docker and Podman write no name for an image that is saved by its digest.
        implied_name = source.contains('@').then_some(source);
        save_from_tool(dir, source, copy)?;
    } else {
        let file = File::open(source).map_err(|error| OpError::failed(error).context(source))?;
        unpack(dir, source, file, copy)?;
    }
    copy.sync_all().map_err(OpError::failed)?;
    Ok(implied_name)
}

/// Reads the images in the copy at `path`, and returns its record. The archive is named after its digest.
fn check_copy(path: &Path, copy: &File, source: &str, name: Option<&str>) -> Result<LoadedArchive, OpError> {
    let images = archive::read(path, name).map_err(|error| unusable_archive(error, path, source))?;
    let bytes = copy.metadata().map_err(OpError::failed)?.len();
    let digest = File::open(path).and_then(ktcw_model::digest::sha256).map_err(OpError::failed)?;
    Ok(LoadedArchive { file: format!("{}.tar", &digest[..16]), bytes, loaded: Timestamp::now(), images })
}

/// Words an error about the copy at `path` as one about the source, because the user does not know the copy.
fn unusable_archive(error: ArchiveError, path: &Path, source: &str) -> OpError {
    let message = error.to_string().replace(&path.display().to_string(), describe(source));
    let usage = |error| OpError { message, ..OpError::usage(error) };
    match error {
        ArchiveError::Unnamed { .. } => {
            usage(error).hint("add --name with the name that your pods use: NAME:TAG or NAME@sha256:DIGEST")
        }
        ArchiveError::Damaged { .. } => usage(error).reason(Reason::Damaged),
        ArchiveError::Platform { .. } => usage(error).reason(Reason::Incompatible),
        _ => usage(error),
    }
}

/// The source as messages name it: `-` becomes `standard input`.
pub fn describe(source: &str) -> &str {
    if source == "-" { "standard input" } else { source }
}

/// Copies a stream, decompressed, as long as the host has room. Emulated workers would take far longer to decompress it.
fn unpack(dir: &ClusterDir, source: &str, from: impl Read, mut to: &File) -> Result<(), OpError> {
    let damaged = |error| OpError::usage(error).context(format!("could not read {source}")).reason(Reason::Damaged);
    let mut from = archive::decompressed(from).map_err(damaged)?;
    let mut chunk = Vec::new();
    while from.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk).map_err(damaged)? > 0 {
        if dir.free_bytes()? < RESERVE {
            return Err(OpError::host(format!("not enough disk space for {source}")).hint("free some disk space"));
        }
        to.write_all(&chunk).map_err(OpError::failed)?;
        chunk.clear();
    }
    Ok(())
}

/// Asks the container tools on this host for an image, one after the other, and writes it to `to`. Skips tools that are not
/// installed. If none has the image, the error quotes the last line of each tool's error output.
fn save_from_tool(dir: &ClusterDir, name: &str, to: &File) -> Result<(), OpError> {
    let mut refusals = Vec::new();
    for (tool, arguments) in TOOLS {
        to.set_len(0).map_err(OpError::failed)?;
        io::Seek::rewind(&mut &*to).map_err(OpError::failed)?;
        // containerd knows images only by their full names.
        let wanted = if tool == "ctr" { archive::full_name(name) } else { name.to_owned() };
        let mut process = Command::new(tool);
        let started =
            process.args(arguments).arg(wanted).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let Ok(mut child) = started else { continue };
        let output = child.stdout.take().ok_or_else(|| OpError::failed(format!("{tool} has no output")))?;
        if let Err(error) = unpack(dir, name, output, to) {
            let _ = child.kill();
            let _ = child.wait();
            return Err(error);
        }
        let ended = child.wait_with_output().map_err(OpError::failed)?;
        if ended.status.success() {
            return Ok(());
        }
        let stderr = String::from_utf8_lossy(&ended.stderr).into_owned();
        refusals.push(format!("{tool}: {}", ktcw_model::sanitize::one_line(stderr.lines().last().unwrap_or("it failed"))));
    }
    let asked = if refusals.is_empty() {
        "neither docker, podman, nerdctl nor ctr is installed to look for an image of that name".to_owned()
    } else {
        refusals.join("; ")
    };
    Err(OpError::usage(format!("there is no file {name}; {asked}"))
        .reason(Reason::NotFound)
        .hint("build or pull the image first, or pass an archive of it"))
}
