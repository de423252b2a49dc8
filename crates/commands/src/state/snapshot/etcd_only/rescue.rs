//! `snapshot save --etcd-only --force`: saves the data of the member that has come furthest, even if the quorum is lost.

use super::{ensure_room, not_saved};
use futures::future::join_all;
use ktcw_adapters::ssh::{Cmd, GuestError, quote, run_ok};
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::faults::DrillContext;
use ktcw_engine::records::etcd_snapshot::with_checksum;
use ktcw_fault::etcd::statuses;
use ktcw_fault::kinds::restore::save_snapshot_of;
use ktcw_model::spec::NodeName;
use serde::Deserialize;
use std::path::Path;
use tokio::io::AsyncWriteExt as _;

/// Writes a member's database to `path`. Returns a revision that the file contains.
pub(super) async fn download(context: &DrillContext, path: &Path) -> Result<i64, OpError> {
    let answers = statuses(&context.etcd_cluster).await.into_iter().enumerate();
    let furthest = answers.filter_map(|(member, status)| Some((member, status.ok()?))).max_by_key(|(_, status)| status.revision);
    let Some((member, status)) = furthest else { return copy_from_disk(context, path).await };
    ensure_room(context, status.db_bytes.unsigned_abs())?;
    let saved = save_snapshot_of(&context.etcd_cluster, member, &path.display().to_string()).await;
    saved.map(|()| status.revision).map_err(|error| not_saved(error.message))
}

/// What `etcdutl snapshot status` says about a database file.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Database {
    revision: i64,
    total_size: u64,
}

/// After a restart, a member serves no client until it has had a quorum. Its file is then the only way to its data.
async fn copy_from_disk(context: &DrillContext, path: &Path) -> Result<i64, OpError> {
    let asked = context.plan.controllers().map(async |node| {
        let status = on_database(context, &node.name, "etcdutl snapshot status --write-out json").await.ok()?;
        Some((&node.name, serde_json::from_slice::<Database>(&status).ok()?))
    });
    let furthest = join_all(asked).await.into_iter().flatten().max_by_key(|(_, database)| database.revision);
    let (node, database) = furthest.ok_or_else(|| {
        OpError::new(Kind::CheckFailed, "no etcd member answers, and no running node has a readable database")
            .left("No snapshot was saved.")
            .hint(format!("ktcw-vm status -c {}", context.plan.cluster))
    })?;
    ensure_room(context, database.total_size)?;
    context.env.status(&format!("no etcd member answers, so the database file of {node} is copied"));
    let bytes = on_database(context, node, "cat").await.map_err(|error| not_saved(error.to_string()))?;
    let writing = async {
        let mut file = tokio::fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path).await?;
        file.write_all(&with_checksum(bytes)).await?;
        file.flush().await?;
        file.sync_all().await
    };
    writing.await.map(|()| database.revision).map_err(|error| not_saved(format!("{}: {error}", path.display())))
}

async fn on_database(context: &DrillContext, node: &NodeName, command: &str) -> Result<Vec<u8>, GuestError> {
    let script = format!("COMMAND={}\n{}", quote(command), include_str!("with_stopped_member.sh"));
    let unlimited = Cmd { limit: usize::MAX, ..Cmd::script(script, context.plan.timers.etcd_deadline()) };
    Ok(run_ok(&*context.vms.guest, node, unlimited).await?.stdout)
}
