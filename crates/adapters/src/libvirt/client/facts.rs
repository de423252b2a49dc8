//! Collects facts about the host that runs libvirt: versions, emulator, memory and CPUs.

use super::connection::{invalid_xml, is_local, libvirt_error};
use crate::faketime;
use crate::libvirt::{HostFacts, xml};
use ktcw_model::host::HostError;
use std::collections::BTreeMap;
use std::ffi::CStr;
use virt::connect::Connect;
use virt::error::Error;
use virt::sys;

/// Asks libvirt about its host.
pub(crate) fn facts(conn: &Connect, uri: &str) -> Result<HostFacts, HostError> {
    let failed = |error: Error| libvirt_error("describe", "the host of", uri, &error);
    let node = conn.node_info().map_err(failed)?;
    let capabilities = conn.capabilities().map_err(failed)?;
    let memory_mib = node.memory >> 10;
    Ok(HostFacts {
        uri: uri.to_owned(),
        libvirt_version: version(conn.lib_version().map_err(failed)?),
        qemu_version: version(conn.hyp_version().map_err(failed)?),
        emulator: emulator(conn).map_err(failed)?,
        kvm_listed: xml::kvm_listed(&capabilities).map_err(|reason| invalid_xml("the capabilities of", uri, reason))?,
        // `Member::facts` tests other hosts.
        faketime: !is_local(uri) || faketime_works_here(),
        bridges: nix::unistd::geteuid().is_root() || !is_session(uri),
        memory_mib,
        free_memory_mib: available_kib(conn, uri).map_err(failed)?.map_or(memory_mib, |kib| kib >> 10),
        cpus: node.cpus,
        members: BTreeMap::new(),
    })
}

fn faketime_works_here() -> bool {
    let test = std::process::Command::new("/bin/sh").args(["-c", &faketime::test_command()]).output();
    test.is_ok_and(|test| test.status.success())
}

/// Whether the URI is for an unprivileged user session, as in `qemu+unix:///session?socket=…`.
fn is_session(uri: &str) -> bool {
    uri.split('?').next().is_some_and(|uri| uri.ends_with("/session"))
}

/// Formats a version, which libvirt packs as major × 1 000 000 + minor × 1 000 + release.
fn version(packed: u32) -> String {
    format!("{}.{}.{}", packed / 1_000_000, packed / 1_000 % 1_000, packed % 1_000)
}

/// Returns the path of the emulator for x86_64 q35. It is empty if the driver has none, like libvirt's `test:`.
fn emulator(conn: &Connect) -> Result<String, Error> {
    // Hosts without KVM support only `qemu`. The path is the same for both.
    let capabilities = |domain_type| conn.domain_capabilities(None, Some("x86_64"), Some("q35"), Some(domain_type), 0);
    match capabilities("kvm").or_else(|_| capabilities("qemu")) {
        Ok(text) => Ok(xml::emulator(&text).map(|found| found.path).unwrap_or_default()),
        Err(error) if error.message().contains("not supported by the connection driver") => Ok(String::new()),
        Err(error) => Err(error),
    }
}

/// Returns the available memory in KiB: the kernel's estimate on a local host, else the sum of free memory, buffers and page cache.
fn available_kib(conn: &Connect, uri: &str) -> Result<Option<u64>, Error> {
    if is_local(uri)
        && let Some(kib) = std::fs::read_to_string("/proc/meminfo").ok().and_then(|text| meminfo_available(&text))
    {
        return Ok(Some(kib));
    }
    let stats = memory_stats(conn)?;
    let wanted = [sys::VIR_NODE_MEMORY_STATS_FREE, sys::VIR_NODE_MEMORY_STATS_BUFFERS, sys::VIR_NODE_MEMORY_STATS_CACHED];
    let found: Vec<u64> = stats
        .iter()
        .filter(|(field, _)| wanted.iter().any(|name| name.to_bytes() == field.as_slice()))
        .map(|(_, kib)| *kib)
        .collect();
    Ok((!found.is_empty()).then(|| found.iter().sum()))
}

fn meminfo_available(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?.split_whitespace().next()?.parse().ok()
}

/// Calls `virNodeGetMemoryStats`, which the `virt` crate does not wrap. Returns field names and values in KiB.
#[expect(unsafe_code, reason = "the virt crate does not wrap this function")]
fn memory_stats(conn: &Connect) -> Result<Vec<(Vec<u8>, u64)>, Error> {
    let cells = sys::VIR_NODE_MEMORY_STATS_ALL_CELLS;
    let mut count = 0;
    // SAFETY: the first call has a count of 0, so libvirt only writes the count. The second call writes at most `count` records
    // to the vector, each with a NUL-terminated name.
    unsafe {
        if sys::virNodeGetMemoryStats(conn.as_ptr(), cells, std::ptr::null_mut(), &mut count, 0) < 0 {
            return Err(Error::last_error());
        }
        let length = usize::try_from(count).unwrap_or(0);
        let mut records = vec![std::mem::zeroed::<sys::virNodeMemoryStats>(); length];
        if sys::virNodeGetMemoryStats(conn.as_ptr(), cells, records.as_mut_ptr(), &mut count, 0) < 0 {
            return Err(Error::last_error());
        }
        let name = |record: &sys::virNodeMemoryStats| CStr::from_ptr(record.field.as_ptr()).to_bytes().to_vec();
        Ok(records.iter().take(usize::try_from(count).unwrap_or(0)).map(|record| (name(record), record.value)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_unpacked() {
        assert_eq!(version(10_000_002), "10.0.2");
        assert_eq!(version(9_000_000), "9.0.0");
        assert_eq!(version(7_002_022), "7.2.22");
    }

    #[test]
    fn a_session_uri_is_recognised_by_its_path() {
        assert!(is_session("qemu:///session") && is_session("qemu+unix:///session?socket=/run/user/1000/libvirt-sock"));
        assert!(!is_session("qemu:///system") && !is_session("qemu+unix:///system?socket=/home/session"));
    }

    #[test]
    fn available_memory_is_parsed_from_meminfo() {
        let text = "MemTotal:       24684096 kB\nMemFree:         1000000 kB\nMemAvailable:   22000000 kB\n";
        assert_eq!(meminfo_available(text), Some(22_000_000));
        assert_eq!(meminfo_available("MemTotal: 1 kB\n"), None);
    }
}
