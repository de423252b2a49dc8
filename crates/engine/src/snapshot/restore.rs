//! Restores a snapshot of all VMs, syncs their clocks, compares the etcd members and verifies.

use crate::apply;
use crate::cluster::locked::{LockedCluster, or_interrupted};
use crate::cluster::session::Session;
use crate::env::Env;
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::images::reload::reload;
use crate::observe::health::await_healthy;
use crate::power::Vms;
use crate::preflight::memory::Measured;
use crate::preflight::{judge_start, refuse};
use crate::records::snapshot::{Compatibility, Name, SnapshotRecord};
use crate::records::unfinished;
use crate::records::upgrade::{Upgrade, abandon};
use crate::snapshot::error::SnapshotError;
use crate::snapshot::lookup::{context, how_far_back, named, shown_time};
use crate::snapshot::post_resume::{PostResumeState, clock_sync_hint, sync_and_compare};
use crate::snapshot::vms;
use jiff::Timestamp;
use ktcw_adapters::libvirt::blocking;
use ktcw_health::Since;
use ktcw_model::event::{Events, Verdict};
use ktcw_model::host_time;
use ktcw_model::plan::Plan;
use ktcw_model::spec::Role;
use ktcw_model::step::ClusterStep;
use std::sync::Arc;
use std::time::Duration;

/// Whether a restore, or another change of the cluster, ends with the health checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    /// Wait for the checks to pass, and return their last round.
    Run,
    /// Return without a report.
    Skip,
}

impl Verification {
    /// `Run` if the checks are requested, and otherwise `Skip`.
    pub fn if_requested(is_requested: bool) -> Verification {
        if is_requested { Verification::Run } else { Verification::Skip }
    }
}

/// Result of a restore.
pub struct Restored {
    /// The cluster's plan with the snapshot's versions, and without the nodes of lost hosts.
    pub plan: Arc<Plan>,
    /// The snapshot from which the VMs now continue.
    pub record: SnapshotRecord,
    /// Upper bound for the real time between the first VM that was resumed and the last.
    pub window: Duration,
    /// Real time until all VMs ran again.
    pub back: Duration,
    /// Whether the clocks were corrected and the etcd members match the record.
    pub after: PostResumeState,
    /// The last round of health checks, passed or not. It is `None` if verification was not requested.
    pub report: Option<ktcw_health::HealthReport>,
    /// Real time for the whole restore, including verification.
    pub took: Duration,
}

/// Checks that a snapshot can be restored now, and returns its record. Changes nothing.
///
/// # Errors
/// `Reason::NotFound` if there is no such complete snapshot. `Reason::Incompatible` if the cluster or QEMU has changed since, or a VM does
/// not have it. `Reason::HostUnfit` if the host cannot start the VMs, for example for lack of memory.
pub async fn may_restore(opened: &LockedCluster, name: &Name) -> Result<SnapshotRecord, OpError> {
    check_restore(&opened.session, &opened.vms, name).await
}

/// Like `may_restore`, for some of the cluster's VMs.
///
/// # Errors
/// The errors of [`may_restore`]. Only `vms` must have the snapshot and fit on their hosts.
pub async fn check_restore(session: &Session, vms: &Vms, name: &Name) -> Result<SnapshotRecord, OpError> {
    let plan = &session.plan;
    let record = named(&session.dir, name)?;
    let host = vms.host.clone();
    let (facts, seen) = blocking(move || Ok((host.facts()?, host.observe()?))).await?;
    ensure_compatible(&record, &Compatibility::of(&record.restored_plan(plan), &facts), plan.cluster.as_str())?;
    crate::snapshot::parts::complete(vms, name).await?;
    refuse(&judge_start(&vms.plan, &facts, &seen, Some(&vms.owner), &Measured::of(&record), None))?;
    Ok(record)
}

/// Refuses a snapshot that the cluster has changed too much for. The hint says how to undo the change, if possible.
fn ensure_compatible(record: &SnapshotRecord, now: &Compatibility, cluster: &str) -> Result<(), OpError> {
    let name = &record.name;
    let differs = record.fits.differs(now);
    if differs.is_empty() {
        return Ok(());
    }
    let (added, removed) = record.fits.moved(now);
    let delete = format!("ktcw-vm snapshot delete {name} -c {cluster} deletes it");
    let hint = match (added.as_slice(), removed.as_slice()) {
        ([], []) => {
            format!("saved memory can be restored only with the same plan, kernel, image and QEMU version; {delete}")
        }
        // Removing a worker restores the old plan; removing an etcd member may not.
        ([node], []) if node.role() == Role::Worker => {
            format!("ktcw-vm node remove {node} -c {cluster} makes it restorable again; {delete}")
        }
        _ => format!("adding a removed node again does not help, because its new VM is not in the snapshot; {delete}"),
    };
    Err(OpError::host(format!("snapshot {name} does not fit any more: {}", differs.join("; ")))
        .reason(Reason::Incompatible)
        .left("No changes were made.")
        .hint(hint))
}

/// The question before a restore, which says how far back it goes. `action` is such as `restore snapshot one`.
pub fn discard_question(env: &Env, action: &str, taken: Timestamp) -> String {
    format!("{action}, and discard all changes to cluster {} since {}?", env.cluster, how_far_back(taken, env.systems.now()))
}

/// Asks a user at a terminal whether `action` may discard all work since `taken`. A script is not asked.
///
/// # Errors
/// `Kind::Failed` if the user declines.
pub fn confirm_discard(env: &Env, action: &str, taken: Timestamp) -> Result<(), OpError> {
    if env.frontend.approves_if_present(&discard_question(env, action, taken))? {
        return Ok(());
    }
    Err(OpError::failed("the cluster was not restored")
        .left("No changes were made.")
        .hint(format!("to keep your work first: ktcw-vm snapshot save NAME -c {}", env.cluster)))
}

