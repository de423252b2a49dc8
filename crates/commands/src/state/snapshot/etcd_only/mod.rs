//! `snapshot save --etcd-only`: snapshots of etcd's data alone, made with etcd's own API.

mod rescue;

use jiff::Timestamp;
use ktcw_engine::certs::encryption::NodeKeys;
use ktcw_engine::cluster::preconditions;
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::faults::DrillContext;
use ktcw_engine::observe::health::members;
use ktcw_engine::records::etcd_snapshot::{EtcdSnapshot, has_valid_checksum, named};
use ktcw_engine::records::golden_record;
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::records::snapshot::{Name, SnapshotRecord};
use ktcw_engine::snapshot::restore_etcd::remove_incomplete;
use ktcw_engine::snapshot::save::Checks;
use ktcw_fault::etcd::statuses;
use ktcw_model::digest::sha256_hex;
use ktcw_model::plan::ENCRYPTION_CONFIG;
use ktcw_model::sanitize::chain;
use ktcw_pki::Keyring;
use ktcw_state::{ClusterDir, Lock};
use std::path::Path;

/// Disk space that a save must leave free, for the journal and other state files.
const RESERVE_MIB: u64 = 64;

/// Locks the cluster, deletes what an interrupted save has left, and connects to etcd as a drill does.
fn drill_context(env: &Env, verb: &str) -> Result<(DrillContext, Lock), OpError> {
    let precheck = |session: &Session| preconditions::check(Command::SaveEtcd, &session.dir);
    let (session, lock) = Session::open(env)?.lock(verb, precheck)?;
    remove_incomplete(env, &session.dir, &lock)?;
    let host = env.connect_to_reachable(&session.dir)?;
    Ok((DrillContext::new(session, &lock, host, verb)?, lock))
}

/// Saves etcd's data in the cluster's directory. With [`Checks::MayFail`], one member with its data is enough.
///
/// # Errors
/// `Kind::Usage` if the name is that of the golden snapshot or in use (`Reason::AlreadyExists`), `Kind::CheckFailed` if a member does not
/// answer, `Kind::Host` if disk space is short, `Kind::Failed` if the download fails or is damaged. No snapshot is saved then. See also the
/// [common errors](crate#errors).
pub async fn save(env: &Env, name: &Name, note: Option<&String>, checks: Checks) -> Result<EtcdSnapshot, OpError> {
    ensure_not_golden(name)?;
    let (context, lock) = drill_context(env, &format!("snapshot save {name} --etcd-only"))?;
    let dir = &context.dir;
    let cluster = &context.plan.cluster;
    let names_vm_snapshot = dir.load_snapshots::<SnapshotRecord>()?.iter().any(|(known, _)| known == name.as_str());
    if names_vm_snapshot || named(dir, name)?.is_some() {
        return Err(OpError::usage(format!("snapshot {name} already exists"))
            .reason(Reason::AlreadyExists)
            .hint(format!("choose another name, or ktcw-vm snapshot delete {name} -c {cluster}")));
    }
    let path = dir.etcd_snapshot_file(&lock, name.as_str())?;
    let encryption = adopt_keys(&context).await?;
    let revision = match checks {
        Checks::MustPass => download(&context, &path).await?,
        Checks::MayFail | Checks::Skip => {
            rescue::download(&context, &path).await.map_err(|error| delete_after_failure(dir, &lock, name, error))?
        }
    };
    let download = Download { path: &path, revision, encryption: Some(encryption) };
    let record = write_record(dir, &lock, name, note, download).await;
    record.map_err(|error| delete_after_failure(dir, &lock, name, error))
}

/// Makes sure that the cluster's directory has the keys that decrypt etcd's data. Returns the SHA-256 of their file.
pub(crate) async fn adopt_keys(context: &DrillContext) -> Result<String, OpError> {
    let plan = &context.plan;
    let keys = NodeKeys::read(plan, &*context.vms.guest, |_| true).await;
    keys.adopt(plan, &mut Keyring::load(&context.dir.pki(), &[], &[])?, |text| context.env.status(text))?;
    keys.common(plan)?.map(|config| sha256_hex(config.expose())).ok_or_else(|| {
        OpError::new(Kind::CheckFailed, format!("could not read {ENCRYPTION_CONFIG} on any control plane node"))
            .left("No changes were made.")
            .hint(format!("ktcw-vm verify -c {}", plan.cluster))
    })
}

