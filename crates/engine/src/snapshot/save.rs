//! Saves a snapshot of a healthy cluster, then syncs the clocks and compares the etcd members.

use crate::cluster::locked::{LockedCluster, or_interrupted};
use crate::cluster::preconditions::{self, Command};
use crate::cluster::session::Session;
use crate::error::reason::Reason;
use crate::error::{Kind, OpError};
use crate::observe::health::{await_healthy, members, run_checks};
use crate::power::Vms;
use crate::power::clocks::fractional_millis;
use crate::preflight::snapshot_space::check_disk_space;
use crate::records::etcd_snapshot;
use crate::records::lab::{SavedLab, load_lab_records};
use crate::records::snapshot::{Compatibility, Keeper, Name, SnapshotRecord};
use crate::snapshot::lookup::{context, failed_save_leftovers, seconds, shown_time};
use crate::snapshot::parts::{Parts, parts};
use crate::snapshot::post_resume::{PostResumeState, sync_and_compare};
use crate::snapshot::vms::{self, remove_incomplete};
use jiff::Timestamp;
use ktcw_adapters::libvirt::{Host, HostFacts, blocking};
use ktcw_adapters::ssh::Guest;
use ktcw_health::Since;
use ktcw_model::event::Events;
use ktcw_model::host_time;
use ktcw_model::plan::Plan;
use ktcw_model::plural::counted;
use ktcw_model::spec::ClusterName;
use ktcw_state::ClusterDir;
use std::sync::Arc;
use std::time::Duration;

/// Result of a save.
pub struct Saved {
    /// The cluster's plan at the time of the save.
    pub plan: Arc<Plan>,
    /// The record as it was stored, with the measured size and pause.
    pub record: SnapshotRecord,
    /// The clocks and etcd members after the pause. The snapshot exists even if they are not healthy.
    pub after: PostResumeState,
    /// Real time for the whole save, including the checks before and after it.
    pub took: Duration,
}

/// Options of a save.
pub struct SaveRequest {
    /// No snapshot of the VMs or of etcd may have this name yet.
    pub name: Name,
    /// A free-text description to store in the record.
    pub note: Option<String>,
    /// Whose snapshot it becomes.
    pub keeper: Keeper,
    /// How healthy the cluster must be.
    pub checks: Checks,
}

/// What a save does about the checks of `verify`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Checks {
    /// Wait for all checks to pass, and refuse the save if they do not.
    MustPass,
    /// Save even if checks fail; the record lists them.
    MayFail,
    /// The caller has just checked what it needs. Only etcd must answer.
    Skip,
}

/// Saves a locked cluster.
///
/// # Errors
/// Before any VM is paused: the refusals of [`preconditions::allowed`], `Reason::AlreadyExists` for a name in use, `Kind::Host` without
/// enough disk space, `Reason::Unhealthy` if the requested checks fail, and `Kind::Interrupted` on Ctrl-C. After a later failure, VMs may
/// still be paused, and the error says whether the snapshot was saved.
pub async fn save_opened(opened: &LockedCluster, request: &SaveRequest) -> Result<Saved, OpError> {
    let Session { env, dir, plan, keyring, .. } = &opened.session;
    let begin = host_time::now();
    let name = &request.name;
    let cluster = &plan.cluster;
    preconditions::check(Command::SaveSnapshot, dir)?;
    let (journal, _) = opened.journal("snapshot")?;
    let on_progress = |text: &str| env.status(text);
    let context = context(opened, &journal, &on_progress);
    opened.check_vms(Command::SaveSnapshot, &opened.vms.power().await?)?;
    remove_incomplete(&context).await?;
    ensure_name_is_free(dir, request, &parts(&opened.vms).await?)?;
    let fits = Compatibility::of(plan, &ensure_disk_space(&opened.vms, &opened.host).await?);

    let guests = opened.session.guests()?;
    let verifying = failed_checks(&opened.session, &*guests, request.checks);
    let accepted = or_interrupted(&opened.stop, "No changes were made.", verifying).await??;
    let may_be_unhealthy = request.checks == Checks::MayFail;
    if !may_be_unhealthy && !accepted.is_empty() {
        return Err(unhealthy(cluster, request.keeper, &accepted.join(", ")));
    }
    let parent = dir.current_snapshot()?.and_then(|name| Name::parse(&name).ok());
    let (answering, silent) = members(plan, keyring, &*guests).await;
    for (node, why) in &silent {
        let problem = format!("{node}: etcd does not answer: {why}");
        if !may_be_unhealthy {
            return Err(unhealthy(cluster, request.keeper, &problem));
        }
        env.status(&problem);
    }

    SavedLab::record(dir, &opened.lock, name)?;
    let begun = SnapshotRecord::begun(name.clone(), fits, answering, Timestamp::now());
    let record = SnapshotRecord { note: request.note.clone(), keeper: Some(request.keeper), parent, accepted, ..begun };
    let record = vms::save(&context, record).await.map_err(|error| {
        OpError::from(error)
            .left(format!("{}; VMs may be paused.", failed_save_leftovers(dir, name)))
            .hint(format!("ktcw-vm resume -c {cluster}"))
    })?;
    // The clocks stopped while the VMs were suspended.
    let after = sync_and_compare(&journal, plan, keyring, &*guests, &record.members).await;
    Ok(Saved { plan: plan.clone(), record, after, took: begin.elapsed() })
}

