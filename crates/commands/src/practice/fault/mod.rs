//! Single faults for other test suites. They have the types, targets and proofs of drills, but nothing is judged.
//!
//! ```text
//! fault inject ─► journal ─► starts `fault expire` ─► timers on the nodes ─► inject ─► prove ─► exit
//!                                  └─ sleeps without the lock, then repairs
//! ```

pub mod inject;
pub mod repair;

use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_fault::active::ActiveFault;
use ktcw_state::ClusterDir;

/// The active faults, the oldest first. Needs no lock.
///
/// # Errors
/// `Reason::NotFound` if the cluster does not exist, `Kind::Failed` if its directory or journal cannot be read.
pub fn list(env: &Env) -> Result<Vec<ActiveFault>, OpError> {
    let history = ClusterDir::open(&env.state_dir, &env.cluster)?.history()?;
    Ok(ktcw_fault::journal::open(&history).map_err(OpError::failed)?.iter().map(ActiveFault::from).collect())
}
