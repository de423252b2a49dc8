//! Reads what Kubernetes reports about the application: its pods, their owners, their events, and their last log lines.

use crate::secrets::Secrets;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{self, Container, ContainerStateTerminated, ContainerStatus, Event, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use ktcw_adapters::kube::objects::{has_ended, is_mirror, is_read_only, is_serving};
use ktcw_adapters::kube::{Api, ContainerRun};
use ktcw_fault::model::disk::{Storage, Volume};
use ktcw_fault::model::target::TargetPod;
use ktcw_fault::model::view::{ContainerView, PodView};
use ktcw_judge::history::pods::{Exit, PodState};
use ktcw_model::cluster_time;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of containers whose logs a message quotes.
const MAX_LOGS: usize = 6;
/// How many of a container's last lines a message quotes.
pub(super) const LOG_LINES: i64 = 8;
/// A Deployment names each of its ReplicaSets after itself and the value of this label. Argo's Rollouts do the same with another one.
const TEMPLATE_HASH_LABELS: [(&str, &str); 2] = [("pod-template-hash", "Deployment"), ("rollouts-pod-template-hash", "Rollout")];

/// Who must replace the pod, such as `StatefulSet/db`. Returns `None` if the pod belongs to a Job, or has finished its work.
pub fn owner(pod: &Pod) -> Option<String> {
    if has_finished_its_work(pod) {
        return None;
    }
    // All static pods of a node name it as their owner, but one cannot stand in for another.
    let references = pod.metadata.owner_references.iter().flatten().filter(|_| !is_mirror(pod));
    let Some(owner) = references.max_by_key(|owner| owner.controller == Some(true)) else {
        return Some(format!("Pod/{}", pod.metadata.name.as_deref().unwrap_or_default()));
    };
    if owner.kind == "Job" {
        return None;
    }
    if owner.kind == "ReplicaSet"
        && let Some(parent) = parent_of_replica_set(pod, owner)
    {
        return Some(parent);
    }
    Some(format!("{}/{}", owner.kind, owner.name))
}

/// Whether the pod was meant to end, and has succeeded. A server that exits with 0 because it is deleted has not finished anything.
fn has_finished_its_work(pod: &Pod) -> bool {
    let may_finish = pod.spec.as_ref().is_some_and(|spec| matches!(spec.restart_policy.as_deref(), Some("Never" | "OnFailure")));
    let has_succeeded = pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Succeeded"));
    may_finish && has_succeeded && pod.metadata.deletion_timestamp.is_none()
}

/// The Deployment or Rollout that owns the pod's ReplicaSet, as far as the names tell.
fn parent_of_replica_set(pod: &Pod, replica_set: &OwnerReference) -> Option<String> {
    let labels = pod.metadata.labels.as_ref()?;
    TEMPLATE_HASH_LABELS.into_iter().find_map(|(label, kind)| {
        let name = replica_set.name.strip_suffix(labels.get(label)?)?.strip_suffix('-')?;
        Some(format!("{kind}/{name}"))
    })
}

/// The status of each container. It includes the init containers, because sidecars are among them.
pub(super) fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| status.container_statuses.iter().chain(&status.init_container_statuses).flatten())
}

/// The specification of each container, including the init containers.
pub(super) fn container_specs(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()))
}

pub(super) fn is_running(container: &ContainerStatus) -> bool {
    container.state.as_ref().is_some_and(|state| state.running.is_some())
}

/// Strips the runtime from an ID such as `containerd://3f1c…`.
fn bare_id(container_id: &str) -> Option<String> {
    container_id.split_once("://").map(|(_runtime, id)| id.to_owned())
}

/// How the container's previous instance has ended.
fn exit(pod: &Pod, container: &ContainerStatus) -> Option<Exit> {
    exit_of(pod, container, container.last_state.as_ref()?.terminated.as_ref()?)
}

