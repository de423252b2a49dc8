//! Reads what Kubernetes reports about the application: its pods, their owners, their events, and their last log lines.

use crate::file::secrets::Secrets;
use crate::history::pods::{Exit, PodState};
use futures::future::join_all;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Event, Pod};
use ktcw_adapters::kube::objects::{has_ended, is_mirror, is_serving};
use ktcw_adapters::kube::{Api, ContainerRun};
use ktcw_fault::model::disk::Volume;
use ktcw_fault::model::target::TargetPod;
use ktcw_fault::model::view::PodView;
use ktcw_model::cluster_time;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;
use std::time::Duration;

const MAX_LOGS: usize = 6;
pub(super) const LOG_LINES: i64 = 8;
/// The kinds of owners that say how many replicas they want, and where.
pub(crate) const WORKLOADS: [(&str, &str); 3] =
    [("Deployment", "/spec/replicas"), ("StatefulSet", "/spec/replicas"), ("DaemonSet", "/status/desiredNumberScheduled")];

/// Who must replace the pod, such as `StatefulSet/db`. `None`: it belongs to a Job, or has finished its work.
pub fn owner(pod: &Pod) -> Option<String> {
    let may_finish = pod.spec.as_ref().is_some_and(|spec| matches!(spec.restart_policy.as_deref(), Some("Never" | "OnFailure")));
    // A server may exit with 0 when it is deleted.
    let may_finish = may_finish && pod.metadata.deletion_timestamp.is_none();
    if may_finish && pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Succeeded")) {
        return None;
    }
    // All static pods of a node name it as their owner, but one cannot stand in for another.
    let references = pod.metadata.owner_references.iter().flatten().filter(|_| !is_mirror(pod));
    let Some(owner) = references.max_by_key(|owner| owner.controller == Some(true)) else {
        return Some(format!("Pod/{}", pod.metadata.name.as_deref().unwrap_or_default()));
    };
    // A Deployment names each of its ReplicaSets after itself and this label. Argo's Rollouts do the same with a longer one.
    let parent = pod.metadata.labels.iter().flatten().find_map(|(key, hash)| {
        let kind = [("pod-template-hash", "Deployment"), ("rollouts-pod-template-hash", "Rollout")]
            .into_iter()
            .find(|(label, _)| label == key)?
            .1;
        Some(format!("{kind}/{}", owner.name.strip_suffix(hash)?.strip_suffix('-')?))
    });
    match owner.kind.as_str() {
        "Job" => None,
        "ReplicaSet" if parent.is_some() => parent,
        kind => Some(format!("{kind}/{}", owner.name)),
    }
}

/// Sidecars are init containers.
pub(super) fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| status.container_statuses.iter().chain(&status.init_container_statuses).flatten())
}

/// `None` for an init container that has done its work: it runs again after a reboot.
fn exit(pod: &Pod, container: &ContainerStatus) -> Option<Exit> {
    let end = container.last_state.as_ref()?.terminated.as_ref()?;
    let mut init_containers = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let has_finished =
        end.exit_code == 0 && init_containers.any(|init| init.name == container.name && init.restart_policy.is_none());
    let (id, reason) =
        (end.container_id.as_ref()?.split_once("://")?.1.to_owned(), one_line(end.reason.as_deref().unwrap_or_default()));
    (!has_finished).then(|| Exit { container: container.name.clone(), id, code: end.exit_code, reason })
}

pub(crate) fn state(pod: &Pod) -> PodState {
    let status = pod.status.clone().unwrap_or_default();
    let states = status.container_statuses.iter().flatten().filter_map(|container| container.state.clone());
    let mut reasons =
        states.filter_map(|state| state.waiting.and_then(|it| it.reason).or(state.terminated.and_then(|it| it.reason)));
    let terminating = pod.metadata.deletion_timestamp.as_ref().map(|_| "Terminating".to_owned());
    let running = containers(pod).filter(|container| container.state.as_ref().is_some_and(|state| state.running.is_some()));
    PodState {
        name: pod.metadata.name.clone().unwrap_or_default(),
        uid: pod.metadata.uid.clone().unwrap_or_default(),
        owner: owner(pod),
        node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()).unwrap_or_default(),
        ready: is_serving(pod),
        active: !has_ended(pod) && terminating.is_none(),
        status: one_line(&terminating.or(status.reason).or(reasons.next()).or(status.phase).unwrap_or_default()),
        restarts: containers(pod).map(|container| container.restart_count).sum(),
        claims: volumes(pod).iter().filter_map(Volume::claim).map(str::to_owned).collect(),
        exits: containers(pod).filter_map(|container| exit(pod, container)).collect(),
        containers: running
            .filter_map(|container| Some(container.container_id.as_ref()?.split_once("://")?.1.to_owned()))
            .collect(),
    }
}

