//! `lab start`: saves a snapshot, then injects the lab's faults.
//! An interrupted start can be repeated: it restores the snapshot first if faults may exist.

use crate::format::Lab;
use crate::inject::{choose_targets, drill_context, inject_faults};
use crate::lookup::{refused, snapshot_of};
use crate::records;
use jiff::Timestamp;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions;
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::power;
use ktcw_engine::power::clocks::Memory;
use ktcw_engine::records::lab::{LabDefinition as _, LabRecords, Open, Phase, StartFrom};
use ktcw_engine::records::snapshot::{Keeper, SnapshotRecord, State};
use ktcw_engine::snapshot::lookup::context;
use ktcw_engine::snapshot::remove_incomplete;
use ktcw_engine::snapshot::restore::{Verification, confirm_discard, may_restore, restore_record};
use ktcw_engine::snapshot::save::{Checks, SaveRequest, Saved, save_opened};
use ktcw_model::host::DomainState;
use ktcw_model::step::ClusterStep;
use ktcw_state::{ClusterDir, Lock};

/// Saves a snapshot and injects the faults of a lab.
///
/// # Errors
/// `Kind::Usage` if the cluster is too small, has no target, or has a snapshot with the name that the lab needs. `Reason::LabOpen` if a lab
/// is open already. Also the errors of [`save`](ktcw_commands::state::snapshot::save::save). If a fault cannot be injected, the lab stays partly
/// started: another start or `lab reset` restores the snapshot.
pub async fn start(env: &Env, lab: &Lab) -> Result<(Session, Open<Lab>), OpError> {
    let name = &lab.name;
    let snapshot = snapshot_of(lab)?;
    let opened = LockedCluster::new(env, &format!("lab start {name}"), |session: &Session| check_may_start(session, lab))?;
    let dir = &opened.session.dir;
    let cluster = dir.name().clone();
    let mut lab_records: LabRecords<Lab> = records::load(dir)?;
    let start_from = lab_records.may_start(name).map_err(refused(dir))?;
    if start_from == StartFrom::Fresh
        && dir.load_snapshots::<SnapshotRecord>()?.iter().any(|(known, _)| known == snapshot.as_str())
    {
        return Err(OpError::usage(format!("snapshot {snapshot} already exists, but lab {name} is not open"))
            .hint(format!("ktcw-vm snapshot delete {snapshot} -c {cluster}")));
    }
    let hint = format!(
        "ktcw-vm lab reset -c {cluster} restores the cluster; ktcw-vm lab start {name} -c {cluster} starts the lab again"
    );
    let snapshot_complete = match start_from {
        StartFrom::Fresh => false,
        StartFrom::Saving => resume_after_save(&opened, lab).await?,
        StartFrom::Breaking => {
            env.status("an earlier start was interrupted; restoring the snapshot first");
            let record = may_restore(&opened, &snapshot).await?;
            confirm_discard(env, &format!("start lab {name} again"), record.taken).map_err(|error| {
                error.hint(format!("ktcw-vm lab reset --keep -c {cluster} closes the lab without restoring the cluster"))
            })?;
            let restored = restore_record(&opened, record, Verification::Skip).await.map_err(|error| error.hint(hint.clone()))?;
            env.status(&restored.line());
            true
        }
    };
    if !snapshot_complete {
        let saved = save_snapshot(env, &opened, &mut lab_records, lab).await;
        let saved = saved.map_err(|error| after_failed_save(dir, &opened.lock, &mut lab_records, error))?;
        env.status(&saved.line());
    }
    let outcome = or_interrupted(&opened.stop, "The lab is partly started.", inject_faults(env, &opened, &mut lab_records)).await;
    match outcome {
        Ok(Ok(())) => {}
        // This error already says what it has left behind.
        Ok(Err(error)) if error.left.is_some() => return Err(error),
        Ok(Err(error)) | Err(error) => {
            let phase = lab_records.open.as_ref().map_or(Phase::Saving, |open| open.phase);
            return Err(error.left(failed_start_leftovers(phase, lab)).hint(hint));
        }
    }
    let open = lab_records.running().map_err(refused(dir))?.clone();
    Ok((opened.session, open))
}

