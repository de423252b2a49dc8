//! Loads the user's container images onto all workers, and keeps the archives, so that new and restored workers get the images as well.

use crate::context::{LockedCluster, or_interrupted};
use crate::env::Env;
use crate::error::OpError;
use crate::preconditions::{self, Command};
use crate::reason::Reason;
use crate::resolve;
use crate::session::Session;
use futures::future::join_all;
use jiff::Timestamp;
use ktcw_clients::ssh::{Cmd, Guest, GuestError, quote, run_ok, succeeded};
use ktcw_image::archive::{self, ArchivedImage};
use ktcw_model::plan::Plan;
use ktcw_model::plural::counted;
use ktcw_model::spec::NodeName;
use ktcw_state::{ClusterDir, Lock};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command as Process, Stdio};
use std::time::Duration;

/// An archive that was loaded, and the images that are still used from it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadedArchive {
    /// File name in the cluster's image directory. For an add-on, an absolute path.
    pub file: String,
    pub bytes: u64,
    pub loaded: Timestamp,
    pub images: Vec<ArchivedImage>,
}

/// Time for importing an archive on a node.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// Label of an image on a worker: the archive that it was loaded from.
const ARCHIVE_LABEL: &str = "ktcw-archive";

/// Free space to leave on the host's disk, in bytes.
pub(crate) const RESERVE: u64 = 1 << 30;

/// Programs that can write an image to their standard output, with the arguments before its name.
const TOOLS: [(&str, &[&str]); 4] = [
    ("docker", &["image", "save"]),
    ("podman", &["image", "save"]),
    ("nerdctl", &["image", "save"]),
    ("ctr", &["images", "export", "-"]),
];

/// All loaded archives, the oldest first.
pub fn list(env: &Env) -> Result<Vec<LoadedArchive>, OpError> {
    Ok(ClusterDir::open(&env.state_dir, &env.cluster)?.load_images()?.unwrap_or_default())
}

/// Locks the cluster, whose workers must be running. Waits if another command has the lock.
async fn open(env: &Env) -> Result<LockedCluster, OpError> {
    let precheck = |session: &Session| preconditions::check(Command::LoadImage, &session.dir);
    let opened = LockedCluster::when_free(env, Command::LoadImage.words(), IMPORT_TIMEOUT, precheck).await?;
    opened.check_machines(Command::LoadImage, &opened.machines.power().await?)?;
    Ok(opened)
}

/// Loads an archive, or an image of docker, podman or containerd on this host, onto all workers. The source `-` is standard input.
/// `name` is an additional name for the only image in the archive.
pub async fn load(env: &Env, source: &str, name: Option<&str>) -> Result<LoadedArchive, OpError> {
    if let Some(name) = name.filter(|name| !archive::is_reference(name)) {
        return Err(OpError::usage(format!("--name: {name:?} is not valid; accepted: NAME[:TAG][@sha256:DIGEST]")));
    }
    if source == "-" && io::stdin().is_terminal() {
        return Err(OpError::usage("standard input is a terminal").hint("docker save hello:1 | ktcw-vm image load -"));
    }
    let opened = open(env).await?;
    let LockedCluster { session, lock, .. } = &opened;
    let (dir, plan) = (&session.dir, session.plan.clone());
    let guests = session.guests()?;
    let unchanged = |error: OpError| error.left("No changes were made.");

    env.status(&format!("reading {}", describe(source)));
    let (path, archive) = read_source(dir, lock, source, name).map_err(unchanged)?;
    let before: Vec<LoadedArchive> = dir.load_images()?.unwrap_or_default();
    dir.keep_image_archive(lock, &path, &archive.file)?;

    env.status(&format!("loading {} MiB onto {}", archive.bytes >> 20, counted(plan.kubelets().count(), "node")));
    let importing = import_on_all(&*guests, &plan, dir, &archive);
    let imported = or_interrupted(&opened.stop, "Some workers may have the image.", importing).await;
    let done = imported.as_ref().is_ok_and(Vec::is_empty);
    save(dir, lock, &if done { with_archive(&before, &archive) } else { before })?;
    let failed = imported?;
    if done {
        return Ok(archive);
    }
    let nodes: Vec<String> = failed.iter().map(|error| error.node().to_string()).collect();
    let message: Vec<String> = failed.iter().map(ToString::to_string).collect();
    Err(OpError::failed(message.join("\n"))
        .left(format!("The image was not loaded on {}. Other workers may have it.", nodes.join(", ")))
        .hint(format!("ktcw-vm doctor --running -c {0}; then: ktcw-vm image load {source} -c {0}", plan.cluster)))
}

