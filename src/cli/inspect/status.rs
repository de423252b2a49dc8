//! `ktcw-vm status`. Shows "no answer" where a node or the API did not respond.

use crate::cli::args::{Format, Global, Output};
use crate::cli::{exit, render};
use ktcw_commands::inspect::status::{self, NodeStatus, RouteConflict, Status};
use ktcw_engine::OpError;
use ktcw_engine::cluster::preconditions::unfinished_upgrade_hint;
use ktcw_engine::observe::health::INTERRUPTED_STOP;
use ktcw_engine::power::state::word;

pub(crate) async fn status(global: &Global, output: &Output) -> Result<u8, OpError> {
    let status = status::status(&global.env()?).await?;
    match output.output.unwrap_or(global.format) {
        Format::Json => render::print_pretty_json(&status)?,
        Format::Text => render::print(&text(&status)),
    }
    Ok(exit::OK)
}

/// One row for each node. The column of the host appears only for a cluster on other hosts.
fn node_table(status: &Status) -> comfy_table::Table {
    let mut table = if status.nodes.iter().any(|node| node.host.is_some()) {
        render::table(["node", "host", "role", "address", "VM", "etcd", "units"])
    } else {
        render::table(["node", "role", "address", "VM", "etcd", "units"])
    };
    for node in &status.nodes {
        let mut row = vec![node.name.clone()];
        row.extend(node.host.as_ref().map(ToString::to_string));
        let units = format!("{}{}", units_cell(node), readiness_suffix(node));
        row.extend([node.role.clone(), node.address.clone(), word(node.vm).to_owned(), etcd_cell(node), units]);
        table.add_row(row);
    }
    table
}

fn etcd_cell(node: &NodeStatus) -> String {
    match &node.etcd {
        Some(etcd) if etcd.foreign => "in another cluster".to_owned(),
        Some(etcd) if etcd.leader => format!("leader, term {}", etcd.term),
        Some(etcd) if !etcd.has_leader => format!("no leader, term {}", etcd.term),
        Some(etcd) if etcd.learner => format!("learner, term {}", etcd.term),
        Some(etcd) => format!("follower, term {}", etcd.term),
        None if !node.is_worker && node.runs() => "no answer".to_owned(),
        None => String::new(),
    }
}

/// The units that are not active, or their number if all are.
fn units_cell(node: &NodeStatus) -> String {
    if !node.ssh {
        return if node.runs() { "no answer".to_owned() } else { String::new() };
    }
    let inactive = node.units.iter().filter(|(_, state)| *state != "active");
    let inactive: Vec<String> = inactive.map(|(unit, state)| format!("{unit} {state}")).collect();
    if inactive.is_empty() { format!("{} active", node.units.len()) } else { inactive.join(", ") }
}

/// What Kubernetes says about a running node.
fn readiness_suffix(node: &NodeStatus) -> &'static str {
    if !node.runs() {
        return "";
    }
    match node.kubernetes_ready {
        Some(true) => ", Ready",
        Some(false) => ", not Ready",
        None if node.is_worker => ", no answer from the API",
        None => "",
    }
}

/// The whole text output: the quorum, the API, everything that needs attention, the nodes, and then the versions, leases and add-ons.
fn text(status: &Status) -> String {
    let holder = holder_name(status.vip_holder.as_deref(), "unknown, no node responded");
    let mut out = format!("{}\ncluster {}  {}  (VIP holder: {holder})\n", status.quorum, status.cluster, status.api);
    let next_command = if status.golden_only { Some("up") } else { status.vms.command_to_run() };
    if let Some(verb) = next_command.filter(|_| status.unreachable_hosts.is_empty()) {
        out.push_str(&format!("VMs: {}; to run the cluster: ktcw-vm {verb} -c {}\n", status.vms, status.cluster));
    }
    for node in &status.interrupted_stops {
        out.push_str(&format!("{node}: {INTERRUPTED_STOP}; ktcw-vm start -c {} --node {node}\n", status.cluster));
    }
    for fault in &status.faults {
        out.push_str(&format!("active fault {fault}\n"));
    }
    for warning in &status.warnings {
        out.push_str(&format!("warning: {warning}\n"));
    }
    if let Some(RouteConflict { message, hint, .. }) = &status.detour {
        out.push_str(&format!("{message}\n  → {hint}\n"));
    }
    out.push_str(&format!("{}\n", node_table(status)));
    out.push_str(&match status.upgrading_to {
        None => format!("versions: {}\n", status.versions),
        Some(target) => {
            format!("versions: the change to {target} is not finished\n  {}\n", unfinished_upgrade_hint(&status.cluster))
        }
    });
    if !status.time_dilation.is_none() {
        let factor = status.time_dilation;
        out.push_str(&format!("time dilation: {factor} (the VMs are emulated; one second in the cluster takes {factor} s)\n"));
    }
    for (lease, holder) in &status.leases {
        out.push_str(&format!("{lease}: {}\n", holder_name(holder.as_deref(), "no answer")));
    }
    if !status.addons.is_empty() {
        let addons = status.addons.iter().map(|(name, ready)| match ready {
            Some(true) => name.clone(),
            Some(false) => format!("{name} (not ready)"),
            None => format!("{name} (no answer)"),
        });
        out.push_str(&format!("add-ons: {}\n", addons.collect::<Vec<_>>().join(", ")));
    }
    out
}

