//! Installs the application of a drill, and waits until it is complete.

use super::connection::Connection;
use super::installation::{Installation, InstallationState, latest_warnings};
use super::manifests::{Source, is_only_about_size, is_transient, sources};
use crate::access::caveats;
use crate::access::masking::secrets_of_namespaces;
use crate::access::pods::last_logs;
use crate::access::scope::Scope;
use crate::file::application::Setup;
use crate::file::secrets::Secrets;
use crate::history::failure::{Blame, Failure};
use crate::report::quote_logs;
use crate::workload::application::await_working;
use k8s_openapi::api::core::v1::Pod;
use ktcw_adapters::kube::retry_read;
use ktcw_engine::error::OpError;
use ktcw_model::cluster_time::{Instant, describe, sleep};
use ktcw_model::sanitize::one_line;
use std::collections::BTreeSet;
use std::time::Duration;

/// For how long nothing may be created or deleted. An operator often creates one replica only when the one before is ready.
const QUIET: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_secs(2);

struct Installer<'a> {
    connection: &'a Connection<'a>,
    scope: Scope,
    /// The UIDs of the cluster's objects before the setup.
    earlier: BTreeSet<String>,
    timeout: Duration,
    /// What it has last said that it waits for.
    shown: String,
}

/// What a message about a setup may quote. A setup can create pods in any namespace, such as those of an operator.
struct Quotable {
    pods: Vec<Pod>,
    namespaces: BTreeSet<String>,
    /// Masks the Secrets of all those namespaces.
    secrets: Secrets,
}

/// Applies the manifests, runs the command, and waits for the pods and the probes.
pub(crate) async fn install(connection: &Connection<'_>, setup: &Setup) -> Result<(), OpError> {
    let Connection { context, drill, .. } = connection;
    let earlier = retry_read(|| Installation::of_cluster(&context.kube.fresh)).await.map_err(OpError::failed)?.uids();
    let timeout = setup.timeout.of(&context.etcd_cluster.environment.timing);
    let mut installer = Installer { connection, scope: Scope::of(drill), earlier, timeout, shown: String::new() };

    // Without its service account, a namespace refuses pods.
    let create =
        format!("kubectl create namespace {} || true; kubectl wait --for=create sa/default --timeout=1h", drill.namespace());
    installer.explain("could not create the namespace", connection.shell.run(&create, timeout).await).await?;
    for manifest in &setup.manifests {
        context.env.status(&format!("setup: applying {}", manifest.display()));
        let applied = installer.apply(sources(&drill.directory().join(manifest))?).await;
        installer.explain(&format!("could not apply {}", manifest.display()), applied).await?;
    }
    if let Some(command) = &setup.command {
        context.env.status("setup: running the command");
        let access = connection.access().await?;
        // Helm waits for a chart's hooks, which often wait for its pods.
        let ended = tokio::select! {
            ended = access.shell.run(command, timeout) => ended,
            failure = installer.await_final_obstacle() => Err(failure),
        };
        installer.explain("the command failed", ended).await?;
    }
    let started = installer.await_application().await;
    installer.explain("the application did not start", started).await
}

