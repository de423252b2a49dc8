//! Creates a cluster or updates an existing one: preflight, image, plan, then converge.
//! A cluster that is shut down to its golden snapshot is restored from it, or recreated.

use crate::apply::outcome::Outcome;
use crate::cluster::preconditions::{self, Command};
use crate::cluster::tools::users_kubeconfig;
use crate::converge::{ConvergeRequest, StageTimer, converge, resize};
use crate::env::Env;
use crate::error::OpError;
use crate::faults::context::DrillContext;
use crate::images::addons::build_missing;
use crate::images::containers::LoadedArchive;
use crate::images::{progress, versions};
use crate::power::Vms;
use crate::preflight::memory::Measured;
use crate::preflight::settings::{self, SettingsFiles};
use crate::preflight::{self, network, refuse, resolve};
use crate::records::adoptions::ensure_not_adopted;
use crate::records::{etcd_snapshot, golden_record};
use crate::snapshot::lookup::node_change_warning;
use crate::snapshot::{self, golden};
use crate::{apply, provision};
use ktcw_clients::libvirt::{Host, blocking};
use ktcw_model::cluster_time;
use ktcw_model::event::{Event, Events, Stage};
use ktcw_model::plan::{Plan, plan};
use ktcw_model::spec::ClusterSpec;
use ktcw_model::version::Product;
use ktcw_pki::Keyring;
pub use ktcw_state::ClusterDir;
use ktcw_state::{Lock, StoreError};
use recreate::Recreate;
use std::path::Path;
use std::sync::Arc;

pub mod data_loss;
pub mod immutable_fields;
mod recreate;
pub mod remove_node;
pub mod teardown;

/// Opens the cluster if it exists.
pub fn existing(env: &Env) -> Result<Option<ClusterDir>, OpError> {
    let exists = ClusterDir::exists(&env.state_dir, &env.cluster);
    Ok(exists.then(|| ClusterDir::open(&env.state_dir, &env.cluster)).transpose()?)
}

/// The wanted cluster, and the command that asks for it.
pub struct UpRequest<'a> {
    pub spec: &'a ClusterSpec,
    pub command: Command,
    pub verify: bool,
    /// Save a golden snapshot once the cluster is verified.
    pub golden: bool,
    /// `--kernel` was given. For an existing cluster it must be the same file.
    pub kernel_given: bool,
    /// `--preflight`: stop after the capacity checks.
    pub preflight_only: bool,
    /// New files of the settings.
    pub files: &'a SettingsFiles,
}

