//! `ktcw-vm snapshot`.

mod list;

use super::{backup, fork};
use crate::cli::args::{Format, Global, SnapshotCommand, SnapshotSave};
use crate::cli::{exit, render};
use ktcw_commands::state::snapshot::delete::delete;
use ktcw_commands::state::snapshot::restore::{self, find_etcd_snapshot};
use ktcw_commands::state::snapshot::{etcd_only, save};
use ktcw_engine::power::clocks::fractional_millis;
use ktcw_engine::records::etcd_snapshot::EtcdSnapshot;
use ktcw_engine::records::snapshot::Keeper;
use ktcw_engine::snapshot::lookup::{millis, shown_time};
use ktcw_engine::snapshot::restore::{Restored, Verification};
use ktcw_engine::snapshot::save::{Checks, SaveRequest, Saved};
use ktcw_engine::{Env, OpError};
use ktcw_model::event::Verdict;
use ktcw_model::host_time;
use serde_json::json;

/// Runs a subcommand of `snapshot`. `restore` finds out by the name whether the snapshot has the VMs or only etcd's data.
pub(crate) async fn run(global: &Global, command: &SnapshotCommand) -> Result<u8, OpError> {
    let env = global.env()?;
    match command {
        SnapshotCommand::Save(args) if args.etcd_only => save_etcd(global, &env, args).await,
        SnapshotCommand::Save(args) => {
            let checks = checks(args.force);
            let request = SaveRequest { name: args.name.clone(), note: args.note.clone(), keeper: Keeper::User, checks };
            let saved = save::save(&env, &request).await?;
            print_saved(global, &env, &saved);
            Ok(exit::of_checks(saved.after.is_healthy()))
        }
        SnapshotCommand::List(output) => list::list(global, &env, output).await,
        SnapshotCommand::Restore { name, no_verify } => match find_etcd_snapshot(&env, name)? {
            Some(snapshot) => restore_etcd(global, &env, &snapshot, Verification::if_requested(!no_verify)).await,
            None => {
                let restored = restore::restore(&env, name, Verification::if_requested(!no_verify)).await?;
                print_restored(global, &env, &restored);
                Ok(exit::of_checks(restored.is_healthy()))
            }
        },
        SnapshotCommand::Fork(args) => fork::fork(global, args).await,
        SnapshotCommand::Export(args) => backup::export(global, args).await,
        SnapshotCommand::Import(args) => backup::import(global, args).await,
        SnapshotCommand::Delete { name } => {
            render::print_line(&delete(&env, name).await?);
            Ok(exit::OK)
        }
    }
}

fn checks(force: bool) -> Checks {
    if force { Checks::MayFail } else { Checks::MustPass }
}

fn print_saved(global: &Global, env: &Env, saved: &Saved) {
    let Saved { record, after, took, .. } = saved;
    match global.format {
        Format::Json => {
            let value = json!({
                "cluster": env.cluster, "snapshot": record, "clocks": after.shifts(), "members": after.compared,
                "elapsed_ms": millis(*took),
            });
            render::print_line(&value.to_string());
        }
        Format::Text => {
            render::print_lines(after.lines());
            if !record.accepted.is_empty() {
                render::print_line(&format!("  saved despite: {}", record.accepted.join(", ")));
            }
            render::print_line(&saved.line());
        }
    }
}

pub(crate) fn print_restored(global: &Global, env: &Env, restored: &Restored) {
    let Restored { record, window, back, after, report, took, .. } = restored;
    match global.format {
        Format::Json => {
            let mut value = json!({
                "cluster": env.cluster, "snapshot": record.name, "vms_back_ms": millis(*back),
                "woken_within_ms": fractional_millis(*window), "clocks": after.shifts(), "members": after.compared, "elapsed_ms": millis(*took),
            });
            if let Some(report) = report {
                value["verify"] = serde_json::to_value(report).unwrap_or_default();
            }
            render::print_line(&value.to_string());
        }
        Format::Text => render::print_lines(restored.lines()),
    }
}

async fn save_etcd(global: &Global, env: &Env, args: &SnapshotSave) -> Result<u8, OpError> {
    let begin = host_time::now();
    let cluster = &env.cluster;
    let record = etcd_only::save(env, &args.name, args.note.as_ref(), checks(args.force)).await?;
    render::print_line(&match global.format {
        Format::Json => json!({ "cluster": cluster, "etcd_snapshot": record }).to_string(),
        Format::Text => format!(
            "etcd snapshot {} of cluster {cluster}: revision {}, {} KiB, {:.1} s",
            record.name,
            record.revision,
            record.bytes >> 10,
            begin.elapsed().as_secs_f64()
        ),
    });
    Ok(exit::OK)
}

/// Replaces the data of every etcd member with the snapshot's, and prints the result.
async fn restore_etcd(global: &Global, env: &Env, snapshot: &EtcdSnapshot, verification: Verification) -> Result<u8, OpError> {
    let begin = host_time::now();
    let cluster = &env.cluster;
    let report = restore::restore_etcd_only(env, snapshot, verification).await?;
    match global.format {
        Format::Json => {
            let mut value = json!({ "cluster": cluster, "etcd_snapshot": snapshot, "elapsed_ms": millis(begin.elapsed()) });
            if let Some(report) = &report {
                value["verify"] = serde_json::to_value(report).unwrap_or_default();
            }
            render::print_line(&value.to_string());
        }
        Format::Text => {
            if let Some(report) = &report {
                render::print(&ktcw_health::render::table(report));
            }
            render::print_line(&format!(
                "etcd of cluster {cluster} restored from snapshot {} of {} in {:.1} s",
                snapshot.name,
                shown_time(snapshot.taken),
                begin.elapsed().as_secs_f64()
            ));
        }
    }
    Ok(exit::of_checks(report.is_none_or(|report| report.verdict() == Verdict::Pass)))
}
