//! Turns a request into the steps and obstacles of an upgrade, or undoes the last upgrade with its snapshot.

use crate::cluster::upgrade::etcd;
use crate::cluster::upgrade::obstacles::Inspection;
use crate::cluster::upgrade::steps::{Leaders, Phase, UpgradeStep, Wanted, steps};
use ktcw_adapters::kube::objects::node_name;
use ktcw_adapters::kube::retry_read;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions;
use ktcw_engine::cluster::preconditions::{ClusterState, Command};
use ktcw_engine::cluster::session::{Session, check_same_program};
use ktcw_engine::env::Env;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::faults::DrillContext;
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_engine::snapshot::restore::{Restored, Verification, discard_question, may_restore, restore_record};
use ktcw_model::plan::Plan;
use ktcw_model::spec::{NodeName, failure_tolerance};
use ktcw_state::journal::History;
use std::collections::BTreeSet;

const UNCHANGED: &str = "No changes were made.";
const USE_SAME_PROGRAM: &str = "use the version of ktcw-vm that began the upgrade";

/// The direction in which [`prepare`] plans to change the versions.
#[derive(Debug, Clone, Copy)]
pub enum Goal {
    /// Upgrade, or continue an unfinished upgrade.
    Versions(Wanted),
    /// Return to the versions before the last upgrade, and keep the data.
    Rollback,
}

/// An upgrade that is ready to run if it has no obstacles. Holds the cluster's lock.
pub struct Prepared {
    pub(super) cluster: LockedCluster,
    /// The old and the new versions, and the direction.
    pub upgrade: Upgrade,
    /// Whether an earlier command has begun the upgrade, and has not finished it.
    pub is_midway: bool,
    /// The remaining steps, in the order in which they run.
    pub steps: Vec<UpgradeStep>,
    /// Every reason why it must not run now.
    pub obstacles: Vec<OpError>,
}

impl Prepared {
    /// Whether the run saves a snapshot first. A rollback does not, and neither does an upgrade that continues.
    pub fn takes_snapshot(&self) -> bool {
        !self.is_midway && !self.upgrade.rollback
    }

    /// Whether a step stops the only API server, or a member that etcd needs for its quorum.
    pub fn interrupts_api(&self) -> bool {
        let plan = &self.cluster.session.plan;
        self.steps.iter().any(|step| match step.phase {
            Phase::Etcd => failure_tolerance(plan.controllers().count()) == 0,
            Phase::ControlPlane => plan.control_planes().count() == 1,
            Phase::Worker => false,
        })
    }

    /// Refuses an upgrade that has obstacles.
    ///
    /// # Errors
    /// `Kind::CheckFailed`, with all obstacles and their hints in the message.
    pub fn check(&self) -> Result<(), OpError> {
        if self.obstacles.is_empty() {
            return Ok(());
        }
        let mut list = String::new();
        for obstacle in &self.obstacles {
            list += &format!("\n  - {}", obstacle.message);
            if let Some(hint) = &obstacle.hint {
                list += &format!("\n    hint: {hint}");
            }
        }
        Err(OpError::new(Kind::CheckFailed, format!("cannot change the versions:{list}")).left(UNCHANGED))
    }

    /// Whether all nodes have the target versions, and no upgrade is left to finish.
    pub fn is_up_to_date(&self) -> bool {
        self.steps.is_empty() && !self.is_midway
    }
}

