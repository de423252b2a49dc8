//! The one reader of a running cluster. `status`, `top`, `verify` and `doctor --running` present what it finds.
//! Each source has its own method, so that a source that does not answer delays no other.

use super::health;
use super::node_memory::Memory;
use crate::certs::stored::admin;
use crate::cluster::routes::route_of;
use crate::cluster::session::Session;
use crate::env::Env;
use crate::error::OpError;
use crate::power::state::Power;
use crate::records::restore::last_restore;
use jiff::Timestamp;
use ktcw_adapters::etcd::link::Link;
use ktcw_adapters::etcd::state::{Answer, Controller, EtcdState};
use ktcw_adapters::hosts::route::RouteConflict;
use ktcw_adapters::kube::objects::local_addresses;
use ktcw_adapters::kube::{Api, ApiError};
use ktcw_adapters::libvirt::{Host, blocking};
use ktcw_adapters::ssh::Guest;
use ktcw_adapters::ssh::clock::ClockOffset;
use ktcw_health::observe::observe_system;
use ktcw_health::observed::{NodeAnswers, SshLink};
use ktcw_health::{HealthReport, Since};
use ktcw_model::cluster_time::{self, Instant};
use ktcw_model::event::Events;
use ktcw_model::host::ObservedHost;
use ktcw_model::plan::{AddonPlan, Ca, ELECTIONS, NodePlan, lease_holder};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How long to wait for each answer, in cluster time. On a busy host a healthy VM may need several seconds.
pub const TIMEOUT: Duration = Duration::from_secs(12);

/// Without a quorum, an API server lets requests hang. It still gets this long, because it may be that only we cannot reach the members.
const API_TIMEOUT_WITHOUT_QUORUM: Duration = Duration::from_secs(1);

/// Waits for an answer of the API. Returns `None` soon after the members have shown that they have no quorum.
pub async fn unless_quorum_is_lost<T>(answer: impl Future<Output = T>, members: impl Future<Output = EtcdState>) -> Option<T> {
    let timeout = async {
        if !members.await.has_lost_quorum() {
            std::future::pending::<()>().await;
        }
        cluster_time::sleep(API_TIMEOUT_WITHOUT_QUORUM).await;
    };
    tokio::select! {
        answer = answer => Some(answer),
        () = timeout => None,
    }
}

/// Clients that read a cluster's state. It takes no lock, so it also works while another command changes the cluster.
pub struct Observer {
    /// The plan and keys at the time of `open`. They are not reloaded.
    pub session: Session,
    /// The administrator's client, with [`TIMEOUT`] for each request.
    pub api: Api,
    /// The SSH connections to the nodes.
    pub guests: Arc<dyn Guest>,
    host: OnceLock<Arc<dyn Host>>,
    members: BTreeMap<NodeName, Link>,
}

/// What a node's operating system reports.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct System {
    /// The state that systemd reports for each planned unit.
    pub units: BTreeMap<String, String>,
    /// Whether the virtual IP of the API servers is among the node's addresses.
    pub holds_vip: bool,
    /// How far its clock is from this computer's, or `None` if the clock could not be read.
    pub clock: Option<ClockOffset>,
    /// The node's memory, or `None` if its `/proc/meminfo` could not be parsed.
    pub memory: Option<Memory>,
    /// The usage of the node's file systems.
    pub disks: Vec<DiskUsage>,
    /// Whether its kernel reseeds its random numbers by itself after a restore.
    pub generation_id: bool,
}

/// How full a file system on a node is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskUsage {
    /// The mount point.
    pub mount: String,
    /// The size of the file system.
    pub total_bytes: u64,
    /// The part of it that is not free.
    pub used_bytes: u64,
}

impl DiskUsage {
    /// Parses a line with the mount point, the block size, the number of blocks, and the number of free blocks.
    fn parse(line: &str) -> Option<DiskUsage> {
        let mut words = line.split(' ');
        let mount = one_line(words.next()?);
        let block_size: u64 = words.next()?.parse().ok()?;
        let blocks: u64 = words.next()?.parse().ok()?;
        let free_blocks: u64 = words.next()?.parse().ok()?;
        let total_bytes = blocks.checked_mul(block_size)?;
        Some(DiskUsage { mount, total_bytes, used_bytes: blocks.checked_sub(free_blocks)? * block_size })
    }
}

