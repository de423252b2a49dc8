//! The table `[search]` of a drill file. Its doc comments are part of the published JSON schema.

use ktcw_fault::kinds::{LOSE_VOLUME, PRESETS};
use ktcw_fault::model::time_bounds::DurationExpr;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The key of `at_most` that counts all faults together.
pub const ANY_FAULT: &str = "any";

/// Limits the faults that `drill search` combines, and adds your own actions to them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SearchSettings {
    /// What the application promises to survive: how often one schedule may hit the replicas of a role with a fault, as in
    /// `{ power-off = 1, fill-disk = 0 }`. The key `any` limits the number of replicas that are hit at all.
    /// `crash` and `fail-disk` also count as `power-off`. All forms of `lose-volume` count as that, whose default is 1.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) at_most: BTreeMap<String, usize>,
    /// What an administrator may do at any time, such as a switchover.
    #[serde(rename = "action", skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<UserAction>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct UserAction {
    /// For reports.
    pub name: String,
    /// A shell command, which runs on this computer. It must wait until its work is done.
    pub command: String,
    /// For the command. Default: 2 m.
    pub timeout: Option<DurationExpr>,
}

impl SearchSettings {
    pub(super) fn is_default(&self) -> bool {
        *self == SearchSettings::default()
    }

    /// The limit for a key of `at_most`. Few applications promise to survive the loss of several volumes, so that one has a default.
    pub fn limit(&self, key: &str) -> Option<usize> {
        self.at_most.get(key).copied().or((key == LOSE_VOLUME).then_some(1))
    }

    /// Why sweeps and searches leave out all forms of `lose-volume`, if they do.
    pub fn why_no_volume_is_lost(&self, pods_with_claims: usize) -> Option<&'static str> {
        if self.limit(LOSE_VOLUME) == Some(0) {
            return Some("search.at_most forbids it");
        }
        (pods_with_claims == 1).then_some("only one pod has a claim, so its data would be gone; only a backup would help")
    }

    pub(super) fn problems(&self) -> Vec<String> {
        let faults = PRESETS.map(|(name, _)| name);
        let mut problems = Vec::new();
        for key in self.at_most.keys().filter(|key| *key != ANY_FAULT && !faults.contains(&key.as_str())) {
            problems.push(format!("search.at_most: unknown fault {key:?}; accepted: {ANY_FAULT}, {}", faults.join(", ")));
        }
        for (index, UserAction { name, .. }) in self.actions.iter().enumerate() {
            let is_taken = faults.contains(&name.as_str()) || self.actions[..index].iter().any(|earlier| earlier.name == *name);
            if name.trim().is_empty() || is_taken {
                problems.push(format!("search.action: {name:?} is empty, or already the name of a fault or another action"));
            }
        }
        problems
    }
}
