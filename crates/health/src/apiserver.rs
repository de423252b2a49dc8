//! Checks that every node reaches every API server and the VIP, and that exactly one control plane node holds the VIP.
//! Each cause fails only one check: a server that is not ready or unreachable from everywhere fails its own; if only some nodes
//! cannot reach it, the checks of those nodes fail.

use super::https::Replies;
use super::report::{Check, Finding, Group, count, list};
use super::requests::{MATRIX, VIP};
use super::{hint, script};
use crate::observed::Observed;
use ktcw_adapters::kube::objects::local_addresses;
use ktcw_model::plan::{Ca, NodePlan, Plan};
use ktcw_model::spec::NodeName;
use std::fmt;

/// The replies of all targets to one node.
type Row<'a> = Result<&'a Replies, String>;

pub(crate) fn judge(plan: &Plan, seen: &Observed) -> Vec<Check> {
    // Only nodes with the CA certificate can verify TLS.
    let probers = plan.nodes.iter().filter(|node| script::ca_file(node, Ca::Kubernetes).is_some());
    let rows: Vec<(&NodePlan, Row)> = probers.map(|node| (node, seen.answers(&node.name, MATRIX))).collect();
    let mut checks = Vec::new();
    let mut up = Vec::new();
    for node in plan.control_planes() {
        let name = node.name.to_string();
        let finding = target(&name, &rows).hint(hint(plan, &format!("logs {name} kube-apiserver")));
        if answered(&name, &rows) {
            up.push(name);
        }
        checks.push(finding.into_check(Group::Apiserver, "apiserver.ready", Some(&node.name)));
    }
    let finding = target(VIP, &rows).hint(hint(plan, "logs keepalived"));
    if answered(VIP, &rows) {
        up.push(VIP.to_owned());
    }
    checks.push(finding.into_check(Group::Apiserver, "apiserver.vip", None));
    for (node, row) in &rows {
        checks.push(reach(plan, node, row, &up).into_check(Group::Apiserver, "apiserver.reach", Some(&node.name)));
    }
    checks.push(holder(plan, seen).into_check(Group::Apiserver, "vip.holder", None));
    checks
}

/// The reply of one target to one node.
enum Cell {
    Ready {
        seconds: f64,
    },
    /// An HTTP status other than 200, over verified TLS.
    NotReady(String),
    /// No connection or no reply: the network or the server is at fault.
    Unreachable(String),
    /// The node could not test it.
    Unknown(String),
}