impl Observer {
    /// Loads the cluster of `env`. Does not connect to anything yet.
    ///
    /// # Errors
    /// The errors of [`Session::open`]. `Kind::Failed` if the credentials for etcd, the API or SSH are missing or unusable.
    pub fn open(env: &Env) -> Result<Observer, OpError> {
        let session = Session::open(env)?;
        let tls = admin(&session.keyring, Ca::Etcd)?;
        let link = |node: &NodePlan| Link::new(&format!("https://{}:2379", node.ip), Some(&tls), TIMEOUT / 3, TIMEOUT / 2);
        let members = session.plan.controllers().map(|node| (node.name.clone(), link(node))).collect();
        Ok(Observer { api: session.api()?.within(TIMEOUT), guests: session.guests()?, host: OnceLock::new(), members, session })
    }

    /// The connection to each etcd member.
    pub fn links(&self) -> &BTreeMap<NodeName, Link> {
        &self.members
    }

    /// The cluster's libvirt, or those of its hosts that answer.
    ///
    /// # Errors
    /// The errors of [`Env::connect_to_reachable`]. Only a success is cached, so the next call tries again.
    pub fn host(&self) -> Result<Arc<dyn Host>, OpError> {
        if let Some(host) = self.host.get() {
            return Ok(host.clone());
        }
        let host = self.session.env.connect_to_reachable(&self.session.dir)?;
        Ok(self.host.get_or_init(|| host).clone())
    }

    /// The state of the VMs, and everything else that libvirt has.
    ///
    /// # Errors
    /// The errors of [`Self::host`], or libvirt cannot list its objects. An unreachable host of a fleet is no error: its VMs are `Unknown`.
    pub async fn vms(&self) -> Result<(Power, ObservedHost), OpError> {
        let host = self.host()?;
        let seen = blocking(move || host.observe()).await?;
        Ok((Power::of(&self.session.plan, &seen), seen))
    }

    /// Like [`Self::vms`], but quicker, because it leaves out networks and volumes.
    ///
    /// # Errors
    /// Those of [`Self::vms`].
    pub async fn power(&self) -> Result<(Power, ObservedHost), OpError> {
        let host = self.host()?;
        let seen = blocking(move || host.observe_domains()).await?;
        Ok((Power::of(&self.session.plan, &seen), seen))
    }

    /// Finds routes that send this computer's packets for the VMs elsewhere.
    pub async fn route_conflict(&self) -> Option<RouteConflict> {
        let Session { env, dir, plan, .. } = &self.session;
        route_of(env.libvirt.as_deref().or(dir.libvirt()).map(str::to_owned), plan.clone()).await
    }

    /// Asks the node's operating system over SSH. `timeout` is cluster time.
    ///
    /// # Errors
    /// A message for the user if SSH fails, the time runs out, or the answer is incomplete.
    pub async fn system(&self, node: &NodePlan, timeout: Duration) -> Result<System, String> {
        let plan = &self.session.plan;
        let seen = cluster_time::timeout(timeout, observe_system(plan, node, &*self.guests, &Timestamp::now)).await;
        let seen = seen.map_err(|_| format!("no answer within {}", cluster_time::describe(timeout)))?;
        System::read(seen, node, plan.network.vip)
    }

    /// Asks the node's etcd member for its status and its member list. Returns `None` if the node is not a member.
    pub async fn etcd(&self, node: &NodePlan) -> Option<Result<Answer, String>> {
        Some(self.members.get(&node.name)?.answer(TIMEOUT).await.map_err(|error| error.to_string()))
    }

    /// Puts the results of [`Self::etcd`] together. A controller without one counts as silent.
    pub fn etcd_state(&self, answer_of: impl Fn(&NodeName) -> Option<Result<Answer, String>>) -> EtcdState {
        let plan = &self.session.plan;
        let answer = |node: &NodePlan| answer_of(&node.name).unwrap_or_else(|| Err("not asked".to_owned()));
        Controller::nodes(plan).map(|node| (Controller::of(plan, node), answer(node))).collect()
    }

    /// The response time of the node's API server, in cluster time.
    ///
    /// # Errors
    /// The server cannot be reached, does not answer in time, or says that it is not ready.
    pub async fn api_server(&self, node: &NodePlan) -> Result<Duration, ApiError> {
        let sent = Instant::now();
        self.api.ready(node.ip).await.map(|()| sent.elapsed())
    }

    /// Whether the Node is Ready, or `None` if the API does not answer.
    pub async fn is_ready(&self, node: &NodePlan) -> Option<bool> {
        readiness(self.api.node_ready(&node.name).await)
    }

    /// Like `is_ready`, for all workloads of an add-on.
    pub async fn is_addon_ready(&self, addon: &AddonPlan) -> Option<bool> {
        readiness(self.api.addon_ready(addon, self.session.plan.kubelets().count() as u64).await)
    }

