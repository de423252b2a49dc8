//! The faults that sweeps and searches try, and the table `[search]` of a drill file. Its doc comments are part of the published JSON schema.

use ktcw_fault::model::fault::{Fault, Sides};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The faults of sweeps and searches by name, the most telling ones first.
pub const FAULTS: [(&str, Fault); 14] = [
    ("kill-pod", Fault::KillPod {}),
    ("power-off", Fault::PowerOff {}),
    ("partition-peers", Fault::Partition { from: Sides::Peers }),
    ("isolate", Fault::Partition { from: Sides::PeersAndApi }),
    ("delete-pod", Fault::DeletePod {}),
    ("pause-pod", Fault::PausePod {}),
    ("drain", Fault::Drain {}),
    ("partition-api", Fault::Partition { from: Sides::Api }),
    ("delay", Fault::Slow { delay_ms: 200, jitter_ms: 50, loss_percent: 0 }),
    ("loss", Fault::Slow { delay_ms: 0, jitter_ms: 0, loss_percent: 20 }),
    ("stall-disk", Fault::StallDisk {}),
    ("fill-disk", Fault::FillDisk {}),
    ("skew-clock", Fault::SkewClock { seconds: 300 }),
    // A step back beyond the start of a container confuses the kubelet, which is not the application's failure. After a recovery and its
    // observation, every container is older than this.
    ("clock-back", Fault::SkewClock { seconds: -10 }),
];

/// The key of `at_most` that counts all faults together.
pub const ANY_FAULT: &str = "any";

/// Its name in [`FAULTS`].
pub fn name_of(fault: &Fault) -> Option<&'static str> {
    FAULTS.into_iter().find_map(|(name, known)| (known == *fault).then_some(name))
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SearchSettings {
    /// What the application promises to survive: how often one schedule may hit the replicas of a role with a fault, as in
    /// `{ power-off = 1, fill-disk = 0 }`. The key `any` limits the number of replicas that are hit at all.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub at_most: BTreeMap<String, usize>,
    /// What an administrator may do at any time, such as a switchover.
    #[serde(rename = "action", skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<UserAction>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UserAction {
    /// For reports.
    pub name: String,
    /// A shell command, which runs on this computer. It must wait until its work is done, and succeed within two minutes.
    pub command: String,
}

impl SearchSettings {
    pub(super) fn is_default(&self) -> bool {
        *self == SearchSettings::default()
    }

    pub(super) fn problems(&self) -> Vec<String> {
        let (faults, mut problems) = (FAULTS.map(|(name, _)| name), Vec::new());
        for key in self.at_most.keys().filter(|key| *key != ANY_FAULT && !faults.contains(&key.as_str())) {
            problems.push(format!("search.at_most: unknown fault {key:?}; accepted: {ANY_FAULT}, {}", faults.join(", ")));
        }
        for (nth, UserAction { name, .. }) in self.actions.iter().enumerate() {
            if name.trim().is_empty()
                || faults.contains(&name.as_str())
                || self.actions[..nth].iter().any(|other| other.name == *name)
            {
                problems.push(format!("search.action: {name:?} is empty, or already the name of a fault or another action"));
            }
        }
        problems
    }
}
