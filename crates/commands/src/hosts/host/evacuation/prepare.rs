//! Checks that every cluster can leave the hosts, and asks the user.

use super::{Evacuation, UNCHANGED, is_being_deleted, is_lost_in, open_operations};
use futures::future::join_all;
use ktcw_engine::cluster::preconditions;
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::cluster::session::{MIGRATE, Session, check_same_program};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::observe::health::etcd_state;
use ktcw_engine::power::Vms;
use ktcw_engine::preflight::{placement, resolve};
use ktcw_engine::provision::data_loss;
use ktcw_engine::provision::data_loss::RemoveRequest;
use ktcw_engine::records::host_registry::{Abandoned, Registry};
use ktcw_engine::records::snapshot::Name;
use ktcw_engine::records::{etcd_snapshot, host_registry};
use ktcw_engine::snapshot::lookup::node_change_warning;
use ktcw_engine::snapshot::restore::check_restore;
use ktcw_model::host_time;
use ktcw_model::plural::counted;
use ktcw_model::spec::{ClusterName, ClusterSpec, Component, EvacuationError, NodeName, Placement, Role, quorum};
use ktcw_state::ClusterDir;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

const SSH_PORT: u16 = 22;
/// How long a VM of a lost host may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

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

/// Refuses an evacuation that cannot be finished, or that loses data or the tolerance of a failure. Returns the number of nodes
/// to replace. The loss of data is accepted with `force`, and for lost hosts.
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
    let renews_golden = true;
    if let Some(cost) = node_change_warning(dir, renews_golden)? {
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
        let shortage = match open_operations::snapshot_to_restore(self.dir)? {
            Some(snapshot) => {
                let available = self.members_after_restore(session, &snapshot).await?;
                let needed = quorum(session.plan.controllers().count());
                (available < needed).then(|| format!("only {available} would run after the restore"))
            }
            None => {
                let state = etcd_state(&session.plan, &session.keyring, &*session.guests()?).await;
                state.check_quorum().err().map(|refusal| state.explain(&refusal))
            }
        };
        let Some(shortage) = shortage else { return Ok(()) };
        let why = format!("etcd needs a quorum of its members for any change: {shortage}");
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