/// One end of a container, still without its cause. An init container that has done its work does not count, because it runs again
/// after a reboot.
pub(super) fn exit_of(pod: &Pod, container: &ContainerStatus, end: &ContainerStateTerminated) -> Option<Exit> {
    let mut init_containers = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    if end.exit_code == 0 && init_containers.any(|init| init.name == container.name && init.restart_policy.is_none()) {
        return None;
    }
    Some(Exit {
        container: container.name.clone(),
        id: bare_id(end.container_id.as_ref()?)?,
        code: end.exit_code,
        reason: one_line(end.reason.as_deref().unwrap_or_default()),
        cause: None,
    })
}

/// What a run's history keeps about a pod, except for the texts that `Endings` must mask first.
pub fn state(pod: &Pod) -> PodState {
    let running = containers(pod).filter(|container| is_running(container));
    PodState {
        name: pod.metadata.name.clone().unwrap_or_default(),
        uid: pod.metadata.uid.clone().unwrap_or_default(),
        owner: owner(pod),
        node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()).unwrap_or_default(),
        ready: is_serving(pod),
        active: !has_ended(pod) && pod.metadata.deletion_timestamp.is_none(),
        status: one_line(short_status(pod).unwrap_or_default()),
        restarts: containers(pod).map(|container| container.restart_count).sum(),
        claims: volumes(pod).iter().filter_map(Volume::claim).map(str::to_owned).collect(),
        exits: containers(pod).filter_map(|container| exit(pod, container)).collect(),
        stopped: Vec::new(),
        eviction: None,
        containers: running.filter_map(|container| bare_id(container.container_id.as_ref()?)).collect(),
    }
}

/// One word like that in the column STATUS of `kubectl get pods`.
fn short_status(pod: &Pod) -> Option<&str> {
    if pod.metadata.deletion_timestamp.is_some() {
        return Some("Terminating");
    }
    let status = pod.status.as_ref()?;
    let container_reason = status.container_statuses.iter().flatten().find_map(|container| {
        let state = container.state.as_ref()?;
        let waiting = state.waiting.as_ref().and_then(|waiting| waiting.reason.as_deref());
        waiting.or_else(|| state.terminated.as_ref()?.reason.as_deref())
    });
    status.reason.as_deref().or(container_reason).or(status.phase.as_deref())
}

/// Whether the pod has started, and none of its containers has stopped since.
pub(super) fn runs_completely(pod: &Pod) -> bool {
    let statuses = pod.status.as_ref().and_then(|status| status.container_statuses.as_deref()).unwrap_or_default();
    pod.metadata.deletion_timestamp.is_none() && !has_ended(pod) && !statuses.is_empty() && statuses.iter().all(is_running)
}

/// What Kubernetes says about a pod that cannot start. A container that has never run has no log, so nothing else explains it.
/// A termination message may be the end of a log, so the caller must mask the text, and only then shorten it.
pub(crate) fn obstacle(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let mut conditions = status.conditions.iter().flatten();
    let unscheduled = conditions.find(|condition| condition.type_ == "PodScheduled" && condition.status == "False");
    unscheduled
        .and_then(|condition| explanation(condition.reason.as_deref(), condition.message.as_deref()))
        .or_else(|| explanation(status.reason.as_deref(), status.message.as_deref()))
        .or_else(|| containers(pod).find_map(container_obstacle))
}

/// Why a container does not run: how it has failed, or else what it waits for.
fn container_obstacle(container: &ContainerStatus) -> Option<String> {
    let state = container.state.as_ref().filter(|state| state.running.is_none())?;
    let end = state.terminated.as_ref().or(container.last_state.as_ref().and_then(|last| last.terminated.as_ref()));
    let why = if let Some(end) = end.filter(|end| end.exit_code != 0) {
        let message = end.message.clone().unwrap_or_else(|| format!("exit code {}", end.exit_code));
        explanation(end.reason.as_deref(), Some(&message))?
    } else {
        let waiting = state.waiting.as_ref()?;
        explanation(waiting.reason.as_deref(), waiting.message.as_deref())?
    };
    Some(format!("container {}: {why}", container.name))
}

/// Joins a reason and a message of Kubernetes. A reason without a message explains nothing.
fn explanation(reason: Option<&str>, message: Option<&str>) -> Option<String> {
    let message = message?;
    Some(reason.map_or_else(|| message.to_owned(), |reason| format!("{reason}: {message}")))
}

