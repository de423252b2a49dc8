//! Tells the user what keeps a setup from finishing as soon as the cluster shows it, and each thing only once.

use super::connection::Connection;
use super::diagnosis::Diagnosis;
use super::installation::{Installation, InstallationState};
use crate::access::caveats;
use crate::access::pods::describe_event;
use crate::access::scope::Scope;
use k8s_openapi::api::core::v1::Event;
use ktcw_adapters::kube::Api;
use ktcw_engine::observe::addon_warnings::Warning;
use ktcw_engine::observe::pending::PendingPod;
use ktcw_judge::history::failure::Failure;
use ktcw_model::cluster_time::sleep;
use ktcw_model::mutex::lock;
use ktcw_model::sanitize::one_line;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

/// The pause between two looks at the cluster while a step runs.
const PAUSE: Duration = Duration::from_secs(5);
/// How many times in a row a pod must look blocked for good before a step is stopped.
const FINAL_SIGHTINGS: usize = 6;
/// The reasons of events about a pod that cannot be created, or cannot get its volumes. Its status does not say so.
const BLOCKING_EVENTS: [&str; 2] = ["FailedCreate", "FailedMount"];
/// Such an event is normal while a chart's objects appear one after another, so it counts only if it has occurred this often.
const MIN_EVENT_COUNT: i32 = 5;

/// Watches what one setup installs.
pub(super) struct Watch<'a> {
    pub connection: &'a Connection<'a>,
    pub scope: Scope,
    /// The UIDs of the cluster's objects before the setup.
    pub earlier: BTreeSet<String>,
    /// What the setup was last said to wait for.
    waiting_for: Mutex<String>,
    /// The lines that are shown only once, before they were masked.
    shown: Mutex<BTreeSet<String>>,
}

impl<'a> Watch<'a> {
    pub(super) fn new(connection: &'a Connection<'a>, earlier: BTreeSet<String>) -> Watch<'a> {
        Watch { connection, scope: Scope::of(connection.drill), earlier, waiting_for: Mutex::default(), shown: Mutex::default() }
    }

    fn api(&self) -> &Api {
        &self.connection.context.kube.fresh
    }

    pub(super) fn diagnosis(&self) -> Diagnosis<'_> {
        Diagnosis { connection: self.connection, scope: &self.scope, earlier: &self.earlier }
    }

    pub(super) async fn installation(&self) -> Result<Installation, Failure> {
        Installation::read(self.api(), &self.scope, &self.earlier).await
    }

    /// Runs a step, and shows the obstacles that appear meanwhile. It stops the step if a pod can never get a node: Helm would
    /// otherwise wait for a chart's hooks, which often wait for its pods.
    pub(super) async fn during<T>(&self, step: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        tokio::select! {
            ended = step => ended,
            failure = self.await_final_obstacle() => Err(failure),
        }
    }

    /// Returns only if a pod can never get a node. The step may still remove the obstacle, so it must last for a while.
    async fn await_final_obstacle(&self) -> Failure {
        let mut sightings = 0;
        while sightings < FINAL_SIGHTINGS {
            sleep(PAUSE).await;
            let Ok(installation) = self.installation().await else { continue };
            let pending = self.pending_pods(&installation).await;
            sightings = if pending.iter().any(|pod| pod.is_final) { sightings + 1 } else { 0 };
            self.show_warnings(&installation).await;
            match (pending.first(), installation.progress(&self.scope)) {
                (Some(pod), _) => self.show_warning("setup: waiting", &pod.warning),
                (None, InstallationState::Waiting(why) | InstallationState::Failed(why)) => {
                    self.show_once(format!("setup: meanwhile: {why}")).await;
                }
                (None, InstallationState::Complete) => {}
            }
        }
        Failure::application("it was stopped, because waiting would not help")
    }

    /// The pods that cannot get a node, also in the namespaces that the setup has added, such as that of an operator.
    pub(super) async fn pending_pods(&self, installation: &Installation) -> Vec<PendingPod> {
        let scope = Scope { namespaces: Vec::from_iter(self.namespaces(installation)), unready: None };
        caveats::pending_pods(self.api(), &self.connection.context.plan, &scope).await
    }

    fn namespaces(&self, installation: &Installation) -> BTreeSet<String> {
        installation.namespaces().chain(self.scope.namespaces.iter().cloned()).collect()
    }

    /// Warns about images that cannot be pulled, and about pods that cannot be created or cannot get their volumes.
    pub(super) async fn show_warnings(&self, installation: &Installation) {
        if let Some(warning) = caveats::image_warning(&installation.pods) {
            self.show_warning("warning", &warning);
        }
        let namespaces = self.namespaces(installation);
        for event in self.api().list_all::<Event>("type=Warning").await.unwrap_or_default() {
            if is_blocking(&event, &namespaces) {
                self.show_once(format!("warning about {}", describe_event(event))).await;
            }
        }
    }

    /// A NetworkPolicy may explain a probe that fails although all pods are ready.
    pub(super) async fn show_caveats(&self) {
        for warning in caveats::obstacles(self.api(), &self.connection.context.plan, self.connection.drill).await {
            self.show_warning("warning", &warning);
        }
    }

    /// Says what the setup waits for, unless that is unchanged.
    pub(super) async fn show_waiting(&self, missing: &str) {
        if *lock(&self.waiting_for) != missing && self.show(&format!("setup: waiting: {missing}")).await {
            missing.clone_into(&mut lock(&self.waiting_for));
        }
    }

    /// Shows one of our own warnings, which quote only names.
    fn show_warning(&self, prefix: &str, warning: &Warning) {
        if lock(&self.shown).insert(warning.summary.clone()) {
            self.connection.context.env.status(&format!("{prefix}: {warning}"));
        }
    }

    pub(super) async fn show_once(&self, text: String) {
        if !lock(&self.shown).contains(&text) && self.show(&text).await {
            lock(&self.shown).insert(text);
        }
    }

    /// Shows a text that quotes the cluster. Returns `false` if it was not shown, because it could not be masked.
    async fn show(&self, text: &str) -> bool {
        let Ok(secrets) = self.diagnosis().secrets().await else { return false };
        self.connection.context.env.status(&one_line(&secrets.mask(text)));
        true
    }
}

/// Whether an event says that something in these namespaces keeps failing to get a pod or a volume.
fn is_blocking(event: &Event, namespaces: &BTreeSet<String>) -> bool {
    let is_ours = event.involved_object.namespace.as_ref().is_some_and(|namespace| namespaces.contains(namespace));
    let blocks = event.reason.as_deref().is_some_and(|reason| BLOCKING_EVENTS.contains(&reason));
    is_ours && blocks && event.count.unwrap_or(1) >= MIN_EVENT_COUNT
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_repeated_failure_in_the_setups_namespaces_is_blocking() {
        let blocks = |namespace: &str, reason: &str, count: i32| {
            let event = json!({ "metadata": {}, "involvedObject": { "namespace": namespace }, "reason": reason, "count": count });
            is_blocking(&serde_json::from_value(event).expect("an event"), &["shop".to_owned()].into())
        };
        assert!(blocks("shop", "FailedMount", 5) && blocks("shop", "FailedCreate", 9));
        assert!(!blocks("shop", "FailedMount", 2) && !blocks("other", "FailedMount", 5) && !blocks("shop", "Unhealthy", 5));
    }
}
