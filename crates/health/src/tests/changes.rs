//! Single changes to a healthy cluster, each with all checks that no longer pass.

mod cluster;
mod vms;

use super::{Cluster, node};
use ktcw_adapters::ssh::GuestError;

type Change = fn(&mut Cluster);

/// Description, change, and the checks that no longer pass.
pub(super) type Row = (&'static str, Change, &'static [&'static str]);

pub(super) fn all() -> impl Iterator<Item = &'static Row> {
    cluster::CHANGES.iter().chain(vms::CHANGES)
}

pub(super) const MEMBER_2: &str = r#",{"ID":"10238857303342113634","name":"controller-2","peerURLs":["https://192.168.77.13:2380"],"clientURLs":["https://192.168.77.13:2379"]}"#;

pub(super) fn down(c: &mut Cluster, on: &str, name: &str) {
    let unit = c.unit(on, &format!("{name}.service"));
    (unit.active, unit.sub) = ("inactive".to_owned(), "dead".to_owned());
}

/// worker-0's kubelet restarted this often, last at `at_s` seconds after boot.
pub(super) fn restarted(c: &mut Cluster, restarts: u32, at_s: u64) {
    let unit = c.unit("worker-0", "kubelet.service");
    unit.since_us = at_s * 1_000_000;
    unit.service.as_mut().expect("a service").restarts = restarts;
}

/// The error of a node whose systemd does not answer.
pub(super) fn no_systemd(on: &str) -> GuestError {
    GuestError::TunnelFailed { node: node(on), to: "systemd".to_owned(), reason: "no answer within 60 s".to_owned() }
}

/// `from` cannot reach the API server `target`.
pub(super) fn unreachable(c: &mut Cluster, from: &str, target: &str, exit: u32) {
    let body = &mut c.answers.get_mut(&format!("{from} web")).expect(from).get_mut("matrix").expect("matrix").0;
    let marker = format!("= {target} 200 0 ");
    let line = body.lines().find(|line| line.contains(&marker)).expect("a row").to_owned();
    *body = body.replace(&line, &format!("=18ea7ec934afbcae= {target} 0 {exit} 2.002 Failed to connect"));
}
