//! Connects the user's commands and probes to the cluster.

use super::python::Interpreter;
use crate::access::Access;
use crate::access::shell::Shell;
use crate::file::application::PYTHON_VARIABLE;
use crate::file::client_url;
use crate::file::drill::Drill;
use crate::file::references::Reference;
use crate::history::failure::Failure;
use crate::network::sandbox;
use crate::run::options::RunError;
use crate::runs::explain;
use ktcw_engine::caller::Caller;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::tools;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::user_files::UserFiles;
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;

/// Valid until the next restore.
pub struct Connection<'a> {
    pub context: &'a DrillContext,
    pub drill: &'a Drill,
    pub shell: Shell,
    files: Arc<UserFiles>,
}

impl<'a> Connection<'a> {
    pub fn open(session: &Session, context: &'a DrillContext, drill: &'a Drill) -> Result<Connection<'a>, OpError> {
        let (mut shell, files) = user_shell(session, drill.namespace(), drill.directory())?;
        shell.environment.extend(Interpreter::of(drill)?.map(|python| (PYTHON_VARIABLE.into(), python.program().into())));
        Ok(Connection { context, drill, shell, files })
    }

    pub(crate) async fn try_access(&self) -> Result<Access, Failure> {
        let DrillContext { vms, kube, env, .. } = self.context;
        Access::open(self.drill, vms, &kube.fresh, self.shell.clone(), self.files.clone(), |line| env.status(line)).await
    }

    pub async fn access(&self) -> Result<Access, OpError> {
        self.try_access().await.map_err(|why| explain(&self.context.plan, RunError::Unhealthy(why.to_string())))
    }
}

/// A shell with the cluster's tools and credentials, outside its network. It works while the files exist.
pub fn user_shell(session: &Session, namespace: &str, directory: &Path) -> Result<(Shell, Arc<UserFiles>), OpError> {
    let failed =
        |error: std::io::Error| OpError::failed(format!("could not copy the credentials for the drill's commands: {error}"));
    let (caller, mut environment) = (Caller::find(), tools::environment(session)?);
    let files = UserFiles::create(session.dir.path(), caller.clone()).map_err(failed)?;
    files.copy_credentials(&mut environment).map_err(failed)?;
    for (name, path) in environment.iter().filter(|(name, _)| name == "KUBECONFIG") {
        let kubeconfig = with_namespace(&std::fs::read_to_string(path).map_err(failed)?, namespace)?;
        files.write(&name.to_string_lossy(), kubeconfig.as_bytes()).map_err(failed)?;
    }
    Ok((Shell { directory: directory.to_owned(), environment, caller, sandbox: None }, Arc::new(files)))
}

/// Fails if this computer cannot run the drill's probes, commands or client, and installs the client's packages. Needs no cluster, so it
/// can come before the setup.
pub(crate) async fn prepare_host(env: &Env, drill: &Drill) -> Result<(), OpError> {
    let unset = |why: String| match Caller::find() {
        Some(_) => OpError::usage(why).hint("sudo removes your variables; export them inside `make shell`"),
        None => OpError::usage(why),
    };
    let lookup = |reference: Reference| reference.resolve_before_setup();
    for (index, probe) in drill.probes.iter().enumerate() {
        probe.request(&lookup).map_err(|why| unset(format!("probe {:?}: {why}", probe.label(index))))?;
    }
    client_url::resolve(drill.client_url().unwrap_or_default(), &lookup).map_err(unset)?;
    let needs_helm = drill.setup.iter().flat_map(|setup| &setup.command).any(|command| command.starts_with("helm "));
    if needs_helm && !ktcw_image::installed("helm") {
        return Err(OpError::host("the setup needs Helm, which is not on your PATH")
            .hint("install it: https://helm.sh/docs/intro/install"));
    }
    if drill.client.is_some() || !drill.commands().is_empty() {
        sandbox::check_host().await?;
    }
    let Some(python) = Interpreter::of(drill)? else { return Ok(()) };
    python.prepare(env).await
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
