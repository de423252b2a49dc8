//! The image cache. A directory in it is created under `tmp` and then renamed, so it is always complete.
//!
//! ```text
//! CACHE/lock               locked while building or pruning
//!       tmp/…              work in progress; leftovers if the lock is free
//!       stages/NAME-KEY/   output of a build stage, with stage.json
//!       images/KEY/        image, with image.json
//!       downloads/DIGEST   unfinished download of `image import`
//!       logs/NAME.log      output of the tools of the last build
//! ```

use super::command::Namespaces;
use super::{FileRecord, Image, ImageError, ImageEvent, Inputs, toolchain};
use ktcw_model::{digest, host_time};
use nix::fcntl::{Flock, FlockArg};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// How long a build waits for another one in the same cache.
const LOCK_DEADLINE: Duration = Duration::from_secs(30 * 60);

/// The file that describes an image.
pub(super) const IMAGE_FILE: &str = "image.json";

pub(super) const DOWNLOADS: &str = "downloads";

/// The cache directory: `$KTCW_CACHE_DIR`, `$XDG_CACHE_HOME/ktcw-vm` or `~/.cache/ktcw-vm`. Without a home directory, it is below
/// the temporary directory.
pub fn cache_dir() -> PathBuf {
    cache_dir_from(|name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from))
}

fn cache_dir_from(variable: impl Fn(&str) -> Option<PathBuf>) -> PathBuf {
    variable("KTCW_CACHE_DIR")
        .or_else(|| Some(variable("XDG_CACHE_HOME")?.join("ktcw-vm")))
        .or_else(|| Some(variable("HOME")?.join(".cache/ktcw-vm")))
        .unwrap_or_else(|| std::env::temp_dir().join("ktcw-vm-cache"))
}

/// Finds the newest image of the sources that are embedded in this program, built by any Go version. This way, a Go update alone
/// does not force a rebuild, and an imported image counts; `image build --force` builds a new one.
///
/// # Errors
/// [`ImageError::Damaged`] if the only such image has missing, truncated or unreadable files. Does not compute checksums, see
/// [`verify_image`].
pub fn find(cache: &Path) -> Result<Option<Image>, ImageError> {
    let sources = Inputs::embedded("").keys().sources;
    let mut same_sources = Vec::new();
    let mut any_damaged = false;
    for dir in directories(&cache.join("images"))? {
        match load(&dir) {
            Ok(image) => same_sources.extend(image.filter(|image| image.sources_key == sources)),
            Err(_) => any_damaged = true,
        }
    }
    let newest = same_sources.into_iter().max_by_key(|image| image.built_at);
    if newest.is_some() || !any_damaged {
        return Ok(newest);
    }
    // The damaged image is ours if it has the key that a build would use now. Checked last, because running Go takes a while.
    let keys = Inputs::embedded(toolchain::version().unwrap_or_default()).keys();
    load(&cache.join("images").join(&keys.image))
}

/// The key of the image that [`find`] returns or reports as damaged. If there is none, the key that a build would use.
pub(crate) fn current_key(cache: &Path) -> Result<String, ImageError> {
    match find(cache) {
        Ok(Some(image)) => Ok(image.key),
        Err(ImageError::Damaged { key, .. }) => Ok(key),
        Ok(None) => Ok(Inputs::embedded(toolchain::version().unwrap_or_default()).keys().image),
        Err(error) => Err(error),
    }
}

/// Finds an image by its full key. It may have been built from other sources.
///
/// # Errors
/// [`ImageError::Damaged`] if its `image.json` is unusable, or a file is missing or has the wrong size.
pub fn find_key(cache: &Path, key: &str) -> Result<Option<Image>, ImageError> {
    if is_digest(key) { load(&cache.join("images").join(key)) } else { Ok(None) }
}

/// Whether a file of the image was modified after the build, or its modification time cannot be read. Then [`verify_image`] is
/// worth its time. Does not detect data corruption on the disk.
pub fn modified_since_build(image: &Image) -> bool {
    let Some(built) = modification_time(&image.dir.join(IMAGE_FILE)) else { return true };
    image.files.keys().any(|name| modification_time(&image.dir.join(name)).is_none_or(|modified| modified > built))
}

fn modification_time(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).ok()?.modified().ok()
}