    /// Returns the node that holds each lease. The name is empty if there is no holder, and `None` if the API does not answer.
    pub async fn lease_holders(&self) -> BTreeMap<String, Option<String>> {
        let mut holders = BTreeMap::from(ELECTIONS.map(|name| (name.to_owned(), None)));
        for (name, lease) in self.api.leases().await.into_iter().flatten() {
            holders.insert(name.to_owned(), Some(one_line(lease_holder(&lease.holder_identity.unwrap_or_default()))));
        }
        holders
    }

    /// Reads what `system` reads from all nodes, sends requests from each of them, and judges the answers.
    ///
    /// # Errors
    /// `Kind::Failed` if the journal cannot be read. Failed checks and silent nodes are part of the report.
    pub async fn health_checks(&self) -> Result<HealthReport, OpError> {
        let Session { dir, plan, keyring, .. } = &self.session;
        let since = Since { leases: None, restored: last_restore(&dir.history()?) };
        Ok(health::run_checks_since(plan, keyring, &*self.guests, since, &Events::discard()).await)
    }
}

/// Turns the API's answer into ready, not ready, or unknown. An object that does not exist is not ready.
fn readiness(answer: Result<(), ApiError>) -> Option<bool> {
    match answer {
        Ok(()) => Some(true),
        Err(ApiError::NotYet { .. } | ApiError::Status { status: 404, .. }) => Some(false),
        Err(_) => None,
    }
}

impl System {
    /// Extracts the facts from a node's answer. Fails with a message for the user if the node is down or the answer is incomplete.
    fn read(seen: NodeAnswers, node: &NodePlan, vip: Ipv4Addr) -> Result<System, String> {
        if let SshLink::Down(why) = seen.link {
            return Err(why);
        }
        let probe = seen.probe?;
        let units = seen.units.unwrap_or_default();
        let state = |name: &String| one_line(units.get(name).map_or("unknown", |unit| &unit.active));
        Ok(System {
            units: node.units.iter().map(|name| (name.clone(), state(name))).collect(),
            holds_vip: local_addresses(probe.ok("addresses")?).contains(vip.to_string().as_str()),
            clock: seen.clock.ok(),
            memory: Memory::parse(&probe.ok("memory")?.replace("/proc/meminfo:", "")),
            disks: probe.get("disks")?.body.lines().filter_map(DiskUsage::parse).collect(),
            generation_id: probe.ok("generation-id")?.trim() == "yes",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::ssh::systemd::Unit;
    use ktcw_health::sections::Sections;
    use ktcw_model::plan::{Accel, samples};

    #[test]
    fn without_an_answer_from_the_api_readiness_is_unknown() {
        let refused = |status| readiness(Err(ApiError::Status { address: Ipv4Addr::LOCALHOST, status, body: String::new() }));
        assert_eq!([readiness(Ok(())), refused(404), refused(503)], [Some(true), Some(false), None]);
    }

    #[test]
    fn a_node_is_read_only_from_a_complete_answer_and_without_control_characters() {
        let plan = samples::plan("ktcw", 1, 0, Accel::Tcg);
        let node = &plan.nodes[0];
        let vip = plan.network.vip;
        let addresses = format!("|-- {vip}\n/32 host LOCAL");
        let sections =
            [("addresses", addresses.as_str()), ("memory", ""), ("disks", "/ 4096 10 3\n/odd 1 1 2"), ("generation-id", "yes")];
        let output = sections.map(|(name, body)| format!("@@t begin {name}\n{body}\n@@t end {name} 0\n")).concat();
        let read = |output: &str| {
            let unit =
                Unit { load: String::new(), active: "act\u{7}ive".to_owned(), sub: String::new(), since_us: 0, service: None };
            let seen = NodeAnswers {
                link: SshLink::Up,
                clock: Err(String::new()),
                probe: Ok(Sections::parse(output.as_bytes(), "t")),
                units: Ok([(node.units[0].clone(), unit)].into()),
                asked: Timestamp::UNIX_EPOCH,
                answers: BTreeMap::new(),
            };
            System::read(seen, node, vip)
        };
        let system = read(&output).expect("complete");
        assert!(system.holds_vip && system.generation_id);
        assert_eq!(system.disks, [DiskUsage { mount: "/".to_owned(), total_bytes: 40960, used_bytes: 28672 }]);
        assert_eq!([&system.units[&node.units[0]], &system.units[&node.units[1]]], ["active", "unknown"]);
        assert!((0..output.len()).all(|end| read(&output[..end]).is_err()));
    }
}
