//! Runs a prepared upgrade: takes the snapshot, performs the steps under load, saves the report, and verifies the cluster.

use crate::cluster::upgrade::node::NodeUpgrader;
use crate::cluster::upgrade::prepare::{Prepared, drill_context};
use crate::cluster::upgrade::steps::UpgradeStep;
use futures::future::try_join_all;
use ktcw_drill::reports::{RunObserver, judged};
use ktcw_drill::run::options::RunError;
use ktcw_drill::vms::options::{cancel_on_interrupt, options};
use ktcw_engine::apply::update_seeds;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions::{Command, unfinished_upgrade_hint};
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::observe::health::await_healthy;
use ktcw_engine::records::snapshot::Keeper;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_engine::snapshot;
use ktcw_engine::snapshot::lookup::{context, named};
use ktcw_engine::snapshot::save::{Checks, SaveRequest, save_opened};
use ktcw_fault::kube::probes::ApiProbes;
use ktcw_health::Since;
use ktcw_judge::check::id::CheckId;
use ktcw_judge::report::Report;
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::event::{Events, Verdict};
use ktcw_model::spec::versions::VersionSpec;
use ktcw_model::step::ClusterStep;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Ways to disturb an upgrade on purpose.
#[derive(Debug, Clone, Copy)]
pub struct RunOptions {
    /// Stop after this many steps, and leave the cluster with mixed versions.
    pub stop_after: Option<usize>,
    /// In each phase, one node loses its power while its new containers start.
    pub cut_power: bool,
}

/// The result of an upgrade in which no step has failed. Its checks may still have failed.
pub struct Upgraded {
    /// How many steps are left. This is more than 0 only if [`RunOptions::stop_after`] has ended it early.
    pub remaining_steps: usize,
    /// The result of the report's checks, or `None` if no step was left to measure.
    pub measured: Option<DrillOutcome>,
    /// The health checks after the last step that ran.
    pub health: ktcw_health::HealthReport,
}

/// Performs the steps under load, and verifies the cluster. A failed verdict or health check is no error: the caller must read it
/// in the result.
///
/// # Errors
/// `Kind::CheckFailed` if there are obstacles; nothing is changed then. After a failed step or Ctrl-C, nodes may run different versions,
/// and the same command continues.
pub async fn run(prepared: &Prepared, options: RunOptions, observer: &mut dyn RunObserver) -> Result<Upgraded, OpError> {
    prepared.check()?;
    let Prepared { cluster, upgrade, steps, .. } = prepared;
    let session = &cluster.session;
    let suspended_ms = if prepared.takes_snapshot() { Some(save_snapshot(cluster, upgrade).await?) } else { None };
    let context = drill_context(cluster)?;
    upgrade.begin(&context.log.journal)?;
    let (steps, later) = steps.split_at(options.stop_after.unwrap_or(usize::MAX).min(steps.len()));
    let power_cuts = if options.cut_power { steps.iter().map(|step| step.phase).collect() } else { BTreeSet::new() };
    let mut upgrader = NodeUpgrader { cluster, context: &context, upgrade, plan: (*session.plan).clone(), power_cuts };

    let unfinished = "The upgrade is not finished.";
    let work = async {
        let steps = if prepared.is_midway {
            or_interrupted(&cluster.stop, unfinished, recover(&mut upgrader, steps)).await??
        } else {
            // A large cluster may need a moment after the snapshot.
            or_interrupted(&cluster.stop, unfinished, context.settle()).await??;
            steps
        };
        if steps.is_empty() { Ok(None) } else { measure(&mut upgrader, steps, suspended_ms, observer).await.map(Some) }
    };
    let measured =
        work.await.map_err(|error| error.left(unfinished).hint(unfinished_upgrade_hint(session.plan.cluster.as_str())))?;
    if later.is_empty() {
        let versions = VersionSpec::uniform(upgrade.target(), session.plan.resolved.image.releases());
        upgrader.store(session.plan.with_versions(versions))?;
        context.log.journal.done(ClusterStep::Upgrade, None)?;
    }

    session.env.status("verifying the cluster");
    let events = Events::discard();
    let verifying = await_healthy(&upgrader.plan, &session.keyring, &*context.vms.guest, Since::default(), &events);
    let health = or_interrupted(&cluster.stop, "The steps are done, but the cluster is not verified.", verifying).await??;
    Ok(Upgraded { remaining_steps: later.len(), measured, health })
}

