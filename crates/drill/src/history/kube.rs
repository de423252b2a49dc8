//! What a run has seen of the Kubernetes API.

use ktcw_fault::kube::{ApiEndpoint, KubeSample, ObservedPod};
use ktcw_fault::model::clock::At;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One probe of the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ApiProbe {
    #[serde(alias = "door")] // in older reports
    pub endpoint: ApiEndpoint,
    /// Uses a new connection instead of an open one.
    pub fresh: bool,
    /// Writes a ConfigMap instead of reading `/readyz`.
    pub write: bool,
    pub sent: At,
    pub at: At,
    /// `None`: it succeeded.
    pub error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KubeRecord {
    /// Empty if the drill does not probe the API.
    pub probes: Vec<ApiProbe>,
    pub samples: Vec<KubeSample>,
    /// `Err`: listing the pods failed. `None`: not attempted.
    pub pods_before: Option<Result<Vec<ObservedPod>, String>>,
    pub pods_after: Option<Result<Vec<ObservedPod>, String>>,
    /// Interval between two probes of one kind through the virtual address, in microseconds; 0 if there were no probes.
    #[serde(default)]
    pub every_us: u64,
}
