//! Interactive access to a node, over SSH or its serial console. Does not need a local `ssh` or `virsh`.

use ktcw_adapters::ssh::{GuestError, quote};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_model::spec::NodeName;
use std::sync::Arc;

pub use ktcw_adapters::libvirt::Console;
pub use ktcw_adapters::ssh::Exit;

/// Runs a login shell, or a command with our standard streams. Returns its exit status.
///
/// # Errors
/// `Kind::Failed` if the node does not answer or has another host key. A command that fails is no error. See also the
/// [common errors](crate#errors).
pub async fn ssh(env: &Env, node: &NodeName, command: &[String]) -> Result<Exit, OpError> {
    let session = Session::open(env)?;
    let host = session.node(node)?.domain.host.clone();
    let guests = session.guests()?;
    let line = match command {
        [] => None,
        // A single argument is a shell command line, as with ssh. Several arguments are quoted, so that they form one command.
        [line] => Some(line.clone()),
        words => Some(words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" ")),
    };
    match (guests.interactive(node, line.as_deref()).await, host) {
        (Err(error @ GuestError::Connect { .. }), Some(host)) => {
            Err(OpError::from(error).hint(format!("ktcw-vm status shows whether {node} and its host {host} are running")))
        }
        (exit, _) => ignore_closed_pipe(exit),
    }
}

/// A closed output pipe, for example by `head`, is not an error.
fn ignore_closed_pipe(exit: Result<Exit, GuestError>) -> Result<Exit, OpError> {
    match exit {
        Err(GuestError::OutputClosed { .. }) => Ok(Exit::Code(0)),
        exit => Ok(exit?),
    }
}

/// Opens the node's serial console.
///
/// # Errors
/// `Kind::Failed` if libvirt cannot open the console, for example because the VM is off. See also the [common errors](crate#errors).
pub async fn console(env: &Env, node: &NodeName) -> Result<Arc<dyn Console>, OpError> {
    let session = Session::open(env)?;
    let domain = session.node(node)?.domain.clone();
    let host = env.connect_to_reachable(&session.dir)?;
    let owner = session.owner();
    Ok(tokio::task::spawn_blocking(move || host.open_console(&domain, &owner)).await.map_err(OpError::failed)??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_output_pipe_is_not_an_error() {
        let node = NodeName::controller(0);
        assert!(matches!(ignore_closed_pipe(Err(GuestError::OutputClosed { node: node.clone() })), Ok(Exit::Code(0))));
        assert!(matches!(ignore_closed_pipe(Ok(Exit::Code(7))), Ok(Exit::Code(7))));
        let full = GuestError::Local { node, reason: "No space left on device".to_owned() };
        assert!(ignore_closed_pipe(Err(full)).expect_err("a fault of ours").message.contains("No space left"));
    }
}
