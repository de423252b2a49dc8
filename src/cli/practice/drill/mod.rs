//! `ktcw-vm drill`.

mod list;
mod rehearse;
mod report;
mod run;
mod search;
mod sweep;

use crate::cli::args::{DrillCommand, DrillNew, Global};
use crate::cli::{exit, render};
use ktcw_commands::practice::drill::{exec, watch};
use ktcw_engine::OpError;
use ktcw_explore::scaffold;

pub(crate) async fn run(global: &Global, command: &DrillCommand) -> Result<u8, OpError> {
    match command {
        DrillCommand::List(args) => list::list(global, args),
        DrillCommand::Run(args) => run::run(global, args).await,
        DrillCommand::New(args) => new(args).await,
        DrillCommand::Try { file, fresh_setup } => Box::pin(rehearse::run(global, file, *fresh_setup)).await,
        DrillCommand::Exec(args) => {
            let shell = [std::env::var_os("SHELL").unwrap_or_else(|| "bash".into())];
            let command = if args.command.is_empty() { &shell[..] } else { &args.command };
            Box::pin(exec::exec(&global.env()?, &args.namespace, command)).await.map(exit::of_program)
        }
        DrillCommand::SendSockets => send_sockets(),
        DrillCommand::Sweep(args) => Box::pin(sweep::sweep(global, args)).await,
        DrillCommand::Search(args) => Box::pin(search::search(global, args)).await,
        DrillCommand::Shrink(args) => Box::pin(search::shrink(global, args)).await,
        DrillCommand::Report(args) => report::report(global, args),
        DrillCommand::Watch(args) => watch::watch(&global.env()?, &args.run, args.after).await.map(|()| exit::OK),
    }
}

pub(crate) fn send_sockets() -> Result<u8, OpError> {
    ktcw_application::network::sandbox::send_sockets().map(|()| exit::OK).map_err(OpError::failed)
}

async fn new(args: &DrillNew) -> Result<u8, OpError> {
    let DrillNew { file, url, client, images, install } = args.clone();
    let application = url.map(|url| scaffold::Application { url, client, install: install.0, images });
    let created: Vec<String> =
        scaffold::create(&file, application.as_ref()).await?.iter().map(|path| path.display().to_string()).collect();
    let name = file.to_string_lossy();
    let file = shlex::try_quote(&name).map_err(OpError::failed)?;
    let next = match application {
        Some(_) => format!("next: ktcw-vm drill try {file}"),
        None => format!("edit it, then: ktcw-vm drill run {file}"),
    };
    render::status(&format!("created {}; {next}", created.join(" and ")));
    Ok(exit::OK)
}
