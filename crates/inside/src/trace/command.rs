//! Runs the traced command with a kubeconfig that leads through the relay.

use super::relay::Relay;
use super::request::Requested;
use ktcw_engine::OpError;
use ktcw_engine::certs::stored::admin;
use ktcw_engine::cluster::isolation::Isolate as _;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::tools;
use ktcw_host::sudo::exit_code;
use ktcw_model::host_time;
use ktcw_model::plan::Ca;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// How long an interrupted command gets to end by itself, in real time.
const GRACE: Duration = Duration::from_secs(5);

pub(super) struct Traced {
    process: Child,
    relay: Relay,
    /// This holds the kubeconfig and kubectl's cache, which are good for one relay only.
    _directory: TempDir,
}

impl Traced {
    /// Returns `None` if there are no words.
    pub(super) async fn start(session: &Session, words: &[String]) -> Result<Option<Traced>, OpError> {
        let Some((program, arguments)) = words.split_first() else { return Ok(None) };
        let login = admin(&session.keyring, Ca::Kubernetes)?;
        let relay = Relay::start((session.plan.network.vip, 6443).into(), &login).await.map_err(OpError::failed)?;

        let directory = tempfile::Builder::new().prefix("ktcw-trace-").tempdir().map_err(OpError::failed)?;
        let kubeconfig = directory.path().join(session.plan.cluster.as_str());
        let file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(&kubeconfig);
        file.and_then(|mut file| file.write_all(relay.kubeconfig.expose().as_bytes())).map_err(OpError::failed)?;

        let mut command = Command::new(program);
        command.args(arguments).isolate(&tools::environment(session)?);
        command.env("KUBECONFIG", &kubeconfig).env(tools::TRACE_KUBECONFIG, &kubeconfig);
        command.env("KUBECACHEDIR", directory.path().join(".cache"));
        // Standard output belongs to the trace.
        let process = command.stdout(std::io::stderr()).kill_on_drop(true).spawn().map_err(|error| {
            OpError::usage(error)
                .context(program)
                .hint("name a program and its arguments, as in: ktcw-vm trace -- kubectl get pods")
        })?;
        Ok(Some(Traced { process, relay, _directory: directory }))
    }

    pub(super) async fn take_requests(&self) -> Vec<Requested> {
        self.relay.take_requests().await
    }

    /// Returns `None` while the command runs.
    pub(super) fn exit_code(&mut self) -> Result<Option<u8>, OpError> {
        Ok(self.process.try_wait().map_err(OpError::failed)?.map(exit_code))
    }

    /// Ends the command if it still runs. Returns its exit code only if it had ended by itself.
    pub(super) async fn finish(mut self) -> Result<Option<u8>, OpError> {
        let code = self.exit_code()?;
        if let Some(pid) = self.process.id().and_then(|pid| i32::try_from(pid).ok()) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
            let _ = host_time::timeout(GRACE, self.process.wait()).await;
        }
        Ok(code)
    }
}
