//! Reads which container images an archive contains, and checks that it is complete. Understands what `docker save`, `podman save` and
//! `ctr images export` write: Docker's format (`manifest.json`) and OCI layouts (`index.json`).

use digest_io::IoWrapper;
use flate2::read::MultiGzDecoder;
use ktcw_model::digest::hex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

/// The largest JSON document that is read. Manifests and configurations have a few kilobytes.
const MAX_DOCUMENT: u64 = 4 << 20;

/// An image in an archive.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ArchivedImage {
    /// The name in the archive, such as `hello:1`. containerd imports the image by this name. `None`: the user chose the name.
    pub reference: Option<String>,
    /// The full name, such as `docker.io/library/hello:1`. The kubelet asks containerd for this name.
    pub name: String,
    /// Its names by digest, such as `docker.io/library/hello@sha256:…`. Docker's own format has none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub digests: Vec<String>,
}

/// Why an archive of container images cannot be loaded onto the nodes.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The file cannot be opened.
    #[error("could not read {path}: {source}")]
    Io {
        /// The archive's file.
        path: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file is not a tar archive, or it describes no image.
    #[error("{path} is not an archive of container images: {reason}")]
    Foreign {
        /// The rejected file.
        path: String,
        /// What was expected, in printable ASCII.
        reason: String,
    },
    /// The archive is truncated, lacks a part of an image, or has a wrong digest or an invalid name.
    #[error("{path} is damaged: {reason}")]
    Damaged {
        /// The archive's file.
        path: String,
        /// The first defect found, in printable ASCII.
        reason: String,
    },
    /// Neither the archive nor the caller gives an image a name by which pods could use it.
    #[error("{path} contains an image without a name")]
    Unnamed {
        /// The archive's file.
        path: String,
    },
    /// The caller gave a name, but the archive has more than one image.
    #[error("{path} contains several images, which cannot share a name")]
    Several {
        /// The archive's file.
        path: String,
    },
    /// An image is not built for `linux/amd64`.
    #[error("image {name} is for {platform}; the nodes need linux/amd64")]
    Platform {
        /// The image's name, from the archive or the caller.
        name: String,
        /// The image's platform, such as `linux/arm64`, or `other platforms` for a multi-platform image.
        platform: String,
    },
}

/// The content of a stream that may be compressed with gzip or zstd.
pub fn decompressed<'a>(mut from: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut magic = Vec::new();
    from.by_ref().take(4).read_to_end(&mut magic)?;
    let whole = io::Cursor::new(magic.clone()).chain(from);
    Ok(match magic[..] {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(whole)),
        // A zstd stream may also start with a skippable frame (RFC 8878, 3.1.2).
        [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => Box::new(zstd::Decoder::new(whole)?),
        _ => Box::new(whole),
    })
}

/// Reads a whole uncompressed archive once. `name` is an additional name for its only image.
pub fn read(path: &Path, name: Option<&str>) -> Result<Vec<ArchivedImage>, ArchiveError> {
    let shown = path.display().to_string();
    let file = File::open(path).map_err(|source| ArchiveError::Io { path: shown.clone(), source })?;
    let entries = Entries::read(BufReader::with_capacity(1 << 20, file));
    entries.and_then(|entries| entries.images(name)).map_err(|problem| match problem {
        Problem::Foreign(reason) => ArchiveError::Foreign { path: shown, reason: printable(&reason) },
        Problem::Damaged(reason) => ArchiveError::Damaged { path: shown, reason: printable(&reason) },
        Problem::Unnamed => ArchiveError::Unnamed { path: shown },
        Problem::Platform { name, platform } => ArchiveError::Platform { name: printable(&name), platform: printable(&platform) },
        Problem::Several => ArchiveError::Several { path: shown },
    })
}

/// Text from an archive, made safe for a message.
fn printable(text: &str) -> String {
    text.chars().take(200).map(|c| if matches!(c, ' '..='~') { c } else { '?' }).collect()
}

/// Whether this has the form `NAME[:TAG][@sha256:DIGEST]`.
pub fn is_reference(text: &str) -> bool {
    let (name, digest) = text.split_once("@sha256:").map_or((text, None), |(name, digest)| (name, Some(digest)));
    let is_word = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.split(['/', ':']).all(is_word)
        && digest.is_none_or(|digest| digest.len() == 64 && digest.chars().all(|c| c.is_ascii_hexdigit()))
}

/// A name without its tag and digest.
fn repository(name: &str) -> &str {
    let name = name.split('@').next().unwrap_or(name);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(repository, _)| repository)
}

