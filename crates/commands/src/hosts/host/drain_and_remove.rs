//! `ktcw-vm host drain` and `host remove`: replaces the nodes of a host with new nodes on other hosts.
//!
//! The host's state and the cluster's size are stored in the specification first. `ClusterSpec::next_move` derives each change from
//! them, so the same command continues after an interruption.

use super::open_operations;
use futures::future::join_all;
use ktcw_engine::apply::outcome::ApplyOutcome;
use ktcw_engine::cluster::preconditions;
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::cluster::session::{MIGRATE, Session, check_same_program};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::observe::health::members;
use ktcw_engine::power::Vms;
use ktcw_engine::preflight::settings::SettingsFiles;
use ktcw_engine::preflight::{placement, resolve};
use ktcw_engine::provision::data_loss::RemoveRequest;
use ktcw_engine::provision::{create_or_update, data_loss, remove_node};
use ktcw_engine::records::host_registry::{Abandoned, Registry};
use ktcw_engine::records::snapshot::Name;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_engine::records::{etcd_snapshot, host_registry};
use ktcw_engine::snapshot::lookup::node_change_warning;
use ktcw_engine::snapshot::restore::check_restore;
use ktcw_engine::{apply, provision};
use ktcw_fault::journal::{JournalLog, open as open_faults};
use ktcw_fault::model::injector::FaultLog as _;
use ktcw_model::event::Events;
use ktcw_model::host_time;
use ktcw_model::plural::counted;
use ktcw_model::spec::{
    ClusterName, ClusterSpec, Component, EvacuationError, HostName, HostState, MAX_ETCD, MAX_WORKERS, Move, NodeName, Placement,
    Role, quorum,
};
use ktcw_state::{ClusterDir, Lock};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

const UNCHANGED: &str = "No changes were made.";

const SSH_PORT: u16 = 22;
/// How long a VM of a lost host may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A request to move all nodes off some hosts. Call [`prepare`] once, then [`begin`] and [`finish`] for each cluster.
#[derive(Debug, Clone)]
pub struct Evacuation {
    /// The hosts to leave. Hosts that were lost together must be named together, because every move needs all other hosts.
    pub hosts: Vec<HostName>,
    /// Whether the hosts are off for good. Their nodes are then dropped without asking them.
    pub lost: bool,
    /// Hosts that the clusters should use from now on.
    pub to: Vec<HostName>,
    /// Remove workers even if data or pods exist only there.
    pub force: bool,
    /// Accept a placement in which the loss of one zone costs etcd its quorum.
    pub allow_unsafe: bool,
}

impl Evacuation {
    /// The command, as the lock and the journal name it.
    fn words(&self) -> &'static str {
        if self.lost { "host remove" } else { "host drain" }
    }

    /// The hosts for messages, such as `nuc1, nuc2`.
    fn names(&self) -> String {
        self.hosts.iter().map(HostName::as_str).collect::<Vec<_>>().join(", ")
    }

    /// The cluster's specification at the start of the evacuation.
    fn starting_spec(&self, env: &Env, dir: &ClusterDir) -> Result<ClusterSpec, OpError> {
        let state = if self.lost { HostState::Lost } else { HostState::Draining };
        let mut spec = self.hosts.iter().fold(dir.spec().clone(), |spec, host| spec.with_host_state(host, state));
        if let Some(placement) = &mut spec.placement
            && !is_being_deleted(dir)?
        {
            self.to.iter().try_for_each(|to| placement::join(env, dir, placement, to))?;
        }
        Ok(spec)
    }
}

