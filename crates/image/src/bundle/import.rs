//! Reads a bundle into a temporary directory of the cache, checks all of it, and only then moves its directories into place.

use super::{BundleError, MANIFEST, Manifest, download, is_of_a_release};
use crate::cache::{self, Cache, IMAGE_FILE, IMPORTED_STAGES};
use crate::{Image, ImageError, ImageEvent, recipes};
use flate2::read::GzDecoder;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const MAX_MANIFEST_BYTES: u64 = 1 << 20;

/// Imports a bundle from a file, or from an HTTP or HTTPS address, into the cache `root`. Keeps what is there and intact, because
/// clusters record the digest of their disk, and two builds of the same key differ.
///
/// `sha256`: the bundle's digest in lower-case hex. For an address, the default comes from the file SHA256SUMS next to the bundle.
///
/// # Errors
/// [`ImageError::Bundle`], [`ImageError::InsufficientSpace`] or [`ImageError::Io`]. Only the download stays, for the next attempt.
pub fn import(root: &Path, source: &str, sha256: Option<&str>, on: &mut dyn FnMut(ImageEvent)) -> Result<Image, ImageError> {
    let cache = Cache::open(root, on)?;
    let is_url = source.starts_with("http://") || source.starts_with("https://");
    let file = if is_url { download::fetch(root, source, sha256, download::MAX_SILENCE, on)? } else { source.into() };
    if let Some(expected) = sha256.filter(|_| !is_url) {
        download::check_digest(&file, expected)?;
    }
    let work = cache.scratch("import")?;
    let imported = unpack(&file, &work, on).and_then(|()| install(&cache, root, &work));
    cache::remove(&work)?;
    if is_url && matches!(imported, Ok(_) | Err(ImageError::Bundle(_))) {
        fs::remove_file(&file).map_err(ImageError::io("removing", &file))?;
    }
    imported
}

fn damaged(reason: impl ToString) -> ImageError {
    BundleError::Damaged(reason.to_string()).into()
}

/// Extracts a bundle into `work`. Its entries must be exactly the files that its manifest lists, with their sizes and checksums.
fn unpack(file: &Path, work: &Path, on: &mut dyn FnMut(ImageEvent)) -> Result<(), ImageError> {
    let decoder = GzDecoder::new(File::open(file).map_err(ImageError::io("opening", file))?);
    if decoder.header().is_none() {
        return Err(BundleError::NotABundle.into());
    }
    let mut archive = tar::Archive::new(decoder);
    let mut entries = archive.entries().map_err(damaged)?;
    let manifest = read_manifest(entries.next().and_then(Result::ok))?;
    manifest.check()?;
    cache::check_disk_space(work, manifest.bytes() >> 20)?;
    on(ImageEvent::Detail { step: "import".into(), line: format!("unpacking and checking {} MiB", manifest.bytes() >> 20) });

    let mut missing = manifest.files;
    for entry in entries {
        let mut entry = entry.map_err(damaged)?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let record = missing.remove(&name).filter(|record| entry.header().entry_type().is_file() && entry.size() == record.bytes);
        let record = record.ok_or_else(|| BundleError::UnexpectedEntry(name.clone()))?;
        let is_executable = entry.header().mode().map_err(damaged)? & 0o100 != 0;
        let mode = if is_executable { 0o755 } else { 0o644 };
        write_file(&mut entry, &work.join(&name), mode)?;
        if cache::record(&work.join(&name))? != record {
            return Err(damaged(format!("{name} has the wrong checksum")));
        }
    }
    // gzip's own checksum follows the end of the archive.
    io::copy(&mut archive.into_inner().take(MAX_MANIFEST_BYTES), &mut io::sink()).map_err(damaged)?;
    missing.keys().next().map_or(Ok(()), |name| Err(damaged(format!("{name} is missing"))))
}

