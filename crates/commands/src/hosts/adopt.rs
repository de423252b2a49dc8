//! `ktcw-vm adopt`: restores a cluster's directory from the copies on its hosts, and connects this computer to its network.

use age::pq::Identity;
use jiff::Timestamp;
use ktcw_adapters::hosts::{HostEntry, in_parallel, stored_state};
use ktcw_adapters::libvirt::blocking;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::state_copy::{self, StateCopy, parse_key};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::preflight;
use ktcw_engine::records::host_registry::Registry;
use ktcw_model::input_file;
use ktcw_model::secret::Secret;
use ktcw_model::spec::HostName;
use ktcw_state::ClusterDir;
use serde::Serialize;
use std::path::Path;

const MAX_KEY_FILE_BYTES: u64 = 64 << 10;

/// The result of [`adopt`].
#[derive(Debug, Serialize)]
pub struct Adopted {
    /// When the newest copy was made.
    pub stored: Timestamp,
    /// The hosts that this computer did not know.
    pub added_hosts: Vec<HostName>,
}

/// Adopts the cluster of `env`: decrypts the newest copy of its state on its hosts, adds the hosts that this computer does not know, and
/// connects to its network. At least one of its hosts must have been added.
///
/// # Errors
/// `Reason::AlreadyExists` if this computer has such a cluster, or knows another host by the name of one of its hosts. `Kind::Usage` for an
/// invalid key file. Without a usable copy: `Reason::NotFound`, `Reason::Unreachable`, `Reason::WrongPassphrase` or `Reason::Damaged`. If
/// only the connection to its network fails, the cluster is adopted, and `start` connects it.
pub async fn adopt(env: &Env, key_file: &Path) -> Result<Adopted, OpError> {
    let name = &env.cluster;
    if ClusterDir::exists(&env.state_dir, name) {
        return Err(OpError::usage(format!("cluster {name} already exists on this computer"))
            .reason(Reason::AlreadyExists)
            .hint(format!("to connect to its network again: ktcw-vm start -c {name}")));
    }
    let identity = read_key(key_file)?;
    let known = Registry::load(&env.state_dir)?;
    let mut copy = newest_copy(env, &identity, &known.hosts)?;
    // A known host may have missed the last changes.
    if let Ok(other) = newest_copy(env, &identity, &unknown_hosts(&copy, &known))
        && other.stored > copy.stored
    {
        copy = other;
    }
    for theirs in &copy.registry.hosts {
        ensure_same_host(env, known.find(&theirs.name), theirs)?;
    }
    // Once the hosts have the higher count, the previous computer refuses to change the cluster.
    copy.count_adoption();
    let added = unknown_hosts(&copy, &known);
    Registry::edit(&env.state_dir, |registry| added.iter().cloned().for_each(|entry| registry.put(entry)))?;
    ClusterDir::from_portable_files(&env.state_dir, name, &copy.files)?;
    state_copy::store_after_command(env);
    connect(env).await.map_err(|error| {
        let hint = match &error.hint {
            Some(hint) => format!("{hint}; then: ktcw-vm start -c {name}"),
            None => format!("then: ktcw-vm start -c {name}"),
        };
        error.left(format!("Cluster {name} is adopted, but this computer is not connected to its network.")).hint(hint)
    })?;
    Ok(Adopted { stored: copy.stored, added_hosts: added.into_iter().map(|entry| entry.name).collect() })
}

/// Reads the recovery key, which decrypts the copies.
fn read_key(file: &Path) -> Result<Identity, OpError> {
    let bad_key = |why: String| OpError::usage(why).context(format!("--key: {}", file.display()));
    let key = input_file::read_text(file, MAX_KEY_FILE_BYTES).map(Secret::from).map_err(|error| bad_key(error.to_string()))?;
    parse_key(key.expose()).map_err(|why| bad_key(why.to_string()))
}

/// The hosts that a copy names, and that this computer does not know.
fn unknown_hosts(copy: &StateCopy, known: &Registry) -> Vec<HostEntry> {
    copy.registry.hosts.iter().filter(|entry| known.find(&entry.name).is_none()).cloned().collect()
}

/// Refuses a name that means another host on this computer: `start` would create the cluster's VMs a second time there.
fn ensure_same_host(env: &Env, known: Option<&HostEntry>, theirs: &HostEntry) -> Result<(), OpError> {
    let Some(known) = known else { return Ok(()) };
    if known.host_key == theirs.host_key && known.address == theirs.address {
        return Ok(());
    }
    // A host may get a new key or address. If it still has a copy of the cluster's state, it has the VMs too.
    if !stored_state::read_all(&env.member(known)?.shell, &env.cluster)?.is_empty() {
        return Ok(());
    }
    let name = &known.name;
    Err(OpError::usage(format!("the host that this computer calls {name} is not the cluster's {name}, or it was reinstalled"))
        .reason(Reason::AlreadyExists)
        .hint(format!("ktcw-vm host remove {name}, then adopt again; you can add that host under another name")))
}

/// The newest copy on these hosts that the key decrypts. Reports the hosts that could not be used.
fn newest_copy(env: &Env, identity: &Identity, hosts: &[HostEntry]) -> Result<StateCopy, OpError> {
    let members = hosts.iter().map(|entry| env.member(entry)).collect::<Result<Vec<_>, _>>()?;
    let reads = in_parallel(&members, |member| stored_state::read_all(&member.shell, &env.cluster));
    let mut copies = Vec::new();
    let mut errors = Vec::new();
    for (member, read) in members.iter().zip(reads) {
        let encrypted_copies = match read {
            Ok(encrypted_copies) => encrypted_copies,
            Err(error) => {
                errors.push(OpError::from(error));
                continue;
            }
        };
        for bytes in &encrypted_copies {
            match StateCopy::decrypt(identity, bytes) {
                Ok(copy) => copies.push(copy),
                Err(error) => errors.push(OpError { message: format!("host {}: {}", member.name(), error.message), ..error }),
            }
        }
    }
    // Without any copy, the last error becomes the result. All other errors are warnings.
    let newest = copies.into_iter().max_by_key(|copy| copy.stored);
    let result = newest.ok_or_else(|| errors.pop().unwrap_or_else(|| no_copy_found(env)));
    for error in errors {
        env.status(&format!("warning: {}", error.message));
    }
    result
}

fn no_copy_found(env: &Env) -> OpError {
    OpError::usage(format!("no added host has the state of a cluster named {}", env.cluster))
        .reason(Reason::NotFound)
        .hint("add one of the cluster's hosts with ktcw-vm host add NAME URI; -c selects another cluster")
}

/// Joins the cluster's network. The hosts then accept the packets of this computer instead of the previous one's.
async fn connect(env: &Env) -> Result<(), OpError> {
    let (session, _lock) = Session::open(env)?.lock("adopt", |_| Ok(()))?;
    let host = env.connect_to_reachable(&session.dir)?;
    let plan = session.plan.clone();
    let owner = session.owner();
    let encrypt = plan.network.overlay.as_ref().is_some_and(|overlay| overlay.encrypt);
    preflight::refuse(preflight::hosts::own_programs(encrypt).as_slice())?;
    blocking(move || host.ensure_network(&plan.network, &owner)).await?;
    Ok(())
}
