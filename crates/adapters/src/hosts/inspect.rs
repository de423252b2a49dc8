//! Facts about a host that libvirt does not report: its programs, clock and routes.

use super::Shell;
use crate::faketime;
use crate::hosts::subnet::{HostRoute, parse_policy_routes, parse_routes, policy_routes_script};
use crate::ssh::quote;
use jiff::Timestamp;
use ktcw_model::host::HostError;
use std::collections::BTreeMap;
use std::path::Path;

/// The result of [`inspect()`]. A fact that could not be read has its default value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SystemFacts {
    /// The architecture, as `uname -m` prints it.
    pub architecture: String,
    /// A UUID that the kernel generates at every boot.
    pub boot_id: String,
    /// The content of `/etc/os-release`.
    pub os_release: String,
    /// The first processor in `/proc/cpuinfo`.
    pub cpuinfo: String,
    /// Programs that a host may need and that are not installed.
    pub missing: Vec<String>,
    /// Whether libfaketime works.
    pub faketime: bool,
    /// How many milliseconds the host's clock is at least ahead of this computer's. The number is negative if it is behind.
    pub clock_ahead_ms: i64,
    /// The free space in the directory of the storage pools.
    pub free_disk_mib: Option<u64>,
    /// The host's IPv4 routes.
    pub routes: Vec<HostRoute>,
}

/// Reads the facts with one script that changes nothing. `pool_root` is the directory of the storage pools, which need not exist yet.
///
/// # Errors
/// The errors of [`Shell::run`]. A fact that cannot be read is not an error.
pub fn inspect(shell: &Shell, pool_root: &Path) -> Result<SystemFacts, HostError> {
    let script = format!(
        "{}inspect {} {} {}",
        include_str!("inspect.sh"),
        quote(&pool_root.to_string_lossy()),
        quote(&faketime::test_command()),
        quote(&policy_routes_script())
    );
    let before = Timestamp::now().as_millisecond();
    let text = shell.run("inspect the system", &script)?;
    Ok(parse(&text, before, Timestamp::now().as_millisecond()))
}

/// Parses the script's output. `before` and `after` are this computer's time around the script, in Unix milliseconds.
fn parse(text: &str, before: i64, after: i64) -> SystemFacts {
    let sections: BTreeMap<&str, &str> =
        text.split("\n@@ ").map(|section| section.split_once('\n').unwrap_or((section, ""))).collect();
    let section = |name: &str| sections.get(name).map_or("", |text| text.trim());

    SystemFacts {
        architecture: section("architecture").to_owned(),
        boot_id: section("boot-id").to_owned(),
        os_release: section("os-release").to_owned(),
        cpuinfo: section("cpuinfo").to_owned(),
        missing: section("missing").lines().map(str::to_owned).collect(),
        faketime: section("faketime") == "works",
        clock_ahead_ms: section("time").parse().map_or(0, |time| least_offset(time, before, after)),
        free_disk_mib: section("free-disk").split_whitespace().last().and_then(|mib| mib.parse().ok()),
        routes: [parse_routes(section("routes")), parse_policy_routes(section("policy-routes"))].concat(),
    }
}

/// Returns how far `time` lies after the interval from `before` to `after`. That is negative if it is earlier, and 0 if it is inside.
fn least_offset(time: i64, before: i64, after: i64) -> i64 {
    time.saturating_sub(time.clamp(before, after.max(before)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_script_describes_this_computer() {
        let facts = inspect(&Shell::Local, Path::new("/")).expect("facts");
        assert_eq!((facts.architecture.as_str(), facts.clock_ahead_ms), (std::env::consts::ARCH, 0));
        assert!(facts.free_disk_mib.is_some() && facts.cpuinfo.contains("processor") && !facts.boot_id.is_empty(), "{facts:?}");
    }

    #[test]
    fn a_clock_counts_as_wrong_only_beyond_the_time_of_the_query() {
        let ahead = |time: i64| parse(&format!("\n@@ time\n{time}\n"), 10_000, 11_000).clock_ahead_ms;
        assert_eq!([ahead(7000), ahead(10_500), ahead(16_000)], [-3000, 0, 5000]);
    }
}