/// Compares the checksum of every file with the one stored at build time.
///
/// # Errors
/// [`ImageError::Damaged`] with the first file that differs.
pub fn verify_image(image: &Image) -> Result<(), ImageError> {
    for (name, record) in &image.files {
        let found = digest(&image.dir.join(name))?;
        if found != record.sha256 {
            return Err(ImageError::Damaged {
                key: image.key.clone(),
                dir: image.dir.clone(),
                what: format!("{name} has checksum {}…, expected {}…", &found[..12], super::short(&record.sha256)),
            });
        }
    }
    Ok(())
}

/// An image in the cache, possibly damaged.
#[derive(Debug)]
pub struct CachedImage {
    /// The name of its directory, which equals [`Image::key`] if the image is intact.
    pub key: String,
    /// `images/KEY` in the cache.
    pub dir: PathBuf,
    /// Disk usage, in bytes.
    pub disk_bytes: u64,
    /// Whether this is the image that [`find`] returns or reports as damaged.
    pub current: bool,
    /// The image, or why it cannot be used.
    pub image: Result<Image, ImageError>,
}

/// All images in the cache, the newest first.
///
/// # Errors
/// [`ImageError::Io`] if the cache cannot be listed. A damaged image is reported in [`CachedImage::image`] instead.
pub fn list(cache: &Path) -> Result<Vec<CachedImage>, ImageError> {
    let current = current_key(cache)?;
    let mut found = Vec::new();
    for dir in directories(&cache.join("images"))? {
        let Some(image) = load(&dir).transpose() else { continue };
        let key = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let current = key == current;
        found.push(CachedImage { key, disk_bytes: disk_bytes(&dir), dir, current, image });
    }
    found.sort_by_key(|cached| std::cmp::Reverse(cached.image.as_ref().ok().map(|image| image.built_at)));
    Ok(found)
}

/// The directory in an image's directory where `up` keeps its memory images.
pub const MEMORY_IMAGES: &str = "memory";

/// The directory in an image's directory that lists the stages that were imported with it. It has an empty directory for each.
pub(super) const IMPORTED_STAGES: &str = "imported";

/// Loads an image from its directory, and checks the sizes of its files. Returns `None` if the directory does not exist.
pub(super) fn load(dir: &Path) -> Result<Option<Image>, ImageError> {
    let key = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let damaged = |what: String| ImageError::Damaged { key: key.clone(), dir: dir.to_owned(), what };
    let text = match fs::read_to_string(dir.join(IMAGE_FILE)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound && !dir.exists() => return Ok(None),
        Err(error) => return Err(damaged(format!("{IMAGE_FILE}: {error}"))),
    };
    let mut image: Image = serde_json::from_str(&text).map_err(|error| damaged(format!("{IMAGE_FILE}: {error}")))?;
    if image.key != key {
        return Err(damaged(format!("{IMAGE_FILE} belongs to image {}", super::short(&image.key))));
    }
    for (name, record) in &image.files {
        let bytes = fs::metadata(dir.join(name)).map_err(|error| damaged(format!("{name}: {error}")))?.len();
        if bytes != record.bytes {
            return Err(damaged(format!("{name} has {bytes} bytes, expected {}", record.bytes)));
        }
    }
    image.dir = dir.to_owned();
    for path in [&mut image.disk, &mut image.kernel, &mut image.initrd, &mut image.bin] {
        *path = dir.join(&*path);
    }
    Ok(Some(image))
}

/// Like [`Cache::stage`], without the lock.
pub(super) fn find_stage(root: &Path, name: &str, key: &str) -> Option<PathBuf> {
    Some(stage_dir(root, name, key)).filter(|dir| is_complete_stage(dir))
}

fn is_complete_stage(dir: &Path) -> bool {
    all_stage_files(dir, |path, expected| fs::metadata(path).is_ok_and(|metadata| metadata.len() == expected.bytes))
}

/// Whether all files of a stage have the checksums that they had when it was built.
pub(super) fn is_intact_stage(dir: &Path) -> bool {
    all_stage_files(dir, |path, expected| record(path).is_ok_and(|actual| actual == *expected))
}

fn all_stage_files(dir: &Path, matches: impl Fn(&Path, &FileRecord) -> bool) -> bool {
    let text = fs::read_to_string(dir.join("stage.json")).unwrap_or_default();
    let Ok(files) = serde_json::from_str::<std::collections::BTreeMap<String, FileRecord>>(&text) else { return false };
    files.iter().all(|(name, record)| matches(&dir.join(name), record))
}

pub(super) fn stage_dir(root: &Path, name: &str, key: &str) -> PathBuf {
    root.join("stages").join(format!("{name}-{key}"))
}

