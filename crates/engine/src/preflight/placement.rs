//! Turns `--hosts` and `--place` into a placement. Asks the hosts for their memory and measures the MTU, but changes nothing.

use crate::env::Env;
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::preflight;
use crate::records::host_registry::{self, Registry};
use ktcw_adapters::hosts::links::{self, HostEndpoint};
use ktcw_adapters::hosts::{HostEntry, Shell};
use ktcw_adapters::libvirt::{Fleet, Host as _};
use ktcw_model::host::{DomainState, ObservedHost, Owner};
use ktcw_model::plan::Accel;
use ktcw_model::plan::overlay::overlay_mtu;
use ktcw_model::spec::{ClusterSpec, HostName, MAX_HOSTS, Placement, RawSpec, Role, Strategy, Unallocated};
use ktcw_state::ClusterDir;

/// IPv6 needs this much (RFC 8200), and VMs have link-local IPv6 addresses.
const MIN_MTU: u16 = 1280;

/// Gives every node of `spec` a host, if the options or the existing cluster ask for other hosts. Nodes of an existing cluster stay.
///
/// # Errors
/// `Reason::InvalidSettings` for unusable options, `Reason::NotFound` for an unknown host, and `Reason::CannotChange` if an existing
/// cluster would move, lose a host or change `--encrypt`. `Reason::HostUnfit` if the MTU is too small or this computer lacks programs. Also
/// those of [`join`] and [`place_new_nodes`].
pub fn choose(env: &Env, raw: &RawSpec, mut spec: ClusterSpec, existing: Option<&ClusterDir>) -> Result<ClusterSpec, OpError> {
    let is_requested = raw.hosts.is_some() || raw.place.is_some();
    match (existing, &mut spec.placement) {
        (Some(dir), Some(placement)) => {
            if raw.encrypt.is_some_and(|encrypt| encrypt != placement.encrypt) {
                return Err(cannot_change(dir, &format!("--encrypt cannot be changed (currently {})", placement.encrypt)));
            }
            // With `--place whole`, the named hosts were only candidates.
            if raw.hosts.is_some() && raw.place != Some(Strategy::Whole) {
                extend(env, dir, placement, &named_hosts(raw)?)?;
            }
        }
        _ if !is_requested && raw.encrypt == Some(true) => {
            return Err(invalid("--encrypt needs --hosts or --place: it encrypts the traffic between hosts"));
        }
        _ if !is_requested => return Ok(spec),
        (Some(dir), None) => return Err(cannot_change(dir, "it runs on this computer, and cannot move to other hosts")),
        (None, _) => spec.placement = Some(for_new_cluster(env, raw, &spec)?),
    }
    place_new_nodes(env, &spec, raw.allow_unsafe_placement == Some(true))
}

/// Chooses hosts for the nodes that have none. Refuses new etcd members if one failure could then cost the quorum.
///
/// # Errors
/// The errors of [`ensure_safe`], unless `allow_unsafe` is set, and the errors of [`Env::fleet`] and [`unallocated`]. `Kind::Failed` if no host can
/// take a node.
pub fn place_new_nodes(env: &Env, spec: &ClusterSpec, allow_unsafe: bool) -> Result<ClusterSpec, OpError> {
    let placed = place_new_nodes_unchecked(env, spec)?;
    if !allow_unsafe && spec.unplaced_nodes().iter().any(|node| node.role() == Role::Controller) {
        ensure_safe(&placed, "use hosts in three zones and 3, 5 or 7 etcd members")?;
    }
    Ok(placed)
}

/// Like [`place_new_nodes`], but accepts a placement in which one failure could cost the quorum.
pub fn place_new_nodes_unchecked(env: &Env, spec: &ClusterSpec) -> Result<ClusterSpec, OpError> {
    let Some(placement) = spec.placement.as_ref().filter(|_| !spec.unplaced_nodes().is_empty()) else { return Ok(spec.clone()) };
    spec.with_nodes_placed(&unallocated(env, &env.fleet(placement)?)?).map_err(OpError::failed)
}

