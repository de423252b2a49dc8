//! Proves that a cluster does its job: a new Deployment must become a running pod, and go away again.

mod rules;
mod workload;

pub use rules::{Blame, Obstacle, Step};
pub use workload::{LABEL, NAMESPACE};

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::scheduling::v1::PriorityClass;
use ktcw_adapters::kube::objects::ready_condition;
use ktcw_adapters::kube::{Api, ApiError};
use ktcw_engine::env::Stop;
use ktcw_model::cluster_time::{self, Instant};
use ktcw_model::plan::Plan;
use rules::Made;
use std::time::Duration;
use workload::Workload;

const POLL: Duration = Duration::from_millis(200);
/// A healthy cluster takes no longer for one step.
const SLOW: Duration = Duration::from_secs(4);

/// What the workload has shown.
#[derive(Debug, Default)]
pub struct Proof {
    /// What has kept it from running. All steps before that one have passed.
    pub start: Option<Obstacle>,
    /// What has kept it from going away, if it was deleted as a user would. That is tried whenever it has got a pod, or a refusal.
    pub deletion: Option<Result<(), Obstacle>>,
    /// Why objects of the workload may still be in the cluster.
    pub left_behind: Option<ApiError>,
}

/// Runs the workload, and removes it whatever happens. After Ctrl-C, the steps that are left count as not answered.
pub async fn prove(api: &Api, plan: &Plan, mut stop: Stop) -> Proof {
    let excuse = match prepare(api, plan).await {
        Ok(excuse) => excuse,
        Err(obstacle) => return Proof { start: Some(obstacle), ..Proof::default() },
    };
    let workload = Workload::new(api);
    // The request is never cancelled, because the Deployment could otherwise appear after it was removed.
    let created = workload.create(&plan.resolved.image.versions.pause_image()).await;
    let proof = match created {
        Err(error @ ApiError::Status { status: ..500, .. }) => return Proof { start: Some(refused(&error)), ..Proof::default() },
        Err(error) => Proof { start: Some(refused(&error)), ..Proof::default() },
        Ok(()) => tokio::select! {
            proof = follow(&workload, excuse) => proof,
            _ = stop.wait_for(|stop| *stop) => {
                Proof { start: Some(Obstacle::new(Step::Controllers, Blame::NoAnswer, "interrupted")), ..Proof::default() }
            }
        },
    };
    Proof { left_behind: workload.purge().await.err(), ..proof }
}

/// Removes what killed runs have left, and says why no node may take a pod, if that is so by design.
async fn prepare(api: &Api, plan: &Plan) -> Result<Option<&'static str>, Obstacle> {
    let no_answer =
        |error: ApiError| Obstacle::new(Step::Api, Blame::NoAnswer, "no workload was tried").because(Some(&error.to_string()));
    let (abandoned, nodes, may_preempt) =
        tokio::try_join!(Workload::abandoned(api), api.nodes(), may_preempt(api)).map_err(no_answer)?;
    for workload in abandoned {
        // If that fails, so does the removal of the new workload, which is reported.
        let _ = workload.purge().await;
    }
    if may_preempt {
        return Err(Obstacle::new(
            Step::Api,
            Blame::Circumstance,
            "the cluster is full, and a new pod could push out one of yours",
        ));
    }
    let has_ready_node = nodes.iter().any(|node| ready_condition(node).is_some_and(|ready| ready.status == "True"));
    let lacks_network = !plan.spec.network.cni.is_built_in() && !has_ready_node;
    Ok(rules::lacks_a_place_by_design(plan).or(lacks_network.then_some("the cluster has no pod network yet")))
}

/// Whether the scheduler might evict a pod for ours. Ours requests nothing, so only the number of pods on a node can be in its way.
async fn may_preempt(api: &Api) -> Result<bool, ApiError> {
    let classes = api.list_all::<PriorityClass>("").await?;
    if !classes.iter().any(|class| class.value.is_some_and(i32::is_negative) || class.global_default == Some(true)) {
        return Ok(false);
    }
    let (nodes, pods) = tokio::try_join!(api.nodes(), api.pods("status.phase!=Succeeded,status.phase!=Failed"))?;
    let is_full = |node: &Node| {
        let room = node.status.as_ref().and_then(|status| status.allocatable.as_ref()?.get("pods")?.0.parse().ok());
        let on_node = pods.iter().filter(|pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name == node.metadata.name));
        room.is_some_and(|room: usize| on_node.count() >= room)
    };
    // A node that is cordoned or not ready has a taint too.
    let open: Vec<&Node> = nodes.iter().filter(|node| node.spec.as_ref().is_none_or(|spec| spec.taints.is_none())).collect();
    Ok(nodes.iter().any(is_full) && open.into_iter().all(is_full))
}

fn refused(error: &ApiError) -> Obstacle {
    match error {
        ApiError::Status { body, .. } => {
            Obstacle::new(Step::Api, rules::blame_for_refusal(body), "a new Deployment is refused").because(Some(body))
        }
        other => Obstacle::new(Step::Api, Blame::NoAnswer, "a new Deployment got no answer").because(Some(&other.to_string())),
    }
}

async fn follow(workload: &Workload<'_>, excuse: Option<&str>) -> Proof {
    let mut start = lasting_obstacle(workload, Step::Controllers, |made| rules::obstacle_to_start(made, excuse)).await;
    // A quota or a policy may also refuse the ReplicaSet.
    if let Some(Obstacle { step: Step::Controllers, blame: blame @ Blame::Fault, cause: Some(cause), .. }) = &mut start {
        *blame = rules::blame_for_refusal(cause);
    }
    // After a fault, the deletion would only wait for the same component again.
    if start.as_ref().is_some_and(|obstacle| obstacle.blame != Blame::Circumstance) {
        return Proof { start, ..Proof::default() };
    }
    let obstacle = match workload.delete().await {
        Ok(()) => lasting_obstacle(workload, Step::Deletion, rules::obstacle_to_deletion).await,
        Err(error) => {
            Some(Obstacle { step: Step::Deletion, summary: "the Deployment was not deleted".to_owned(), ..refused(&error) })
        }
    };
    Proof { start, deletion: Some(obstacle.map_or(Ok(()), Err)), left_behind: None }
}

/// Watches the workload until `judge` sees no obstacle, or the workload has stood at one step for too long.
async fn lasting_obstacle(
    workload: &Workload<'_>,
    mut step: Step,
    judge: impl Fn(&Made) -> Option<Obstacle>,
) -> Option<Obstacle> {
    let mut step_began = Instant::now();
    loop {
        let mut obstacle = match workload.made().await {
            Ok(made) => judge(&made)?,
            Err(error) => Obstacle::new(step, Blame::NoAnswer, "the API has stopped answering").because(Some(&error.to_string())),
        };
        // Only progress counts, so a pod that is replaced again and again cannot keep this waiting.
        if obstacle.step > step {
            step = obstacle.step;
            step_began = Instant::now();
        }
        let is_slow = step_began.elapsed() >= SLOW;
        // Only an Event tells of some obstacles, such as a pod network that does not work.
        if is_slow && obstacle.blame == Blame::Fault && obstacle.cause.is_none() && step != Step::Deletion {
            obstacle = obstacle.because(workload.last_warning().await.as_deref());
        }
        if step_began.elapsed() >= obstacle.patience() {
            return Some(obstacle);
        }
        cluster_time::sleep(if is_slow { POLL * 5 } else { POLL }).await;
    }
}
