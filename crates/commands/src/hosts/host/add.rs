//! `ktcw-vm host add`: pins a host's SSH key, checks the host, and records it if it can run VMs. For a known host it repeats the checks.

use ktcw_adapters::hosts::links::{self, HostEndpoint};
use ktcw_adapters::hosts::{self, HostEntry, HostKey, Shell, SshUri, stored_state};
use ktcw_adapters::libvirt::MemberFacts;
use ktcw_adapters::libvirt::client::system_pool_root;
use ktcw_adapters::libvirt::fleet::Member;
use ktcw_engine::apply;
use ktcw_engine::cluster::preconditions;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::preflight::placement::has_parts_of;
use ktcw_engine::preflight::refusal::Finding;
use ktcw_engine::preflight::{self, Refusal};
use ktcw_engine::records::host_registry::{self, Abandoned, Registry};
use ktcw_model::host::HostError;
use ktcw_model::plan::overlay::overlay_mtu;
use ktcw_model::spec::{HostName, HostState};
use ktcw_state::ClusterDir;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

/// A host is checked for clusters without encryption. One with `--encrypt` checks its further needs itself.
const ENCRYPT: bool = false;

/// The options of `host add`. For a known host, options that are not set keep their values.
#[derive(Debug, Clone)]
pub struct AddRequest {
    /// What commands call the host. It need not be its DNS name.
    pub name: HostName,
    /// The URI of its libvirt, for example `qemu+ssh://root@nuc1/system`. A new host needs one.
    pub uri: Option<SshUri>,
    /// The fingerprint that the host's key must have. With it, the user is not asked.
    pub fingerprint: Option<String>,
    /// Where other computers send its VXLAN packets. If only `uri` is set, this is the address at which SSH reaches it.
    pub address: Option<Ipv4Addr>,
    /// The failure domain. By default, a host is its own zone.
    pub zone: Option<HostName>,
    /// A shell command on this computer that cuts the host's power, for `drill run --for-real`.
    pub power_off: Option<String>,
    /// The command that restores the power after `power_off`.
    pub power_on: Option<String>,
}

/// Checks a host, and returns the results of all checks. The host is recorded unless one of them is a missing requirement. Adding
/// a known host again updates its entry, and cancels its drain.
///
/// # Errors
/// `Kind::Usage` if the URI, the key file or a usable address is missing, `Reason::Unreachable` if SSH cannot connect,
/// `Reason::HostKeyChanged` for an unexpected key, `Kind::Failed` if the user does not trust the key, `Reason::AlreadyExists` if the host
/// has another name already, `Reason::HostUnfit` if it was replaced while a cluster uses it. The host is not recorded then. It is recorded
/// if only the deletion of leftover VMs fails.
pub async fn add(env: &Env, request: &AddRequest) -> Result<Vec<Finding>, OpError> {
    let name = &request.name;
    let registry = Registry::load(&env.state_dir)?;
    let known = registry.find(name);
    let Some(uri) = request.uri.as_ref().or(known.map(|known| &known.uri)) else {
        return Err(OpError::usage(format!("host {name} is new, so its URI is needed"))
            .hint(format!("ktcw-vm host add {name} qemu+ssh://root@{name}/system")));
    };
    if let Some(path) = uri.key_file().filter(|path| !path.exists()) {
        return Err(OpError::usage(format!("the key file {} does not exist", path.display())));
    }
    // Other commands must not use the key before it is accepted.
    let scratch = tempfile::tempdir_in(host_registry::ensure_ssh_dir(&env.state_dir)?).map_err(OpError::failed)?;

    let host_key = uri.fetch_key(name, scratch.path()).map_err(|error| ssh_failed(uri, error))?;
    accept_key(env, request, known, &host_key)?;
    let mut entry = HostEntry {
        name: name.clone(),
        uri: uri.clone(),
        host_key,
        address: Ipv4Addr::UNSPECIFIED,
        zone: request.zone.clone().or_else(|| known?.zone.clone()),
        power_off: request.power_off.clone().or_else(|| known?.power_off.clone()),
        power_on: request.power_on.clone().or_else(|| known?.power_on.clone()),
        drained: false,
    };
    host_registry::write_ssh_files(&entry, scratch.path())?;
    let reached_at = entry.shell(scratch.path()).server_address().map_err(|error| ssh_failed(uri, error))?;
    // Keep the stored address, which may come from --address, unless the URI is new.
    let kept = known.filter(|_| request.uri.is_none()).map(|known| known.address);
    entry.address = check_address(&registry, &entry, request.address.or(kept).or(reached_at.parse().ok()))?;

    let mut findings = examine(env, &entry, scratch.path())?;
    if findings.iter().any(|finding| !finding.ok && !finding.optional) {
        return Ok(findings);
    }
    if known.is_some_and(|known| may_be_another_computer(known, &entry)) {
        ensure_same_host(env, &env.member_in(&entry, scratch.path())?)?;
    }
    findings.extend(reactivate(env, &entry)?);
    Registry::edit(&env.state_dir, |registry| registry.put(entry.clone()))?;
    remove_leftovers(env, Arc::new(env.member(&entry)?)).await?;
    Ok(findings)
}

