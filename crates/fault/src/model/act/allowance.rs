//! How long each act may take.

use super::Act;
use crate::model::time_bounds::Timing;
use std::time::Duration;

/// The number of election timeouts that etcd gets to stop and to serve again. On a busy host, the start alone takes 10 s.
pub(crate) const RESTART_ELECTIONS: u32 = 40;

/// How long a pod may take to end after its own grace period, and how long a disruption budget may block a drain.
pub(crate) const POD_TERMINATION: Duration = Duration::from_secs(120);

impl Act {
    /// How long the act may take at most on an otherwise healthy cluster. The timers that undo a fault must wait at least this long, or
    /// they would start repairing during the injection.
    pub(crate) fn allowance(&self, timing: &Timing) -> Duration {
        let election = timing.election();
        let boot = Duration::from_millis(timing.boot_ms);
        // This is enough for one request to etcd, or one short script.
        let request = election.max(Duration::from_secs(1)) * 2;
        match self {
            // Each round has a kill, an election, a start, and the wait for the member.
            Act::Flap { times } => (election * 5 + Duration::from_secs(10)) * u32::from(*times),
            Act::Drain { .. } | Act::DeletePod { .. } | Act::ForceDeletePod { .. } | Act::ShutDown { .. } => POD_TERMINATION,
            Act::LoseVolumes { .. } => POD_TERMINATION * 2,
            Act::RestartWorkloads { pods } => POD_TERMINATION * u32::try_from(pods.len()).unwrap_or(u32::MAX),
            Act::AwaitHealthy => (election * 20).max(boot),
            Act::Rest { ms } => Duration::from_millis(u64::from(*ms)),
            Act::ExpireCert { seconds, .. } => {
                Duration::from_secs(u64::from(*seconds)) + request * 5 + election * RESTART_ELECTIONS
            }
            // A leader with open watches waits for them before it exits.
            Act::Down { graceful: true, .. } => request + Duration::from_secs(10),
            Act::Fill
            | Act::FreeSpace
            | Act::SaveSnapshot { .. }
            | Act::RestoreData { .. }
            | Act::Rejoin { .. }
            | Act::CrashVolumes { .. } => Duration::from_secs(30) + election * 20,
            _ => request,
        }
    }
}
