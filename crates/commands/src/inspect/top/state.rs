//! The state of a cluster that `ktcw-vm top` shows, and descriptions of its changes.

use jiff::Timestamp;
use ktcw_adapters::etcd::current_leader;
use ktcw_adapters::kube::objects::vip_holder;
use ktcw_engine::observe::headline::Headline;
use ktcw_engine::observe::node_memory::Memory;
use ktcw_engine::power::state::word;
use ktcw_fault::model::fault_log::Pending;
use ktcw_model::cluster_time;
use ktcw_model::host::DomainState;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::Role;
use serde::{Serialize, Serializer};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;

/// The maximum number of events that are kept.
const EVENTS: usize = 100;
/// The name of the VIP among the things that a node can hold.
const ADDRESS: &str = "the API's address";

/// The latest answer of every source. They are polled independently, so the answers differ in age.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct State {
    /// The cluster's name.
    pub cluster: String,
    /// etcd's quorum, and what still works. There is none until each source that decides it has been polled.
    pub quorum: Option<Headline>,
    /// The API's virtual address.
    pub vip: String,
    /// The time of this state, by the host's clock. [`State::after`] gives this time to new events.
    pub at: Timestamp,
    /// The nodes, in the order of the plan.
    pub nodes: Vec<Node>,
    /// The holder of each lease, or `None` if it has none or the API did not answer. The map is empty before the first poll.
    pub leases: BTreeMap<String, Option<String>>,
    /// The last known holders of the leases and the VIP, because they have no holder for some time after one dies.
    #[serde(skip)]
    pub held: BTreeMap<String, String>,
    /// The time without a leader, while it lasts.
    #[serde(skip)]
    pub vacancy: Option<Vacancy>,
    /// The active faults of drills, and the open lab.
    pub open: Vec<String>,
    /// The records of those faults.
    #[serde(skip)]
    pub faults: Vec<Pending>,
    /// How the shop of the open lab is doing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shop: Option<String>,
    /// What is wrong with etcd's membership.
    pub etcd_problems: Vec<String>,
    /// The last 100 changes, each with the time at which it was noticed, the oldest first.
    pub events: VecDeque<(Timestamp, String)>,
}

/// A time in which no member says that it leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vacancy {
    since: Timestamp,
    /// The term of the last leader.
    term: u64,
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

    /// A source that does not answer is unhealthy, and one that was not polled is unknown.
    fn health(&self, is_good: fn(&T) -> bool) -> NodeHealth {
        match self {
            Reading::NotPolled => NodeHealth::Unknown,
            Reading::Value(answer) if is_good(answer) => NodeHealth::Healthy,
            Reading::Value(_) | Reading::NoAnswer => NodeHealth::Unhealthy,
        }
    }
}

/// What libvirt says about a VM. JSON has it as the text that is displayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VmReading {
    /// libvirt has not been asked yet.
    NotPolled,
    /// libvirt does not answer.
    NoAnswer,
    /// libvirt has no such VM.
    Missing,
    /// libvirt has the VM in this state.
    State(DomainState),
}

impl fmt::Display for VmReading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            VmReading::NotPolled => "",
            VmReading::NoAnswer => "?",
            VmReading::Missing => word(None),
            VmReading::State(state) => word(Some(*state)),
        })
    }
}

impl Serialize for VmReading {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The health of a node. The variants are ordered from worst to best.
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
    /// The state of its VM.
    pub vm: VmReading,
    /// The state of each systemd unit, by its name.
    pub units: Reading<BTreeMap<String, String>>,
    /// Whether it has the API's virtual address. Also `false` if SSH does not answer.
    pub holds_vip: bool,
    /// Its memory as the guest sees it. This is `None` before the first poll over SSH, and after one that failed.
    pub memory: Option<Memory>,
    /// What its etcd member says. This is never polled on a worker.
    pub etcd: Reading<Etcd>,
    /// The response time of its API server in milliseconds of cluster time, or the error if that is not ready.
    pub api: Reading<Result<u64, String>>,
    /// Whether its Node is Ready. This is polled only if it has a kubelet.
    pub ready: Reading<bool>,
}