/// The name by which containerd looks for a pod's image: with its registry, and either a digest or a tag. `hello` means
/// `docker.io/library/hello:latest`.
pub fn full_name(reference: &str) -> String {
    let reference = reference.strip_prefix("docker.io/").or(reference.strip_prefix("index.docker.io/")).unwrap_or(reference);
    let full = match reference.split_once('/') {
        // The first part is a registry.
        Some((first, _)) if first.contains(['.', ':']) || first == "localhost" => reference.to_owned(),
        Some(_) => format!("docker.io/{reference}"),
        None => format!("docker.io/library/{reference}"),
    };
    match full.split_once('@') {
        Some((_, digest)) => format!("{}@{digest}", repository(&full)),
        None if repository(&full) == full => format!("{full}:latest"),
        None => full,
    }
}

/// The usual references that mean the same as this full name: with and without `docker.io/`, `library/` and `:latest`.
pub fn spellings(full: &str) -> Vec<String> {
    let mut names = vec![full.to_owned()];
    if let Some(path) = full.strip_prefix("docker.io/") {
        let paths = [Some(path), path.strip_prefix("library/")].into_iter().flatten();
        names =
            paths.flat_map(|path| ["", "docker.io/", "index.docker.io/"].map(|registry| format!("{registry}{path}"))).collect();
    }
    let untagged: Vec<String> = names.iter().filter_map(|name| name.strip_suffix(":latest")).map(str::to_owned).collect();
    names.into_iter().chain(untagged).filter(|name| full_name(name) == full_name(full)).collect()
}

/// An [`ArchiveError`] without the archive's path.
#[derive(Debug, PartialEq)]
enum Problem {
    Foreign(String),
    Damaged(String),
    Unnamed,
    Several,
    Platform { name: String, platform: String },
}

/// The files of an archive by path, each with its content if that is a JSON document.
///
/// The documents stay untyped: they come from many programs, and a field of an unexpected type counts as missing.
#[derive(Default)]
struct Entries(BTreeMap<String, Option<Value>>);

impl Entries {
    /// Reads a tar stream to its end, and checks that each OCI blob has the digest that it is named after.
    fn read(from: impl Read) -> Result<Entries, Problem> {
        let mut found = Entries::default();
        let mut archive = tar::Archive::new(from);
        let entries = archive.entries().map_err(|error| Problem::Foreign(error.to_string()))?;
        for entry in entries {
            let mut entry = entry.map_err(|_| found.read_problem())?;
            // Docker before version 25 writes a repeated layer as a link to the first one.
            let kind = entry.header().entry_type();
            if !kind.is_file() && !kind.is_symlink() {
                continue;
            }
            let name = entry.path().map_err(|_| found.read_problem())?.to_string_lossy().trim_start_matches("./").to_owned();
            let (digest, document) = digest_and_document(&mut entry).map_err(|_| found.read_problem())?;
            if name.strip_prefix("blobs/sha256/").is_some_and(|expected| expected != digest) {
                return Err(Problem::Damaged(format!("{name} has another digest")));
            }
            found.0.insert(name, document);
        }
        Ok(found)
    }

    /// What a read error after these entries means. If it is in the first entry, the file is no archive at all. The library's own
    /// errors are not shown, because they quote raw bytes.
    fn read_problem(&self) -> Problem {
        if self.0.is_empty() {
            Problem::Foreign("expected a tar file, plain or compressed with gzip or zstd".to_owned())
        } else {
            Problem::Damaged("it is truncated or has an invalid tar header".to_owned())
        }
    }

    /// The images that the archive contains, sorted. If the user gives a `name`, the archive must have a single image, which is
    /// listed under that name as well as its own.
    fn images(&self, name: Option<&str>) -> Result<Vec<ArchivedImage>, Problem> {
        // If an archive has both formats, containerd imports the OCI layout.
        let mut images = match (self.0.get("manifest.json"), self.0.get("index.json")) {
            (_, Some(Some(index))) if index["manifests"].is_array() => self.of_oci(index, name)?,
            (Some(Some(Value::Array(list))), _) => self.of_docker(list, name)?,
            _ => return Err(Problem::Foreign("it has neither manifest.json nor index.json".to_owned())),
        };
        for image in &mut images {
            if !is_reference(&image.name) {
                return Err(Problem::Damaged(format!("{} is not a valid image name", image.name)));
            }
            if name.is_some() {
                image.reference = None;
            }
        }
        if name.is_some() {
            // containerd also imports the names in the archive.
            let mut own = self.images(None).unwrap_or_default();
            own.retain(|own| images.iter().all(|image| image.name != own.name));
            images.extend(own);
        }
        images.sort();
        images.dedup();
        if images.is_empty() { Err(Problem::Foreign("it contains no image".to_owned())) } else { Ok(images) }
    }

