//! The state of a cluster that `ktcw-vm top` shows, and descriptions of its changes.

use jiff::Timestamp;
use ktcw_adapters::etcd::current_leader;
use ktcw_adapters::kube::objects::vip_holder;
use ktcw_engine::observe::node_memory::Memory;
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of events that are kept.
const EVENTS: usize = 100;
/// What is held besides leases.
const ADDRESS: &str = "the API's address";

/// The latest answer of every source. They are polled independently, so the answers differ in age.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct State {
    /// The cluster's name.
    pub cluster: String,
    /// The API's virtual address.
    pub vip: String,
    /// By the host's clock. [`State::after`] gives this time to new events.
    pub at: Timestamp,
    /// In the order of the plan.
    pub nodes: Vec<Node>,
    /// Lease name → holder; `None`: no holder, or no answer from the API. Empty before the first poll.
    pub leases: BTreeMap<String, Option<String>>,
    /// Last known holders of the leases and the VIP, because they have no holder for some time after one dies.
    #[serde(skip)]
    pub held: BTreeMap<String, String>,
    /// Active faults of drills, and the open lab.
    pub open: Vec<String>,
    /// The last 100 changes, each with the time at which it was noticed, the oldest first.
    pub events: VecDeque<(Timestamp, String)>,
}

/// The answer of a source, if any.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reading<T> {
    /// Not polled yet, or the VM does not run.
    #[default]
    NotPolled,
    /// The answer to the last poll.
    Value(T),
    /// The last poll failed or timed out.
    NoAnswer,
}

impl<T> Reading<T> {
    /// The answer, for callers that need not know why there is none.
    pub fn value(&self) -> Option<&T> {
        match self {
            Reading::Value(answer) => Some(answer),
            _ => None,
        }
    }
}

/// Health of a node, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeHealth {
    /// The VM is not reported as running, a source reports a problem, or SSH, etcd or the API server does not answer.
    Unhealthy,
    /// Some source was not polled yet, or libvirt does not answer.
    Unknown,
    /// The VM runs, and its sources answer without a problem.
    Healthy,
}

/// The latest answers about one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Node {
    /// The node's name, as commands accept it.
    pub name: String,
    /// Whether the plan gives it an etcd member.
    pub member: bool,
    /// Whether the plan gives it an API server.
    pub control_plane: bool,
    /// State of the VM; empty: not known yet; `?`: libvirt does not answer.
    pub vm: String,
    /// Unit → systemd's state.
    pub units: Reading<BTreeMap<String, String>>,
    /// Whether it has the API's virtual address. Also `false` if SSH does not answer.
    pub holds_vip: bool,
    /// As the guest sees it; `None`: it has not been read over SSH, or the last poll failed.
    pub memory: Option<Memory>,
    /// Never polled on a worker.
    pub etcd: Reading<Etcd>,
    /// API server: response time of a ready one in milliseconds of cluster time, or its error.
    pub api: Reading<Result<u64, String>>,
    /// Workers: the Ready condition.
    pub ready: Reading<bool>,
}

/// What an etcd member says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Etcd {
    /// Whether it considers itself the leader. After a partition, an old leader may do so for a moment too.
    pub leads: bool,
    /// Whether it receives the log without having a vote.
    pub learner: bool,
    /// Whether it knows a leader.
    pub follows: bool,
    /// The Raft term that it reports. Each election starts a higher one.
    pub term: u64,
    /// The index of the last Raft entry that it knows to be committed.
    pub index: u64,
    /// The size of its database file, including free pages.
    pub db_bytes: i64,
    /// The problems that it reports, including the alarms of all members.
    pub errors: Vec<String>,
}

impl Node {
    /// Whether libvirt reports its VM as running. `false` if the state is unknown.
    pub fn runs(&self) -> bool {
        self.vm == "running"
    }