/// Writes etcd's database to a file in the cluster's directory, if all members answer and the disk has room.
/// Returns a revision that the file contains.
pub(crate) async fn download(context: &DrillContext, path: &Path) -> Result<i64, OpError> {
    let plan = &context.plan;
    let cluster = &plan.cluster;
    let (answering, silent) = members(plan, &context.vms.keyring, &*context.vms.guest).await;
    if let Some((node, why)) = silent.first() {
        return Err(OpError::new(Kind::CheckFailed, why.to_string())
            .context(format!("{node}: etcd does not answer"))
            .left("No changes were made.")
            .hint(format!("ktcw-vm verify -c {cluster}")));
    }
    let sizes =
        statuses(&context.etcd_cluster).await.into_iter().flatten().map(|member| u64::try_from(member.db_bytes).unwrap_or(0));
    ensure_room(context, sizes.max().unwrap_or(0))?;
    let revision = answering.values().map(|member| member.revision).min().unwrap_or(0);
    ktcw_fault::kinds::restore::save_snapshot(&context.etcd_cluster, &path.display().to_string())
        .await
        .map_err(|error| not_saved(error.message))?;
    Ok(revision)
}

fn ensure_room(context: &DrillContext, bytes: u64) -> Result<(), OpError> {
    check_disk_space(bytes, context.dir.free_bytes()?).map_err(|message| {
        OpError::host(format!("{}: {message}", context.dir.path().display()))
            .left("No changes were made.")
            .hint(format!("free disk space there, or ktcw-vm snapshot delete NAME -c {}", context.plan.cluster))
    })
}

/// Refuses the name of the golden snapshot: `restore` and `delete` would find only etcd's snapshot of that name.
fn ensure_not_golden(name: &Name) -> Result<(), OpError> {
    if name.as_str() != golden_record::NAME {
        return Ok(());
    }
    Err(OpError::usage(format!("the name {name} is reserved for the snapshot that up keeps"))
        .hint("ktcw-vm snapshot save NAME --etcd-only"))
}

fn not_saved(message: String) -> OpError {
    OpError::failed(message).left("No snapshot was saved.")
}

/// Refuses to save a database if too little disk space would be left.
fn check_disk_space(database_bytes: u64, free_bytes: u64) -> Result<(), String> {
    let need = database_bytes.div_ceil(1 << 20) + RESERVE_MIB;
    let free = free_bytes >> 20;
    if need <= free {
        return Ok(());
    }
    Err(format!("the etcd snapshot needs {need} MiB of disk space, but only {free} MiB are free"))
}

/// A database file that etcd has sent.
struct Download<'a> {
    path: &'a Path,
    /// A revision that the file contains.
    revision: i64,
    /// The SHA-256 of the file with the keys that decrypt it.
    encryption: Option<String>,
}

/// Checks the file that etcd sent and writes its record, which completes the save.
async fn write_record(
    dir: &ClusterDir,
    lock: &Lock,
    name: &Name,
    note: Option<&String>,
    download: Download<'_>,
) -> Result<EtcdSnapshot, OpError> {
    let Download { path, revision, encryption } = download;
    let releases = dir.load_plan()?.map(|plan| plan.releases());
    let record = EtcdSnapshot { releases, encryption, ..describe(path, name, note, revision).await? };
    dir.save_etcd_snapshot(lock, name.as_str(), &record).map_err(|error| OpError::from(error).left("No snapshot was saved."))?;
    Ok(record)
}

