//! `ktcw-vm kubectl`, `etcdctl` and `kubeconfig`.

use crate::cli::args::{Cli, Global, Kubeconfig, PassthroughArgs};
use crate::cli::{exit, render, signals};
use clap::CommandFactory;
use ktcw_commands::access::kubeconfig::{self, merge_kubeconfig};
use ktcw_commands::access::kubectl;
use ktcw_commands::cluster::certs::sign::answer_all;
use ktcw_engine::OpError;
use ktcw_engine::cluster::session::Session;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::os::unix::process::CommandExt;
use std::process::Command;
use tokio::sync::watch;

pub(crate) async fn kubectl(global: &Global, passed: &PassthroughArgs) -> Result<u8, OpError> {
    let Some(session) = open_session(global, "kubectl", passed)? else { return Ok(exit::OK) };
    let command = kubectl::kubectl(&session, &passed.args).await?;
    if is_approval(passed) { approve(command, &session).await } else { exec(command) }
}

pub(crate) async fn etcdctl(global: &Global, passed: &PassthroughArgs) -> Result<u8, OpError> {
    let Some(session) = open_session(global, "etcdctl", passed)? else { return Ok(exit::OK) };
    exec(kubectl::etcdctl(&session, &passed.args).await?)
}

/// Prints the admin kubeconfig, or merges it into the user's.
pub(crate) fn kubeconfig(global: &Global, args: &Kubeconfig) -> Result<u8, OpError> {
    let session = Session::open(&global.env()?)?;
    if args.merge {
        let path = merge_kubeconfig(&session)?;
        render::print_line(&format!("switched to context ktcw-{} in {}", session.plan.cluster, path.display()));
    } else {
        render::print(kubeconfig::kubeconfig(&session)?.expose());
        if session.plan.network.namespace {
            render::status(&format!(
                "warning: cluster {} is a fork. Outside its network namespace, this kubeconfig connects to the original cluster\n\
                 hint: ip netns exec {} kubectl …",
                session.plan.cluster, session.plan.network.name
            ));
        }
    }
    Ok(exit::OK)
}

/// Whether kubectl will approve CertificateSigningRequests. Global flags may come between the words.
fn is_approval(passed: &PassthroughArgs) -> bool {
    let mut words = passed.args.iter().take_while(|word| *word != "--");
    words.any(|word| word == "certificate") && words.any(|word| word == "approve") && !passed.asks_for_help()
}

/// Runs `kubectl certificate approve`, then issues the certificates. In other clusters a controller issues them, but it needs the CA's
/// key, and here that key never leaves the host. Returns kubectl's exit code.
async fn approve(command: Command, session: &Session) -> Result<u8, OpError> {
    let code = run_child(command, signals::interrupted()).await?;
    if code == exit::OK
        && let Err(error) = answer_all(session, |answered| render::status(&answered.to_string())).await
    {
        let next = format!("to issue the certificate: ktcw-vm certs sign -c {}", session.plan.cluster);
        render::error(&error.left("the request is approved but has no certificate").hint(next));
    }
    Ok(code)
}

/// Runs a program and returns its exit code, or 128 plus the signal number, as shells do. When `stop` becomes true, terminates the
/// program.
async fn run_child(command: Command, mut stop: watch::Receiver<bool>) -> Result<u8, OpError> {
    let name = command.get_program().to_string_lossy().into_owned();
    let failed = |error: std::io::Error| OpError::failed(error).context(&name);
    let mut child = tokio::process::Command::from(command).spawn().map_err(failed)?;
    let status = tokio::select! {
        status = child.wait() => status,
        true = async { stop.wait_for(|stop| *stop).await.is_ok() } => {
            // Ctrl-C reaches both processes, but `kill` only this one.
            if let Some(pid) = child.id().and_then(|pid| i32::try_from(pid).ok()) {
                let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
            }
            child.wait().await
        }
    }
    .map_err(failed)?;
    Ok(exit::of_program(status))
}

/// Opens the cluster. Without a cluster there is no kubectl or etcdctl to run, so a request for help prints this command's own help and
/// returns `None`.
fn open_session(global: &Global, verb: &str, passed: &PassthroughArgs) -> Result<Option<Session>, OpError> {
    let session = global.env().and_then(|env| Session::open(&env));
    if session.is_err() && passed.asks_for_help() {
        let mut command = Cli::command();
        command.build();
        let help = command.find_subcommand_mut(verb).map(|verb| verb.render_help().to_string());
        render::print(&help.unwrap_or_default());
        return Ok(None);
    }
    session.map(Some)
}

/// Replaces this process, so that the program handles signals and the terminal itself.
fn exec(mut command: Command) -> Result<u8, OpError> {
    let name = command.get_program().to_string_lossy().into_owned();
    let error = command.exec();
    Err(OpError::failed(error).context(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_approve_is_recognized_between_flags() {
        let approves = |line: &str| is_approval(&PassthroughArgs { args: line.split_whitespace().map(str::to_owned).collect() });
        for line in ["certificate approve me", "--context x certificate approve me you", "certificate --v=6 approve -f csr.yaml"]
        {
            assert!(approves(line), "{line}");
        }
        for line in [
            "certificate deny me",
            "get csr",
            "approve certificate",
            "certificate approve --help",
            "exec web -- certificate approve",
            "",
        ] {
            assert!(!approves(line), "{line}");
        }
    }

    #[tokio::test]
    async fn the_exit_code_or_signal_of_a_child_is_returned() {
        let (stop, stopped) = watch::channel(false);
        let run = |script: &str| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            run_child(command, stopped.clone())
        };
        for (script, code) in [("exit 0", 0), ("exit 7", 7), ("kill -KILL $$", 137)] {
            assert_eq!(run(script).await.expect("it ran"), code, "{script}");
        }
        assert!(run_child(Command::new("/nonexistent/kubectl"), stopped.clone()).await.is_err());
        stop.send(true).expect("received");
        assert_eq!(run("exec sleep 60").await.expect("it ran"), 143, "the child is terminated");
    }
}