    /// The images that Docker's `manifest.json` lists. Checks their platform, and that their layers are present.
    fn of_docker(&self, list: &[Value], name: Option<&str>) -> Result<Vec<ArchivedImage>, Problem> {
        let mut images = Vec::new();
        if name.is_some() && list.len() > 1 {
            return Err(Problem::Several);
        }
        for image in list {
            let references: Vec<&str> = name.map_or_else(|| strings(&image["RepoTags"]), |name| vec![name]);
            let Some(first) = references.first() else { return Err(Problem::Unnamed) };
            for layer in strings(&image["Layers"]) {
                self.file(layer)?;
            }
            let config = self.document(image["Config"].as_str().unwrap_or_default())?;
            check_platform(first, config)?;
            images.extend(references.into_iter().flat_map(|reference| archived(reference, &[])));
        }
        Ok(images)
    }

    /// The images that an OCI `index.json` lists.
    fn of_oci(&self, index: &Value, name: Option<&str>) -> Result<Vec<ArchivedImage>, Problem> {
        let mut images = Vec::new();
        for descriptor in index["manifests"].as_array().into_iter().flatten() {
            // Docker lists signatures and attestations next to their image.
            if descriptor["annotations"]["io.containerd.manifest.subject"].is_string() {
                continue;
            }
            if name.is_some() && descriptor["digest"] != index["manifests"][0]["digest"] {
                return Err(Problem::Several);
            }
            let reference = name.or(annotated_name(descriptor)).ok_or(Problem::Unnamed)?;
            let digests = self.check_oci_image(descriptor, reference)?;
            images.extend(archived(reference, &digests));
        }
        Ok(images)
    }

    /// Checks that an image is complete for linux/amd64. Returns the digests by which pods can ask for it.
    fn check_oci_image<'a>(&'a self, descriptor: &'a Value, reference: &str) -> Result<Vec<&'a str>, Problem> {
        let mut digests = Vec::from_iter(descriptor["digest"].as_str());
        let mut manifest = self.blob(descriptor)?;
        // If the image is for several platforms, the archive usually has the files of only one of them.
        if let Some(variants) = manifest["manifests"].as_array() {
            let Some(ours) = variants.iter().find(|variant| is_linux_amd64(&variant["platform"])) else {
                return Err(Problem::Platform { name: reference.to_owned(), platform: "other platforms".to_owned() });
            };
            digests.extend(ours["digest"].as_str());
            manifest = self.blob(ours)?;
        }
        check_platform(reference, self.blob(&manifest["config"])?)?;
        for layer in manifest["layers"].as_array().into_iter().flatten() {
            self.file(&blob_path(layer))?;
        }
        Ok(digests)
    }

    fn file(&self, path: &str) -> Result<&Option<Value>, Problem> {
        self.0.get(path).ok_or_else(|| Problem::Damaged(format!("{path:?} is missing")))
    }

    fn document(&self, path: &str) -> Result<&Value, Problem> {
        self.file(path)?.as_ref().ok_or_else(|| Problem::Damaged(format!("{path:?} is not JSON")))
    }

    fn blob(&self, descriptor: &Value) -> Result<&Value, Problem> {
        self.document(&blob_path(descriptor))
    }
}

/// Reads a file of an archive. Returns its SHA-256, and its content if that is a JSON document of a plausible size.
fn digest_and_document(entry: &mut tar::Entry<'_, impl Read>) -> io::Result<(String, Option<Value>)> {
    if entry.size() > MAX_DOCUMENT {
        let mut hash = IoWrapper(Sha256::new());
        io::copy(entry, &mut hash)?;
        return Ok((hex(&hash.0.finalize()), None));
    }
    let mut bytes = Vec::new();
    entry.read_to_end(&mut bytes)?;
    let document = match bytes.first() {
        Some(b'{' | b'[') => serde_json::from_slice(&bytes).ok(),
        _ => None,
    };
    Ok((hex(&Sha256::digest(&bytes)), document))
}

/// The name that the annotations of an OCI descriptor give to its image.
fn annotated_name(descriptor: &Value) -> Option<&str> {
    let annotations = &descriptor["annotations"];
    let containerd_name = annotations["io.containerd.image.name"].as_str().filter(|name| !name.is_empty());
    // Some programs write only the tag here.
    let oci_name = annotations["org.opencontainers.image.ref.name"].as_str().filter(|name| name.contains(['/', ':']));
    containerd_name.or(oci_name)
}

