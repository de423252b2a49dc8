//! The QEMU versions with a known bug in their emulation.

use crate::program::{self, answer, system_file};

/// The first version that is safe without KVM. Before it, QEMU emulates `cmpxchg16b` incorrectly: with 7.2, Linux 6.12 always
/// crashes with a double fault in `__kmalloc` within seconds after booting.
pub const FIRST_SAFE: &str = "8.2";

/// Whether a version such as `7.2.22` has that bug. One that cannot be parsed has not.
pub fn crashes_without_kvm(version: &str) -> bool {
    major_and_minor(version).is_some_and(|found| Some(found) < major_and_minor(FIRST_SAFE))
}

fn major_and_minor(version: &str) -> Option<(u32, u32)> {
    let mut parts = version.split(['.', '+', '-']).map(|part| part.parse().ok());
    Some((parts.next()??, parts.next()??))
}

/// The version of the installed QEMU, if there is one.
pub(crate) fn installed_version() -> Option<String> {
    let on_rhel = system_file("/usr/libexec/qemu-kvm");
    let ask = |name: &str| answer(program::command(name).arg("--version"));
    let text = ask("qemu-system-x86_64").or_else(|| ask(on_rhel.to_str()?))?;
    Some(text.strip_prefix("QEMU emulator version ")?.split_whitespace().next()?.to_owned())
}
