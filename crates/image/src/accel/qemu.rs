//! Refuses QEMU versions with a known emulation bug.

use ktcw_host::qemu::{FIRST_SAFE, crashes_without_kvm};
use ktcw_model::plan::Accel;

/// The QEMU version has the bug, and VMs would run without KVM.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("QEMU {version} has an x86 emulation bug that crashes VMs within seconds after booting (fixed in {FIRST_SAFE})")]
pub struct UnsupportedQemu {
    /// The refused version, such as `7.2.0`.
    pub version: String,
}

/// Checks that this version of QEMU can run the VMs. Accepts versions that cannot be parsed.
///
/// # Errors
/// [`UnsupportedQemu`] if a version before 8.2 would emulate the VMs (TCG). KVM is not affected.
pub fn check_qemu(version: &str, accel: &Accel) -> Result<(), UnsupportedQemu> {
    if *accel == Accel::Tcg && crashes_without_kvm(version) {
        Err(UnsupportedQemu { version: version.to_owned() })
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::CpuModel;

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