/// Checks that every cluster can leave the hosts, asks the user, and marks the hosts as drained. Returns the clusters to evacuate.
///
/// # Errors
/// `Reason::NotFound` for an unknown host, `Reason::NotRemovable` if the nodes cannot be replaced, `Reason::NotRunning` if etcd has no
/// quorum, `Reason::WouldLoseQuorum` for an unsafe placement, `Reason::WouldLoseData` if data exists only on one of the nodes,
/// `Kind::Usage` if a lost host or one of its VMs answers, `Kind::Failed` if the user declines. No host is marked then. See also the
/// [common errors](crate#errors).
pub async fn prepare(env: &Env, request: &Evacuation) -> Result<Vec<ClusterName>, OpError> {
    let registry = Registry::load(&env.state_dir)?;
    let mut clusters = host_registry::placed_clusters(&env.state_dir)?;
    clusters.retain(|dir| request.hosts.iter().any(|host| host_registry::uses_host(dir, host)));
    for host in &request.hosts {
        let member = env.member(registry.get(host)?)?;
        if request.to.contains(host) {
            return Err(OpError::usage("--to must name another host"));
        }
        let is_in_use = clusters.iter().any(|dir| host_registry::uses_host(dir, host) && !is_lost_in(dir, host));
        if request.lost && is_in_use && member.libvirt().is_ok() {
            return Err(OpError::usage(format!("host {host} answers, so it is not lost"))
                .left(UNCHANGED)
                .hint(format!("ktcw-vm host drain {host}")));
        }
    }
    let mut nodes = 0;
    for dir in &clusters {
        if request.lost && is_being_deleted(dir)? {
            continue;
        }
        nodes += check_cluster(&env.of(dir.name()), dir, request).await?;
    }
    if !clusters.is_empty() && !env.frontend.approves(&question(request, nodes))? {
        return Err(OpError::failed(UNCHANGED));
    }
    Registry::edit(&env.state_dir, |registry| mark_drained(registry, request, &clusters))?;
    Ok(clusters.iter().map(|dir| dir.name().clone()).collect())
}

fn question(request: &Evacuation, nodes: usize) -> String {
    let names = request.names();
    let nodes = counted(nodes, "node");
    if request.lost {
        format!("declare {names} lost, and replace {nodes} without their data? Agree only if the power is off")
    } else {
        format!("replace {nodes} on {names} with new nodes on other hosts?")
    }
}

/// Keeps new nodes off the hosts. For a lost host, also records which clusters have left VMs on it, so that `host add` can delete them.
fn mark_drained(registry: &mut Registry, request: &Evacuation, clusters: &[ClusterDir]) {
    for entry in registry.hosts.iter_mut().filter(|entry| request.hosts.contains(&entry.name)) {
        entry.drained = true;
        if !request.lost {
            continue;
        }
        for dir in clusters.iter().filter(|dir| host_registry::uses_host(dir, &entry.name)) {
            let left = Abandoned::new(dir, entry);
            if !registry.abandoned.contains(&left) {
                registry.abandoned.push(left);
            }
        }
    }
}

fn is_lost_in(dir: &ClusterDir, host: &HostName) -> bool {
    dir.spec().lost_hosts().any(|lost| lost == host)
}

fn is_being_deleted(dir: &ClusterDir) -> Result<bool, OpError> {
    Ok(preconditions::is_being_deleted(&dir.history()?))
}

/// Refuses an evacuation that cannot be finished, or that loses data or the tolerance of a failure. Returns the number of nodes to replace.
async fn check_cluster(env: &Env, dir: &ClusterDir, request: &Evacuation) -> Result<usize, OpError> {
    let cluster = dir.name();
    let spec = request.starting_spec(env, dir)?;
    let check = ClusterCheck { env, dir, request, spec: &spec };
    if request.lost {
        open_operations::check_state(dir).map_err(|error| check.or_delete(error))?;
    } else {
        preconditions::check(Command::DrainHost, dir)?;
    }
    let Some(placement) = &spec.placement else { return Ok(0) };
    let nodes: Vec<&NodeName> = request.hosts.iter().flat_map(|host| placement.nodes_on(host)).collect();
    let end = check.spec_after_all_moves(placement)?;
    if dir.load_plan()?.is_none() {
        return Err(check.cannot_move("`up` has not created it yet", Reason::Unfinished).hint(check.delete_hint()));
    }
    let session = Session::open(env)?;
    check_same_program(&session.plan, MIGRATE)?;
    check.ensure_quorum(&session).await?;
    if !request.to.is_empty() && resolve::cached_files(&session.plan).is_none() {
        return Err(check
            .cannot_move("a new host needs its VM image, which this computer lacks", Reason::NotFound)
            .hint("ktcw-vm image build, with the version of ktcw-vm that created the cluster"));
    }
    if !request.allow_unsafe && nodes.iter().any(|node| node.role() == Role::Controller) {
        placement::ensure_safe(&end.without_emptied_hosts(), "name a host in another zone with --to")?;
    }
    if end.control_planes < spec.control_planes && end.control_planes < end.etcd {
        env.status(&format!("cluster {cluster} will have only {}", counted(end.control_planes.into(), "control plane")));
    }
    if request.lost {
        ensure_silent(&session, &nodes).await?;
    } else {
        check.ensure_no_data_is_lost(&session, &nodes).await?;
    }
    if let Some(cost) = node_change_warning(dir, true)? {
        env.status(&format!("cluster {cluster}: {cost}"));
    }
    Ok(nodes.len())
}

