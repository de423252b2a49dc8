//! The interactive serial console of a VM, and the log that virtlogd writes of it. Both also work with a remote libvirt.

use super::connection::{if_exists, libvirt_error};
use super::{domains, pool_access, transfer, volumes};
use crate::libvirt::{Console, xml};
use ktcw_model::host::HostError;
use ktcw_model::host::Owner;
use ktcw_model::plan::{DomainPlan, StoragePlan};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use virt::connect::Connect;
use virt::storage_pool::StoragePool;
use virt::stream::Stream;
use virt::sys;

/// The maximum number of bytes read from the end of each log file. virtlogd rotates them at 2 MiB.
const TAIL_BYTES: u64 = 256 * 1024;

/// Whether SELinux keeps the log out of the cluster's pool.
pub(crate) fn has_selinux(conn: &Connect) -> Result<bool, HostError> {
    let capabilities = conn.capabilities().map_err(|error| libvirt_error("read", "the capabilities of", "libvirt", &error))?;
    xml::uses_selinux(&capabilities).map_err(|reason| super::connection::invalid_xml("the capabilities of", "libvirt", reason))
}

/// The last `lines` lines of the log. It is a file in the cluster's pool, so libvirt can download it as a volume.
pub(crate) fn tail(conn: &Connect, plan: &StoragePlan, domain: &str, lines: usize) -> Result<String, HostError> {
    let pool = pool_access::lookup_unchecked(conn, &plan.pool, plan.pool_uuid)?;
    pool_access::refresh(&pool, &plan.pool)?;
    let name = xml::console_volume(domain);
    // `<log>.0` is the previous file, rotated by virtlogd.
    let mut bytes = read_end(&pool, &name)?;
    if bytes.is_empty() && has_selinux(conn)? {
        return Ok(format!("With SELinux, only root can read this log: {}/{name}", xml::LIBVIRT_LOGS));
    }
    if bytes.iter().filter(|byte| **byte == b'\n').count() < lines {
        let mut older = read_end(&pool, &format!("{name}.0"))?;
        older.append(&mut bytes);
        bytes = older;
    }
    let text = String::from_utf8_lossy(&bytes);
    let all: Vec<&str> = text.lines().map(|line| line.trim_end_matches('\r')).collect();
    Ok(all.get(all.len().saturating_sub(lines)..).unwrap_or_default().join("\n"))
}

/// Reads the last `TAIL_BYTES` of a log file. A missing file counts as empty.
fn read_end(pool: &StoragePool, name: &str) -> Result<Vec<u8>, HostError> {
    let Some(volume) = if_exists(pool.lookup_storage_vol_by_name(name), volumes::KIND, name)? else { return Ok(Vec::new()) };
    let length = volume.info().map_err(|error| libvirt_error("measure", volumes::KIND, name, &error))?.capacity;
    // libvirt refuses to download an empty volume.
    if length == 0 {
        return Ok(Vec::new());
    }
    transfer::download(pool, &volume, length.saturating_sub(TAIL_BYTES), TAIL_BYTES)
        .map_err(|error| libvirt_error("read", volumes::KIND, name, &error))
}

pub(crate) fn open(conn: &Connect, plan: &DomainPlan, owner: &Owner) -> Result<Arc<dyn Console>, HostError> {
    let domain = domains::required(conn, plan, owner)?;
    let failed = |error| libvirt_error("open the console of", domains::KIND, &plan.name, &error);
    let stream = Stream::new(conn, 0).map_err(failed)?;
    // With SAFE a second client is rejected. Otherwise each client would get only part of the output.
    domain.open_console(None, &stream, sys::VIR_DOMAIN_CONSOLE_SAFE).map_err(failed)?;
    Ok(Arc::new(OpenConsole { name: plan.name.clone(), stream, closed: AtomicBool::new(false) }))
}

struct OpenConsole {
    name: String,
    stream: Stream,
    closed: AtomicBool,
}

impl OpenConsole {
    fn failed(&self, action: &'static str, error: &virt::error::Error) -> HostError {
        libvirt_error(action, "the console of", &self.name, error)
    }
}

impl Console for OpenConsole {
    fn read(&self, buffer: &mut [u8]) -> Result<usize, HostError> {
        match self.stream.recv(buffer) {
            Ok(got) => Ok(usize::try_from(got).unwrap_or(0)),
            // `close` makes a blocked read fail. Report that as the end of the stream.
            Err(_) if self.closed.load(Ordering::Acquire) => Ok(0),
            Err(error) => Err(self.failed("read", &error)),
        }
    }

    fn write(&self, bytes: &[u8]) -> Result<(), HostError> {
        let mut rest = bytes;
        while !rest.is_empty() {
            let sent = self.stream.send(rest).map_err(|error| self.failed("write to", &error))?;
            rest = rest.get(usize::try_from(sent).unwrap_or(0)..).unwrap_or_default();
        }
        Ok(())
    }

    fn close(&self) {
        if !self.closed.swap(true, Ordering::AcqRel) {
            // An error does not matter here: the console is closed in any case.
            let _ = self.stream.clone().abort();
        }
    }
}

impl Drop for OpenConsole {
    fn drop(&mut self) {
        self.close();
    }
}
