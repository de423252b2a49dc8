//! Imports archives of container images on the nodes that lack them.

use crate::error::OpError;
use futures::future::join_all;
use jiff::Timestamp;
use ktcw_adapters::ssh::{Cmd, Guest, GuestError, quote, run_ok, succeeded};
use ktcw_image::archive::ArchivedImage;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_state::{ClusterDir, Lock};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// An archive that was loaded, and the images that are still used from it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadedArchive {
    /// The file's name in the cluster's image directory. For an add-on, it is an absolute path.
    pub file: String,
    /// The size of the stored tar file. It is 0 for an add-on.
    pub bytes: u64,
    /// When the archive was copied to the cluster's directory. It is the Unix epoch for an add-on.
    pub loaded: Timestamp,
    /// Its images, without those whose names a later archive has taken over.
    pub images: Vec<ArchivedImage>,
}

/// How long a node may take to import an archive, in cluster time.
pub const IMPORT_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// This label of an image on a worker names the archive that it was loaded from.
const ARCHIVE_LABEL: &str = "ktcw-archive";

/// Enlarges the pipe from sshd from 64 KiB to 1 MiB (1031 is `F_SETPIPE_SZ`), which is as much as ctr reads at once. The two then wake each
/// other less often, which saves an emulated worker about a fifth of its CPU time. An import also works if this fails.
const ENLARGE_PIPE: &str = "perl -e 'fcntl(STDIN, 1031, 1 << 20)' 2>/dev/null";

/// The free space to leave on the host's disk, in bytes.
pub const RESERVE: u64 = 1 << 30;

/// Returns the names of all images, by tag and by digest. Several tags may share a digest.
pub fn all_names(archives: &[LoadedArchive]) -> BTreeSet<String> {
    let images = archives.iter().flat_map(|archive| &archive.images);
    images.flat_map(|image| image.digests.iter().chain([&image.name])).cloned().collect()
}

/// Imports an archive on all workers at the same time. Returns the errors.
pub async fn import_on_all(guests: &dyn Guest, plan: &Plan, dir: &ClusterDir, archive: &LoadedArchive) -> Vec<GuestError> {
    let path = dir.images().join(&archive.file);
    let imports = plan.kubelets().map(|worker| import(guests, &worker.name, &path, &archive.images));
    join_all(imports).await.into_iter().filter_map(Result::err).collect()
}

/// Imports an archive on one worker.
async fn import(guests: &dyn Guest, node: &NodeName, path: &Path, images: &[ArchivedImage]) -> Result<(), GuestError> {
    let file = path.file_name().unwrap_or_default().to_string_lossy();
    let line = import_command(images, &file);
    let output = guests.send_file(node, &line, path, IMPORT_TIMEOUT).await?;
    succeeded(node, "ctr images import", output).map(drop)
}

/// Builds the command that imports an archive from standard input, gives each image its full name and its names by digest, pins and
/// labels it, and flushes the disk. `file` is the archive's name, for the label.
fn import_command(images: &[ArchivedImage], file: &str) -> String {
    // Without `--local`, ctr streams the archive through containerd's transfer service, which takes half as long again.
    // Without `--platform`, it also wants the files for linux/386, which Docker lists but does not save.
    let chosen_name = images.iter().find(|image| image.reference.is_none()).map(|image| &image.name);
    let naming = chosen_name.map(|name| format!(" --index-name {}", quote(name))).unwrap_or_default();
    let mut line = format!("{ENLARGE_PIPE}; ctr -n k8s.io images import --local --platform linux/amd64{naming} - >/dev/null");
    for ArchivedImage { reference, name, digests } in images {
        let short = quote(reference.as_ref().or(chosen_name).unwrap_or(name));
        let name = quote(name);
        // containerd completes the names of some archives, but not of all.
        if short != name {
            line.push_str(&format!(
                " && {{ ctr -n k8s.io images tag --force {short} {name} >/dev/null 2>&1 || \
                 ctr -n k8s.io images list -q name=={name} | grep -q .; }}"
            ));
        }
        for by_digest in digests {
            line.push_str(&format!(" && ctr -n k8s.io images tag --local --force {name} {} >/dev/null", quote(by_digest)));
        }
        // The kubelet keeps a pinned image when the disk gets full; ours could not be pulled again. The archive's label tells
        // different builds of the same name apart. An import resets the labels.
        line.push_str(&format!(
            " && ctr -n k8s.io images label {name} io.cri-containerd.pinned=pinned {ARCHIVE_LABEL}={file} >/dev/null"
        ));
    }
    // containerd flushes its metadata, but not the layers. After a power failure it would run an image with empty files.
    line + " && sync --file-system /var/lib/containerd"
}

