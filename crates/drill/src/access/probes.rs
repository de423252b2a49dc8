//! Asks whether the application works: over HTTP, HTTPS or TCP, with a command, or by a Kubernetes condition.

use super::cluster_network::ClusterNetwork;
use super::http_probe::HttpProbe;
use super::shell::Shell;
use crate::file::application::Probe;
use crate::file::references::SecretData;
use crate::history::failure::{Blame, Failure};
use crate::network::router::Router;
use crate::workload::lock;
use ktcw_adapters::ssh::quote;
use ktcw_fault::model::clock::human;
use ktcw_model::cluster_time;
use ktcw_model::sanitize::one_line;
use serde_json::Value;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Runs one probe. Each counts its own turns: with a shared counter, two probes could each keep reaching one of two replicas.
pub(super) struct Prober {
    pub probe: Probe,
    router: Arc<Router>,
    /// In a sandbox of its own if the probe is a command.
    shell: Shell,
    /// Also for `tcp`. The error: a reference has no value.
    http: Mutex<Result<Option<Arc<HttpProbe>>, Failure>>,
    turns: AtomicUsize,
    has_passed: AtomicBool,
}

impl Prober {
    pub(crate) async fn new(
        probe: &Probe,
        network: &ClusterNetwork,
        shell: &Shell,
        secrets: &SecretData,
    ) -> Result<Prober, Failure> {
        let router = Arc::new(network.new_router());
        let shell = if probe.command.is_some() { network.attach_to(&router, shell).await? } else { shell.clone() };
        let http = Mutex::new(Ok(None));
        let prober =
            Prober { probe: probe.clone(), router, shell, http, turns: AtomicUsize::new(0), has_passed: AtomicBool::new(false) };
        prober.log_in_with(secrets);
        Ok(prober)
    }

    /// Later attempts take the values of their references from these Secrets.
    pub(crate) fn log_in_with(&self, secrets: &SecretData) {
        let mut http = lock(&self.http);
        let earlier = http.clone().ok().flatten();
        let probe_for = |request| match &earlier {
            Some(earlier) => earlier.with_request(request),
            None => HttpProbe::new(request, self.router.clone()),
        };
        let request = self.probe.request(&|reference| reference.resolve(secrets)).map_err(Failure::user);
        *http = request.map(|request| request.map(probe_for).map(Arc::new));
    }

    /// Returns the response or the output.
    pub(crate) async fn attempt(&self, timeout: Duration) -> Result<String, Failure> {
        let output = self.ask(self.turns.fetch_add(1, Relaxed), timeout).await.map_err(|failure| match failure.blame {
            // The command of a probe speaks for the application, and an address that has worked is no typo.
            Blame::User if self.probe.command.is_some() || self.has_passed.load(Relaxed) => {
                Failure { blame: Blame::Application, ..failure }
            }
            _ => failure,
        })?;
        if let Some(text) = self.probe.contains.as_ref().filter(|text| !output.contains(*text)) {
            return Err(Failure::application(format!("the answer does not contain {text:?}")).with_output(output.as_bytes()));
        }
        self.has_passed.store(true, Relaxed);
        Ok(output)
    }

    async fn ask(&self, turn: usize, timeout: Duration) -> Result<String, Failure> {
        let timed_out = |_| Failure::application(format!("no answer within {}", human(timeout)));
        let http = lock(&self.http).clone()?;
        match (http, self.probe.condition()) {
            (Some(http), _) if self.probe.tcp.is_some() => {
                cluster_time::timeout(timeout, http.connect_only(turn)).await.map_err(timed_out)?.map(|()| String::new())
            }
            (Some(http), _) => cluster_time::timeout(timeout, http.fetch(turn)).await.map_err(timed_out)?,
            (None, Some((condition, objects))) => {
                self.check_condition(&condition, &objects, timeout).await.map(|()| String::new())
            }
            (None, None) => {
                self.router.steer(Some(turn));
                self.shell.run(self.probe.command.as_deref().unwrap_or_default(), timeout).await
            }
        }
    }

