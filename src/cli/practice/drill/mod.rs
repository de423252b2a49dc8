//! `ktcw-vm drill`.

mod list;
mod report;
mod run;
mod search;
mod sweep;

use crate::cli::args::{DrillCommand, Global};
use crate::cli::{exit, render};
use ktcw_commands::practice::drill::{setup, watchdog};
use ktcw_engine::OpError;

pub async fn run(global: &Global, command: &DrillCommand) -> Result<u8, OpError> {
    match command {
        DrillCommand::List(args) => list::list(global, args),
        DrillCommand::Run(args) => run::run(global, args).await,
        DrillCommand::New { file } => new(file),
        DrillCommand::Sweep(args) => Box::pin(sweep::sweep(global, args)).await,
        DrillCommand::Search(args) => Box::pin(search::search(global, args)).await,
        DrillCommand::Shrink(args) => Box::pin(search::shrink(global, args)).await,
        DrillCommand::Repair => super::fault::repair(global, &[]).await,
        DrillCommand::Report(args) => report::report(global, args),
        DrillCommand::Watch(args) => watchdog::watch(&global.env()?, &args.run, args.after).await.map(|()| exit::OK),
    }
}

fn new(file: &std::path::Path) -> Result<u8, OpError> {
    setup::create_file(file)?;
    render::status(&format!("created {0}; edit it, then: ktcw-vm drill run {0}", file.display()));
    Ok(exit::OK)
}
