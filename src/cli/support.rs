//! `ktcw-vm support bundle`.

use super::args::{Global, SupportCommand};
use super::{exit, render};
use ktcw_ops::{OpError, support};

pub async fn run(global: &Global, command: &SupportCommand) -> Result<u8, OpError> {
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
