//! `drain`: a node is cordoned, and its pods are evicted.

use super::only_nodes;
use crate::kinds::{FaultKind, Removal, Scene};
use crate::model::act::Act;
use crate::model::act::allowance::POD_TERMINATION;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::Fault;
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget};
use crate::model::view::ClusterView;
use crate::vms::TargetVms;
use k8s_openapi::api::core::v1::Pod;
use ktcw_adapters::kube::objects::{full_name, is_serving};
use ktcw_adapters::kube::{self, Api, Budgets, Pods, RefusedEviction, Remaining};
use ktcw_model::spec::NodeName;
use ktcw_model::wait::retry;
use tokio::sync::watch;

pub(super) const PRESET: Preset = ("drain", Fault::Drain {});

pub(super) struct Drain;

impl FaultKind for Drain {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_nodes(target)
    }

    fn applies(&self, chosen: &Chosen, view: &ClusterView) -> Result<(), FaultError> {
        let on_targets: Vec<_> = view.pods.iter().filter(|it| chosen.nodes.contains(&it.pod.node)).collect();
        if !on_targets.is_empty() && on_targets.iter().all(|pod| pod.is_static) {
            return Err(FaultError::not_applicable(format!(
                "{} has only static pods, which a drain does not evict",
                chosen.names()
            )));
        }
        let has_other_node = view.kubelets().any(|node| !chosen.nodes.contains(node));
        if !view.pods.is_empty() && !has_other_node {
            return Err(FaultError::not_applicable(format!("the cluster has no other node for the pods of {}", chosen.names())));
        }
        Ok(())
    }

    fn needs_kubelet(&self) -> bool {
        true
    }

    fn removal(&self) -> Option<Removal> {
        Some(Removal::All)
    }

    /// A drain stands alone, because it may wait for a disruption budget that another fault has used up.
    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Eviction,
            tolerates: &[],
            position: Position::Alone,
            weight: 1,
            holds_s: &[1],
            min_hold_s: 0,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(
            scene.each_node(|node| Act::Drain { node }),
            scene.each_node(|node| Claim::Drained { node }),
            scene.each_node(|node| Act::Uncordon { node }),
        )
    }
}

pub(crate) async fn prove(vms: &TargetVms, node: &NodeName) -> Result<Proof, FaultError> {
    let left = vms.api()?.pods_older_than_cordon(node).await.map_err(FaultError::ours)?.len();
    Ok(Proof { held: left == 0, evidence: format!("{left} of its pods are left, apart from DaemonSets") })
}

impl TargetVms {
    pub(crate) async fn uncordon(&self, node: &NodeName) -> Result<(), FaultError> {
        let api = self.api()?;
        retry("the API", self.deadline(), || api.uncordon(node)).await.map_err(FaultError::ours)
    }

    /// Cordons a node, and evicts its pods until they are gone. Gives up after [`POD_TERMINATION`], or as soon as an eviction is refused
    /// for good. The cause of the error then says whether the application is to blame.
    pub(crate) async fn drain(&self, node: &NodeName) -> Result<(), FaultError> {
        let api = self.api()?;
        retry("the API", self.deadline(), || api.cordon(node)).await.map_err(FaultError::ours)?;
        let drain = kube::Drain::new(node, Pods::All);
        // The channel holds the pods that the latest attempt has left on the node.
        let (sender, mut receiver) = watch::channel(Vec::<Remaining>::new());
        let evict = || async { api.evict(&drain).await.inspect(|remaining| drop(sender.send_replace(remaining.clone()))) };
        let timeout_message = tokio::select! {
            finished = drain.finish(POD_TERMINATION, |_| (), evict) => match finished {
                Ok(()) => return Ok(()),
                Err(timed_out) => timed_out.to_string(),
            },
            _ = receiver.wait_for(|remaining| has_permanent_refusal(remaining)) => String::new(),
        };
        let remaining = sender.send_replace(Vec::new());
        Err(match worst_refusal(api, &remaining).await? {
            Some(error) => error,
            None if remaining.is_empty() => FaultError::ours(timeout_message),
            None => FaultError::unhealthy(timeout_message),
        })
    }
}

fn has_permanent_refusal(remaining: &[Remaining]) -> bool {
    remaining.iter().any(|pod| pod.refusal.as_ref().is_some_and(|refusal| refusal.is_permanent))
}

/// Explains the refused eviction that says the most against the application. Returns `None` if no eviction was refused.
async fn worst_refusal(api: &Api, remaining: &[Remaining]) -> Result<Option<FaultError>, FaultError> {
    // A permanent refusal ends the drain early, so the other budgets have not had their time.
    let has_ended_early = has_permanent_refusal(remaining);
    let mut errors = Vec::new();
    for refusal in remaining.iter().filter_map(|pod| pod.refusal.as_ref()) {
        if refusal.is_permanent || !has_ended_early {
            let budgets = api.budgets_of(&refusal.pod).await.map_err(FaultError::ours)?;
            errors.push(explain(refusal, &budgets));
        }
    }
    Ok(errors.into_iter().max_by_key(|error| error.cause))
}

/// Decides whose fault a refused eviction is. A budget is right to wait for a replica that is not ready.
fn explain(RefusedEviction { pod, why, is_permanent }: &RefusedEviction, Budgets { names, pods }: &Budgets) -> FaultError {
    let budgets = if names.is_empty() { String::new() } else { format!(" (PodDisruptionBudget {})", names.join(" and ")) };
    let refused = format!("pod {} cannot be evicted{budgets}", full_name(&pod.metadata));
    if *is_permanent {
        return FaultError::defect(format!("{refused}: {why}"));
    }
    if let Some(pending) = pods.iter().find(|pod| is_unschedulable(pod)) {
        let pending = full_name(&pending.metadata);
        return FaultError::not_applicable(format!("{refused}, because the cluster has no room for pod {pending}"));
    }
    if let Some(unready) = pods.iter().find(|pod| !is_serving(pod)) {
        return FaultError::unhealthy(format!("{refused}, because pod {} is not ready", full_name(&unready.metadata)));
    }
    if names.is_empty() {
        return FaultError::unhealthy(format!("{refused}: {why}"));
    }
    FaultError::defect(format!("{refused}, although all replicas are ready: {why}"))
}

fn is_unschedulable(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.reason.as_deref() == Some("Unschedulable"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::error::Cause;
    use serde_json::{Value, json};

    #[test]
    fn a_budget_has_a_defect_only_if_it_has_nothing_to_wait_for() {
        let cause = |is_permanent, condition: Value| {
            let pod = json!({ "metadata": { "name": "db-0" }, "status": { "phase": "Running", "conditions": [condition] } });
            let pod: Pod = serde_json::from_value(pod).expect("a pod");
            let budgets = Budgets { names: vec!["strict".to_owned()], pods: vec![pod.clone()] };
            let error = explain(&RefusedEviction { pod: Box::new(pod), why: String::new(), is_permanent }, &budgets);
            assert!(error.message.contains("db-0") && error.message.contains("strict"), "{error}");
            error.cause
        };
        assert_eq!(cause(false, json!({ "type": "Ready", "status": "True" })), Cause::Defect);
        assert_eq!(cause(false, json!({ "type": "Ready", "status": "False" })), Cause::Unhealthy);
        assert_eq!(cause(true, json!({ "type": "Ready", "status": "False" })), Cause::Defect);
        assert_eq!(cause(false, json!({ "type": "PodScheduled", "reason": "Unschedulable" })), Cause::NotApplicable);
    }
}
