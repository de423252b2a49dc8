//! The circumstances of a run: the cluster, its timers, and the load of the host.

use crate::model::time_bounds::Timing;
use ktcw_model::dilation::Dilation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The cluster and the host, for the report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Environment {
    /// The name of the cluster.
    pub cluster: String,
    /// `processes`, `kvm` or `tcg`.
    pub acceleration: String,
    /// All durations in the report are cluster time. On the host, they took this many times as long.
    pub time_dilation: Dilation,
    /// Its version, with a leading `v`.
    pub kubernetes: String,
    /// The timers to which the drill's limits refer.
    pub timing: Timing,
    /// One-minute load average of the host at the start.
    pub host_load: f64,
    /// The number of the host's processors, against which to read `host_load`.
    pub host_cpus: usize,
}

impl Environment {
    /// Describes the acceleration as `kvm`, or as `tcg, time dilation 8 (durations are cluster time)`.
    pub fn describe_acceleration(&self) -> String {
        match self.time_dilation {
            Dilation::NONE => self.acceleration.clone(),
            factor => format!("{}, time dilation {factor} (durations are cluster time)", self.acceleration),
        }
    }
}
