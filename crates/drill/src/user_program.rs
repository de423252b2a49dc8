//! Starts programs that download something for the user, such as pip and Helm.

use ktcw_engine::caller::Caller;
use std::process::Stdio;
use tokio::process::Command;

/// A command that runs as the user, with the user's settings and logins, and in the network that reaches the internet. That is not
/// ours if we run beside a private libvirt. The program has no input, and ends when the command is dropped.
pub(crate) fn user_program(program: &str) -> Command {
    let mut command = Command::new("env");
    if let Some(network) = ktcw_image::outer_network() {
        command.args(["nsenter", &format!("--net={network}"), "--"]);
    }
    command.arg("setpriv");
    if let Some(caller) = Caller::find() {
        caller.add_setpriv_options(&mut command);
    }
    command.args(["--pdeathsig", "KILL", "--", program]).stdin(Stdio::null()).kill_on_drop(true);
    command
}
