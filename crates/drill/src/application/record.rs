//! Everything that was observed during one run. The verdict and all reports are computed from it.

use super::lost_writes::History;
use crate::model::clock::At;
use crate::model::drill::Drill;
use crate::model::injector::Environment;
use crate::model::record::{ClaimCheck, Note};
use crate::model::script_actions::Act;
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Record {
    pub run: String,
    pub drill: Drill,
    pub seed: u64,
    /// A run without faults and commands.
    pub is_control: bool,
    pub environment: Environment,
    pub nodes: Vec<NodeName>,
    /// The end of the baseline.
    pub began: At,
    /// The last repair or command. For a power cut, that is the moment of switching on.
    pub repaired: At,
    /// When probes and writes stopped.
    pub ended: At,
    pub steps: Vec<StepRecord>,
    /// The attempts of each probe of the drill, in order.
    pub probes: Vec<Vec<Attempt>>,
    pub history: History,
    /// The client crashed, printed nonsense, or did not answer a `read`.
    pub client_error: Option<String>,
    /// One for each change.
    pub frames: Vec<Frame>,
    /// Kubernetes' events about the application's namespace and the nodes.
    pub events: Vec<Note>,
    /// `POD/CONTAINER` → its last lines.
    pub logs: BTreeMap<String, Vec<String>>,
    /// Why the timeline did not run to its end.
    pub aborted: Option<String>,
}

impl Record {
    pub fn new(run: &str, drill: &Drill, environment: Environment) -> Record {
        Record {
            run: run.to_owned(),
            drill: drill.clone(),
            seed: 0,
            is_control: false,
            environment,
            nodes: Vec::new(),
            began: At::ZERO,
            repaired: At::ZERO,
            ended: At::ZERO,
            steps: Vec::new(),
            probes: vec![Vec::new(); drill.probes.len()],
            history: History::default(),
            client_error: None,
            frames: Vec::new(),
            events: Vec::new(),
            logs: BTreeMap::new(),
            aborted: None,
        }
    }
}

/// A fault or a command.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StepRecord {
    pub title: String,
    pub from: At,
    /// `None`: the run was aborted first.
    pub to: Option<At>,
    /// Empty for a command.
    pub acts: Vec<Act>,
    pub proofs: Vec<ClaimCheck>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Attempt {
    pub sent: At,
    pub ended: At,
    pub error: Option<String>,
}

/// What the API reported from `at` on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Frame {
    pub at: At,
    pub not_ready_nodes: Vec<NodeName>,
    pub pods: Vec<PodState>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PodState {
    pub name: String,
    pub uid: String,
    /// Empty until it is scheduled.
    pub node: String,
    pub ready: bool,
    /// It has neither ended, nor is it being deleted.
    pub active: bool,
    /// As in `kubectl get pods`.
    pub status: String,
    pub restarts: i32,
}
