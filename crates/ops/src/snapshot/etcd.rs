//! Snapshots of etcd's data alone (`snapshot save --etcd-only`), made with etcd's own snapshot function.
//! They outlive the machines: after a loss of all disks, `up` creates new machines and `restore` gives them the data.

use crate::apply;
use crate::drill::context::DrillContext;
use crate::env::Env;
use crate::error::{Kind, OpError, chain};
use crate::hosts::adoptions::ensure_not_adopted;
use crate::lab::LabRecords;
use crate::power::{self, Machines};
use crate::preconditions::{self, ClusterState, Command};
use crate::reason::Reason;
use crate::session::Session;
use crate::snapshot::golden_record;
use crate::snapshot::record::{Name, Record};
use crate::snapshot::work::open_restore;
use crate::verify::members;
use futures::future::try_join_all;
use jiff::Timestamp;
use ktcw_clients::kube::ApiError;
use ktcw_clients::ssh::{Cmd, run_ok};
use ktcw_drill::model::drill::Process;
use ktcw_drill::model::injector::Injector as _;
use ktcw_drill::model::restore_limits::restorable;
use ktcw_drill::model::script_actions::Act;
use ktcw_drill::run::admin;
use ktcw_drill::run::etcd::statuses;
use ktcw_health::{Report, Since};
use ktcw_model::event::Events;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::NodeName;
use ktcw_model::step::ClusterStep;
use ktcw_model::version::{Product, Releases};
use ktcw_model::wait::{self, Readiness};
use ktcw_state::{ClusterDir, Lock, StoreError};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::path::Path;
use std::time::Duration;

/// Disk space that a save must leave free, for the journal and other state files.
const RESERVE_MIB: u64 = 64;

/// Record of one snapshot of etcd.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdSnapshot {
    pub name: Name,
    pub note: Option<String>,
    pub taken: Timestamp,
    /// Lowest revision of all members before the save: the snapshot has everything up to it.
    pub revision: i64,
    pub bytes: u64,
    pub sha256: String,
    /// The versions that wrote the data; `None`: not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub releases: Option<Releases>,
}

/// All readable records, sorted by name.
pub fn all(dir: &ClusterDir) -> Result<Vec<EtcdSnapshot>, OpError> {
    Ok(dir.load_etcd_snapshots::<EtcdSnapshot>()?.into_iter().filter_map(|(_, record)| record.ok()).collect())
}

/// `, 2 snapshots of etcd`, for the confirmation before the directory is deleted; empty if there are none or they cannot be read.
pub fn count_suffix(dir: &ClusterDir) -> String {
    match dir.load_etcd_snapshots::<EtcdSnapshot>().map_or(0, |all| all.len()) {
        0 => String::new(),
        1 => ", 1 snapshot of etcd".to_owned(),
        n => format!(", {n} snapshots of etcd"),
    }
}

/// Names of unreadable records, each with the reason.
pub fn unreadable(dir: &ClusterDir) -> Result<Vec<(String, String)>, OpError> {
    let broken = |(name, record): (String, Result<EtcdSnapshot, _>)| record.err().map(|why: StoreError| (name, why.to_string()));
    Ok(dir.load_etcd_snapshots::<EtcdSnapshot>()?.into_iter().filter_map(broken).collect())
}

/// The readable record of that name.
pub fn named(dir: &ClusterDir, name: &Name) -> Result<Option<EtcdSnapshot>, OpError> {
    Ok(all(dir)?.into_iter().find(|one| one.name == *name))
}

/// Whether there is a record of that name, readable or not.
pub fn exists(dir: &ClusterDir, name: &str) -> Result<bool, OpError> {
    Ok(dir.load_etcd_snapshots::<EtcdSnapshot>()?.iter().any(|(known, _)| known == name))
}

