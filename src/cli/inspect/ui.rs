//! `ktcw-vm ui`.

use crate::cli::args::{self, Format, Global};
use crate::cli::{exit, render};
use ktcw_engine::cluster::fork_namespace;
use ktcw_engine::{Env, OpError};
use ktcw_ui::{Ended, Ui};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// Prints the address, and serves the page until Ctrl-C.
pub(crate) async fn run(global: &Global, args: &args::Ui) -> Result<u8, OpError> {
    let env = global.env()?;
    let program = ktcw_host::sudo::own_program()?;
    let ui = Ui::bind(&env, args.port)?;
    render::print_line(&match global.format {
        Format::Json => serde_json::json!({ "url": ui.address() }).to_string(),
        Format::Text => ui.address(),
    });
    render::status(&format!("serving the page of cluster {} (press Ctrl-C to stop)", env.cluster));
    if !args.no_browser
        && let Err(error) = ui.open_browser()
    {
        render::status(&format!("note: {}; open the address yourself", error.message));
    }
    let port = ui.port;
    match ui.serve().await? {
        Ended::Interrupted => Ok(exit::OK),
        Ended::NewCluster => Err(start_again(&env, Command::new(program), port, global.format)),
    }
}

/// Replaces this process with one that finds its way to the new cluster, as a new command would. Open pages reconnect to it.
fn start_again(env: &Env, mut program: Command, port: u16, format: Format) -> OpError {
    env.status(&format!("cluster {} is new, so the server starts again", env.cluster));
    program.args(["ui", "--no-browser", "--port", &port.to_string()]).args(env.arguments());
    program.args((format == Format::Json).then_some("--format=json"));
    let error = fork_namespace::as_first_started(|| program.exec());
    OpError::failed(error.unwrap_or_else(|error| error))
        .context("could not start the server again")
        .hint(format!("ktcw-vm ui -c {}", env.cluster))
}