/// Removes a loaded image from all workers and from the host.
pub async fn unload(env: &Env, name: &str) -> Result<(), OpError> {
    let opened = open(env).await?;
    let (dir, plan) = (&opened.session.dir, &opened.session.plan);
    let name = archive::full_name(name);
    let mut archives: Vec<LoadedArchive> = dir.load_images()?.unwrap_or_default();
    if !archives.iter().flat_map(|archive| &archive.images).any(|image| image.name == name) {
        return Err(OpError::usage(format!("{name} was not loaded")).hint(format!("ktcw-vm image loaded -c {}", plan.cluster)));
    }
    let before = all_names(&archives);
    archives.iter_mut().for_each(|archive| archive.images.retain(|image| image.name != name));
    archives.retain(|archive| !archive.images.is_empty());
    save(dir, &opened.lock, &archives)?;
    let guests = opened.session.guests()?;
    let needed = all_names(&[archives, crate::addons::archives(plan)].concat());
    let unused: Vec<String> = before.difference(&needed).map(|name| quote(name)).collect();
    if unused.is_empty() {
        return Ok(());
    }
    let line = format!("ctr -n k8s.io images rm {}", unused.join(" "));
    let removals = plan.kubelets().map(|worker| run_ok(&*guests, &worker.name, Cmd::new(&line, plan.timers.probe_deadline())));
    join_all(removals).await.into_iter().try_for_each(|removed| removed.map(drop)).map_err(|error| {
        OpError::from(error)
            .left("It will not be loaded again.")
            .hint(format!("remove it from the worker: ktcw-vm ssh WORKER -- {line}"))
    })
}

/// The names by tag and by digest. Several tags may share a digest.
fn all_names(archives: &[LoadedArchive]) -> BTreeSet<String> {
    archives
        .iter()
        .flat_map(|archive| &archive.images)
        .flat_map(|image| image.digests.iter().chain([&image.name]))
        .cloned()
        .collect()
}

/// Writes the record, then deletes the archives that it no longer names.
fn save(dir: &ClusterDir, lock: &Lock, archives: &[LoadedArchive]) -> Result<(), OpError> {
    dir.save_images(lock, &archives)?;
    let files: Vec<String> = archives.iter().map(|archive| archive.file.clone()).collect();
    Ok(dir.delete_other_image_archives(lock, &files)?)
}

/// The archives after loading a new one. A name that it contains no longer belongs to an older archive.
fn with_archive(before: &[LoadedArchive], new: &LoadedArchive) -> Vec<LoadedArchive> {
    let replaced: BTreeSet<&str> = new.images.iter().map(|image| image.name.as_str()).collect();
    let mut after: Vec<LoadedArchive> = before.to_vec();
    for old in &mut after {
        old.images.retain(|image| !replaced.contains(image.name.as_str()));
    }
    after.retain(|old| !old.images.is_empty());
    after.push(new.clone());
    after
}

