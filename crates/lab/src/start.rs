//! `lab start`: saves a snapshot, then injects the lab's faults.
//! An interrupted start can be repeated: it restores the snapshot first if faults may exist.

use crate::catalogue::request;
use crate::format::{Lab, LabFault, RunOn};
use crate::grade;
use crate::lookup::{refused, snapshot_of};
use crate::records;
use crate::scripts::{ScriptRun, ScriptRunner};
use crate::templates::Placeholders;
use jiff::Timestamp;
use ktcw_adapters::ssh::{Guest, keep_edits, put};
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::{preconditions, tools};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::power;
use ktcw_engine::power::clocks::Memory;
use ktcw_engine::records::lab::{LabDefinition as _, LabRecords, Open, Phase, StartFrom};
use ktcw_engine::records::snapshot::{Keeper, SnapshotRecord, State};
use ktcw_engine::snapshot::lookup::context;
use ktcw_engine::snapshot::remove_incomplete;
use ktcw_engine::snapshot::restore::{Verification, confirm_discard, may_restore, restore_record};
use ktcw_engine::snapshot::save::{Checks, SaveRequest, Saved, save_opened};
use ktcw_fault::choose::choose;
use ktcw_fault::etcd::{statuses, views};
use ktcw_fault::kinds::fill_quota::ensure_fill_fits;
use ktcw_fault::kinds::script;
use ktcw_fault::kube::Kube as _;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::NoTarget;
use ktcw_fault::model::view::ClusterView;
use ktcw_model::host::DomainState;
use ktcw_model::plan::{Ca, CertPlan};
use ktcw_model::spec::NodeName;
use ktcw_model::step::ClusterStep;
use ktcw_pki::kubeconfig;
use ktcw_pki::kubeconfig::Credentials;
use ktcw_state::{ClusterDir, Lock};
use serde_json::json;
use std::time::Duration;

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

/// Waits until the cluster is healthy, and returns the context for fault injection.
async fn drill_context(env: &Env, opened: &LockedCluster) -> Result<DrillContext, OpError> {
    let context = DrillContext::new(Session::open(env)?, &opened.lock, opened.host.clone(), "lab start")?;
    env.status("waiting until the cluster is healthy");
    context.settle().await?;
    Ok(context)
}

/// Chooses the targets from the cluster's present state.
async fn choose_targets(context: &DrillContext, lab: &Lab, seed: u64) -> Result<(Vec<NodeName>, ClusterView), OpError> {
    let view = observe(context).await?;
    Ok((draw(lab, &view, seed, context.etcd_cluster.quota_mib)?, view))
}

/// Chooses the targets by the rules of drills. `Fault::Freeze` stands for any fault, because every node can be frozen.
fn draw(lab: &Lab, view: &ClusterView, seed: u64, quota_mib: u32) -> Result<Vec<NodeName>, OpError> {
    let refused = |error: NoTarget| OpError { message: format!("lab {error}"), ..OpError::usage(error) };
    let drawn = choose(&request(lab, Fault::Freeze {}), view, seed).map_err(refused)?;
    for fault in lab.faults.iter().filter_map(|step| step.drill.as_ref()) {
        ensure_fill_fits(&lab.name, fault, view.database_size(), quota_mib).map_err(refused)?;
    }
    Ok(drawn.nodes)
}