/// Parses the first entry of a bundle, which must be its manifest.
fn read_manifest(first: Option<tar::Entry<'_, impl Read>>) -> Result<Manifest, ImageError> {
    let entry = first.filter(|entry| *entry.path_bytes() == *MANIFEST.as_bytes()).ok_or(BundleError::NotABundle)?;
    let mut text = Vec::new();
    entry.take(MAX_MANIFEST_BYTES).read_to_end(&mut text).map_err(damaged)?;
    Ok(serde_json::from_slice(&text).map_err(|_| BundleError::NotABundle)?)
}

/// Writes a new file. Unlike `io::copy`, this tells a damaged bundle from a full disk.
fn write_file(content: &mut impl Read, path: &Path, mode: u32) -> Result<(), ImageError> {
    fs::create_dir_all(path.parent().unwrap_or(path)).map_err(ImageError::io("writing", path))?;
    let mut file = File::options().write(true).create_new(true).mode(mode).open(path).map_err(ImageError::io("writing", path))?;
    let mut buffer = vec![0; 1 << 20];
    loop {
        match content.read(&mut buffer).map_err(damaged)? {
            0 => return Ok(()),
            count => file.write_all(&buffer[..count]).map_err(ImageError::io("writing", path))?,
        }
    }
}

/// Moves the unpacked directories into the cache, unless it has intact ones. The image goes last, so that it is never found
/// without its add-ons.
fn install(cache: &Cache, root: &Path, work: &Path) -> Result<Image, ImageError> {
    let image = unpacked_image(work)?;
    recipes::link_aliases(&image.bin)?;
    // Rewrite the description, because it must be the newest file, see `modified_since_build`.
    let description = image.dir.join(IMAGE_FILE);
    fs::read(&description).and_then(|text| fs::write(&description, text)).map_err(ImageError::io("writing", &description))?;
    let stages = cache::directories(&work.join("stages"))?;
    for stage in &stages {
        recipes::link_aliases(stage)?;
        let target = root.join("stages").join(stage.file_name().unwrap_or_default());
        if !cache::is_intact_stage(&target) {
            cache.move_into_place(stage, &target)?;
        }
    }
    let target = cache.image_dir(&image.key);
    if let Some(existing) = cache::load(&target).ok().flatten().filter(|existing| cache::verify_image(existing).is_ok()) {
        note_imported(&existing, &stages)?;
        return Ok(existing);
    }
    note_imported(&image, &stages)?;
    cache.move_into_place(&image.dir, &target)?;
    cache::load(&target)?.ok_or_else(|| damaged("the image was deleted after the import"))
}

/// Notes that these stages came with the image, so that `prune` keeps them as long as the image is current.
fn note_imported(image: &Image, stages: &[PathBuf]) -> Result<(), ImageError> {
    for name in stages.iter().filter_map(|stage| stage.file_name()) {
        let note = image.dir.join(IMPORTED_STAGES).join(name);
        fs::create_dir_all(&note).map_err(ImageError::io("creating", &note))?;
    }
    Ok(())
}

/// The only image below `work`. Its description must refer to its own files.
fn unpacked_image(work: &Path) -> Result<Image, ImageError> {
    let [dir] = &cache::directories(&work.join("images"))?[..] else { return Err(damaged("it must contain exactly one image")) };
    match cache::load(dir) {
        Ok(Some(image)) if is_consistent(&image, dir) => Ok(image),
        _ => Err(damaged(format!("{IMAGE_FILE} does not describe its files"))),
    }
}

/// Whether an image is built from the sources of a release, and all its paths lead to the expected places in `dir`.
fn is_consistent(image: &Image, dir: &Path) -> bool {
    let paths = [(&image.disk, "base.qcow2"), (&image.kernel, "vmlinuz"), (&image.initrd, "initrd.img"), (&image.bin, "bin")];
    is_of_a_release(&image.sources_key)
        && paths.iter().all(|(path, name)| **path == dir.join(name) && path.exists())
        && image.files.keys().all(|name| super::is_cache_path(&format!("images/{}/{name}", image.key)))
}
