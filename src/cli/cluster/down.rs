//! `ktcw-vm down`.

use crate::cli::args::{Down, Format, Global};
use crate::cli::change_output::print_removed;
use crate::cli::{exit, render};
use ktcw_commands::cluster::down::{self, DownOutcome};
use ktcw_engine::OpError;
use ktcw_engine::apply::Removed;

/// Deletes the cluster, or all clusters with a prefix, or everything but the cluster's golden snapshot.
pub(crate) async fn run(global: &Global, args: &Down) -> Result<u8, OpError> {
    let env = global.env()?;
    let name = &env.cluster;
    if let Some(prefix) = &args.prefix {
        return by_prefix(global, prefix).await;
    }
    if args.keep_golden {
        let bytes = down::keep_golden(&env).await?;
        render::print_line(&match global.format {
            Format::Json => serde_json::json!({ "event": "down", "cluster": name, "golden_bytes": bytes }).to_string(),
            Format::Text => format!(
                "cluster {name} deleted except for its golden snapshot ({} MiB); to restore it: ktcw-vm up -c {name}",
                bytes >> 20
            ),
        });
        return Ok(exit::OK);
    }
    match down::down(&env).await? {
        DownOutcome::Cluster(removed) => print_removed(global, name, &removed),
        DownOutcome::Orphans { found, libvirt_error } => {
            if found.is_empty() {
                match global.format {
                    Format::Json => print_removed(global, name, &Removed::default()),
                    Format::Text => {
                        render::print_line(&format!("no cluster {name} in {}; nothing to do", env.state_dir.display()))
                    }
                }
            }
            found.iter().for_each(|removed| print_removed(global, name, removed));
            if let Some(why) = libvirt_error {
                render::status(&format!("could not search libvirt for leftover VMs: {why}"));
            }
        }
    }
    Ok(exit::OK)
}

/// Deletes all clusters with a prefix. Prints each error, and fails at the end if there was one.
async fn by_prefix(global: &Global, prefix: &str) -> Result<u8, OpError> {
    let results = down::down_by_prefix(&global.env()?, prefix).await?;
    if results.is_empty() {
        render::status(&format!("no cluster name starts with {prefix}; nothing to do"));
    }
    let mut failed = Vec::new();
    for (name, result) in &results {
        match result {
            Ok(removed) => print_removed(global, name, removed),
            Err(error) => {
                render::error(error);
                failed.push(name.as_str());
            }
        }
    }
    if failed.is_empty() {
        return Ok(exit::OK);
    }
    Err(OpError::failed(format!("could not delete {}", failed.join(", "))).hint(format!("ktcw-vm down --prefix {prefix}")))
}
