//! Deletes the images and build stages that nothing needs.

use crate::cache::{Cache, DOWNLOADS, IMPORTED_STAGES, MEMORY_IMAGES, current_key, directories, disk_bytes, remove};
use crate::inputs::addon_programs::ON_DEMAND;
use crate::{ImageError, Inputs, addons, release, toolchain};
use ktcw_model::version::Product;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// What [`prune`] removed.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize)]
pub struct Pruned {
    /// The deleted directories of images, stages and memory images. Downloads only count towards `bytes`.
    pub directories: Vec<PathBuf>,
    /// Freed disk space, in bytes.
    pub bytes: u64,
}

/// What [`prune`] does with the current image and its stages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Current {
    /// They stay.
    Keep,
    /// They are removed, unless they are in use.
    Remove,
}

/// Removes images, build stages, downloads and all memory images. Keeps those with a key in `in_use` and, with [`Current::Keep`], the
/// image that [`find`](crate::find) returns, the releases that were imported with it, and the stages that the next build can reuse.
/// Even a kept image loses its memory images. Does not affect running clusters: their disks are copies in libvirt volumes.
///
/// # Errors
/// [`ImageError::Busy`] if another process keeps the cache locked; nothing is removed then. [`ImageError::Io`] if the cache cannot be
/// read or changed; some directories may be gone already.
pub fn prune(cache: &Path, current: Current, in_use: &[String]) -> Result<Pruned, ImageError> {
    if !cache.exists() {
        return Ok(Pruned::default());
    }
    let cache = Cache::open(cache, &mut |_| {})?;
    let mut keep = in_use.to_vec();
    if current == Current::Keep {
        keep.extend(current_keys(&cache.root)?);
    }
    let mut pruned = Pruned::default();
    for below in ["images", "stages"] {
        for dir in directories(&cache.root.join(below))? {
            let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let is_kept = keep.iter().any(|key| name == *key || name.ends_with(&format!("-{key}")));
            // Nothing shows which sizes and kernels are still wanted, and `up` captures them again in seconds.
            let dir = if is_kept { dir.join(MEMORY_IMAGES) } else { dir };
            if !dir.exists() {
                continue;
            }
            let bytes = disk_bytes(&dir);
            cache.discard(&dir)?;
            pruned.directories.push(dir);
            pruned.bytes += bytes;
        }
    }
    let downloads = cache.root.join(DOWNLOADS);
    pruned.bytes += disk_bytes(&downloads);
    remove(&downloads)?;
    Ok(pruned)
}

/// The keys or names of the current image, of the stages that were imported with it, and of those that the next build can reuse.
fn current_keys(cache: &Path) -> Result<Vec<String>, ImageError> {
    let go = toolchain::version().ok();
    let keys = Inputs::embedded(go.as_deref().unwrap_or_default()).keys();
    let image_key = current_key(cache)?;
    let imported = directories(&cache.join("images").join(&image_key).join(IMPORTED_STAGES))?;
    let mut current = vec![image_key];
    current.extend(imported.iter().filter_map(|note| Some(note.file_name()?.to_str()?.to_owned())));
    current.extend(ON_DEMAND.map(addons::key));
    // Without Go, no release can be built again.
    if go.is_none() {
        for product in Product::ALL {
            current.extend(release::built(cache, product).into_iter().flat_map(|version| release::key(product, version)));
        }
    }
    current.extend([keys.container_os, keys.guest_os]);
    current.extend(keys.modules.into_iter().map(|(_, key)| key));
    Ok(current)
}