fn cell(row: &Row, target: &str) -> Cell {
    let reply = match row.as_ref().map(|row| row.get(target)) {
        Err(why) => return Cell::Unknown(why.clone()),
        Ok(None) => return Cell::Unknown("not tested".to_owned()),
        Ok(Some(reply)) => reply,
    };
    match (reply.ok(), &reply.answer) {
        (Ok(_), _) => Cell::Ready { seconds: reply.seconds },
        (Err(why), Ok(_)) => Cell::NotReady(why),
        (Err(why), Err(_)) => Cell::Unreachable(why),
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

fn answered(target: &str, rows: &[(&NodePlan, Row)]) -> bool {
    rows.iter().any(|(_, row)| matches!(cell(row, target), Cell::Ready { .. } | Cell::NotReady(_)))
}

fn shown(target: &str) -> String {
    if target == VIP { "the VIP".to_owned() } else { target.to_owned() }
}

/// One target must be ready for all nodes that reach it. Nodes that cannot reach it, while others can, are checked in `reach`.
fn target(target: &str, rows: &[(&NodePlan, Row)]) -> Finding {
    let mut good = 0;
    let mut not_ready = Vec::new();
    let mut unreachable = Vec::new();
    let mut facts = Vec::new();
    for (node, row) in rows {
        let cell = cell(row, target);
        facts.push(format!("from {}: {cell}", node.name));
        match cell {
            Cell::Ready { .. } => good += 1,
            Cell::NotReady(why) => not_ready.push((&node.name, why)),
            Cell::Unreachable(why) => unreachable.push((&node.name, why)),
            Cell::Unknown(_) => {}
        }
    }
    let names = |bad: &[(&NodeName, String)]| list(bad.iter().map(|(name, _)| name));
    match (good, not_ready.as_slice(), unreachable.as_slice()) {
        (0, [], []) => Finding::unknown(format!("no node could test {}", shown(target))),
        (0, [], [(name, why), ..]) => {
            // The error on the server's own node is the most specific.
            let (name, why) =
                unreachable.iter().find(|(name, _)| name.to_string() == target).map_or((*name, why), |(name, why)| (*name, why));
            Finding::fail(format!("unreachable from {}; {name}: {why}", count(unreachable.len(), "node")))
        }
        (_, [(name, why), ..], _) => Finding::fail(format!(
            "not ready according to {} of {} nodes; {name}: {why}",
            not_ready.len(),
            not_ready.len() + good
        )),
        (good, [], []) => Finding::pass(format!("ready; reachable from {} (TLS verified)", count(good, "node"))),
        (good, [], some) => Finding::pass(format!("ready; reachable from {}, but not from {}", count(good, "node"), names(some))),
    }
    .evidence(facts)
}

/// One node must reach every target that any other node reaches.
fn reach(plan: &Plan, node: &NodePlan, row: &Row, up: &[String]) -> Finding {
    let look = hint(plan, &format!("ssh {} -- ip route", node.name));
    let cells: Vec<(&String, Cell)> = up.iter().map(|target| (target, cell(row, target))).collect();
    let unreachable: Vec<_> = cells.iter().filter(|(_, cell)| matches!(cell, Cell::Unreachable(_))).collect();
    let unknown = cells.iter().find_map(|(_, cell)| if let Cell::Unknown(why) = cell { Some(why) } else { None });
    let facts = cells.iter().map(|(target, cell)| format!("{}: {cell}", shown(target)));
    match (unreachable.as_slice(), unknown, row) {
        ([], _, Err(why)) | ([], Some(why), _) => Finding::unknown(why.clone()),
        ([], None, _) if up.is_empty() => Finding::unknown("no node reaches any API server"),
        ([], None, _) => Finding::pass(format!("reaches all {} available API addresses", up.len())),
        ([(target, why)], ..) => Finding::fail(format!("cannot reach {}, but other nodes can: {why}", shown(target))),
        (several, ..) => {
            Finding::fail(format!("cannot reach {} of {} API addresses that other nodes reach", several.len(), up.len()))
        }
    }
    .evidence(facts)
    .hint(look)
}

/// Exactly one control plane node has the VIP.
fn holder(plan: &Plan, seen: &Observed) -> Finding {
    let vip = plan.network.vip.to_string();
    let mut holders: Vec<&NodeName> = Vec::new();
    let mut wrong_nodes = Vec::new();
    let mut missing = Vec::new();
    let mut facts = Vec::new();
    for node in &plan.nodes {
        let own = node.ip.to_string();
        let body = seen.probe(&node.name).and_then(|probe| probe.ok("addresses"));
        // Without the node's own address, the list is not valid.
        match body.map(local_addresses) {
            Ok(all) if all.contains(own.as_str()) => {
                facts.push(format!("{}: {}", node.name, all.iter().copied().collect::<Vec<_>>().join(" ")));
                if all.contains(vip.as_str()) {
                    if node.control_plane { holders.push(&node.name) } else { wrong_nodes.push(&node.name) }
                }
            }
            Ok(_) if node.control_plane => {
                missing.push(format!("{}: its own address {own} is not in its address list", node.name))
            }
            Err(why) if node.control_plane => missing.push(format!("{}: {why}", node.name)),
            Ok(_) | Err(_) => {}
        }
    }
    let unanswered = missing.len();
    let control_planes = plan.control_planes().count();
    let finding = match (holders.as_slice(), wrong_nodes.as_slice()) {
        (_, [_, ..]) => Finding::fail(format!("the VIP {vip} is on {}, which is not a control plane node", list(&wrong_nodes))),
        ([_, _, ..], _) => Finding::fail(format!("several nodes have the VIP {vip}: {}", list(&holders))),
        ([one], _) if unanswered == 0 => Finding::pass(format!("only {one} has the VIP {vip}")),
        ([one], _) => Finding::unknown(format!(
            "{one} has the VIP {vip}; {unanswered} of {control_planes} control plane nodes did not answer"
        )),
        ([], _) if unanswered == 0 => Finding::fail(format!("no control plane node has the VIP {vip}")),
        ([], _) => Finding::unknown(format!(
            "no node that answered has the VIP {vip}; {unanswered} of {control_planes} control plane nodes did not answer"
        )),
    };
    finding.evidence(facts).evidence(missing).hint(hint(plan, "logs keepalived"))
}
