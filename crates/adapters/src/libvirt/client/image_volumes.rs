//! Uploads and deletes the volumes of the image pool, which all clusters and processes share.
//! An image counts as uploaded only when its completion marker exists, so interrupted uploads are detected and repeated.

use super::connection::{if_exists, is_not_found, libvirt_error, sleep};
use super::volumes::{
    KIND, completion_marker, create, delete, delete_partial_upload, describe, missing, open_source, replace, upload_error,
};
use super::{pool_access, transfer};
use crate::libvirt::OnUploadProgress;
use crate::libvirt::xml::NewVolume;
use ktcw_model::host::{Done, HostError, ObservedVolume, VolumeFormat};
use ktcw_model::host_time;
use ktcw_model::plan::{StoragePlan, is_image};
use sha2::{Digest, Sha256};
use std::fs::{File, TryLockError};
use std::io::Read;
use std::path::Path;
use std::time::Duration;
use virt::connect::Connect;
use virt::storage_pool::StoragePool;

/// How long to wait for another process that uploads the same image.
const OTHER_UPLOAD_TIMEOUT: Duration = Duration::from_secs(900);
/// An incomplete image that has not grown for this long is considered abandoned. An active upload can pause for many seconds
/// while the disk flushes its cache or the network is interrupted, and taking it over would be worse than waiting after a crash.
pub(crate) const ABANDONED: Duration = Duration::from_secs(20);
/// How often a process that waits for another upload checks on it.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Selects the completely uploaded images from the volumes of the image pool.
pub(crate) fn completed_images(all: Vec<ObservedVolume>) -> Vec<ObservedVolume> {
    let names: std::collections::BTreeSet<String> = all.iter().map(|volume| volume.name.clone()).collect();
    all.into_iter().filter(|volume| names.contains(&completion_marker(&volume.name))).collect()
}

/// An image to upload.
pub(crate) struct Image<'a> {
    pub name: &'a str,
    pub format: VolumeFormat,
    /// The file on this computer.
    pub file: &'a Path,
    /// When another upload counts as abandoned. This is `ABANDONED`, except in tests.
    pub abandoned: Duration,
    /// Whether to lock the file. It is false for another host, because the fleet locks the file once for all its hosts.
    pub lock_file: bool,
}

/// Uploads the file to the image pool unless the image is already there. Processes that upload the same file take turns by
/// locking it; the kernel releases the lock if the holder dies.
pub(crate) fn ensure_image(
    conn: &Connect,
    plan: &StoragePlan,
    image: &Image<'_>,
    progress: &mut OnUploadProgress<'_>,
) -> Result<Done, HostError> {
    let Image { name, file, .. } = *image;
    let (source, length) = open_source(file)?;
    let pool = pool_access::images(conn, plan)?;
    if is_complete(&pool, name, length)? {
        return Ok(Done::Unchanged);
    }
    if image.lock_file {
        lock_for_upload(&source, name)?;
    }
    // The previous holder of the lock may have uploaded it.
    if is_complete(&pool, name, length)? {
        return Ok(Done::Unchanged);
    }
    delete(&pool, &completion_marker(name))?;
    match wait_for_other_upload(&pool, name, length, image.abandoned)? {
        OtherUpload::Complete => Ok(Done::Unchanged),
        OtherUpload::NoneOrAbandoned => upload(&pool, plan, image, HashingReader::new(source, length), progress),
    }
}

/// Replaces the image's volume with the file, verifies it, and then creates the completion marker. After a failure, the volume is deleted,
/// unless another process has taken it over.
fn upload(
    pool: &StoragePool,
    plan: &StoragePlan,
    image: &Image<'_>,
    mut source: HashingReader,
    progress: &mut OnUploadProgress<'_>,
) -> Result<Done, HostError> {
    let Image { name, file, .. } = *image;
    let length = source.left;
    // Upload the file unchanged, as raw data. libvirt detects the actual format at the next refresh of the pool.
    let volume = replace(pool, &NewVolume { public: true, ..NewVolume::raw(name, length) })?;
    let failed = |error| delete_partial_upload(pool, &plan.image_pool, name, error);
    transfer::upload(pool, &volume, &mut source, length, progress).map_err(|error| failed(upload_error(name, file, error)))?;
    let verified = verify_upload(pool, plan, image, &source);
    if !ends_with_uploaded_bytes(pool, name, length, &source.end).map_err(failed)? {
        // Another process considered our upload abandoned and replaced the volume. Do not touch it: that upload is still running.
        return Err(HostError::UploadTakenOver { volume: name.to_owned() });
    }
    verified.map_err(failed)?;
    let marker = completion_marker(name);
    match create(pool, &NewVolume { public: true, ..NewVolume::raw(&marker, 0) }) {
        Ok(_) => Ok(Done::Changed),
        // The process that took over has finished too.
        Err(_) if is_complete(pool, name, length)? => Ok(Done::Changed),
        Err(error) => Err(failed(error)),
    }
}