/// Whether the pod has started, and none of its containers has stopped since.
pub(super) fn runs_completely(pod: &Pod) -> bool {
    let statuses = pod.status.as_ref().and_then(|status| status.container_statuses.as_deref()).unwrap_or_default();
    let runs = |container: &ContainerStatus| container.state.as_ref().is_some_and(|state| state.running.is_some());
    pod.metadata.deletion_timestamp.is_none() && !has_ended(pod) && !statuses.is_empty() && statuses.iter().all(runs)
}

/// What Kubernetes says about a pod that cannot start. A container that has never run has no log, so nothing else explains it.
/// A termination message may be the end of a log, so the caller must mask the text, and only then shorten it.
pub(crate) fn obstacle(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let unscheduled = status.conditions.iter().flatten().find(|it| it.type_ == "PodScheduled" && it.status == "False");
    let describe = |reason: &Option<String>, message: &Option<String>| {
        Some([reason.as_deref(), Some(message.as_deref()?)].into_iter().flatten().collect::<Vec<_>>().join(": "))
    };
    let of_container = |container: &ContainerStatus| {
        let state = container.state.as_ref().filter(|state| state.running.is_none())?;
        let end = state.terminated.as_ref().or(container.last_state.as_ref().and_then(|last| last.terminated.as_ref()));
        let why = match end.filter(|end| end.exit_code != 0) {
            Some(ContainerStateTerminated { reason, message, exit_code, .. }) => {
                describe(reason, &message.clone().or(Some(format!("exit code {exit_code}"))))
            }
            None => state.waiting.as_ref().and_then(|waiting| describe(&waiting.reason, &waiting.message)),
        };
        Some(format!("container {}: {}", container.name, why?))
    };
    let of_pod = unscheduled.and_then(|it| describe(&it.reason, &it.message)).or(describe(&status.reason, &status.message));
    of_pod.or_else(|| containers(pod).find_map(of_container))
}

/// The volumes in which the pod can keep data through a reboot.
pub(crate) fn volumes(pod: &Pod) -> Vec<Volume> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let is_read_only = |name: &str| {
        let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten()).filter(|mount| mount.name == name);
        mounts.map(|mount| mount.read_only == Some(true)).min() == Some(true)
    };
    let describe = |volume: &k8s_openapi::api::core::v1::Volume| {
        let name = &volume.name;
        if let Some(claim) = &volume.persistent_volume_claim {
            Some(Volume::Claim(claim.claim_name.clone()))
        } else if volume.ephemeral.is_some() {
            Some(Volume::Claim(format!("{}-{name}", pod.metadata.name.as_ref()?)))
        } else if let Some(host) = &volume.host_path {
            Some(Volume::HostPath(one_line(&host.path)))
        } else if let Some(directory) = &volume.empty_dir {
            directory.medium.as_deref().is_none_or(str::is_empty).then(|| Volume::EmptyDir(name.clone()))
        } else {
            (volume.nfs.is_some() || volume.iscsi.is_some() || volume.csi.is_some())
                .then(|| Volume::Other(format!("volume {name}")))
        }
    };
    spec.volumes.iter().flatten().filter(|volume| !is_read_only(&volume.name)).filter_map(describe).collect()
}

/// `None` unless the pod has a running container, and is not being deleted.
pub(crate) fn view(pod: &Pod, is_match: bool) -> Option<PodView> {
    let PodState { name, uid, owner, node, active, containers, .. } = state(pod);
    let (volumes, is_static) = (volumes(pod), is_mirror(pod));
    let pod = TargetPod { namespace: pod.metadata.namespace.clone()?, name, uid, node: NodeName::parse(&node).ok()?, containers };
    (active && !pod.containers.is_empty()).then_some(PodView { pod, owner, is_match, replica: None, volumes, is_static })
}

/// Like `view`, with the pod's number among the pods that match a selector.
pub(crate) fn view_among(pod: &Pod, matching: &[&Pod]) -> Option<PodView> {
    let mut replicas: Vec<&Pod> = matching.iter().copied().filter(|other| owner(other).is_some()).collect();
    replicas.sort_by(|a, b| (&a.metadata.name, &a.metadata.namespace).cmp(&(&b.metadata.name, &b.metadata.namespace)));
    let is_same = |other: &&Pod| other.metadata.uid == pod.metadata.uid;
    Some(PodView { replica: replicas.iter().position(is_same), ..view(pod, matching.iter().any(is_same))? })
}