/// Checks the SHA-256 digest that etcd appends to a snapshot.
fn has_valid_checksum(bytes: &[u8]) -> bool {
    let Some((data, sum)) = bytes.len().checked_sub(32).map(|at| bytes.split_at(at)) else { return false };
    // The database consists of 512-byte pages; the digest follows the last one.
    data.len() % 512 == 0 && Sha256::digest(data).as_slice() == sum
}

fn hex(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn drill_context(env: &Env, verb: &str) -> Result<(DrillContext, Lock), OpError> {
    let precheck = |session: &Session| preconditions::check(Command::SaveEtcd, &session.dir);
    let (session, lock) = Session::open(env)?.lock(verb, precheck)?;
    remove_incomplete(env, &session.dir, &lock)?;
    let host = env.connect_to_reachable(&session.dir)?;
    Ok((DrillContext::new(session, &lock, host, verb)?, lock))
}

/// Removes the files of interrupted saves.
fn remove_incomplete(env: &Env, dir: &ClusterDir, lock: &Lock) -> Result<(), OpError> {
    for file in dir.remove_incomplete_etcd_snapshots(lock)? {
        env.status(&format!("removed {file}, left by an interrupted save"));
    }
    Ok(())
}

/// Saves etcd's data in the cluster's directory.
pub async fn save(env: &Env, name: &Name, note: Option<&String>) -> Result<EtcdSnapshot, OpError> {
    ensure_not_golden(name)?;
    let (context, lock) = drill_context(env, &format!("snapshot save {name} --etcd-only"))?;
    let (dir, plan) = (&context.dir, &context.plan);
    let cluster = &plan.cluster;
    let taken = dir.load_snapshots::<Record>()?.iter().any(|(known, _)| known == name.as_str());
    if taken || named(dir, name)?.is_some() {
        return Err(OpError::usage(format!("snapshot {name} already exists"))
            .reason(Reason::AlreadyExists)
            .hint(format!("choose another name, or ktcw-vm snapshot delete {name} -c {cluster}")));
    }
    let path = dir.etcd_snapshot_file(&lock, name.as_str())?;
    let revision = download(&context, &path).await?;
    let record = recorded(dir, &lock, &path, name, note, revision).await;
    record.map_err(|error| delete_after_failure(dir, &lock, name, error))
}

/// Writes etcd's database to a file in the cluster's directory. Returns a revision that it contains.
pub(crate) async fn download(context: &DrillContext, path: &Path) -> Result<i64, OpError> {
    let (dir, plan, cluster) = (&context.dir, &context.plan, &context.plan.cluster);
    let (there, silent) = members(plan, &context.machines.keyring, &*context.machines.guest).await;
    if let Some((node, why)) = silent.first() {
        return Err(OpError::new(Kind::CheckFailed, format!("{node}: etcd does not answer: {why}"))
            .left("No changes were made.")
            .hint(format!("ktcw-vm verify -c {cluster}")));
    }
    let sizes =
        statuses(&context.etcd_cluster).await.into_iter().flatten().map(|member| u64::try_from(member.db_bytes).unwrap_or(0));
    check_disk_space(sizes.max().unwrap_or(0), dir.free_bytes()?).map_err(|message| {
        OpError::host(format!("{}: {message}", dir.path().display()))
            .left("No changes were made.")
            .hint(format!("free disk space there, or ktcw-vm snapshot delete NAME -c {cluster}"))
    })?;
    let revision = there.values().map(|member| member.revision).min().unwrap_or(0);
    admin::save_snapshot(&context.etcd_cluster, &path.display().to_string()).await.map_err(not_saved)?;
    Ok(revision)
}

/// Refuses the name of the golden snapshot: `restore` and `delete` would find only etcd's snapshot of that name.
fn ensure_not_golden(name: &Name) -> Result<(), OpError> {
    if name.as_str() != golden_record::NAME {
        return Ok(());
    }
    Err(OpError::usage(format!("the name {name} is reserved for the snapshot that up keeps"))
        .hint("ktcw-vm snapshot save NAME --etcd-only"))
}

fn not_saved(message: String) -> OpError {
    OpError::failed(message).left("No snapshot was saved.")
}

/// Refuses to save a database of `store` bytes if too little of the `free` bytes would be left.
fn check_disk_space(store: u64, free: u64) -> Result<(), String> {
    let (need, free) = (store.div_ceil(1 << 20) + RESERVE_MIB, free >> 20);
    if need <= free {
        return Ok(());
    }
    Err(format!("the etcd snapshot needs {need} MiB of disk space, but only {free} MiB are free"))
}

/// Checks the file that etcd sent and writes its record, which completes the save.
async fn recorded(
    dir: &ClusterDir,
    lock: &Lock,
    path: &Path,
    name: &Name,
    note: Option<&String>,
    revision: i64,
) -> Result<EtcdSnapshot, OpError> {
    let releases = dir.load_plan()?.map(|plan| plan.releases());
    let record = EtcdSnapshot { releases, ..describe(path, name, note, revision).await? };
    dir.save_etcd_snapshot(lock, name.as_str(), &record).map_err(|error| OpError::from(error).left("No snapshot was saved."))?;
    Ok(record)
}

/// The record for a file that etcd sent. Fails if the file is damaged.
pub(crate) async fn describe(path: &Path, name: &Name, note: Option<&String>, revision: i64) -> Result<EtcdSnapshot, OpError> {
    let bytes = tokio::fs::read(path).await.map_err(|error| not_saved(format!("{}: {error}", path.display())))?;
    if !has_valid_checksum(&bytes) {
        return Err(not_saved("the snapshot that etcd sent is damaged: its checksum differs".to_owned()));
    }
    Ok(EtcdSnapshot {
        releases: None,
        name: name.clone(),
        note: note.cloned(),
        taken: Timestamp::now(),
        revision,
        bytes: bytes.len() as u64,
        sha256: hex(&bytes),
    })
}

/// Deletes the file of a failed save, because it holds every secret of the cluster. If that fails too, the error says so.
fn delete_after_failure(dir: &ClusterDir, lock: &Lock, name: &Name, error: OpError) -> OpError {
    match dir.remove_etcd_snapshot(lock, name.as_str()) {
        Ok(_) => error,
        Err(why) => error.left(format!("A copy of etcd's data, including all secrets, could not be deleted: {}.", chain(&why))),
    }
}

/// Gives every etcd member the data of a snapshot. Returns the checks, if asked for.
pub async fn restore(env: &Env, snapshot: &EtcdSnapshot, verify: bool) -> Result<Option<Report>, OpError> {
    restore_for(Command::RestoreEtcd, env, snapshot, verify).await
}

/// Like `restore`, in the cluster states that allow `command`.
pub(crate) async fn restore_for(
    command: Command,
    env: &Env,
    snapshot: &EtcdSnapshot,
    verify: bool,
) -> Result<Option<Report>, OpError> {
    let name = &snapshot.name;
    let (session, lock) = Session::open(env)?.lock(&format!("snapshot restore {name}"), |_| Ok(()))?;
    let cluster = session.plan.cluster.clone();
    // etcdutl would restore data of a newer version without complaint, and then no member would start.
    let running = session.plan.releases();
    let is_newer = |saved: &Releases| Product::ALL.iter().any(|&product| saved.get(product).minor > running.get(product).minor);
    if let Some(saved) = snapshot.releases.filter(is_newer) {
        return Err(OpError::usage(format!("snapshot {name} is from {saved}, but the cluster runs {running}"))
            .reason(Reason::Incompatible)
            .left("No changes were made.")
            .hint(format!("upgrade the cluster first: ktcw-vm upgrade -c {cluster}")));
    }
    let begun = has_interrupted_restore(command, &session.dir)?;
    remove_incomplete(env, &session.dir, &lock)?;
    let path = session.dir.etcd_snapshot_file(&lock, name.as_str())?;
    let bytes = tokio::fs::read(&path).await.map_err(|error| OpError::failed(format!("{}: {error}", path.display())))?;
    if hex(&bytes) != snapshot.sha256 || !has_valid_checksum(&bytes) {
        return Err(OpError::failed(format!("{} is damaged: its checksum differs", path.display()))
            .reason(Reason::Damaged)
            .left("No changes were made.")
            .hint(format!("restore another snapshot: ktcw-vm snapshot list -c {cluster}")));
    }
    drop(bytes);
    let host = env.connect_to(&session.dir)?;
    ensure_not_adopted(&session.dir, &*host)?;
    let machines = Machines { plan: session.plan.clone(), host: host.clone(), mark: session.mark() };
    // `DrillContext::new` would refuse after an interrupted restore, which this one finishes.
    let context = DrillContext::for_restore(session, &lock, host)?;
    let plan = context.plan.clone();
    match begun {
        false => preconditions::check_machines(Command::RestoreEtcd, &machines.power().await?, cluster.as_str())?,
        true => ensure_machines_run(env, &context, &machines, name).await?,
    }
    let (members, planes) = (names(plan.controllers()), names(plan.control_planes()));
    // Members lose their data before they receive the snapshot's. After an interrupted restore there is no data left to protect.
    if !begun && let Some(room) = context.machines.restore_space(&members).await.map_err(OpError::failed)? {
        restorable(snapshot.bytes, room).map_err(|why| OpError::failed(why).left("No changes were made."))?;
    }
    let stage = |text: &str| env.status(text);
    let failed = |message: String| {
        OpError::failed(message)
            .left("API servers are stopped, and etcd members may have no data.")
            .hint(format!("ktcw-vm snapshot restore {name} -c {cluster} again finishes it"))
    };
    context.log.journal.begin_with(ClusterStep::Restore, None, json!({ "snapshot": name, "etcd_only": true }))?;
    let perform = |act: Act| {
        let machines = &context.machines;
        async move { machines.perform(&act).await.map_err(|error| failed(error.to_string())) }
    };
    stage("stopping the API servers");
    for node in &planes {
        perform(Act::Down { node: node.clone(), process: Process::KubeApiserver, graceful: true }).await?;
    }
    stage("stopping etcd and deleting its data");
    for node in &members {
        perform(Act::Down { node: node.clone(), process: Process::Etcd, graceful: true }).await?;
        perform(Act::Wipe { node: node.clone() }).await?;
    }
    stage("restoring the data on every member");
    perform(Act::RestoreData { nodes: members.clone(), snapshot: path.display().to_string() }).await?;
    stage("starting etcd, then the API servers");
    for node in &members {
        perform(Act::Start { node: node.clone(), process: Process::Etcd }).await?;
    }
    let timeout = plan.timers.etcd_deadline();
    admin::await_healthy(&context.etcd_cluster, timeout).await.map_err(failed)?;
    for node in &planes {
        perform(Act::Start { node: node.clone(), process: Process::KubeApiserver }).await?;
    }
    context.log.journal.done(ClusterStep::Restore, None)?;
    stage("waiting for the API servers, the nodes, the controller manager and the scheduler");
    restart_node_agents(&context).await?;
    delete_removed_nodes(env, &context).await?;
    update_addons(&context).await?;
    context.settle().await?;
    let report = match verify {
        false => None,
        true => {
            let (keyring, guests, no_events) = (&context.machines.keyring, &*context.machines.guest, Events::discard());
            Some(crate::verify::await_healthy(&plan, keyring, guests, Since::resumed(Timestamp::now()), &no_events).await?)
        }
    };
    Ok(report)
}

/// Restarts every kubelet and kube-proxy, because a watch from before the restore may stay silent.
/// It also registers the workers that were added after the snapshot.
async fn restart_node_agents(context: &DrillContext) -> Result<(), OpError> {
    let (plan, api, guest) = (&context.plan, &context.kube.fresh, &*context.machines.guest);
    let deadline = plan.timers.node_ready_deadline();
    let restart = async |node: &NodePlan| {
        // This waits for the API, and restarts the kubelet of a node that the API does not know.
        let is_done = !node.has_kubelet() || apply::ensure_registered(plan, node, api, guest).await.map_err(OpError::failed)?;
        let line = format!("systemctl restart kube-proxy.service{}", if is_done { "" } else { " kubelet.service" });
        run_ok(guest, &node.name, Cmd::new(&line, deadline)).await.map_err(OpError::failed)?;
        if node.has_kubelet() {
            let label = || async { apply::seen(api.label_node(plan, node, plan.timers.probe_deadline()).await) };
            wait::until(format!("{} to register", node.name), deadline, Duration::from_secs(1), |_| (), label)
                .await
                .map_err(OpError::failed)?;
        }
        Ok::<_, OpError>(())
    };
    let with_agents = plan.nodes.iter().filter(|node| node.units.iter().any(|unit| unit == "kube-proxy.service"));
    let restarted = try_join_all(with_agents.map(&restart)).await;
    restarted.map(drop).map_err(|error| error.left("etcd's data is restored.").hint(format!("ktcw-vm up -c {}", plan.cluster)))
}

/// Repeats the changes that `up` has made to the add-ons since the snapshot.
async fn update_addons(context: &DrillContext) -> Result<(), OpError> {
    let (plan, api) = (&context.plan, &context.kube.fresh);
    for addon in &plan.addons {
        let definitions = crate::addons::definitions(addon);
        let install = || async {
            apply::seen(api.install_addon(plan.network.vip, addon, &definitions, plan.timers.probe_deadline()).await)
        };
        let installed = wait::until(
            "the API to accept the add-ons",
            plan.timers.apiserver_deadline(),
            Duration::from_secs(1),
            |_| (),
            install,
        )
        .await;
        installed.map_err(|error| {
            OpError::failed(error).left("etcd's data is restored.").hint(format!("ktcw-vm up -c {}", plan.cluster))
        })?;
    }
    Ok(())
}

/// Deletes the Node objects of the workers that were removed after the snapshot.
async fn delete_removed_nodes(env: &Env, context: &DrillContext) -> Result<(), OpError> {
    let (plan, api) = (&context.plan, &context.kube.fresh);
    let (vip, deadline) = (plan.network.vip, plan.timers.probe_deadline());
    let forget = || async {
        let forgotten = async {
            for node in unplanned_nodes(plan, api.nodes(vip, deadline).await?) {
                api.unregister(vip, &node, deadline).await?;
                env.status(&format!("deleted Node object {node}: the node was removed after the snapshot"));
            }
            Ok::<_, ApiError>(())
        };
        forgotten.await.map_or_else(|error| Readiness::NotYet(error.to_string()), Readiness::Ready)
    };
    let timeout = plan.timers.apiserver_deadline();
    let waited =
        wait::until("the Node objects of removed nodes to be deleted", timeout, Duration::from_secs(1), |_| (), forget).await;
    waited.map_err(|error| {
        OpError::failed(error)
            .left("etcd's data is restored, but the API may list nodes that were removed after the snapshot.")
            .hint(format!("ktcw-vm kubectl -c {0} get nodes; ktcw-vm kubectl -c {0} delete node NAME", plan.cluster))
    })
}

/// Nodes in the API that are not in the plan. A node that is being removed stays until its machine is deleted.
fn unplanned_nodes(plan: &Plan, known: Vec<NodeName>) -> Vec<NodeName> {
    let planned = |name: &NodeName| plan.nodes.iter().chain(&plan.leaving).any(|node| node.name == *name);
    known.into_iter().filter(|name| !planned(name)).collect()
}

fn names<'a>(nodes: impl Iterator<Item = &'a NodePlan>) -> Vec<NodeName> {
    nodes.map(|node| node.name.clone()).collect()
}

