//! Exports and imports an image of a few bytes, also with real curl from a server on the loopback interface.

use super::*;
use crate::cache::{self, Cache};
use crate::{Image, ImageError, Versions, addons, container, prune};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

#[path = "../../../../tests/fixtures/whole.rs"]
mod whole;

/// An exported bundle, and an empty cache.
struct Fixture {
    dir: tempfile::TempDir,
    bundle: PathBuf,
    digest: String,
    cache: PathBuf,
}

fn store_image(root: &Path, disk: &str) -> Image {
    let key = "a".repeat(64);
    let dir = root.join("images").join(&key);
    fs::create_dir_all(dir.join("bin")).unwrap();
    for (name, content) in [("base.qcow2", disk), ("vmlinuz", "kernel"), ("initrd.img", "initrd"), ("bin/hyperkube", "program")] {
        fs::write(dir.join(name), content).unwrap();
    }
    fs::set_permissions(dir.join("bin/hyperkube"), PermissionsExt::from_mode(0o755)).unwrap();
    let description = serde_json::json!({
        "key": key, "sources_key": sources_key(), "dir": "", "disk": "base.qcow2", "disk_sha256": "", "kernel": "vmlinuz",
        "initrd": "initrd.img", "bin": "bin", "virtual_size": 1, "size_bytes": 1, "versions": Versions::default(), "containers": [],
        "files": cache::records(&dir).unwrap(), "built_at": jiff::Timestamp::UNIX_EPOCH,
    });
    fs::write(dir.join("image.json"), description.to_string()).unwrap();
    fs::create_dir(dir.join(cache::MEMORY_IMAGES)).unwrap();
    fs::write(dir.join(cache::MEMORY_IMAGES).join("worker"), "memory").unwrap();
    cache::load(&dir).unwrap().unwrap()
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [origin, bundle, cache] = ["origin", "image.tar.gz", "cache"].map(|name| dir.path().join(name));
        let addon =
            Cache::open(&origin, &mut drop).unwrap().make_stage("addon-metrics", &addons::key("metrics"), |_| Ok(())).unwrap();
        let digest = export(&origin, &store_image(&origin, "disk"), &[addon], &bundle, &mut drop).unwrap().sha256;
        Self { dir, bundle, digest, cache }
    }

    fn import(&self, source: Option<&str>, digest: Option<&str>) -> Result<Image, ImageError> {
        import(&self.cache, source.or(self.bundle.to_str()).unwrap(), digest, &mut drop)
    }

    /// The error of an import, which must leave no file behind.
    fn refusal(&self, source: Option<&str>, digest: Option<&str>) -> ImageError {
        let error = self.import(source, digest).expect_err("refused");
        assert_eq!(cache::records(&self.cache).unwrap().into_keys().collect::<Vec<_>>(), ["lock"], "{error:?}");
        assert_eq!(fs::read_dir(self.dir.path()).unwrap().count(), 3);
        error
    }
}

/// The error for a bundle with a changed manifest or changed files. The first file is the disk.
fn refusal_after(edit: impl FnOnce(&mut Manifest, &mut Vec<(String, Vec<u8>)>)) -> ImageError {
    let fixture = Fixture::new();
    let mut files = Vec::new();
    for entry in tar::Archive::new(flate2::read::GzDecoder::new(File::open(&fixture.bundle).unwrap())).entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut content = Vec::new();
        entry.read_to_end(&mut content).unwrap();
        files.push((entry.path().unwrap().display().to_string(), content));
    }
    let mut manifest = serde_json::from_slice(&files.remove(0).1).unwrap();
    edit(&mut manifest, &mut files);
    files.insert(0, (MANIFEST.into(), serde_json::to_vec(&manifest).unwrap()));
    let mut archive =
        tar::Builder::new(flate2::write::GzEncoder::new(File::create(&fixture.bundle).unwrap(), Default::default()));
    for (name, content) in files {
        container::append(&mut archive, &name, 0o644, content.len() as u64, &mut content.as_slice()).unwrap();
    }
    drop(archive);
    fixture.refusal(None, None)
}

macro_rules! assert_refused {
    ($error:expr, $($kind:ident)|+) => {{
        let error = $error;
        assert!(matches!(error, ImageError::Bundle($(BundleError::$kind { .. })|+)), "{error:?}");
    }};
}

#[test]
fn an_imported_image_has_its_programs_and_add_ons_but_no_memory_images() {
    let fixture = Fixture::new();
    let image = fixture.import(None, Some(&fixture.digest)).unwrap();
    assert_eq!(cache::find(&fixture.cache).unwrap().as_ref(), Some(&image));
    assert!(!cache::modified_since_build(&image) && !image.dir.join(cache::MEMORY_IMAGES).exists());
    assert_ne!(fs::metadata(image.bin.join("kubectl")).unwrap().permissions().mode() & 0o100, 0);
    prune::prune(&fixture.cache, prune::Current::Keep, &[]).unwrap();
    assert!(addons::find(&fixture.cache, "metrics").is_some());
}

#[test]
fn pruning_keeps_the_releases_that_came_with_the_image_but_no_others() {
    let dir = tempfile::tempdir().unwrap();
    let [origin, bundle, cache] = ["origin", "image.tar.gz", "cache"].map(|name| dir.path().join(name));
    let make_release =
        |root: &Path, key| Cache::open(root, &mut drop).unwrap().make_stage("release-etcd-3.6.1", key, |_| Ok(())).unwrap();
    export(&origin, &store_image(&origin, "disk"), &[make_release(&origin, "imported")], &bundle, &mut drop).unwrap();
    // The second import finds the image in the cache, but not its list of stages.
    for _ in 0..2 {
        let image = import(&cache, bundle.to_str().unwrap(), None, &mut drop).unwrap();
        let built_here = make_release(&cache, "built-here");
        assert_eq!(prune::prune(&cache, prune::Current::Keep, &[]).unwrap().directories, [built_here]);
        fs::remove_dir_all(image.dir.join(cache::IMPORTED_STAGES)).unwrap();
    }
}

