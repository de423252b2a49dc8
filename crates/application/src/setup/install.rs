//! Installs the application of a drill, and waits until it is complete.

use super::charts::Charts;
use super::connection::Connection;
use super::helm;
use super::installation::{Installation, InstallationState};
use super::manifests::{Source, has_duplicate_keys, has_no_objects, is_only_about_size, sources};
use super::retry::{Retries, Started, transient_line};
use super::wait::{Blocked, Next, SetupWait};
use super::watch::Watch;
use crate::access::shell::CommandError;
use crate::access::{Access, misplaced};
use crate::working::await_working;
use crate::yaml_errors::without_quotes;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use ktcw_adapters::kube::retry_read;
use ktcw_engine::error::OpError;
use ktcw_judge::file::application::Setup;
use ktcw_judge::file::client_url::is_whole_reference;
use ktcw_judge::file::steps::{Chart, SetupStep};
use ktcw_judge::history::failure::{Blame, Failure};
use ktcw_model::cluster_time::{Instant, sleep};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// The pause before a setup tries or looks again.
const PAUSE: Duration = Duration::from_secs(2);

/// Runs the steps of one setup.
struct Installer<'a> {
    connection: &'a Connection<'a>,
    watch: Watch<'a>,
    /// The time that each step may take.
    timeout: Duration,
    /// The namespaces that did not exist before, and that no step has asked for.
    created_namespaces: Vec<String>,
}

/// Creates the namespace, runs the steps in their order, and waits for the pods and the probes.
pub async fn install(connection: &Connection<'_>, setup: &Setup, charts: &Charts) -> Result<(), OpError> {
    let context = connection.context;
    let earlier = retry_read(|| Installation::of_cluster(&context.kube.fresh)).await.map_err(OpError::failed)?.uids();
    let timeout = setup.timeout.of(&context.etcd_cluster.environment.timing);
    let mut installer = Installer { connection, watch: Watch::new(connection, earlier), timeout, created_namespaces: Vec::new() };

    installer.create_namespace(connection.drill.namespace()).await?;
    for step in setup.steps() {
        match &step {
            SetupStep::Manifest(manifest) => installer.apply_manifest(manifest).await?,
            SetupStep::Chart(chart) => installer.install_chart(chart, charts.path_of(chart)?).await?,
            SetupStep::Command(command) => installer.run_command(command).await?,
        }
    }
    let started = installer.await_application().await;
    installer.watch.diagnosis().explain("the application did not start", started).await
}