/// Checks the uploaded data against the digest in the image's name, and the format that libvirt detects.
fn verify_upload(pool: &StoragePool, plan: &StoragePlan, image: &Image<'_>, sent: &HashingReader) -> Result<(), HostError> {
    let Image { name, format, file, .. } = *image;
    if let Some(wanted) = digest_in(name)
        && !sent.hex().starts_with(wanted)
    {
        return Err(HostError::Damaged { path: file.display().to_string(), volume: name.to_owned() });
    }
    if format == VolumeFormat::Qcow2 {
        // libvirt detects the format and the virtual size, which overlays need, when it refreshes the pool.
        pool_access::refresh(pool, &plan.image_pool)?;
        let seen = describe(pool, name)?.ok_or_else(|| missing(name))?;
        if seen.format.as_deref() != Some("qcow2") {
            let reason = format!("{} is not a qcow2 disk", file.display());
            return Err(HostError::Libvirt { action: "upload", kind: KIND, name: name.to_owned(), reason });
        }
    }
    Ok(())
}

/// Whether the volume ends with the bytes that were sent last, to detect that another process has replaced it during the upload.
/// The replacement has the same name and size from the start, but its end is zero until that upload is complete. libvirt reports
/// nothing else that differs.
fn ends_with_uploaded_bytes(pool: &StoragePool, name: &str, length: u64, end: &[u8]) -> Result<bool, HostError> {
    let Some(volume) = if_exists(pool.lookup_storage_vol_by_name(name), KIND, name)? else { return Ok(false) };
    let bytes = end.len() as u64;
    match transfer::download(pool, &volume, length.saturating_sub(bytes), bytes) {
        Ok(found) => Ok(found == end),
        Err(error) if is_not_found(&error) => Ok(false),
        Err(error) => Err(libvirt_error("read back", KIND, name, &error)),
    }
}

/// The digest in an image volume's name (see `StoragePlan`): `base-<16 hex digits>.qcow2`.
fn digest_in(name: &str) -> Option<&str> {
    let digest = name.rsplit_once('-')?.1.split('.').next()?;
    (digest.len() == 16 && digest.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(digest)
}

/// Computes a file's digest while it is uploaded, to detect damage. Keeps the last bytes for `ends_with_uploaded_bytes`.
struct HashingReader {
    source: File,
    sha256: Sha256,
    /// The number of bytes left to read.
    left: u64,
    /// What has been read of the last `TAIL_BYTES`.
    end: Vec<u8>,
}

/// This much of a file's end is read back. It is large enough that the end of every image contains bytes other than zero.
const TAIL_BYTES: u64 = 256 << 10;
/// The size of one read. It is small enough that the data is still in the CPU's cache when it is hashed.
const READ_BYTES: usize = 128 << 10;

impl HashingReader {
    fn new(source: File, length: u64) -> HashingReader {
        HashingReader { source, sha256: Sha256::new(), left: length, end: Vec::new() }
    }

    fn hex(&self) -> String {
        ktcw_model::digest::hex(&self.sha256.clone().finalize())
    }
}

impl Read for HashingReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let piece = buffer.len().min(READ_BYTES);
        let got = self.source.read(buffer.get_mut(..piece).unwrap_or_default())?;
        let got_bytes = buffer.get(..got).unwrap_or_default();
        self.sha256.update(got_bytes);
        // Copy only the end of the file: this loop takes most of the CPU time of `up`.
        let before = usize::try_from(self.left.saturating_sub(TAIL_BYTES)).unwrap_or(usize::MAX);
        self.end.extend_from_slice(got_bytes.get(before..).unwrap_or_default());
        self.left = self.left.saturating_sub(got as u64);
        Ok(got)
    }
}