impl Installer<'_> {
    /// Says what the setup waits for, unless that is unchanged or cannot be masked.
    async fn show(&mut self, missing: &str) {
        if self.shown != missing
            && let Ok(Quotable { secrets, .. }) = self.quotable().await
        {
            self.connection.context.env.status(&format!("setup: waiting: {}", one_line(&secrets.mask(missing))));
            missing.clone_into(&mut self.shown);
        }
    }

    async fn quotable(&self) -> Result<Quotable, Failure> {
        let api = &self.connection.context.kube.fresh;
        let installation = Installation::of_setup(api, &self.scope, &self.earlier).await.map_err(Failure::ours)?;
        let namespaces = installation.namespaces().chain(self.scope.namespaces.iter().cloned()).collect();
        let secrets = secrets_of_namespaces(api, self.connection.drill, &namespaces).await.map_err(Failure::ours)?;
        Ok(Quotable { pods: installation.pods, namespaces, secrets })
    }

    /// Repeats the sources that fail, because one may need a CRD, a namespace or a webhook from itself or from another.
    async fn apply(&mut self, mut sources: Vec<Source>) -> Result<(), Failure> {
        let end = Instant::now() + self.timeout;
        loop {
            let (mut failed, mut first_failure) = (Vec::new(), None);
            for source in sources {
                match self.apply_once(&source).await {
                    Ok(()) => {}
                    Err(failure) if is_transient(&failure.output) => {
                        failed.push(source);
                        first_failure.get_or_insert(failure);
                    }
                    Err(failure) => return Err(failure),
                }
            }
            let Some(failure) = first_failure else { return Ok(()) };
            if Instant::now() >= end {
                return Err(failure.during(format!("it still failed after {}", describe(self.timeout))));
            }
            self.show(failure.output.lines().find(|line| is_transient(line)).unwrap_or_default()).await;
            sources = failed;
            sleep(PAUSE).await;
        }
    }

    /// On the client's side, kubectl copies each object into an annotation, which is limited to 256 KiB. The server has no such limit,
    /// but refuses the repeated ports and variables that many manifests have.
    async fn apply_once(&self, source: &Source) -> Result<(), Failure> {
        let apply =
            async |flags| self.connection.shell.run(&format!("kubectl apply {flags} {}", source.arguments()), self.timeout).await;
        match apply("--server-side --force-conflicts").await {
            Err(failure) if failure.output.contains("duplicate entries for key") => match apply("").await {
                // The server has already taken the large objects.
                Err(failure) if is_only_about_size(&failure.output) => Ok(()),
                other => other.map(drop),
            },
            other => other.map(drop),
        }
    }

    /// Each replica that becomes ready starts the timeout again, because an operator may create them one after the other.
    async fn await_application(&mut self) -> Result<(), Failure> {
        let (mut end, mut most_ready) = (Instant::now() + self.timeout, 0);
        let (mut blocked_since, mut has_shown_caveats) = (None, false);
        let (mut shown_warnings, mut mistaken_since) = (BTreeSet::new(), None);
        let mut unchanged: Option<(Instant, BTreeSet<String>)> = None;
        loop {
            let missing = match self.read().await {
                Err(failure) if failure.blame == Blame::User => return Err(failure),
                Err(failure) => Some(failure),
                Ok(installation) => {
                    let ready = installation.ready_replicas(&self.scope);
                    if ready > most_ready {
                        (end, most_ready) = (Instant::now() + self.timeout, ready);
                    }
                    if unchanged.as_ref().is_none_or(|(_, uids)| *uids != installation.uids()) {
                        unchanged = Some((Instant::now(), installation.uids()));
                    }
                    if let Some(warning) = caveats::image_warning(&installation.pods)
                        && shown_warnings.insert(warning.summary.clone())
                    {
                        self.connection.context.env.status(&format!("warning: {warning}"));
                    }
                    match installation.progress(&self.scope) {
                        InstallationState::Failed(why) => return Err(Failure::application(why)),
                        InstallationState::Waiting(missing) => match self.blocked(&installation, &mut blocked_since).await {
                            Some((_, true)) => return Err(Failure::application("waiting would not help")),
                            Some((cause, false)) => Some(Failure::application(cause)),
                            None => Some(Failure::application(missing)),
                        },
                        InstallationState::Complete => {
                            let failure = self.probe().await.err();
                            if failure.is_some() && !std::mem::replace(&mut has_shown_caveats, true) {
                                self.show_caveats().await;
                            }
                            failure
                        }
                    }
                }
            };
            let is_mistaken = missing.as_ref().is_some_and(|failure| failure.blame == Blame::User);
            mistaken_since = is_mistaken.then(|| mistaken_since.unwrap_or_else(Instant::now));
            let is_final = mistaken_since.is_some_and(|since| since.elapsed() >= QUIET) && !self.may_have_operators().await;
            match missing {
                Some(failure) if is_final || Instant::now() >= end => return Err(failure),
                Some(failure) => {
                    self.show(&failure.message).await;
                    unchanged = None;
                }
                None if unchanged.as_ref().is_some_and(|(since, _)| since.elapsed() >= QUIET) => return Ok(()),
                None if Instant::now() >= end + QUIET * 2 => {
                    return Err(Failure::application("pods are still being created or deleted"));
                }
                None => self.show(&format!("everything works; it must stay so for {}", describe(QUIET))).await,
            }
            sleep(PAUSE).await;
        }
    }

    /// Never returns unless a pod can never get a node. A command may still repair that, so it must last for a while.
    async fn await_final_obstacle(&self) -> Failure {
        let (context, mut sightings) = (self.connection.context, 0);
        while sightings < 3 {
            sleep(QUIET).await;
            let pods = caveats::pending_pods(&context.kube.fresh, &context.plan, &self.scope).await;
            sightings = if pods.iter().any(|pod| pod.is_final) { sightings + 1 } else { 0 };
            pods.iter().take(1).for_each(|pod| context.env.status(&format!("setup: waiting: {}", pod.warning)));
        }
        Failure::application("it was stopped, because waiting would not help")
    }

    /// A NetworkPolicy may explain a probe that fails although all pods are ready.
    async fn show_caveats(&self) {
        let Connection { context, drill, .. } = self.connection;
        caveats::find(&context.kube.fresh, &context.plan, drill)
            .await
            .iter()
            .for_each(|it| context.env.status(&format!("warning: {it}")));
    }

    /// Why a pod gets no node, and whether that is certain to last. `since`: when it began to look so.
    async fn blocked(&self, installation: &Installation, since: &mut Option<Instant>) -> Option<(String, bool)> {
        let context = self.connection.context;
        let pods = caveats::pending_pods(&context.kube.fresh, &context.plan, &self.scope).await;
        let looks_final = pods.iter().any(|pod| pod.is_final || !installation.has_starting_pods());
        *since = looks_final.then(|| since.unwrap_or_else(Instant::now));
        Some((pods.into_iter().next()?.warning.summary, since.is_some_and(|since| since.elapsed() >= QUIET)))
    }

    /// Once all pods are ready and all Jobs complete, only an operator will still create a Service or a Secret that a probe names.
    async fn may_have_operators(&self) -> bool {
        let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions?limit=1";
        !self.connection.context.kube.fresh.list(definitions).await.is_ok_and(|list| list.is_empty())
    }

    async fn read(&self) -> Result<Installation, Failure> {
        Installation::read(&self.connection.context.kube.fresh, &self.scope, &self.earlier).await
    }

    /// With new variables for commands, because an operator may have created more Services.
    async fn probe(&self) -> Result<(), Failure> {
        let Connection { context, drill, .. } = self.connection;
        let (access, timing) = (self.connection.try_access().await?, &context.etcd_cluster.environment.timing);
        await_working(&access, drill, timing, &BTreeSet::new(), Duration::ZERO, |_| ()).await.map(drop)
    }

    /// Adds Kubernetes' warnings and the last log lines to an error. A command's output is only shown, because errors also go into
    /// JUnit files.
    async fn explain<T>(&self, problem: &str, result: Result<T, Failure>) -> Result<(), OpError> {
        let (Err(failure), context) = (result, self.connection.context) else { return Ok(()) };
        let details = match self.quotable().await {
            Ok(quotable) => self.details(&failure, quotable).await,
            // Only a failure of the application quotes its pods.
            Err(why) if failure.blame == Blame::Application => format!("the details could not be masked: {why}"),
            Err(_) => self.summary(&failure, &Secrets::of(self.connection.drill)),
        };
        Err(OpError::failed(format!("setup: {problem}: {details}").trim_end())
            .left("No fault was injected. The cluster stays as it is, so that you can inspect it.")
            .hint(format!("ktcw-vm -c {} kubectl -n {} describe pods", context.plan.cluster, self.scope.namespaces[0])))
    }

    /// Shows the output of a failed command, and returns the failure on one line.
    fn summary(&self, failure: &Failure, secrets: &Secrets) -> String {
        if !failure.output.is_empty() {
            self.connection.context.env.status(&format!("its last output:{}", secrets.mask(&failure.output)));
        }
        one_line(&secrets.mask(&failure.message))
    }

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