    /// kubectl knows all kinds of objects, including custom resources.
    async fn check_condition(&self, condition: &str, objects: &[String], timeout: Duration) -> Result<(), Failure> {
        let words: Vec<String> = objects.iter().map(|word| quote(word)).collect();
        let line = format!("kubectl get --ignore-not-found --output=json {}", words.join(" "));
        // Without the API, nothing is known about the application.
        let not_asked = |failure: Failure| Failure::ours(format!("kubectl get: {}", one_line(&failure.with_its_output())));
        let output = self.shell.run(&line, timeout).await.map_err(not_asked)?;
        let found = if output.trim().is_empty() { Value::Null } else { serde_json::from_str(&output).map_err(Failure::ours)? };
        holds(condition, &found).map_err(Failure::application)
    }
}

/// Whether all objects have the condition, as in `kubectl wait --for=condition=NAME[=STATUS]`. `found`: one object, or a list.
/// In a list, pods of Jobs and pods that have ended do not count, because they will never be ready again.
fn holds(condition: &str, found: &Value) -> Result<(), String> {
    let (wanted, status) = condition.split_once('=').unwrap_or((condition, "True"));
    let is = |value: &Value, text: &str| value.as_str().is_some_and(|value| value.eq_ignore_ascii_case(text));
    let is_temporary = |object: &&Value| {
        let of_a_job = object["metadata"]["ownerReferences"].as_array().into_iter().flatten().any(|owner| owner["kind"] == "Job");
        object["kind"] == "Pod" && (of_a_job || ["Succeeded", "Failed"].iter().any(|phase| object["status"]["phase"] == *phase))
    };
    let objects: Vec<&Value> = match found["items"].as_array() {
        Some(items) => items.iter().filter(|object| !is_temporary(object)).collect(),
        None => Vec::from_iter(found.is_object().then_some(found)),
    };
    let has_it = |object: &Value| {
        let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        conditions.find(|condition| is(&condition["type"], wanted)).is_some_and(|condition| {
            let observed = condition["observedGeneration"].as_i64().or(object["status"]["observedGeneration"].as_i64());
            is(&condition["status"], status)
                && observed.is_none_or(|observed| Some(observed) >= object["metadata"]["generation"].as_i64())
        })
    };
    match objects.iter().find(|object| !has_it(object)) {
        Some(object) => Err(format!("{} is not {condition}", object["metadata"]["name"].as_str().unwrap_or_default())),
        None if objects.is_empty() => Err("no object matches".to_owned()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_condition_ignores_the_pods_of_jobs_but_needs_some_object() {
        let pod = |name: &str, owner: &str, ready: &str| {
            let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": ready }] });
            json!({ "kind": "Pod", "metadata": { "name": name, "ownerReferences": [{ "kind": owner }] }, "status": status })
        };
        let (web, job, down) =
            (pod("web-0", "StatefulSet", "True"), pod("migration", "Job", "False"), pod("web-1", "StatefulSet", "False"));
        assert_eq!(holds("ready", &json!({ "items": [web, job] })), Ok(()));
        assert_eq!(holds("Ready", &json!({ "items": [web, down] })), Err("web-1 is not Ready".to_owned()));
        assert_eq!(holds("Ready=false", &down), Ok(()));
        assert!(holds("Ready", &json!({ "items": [job] })).is_err() && holds("Ready", &Value::Null).is_err());
        let outdated = json!({ "metadata": { "generation": 2 }, "status": { "observedGeneration": 1, "conditions": web["status"]["conditions"] } });
        assert!(holds("Ready", &outdated).is_err());
    }

    #[test]
    fn a_selector_in_a_condition_is_one_argument() {
        for condition in ["Ready pods -l 'app in (web, api),tier'", "Ready pods -l app in (web, api),tier"] {
            let probe: Probe = serde_json::from_value(json!({ "condition": condition })).expect("a probe");
            assert_eq!(probe.condition().expect("valid").1, ["pods", "-l", "app in (web, api),tier"]);
        }
    }
}
