//! Installs the application of a drill, and waits until it is complete.

use super::connection::Connection;
use super::diagnosis::Diagnosis;
use super::installation::{Installation, InstallationState};
use super::manifests::{Source, has_duplicate_keys, is_only_about_size, is_transient, sources};
use super::wait::{Blocked, Next, QUIET, SetupWait};
use crate::access::caveats;
use crate::access::scope::Scope;
use crate::file::application::Setup;
use crate::history::failure::{Blame, Failure};
use crate::workload::application::await_working;
use ktcw_adapters::kube::{Api, retry_read};
use ktcw_engine::error::OpError;
use ktcw_model::cluster_time::{Instant, describe, sleep};
use ktcw_model::sanitize::one_line;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// The pause before a setup tries or looks again.
const PAUSE: Duration = Duration::from_secs(2);
/// How many times in a row a pod must look blocked for good before the setup's command is stopped.
const FINAL_SIGHTINGS: usize = 3;

/// Runs the steps of one setup.
struct Installer<'a> {
    connection: &'a Connection<'a>,
    scope: Scope,
    /// The UIDs of the cluster's objects before the setup.
    earlier: BTreeSet<String>,
    /// The time that each step may take.
    timeout: Duration,
    shown: Shown,
}

/// What the user has already been told, so that a loop does not repeat it.
#[derive(Default)]
struct Shown {
    waiting_for: String,
    image_warnings: BTreeSet<String>,
    caveats: bool,
}

/// Creates the namespace, applies the manifests, runs the command, and waits for the pods and the probes.
pub(crate) async fn install(connection: &Connection<'_>, setup: &Setup) -> Result<(), OpError> {
    let context = connection.context;
    let earlier = retry_read(|| Installation::of_cluster(&context.kube.fresh)).await.map_err(OpError::failed)?.uids();
    let timeout = setup.timeout.of(&context.etcd_cluster.environment.timing);
    let mut installer = Installer { connection, scope: Scope::of(connection.drill), earlier, timeout, shown: Shown::default() };

    installer.create_namespace().await?;
    for manifest in &setup.manifests {
        installer.apply_manifest(manifest).await?;
    }
    if let Some(command) = &setup.command {
        installer.run_command(command).await?;
    }
    let started = installer.await_application().await;
    installer.diagnosis().explain("the application did not start", started).await
}

