//! Cancels the removal of a node whose drain was blocked or interrupted. Nothing of the node has been deleted at that point.

use super::resize::allow_pods;
use super::run::Run;
use crate::error::OpError;
use ktcw_model::plan::Plan;
use ktcw_model::spec::ClusterSpec;
use ktcw_model::step::NodeStep;
use ktcw_state::{ClusterDir, Lock};

impl Run {
    /// If `error` has interrupted a drain, lets the node accept pods again and keeps it in the specification. Returns `error`
    /// with what was undone. If that fails, the removal stays unfinished, as `error` already says. `before` is the specification
    /// that `plan` has replaced.
    pub(super) async fn undo_unfinished_drain(
        &self,
        dir: &mut ClusterDir,
        lock: &Lock,
        plan: &Plan,
        before: ClusterSpec,
        error: OpError,
    ) -> OpError {
        let kept = plan.spec.with_leaving_worker_kept().or((!before.membership.is_changing()).then_some(before));
        let (Some(leaving), Some(spec)) = (&plan.leaving, kept) else { return error };
        let node = &leaving.name;
        let cluster = &plan.cluster;
        let step = NodeStep::Drain.of(node);
        if !dir.history().is_ok_and(|history| history.is_unfinished(&step)) {
            return error;
        }
        let undo = async {
            allow_pods(node, &self.world(dir, lock, plan)?.world).await?;
            dir.save_target(lock, &ktcw_model::plan::plan(&spec, &plan.resolved))?;
            Ok::<_, OpError>(self.journal.done(&step, Some(node))?)
        };
        if undo.await.is_err() {
            return error;
        }
        error.left(format!("{node} stays in the cluster and accepts pods again.")).hint(format!(
            "to see the disruption budgets: ktcw-vm -c {cluster} kubectl get pdb -A; \
             to remove the node anyway: ktcw-vm node remove {node} -c {cluster} --force"
        ))
    }
}
