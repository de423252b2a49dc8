//! Records what Kubernetes reports about the application: its pods, their events, and their last log lines.

use super::record::{Frame, PodState, Record};
use crate::model::clock::Clock;
use crate::model::record::Note;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{Event, Pod};
use ktcw_clients::kube::Api;
use ktcw_clients::kube::objects::{has_ended, is_serving, node_name, ready_condition};
use ktcw_model::cluster_time;
use ktcw_model::sanitize::one_line;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

const MAX_EVENTS: usize = 2000;
const MAX_LOGS: usize = 6;
const LOG_LINES: i64 = 8;

/// Never returns. While the API does not answer, the last frame stays.
pub(super) async fn record_changes(api: &Api, namespace: &str, record: &RefCell<Record>, clock: Clock) {
    let api = &api.within(Duration::from_secs(5));
    let frames = async {
        loop {
            if let Ok((pods, nodes)) = tokio::try_join!(api.pods_in(namespace, ""), api.nodes()) {
                let not_ready = nodes.iter().filter(|node| ready_condition(node).is_none_or(|ready| ready.status != "True"));
                let frame = Frame {
                    at: clock.now(),
                    not_ready_nodes: not_ready.filter_map(node_name).collect(),
                    pods: pods.iter().map(state).collect(),
                };
                let frames = &mut record.borrow_mut().frames;
                if frames.last().is_none_or(|last| last.pods != frame.pods || last.not_ready_nodes != frame.not_ready_nodes) {
                    frames.push(frame);
                }
            }
            cluster_time::sleep(Duration::from_millis(500)).await;
        }
    };
    let on_event = |Event { involved_object: object, reason, message, .. }: Event| {
        let events = &mut record.borrow_mut().events;
        if object.namespace.is_none_or(|own| own == namespace) && events.len() < MAX_EVENTS {
            let [name, reason, message] = [object.name, reason, message].map(Option::unwrap_or_default);
            events.push(Note { at: clock.now(), text: one_line(&format!("{name}: {reason}: {message}")) });
        }
    };
    let events = async {
        let mut position = String::new();
        loop {
            let _ = api.watch_events(&mut position, on_event).await;
            cluster_time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::join!(frames, events);
}

fn state(pod: &Pod) -> PodState {
    let status = pod.status.clone().unwrap_or_default();
    let containers = status.container_statuses.unwrap_or_default();
    let reason = containers
        .iter()
        .filter_map(|container| container.state.clone())
        .find_map(|state| state.waiting.and_then(|waiting| waiting.reason).or(state.terminated.and_then(|ended| ended.reason)));
    let terminating = pod.metadata.deletion_timestamp.as_ref().map(|_| "Terminating".to_owned());
    PodState {
        name: pod.metadata.name.clone().unwrap_or_default(),
        uid: pod.metadata.uid.clone().unwrap_or_default(),
        node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()).unwrap_or_default(),
        ready: is_serving(pod),
        active: !has_ended(pod) && terminating.is_none(),
        status: one_line(&terminating.or(status.reason).or(reason).or(status.phase).unwrap_or_default()),
        restarts: containers.iter().map(|container| container.restart_count).sum(),
    }
}

/// `POD/CONTAINER (STATUS)` → its last lines, for the pods that look worst.
pub async fn last_logs(api: &Api, namespace: &str) -> BTreeMap<String, Vec<String>> {
    let api = &api.within(Duration::from_secs(5));
    let mut pods = api.pods_in(namespace, "").await.unwrap_or_default();
    pods.sort_by_key(|pod| (has_ended(pod), is_serving(pod), -state(pod).restarts));
    let containers = pods.iter().flat_map(|pod| {
        let all = pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        all.map(|container| (state(pod), &container.name))
    });
    let logs = containers.take(MAX_LOGS).map(async |(pod, container)| {
        let tail = |previous| api.log_tail(namespace, &pod.name, container, LOG_LINES, previous);
        let text = match tail(false).await {
            Ok(text) if !text.is_empty() => text,
            current => tail(true).await.or(current).unwrap_or_else(|error| error.to_string()),
        };
        (format!("{}/{container} ({})", pod.name, pod.status), text.lines().map(one_line).collect())
    });
    join_all(logs).await.into_iter().collect()
}

/// Waits until every pod of the namespace is ready or has ended. One replica is enough for a probe, but a drill must start with all.
pub async fn await_pods(api: &Api, namespace: &str, deadline: Duration) -> Result<(), String> {
    let all_ready = || async {
        // Twice, because a controller may be about to create the next pod.
        for _ in 0..2 {
            cluster_time::sleep(Duration::from_millis(500)).await;
            let pods = api.pods_in(namespace, "").await.map_err(|error| error.to_string())?;
            if let Some(pod) = pods.iter().find(|pod| !is_serving(pod) && !has_ended(pod)).map(state) {
                return Err(format!("{} is not ready ({})", pod.name, pod.status));
            }
        }
        Ok(())
    };
    ktcw_model::wait::retry("its pods", deadline, all_ready).await.map_err(|error| error.to_string())
}
