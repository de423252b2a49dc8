//! The backup file: a tar archive, encrypted with a passphrase in the format of age (age-encryption.org/v1).
//! The first entry is the manifest. The others have their paths in a cluster's directory.

use age::{DecryptError, Decryptor, Encryptor, scrypt};
use ktcw_engine::images::containers::LoadedArchive;
use ktcw_engine::records::etcd_snapshot::EtcdSnapshot;
use ktcw_model::input_file;
use ktcw_model::plan::Resolved;
use ktcw_model::secret::Secret;
use ktcw_model::spec::ClusterSpec;
use ktcw_state::files::SECRET;
use serde::{Deserialize, Serialize};
use std::fs::{DirBuilder, File};
use std::io::{self, Read, Seek as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Component, Path, PathBuf};

/// The name of the first entry. It includes the version of the format.
const MANIFEST: &str = "ktcw-backup-1.json";
const DIRECTORIES: [&str; 4] = ["pki", "etcd-snapshots", "images", "volumes"];

/// log2 of scrypt's cost, as in the `age` program. The library would choose it by the speed of the host, and a much slower host would
/// then refuse the file.
const WORK_FACTOR: u8 = if cfg!(test) { 2 } else { 18 };

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
/// What a backup says about its cluster and about its other entries.
pub(super) struct Manifest {
    /// Together with `resolved`, this is the input of the cluster's plan.
    pub spec: ClusterSpec,
    pub resolved: Resolved,
    pub etcd: EtcdSnapshot,
    pub images: Vec<LoadedArchive>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("{0}")]
    Open(io::Error),
    #[error("this is not a backup that this version of ktcw-vm can read")]
    NotABackup,
    #[error("the passphrase is wrong")]
    Passphrase,
    #[error("the file is damaged or incomplete: {0}")]
    Damaged(#[from] io::Error),
    #[error("could not unpack it: {0}")]
    Unpack(io::Error),
}

/// Writes a backup. Each of the `files` comes with its path in the archive.
pub(super) fn write(output: &File, passphrase: &Secret, manifest: &Manifest, files: Vec<(PathBuf, File)>) -> io::Result<()> {
    let mut recipient = scrypt::Recipient::new(passphrase.expose().into());
    recipient.set_work_factor(WORK_FACTOR);
    let encryptor = Encryptor::with_recipients(std::iter::once(&recipient as _)).map_err(io::Error::other)?;
    let mut archive = tar::Builder::new(encryptor.wrap_output(output)?);

    let json = serde_json::to_vec_pretty(manifest)?;
    append(&mut archive, Path::new(MANIFEST), json.len() as u64, &mut json.as_slice())?;
    for (path, mut file) in files {
        file.rewind()?;
        append(&mut archive, &path, file.metadata()?.len(), &mut file)?;
    }
    archive.into_inner()?.finish()?.sync_all()
}

fn append(archive: &mut tar::Builder<impl io::Write>, path: &Path, bytes: u64, content: &mut dyn Read) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_mode(SECRET);
    header.set_size(bytes);
    archive.append_data(&mut header, path, content)
}

/// Reads and authenticates a whole backup. With a `destination`, also unpacks its files there, readable only by their owner.
pub(super) fn read(file: &Path, passphrase: &Secret, destination: Option<&Path>) -> Result<Manifest, ReadError> {
    let mut archive = tar::Archive::new(decrypt(file, passphrase)?);
    let mut entries = archive.entries()?;
    let first = entries.next().transpose()?.filter(|entry| *entry.path_bytes() == *MANIFEST.as_bytes());
    let manifest: Manifest = serde_json::from_reader(first.ok_or(ReadError::NotABackup)?).map_err(io::Error::from)?;

    if !manifest.images.iter().all(|archive| is_archive_name(&archive.file)) {
        return Err(ReadError::NotABackup);
    }
    for entry in entries {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        if !is_expected(&path) {
            return Err(ReadError::NotABackup);
        }
        if let Some(destination) = destination {
            unpack(&mut entry, &destination.join(path)).map_err(ReadError::Unpack)?;
        }
    }
    // Only the last block proves that the file is complete.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    Ok(manifest)
}

/// Some stored backups have a passphrase that begins with the byte order mark of its file, which their owners cannot see or type.
fn decrypt(file: &Path, passphrase: &Secret) -> Result<impl Read + use<>, ReadError> {
    match decrypt_with(file, passphrase) {
        Err(ReadError::Passphrase) => decrypt_with(file, &Secret::from(format!("{}{}", input_file::BOM, passphrase.expose()))),
        result => result,
    }
}

