//! Finds out why Kubernetes has ended a container or a pod. A pod's status has some reasons, and only events have the others.

use super::pods::{container_specs, containers, exit_of};
use crate::secrets::Secrets;
use k8s_openapi::api::core::v1::{Container, ContainerStateTerminated, ContainerStatus, Event, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use ktcw_judge::history::pods::{Exit, PodState};
use ktcw_model::sanitize::one_line;
use std::collections::VecDeque;

/// How many of the latest events are kept.
const MAX_EVENTS: usize = 2000;
/// The reasons of the events that can explain an end.
const REASONS: [&str; 4] = ["Killing", "Unhealthy", "Evicted", "Preempted"];

/// Adds the reasons for their ends to the states of pods.
pub(super) struct Endings {
    /// The oldest comes first. They are not masked.
    events: VecDeque<Event>,
    /// Whether the drill allows logs in its report. A termination message may be the end of a log.
    may_quote_logs: bool,
}

impl Endings {
    pub(super) fn new(may_quote_logs: bool) -> Endings {
        Endings { events: VecDeque::new(), may_quote_logs }
    }

    /// Keeps the event if it may explain an end.
    pub(super) fn note(&mut self, event: &Event) {
        if event.reason.as_deref().is_some_and(|reason| REASONS.contains(&reason)) {
            self.events.push_back(event.clone());
            if self.events.len() > MAX_EVENTS {
                self.events.pop_front();
            }
        }
    }

    /// Completes the `state` of this pod with what Kubernetes knows about its ends. The texts are masked.
    pub(super) fn explain(&self, pod: &Pod, mut state: PodState, secrets: &Secrets) -> PodState {
        for status in containers(pod) {
            let explained = |end| Some(Exit { cause: self.cause(pod, status, end, secrets), ..exit_of(pod, status, end)? });
            if let Some(exit) = status.last_state.as_ref().and_then(|last| explained(last.terminated.as_ref()?)) {
                state.exits.iter_mut().filter(|known| known.id == exit.id).for_each(|known| *known = exit.clone());
            }
            state.stopped.extend(status.state.as_ref().and_then(|now| explained(now.terminated.as_ref()?)));
        }
        state.eviction = self.eviction(pod).map(|why| one_line(&secrets.mask(why)));
        state
    }

    /// The events about this pod that have one of these reasons, the newest first.
    fn events_of<'a>(&'a self, pod: &'a Pod, reasons: &'a [&str]) -> impl Iterator<Item = &'a Event> {
        let of_pod = self.events.iter().rev().filter(|event| event.involved_object.uid == pod.metadata.uid);
        of_pod.filter(|event| event.reason.as_deref().is_some_and(|reason| reasons.contains(&reason)))
    }

    /// Why Kubernetes has evicted or preempted the pod by itself. A drain does not count, because a user requests it.
    fn eviction<'a>(&'a self, pod: &'a Pod) -> Option<&'a str> {
        let status = pod.status.as_ref()?;
        let disruption = status.conditions.iter().flatten().find(|condition| {
            let is_requested = condition.reason.as_deref() == Some("EvictionByEvictionAPI");
            condition.type_ == "DisruptionTarget" && condition.status == "True" && !is_requested
        });
        let own_message = status.message.as_deref().filter(|_| status.reason.as_deref() == Some("Evicted"));
        own_message
            .or_else(|| self.events_of(pod, &["Evicted", "Preempted"]).find_map(|event| event.message.as_deref()))
            .or_else(|| disruption?.message.as_deref())
    }

    /// Everything that Kubernetes knows about one end of a container, besides its exit code and its one word of reason.
    fn cause(&self, pod: &Pod, status: &ContainerStatus, end: &ContainerStateTerminated, secrets: &Secrets) -> Option<String> {
        let spec = container_specs(pod).find(|spec| spec.name == status.name)?;
        let kill = self.kill(pod, &spec.name, end).map(|why| secrets.mask(&why));
        let parts: Vec<String> =
            [lack_of_memory(spec, end), kill, self.message(spec, end, secrets)].into_iter().flatten().collect();
        (!parts.is_empty()).then(|| one_line(&parts.join("; ")))
    }

    /// Says which probe or hook has made the kubelet kill this run of a container, and how that probe has failed.
    fn kill(&self, pod: &Pod, container: &str, end: &ContainerStateTerminated) -> Option<String> {
        let messages = |reasons| {
            let events = self.events_of(pod, reasons).filter(|event| is_about(event, container, end));
            events.filter_map(|event| event.message.as_deref())
        };
        // Kubernetes has no field for these reasons, only its messages.
        if messages(&["Killing"]).any(|message| message.contains("FailedPostStartHook")) {
            return Some("its postStart hook failed".to_owned());
        }
        let has_failed = |probe: &&str| messages(&["Killing"]).any(|message| message.contains(&format!("failed {probe} probe")));
        let probe = ["liveness", "startup"].into_iter().find(has_failed)?;
        let detail = messages(&["Unhealthy"]).find_map(|message| {
            let (kind, detail) = message.split_once(" probe failed:")?;
            Some(detail.trim()).filter(|detail| kind.eq_ignore_ascii_case(probe) && !detail.is_empty())
        });
        Some(detail.map_or_else(|| format!("its {probe} probe failed"), |detail| format!("its {probe} probe failed: {detail}")))
    }

    /// The masked termination message, or the runtime's error if the container could not start.
    fn message(&self, spec: &Container, end: &ContainerStateTerminated, secrets: &Secrets) -> Option<String> {
        let masked = secrets.mask(end.message.as_deref()?);
        let may_be_a_log = spec.termination_message_policy.as_deref() == Some("FallbackToLogsOnError")
            && end.reason.as_deref() != Some("StartError");
        if !may_be_a_log {
            return Some(masked.trim().to_owned()).filter(|message| !message.is_empty());
        }
        // The kubelet cuts a log anywhere, so its start may be a part of a secret that no mask matches.
        masked.trim().lines().next_back().filter(|_| self.may_quote_logs).map(str::to_owned)
    }
}

