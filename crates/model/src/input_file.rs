//! Reads files named by the user. A file that was saved on Windows gives the same text as one that was saved on Linux.
//! Only a secret may come from a pipe or a device, because these could block or never end.

use crate::secret::Secret;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, Read};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// The byte order mark, with which some editors begin a file.
pub const BOM: char = '\u{feff}';

/// Replaces a leading `~` with the home directory. No shell does that for a path in a file, or in `--option=~/path`.
pub fn expand_home(path: &Path) -> PathBuf {
    match (path.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => path.to_owned(),
    }
}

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

/// Reads a whole text file, without a [`BOM`], and with LF instead of Windows' line ends. In a script, a CR would become a part of
/// the last word of its line.
///
/// # Errors
/// `FileTooLarge` if the file is longer than `limit` bytes, `InvalidData` if it is not UTF-8, and the errors of [`open`].
pub fn read_text(path: &Path, limit: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    // One byte more than the limit shows that the file is too long.
    open(path)?.take(limit + 1).read_to_end(&mut bytes)?;
    let text = decode(&bytes, limit)?;
    Ok(text.split('\n').map(|line| line.trim_end_matches('\r')).collect::<Vec<_>>().join("\n"))
}

/// Reads the first line of a file or a pipe, without a [`BOM`] and without its line end. Does not wait for the end of a pipe.
///
/// # Errors
/// `FileTooLarge` if the line is longer than `limit` bytes, `InvalidData` if it is not UTF-8, or the system's error.
pub fn read_secret_line(path: &Path, limit: u64) -> io::Result<Secret> {
    // Linux cannot open standard input again if it is a socket, or a pipe of another user, as under sudo.
    let source: Box<dyn Read> = if path == Path::new("/dev/stdin") { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let mut bytes = Vec::new();
    BufReader::new(source.take(limit + 1)).read_until(b'\n', &mut bytes)?;
    Ok(Secret::new(decode(&bytes, limit)?.lines().next().unwrap_or_default()))
}

fn decode(bytes: &[u8], limit: u64) -> io::Result<&str> {
    if bytes.len() as u64 > limit {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("longer than {} KiB", limit >> 10)));
    }
    let text = str::from_utf8(bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        io::Error::new(io::ErrorKind::InvalidData, format!("line {line} is not valid UTF-8; save the file in that encoding"))
    })?;
    Ok(text.strip_prefix(BOM).unwrap_or(text))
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

    fn file_with(bytes: impl AsRef<[u8]>) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, bytes).expect("written");
        file
    }

    #[test]
    fn a_file_from_windows_has_the_same_text() {
        for saved in ["a\nb\rc\n", "a\r\nb\rc\r\n", "\u{feff}a\nb\rc\r\n", "a\r\r\nb\rc\n"] {
            assert_eq!(read_text(file_with(saved).path(), 1024).expect(saved), "a\nb\rc\n");
        }
    }

    #[test]
    fn another_encoding_is_refused_with_its_line() {
        let error = read_text(file_with(b"one\ncaf\xe9\n").path(), 1024).expect_err("Latin-1");
        assert!(error.to_string().starts_with("line 2 is not valid UTF-8"), "{error}");
    }

    #[test]
    fn a_secret_is_the_first_line_as_the_user_would_type_it() {
        for saved in [" se same", " se same\nmore", "\u{feff} se same\r\n"] {
            assert_eq!(read_secret_line(file_with(saved).path(), 1024).expect(saved).expose(), " se same");
        }
        let endless = read_secret_line(Path::new("/dev/zero"), 1024);
        assert_eq!(endless.map_err(|error| error.kind()), Err(io::ErrorKind::FileTooLarge));
    }

    #[test]
    fn a_secret_may_come_from_a_pipe_that_stays_open() {
        use std::io::Write as _;
        use std::os::fd::AsRawFd as _;
        let (reader, mut writer) = io::pipe().expect("a pipe");
        writer.write_all(b"sesame\n").expect("written");
        let path = PathBuf::from(format!("/dev/fd/{}", reader.as_raw_fd()));
        assert_eq!(read_secret_line(&path, 1024).expect("read").expose(), "sesame");
    }

    #[test]
    fn only_a_leading_tilde_is_the_home_directory() {
        let home = std::env::home_dir().expect("a home");
        assert_eq!(expand_home(Path::new("~/a/b")), home.join("a/b"));
        assert_eq!(expand_home(Path::new("~")), home);
        for other in ["a/~/b", "./~/a", "~a", "/~"] {
            assert_eq!(expand_home(Path::new(other)), Path::new(other));
        }
    }
}