/// Checks how the etcd members are spread over the zones. `remedy` tells the user how to get a safe placement.
///
/// # Errors
/// `Reason::WouldLoseQuorum` if [`Placement::unsafe_zone`] finds a zone whose failure would cost the quorum.
pub fn ensure_safe(spec: &ClusterSpec, remedy: &str) -> Result<(), OpError> {
    let Some(zone) = spec.placement.as_ref().and_then(Placement::unsafe_zone) else { return Ok(()) };
    Err(OpError::usage(format!("cluster {}: {zone}", spec.name))
        .reason(Reason::WouldLoseQuorum)
        .left("No changes were made.")
        .hint(format!("{remedy}; to accept the risk: --allow-unsafe-placement")))
}

fn invalid(message: impl Into<String>) -> OpError {
    OpError::usage(message.into()).reason(Reason::InvalidSettings)
}

fn cannot_change(dir: &ClusterDir, why: &str) -> OpError {
    OpError::usage(why)
        .context(format!("cluster {} already exists", dir.name()))
        .reason(Reason::CannotChange)
        .hint(format!("use another name with -c, or delete the cluster: ktcw-vm down -c {}", dir.name()))
}

/// Parses the names in `--hosts`.
fn named_hosts(raw: &RawSpec) -> Result<Vec<HostName>, OpError> {
    let mut names = Vec::new();
    for text in raw.hosts.iter().flatten() {
        let name = HostName::parse(text).map_err(|why| invalid(format!("--hosts: {why}")))?;
        if names.contains(&name) {
            return Err(invalid(format!("--hosts: {name} is listed twice")));
        }
        names.push(name);
    }
    Ok(names)
}

/// The entry of a host that may get new nodes.
fn available<'a>(registry: &'a Registry, name: &HostName) -> Result<&'a HostEntry, OpError> {
    match registry.get(name)? {
        entry if entry.drained => {
            Err(invalid(format!("host {name} is drained")).hint(format!("to use it again: ktcw-vm host add {name}")))
        }
        entry => Ok(entry),
    }
}

fn add_host(placement: &mut Placement, entry: &HostEntry) -> Result<(), OpError> {
    if !placement.add_host(&entry.name, entry.zone()) {
        return Err(invalid(format!("a cluster can use at most {MAX_HOSTS} hosts")).hint("choose them with --hosts"));
    }
    Ok(())
}

/// Adds the new ones of `wanted` to an existing cluster. Refuses a list that lacks one of its hosts.
fn extend(env: &Env, dir: &ClusterDir, placement: &mut Placement, wanted: &[HostName]) -> Result<(), OpError> {
    if let Some(name) = placement.hosts.keys().find(|name| !wanted.contains(name)) {
        return Err(
            cannot_change(dir, &format!("--hosts must include its host {name}")).hint(format!("ktcw-vm host drain {name}"))
        );
    }
    wanted.iter().try_for_each(|name| join(env, dir, placement, name))
}

/// Adds a host to an existing cluster, unless the cluster has it.
/// Only `placement` changes: nothing is stored, and no node is placed on the host.
///
/// # Errors
/// `Reason::NotFound` or `Reason::Unreachable` if the host is not registered or does not answer. `Reason::InvalidSettings` if it is drained
/// or would be one too many. `Reason::HostUnfit` if it has remains of the cluster, or lacks the KVM or MTU that the cluster needs.
/// `placement` is then unchanged.
pub fn join(env: &Env, dir: &ClusterDir, placement: &mut Placement, name: &HostName) -> Result<(), OpError> {
    if placement.hosts.contains_key(name) {
        return Ok(());
    }
    let registry = Registry::load(&env.state_dir)?;
    let entry = available(&registry, name)?;
    let member = env.member(entry)?;
    let (facts, seen) = member.call(|host| Ok((host.facts()?, host.observe()?)))?;
    let unfit = |why: String, hint: String| {
        Err(OpError::host(why)
            .context(format!("host {name} cannot join cluster {}", dir.name()))
            .reason(Reason::HostUnfit)
            .hint(hint))
    };
    // Old VMs would have the same names and addresses as their replacements.
    if has_parts_of(&seen, &dir.owner()) {
        return unfit(
            "it still has old VMs or disks of that cluster".to_owned(),
            format!("to delete them: ktcw-vm host add {name}"),
        );
    }
    if !facts.kvm_listed && dir.load_plan()?.is_some_and(|plan| plan.resolved.accel != Accel::Tcg) {
        return unfit("the cluster needs KVM".to_owned(), format!("enable virtualization in the firmware of {name}"));
    }
    if let Some(address) = links::own_address(&[entry.address])? {
        let path = links::path_mtu(&[member.endpoint(), HostEndpoint { shell: Shell::Local, address }])?;
        let possible = overlay_mtu(path, placement.encrypt);
        if possible < placement.mtu {
            let why = format!("the cluster's VMs have an MTU of {}, but its network allows only {possible}", placement.mtu);
            return unfit(why, format!("connect {name} in the same way as the other hosts"));
        }
    }
    add_host(placement, entry)
}