/// Copies the source to the cluster's directory and checks it. Returns the path of the copy.
fn read_source<'a>(
    dir: &ClusterDir,
    lock: &Lock,
    source: &'a str,
    mut name: Option<&'a str>,
) -> Result<(PathBuf, LoadedArchive), OpError> {
    let (path, copy) = dir.new_image_archive(lock)?;
    let checked = (|| {
        if source == "-" {
            unpack(dir, describe(source), io::stdin().lock(), &copy)?;
        } else if Path::new(source).is_dir() || matches!(Path::new(source).try_exists(), Ok(false)) {
            // Docker and Podman write no name for an image that is saved by its digest.
            name = name.or(source.contains('@').then_some(source));
            save_from_tool(dir, source, &copy)?;
        } else {
            let file = File::open(source).map_err(|error| OpError::failed(format!("{source}: {error}")))?;
            unpack(dir, source, file, &copy)?;
        }
        copy.sync_all().map_err(OpError::failed)?;
        let images = archive::read(&path, name).map_err(|error| {
            let message = OpError::usage(error.to_string().replace(&path.display().to_string(), describe(source)));
            match error {
                archive::ArchiveError::Unnamed { .. } => {
                    message.hint("add --name with the name that your pods use: NAME:TAG or NAME@sha256:DIGEST")
                }
                archive::ArchiveError::Damaged { .. } => message.reason(Reason::Damaged),
                archive::ArchiveError::Platform { .. } => message.reason(Reason::Incompatible),
                _ => message,
            }
        })?;
        let bytes = copy.metadata().map_err(OpError::failed)?.len();
        let digest = resolve::file_digest(&path)?;
        Ok(LoadedArchive { file: format!("{}.tar", &digest[..16]), bytes, loaded: Timestamp::now(), images })
    })();
    match checked {
        Ok(archive) => Ok((path, archive)),
        Err(error) => {
            // It is overwritten by the next call if this fails.
            let _ = std::fs::remove_file(&path);
            Err(error)
        }
    }
}

fn describe(source: &str) -> &str {
    if source == "-" { "standard input" } else { source }
}

/// Copies a stream, decompressed, as long as the host has room. Emulated workers would take far longer to decompress it.
fn unpack(dir: &ClusterDir, source: &str, from: impl Read, mut to: &File) -> Result<(), OpError> {
    let damaged = |error| OpError::usage(format!("could not read {source}: {error}")).reason(Reason::Damaged);
    let (mut from, mut chunk) = (archive::decompressed(from).map_err(damaged)?, Vec::new());
    while from.by_ref().take(16 << 20).read_to_end(&mut chunk).map_err(damaged)? > 0 {
        if dir.free_bytes()? < RESERVE {
            return Err(OpError::host(format!("not enough disk space for {source}")).hint("free some disk space"));
        }
        to.write_all(&chunk).map_err(OpError::failed)?;
        chunk.clear();
    }
    Ok(())
}

/// Asks the container tools on this host for an image, and writes it to `to`.
fn save_from_tool(dir: &ClusterDir, name: &str, to: &File) -> Result<(), OpError> {
    let mut refusals = Vec::new();
    for (tool, arguments) in TOOLS {
        to.set_len(0).map_err(OpError::failed)?;
        io::Seek::rewind(&mut &*to).map_err(OpError::failed)?;
        // containerd knows images only by their full names.
        let wanted = if tool == "ctr" { archive::full_name(name) } else { name.to_owned() };
        let mut process = Process::new(tool);
        let started =
            process.args(arguments).arg(wanted).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let Ok(mut child) = started else { continue };
        let output = child.stdout.take().ok_or_else(|| OpError::failed(format!("{tool} has no output")))?;
        if let Err(error) = unpack(dir, name, output, to) {
            let _ = child.kill();
            let _ = child.wait();
            return Err(error);
        }
        let ended = child.wait_with_output().map_err(OpError::failed)?;
        if ended.status.success() {
            return Ok(());
        }
        let stderr = String::from_utf8_lossy(&ended.stderr).into_owned();
        refusals.push(format!("{tool}: {}", ktcw_model::sanitize::one_line(stderr.lines().last().unwrap_or("it failed"))));
    }
    let asked = match refusals.is_empty() {
        true => "neither docker, podman, nerdctl nor ctr is installed to look for an image of that name".to_owned(),
        false => refusals.join("; "),
    };
    Err(OpError::usage(format!("there is no file {name}; {asked}"))
        .reason(Reason::NotFound)
        .hint("build or pull the image first, or pass an archive of it"))
}

