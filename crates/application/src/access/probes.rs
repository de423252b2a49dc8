//! Asks whether the application works: over HTTP, HTTPS or TCP, with a command, or by a Kubernetes condition.

use super::cluster_network::ClusterNetwork;
use super::conditions::holds;
use super::http_probe::HttpProbe;
use super::kept_connections::{KeptConnections, check_contains};
use super::shell::Shell;
use crate::network::router::Router;
use ktcw_adapters::ssh::quote;
use ktcw_fault::model::clock::human;
use ktcw_judge::file::application::Probe;
use ktcw_judge::file::references::{SecretData, line_break_remark};
use ktcw_judge::history::failure::{Blame, Failure};
use ktcw_model::cluster_time;
use ktcw_model::mutex::lock;
use ktcw_model::sanitize::one_line;
use serde_json::Value;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Runs one probe. Each counts its own turns: with a shared counter, two probes could each keep reaching one of two replicas.
pub(super) struct Prober {
    pub probe: Probe,
    router: Arc<Router>,
    /// The shell is in a sandbox of its own if the probe is a command.
    shell: Shell,
    /// The client of an `http` or `tcp` probe. It is an error while a reference in the probe has no value.
    http: Mutex<Result<Option<Arc<HttpProbe>>, Failure>>,
    /// Only an `http` probe ever has any.
    pub kept: Arc<KeptConnections>,
    /// What may keep the probe from logging in, although its references are right.
    login_remark: Mutex<Option<String>>,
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
        let prober = Prober {
            probe: probe.clone(),
            router,
            shell,
            http,
            kept: Arc::new(KeptConnections::new(probe.contains.clone())),
            login_remark: Mutex::default(),
            turns: AtomicUsize::new(0),
            has_passed: AtomicBool::new(false),
        };
        prober.log_in_with(secrets);
        Ok(prober)
    }

    /// Later attempts take the values of their references from these Secrets.
    pub(crate) fn log_in_with(&self, secrets: &SecretData) {
        *lock(&self.login_remark) = line_break_remark(|lookup| drop(self.probe.request(lookup)), secrets);
        let mut http = lock(&self.http);
        let earlier = http.clone().ok().flatten();
        *http = match self.probe.request(&|reference| reference.resolve(secrets)) {
            Ok(Some(request)) => Ok(Some(Arc::new(match earlier {
                Some(earlier) => earlier.with_request(request),
                None => HttpProbe::new(request, self.router.clone(), self.kept.clone()),
            }))),
            Ok(None) => Ok(None),
            Err(why) => Err(Failure::user(why)),
        };
    }

    /// Tries the probe once, and checks the answer against its `contains`. Returns the response or the output.
    pub(crate) async fn attempt(&self, timeout: Duration) -> Result<String, Failure> {
        let output = self.ask(self.turns.fetch_add(1, Relaxed), timeout).await.map_err(|failure| match failure.blame {
            // The command of a probe speaks for the application, and an address that has worked is no typo.
            Blame::User if self.probe.command.is_some() || self.has_passed.load(Relaxed) => {
                Failure { blame: Blame::Application, ..failure }
            }
            _ => self.with_login_remark(failure),
        })?;
        check_contains(self.probe.contains.as_deref(), &output)?;
        self.has_passed.store(true, Relaxed);
        Ok(output)
    }

    /// Adds the remark about the login, unless the probe has passed before.
    fn with_login_remark(&self, failure: Failure) -> Failure {
        match lock(&self.login_remark).as_ref().filter(|_| !self.has_passed.load(Relaxed)) {
            Some(remark) => Failure { message: format!("{} ({remark})", failure.message), ..failure },
            None => failure,
        }
    }

    /// Asks the application in the way of this kind of probe. `turn` chooses among the endpoints that a Service hides.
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

    /// Reads the objects with kubectl, because it knows all kinds, including custom resources.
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_selector_in_a_condition_is_one_argument() {
        for condition in ["Ready pods -l 'app in (web, api),tier'", "Ready pods -l app in (web, api),tier"] {
            let probe: Probe = serde_json::from_value(json!({ "condition": condition })).expect("a probe");
            assert_eq!(probe.condition().expect("valid").1, ["pods", "-l", "app in (web, api),tier"]);
        }
    }
}
