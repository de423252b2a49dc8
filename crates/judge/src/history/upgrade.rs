//! An upgrade as a drill: the same load and checks, with the replacement of each node's programs as the fault.

use crate::file::application::Recovery;
use crate::file::drill::{Drill, Expect, Load};
use ktcw_fault::model::clock::{At, Gap};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::DurationExpr;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What the record of an upgrade has in addition to that of a drill.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeRecord {
    /// The finished steps.
    pub steps: Vec<TimedStep>,
    /// When a watch through the virtual address received events.
    pub watch_events: Vec<At>,
    /// How long the snapshot had suspended all VMs before the measurements began, in milliseconds. `None`: this run took no snapshot.
    pub suspended_ms: Option<u64>,
}

/// The upgrade of etcd or Kubernetes on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct TimedStep {
    pub what: String,
    pub time: Gap,
    /// The version that the running server reported afterwards.
    pub evidence: String,
}

/// The drill for an upgrade. It has no time limits: what is acceptable depends on the user's workloads.
pub fn drill(name: &str, title: String) -> Drill {
    Drill {
        name: name.to_owned(),
        id: String::new(),
        title,
        story: "The nodes change their versions one at a time. Meanwhile, test clients write to etcd and use the Kubernetes API."
            .to_owned(),
        fault: Some(Fault::Upgrade {}),
        target: Some(FaultTarget::Everything),
        // Much slower than in a drill, because this load competes with starting servers for minutes. The writers take turns, so
        // a cluster of three still gets ten writes a second.
        load: Load { interval_ms: 400, api: true, ..Load::default() },
        hold: Some(DurationExpr::seconds(1.0)),
        rounds: 1,
        logs: true,
        expect: Expect::default(),
        min_members: 1,
        min_control_planes: 1,
        min_workers: 0,
        probes: Vec::new(),
        setup: None,
        client: None,
        after_restore: None,
        check: None,
        backup: None,
        search: Default::default(),
        then: Vec::new(),
        recovery: Recovery::default(),
        seed: None,
        namespace: None,
        other_namespaces: Vec::new(),
        unready: None,
        directory: None,
    }
}
