//! What a live view shows of a node's operating system. It takes one short command, because such a view asks every few seconds.

use super::node_memory::Memory;
use ktcw_adapters::kube::objects::{LIST_ADDRESSES, has_vip};
use ktcw_adapters::ssh::{Cmd, Guest, GuestError, quote, run_ok};
use ktcw_model::plan::NodePlan;
use ktcw_model::sanitize::one_line;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

/// Ends the states of the units in the command's output.
const SEPARATOR: &str = "--";

/// A node's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vitals {
    /// The state of each planned unit, such as `active`.
    pub units: BTreeMap<String, String>,
    /// Whether it has the API's virtual address.
    pub holds_vip: bool,
    /// Its memory, if the answer has it.
    pub memory: Option<Memory>,
}

impl Vitals {
    /// Asks a node over SSH. `timeout` is cluster time.
    ///
    /// # Errors
    /// SSH or the command fails, or the time runs out.
    pub async fn of(guest: &dyn Guest, node: &NodePlan, vip: Ipv4Addr, timeout: Duration) -> Result<Vitals, GuestError> {
        let units: Vec<String> = node.units.iter().map(|unit| quote(unit)).collect();
        let command = format!("systemctl is-active {}; echo {SEPARATOR}; {LIST_ADDRESSES} && cat /proc/meminfo", units.join(" "));
        let output = run_ok(guest, &node.name, Cmd::new(command, timeout)).await?;
        Ok(Vitals::parse(&output.stdout_text(), &node.units, vip))
    }

    /// `systemctl` prints the states without names, so they count only if each unit has one.
    fn parse(output: &str, units: &[String], vip: Ipv4Addr) -> Vitals {
        let mut states: Vec<&str> = output.lines().take_while(|line| *line != SEPARATOR).collect();
        if states.len() != units.len() {
            states = vec!["unknown"; units.len()];
        }
        Vitals {
            units: units.iter().cloned().zip(states.into_iter().map(one_line)).collect(),
            holds_vip: has_vip(output, vip),
            memory: Memory::parse(output),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(states: &str, addresses: &str) -> Vitals {
        let output = format!("{states}--\neth0 UP {addresses}\nMemTotal: 2048 kB\nMemAvailable: 1024 kB\nSwapTotal: 0 kB\n");
        Vitals::parse(&output, &["kubelet.service", "etcd.service"].map(str::to_owned), Ipv4Addr::new(10, 0, 0, 10))
    }

    #[test]
    fn each_unit_gets_its_own_state() {
        let vitals = parse("active\nfailed\n", "10.0.0.11/24 10.0.0.10/32");
        assert_eq!([&vitals.units["kubelet.service"], &vitals.units["etcd.service"]], ["active", "failed"]);
        assert!(vitals.holds_vip && vitals.memory.is_some_and(|memory| memory.available_mib == 1));
    }

    #[test]
    fn no_unit_is_active_if_systemd_has_not_answered_for_all() {
        for states in ["", "active\n", "active\nactive\nactive\n"] {
            let vitals = parse(states, "10.0.0.11/24");
            assert!(vitals.units.values().all(|state| state == "unknown") && !vitals.holds_vip, "{vitals:?}");
        }
    }
}
