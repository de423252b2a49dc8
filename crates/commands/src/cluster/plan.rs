//! Previews what `up` would do: the plan, its steps, and assumptions that only `up` can verify. Changes nothing.

use ktcw_engine::apply::{ApplyStep, Inventory, steps};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::preflight::resolve;
use ktcw_engine::provision::immutable_fields;
use ktcw_model::plan::{Plan, plan};
use ktcw_model::spec::ClusterSpec;
use ktcw_state::ClusterDir;
use serde::Serialize;

/// The result of [`preview`].
#[derive(Serialize)]
pub struct Planned {
    /// The cluster after all nodes have been added or removed.
    pub plan: Plan,
    /// The steps that create it from nothing, even if it already exists.
    pub steps: Vec<ApplyStep>,
    /// Assumptions and warnings about the host and the image. Empty if the cluster already has a plan.
    pub notes: Vec<String>,
}

/// Plans the cluster of `spec`. If that changes an `existing` cluster, its recorded settings are kept, as in `up`.
///
/// # Errors
/// `Reason::CannotChange` if `up` cannot make this change to `existing`. Also fails if no subnet fits, or the stored plan, the image or the
/// kernel cannot be read. An unreachable libvirt only adds a note.
pub fn preview(env: &Env, spec: &ClusterSpec, existing: Option<&ClusterDir>) -> Result<Planned, OpError> {
    let old = existing.map(ClusterDir::load_plan).transpose()?.flatten();

    let (resolved, notes) = match &old {
        Some(old) => (resolve::recorded(old), Vec::new()),
        None => {
            let host = env.connect_for(spec).ok().and_then(|host| Some((host.facts().ok()?, host.networks().ok()?)));
            resolve::estimate(spec, host.as_ref().map(|(facts, networks)| (facts, networks.as_slice())))?
        }
    };
    // Plan for the state after all node changes.
    let end = existing.and_then(|dir| dir.spec().steps_to(spec).pop()).map(|last| last.settled());
    let plan = plan(end.as_ref().unwrap_or(spec), &resolved);
    if let (Some(old), Some(dir)) = (&old, existing) {
        immutable_fields::check(old, dir.spec(), &plan)?;
    }

    let steps = steps(&plan, &Inventory::default());
    Ok(Planned { plan, steps, notes })
}