/// Adds the `ssh` command with which the user can try the connection.
fn ssh_failed(uri: &SshUri, error: HostError) -> OpError {
    let key_option = uri.key_file().map(|path| format!("-i {} ", path.display())).unwrap_or_default();
    OpError::from(error).hint(format!("this must work without a password: ssh {key_option}{}", uri.login()))
}

/// Whether a known name may now mean another computer. The key alone does not tell: hosts from one disk image may share it.
fn may_be_another_computer(known: &HostEntry, new: &HostEntry) -> bool {
    known.host_key != new.host_key || known.uri != new.uri || known.address != new.address
}

/// Accepts a host key that has the requested fingerprint, is the known one, or is new and trusted by the user.
/// A changed key needs `--fingerprint`, so that neither `--yes` nor habit accepts an impostor.
fn accept_key(env: &Env, request: &AddRequest, known: Option<&HostEntry>, key: &HostKey) -> Result<(), OpError> {
    let name = &request.name;
    let seen = key.fingerprint();
    let compare = format!("ssh-keygen -lf {}", key.file());
    let refused = |message: String| OpError::host(message).reason(Reason::HostKeyChanged).left("No changes were made.");
    match (&request.fingerprint, known) {
        (Some(expected), _) if *expected == seen => Ok(()),
        (Some(expected), _) => Err(refused(format!("the SSH host key of {name} is {seen}, not {expected}"))
            .hint(format!("to see the right one, run on {name}: {compare}"))),
        (None, Some(known)) if known.host_key == *key => Ok(()),
        (None, Some(known)) => {
            let uri = request.uri.as_ref().map(|uri| format!(" '{uri}'")).unwrap_or_default();
            Err(refused(format!("the SSH host key of {name} has changed from {} to {seen}", known.host_key.fingerprint()))
                .hint(format!("if `{compare}` on {name} shows the new one: ktcw-vm host add {name}{uri} --fingerprint {seen}")))
        }
        (None, None) => {
            env.status(&format!("the SSH host key of {name} is {seen}\nto compare it, run on {name}: {compare}"));
            if env.frontend.approves("trust this key?")? { Ok(()) } else { Err(OpError::failed("the host was not added")) }
        }
    }
}

/// Refuses an address that other hosts cannot send to, or that another host has: two names for one host would fake a failure domain.
/// An entry with another key is that of an earlier installation, and no longer works.
fn check_address(registry: &Registry, entry: &HostEntry, address: Option<Ipv4Addr>) -> Result<Ipv4Addr, OpError> {
    let name = &entry.name;
    let Some(address) = address.filter(|address| !address.is_loopback() && !address.is_unspecified()) else {
        return Err(OpError::usage(format!("could not find the IPv4 address at which other computers reach {name}"))
            .hint("add --address with that address"));
    };
    let mut others = registry.hosts.iter().filter(|other| other.name != *name);
    match others.find(|other| other.address == address && other.host_key == entry.host_key) {
        None => Ok(address),
        Some(other) => Err(OpError::usage(format!("{address} is already the address of host {}", other.name))
            .reason(Reason::AlreadyExists)
            .hint("ktcw-vm host list")),
    }
}