/// The cache, locked until this value is dropped.
pub(super) struct Cache {
    pub root: PathBuf,
    _lock: Flock<File>,
}

impl Cache {
    /// Waits for the lock, then removes leftovers of interrupted builds.
    pub(crate) fn open(root: &Path, on: &mut dyn FnMut(ImageEvent)) -> Result<Self, ImageError> {
        Self::open_until(root, LOCK_DEADLINE, on)
    }

    fn open_until(root: &Path, deadline: Duration, on: &mut dyn FnMut(ImageEvent)) -> Result<Self, ImageError> {
        for below in ["tmp", "stages", "images", "logs"] {
            let path = root.join(below);
            fs::create_dir_all(&path).map_err(ImageError::io("creating", &path))?;
        }
        let cache = Self { root: root.to_owned(), _lock: await_lock(root, deadline, on)? };
        for leftover in directories(&cache.root.join("tmp"))? {
            remove(&leftover)?;
        }
        Ok(cache)
    }

    pub(crate) fn log(&self, name: &str) -> PathBuf {
        self.root.join("logs").join(format!("{name}.log"))
    }

    /// The directory of the image with this key. It may not exist.
    pub(crate) fn image_dir(&self, key: &str) -> PathBuf {
        self.root.join("images").join(key)
    }

    /// The directory of the stage with this name and key. It may not exist.
    pub(crate) fn stage_dir(&self, name: &str, key: &str) -> PathBuf {
        stage_dir(&self.root, name, key)
    }

    /// Finds a finished stage. Returns `None` if a file is missing or truncated.
    pub(crate) fn stage(&self, name: &str, key: &str) -> Option<PathBuf> {
        find_stage(&self.root, name, key)
    }

    /// Creates a stage; `work` fills its directory. See [`Cache::make`].
    pub(crate) fn make_stage(
        &self,
        name: &str,
        key: &str,
        work: impl FnOnce(&Path) -> Result<(), ImageError>,
    ) -> Result<PathBuf, ImageError> {
        self.make(&self.stage_dir(name, key), |fresh| {
            work(fresh)?;
            let text = serde_json::to_string_pretty(&records(fresh)?).unwrap_or_default();
            let path = fresh.join("stage.json");
            fs::write(&path, text).map_err(ImageError::io("writing", &path))
        })
    }

    /// Creates or replaces a directory atomically: `work` fills a temporary one, which is flushed to disk and then renamed.
    pub(crate) fn make(&self, dir: &Path, work: impl FnOnce(&Path) -> Result<(), ImageError>) -> Result<PathBuf, ImageError> {
        let name = dir.file_name().unwrap_or_default();
        let fresh = self.root.join("tmp").join(name);
        fs::create_dir_all(&fresh).map_err(ImageError::io("creating", &fresh))?;
        work(&fresh)?;
        self.move_into_place(&fresh, dir)
    }

    /// Flushes a directory below `tmp` to disk, and renames it to `dir`.
    pub(crate) fn move_into_place(&self, fresh: &Path, dir: &Path) -> Result<PathBuf, ImageError> {
        sync(fresh)?;
        if dir.exists() {
            self.discard(dir)?;
        }
        fs::rename(fresh, dir).map_err(ImageError::io("moving into place", dir))?;
        let parent = dir.parent().unwrap_or(dir);
        File::open(parent).and_then(|parent| parent.sync_all()).map_err(ImageError::io("writing to disk", parent))?;
        Ok(dir.to_owned())
    }

    /// Creates a directory for temporary files.
    pub(crate) fn scratch(&self, name: &str) -> Result<PathBuf, ImageError> {
        let path = self.root.join("tmp").join(format!("{name}.work"));
        fs::create_dir_all(&path).map_err(ImageError::io("creating", &path))?;
        Ok(path)
    }

    /// Removes a directory. Renames it first, so that other processes never see it incomplete.
    pub(crate) fn discard(&self, dir: &Path) -> Result<(), ImageError> {
        let mut name = dir.file_name().unwrap_or_default().to_owned();
        name.push(".gone");
        let aside = self.root.join("tmp").join(name);
        if aside.exists() {
            remove(&aside)?;
        }
        fs::rename(dir, &aside).map_err(ImageError::io("moving aside", dir))?;
        remove(&aside)
    }
}

