//! `ktcw-vm doctor --running`: checks a running cluster for problems that are coming up, such as full disks and expiring certificates.
//! Changes nothing. A check that gets no answer never passes.

use facts::{Facts, Line, NodeFacts};
use futures::future::join_all;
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
    judge::judge(&observer.session.plan, &facts(&observer).await?)
}

async fn facts(observer: &Observer) -> Result<Facts, OpError> {
    let (session, plan, guests) = (&observer.session, &observer.session.plan, &*observer.guests);
    let (host, (power, seen)) = (observer.host()?, observer.vms().await?);
    let (about, free_disk_mib) = blocking(move || Ok((host.facts()?, host.free_disk_mib()))).await?;
    let nodes = join_all(plan.nodes.iter().map(|node| of_node(observer, node, power.get(&node.name))));
    let mut nodes: BTreeMap<NodeName, NodeFacts> = nodes.await.into_iter().collect();
    let mut inventory = apply::Inventory::default();
    for (name, _) in nodes.iter().filter(|(_, node)| node.silent.is_none()) {
        inventory.nodes.entry(name.clone()).or_default().ssh = true;
    }
    let answering = plan.nodes.iter().rev().filter(|node| inventory.node(&node.name).ssh);
    let one_on_each_host: BTreeMap<_, _> = answering.map(|node| (&node.domain.host, node)).collect();
    let blocked = join_all(one_on_each_host.values().map(|node| firewall::test(plan, node, guests))).await;
    let compared = apply::observe_files(plan, guests, &session.keyring, &mut inventory).await;
    for node in &plan.nodes {
        let certificates =
            |path: &String| node.files.iter().any(|file| file.path == *path && matches!(file.content, Content::Pki { .. }));
        if let (Some(facts), true) = (nodes.get_mut(&node.name), compared.contains(&node.name)) {
            facts.others = Some(inventory.node(&node.name).stale.into_iter().filter(certificates).collect());
        }
    }
    Ok(Facts {
        nodes,
        certs: session.keyring.list(&plan.certs, jiff::Timestamp::now()),
        history: session.dir.history()?,
        labs: load_lab_records(&session.dir)?,
        host: about,
        free_disk_mib,
        pool: seen.pools.into_iter().find(|pool| pool.name == plan.storage.pool),
        snapshots: session.dir.load_snapshots::<SnapshotRecord>()?.into_iter().filter_map(|(_, record)| record.ok()).collect(),
        blocked: blocked.into_iter().flatten().collect(),
        route_conflict: observer.route_conflict().await,
    })
}

async fn of_node(observer: &Observer, node: &NodePlan, state: Option<DomainState>) -> (NodeName, NodeFacts) {
    let system = match (state, &node.domain.host) {
        (Some(DomainState::Running), _) => observer.system(node, observer.session.plan.timers.probe_deadline() * 2).await,
        (Some(DomainState::Unknown), Some(host)) => Err(format!("its host {host} is unreachable and must come back first")),
        _ => Err(format!("the VM is {}", word(state))),
    };
    // A member's errors include the alarms of all members.
    let alarms = |errors: Vec<String>| errors.into_iter().filter(|error| error.contains("alarm:")).collect::<Vec<_>>().join(" ");
    let summary = |status: ktcw_adapters::etcd::Status| (status.db_bytes.unsigned_abs(), one_line(&alarms(status.errors)));
    let facts = match system {
        Err(why) => NodeFacts { silent: Some(why), ..NodeFacts::default() },
        Ok(system) => {
            let etcd = observer.etcd(node).await.map(|status| status.map(summary).map_err(|error| error.to_string()));
            NodeFacts { system, etcd, ..NodeFacts::default() }
        }
    };
    (node.name.clone(), facts)
}
