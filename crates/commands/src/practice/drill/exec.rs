//! `drill exec`: runs any program in the cluster's network. It takes no lock, so it also works beside a drill or a fault.

use ktcw_application::access::cluster_network::ClusterNetwork;
use ktcw_application::access::scope::Scope;
use ktcw_application::access::shell::Shell;
use ktcw_application::network::sandbox;
use ktcw_application::setup::connection::user_shell;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_judge::file::application::is_namespace;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitStatus;
use tokio::signal::unix::{SignalKind, signal};

/// Runs a program in a sandbox with the cluster's network, and with `namespace` as the default. `words` are the program and its
/// arguments.
///
/// # Errors
/// The namespace does not exist, the API does not answer, or the host allows no network namespace.
pub async fn exec(env: &Env, namespace: &str, words: &[OsString]) -> Result<ExitStatus, OpError> {
    let session = Session::open(env)?;
    sandbox::check_host().await?;
    let unreachable = |why: String| OpError::failed(why).hint(format!("ktcw-vm status -c {}", env.cluster));
    let api = session.api()?.unpooled();
    let object = serde_json::json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": namespace } });
    if !is_namespace(namespace) || api.find(&object).await.map_err(|error| unreachable(error.to_string()))?.is_none() {
        let hint = format!("ktcw-vm -c {} kubectl get namespaces", env.cluster);
        return Err(OpError::usage(format!("there is no namespace {namespace:?}")).hint(hint));
    }
    let (shell, files) = user_shell(&session, namespace, Path::new("."))?;
    let scope = Scope { namespaces: vec![namespace.to_owned()], unready: None };
    let network = ClusterNetwork::open(&session.plan, session.guests()?, &api, scope, files, |line| env.status(line))
        .await
        .map_err(|why| unreachable(why.message))?;
    let shell = network.attach(&shell).await.map_err(OpError::failed)?;
    supervise(&shell, words, &network).await.map_err(OpError::failed)
}

/// Runs the program to its end. Meanwhile, it keeps the network connected, and passes SIGTERM and SIGHUP on.
async fn supervise(shell: &Shell, words: &[OsString], network: &ClusterNetwork) -> std::io::Result<ExitStatus> {
    // The terminal sends Ctrl-C to the program too, which decides whether to end.
    let _interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut child = shell.command()?.args(words).spawn()?;
    loop {
        let received = tokio::select! {
            status = child.wait() => return status,
            never = network.stay_connected() => match never {},
            _ = terminate.recv() => Signal::SIGTERM,
            _ = hangup.recv() => Signal::SIGHUP,
        };
        if let Some(id) = child.id() {
            kill(Pid::from_raw(id.cast_signed()), received)?;
        }
    }
}
