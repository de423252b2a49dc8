//! `snapshot export`: writes etcd's data, the volumes, the loaded images, the keys and the settings of a running cluster to one file.

use super::archive::Manifest;
use super::{archive, volumes};
use crate::state::snapshot::etcd_only;
use futures::future::try_join_all;
use ktcw_adapters::kube::{Api, retry_read};
use ktcw_adapters::ssh::Guest;
use ktcw_adapters::ssh::client::SshGuests;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions;
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::images::containers::{LoadedArchive, RESERVE};
use ktcw_engine::observe::host_data;
use ktcw_engine::output_file::OutputKind;
use ktcw_engine::records::etcd_snapshot::EtcdSnapshot;
use ktcw_engine::records::snapshot::Name;
use ktcw_model::plan::Plan;
use ktcw_model::secret::Secret;
use ktcw_model::spec::ClusterSpec;
use ktcw_state::{ClusterDir, Lock};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

const NOT_WRITTEN: &str = "No backup was written.";

/// Writes a backup to `file`, which must not exist, and returns its size in bytes. The file appears only when it is complete.
///
/// # Errors
/// `Reason::AlreadyExists` if `file` exists, `Kind::CheckFailed` if an etcd member does not answer, `Kind::Host` if the cluster's directory
/// lacks disk space, `Kind::Failed` if copying or writing fails. See also the [common errors](crate#errors).
pub async fn export(env: &Env, file: &Path, passphrase: Secret) -> Result<u64, OpError> {
    let io_error = |error: io::Error| OpError::failed(error).context(file.display()).left(NOT_WRITTEN);
    OutputKind::New.check(file)?;
    let command = Command::Export;
    let cluster = LockedCluster::new(env, command.words(), |session| preconditions::check(command, &session.dir))?;
    cluster.check_vms(command, &cluster.vms.power().await?)?;
    let partial = tempfile::NamedTempFile::with_prefix_in("ktcw-partial-", file.with_file_name(".")).map_err(io_error)?;
    let LockedCluster { session, lock, host, stop, .. } = cluster;
    let guests = session.guests()?;
    let left_out = or_interrupted(&stop, NOT_WRITTEN, data_left_out(&session.plan, &session.api()?, &*guests)).await?;
    let context = DrillContext::new(session, &lock, host, command.words())?;

    let collected = or_interrupted(&stop, NOT_WRITTEN, collect(&context, &lock, &guests)).await;
    // The copy of etcd's data stays readable through its open file.
    context.dir.remove_incomplete_etcd_snapshots(&lock)?;
    let (manifest, files) = collected?.map_err(|error| error.left(NOT_WRITTEN))?;

    env.status("encrypting the backup");
    let output = partial.reopen().map_err(io_error)?;
    let writing = tokio::task::spawn_blocking(move || archive::write(&output, &passphrase, &manifest, files));
    or_interrupted(&stop, NOT_WRITTEN, writing).await?.map_err(OpError::failed)?.map_err(io_error)?;
    let written = partial.persist_noclobber(file).map_err(|error| io_error(error.error))?;
    left_out.iter().for_each(|warning| env.status(&format!("warning: {warning}")));
    Ok(written.metadata().map_err(OpError::failed)?.len())
}

/// Warns of the applications' data that is not on a volume disk, because the backup lacks it.
async fn data_left_out(plan: &Plan, api: &Api, guests: &dyn Guest) -> Vec<String> {
    let mut paths = match retry_read(|| api.host_paths()).await {
        Ok(paths) => paths,
        Err(error) => return vec![format!("the backup lacks any data in hostPath volumes, which could not be listed: {error}")],
    };
    paths.retain(|path| !path.is_on_volume_disk());
    let mut warnings = Vec::new();
    for node in plan.kubelets().map(|node| &node.name) {
        let found = host_data::on_node(plan, guests, node, &paths).await;
        warnings.extend(found.iter().map(|path| format!("the backup lacks the data on {node} in {path}")));
    }
    warnings
}

/// Downloads etcd's data and the volumes. Returns the manifest, and all files of the backup, each open and with its path in the archive.
async fn collect(context: &DrillContext, lock: &Lock, guests: &SshGuests) -> Result<(Manifest, Vec<(PathBuf, File)>), OpError> {
    let DrillContext { env, dir, plan, .. } = context;

    // This copies the nodes' encryption keys into the cluster's directory if it lacks them, and returns only their SHA-256.
    let encryption = Some(etcd_only::adopt_keys(context).await?);
    env.status("saving etcd's data");
    // No snapshot of the user can have this name.
    let database = dir.etcd_snapshot_file(lock, ".export")?;
    let revision = etcd_only::download(context, &database).await?;
    let name = Name::parse("imported").map_err(OpError::failed)?;
    let etcd = EtcdSnapshot { encryption, ..etcd_only::describe(&database, &name, None, revision).await? };
    let mut files = vec![open_entry(dir, &database, &dir.etcd_snapshot_file(lock, name.as_str())?)?];

    let images: Vec<LoadedArchive> = dir.load_images()?.unwrap_or_default();
    let sizes = try_join_all(plan.kubelets().map(|worker| volumes::size(guests, &worker.name))).await?;
    ensure_disk_space(dir, &etcd, &sizes, &images)?;

    env.status("copying the volumes");
    let archives = try_join_all(plan.kubelets().map(|worker| volumes::download(guests, &worker.name, dir.path()))).await?;
    files.extend(plan.kubelets().map(|worker| volumes::path(&worker.name)).zip(archives));

    let image_files = images.iter().map(|archive| dir.images().join(&archive.file));
    for path in image_files.chain(context.vms.keyring.irreplaceable_files()) {
        files.push(open_entry(dir, &path, &path)?);
    }
    let spec = ClusterSpec { placement: None, ..plan.spec.settled().as_initial_cluster() };
    Ok((Manifest { spec, resolved: plan.resolved.clone(), etcd, images }, files))
}

/// Opens `source`. Its path in the archive is that of `target` within the cluster's directory.
fn open_entry(dir: &ClusterDir, source: &Path, target: &Path) -> Result<(PathBuf, File), OpError> {
    let file = File::open(source).map_err(|error| OpError::failed(error).context(source.display()))?;
    Ok((target.strip_prefix(dir.path()).unwrap_or(target).to_owned(), file))
}

/// Refuses an export that could fill the disk, which would pause all VMs.
fn ensure_disk_space(
    dir: &ClusterDir,
    etcd: &EtcdSnapshot,
    volume_bytes: &[u64],
    images: &[LoadedArchive],
) -> Result<(), OpError> {
    // The volumes are on the disk twice until the backup is complete.
    let parts = volume_bytes.iter().chain(volume_bytes).copied().chain(images.iter().map(|archive| archive.bytes));
    let needed = parts.fold(etcd.bytes + RESERVE, u64::saturating_add) >> 20;
    let free = dir.free_bytes()? >> 20;
    if free < needed {
        let place = dir.path().display();
        return Err(OpError::host(format!("the export needs {needed} MiB in {place}, but only {free} MiB are free")));
    }
    Ok(())
}
