//! `snapshot import`: creates an empty cluster with the keys of a backup, then restores its volumes and etcd's data.
//! The journal marks the cluster as incomplete until then. After an interruption, the same command continues.

use super::archive::{self, Manifest};
use super::volumes;
use futures::future::try_join_all;
use ktcw_adapters::libvirt::blocking;
use ktcw_engine::apply::outcome::ApplyOutcome;
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::images::addons::build_missing;
use ktcw_engine::preflight::settings::SettingsFiles;
use ktcw_engine::preflight::{placement, resolve};
use ktcw_engine::provision::{UpRequest, create_or_update, existing};
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::snapshot::restore::Verification;
use ktcw_engine::snapshot::restore_etcd::restore_for;
use ktcw_image::release;
use ktcw_model::event::Events;
use ktcw_model::secret::Secret;
use ktcw_model::spec::versions::VersionSpec;
use ktcw_model::spec::{ClusterName, ClusterSpec, RawSpec, validate_existing};
use ktcw_model::step::ClusterStep;
use ktcw_model::version::{Product, VersionRequest};
use ktcw_state::journal::Entry;
use ktcw_state::{ClusterDir, Lock};
use serde_json::json;
use std::path::Path;

/// Creates the cluster of `env` from a backup. `options` has the settings that depend on this host: subnet, accelerator, kernel and hosts.
///
/// # Errors
/// `Reason::WrongPassphrase` or `Reason::Damaged` for the backup, `Kind::Usage` for an unreadable file or invalid settings,
/// `Reason::AlreadyExists` if the name is in use, `Reason::HostUnfit` if the host cannot run the cluster; nothing is created then. If
/// restoring the data fails, the cluster is incomplete, and the same call continues.
pub async fn import(
    env: &Env,
    file: &Path,
    passphrase: &Secret,
    options: RawSpec,
    events: &Events,
) -> Result<ApplyOutcome, OpError> {
    let name = &env.cluster;
    let unchanged = |error: OpError| error.left("No changes were made.");
    events.note(format!("checking {}", file.display()));
    let manifest = read_backup(file, passphrase, None).map_err(unchanged)?;
    let spec = spec_for_host(&manifest, name, options.clone()).map_err(unchanged)?;
    let spec = placement::choose(env, &options, spec, None)?;
    let spec = prefer_old_subnet(env, spec, &manifest).await?;
    let (dir, lock) = begin(env, &spec, &manifest).await?;

    let restored = async {
        let planned = dir.load_plan()?.is_some();
        if planned {
            events.note("continuing the interrupted import with its original options");
        } else {
            read_backup(file, passphrase, Some(dir.path()))?;
            dir.save_images(&lock, &manifest.images)?;
            dir.save_etcd_snapshot(&lock, manifest.etcd.name.as_str(), &manifest.etcd)?;
        }
        restore(env, (dir.clone(), lock), if planned { dir.spec() } else { &spec }, &manifest, events).await
    };
    let changed = restored.await.map_err(|error| {
        let hint = format!("to continue, run the same command again; to delete the cluster: ktcw-vm down -c {name}");
        error.left(format!("Cluster {name} is incomplete.")).hint(hint)
    })?;

    let outcome = finish(env, events).await?;
    Ok(ApplyOutcome { changed: changed + outcome.changed, ..outcome })
}

/// Authenticates the whole backup, and unpacks it if there is a `destination`.
fn read_backup(file: &Path, passphrase: &Secret, destination: Option<&Path>) -> Result<Manifest, OpError> {
    archive::read(file, passphrase, destination).map_err(|error| {
        let reason = match &error {
            archive::ReadError::Passphrase => Some(Reason::WrongPassphrase),
            archive::ReadError::Damaged(_) => Some(Reason::Damaged),
            _ => None,
        };
        OpError { reason, ..OpError::usage(error).context(file.display()) }
    })
}

/// Marks the import as complete, then runs `up`. That updates the add-ons, whose addresses and versions are still those of the backup.
async fn finish(env: &Env, events: &Events) -> Result<ApplyOutcome, OpError> {
    let (dir, lock) = ClusterDir::open_locked(&env.state_dir, &env.cluster, Command::Import.words())?;
    dir.journal(&lock, ktcw_state::random_id(), Command::Import.words())?.0.done(ClusterStep::Import, None)?;
    let spec = dir.spec().clone();
    let files = SettingsFiles::default();
    let request = UpRequest { command: Command::Up, verify: true, golden: true, ..request(&spec, &files) };
    create_or_update(env, &request, Some((dir, lock)), events).await
}

