//! Refuses QEMU versions with a known emulation bug.

use ktcw_model::plan::Accel;

/// First version that is safe without KVM. Before 8.2, QEMU emulates `cmpxchg16b` incorrectly: with 7.2, Linux 6.12 always
/// crashes with a double fault in `__kmalloc` within seconds after booting.
const SAFE_UNDER_TCG: (u32, u32) = (8, 2);

/// The QEMU version has the bug, and VMs would run without KVM.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("QEMU {version} has an x86 emulation bug that crashes VMs within seconds after booting (fixed in 8.2)")]
pub struct UnsupportedQemu {
    /// The refused version, such as `7.2.0`.
    pub version: String,
}

/// Checks that this version of QEMU can run the VMs. Accepts versions that cannot be parsed.
///
/// # Errors
/// [`UnsupportedQemu`] if a version before 8.2 would emulate the VMs (TCG). KVM is not affected.
pub fn check_qemu(version: &str, accel: &Accel) -> Result<(), UnsupportedQemu> {
    match (accel, parse(version)) {
        (Accel::Tcg, Some(found)) if found < SAFE_UNDER_TCG => Err(UnsupportedQemu { version: version.to_owned() }),
        _ => Ok(()),
    }
}

fn parse(version: &str) -> Option<(u32, u32)> {
    let mut parts = version.split('.').map(|part| part.parse().ok());
    Some((parts.next()??, parts.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::CpuModel;

    #[test]
    fn setup_install_sh_has_the_same_minimum_version() {
        let script = include_str!("../../../../setup/install.sh");
        let bound = script.lines().find_map(|line| line.strip_prefix("safe_qemu=")).expect("a minimum version");
        assert_eq!(parse(bound), Some(SAFE_UNDER_TCG));
        assert_eq!(script.matches(bound).count(), 1, "only in one place");
        let refusal = check_qemu("7.2.22", &Accel::Tcg).expect_err("old");
        assert!(refusal.to_string().contains(bound), "{refusal}");
    }

    #[test]
    fn old_versions_are_refused_only_without_kvm() {
        for bad in ["7.2.22", "6.2.0", "8.1.5", "8.0"] {
            let refusal = check_qemu(bad, &Accel::Tcg).expect_err(bad);
            assert!(refusal.to_string().contains(bad), "{refusal}");
            assert_eq!(check_qemu(bad, &Accel::Kvm { cpu: CpuModel::HostPassthrough }), Ok(()));
        }
        for good in ["8.2.0", "10.0.2", "11.1.0", "unknown"] {
            assert_eq!(check_qemu(good, &Accel::Tcg), Ok(()), "{good}");
        }
    }
}
