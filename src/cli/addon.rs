//! `ktcw-vm addon`.

use super::args::{AddonCommand, Format, Global};
use super::{exit, render};
use ktcw_ops::{OpError, addons};

pub async fn run(global: &Global, AddonCommand::Reset { name }: &AddonCommand) -> Result<u8, OpError> {
    let env = global.env()?;
    let undone = addons::reset(&env, name).await?;
    render::print_line(&match global.format {
        Format::Json => serde_json::json!({ "addon": name, "undone": undone }).to_string(),
        Format::Text if undone.is_empty() => format!("add-on {name} has no changes"),
        Format::Text => format!(
            "add-on {name} was reset; this undid: {}\nits pods may need a moment; to check them: ktcw-vm verify -c {}",
            undone.join(", "),
            env.cluster
        ),
    });
    Ok(exit::OK)
}
