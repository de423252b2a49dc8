//! What the nodes have answered, as plain data. `observe` collects it, and the checks judge it.

use crate::https::exec::ExecResult;
use crate::https::{BatchReply, Replies};
use crate::sections::Sections;
use jiff::Timestamp;
use ktcw_adapters::ssh::clock::ClockOffset;
use ktcw_adapters::ssh::systemd::Units;
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;

/// The output of the probe script, or why there is none.
pub type Answer = Result<Sections, String>;

/// The unit that synchronizes a node's clock. It is not in the plan, but is queried together with the plan's units.
pub(super) const TIME_DAEMON: &str = "systemd-timesyncd.service";

/// The unit that is active once the node has booted. It is queried together with the plan's units.
pub(super) const BOOTED: &str = "multi-user.target";

/// The SSH connection to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SshLink {
    /// The node has the pinned key and has accepted the login.
    Up,
    /// The host key differs from the pinned one.
    HostKey {
        /// The server's `IP:PORT`.
        addr: String,
        /// The fingerprint (`SHA256:…`) of the key that the server presented.
        seen: String,
        /// The fingerprint of the expected key.
        pinned: String,
    },
    /// The connection failed for another reason. Holds the error message.
    Down(String),
}

/// The answers of one node.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeAnswers {
    /// Whether SSH has reached the node, which all other answers depend on.
    pub link: SshLink,
    /// The offset of its clock from the host's, or why it was not measured.
    pub clock: Result<ClockOffset, String>,
    /// The sections that the probe script has printed, or why there are none.
    pub probe: Answer,
    /// The state of the plan's units, `TIME_DAEMON`, `BOOTED` and all failed units.
    pub units: Result<Units, String>,
    /// When the node was queried, by the host's clock.
    pub asked: Timestamp,
    /// The replies to its HTTPS requests, by topic (`requests`).
    pub answers: BTreeMap<&'static str, BatchReply>,
}

/// The answers of a smoke-test pod.
#[derive(Debug, Clone, PartialEq)]
pub struct PodAnswers {
    /// The control plane node whose API server was used.
    pub via: NodeName,
    /// The pod's name, without its namespace.
    pub pod: String,
    /// The replies to the requests for its log and its web page.
    pub log: BatchReply,
    /// The result of the tests inside the pod. An error means that the request could not be sent from `via`.
    pub exec: Result<ExecResult, String>,
}

/// One attempt to compare the data of the etcd members.
#[derive(Debug, Clone, PartialEq)]
pub struct HashRound {
    /// The revision up to which each member has hashed its data.
    pub revision: i64,
    /// The hash and the status of each member, by its node.
    pub answers: BTreeMap<NodeName, BatchReply>,
}

/// All data that one run of `verify` has collected.
#[derive(Debug, Clone, PartialEq)]
pub struct Observed {
    /// A text that is unique for this run. It marks the sections of the probe output, and is the value written to etcd.
    pub token: String,
    /// The answers of each checked node, with an entry also for one that was not reached.
    pub nodes: BTreeMap<NodeName, NodeAnswers>,
    /// The attempts to compare the data of the etcd members. The last one counts.
    pub rounds: Vec<HashRound>,
    /// The answers of the smoke-test pods, by their worker.
    pub pods: BTreeMap<NodeName, PodAnswers>,
    /// The leases after a resume. This is `None` if no VM was resumed.
    pub resumed: Option<Resumed>,
    /// When all VMs were restored from a memory image, if they were.
    pub restored: Option<Timestamp>,
}

/// Recent events. Some checks only accept data that is newer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Since {
    /// The leaders must have renewed their leases after this.
    pub leases: Option<Timestamp>,
    /// All VMs were restored from a memory image at this time. Every kernel must have booted or reseeded its random numbers since.
    pub restored: Option<Timestamp>,
}

impl Since {
    /// VMs were resumed, or their data was replaced.
    pub fn resumed(at: Timestamp) -> Since {
        Since { leases: Some(at), restored: None }
    }
    /// All VMs were restored from a memory image, which also counts as being resumed.
    pub fn restored(at: Timestamp) -> Since {
        Since { leases: Some(at), restored: Some(at) }
    }
}

/// The leader leases after VMs were resumed. Their clocks jump, and a leader that finds its renewal deadline passed exits a moment
/// later. Only a lease renewed since then proves that its holder keeps running.
#[derive(Debug, Clone, PartialEq)]
pub struct Resumed {
    pub(crate) since: Timestamp,
    /// This is `None` if the leases were not renewed in time.
    pub(crate) leases: Option<RenewedLeases>,
}

/// The first answer in which both leases were renewed.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RenewedLeases {
    /// The control plane node that has answered.
    pub via: NodeName,
    /// When the request was sent, by the host's clock.
    pub asked: Timestamp,
    pub replies: Replies,
}

impl Observed {
    /// The sections that the probe script has printed on a node.
    ///
    /// # Errors
    /// The reason, as text for the user, if the node was not checked or the script gave no result.
    pub fn probe(&self, node: &NodeName) -> Result<&Sections, String> {
        match self.nodes.get(node) {
            Some(seen) => seen.probe.as_ref().map_err(Clone::clone),
            None => Err("the node was not checked".to_owned()),
        }
    }

    /// The replies to a node's HTTPS requests about a topic, or why it could not send them.
    pub(crate) fn answers(&self, node: &NodeName, topic: &str) -> Result<&Replies, String> {
        let seen = self.nodes.get(node).ok_or("the node was not checked")?;
        match (seen.answers.get(topic), &seen.probe) {
            (Some(answer), _) => answer.as_ref().map_err(Clone::clone),
            (None, Err(why)) => Err(why.clone()),
            (None, Ok(_)) => Err("not tested on this node".to_owned()),
        }
    }
}
