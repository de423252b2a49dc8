//! `ktcw-vm ssh` and `ktcw-vm console`.

use super::console::attach;
use crate::cli::args::{Global, Ssh};
use crate::cli::exit;
use ktcw_commands::access::ssh::{self, Exit};
use ktcw_engine::OpError;
use ktcw_model::spec::NodeName;

/// Returns the command's exit code, or 255 after a signal or a lost connection, as ssh does.
pub(crate) async fn ssh(global: &Global, args: &Ssh) -> Result<u8, OpError> {
    Ok(match ssh::ssh(&global.env()?, &args.node, &args.command).await? {
        Exit::Code(code) => u8::try_from(code).unwrap_or(exit::FAILED),
        Exit::Signal | Exit::Lost => 255,
    })
}

pub(crate) async fn console(global: &Global, node: &NodeName) -> Result<u8, OpError> {
    attach(ssh::console(&global.env()?, node).await?).await?;
    Ok(exit::OK)
}