/// Whether an interrupted restore of etcd must be finished. Fails if a restore is not allowed now.
fn has_interrupted_restore(command: Command, dir: &ClusterDir) -> Result<bool, OpError> {
    let history = dir.history()?;
    if !open_restore(&history).is_some_and(|open| open.etcd_only) {
        return preconditions::check(command, dir).map(|()| false);
    }
    // An open lab does not block it.
    let state = ClusterState::recorded(dir.spec(), &history, &LabRecords::default())?;
    preconditions::allowed(command, &state, dir.name().as_str()).map(|()| true)
}

/// Starts machines that are off or paused. After an interrupted restore no other command may do that.
async fn ensure_machines_run(env: &Env, context: &DrillContext, machines: &Machines, name: &Name) -> Result<(), OpError> {
    let cluster = &context.plan.cluster;
    let failed = |error: OpError| {
        error.left("API servers are stopped, and etcd members may have no data.").hint(format!(
            "retry: ktcw-vm snapshot restore {name} -c {cluster}; or delete the cluster: ktcw-vm down -c {cluster}"
        ))
    };
    let resumed = machines.ensure_running().await.map_err(|error| failed(error.into()))?;
    if resumed.is_empty() {
        return Ok(());
    }
    env.status(&format!("started {}; waiting until they answer", crate::snapshot::record::listed(&resumed)));
    let clocks = power::sync_clocks_after_boot(&context.plan, &*context.machines.guest, Timestamp::now, &resumed).await;
    match clocks.into_iter().find_map(|(node, shift)| shift.err().map(|why| (node, why))) {
        None => Ok(()),
        Some((node, why)) => Err(failed(OpError::failed(format!("{node}: {why}")))),
    }
}