/// `existing`: the cluster that the request is based on, with its lock.
pub async fn create_or_update(
    env: &Env,
    request: &UpRequest<'_>,
    existing: Option<(ClusterDir, Lock)>,
    events: &Events,
) -> Result<Outcome, OpError> {
    let spec = request.spec;
    let (existing, lock) = existing.unzip();
    let parent = &env.state_dir;
    let host = match &existing {
        // The request may add hosts.
        Some(_) if spec.placement.is_some() => env.connect_for(spec).map_err(|error| suggest_start(error, spec))?,
        Some(dir) => env.connect_to(dir)?,
        // The request assumes a new cluster; applying it to this one would change it by accident.
        None if ClusterDir::exists(parent, &spec.name) => return Err(created_meanwhile(parent, spec)),
        None => env.connect_for(spec)?,
    };
    // Checks come before any change, even before the directory is created.
    let old = match &existing {
        Some(dir) => {
            ensure_not_adopted(dir, &*host)?;
            dir.load_plan()?
        }
        None => None,
    };
    let stage = StageTimer::begin(events, Stage::Preflight);
    let observer = host.clone();
    let (facts, seen) = blocking(move || Ok((observer.facts()?, observer.observe()?))).await?;
    let owner = existing.as_ref().map(ClusterDir::owner);
    // Report every known problem before the image build, which takes minutes.
    let cache = ktcw_image::cache_dir();
    let found = match &old {
        Some(old) => ktcw_image::find_key(&cache, &old.resolved.image.key),
        None => ktcw_image::find(&cache),
    };
    let found_image = found.as_ref().ok().and_then(Option::as_ref);
    let (draft, mut refusals) = match &old {
        Some(old) => (resolve::recorded(old), Vec::new()),
        None => resolve::draft(spec, &facts, &seen, found_image),
    };
    cluster_time::set_dilation(draft.dilation);
    let base_mib = resolve::base_mib(found_image);
    let draft = plan(spec, &draft);
    if let (Some(dir), Some(held), Some(old)) = (&existing, &lock, &old)
        && golden_record::is_down(&dir.history()?)
    {
        // Another version of ktcw-vm may plan other files, but the restored memory matches only the stored plan.
        let draft = if old.spec == *spec { old.clone() } else { draft };
        let record = golden_record::record(dir)?;
        let kernel = resolve::same_kernel(old, spec).err().map(|error| error.message);
        let vms = Vms { plan: Arc::new(old.clone()), host: host.clone(), owner: dir.owner() };
        let parts = snapshot::parts(&vms).await?;
        return match (kernel.or_else(|| golden::restore_obstacle(record.as_ref(), old, &draft, &facts, &parts)), record) {
            (None, Some(record)) => {
                let mut refusals = preflight::judge_start(&draft, &facts, &seen, owner.as_ref(), &Measured::of(&record), None);
                refusals.extend(network::refusal(&facts, &seen, &draft, true, events).await);
                refuse(&refusals)?;
                stage.done(false);
                let restore = golden::RestoreRequest { dir, lock: held, plan: Arc::new(draft), host, verify: request.verify };
                golden::restore_golden(env, restore, &record, events).await
            }
            (why, _) => {
                let why = why.unwrap_or_else(|| "the golden snapshot is missing".to_owned());
                recreate::ensure_not_fork(old, &why)?;
                let (owner, free_disk_mib) = (dir.owner(), host.free_disk_mib());
                let images = dir.load_images::<Vec<LoadedArchive>>()?.is_some_and(|archives| !archives.is_empty());
                let stores = format!("{}{}", etcd_snapshot::count_suffix(dir), if images { ", loaded images" } else { "" });
                let recreate = Recreate {
                    spec: spec.clone(),
                    stores,
                    facts,
                    seen: recreate::without_cluster(seen, &owner),
                    owner,
                    free_disk_mib,
                };
                // Before the old cluster is deleted.
                check_registries(request).await?;
                build_releases(&draft, events)?;
                check_args(&draft, events)?;
                download_packages(&draft, events)?;
                recreate.confirm(env, &why, events).await?;
                if let (Some(dir), Some(lock)) = (existing, lock) {
                    let mut contents = Keyring::user_files(&dir.pki())?;
                    contents.extend(request.files.contents.clone());
                    let files = &SettingsFiles { contents, ..SettingsFiles::default() };
                    let kubeconfig = users_kubeconfig().ok();
                    let removed = provision::teardown::remove(env, dir, lock, host, kubeconfig.as_deref()).await?;
                    stage.done(false);
                    let request = UpRequest { files, ..*request };
                    let outcome = Box::pin(create_or_update(env, &request, None, events)).await?;
                    return Ok(Outcome { replaced: Some(removed), ..outcome });
                }
                stage.done(false);
                Box::pin(create_or_update(env, request, None, events)).await
            }
        };
    }
    // All etcd disks are gone: bootstrap a new etcd cluster with every member.
    let bootstrap_etcd = apply::etcd_data_lost(&draft, &seen);
    let initial = spec.as_initial_cluster();
    let (spec, draft) = if bootstrap_etcd { (&initial, plan(&initial, &draft.resolved)) } else { (spec, draft) };
    if let (Some(old), Some(dir)) = (&old, &existing) {
        immutable_fields::check(old, dir.spec(), &draft)?;
        if request.kernel_given {
            resolve::same_kernel(old, spec)?;
        }
        if *old != draft {
            preconditions::check(Command::ChangeCluster, dir)?;
            if let Some(text) = node_change_warning(dir, request.golden && request.verify)? {
                events.send(Event::Note { text });
            }
        }
    }
    let measured = existing.as_ref().map(Measured::of_cluster).transpose()?.unwrap_or_default();
    refusals.extend(preflight::judge(&draft, &facts, &seen, owner.as_ref(), &measured, base_mib, host.free_disk_mib()));
    refusals.extend(old.as_ref().and_then(|old| resize::memory_refusal(old, &draft, &facts)));
    refusals.extend(network::refusal(&facts, &seen, &draft, old.is_some(), events).await);
    // For an existing cluster, the image stage reports a damaged image if it needs one.
    if old.is_none() {
        let (storage, seen) = (draft.storage.clone(), seen.clone());
        let check = move || resolve::damaged(&found, &storage, &seen);
        refusals.extend(tokio::task::spawn_blocking(check).await.map_err(OpError::failed)?);
    }
    refuse(&refusals)?;
    check_registries(request).await?;
    if request.preflight_only {
        return Ok(Outcome { plan: Arc::new(draft), changed: 0, report: None, golden: None, as_recorded: true, replaced: None });
    }
    if request.golden
        && old.is_none()
        && let Some(text) = preflight::golden(&draft, &seen, owner.as_ref(), base_mib, host.free_disk_mib())
    {
        events.send(Event::Note { text: format!("{text}; to skip it: --no-golden") });
    }
    stage.done(false);

    let stage = StageTimer::begin(events, Stage::Image);
    let (image, resolved) = {
        let (spec, facts, seen, old, events) = (spec.clone(), facts.clone(), seen.clone(), old.clone(), events.clone());
        let resolve = move || match old {
            Some(old) => Ok((resolve::kept_image(&old, &seen, &events)?, resolve::recorded(&old))),
            None => {
                let image = resolve::ensure_image(&events)?;
                let resolved = resolve::resolve_new(&spec, &facts, &seen, &image, &events)?;
                Ok::<_, OpError>((Some(image), resolved))
            }
        };
        tokio::task::spawn_blocking(resolve).await.map_err(OpError::failed)??
    };
    let files = image.as_ref().map(|image| resolve::files(spec, Some(image)));
    let plan = Arc::new(plan(spec, &resolved));
    if old.as_ref().is_none_or(|old| old.kubelets().count() < plan.kubelets().count() || old.addons != plan.addons) {
        build_missing(&plan, &|text| progress::report(events, text)).map_err(|error| error.left("No changes were made."))?;
    }
    // Existing nodes already have their versions.
    if old.as_ref().is_none_or(|old| old.nodes.len() < plan.nodes.len()) {
        build_releases(&plan, events)?;
    }
    if old.as_ref().is_some_and(|old| old.nodes.len() < plan.nodes.len()) {
        resolve::dilation::review_growth(&plan, &facts, events)?;
    }
    if old.as_ref().is_none_or(|old| old.spec.settings.args != spec.settings.args) {
        check_args(&plan, events)?;
    }
    if old.as_ref().is_none_or(|old| old.spec.settings.debian != spec.settings.debian) {
        download_packages(&plan, events)?;
    }
    stage.done(false);
    let base_mib = image.map_or(0, |image| image.size_bytes >> 20);
    refuse(&preflight::judge(&plan, &facts, &seen, owner.as_ref(), &measured, base_mib, host.free_disk_mib()))?;

    let checked = CheckedPlan { existing: existing.zip(lock), was_planned: old.is_some(), bootstrap_etcd, plan, host, files };
    apply_checked_plan(env, request, checked, events).await
}

