//! Reads files named by the user. Rejects pipes and devices, which could block or never end.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Opens a regular file for reading. Follows symbolic links.
///
/// # Errors
/// `IsADirectory` for a directory, `InvalidInput` for a pipe or device, or the system's error, such as `NotFound` or `PermissionDenied`.
pub fn open(path: &Path) -> io::Result<File> {
    // Without `O_NONBLOCK`, opening a pipe blocks until it has a writer. It has no effect on regular files.
    let file = OpenOptions::new().read(true).custom_flags(nix::fcntl::OFlag::O_NONBLOCK.bits()).open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    if metadata.is_file() { Ok(file) } else { Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")) }
}

/// Reads a whole text file.
///
/// # Errors
/// `FileTooLarge` if the file is longer than `limit` bytes, `InvalidData` if the bytes read are not UTF-8, and the errors of [`open`].
pub fn read_text(path: &Path, limit: u64) -> io::Result<String> {
    let mut text = String::new();
    // One byte more than the limit shows that the file is too long.
    let length = open(path)?.take(limit + 1).read_to_string(&mut text)?;
    if length as u64 > limit {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("longer than {} KiB", limit >> 10)));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_files_and_long_files_are_rejected_without_blocking() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name: &str| dir.path().join(name);
        std::fs::write(at("exact"), "x".repeat(2048)).expect("written");
        std::fs::write(at("longer"), "x".repeat(2049)).expect("written");
        std::os::unix::fs::symlink(at("exact"), at("link")).expect("linked");
        nix::unistd::mkfifo(&at("pipe"), nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        let _socket = std::os::unix::net::UnixListener::bind(at("socket")).expect("a socket");
        for name in ["exact", "link"] {
            assert_eq!(read_text(&at(name), 2048).expect(name).len(), 2048);
        }
        let begin = crate::host_time::now();
        for (path, kind) in [
            (at("longer"), io::ErrorKind::FileTooLarge),
            (at("pipe"), io::ErrorKind::InvalidInput),
            (at("socket"), io::Error::from(nix::errno::Errno::ENXIO).kind()),
            ("/dev/zero".into(), io::ErrorKind::InvalidInput),
            (at(""), io::ErrorKind::IsADirectory),
            (at("nowhere"), io::ErrorKind::NotFound),
        ] {
            assert_eq!(read_text(&path, 2048).map_err(|error| error.kind()), Err(kind), "{}", path.display());
        }
        assert!(begin.elapsed().as_secs() < 5);
    }
}