/// Chooses the targets, records them, and injects every fault. The lab is in the phase `Breaking` meanwhile, and `Open` afterwards.
async fn inject_faults(env: &Env, opened: &LockedCluster, lab_records: &mut LabRecords<Lab>) -> Result<(), OpError> {
    let dir = &opened.session.dir;
    let Some(open) = lab_records.open.clone() else { return Err(OpError::failed("no lab is being started")) };
    // After the save the members must reconnect, and the leader may have changed.
    let context = drill_context(env, opened).await?;
    let (hit, view) = choose_targets(&context, &open.lab, open.seed).await?;
    let lab = open.lab.clone();
    let breaking = LabRecords { open: Some(Open { hit: hit.clone(), phase: Phase::Breaking, ..open }), ..lab_records.clone() };
    dir.save_labs(&opened.lock, &breaking)?;
    // The records in memory change only after the save, because error messages depend on the phase.
    *lab_records = breaking;
    let guest: &dyn Guest = &*context.vms.guest;
    let journal = &context.log.journal;
    let step = lab.step();
    journal.begin_with(&step, None, json!({ "hit": hit }))?;
    let runner = ScriptRunner {
        placeholders: Placeholders { plan: &opened.session.plan, hit: &hit },
        guest,
        tools: tools::environment(&opened.session)?,
        clock: Timestamp::now,
    };
    for (i, fault) in lab.faults.iter().enumerate() {
        env.status(&format!("  · setting up: step {} of {}", i + 1, lab.faults.len()));
        if let Err(why) = inject_fault(&context, &runner, fault, &view).await {
            journal.failed(&step, None, &why.message)?;
            return Err(OpError::failed(why).context(format!("lab {}: fault {} ({})", lab.name, i + 1, fault.does)));
        }
    }
    journal.done(&step, None)?;
    if let Some(open) = &mut lab_records.open {
        open.phase = Phase::Open;
    }
    Ok(dir.save_labs(&opened.lock, lab_records)?)
}

/// Asks etcd and Kubernetes for the state from which targets are chosen.
async fn observe(context: &DrillContext) -> Result<ClusterView, OpError> {
    let members = views(&context.etcd_cluster, &statuses(&context.etcd_cluster).await);
    let seen = context.kube.view().await.map_err(|why| {
        OpError::failed(why)
            .context("the API server did not return nodes and leases")
            .hint(format!("ktcw-vm verify -c {}", context.plan.cluster))
    })?;
    Ok(seen.complete(ClusterView { members, ..ClusterView::default() }))
}

/// Injects one fault of a lab, which is a script, a fault of a drill, or an expired certificate.
async fn inject_fault(
    context: &DrillContext,
    runner: &ScriptRunner<'_>,
    fault: &LabFault,
    view: &ClusterView,
) -> Result<(), FaultError> {
    if let Some(run) = &fault.run {
        return ensure_all_succeeded(runner.run(fault.on, run, fault.seconds).await);
    }
    if let Some(drill_fault) = &fault.drill {
        return inject_drill_fault(context, &drill_fault.for_database_size(view.database_size()), runner.placeholders.hit).await;
    }
    let certificate = fault.expire.as_deref().unwrap_or_default();
    for node in runner.placeholders.vms(RunOn::Hit) {
        let id = format!("{certificate}@{}", node.name);
        let plan = context.plan.certs.iter().find(|cert| cert.id == id);
        let plan = plan.ok_or_else(|| FaultError::user(format!("certificate {id} does not exist")))?;
        expire(context, &node.name, plan).await?;
    }
    Ok(())
}

/// Performs the acts that cause a drill's fault. No repair is recorded, because the repair is the user's task.
async fn inject_drill_fault(context: &DrillContext, fault: &Fault, targets: &[NodeName]) -> Result<(), FaultError> {
    let etcd_cluster = &context.etcd_cluster;
    let etcd_snapshot = context.dir.path().join(ktcw_fault::kinds::restore::SNAPSHOT).display().to_string();
    let script = script(fault, targets, &etcd_cluster.nodes(), &etcd_cluster.environment.timing, &etcd_snapshot);
    for act in script.prepare.iter().chain(&script.inject) {
        ktcw_fault::inject::perform(etcd_cluster, &context.vms, act).await?;
    }
    Ok(())
}

/// Fails with the output of every run that has not succeeded.
fn ensure_all_succeeded(runs: Vec<ScriptRun>) -> Result<(), FaultError> {
    let mut failures = Vec::new();
    for (node, result) in runs {
        let why = match result {
            Ok(output) if output.ok => continue,
            Ok(output) => grade::one_line(&format!("{}\n{}", output.stdout, output.stderr)),
            Err(error) => error.to_string(),
        };
        let place = node.map_or_else(|| "host".to_owned(), |node| node.to_string());
        failures.push(format!("{place}: {why}"));
    }
    if failures.is_empty() { Ok(()) } else { Err(FaultError::ours(failures.join("; "))) }
}