/// What an etcd member says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Etcd {
    /// Whether it considers itself the leader. After a partition, an old leader may do so for a moment too.
    pub leads: bool,
    /// Whether it receives the log without having a vote.
    pub learner: bool,
    /// Whether it belongs to another cluster than ours.
    pub foreign: bool,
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

impl Etcd {
    /// Its errors, without the one that only says that it has no leader.
    pub fn alarms(&self) -> impl Iterator<Item = &String> {
        self.errors.iter().filter(|error| !error.ends_with("no leader"))
    }
}

impl Node {
    fn unpolled(node: &NodePlan) -> Node {
        Node {
            name: node.name.to_string(),
            member: node.role == Role::Controller,
            control_plane: node.control_plane,
            vm: VmReading::NotPolled,
            units: Reading::NotPolled,
            holds_vip: false,
            memory: None,
            etcd: Reading::NotPolled,
            api: Reading::NotPolled,
            ready: Reading::NotPolled,
        }
    }

    /// The term of its etcd member, or 0 without an answer.
    pub fn term(&self) -> u64 {
        self.etcd.value().map_or(0, |etcd| etcd.term)
    }

    /// Whether its etcd member and its API server may run, and have not been asked yet.
    pub(super) fn awaits_first_poll(&self) -> bool {
        let is_unasked =
            (self.member && self.etcd == Reading::NotPolled) || (self.control_plane && self.api == Reading::NotPolled);
        is_unasked && (self.runs() || self.vm == VmReading::NotPolled)
    }

    /// Whether libvirt reports its VM as running. `false` if the state is unknown.
    pub fn runs(&self) -> bool {
        self.vm == VmReading::State(DomainState::Running)
    }

    /// Whether libvirt reports its VM as off, paused or missing. `false` if the state is unknown.
    pub fn is_known_not_to_run(&self) -> bool {
        !matches!(
            self.vm,
            VmReading::NotPolled | VmReading::NoAnswer | VmReading::State(DomainState::Running | DomainState::Unknown)
        )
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

    /// The worst health that any source shows. A source that the node does not have, such as etcd on a worker, counts as healthy.
    pub fn health(&self) -> NodeHealth {
        let vm = match self.vm {
            VmReading::State(DomainState::Running) => NodeHealth::Healthy,
            VmReading::NotPolled | VmReading::NoAnswer => NodeHealth::Unknown,
            _ => NodeHealth::Unhealthy,
        };
        let etcd = match &self.etcd {
            Reading::NotPolled if !self.member => NodeHealth::Healthy,
            etcd => etcd.health(|etcd| etcd.errors.is_empty() && !etcd.foreign && (etcd.learner || etcd.leads || etcd.follows)),
        };
        let api = match &self.api {
            Reading::NotPolled if !self.control_plane => NodeHealth::Healthy,
            api => api.health(Result::is_ok),
        };
        let ready = match &self.ready {
            // Only workers must have a Ready condition.
            Reading::NotPolled if self.member => NodeHealth::Healthy,
            // It is the API that has not answered, and not this node.
            Reading::NoAnswer => NodeHealth::Unknown,
            ready => ready.health(|is_ready| *is_ready),
        };
        let units = self.units.health(|units| units.values().all(|state| state == "active"));
        vm.min(etcd).min(api).min(ready).min(units)
    }

    /// What its etcd member says, unless that is about another cluster.
    fn our_etcd(&self) -> Option<&Etcd> {
        self.etcd.value().filter(|etcd| !etcd.foreign)
    }

    /// The role of its etcd member, or `None` if it has no member.
    pub fn role(&self) -> Option<MemberRole> {
        self.member.then_some(match &self.etcd {
            Reading::NotPolled => MemberRole::NotPolled,
            Reading::NoAnswer => MemberRole::Silent,
            Reading::Value(etcd) if etcd.foreign => MemberRole::Foreign,
            Reading::Value(etcd) if etcd.learner => MemberRole::Learner,
            Reading::Value(etcd) if etcd.leads => MemberRole::Leader,
            Reading::Value(etcd) if etcd.follows => MemberRole::Follower,
            Reading::Value(_) => MemberRole::Leaderless,
        })
    }
}

/// What an etcd member does in its cluster, as far as is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    /// It has not been asked.
    NotPolled,
    /// It does not answer.
    Silent,
    /// It belongs to another cluster.
    Foreign,
    /// It has no vote yet.
    Learner,
    /// It leads the cluster.
    Leader,
    /// It follows a leader.
    Follower,
    /// It knows no leader.
    Leaderless,
}

