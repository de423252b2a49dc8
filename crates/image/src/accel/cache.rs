//! Caches verdicts: one file for each combination of host boot, QEMU and kernel. Unreadable files are ignored.

use super::{Boot, KvmVerdict};
use ktcw_adapters::libvirt::{HostFacts, MemberFacts};
use ktcw_model::digest::hex;
use ktcw_model::host::HostError;
use sha2::{Digest, Sha256};
use std::io::Write;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Increase this when the test changes, so that old verdicts are not used.
const PROBE_VERSION: &str = "2";

/// Hash of everything that a verdict depends on; `None` if verdicts cannot be cached.
pub(crate) struct Key(Option<String>);

impl Key {
    /// The key for this computer. Without a boot id nothing is cached, because a reboot could not be detected.
    pub(crate) fn new(facts: &HostFacts, boot: &Boot) -> Result<Key, HostError> {
        let Ok(boot_id) = std::fs::read_to_string("/proc/sys/kernel/random/boot_id") else { return Ok(Key(None)) };
        Key::with_boot_id(facts, &boot_id, boot)
    }

    pub(crate) fn of_member(member: &MemberFacts, boot: &Boot) -> Result<Key, HostError> {
        Key::with_boot_id(&member.libvirt, &format!("{} {}", member.libvirt.uri, member.system.boot_id), boot)
    }

    fn with_boot_id(facts: &HostFacts, boot_id: &str, boot: &Boot) -> Result<Key, HostError> {
        let initrd = boot.initrd.map(identity).transpose()?.unwrap_or_default();
        let parts =
            [PROBE_VERSION, boot_id.trim(), &facts.qemu_version, &facts.emulator, &identity(boot.kernel)?, &initrd, boot.args];
        Ok(Key(Some(hex(&Sha256::digest(parts.join("\n"))))))
    }

    pub(crate) fn load(&self, cache_dir: &Path) -> Option<KvmVerdict> {
        let path = self.path(cache_dir)?;
        let verdict = serde_json::from_slice(&std::fs::read(&path).ok()?).ok()?;
        Some(match verdict {
            KvmVerdict::Unusable(why) => {
                KvmVerdict::Unusable(format!("{why} (cached result; delete {} to test again)", path.display()))
            }
            verdict => verdict,
        })
    }

    /// Writes the verdict atomically.
    pub(crate) fn store(&self, cache_dir: &Path, verdict: &KvmVerdict) -> Result<(), HostError> {
        let Some(path) = self.path(cache_dir) else { return Ok(()) };
        let dir = path.parent().unwrap_or(cache_dir);
        let failed = |source| HostError::File { path: path.display().to_string(), source };
        std::fs::create_dir_all(dir).map_err(failed)?;
        let json = serde_json::to_vec(verdict).map_err(|error| failed(error.into()))?;
        let mut file = tempfile::NamedTempFile::new_in(dir).map_err(failed)?;
        file.write_all(&json).map_err(failed)?;
        file.persist(&path).map_err(|error| failed(error.error))?;
        Ok(())
    }

    pub(crate) fn forget(&self, cache_dir: &Path) {
        if let Some(path) = self.path(cache_dir) {
            let _ = std::fs::remove_file(path);
        }
    }

    fn path(&self, cache_dir: &Path) -> Option<PathBuf> {
        self.0.as_ref().map(|key| cache_dir.join("accel").join(format!("{}.json", key.get(..32).unwrap_or(key))))
    }
}

/// Size and modification time, as a fast replacement for a hash of the content: every `plan` and `up` needs it, and a kernel and
/// its initrd have 20 MiB.
fn identity(path: &Path) -> Result<String, HostError> {
    let file = std::fs::metadata(path).map_err(|source| HostError::File { path: path.display().to_string(), source })?;
    Ok(format!("{} {}.{}", file.size(), file.mtime(), file.mtime_nsec()))
}
