//! `ktcw-vm doctor --running`: checks a running cluster for problems that are coming up, such as full disks and expiring certificates.
//! Changes nothing. A check that gets no answer never passes.

use facts::{EtcdFacts, Facts, Line, NodeFacts};
use futures::future::join_all;
use ktcw_adapters::etcd::Status;
use ktcw_adapters::etcd::state::Answer;
use ktcw_adapters::libvirt::blocking;
use ktcw_engine::apply;
use ktcw_engine::cluster::firewall;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::observer::Observer;
use ktcw_engine::power::state::word;
use ktcw_engine::records::lab::load_lab_records;
use ktcw_engine::records::snapshot::SnapshotRecord;
use ktcw_model::host::DomainState;
use ktcw_model::plan::{Content, NodePlan};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;

pub mod facts;
mod judge;

/// Asks libvirt and all running nodes, and returns every check, including those that pass.
///
/// # Errors
/// The [common errors](crate#errors) of opening a cluster and asking libvirt. A silent node is a finding, not an error.
pub async fn examine(env: &Env) -> Result<Vec<Line>, OpError> {
    let observer = Observer::open(env)?;
    judge::judge(&observer.session.plan, &collect_facts(&observer).await?)
}

/// Reads what the checks need from libvirt, the nodes and the cluster's directory.
async fn collect_facts(observer: &Observer) -> Result<Facts, OpError> {
    let session = &observer.session;
    let plan = &session.plan;
    let host = observer.host()?;
    let (power, seen) = observer.vms().await?;
    let (host_facts, free_disk_mib) = blocking(move || Ok((host.facts()?, host.free_disk_mib()))).await?;
    let asked = join_all(plan.nodes.iter().map(|node| ask_node(observer, node, power.get(&node.name)))).await;
    let etcd = observer.etcd_state(|name| asked.iter().find(|node| node.name == *name)?.member.clone());
    let mut nodes: BTreeMap<NodeName, NodeFacts> = asked.into_iter().map(|node| (node.name, node.facts)).collect();

    // One connection for each host shows whether its firewall is in the way. It starts on the host's first node that answers.
    let answering = plan.nodes.iter().rev().filter(|node| nodes[&node.name].silent.is_none());
    let one_on_each_host: BTreeMap<_, _> = answering.map(|node| (&node.domain.host, node)).collect();
    let blocked = join_all(one_on_each_host.values().map(|node| firewall::test(plan, node, &*observer.guests))).await;
    compare_certificates(observer, &mut nodes).await;
    Ok(Facts {
        nodes,
        etcd,
        certs: session.keyring.list(&plan.certs, jiff::Timestamp::now()),
        history: session.dir.history()?,
        labs: load_lab_records(&session.dir)?,
        host: host_facts,
        free_disk_mib,
        pool: seen.pools.into_iter().find(|pool| pool.name == plan.storage.pool),
        snapshots: session.dir.load_snapshots::<SnapshotRecord>()?.into_iter().filter_map(|(_, record)| record.ok()).collect(),
        blocked: blocked.into_iter().flatten().chain(firewall::outside::test(session).await).collect(),
        route_conflict: observer.route_conflict().await,
    })
}

/// Sets `differing_certificates` for each node that answers, and whose files can be compared with the cluster directory.
async fn compare_certificates(observer: &Observer, nodes: &mut BTreeMap<NodeName, NodeFacts>) {
    let session = &observer.session;
    let mut inventory = apply::Inventory::default();
    for (name, _) in nodes.iter().filter(|(_, node)| node.silent.is_none()) {
        inventory.nodes.entry(name.clone()).or_default().ssh = true;
    }
    let compared = apply::observe_files(&session.plan, &*observer.guests, &session.keyring, &mut inventory).await;
    for node in session.plan.nodes.iter().filter(|node| compared.contains(&node.name)) {
        let Some(facts) = nodes.get_mut(&node.name) else { continue };
        let stale = inventory.node(&node.name).stale.into_iter();
        facts.differing_certificates = Some(stale.filter(|path| is_pki_file(node, path)).collect());
    }
}

fn is_pki_file(node: &NodePlan, path: &str) -> bool {
    node.files.iter().any(|file| file.path == path && matches!(file.content, Content::Pki { .. }))
}

fn etcd_facts(status: Status) -> EtcdFacts {
    // A member's errors include the alarms of all members.
    let alarms: Vec<String> = status.errors.into_iter().filter(|error| error.contains("alarm:")).collect();
    EtcdFacts { database_bytes: status.db_bytes.unsigned_abs(), alarms: one_line(&alarms.join(" ")) }
}

/// What one node has answered.
struct AskedNode {
    name: NodeName,
    facts: NodeFacts,
    /// The answer of its etcd member, if that was asked.
    member: Option<Result<Answer, String>>,
}

/// Asks a node, unless the `state` of its VM shows that it cannot answer.
async fn ask_node(observer: &Observer, node: &NodePlan, state: Option<DomainState>) -> AskedNode {
    let system = match (state, &node.domain.host) {
        (Some(DomainState::Running), _) => observer.system(node, observer.session.plan.timers.probe_deadline() * 2).await,
        (Some(DomainState::Unknown), Some(host)) => Err(format!("its host {host} is unreachable and must come back first")),
        _ => Err(format!("the VM is {}", word(state))),
    };
    let name = node.name.clone();
    match system {
        Err(why) => AskedNode { name, facts: NodeFacts { silent: Some(why), ..NodeFacts::default() }, member: None },
        Ok(system) => {
            let member = observer.etcd(node).await;
            let etcd = member.clone().map(|answer| answer.map(|answer| etcd_facts(answer.status)));
            AskedNode { name, facts: NodeFacts { system, etcd, ..NodeFacts::default() }, member }
        }
    }
}