impl State {
    /// The state before any source has answered.
    pub fn unpolled(plan: &Plan) -> State {
        State {
            cluster: plan.cluster.to_string(),
            quorum: None,
            vip: plan.network.vip.to_string(),
            at: Timestamp::now(),
            nodes: plan.nodes.iter().map(Node::unpolled).collect(),
            leases: BTreeMap::new(),
            held: BTreeMap::new(),
            vacancy: None,
            open: vec![],
            faults: vec![],
            shop: None,
            etcd_problems: vec![],
            events: VecDeque::new(),
        }
    }

    /// Whether any API server is ready.
    pub fn api_answers(&self) -> bool {
        self.nodes.iter().any(|node| node.api.value().is_some_and(Result::is_ok))
    }

    /// The number of Raft entries by which a member lags behind the most advanced one.
    pub fn lag(&self, node: &Node) -> Option<u64> {
        let furthest = self.nodes.iter().filter_map(Node::our_etcd).map(|etcd| etcd.index).max()?;
        Some(furthest.saturating_sub(node.our_etcd()?.index))
    }

    /// The member that leads in the highest term.
    pub fn leader(&self) -> Option<&Node> {
        current_leader(self.nodes.iter().filter_map(|node| Some((node, node.our_etcd().filter(|etcd| etcd.leads)?.term))))
    }

    /// The node that has the VIP, or the first of several during a partition. For `None`, see [`State::vip_is_known`].
    pub fn vip_holder(&self) -> Option<&str> {
        vip_holder(self.nodes.iter().map(|node| (node.name.as_str(), node.holds_vip)))
    }

    /// Whether all VMs that could have the VIP have been polled.
    pub fn vip_is_known(&self) -> bool {
        self.nodes.iter().filter(|node| node.control_plane && node.runs()).all(|node| node.units != Reading::NotPolled)
    }

    /// The present holders of the VIP and the leases, as far as known.
    fn holders(&self) -> impl Iterator<Item = (&str, &str)> {
        let leases = self.leases.iter().filter_map(|(lease, holder)| Some((lease.as_str(), holder.as_deref()?)));
        self.vip_holder().map(|holder| (ADDRESS, holder)).into_iter().chain(leases)
    }

    /// The present holders, or the last known ones if there is none now.
    fn last_holders(&self) -> BTreeMap<String, String> {
        let mut all = self.held.clone();
        all.extend(self.holders().map(|(what, holder)| (what.to_owned(), holder.to_owned())));
        all
    }

