//! `ktcw-vm run`: gives one command a fork of its own.

use crate::state::fork::create::{self, ForkOptions};
use ktcw_adapters::netns;
use ktcw_engine::cluster::isolation::Isolate as _;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::{fork_namespace, tools};
use ktcw_engine::env::{Env, Stop};
use ktcw_engine::error::reason::Reason;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::snapshot::Name;
use ktcw_model::event::Verdict;
use ktcw_model::host_time;
use ktcw_model::plan::identity;
use ktcw_model::spec::ClusterName;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{AccessFlags, Pid, access};
use std::ffi::OsString;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::{Child, Command};

/// How long the command may take to exit after SIGTERM.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// A command, and the temporary fork to run it against.
pub struct RunRequest {
    /// The snapshot to fork. It must have the VMs, not only etcd's data.
    pub snapshot: Name,
    /// A path, or a name on `PATH`, which also has the cluster's `kubectl` and `etcdctl`.
    pub program: OsString,
    /// The program gets these arguments as they are, without a shell.
    pub args: Vec<OsString>,
    /// How the fork is started. With `verify`, the command runs only if the fork is healthy.
    pub options: ForkOptions,
}

/// Creates a fork, runs the command in its network namespace, and deletes the fork.
///
/// # Errors
/// `Reason::NotFound` if the program is missing or not executable, `Kind::CheckFailed` if the fork is not healthy, and the errors of
/// [`create::fork`]. The fork is deleted after an error too. A command that fails is no error.
pub async fn run(env: &Env, request: RunRequest) -> Result<ExitStatus, OpError> {
    let name = ClusterName::parse(&format!("run-{:08x}", ktcw_state::random_id().as_fields().0)).map_err(OpError::failed)?;
    check_program(&Session::open(env)?, Path::new(&request.program))?;
    let fork_env = env.of(&name);
    // While `stop` exists, Ctrl-C does not end this process before the cleanup.
    let stop = env.frontend.interrupted();
    let cleaner =
        spawn_cleaner(&fork_env).map_err(|error| OpError::failed(error).context("could not start the cleanup process"))?;
    let result = async {
        let forked = create::fork(env, &request.snapshot, &name, request.options).await?;
        if let Some(report) = forked.report.filter(|report| report.verdict() != Verdict::Pass) {
            env.status(&ktcw_health::render::table(&report));
            return Err(OpError::new(Kind::CheckFailed, "the fork is not healthy")
                .left("The command was not run.")
                .hint("to run it anyway: --no-verify"));
        }
        let mut command = Command::new(&request.program);
        command.args(&request.args).isolate(&tools::environment(&Session::open(&fork_env)?)?);
        let stop = stop.clone();
        fork_namespace::run_inside(&fork_env, async move || run_to_end(command, stop).await).await
    };
    let result = result.await;
    // Waiting closes the cleaner's standard input, which makes it delete the fork.
    if !cleaner.wait_with_output().await.is_ok_and(|output| output.status.success()) {
        env.status(&format!("could not delete cluster {name}\nhint: ktcw-vm down -c {name}"));
    }
    result
}

/// Finds a misspelt name before the fork is created. The fork has the same programs on its `PATH` as the original.
fn check_program(origin: &Session, program: &Path) -> Result<(), OpError> {
    let path = tools::environment(origin)?.into_iter().find_map(|(name, value)| (name == "PATH").then_some(value));
    let is_executable = |file: &Path| file.is_file() && access(file, AccessFlags::X_OK).is_ok();
    let exists = match program.components().count() {
        1 => std::env::split_paths(&path.unwrap_or_default()).any(|dir| is_executable(&dir.join(program))),
        _ => is_executable(program),
    };
    if exists {
        return Ok(());
    }
    Err(OpError::usage(format!("program not found, or not executable: {}", program.display()))
        .reason(Reason::NotFound)
        .hint("a script in this directory needs ./ before its name"))
}

/// Starts a process that cleans up when its standard input closes, so also if this process is killed. It ends what still runs in the fork's
/// network namespace, and retries `down` while the cluster is busy (exit code 75), for example with a drill that the command has started.
fn spawn_cleaner(env: &Env) -> std::io::Result<Child> {
    // It needs root later, when sudo could not ask for a password.
    let _root = ktcw_host::root::borrow();
    let mut command = Command::from(ktcw_host::program::command("sh"));
    command.args(["-c", include_str!("cleaner.sh"), &identity::network(&env.cluster)]).arg(std::env::current_exe()?);
    command.args(["down", "--yes"]).args(env.arguments()).env_remove(ktcw_host::sudo::WAITING);
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
}

/// Runs the command until it exits. After an interruption, it gets SIGTERM, and is killed when the grace period is over.
async fn run_to_end(mut command: Command, mut stop: Stop) -> Result<ExitStatus, OpError> {
    let program = command.as_std().get_program().display().to_string();
    let failed = |error| OpError::failed(error).context(format!("could not run {program}"));
    let mut child = command.envs(netns::child_environment()).kill_on_drop(true).spawn().map_err(failed)?;
    tokio::select! {
        status = child.wait() => return status.map_err(failed),
        _ = stop.wait_for(|stop| *stop) => {}
    }
    if let Some(pid) = child.id() {
        // It may have exited a moment ago.
        let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM);
        let _ = host_time::timeout(GRACE_PERIOD, child.wait()).await;
    }
    Err(OpError::new(Kind::Interrupted, "interrupted"))
}