/// Refuses a cluster that is in the wrong state, is too small for the lab, or has another lab open.
fn check_may_start(session: &Session, lab: &Lab) -> Result<(), OpError> {
    preconditions::check(Command::StartLab, &session.dir)?;
    let plan = &session.plan;
    if let Some(missing) = lab.needs.missing(plan.controllers().count(), plan.workers().count()) {
        let hint = format!("ktcw-vm lab list -c {}", plan.cluster);
        return Err(OpError::usage(format!("lab {} needs {missing}", lab.name)).hint(hint));
    }
    records::load(&session.dir)?.may_start(&lab.name).map(drop).map_err(refused(&session.dir))
}

/// Saves the snapshot, after checking that the lab's faults are possible. Records the lab as open.
async fn save_snapshot(
    env: &Env,
    opened: &LockedCluster,
    lab_records: &mut LabRecords<Lab>,
    lab: &Lab,
) -> Result<Saved, OpError> {
    const LEFT: &str = "No changes were made.";
    let now = Timestamp::now();
    let seed = lab_records.open.as_ref().map_or(now.as_millisecond().unsigned_abs() % 1_000_000, |open| open.seed);
    opened.check_vms(Command::StartLab, &opened.vms.power().await?)?;
    let check_targets = async {
        let context = drill_context(env, opened).await?;
        choose_targets(&context, lab, seed).await.map(drop)
    };
    or_interrupted(&opened.stop, LEFT, check_targets).await?.map_err(|error| error.left(LEFT))?;
    if lab_records.open.is_none() {
        lab_records.open = Some(Open {
            lab: lab.clone(),
            phase: Phase::Saving,
            seed,
            hit: Vec::new(),
            begun: now,
            hints: 0,
            looks: 0,
            best: 0,
            solved: None,
        });
        opened.session.dir.save_labs(&opened.lock, lab_records)?;
    }
    let note = Some(format!("before lab {}", lab.name));
    let args = SaveRequest { name: snapshot_of(lab)?, note, keeper: Keeper::Program, checks: Checks::MustPass };
    save_opened(opened, &args).await
}

/// Handles a failed save. Closes the lab if no snapshot exists. Otherwise the lab stays open in its phase, so that the next start can
/// continue: the snapshot may be complete if only resuming the VMs failed.
fn after_failed_save(dir: &ClusterDir, lock: &Lock, lab_records: &mut LabRecords<Lab>, error: OpError) -> OpError {
    let Some(Open { lab, .. }) = &lab_records.open else { return error };
    let name = &lab.name;
    let snapshot = lab.snapshot();
    let cluster = dir.name();
    // If the snapshots cannot be listed, assume that it exists.
    if dir.load_snapshots::<SnapshotRecord>().map_or(true, |all| all.iter().any(|(known, _)| *known == snapshot)) {
        let left = error.left.as_ref().map_or_else(String::new, |left| format!("{left} "));
        return error.left(format!("{left}Lab {name} is open.")).hint(format!(
            "ktcw-vm lab start {name} -c {cluster} resumes the VMs and continues; ktcw-vm lab reset -c {cluster} resumes them and \
             closes the lab"
        ));
    }
    lab_records.open = None;
    match dir.save_labs(lock, lab_records) {
        Ok(()) => error,
        Err(error) => error.into(),
    }
}

/// What a failed start left behind.
fn failed_start_leftovers(phase: Phase, lab: &Lab) -> String {
    match phase {
        Phase::Saving => {
            format!("Lab {} is open, with no faults injected yet; its snapshot is {}.", lab.name, lab.snapshot())
        }
        _ => format!("Some faults are injected; snapshot {} has the healthy cluster.", lab.snapshot()),
    }
}

