//! The user for whom `bin/ktcw-vm` or `make shell` has become root, to reach the private libvirt. That user's own commands must not
//! inherit root's rights.

use nix::unistd::{Uid, User, geteuid};
use std::io;
use std::path::Path;
use tokio::process::Command;

/// The user on whose behalf this program runs as root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    uid: u32,
    gid: u32,
    /// The login name, or `None` if the user is not in the system's database.
    name: Option<String>,
}

impl Caller {
    /// The variable in which `setup/for-user.sh` passes `UID:GID`. A user who types `sudo` does not have it, and gets what they
    /// asked for.
    pub(crate) const VARIABLE: &str = "KTCW_CALLER";

    /// Finds the user behind root. Returns `None` if this program runs as the user who has started it.
    pub fn find() -> Option<Caller> {
        let value = std::env::var(Caller::VARIABLE).ok().filter(|_| geteuid().is_root())?;
        let (uid, gid) = value.split_once(':')?;
        let uid = uid.parse().ok()?;
        let gid = gid.parse().ok()?;
        Some(Caller { uid, gid, name: User::from_uid(Uid::from_raw(uid)).ok().flatten().map(|user| user.name) })
    }

    /// A command for `setpriv`, which becomes the user with the user's groups. Add the program and its arguments.
    pub fn setpriv(&self) -> Command {
        let mut command = Command::new("setpriv");
        self.add_setpriv_options(&mut command);
        command
    }

    /// Adds the options that become the user to a command whose last word is `setpriv`.
    pub fn add_setpriv_options(&self, command: &mut Command) {
        let groups = if self.name.is_some() { "--init-groups" } else { "--clear-groups" };
        command.args([&format!("--reuid={}", self.uid), &format!("--regid={}", self.gid), groups]).env_remove(Caller::VARIABLE);
        // `sudo` has changed these.
        command.envs(["USER", "LOGNAME"].map(|variable| (variable, self.name.clone().unwrap_or_else(|| self.uid.to_string()))));
    }

    /// Makes the user the owner of a file. Does not follow a symbolic link.
    ///
    /// # Errors
    /// The error of `lchown(2)`, for example `NotFound`, or `PermissionDenied` without root's rights.
    pub fn give(&self, path: &Path) -> io::Result<()> {
        std::os::unix::fs::lchown(path, Some(self.uid), Some(self.gid))
    }
}
