//! Starts the user's programs for work that needs no cluster, such as downloads with pip and Helm.

use ktcw_adapters::netns::for_downloads;
use ktcw_engine::cluster::isolation::Isolate as _;
use std::io;
use std::process::{Output, Stdio};
use tokio::process::Command;

/// A command with the user's settings and logins. The program has no input, and ends when the command is dropped.
pub(crate) fn user_program(program: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--", program]).isolate(&[]).stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs a command in the network that reaches the Internet, and returns its output.
pub(crate) async fn download_with(command: &mut Command) -> io::Result<Output> {
    for_downloads(|| command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn())?.wait_with_output().await
}