/// What the checks of one cluster share.
struct ClusterCheck<'a> {
    env: &'a Env,
    dir: &'a ClusterDir,
    request: &'a Evacuation,
    /// The specification at the start of the evacuation, in which the hosts are draining or lost.
    spec: &'a ClusterSpec,
}

impl ClusterCheck<'_> {
    /// Plays all moves through, with the capacity that the other hosts have now.
    fn spec_after_all_moves(&self, placement: &Placement) -> Result<ClusterSpec, OpError> {
        let unallocated = placement::unallocated(self.env, &self.env.fleet(placement)?).map_err(|error| match error.reason {
            Some(Reason::Unreachable) if self.request.lost => {
                error.hint("switch that host on; if it is lost too, add its name to this command")
            }
            _ => error,
        })?;
        self.spec.after_all_moves(&unallocated).map_err(|why| {
            let other_host = if why == EvacuationError::NoOtherHost { "name a new host with --to; " } else { "" };
            self.cannot_move(why, Reason::NotRemovable).hint(format!("{other_host}{}", self.delete_hint()))
        })
    }

    /// Refuses a cluster whose etcd has no quorum now. A lost host is fenced off for good, so the cluster must not need its members.
    async fn ensure_quorum(&self, session: &Session) -> Result<(), OpError> {
        let available = match open_operations::snapshot_to_restore(self.dir)? {
            Some(snapshot) => self.members_after_restore(session, &snapshot).await?,
            None => members(&session.plan, &session.keyring, &*session.guests()?).await.0.len(),
        };
        let needed = quorum(session.plan.controllers().count());
        if available >= needed {
            return Ok(());
        }
        let why = format!("etcd needs {needed} members for any change, but has {available}");
        let hint = format!("ktcw-vm start -c {}; {}", self.dir.name(), self.delete_hint());
        Err(self.cannot_move(why, Reason::NotRunning).hint(hint))
    }

    /// Checks that the remaining nodes can return to a snapshot, and counts the etcd members that will run afterwards.
    async fn members_after_restore(&self, session: &Session, name: &Name) -> Result<usize, OpError> {
        let ClusterCheck { env, dir, spec, .. } = *self;
        env.status(&format!("cluster {} will first return to snapshot {name}, which discards all later changes", dir.name()));
        let plan = Arc::new(session.plan.with_hosts_of(spec).without_lost_nodes());
        let vms = Vms { plan, host: env.connect_for(spec)?, owner: dir.owner() };
        // Once a host is recorded as lost, the plan no longer matches the snapshot. It was checked before that.
        if dir.spec().lost_hosts().next().is_none() && etcd_snapshot::named(dir, name)?.is_none() {
            check_restore(session, &vms, name).await.map_err(|error| self.or_delete(error))?;
        }
        Ok(vms.plan.controllers().count())
    }

    /// Refuses to remove a node that alone has some data or pods, unless the request forces it.
    async fn ensure_no_data_is_lost(&self, session: &Session, nodes: &[&NodeName]) -> Result<(), OpError> {
        for worker in nodes.iter().filter(|node| session.plan.spec.runs(node, Component::Kubelet)) {
            let removal = RemoveRequest { node: (*worker).clone(), force: self.request.force, verify: false };
            data_loss::check(session, &removal).await.map_err(|error| match error.reason {
                Some(Reason::WouldLoseData) => error.hint("copy what you need, then add --force"),
                _ => error,
            })?;
        }
        Ok(())
    }

    fn cannot_move(&self, why: impl Display, reason: Reason) -> OpError {
        let message = format!("cannot move cluster {} off {}: {why}", self.dir.name(), self.request.names());
        OpError::usage(message).reason(reason).left(UNCHANGED)
    }

    fn delete_hint(&self) -> String {
        format!("to delete the cluster: ktcw-vm down -c {}, then repeat this command", self.dir.name())
    }

    /// Adds another way out to an error's hint, because the usual one may need the lost host.
    fn or_delete(&self, error: OpError) -> OpError {
        match &error.hint {
            Some(hint) if self.request.lost => {
                let hint = format!("{hint}. That may not work without the lost host; {}", self.delete_hint());
                error.hint(hint)
            }
            _ => error,
        }
    }
}

