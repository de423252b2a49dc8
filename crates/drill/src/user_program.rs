//! Starts the user's programs for work that needs no cluster, such as downloads with pip and Helm.

use ktcw_engine::caller::Caller;
use ktcw_engine::cluster::isolation::Isolate as _;
use std::io;
use std::path::Path;
use std::process::Stdio;
use tokio::process::Command;
use walkdir::WalkDir;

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
    command.args(["--pdeathsig", "KILL", "--", program]).isolate(&[]).stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Lets the user's programs read a directory that we have filled, if they run as another user.
pub(crate) fn give_to_user(directory: &Path) -> io::Result<()> {
    let Some(caller) = Caller::find() else { return Ok(()) };
    // Each directory goes last, so that the user cannot change it while we still work inside.
    WalkDir::new(directory).contents_first(true).into_iter().try_for_each(|entry| caller.give(entry?.path()))
}