#[test]
fn an_existing_image_is_replaced_only_if_it_is_damaged() {
    let fixture = Fixture::new();
    let disk = store_image(&fixture.cache, "mine").disk;
    for (before, after) in [("mine", "mine"), ("m1ne", "disk")] {
        fs::write(&disk, before).unwrap();
        fixture.import(None, None).unwrap();
        assert_eq!(fs::read_to_string(&disk).unwrap(), after);
    }
}

#[test]
fn a_file_that_is_cut_anywhere_is_refused() {
    let fixture = Fixture::new();
    let whole = fs::read(&fixture.bundle).unwrap();
    for length in (0..whole.len()).rev().step_by(61) {
        fs::write(&fixture.bundle, &whole[..length]).unwrap();
        assert_refused!(fixture.refusal(None, None), Damaged | NotABundle);
    }
    assert_refused!(fixture.refusal(None, Some(&fixture.digest)), WrongDigest);
}

#[test]
fn a_bundle_must_suit_the_program_and_the_disk() {
    assert_refused!(refusal_after(|manifest, _| manifest.sources_key.push('0')), OtherProgram);
    assert_refused!(refusal_after(|manifest, _| manifest.architecture = "aarch64".into()), OtherArchitecture);
    let error = refusal_after(|manifest, _| manifest.files.values_mut().for_each(|file| file.bytes = u64::MAX));
    assert!(matches!(error, ImageError::InsufficientSpace { .. }), "{error:?}");
}

#[test]
fn the_files_must_be_those_of_the_manifest_and_belong_into_the_cache() {
    assert_refused!(refusal_after(|_, files| files[0].1 = b"d1sk".into()), Damaged);
    assert_refused!(refusal_after(|_, files| drop(files.pop())), Damaged);
    assert_refused!(refusal_after(|_, files| files.push(files[0].clone())), UnexpectedEntry);
    assert_refused!(refusal_after(|_, files| files[0].0 = "note.txt".into()), UnexpectedEntry);
    for path in ["../note.txt", "/note.txt", "stages/addon-x/..", "tools/x/note.txt", "stages/hyperkube-1/hyperkube"] {
        let record = FileRecord { bytes: 0, sha256: String::new() };
        assert_refused!(refusal_after(|manifest, _| drop(manifest.files.insert(path.into(), record))), UnexpectedEntry);
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Server {
    Normal,
    WithoutRanges,
    /// Sends the first 100 bytes of the bundle.
    Stalling,
}

/// Serves the bundle and SHA256SUMS. Returns the bundle's address, and the offset from which each download was sent.
fn serve(fixture: &Fixture, server: Server) -> (String, mpsc::Receiver<usize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/image.tar.gz", listener.local_addr().unwrap());
    let bundle = fs::read(&fixture.bundle).unwrap();
    let sums = format!("{}  image.tar.gz\n", fixture.digest);
    let (sender, offsets) = mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().take(10).flatten() {
            let request: Vec<_> =
                BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let content = if request[0].contains("SHA256SUMS") { sums.as_bytes() } else { &bundle };
            let range = request.iter().find_map(|line| line.strip_prefix("Range: bytes=")?.strip_suffix('-')?.parse().ok());
            let start = range.filter(|_| server != Server::WithoutRanges).unwrap_or(0);
            let total = content.len();
            let status = match start {
                0 => "200 OK".to_owned(),
                _ => format!("206 Partial Content\r\nContent-Range: bytes {start}-{}/{total}", total - 1),
            };
            if request[0].starts_with("GET /image") {
                let _ = sender.send(start);
            }
            let _ = write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", total - start);
            if request[0].starts_with("GET") {
                let _ = stream.write_all(&content[start..if server == Server::Stalling { total.min(100) } else { total }]);
            }
            // Until curl closes the connection.
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    (url, offsets)
}

#[test]
fn a_stalled_download_fails_and_the_next_one_resumes_or_restarts() {
    for (server, expected_offset) in [(Server::Normal, 100), (Server::WithoutRanges, 0)] {
        let fixture = Fixture::new();
        let (url, _) = serve(&fixture, Server::Stalling);
        assert_refused!(download::fetch(&fixture.cache, &url, None, Duration::from_secs(3), &mut drop).unwrap_err(), Download);
        let (url, offsets) = serve(&fixture, server);
        fixture.import(Some(&url), None).unwrap();
        assert_eq!(offsets.try_iter().last(), Some(expected_offset));
        assert_eq!(cache::disk_bytes(&fixture.cache.join(cache::DOWNLOADS)), 0);
    }
}

#[test]
fn a_download_needs_the_right_digest() {
    let fixture = Fixture::new();
    let (url, _) = serve(&fixture, Server::Normal);
    assert_refused!(fixture.refusal(Some(&url), Some(&"0".repeat(64))), WrongDigest);
    assert_refused!(fixture.refusal(Some(&format!("{url}.old")), None), NoDigest);
}

#[test]
fn a_stored_index_is_read_whole() {
    let text = include_str!("../../../../tests/fixtures/stored/image-manifest.json");
    let manifest: Manifest = serde_json::from_str(text).unwrap();
    whole::assert_whole(&serde_json::from_str(text).unwrap(), &manifest);
    assert!(matches!(manifest.check(), Ok(())));
}