/// The record for a file that etcd sent. Fails if the file is damaged.
pub(crate) async fn describe(path: &Path, name: &Name, note: Option<&String>, revision: i64) -> Result<EtcdSnapshot, OpError> {
    let bytes = tokio::fs::read(path).await.map_err(|error| not_saved(format!("{}: {error}", path.display())))?;
    if !has_valid_checksum(&bytes) {
        return Err(not_saved("the snapshot that etcd sent is damaged: its checksum differs".to_owned()));
    }
    Ok(EtcdSnapshot {
        releases: None,
        encryption: None,
        name: name.clone(),
        note: note.cloned(),
        taken: Timestamp::now(),
        revision,
        bytes: bytes.len() as u64,
        sha256: sha256_hex(&bytes),
    })
}

/// Deletes the file of a failed save, because it holds every secret of the cluster. If that fails too, the error says so.
fn delete_after_failure(dir: &ClusterDir, lock: &Lock, name: &Name, error: OpError) -> OpError {
    match dir.remove_etcd_snapshot(lock, name.as_str()) {
        Ok(_) => error,
        Err(why) => error.left(format!("A copy of etcd's data, including all secrets, could not be deleted: {}.", chain(&why))),
    }
}

/// Deletes a snapshot of etcd, unless an interrupted restore needs it.
pub(crate) fn delete(env: &Env, name: &Name) -> Result<String, OpError> {
    let (session, lock) = Session::open(env)?.lock(&format!("snapshot delete {name}"), |session| {
        let is_being_restored = open_restore(&session.dir.history()?).is_some_and(|open| open.snapshot == name.as_str());
        if is_being_restored { preconditions::check(Command::DeleteSnapshot, &session.dir) } else { Ok(()) }
    })?;
    let cluster = session.plan.cluster.as_str();
    remove_incomplete(env, &session.dir, &lock)?;
    session.dir.remove_etcd_snapshot(&lock, name.as_str())?;
    Ok(format!("etcd snapshot {name} of cluster {cluster} deleted"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sha2::{Digest, Sha256};

    #[test]
    fn etcd_data_is_not_saved_if_it_would_fill_the_disk() {
        assert_eq!(check_disk_space(20 << 20, 84 << 20), Ok(()));
        let message = |store, free| check_disk_space(store, free).expect_err("no room");
        insta::assert_snapshot!([message(20 << 20, (84 << 20) - 1), message((20 << 20) + 1, 84 << 20)].join("\n"));
    }

    #[test]
    fn the_free_space_of_a_cluster_directory_can_be_read() {
        let place = tempfile::tempdir().expect("a directory");
        let spec = ktcw_model::spec::validate(&ktcw_model::spec::RawSpec::default()).expect("valid");
        let (dir, _lock) = ClusterDir::create(place.path(), &spec, "up", Timestamp::now()).expect("made");
        assert!(dir.free_bytes().expect("read") > 0, "there was room for the directory");
    }

    #[tokio::test]
    async fn a_failed_save_leaves_no_file() {
        let place = tempfile::tempdir().expect("a directory");
        let spec = ktcw_model::spec::validate(&ktcw_model::spec::RawSpec::default()).expect("valid");
        let (dir, lock) = ClusterDir::create(place.path(), &spec, "up", Timestamp::now()).expect("made");
        let name = Name::parse("store").expect("a name");
        let path = dir.etcd_snapshot_file(&lock, name.as_str()).expect("a path");
        let mut whole = vec![7u8; 1024];
        whole.extend(Sha256::digest(&whole));
        std::fs::write(&path, &whole[..1000]).expect("written");
        let error = write_record(&dir, &lock, &name, None, Download { path: &path, revision: 7, encryption: None })
            .await
            .expect_err("cut short");
        let error = delete_after_failure(&dir, &lock, &name, error);
        insta::assert_snapshot!(error.text());
        assert!(!path.exists(), "it holds every secret");
        std::fs::write(&path, &whole).expect("written");
        let record =
            write_record(&dir, &lock, &name, None, Download { path: &path, revision: 7, encryption: None }).await.expect("whole");
        assert_eq!(named(&dir, &name).expect("readable"), Some(record));
        assert!(path.exists());
    }
}
