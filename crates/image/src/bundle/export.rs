//! Writes a bundle.

use super::{MANIFEST, Manifest};
use crate::cache::{self, Cache, IMAGE_FILE};
use crate::{FileRecord, Image, ImageError, ImageEvent};
use flate2::{Compression, write::GzEncoder};
use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Writes an image and the directories of add-ons and releases in the cache `root` to a new file. Returns its size and digest.
///
/// # Errors
/// The image is damaged, or `output` exists or cannot be written. No incomplete file gets that name.
pub fn export(
    root: &Path,
    image: &Image,
    stages: &[PathBuf],
    output: &Path,
    on: &mut dyn FnMut(ImageEvent),
) -> Result<FileRecord, ImageError> {
    let _lock = Cache::open(root, on)?;
    cache::verify_image(image)?;
    // We do not export the whole directory, because its memory images depend on this host's QEMU.
    let mut files: BTreeMap<_, _> =
        image.files.iter().map(|(name, record)| (path_in_cache(root, &image.dir, name), record.clone())).collect();
    files.insert(path_in_cache(root, &image.dir, IMAGE_FILE), cache::record(&image.dir.join(IMAGE_FILE))?);
    for stage in stages {
        if !cache::is_intact_stage(stage) {
            let what = "a file has the wrong checksum; delete that directory".into();
            return Err(ImageError::Damaged { key: image.key.clone(), dir: stage.clone(), what });
        }
        files.extend(cache::records(stage)?.into_iter().map(|(name, record)| (path_in_cache(root, stage, &name), record)));
    }
    let manifest = Manifest::new(files);
    on(ImageEvent::Detail { step: "export".into(), line: format!("compressing {} MiB", manifest.bytes() >> 20) });
    write_atomically(root, &manifest, output).map_err(ImageError::io("writing", output))?;
    cache::record(output)
}

/// The path of the file `name` in `dir`, relative to the cache `root`.
fn path_in_cache(root: &Path, dir: &Path, name: &str) -> String {
    dir.strip_prefix(root).unwrap_or(dir).join(name).to_string_lossy().into_owned()
}

fn write_atomically(root: &Path, manifest: &Manifest, output: &Path) -> io::Result<()> {
    let directory = output.parent().unwrap_or(Path::new("."));
    // A bundle has no secrets, and a web server must be able to read it.
    let partial = tempfile::Builder::new()
        .prefix("ktcw-vm-")
        .suffix(".part")
        .permissions(Permissions::from_mode(0o644))
        .tempfile_in(directory)?;
    let mut archive = tar::Builder::new(GzEncoder::new(partial.as_file(), Compression::new(4)));
    archive.mode(tar::HeaderMode::Deterministic);
    archive.sparse(false);
    let text = serde_json::to_vec_pretty(manifest)?;
    crate::container::append(&mut archive, MANIFEST, 0o644, text.len() as u64, &mut text.as_slice())?;
    for path in manifest.files.keys() {
        archive.append_file(path, &mut File::open(root.join(path))?)?;
    }
    archive.into_inner()?.finish()?.sync_all()?;
    partial.persist_noclobber(output)?;
    Ok(())
}