    /// Clears everything that is unknown while the VM does not run.
    pub fn clear_readings(&mut self) {
        self.units = Reading::NotPolled;
        self.holds_vip = false;
        self.memory = None;
        self.etcd = Reading::NotPolled;
        self.api = Reading::NotPolled;
        self.ready = Reading::NotPolled;
    }

    /// Overall health: the worst of all sources.
    pub fn health(&self) -> NodeHealth {
        let graded = |unwell: bool, unknown: bool| match (unwell, unknown) {
            (true, _) => NodeHealth::Unhealthy,
            (_, true) => NodeHealth::Unknown,
            _ => NodeHealth::Healthy,
        };
        let vm = match self.vm.as_str() {
            "running" => NodeHealth::Healthy,
            "" | "?" => NodeHealth::Unknown,
            _ => return NodeHealth::Unhealthy,
        };
        let etcd = match &self.etcd {
            Reading::Value(etcd) => graded(!(etcd.errors.is_empty() && (etcd.learner || etcd.leads || etcd.follows)), false),
            etcd => graded(*etcd == Reading::NoAnswer, self.member),
        };
        let api = match &self.api {
            Reading::Value(answer) => graded(answer.is_err(), false),
            api => graded(*api == Reading::NoAnswer, self.control_plane),
        };
        // Only workers have a Ready condition.
        let ready = match &self.ready {
            Reading::Value(ready) => graded(!ready, false),
            ready => graded(false, *ready == Reading::NoAnswer || !self.member),
        };
        let units = match &self.units {
            Reading::Value(units) => graded(units.values().any(|state| state != "active"), false),
            units => graded(*units == Reading::NoAnswer, true),
        };
        [vm, etcd, api, ready, units].into_iter().min().unwrap_or(NodeHealth::Unknown)
    }

    /// Role of its etcd member.
    pub fn role(&self) -> &'static str {
        match (&self.etcd, self.member) {
            (_, false) => "",
            (Reading::NotPolled, _) => "-",
            (Reading::NoAnswer, _) => "silent",
            (Reading::Value(etcd), _) if etcd.learner => "learner",
            (Reading::Value(etcd), _) if etcd.leads => "LEADER",
            (Reading::Value(etcd), _) if etcd.follows => "follower",
            (Reading::Value(_), _) => "no leader",
        }
    }
}

impl State {
    /// Number of raft entries by which a member lags behind the most advanced one.
    pub fn lag(&self, node: &Node) -> Option<u64> {
        let furthest = self.nodes.iter().filter_map(|node| node.etcd.value()).map(|etcd| etcd.index).max()?;
        Some(furthest.saturating_sub(node.etcd.value()?.index))
    }

    pub(crate) fn leader(&self) -> Option<&Node> {
        current_leader(self.nodes.iter().filter_map(|node| Some((node, node.etcd.value().filter(|etcd| etcd.leads)?.term))))
    }

    /// The node that has the VIP, or the first of several during a partition. For `None`, see [`State::vip_is_known`].
    pub fn vip_holder(&self) -> Option<&str> {
        vip_holder(self.nodes.iter().map(|node| (node.name.as_str(), node.holds_vip)))
    }

    /// Whether all VMs that could have the VIP have been polled.
    pub fn vip_is_known(&self) -> bool {
        self.nodes.iter().filter(|node| node.control_plane && node.runs()).all(|node| node.units != Reading::NotPolled)
    }

    /// Present holders of the VIP and the leases, as far as known.
    fn holders(&self) -> impl Iterator<Item = (&str, &str)> {
        let leases = self.leases.iter().filter_map(|(lease, holder)| Some((lease.as_str(), holder.as_deref()?)));
        self.vip_holder().map(|holder| (ADDRESS, holder)).into_iter().chain(leases)
    }

    /// Present holders, or the last known ones if there is none now.
    fn last_holders(&self) -> BTreeMap<String, String> {
        let mut all = self.held.clone();
        all.extend(self.holders().map(|(what, holder)| (what.to_owned(), holder.to_owned())));
        all
    }

