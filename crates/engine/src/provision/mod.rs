//! The main path: the phases that create or update a cluster.

use crate::apply::outcome::ApplyOutcome;
use crate::converge::{ConvergeRequest, Convergence};
use crate::env::Env;
use crate::error::OpError;
use decision::Decision;
use ktcw_model::event::Events;
pub use ktcw_state::ClusterDir;
use ktcw_state::Lock;
use prepare::Preparation;

pub mod data_loss;
mod decision;
pub mod immutable_fields;
mod prepare;
pub mod remove_node;
mod request;
pub mod teardown;

#[cfg(test)]
pub(crate) use prepare::CheckedPlan;
pub use request::{UpRequest, existing, request};

/// Does the work of `up`: creates, updates, restores or recreates the cluster so that it matches the request. `existing` is the
/// cluster that the request is based on, with its lock.
///
/// # Errors
/// `Reason::CannotChange` for a change that is not possible in place, `Reason::HostUnfit` if the host cannot run the cluster, and errors of
/// the image build: these come before the request is applied. Later errors are those of [`converge`], of restoring the golden snapshot, or
/// of deleting the cluster that is replaced.
pub async fn create_or_update(
    env: &Env,
    request: &UpRequest<'_>,
    existing: Option<(ClusterDir, Lock)>,
    events: &Events,
) -> Result<ApplyOutcome, OpError> {
    // 1. Resolve: look at the host, and decide whether to create, update, restore or recreate.
    let preparation = Preparation::resolve(env, request, existing, events).await?;
    // 2. Preflight: report every known problem before the image build, which takes minutes.
    preparation.preflight().await?;
    if request.preflight_only {
        return Ok(ApplyOutcome::unchanged(preparation.draft));
    }
    if preparation.decision == Decision::Restore {
        return preparation.restore_golden().await;
    }
    // 3. Image: build or find all software. Up to here, nothing has changed.
    let (plan, files) = preparation.image()?;
    let (checked, replaced) = preparation.make_room(plan, files).await?;
    let outcome = converge(env, checked.open(env, request).await?, events).await?;
    Ok(ApplyOutcome { replaced, ..outcome })
}

/// The phases that change the cluster. Commands that already have their plans, such as `start`, begin here.
///
/// # Errors
/// The errors of [`preconditions::check`](crate::cluster::preconditions::check) come before any change. Later, `Kind::Failed` if a step fails,
/// `Reason::Unreachable` if a host does not answer, and `Kind::Interrupted` on Ctrl-C. Finished steps are kept, and `up` continues from
/// there. Failed health checks are no error: the caller must read the outcome's report.
pub async fn converge(env: &Env, request: ConvergeRequest, events: &Events) -> Result<ApplyOutcome, OpError> {
    let mut cluster = Convergence::begin(env, request, events).await?;
    // There is one plan for each node that joins or leaves.
    for plan in cluster.plans() {
        // 4. Keys: create what is missing.
        let keys = cluster.keys(&plan)?;
        // 5. Apply: observe, compute the missing steps, and run them.
        cluster.apply(&plan, keys).await?;
    }
    let mut cluster = cluster.finish().await?;
    // 6. Verify: repeat the health checks until they pass.
    cluster.verify().await?;
    // 7. Snapshot: save the golden snapshot of a healthy cluster.
    cluster.snapshot().await
}

#[cfg(test)]
mod tests;