/// Returns the files of the archives that a worker must import. These are all archives if the worker does not answer.
pub(crate) async fn missing_on(
    guests: &dyn Guest,
    node: &NodeName,
    archives: &[LoadedArchive],
    timeout: Duration,
) -> BTreeSet<String> {
    if archives.is_empty() {
        return BTreeSet::new();
    }
    let output = run_ok(guests, node, Cmd::new("ctr -n k8s.io images list", timeout)).await;
    let listing = output.map(|output| output.stdout_text()).unwrap_or_default();
    // An archive may contain old images that a later one replaces, so all archives after a missing one are loaded again.
    archives.iter().skip_while(|archive| is_imported(archive, &listing)).map(|archive| archive.file.clone()).collect()
}

/// Whether the output of `ctr images list` has every image of the archive, with the label of this archive.
fn is_imported(archive: &LoadedArchive, listing: &str) -> bool {
    let label = format!("{ARCHIVE_LABEL}={}", Path::new(&archive.file).file_name().unwrap_or_default().display());
    archive.images.iter().all(|image| {
        listing.lines().any(|line| line.split_whitespace().next() == Some(image.name.as_str()) && line.contains(&label))
    })
}

/// Loads the images that a worker does not have. Returns whether there were any. The archives are in `dir`.
/// `announce` is called before each import.
pub(crate) async fn load_missing(
    guests: &dyn Guest,
    node: &NodeName,
    archives: &[LoadedArchive],
    dir: &Path,
    timeout: Duration,
    announce: impl Fn(&LoadedArchive),
) -> Result<bool, GuestError> {
    let missing = missing_on(guests, node, archives, timeout).await;
    for archive in archives.iter().filter(|archive| missing.contains(&archive.file)) {
        announce(archive);
        import(guests, node, &dir.join(&archive.file), &archive.images).await?;
    }
    Ok(!missing.is_empty())
}

/// Writes the record, then deletes the archives that it no longer names.
///
/// # Errors
/// `Kind::Failed` if the record cannot be written, in which case nothing is deleted, or if an unused archive cannot be deleted.
pub fn save(dir: &ClusterDir, lock: &Lock, archives: &[LoadedArchive]) -> Result<(), OpError> {
    dir.save_images(lock, &archives)?;
    let files: Vec<String> = archives.iter().map(|archive| archive.file.clone()).collect();
    Ok(dir.delete_other_image_archives(lock, &files)?)
}

/// Returns the archives after loading a new one. A name that it contains no longer belongs to an older archive.
pub fn with_archive(before: &[LoadedArchive], new: &LoadedArchive) -> Vec<LoadedArchive> {
    let replaced: BTreeSet<&str> = new.images.iter().map(|image| image.name.as_str()).collect();
    let mut after: Vec<LoadedArchive> = before.to_vec();
    for old in &mut after {
        old.images.retain(|image| !replaced.contains(image.name.as_str()));
    }
    after.retain(|old| !old.images.is_empty());
    after.push(new.clone());
    after
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::ssh::fake::{FakeGuests, Reply};
    use ktcw_image::archive;

    fn archive(file: &str, names: &[&str]) -> LoadedArchive {
        let image = |name: &&str| ArchivedImage {
            reference: Some((*name).to_owned()),
            name: archive::full_name(name),
            digests: Vec::new(),
        };
        LoadedArchive {
            file: file.to_owned(),
            bytes: 1,
            loaded: Timestamp::UNIX_EPOCH,
            images: names.iter().map(image).collect(),
        }
    }

    #[test]
    fn names_are_quoted_for_the_shell() {
        let line = import_command(&archive("1.tar", &["a'b"]).images, "1.tar");
        assert!(line.contains(r"name=='docker.io/library/a'\''b:latest'"), "{line}");
    }

    #[tokio::test]
    async fn only_missing_images_are_loaded_again() {
        let archives = [archive("1.tar", &["a:1"]), archive("2.tar", &["c:1"]), archive("3.tar", &["d:1"])];
        let list = "REF LABELS\n\
                    docker.io/library/a:1 io.cri-containerd.pinned=pinned,ktcw-archive=1.tar\n\
                    docker.io/library/c:1 ktcw-archive=older.tar\n\
                    docker.io/library/d:1 ktcw-archive=3.tar\n";
        let guests = FakeGuests::new().on("images list", Reply::ok(list));
        let missing = missing_on(&guests, &NodeName::worker(0), &archives, Duration::from_secs(1)).await;
        assert_eq!(missing, BTreeSet::from(["2.tar".to_owned(), "3.tar".to_owned()]));
        let all = missing_on(&FakeGuests::new(), &NodeName::worker(0), &archives, Duration::from_secs(1)).await;
        assert_eq!(all.len(), 3, "without an answer, all count as missing");
    }

    #[test]
    fn a_new_image_replaces_the_old_one_of_the_same_name() {
        let before = [archive("1.tar", &["a:1", "b:1"]), archive("2.tar", &["c:1"])];
        let after = with_archive(&before, &archive("3.tar", &["b:1", "c:1"]));
        let files: Vec<(&str, usize)> = after.iter().map(|archive| (archive.file.as_str(), archive.images.len())).collect();
        assert_eq!(files, [("1.tar", 1), ("3.tar", 2)]);
        assert_eq!(with_archive(&after, &after[1]), after, "loading an archive twice changes nothing");
    }
}