/// Whether the event has happened to this run of a container. The times are whole seconds, and the first of them may still belong to
/// the previous run.
fn is_about(event: &Event, container: &str, end: &ContainerStateTerminated) -> bool {
    let is_in_run = |at: &Time| {
        end.started_at.as_ref().is_some_and(|start| start < at) && end.finished_at.as_ref().is_some_and(|finish| at <= finish)
    };
    let has_name = event.involved_object.field_path.as_ref().is_some_and(|path| path.ends_with(&format!("{{{container}}}")));
    has_name && event.last_timestamp.as_ref().is_some_and(is_in_run)
}

fn lack_of_memory(spec: &Container, end: &ContainerStateTerminated) -> Option<String> {
    let limit = spec.resources.as_ref().and_then(|resources| resources.limits.as_ref()?.get("memory"));
    let limit = limit.map_or_else(|| "without a limit of its own".to_owned(), |limit| format!("with a limit of {}", limit.0));
    (end.reason.as_deref() == Some("OOMKilled")).then(|| format!("it ran out of memory, {limit}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::pods::state;
    use ktcw_judge::file::references::SecretData;
    use serde_json::{Value, json};

    fn time(second: u8) -> String {
        format!("2026-01-01T00:00:{second:02}Z")
    }

    fn event(reason: &str, container: &str, second: u8, message: &str) -> Event {
        let object = json!({ "uid": "1", "fieldPath": format!("spec.containers{{{container}}}") });
        let event = json!({ "metadata": {}, "involvedObject": object, "reason": reason, "message": message, "lastTimestamp": time(second) });
        serde_json::from_value(event).expect("an event")
    }

    fn explained(mut endings: Endings, events: &[Event], container: &Value, status: &Value) -> PodState {
        let pod = json!({ "metadata": { "uid": "1" }, "spec": { "containers": [container] }, "status": status });
        let pod = serde_json::from_value(pod).expect("a pod");
        for event in events {
            endings.note(event);
        }
        let data: SecretData = [("login".to_owned(), [("password".to_owned(), "open/sesame".into())].into())].into();
        endings.explain(&pod, state(&pod), &Secrets::default().and_data(&data))
    }

    /// The status of a pod whose container `db` has run from second 10 to second 20.
    fn ended(reason: &str, message: Option<&str>) -> Value {
        let end = json!({
            "containerID": "containerd://a", "exitCode": 137, "reason": reason, "message": message,
            "startedAt": time(10), "finishedAt": time(20),
        });
        json!({ "containerStatuses": [{ "name": "db", "lastState": { "terminated": end } }] })
    }

    fn cause(events: &[Event], container: &Value, status: &Value) -> Option<String> {
        explained(Endings::new(true), events, container, status).exits.remove(0).cause
    }

    #[test]
    fn a_failed_probe_explains_only_the_run_that_it_has_ended() {
        let after_kill = |container, second| {
            let events = [
                event("Unhealthy", container, second, "Liveness probe failed: connection refused"),
                event("Unhealthy", container, second, "Readiness probe failed: 503"),
                event("Killing", container, second, "Container db failed liveness probe, will be restarted"),
            ];
            cause(&events, &json!({ "name": "db" }), &ended("Error", None))
        };
        assert_eq!(after_kill("db", 20).as_deref(), Some("its liveness probe failed: connection refused"));
        assert_eq!([after_kill("db", 10), after_kill("db", 21), after_kill("other-db", 15)], [None, None, None]);
    }

    #[test]
    fn a_probe_that_has_failed_without_a_kill_explains_nothing() {
        let events =
            [event("Unhealthy", "db", 15, "Liveness probe failed: 500"), event("Killing", "db", 15, "Stopping container db")];
        assert_eq!(cause(&events, &json!({ "name": "db" }), &ended("Error", None)), None);
    }

    #[test]
    fn a_lack_of_memory_comes_with_the_limit() {
        let container = json!({ "name": "db", "resources": { "limits": { "memory": "64Mi" } } });
        assert_eq!(
            cause(&[], &container, &ended("OOMKilled", None)).as_deref(),
            Some("it ran out of memory, with a limit of 64Mi")
        );
        assert_eq!(cause(&[], &container, &ended("Error", None)), None);
    }

    #[test]
    fn a_termination_message_is_masked() {
        let cause = cause(&[], &json!({ "name": "db" }), &ended("Error", Some("no login\nwith open/sesame\n")));
        assert_eq!(cause.as_deref(), Some("no login with ***"));
    }

    #[test]
    fn a_message_that_may_be_a_log_shows_its_last_line_unless_logs_are_off() {
        let container = json!({ "name": "db", "terminationMessagePolicy": "FallbackToLogsOnError" });
        let says = |logs, reason| {
            explained(Endings::new(logs), &[], &container, &ended(reason, Some("sesame\npanic\n"))).exits.remove(0).cause
        };
        assert_eq!([says(true, "Error"), says(false, "Error")], [Some("panic".to_owned()), None]);
        assert!(says(false, "StartError").is_some());
    }

    #[test]
    fn an_eviction_has_its_reason_unless_somebody_has_requested_it() {
        let why = |events: &[Event], status| explained(Endings::new(true), events, &json!({ "name": "db" }), &status).eviction;
        let disrupted = |reason: &str| json!({ "conditions": [{ "type": "DisruptionTarget", "status": "True", "reason": reason, "message": "why" }] });
        assert_eq!(why(&[], json!({ "reason": "Evicted", "message": "why" })).as_deref(), Some("why"));
        assert_eq!(why(&[event("Evicted", "", 1, "why")], json!({})).as_deref(), Some("why"));
        assert_eq!(why(&[], disrupted("PreemptionByScheduler")).as_deref(), Some("why"));
        assert_eq!([why(&[], disrupted("EvictionByEvictionAPI")), why(&[], json!({}))], [None, None]);
    }
}
