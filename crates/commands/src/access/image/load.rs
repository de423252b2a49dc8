//! Loads the user's container images onto all workers, and keeps the archives, so that new and restored workers get the images as well.

use futures::future::join_all;
use jiff::Timestamp;
use ktcw_clients::ssh::{Cmd, quote, run_ok};
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::images::addons;
use ktcw_engine::images::containers::{IMPORT_TIMEOUT, LoadedArchive, RESERVE, all_names, import_on_all};
use ktcw_engine::preflight::resolve;
use ktcw_image::archive;
use ktcw_model::plural::counted;
use ktcw_state::{ClusterDir, Lock};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command as Process, Stdio};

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
    opened.check_vms(Command::LoadImage, &opened.vms.power().await?)?;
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
    let needed = all_names(&[archives, addons::archives(plan)].concat());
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

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_image::archive::ArchivedImage;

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
}
