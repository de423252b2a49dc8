//! Loads the user's container images onto all workers, and keeps the archives, so that new and restored workers get the images as well.

use futures::future::join_all;
use ktcw_adapters::kube::ImageSet;
use ktcw_adapters::ssh::{Cmd, quote, run_ok};
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::images::containers::{IMPORT_TIMEOUT, LoadedArchive, all_names, import_on_all, save, with_archive};
use ktcw_engine::images::sources::{describe, read_source};
use ktcw_engine::images::{addons, pull_policy};
use ktcw_image::archive;
use ktcw_model::plural::counted;
use ktcw_state::ClusterDir;
use std::io::{self, IsTerminal};

/// All loaded archives, the oldest first.
///
/// # Errors
/// `Reason::NotFound` if the cluster does not exist, `Reason::Damaged` if its records cannot be parsed.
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

/// The result of `load`.
pub struct Loaded {
    /// One archive for each source, in the same order.
    pub archives: Vec<LoadedArchive>,
    /// Whether new pods get these images even with `imagePullPolicy: Always`.
    pub overrides_pull_policy: bool,
}

/// Loads archives, or images of docker, podman or containerd on this host, onto all workers. The source `-` is standard input. `name` is an
/// additional name for the only image of the only source.
///
/// # Errors
/// `Kind::Usage` for an invalid `name` or archive, with `Reason::Incompatible` if the image is for another platform. `Kind::Failed` if a
/// worker cannot import it; other workers may have it then. The earlier sources stay loaded. See also the [common errors](crate#errors).
pub async fn load(env: &Env, sources: &[String], name: Option<&str>) -> Result<Loaded, OpError> {
    if let Some(name) = name.filter(|name| !archive::is_reference(name)) {
        return Err(OpError::usage(format!("--name: {name:?} is not valid; accepted: NAME[:TAG][@sha256:DIGEST]")));
    }
    if name.is_some() && sources.len() > 1 {
        return Err(OpError::usage("--name needs exactly one image"));
    }
    if sources.iter().any(|source| source == "-") && io::stdin().is_terminal() {
        return Err(OpError::usage("standard input is a terminal").hint("docker save hello:1 | ktcw-vm image load -"));
    }
    let opened = open(env).await?;
    let mut archives = Vec::new();
    for (nth, source) in sources.iter().enumerate() {
        let left = if nth == 0 { "No changes were made.".to_owned() } else { format!("Loaded: {}.", sources[..nth].join(", ")) };
        archives.push(load_one(env, &opened, source, name, &left).await?);
        update_pull_policy(&opened).await?;
    }
    Ok(Loaded { archives, overrides_pull_policy: !opened.session.plan.spec.settings.keep_pull_policy })
}

/// Makes the admission policy that overrides `imagePullPolicy` name the images that are loaded now.
async fn update_pull_policy(cluster: &LockedCluster) -> Result<(), OpError> {
    let LockedCluster { session, stop, .. } = cluster;
    let api = session.api()?;
    let archives: Vec<LoadedArchive> = session.dir.load_images()?.unwrap_or_default();
    let updating = pull_policy::ensure(&api, &session.plan, ImageSet::Loaded, &archives);
    let updated = or_interrupted(stop, "The admission policy for loaded images may be outdated.", updating).await?;
    updated.map_err(|error| error.hint(format!("ktcw-vm up -c {}", session.plan.cluster)))
}

/// Copies one source into the cluster's directory and imports it on all workers. Records it as loaded only if every worker has it.
/// `left` tells the user what has changed if the source cannot be read.
async fn load_one(
    env: &Env,
    opened: &LockedCluster,
    source: &str,
    name: Option<&str>,
    left: &str,
) -> Result<LoadedArchive, OpError> {
    let LockedCluster { session, lock, .. } = opened;
    let dir = &session.dir;
    let plan = session.plan.clone();
    let guests = session.guests()?;

    env.status(&format!("reading {}", describe(source)));
    let (path, archive) = read_source(dir, lock, source, name).map_err(|error| error.left(left))?;
    let before: Vec<LoadedArchive> = dir.load_images()?.unwrap_or_default();
    dir.keep_image_archive(lock, &path, &archive.file)?;

    env.status(&format!("loading {} MiB onto {}", archive.bytes >> 20, counted(plan.kubelets().count(), "node")));
    let importing = import_on_all(&*guests, &plan, dir, &archive);
    let imported = or_interrupted(&opened.stop, "Some workers may have the image.", importing).await;
    let done = imported.as_ref().is_ok_and(Vec::is_empty);
    // `save` also deletes the archives that the list does not name, so after a failure it removes the new copy.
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

/// Removes a loaded image from all workers, unless an add-on needs it. The host keeps its archive while that has other images.
///
/// # Errors
/// `Kind::Usage` if no image of that name was loaded. `Kind::Failed` if the API or a worker fails: workers may keep the image, but it is
/// not loaded again. See also the [common errors](crate#errors).
pub async fn unload(env: &Env, name: &str) -> Result<(), OpError> {
    let opened = open(env).await?;
    let Session { dir, plan, .. } = &opened.session;
    let name = archive::full_name(name);
    let mut archives: Vec<LoadedArchive> = dir.load_images()?.unwrap_or_default();
    if !archives.iter().flat_map(|archive| &archive.images).any(|image| image.name == name) {
        return Err(OpError::usage(format!("{name} was not loaded")).hint(format!("ktcw-vm image loaded -c {}", plan.cluster)));
    }
    let before = all_names(&archives);
    for archive in &mut archives {
        archive.images.retain(|image| image.name != name);
    }
    archives.retain(|archive| !archive.images.is_empty());
    save(dir, &opened.lock, &archives)?;
    update_pull_policy(&opened).await?;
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