/// Locks the cluster, and finds the steps and obstacles. Builds the new versions if necessary, but does not change the cluster.
///
/// # Errors
/// `Reason::VersionSkew` for an older or a skipped minor version, `Reason::Unfinished` if another change must be finished first,
/// `Reason::NotFound` if there is no upgrade to roll back, `Reason::Incompatible` if another version of ktcw-vm created the cluster.
/// Obstacles are no errors until [`Prepared::check`]. See also the [common errors](crate#errors).
pub async fn prepare(env: &Env, goal: Goal, ignore_requests: bool) -> Result<Prepared, OpError> {
    let cluster = LockedCluster::new(env, Command::Upgrade.words(), |_| Ok(()))?;
    let plan = cluster.session.plan.clone();
    let history = cluster.session.dir.history()?;
    let mut upgrade = decide(goal, &plan, &history).map_err(|error| error.left(UNCHANGED))?;
    let is_midway = Upgrade::unfinished(&history).is_some();
    if upgrade.from == upgrade.to {
        return Ok(Prepared { cluster, upgrade, is_midway, steps: Vec::new(), obstacles: Vec::new() });
    }
    let inspecting = inspect(&cluster, &mut upgrade, &history, ignore_requests);
    let (leaders, obstacles) = or_interrupted(&cluster.stop, UNCHANGED, inspecting).await??;
    let steps = steps(&plan, &upgrade, &leaders, |step| history.is_unfinished(step));
    Ok(Prepared { cluster, upgrade, is_midway, steps, obstacles })
}

/// Finds the leaders and the obstacles, and notes in a new `upgrade` which workers are cordoned. With `ignore_requests`, it is no
/// obstacle that clients have used APIs which the new release lacks.
async fn inspect(
    cluster: &LockedCluster,
    upgrade: &mut Upgrade,
    history: &History,
    ignore_requests: bool,
) -> Result<(Leaders, Vec<OpError>), OpError> {
    let Session { dir, plan, env, .. } = &cluster.session;
    let unfinished = Upgrade::unfinished(history);
    let continues = unfinished.as_ref() == Some(upgrade);
    check_settled(plan, history).map_err(|error| error.left(UNCHANGED))?;
    let mut obstacles: Vec<OpError> = preconditions::check(Command::Upgrade, dir).err().into_iter().collect();
    if let Err(error) = cluster.check_vms(Command::Upgrade, &cluster.vms.power().await?) {
        // An upgrade that continues starts the VMs itself.
        if !continues {
            obstacles.push(error);
        }
        return Ok((Leaders::default(), obstacles));
    }
    if unfinished.is_none() {
        match cordoned_workers(&cluster.session).await {
            Ok(cordoned) => upgrade.cordoned = cordoned,
            Err(error) => obstacles.push(error),
        }
    }
    let context = drill_context(cluster)?;
    // An interrupted step must be finished first, and its node may not answer.
    let remaining = steps(plan, upgrade, &Leaders::default(), |step| history.is_unfinished(step));
    let is_between_steps = remaining.first().is_some_and(|step| !history.is_unfinished(&step.id()));
    if !continues || is_between_steps {
        env.status("checking the cluster");
        let inspection = Inspection {
            cluster,
            guests: &*context.vms.guest,
            etcd: &context.etcd_cluster,
            upgrade,
            // Once an upgrade has begun, only compatibility is checked, because one node may be broken.
            is_midway: unfinished.is_some(),
            ignore_requests,
        };
        obstacles.extend(inspection.obstacles().await?);
    }
    let leaders = Leaders { etcd: etcd::leader(&context.etcd_cluster).await, vip: context.kube.vip_holder().await };
    Ok((leaders, obstacles))
}

