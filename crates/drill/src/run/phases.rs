//! The state of a run, shared by all its phases.

use crate::model::clock::Clock;
use crate::model::drill::Drill;
use crate::model::injector::{FaultLog, Injector, Pending};
use crate::model::kube::KubeLoad;
use crate::model::record::{Baseline, FinalState, Marks, Note, Record};
use crate::model::script_actions::Act;
use crate::model::target::Chosen;
use crate::run::etcd::EtcdCluster;
use crate::run::final_state::{PROBE_KEYS, WARM_KEYS};
use crate::run::load::Load;
use crate::run::options::{Options, Stage};
use crate::run::precheck::Prechecked;
use crate::run::telemetry::Telemetry;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub fn names(chosen: &Chosen) -> String {
    let names: Vec<String> = chosen.nodes.iter().map(|node| node.to_string()).collect();
    names.join(", ")
}

/// Tasks that run in the background during a drill.
pub struct Running {
    pub load: Load,
    pub telemetry: Telemetry,
    pub kube: Option<KubeLoad>,
}

pub struct Phases<'a> {
    pub etcd_cluster: EtcdCluster,
    pub injector: &'a dyn Injector,
    pub log: &'a dyn FaultLog,
    pub options: &'a Options,
    pub clock: Clock,
    pub prefix: String,
    pub warm: String,
    pub record: Record,
    pub running: Option<Running>,
    /// The cluster may have been changed, so it needs a repair.
    pub prepared: bool,
    /// Median latency of single writes, measured before the load starts.
    pub median: Duration,
    pub notes: Arc<Mutex<Vec<Note>>>,
}

impl<'a> Phases<'a> {
    pub fn new(
        drill: &Drill,
        etcd_cluster: &EtcdCluster,
        injector: &'a dyn Injector,
        log: &'a dyn FaultLog,
        options: &'a Options,
        found: Prechecked,
    ) -> Phases<'a> {
        let Prechecked { view, chosen, script } = found;
        let record = Record {
            ktcw_vm: env!("CARGO_PKG_VERSION").to_owned(),
            run: options.run.clone(),
            started: options.started.to_string(),
            drill: drill.clone(),
            seed: options.seed,
            chosen,
            script,
            environment: etcd_cluster.environment.clone(),
            members: etcd_cluster.members.clone(),
            before: view,
            incarnations: vec![],
            processes: Err("not read".to_owned()),
            baseline: Baseline::default(),
            marks: Marks::default(),
            notes: vec![],
            looked: vec![],
            ops: vec![],
            samples: vec![],
            watches: vec![],
            restored: None,
            kube: None,
            kube_back: None,
            upgrade: None,
            after: FinalState::default(),
            stalls: vec![],
            unmet: None,
            aborted: None,
        };
        Phases {
            etcd_cluster: etcd_cluster.clone(),
            injector,
            log,
            options,
            clock: Clock::start(),
            prefix: format!("{PROBE_KEYS}{}/", options.run),
            warm: format!("{WARM_KEYS}{}", options.run),
            record,
            running: None,
            prepared: false,
            median: Duration::ZERO,
            notes: Arc::default(),
        }
    }

    /// Reports progress that belongs to no particular stage.
    pub fn report_progress(&self, text: &str) {
        self.report_stage(Stage::Other, text);
    }

    /// Reports that an act begins.
    pub fn report_act(&self, act: &Act) {
        self.report_stage(Stage::Act(act.clone()), &act.to_string());
    }

    /// Reports progress to the user and notes it in the record.
    pub fn report_stage(&self, stage: Stage, text: &str) {
        (self.options.progress)(stage, text);
        let note = Note { at: self.clock.now(), text: text.to_owned() };
        self.notes.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).push(note);
    }

    /// The journal entry that lets another process repair this run.
    pub fn pending(&self) -> Pending {
        let script = &self.record.script;
        Pending {
            run: self.record.run.clone(),
            drill: self.record.drill.name.clone(),
            repair: script.repair.clone(),
            tidy: script.tidy.clone(),
        }
    }
}