/// Saves the snapshot that can undo the upgrade, in place of one that an earlier upgrade from the same versions has left.
/// Returns how long the VMs were suspended, in ms of cluster time.
async fn save_snapshot(cluster: &LockedCluster, upgrade: &Upgrade) -> Result<u64, OpError> {
    let name = upgrade.snapshot().map_err(OpError::failed)?;
    let env = &cluster.session.env;
    if named(&cluster.session.dir, &name).is_ok() {
        let (journal, _) = cluster.journal(Command::Upgrade.words())?;
        snapshot::remove_if_ours(&context(cluster, &journal, &|text| env.status(text)), &name).await?;
    }
    let note = Some(format!("before the upgrade to {}", upgrade.to));
    let request = SaveRequest { name, note, keeper: Keeper::Program, checks: Checks::MayFail };
    let saved = save_opened(cluster, &request).await?;
    env.status(&saved.line());
    Ok(saved.record.stood_ms / u64::from(cluster.session.plan.resolved.dilation.factor()))
}

/// Makes the cluster healthy after an interruption, which measurements require. Returns the steps that are left.
async fn recover<'a>(upgrader: &mut NodeUpgrader<'_>, mut steps: &'a [UpgradeStep]) -> Result<&'a [UpgradeStep], OpError> {
    let context = upgrader.context;
    let power = upgrader.cluster.vms.power().await?;
    // A crash may have truncated a cloud-init seed.
    update_seeds(upgrader.cluster, &upgrader.plan, None).await?;
    try_join_all(power.not_running().map(|(node, _)| {
        context.env.status(&format!("starting {node}"));
        upgrader.boot(node)
    }))
    .await?;
    if let Some((first, rest)) = steps.split_first()
        && context.dir.history()?.is_unfinished(&first.id())
    {
        context.env.status(&format!("finishing the interrupted step, without measurements: {first}"));
        upgrader.perform(first).await?;
        steps = rest;
    }
    context.settle().await?;
    // Deletes what the test clients of a killed run have written.
    context.repair().await?;
    Ok(steps)
}

/// Performs the steps under the load of a drill, then judges and saves the report. A failed step is an error after the report is saved.
async fn measure(
    upgrader: &mut NodeUpgrader<'_>,
    steps: &[UpgradeStep],
    suspended_ms: Option<u64>,
    observer: &mut dyn RunObserver,
) -> Result<DrillOutcome, OpError> {
    let context = upgrader.context;
    let upgrade = upgrader.upgrade;
    let name = if upgrade.rollback { "rollback" } else { "upgrade" };
    let suffix = if upgrader.power_cuts.is_empty() { "" } else { "-power-loss" };
    let drill = ktcw_judge::history::upgrade::drill(
        &format!("{name}{suffix}"),
        format!("from {} to {}", upgrade.source(), upgrade.target()),
    );
    // An upgrade has no random choice of targets, so any seed will do.
    let seed = 0;
    let mut options = options(context, &drill, seed, &cancel_on_interrupt(upgrader.cluster.stop.clone()));
    // Probes of an API server that is starting would slow it down.
    options.kube = Some(Arc::new(ApiProbes { only_vip: true, ..(*context.kube).clone() }));
    let perform = async |step: &UpgradeStep| upgrader.perform(step).await.map_err(|error| error.message);
    let etcd = context.current_etcd_cluster();
    let mut record = match ktcw_drill::run::upgrade::measure(&drill, &etcd, &context.vms, &options, steps, perform).await {
        Ok(record) => record,
        Err(RunError::NotStarted | RunError::Interrupted) => return Err(OpError::new(Kind::Interrupted, "interrupted")),
        Err(RunError::Unhealthy(why) | RunError::Leftovers(why)) => {
            return Err(OpError::failed(why).context("the cluster is not healthy"));
        }
        Err(error) => return Err(OpError::failed(error)),
    };
    if let Some(upgrade) = &mut record.upgrade {
        upgrade.suspended_ms = suspended_ms;
    }
    let report = Report::new(record);
    judged(&context.env, observer, &context.dir, &report);
    match &report.record.aborted {
        Some(why) => Err(OpError::failed(why.clone())),
        None => Ok(outcome(&report)),
    }
}

/// The outcome of an upgrade's checks. Ignores whether the load ran on time (V2), and the stalls of the host: a busy host spoils the
/// measured gaps, but not the upgrade.
fn outcome(report: &Report) -> DrillOutcome {
    let relevant = report.judgement.checks.iter().filter(|check| ![CheckId::V2, CheckId::Host].contains(&check.id));
    let verdicts: Vec<Verdict> = relevant.map(|check| check.verdict).collect();
    if verdicts.contains(&Verdict::Fail) {
        DrillOutcome::Fail
    } else if verdicts.contains(&Verdict::Unknown) {
        DrillOutcome::Invalid
    } else {
        DrillOutcome::Pass
    }
}