/// `up` needs all hosts, but `start` does not.
fn suggest_start(error: OpError, spec: &ClusterSpec) -> OpError {
    let start = |hint| format!("{hint}; to start only the VMs on the other hosts: ktcw-vm start -c {}", spec.name);
    OpError { hint: error.hint.map(start), ..error }
}

/// Builds the chosen versions, if they differ from those in the node image.
fn build_releases(plan: &Plan, events: &Events) -> Result<(), OpError> {
    let Some(releases) = plan.spec.versions.cluster else { return Ok(()) };
    versions::ensure_built(&plan.resolved.image, releases, &|text| progress::report(events, text)).map(drop)
}

fn check_args(plan: &Plan, events: &Events) -> Result<(), OpError> {
    if plan.spec.settings.args.is_empty() {
        return Ok(());
    }
    for product in Product::ALL {
        let Some(programs) = versions::programs(&plan.resolved.image, product, plan.releases().get(product)) else {
            let text = "could not check the arguments of the components: the cluster's image is not on this computer".to_owned();
            events.send(Event::Note { text });
            return Ok(());
        };
        settings::rejected_args(&plan.spec, product, &programs).into_iter().next().map_or(Ok(()), Err)?;
    }
    Ok(())
}

/// Downloads the user's packages now, so that a wrong name is found before anything changes.
fn download_packages(plan: &Plan, events: &Events) -> Result<(), OpError> {
    let wanted = &plan.spec.settings.debian;
    if wanted.packages.is_empty() {
        return Ok(());
    }
    progress::report(events, &format!("downloading {}", wanted.packages.join(", ")));
    let downloaded = ktcw_image::packages::download(&ktcw_image::cache_dir(), &plan.resolved.image.key, wanted);
    downloaded.map(drop).map_err(|error| OpError::from(error).left("No changes were made."))
}

