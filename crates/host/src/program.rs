//! Finds and runs the host's programs.

use crate::root;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// How many lines of output the error of a failed program has.
const LAST_LINES: usize = 30;

/// The directories of `PATH`, and then the matching `sbin` directories, which an ordinary user's `PATH` lacks on Debian.
fn search_path() -> Vec<PathBuf> {
    let own: Vec<PathBuf> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    let for_root: Vec<PathBuf> = own.iter().map(|directory| directory.with_file_name("sbin")).collect();
    [own, for_root].concat()
}

/// Whether a program is in a directory of `PATH`, or in the matching `sbin` directory.
pub fn installed(program: &str) -> bool {
    search_path().iter().any(|directory| directory.join(program).is_file())
}

/// A command for a program that may be in an `sbin` directory, or may call one that is.
pub fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.envs(std::env::join_paths(search_path()).map(|path| ("PATH", path)));
    command
}

/// The path of one of the system's files. Tests move them all with `KTCW_SYSTEM_ROOT`.
pub(crate) fn system_file(path: &str) -> PathBuf {
    Path::new(&std::env::var_os("KTCW_SYSTEM_ROOT").unwrap_or_else(|| "/".into())).join(path.trim_start_matches('/'))
}

/// The trimmed output of a program that only reads. Returns `None` if it is missing or fails.
pub(crate) fn answer(command: &mut Command) -> Option<String> {
    let output = command.stdin(Stdio::null()).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Runs a program as root. The error has the end of its output.
pub(crate) fn run_as_root(command: &mut Command) -> Result<(), String> {
    let name = command.get_program().display().to_string();
    let _root = root::borrow();
    let output = command.stdin(Stdio::null()).output().map_err(|error| format!("could not run {name}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let lines: Vec<&str> = printed.lines().collect();
    Err(format!("{name} has failed:\n{}", lines[lines.len().saturating_sub(LAST_LINES)..].join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_on_the_path() {
        assert!(installed("sh"));
        assert!(!installed("no-such-program-as-this"));
    }
}