impl Installer<'_> {
    fn api(&self) -> &Api {
        &self.connection.context.kube.fresh
    }

    fn status(&self, line: &str) {
        self.connection.context.env.status(line);
    }

    fn diagnosis(&self) -> Diagnosis<'_> {
        Diagnosis { connection: self.connection, scope: &self.scope, earlier: &self.earlier }
    }

    /// Also waits for the default service account, without which a namespace refuses pods.
    async fn create_namespace(&self) -> Result<(), OpError> {
        let namespace = self.connection.drill.namespace();
        let line = format!("kubectl create namespace {namespace} || true; kubectl wait --for=create sa/default --timeout=1h");
        let created = self.connection.shell.run(&line, self.timeout).await;
        self.diagnosis().explain("could not create the namespace", created).await
    }

    async fn apply_manifest(&mut self, manifest: &Path) -> Result<(), OpError> {
        self.status(&format!("setup: applying {}", manifest.display()));
        let applied = self.apply_all(sources(&self.connection.drill.directory().join(manifest))?).await;
        self.diagnosis().explain(&format!("could not apply {}", manifest.display()), applied).await
    }

    /// Repeats the sources that fail, because one may need a CRD, a namespace or a webhook from itself or from another.
    async fn apply_all(&mut self, mut sources: Vec<Source>) -> Result<(), Failure> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let mut failed = Vec::new();
            let mut first_failure = None;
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
            if Instant::now() >= deadline {
                return Err(failure.during(format!("it still failed after {}", describe(self.timeout))));
            }
            self.show_waiting(failure.output.lines().find(|line| is_transient(line)).unwrap_or_default()).await;
            sources = failed;
            sleep(PAUSE).await;
        }
    }

    /// Tries a server-side apply, and then a client-side one if need be. On the client's side, kubectl copies each object into an
    /// annotation, which is limited to 256 KiB. The server has no such limit, but refuses the repeated ports and variables that many
    /// manifests have.
    async fn apply_once(&self, source: &Source) -> Result<(), Failure> {
        match self.kubectl_apply("--server-side --force-conflicts", source).await {
            Err(failure) if has_duplicate_keys(&failure.output) => {}
            other => return other,
        }
        match self.kubectl_apply("", source).await {
            // The server has already taken the large objects.
            Err(failure) if is_only_about_size(&failure.output) => Ok(()),
            other => other,
        }
    }

    async fn kubectl_apply(&self, flags: &str, source: &Source) -> Result<(), Failure> {
        self.connection.shell.run(&format!("kubectl apply {flags} {}", source.arguments()), self.timeout).await.map(drop)
    }

    /// Runs the user's command in the cluster's network, and stops it early if a pod can never get a node. Helm would otherwise
    /// wait for a chart's hooks, which often wait for its pods.
    async fn run_command(&self, command: &str) -> Result<(), OpError> {
        self.status("setup: running the command");
        let access = self.connection.access().await?;
        let ended = tokio::select! {
            ended = access.shell.run(command, self.timeout) => ended,
            failure = self.await_final_obstacle() => Err(failure),
        };
        self.diagnosis().explain("the command failed", ended).await
    }

    /// Returns only if a pod can never get a node. The command may still remove the obstacle, so it must last for a while.
    async fn await_final_obstacle(&self) -> Failure {
        let mut sightings = 0;
        while sightings < FINAL_SIGHTINGS {
            sleep(QUIET).await;
            let pods = caveats::pending_pods(self.api(), &self.connection.context.plan, &self.scope).await;
            sightings = if pods.iter().any(|pod| pod.is_final) { sightings + 1 } else { 0 };
            if let Some(pod) = pods.first() {
                self.status(&format!("setup: waiting: {}", pod.warning));
            }
        }
        Failure::application("it was stopped, because waiting would not help")
    }

    /// Observes the cluster until [`SetupWait`] decides that the application works, or that it never will.
    async fn await_application(&mut self) -> Result<(), Failure> {
        let mut wait = SetupWait::new(self.timeout, Instant::now());
        loop {
            let missing = self.find_missing(&mut wait).await?;
            if let Some(mistake) = wait.lasting_mistake(missing.as_ref(), Instant::now())
                && !self.may_have_operators().await
            {
                return Err(mistake.clone());
            }
            match wait.next(missing, Instant::now()) {
                Next::Done => return Ok(()),
                Next::GiveUp(failure) => return Err(failure),
                Next::Wait(reason) => self.show_waiting(&reason).await,
            }
            sleep(PAUSE).await;
        }
    }

    /// Looks at the cluster once. Returns what is still missing, or `None` if all pods are ready and all probes pass.
    ///
    /// # Errors
    /// Waiting would not help: the API rejects the drill's selector, a Job has failed, or a pod will never get a node.
    async fn find_missing(&mut self, wait: &mut SetupWait) -> Result<Option<Failure>, Failure> {
        let installation = match Installation::read(self.api(), &self.scope, &self.earlier).await {
            Ok(installation) => installation,
            Err(failure) if failure.blame == Blame::User => return Err(failure),
            Err(failure) => return Ok(Some(failure)),
        };
        wait.note_objects(installation.ready_replicas(&self.scope), installation.uids(), Instant::now());
        self.show_image_warning(&installation);
        match installation.progress(&self.scope) {
            InstallationState::Failed(why) => Err(Failure::application(why)),
            InstallationState::Waiting(missing) => {
                let obstacle = self.find_obstacle(&installation, wait).await?;
                Ok(Some(Failure::application(obstacle.unwrap_or(missing))))
            }
            InstallationState::Complete => {
                let failure = self.probe().await.err();
                if failure.is_some() {
                    self.show_caveats_once().await;
                }
                Ok(failure)
            }
        }
    }

    /// Returns why a pod gets no node, if there is such a pod. Fails if that is certain to last.
    async fn find_obstacle(&self, installation: &Installation, wait: &mut SetupWait) -> Result<Option<String>, Failure> {
        let pods = caveats::pending_pods(self.api(), &self.connection.context.plan, &self.scope).await;
        // A pod that is starting may be an operator, which creates what the others lack.
        let looks_final = pods.iter().any(|pod| pod.is_final || !installation.has_starting_pods());
        let looks = if looks_final { Blocked::ForGood } else { Blocked::AtMostForNow };
        match wait.note_blocked(looks, Instant::now()) {
            Blocked::ForGood => Err(Failure::application("waiting would not help")),
            Blocked::AtMostForNow => Ok(pods.into_iter().next().map(|pod| pod.warning.summary)),
        }
    }

    /// Tries each probe once. It joins the network again, because an operator may have created more Services, which commands need
    /// variables for.
    async fn probe(&self) -> Result<(), Failure> {
        let Connection { context, drill, .. } = self.connection;
        let access = self.connection.try_access().await?;
        let timing = &context.etcd_cluster.environment.timing;
        await_working(&access, drill, timing, &BTreeSet::new(), Duration::ZERO, |_| ()).await.map(drop)
    }

    /// Whether the cluster may have custom resources. Once all pods are ready and all Jobs complete, only an operator will still
    /// create a Service or a Secret that a probe names.
    async fn may_have_operators(&self) -> bool {
        let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions?limit=1";
        !self.api().list(definitions).await.is_ok_and(|list| list.is_empty())
    }

    /// Says what the setup waits for, unless that is unchanged or cannot be masked.
    async fn show_waiting(&mut self, missing: &str) {
        if self.shown.waiting_for == missing {
            return;
        }
        let Ok(secrets) = self.diagnosis().secrets().await else { return };
        self.status(&format!("setup: waiting: {}", one_line(&secrets.mask(missing))));
        missing.clone_into(&mut self.shown.waiting_for);
    }

    fn show_image_warning(&mut self, installation: &Installation) {
        if let Some(warning) = caveats::image_warning(&installation.pods)
            && self.shown.image_warnings.insert(warning.summary.clone())
        {
            self.status(&format!("warning: {warning}"));
        }
    }

    /// A NetworkPolicy may explain a probe that fails although all pods are ready.
    async fn show_caveats_once(&mut self) {
        if self.shown.caveats {
            return;
        }
        self.shown.caveats = true;
        for warning in caveats::find(self.api(), &self.connection.context.plan, self.connection.drill).await {
            self.status(&format!("warning: {warning}"));
        }
    }
}
