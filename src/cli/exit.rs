//! Exit codes. Scripts depend on them; `docs/formats.md` documents them.

use ktcw_engine::Kind;

pub(crate) use ktcw_host::sudo::exit_code as of_program;

pub(crate) const OK: u8 = 0;
/// An operation failed. The message says what it left behind.
pub(crate) const FAILED: u8 = 1;
/// The command line or the config file is invalid. Nothing was changed.
pub(crate) const USAGE: u8 = 2;
/// A health check or a drill failed, or a lab is not solved.
pub(crate) const CHECK_FAILED: u8 = 3;
/// A drill run is invalid: there is no proof that its fault or its load took place.
pub(crate) const INVALID: u8 = 4;
/// Host requirements are not met: no QEMU, libvirt or memory, or a name is in use. Nothing was created.
pub(crate) const HOST: u8 = 69;
/// Another process is working on the cluster, or has just changed it. Nothing was changed.
pub(crate) const BUSY: u8 = 75;
/// A signal, such as Ctrl-C, has interrupted the command.
pub(crate) const INTERRUPTED: u8 = 130;

pub(crate) fn of(kind: Kind) -> u8 {
    match kind {
        Kind::Failed => FAILED,
        Kind::Usage => USAGE,
        Kind::CheckFailed => CHECK_FAILED,
        Kind::Invalid => INVALID,
        Kind::Host => HOST,
        Kind::Busy => BUSY,
        Kind::Interrupted => INTERRUPTED,
    }
}

pub(crate) fn of_checks(passed: bool) -> u8 {
    if passed { OK } else { CHECK_FAILED }
}