/// Imports an archive on all workers at the same time. Returns the errors.
async fn import_on_all(guests: &dyn Guest, plan: &Plan, dir: &ClusterDir, archive: &LoadedArchive) -> Vec<GuestError> {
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

fn import_command(images: &[ArchivedImage], file: &str) -> String {
    // Without `--local`, ctr streams the archive through containerd's transfer service, which takes half as long again.
    let chosen_name = images.iter().find(|image| image.reference.is_none()).map(|image| &image.name);
    let naming = chosen_name.map(|name| format!(" --index-name {}", quote(name))).unwrap_or_default();
    let mut line = format!("ctr -n k8s.io images import --local{naming} - >/dev/null");
    for ArchivedImage { reference, name, digests } in images {
        let (short, name) = (quote(reference.as_ref().or(chosen_name).unwrap_or(name)), quote(name));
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
        // Pinned, the kubelet does not delete the image when the disk gets full: it could not be pulled again. The archive tells
        // different builds of the same name apart. An import resets the labels.
        line.push_str(&format!(
            " && ctr -n k8s.io images label {name} io.cri-containerd.pinned=pinned {ARCHIVE_LABEL}={file} >/dev/null"
        ));
    }
    // containerd flushes its metadata, but not the layers. After a power failure it would run an image with empty files.
    line + " && sync"
}

/// The archives with images that a worker does not have. All of them if the worker does not answer.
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
    let text = output.map(|output| output.stdout_text()).unwrap_or_default();
    let has = |name: &str, file: &str| {
        let label = format!("{ARCHIVE_LABEL}={}", Path::new(file).file_name().unwrap_or_default().display());
        text.lines().any(|line| line.split_whitespace().next() == Some(name) && line.contains(&label))
    };
    let first = archives.iter().position(|archive| archive.images.iter().any(|image| !has(&image.name, &archive.file)));
    // An archive may contain old images that a later one replaces, so load all later ones again.
    archives[first.unwrap_or(archives.len())..].iter().map(|archive| archive.file.clone()).collect()
}

/// Loads the images that a worker does not have. Returns whether there were any. `dir`: directory of the archives.
pub(crate) async fn load_missing(
    guests: &dyn Guest,
    node: &NodeName,
    archives: &[LoadedArchive],
    dir: &Path,
    timeout: Duration,
) -> Result<bool, GuestError> {
    let missing = missing_on(guests, node, archives, timeout).await;
    for archive in archives.iter().filter(|archive| missing.contains(&archive.file)) {
        import(guests, node, &dir.join(&archive.file), &archive.images).await?;
    }
    Ok(!missing.is_empty())
}

/// Loads missing images again, after a snapshot was restored. Returns a line for each worker where that failed.
pub(crate) async fn reload(dir: &ClusterDir, plan: &Plan, guests: &dyn Guest) -> Result<Vec<String>, OpError> {
    let archives: Vec<LoadedArchive> = dir.load_images()?.unwrap_or_default();
    let (images, timeout) = (dir.images(), plan.timers.probe_deadline());
    let reloads = plan.kubelets().map(|worker| load_missing(guests, &worker.name, &archives, &images, timeout));
    let failed = join_all(reloads).await.into_iter().filter_map(Result::err);
    Ok(failed.map(|error| format!("loaded images are missing: {error}; to load them: ktcw-vm up -c {}", plan.cluster)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_clients::ssh::fake::{FakeGuests, Reply};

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
    fn a_new_image_replaces_the_old_one_of_the_same_name() {
        let before = [archive("1.tar", &["a:1", "b:1"]), archive("2.tar", &["c:1"])];
        let after = with_archive(&before, &archive("3.tar", &["b:1", "c:1"]));
        let files: Vec<(&str, usize)> = after.iter().map(|archive| (archive.file.as_str(), archive.images.len())).collect();
        assert_eq!(files, [("1.tar", 1), ("3.tar", 2)]);
        assert_eq!(with_archive(&after, &after[1]), after, "loading an archive twice changes nothing");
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
}