/// Restores a record that `may_restore` returned.
/// If the snapshot has other versions than the cluster, this also rewrites the seeds and the stored plan, before any revert.
///
/// # Errors
/// `Reason::Incompatible` if a VM does not have the snapshot; then none is reverted. If libvirt or the journal fails, VMs may be paused at
/// different snapshot states, and most commands are refused until the restore is repeated. `Kind::Interrupted` comes only after all VMs run
/// again. Failed checks are no error: see [`Restored::is_healthy`].
pub async fn restore_record(
    opened: &LockedCluster,
    record: SnapshotRecord,
    verification: Verification,
) -> Result<Restored, OpError> {
    let Session { env, dir, keyring, .. } = &opened.session;
    let begin = host_time::now();
    let plan = Arc::new(record.restored_plan(&opened.session.plan));
    let cluster = dir.name();
    let name = &record.name;
    let (journal, history) = opened.journal("snapshot")?;
    if plan != opened.session.plan || Upgrade::unfinished(&history).is_some() {
        // From here on the plan does not match the VMs, and only a restore may run.
        journal.begin_with(ClusterStep::Restore, None, serde_json::json!({ "snapshot": name }))?;
        // Seeds are not part of a snapshot. The next boot would install their versions again.
        apply::update_seeds(opened, &plan, None).await?;
        dir.clone().save_target(&opened.lock, &plan)?;
        abandon(&journal, &history)?;
        env.status(&format!("returning to {}", plan.releases()));
    }
    let plan = Arc::new(plan.without_lost_nodes());
    let reverted = vms::restore(&context(opened, &journal, &|text| env.status(text)), &record).await;
    let window = reverted.map_err(|error| match error {
        SnapshotError::MissingParts { .. } => error.into(),
        error => OpError::from(error).left("VMs are paused, and may be at different snapshot states.").hint(format!(
            "retry: ktcw-vm snapshot restore {name} -c {cluster}; or delete the cluster: ktcw-vm down -c {cluster}"
        )),
    })?;
    let back = begin.elapsed();
    let resumed_at = Timestamp::now();
    if let Some(message) = unfinished::reopen_later_renewal(&history, record.taken, &journal, cluster.as_str())? {
        env.status(&message);
    }
    let verify = verification == Verification::Run;
    env.status(if verify { "syncing the clocks, then verifying" } else { "syncing the clocks" });
    let guests = opened.session.guests()?;
    let verifying = async {
        let after = sync_and_compare(&journal, &plan, keyring, &*guests, &record.members).await;
        reload(dir, &plan, &*guests, keyring, &|line| env.status(line)).await?;
        let report = if verify {
            Some(await_healthy(&plan, keyring, &*guests, Since::restored(resumed_at), &Events::discard()).await?)
        } else {
            None
        };
        Ok::<_, OpError>((after, report))
    };
    let left = format!("Cluster {cluster} is restored to snapshot {name}, but not verified, and its clocks may be late.");
    let verified = or_interrupted(&opened.stop, &left, verifying).await;
    let (after, report) = verified.map_err(|error| error.hint(clock_sync_hint(cluster)))??;
    Ok(Restored { plan, record, window, back, after, report, took: begin.elapsed() })
}

impl Restored {
    /// Whether clocks are synced, the etcd members are unchanged, and all requested checks pass.
    pub fn is_healthy(&self) -> bool {
        self.after.is_healthy() && self.report.as_ref().is_none_or(|report| report.verdict() == Verdict::Pass)
    }

    /// The result for the user: checks, clocks, etcd members and duration.
    pub fn lines(&self) -> Vec<String> {
        let mut lines: Vec<String> =
            self.report.iter().map(|report| ktcw_health::render::table(report).trim_end().to_owned()).collect();
        lines.extend(self.after.lines());
        lines.push(self.line());
        lines
    }

    /// Summary in one line.
    pub fn line(&self) -> String {
        format!(
            "cluster {} restored to snapshot {} of {}: VMs ready after {:.1} s, {:.1} s in total",
            self.plan.cluster,
            self.record.name,
            shown_time(self.record.taken),
            self.back.as_secs_f64(),
            self.took.as_secs_f64()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{self, Silent};
    use jiff::SignedDuration;
    use ktcw_model::spec::ClusterName;

    fn env(frontend: Silent) -> Env {
        let cluster = ClusterName::parse("class").expect("a name");
        Env { frontend: Arc::new(frontend), ..samples::env("/nonexistent".as_ref(), &cluster) }
    }

    #[test]
    fn only_a_user_at_a_terminal_is_asked_before_a_restore() {
        let proceeds = |frontend| confirm_discard(&env(frontend), "restore snapshot one", Timestamp::now()).is_ok();
        assert!(!proceeds(Silent::answering(false).on_a_terminal()));
        assert!(proceeds(Silent::answering(true).on_a_terminal()), "with --yes");
        assert!(proceeds(Silent::answering(false)), "a script");
    }

    #[test]
    fn the_question_says_how_far_back_a_restore_goes() {
        let taken = Timestamp::now() - SignedDuration::from_mins(44);
        assert_eq!(
            discard_question(&env(Silent::answering(false)), "restore snapshot one", taken),
            format!("restore snapshot one, and discard all changes to cluster class since {} (44 min ago)?", shown_time(taken))
        );
    }
}