/// Cleans up after an interrupted save: resumes paused VMs, syncs their clocks, and removes incomplete snapshots. Returns whether the
/// lab's snapshot is complete.
pub(crate) async fn resume_after_save(opened: &LockedCluster, lab: &Lab) -> Result<bool, OpError> {
    let (journal, history) = opened.journal("lab")?;
    let is_clock_sync_pending = !power::pending_clock_sync(&history).is_empty();
    let power = opened.vms.power().await?;
    let mut paused = opened.vms.nodes(None);
    paused.retain(|node| matches!(power.get(&node.name), Some(DomainState::Paused | DomainState::PausedIoError)));
    if !paused.is_empty() || is_clock_sync_pending {
        let env = &opened.session.env;
        env.status("a save was interrupted; resuming the VMs");
        journal.begin(ClusterStep::Clocks, None)?;
        let (resumed, _) = opened.vms.resume(paused).await?;
        let names = power::nodes_to_sync(is_clock_sync_pending, &resumed, &opened.vms.power().await?);
        let guests = opened.session.guests()?;
        let clocks = power::sync_clocks(&opened.session.plan, &*guests, Timestamp::now, &names, Memory::Restored).await;
        if clocks.iter().all(|(_, shift)| shift.is_ok()) {
            journal.done(ClusterStep::Clocks, None)?;
            power::mark_clocks_synced(&journal, &history)?;
        }
    }
    let on_progress = |text: &str| opened.session.env.status(text);
    remove_incomplete(&context(opened, &journal, &on_progress)).await?;
    has_snapshot(opened, lab)
}

/// Whether the lab's snapshot exists and is complete.
pub(crate) fn has_snapshot(opened: &LockedCluster, lab: &Lab) -> Result<bool, OpError> {
    let name = snapshot_of(lab)?;
    let records = opened.session.dir.load_snapshots::<SnapshotRecord>()?;
    Ok(records
        .iter()
        .any(|(known, record)| known == name.as_str() && record.as_ref().is_ok_and(|record| record.state == State::Complete)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::labs;
    use ktcw_engine::samples::with_open_lab;

    fn of(name: &str) -> Lab {
        labs(None).expect("built in").into_iter().find(|lab| lab.name == name).expect("there")
    }

    /// Otherwise the next start would be refused because the snapshot exists.
    #[test]
    fn a_lab_stays_open_if_its_snapshot_was_saved_but_the_vms_did_not_resume() {
        let place = tempfile::tempdir().expect("a directory");
        let (dir, lock) = with_open_lab(place.path());
        let mut saving = records::tests::of_first_lab();
        let open = saving.open.as_mut().expect("open");
        open.phase = Phase::Saving;
        let name = open.lab.name.clone();
        let snapshot = open.lab.snapshot();
        dir.save_labs(&lock, &saving).expect("saved");
        let failed = || OpError::failed("a VM did not resume").left("VMs may be paused.");

        dir.save_snapshot(&lock, &snapshot, &"a record").expect("saved");
        let message = after_failed_save(&dir, &lock, &mut saving, failed());
        insta::assert_snapshot!(message.left.expect("the lab is open"));
        assert!(message.hint.is_some_and(|hint| hint.starts_with(&format!("ktcw-vm lab start {name} -c ktcw"))));
        assert_eq!(records::load(&dir).expect("readable").may_start(&name), Ok(StartFrom::Saving));

        dir.remove_snapshot(&lock, &snapshot).expect("removed");
        let message = after_failed_save(&dir, &lock, &mut saving, failed());
        assert_eq!((message.left.as_deref(), message.hint), (Some("VMs may be paused."), None));
        assert_eq!(records::load(&dir).expect("readable").may_start(&name), Ok(StartFrom::Fresh));
    }

    #[test]
    fn errors_mention_faults_only_after_the_injection_began() {
        let lab = of("nospace");
        insta::assert_snapshot!(
            [Phase::Saving, Phase::Breaking, Phase::Open].map(|phase| failed_start_leftovers(phase, &lab)).join("\n")
        );
    }
}