/// Takes the lock of the cache `root`, polling for at most `deadline`. Reports once that it has to wait.
fn await_lock(root: &Path, deadline: Duration, on: &mut dyn FnMut(ImageEvent)) -> Result<Flock<File>, ImageError> {
    let path = root.join("lock");
    let mut file =
        File::options().create(true).truncate(false).write(true).open(&path).map_err(ImageError::io("opening", &path))?;
    let started = host_time::now();
    let mut has_reported = false;
    loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock),
            Err((unlocked, nix::errno::Errno::EWOULDBLOCK)) => file = unlocked,
            Err((_, error)) => return Err(ImageError::io("locking", &path)(error.into())),
        }
        if started.elapsed() >= deadline {
            return Err(ImageError::Busy { path: root.to_owned(), minutes: deadline.as_secs() / 60 });
        }
        if !has_reported {
            on(ImageEvent::Waiting { cache: root.to_owned() });
            has_reported = true;
        }
        #[expect(clippy::disallowed_methods, reason = "flock has no timeout; not called on the async runtime")]
        std::thread::sleep(Duration::from_millis(500).min(deadline));
    }
}

/// Removes a directory, including files that an unprivileged build created with the user's ids in /etc/subuid.
pub(super) fn remove(dir: &Path) -> Result<(), ImageError> {
    match fs::remove_dir_all(dir) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Namespaces::for_current_user().remove(dir).map_err(|_| ImageError::io("removing", dir)(error)),
    }
}

/// Size and checksum of every regular file below a directory, by relative path.
pub(super) fn records(dir: &Path) -> Result<std::collections::BTreeMap<String, FileRecord>, ImageError> {
    let mut found = std::collections::BTreeMap::new();
    for path in files(dir)? {
        let name = path.strip_prefix(dir).unwrap_or(&path).to_string_lossy().into_owned();
        found.insert(name, record(&path)?);
    }
    Ok(found)
}

pub(super) fn record(path: &Path) -> Result<FileRecord, ImageError> {
    Ok(FileRecord { bytes: fs::metadata(path).map_err(ImageError::io("reading", path))?.len(), sha256: digest(path)? })
}

/// Fails unless `needed` MiB are free.
pub(super) fn check_disk_space(cache: &Path, needed: u64) -> Result<(), ImageError> {
    let stat =
        nix::sys::statvfs::statvfs(cache).map_err(|error| ImageError::io("reading the free space of", cache)(error.into()))?;
    let free = (stat.blocks_available() as u64).saturating_mul(stat.fragment_size() as u64) / (1024 * 1024);
    if free < needed {
        return Err(ImageError::InsufficientSpace { path: cache.to_owned(), free, needed });
    }
    Ok(())
}

/// SHA-256 of a file, in hex.
pub(super) fn digest(path: &Path) -> Result<String, ImageError> {
    File::open(path).and_then(digest::sha256).map_err(ImageError::io("computing the checksum of", path))
}

/// The regular files below a directory. Ignores symbolic links.
fn files(dir: &Path) -> Result<Vec<PathBuf>, ImageError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).map_err(ImageError::io("reading", dir))? {
        let entry = entry.map_err(ImageError::io("reading", dir))?;
        let kind = entry.file_type().map_err(ImageError::io("reading", dir))?;
        if kind.is_dir() {
            found.extend(files(&entry.path())?);
        } else if kind.is_file() {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

/// Disk usage of the files below a directory, in bytes. Counts hard-linked files once.
pub(super) fn disk_bytes(dir: &Path) -> u64 {
    let mut seen = std::collections::BTreeSet::new();
    let metadata = files(dir).unwrap_or_default().into_iter().filter_map(|path| fs::metadata(path).ok());
    metadata.filter(|metadata| seen.insert(metadata.ino())).map(|metadata| metadata.blocks() * 512).sum()
}

/// Flushes a directory and its files to disk.
fn sync(dir: &Path) -> Result<(), ImageError> {
    for path in files(dir)?.iter().map(PathBuf::as_path).chain([dir]) {
        File::open(path).and_then(|file| file.sync_all()).map_err(ImageError::io("writing to disk", path))?;
    }
    Ok(())
}

/// The subdirectories of a directory. Empty if it does not exist.
pub(super) fn directories(below: &Path) -> Result<Vec<PathBuf>, ImageError> {
    let entries = match fs::read_dir(below) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(ImageError::io("reading", below)(error)),
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry.map_err(ImageError::io("reading", below))?.path();
        if path.is_dir() {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Whether this is a SHA-256 digest in hex.
pub fn is_digest(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
#[path = "cache_tests.rs"]
mod tests;
