//! Kernel Samepage Merging, with which VMs share equal memory pages. QEMU offers all guest memory to it, but it is off on many hosts.
//! See `Documentation/admin-guide/mm/ksm.rst` in Linux.

use ktcw_host::root;
use std::path::PathBuf;
use std::{fs, io};

/// How many pages the kernel scans every 20 ms, which is up to 200 MB/s. With the default of 100,
/// one pass over two clusters takes more than three minutes.
const PAGES_TO_SCAN: &str = "1000";

/// The kernel's KSM settings and counters. They apply to the whole host, not to one cluster.
pub struct Ksm {
    sysfs: PathBuf,
    /// This file exists if ktcw-vm has switched KSM on, and holds the earlier `pages_to_scan`. A reboot resets both.
    marker: PathBuf,
}

impl Ksm {
    /// Uses `/sys/kernel/mm/ksm` on this computer. Reads nothing yet.
    pub fn of_host() -> Ksm {
        Ksm { sysfs: "/sys/kernel/mm/ksm".into(), marker: "/run/ktcw-vm.ksm".into() }
    }

    /// Whether the kernel is merging pages. It is not if it has no KSM.
    pub fn is_on(&self) -> bool {
        self.number("run") == Some(1)
    }

    /// Returns the memory that merged pages save. That is 0 if KSM is off, because in Linux 7.3 only the scanner updates
    /// the counter, which then still includes processes that have exited.
    pub fn saved_mib(&self) -> u64 {
        const PAGE_KIB: u64 = 4;
        let pages = self.number("pages_sharing").unwrap_or(0);
        if self.is_on() { pages * PAGE_KIB / 1024 } else { 0 }
    }

    /// Starts merging, with a faster scan than the default. Returns `false`, and keeps the host's settings, if KSM was already on.
    ///
    /// # Errors
    /// `PermissionDenied` without root, `NotFound` if the kernel has no KSM. [`Ksm::restore`] also undoes a partial change.
    pub fn switch_on(&self) -> io::Result<bool> {
        if self.is_on() {
            return Ok(false);
        }
        let _root = root::borrow();
        if !self.marker.exists() {
            fs::write(&self.marker, fs::read(self.sysfs.join("pages_to_scan"))?)?;
        }
        fs::write(self.sysfs.join("pages_to_scan"), PAGES_TO_SCAN)?;
        fs::write(self.sysfs.join("run"), "1").map(|()| true)
    }

    /// Undoes `switch_on`. Merged pages stay merged. Returns whether there was anything to undo.
    ///
    /// # Errors
    /// `PermissionDenied` without root. The earlier setting stays recorded after any error, so the call can be repeated.
    pub fn restore(&self) -> io::Result<bool> {
        if !self.marker.exists() {
            return Ok(false);
        }
        let _root = root::borrow();
        fs::write(self.sysfs.join("run"), "0")?;
        fs::write(self.sysfs.join("pages_to_scan"), fs::read(&self.marker)?)?;
        fs::remove_file(&self.marker).map(|()| true)
    }

    fn number(&self, name: &str) -> Option<u64> {
        fs::read_to_string(self.sysfs.join(name)).ok()?.trim().parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counters_are_ignored_while_ksm_is_off() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let ksm = Ksm { sysfs: dir.path().to_owned(), marker: dir.path().join("marker") };
        fs::write(dir.path().join("pages_sharing"), "512\n")?;
        for (run, saved_mib) in [("1", 2), ("0", 0)] {
            fs::write(dir.path().join("run"), run)?;
            assert_eq!(ksm.saved_mib(), saved_mib);
        }
        Ok(())
    }

    #[test]
    fn only_our_own_changes_are_undone() -> io::Result<()> {
        for was_on in [false, true] {
            let dir = tempfile::tempdir()?;
            let ksm = Ksm { sysfs: dir.path().to_owned(), marker: dir.path().join("marker") };
            fs::write(dir.path().join("run"), u8::from(was_on).to_string())?;
            fs::write(dir.path().join("pages_to_scan"), "77\n")?;
            assert_eq!((ksm.switch_on()?, ksm.switch_on()?, ksm.is_on()), (!was_on, false, true));
            assert_eq!((ksm.restore()?, ksm.is_on(), ksm.number("pages_to_scan")), (!was_on, was_on, Some(77)));
        }
        Ok(())
    }
}
