//! Connects the user's commands and probes to the cluster, and installs the application.

use ktcw_clients::ssh::quote;
use ktcw_drill::access::Access;
use ktcw_drill::access::pods::{await_pods, last_logs};
use ktcw_drill::access::shell::Shell;
use ktcw_drill::file::application::Setup;
use ktcw_drill::file::drill::Drill;
use ktcw_drill::history::failure::Failure;
use ktcw_drill::report::quote_logs;
use ktcw_drill::run::options::RunError;
use ktcw_drill::runs::explain;
use ktcw_drill::workload::application::await_working;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::tools;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_model::plan::PkiItem;
use std::time::Duration;
use tempfile::NamedTempFile;

/// Valid until the next restore.
pub(super) struct Connection<'a> {
    context: &'a DrillContext,
    drill: &'a Drill,
    shell: Shell,
    /// A copy with the drill's namespace as its default.
    _kubeconfig: NamedTempFile,
}

impl<'a> Connection<'a> {
    pub async fn open(session: &Session, context: &'a DrillContext, drill: &'a Drill) -> Result<Connection<'a>, OpError> {
        let kubeconfig =
            NamedTempFile::with_prefix_in(ktcw_state::files::TEMPORARY, session.dir.path()).map_err(OpError::failed)?;
        std::fs::copy(tools::pki_path(session, &PkiItem::Kubeconfig { id: "admin".to_owned() })?, &kubeconfig)
            .map_err(OpError::failed)?;
        let mut shell = Shell { directory: drill.directory().to_owned(), environment: tools::environment(session)? };
        shell.environment.push(("KUBECONFIG".into(), kubeconfig.path().into()));
        let line = format!("kubectl config set-context --current --namespace={}", drill.namespace());
        let switched = shell.run(&line, Duration::from_secs(30)).await;
        switched.map_err(|why| OpError::failed(format!("{line}: {}", why.with_its_output())))?;
        Ok(Connection { context, drill, shell, _kubeconfig: kubeconfig })
    }

    pub async fn access(&self) -> Result<Access, OpError> {
        let DrillContext { vms, kube, plan, .. } = self.context;
        let opened = Access::open(self.drill, vms, &kube.fresh, self.shell.clone()).await;
        opened.map_err(|why| explain(plan, RunError::Unhealthy(why.to_string())))
    }

    /// Applies the manifests, runs the command, and waits for the pods and the probes.
    pub async fn install(&self, setup: &Setup) -> Result<(), OpError> {
        let DrillContext { env, kube, etcd_cluster, .. } = self.context;
        let (namespace, timing) = (self.drill.namespace(), &etcd_cluster.environment.timing);
        let timeout = setup.timeout.of(timing);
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
        self.with_logs(problem, await_pods(&kube.fresh, namespace, timeout).await.map_err(Failure::application)).await?;
        self.with_logs(problem, await_working(&self.access().await?, self.drill, timing, timeout, |_| ()).await).await
    }

    /// Adds the application's last log lines to an error. A command's output is only shown, because errors also go into JUnit files.
    async fn with_logs<T>(&self, problem: &str, result: Result<T, Failure>) -> Result<(), OpError> {
        let (Err(failure), namespace) = (result, self.drill.namespace()) else { return Ok(()) };
        if !failure.output.is_empty() {
            self.context.env.status(&format!("its last output:{}", failure.output));
        }
        let logs = quote_logs(&last_logs(&self.context.kube.fresh, namespace).await);
        Err(OpError::failed(format!("{problem}: {failure}\n{logs}").trim_end())
            .left("No fault was injected. The cluster stays as it is, so that you can inspect it.")
            .hint(format!("ktcw-vm -c {} kubectl -n {namespace} describe pods", self.context.plan.cluster)))
    }
}
