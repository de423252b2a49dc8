//! The main path: the phases that create or update a cluster.

use crate::apply::outcome::Outcome;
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

pub use prepare::CheckedPlan;
pub use request::{UpRequest, existing, request};

/// `existing`: the cluster that the request is based on, with its lock.
pub async fn create_or_update(
    env: &Env,
    request: &UpRequest<'_>,
    existing: Option<(ClusterDir, Lock)>,
    events: &Events,
) -> Result<Outcome, OpError> {
    // 1. Resolve: look at the host, and decide whether to create, update, restore or recreate.
    let preparation = Preparation::resolve(env, request, existing, events).await?;
    // 2. Preflight: report every known problem before the image build, which takes minutes.
    preparation.preflight().await?;
    if request.preflight_only {
        return Ok(Outcome::unchanged(preparation.draft));
    }
    if preparation.decision == Decision::Restore {
        return preparation.restore_golden().await;
    }
    // 3. Image: build or find all software. Up to here, nothing has changed.
    let (plan, files) = preparation.image()?;
    let (checked, replaced) = preparation.make_room(plan, files).await?;
    let outcome = converge(env, checked.open(env, request).await?, events).await?;
    Ok(Outcome { replaced, ..outcome })
}

/// The phases that change the cluster. Commands that already have their plans, such as `start`, begin here.
pub async fn converge(env: &Env, request: ConvergeRequest, events: &Events) -> Result<Outcome, OpError> {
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
