//! Tests KVM on the hosts of a fleet, over SSH. All VMs of a cluster run in the same way, so the weakest host decides.

use super::attempt::BootAttempt;
use super::cache::Key;
use super::{Boot, DEADLINE, KvmVerdict, MODELS, init, try_models};
use ktcw_adapters::hosts::Shell;
use ktcw_adapters::libvirt::{HostFacts, MemberFacts};
use ktcw_adapters::ssh::quote;
use ktcw_model::host::HostError;
use ktcw_model::spec::HostName;
use std::path::{Path, PathBuf};

/// What an error message says that we could not do.
const ACTION: &str = "test KVM";

pub(crate) fn verdict_without_boot(facts: &HostFacts) -> Option<KvmVerdict> {
    let (name, _) = facts.members.iter().find(|(_, member)| !member.libvirt.kvm_listed)?;
    Some(KvmVerdict::Unusable(format!("libvirt on {name} reports no KVM support; is virtualization disabled in its firmware?")))
}

pub(crate) fn cached_verdict(facts: &HostFacts, boot: &Boot, cache_dir: &Path) -> Option<KvmVerdict> {
    let mut verdicts = Vec::new();
    for (name, member) in &facts.members {
        verdicts.push((name, Key::of_member(member, boot).ok()?.load(cache_dir)?));
    }
    Some(weakest(verdicts))
}

pub(crate) fn probe_all(
    facts: &HostFacts,
    boot: &Boot,
    cache_dir: &Path,
    status: &dyn Fn(&str),
) -> Result<KvmVerdict, HostError> {
    if let Some(verdict) = cached_verdict(facts, boot, cache_dir) {
        return Ok(verdict);
    }
    status("booting a test VM with KVM on each host");
    ktcw_adapters::hosts::try_in_parallel(&facts.members, |(name, member)| Ok((name, probe(member, boot, cache_dir)?)))
        .map(weakest)
}

/// Tests one host, unless its verdict is cached. `try_models` caches the verdict until the host reboots or QEMU or `boot`
/// changes, but it never caches `Forbidden`. The kernel and the initrd go into a temporary directory there, which is removed
/// afterwards.
fn probe(member: &MemberFacts, boot: &Boot, cache_dir: &Path) -> Result<KvmVerdict, HostError> {
    let key = Key::of_member(member, boot)?;
    if let Some(verdict) = key.load(cache_dir) {
        return Ok(verdict);
    }
    let scratch = tempfile::tempdir().map_err(|source| HostError::File { path: "temporary directory".to_owned(), source })?;
    let shell = &member.endpoint.shell;
    let dir = PathBuf::from(shell.run(ACTION, "mktemp --directory --tmpdir ktcw-kvm-test.XXXXXX")?.trim());
    let verdict = upload_boot_files(shell, boot, scratch.path(), &dir).and_then(|()| {
        let attempt = BootAttempt {
            emulator: Path::new(&member.libvirt.emulator),
            kernel: &dir.join("kernel"),
            initrd: &dir.join("initrd"),
            args: boot.args,
            deadline: DEADLINE,
            remote: Some(shell),
        };
        try_models(&attempt, &key, cache_dir, &|_| ())
    });
    let removed = shell.run(ACTION, &format!("cd {} && rm -f kernel initrd && rmdir \"$PWD\"", quote(&dir.to_string_lossy())));
    if removed.is_err() {
        // The host may have gone down during the boot, and then the verdict says nothing about KVM.
        key.forget(cache_dir);
    }
    removed.and(verdict)
}

/// Creates the files `kernel` and `initrd` in the directory `remote` on the host. The initrd is prepared in `scratch`.
fn upload_boot_files(shell: &Shell, boot: &Boot, scratch: &Path, remote: &Path) -> Result<(), HostError> {
    upload(shell, boot.kernel, &remote.join("kernel"))?;
    upload(shell, &init::write(scratch, boot.initrd)?, &remote.join("initrd"))
}

fn upload(shell: &Shell, local: &Path, remote: &Path) -> Result<(), HostError> {
    let bytes = std::fs::read(local).map_err(|source| HostError::File { path: local.display().to_string(), source })?;
    shell.transfer(ACTION, &format!("cat >{}", quote(&remote.to_string_lossy())), &bytes)?;
    Ok(())
}

/// The first host without KVM, or else the CPU model that all hosts can use.
fn weakest(verdicts: Vec<(&HostName, KvmVerdict)>) -> KvmVerdict {
    let mut position = 0;
    for (host, verdict) in verdicts {
        match verdict {
            KvmVerdict::Boots(cpu) => position = position.max(MODELS.iter().position(|model| *model == cpu).unwrap_or(0)),
            KvmVerdict::Unusable(why) | KvmVerdict::Unverified(why) | KvmVerdict::Forbidden(why) => {
                return KvmVerdict::Unusable(format!("{host}: {why}"));
            }
        }
    }
    KvmVerdict::Boots(MODELS[position])
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{CpuModel, samples::host};

    #[test]
    fn the_weakest_host_decides() {
        let a = host("a");
        let b = host("b");
        let best = || (&a, KvmVerdict::Boots(CpuModel::HostPassthrough));
        assert_eq!(weakest(vec![(&b, KvmVerdict::Boots(CpuModel::Nehalem)), best()]), KvmVerdict::Boots(CpuModel::Nehalem));
        assert_eq!(weakest(vec![best(), (&b, KvmVerdict::Unusable("no".to_owned()))]), KvmVerdict::Unusable("b: no".to_owned()));
    }
}
