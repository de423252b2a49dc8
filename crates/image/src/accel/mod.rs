//! Finds out whether VMs can use KVM on this host, by booting a small test VM. It runs QEMU directly, without libvirt: `/dev/kvm`
//! may exist and still not work, for example with nested virtualization.

mod attempt;
mod cache;
mod init;
mod qemu;
mod remote;

pub use qemu::{UnsupportedQemu, check_qemu};

use attempt::{BootAttempt, BootOutcome};
use ktcw_adapters::libvirt::HostFacts;
use ktcw_adapters::libvirt::client::is_local;
use ktcw_model::host::HostError;
use ktcw_model::plan::CpuModel;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;

/// CPU models, in the order in which they are tried.
const MODELS: [CpuModel; 3] = [CpuModel::HostPassthrough, CpuModel::HostPassthroughNoArchCapabilities, CpuModel::Nehalem];

/// Time limit for one boot. It takes 1 s with hardware KVM, and 5 to 30 s with emulated KVM on a busy host.
const DEADLINE: Duration = Duration::from_secs(45);

/// Whether VMs can use KVM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verdict", content = "detail", rename_all = "kebab-case")]
pub enum KvmVerdict {
    /// The test VM booted with this CPU model.
    Boots(CpuModel),
    /// The test VM did not boot, or the host has no KVM.
    #[serde(rename = "not")]
    Unusable(String),
    /// libvirt runs on a remote host, where no test VM can be booted. The user has to choose.
    #[serde(rename = "unproved")]
    Unverified(String),
    /// The current user may not open `/dev/kvm`. libvirt runs VMs as another user, so KVM may still work for them.
    Forbidden(String),
}

/// The kernel that the cluster's VMs boot.
#[derive(Debug, Clone, Copy)]
pub struct Boot<'a> {
    /// A file on this computer. It is uploaded for tests on other hosts.
    pub kernel: &'a Path,
    /// The initrd to which the test adds its own init program. `None`: the test VM gets only that program.
    pub initrd: Option<&'a Path>,
    /// Additional kernel command line arguments.
    pub args: &'a str,
}

/// Boots a test VM with KVM and one CPU model after the other, until one works. Blocks for up to 45 s of real time per CPU model.
/// `status` gets progress messages.
///
/// The verdict is cached in `cache_dir` until the host reboots or QEMU, the kernel, the initrd or the arguments change.
///
/// # Errors
/// [`HostError::File`] if the kernel or initrd is missing, or a temporary file or the verdict cannot be written. With several hosts,
/// also the error of a command over SSH. A VM that does not boot is not an error, but [`KvmVerdict::Unusable`].
pub fn probe(facts: &HostFacts, boot: &Boot, cache_dir: &Path, status: &dyn Fn(&str)) -> Result<KvmVerdict, HostError> {
    if let Some(verdict) = verdict_without_boot(facts) {
        return Ok(verdict);
    }
    if !facts.members.is_empty() {
        return remote::probe_all(facts, boot, cache_dir, status);
    }
    let key = cache::Key::new(facts, boot)?;
    if let Some(verdict) = key.load(cache_dir) {
        return Ok(verdict);
    }
    let scratch = tempfile::tempdir().map_err(|source| HostError::File { path: "temporary directory".to_owned(), source })?;
    let initrd = init::write(scratch.path(), boot.initrd)?;
    let attempt = BootAttempt {
        emulator: Path::new(&facts.emulator),
        kernel: boot.kernel,
        initrd: &initrd,
        args: boot.args,
        deadline: DEADLINE,
        remote: None,
    };
    try_models(&attempt, &key, cache_dir, status)
}

/// Boots the test VM with one CPU model after the other, and caches the verdict. A missing permission is not cached, because
/// the user can get it without a reboot.
fn try_models(attempt: &BootAttempt, key: &cache::Key, cache_dir: &Path, status: &dyn Fn(&str)) -> Result<KvmVerdict, HostError> {
    let mut failures = Vec::new();
    let mut found = None;
    for cpu in MODELS {
        let name = cpu.as_str();
        status(&format!("booting a test VM with KVM and CPU {name}"));
        match attempt.run(cpu) {
            BootOutcome::Reached { .. } => {
                found = Some(KvmVerdict::Boots(cpu));
                break;
            }
            BootOutcome::Forbidden { why } => return Ok(KvmVerdict::Forbidden(why)),
            BootOutcome::NoKvm { why } => {
                failures.push(("any", why));
                break;
            }
            BootOutcome::Failed { why } => {
                status(&format!("the test VM failed with CPU {name}: {why}"));
                failures.push((name, why));
            }
        }
    }
    let verdict = found.unwrap_or_else(|| KvmVerdict::Unusable(summarize(&failures)));
    key.store(cache_dir, &verdict)?;
    Ok(verdict)
}

/// Lists each reason once, with its CPU models.
fn summarize(failures: &[(&str, String)]) -> String {
    let mut reasons: Vec<(Vec<&str>, &str)> = Vec::new();
    for (name, why) in failures {
        match reasons.iter_mut().find(|(_, known)| known == why) {
            Some((names, _)) => names.push(name),
            None => reasons.push((vec![name], why)),
        }
    }
    reasons.iter().map(|(names, why)| format!("{why} (CPU: {})", names.join(", "))).collect::<Vec<_>>().join("; ")
}

/// The verdict of an earlier [`probe`], if it is still valid. Boots nothing.
pub fn cached_verdict(facts: &HostFacts, boot: &Boot, cache_dir: &Path) -> Option<KvmVerdict> {
    if let Some(verdict) = verdict_without_boot(facts) {
        return Some(verdict);
    }
    if !facts.members.is_empty() {
        return remote::cached_verdict(facts, boot, cache_dir);
    }
    cache::Key::new(facts, boot).ok()?.load(cache_dir)
}

/// The verdict if no test VM is needed; `None` if one has to be booted.
pub fn verdict_without_boot(facts: &HostFacts) -> Option<KvmVerdict> {
    if !facts.members.is_empty() {
        return remote::verdict_without_boot(facts);
    }
    if !facts.kvm_listed {
        let why =
            "libvirt reports no KVM support for x86_64 (/dev/kvm is missing, or virtualization is disabled in the firmware)";
        Some(KvmVerdict::Unusable(why.to_owned()))
    } else if !is_local(&facts.uri) {
        Some(KvmVerdict::Unverified(format!("{} is a remote host, where no test VM can be booted", facts.uri)))
    } else if facts.emulator.is_empty() {
        let why = "libvirt has no emulator for x86_64 q35 VMs";
        Some(KvmVerdict::Unusable(why.to_owned()))
    } else {
        None
    }
}

#[cfg(test)]
mod tests;
