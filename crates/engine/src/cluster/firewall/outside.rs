//! Finds out whether the nodes reach what this computer reaches. It asks only this computer's own router and name servers, so it works
//! the same with and without Internet.

use super::{Blocked, DNS_PORT, hint};
use crate::cluster::session::Session;
use futures::future::join_all;
use ktcw_adapters::libvirt::client::is_local;
use ktcw_adapters::ssh::{Cmd, Guest};
use ktcw_model::host_time;
use ktcw_model::spec::NodeName;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::net::TcpStream;

/// How long this computer waits for an answer, in real time.
const HOST_PATIENCE: Duration = Duration::from_millis(500);
/// Behind systemd-resolved, only the first of these has the real name servers.
const RESOLVER_FILES: [&str; 2] = ["/run/systemd/resolve/resolv.conf", "/etc/resolv.conf"];

/// What an attempt to connect has brought. Each is better than those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    Nothing,
    /// The packet has arrived, unless a filter has rejected it.
    Refused,
    Connected,
}

/// Returns `None` if a node reaches another network as well as this computer does, or if that cannot be tested: this computer reaches
/// nothing, no node answers, or the nodes are elsewhere or isolated on purpose.
pub async fn test(session: &Session) -> Option<Blocked> {
    let plan = &session.plan;
    let is_here = plan.spec.placement.is_none() && session.dir.libvirt().is_none_or(is_local);
    if !is_here || plan.network.isolated || plan.network.namespace {
        return None;
    }
    let addresses = neighbours();
    let answers = join_all(addresses.iter().map(|address| answer_to_host(*address))).await;
    let (address, expected) = addresses.into_iter().zip(answers).max_by_key(|(_, answer)| *answer)?;
    if expected == Answer::Nothing {
        return None;
    }
    let guests = session.guests().ok()?;
    let node = super::answering_node(plan.nodes.iter().rev().collect(), &*guests).await?;
    let is_blocked = answer_to_node(&*guests, &node.name, address).await? < expected;
    let message =
        format!("{} reaches nothing outside, so it cannot pull images: only this computer reaches {address}", node.name);
    is_blocked.then(|| Blocked { is_fatal: false, message, hint: hint(&plan.network.bridge) })
}

/// This computer's name servers and routers. An address of its own would not show whether it forwards packets.
fn neighbours() -> Vec<Ipv4Addr> {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let mut addresses: Vec<Ipv4Addr> = RESOLVER_FILES.iter().flat_map(|path| name_servers(&read(path))).collect();
    addresses.extend(default_routers(&read("/proc/thread-self/net/route")));
    addresses.retain(|address| std::net::UdpSocket::bind((*address, 0)).is_err());
    addresses
}

fn name_servers(resolv_conf: &str) -> Vec<Ipv4Addr> {
    resolv_conf.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok()).collect()
}

/// Reads the kernel's table of routes, whose addresses are hexadecimal numbers in the byte order of the host.
fn default_routers(table: &str) -> Vec<Ipv4Addr> {
    let routers = table.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_interface, "00000000", router, ..] => u32::from_str_radix(router, 16).ok().filter(|router| *router != 0),
        _ => None,
    });
    routers.map(|router| Ipv4Addr::from(router.to_ne_bytes())).collect()
}

async fn answer_to_host(address: Ipv4Addr) -> Answer {
    match host_time::timeout(HOST_PATIENCE, TcpStream::connect((address, DNS_PORT))).await {
        Ok(Ok(_)) => Answer::Connected,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Answer::Refused,
        _ => Answer::Nothing,
    }
}

/// Returns `None` if the node itself does not answer. In four seconds, TCP tries three times.
async fn answer_to_node(guest: &dyn Guest, node: &NodeName, address: Ipv4Addr) -> Option<Answer> {
    let line = format!("LC_ALL=C timeout 4 bash -c ': </dev/tcp/{address}/{DNS_PORT}' 2>&1 && echo connected");
    let printed = guest.run(node, Cmd::new(&line, Duration::from_secs(15))).await.ok()?.stdout_text();
    Some(match printed.trim() {
        "connected" => Answer::Connected,
        error if error.contains("refused") => Answer::Refused,
        _ => Answer::Nothing,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_and_default_routers_are_found() {
        let resolv_conf = "# nameserver 10.0.0.9\nsearch lan\nnameserver\t10.0.0.53 # ours\nnameserver fe80::1\n";
        assert_eq!(name_servers(resolv_conf), [Ipv4Addr::new(10, 0, 0, 53)]);
        let table = "Iface\tDestination\tGateway\nwan\t00000000\t026433C6\t0003\nwan\t006433C6\t00000000\t0001\ntun0\t00000000\t00000000\t0001\n";
        assert_eq!(default_routers(table), [Ipv4Addr::new(198, 51, 100, 2)]);
    }
}
