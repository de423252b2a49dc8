//! Exit codes. Those of errors come from [`Kind::exit_code`].

use ktcw_engine::Kind;

pub(crate) use ktcw_host::sudo::exit_code as of_program;

pub(crate) const OK: u8 = 0;
/// An operation failed. The message says what it left behind.
pub(crate) const FAILED: u8 = Kind::Failed.exit_code();
/// The command line or the config file is invalid. Nothing was changed.
pub(crate) const USAGE: u8 = Kind::Usage.exit_code();
/// A health check or a drill failed, or a lab is not solved.
pub(crate) const CHECK_FAILED: u8 = Kind::CheckFailed.exit_code();
/// A drill run is invalid: there is no proof that its fault or its load took place.
pub(crate) const INVALID: u8 = Kind::Invalid.exit_code();
/// Host requirements are not met: no QEMU, libvirt or memory, or a name is in use. Nothing was created.
pub(crate) const HOST: u8 = Kind::Host.exit_code();
/// A signal, such as Ctrl-C, has interrupted the command.
pub(crate) const INTERRUPTED: u8 = Kind::Interrupted.exit_code();

pub(crate) fn of_checks(passed: bool) -> u8 {
    if passed { OK } else { CHECK_FAILED }
}