/// The volumes in which the pod can keep data through a reboot.
pub fn volumes(pod: &Pod) -> Vec<Volume> {
    let declared = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    declared
        .filter(|volume| !is_read_only(pod, &volume.name))
        .filter_map(|volume| storage_of(pod, volume)?.volume().cloned())
        .collect()
}

/// Where a volume keeps its data. Returns `None` for a read-only volume, such as a ConfigMap.
fn storage_of(pod: &Pod, volume: &v1::Volume) -> Option<Storage> {
    let name = &volume.name;
    let on_a_disk = if let Some(claim) = &volume.persistent_volume_claim {
        Volume::Claim(claim.claim_name.clone())
    } else if volume.ephemeral.is_some() {
        Volume::Claim(format!("{}-{name}", pod.metadata.name.as_ref()?))
    } else if let Some(host) = &volume.host_path {
        Volume::HostPath(one_line(&host.path))
    } else if let Some(directory) = &volume.empty_dir {
        if directory.medium.as_deref().is_some_and(|medium| !medium.is_empty()) {
            return Some(Storage::Memory(name.clone()));
        }
        Volume::EmptyDir(name.clone())
    } else if volume.nfs.is_some() || volume.iscsi.is_some() || volume.csi.is_some() {
        Volume::Other(format!("volume {name}"))
    } else {
        return None;
    };
    Some(Storage::Volume(on_a_disk))
}

/// The containers that are meant to run as long as the pod. An init container with a restart policy is a sidecar.
fn container_views(pod: &Pod) -> Vec<ContainerView> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let sidecars = spec.init_containers.iter().flatten().filter(|init| init.restart_policy.is_some());
    let view = |container: &Container| ContainerView { name: container.name.clone(), mounts: writable_mounts(pod, container) };
    spec.containers.iter().chain(sidecars).map(view).collect()
}

/// The volumes to which a container can write, by their paths in it. They include raw block devices.
fn writable_mounts(pod: &Pod, container: &Container) -> BTreeMap<String, Storage> {
    let mounts = container.volume_mounts.iter().flatten().filter(|mount| mount.read_only != Some(true));
    let devices = container.volume_devices.iter().flatten().map(|device| (&device.name, &device.device_path));
    let storage =
        |name: &String| storage_of(pod, pod.spec.as_ref()?.volumes.iter().flatten().find(|volume| volume.name == *name)?);
    let all = mounts.map(|mount| (&mount.name, &mount.mount_path)).chain(devices);
    all.filter_map(|(name, path)| Some((path.clone(), storage(name)?))).collect()
}

/// The pod as a possible target of a fault. Returns `None` if it has no running container, or is being deleted.
pub fn view(pod: &Pod) -> Option<PodView> {
    let PodState { name, uid, owner, node, active, containers, .. } = state(pod);
    if !active || containers.is_empty() {
        return None;
    }
    let target =
        TargetPod { namespace: pod.metadata.namespace.clone()?, name, uid, node: NodeName::parse(&node).ok()?, containers };
    Some(PodView {
        pod: target,
        owner,
        is_match: false,
        replica: None,
        volumes: volumes(pod),
        container_ids: container_ids(pod),
        is_static: is_mirror(pod),
        containers: container_views(pod),
    })
}

/// The ID of each running container, by its name.
fn container_ids(pod: &Pod) -> BTreeMap<String, String> {
    let running = containers(pod).filter(|container| is_running(container));
    running.filter_map(|container| Some((container.name.clone(), bare_id(container.container_id.as_ref()?)?))).collect()
}

/// Like `view`, for a pod that matches the selector.
pub fn view_of_match(pod: &Pod) -> Option<PodView> {
    Some(PodView { is_match: true, ..view(pod)? })
}

