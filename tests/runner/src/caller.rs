//! How the runner was started, and by whom. It runs as root, but what it builds belongs to the user.

use crate::{Result, process};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// For building one need. An older Kubernetes takes half an hour.
const BUILD_LIMIT: Duration = Duration::from_hours(2);

/// The path by which the runner was started. After a rebuild, the kernel's own link to it would lead nowhere.
pub(crate) fn own_program() -> Result<PathBuf> {
    Ok(std::path::absolute(std::env::args_os().next().unwrap_or_default())?)
}

/// `UID:GID` of the user, if `setup/e2e.sh` has called sudo. A user who types sudo gets root's files, as with any other command.
pub(crate) fn caller() -> Option<String> {
    std::env::var("KTCW_E2E_CALLER").ok()
}

/// A bounded command that runs a shell line in the checkout, and builds something that the caller must own.
pub(crate) fn build_command(root: &Path, program: &Path, line: &str) -> Command {
    let mut command = process::bounded(BUILD_LIMIT);
    match caller().as_ref().and_then(|caller| Some((caller, caller.split_once(':')?))) {
        // These scripts may need root, and could not ask for a password here.
        Some((caller, _)) if line.starts_with("setup/") => command.args(["tests/runner/for-user.sh", caller]),
        Some((_, (user, group))) => command.args(["setpriv", "--reuid", user, "--regid", group, "--init-groups"]),
        None => &mut command,
    };
    command.args(["bash", "-c", line]).current_dir(root).env("KTCW_PROGRAM", program);
    command
}
