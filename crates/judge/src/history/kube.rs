//! What a run has seen of the Kubernetes API.

use ktcw_fault::kube::{ApiEndpoint, KubeSample, ObservedPod};
use ktcw_fault::model::clock::At;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One probe of the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct ApiProbe {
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

/// The probes of the Kubernetes API, the samples of its leases and nodes, and the pods before and after the fault.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct KubeRecord {
    /// Empty if the drill does not probe the API.
    pub probes: Vec<ApiProbe>,
    pub samples: Vec<KubeSample>,
    /// `Err`: listing the pods failed. `None`: not attempted.
    pub pods_before: Option<Result<Vec<ObservedPod>, String>>,
    pub pods_after: Option<Result<Vec<ObservedPod>, String>>,
    /// Interval between two probes of one kind through the virtual address, in microseconds; 0 if there were no probes.
    pub every_us: u64,
}

/// The message for a run that has not tried to list the pods.
pub(crate) const PODS_NOT_CHECKED: &str = "the pods were not checked";

/// The pods of the cluster before the first fault, and after the run.
pub(crate) struct PodLists<'a> {
    pub before: &'a [ObservedPod],
    pub after: &'a [ObservedPod],
}

impl KubeRecord {
    /// Returns both lists of pods, or the message that a report shows instead.
    pub(crate) fn pod_lists(&self) -> Result<PodLists<'_>, &str> {
        match (&self.pods_before, &self.pods_after) {
            (Some(Ok(before)), Some(Ok(after))) => Ok(PodLists { before, after }),
            (Some(Err(error)), _) | (_, Some(Err(error))) => Err(error),
            _ => Err(PODS_NOT_CHECKED),
        }
    }
}
