//! How the VMs of the tests are virtualized.

use std::path::{Path, PathBuf};

/// The test kernel is built for a software KVM, under which each timer interrupt costs 0.2 ms. A 4 ms tick batches the interrupts, which
/// halves the CPU usage of an idle controller. That KVM has no 1 GiB pages, which the kernel would use in VMs with more than 2 GiB.
const TEST_KERNEL_ARGS: &str = "nokaslr dummy.numdummies=0 highres=off nogbpages";

/// Where the test kernel is unpacked.
pub(crate) fn test_kernel(home: &Path) -> PathBuf {
    home.join("vmlinux")
}

/// The virtualization of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Mode {
    /// The image's kernel, with KVM.
    Kvm,
    /// KVM boots only the test kernel.
    KvmTestKernel,
    /// Emulation, with time dilation.
    Tcg,
}

impl Mode {
    /// The variable that tells a test its mode. The caller can set it too.
    pub const VARIABLE: &str = "KTCW_E2E_MODE";
    /// The variable with the path of the unpacked test kernel.
    pub const KERNEL_VARIABLE: &str = "KTCW_E2E_KERNEL";

    /// Its name in [`Mode::VARIABLE`] and in the record.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Kvm => "kvm",
            Mode::KvmTestKernel => "kvm-test-kernel",
            Mode::Tcg => "tcg",
        }
    }

    /// Whether the VMs boot the kernel that users run.
    pub(crate) fn has_image_kernel(self) -> bool {
        self != Mode::KvmTestKernel
    }

    /// In words for a reader.
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Mode::Kvm => "KVM",
            Mode::KvmTestKernel => "KVM with the test kernel",
            Mode::Tcg => "emulated",
        }
    }

    /// The reverse of [`Mode::name`].
    pub fn parse(name: &str) -> Option<Mode> {
        clap::ValueEnum::from_str(name, false).ok()
    }

    /// The options of `ktcw-vm up` that select this mode.
    pub fn up_options(self, test_kernel: &Path) -> Vec<String> {
        let kernel = test_kernel.to_string_lossy();
        let options: &[&str] = match self {
            Mode::Kvm => &["--accel", "kvm"],
            Mode::KvmTestKernel => &["--accel", "kvm", "--kernel", &kernel, "--kernel-args", TEST_KERNEL_ARGS],
            Mode::Tcg => &["--accel", "tcg"],
        };
        options.iter().map(ToString::to_string).collect()
    }
}
