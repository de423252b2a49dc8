//! `restore`: all etcd members lose their data, and get it back from a snapshot that was taken just before.
//!
//! The snapshot is sent through stdin, and its files are private from the start.

use super::only;
use crate::etcd::{EtcdCluster, link, recovery_timeout, state, statuses, views};
use crate::kinds::kill::kill;
use crate::kinds::replace_member::WIPE;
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
use crate::vms::{DATA_DIR, ETCD_DIR, HAS_DATA, TargetVms, WIPED_MARKER};
use ktcw_adapters::ssh::put;
use ktcw_model::cluster_time;
use ktcw_model::plan::{NodePlan, Plan};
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
/// The name of the container that restores a snapshot on a node.
pub(crate) const RESTORER: &str = "ktcw-drill-restore";

/// The script that keeps other restores away from etcd's data, until the script that includes it ends.
pub(crate) const LOCK_DATA: &str = include_str!("lock_etcd_data.sh");
/// The script that prints the bytes that a restore can use, as `room N`.
pub(crate) const RESTORE_SPACE: &str = include_str!("restore_space.sh");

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
        let process = Process::Etcd;
        let snapshot = scene.snapshot.to_owned();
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
    let Some(room) = room else { return Ok(()) };
    let database = u64::try_from(database).unwrap_or(0);
    restorable(database, room).map_err(|why| NoTarget::NotRestorable { drill: drill.to_owned(), why })
}

/// The new etcd cluster that a restore creates. All its members must use the same values.
struct RestoredCluster {
    /// The value of `--initial-cluster`: the names and peer URLs of all members.
    members: String,
    /// Member IDs derive from this token. Each restore has a new one, so that members of an earlier restore cannot join.
    token: String,
    /// The container image that has `etcdutl`.
    image: String,
}

impl RestoredCluster {
    fn new(plan: &Plan) -> RestoredCluster {
        let members: Vec<String> = plan.controllers().map(|node| format!("{}=https://{}:2380", node.name, node.ip)).collect();
        RestoredCluster {
            members: members.join(","),
            token: format!("{}-restored-{}", plan.cluster, ktcw_state::random_id()),
            image: Product::Etcd.container_image(plan.releases().etcd).to_string(),
        }
    }

    /// The script that restores the uploaded snapshot on a member. It restores to another path first, so that the data directory is
    /// complete or absent.
    fn restore_script(&self, NodePlan { name, ip, .. }: &NodePlan) -> String {
        let RestoredCluster { members, token, image } = self;
        format!(
            "set -e\n\
             trap 'rm -f {UPLOAD}' EXIT\n\
             {LOCK_DATA}\
             rm -rf {DATA_DIR}.new\n\
             podman run --rm --name {RESTORER} --pull=never --network=none --volume {ETCD_DIR}:{ETCD_DIR} {image} \
             etcdutl snapshot restore {UPLOAD} --bump-revision=1000000000 --mark-compacted --data-dir={DATA_DIR}.new \
             --name={name} --initial-cluster={members} --initial-cluster-token={token} \
             --initial-advertise-peer-urls=https://{ip}:2380 >&2 9>&-\n\
             mv -T {DATA_DIR}.new {DATA_DIR}\n\
             rm -f {WIPED_MARKER}\n"
        )
    }
}

impl TargetVms {
    /// The bytes that a restore can use on one node.
    pub(crate) async fn restore_space_on(&self, node: &NodeName) -> Result<u64, FaultError> {
        let text = self.on(node, RESTORE_SPACE.to_owned()).await?.stdout_text();
        let bytes = text.trim().strip_prefix("room ").and_then(|bytes| bytes.parse().ok());
        bytes.ok_or_else(|| FaultError::ours(format!("{node}: {:?} is not a number of bytes", one_line(&text))))
    }