/// Deletes a snapshot of etcd, unless an interrupted restore needs it.
pub fn delete(env: &Env, name: &Name) -> Result<String, OpError> {
    let needed = |session: &Session| match session.dir.history()? {
        // The interrupted restore needs it.
        history if open_restore(&history).is_some_and(|open| open.snapshot == name.as_str()) => {
            preconditions::check(Command::DeleteSnapshot, &session.dir)
        }
        _ => Ok(()),
    };
    let (session, lock) = Session::open(env)?.lock(&format!("snapshot delete {name}"), needed)?;
    let cluster = session.plan.cluster.as_str();
    remove_incomplete(env, &session.dir, &lock)?;
    session.dir.remove_etcd_snapshot(&lock, name.as_str())?;
    Ok(format!("etcd snapshot {name} of cluster {cluster} deleted"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::samples;

    #[test]
    fn an_etcd_restore_finishes_only_an_interrupted_etcd_restore() {
        let begin = |dir: &ClusterDir, lock: &Lock, step: ClusterStep, etcd_only: bool| {
            let (journal, _) = dir.journal(lock, ktcw_state::random_id(), "test").expect("opens");
            journal.begin_with(step, None, json!({ "snapshot": "one", "etcd_only": etcd_only })).expect("written");
        };
        let place = tempfile::tempdir().expect("a directory");
        let (dir, lock) = crate::lab::open::tests::with_open_lab(place.path());
        let open_lab = has_interrupted_restore(Command::RestoreEtcd, &dir).expect_err("its faults keep members away");
        begin(&dir, &lock, ClusterStep::Restore, true);
        assert!(has_interrupted_restore(Command::RestoreEtcd, &dir).expect("it must be finished"));
        crate::lab::open::close_with_its_cluster(&dir, &lock).expect("closed");
        assert!(has_interrupted_restore(Command::RestoreEtcd, &dir).expect("it is finished"));
        begin(&dir, &lock, ClusterStep::Restore, false);
        let mixed = has_interrupted_restore(Command::RestoreEtcd, &dir).expect_err("VMs of two moments");
        assert_eq!((open_lab.reason, mixed.reason), (Some(Reason::LabOpen), Some(Reason::Unfinished)));
        insta::assert_snapshot!([open_lab.text(), mixed.text()].join("\n"));
        let (journal, _) = dir.journal(&lock, ktcw_state::random_id(), "test").expect("opens");
        journal.done(ClusterStep::Restore, None).expect("written");
        assert!(!has_interrupted_restore(Command::RestoreEtcd, &dir).expect("nothing stands in the way"));
        begin(&dir, &lock, ClusterStep::DownToGolden, false);
        assert!(has_interrupted_restore(Command::RestoreEtcd, &dir).is_err());
    }

    #[test]
    fn nodes_removed_after_the_snapshot_are_deleted_from_the_api() {
        let mut plan = samples::plan("ktcw", 1, 2, samples::kvm());
        let known = || (0..4).map(NodeName::worker).collect::<Vec<_>>();
        assert_eq!(unplanned_nodes(&plan, known()), [NodeName::worker(2), NodeName::worker(3)]);
        plan.leaving = samples::plan("ktcw", 1, 3, samples::kvm()).nodes.pop();
        assert_eq!(unplanned_nodes(&plan, known()), [NodeName::worker(3)]);
        assert_eq!(unplanned_nodes(&plan, vec![NodeName::worker(1)]), []);
    }

    #[test]
    fn etcd_data_is_not_saved_if_it_would_fill_the_disk() {
        assert_eq!(check_disk_space(20 << 20, 84 << 20), Ok(()));
        let message = |store, free| check_disk_space(store, free).expect_err("no room");
        insta::assert_snapshot!([message(20 << 20, (84 << 20) - 1), message((20 << 20) + 1, 84 << 20)].join("\n"));
        let place = tempfile::tempdir().expect("a directory");
        let spec = ktcw_model::spec::validate(&ktcw_model::spec::RawSpec::default()).expect("valid");
        let (dir, _lock) = ClusterDir::create(place.path(), &spec, "up", Timestamp::now()).expect("made");
        assert!(dir.free_bytes().expect("read") > 0, "there was room for the directory");
    }

    #[tokio::test]
    async fn a_failed_save_leaves_no_file() {
        let place = tempfile::tempdir().expect("a directory");
        let spec = ktcw_model::spec::validate(&ktcw_model::spec::RawSpec::default()).expect("valid");
        let (dir, lock) = ClusterDir::create(place.path(), &spec, "up", Timestamp::now()).expect("made");
        let name = Name::parse("store").expect("a name");
        let path = dir.etcd_snapshot_file(&lock, name.as_str()).expect("a path");
        let mut whole = vec![7u8; 1024];
        whole.extend(Sha256::digest(&whole));
        std::fs::write(&path, &whole[..1000]).expect("written");
        let error = recorded(&dir, &lock, &path, &name, None, 7).await.expect_err("cut short");
        let error = delete_after_failure(&dir, &lock, &name, error);
        insta::assert_snapshot!(error.text());
        assert!(!path.exists(), "it holds every secret");
        std::fs::write(&path, &whole).expect("written");
        let record = recorded(&dir, &lock, &path, &name, None, 7).await.expect("whole");
        assert_eq!(named(&dir, &name).expect("readable"), Some(record));
        assert!(path.exists());
    }

    #[test]
    fn a_truncated_or_changed_etcd_snapshot_is_detected() {
        let data = vec![7u8; 1024];
        let mut whole = data.clone();
        whole.extend(Sha256::digest(&data));
        assert!(has_valid_checksum(&whole));
        for cut in [0, 31, 512, whole.len() - 1] {
            assert!(!has_valid_checksum(&whole[..cut]), "{cut}");
        }
        whole[3] ^= 1;
        assert!(!has_valid_checksum(&whole));
    }
}