/// Refuses a name that a snapshot of the VMs or of etcd already has.
fn ensure_name_is_free(dir: &ClusterDir, request: &SaveRequest, parts: &Parts) -> Result<(), OpError> {
    let name = &request.name;
    let mut way_out = format!("ktcw-vm snapshot delete {name} -c {}", dir.name());
    let existing = dir.load_snapshots::<SnapshotRecord>()?.into_iter().find(|(known, _)| known == name.as_str());
    let message = match existing {
        Some((_, Ok(record))) => format!("snapshot {name} already exists, taken {}", shown_time(record.taken)),
        Some((_, Err(error))) => format!("snapshot {name} already exists, {error}"),
        None if etcd_snapshot::named(dir, name)?.is_some() => format!("etcd snapshot {name} already exists"),
        None if parts.names().contains(name.as_str()) => {
            way_out = "delete it with virsh".to_owned();
            format!("a VM already has a snapshot {name}, which ktcw-vm has not made")
        }
        None => return Ok(()),
    };
    let hint = match request.keeper {
        Keeper::User => format!("choose another name, or {way_out}"),
        Keeper::Program => format!("this command needs that name; if you can do without the snapshot: {way_out}"),
    };
    Err(OpError::usage(message).reason(Reason::AlreadyExists).hint(hint))
}

/// Runs the health checks as `checks` asks, and returns those that did not pass, each as its ID and node.
async fn failed_checks(session: &Session, guests: &dyn Guest, checks: Checks) -> Result<Vec<String>, OpError> {
    let Session { env, dir, plan, keyring, .. } = session;
    let no_events = Events::discard();
    let report = match checks {
        Checks::Skip => return Ok(Vec::new()),
        Checks::MayFail => {
            env.status("verifying first");
            run_checks(plan, keyring, guests, &no_events).await
        }
        // A cluster that was just restored or repaired may need some time.
        Checks::MustPass => {
            env.status("verifying first, with up to two minutes for all checks to pass");
            await_healthy(plan, keyring, guests, Since::default(), &no_events).await?
        }
    };
    // The IDs would give the cause away.
    let is_blind = load_lab_records(dir).is_ok_and(|records| records.open.is_some_and(|open| open.is_blind()));
    if is_blind && report.problems().next().is_some() {
        return Ok(vec!["the faults of an incident".to_owned()]);
    }
    let mut failed = Vec::new();
    for check in report.problems() {
        failed.push(check.node.as_ref().map_or_else(|| check.id.clone(), |node| format!("{} {node}", check.id)));
    }
    Ok(failed)
}

fn unhealthy(cluster: &ClusterName, keeper: Keeper, problem: &str) -> OpError {
    // Only `snapshot save` has that option.
    let force = if keeper == Keeper::User { "; --force saves it anyway and records the failed checks" } else { "" };
    OpError::new(Kind::CheckFailed, format!("cluster {cluster} is not healthy: {problem}"))
        .reason(Reason::Unhealthy)
        .hint(format!("ktcw-vm verify -c {cluster} shows details{force}"))
}