/// Chooses the hosts of a new cluster, and derives the VMs' MTU from the path between them. No node is placed yet.
fn for_new_cluster(env: &Env, raw: &RawSpec, spec: &ClusterSpec) -> Result<Placement, OpError> {
    let registry = Registry::load(&env.state_dir)?;
    let encrypt = raw.encrypt == Some(true);
    let mut entries: Vec<&HostEntry> = match raw.hosts {
        Some(_) => named_hosts(raw)?.iter().map(|name| available(&registry, name)).collect::<Result<_, _>>()?,
        None => registry.hosts.iter().filter(|entry| !entry.drained).collect(),
    };
    if entries.is_empty() {
        return Err(invalid("there is no host to place the cluster on").hint("ktcw-vm host add --help"));
    }
    if raw.place == Some(Strategy::Whole) {
        let best = roomiest(env, &fleet_of(env, &entries)?, spec)?;
        entries.retain(|entry| entry.name == best);
    }
    let fleet = fleet_of(env, &entries)?;
    let own = fleet.own_endpoint()?;
    preflight::refuse(own.as_ref().and_then(|_| preflight::hosts::own_programs(encrypt)).as_slice())?;
    let endpoints: Vec<_> = fleet.members().iter().map(|member| member.endpoint()).chain(own).collect();
    let path = links::path_mtu(&endpoints)?;
    let mut placement = Placement::new(overlay_mtu(path, encrypt), encrypt);
    if placement.mtu < MIN_MTU {
        let message = format!("the MTU between the hosts is {path}, which leaves {} for VMs; they need {MIN_MTU}", placement.mtu);
        return Err(OpError::host(message)
            .reason(Reason::HostUnfit)
            .hint("connect the hosts and this computer without a tunnel"));
    }
    entries.iter().try_for_each(|entry| add_host(&mut placement, entry))?;
    Ok(placement)
}

fn fleet_of(env: &Env, entries: &[&HostEntry]) -> Result<Fleet, OpError> {
    let members = entries.iter().map(|entry| env.member(entry)).collect::<Result<_, _>>()?;
    Ok(Fleet::new(members, Vec::new()))
}

/// The reachable host with the most unallocated memory. One that has the cluster's memory free right now comes first.
fn roomiest(env: &Env, candidates: &Fleet, spec: &ClusterSpec) -> Result<HostName, OpError> {
    let reachable = candidates.reachable();
    let facts = reachable.facts()?;
    let unallocated = unallocated(env, &reachable)?;
    let memory = |role| u64::from(spec.vms.memory_mib(role)) * spec.nodes_of(role).len() as u64;
    let need = memory(Role::Controller) + memory(Role::Worker);
    // `max_by_key` returns the last of equal items.
    let best =
        facts.members.iter().rev().max_by_key(|(name, member)| (member.libvirt.free_memory_mib >= need, unallocated.get(*name)));
    match best {
        Some((name, _)) => Ok(name.clone()),
        None => Err(candidates
            .check_reachable()
            .map_or_else(OpError::from, |()| OpError::host("no host has answered").hint("ktcw-vm host list"))),
    }
}