/// Never returns. The caller must mask and shorten the events.
pub(super) async fn watch_events(api: &Api, namespaces: &[String], on_event: &(dyn Fn(String) + Sync)) {
    let describe = |Event { involved_object: object, reason, message, .. }: Event| {
        if object.namespace.is_none_or(|own| namespaces.contains(&own)) {
            let [name, reason, message] = [object.name, reason, message].map(Option::unwrap_or_default);
            on_event(format!("{name}: {reason}: {message}"));
        }
    };
    let mut position = String::new();
    loop {
        let _ = api.watch_events(&mut position, describe).await;
        cluster_time::sleep(Duration::from_millis(200)).await;
    }
}

/// `POD/CONTAINER (STATUS)` → its last lines, for the pods that look worst.
pub async fn last_logs(api: &Api, mut pods: Vec<Pod>, secrets: &Secrets) -> BTreeMap<String, Vec<String>> {
    let api = &api.within(Duration::from_secs(5));
    pods.sort_by_key(|pod| (has_ended(pod), is_serving(pod), -state(pod).restarts));
    let containers = pods.iter().flat_map(|pod| {
        let all = pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        all.map(|container| (state(pod), pod.metadata.namespace.as_deref().unwrap_or_default(), &container.name))
    });
    let logs = containers.take(MAX_LOGS).map(async |(pod, namespace, container)| {
        let tail = |run| api.log_tail(namespace, &pod.name, container, LOG_LINES, run);
        let text = match tail(ContainerRun::Current).await {
            Ok(text) if !text.is_empty() => text,
            current => tail(ContainerRun::Previous).await.or(current).unwrap_or_else(|error| error.to_string()),
        };
        (format!("{}/{container} ({})", pod.name, pod.status), secrets.mask(&text).lines().map(one_line).collect())
    });
    join_all(logs).await.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_writable_volumes_on_a_disk_can_keep_data() {
        let all = json!([
            { "name": "a", "persistentVolumeClaim": { "claimName": "data" } },
            { "name": "b", "ephemeral": {} },
            { "name": "c", "emptyDir": {} },
            { "name": "d", "emptyDir": { "medium": "Memory" } },
            { "name": "e", "hostPath": { "path": "/etc/localtime" } },
            { "name": "f", "configMap": {} },
        ]);
        let spec = json!({ "volumes": all, "containers": [{ "volumeMounts": [{ "name": "e", "readOnly": true }] }] });
        let found = volumes(&serde_json::from_value(json!({ "metadata": { "name": "db" }, "spec": spec })).expect("a pod"));
        assert_eq!(found.iter().map(Volume::to_string).collect::<Vec<_>>(), ["claim data", "claim db-b", "emptyDir c"]);
    }

    #[test]
    fn a_pod_that_cannot_start_has_the_reason_that_kubernetes_gives() {
        let why = |status| obstacle(&serde_json::from_value(json!({ "status": status })).expect("a pod"));
        let of = |state, last| why(json!({ "containerStatuses": [{ "name": "db", "state": state, "lastState": last }] }));
        let waiting = |reason: &str| json!({ "waiting": { "reason": reason, "message": "wait" } });
        let failed = json!({ "terminated": { "exitCode": 128, "reason": "StartError", "message": "no such file" } });
        assert_eq!(of(waiting("CrashLoopBackOff"), failed.clone()).as_deref(), Some("container db: StartError: no such file"));
        assert_eq!(of(waiting("ErrImagePull"), json!({})).as_deref(), Some("container db: ErrImagePull: wait"));
        assert_eq!(of(json!({ "running": {} }), failed), None);
        let unscheduled = json!({ "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "no memory" });
        assert_eq!(why(json!({ "conditions": [unscheduled] })).as_deref(), Some("Unschedulable: no memory"));
    }

    #[test]
    fn a_pod_that_ends_well_has_finished_its_work_unless_it_was_deleted() {
        let owner_if_deleted = |at: Option<&str>| {
            let (metadata, spec) = (json!({ "name": "db", "deletionTimestamp": at }), json!({ "restartPolicy": "Never" }));
            owner(
                &serde_json::from_value(json!({ "metadata": metadata, "spec": spec, "status": { "phase": "Succeeded" } }))
                    .expect("a pod"),
            )
        };
        assert_eq!(owner_if_deleted(None), None);
        assert_eq!(owner_if_deleted(Some("2026-01-01T00:00:00Z")).as_deref(), Some("Pod/db"));
    }
}
