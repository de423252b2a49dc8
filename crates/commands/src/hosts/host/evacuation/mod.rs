//! `ktcw-vm host drain` and `host remove --lost`: replaces the nodes of a host with new nodes on other hosts.
//!
//! The host's state and the cluster's size are stored in the specification first. `ClusterSpec::next_move` derives each change from
//! them, so the same command continues after an interruption.

mod moves;
mod open_operations;
mod prepare;

pub use moves::{begin, finish};
pub use prepare::prepare;

use ktcw_engine::cluster::preconditions;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::preflight::placement;
use ktcw_model::spec::{ClusterSpec, HostName, HostState};
use ktcw_state::ClusterDir;

pub(super) const UNCHANGED: &str = "No changes were made.";

/// A request to move all nodes off some hosts. Call [`prepare`] once, then [`begin`] and [`finish`] for each cluster.
#[derive(Debug, Clone)]
pub struct Evacuation {
    /// The hosts to leave. Hosts that were lost together must be named together, because every move needs all other hosts.
    pub hosts: Vec<HostName>,
    /// Whether the hosts are off for good. Their nodes are then dropped without asking them.
    pub lost: bool,
    /// Hosts that the clusters should use from now on.
    pub to: Vec<HostName>,
    /// Remove workers even if data or pods exist only there.
    pub force: bool,
    /// Accept a placement in which the loss of one zone costs etcd its quorum.
    pub allow_unsafe: bool,
}

impl Evacuation {
    /// The command, as the lock and the journal name it.
    fn words(&self) -> &'static str {
        if self.lost { "host remove" } else { "host drain" }
    }

    /// The hosts for messages, such as `nuc1, nuc2`.
    fn names(&self) -> String {
        self.hosts.iter().map(HostName::as_str).collect::<Vec<_>>().join(", ")
    }

    /// The cluster's specification at the start of the evacuation.
    fn starting_spec(&self, env: &Env, dir: &ClusterDir) -> Result<ClusterSpec, OpError> {
        let state = if self.lost { HostState::Lost } else { HostState::Draining };
        let mut spec = self.hosts.iter().fold(dir.spec().clone(), |spec, host| spec.with_host_state(host, state));
        if let Some(placement) = &mut spec.placement
            && !is_being_deleted(dir)?
        {
            self.to.iter().try_for_each(|to| placement::join(env, dir, placement, to))?;
        }
        Ok(spec)
    }
}

pub(super) fn is_lost_in(dir: &ClusterDir, host: &HostName) -> bool {
    dir.spec().lost_hosts().any(|lost| lost == host)
}

pub(super) fn is_being_deleted(dir: &ClusterDir) -> Result<bool, OpError> {
    Ok(preconditions::is_being_deleted(&dir.history()?))
}