/// Deletes an image, its completion marker first, so that an interrupted removal leaves an incomplete image.
pub(crate) fn remove_image(conn: &Connect, plan: &StoragePlan, name: &str) -> Result<Done, HostError> {
    let pool = match pool_access::images(conn, plan) {
        Err(HostError::Missing { .. }) => return Ok(Done::Unchanged),
        found => found?,
    };
    delete(&pool, &completion_marker(name))?;
    delete(&pool, name)
}

/// Splits the volumes of the image pool into images with their completion markers, complete or not, and files of other origin.
pub(crate) fn split_images(all: Vec<ObservedVolume>) -> (Vec<ObservedVolume>, Vec<ObservedVolume>) {
    let marker_suffix = completion_marker("");
    all.into_iter().partition(|volume| is_image(volume.name.strip_suffix(&marker_suffix).unwrap_or(&volume.name)))
}

/// Whether the image has a completion marker and the length of the local file.
fn is_complete(pool: &StoragePool, name: &str, length: u64) -> Result<bool, HostError> {
    let marked = if_exists(pool.lookup_storage_vol_by_name(&completion_marker(name)), KIND, name)?.is_some();
    let found = describe(pool, name)?;
    Ok(marked && found.is_some_and(|found| found.physical.is_none_or(|physical| physical == length)))
}

/// Waits for the lock on the file that is to be uploaded.
pub(in crate::libvirt) fn lock_for_upload(file: &File, name: &str) -> Result<(), HostError> {
    let deadline = host_time::now() + OTHER_UPLOAD_TIMEOUT;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) if host_time::now() < deadline => sleep(POLL_INTERVAL),
            Err(TryLockError::WouldBlock) => return Err(still_uploading(name)),
            // The file system does not support locks; upload without one.
            Err(TryLockError::Error(_)) => return Ok(()),
        }
    }
}

/// What became of an upload by another user or computer.
enum OtherUpload {
    /// The image is complete.
    Complete,
    /// There is no volume, or it has stopped growing. The caller may upload the image itself.
    NoneOrAbandoned,
}

/// Waits while another user or computer uploads the image. They have their own copy of the file, so the file lock does not help;
/// instead this watches whether the volume grows.
fn wait_for_other_upload(pool: &StoragePool, name: &str, length: u64, abandoned: Duration) -> Result<OtherUpload, HostError> {
    let deadline = host_time::now() + OTHER_UPLOAD_TIMEOUT;
    let mut last_allocation = None;
    let mut last_growth = host_time::now();
    loop {
        let Some(volume) = if_exists(pool.lookup_storage_vol_by_name(name), KIND, name)? else {
            return Ok(OtherUpload::NoneOrAbandoned);
        };
        // Check this before the growth: a complete image does not grow either, and VMs may use it.
        if is_complete(pool, name, length)? {
            return Ok(OtherUpload::Complete);
        }
        let allocation = volume.info().ok().map(|info| info.allocation);
        if allocation != last_allocation {
            last_allocation = allocation;
            last_growth = host_time::now();
        }
        if last_growth.elapsed() >= abandoned {
            return Ok(OtherUpload::NoneOrAbandoned);
        }
        if host_time::now() >= deadline {
            return Err(still_uploading(name));
        }
        sleep(POLL_INTERVAL);
    }
}

fn still_uploading(name: &str) -> HostError {
    let reason = format!("another process has been uploading it for more than {} s", OTHER_UPLOAD_TIMEOUT.as_secs());
    HostError::Libvirt { action: "upload", kind: KIND, name: name.to_owned(), reason }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn the_hashing_reader_computes_the_digest_and_keeps_the_last_bytes() {
        let end = usize::try_from(TAIL_BYTES).expect("small");
        for length in [0, 5, end, end + 1, 3 * end + 77] {
            let bytes: Vec<u8> = (0..=250_u8).cycle().take(length).collect();
            let mut file = tempfile::NamedTempFile::new().expect("a file");
            file.write_all(&bytes).expect("written");
            let mut reader = HashingReader::new(file.reopen().expect("there"), length as u64);
            let mut buffer = vec![0; 100_000];
            let mut read = 0;
            loop {
                match reader.read(&mut buffer).expect("read") {
                    0 => break,
                    got => read += got,
                }
            }
            assert_eq!(read, length);
            assert!(reader.end == bytes[length.saturating_sub(end)..], "{length}");
            let hex: String = Sha256::digest(&bytes).iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(reader.hex(), hex);
        }
    }
}