fn is_linux_amd64(platform: &Value) -> bool {
    platform["os"] == "linux" && platform["architecture"] == "amd64"
}

fn blob_path(descriptor: &Value) -> String {
    format!("blobs/{}", descriptor["digest"].as_str().unwrap_or_default().replacen(':', "/", 1))
}

/// The image under each name by which pods ask for it.
fn archived(reference: &str, digests: &[&str]) -> Vec<ArchivedImage> {
    // podman calls its own builds localhost/hello:1, but pods ask for hello:1.
    let short = reference.strip_prefix("localhost/").filter(|rest| !rest.contains('/'));
    let tagged = reference.split_once('@').map(|(name, _)| name).filter(|name| repository(name) != *name);
    let mut images = Vec::new();
    for name in [Some(reference), short, tagged].into_iter().flatten().map(full_name) {
        let by_digest = digests.iter().map(|digest| format!("{}@{digest}", repository(&name))).filter(|other| *other != name);
        images.push(ArchivedImage { reference: Some(reference.to_owned()), digests: by_digest.collect(), name });
    }
    images
}

fn strings(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

fn check_platform(name: &str, config: &Value) -> Result<(), Problem> {
    let platform = format!("{}/{}", config["os"].as_str().unwrap_or("?"), config["architecture"].as_str().unwrap_or("?"));
    if platform == "linux/amd64" { Ok(()) } else { Err(Problem::Platform { name: name.to_owned(), platform }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn archive(files: &[(String, Vec<u8>)]) -> Vec<u8> {
        let mut to = tar::Builder::new(Vec::new());
        for (name, bytes) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            header.set_mode(0o644);
            to.append_data(&mut header, name, &bytes[..]).expect("written");
        }
        to.into_inner().expect("written")
    }

    fn images(bytes: &[u8]) -> Result<Vec<ArchivedImage>, Problem> {
        Entries::read(bytes).and_then(|entries| entries.images(None))
    }

    fn of_docker(architecture: &str, tags: &Value) -> Vec<(String, Vec<u8>)> {
        let manifest = json!([{ "Config": "c.json", "RepoTags": tags, "Layers": ["l.tar"] }]);
        let config = json!({ "os": "linux", "architecture": architecture });
        [("c.json", config), ("manifest.json", manifest)]
            .map(|(name, value)| (name.to_owned(), value.to_string().into_bytes()))
            .into_iter()
            .chain([("l.tar".to_owned(), vec![0; 2000])])
            .collect()
    }

    /// An OCI layout with one image for several platforms, of which only ours is in the archive.
    fn of_oci() -> Vec<(String, Vec<u8>)> {
        let mut files = Vec::new();
        let mut blob = |bytes: Vec<u8>| {
            let digest = hex(&Sha256::digest(&bytes));
            files.push((format!("blobs/sha256/{digest}"), bytes));
            json!({ "digest": format!("sha256:{digest}") })
        };
        let layer = blob(b"layer".to_vec());
        let config = blob(json!({ "os": "linux", "architecture": "amd64" }).to_string().into_bytes());
        let mut ours = blob(json!({ "config": config, "layers": [layer] }).to_string().into_bytes());
        ours["platform"] = json!({ "os": "linux", "architecture": "amd64" });
        let other = json!({ "digest": "sha256:00", "platform": { "os": "linux", "architecture": "arm64" } });
        let mut top = blob(json!({ "manifests": [other, ours] }).to_string().into_bytes());
        top["annotations"] = json!({ "org.opencontainers.image.ref.name": "localhost/hello:1" });
        files.push(("index.json".to_owned(), json!({ "manifests": [top] }).to_string().into_bytes()));
        files
    }

    #[test]
    fn an_image_has_several_spellings() {
        let has = |full: &str, reference: &str| spellings(full).iter().any(|spelling| spelling == reference);
        for reference in ["redis", "redis:latest", "library/redis", "docker.io/redis", "docker.io/library/redis:latest"] {
            assert!(has("docker.io/library/redis:latest", reference), "{reference}");
        }
        assert!(has("docker.io/example/db:1", "example/db:1") && !has("docker.io/library/redis:8", "redis"));
        assert_eq!(spellings("quay.io/a/b:latest"), ["quay.io/a/b:latest", "quay.io/a/b"]);
    }

    #[test]
    fn image_names_get_a_default_registry_and_tag() {
        let cases = [
            ("hello", "docker.io/library/hello:latest"),
            ("hello:1", "docker.io/library/hello:1"),
            ("me/hello:1", "docker.io/me/hello:1"),
            ("docker.io/hello:1", "docker.io/library/hello:1"),
            ("a.example:5000/b:1@sha256:12", "a.example:5000/b@sha256:12"),
            ("hello@sha256:12", "docker.io/library/hello@sha256:12"),
            ("localhost/hello", "localhost/hello:latest"),
            ("registry.example.org:5000/a/b:2", "registry.example.org:5000/a/b:2"),
        ];
        for (reference, name) in cases {
            assert_eq!(full_name(reference), name);
        }
    }

    #[test]
    fn both_formats_are_read() {
        let found = images(&archive(&of_docker("amd64", &json!(["hello:1", "hello:2"])))).expect("read");
        assert_eq!(
            found.iter().map(|image| image.name.as_str()).collect::<Vec<_>>(),
            ["docker.io/library/hello:1", "docker.io/library/hello:2"]
        );
        let found = images(&archive(&of_oci())).expect("read");
        assert_eq!(
            found.iter().map(|image| image.name.as_str()).collect::<Vec<_>>(),
            ["docker.io/library/hello:1", "localhost/hello:1"]
        );
    }

    #[test]
    fn archives_that_cannot_run_are_refused() {
        let arm = images(&archive(&of_docker("arm64", &json!(["hello:1"]))));
        assert_eq!(arm, Err(Problem::Platform { name: "hello:1".to_owned(), platform: "linux/arm64".to_owned() }));
        assert_eq!(images(&archive(&of_docker("amd64", &Value::Null))), Err(Problem::Unnamed));
        assert!(matches!(images(b"<html>not found</html>"), Err(Problem::Foreign(_))));
        assert!(matches!(images(&archive(&[("a".to_owned(), vec![])])), Err(Problem::Foreign(_))));
    }

    #[test]
    fn damaged_archives_are_refused() {
        for files in [of_docker("amd64", &json!(["hello:1"])), of_oci()] {
            let whole = archive(&files);
            assert!(images(&whole).is_ok());
            for missing in 0..files.len() {
                let mut files = files.clone();
                files.remove(missing);
                assert!(images(&archive(&files)).is_err(), "without file {missing}");
            }
            // The end of the first file is cut off.
            assert!(images(&whole[..520]).is_err());
        }
        let mut changed = of_oci();
        changed[0].1 = b"rayel".to_vec();
        assert!(matches!(images(&archive(&changed)), Err(Problem::Damaged(_))));
    }

    #[test]
    fn compressed_streams_may_have_several_parts() {
        let mut gzip = Vec::new();
        flate2::read::GzEncoder::new(&b"part"[..], Default::default()).read_to_end(&mut gzip).unwrap();
        let read = |bytes: &[u8]| io::read_to_string(decompressed(bytes).unwrap()).ok();
        for part in [gzip, zstd::encode_all(&b"part"[..], 0).unwrap()] {
            assert_eq!(read(&part.repeat(2)).as_deref(), Some("partpart"));
            assert_eq!(read(&part[..part.len() - 1]), None);
        }
        assert_eq!(read(b"a").as_deref(), Some("a"));
    }

    #[test]
    fn an_archive_in_both_formats_has_the_digests_of_its_index_and_its_platform() {
        let found = images(&archive(&[of_oci(), of_docker("amd64", &Value::Null)].concat())).unwrap();
        let digest = |at: usize| of_oci()[at].0.replace("blobs/sha256/", "localhost/hello@sha256:");
        assert_eq!(found[1].digests, [digest(3), digest(2)]);
    }

    #[test]
    fn the_user_can_name_an_image() {
        let entries = Entries::read(&archive(&of_docker("amd64", &Value::Null))[..]).unwrap();
        let named = ArchivedImage { name: full_name("a:1"), ..ArchivedImage::default() };
        assert_eq!(entries.images(Some("a:1")), Ok(vec![named]));
        let entries = Entries::read(&archive(&of_docker("amd64", &json!(["a:1", "b:1"])))[..]).unwrap();
        assert_eq!(entries.images(Some("a:1")).unwrap().len(), 2);
    }

    #[test]
    fn messages_have_no_raw_bytes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [
            (0..=255).rev().cycle().take(2048).collect(),
            archive(&of_docker("\u{7}", &json!(["a"]))),
            archive(&of_docker("amd64", &json!(["\u{7}"]))),
        ] {
            std::fs::write(&file, bytes).unwrap();
            let message = read(file.path(), None).unwrap_err().to_string();
            assert_eq!(message, printable(&message));
        }
    }
}
