//! Connects the user's commands and probes to the cluster.

use super::python::Interpreter;
use crate::access::Access;
use crate::access::shell::Shell;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::tools;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::{DrillContext, too_unhealthy};
use ktcw_engine::user_files::UserFiles;
use ktcw_judge::file::application::PYTHON_VARIABLE;
use ktcw_judge::file::backup::DIRECTORY_VARIABLE;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::failure::Failure;
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;

/// A drill together with the cluster that it runs on. It is valid until the next restore, which breaks its connections.
pub struct Connection<'a> {
    /// The cluster.
    pub context: &'a DrillContext,
    /// The drill whose commands and probes are run.
    pub drill: &'a Drill,
    /// A shell with the cluster's tools and credentials, outside the cluster's network.
    pub shell: Shell,
    /// The copies of the credentials and the directory for a backup, which are deleted when the last owner drops them.
    pub(super) files: Arc<UserFiles>,
}

impl<'a> Connection<'a> {
    /// Prepares the shell for the drill's commands. It makes no request to the cluster.
    pub fn open(session: &Session, context: &'a DrillContext, drill: &'a Drill) -> Result<Connection<'a>, OpError> {
        let (mut shell, files) = user_shell(session, drill.namespace(), drill.directory())?;
        shell.environment.extend(Interpreter::of(drill)?.map(|python| (PYTHON_VARIABLE.into(), python.program().into())));
        if drill.backup.is_some() {
            let failed = |error| OpError::failed(error).context("could not create a directory for the backup");
            shell.environment.push((DIRECTORY_VARIABLE.into(), files.create_directory("backup").map_err(failed)?.into()));
        }
        Ok(Connection { context, drill, shell, files })
    }

    /// Joins the cluster's network, and reads the Services, pods and Secrets that exist now.
    pub(crate) async fn try_access(&self) -> Result<Access, Failure> {
        let DrillContext { vms, kube, env, .. } = self.context;
        Access::open(self.drill, vms, &kube.fresh, self.shell.clone(), self.files.clone(), |line| env.status(line)).await
    }

    /// Like `try_access`, for callers that do not try again.
    pub async fn access(&self) -> Result<Access, OpError> {
        self.try_access().await.map_err(|why| too_unhealthy(&self.context.plan, why))
    }
}

/// Returns a shell with the cluster's tools and credentials, outside the cluster's network. In it, kubectl uses `namespace` by
/// default. The shell works as long as the caller keeps the returned files.
pub fn user_shell(session: &Session, namespace: &str, directory: &Path) -> Result<(Shell, Arc<UserFiles>), OpError> {
    let failed =
        |error: std::io::Error| OpError::failed(error).context("could not write the kubeconfig for the drill's commands");
    let mut environment = tools::environment(session)?;
    let files = UserFiles::create(session.dir.path()).map_err(failed)?;
    for (_, path) in environment.iter_mut().filter(|(name, _)| name == "KUBECONFIG") {
        let kubeconfig = with_namespace(&std::fs::read_to_string(&path).map_err(failed)?, namespace)?;
        *path = files.write("KUBECONFIG", kubeconfig.as_bytes()).map_err(failed)?.into();
    }
    Ok((Shell { directory: directory.to_owned(), environment, sandbox: None }, Arc::new(files)))
}

/// The kubeconfig with another default namespace, as JSON.
fn with_namespace(kubeconfig: &str, namespace: &str) -> Result<String, OpError> {
    // The parser's error would quote the key.
    let mut config: Value =
        serde_saphyr::from_str(kubeconfig).map_err(|_| OpError::failed("the administrator's kubeconfig is not YAML"))?;
    for context in config["contexts"].as_array_mut().into_iter().flatten() {
        context["context"]["namespace"] = namespace.into();
    }
    Ok(config.to_string())
}
