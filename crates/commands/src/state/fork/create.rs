//! `ktcw-vm fork`: creates, starts and verifies a fork. A fork that fails or is interrupted is deleted.

use crate::state::fork::copy::Startup;
use crate::state::fork::{check, copy, identity};
use jiff::Timestamp;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions::{self, Command, is_interrupted_fork};
use ktcw_engine::cluster::session::{MIGRATE, Session, check_same_program};
use ktcw_engine::cluster::{fork_namespace, memory_sharing};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::images::reload::reload;
use ktcw_engine::observe::health::await_healthy;
use ktcw_engine::power::clocks::sync_clocks_after_boot;
use ktcw_engine::provision::teardown;
use ktcw_engine::records::lab::SavedLab;
use ktcw_engine::records::snapshot::Name;
use ktcw_engine::snapshot::lookup::named;
use ktcw_health::{HealthReport, Since};
use ktcw_model::event::Events;
use ktcw_model::spec::{ClusterName, NodeName};
use ktcw_model::step::ClusterStep;
use ktcw_state::ClusterDir;
use std::time::Duration;

/// How long to wait for the original's lock. Each fork holds it for some seconds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);

/// How a fork is started.
#[derive(Debug, Clone, Copy, Default)]
pub struct ForkOptions {
    /// Boot the VMs from the snapshot's disks, instead of resuming them from its memory.
    pub boot: bool,
    /// Run the health checks once its VMs run.
    pub verify: bool,
    /// Pause the fork at the end.
    pub pause: bool,
    /// Switch on KSM, with which the host's kernel merges equal memory pages of VMs.
    pub share_memory: bool,
    /// How many forks the caller will start and leave running, including this one. An emulated cluster gets a warning if its time
    /// dilation is too small for them. 0 skips that check, which takes some seconds.
    pub new_forks: usize,
}

/// A complete fork. It is kept even if its health checks have failed.
pub struct Forked {
    /// Whether the VMs resumed from the snapshot's memory instead of booting.
    pub from_memory: bool,
    /// The health checks; `None` without [`ForkOptions::verify`], or with a lab.
    pub report: Option<HealthReport>,
    /// Whether the snapshot has an unsolved lab, which is now open in the fork.
    pub has_lab: bool,
}

/// The names that consist of `prefix` and the numbers from 1 to `count`.
///
/// # Errors
/// `Kind::Usage` if one of the results is not a valid cluster name.
pub fn numbered(prefix: &str, count: u8) -> Result<Vec<ClusterName>, OpError> {
    let names = (1..=count).map(|number| ClusterName::parse(&format!("{prefix}{number}")));
    names.collect::<Result<_, _>>().map_err(|problem| OpError::usage(format!("--prefix: {problem}")))
}

/// Whether `name` is a complete fork of this snapshot, which a repeated `fork --count` keeps.
pub fn is_fork_of(env: &Env, snapshot: &Name, name: &ClusterName) -> bool {
    try_is_fork_of(env, snapshot, name).unwrap_or(false)
}

fn try_is_fork_of(env: &Env, snapshot: &Name, name: &ClusterName) -> Result<bool, OpError> {
    let record = named(&ClusterDir::open(&env.state_dir, &env.cluster)?, snapshot)?;
    let history = ClusterDir::open(&env.state_dir, name)?.history()?;
    let is_whole = !is_interrupted_fork(&history) && !history.is_unfinished(&ClusterStep::RemoveCluster.into());
    Ok(is_whole && copy::began_as_fork(&history, &env.cluster, &record))
}

/// Checks that a new fork may take this name: it is unused, or that of an incomplete fork.
///
/// # Errors
/// `Reason::AlreadyExists` if another cluster has it, `Kind::Failed` if that cluster cannot be read.
pub fn check_name(env: &Env, name: &ClusterName) -> Result<(), OpError> {
    if !ClusterDir::exists(&env.state_dir, name) || is_leftover(&ClusterDir::open(&env.state_dir, name)?)? {
        return Ok(());
    }
    let or_delete =
        if *name == env.cluster { String::new() } else { format!(", or delete that cluster: ktcw-vm down -c {name}") };
    Err(OpError::usage(format!("cluster {name} already exists"))
        .reason(Reason::AlreadyExists)
        .hint(format!("choose another name for the fork{or_delete}")))
}

/// Whether a directory is that of an interrupted fork, or has neither a journal record nor a plan yet.
fn is_leftover(dir: &ClusterDir) -> Result<bool, OpError> {
    let history = dir.history()?;
    Ok(is_interrupted_fork(&history) || (history.records.is_empty() && dir.load_plan()?.is_none()))
}