/// Checks the host's system, then its libvirt, then the network path to it. Stops early if the later checks could not run.
/// `ssh_dir` has the entry's files for `ssh`.
fn examine(env: &Env, entry: &HostEntry, ssh_dir: &Path) -> Result<Vec<Finding>, OpError> {
    let member = env.member_in(entry, ssh_dir)?;

    let system = match hosts::inspect(&member.shell, &system_pool_root()) {
        Ok(system) => system,
        Err(error) => return Ok(vec![failed_inspection(&error, &entry.uri)]),
    };
    let mut findings = vec![Finding::ok("ssh", format!("{} at {}, with root privileges", entry.uri.login(), entry.address))];
    let refusals = preflight::hosts::system_refusals(&system, ENCRYPT);
    if !refusals.is_empty() {
        findings.extend(refusals.into_iter().map(missing));
        return Ok(findings);
    }
    let facts = match member.facts() {
        Ok(facts) => facts,
        Err(error) => {
            let solution =
                "sudo systemctl enable --now libvirtd; a user other than root also needs: sudo usermod -aG libvirt $USER";
            let message = error.outage().map_or_else(|| error.to_string(), |outage| outage.detail);
            findings.push(Finding::missing("libvirt", message, solution));
            return Ok(findings);
        }
    };
    findings.extend(libvirt_findings(&facts));
    findings.extend(network_findings(&facts)?);
    Ok(findings)
}

/// Explains why the first script did not run on a host. The script needs little, so an error of unknown cause points to the login shell.
fn failed_inspection(error: &HostError, uri: &SshUri) -> Finding {
    if let Some(hint) = error.hint() {
        return Finding::missing("root", error.to_string(), hint);
    }
    let login = uri.login();
    let solution =
        format!("`ssh {login} true` must succeed at once; if it does not, check the startup files there, such as ~/.bashrc");
    Finding::missing("ssh", error.to_string(), solution)
}

fn missing(refusal: Refusal) -> Finding {
    Finding::missing(refusal.about.as_str(), refusal.message, refusal.hint)
}

/// Judges the versions, KVM, the free capacity and the clock of a host whose libvirt answers.
fn libvirt_findings(facts: &MemberFacts) -> [Finding; 4] {
    let libvirt = &facts.libvirt;
    let versions = match preflight::hosts::version_refusal(libvirt) {
        None => Finding::ok("libvirt", format!("{}, with QEMU {}", libvirt.libvirt_version, libvirt.qemu_version)),
        Some(refusal) => missing(refusal),
    };
    let kvm = if libvirt.kvm_listed {
        Finding::ok("kvm", "available; `up` tests it with the cluster's kernel")
    } else {
        Finding::note("kvm", "not available, so clusters on this host are emulated", "enable virtualization in the firmware")
    };
    let disk = facts.system.free_disk_mib.map_or_else(String::new, |free| format!(", {free} MiB of disk space"));
    let free = Finding::ok("free", format!("{} of {} MiB of memory{disk}", libvirt.free_memory_mib, libvirt.memory_mib));
    let clock = match preflight::hosts::clock_problem(&facts.system) {
        None => Finding::ok("clock", "agrees with this computer's"),
        Some(problem) => Finding::note("clock", problem, preflight::hosts::SET_CLOCK),
    };
    [versions, kvm, free, clock]
}

/// Checks the path between this computer and the host. `up` checks the paths between the hosts.
fn network_findings(facts: &MemberFacts) -> Result<Vec<Finding>, OpError> {
    let Some(address) = links::own_address(&[facts.endpoint.address])? else {
        return Ok(vec![Finding::ok("network", "this host is this computer")]);
    };
    if let Some(refusal) = preflight::hosts::own_programs(ENCRYPT) {
        return Ok(vec![Finding::missing("network", refusal.message, refusal.hint)]);
    }
    let path = links::path_mtu(&[facts.endpoint.clone(), HostEndpoint { shell: Shell::Local, address }])?;
    Ok(vec![Finding::ok("network", format!("MTU {path}, so VMs get an MTU of {}", overlay_mtu(path, ENCRYPT)))])
}

