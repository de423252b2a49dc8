//! Says in a few words what a write means. It quotes no value that a user has stored, only names, numbers and states.

use crate::awaited::{container_problem, is_ready, pod_condition, waiting_reason};
use crate::diff::Path;
use crate::object::{Object, Typed};
use crate::value::Content;
use crate::write::{Operation, Write};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use ktcw_model::plural::counted;
use ktcw_model::sanitize::one_line;

pub(crate) fn summarize(write: &Write) -> String {
    one_line(&match (write.operation, &write.after) {
        (Operation::Deleted, _) | (_, None) => "deleted".to_owned(),
        (operation, Some(Content::Object(object))) => of_object(write, operation, object),
        (Operation::Created, Some(Content::Encryption { .. })) => "created, encrypted".to_owned(),
        (Operation::Changed, Some(Content::Encryption { .. })) => "changed, encrypted".to_owned(),
        (_, Some(Content::Undecodable(_))) => "written, but not decodable".to_owned(),
        (Operation::Created, _) => "created".to_owned(),
        (Operation::Changed, _) => "changed".to_owned(),
    })
}

fn of_object(write: &Write, operation: Operation, object: &Object) -> String {
    if let Typed::Event(event) = &object.typed {
        return [&event.reason, &event.message].map(|text| text.as_deref().unwrap_or_default()).join(": ");
    }
    if operation == Operation::Created {
        return at_creation(object).map_or_else(|| "created".to_owned(), |detail| format!("created, {detail}"));
    }
    if write.is_deletion() {
        return deletion(write, object);
    }
    let known = match &object.typed {
        Typed::Pod(pod) => of_pod(write, pod),
        Typed::EndpointSlice(_) | Typed::Endpoints(_) => endpoints(object),
        Typed::Claim(_) | Typed::Volume(_) => of_storage(write, object),
        Typed::Job(job) => of_job(job).filter(|_| write.changes(&["status"])),
        _ if object.kind() == "Node" && write.changes(&["spec", "unschedulable"]) => {
            Some(if object.json["spec"]["unschedulable"] == true { "cordoned" } else { "uncordoned" }.to_owned())
        }
        _ => of_workload(write, object),
    };
    known.unwrap_or_else(|| changed_fields(write))
}

fn at_creation(object: &Object) -> Option<String> {
    match &object.typed {
        Typed::Service(service) => service.spec.as_ref()?.cluster_ip.as_ref().map(|address| format!("IP {address}")),
        _ => wanted_replicas(object).map(|wanted| counted(wanted, "replica")).or_else(|| endpoints(object)),
    }
}

fn deletion(write: &Write, object: &Object) -> String {
    match object.metadata.deletion_grace_period_seconds {
        Some(seconds @ 1..) => format!("told to end within {seconds} s"),
        _ if write.old().is_some_and(Object::is_terminating) => "has ended, and may go".to_owned(),
        _ => "marked for deletion".to_owned(),
    }
}

fn of_pod(write: &Write, pod: &Pod) -> Option<String> {
    if write.is_binding() {
        return Some(format!("bound to {}", pod.spec.as_ref()?.node_name.as_ref()?));
    }
    let Typed::Pod(old) = &write.old()?.typed else { return None };
    let status = pod.status.as_ref().filter(|_| write.changes(&["status"]))?;
    let state = pod_state(pod);
    let has_sandbox = |pod| pod_condition(pod, "PodReadyToStartContainers").is_some_and(|condition| condition.status == "True");
    Some(if state != pod_state(old) {
        state
    } else if let Some(node) = status.nominated_node_name.as_ref().filter(|_| write.changes(&["status", "nominatedNodeName"])) {
        format!("nominated for {node}")
    } else if has_sandbox(pod) && !has_sandbox(old) {
        "has its sandbox".to_owned()
    } else if is_ready(pod) {
        "still ready".to_owned()
    } else {
        format!("still {state}")
    })
}

pub(crate) fn pod_state(pod: &Pod) -> String {
    let status = pod.status.as_ref();
    if pod_condition(pod, "PodScheduled").is_some_and(|condition| condition.status == "False") {
        return "without a node".to_owned();
    }
    match status.and_then(|status| status.phase.as_deref()) {
        Some("Succeeded") => "ended without an error".to_owned(),
        Some("Failed") => "ended with an error".to_owned(),
        _ if is_ready(pod) => format!("ready at {}", status.and_then(|status| status.pod_ip.as_deref()).unwrap_or("no IP")),
        _ if container_problem(pod).is_some() => format!("in {}", waiting_reason(pod).unwrap_or("trouble")),
        Some("Running") => "running, not ready".to_owned(),
        _ if waiting_reason(pod).is_some() => "starting".to_owned(),
        _ => "pending".to_owned(),
    }
}