impl Installer<'_> {
    fn status(&self, line: &str) {
        self.connection.context.env.status(line);
    }

    /// Runs the work of a step while the cluster is watched. `problem` begins the error if it fails.
    async fn run_step<T>(&self, problem: &str, work: impl Future<Output = Result<T, Failure>>) -> Result<(), OpError> {
        let ended = Box::pin(self.watch.during(work)).await;
        self.watch.diagnosis().explain(problem, ended).await
    }

    /// Also waits for the default service account, without which a namespace refuses pods.
    async fn create_namespace(&mut self, namespace: &str) -> Result<(), OpError> {
        let wait = format!("kubectl wait --for=create sa/default --namespace={namespace} --timeout=1h >/dev/null");
        let line = format!("kubectl create namespace {namespace} --output=name || true; {wait}");
        let printed = self.connection.shell.run(&line, self.timeout).await;
        if printed.as_ref().is_ok_and(|name| !name.is_empty()) {
            self.created_namespaces.push(namespace.to_owned());
        }
        self.watch.diagnosis().explain("could not create the namespace", printed).await
    }

    async fn apply_manifest(&self, manifest: &Path) -> Result<(), OpError> {
        self.status(&format!("setup: applying {}", manifest.display()));
        let sources = sources(&self.connection.drill.directory().join(manifest))?;
        self.run_step(&format!("could not apply {}", manifest.display()), self.apply_all(sources)).await
    }

    /// Repeats the sources that fail, because one may need a CRD, a namespace or a webhook from itself or from another.
    async fn apply_all(&self, mut sources: Vec<Source>) -> Result<(), Failure> {
        let mut retries = Retries::new(self.timeout, Instant::now());
        // As in a single call of kubectl, empty files are an error only if there is nothing else.
        let mut may_be_empty = sources.len().saturating_sub(1);
        loop {
            let mut failed = Vec::new();
            let mut first_error = None;
            for source in sources {
                match self.apply_once(&source).await {
                    Ok(()) => {}
                    Err(error) if may_be_empty > 0 && has_no_objects(&error.printed) => may_be_empty -= 1,
                    Err(error) if transient_line(&error.printed).is_some() => {
                        failed.push(source);
                        first_error.get_or_insert(error);
                    }
                    Err(error) => return Err(error.failure),
                }
            }
            let Some(error) = first_error else { return Ok(()) };
            self.await_next_attempt(&mut retries, error).await?;
            sources = failed;
        }
    }

    /// Tries a server-side apply, and then a client-side one if need be. On the client's side, kubectl copies each object into an
    /// annotation, which is limited to 256 KiB. The server has no such limit, but refuses the repeated ports and variables that many
    /// manifests have.
    async fn apply_once(&self, source: &Source) -> Result<(), CommandError> {
        match self.kubectl_apply(&format!("--server-side --force-conflicts {}", source.arguments())).await {
            Err(error) if has_duplicate_keys(&error.printed) => {}
            other => return other,
        }
        match self.kubectl_apply(&source.arguments()).await {
            // The server has already taken the large objects.
            Err(error) if is_only_about_size(&error.printed) => Ok(()),
            other => other,
        }
    }

    /// A kustomization is parsed only now, and its errors may quote a Secret that does not exist yet, and so is not masked.
    async fn kubectl_apply(&self, arguments: &str) -> Result<(), CommandError> {
        self.run(&format!("kubectl apply {arguments}")).await.map_err(|CommandError { failure, printed }| {
            let shown: Vec<String> = failure.output.lines().skip(1).map(without_quotes).collect();
            CommandError { failure: failure.with_output(shown.join("\n").as_bytes()), printed }
        })
    }

    async fn run(&self, line: &str) -> Result<(), CommandError> {
        self.connection.shell.try_run(line, self.timeout).await.map(drop)
    }

    /// Says why an attempt has failed, and pauses. Returns its failure instead if another attempt would not help.
    async fn await_next_attempt(&self, retries: &mut Retries, error: CommandError) -> Result<(), Failure> {
        let Some(line) = transient_line(&error.printed) else { return Err(error.failure) };
        let is_empty = self.watch.installation().await.is_ok_and(|found| found.uids().is_subset(&self.watch.earlier));
        let started = if is_empty { Started::Nothing } else { Started::Something };
        if let Some(reason) = retries.reason_to_stop(line, started, Instant::now()) {
            return Err(error.failure.during(reason));
        }
        self.watch.show_waiting(&format!("this usually passes by itself, so the step will be repeated: {line}")).await;
        sleep(PAUSE).await;
        Ok(())
    }

    async fn install_chart(&mut self, chart: &Chart, path: &Path) -> Result<(), OpError> {
        self.status(&format!("setup: installing {} as the release {}", chart.reference, chart.release));
        let namespace = chart.namespace.as_deref().unwrap_or(self.connection.drill.namespace());
        if chart.namespace.is_some() {
            self.create_namespace(namespace).await?;
        }
        let command =
            helm::install_command(chart, path, namespace, &self.connection.files, &|reference| reference.resolve_before_setup())?;
        self.run_step(&format!("Helm could not install {}", chart.reference), self.run_helm(chart, namespace, &command)).await
    }

    /// Repeats the installation while the chart lacks a CRD or a webhook, which the operator of an earlier step may provide soon.
    /// A chart with a Namespace of its own gets the one that we have created in its place.
    async fn run_helm(&self, chart: &Chart, namespace: &str, command: &str) -> Result<(), Failure> {
        let shell = &self.connection.shell;
        let mut retries = Retries::new(self.timeout, Instant::now());
        let mut adopted = Vec::new();
        while let Err(error) = self.run(command).await {
            let refused = self.created_namespaces.iter().find(|name| helm::refuses_namespace(&error.printed, name));
            if let Some(name) = refused.filter(|name| !adopted.contains(*name)) {
                shell.run(&helm::adoption_command(chart, namespace, name), self.timeout).await?;
                adopted.push(name.clone());
            } else {
                self.await_next_attempt(&mut retries, error).await?;
                if let Some(uninstall) = helm::uninstall_command(chart, namespace, &adopted) {
                    shell.run(&uninstall, self.timeout).await?;
                }
            }
        }
        Ok(())
    }

    /// Runs the user's command in the cluster's network.
    async fn run_command(&self, command: &str) -> Result<(), OpError> {
        self.status("setup: running the command");
        let access = self.connection.access().await?;
        self.run_step("the command failed", access.shell.run(command, self.timeout)).await
    }

    /// Observes the cluster until [`SetupWait`] decides that the application works, or that it never will.
    async fn await_application(&self) -> Result<(), Failure> {
        let mut wait = SetupWait::new(self.timeout, Instant::now());
        loop {
            let missing = self.find_missing(&mut wait).await?;
            let misplaced = if missing.is_some() { self.report_misplaced().await } else { None };
            if let Some(mistake) = wait.lasting_mistake(missing.as_ref(), Instant::now()) {
                if let Some(misplaced) = misplaced {
                    return Err(misplaced);
                }
                if !self.may_have_operators().await {
                    return Err(mistake.clone());
                }
            }
            if missing.is_none() && self.needs_no_quiet_time(&wait).await {
                return Ok(());
            }
            match wait.next(missing, Instant::now()) {
                Next::Done => return Ok(()),
                Next::GiveUp(failure) => return Err(failure),
                Next::Wait(reason) => self.watch.show_waiting(&reason).await,
            }
            sleep(PAUSE).await;
        }
    }

    /// Whether an application that works now is complete. A single pod has no peers to find, and only an operator would add any.
    /// Without a probe, nothing has shown that its server has started.
    async fn needs_no_quiet_time(&self, wait: &SetupWait) -> bool {
        wait.has_one_replica() && !self.connection.drill.probes.is_empty() && !self.may_have_operators().await
    }

    /// Warns about a Service or a Secret of the drill that is in another namespace, and returns that mistake. It does not end the
    /// setup while pods are starting, because an operator may still create an object of the same name in the right place.
    async fn report_misplaced(&self) -> Option<Failure> {
        let mistake = misplaced::find(&self.connection.context.kube.fresh, self.connection.drill).await?;
        self.watch.show_once(format!("warning: {mistake}")).await;
        Some(mistake)
    }

    /// Looks at the cluster once. Returns what is still missing, or `None` if all pods are ready and all probes pass.
    ///
    /// # Errors
    /// Waiting would not help: the API rejects the drill's selector, a Job has failed, a pod will never get a node, or the
    /// client's URL leads to another namespace.
    async fn find_missing(&self, wait: &mut SetupWait) -> Result<Option<Failure>, Failure> {
        let scope = &self.watch.scope;
        let installation = match self.watch.installation().await {
            Ok(installation) => installation,
            Err(failure) if failure.blame == Blame::User => return Err(failure),
            Err(failure) => return Ok(Some(failure)),
        };
        wait.note_objects(installation.ready_replicas(scope), installation.uids(), Instant::now());
        match installation.progress(scope) {
            InstallationState::Failed(why) => Err(Failure::application(why)),
            InstallationState::Waiting(missing) => {
                self.watch.show_warnings(&installation).await;
                let obstacle = self.find_obstacle(&installation, wait).await?;
                Ok(Some(Failure::application(obstacle.unwrap_or(missing))))
            }
            InstallationState::Complete => {
                // It joins the network again, because an operator may have created more Services, which commands need variables for.
                let access = match self.connection.try_access().await {
                    Ok(access) => access,
                    Err(failure) => return Ok(Some(failure)),
                };
                access.check_url_in_scope(self.connection.drill.client_url().unwrap_or_default())?;
                let failure = self.probe(&access).await.err();
                if failure.is_some() {
                    self.watch.show_caveats().await;
                }
                Ok(failure)
            }
        }
    }

    /// Returns why a pod gets no node, if there is such a pod. Fails if that is certain to last.
    async fn find_obstacle(&self, installation: &Installation, wait: &mut SetupWait) -> Result<Option<String>, Failure> {
        let pods = self.watch.pending_pods(installation).await;
        // A pod that is starting may be an operator, which creates what the others lack.
        let looks_final = pods.iter().any(|pod| pod.is_final || !installation.has_starting_pods());
        let looks = if looks_final { Blocked::ForGood } else { Blocked::AtMostForNow };
        match wait.note_blocked(looks, Instant::now()) {
            Blocked::ForGood => Err(Failure::application("waiting would not help")),
            Blocked::AtMostForNow => Ok(pods.into_iter().next().map(|pod| pod.warning.summary)),
        }
    }

    /// Tries each probe once.
    async fn probe(&self, access: &Access) -> Result<(), Failure> {
        let Connection { context, drill, .. } = self.connection;
        // No probe can name the host of such a URL. Without this, a setup could end before an operator has begun its work.
        if drill.client_url().is_some_and(is_whole_reference) {
            access.check_url_has_server()?;
        }
        let timing = &context.etcd_cluster.environment.timing;
        await_working(access, drill, timing, &BTreeSet::new(), Duration::ZERO, |_| ()).await.map(drop)
    }

    /// Whether the cluster may have custom resources. Once all pods are ready and all Jobs complete, only an operator will still
    /// create a Service or a Secret that a probe names.
    async fn may_have_operators(&self) -> bool {
        let definitions = self.connection.context.kube.fresh.list_at_most::<CustomResourceDefinition>(1, "").await;
        !definitions.is_ok_and(|list| list.is_empty())
    }
}