/// Refuses to replace VMs that are running: only their host's SSH or libvirt may be broken.
async fn ensure_silent(session: &Session, nodes: &[&NodeName]) -> Result<(), OpError> {
    let planned = nodes.iter().filter_map(|name| session.plan.node(name));
    let answers = join_all(planned.map(|node| async move {
        let connected = host_time::timeout(CONNECT_TIMEOUT, TcpStream::connect((node.ip, SSH_PORT))).await;
        matches!(connected, Ok(Ok(_))).then_some(&node.name)
    }));
    let Some(node) = answers.await.into_iter().flatten().next() else { return Ok(()) };
    Err(OpError::usage(format!("{node} of cluster {} still answers, so its host is running", session.plan.cluster))
        .left(UNCHANGED)
        .hint("switch the host off first; ktcw-vm host list shows why it is unreachable"))
}

/// Stores the host's new state in the cluster of `env`. Returns `false` if the cluster is being deleted, and so needs no new nodes.
///
/// # Errors
/// `Kind::Busy` if the cluster is locked. Also fails if a host of `request.to` cannot join it, or its files cannot be read or written.
pub fn begin(env: &Env, request: &Evacuation) -> Result<bool, OpError> {
    let (mut dir, lock) = ClusterDir::open_locked(&env.state_dir, &env.cluster, request.words())?;
    let spec = request.starting_spec(env, &dir)?;
    dir.save_hosts(&lock, &spec)?;
    forget_faults_of_lost_nodes(&dir, &lock, request)?;
    Ok(!is_being_deleted(&dir)?)
}

/// Clears the open faults whose repair concerns only lost nodes, because they can never be repaired.
fn forget_faults_of_lost_nodes(dir: &ClusterDir, lock: &Lock, request: &Evacuation) -> Result<(), OpError> {
    let (journal, history) = dir.journal(lock, ktcw_state::random_id(), request.words())?;
    let log = JournalLog { journal: Arc::new(journal), path: dir.journal_path() };
    for fault in open_faults(&history).map_err(OpError::failed)? {
        let nodes: Vec<&NodeName> = fault.repair.iter().flat_map(|act| act.nodes()).collect();
        if !nodes.is_empty() && nodes.into_iter().all(|node| dir.spec().is_lost(node)) {
            log.clear(&fault.run).map_err(OpError::failed)?;
        }
    }
    Ok(())
}

/// Makes all moves in the cluster of `env`, deletes what it has left on the host, and verifies it.
///
/// # Errors
/// Those of adding and removing a node. Finished moves are kept, and another call continues with the rest.
pub async fn finish(env: &Env, request: &Evacuation, events: &Events) -> Result<ApplyOutcome, OpError> {
    make_all_moves(env, request, events).await.map_err(|error| {
        let again = format!("to continue, repeat `{}`", request.words());
        let hint = error.hint.as_ref().map_or_else(|| again.clone(), |hint| format!("{again}; {hint}"));
        error.left(format!("Cluster {} still uses {}.", env.cluster, request.names())).hint(hint)
    })
}

/// Adds or removes one node after the other until the hosts are empty. Each round reads the specification again, and first finishes a
/// change of membership that was interrupted.
async fn make_all_moves(env: &Env, request: &Evacuation, events: &Events) -> Result<ApplyOutcome, OpError> {
    let mut changed = 0;
    if request.lost {
        open_operations::end_restore_and_lab(env).await?;
    }
    // Each node takes at most two moves. The limit only guards against an endless loop.
    for _ in 0..=2 * (MAX_ETCD + MAX_WORKERS) + 1 {
        let (dir, lock) = ClusterDir::open_locked(&env.state_dir, &env.cluster, request.words())?;
        let spec = dir.spec().clone();
        let outcome = match (spec.next_move(), spec.membership.joining.clone()) {
            // etcd accepts no new member while another one is unreachable. The node is added again later.
            (Some(Move::Remove(lost)), Some(node)) if spec.is_lost(&lost) => {
                remove_node::remove_confirmed(env, lock, RemoveRequest { node, force: true, verify: false }, events).await
            }
            _ if spec.membership.is_changing() => update(env, (dir, lock), &spec, Round::Intermediate, events).await,
            (Some(Move::Add(role)), _) => add_node(env, (dir, lock), role, events).await,
            (Some(Move::Remove(node)), _) => {
                events.note(format!("removing {node}"));
                let force = request.force || spec.is_lost(&node);
                remove_node::remove_confirmed(env, lock, RemoveRequest { node, force, verify: false }, events).await
            }
            (None, _) => {
                remove_remains(env, &dir, events).await?;
                let outcome = update(env, (dir, lock), &spec.without_emptied_hosts(), Round::Last, events).await?;
                return Ok(ApplyOutcome { changed: changed + outcome.changed, ..outcome });
            }
        };
        changed += outcome?.changed;
    }
    Err(OpError::failed(format!("could not move all nodes off {}", request.names())))
}