/// Like `view`, with the pod's number among the pods that match a selector.
pub fn view_among(pod: &Pod, matching: &[&Pod]) -> Option<PodView> {
    let mut replicas: Vec<&Pod> = matching.iter().copied().filter(|other| owner(other).is_some()).collect();
    replicas.sort_by(|a, b| (&a.metadata.name, &a.metadata.namespace).cmp(&(&b.metadata.name, &b.metadata.namespace)));
    let is_same = |other: &&Pod| other.metadata.uid == pod.metadata.uid;
    Some(PodView { replica: replicas.iter().position(is_same), is_match: matching.iter().any(is_same), ..view(pod)? })
}

/// Returns `OBJECT: REASON: MESSAGE`. The caller must mask and shorten it.
pub(crate) fn describe_event(event: Event) -> String {
    [event.involved_object.name, event.reason, event.message].map(Option::unwrap_or_default).join(": ")
}

/// Reports the events about these namespaces and about the whole cluster. It never returns.
pub(super) async fn watch_events(api: &Api, namespaces: &[String], on_event: &(dyn Fn(Event) + Sync)) {
    let report = |event: Event| {
        if event.involved_object.namespace.as_ref().is_none_or(|namespace| namespaces.contains(namespace)) {
            on_event(event);
        }
    };
    let mut position = String::new();
    loop {
        let _ = api.watch_events(&mut position, report).await;
        cluster_time::sleep(Duration::from_millis(200)).await;
    }
}

/// The last log lines of the pods that look worst, by `POD/CONTAINER (STATUS)`.
pub(crate) async fn last_logs(api: &Api, mut pods: Vec<Pod>, secrets: &Secrets) -> BTreeMap<String, Vec<String>> {
    let api = &api.within(Duration::from_secs(5));
    pods.sort_by_key(|pod| (has_ended(pod), is_serving(pod), -state(pod).restarts));
    let containers = pods.iter().flat_map(|pod| container_specs(pod).map(move |container| (pod, &container.name)));
    let logs = containers.take(MAX_LOGS).map(async |(pod, container)| {
        let PodState { name, status, .. } = state(pod);
        let text = log_tail(api, pod.metadata.namespace.as_deref().unwrap_or_default(), &name, container).await;
        (format!("{name}/{container} ({status})"), secrets.mask(&text).lines().map(one_line).collect())
    });
    join_all(logs).await.into_iter().collect()
}

/// The end of the container's log. Without one, it is the log of the previous instance, or else the error of the request.
async fn log_tail(api: &Api, namespace: &str, pod: &str, container: &str) -> String {
    let tail = |run| api.log_tail(namespace, pod, container, LOG_LINES, run);
    match tail(ContainerRun::Current).await {
        Ok(text) if !text.is_empty() => text,
        current => tail(ContainerRun::Previous).await.or(current).unwrap_or_else(|error| error.to_string()),
    }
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
    fn only_lasting_containers_and_their_writable_mounts_are_sampled() {
        let mount = |name: &str, read_only: bool| json!({ "name": name, "mountPath": format!("/{name}"), "readOnly": read_only });
        let spec = json!({
            "volumes": [{ "name": "a", "emptyDir": { "medium": "Memory" } }, { "name": "b", "emptyDir": {} }, { "name": "c", "secret": {} }],
            "initContainers": [{ "name": "init" }, { "name": "sidecar", "restartPolicy": "Always" }],
            "containers": [{ "name": "db", "volumeMounts": [mount("a", false), mount("b", true), mount("c", false)] }],
        });
        let views = container_views(&serde_json::from_value(json!({ "spec": spec })).expect("a pod"));
        let db = ContainerView { name: "db".into(), mounts: [("/a".into(), Storage::Memory("a".into()))].into() };
        assert_eq!(views, [db, ContainerView { name: "sidecar".into(), mounts: BTreeMap::new() }]);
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
            let metadata = json!({ "name": "db", "deletionTimestamp": at });
            let spec = json!({ "restartPolicy": "Never" });
            owner(
                &serde_json::from_value(json!({ "metadata": metadata, "spec": spec, "status": { "phase": "Succeeded" } }))
                    .expect("a pod"),
            )
        };
        assert_eq!(owner_if_deleted(None), None);
        assert_eq!(owner_if_deleted(Some("2026-01-01T00:00:00Z")).as_deref(), Some("Pod/db"));
    }
}