/// A request to create the empty cluster, which is neither verified nor saved as a golden snapshot.
fn request<'a>(spec: &'a ClusterSpec, files: &'a SettingsFiles) -> UpRequest<'a> {
    UpRequest {
        spec,
        command: Command::Import,
        verify: false,
        golden: false,
        has_kernel_flag: false,
        preflight_only: false,
        files,
    }
}

/// The backup's specification with the settings of this host. Validates it, because it comes from a file.
fn spec_for_host(manifest: &Manifest, name: &ClusterName, options: RawSpec) -> Result<ClusterSpec, OpError> {
    let saved = manifest.spec.versions.cluster.unwrap_or_else(|| manifest.resolved.image.releases());
    for product in Product::ALL {
        let known = release::choose(product, VersionRequest { minor: saved.get(product).minor, patch: None });
        known.map_err(|error| OpError::from(error).hint("import the backup with the version of ktcw-vm that exported it"))?;
    }
    let versions = VersionSpec::uniform(saved, release::defaults());
    let portable = RawSpec {
        subnet: None,
        accel: None,
        time_dilation: None,
        kernel: None,
        initrd: None,
        kernel_args: None,
        ..(&manifest.spec).into()
    };
    let raw = RawSpec { cluster: Some(name.to_string()), ..options }.or(portable);
    let mut problems = resolve::kernel_problems(raw.kernel.as_deref(), raw.initrd.as_deref());
    match validate_existing(&raw, Some(&manifest.spec)) {
        Ok(spec) if problems.is_empty() => return Ok(ClusterSpec { versions, ..spec }),
        validated => problems.extend(validated.err().into_iter().flatten()),
    }
    Err(OpError::usage(problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")))
}

/// Keeps the addresses of the API and of services, unless the user chose a subnet or this host already uses the old one.
async fn prefer_old_subnet(env: &Env, spec: ClusterSpec, manifest: &Manifest) -> Result<ClusterSpec, OpError> {
    let host = env.connect_for(&spec)?;
    let (facts, seen) = blocking(move || Ok((host.facts()?, host.observe()?))).await?;
    let mut preferred = spec.clone();
    preferred.network.subnet.get_or_insert(manifest.resolved.subnet);
    Ok(if resolve::subnet(&preferred, Some(&facts), &seen.networks).is_ok() { preferred } else { spec })
}

/// Creates the cluster's directory if the host can run it, or opens that of an interrupted import of the same backup.
async fn begin(env: &Env, spec: &ClusterSpec, manifest: &Manifest) -> Result<(ClusterDir, Lock), OpError> {
    let name = &env.cluster;
    let command = Command::Import.words();
    let backup = json!({ "backup": manifest.etcd.sha256 });
    if let Some(dir) = existing(env)? {
        let lock = dir.lock(command)?;
        if dir.history()?.pending().iter().any(|record| matches!(&record.entry, Entry::Step { detail, .. } if *detail == backup))
        {
            return Ok((dir, lock));
        }
        return Err(OpError::usage(format!("cluster {name} already exists"))
            .reason(Reason::AlreadyExists)
            .left("No changes were made.")
            .hint(format!("choose another name with -c NAME, or delete the cluster: ktcw-vm down -c {name}")));
    }
    let files = SettingsFiles::default();
    let checked =
        create_or_update(env, &UpRequest { preflight_only: true, ..request(spec, &files) }, None, &Events::discard()).await?;
    build_missing(&checked.plan, &|text| env.status(text)).map_err(|error| error.left("No changes were made."))?;
    let (dir, lock) = ClusterDir::create(&env.state_dir, spec, command, env.systems.now())?;
    dir.journal(&lock, ktcw_state::random_id(), command)?.0.begin_with(ClusterStep::Import, None, backup)?;
    Ok((dir, lock))
}

/// Creates the VMs and gives them the data. Returns the number of steps that changed something.
async fn restore(
    env: &Env,
    (dir, lock): (ClusterDir, Lock),
    spec: &ClusterSpec,
    manifest: &Manifest,
    events: &Events,
) -> Result<usize, OpError> {
    let mut changed = 0;
    // After an interrupted restore of etcd, only another restore can start the cluster.
    if open_restore(&dir.history()?).is_some() {
        drop(lock);
    } else {
        changed = create_or_update(env, &request(spec, &SettingsFiles::default()), Some((dir, lock)), events).await?.changed;
        events.note("restoring the volumes");
        let (session, _lock) = Session::open(env)?.lock(Command::Import.words(), |_| Ok(()))?;
        let guests = session.guests()?;
        try_join_all(session.plan.kubelets().map(|worker| volumes::upload(&*guests, &worker.name, session.dir.path()))).await?;
    }
    restore_for(Command::Import, env, &manifest.etcd, Verification::Skip).await?;
    Ok(changed)
}