    /// Restores all members from one snapshot. Does nothing if all members have their own data.
    ///
    /// Deletes any data that members have created since they were wiped, which happens when a VM boots.
    pub(crate) async fn restore(&self, nodes: &[NodeName], snapshot: &str) -> Result<(), FaultError> {
        if self.all_have_data(nodes).await? {
            return Ok(());
        }
        let bytes = tokio::fs::read(snapshot).await.map_err(|error| FaultError::ours(format!("{snapshot}: {error}")))?;
        let cluster = RestoredCluster::new(&self.plan);
        // All members are wiped before the first is restored. Otherwise, after an interruption, the next repair could mistake old data
        // for restored data.
        for node in nodes {
            self.change(node, format!("{}{LOCK_DATA}{WIPE}", kill(Process::Etcd))).await?;
        }
        let size = bytes.len() as u64;
        for node in nodes {
            let upload = put(&*self.guest, node, UPLOAD, &bytes, 0o600, restore_timeout(self.deadline() * 4, size));
            upload.await.map_err(FaultError::ours)?;
            self.within(restore_timeout(self.deadline(), size), node, cluster.restore_script(self.node(node)?)).await?;
        }
        Ok(())
    }

    /// Whether every member has valid data. Fails unless all of them answer.
    async fn all_have_data(&self, nodes: &[NodeName]) -> Result<bool, FaultError> {
        let mut all_have_data = true;
        for node in nodes {
            let answer = self.on(node, format!("if {HAS_DATA}; then echo there; fi\n")).await?;
            all_have_data &= answer.stdout_text().trim() == "there";
        }
        Ok(all_have_data)
    }
}

/// The name of a file while it is being written.
pub fn partial(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".partial");
    name.into()
}

/// Saves a snapshot of the leader to a file.
///
/// # Errors
/// `Cause::Unhealthy` if etcd has no leader, or its members form several clusters, each with its own data. `Cause::Ours` if the transfer
/// fails or times out, or the file cannot be written. An existing file at `path` stays unchanged. The partial file is deleted,
/// or the message says that it is still there.
pub async fn save_snapshot(etcd_cluster: &EtcdCluster, path: &str) -> Result<(), FaultError> {
    let members = views(etcd_cluster, &statuses(etcd_cluster).await);
    let (leader, _) = leader_among(&members).ok_or_else(|| FaultError::unhealthy("etcd has no leader"))?;
    save_snapshot_of(etcd_cluster, leader, path).await
}

/// Like [`save_snapshot`], from the member with this index. That needs no quorum.
pub async fn save_snapshot_of(etcd_cluster: &EtcdCluster, member: usize, path: &str) -> Result<(), FaultError> {
    if let Some(split) = state(etcd_cluster).await.split() {
        return Err(FaultError::unhealthy(split));
    }
    let link = link(etcd_cluster, member)?;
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
    let io_error = |error: std::io::Error| file_error(&partial, &error);
    let mut options = tokio::fs::OpenOptions::new();
    // The file is opened outside the timeout, because a cancelled open may still create it.
    let file = options.create(true).write(true).truncate(true).mode(0o600).open(&partial).await.map_err(io_error)?;
    let writing = async {
        let mut file = fill(file).await?;
        // Only `flush` reports a failure of the last write.
        file.flush().await.map_err(io_error)?;
        file.sync_all().await.map_err(io_error)
    };
    let result = match cluster_time::timeout(deadline, writing).await {
        Ok(Ok(())) => tokio::fs::rename(&partial, path).await.map_err(io_error),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(FaultError::ours(format!("timed out after {} s", deadline.as_secs()))),
    };
    match result {
        Ok(()) => Ok(()),
        Err(error) => Err(delete_partial(&partial, error).await),
    }
}

/// Deletes an incomplete snapshot after the failure `why`. Returns that failure, with a warning if the file is still there.
async fn delete_partial(partial: &Path, why: FaultError) -> FaultError {
    match tokio::fs::remove_file(partial).await {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            let error = file_error(partial, &error);
            FaultError::ours(format!("{why}; could not delete the partial snapshot, which contains secrets: {error}"))
        }
        _ => why,
    }
}

fn file_error(path: &Path, error: &std::io::Error) -> FaultError {
    FaultError::ours(format!("{}: {error}", path.display()))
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
            let name = entry.file_name();
            let seen = entry.metadata().expect("there");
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
