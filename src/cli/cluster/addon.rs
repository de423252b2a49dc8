//! `ktcw-vm addon`.

use crate::cli::args::{AddonCommand, Format, Global};
use crate::cli::{exit, render};
use ktcw_commands::cluster::addon;
use ktcw_engine::OpError;

pub(crate) async fn run(global: &Global, AddonCommand::Reset { name }: &AddonCommand) -> Result<u8, OpError> {
    let env = global.env()?;
    ktcw_lab::help::count_as_hint(&env);
    let undone = addon::reset(&env, name).await?;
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