fn of_job(job: &Job) -> Option<String> {
    let status = job.status.as_ref()?;
    let has_condition = |kind: &str| status.conditions.iter().flatten().any(|it| it.type_ == kind && it.status == "True");
    Some(if has_condition("Complete") {
        "is complete".to_owned()
    } else if has_condition("Failed") {
        "has failed".to_owned()
    } else {
        format!("{} active, {} succeeded", status.active.unwrap_or(0), status.succeeded.unwrap_or(0))
    })
}

fn wanted_replicas(object: &Object) -> Option<usize> {
    let wanted = match &object.typed {
        Typed::Deployment(deployment) => deployment.spec.as_ref()?.replicas,
        Typed::ReplicaSet(set) => set.spec.as_ref()?.replicas,
        Typed::StatefulSet(set) => set.spec.as_ref()?.replicas,
        _ => None,
    };
    wanted?.try_into().ok()
}

fn of_workload(write: &Write, object: &Object) -> Option<String> {
    let (pods, ready) = match &object.typed {
        Typed::Deployment(deployment) => deployment.status.as_ref().map(|status| (status.replicas, status.ready_replicas)),
        Typed::ReplicaSet(set) => set.status.as_ref().map(|status| (Some(status.replicas), status.ready_replicas)),
        Typed::StatefulSet(set) => set.status.as_ref().map(|status| (Some(status.replicas), status.ready_replicas)),
        Typed::DaemonSet(set) => set.status.as_ref().map(|it| (Some(it.current_number_scheduled), Some(it.number_ready))),
        _ => None,
    }?;
    if write.changes(&["spec", "template"]) {
        return Some("has a new pod template".to_owned());
    }
    if write.changes(&["spec", "replicas"]) {
        return Some(format!("scaled from {} to {}", wanted_replicas(write.old()?)?, wanted_replicas(object)?));
    }
    let has_new = |field| write.changes(&["status", field]);
    if ["replicas", "readyReplicas", "currentNumberScheduled", "numberReady"].into_iter().any(has_new) {
        Some(format!("has {}, {} ready", counted(pods.unwrap_or(0).try_into().ok()?, "pod"), ready.unwrap_or(0)))
    } else if has_new("observedGeneration") {
        Some("has seen its new spec".to_owned())
    } else if has_new("terminatingReplicas") {
        Some(format!("pods that are ending: {}", object.json["status"]["terminatingReplicas"].as_u64().unwrap_or(0)))
    } else {
        write.changes(&["status"]).then(|| "updated its status".to_owned())
    }
}

fn endpoints(object: &Object) -> Option<String> {
    let (ready, all) = match &object.typed {
        Typed::EndpointSlice(slice) => {
            let conditions: Vec<_> = slice.endpoints.iter().flatten().map(|endpoint| endpoint.conditions.as_ref()).collect();
            (conditions.iter().filter(|it| it.is_none_or(|it| it.ready != Some(false))).count(), conditions.len())
        }
        Typed::Endpoints(endpoints) => {
            let subsets = || endpoints.subsets.iter().flatten();
            let ready = subsets().flat_map(|subset| subset.addresses.iter().flatten()).count();
            (ready, ready + subsets().flat_map(|subset| subset.not_ready_addresses.iter().flatten()).count())
        }
        _ => return None,
    };
    Some(format!("{ready} of {all} ready"))
}

fn of_storage(write: &Write, object: &Object) -> Option<String> {
    const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
    let phase = match &object.typed {
        Typed::Claim(claim) => claim.status.as_ref()?.phase.as_ref(),
        Typed::Volume(volume) => volume.status.as_ref()?.phase.as_ref(),
        _ => None,
    };
    if write.changes(&["metadata", "annotations", SELECTED_NODE]) {
        Some(format!("is needed on {}", object.metadata.annotations.as_ref()?.get(SELECTED_NODE)?))
    } else if write.changes(&["spec", "volumeName"]) {
        Some("has got its volume".to_owned())
    } else if write.changes(&["status", "phase"]) {
        Some(format!("is {}", phase?))
    } else {
        None
    }
}

/// Names the changed parts, such as `changed labels, data.color`. The fields of the metadata stand without that word.
fn changed_fields(write: &Write) -> String {
    const MAX_SHOWN: usize = 3;
    let mut parts: Vec<String> = Vec::new();
    for field in write.fields.iter().filter(|field| !field.path.starts_with(&["metadata", "generation"])) {
        let part = Path(field.path.0.iter().take(2).cloned().collect()).to_string();
        let part = part.strip_prefix("metadata.").unwrap_or(&part).to_owned();
        if !parts.contains(&part) {
            parts.push(part);
        }
    }
    let more = if parts.len() > MAX_SHOWN { ", …" } else { "" };
    parts.truncate(MAX_SHOWN);
    if parts.is_empty() { "rewritten".to_owned() } else { format!("changed {}{more}", parts.join(", ")) }
}
