//! `ktcw-vm support bundle`.

use crate::cli::args::{Global, SupportCommand};
use crate::cli::{exit, render};
use ktcw_commands::inspect::support;
use ktcw_engine::OpError;

pub(crate) async fn run(global: &Global, command: &SupportCommand) -> Result<u8, OpError> {
    let SupportCommand::Bundle { file } = command;
    let bundle = support::bundle(&global.env()?, file.clone()).await?;
    render::print_line(&format!(
        "{}: {} files, {} KiB; keys and tokens are redacted",
        bundle.file.display(),
        bundle.files,
        bundle.size >> 10
    ));
    render::status("check the file before you share it: it contains names, addresses and logs");
    Ok(exit::OK)
}