/// Refuses a reinstalled or different computer under a name that clusters use: they would create empty VMs with the old identities on it.
fn ensure_same_host(env: &Env, member: &Member) -> Result<(), OpError> {
    let name = member.name();
    let seen = member.call(|host| host.observe())?;
    for dir in host_registry::placed_clusters(&env.state_dir)? {
        let is_intact = dir.load_plan()?.is_some() && !preconditions::is_being_deleted(&dir.history()?);
        if is_intact && host_registry::uses_host(&dir, name) && !has_parts_of(&seen, &dir.owner()) {
            return Err(OpError::host(format!(
                "host {name} has a new key or address, and no longer has its part of cluster {}",
                dir.name()
            ))
            .reason(Reason::HostUnfit)
            .left("No changes were made.")
            .hint(format!("if it was reinstalled, add it under a new name, then: ktcw-vm host remove {name} --lost --to NEW")));
        }
    }
    Ok(())
}

/// Ends an unfinished `host drain`. Returns a note for each cluster that has the host in another zone.
fn reactivate(env: &Env, entry: &HostEntry) -> Result<Vec<Finding>, OpError> {
    let mut notes = Vec::new();
    for dir in host_registry::placed_clusters(&env.state_dir)? {
        let Some(host) = dir.spec().placement.as_ref().and_then(|placement| placement.hosts.get(&entry.name)) else { continue };
        if host.zone != *entry.zone() {
            let message = format!("cluster {} keeps the host in zone {}", dir.name(), host.zone);
            notes.push(Finding::note("zone", message, "the new zone applies to new clusters"));
        }
        if host.state == HostState::Draining {
            let (mut dir, lock) = ClusterDir::open_locked(&env.state_dir, dir.name(), "host add")?;
            dir.save_hosts(&lock, &dir.spec().with_drain_cancelled(&entry.name))?;
        }
    }
    Ok(notes)
}

/// Offers to delete VMs that no cluster uses. A host that was removed as lost may come back with VMs that were replaced or deleted.
async fn remove_leftovers(env: &Env, member: Arc<Member>) -> Result<(), OpError> {
    let name = member.name();
    let clusters = host_registry::placed_clusters(&env.state_dir)?;
    let seen = member.call(|host| host.observe())?;
    for left in possible_leftovers(&Registry::load(&env.state_dir)?, &clusters, &member.entry) {
        // After an adoption, the other computer may have added this host to the cluster.
        if has_parts_of(&seen, &left.owner) && stored_state::adoptions(&member.shell, &left.owner)? <= left.adoptions {
            let question =
                format!("cluster {} no longer uses its VMs on {name}; delete them and their disks?", left.owner.cluster);
            if !env.frontend.approves(&question)? {
                continue;
            }
            apply::remove_from_member(member.clone(), &left.owner, &|text: &str| env.status(text)).await?;
        }
        let is_settled = |other: &Abandoned| other.host_key == left.host_key && other.owner.owns(&left.owner);
        Registry::edit(&env.state_dir, |registry| registry.abandoned.retain(|other| !is_settled(other)))?;
    }
    Ok(())
}

