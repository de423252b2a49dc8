//! `restore`: all etcd members lose their data, and get it back from a snapshot that was taken just before.
//!
//! The snapshot is sent through stdin, and its files are private from the start.

use super::only;
use crate::etcd::{EtcdCluster, link, recovery_timeout, statuses, views};
use crate::kinds::kill::down;
use crate::kinds::replace_member::wipe;
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::Process;
use crate::model::profile::Profile;
use crate::model::restore_limits::{restorable, restore_timeout};
use crate::model::script::Script;
use crate::model::target::{FaultTarget, NoTarget};
use crate::model::view::leader_among;
use crate::vms::{DATA_DIR, ETCD_DIR, HAS_DATA, Vms, WIPED_MARKER};
use ktcw_adapters::ssh::put;
use ktcw_model::cluster_time;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use ktcw_model::version::Product;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::fs::File;
use tokio::io::AsyncWriteExt as _;

/// The name of the snapshot's file in the cluster's directory.
pub const SNAPSHOT: &str = "snapshot.db";
/// Its temporary path on a node. etcd's disk has enough room for it.
const UPLOAD: &str = "/var/lib/etcd/ktcw-drill.db";
/// Name of the container that restores a snapshot on a node.
pub(crate) const RESTORER: &str = "ktcw-drill-restore";

pub(super) struct Restore;

impl FaultKind for Restore {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        let why = "a snapshot must be restored on all members, otherwise there would be two clusters";
        only(target, why, &[FaultTarget::AllMembers])
    }

    fn needs_etcd(&self) -> bool {
        true
    }

    fn profile(&self) -> Option<Profile> {
        None
    }

    fn script(&self, scene: &Scene) -> Script {
        let (process, snapshot) = (Process::Etcd, scene.snapshot.to_owned());
        let inject = [
            vec![Act::SaveSnapshot { snapshot: snapshot.clone() }, Act::Rest { ms: 500 }],
            scene.each_node(|node| Act::Down { node, process, graceful: false }),
            scene.each_node(|node| Act::Wipe { node }),
        ];
        let claims = [scene.each_node(|node| Claim::Down { node, process }), scene.each_node(|node| Claim::Wiped { node })];
        let mut repair = vec![Act::RestoreData { nodes: scene.nodes.to_vec(), snapshot }];
        repair.extend(scene.each_node(|node| Act::Start { node, process }));
        Script::new(inject.concat(), claims.concat(), repair).in_sequence()
    }
}

/// Refuses a drill that deletes the database if the members' disks have no space to restore it. Without a known `room`, all sizes
/// are accepted. Both sizes are in bytes.
///
/// # Errors
/// [`NoTarget::NotRestorable`], with the size of the largest database that would fit.
pub fn ensure_restorable(drill: &str, database: i64, room: Option<u64>) -> Result<(), NoTarget> {
    let database = u64::try_from(database).unwrap_or(0);
    let judged = room.map_or(Ok(()), |room| restorable(database, room));
    judged.map_err(|why| NoTarget::NotRestorable { drill: drill.to_owned(), why })
}

/// Takes an exclusive lock on etcd's data until the end of the script. First stops a restore whose caller has gone, because it
/// would overwrite the data of this one. The lock is on the directory, to leave no lock file; child processes must not inherit
/// it. The timeout keeps a script whose caller has gone from acting late.
pub(crate) fn lock_data() -> String {
    format!(
        "podman rm --force --ignore --time 0 {RESTORER} >&2\nexec 9<{ETCD_DIR}\n\
         if ! flock --timeout 20 9; then echo 'another restore is still using {ETCD_DIR}' >&2; exit 1; fi\n"
    )
}

/// Prints the bytes available for an etcd restore as `room N`: free space plus current data. Ignores files that disappear during
/// the count.
pub(crate) fn restore_space() -> String {
    format!(
        "set -eo pipefail\nmountpoint -q {ETCD_DIR}\nfree=$(df --block-size=1 --output=avail {ETCD_DIR} | tail -n 1)\n\
         own=$(du --summarize --block-size=1 {DATA_DIR} 2>/dev/null | cut -f 1) || true\necho \"room $((free + ${{own:-0}}))\"\n"
    )
}

