//! Finds out with real connections whether the host's packet filter blocks the VMs. Docker and ufw, for example, drop forwarded
//! packets by default, and libvirt's own nftables rules cannot override that.

pub mod outside;

use ktcw_adapters::ssh::{Cmd, Guest};
use ktcw_model::cluster_time;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::NodeName;
use std::net::Ipv4Addr;
use std::time::Duration;

const SSH_PORT: u16 = 22;
const DNS_PORT: u16 = 53;

/// A test connection that did not get through.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Blocked {
    /// The cluster cannot work at all.
    pub is_fatal: bool,
    /// Says which node cannot connect to what.
    pub message: String,
    /// The likely cause, and the `iptables` commands that let the packets pass.
    pub hint: String,
}

/// Connects from `node` to another VM and to its host, and returns those that failed.
pub async fn test(plan: &Plan, node: &NodePlan, guest: &dyn Guest) -> Vec<Blocked> {
    let (peer, dns) = tokio::join!(between_vms(plan, node, guest), dns(plan, node, guest));
    peer.into_iter().chain(dns).collect()
}

/// Connects from `node` to another VM that this computer reaches. Returns `None` if that works, or if there is no such VM.
async fn between_vms(plan: &Plan, node: &NodePlan, guest: &dyn Guest) -> Option<Blocked> {
    let peer = answering_node(plan.nodes.iter().filter(|peer| peer.name != node.name).collect(), guest).await?;
    // The peer may also go down during the test.
    let is_blocked = cannot_connect(guest, node, peer.ip, SSH_PORT).await && answers(guest, &peer.name).await;
    let message = format!("{} cannot connect to {}, although this computer reaches both", node.name, peer.name);
    is_blocked.then(|| Blocked { is_fatal: true, message, hint: hint(&plan.network.bridge) })
}

/// The first of these nodes that answers over SSH.
async fn answering_node<'a>(nodes: Vec<&'a NodePlan>, guest: &dyn Guest) -> Option<&'a NodePlan> {
    for node in nodes {
        if answers(guest, &node.name).await {
            return Some(node);
        }
    }
    None
}

async fn answers(guest: &dyn Guest, node: &NodeName) -> bool {
    let patience = Duration::from_secs(2);
    matches!(cluster_time::timeout(patience, guest.run(node, Cmd::new("true", patience))).await, Ok(Ok(_)))
}

/// Connects from `node` to the DNS server that libvirt runs on its host. Isolated networks and forks have none.
async fn dns(plan: &Plan, node: &NodePlan, guest: &dyn Guest) -> Option<Blocked> {
    let network = node.domain.host.as_ref().map_or_else(|| plan.network.clone(), |host| plan.network.on_host(host));
    let is_blocked = !network.isolated && !network.namespace && cannot_connect(guest, node, network.gateway, DNS_PORT).await;
    let message =
        format!("{} cannot connect to the host's DNS server, so it cannot resolve names outside the cluster", node.name);
    is_blocked.then(|| Blocked { is_fatal: false, message, hint: hint(&network.bridge) })
}

/// Whether three attempts to connect from the node have failed. Returns `false` if the node itself does not answer.
async fn cannot_connect(guest: &dyn Guest, node: &NodePlan, address: Ipv4Addr, port: u16) -> bool {
    let line =
        format!("for _ in 1 2 3; do timeout 4 bash -c ': </dev/tcp/{address}/{port}' && exit; sleep 1; done; echo blocked");
    guest.run(&node.name, Cmd::new(&line, Duration::from_secs(30))).await.is_ok_and(|output| output.stdout == b"blocked\n")
}

/// The commands that let the VMs reach each other, the host's DNS server and other networks.
pub fn accept_commands(bridge: &str) -> String {
    let rules = [
        format!("FORWARD -i {bridge}"),
        format!("FORWARD -o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED"),
        format!("INPUT -i {bridge} -p udp --dport 53"),
        format!("INPUT -i {bridge} -p tcp --dport 53"),
    ];
    rules.map(|rule| format!("sudo iptables -I {rule} -j ACCEPT")).join("; ")
}

fn hint(bridge: &str) -> String {
    format!(
        "the host's packet filter probably drops packets from {bridge} (see sudo nft list ruleset); with Docker or ufw: {}",
        accept_commands(bridge)
    )
}
