//! Root's rights, for a program that otherwise runs as its user.
//!
//! After [`sudo`](crate::sudo), the process is the user again, and keeps root only as its *saved* user ID. So its files belong to the
//! user, and so do the programs that it starts, because `execve` drops the saved ID. A thread becomes root only while it holds a [`Root`].

use nix::unistd::{getegid, geteuid, getresuid, setresgid, setresuid};
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_res_gid, set_thread_res_uid};
use std::io;
use std::marker::PhantomData;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

/// The user for whom this program has become root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    /// The ID of the user.
    pub uid: u32,
    /// The ID of the user's own group.
    pub gid: u32,
}

impl Caller {
    /// This variable has `UID:GID`. A user who types `sudo` does not have it, and stays root.
    pub const VARIABLE: &str = "KTCW_CALLER";

    /// Reads [`Self::VARIABLE`]. The programs that a command starts inherit it, although they have no way back to root.
    pub fn of_environment() -> Option<Caller> {
        let value = std::env::var(Caller::VARIABLE).ok()?;
        let (uid, gid) = value.split_once(':')?;
        Some(Caller { uid: uid.parse().ok()?, gid: gid.parse().ok()? })
    }

    /// The user of the calling thread.
    pub(crate) fn current() -> Caller {
        Caller { uid: geteuid().as_raw(), gid: getegid().as_raw() }
    }

    /// The value for [`Self::VARIABLE`].
    pub(crate) fn value(self) -> String {
        format!("{}:{}", self.uid, self.gid)
    }

    /// Makes all threads this user, with root in reserve.
    pub(crate) fn become_with_reserve(self) -> io::Result<()> {
        setresgid(self.gid.into(), self.gid.into(), self.gid.into())?;
        Ok(setresuid(self.uid.into(), self.uid.into(), nix::unistd::ROOT)?)
    }

    /// The words before a command with which root runs it as this user, with the user's groups and for good.
    pub fn setpriv(self) -> [String; 5] {
        ["setpriv".into(), format!("--reuid={}", self.uid), format!("--regid={}", self.gid), "--keep-groups".into(), "--".into()]
    }

    /// Makes this user the owner of a file. Does not follow a symbolic link.
    ///
    /// # Errors
    /// The file is missing, or the calling thread is not root.
    pub fn give(self, path: &Path) -> io::Result<()> {
        lchown(path, Some(self.uid), Some(self.gid))
    }
}

/// Whether this process is root, or can [`borrow`] its rights.
pub fn is_available() -> bool {
    getresuid().is_ok_and(|ids| ids.effective.is_root() || ids.saved.is_root())
}

/// The calling thread is root until this is dropped. So are the programs and threads that it starts meanwhile.
#[must_use = "the rights end when this is dropped"]
pub struct Root {
    /// `None` if [`borrow`] has changed nothing.
    user: Option<Caller>,
    /// The rights belong to one thread, so this must not move to another, or live across an `await`.
    _thread: PhantomData<*const ()>,
}

/// Makes the calling thread root if it can. Otherwise it stays as it is, and the work fails with its own error.
pub fn borrow() -> Root {
    let user = Caller::current();
    // Unlike the C library's functions, these change only the calling thread.
    let has_changed = user.uid != 0 && is_available() && set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT).is_ok();
    if has_changed {
        let _ = set_thread_res_gid(Gid::ROOT, Gid::ROOT, Gid::ROOT);
    }
    Root { user: has_changed.then_some(user), _thread: PhantomData }
}

impl Root {
    /// The user who has borrowed the rights. Returns `None` if the thread was root already, or could not become it.
    pub fn user(&self) -> Option<Caller> {
        self.user
    }
}

impl Drop for Root {
    fn drop(&mut self) {
        let Some(user) = self.user else { return };
        let uid = Uid::from_raw(user.uid);
        let gid = Gid::from_raw(user.gid);
        let returned = set_thread_res_gid(gid, gid, gid).and_then(|()| set_thread_res_uid(uid, uid, Uid::ROOT));
        assert!(returned.is_ok(), "a thread could not give up root's rights");
    }
}

/// Gives root's files in a directory to the user, if that or its parent is the user's. Does nothing unless this process has root in reserve.
///
/// # Errors
/// A directory cannot be read, or an owner cannot be changed. Another call continues.
pub fn hand_over(directory: &Path) -> io::Result<()> {
    let root = borrow();
    let owns = |user: &Caller| directory.ancestors().take(2).any(|path| path.metadata().is_ok_and(|path| path.uid() == user.uid));
    // The slash follows a symbolic link.
    root.user().filter(owns).filter(|_| directory.exists()).map_or(Ok(()), |user| give_roots_files(&directory.join(""), user))
}

/// A directory goes last, so that its owner shows whether the work is complete.
fn give_roots_files(path: &Path, user: Caller) -> io::Result<()> {
    let metadata = path.symlink_metadata()?;
    if metadata.is_dir() {
        path.read_dir()?.try_for_each(|entry| give_roots_files(&entry?.path(), user))?;
    }
    if metadata.uid() == 0 { user.give(path) } else { Ok(()) }
}
