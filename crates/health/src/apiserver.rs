//! Checks that every node reaches every API server and the VIP, and that exactly one control plane node holds the VIP.
//! Each cause fails only one check: a server that is not ready or unreachable from everywhere fails its own; if only some nodes
//! cannot reach it, the checks of those nodes fail.

use super::https::Replies;
use super::report::{Finding, Group, HealthCheck, count, list};
use super::requests::{MATRIX, VIP};
use super::{hint, script};
use crate::observed::Observed;
use ktcw_adapters::kube::objects::local_addresses;
use ktcw_model::plan::{Ca, NodePlan, Plan};
use ktcw_model::spec::NodeName;
use std::collections::BTreeSet;
use std::fmt;

/// The replies of all targets to one node. A target is an API server, by the name of its node, or `VIP`.
struct Row<'a> {
    node: &'a NodePlan,
    /// The error says why the node could not send its requests.
    replies: Result<&'a Replies, String>,
}

/// Checks the readiness of each API server and of the VIP, then what each node reaches, and finally which node has the VIP.
pub(crate) fn judge(plan: &Plan, seen: &Observed) -> Vec<HealthCheck> {
    // Only nodes with the CA certificate can verify TLS.
    let probers = plan.nodes.iter().filter(|node| script::ca_file(node, Ca::Kubernetes).is_some());
    let rows: Vec<Row> = probers.map(|node| Row { node, replies: seen.answers(&node.name, MATRIX) }).collect();

    let mut checks = Vec::new();
    for node in plan.control_planes() {
        let name = node.name.to_string();
        let finding = judge_target(&name, &rows).hint(hint(plan, &format!("logs {name} kube-apiserver")));
        checks.push(finding.into_check(Group::Apiserver, "apiserver.ready", Some(&node.name)));
    }
    let finding = judge_target(VIP, &rows).hint(hint(plan, "logs keepalived"));
    checks.push(finding.into_check(Group::Apiserver, "apiserver.vip", None));

    let targets = plan.control_planes().map(|node| node.name.to_string()).chain([VIP.to_owned()]);
    let available: Vec<String> = targets.filter(|target| has_answered_any_node(target, &rows)).collect();
    for row in &rows {
        checks.push(judge_reach(plan, row, &available).into_check(Group::Apiserver, "apiserver.reach", Some(&row.node.name)));
    }
    checks.push(judge_vip_holder(plan, seen).into_check(Group::Apiserver, "vip.holder", None));
    checks
}

/// The reply of one target to one node.
enum Cell {
    Ready {
        seconds: f64,
    },
    /// The server answered over verified TLS, with a status other than 200.
    NotReady(String),
    /// The connection failed or the reply is missing, so the network or the server is at fault.
    Unreachable(String),
    /// The node could not test it.
    Unknown(String),
}

impl Row<'_> {
    fn cell(&self, target: &str) -> Cell {
        let reply = match self.replies.as_ref().map(|replies| replies.get(target)) {
            Err(why) => return Cell::Unknown(why.clone()),
            Ok(None) => return Cell::Unknown("not tested".to_owned()),
            Ok(Some(reply)) => reply,
        };
        match reply.ok() {
            Ok(_) => Cell::Ready { seconds: reply.seconds },
            Err(why) if reply.answer.is_ok() => Cell::NotReady(why),
            Err(why) => Cell::Unreachable(why),
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cell::Ready { seconds } => write!(f, "ready in {:.0} ms", seconds * 1000.0),
            Cell::NotReady(why) => write!(f, "not ready: {why}"),
            Cell::Unreachable(why) | Cell::Unknown(why) => f.write_str(why),
        }
    }
}

fn has_answered_any_node(target: &str, rows: &[Row]) -> bool {
    rows.iter().any(|row| matches!(row.cell(target), Cell::Ready { .. } | Cell::NotReady(_)))
}

fn display_name(target: &str) -> &str {
    if target == VIP { "the VIP" } else { target }
}

