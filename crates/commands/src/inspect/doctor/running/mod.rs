//! `ktcw-vm doctor --running`: checks a running cluster for problems that are coming up, such as full disks and expiring certificates.
//! Changes nothing. A check that gets no answer never passes.

use facts::{Facts, Line, NodeFacts};
use futures::future::join_all;
use ktcw_clients::etcd::etcdctl::{self, parse_status};
use ktcw_clients::libvirt::blocking;
use ktcw_clients::ssh::reseed::HAS_GENERATION_ID;
use ktcw_clients::ssh::{Cmd, Guest, clock};
use ktcw_engine::apply;
use ktcw_engine::cluster::routes;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::node_memory::{self, Memory};
use ktcw_engine::power::state;
use ktcw_engine::preflight::network;
use ktcw_engine::records::lab::load_lab_records;
use ktcw_engine::records::snapshot::Record;
use ktcw_model::cluster_time;
use ktcw_model::host::DomainState;
use ktcw_model::plan::{Content, NodePlan};
use ktcw_model::spec::{NodeName, Role};
use std::collections::BTreeMap;

pub mod facts;
mod judge;

pub async fn examine(env: &Env) -> Result<Vec<Line>, OpError> {
    let session = Session::open(env)?;
    let facts = facts(env, &session).await?;
    judge::judge(&session.plan, &facts)
}

async fn facts(env: &Env, session: &Session) -> Result<Facts, OpError> {
    let plan = &session.plan;
    let host = env.connect_to_reachable(&session.dir)?;
    let asked = host.clone();
    let (about, seen) = blocking(move || Ok((asked.facts()?, asked.observe()?))).await?;
    let guests = session.guests()?;
    let state = |node: &NodePlan| seen.state_of(&node.domain);
    let nodes = join_all(plan.nodes.iter().map(|node| {
        let (state, guests) = (state(node), guests.clone());
        async move { (node.name.clone(), of_node(session, node, state, &*guests).await) }
    }));
    let mut nodes: BTreeMap<NodeName, NodeFacts> = nodes.await.into_iter().collect();
    let mut inventory = apply::Inventory::default();
    for (name, _) in nodes.iter().filter(|(_, node)| node.silent.is_none()) {
        inventory.nodes.entry(name.clone()).or_default().ssh = true;
    }
    let (facts_of_host, networks, local_plan) = (about.clone(), seen.networks.clone(), session.plan.clone());
    let looking = move || {
        let obstacles = network::obstacles(&facts_of_host, &networks, &local_plan);
        (obstacles, routes::route(Some(&facts_of_host.uri), &local_plan))
    };
    let (obstacles, route_conflict) = tokio::task::spawn_blocking(looking).await.map_err(OpError::failed)?;
    let compared = apply::observe_files(plan, &*guests, &session.keyring, &mut inventory).await;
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
        free_disk_mib: host.free_disk_mib(),
        pool: seen.pools.into_iter().find(|pool| pool.name == plan.storage.pool),
        snapshots: session.dir.load_snapshots::<Record>()?.into_iter().filter_map(|(_, record)| record.ok()).collect(),
        obstacles,
        route_conflict,
    })
}

async fn of_node(session: &Session, node: &NodePlan, state: Option<DomainState>, guest: &dyn Guest) -> NodeFacts {
    let silent = |why: String| NodeFacts { silent: Some(why), ..NodeFacts::default() };
    if let (Some(DomainState::Unknown), Some(host)) = (state, &node.domain.host) {
        return silent(format!("its host {host} is unreachable and must come back first"));
    }
    if state != Some(DomainState::Running) {
        return silent(format!("the VM is {}", state::word(state)));
    }
    let timeout = session.plan.timers.probe_deadline();
    let now = jiff::Timestamp::now;
    let clock = match clock::read(guest, &node.name, &now, timeout).await {
        Ok(seen) => seen.ok().map(|seen| (seen.ahead_s, seen.uncertain_s + cluster_time::dilation().wall_clock_error_s())),
        Err(error) => return silent(error.to_string()),
    };
    match guest.run(&node.name, Cmd::script(probe_script(node), timeout)).await {
        Ok(output) => {
            let mut facts = read(&output.stdout_text(), node);
            facts.clock = clock;
            facts
        }
        Err(error) => silent(error.to_string()),
    }
}

fn probe_script(node: &NodePlan) -> String {
    let etcd = match node.role {
        Role::Worker => String::new(),
        Role::Controller => format!(
            "{}\n\
             echo \"status $(etcdctl endpoint status -w json 2>&1 | tr -d '\\n')\"\n\
             echo \"alarms $(etcdctl alarm list 2>&1 | tr '\\n' ' ')\"\n",
            etcdctl::environment(node.ip)
        ),
    };
    format!(
        "df -P -B1 / /var/lib/etcd 2>/dev/null | sed -n '2,$s/^/df /p' | sort -u\n{etcd}{}echo \"generation-id $({HAS_GENERATION_ID})\"\necho end\n",
        node_memory::QUERY
    )
}

/// Parses a node's answer. Without its last line it is truncated.
fn read(text: &str, node: &NodePlan) -> NodeFacts {
    let mut facts = NodeFacts::default();
    if text.lines().last() != Some("end") {
        facts.silent = Some("the node's answer is truncated".to_owned());
        return facts;
    }
    facts.memory = Memory::parse(text);
    let mut alarms = None;
    let mut size = None;
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("df ") {
            let words: Vec<&str> = rest.split_whitespace().collect();
            // file system, size, used, available, capacity, mount point
            if let [_, all, used, .., at] = words.as_slice()
                && let (Ok(all), Ok(used)) = (all.parse(), used.parse())
            {
                facts.disks.push(((*at).to_owned(), all, used));
            }
        } else if let Some(rest) = line.strip_prefix("status ") {
            let shortened = |_| rest.chars().take(160).collect::<String>();
            size = Some(parse_status(rest).map(|status| status.db_bytes.unsigned_abs()).map_err(shortened));
        } else if let Some(rest) = line.strip_prefix("generation-id ") {
            facts.generation_id = rest == "yes";
        } else if let Some(rest) = line.strip_prefix("alarms ") {
            alarms = Some(rest.trim().to_owned());
        }
    }
    if node.role == Role::Controller {
        let none = || Err("no answer from etcd".to_owned());
        facts.etcd = Some(size.unwrap_or_else(none).map(|size| (size, alarms.unwrap_or_default())));
    }
    facts
}