impl Vms {
    /// `restore_space` for one node.
    pub(crate) async fn restore_space_on(&self, node: &NodeName) -> Result<u64, FaultError> {
        let text = self.on(node, restore_space()).await?.stdout_text();
        let bytes = text.trim().strip_prefix("room ").and_then(|bytes| bytes.parse().ok());
        bytes.ok_or_else(|| FaultError::ours(format!("{node}: {:?} is not a number of bytes", one_line(&text))))
    }

    /// Restores all members from one snapshot. Does nothing if all members have their own data.
    ///
    /// Deletes any data that members have created since they were wiped, which happens when a VM boots. Member IDs derive
    /// from the cluster token, so each call uses a new token: members of an earlier or interrupted restore cannot join this
    /// cluster.
    pub(crate) async fn restore(&self, nodes: &[NodeName], snapshot: &str) -> Result<(), FaultError> {
        let mut missing = false;
        for node in nodes {
            let answer = self.on(node, format!("if {}; then echo there; fi\n", HAS_DATA)).await?;
            missing |= answer.stdout_text().trim() != "there";
        }
        if !missing {
            return Ok(());
        }
        let bytes = tokio::fs::read(snapshot).await.map_err(|error| FaultError::ours(format!("{snapshot}: {error}")))?;
        let initial: Vec<String> =
            self.plan.controllers().map(|node| format!("{}=https://{}:2380", node.name, node.ip)).collect();
        let initial = initial.join(",");
        let token = format!("{}-restored-{}", self.plan.cluster, ktcw_state::random_id());
        let image = Product::Etcd.container_image(self.plan.releases().etcd);
        // Wipe all members before restoring the first. Otherwise, after an interruption, the next repair could mistake old data for
        // restored data.
        for node in nodes {
            let down = format!("{}{}{}", down(Process::Etcd, false), lock_data(), wipe());
            self.on(node, format!("set -e\n{down}")).await?;
        }
        let timeout = |least| restore_timeout(least, bytes.len() as u64);
        for node in nodes {
            let uploaded = put(&*self.guest, node, UPLOAD, &bytes, 0o600, timeout(self.deadline() * 4));
            uploaded.await.map_err(FaultError::ours)?;
            // Restore to another path first, so that the data directory is complete or absent.
            let restore = format!(
                "set -e\ntrap 'rm -f {UPLOAD}' EXIT\n{alone}rm -rf {data}.new\n\
                 podman run --rm --name {restorer} --pull=never --network=none --volume {disk}:{disk} {image} \
                 etcdutl snapshot restore {UPLOAD} --bump-revision=1000000000 --mark-compacted --data-dir={data}.new \
                 --name={node} --initial-cluster={initial} --initial-cluster-token={token} \
                 --initial-advertise-peer-urls=https://{ip}:2380 >&2 9>&-\n\
                 mv -T {data}.new {data}\nrm -f {wiped}\n",
                alone = lock_data(),
                restorer = RESTORER,
                disk = ETCD_DIR,
                data = DATA_DIR,
                wiped = WIPED_MARKER,
                ip = self.node(node)?.ip,
            );
            self.within(timeout(self.deadline()), node, restore).await?;
        }
        Ok(())
    }
}

/// Name of a file while it is being written.
pub fn partial(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".partial");
    name.into()
}

/// Saves a snapshot of the leader to a file.
///
/// # Errors
/// `Cause::Unhealthy` if etcd has no leader. `Cause::Ours` if the transfer fails or times out, or the file cannot be written. An
/// existing file at `path` stays unchanged. The partial file is deleted, or the message says that it is still there.
pub async fn save_snapshot(etcd_cluster: &EtcdCluster, path: &str) -> Result<(), FaultError> {
    let members = views(etcd_cluster, &statuses(etcd_cluster).await);
    let (leader, _) = leader_among(&members).ok_or_else(|| FaultError::unhealthy("etcd has no leader"))?;
    let link = link(etcd_cluster, leader)?;
    write_atomically(Path::new(path), recovery_timeout(etcd_cluster), |mut out| async move {
        let mut client = link.client().await.map_err(FaultError::ours)?;
        let mut stream = client.snapshot().await.map_err(FaultError::ours)?;
        while let Some(part) = stream.message().await.map_err(FaultError::ours)? {
            out.write_all(part.blob()).await.map_err(|error| FaultError::ours(format!("{path}: {error}")))?;
        }
        Ok(out)
    })
    .await
}

