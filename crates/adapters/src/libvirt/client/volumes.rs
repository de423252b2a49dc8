//! Creates, uploads and deletes volumes. Disks that may hold data are never recreated.

use super::connection::{if_exists, invalid_xml, is_not_found, libvirt_error};
use super::pool_access;
use super::transfer::{self, UploadError};
use crate::libvirt::xml::{self, NewVolume};
use ktcw_model::host::{Done, HostError, ObservedVolume, Owner, VolumeFormat};
use ktcw_model::plan::StoragePlan;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use virt::connect::Connect;
use virt::error::ErrorNumber;
use virt::storage_pool::StoragePool;
use virt::storage_vol::StorageVol;
use virt::sys;

pub(crate) const KIND: &str = "volume";

/// Returns the name of the empty volume that is created after an image was uploaded completely. An image without it is left over from
/// an interrupted upload, whatever its size.
pub(super) fn completion_marker(volume: &str) -> String {
    format!("{volume}.complete")
}

/// Lists the pool's volumes. There are none if another process has stopped or removed the pool.
pub(crate) fn observe(pool: &StoragePool) -> Result<Vec<ObservedVolume>, HostError> {
    let all = match pool.list_all_volumes(0) {
        Ok(all) => all,
        Err(error) if is_not_found(&error) || error.message().contains("is not active") => return Ok(Vec::new()),
        Err(error) => return Err(libvirt_error("list", KIND, "(all)", &error)),
    };
    let mut seen = Vec::with_capacity(all.len());
    for volume in all {
        // Each of these calls fails if the volume was deleted since it was listed.
        if let (Ok(name), Ok(info), Ok(path)) = (volume.name(), volume.info(), volume.path()) {
            seen.push(ObservedVolume { name, capacity: info.capacity, allocation: info.allocation, path });
        }
    }
    seen.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(seen)
}

/// Deletes the incomplete volume after a failed upload, because it may fill the disk unnoticed. Returns the upload's error, or
/// `PartialUpload` if the volume could not be deleted.
pub(super) fn delete_partial_upload(pool: &StoragePool, pool_name: &str, name: &str, cause: HostError) -> HostError {
    match delete(pool, name) {
        Ok(_) => cause,
        Err(error) => HostError::PartialUpload {
            cause: Box::new(cause),
            pool: pool_name.to_owned(),
            volume: name.to_owned(),
            cleanup_error: error.to_string(),
        },
    }
}

/// Creates a qcow2 disk on top of the image `base`, which must be completely uploaded and not larger than the disk.
pub(crate) fn ensure_overlay(
    conn: &Connect,
    plan: &StoragePlan,
    name: &str,
    base: &str,
    size_bytes: u64,
    owner: &Owner,
) -> Result<Done, HostError> {
    let pool = pool_access::own(conn, plan, owner)?;
    let images = pool_access::images(conn, plan)?;
    let found = describe(&images, base)?.ok_or_else(|| missing(base))?;
    if if_exists(images.lookup_storage_vol_by_name(&completion_marker(base)), KIND, base)?.is_none() {
        return Err(missing(base));
    }
    let path = found.path.ok_or_else(|| invalid_xml(KIND, base, "it has no path"))?;
    if size_bytes < found.capacity {
        let reason = format!("its size of {size_bytes} bytes is smaller than its base image ({} bytes)", found.capacity);
        return Err(HostError::Libvirt { action: "create", kind: KIND, name: name.to_owned(), reason });
    }
    ensure_disk(
        &pool,
        &NewVolume { name, capacity: size_bytes, format: VolumeFormat::Qcow2, backing: Some(&path), public: false },
    )
}

pub(crate) fn ensure_blank(
    conn: &Connect,
    plan: &StoragePlan,
    name: &str,
    size_bytes: u64,
    owner: &Owner,
) -> Result<Done, HostError> {
    let pool = pool_access::own(conn, plan, owner)?;
    ensure_disk(&pool, &NewVolume { name, capacity: size_bytes, format: VolumeFormat::Qcow2, backing: None, public: false })
}