const DAY: Duration = Duration::from_secs(86_400);

/// A file to write on a node.
struct NodeFile {
    path: String,
    content: String,
    mode: u32,
}

/// Replaces a certificate on a node with one that expired yesterday. Keeps a copy of each file that the user has edited.
async fn expire(context: &DrillContext, node: &NodeName, cert: &CertPlan) -> Result<(), FaultError> {
    let files = files_with_expired_cert(context, cert)?;
    let guest = &*context.vms.guest;
    let deadline = context.plan.timers.probe_deadline();
    let contents: Vec<(&str, &str)> = files.iter().map(|file| (file.path.as_str(), file.content.as_str())).collect();
    for (file, copy) in keep_edits(guest, node, &contents, deadline).await.map_err(FaultError::ours)? {
        let notice = format!("{node}: replacing the edited {file}; your version is kept as {copy}");
        context.env.status(&ktcw_model::sanitize::one_line(&notice));
    }
    for NodeFile { path, content, mode } in files {
        put(guest, node, &path, content.as_bytes(), mode, deadline).await.map_err(FaultError::ours)?;
    }
    Ok(())
}

/// Issues a certificate that expired yesterday, and returns all files that contain it: its own two, and any kubeconfigs.
fn files_with_expired_cert(context: &DrillContext, cert: &CertPlan) -> Result<Vec<NodeFile>, FaultError> {
    let keyring = &context.vms.keyring;
    let pair = keyring.issue(cert, Timestamp::now() - 2 * DAY, DAY).map_err(FaultError::ours)?;
    let mut files = Vec::new();
    if let Some(stem) = &cert.at {
        files.push(NodeFile { path: format!("{stem}-key.pem"), content: pair.key.expose().to_owned(), mode: 0o600 });
        files.push(NodeFile { path: format!("{stem}.pem"), content: pair.cert.clone(), mode: 0o644 });
    }
    let ca = keyring.ca_pem(Ca::Kubernetes).ok_or_else(|| FaultError::ours("the CA is not in the key store"))?;
    for plan in context.plan.kubeconfigs.iter().filter(|plan| plan.cert == cert.id) {
        let Some(path) = &plan.at else { continue };
        let credentials = Credentials { ca, cert: &pair.cert, key: &pair.key };
        let rendered = kubeconfig::render(plan, credentials).map_err(FaultError::ours)?;
        files.push(NodeFile { path: path.clone(), content: rendered.expose().to_owned(), mode: 0o600 });
    }
    if files.is_empty() {
        return Err(FaultError::user(format!("certificate {} is not stored on any node", cert.id)));
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::labs;
    use ktcw_adapters::etcd::Id;
    use ktcw_engine::samples::with_open_lab;
    use ktcw_fault::model::target::FaultTarget;
    use ktcw_fault::model::view::MemberView;

    fn of(name: &str) -> Lab {
        labs(None).expect("built in").into_iter().find(|lab| lab.name == name).expect("there")
    }

    /// A single member with a database of `held_mib`, and no known VIP holder.
    fn alone(held_mib: i64) -> ClusterView {
        let node = NodeName::controller(0);
        let db_bytes = held_mib << 20;
        let member = MemberView { node, id: Id(1), leader: true, term: 1, reachable: true, db_bytes };
        ClusterView { members: vec![member], ..ClusterView::default() }
    }

    #[test]
    fn impossible_faults_are_refused_before_the_lab_is_opened() {
        let message = |lab: &Lab, view: &ClusterView| draw(lab, view, 1, 1638).map_err(|error| error.message);
        assert_eq!(message(&of("full-disk"), &alone(20)), Ok(vec![NodeName::controller(0)]));
        let own = Lab { name: "mine".to_owned(), hit: FaultTarget::Follower, ..of("full-disk") };
        let no_follower = message(&own, &alone(20)).expect_err("no follower");
        let no_room = message(&of("nospace"), &alone(700)).expect_err("no room");
        let no_holder = message(&of("expired-certificate"), &alone(20)).expect_err("no holder");
        insta::assert_snapshot!([no_follower, no_room, no_holder].join("\n"));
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
