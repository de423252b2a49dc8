//! Looks into a backup that a released version has written. `tests/stored.rs` gives the same file to the program.

use super::archive::Manifest;
use super::volumes;
use ktcw_engine::samples::cluster_dir;
use ktcw_model::digest::sha256_hex;
use ktcw_model::plan::plan;
use ktcw_pki::Keyring;
use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};

#[path = "../../../../../../tests/fixtures/whole.rs"]
mod whole;

const BACKUP: &[u8] = include_bytes!("../../../../../../tests/fixtures/stored/lab.backup");

/// The content of each entry. In unit tests, `archive::read` accepts only cheap encryption.
fn entries() -> BTreeMap<PathBuf, Vec<u8>> {
    let mut identity = age::scrypt::Identity::new("sesame".into());
    identity.set_max_work_factor(18);
    let plain = age::decrypt(&identity, BACKUP).unwrap();
    let mut entries = BTreeMap::new();
    for entry in tar::Archive::new(plain.as_slice()).entries().unwrap() {
        let mut entry = entry.unwrap();
        let content = entries.entry(entry.path().unwrap().into_owned()).or_default();
        entry.read_to_end(content).unwrap();
    }
    entries
}

#[test]
fn a_stored_backup_is_read_whole_and_has_its_files_where_an_import_expects_them() {
    let mut entries = entries();
    let json = entries.remove(Path::new("ktcw-backup-1.json")).unwrap();
    let manifest: Manifest = serde_json::from_slice(&json).unwrap();
    whole::assert_whole(&serde_json::from_slice(&json).unwrap(), &manifest);

    let place = tempfile::tempdir().unwrap();
    let plan = plan(&manifest.spec, &manifest.resolved);
    let dir = cluster_dir(place.path(), &plan);
    let mut take = |path: &Path| {
        let inside = path.strip_prefix(dir.path()).unwrap_or(path);
        entries.remove(inside).unwrap_or_else(|| panic!("{} is missing", inside.display()))
    };
    let database = dir.etcd_snapshot_file(&dir.lock("import").unwrap(), manifest.etcd.name.as_str()).unwrap();
    assert_eq!(sha256_hex(take(&database)), manifest.etcd.sha256);
    let keys = Keyring::load(&dir.pki(), &plan.certs, &plan.kubeconfigs).unwrap().irreplaceable_files();
    let images = manifest.images.iter().map(|archive| dir.images().join(&archive.file));
    for path in plan.kubelets().map(|worker| volumes::path(&worker.name)).chain(images).chain(keys) {
        take(&path);
    }
    assert_eq!(entries.into_keys().collect::<Vec<_>>(), Vec::<PathBuf>::new(), "an import would ignore these");
}