impl Saved {
    /// Summary in one line.
    pub fn line(&self) -> String {
        let Saved { plan, record, took, .. } = self;
        format!(
            "snapshot {} of cluster {} saved: {} suspended for {:.1} s, at most {:.1} ms apart; {} MiB on disk; {:.1} s in total",
            record.name,
            plan.cluster,
            counted(plan.nodes.len(), "VM"),
            seconds(record.stood_ms),
            fractional_millis(Duration::from_micros(record.skew_at_most_us)),
            record.bytes >> 20,
            took.as_secs_f64()
        )
    }
}

/// Checks that there is room for a snapshot of the memory that the VMs use now. Returns the facts about the host.
///
/// # Errors
/// `Kind::Host` if there is too little disk space or, with `Reason::Unreachable`, if libvirt does not answer.
pub async fn ensure_disk_space(vms: &Vms, host: &Arc<dyn Host>) -> Result<HostFacts, OpError> {
    let resident = vms.resident_bytes(vms.nodes(None)).await?;
    let free_disk_mib = host.free_disk_mib();
    let host = host.clone();
    let (facts, seen) = blocking(move || Ok((host.facts()?, host.observe()?))).await?;
    let cluster = &vms.plan.cluster;
    check_disk_space(&vms.plan, &seen, &resident, free_disk_mib).map_err(|message| {
        OpError::host(message)
            .left("No changes were made.")
            .hint(format!("free disk space, for example with ktcw-vm snapshot delete NAME -c {cluster} or ktcw-vm image prune"))
    })?;
    Ok(facts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::snapshot::State;
    use ktcw_state::ClusterDir;
    use std::collections::BTreeMap;

    #[test]
    fn only_the_users_own_save_suggests_force() {
        let cluster = ClusterName::parse("class").expect("a name");
        let hint = |keeper| unhealthy(&cluster, keeper, "etcd").hint.expect("a hint");
        assert!(hint(Keeper::User).contains("--force"));
        assert_eq!(hint(Keeper::Program), "ktcw-vm verify -c class shows details");
    }

    /// libvirt would take the existing snapshot for a part of the new one.
    #[test]
    fn a_name_that_only_a_vm_has_is_in_use() {
        let place = tempfile::tempdir().expect("a directory");
        let (dir, _lock) = crate::samples::with_open_lab(place.path());
        let parts = Parts::from_iter([(ktcw_model::spec::NodeName::worker(0), ["by-hand".to_owned()].into())]);
        let refusal = |name| {
            let name = Name::parse(name).expect("a name");
            let request = SaveRequest { name, note: None, keeper: Keeper::User, checks: Checks::Skip };
            ensure_name_is_free(&dir, &request, &parts).err().and_then(|error| error.reason)
        };
        assert_eq!(refusal("by-hand"), Some(Reason::AlreadyExists));
        assert_eq!(refusal("other"), None);
    }

    /// The record is marked complete before the first VM resumes.
    #[test]
    fn if_only_resuming_fails_the_error_says_that_the_snapshot_was_saved() {
        let place = tempfile::tempdir().expect("a directory");
        let spec = ktcw_model::spec::validate(&ktcw_model::spec::RawSpec::default()).expect("valid");
        let (dir, lock) = ClusterDir::create(place.path(), &spec, "up", Timestamp::now()).expect("made");
        let name = Name::parse("one").expect("a name");
        let not_saved = failed_save_leftovers(&dir, &name);
        let plan = ktcw_model::plan::samples::plan("ktcw", 1, 0, ktcw_model::plan::samples::kvm());
        let facts = ktcw_adapters::libvirt::fake::FakeHost::new().facts().expect("facts");
        let making = SnapshotRecord::begun(name.clone(), Compatibility::of(&plan, &facts), BTreeMap::new(), Timestamp::now());
        dir.save_snapshot(&lock, name.as_str(), &making).expect("saved");
        assert_eq!(failed_save_leftovers(&dir, &name), not_saved);
        dir.save_snapshot(&lock, name.as_str(), &SnapshotRecord { state: State::Complete, ..making }).expect("saved");
        insta::assert_snapshot!([not_saved, failed_save_leftovers(&dir, &name)].join("\n"));
    }
}
