//! Ubuntu lets a program use user namespaces only if its AppArmor profile says so. The build of the VM image needs them, and so do
//! the commands and clients of drills.

use crate::program::{self, run_as_root, system_file};
use crate::root;
use std::path::Path;

/// The profile that the package installs.
const PACKAGED: &str = include_str!("../apparmor-profile");
/// The program in that profile.
const PACKAGED_PROGRAM: &str = "/usr/bin/ktcw-vm";
const PROFILES: &str = "/etc/apparmor.d";

/// Whether AppArmor keeps user namespaces from this program, as far as its profiles on disk show.
pub fn lacks_profile(program: &Path) -> bool {
    let setting = std::fs::read_to_string(system_file("/proc/sys/kernel/apparmor_restrict_unprivileged_userns"));
    let is_restricted = setting.is_ok_and(|value| value.trim() == "1") && !nix::unistd::geteuid().is_root();
    is_restricted && !system_file(PROFILES).join(profile_name(program)).exists()
}

/// AppArmor's usual name for the profile of a program, such as `usr.bin.ktcw-vm`.
fn profile_name(program: &Path) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || c == '-' { c } else { '.' };
    program.to_string_lossy().trim_start_matches('/').chars().map(plain).collect()
}

/// The profile for a program in another place. In a profile, a path is a pattern, so each special byte is written as its number.
fn profile(program: &Path) -> String {
    let literal = |byte: &u8| match byte {
        b'/' | b'-' | b'.' | b'_' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => char::from(*byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    let path: String = program.as_os_str().as_encoded_bytes().iter().map(literal).collect();
    PACKAGED.replace(&profile_name(Path::new(PACKAGED_PROGRAM)), &profile_name(program)).replace(PACKAGED_PROGRAM, &path)
}

/// Installs and loads the profile. It applies from the program's next start on.
pub(crate) fn install(program: &Path) -> Result<(), String> {
    let file = system_file(PROFILES).join(profile_name(program));
    let _root = root::borrow();
    std::fs::write(&file, profile(program)).map_err(|error| format!("could not write {}: {error}", file.display()))?;
    // A file that does not load must not look like a profile.
    run_as_root(program::command("apparmor_parser").arg("--replace").arg(&file))
        .inspect_err(|_| drop(std::fs::remove_file(&file)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_names_exactly_one_program() {
        assert_eq!(profile(Path::new(PACKAGED_PROGRAM)), PACKAGED);
        let other = profile(Path::new("/home/a b/{*}/ktcw-vm"));
        assert!(
            other.contains(r"profile home.a.b.....ktcw-vm /home/a\x20b/\x7b\x2a\x7d/ktcw-vm flags=(unconfined) {"),
            "{other}"
        );
    }
}