fn decrypt_with(file: &Path, passphrase: &Secret) -> Result<impl Read + use<>, ReadError> {
    let mut identity = scrypt::Identity::new(passphrase.expose().into());
    identity.set_max_work_factor(WORK_FACTOR);
    let decryptor = Decryptor::new(input_file::open(file).map_err(ReadError::Open)?).map_err(|_| ReadError::NotABackup)?;
    decryptor.decrypt(std::iter::once(&identity as _)).map_err(|error| match error {
        DecryptError::DecryptionFailed => ReadError::Passphrase,
        _ => ReadError::NotABackup,
    })
}

/// Whether a path stays inside the directories of a backup.
fn is_expected(path: &Path) -> bool {
    let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
    is_plain && DIRECTORIES.iter().any(|directory| path.starts_with(directory))
}

/// Whether `name` is that of a loaded image's archive, which is a digest. Any other name could point outside the cluster's directory.
fn is_archive_name(name: &str) -> bool {
    name.strip_suffix(".tar").is_some_and(|stem| stem.chars().all(|c| c.is_ascii_hexdigit()))
}

fn unpack(content: &mut dyn Read, path: &Path) -> io::Result<()> {
    let parent = path.parent().unwrap_or(path);
    DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    let mut file = File::options().write(true).create(true).truncate(true).mode(SECRET).open(path)?;
    io::copy(content, &mut file)?;
    file.sync_all()?;
    File::open(parent)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_engine::records::snapshot::Name;
    use ktcw_model::plan::samples;
    use std::io::Write as _;
    use std::os::unix::fs::MetadataExt as _;
    use tempfile::NamedTempFile;

    /// A backup with one file that spans several encrypted blocks.
    fn backup(path: &str) -> (NamedTempFile, Manifest) {
        let plan = samples::plan("lab", 1, 1, samples::kvm());
        let name = Name::parse("imported").unwrap();
        let taken = jiff::Timestamp::UNIX_EPOCH;
        let etcd = EtcdSnapshot {
            name,
            note: None,
            taken,
            revision: 1,
            bytes: 0,
            sha256: String::new(),
            releases: None,
            encryption: None,
        };
        let manifest = Manifest { spec: plan.spec, resolved: plan.resolved, etcd, images: Vec::new() };
        let output = NamedTempFile::new().unwrap();
        let mut content = tempfile::tempfile().unwrap();
        content.write_all(&b"private".repeat(30_000)).unwrap();
        write(output.as_file(), &Secret::new("sesame"), &manifest, vec![(path.into(), content)]).unwrap();
        (output, manifest)
    }

    #[test]
    fn only_the_passphrase_opens_a_backup() {
        let ((file, manifest), place) = (backup("pki/ca/key.pem"), tempfile::tempdir().unwrap());
        assert!(!std::fs::read(&file).unwrap().windows(7).any(|bytes| bytes == b"private"));
        assert!(matches!(read(file.path(), &Secret::new("other"), None), Err(ReadError::Passphrase)));
        assert_eq!(read(file.path(), &Secret::new("sesame"), Some(place.path())).unwrap(), manifest);
        let key = place.path().join("pki/ca/key.pem");
        assert_eq!((key.metadata().unwrap().mode() & 0o777, std::fs::read(key).unwrap()), (0o600, b"private".repeat(30_000)));
    }

    #[test]
    fn truncated_and_changed_backups_are_refused() {
        let (file, _) = backup("pki/key.pem");
        let whole = std::fs::read(&file).unwrap();
        let mut changed = whole.clone();
        changed[100_000] ^= 1;
        for bytes in [&whole[..whole.len() - 1], &whole[..1000], &changed] {
            std::fs::write(&file, bytes).unwrap();
            assert!(matches!(read(file.path(), &Secret::new("sesame"), None), Err(ReadError::Damaged(_))));
        }
    }

    #[test]
    fn files_outside_the_known_directories_are_refused() {
        let (file, _) = backup("journal.jsonl");
        assert!(matches!(read(file.path(), &Secret::new("sesame"), None), Err(ReadError::NotABackup)));
        assert!(!is_expected(Path::new("pki/../journal.jsonl")));
    }

    #[test]
    fn a_backup_whose_passphrase_has_a_byte_order_mark_opens_without_it() {
        let (file, manifest) = backup("pki/key.pem");
        write(&File::create(&file).unwrap(), &Secret::new("\u{feff}sesame"), &manifest, Vec::new()).unwrap();
        assert_eq!(read(file.path(), &Secret::new("sesame"), None).unwrap(), manifest);
        assert!(matches!(read(file.path(), &Secret::new("other"), None), Err(ReadError::Passphrase)));
    }
}