    /// Continues the event list of `before` with the changes since then.
    pub fn after(mut self, before: &State) -> State {
        self.held = before.last_holders();
        let begun = before.leader().map(|old| Vacancy { since: self.at, term: old.term() });
        self.vacancy = begun.or(before.vacancy).filter(|_| self.leader().is_none());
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
    let mut lines = Vec::from_iter(leader_change(before, now));
    for now in &now.nodes {
        let Some(before) = before.nodes.iter().find(|node| node.name == now.name) else { continue };
        lines.extend(node_changes(before, now));
    }
    let last = before.last_holders();
    for (what, new) in now.holders() {
        match last.get(what) {
            Some(old) if old != new && what == ADDRESS => lines.push(format!("{ADDRESS} has moved from {old} to {new}")),
            Some(old) if old != new => lines.push(format!("the active {what} is now on {new}")),
            _ => {}
        }
    }
    lines.extend(now.open.iter().filter(|open| !before.open.contains(open)).map(|open| format!("active: {open}")));
    lines.extend(before.open.iter().filter(|open| !now.open.contains(open)).map(|open| format!("over: {open}")));
    lines
}

/// Describes a change of the leader. Only a higher term proves an election. A leader may also have been silent for a while, or have come back with a snapshot.
pub fn leader_change(before: &State, now: &State) -> Option<String> {
    let Some(new) = now.leader() else {
        return before.leader().map(|old| format!("etcd has lost its leader {}", old.name));
    };
    let name = &new.name;
    let term = new.term();
    match (before.leader(), before.vacancy) {
        (Some(old), _) if old.name == *name && old.term() == term => None,
        (Some(old), _) if old.name == *name && old.term() < term => Some(format!("{name} was elected again, in term {term}")),
        (Some(old), _) if old.term() < term => Some(format!("{name} was elected in term {term}, in place of {}", old.name)),
        (None, Some(vacancy)) if vacancy.term < term => {
            let took = cluster_time::from_host(now.at.duration_since(vacancy.since).unsigned_abs());
            Some(format!("{name} was elected in term {term}, after {:.1} s without a leader", took.as_secs_f64()))
        }
        (None, None) if before.nodes.iter().all(|node| node.etcd == Reading::NotPolled) => None,
        _ => Some(format!("{name} leads in term {term}")),
    }
}

/// Whether the node's API server is ready, or `None` if it was not polled.
fn is_api_ready(node: &Node) -> Option<bool> {
    match &node.api {
        Reading::NotPolled => None,
        Reading::NoAnswer => Some(false),
        Reading::Value(answer) => Some(answer.is_ok()),
    }
}

/// Describes what has changed on one node between two states: its VM, etcd, the API server, its Ready condition and its units.
fn node_changes(before: &Node, now: &Node) -> Vec<String> {
    let mut lines = Vec::new();
    let name = &now.name;
    if before.vm != now.vm && before.vm != VmReading::NotPolled {
        lines.push(match now.vm {
            VmReading::NoAnswer => format!("libvirt does not say whether {name} runs"),
            vm => format!("{name} is {vm}"),
        });
    }
    match (&before.etcd, &now.etcd) {
        (Reading::Value(_), Reading::NoAnswer) => lines.push(format!("etcd on {name} does not answer")),
        (Reading::NoAnswer, Reading::Value(_)) => lines.push(format!("etcd on {name} answers again")),
        (Reading::Value(before), Reading::Value(now)) => {
            lines.extend((before.follows && !now.follows).then(|| format!("etcd on {name} knows no leader")));
            lines.extend(
                now.alarms()
                    .filter(|error| !before.errors.contains(error))
                    .map(|error| format!("etcd on {name} reports {error}")),
            );
        }
        _ => {}
    }
    match (is_api_ready(before), is_api_ready(now)) {
        (Some(true), Some(false)) => lines.push(format!("the API server on {name} is not ready")),
        (Some(false), Some(true)) => lines.push(format!("the API server on {name} is ready")),
        _ => {}
    }
    if let (Some(was), Some(is)) = (before.ready.value(), now.ready.value())
        && was != is
    {
        lines.push(format!("{name} is {}Ready", if *is { "" } else { "not " }));
    }
    if let (Some(before), Some(now)) = (before.units.value(), now.units.value()) {
        for (unit, state) in now {
            if let Some(old) = before.get(unit)
                && old != state
            {
                let verb = if state == "failed" { "has" } else { "is" };
                lines.push(format!("{} on {name} {verb} {state}", unit.trim_end_matches(".service")));
            }
        }
    }
    lines
}
