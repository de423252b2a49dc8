//! Explains why a step of a setup has failed. Everything that it quotes from the cluster is masked.

use super::connection::Connection;
use super::installation::Installation;
use crate::access::caveats;
use crate::access::masking::secrets_of_namespaces;
use crate::access::pods::{describe_event, last_logs};
use crate::access::scope::Scope;
use crate::secrets::Secrets;
use k8s_openapi::api::core::v1::{Event, Pod};
use ktcw_adapters::kube::Api;
use ktcw_engine::error::OpError;
use ktcw_judge::history::failure::{Blame, Failure};
use ktcw_judge::report::quote_logs;
use ktcw_model::sanitize::one_line;
use std::collections::BTreeSet;

/// How many of Kubernetes' warnings an error quotes.
const MAX_WARNINGS: usize = 5;

/// Looks at what a setup has installed so far.
pub(super) struct Diagnosis<'a> {
    pub connection: &'a Connection<'a>,
    pub scope: &'a Scope,
    /// The UIDs of the cluster's objects before the setup.
    pub earlier: &'a BTreeSet<String>,
}

/// What a message about a setup may quote. A setup can create pods in any namespace, such as those of an operator.
struct Quotable {
    pods: Vec<Pod>,
    namespaces: BTreeSet<String>,
    /// Masks the Secrets of all those namespaces.
    secrets: Secrets,
}

impl Diagnosis<'_> {
    /// Turns the failure of a step into an error with Kubernetes' warnings and the last log lines. A command's output is only shown,
    /// because errors also go into JUnit files.
    pub(super) async fn explain<T>(&self, problem: &str, result: Result<T, Failure>) -> Result<(), OpError> {
        let Err(failure) = result else { return Ok(()) };
        let details = match self.quotable().await {
            Ok(quotable) => self.details(&failure, quotable).await,
            // Only a failure of the application quotes its pods.
            Err(why) if failure.blame == Blame::Application => format!("the details could not be masked: {why}"),
            Err(_) => self.summary(&failure, &Secrets::of(self.connection.drill)),
        };
        let cluster = &self.connection.context.plan.cluster;
        Err(OpError::failed(format!("setup: {problem}: {details}").trim_end())
            .left("No fault was injected. The cluster stays as it is, so that you can inspect it.")
            .hint(format!("ktcw-vm -c {cluster} kubectl -n {} describe pods", self.scope.namespaces[0])))
    }

    /// Reads the secrets that must be masked in any text about the installation.
    pub(super) async fn secrets(&self) -> Result<Secrets, Failure> {
        Ok(self.quotable().await?.secrets)
    }

    async fn quotable(&self) -> Result<Quotable, Failure> {
        let api = &self.connection.context.kube.fresh;
        let installation = Installation::of_setup(api, self.scope, self.earlier).await.map_err(Failure::ours)?;
        let namespaces = installation.namespaces().chain(self.scope.namespaces.iter().cloned()).collect();
        let secrets = secrets_of_namespaces(api, self.connection.drill, &namespaces).await.map_err(Failure::ours)?;
        Ok(Quotable { pods: installation.pods, namespaces, secrets })
    }

    /// Shows the output of a failed command, and returns the failure on one line.
    fn summary(&self, failure: &Failure, secrets: &Secrets) -> String {
        if !failure.output.is_empty() {
            self.connection.context.env.status(&format!("its last output:{}", secrets.mask(&failure.output)));
        }
        one_line(&secrets.mask(&failure.message))
    }

    /// Returns the summary, followed by the caveats, Kubernetes' warnings and the logs.
    async fn details(&self, failure: &Failure, Quotable { pods, namespaces, secrets }: Quotable) -> String {
        let Connection { context, drill, .. } = self.connection;
        let api = &context.kube.fresh;
        let mut lines = vec![self.summary(failure, &secrets)];
        let caveats = caveats::find(api, &context.plan, drill).await.into_iter().chain(caveats::image_warning(&pods));
        lines.extend(caveats.map(|warning| secrets.mask(&warning.to_string())));
        lines.extend(latest_warnings(api, &namespaces, &secrets).await.iter().map(|line| format!("  warning about {line}")));
        if drill.logs {
            lines.push(quote_logs(&last_logs(api, pods, &secrets).await));
        }
        lines.join("\n")
    }
}

/// Kubernetes' latest warnings about these namespaces, the oldest first. Only they explain a missing volume or a refused pod.
async fn latest_warnings(api: &Api, namespaces: &BTreeSet<String>, secrets: &Secrets) -> Vec<String> {
    let mut events = api.list_all::<Event>("type=Warning").await.unwrap_or_default();
    events.retain(|event| namespaces.contains(event.involved_object.namespace.as_deref().unwrap_or_default()));
    events.sort_by_key(|event| event.metadata.resource_version.as_ref()?.parse::<u64>().ok());
    let latest = events.split_off(events.len().saturating_sub(MAX_WARNINGS));
    latest.into_iter().map(|event| one_line(&secrets.mask(&describe_event(event)))).collect()
}