pub(crate) fn grow(conn: &Connect, plan: &StoragePlan, name: &str, size_bytes: u64, owner: &Owner) -> Result<Done, HostError> {
    let pool = pool_access::own(conn, plan, owner)?;
    let volume = if_exists(pool.lookup_storage_vol_by_name(name), KIND, name)?.ok_or_else(|| missing(name))?;
    let failed = |error| libvirt_error("resize", KIND, name, &error);
    if volume.info().map_err(failed)?.capacity >= size_bytes {
        return Ok(Done::Unchanged);
    }
    volume.resize(size_bytes, 0).map_err(failed)?;
    Ok(Done::Changed)
}

/// Creates a raw volume with exactly these bytes, and replaces one with other content.
pub(crate) fn ensure_content(
    conn: &Connect,
    plan: &StoragePlan,
    name: &str,
    bytes: &[u8],
    owner: &Owner,
) -> Result<Done, HostError> {
    let pool = pool_access::own(conn, plan, owner)?;
    let length = bytes.len() as u64;
    if let Some(volume) = if_exists(pool.lookup_storage_vol_by_name(name), KIND, name)? {
        let same_size = volume.info().is_ok_and(|info| info.capacity == length);
        if same_size && transfer::download(&pool, &volume, 0, length).is_ok_and(|found| found == bytes) {
            return Ok(Done::Unchanged);
        }
    }
    let volume = replace(&pool, &NewVolume::raw(name, length))?;
    match transfer::upload(&pool, &volume, &mut &*bytes, length, &mut |_, _| ()) {
        Ok(()) => Ok(Done::Changed),
        Err(error) => Err(delete_partial_upload(&pool, &plan.pool, name, upload_error(name, Path::new("(memory)"), error))),
    }
}

pub(crate) fn upload_disk(conn: &Connect, plan: &StoragePlan, name: &str, file: &Path, owner: &Owner) -> Result<Done, HostError> {
    let pool = pool_access::own(conn, plan, owner)?;
    let (mut source, length) = open_source(file)?;
    // libvirt detects the format at the next refresh of the pool.
    let volume = replace(&pool, &NewVolume::raw(name, length))?;
    transfer::upload(&pool, &volume, &mut source, length, &mut |_, _| ()).map_err(|error| upload_error(name, file, error))?;
    Ok(Done::Changed)
}

/// Opens a file that is to be uploaded, and returns it with its length.
pub(super) fn open_source(path: &Path) -> Result<(File, u64), HostError> {
    let file_error = |source| HostError::File { path: path.display().to_string(), source };
    let file = File::open(path).map_err(file_error)?;
    let length = file.metadata().map_err(file_error)?.len();
    Ok((file, length))
}

pub(crate) fn download_disk(
    conn: &Connect,
    plan: &StoragePlan,
    name: &str,
    to: &mut dyn Write,
    owner: &Owner,
) -> Result<(), HostError> {
    let pool = pool_access::own(conn, plan, owner)?;
    let volume = if_exists(pool.lookup_storage_vol_by_name(name), KIND, name)?.ok_or_else(|| missing(name))?;
    transfer::download_to(&pool, &volume, to).map_err(|error| HostError::Libvirt {
        action: "download",
        kind: KIND,
        name: name.to_owned(),
        reason: error.to_string(),
    })
}

pub(crate) fn remove(conn: &Connect, plan: &StoragePlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
    let pool = pool_access::own(conn, plan, owner)?;
    // libvirt does not yet know files created without it, such as console logs, or files left over from a crash.
    pool_access::refresh(&pool, &plan.pool)?;
    delete(&pool, name)
}

/// Deletes the volumes in the given order.
pub(crate) fn delete_all(pool: &StoragePool, volumes: Vec<ObservedVolume>) -> Result<(), HostError> {
    for volume in volumes {
        delete(pool, &volume.name)?;
    }
    Ok(())
}

