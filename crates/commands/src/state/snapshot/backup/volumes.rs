//! Copies the volumes of the add-on `storage` from and to a worker, as a tar archive.

use ktcw_adapters::ssh::client::SshGuests;
use ktcw_adapters::ssh::{Cmd, Guest, Output, succeeded};
use ktcw_engine::error::OpError;
use ktcw_model::spec::NodeName;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2 * 3600);

const PACK: &[u8] = include_bytes!("pack-volumes.sh");
const UNPACK: &str = "systemctl start var-lib-volumes.mount && \
    tar --extract --numeric-owner --xattrs --xattrs-include='*' --directory /var/lib/volumes && sync";

/// The path of a worker's archive in a backup.
pub(super) fn path(worker: &NodeName) -> PathBuf {
    format!("volumes/{worker}.tar").into()
}

/// The approximate size of a worker's volumes in bytes.
pub(super) async fn size(guests: &dyn Guest, worker: &NodeName) -> Result<u64, OpError> {
    // Ignores the exit code: files may vanish meanwhile, and the directory does not exist before the first claim.
    let output = guests.run(worker, Cmd::new("du --summarize --block-size=1 /var/lib/volumes", TIMEOUT)).await?;
    Ok(output.stdout_text().split_whitespace().next().and_then(|bytes| bytes.parse().ok()).unwrap_or(0))
}

/// Returns the archive as a file without a name, on the file system of `directory`.
pub(super) async fn download(guests: &SshGuests, worker: &NodeName, directory: &Path) -> Result<File, OpError> {
    let mut file = tokio::fs::File::from_std(tempfile::tempfile_in(directory).map_err(OpError::failed)?);
    let shell = format!("timeout {} bash -s", TIMEOUT.as_secs());
    let mut stderr = Vec::new();
    let exit = guests.exec_stream(worker, &shell, PACK, &mut file, &mut stderr).await?;
    succeeded(worker, "tar --create", Output { exit, stdout: Vec::new(), stderr, truncated: false })?;
    Ok(file.into_std().await)
}

/// Unpacks the worker's archive below `directory`, then deletes it: a repeated import must not overwrite volumes that are in use.
pub(super) async fn upload(guests: &dyn Guest, worker: &NodeName, directory: &Path) -> Result<(), OpError> {
    let archive = directory.join(path(worker));
    if !archive.exists() {
        return Ok(());
    }
    succeeded(worker, "tar --extract", guests.send_file(worker, UNPACK, &archive, TIMEOUT).await?)?;
    std::fs::remove_file(&archive).map_err(|error| OpError::failed(error).context(archive.display()))
}
