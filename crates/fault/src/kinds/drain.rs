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
use crate::vms::Vms;
use k8s_openapi::api::core::v1::Pod;
use ktcw_adapters::kube::objects::{full_name, is_serving};
use ktcw_adapters::kube::{self, Budgets, Pods, RefusedEviction, Remaining};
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
        let on_targets = || view.pods.iter().filter(|it| chosen.nodes.contains(&it.pod.node));
        if on_targets().next().is_some() && on_targets().all(|it| it.is_static) {
            return Err(FaultError::not_applicable(format!(
                "{} has only static pods, which a drain does not evict",
                chosen.names()
            )));
        }
        match view.pods.is_empty() || view.kubelets().any(|node| !chosen.nodes.contains(node)) {
            true => Ok(()),
            false => Err(FaultError::not_applicable(format!("the cluster has no other node for the pods of {}", chosen.names()))),
        }
    }

    fn needs_kubelet(&self) -> bool {
        true
    }

    /// It may wait for a disruption budget that another fault has used up.
    fn removal(&self) -> Option<Removal> {
        Some(Removal::All)
    }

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

pub(crate) async fn prove(vms: &Vms, node: &NodeName) -> Result<Proof, FaultError> {
    let left = vms.api()?.pods_older_than_cordon(node).await.map_err(FaultError::ours)?.len();
    Ok(Proof { held: left == 0, evidence: format!("{left} of its pods are left, apart from DaemonSets") })
}

impl Vms {
    pub(crate) async fn cordon(&self, node: &NodeName, cordoned: bool) -> Result<(), FaultError> {
        let api = self.api()?;
        retry("the API", self.deadline(), || api.cordon(node, cordoned)).await.map_err(FaultError::ours)
    }

    pub(crate) async fn drain(&self, node: &NodeName) -> Result<(), FaultError> {
        self.cordon(node, true).await?;
        let (api, drain) = (self.api()?, kube::Drain::new(node, Pods::All));
        let (sender, mut remaining) = watch::channel(Vec::<Remaining>::new());
        let evict = || async { api.evict(&drain).await.inspect(|left| drop(sender.send_replace(left.clone()))) };
        let is_permanent = |pod: &Remaining| pod.refusal.as_ref().is_some_and(|refusal| refusal.is_permanent);
        let late = tokio::select! {
            ended = drain.finish(POD_TERMINATION, |_| (), evict) => match ended {
                Ok(()) => return Ok(()),
                Err(late) => late.to_string(),
            },
            _ = remaining.wait_for(|left| left.iter().any(is_permanent)) => String::new(),
        };
        let (left, mut errors) = (sender.send_replace(Vec::new()), Vec::new());
        for refusal in left.iter().filter_map(|pod| pod.refusal.as_ref()) {
            // After a permanent refusal, the other budgets have not had their time.
            if refusal.is_permanent || !left.iter().any(is_permanent) {
                errors.push(explain(refusal, &api.budgets_of(&refusal.pod).await.map_err(FaultError::ours)?));
            }
        }
        let timeout = if left.is_empty() { FaultError::ours(late) } else { FaultError::unhealthy(late) };
        Err(errors.into_iter().max_by_key(|error| error.cause).unwrap_or(timeout))
    }
}

/// Decides whose fault a refused eviction is. A budget is right to wait for a replica that is not ready.
fn explain(RefusedEviction { pod, why, is_permanent }: &RefusedEviction, Budgets { names, pods }: &Budgets) -> FaultError {
    let is_unschedulable = |pod: &&Pod| {
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        conditions.any(|condition| condition.reason.as_deref() == Some("Unschedulable"))
    };
    let budgets = if names.is_empty() { String::new() } else { format!(" (PodDisruptionBudget {})", names.join(" and ")) };
    let refused = format!("pod {} cannot be evicted{budgets}", full_name(&pod.metadata));
    match (pods.iter().find(is_unschedulable), pods.iter().find(|pod| !is_serving(pod))) {
        _ if *is_permanent => FaultError::defect(format!("{refused}: {why}")),
        (Some(pending), _) => FaultError::not_applicable(format!(
            "{refused}, because the cluster has no room for pod {}",
            full_name(&pending.metadata)
        )),
        (None, Some(unready)) => {
            FaultError::unhealthy(format!("{refused}, because pod {} is not ready", full_name(&unready.metadata)))
        }
        (None, None) if names.is_empty() => FaultError::unhealthy(format!("{refused}: {why}")),
        (None, None) => FaultError::defect(format!("{refused}, although all replicas are ready: {why}")),
    }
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
