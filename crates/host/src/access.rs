//! An ordinary user's access to the system's libvirt and to KVM.
//!
//! Nothing here connects to libvirt, because polkit would ask for a password, and its answer lasts only for minutes.

use crate::program::{self, answer, run_as_root, system_file};
use nix::unistd::{AccessFlags, Gid, Group, User, access, geteuid};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The distributions give this group the socket, or let it pass in a rule of polkit.
const LIBVIRT_GROUP: &str = "libvirt";
/// The modular daemons have the first three sockets, and the monolithic one has the last.
const SOCKETS: [&str; 4] = ["virtqemud-sock", "virtnetworkd-sock", "virtstoraged-sock", "libvirt-sock"];

/// A group that would give the user something that they lack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lack {
    user: String,
    group: String,
    /// What the group gives access to, in words.
    subject: &'static str,
    /// The files that this login cannot open. A group applies only from the next login on.
    files: Vec<PathBuf>,
}

/// The user of this process, unless that is root or has no account.
fn ordinary_user() -> Option<User> {
    User::from_uid(geteuid()).ok()?.filter(|user| !user.uid.is_root())
}

fn may_open(path: &Path) -> bool {
    access(path, AccessFlags::R_OK | AccessFlags::W_OK).is_ok()
}

/// The sockets of the system's libvirt that exist.
pub(crate) fn sockets() -> Vec<PathBuf> {
    SOCKETS.iter().map(|name| system_file("/run/libvirt").join(name)).filter(|socket| socket.exists()).collect()
}

/// What keeps the user from the system's libvirt. Returns `None` if nothing does, or if it does not run.
pub fn to_libvirt() -> Option<Lack> {
    let user = ordinary_user()?;
    let (open, closed): (Vec<PathBuf>, Vec<PathBuf>) = sockets().into_iter().partition(|socket| may_open(socket));
    // libvirt opens its socket to everyone only if polkit decides.
    let polkit_decides = open.iter().any(|socket| socket.metadata().is_ok_and(|socket| socket.mode() & 0o002 != 0));
    let lacks_access = !closed.is_empty() || (polkit_decides && polkit_wants_password());
    lacks_access.then(|| Lack { user: user.name, group: LIBVIRT_GROUP.to_owned(), subject: "libvirt", files: closed })
}

/// Asks polkit without a dialog.
fn polkit_wants_password() -> bool {
    let question = ["--action-id", "org.libvirt.unix.manage", "--process", &std::process::id().to_string()];
    let Ok(output) = program::command("pkcheck").args(question).output() else { return false };
    is_challenge(output.status.code(), &String::from_utf8_lossy(&output.stdout))
}

/// Reads the answer of `pkcheck`. A permission that an earlier dialog has given expires, so it does not count.
fn is_challenge(exit_code: Option<i32>, details: &str) -> bool {
    matches!(exit_code, Some(1 | 2)) || details.contains("temporary_authorization_id")
}

/// What keeps the user from KVM, which ktcw-vm tests with a VM of its own. Returns `None` if nothing does, or if no group would help.
pub fn to_kvm() -> Option<Lack> {
    let user = ordinary_user()?;
    let device = system_file("/dev/kvm");
    let metadata = device.metadata().ok().filter(|_| !may_open(&device))?;
    let group =
        Group::from_gid(Gid::from_raw(metadata.gid())).ok()?.filter(|_| group_may_open(metadata.gid(), metadata.mode()))?;
    Some(Lack { user: user.name, group: group.name, subject: "KVM", files: vec![device] })
}

/// Whether joining a file's group is a way to open it. Nobody should join root's group.
fn group_may_open(gid: u32, mode: u32) -> bool {
    gid != 0 && mode & 0o060 == 0o060
}

impl Lack {
    /// Why the user has no access, as a clause.
    pub fn cause(&self) -> String {
        let Lack { user, group, subject, files } = self;
        match files.first() {
            None => format!("polkit wants a password for {subject}, because {user} is not in the group {group}"),
            Some(file) => format!("{user} may not open {}, because this login is not in the group {group}", file.display()),
        }
    }

    /// What [`Self::grant`] does, after "to".
    pub(crate) fn remedy(&self) -> String {
        format!("add {} to the group {}, which may use {}", self.user, self.group, self.subject)
    }

    /// Adds the user to the group. An entry in the files' access control lists, which ends with the next boot, serves this login.
    pub(crate) fn grant(&self) -> Result<(), String> {
        run_as_root(program::command("usermod").args(["--append", "--groups", &self.group, &self.user]))?;
        if self.files.is_empty() {
            return Ok(());
        }
        run_as_root(program::command("setfacl").args(["--modify", &format!("user:{}:rw", self.user)]).args(&self.files))
    }
}

/// The systemd units that start libvirt: the socket of the monolithic daemon, or else those of the modular ones.
pub(crate) fn socket_units() -> &'static [&'static str] {
    match answer(program::command("systemctl").args(["cat", "libvirtd.socket"])) {
        Some(_) => &["libvirtd.socket"],
        None => &["virtqemud.socket", "virtnetworkd.socket", "virtstoraged.socket"],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_permission_of_polkit_is_access() {
        assert!(!is_challenge(Some(0), ""));
        assert!(is_challenge(Some(0), "polkit\\56temporary_authorization_id=tmpauthz0\n"));
        assert!(is_challenge(Some(2), "polkit\\56result=auth_admin_keep\n"));
        assert!(is_challenge(Some(1), ""));
        assert!(!is_challenge(Some(127), ""), "polkit does not run, or does not know libvirt");
    }

    #[test]
    fn the_user_never_joins_roots_group_or_one_without_access() {
        assert!(group_may_open(108, 0o660));
        assert!(!group_may_open(0, 0o660));
        assert!(!group_may_open(108, 0o640));
    }
}