/// Creates a disk. Fails with `Differs` if it exists with another size or base, because it may hold data.
fn ensure_disk(pool: &StoragePool, wanted: &NewVolume<'_>) -> Result<Done, HostError> {
    if let Some(found) = describe(pool, wanted.name)? {
        return check_same_disk(&found, wanted);
    }
    let Err(error) = create(pool, wanted) else { return Ok(Done::Changed) };
    // Another process may have created it first, or libvirt did not know the file yet.
    match describe(pool, wanted.name)? {
        Some(found) => check_same_disk(&found, wanted),
        None => Err(error),
    }
}

/// Fails with `Differs` unless an existing disk has the wanted size and base image.
fn check_same_disk(found: &xml::VolumeXml, wanted: &NewVolume<'_>) -> Result<Done, HostError> {
    let what = if found.capacity != wanted.capacity {
        format!("its size is {} bytes, not {}", found.capacity, wanted.capacity)
    } else if found.backing.as_deref() != wanted.backing {
        format!("its base image is {}, not {}", found.backing.as_deref().unwrap_or("none"), wanted.backing.unwrap_or("none"))
    } else {
        return Ok(Done::Unchanged);
    };
    Err(HostError::Differs { kind: KIND, name: wanted.name.to_owned(), what })
}

/// Creates a volume, and deletes an existing one of that name first. A file that libvirt did not know shows up only after the first
/// attempt, so there is a second one.
pub(super) fn replace(pool: &StoragePool, wanted: &NewVolume<'_>) -> Result<StorageVol, HostError> {
    delete(pool, wanted.name)?;
    create(pool, wanted).or_else(|error| match delete(pool, wanted.name)? {
        Done::Changed => create(pool, wanted),
        Done::Unchanged => Err(error),
    })
}

pub(super) fn create(pool: &StoragePool, wanted: &NewVolume<'_>) -> Result<StorageVol, HostError> {
    let text = xml::volume_xml(wanted)?;
    match StorageVol::create_xml(pool, &text, 0) {
        Ok(volume) => Ok(volume),
        // The file is left over from a crash and libvirt did not know it. Refresh the pool so that the caller can see the volume.
        Err(error) if error.code().is(ErrorNumber::StorageVolExist) || error.message().contains("File exists") => {
            pool_access::refresh(pool, wanted.name)?;
            Err(libvirt_error("create", KIND, wanted.name, &error))
        }
        Err(error) => Err(libvirt_error("create", KIND, wanted.name, &error)),
    }
}

pub(super) fn delete(pool: &StoragePool, name: &str) -> Result<Done, HostError> {
    let Some(volume) = if_exists(pool.lookup_storage_vol_by_name(name), KIND, name)? else { return Ok(Done::Unchanged) };
    match volume.delete(sys::VIR_STORAGE_VOL_DELETE_NORMAL) {
        Ok(()) => Ok(Done::Changed),
        Err(error) if is_not_found(&error) => Ok(Done::Unchanged),
        Err(error) => Err(libvirt_error("delete", KIND, name, &error)),
    }
}

pub(super) fn describe(pool: &StoragePool, name: &str) -> Result<Option<xml::VolumeXml>, HostError> {
    let Some(volume) = if_exists(pool.lookup_storage_vol_by_name(name), KIND, name)? else { return Ok(None) };
    match if_exists(volume.xml_desc(0), KIND, name)? {
        Some(text) => xml::volume(&text).map(Some).map_err(|reason| invalid_xml(KIND, name, reason)),
        None => Ok(None),
    }
}

pub(super) fn upload_error(name: &str, file: &Path, error: UploadError) -> HostError {
    let source = match error {
        UploadError::Libvirt(error) => return libvirt_error("upload", KIND, name, &error),
        UploadError::Source(source) => source,
        UploadError::Short => std::io::Error::new(std::io::ErrorKind::UnexpectedEof, "the file was truncated during the upload"),
    };
    HostError::File { path: file.display().to_string(), source }
}

pub(super) fn missing(name: &str) -> HostError {
    HostError::Missing { kind: KIND, name: name.to_owned() }
}