/// Each reachable host's memory, less that of its VMs, in MiB. Negative on an overcommitted host.
///
/// # Errors
/// `Reason::Unreachable` if a host does not answer, unless `fleet` skips such hosts. `Kind::Failed` if the state directory cannot be listed
/// or a query to libvirt fails.
pub fn unallocated(env: &Env, fleet: &Fleet) -> Result<Unallocated, OpError> {
    let clusters: Vec<ClusterSpec> =
        host_registry::readable_placed_clusters(&env.state_dir)?.iter().map(|dir| dir.spec().clone()).collect();
    let (found, _) = fleet.on_all(|member| {
        let (facts, seen) = member.call(|host| Ok((host.facts()?, host.observe()?)))?;
        Ok(facts.memory_mib.cast_signed() - allocated_mib(member.name(), &seen, &clusters).cast_signed())
    })?;
    Ok(found)
}

/// Counts running VMs, stopped ones of ktcw-vm, which will come back, and those that another `up` is about to create.
fn allocated_mib(host: &HostName, seen: &ObservedHost, clusters: &[ClusterSpec]) -> u64 {
    let counted = seen.domains.iter().filter(|domain| domain.owner.is_some() || domain.state != DomainState::ShutOff);
    let defined: u64 = counted.map(|domain| domain.memory_mib).sum();
    let planned = clusters.iter().flat_map(|spec| {
        let nodes = spec.placement.iter().flat_map(|placement| placement.nodes_on(host));
        let missing = nodes.filter(|node| seen.domains.iter().all(|domain| domain.name != format!("{}-{node}", spec.name)));
        missing.map(|node| u64::from(spec.vms.memory_mib(node.role())))
    });
    defined + planned.sum::<u64>()
}

/// Whether a host has VMs, a network or a pool of the cluster.
pub fn has_parts_of(seen: &ObservedHost, owner: &Owner) -> bool {
    let domains = seen.domains.iter().map(|domain| &domain.owner);
    let networks = seen.networks.iter().map(|network| &network.owner);
    domains.chain(networks).chain(seen.pools.iter().map(|pool| &pool.owner)).flatten().any(|theirs| owner.owns(theirs))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use ktcw_adapters::libvirt::fake;
    use ktcw_model::plan::samples::{host, kvm, plan, resolved, spread};

    #[test]
    fn a_whole_cluster_goes_to_the_emptiest_host_that_answers() {
        let dir = tempfile::tempdir().expect("a directory");
        let spec = plan("new", 1, 0, kvm()).spec;
        let (env, (fleet, fakes)) = (samples::env(dir.path(), &spec.name), fake::fleet(&["a", "b", "c"]));
        let best = || roomiest(&env, &fleet, &spec).map_err(|error| error.reason);
        assert_eq!(best(), Ok(host("a")));
        samples::cluster_dir(dir.path(), &ktcw_model::plan::plan(&spread(1, 0, &["a"]), &resolved(kvm())));
        assert_eq!(best(), Ok(host("b")), "a cluster counts before its VMs exist");
        fakes[1].set_unreachable(true);
        assert_eq!(best(), Ok(host("c")));
        fakes.iter().for_each(|fake| fake.set_unreachable(true));
        assert_eq!(best(), Err(Some(Reason::Unreachable)));
    }

    #[test]
    fn an_existing_cluster_keeps_its_hosts_and_its_encryption() {
        let parent = tempfile::tempdir().expect("a directory");
        let spec = spread(3, 0, &["a", "b", "c"]);
        let env = samples::env(parent.path(), &spec.name);
        let dir = samples::cluster_dir(parent.path(), &ktcw_model::plan::plan(&spec, &resolved(kvm())));
        let hosts = |names: &str| RawSpec { hosts: Some(names.split(',').map(str::to_owned).collect()), ..RawSpec::default() };
        let chosen = |raw: RawSpec| choose(&env, &raw, spec.clone(), Some(&dir)).map_err(|error| error.reason);
        assert_eq!(chosen(hosts("c,a,b")), Ok(spec.clone()));
        assert_eq!(chosen(hosts("a,b")), Err(Some(Reason::CannotChange)));
        assert_eq!(chosen(hosts("a,b,c,d")), Err(Some(Reason::NotFound)));
        assert_eq!(chosen(hosts("a,b,c,c")), Err(Some(Reason::InvalidSettings)));
        assert_eq!(chosen(RawSpec { encrypt: Some(true), ..RawSpec::default() }), Err(Some(Reason::CannotChange)));
    }
}
