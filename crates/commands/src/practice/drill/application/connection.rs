//! Connects the user's commands and probes to the cluster, installs the application, and waits for it.

use ktcw_clients::ssh::quote;
use ktcw_drill::application::access::{Access, Shell};
use ktcw_drill::application::probes::await_passing;
use ktcw_drill::application::report::quote_logs;
use ktcw_drill::application::watch::{await_pods, last_logs};
use ktcw_drill::model::application::Setup;
use ktcw_drill::model::drill::Drill;
use ktcw_drill::model::time_bounds::Timing;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::tools;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::context::DrillContext;
use ktcw_model::plan::PkiItem;
use std::time::Duration;
use tempfile::NamedTempFile;

/// Valid until the next restore.
pub(super) struct Connection<'a> {
    pub context: DrillContext,
    drill: &'a Drill,
    shell: Shell,
    /// A copy with the drill's namespace as its default.
    _kubeconfig: NamedTempFile,
}

impl<'a> Connection<'a> {
    /// Waits until the cluster is healthy.
    pub async fn open(session: &Session, context: DrillContext, drill: &'a Drill) -> Result<Connection<'a>, OpError> {
        context.settle().await?;
        let kubeconfig =
            NamedTempFile::with_prefix_in(ktcw_state::files::TEMPORARY, session.dir.path()).map_err(OpError::failed)?;
        std::fs::copy(tools::pki_path(session, &PkiItem::Kubeconfig { id: "admin".to_owned() })?, &kubeconfig)
            .map_err(OpError::failed)?;
        let mut shell = Shell { directory: drill.directory().to_owned(), environment: tools::environment(session)? };
        shell.environment.push(("KUBECONFIG".into(), kubeconfig.path().into()));
        let line = format!("kubectl config set-context --current --namespace={}", drill.namespace());
        shell.run(&line, Duration::from_secs(30)).await.map_err(|why| OpError::failed(format!("{line}: {why}")))?;
        Ok(Connection { context, drill, shell, _kubeconfig: kubeconfig })
    }

    pub fn timing(&self) -> &Timing {
        &self.context.etcd_cluster.environment.timing
    }

    pub fn kubectl_hint(&self, arguments: &str) -> String {
        format!("ktcw-vm -c {} kubectl -n {} {arguments}", self.context.plan.cluster, self.drill.namespace())
    }

    async fn access(&self) -> Result<Access, OpError> {
        Access::open(self.drill, &self.context.vms, &self.context.kube.fresh, self.shell.clone()).await.map_err(OpError::failed)
    }

    /// Applies the manifests, runs the command, and waits for the pods and the probes.
    pub async fn install(&self, setup: &Setup) -> Result<(), OpError> {
        let (namespace, timeout, env) = (self.drill.namespace(), setup.timeout.of(self.timing()), &self.context.env);
        // Without its service account, a namespace refuses pods.
        let create = format!("kubectl create namespace {namespace} || true; kubectl wait --for=create sa/default --timeout=1h");
        self.with_logs("setup: could not create the namespace", self.shell.run(&create, timeout).await).await?;
        for manifest in &setup.manifests {
            let line = format!("kubectl apply -f {}", quote(&manifest.to_string_lossy()));
            env.status(&format!("setup: {line}"));
            self.with_logs(&format!("setup: {line} failed"), self.shell.run(&line, timeout).await).await?;
        }
        if let Some(command) = &setup.command {
            env.status("setup: running the command");
            self.with_logs("setup: the command failed", self.access().await?.shell.run(command, timeout).await).await?;
        }
        env.status("setup: waiting for the pods and the probes");
        let problem = "setup: the application did not start";
        self.with_logs(problem, await_pods(&self.context.kube.fresh, namespace, timeout).await).await?;
        self.await_application(timeout, problem).await.map(drop)
    }

    /// Waits until all probes pass. The error starts with `problem`.
    pub async fn await_application(&self, deadline: Duration, problem: &str) -> Result<Access, OpError> {
        let access = self.access().await?;
        self.with_logs(problem, await_passing(&self.drill.probes, &access, self.timing(), deadline).await).await?;
        Ok(access)
    }

    /// Adds the application's last log lines to an error.
    async fn with_logs<T>(&self, problem: &str, result: Result<T, String>) -> Result<(), OpError> {
        let Err(why) = result else { return Ok(()) };
        let logs = quote_logs(&last_logs(&self.context.kube.fresh, self.drill.namespace()).await);
        Err(OpError::failed(format!("{problem}: {why}\n{logs}").trim_end())
            .left("No fault was injected. The cluster stays as it is, so that you can inspect it.")
            .hint(self.kubectl_hint("describe pods")))
    }
}