/// Writes a file with mode 0600 through `fill`, and renames it when it is complete. Deletes the partial file after a failure or
/// timeout, because it may contain all secrets of the cluster.
async fn write_atomically<Filled>(path: &Path, deadline: Duration, fill: impl FnOnce(File) -> Filled) -> Result<(), FaultError>
where
    Filled: Future<Output = Result<File, FaultError>>,
{
    let partial = partial(path);
    let io_error = |error: std::io::Error| FaultError::ours(format!("{}: {error}", partial.display()));
    let mut options = tokio::fs::OpenOptions::new();
    // Outside the timeout: a cancelled open may still create the file.
    let out = options.create(true).write(true).truncate(true).mode(0o600).open(&partial).await.map_err(io_error)?;
    let work = async {
        let mut out = fill(out).await?;
        // Only `flush` reports a failure of the last write.
        out.flush().await.map_err(io_error)?;
        out.sync_all().await.map_err(io_error)
    };
    let filled = cluster_time::timeout(deadline, work).await;
    let filled = filled.unwrap_or_else(|_| Err(FaultError::ours(format!("timed out after {} s", deadline.as_secs()))));
    let made = match filled {
        Ok(()) => tokio::fs::rename(&partial, path).await.map_err(io_error),
        Err(why) => Err(why),
    };
    let Err(why) = made else { return Ok(()) };
    match tokio::fs::remove_file(&partial).await {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(FaultError::ours(format!(
            "{why}; could not delete the partial snapshot, which contains secrets: {}",
            io_error(error)
        ))),
        _ => Err(why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    /// Saves a snapshot with `fill` and a timeout of `ms`. Returns the files left in the directory, and the result.
    async fn saved<Filled>(ms: u64, fill: impl FnOnce(File) -> Filled) -> (Vec<String>, Result<(), FaultError>)
    where
        Filled: Future<Output = Result<File, FaultError>>,
    {
        let place = tempfile::tempdir().expect("a directory");
        let made = write_atomically(&place.path().join("store.db"), Duration::from_millis(ms), fill).await;
        let entries = std::fs::read_dir(place.path()).expect("a directory").map(|entry| entry.expect("an entry"));
        let describe = |entry: std::fs::DirEntry| {
            let (name, seen) = (entry.file_name(), entry.metadata().expect("there"));
            format!("{} {:o} {}", name.to_string_lossy(), seen.mode() & 0o777, seen.len())
        };
        (entries.map(describe).collect(), made)
    }

    #[tokio::test]
    async fn a_snapshot_is_complete_and_only_readable_by_its_owner() {
        let (files, result) = saved(60_000, |mut out| async move {
            out.write_all(b"store").await.expect("written");
            Ok(out)
        })
        .await;
        assert_eq!((files, result), (vec!["store.db 600 5".to_owned()], Ok(())));
    }

    /// A partial snapshot may contain all secrets of the cluster.
    #[tokio::test]
    async fn a_failed_save_leaves_no_partial_file() {
        let (files, result) = saved(60_000, |mut out| async move {
            out.write_all(b"sto").await.expect("written");
            Err(FaultError::ours("no space left on device"))
        })
        .await;
        assert_eq!((files, result), (vec![], Err(FaultError::ours("no space left on device"))));
        let (files, result) = saved(50, |mut out| async move {
            out.write_all(b"sto").await.expect("written");
            std::future::pending().await
        })
        .await;
        assert_eq!(files, Vec::<String>::new());
        insta::assert_snapshot!(result.expect_err("too slow").message);
    }
}