/// Adds one node on a host that has room for it.
async fn add_node(env: &Env, (mut dir, lock): (ClusterDir, Lock), role: Role, events: &Events) -> Result<ApplyOutcome, OpError> {
    let larger = dir.spec().with_one_more(role).map_err(OpError::failed)?;
    let placed = placement::place_new_nodes(env, &larger, true)?;
    for node in larger.unplaced_nodes() {
        open_operations::choose_versions(&mut dir, &lock, &node)?;
        let host = placed.placement.as_ref().and_then(|placement| placement.nodes.get(&node));
        events.note(format!("adding {node} on {}", host.map_or("", HostName::as_str)));
    }
    let placed = ClusterSpec { versions: dir.spec().versions.clone(), ..placed };
    update(env, (dir, lock), &placed, Round::Intermediate, events).await
}

/// Whether more changes follow an update.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    Intermediate,
    /// The last update verifies the cluster, and may save a golden snapshot.
    Last,
}

/// Changes the cluster to `spec`, as `up` does.
async fn update(
    env: &Env,
    (dir, lock): (ClusterDir, Lock),
    spec: &ClusterSpec,
    round: Round,
    events: &Events,
) -> Result<ApplyOutcome, OpError> {
    let is_last = round == Round::Last;
    let files = SettingsFiles::default();
    let mut request = provision::request(&dir, spec, &files, is_last);
    let is_upgrading = Upgrade::unfinished(&dir.history()?).is_some();
    request.golden &= is_last && !is_upgrading;
    if is_last && is_upgrading {
        env.status(&format!("the upgrade is not finished; to continue it afterwards: ktcw-vm upgrade -c {}", env.cluster));
    }
    Box::pin(create_or_update(env, &request, Some((dir, lock)), events)).await
}

/// Deletes the cluster's network and pool on the drained hosts.
async fn remove_remains(env: &Env, dir: &ClusterDir, events: &Events) -> Result<(), OpError> {
    let registry = Registry::load(&env.state_dir)?;
    for (name, host) in dir.spec().placement.iter().flat_map(|placement| &placement.hosts) {
        if host.state == HostState::Draining {
            let member = env.member(registry.get(name)?)?;
            apply::remove_from_member(Arc::new(member), &dir.owner(), &|text: &str| events.note(text)).await?;
        }
    }
    Ok(())
}

/// Removes a host from the registry, and changes nothing on the host itself.
///
/// # Errors
/// `Reason::NotFound` for an unknown host, `Reason::NotRemovable` if a cluster still needs it, `Kind::Failed` if the registry cannot be
/// read or written.
pub fn forget(env: &Env, host: &HostName) -> Result<(), OpError> {
    let entry = Registry::load(&env.state_dir)?.get(host)?.clone();
    for dir in host_registry::placed_clusters(&env.state_dir)? {
        if host_registry::uses_host(&dir, host) && !(is_lost_in(&dir, host) && is_being_deleted(&dir)?) {
            return Err(OpError::usage(format!("cluster {} uses host {host}", dir.name()))
                .reason(Reason::NotRemovable)
                .left(UNCHANGED)
                .hint(format!("ktcw-vm host drain {host}; if it is gone for good: ktcw-vm host remove {host} --lost")));
        }
    }
    Registry::edit(&env.state_dir, |registry| registry.hosts.retain(|other| other.name != *host))?;
    for (path, ..) in entry.ssh_files(&host_registry::ensure_ssh_dir(&env.state_dir)?) {
        // They are harmless, and exist only if the host was used.
        let _ = std::fs::remove_file(path);
    }
    Ok(())
}
