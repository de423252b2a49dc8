//! `ktcw-vm addon`.

use super::args::{AddonCommand, Format, Global};
use super::{exit, render};
use ktcw_ops::{OpError, addons};

pub async fn run(global: &Global, AddonCommand::Reset { name }: &AddonCommand) -> Result<u8, OpError> {
    let undone = addons::reset(&global.env()?, name).await?;
    render::print_line(&match global.format {
        Format::Json => serde_json::json!({ "addon": name, "undone": undone }).to_string(),
        Format::Text if undone.is_empty() => format!("add-on {name} has no changes"),
        Format::Text => format!("add-on {name} was reset; this undid: {}", undone.join(", ")),
    });
    Ok(exit::OK)
}