/// `upgrade --back`: restores the snapshot that the last upgrade took. Asks first on a terminal. A script needs `--yes` if that
/// upgrade is finished, because it may be old.
///
/// # Errors
/// `Reason::NotFound` if there is no upgrade to undo, `Reason::Incompatible` if another version of ktcw-vm began it, `Kind::Failed` if the
/// user declines. Otherwise the errors of [`restore`](crate::state::snapshot::restore::restore).
pub async fn restore_snapshot(env: &Env) -> Result<Restored, OpError> {
    let command = Command::UndoUpgrade;
    let cluster = LockedCluster::new(env, command.words(), |session| preconditions::check(command, &session.dir))?;
    let Session { plan, dir, .. } = &cluster.session;
    let history = dir.history()?;
    let name = upgrade_to_undo(plan, &history)?.snapshot().map_err(OpError::failed)?;
    check_same_program(plan, USE_SAME_PROGRAM)?;
    let keep_data =
        format!("to return to the old versions without the snapshot: ktcw-vm upgrade --back --keep-data -c {}", plan.cluster);
    let record = may_restore(&cluster, &name).await.map_err(|error| error.hint(keep_data))?;
    let is_midway = Upgrade::unfinished(&history).is_some() || open_restore(&history).is_some();
    let question = discard_question(env, &format!("return to {}", record.restored_plan(plan).releases()), record.taken);
    let is_approved = if is_midway { env.frontend.approves_if_present(&question)? } else { env.frontend.approves(&question)? };
    if !is_approved {
        return Err(OpError::failed("the upgrade was not undone")
            .hint(format!("ktcw-vm upgrade --back --keep-data -c {} keeps the data", plan.cluster)));
    }
    restore_record(&cluster, record, Verification::Run).await
}

/// Connects to the nodes, etcd and the API as a drill does, because an upgrade runs under a drill's load.
pub(super) fn drill_context(cluster: &LockedCluster) -> Result<DrillContext, OpError> {
    DrillContext::new(Session::open(&cluster.session.env)?, &cluster.lock, cluster.host.clone(), Command::Upgrade.words())
}

/// The upgrade that `goal` asks for: a new one, the unfinished one if the requested versions match it, or the rollback of the last one.
fn decide(goal: Goal, plan: &Plan, history: &History) -> Result<Upgrade, OpError> {
    let wanted = match goal {
        Goal::Rollback => return Ok(Upgrade { rollback: true, ..upgrade_to_undo(plan, history)? }),
        Goal::Versions(wanted) => wanted,
    };
    let cluster = plan.cluster.as_str();
    let Some(unfinished) = Upgrade::unfinished(history) else {
        let from = plan.releases();
        return Ok(Upgrade { from, to: wanted.target(from, cluster)?, rollback: false, cordoned: BTreeSet::new() });
    };
    let target = unfinished.target();
    if wanted.requests().iter().all(|(product, request)| request.matches(target.get(*product))) {
        return Ok(unfinished);
    }
    Err(OpError::usage(format!("the change to {target} is not finished"))
        .reason(Reason::Unfinished)
        .hint(preconditions::unfinished_upgrade_hint(cluster)))
}

/// The last upgrade that has not been undone.
fn upgrade_to_undo(plan: &Plan, history: &History) -> Result<Upgrade, OpError> {
    let restoring = open_restore(history).map(|open| open.snapshot);
    let in_effect = |last: &Upgrade| last.to == plan.releases() || last.snapshot().ok().map(String::from) == restoring;
    Upgrade::unfinished(history).or_else(|| Upgrade::newest_first(history).find(in_effect)).ok_or_else(|| {
        OpError::usage(format!("there is no upgrade to undo; cluster {} runs {}", plan.cluster, plan.releases()))
            .reason(Reason::NotFound)
            .hint(format!("ktcw-vm snapshot list -c {}", plan.cluster))
    })
}

/// Refuses a cluster with other unfinished changes. An upgrade replaces only the versions, so everything else must match the plan.
fn check_settled(plan: &Plan, history: &History) -> Result<(), OpError> {
    let hint = match Upgrade::unfinished(history) {
        Some(_) => USE_SAME_PROGRAM,
        None => "move its data to a new cluster with `snapshot export` and `snapshot import`, then upgrade that one",
    };
    check_same_program(plan, hint)?;
    preconditions::allowed(Command::Upgrade, &ClusterState::unfinished_changes(&plan.spec, history), plan.cluster.as_str())
}

/// The nodes that are cordoned now. The upgrade leaves them cordoned.
async fn cordoned_workers(session: &Session) -> Result<BTreeSet<NodeName>, OpError> {
    let api = session.api()?;
    let nodes = retry_read(|| api.nodes()).await?;
    Ok(nodes
        .iter()
        .filter(|node| node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true)))
        .filter_map(node_name)
        .collect())
}