/// Creates cluster `name` from a snapshot of the cluster of `env`. Failed health checks are no error: the fork stays, and the
/// caller must read its report.
///
/// # Errors
/// The errors of [`check_name`]. `Reason::NotFound` for an unknown snapshot. `Reason::Incompatible` if it has only etcd's data or no longer
/// fits, or the cluster runs on other hosts. `Kind::Host` if privileges, programs, memory or disk space are missing. A fork that fails
/// later is deleted; the error says so if that fails too. See also the [common errors](crate#errors).
pub async fn fork(env: &Env, snapshot: &Name, name: &ClusterName, options: ForkOptions) -> Result<Forked, OpError> {
    check_name(env, name)?;
    let origin = lock_origin(env, snapshot).await?;
    let env = &env.of(name);
    remove_leftover(env).await?;
    let record = named(&origin.session.dir, snapshot)?;
    let plan = copy::forked(&record.restored_plan(&origin.session.plan), name);
    or_interrupted(&origin.stop, "No changes were made.", check::ensure_host_fits(&origin, &record, &plan, options.new_forks))
        .await??;

    let lab = SavedLab::of(&origin.session.dir, snapshot)?;
    let has_lab = lab.is_some();
    // The checks would fail, and name the lab's cause.
    let options = ForkOptions { verify: options.verify && !has_lab, ..options };

    env.status(&format!("{name}: copying snapshot {snapshot}"));
    let creating = async move {
        let fork = copy::directory(env, &origin, &plan, &record)?;
        if let Some(lab) = lab {
            lab.open_in(&fork.session.dir, &fork.lock, Timestamp::now())?;
        }
        let wanted = if options.boot { Startup::Boot } else { Startup::FromMemory };
        let startup = copy::vms(&origin.session.plan, &fork, snapshot, wanted).await?;
        // Only now does the next fork see how much memory this one has taken.
        drop(origin);
        let stop = fork.stop.clone();
        let report =
            fork_namespace::run_inside(env, async move || or_interrupted(&stop, "", start(fork, options, startup)).await?)
                .await?;
        Ok::<_, OpError>(Forked { from_memory: startup == Startup::FromMemory, report, has_lab })
    };
    match creating.await {
        Ok(forked) => {
            if options.share_memory {
                memory_sharing::begin(env);
            }
            Ok(forked)
        }
        Err(error) => Err(match remove_leftover(env).await {
            Ok(()) => error.left(format!("Cluster {name} was not created.")),
            Err(_) => error.left(format!("Cluster {name} is incomplete.")).hint(format!("ktcw-vm down -c {name}")),
        }),
    }
}

/// Locks the cluster to fork. Waits for other commands, so that several forks can be started at once.
async fn lock_origin(env: &Env, snapshot: &Name) -> Result<LockedCluster, OpError> {
    let check = |session: &Session| {
        check::ensure_local(&session.plan)?;
        check_same_program(&session.plan, MIGRATE)?;
        preconditions::check(Command::Fork, &session.dir)?;
        check::ensure_snapshot_has_vms(&session.dir, snapshot)
    };
    LockedCluster::when_free(env, &format!("fork {snapshot}"), LOCK_TIMEOUT, check).await
}

/// Deletes the cluster of `env` if it is an incomplete fork.
pub(super) async fn remove_leftover(env: &Env) -> Result<(), OpError> {
    if ClusterDir::exists(&env.state_dir, &env.cluster) {
        let (dir, lock) = ClusterDir::open_locked(&env.state_dir, &env.cluster, "fork")?;
        if is_leftover(&dir)? {
            env.status(&format!("deleting the incomplete fork {}", env.cluster));
            let host = env.connect_to(&dir)?;
            teardown::remove(env, dir, lock, host, None).await?;
        }
    }
    Ok(())
}

/// Runs the copied VMs, corrects their clocks, gives them their own identities and the loaded images, and marks the fork as complete.
/// Returns the health checks if they were requested. Must run in the fork's network namespace.
async fn start(mut fork: LockedCluster, options: ForkOptions, startup: Startup) -> Result<Option<HealthReport>, OpError> {
    let env = fork.session.env.clone();
    let plan = fork.session.plan.clone();
    let verb = match startup {
        Startup::FromMemory => "resuming",
        Startup::Boot => "booting",
    };
    env.status(&format!("{}: {verb} the VMs", plan.cluster));
    fork.vms.ensure_running().await?;
    let since = match startup {
        Startup::FromMemory => Since::restored(Timestamp::now()),
        Startup::Boot => Since::resumed(Timestamp::now()),
    };
    let guests = fork.session.guests()?;
    let nodes: Vec<NodeName> = plan.nodes.iter().map(|node| node.name.clone()).collect();
    for (node, shift) in sync_clocks_after_boot(&plan, &*guests, Timestamp::now, &nodes).await {
        shift.map_err(|why| OpError::failed(why).context(format!("{node}: could not correct the clock")))?;
    }
    identity::renew(&mut fork, &*guests).await?;

    // The nodes have new host keys now.
    let guests = fork.session.guests()?;
    reload(&fork.session.dir, &plan, &*guests, &fork.session.keyring, &|line| env.status(line)).await?;
    let mut report = None;
    if options.verify {
        env.status(&format!("{}: verifying", plan.cluster));
        report = Some(await_healthy(&plan, &fork.session.keyring, &*guests, since, &Events::discard()).await?);
    }
    if options.pause {
        fork.vms.suspend(plan.nodes.clone()).await?;
    }
    fork.journal("fork")?.0.done(ClusterStep::Fork, None)?;
    Ok(report)
}