/// The clusters that do not use this host, and the deleted ones that have declared it lost.
fn possible_leftovers(registry: &Registry, clusters: &[ClusterDir], host: &HostEntry) -> Vec<Abandoned> {
    let is_deleted = |left: &&Abandoned| clusters.iter().all(|dir| dir.instance() != left.owner.instance);
    let deleted = registry.abandoned.iter().filter(|left| left.host_key == host.host_key).filter(is_deleted).cloned();
    let existing = clusters.iter().filter(|dir| !host_registry::uses_host(dir, &host.name)).map(|dir| Abandoned::new(dir, host));
    deleted.chain(existing).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::libvirt::fake::entry;
    use ktcw_engine::samples;
    use ktcw_model::plan::plan;
    use ktcw_model::plan::samples::{host, kvm, resolved, spread};
    use ktcw_model::spec::ClusterName;

    #[test]
    fn only_its_fingerprint_accepts_a_changed_key() {
        let env = samples::env(Path::new("/state"), &ClusterName::parse("lab").expect("a name"));
        let env = Env { frontend: Arc::new(samples::Silent::answering(true)), ..env };
        let known = entry("a", 1);
        let other = HostKey::try_from("ssh-ed25519 BBBB".to_owned()).expect("a key");
        let accept = |fingerprint, known, key| {
            let name = host("a");
            let uri = None;
            let address = None;
            let zone = None;
            let request = AddRequest { name, uri, fingerprint, address, zone, power_off: None, power_on: None };
            accept_key(&env, &request, known, key).map_err(|error| error.reason)
        };
        assert_eq!(accept(None, None, &other), Ok(()));
        assert_eq!(accept(None, Some(&known), &known.host_key), Ok(()));
        assert_eq!(accept(None, Some(&known), &other), Err(Some(Reason::HostKeyChanged)));
        assert_eq!(accept(Some(other.fingerprint()), Some(&known), &other), Ok(()));
        assert_eq!(accept(Some(known.host_key.fingerprint()), None, &other), Err(Some(Reason::HostKeyChanged)));
    }

    #[test]
    fn only_the_lost_host_of_a_cluster_has_leftovers() {
        let state = tempfile::tempdir().expect("a directory");
        let dir = samples::cluster_dir(state.path(), &plan(&spread(1, 0, &["a"]), &resolved(kvm())));
        let used = entry("a", 1);
        let lost = HostEntry { host_key: HostKey::try_from("ssh-ed25519 BBBB".to_owned()).expect("a key"), ..entry("b", 2) };
        let registry = Registry { abandoned: vec![Abandoned::new(&dir, &lost)], ..Registry::default() };
        // Without its directory, the cluster may still be running, for example until it is adopted.
        for clusters in [vec![dir], vec![]] {
            assert_eq!(possible_leftovers(&registry, &clusters, &used), []);
            assert_eq!(possible_leftovers(&registry, &clusters, &lost), registry.abandoned);
        }
        assert_eq!(Registry::parse(&registry.to_text().expect("TOML")), Ok(registry));
    }

    #[test]
    fn a_cancelled_drain_is_cancelled_in_the_plan_too() {
        let state = tempfile::tempdir().expect("a directory");
        let active = plan(&spread(3, 0, &["a", "b", "c"]), &resolved(kvm()));
        samples::cluster_dir(
            state.path(),
            &plan(&active.spec.with_host_state(&host("b"), HostState::Draining), &active.resolved),
        );
        reactivate(&samples::env(state.path(), &active.cluster), &entry("b", 2)).expect("cancelled");
        let dir = ClusterDir::open(state.path(), &active.cluster).expect("readable");
        assert_eq!((dir.spec(), dir.load_plan().expect("readable")), (&active.spec, Some(active.clone())));
    }

    #[test]
    fn a_failed_inspection_names_the_next_step() {
        let explain = |reason: &str| {
            let error = HostError::Script { place: "a".to_owned(), action: "inspect the system", reason: reason.to_owned() };
            failed_inspection(&error, &entry("a", 1).uri)
        };
        let no_root = explain("sudo: a password is required");
        assert_eq!(no_root.what, "root");
        assert!(no_root.solution.is_some_and(|solution| solution.contains("may run sudo")));
        let hanging = explain("no result after 120 s");
        assert_eq!(hanging.what, "ssh");
        assert!(hanging.solution.is_some_and(|solution| solution.contains("~/.bashrc")));
    }

    #[test]
    fn a_host_needs_an_address_of_its_own() {
        let registry = Registry { hosts: vec![entry("a", 1)], ..Registry::default() };
        let is_accepted = |name, address: [u8; 4]| check_address(&registry, &entry(name, 9), Some(address.into())).is_ok();
        assert!(is_accepted("a", [192, 0, 2, 1]) && is_accepted("b", [192, 0, 2, 2]));
        assert!(!is_accepted("b", [192, 0, 2, 1]) && !is_accepted("b", [127, 0, 0, 1]));
    }
}