async fn check_registries(request: &UpRequest<'_>) -> Result<(), OpError> {
    if request.spec.network.isolated {
        return Ok(());
    }
    let urls = request.files.registries.clone();
    tokio::task::spawn_blocking(move || settings::check_registries(&urls)).await.map_err(OpError::failed)?
}

/// A plan that passed all checks on this host.
pub struct CheckedPlan {
    /// The cluster's directory and lock, if it exists.
    pub existing: Option<(ClusterDir, Lock)>,
    /// The cluster has a stored plan, so it may have VMs.
    pub was_planned: bool,
    /// All etcd data is gone: bootstrap a new etcd cluster.
    pub bootstrap_etcd: bool,
    pub plan: Arc<Plan>,
    pub host: Arc<dyn Host>,
    pub files: Option<resolve::Files>,
}

/// Applies the plan. Every change is journalled first.
pub async fn apply_checked_plan(
    env: &Env,
    request: &UpRequest<'_>,
    checked: CheckedPlan,
    events: &Events,
) -> Result<Outcome, OpError> {
    let CheckedPlan { existing, was_planned, bootstrap_etcd, plan, host, files } = checked;
    cluster_time::set_dilation(plan.resolved.dilation);
    let (verify, golden, command) = (request.verify, request.golden, request.command);
    let (mut dir, lock) = match existing {
        Some(existing) => existing,
        None => create_dir(&env.state_dir, &plan.spec)?,
    };
    if host.fleet().is_none() {
        dir.save_libvirt(&lock, host.uri())?;
    }
    Keyring::store_user_files(&dir.pki(), &request.files.contents)?;
    if was_planned {
        preconditions::check(command, &dir)?;
        // A crashed drill may have left an active fault, which must be repaired before any step runs.
        DrillContext::repair_after_a_crash(env, &dir, &lock, host.clone(), command.words()).await?;
    }
    let plans = match was_planned && !bootstrap_etcd {
        // Members join one at a time: each is promoted before the next is added.
        true => dir.spec().steps_to(&plan.spec).iter().map(|spec| Arc::new(self::plan(spec, &plan.resolved))).collect(),
        false => vec![plan],
    };
    converge(env, ConvergeRequest { dir, lock, plans, host, files, command, only: None, verify, golden }, events).await
}

/// Creates and locks the directory of a new cluster. If several processes try at once, one succeeds and the others name it in
/// their error.
fn create_dir(parent: &Path, spec: &ClusterSpec) -> Result<(ClusterDir, Lock), OpError> {
    match ClusterDir::create(parent, spec, "up", jiff::Timestamp::now()) {
        Err(StoreError::Exists { .. }) => Err(created_meanwhile(parent, spec)),
        created => Ok(created?),
    }
}

/// The error for a cluster that another process has just created. Names that process while it still holds the lock.
fn created_meanwhile(parent: &Path, spec: &ClusterSpec) -> OpError {
    match ClusterDir::open_locked(parent, &spec.name, "up") {
        Err(error) => error.into(),
        Ok(_) => OpError::busy(format!("another process has just created cluster {}", spec.name))
            .hint(format!("ktcw-vm up -c {}", spec.name)),
    }
}

pub fn request<'a>(dir: &ClusterDir, spec: &'a ClusterSpec, files: &'a SettingsFiles, verify: bool) -> UpRequest<'a> {
    let golden = golden_record::is_kept(dir);
    UpRequest { spec, command: Command::AddNode, verify, golden, kernel_given: false, preflight_only: false, files }
}

#[cfg(test)]
mod tests;