/// A target, which is one API server or the VIP, must be ready for all nodes that reach it, and at least one must reach it. A
/// node that cannot reach it, while others can, fails in `judge_reach` instead.
fn judge_target(target: &str, rows: &[Row]) -> Finding {
    let mut ready = 0;
    let mut not_ready = Vec::new();
    let mut unreachable = Vec::new();
    let mut facts = Vec::new();
    for row in rows {
        let cell = row.cell(target);
        facts.push(format!("from {}: {cell}", row.node.name));
        match cell {
            Cell::Ready { .. } => ready += 1,
            Cell::NotReady(why) => not_ready.push((&row.node.name, why)),
            Cell::Unreachable(why) => unreachable.push((&row.node.name, why)),
            Cell::Unknown(_) => {}
        }
    }

    let finding = if let Some((node, why)) = not_ready.first() {
        Finding::fail(format!("not ready according to {} of {} nodes; {node}: {why}", not_ready.len(), not_ready.len() + ready))
    } else if ready > 0 && unreachable.is_empty() {
        Finding::pass(format!("ready; reachable from {} (TLS verified)", count(ready, "node")))
    } else if ready > 0 {
        let cut_off = list(unreachable.iter().map(|(node, _)| node));
        Finding::pass(format!("ready; reachable from {}, but not from {cut_off}", count(ready, "node")))
    } else if let Some(first) = unreachable.first() {
        // The error on the server's own node is the most specific.
        let (node, why) = unreachable.iter().find(|(node, _)| node.to_string() == target).unwrap_or(first);
        Finding::fail(format!("unreachable from {}; {node}: {why}", count(unreachable.len(), "node")))
    } else {
        Finding::unknown(format!("no node could test {}", display_name(target)))
    };
    finding.evidence(facts)
}

/// A node must reach each of the `available` targets, which are those that any node has reached.
fn judge_reach(plan: &Plan, row: &Row, available: &[String]) -> Finding {
    let cells: Vec<(&str, Cell)> = available.iter().map(|target| (display_name(target), row.cell(target))).collect();
    let unreachable: Vec<_> = cells.iter().filter(|(_, cell)| matches!(cell, Cell::Unreachable(_))).collect();
    let untested_target = cells.iter().find_map(|(_, cell)| if let Cell::Unknown(why) = cell { Some(why) } else { None });
    let why_untested = row.replies.as_ref().err().or(untested_target);

    let finding = match (unreachable.as_slice(), why_untested) {
        ([], Some(why)) => Finding::unknown(why.clone()),
        ([], None) if available.is_empty() => Finding::unknown("no node reaches any API server"),
        ([], None) => Finding::pass(format!("reaches all {} available API addresses", available.len())),
        ([(target, why)], _) => Finding::fail(format!("cannot reach {target}, but other nodes can: {why}")),
        (several, _) => {
            Finding::fail(format!("cannot reach {} of {} API addresses that other nodes reach", several.len(), available.len()))
        }
    };
    let facts = cells.iter().map(|(target, cell)| format!("{target}: {cell}"));
    finding.evidence(facts).hint(hint(plan, &format!("ssh {} -- ip route", row.node.name)))
}

/// The IP addresses that a node has, or why they are not known.
fn addresses_of<'a>(node: &NodePlan, seen: &'a Observed) -> Result<BTreeSet<&'a str>, String> {
    let addresses = local_addresses(seen.probe(&node.name)?.ok("addresses")?);
    // Without the node's own address, the list is not valid.
    if !addresses.contains(node.ip.to_string().as_str()) {
        return Err(format!("its own address {} is not in its address list", node.ip));
    }
    Ok(addresses)
}

/// Exactly one control plane node must have the VIP, and no other node may have it.
fn judge_vip_holder(plan: &Plan, seen: &Observed) -> Finding {
    let vip = plan.network.vip.to_string();
    let mut holders: Vec<&NodeName> = Vec::new();
    let mut wrong_nodes = Vec::new();
    let mut silent = Vec::new();
    let mut facts = Vec::new();
    for node in &plan.nodes {
        match addresses_of(node, seen) {
            Ok(addresses) => {
                facts.push(format!("{}: {}", node.name, Vec::from_iter(addresses.iter().copied()).join(" ")));
                if addresses.contains(vip.as_str()) {
                    if node.control_plane { holders.push(&node.name) } else { wrong_nodes.push(&node.name) }
                }
            }
            Err(why) if node.control_plane => silent.push(format!("{}: {why}", node.name)),
            Err(_) => {}
        }
    }

    let unanswered = format!("{} of {} control plane nodes did not answer", silent.len(), plan.control_planes().count());
    let finding = match holders.as_slice() {
        _ if !wrong_nodes.is_empty() => {
            Finding::fail(format!("the VIP {vip} is on {}, which is not a control plane node", list(&wrong_nodes)))
        }
        [] if silent.is_empty() => Finding::fail(format!("no control plane node has the VIP {vip}")),
        [] => Finding::unknown(format!("no node that answered has the VIP {vip}; {unanswered}")),
        [holder] if silent.is_empty() => Finding::pass(format!("only {holder} has the VIP {vip}")),
        [holder] => Finding::unknown(format!("{holder} has the VIP {vip}; {unanswered}")),
        several => Finding::fail(format!("several nodes have the VIP {vip}: {}", list(several))),
    };
    finding.evidence(facts).evidence(silent).hint(hint(plan, "logs keepalived"))
}