/// The holder of a lease or of the virtual IP. An empty name means that nobody holds it, and `None` that there was no answer.
fn holder_name<'a>(holder: Option<&'a str>, unknown: &'a str) -> &'a str {
    match holder {
        None => unknown,
        Some("") => "none",
        Some(holder) => holder,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_commands::inspect::status::{DomainState, EtcdStatus};
    use ktcw_engine::observe::headline::{Headline, Signs};
    use ktcw_engine::power::state::ClusterPower;
    use ktcw_model::plan::{Accel, ELECTIONS, samples};
    use ktcw_model::spec::NodeName;

    /// The status text, made independent of the terminal width and the pinned versions.
    fn transcript(status: &Status) -> String {
        let mut table = node_table(status);
        let fitted = table.to_string();
        table.set_width(200);
        text(status).replace(&fitted, &table.to_string()).replace(&status.versions.to_string(), "VERSIONS")
    }

    #[test]
    fn a_member_without_a_leader_is_no_follower() {
        let plan = samples::plan("ktcw", 3, 0, Accel::Tcg);
        let cell = |has_leader| {
            let etcd = EtcdStatus { has_leader, term: 4, ..EtcdStatus::default() };
            etcd_cell(&NodeStatus { etcd: Some(etcd), ..NodeStatus::of(&plan.nodes[0]) })
        };
        assert_eq!([cell(true), cell(false)], ["follower, term 4", "no leader, term 4"]);
    }

    #[test]
    fn a_missing_answer_is_not_shown_as_no_holder() {
        let plan = samples::plan("ktcw", 3, 1, Accel::Tcg);
        let running = |node| NodeStatus { vm: Some(DomainState::Running), ..NodeStatus::of(node) };
        let mut status = Status {
            cluster: "ktcw".to_owned(),
            quorum: Headline::new(None, Signs { api_answers: false, runs_pods: true }),
            api: "https://192.168.77.10:6443".to_owned(),
            vms: ClusterPower::Running,
            golden_only: false,
            vip_holder: None,
            nodes: plan.nodes.iter().map(running).collect(),
            leases: ELECTIONS.map(|name| (name.to_owned(), None)).into(),
            addons: [("metrics".to_owned(), Some(false)), ("storage".to_owned(), Some(true))].into(),
            detour: None,
            versions: ktcw_image::release::defaults(),
            time_dilation: 8.try_into().expect("a factor"),
            upgrading_to: None,
            faults: Vec::new(),
            interrupted_stops: vec![NodeName::worker(0)],
            unreachable_hosts: Default::default(),
            warnings: Vec::new(),
        };
        let no_answer = transcript(&status);
        let json = serde_json::to_value(&status).expect("JSON");
        let missing = ["/vip_holder", "/leases/kube-scheduler", "/nodes/3/kubernetes_ready"].map(|at| json.pointer(at).cloned());
        assert_eq!(missing, [const { Some(serde_json::Value::Null) }; 3]);

        status.vip_holder = Some(String::new());
        status.leases = ELECTIONS.map(|name| (name.to_owned(), Some(String::new()))).into();
        status.nodes.iter_mut().filter(|node| node.is_worker).for_each(|node| node.kubernetes_ready = Some(false));
        let no_holder = transcript(&status);

        status.detour = Some(RouteConflict {
            interfaces: vec!["vpn0".to_owned()],
            routes: vec!["192.168.77.0/24".to_owned()],
            subnet: plan.network.subnet,
            message: "vpn0 has the route to 192.168.77.0/24".to_owned(),
            hint: "disconnect it".to_owned(),
        });
        insta::assert_snapshot!([no_answer, no_holder, transcript(&status)].join("\n"));
        let json = serde_json::to_value(&status).expect("JSON");
        assert_eq!(json.pointer("/detour/interfaces/0"), Some(&"vpn0".into()));
    }
}
