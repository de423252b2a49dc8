//! Slows QEMU's own clock with libfaketime. All emulated timers follow that clock. The TSC does not, but the guest calibrates it against
//! those timers.

use ktcw_model::dilation::Dilation;
use ktcw_model::plan::DomainPlan;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

/// The path of libfaketime on all hosts. The dynamic linker replaces `$LIB` with the distribution's library directory.
pub const LIBRARY: &str = "/usr/$LIB/faketime/libfaketimeMT.so.1";

/// Returns the environment variables for QEMU. There are none without dilation.
pub(crate) fn environment(dilation: Dilation) -> Vec<(&'static str, String)> {
    if dilation.is_none() {
        return Vec::new();
    }
    vec![
        ("LD_PRELOAD", LIBRARY.to_owned()),
        ("FAKETIME", format!("+0 x{}", dilation.to_cluster_s(1.0))),
        // The default depends on how the library was built.
        ("FAKETIME_DONT_FAKE_MONOTONIC", "0".to_owned()),
        ("NO_FAKE_STAT", "1".to_owned()),
    ]
}

/// A shell command that succeeds if the library works. QEMU would start without it, because the dynamic linker only warns.
pub(crate) fn test_command() -> String {
    format!("[ \"$(LD_PRELOAD='{LIBRARY}' FAKETIME='2001-06-01 00:00:00' /bin/date +%Y 2>/dev/null)\" = 2001 ]")
}

/// How late a guest's timer may fire, in cluster time. Guests round their timers to 4 ms anyway (`highres=off`).
const TIMER_SLACK: Duration = Duration::from_micros(500);

/// Saves CPU time in the QEMU of a VM on this computer.
///
/// libfaketime 0.9.10 does not stretch timeouts of `ppoll` below one second. QEMU therefore wakes too early, dozens of
/// times for each timer and at ever shorter intervals. Timer slack skips most of these.
///
/// # Errors
/// This needs root. The VM also works without it.
pub(crate) fn reduce_wakeups(domain: &DomainPlan) -> io::Result<()> {
    let _root = ktcw_host::root::borrow();
    let pid = fs::read_to_string(format!("/run/libvirt/qemu/{}.pid", domain.name))?;
    let process = Path::new("/proc").join(pid.trim());
    // libvirt may be in another PID namespace.
    if !fs::read_to_string(process.join("cmdline"))?.contains(&domain.uuid.to_string()) {
        return Err(io::ErrorKind::NotFound.into());
    }
    fs::write(process.join("timerslack_ns"), domain.dilation.to_host(TIMER_SLACK).as_nanos().to_string())
}