    /// Continues the event list of `before` with the changes since then.
    pub fn after(mut self, before: &State) -> State {
        self.held = before.last_holders();
        self.events = before.events.clone();
        for change in changes(before, &self) {
            self.events.push_back((self.at, change));
        }
        while self.events.len() > EVENTS {
            self.events.pop_front();
        }
        self
    }
}

/// Describes all changes. A value that was unknown before has not changed.
pub fn changes(before: &State, now: &State) -> Vec<String> {
    let mut message = Vec::new();
    let (old, new) = (before.leader(), now.leader());
    let term = |node: &Node| node.etcd.value().map_or(0, |etcd| etcd.term);
    match (old, new) {
        (Some(old), Some(new)) if old.name != new.name => {
            message.push(format!("etcd: {} leads in term {}, previously {}", new.name, term(new), old.name))
        }
        (Some(old), Some(new)) if term(old) != term(new) => {
            message.push(format!("etcd: {} leads again, in term {}", new.name, term(new)))
        }
        (Some(old), None) => message.push(format!("etcd: no leader (previously {})", old.name)),
        (None, Some(new)) if before.nodes.iter().any(|node| node.etcd != Reading::NotPolled) => {
            message.push(format!("etcd: {} leads in term {}", new.name, term(new)));
        }
        _ => {}
    }
    for now in &now.nodes {
        let Some(before) = before.nodes.iter().find(|node| node.name == now.name) else { continue };
        message.extend(node_changes(before, now));
    }
    let last = before.last_holders();
    for (what, new) in now.holders() {
        match last.get(what) {
            Some(old) if old != new && what == ADDRESS => message.push(format!("{ADDRESS} is on {new}, previously on {old}")),
            Some(old) if old != new => message.push(format!("{what}: {new} leads, previously {old}")),
            _ => {}
        }
    }
    message.extend(now.open.iter().filter(|open| !before.open.contains(open)).map(|open| format!("active: {open}")));
    message.extend(before.open.iter().filter(|open| !now.open.contains(open)).map(|open| format!("over: {open}")));
    message
}

fn node_changes(before: &Node, now: &Node) -> Vec<String> {
    let mut message = Vec::new();
    let name = &now.name;
    if before.vm != now.vm && !before.vm.is_empty() {
        message.push(format!("{name}: the VM is {}, previously {}", now.vm, before.vm));
    }
    match (&before.etcd, &now.etcd) {
        (Reading::Value(_), Reading::NoAnswer) => message.push(format!("{name}: etcd does not answer")),
        (Reading::NoAnswer, Reading::Value(_)) => message.push(format!("{name}: etcd answers again")),
        (Reading::Value(before), Reading::Value(now)) => {
            message.extend(
                now.errors.iter().filter(|error| !before.errors.contains(error)).map(|error| format!("{name}: etcd: {error}")),
            );
        }
        _ => {}
    }
    let up = |api: &Reading<Result<u64, String>>| match api {
        Reading::NotPolled => None,
        Reading::NoAnswer => Some(false),
        Reading::Value(answer) => Some(answer.is_ok()),
    };
    match (up(&before.api), up(&now.api)) {
        (Some(true), Some(false)) => message.push(format!("{name}: the API server is not ready")),
        (Some(false), Some(true)) => message.push(format!("{name}: the API server is ready")),
        _ => {}
    }
    if let (Some(was), Some(is)) = (before.ready.value(), now.ready.value())
        && was != is
    {
        message.push(format!("{name}: the node is {}Ready", if *is { "" } else { "not " }));
    }
    if let (Some(before), Some(now)) = (before.units.value(), now.units.value()) {
        for (unit, state) in now {
            if let Some(old) = before.get(unit)
                && old != state
            {
                message.push(format!("{name}: {unit} is {state}, previously {old}"));
            }
        }
    }
    message
}
