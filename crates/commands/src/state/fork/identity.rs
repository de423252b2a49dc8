//! Gives the running VMs of a fork their own SSH host keys, machine IDs and boot IDs.

use futures::future::try_join_all;
use ktcw_adapters::ssh::{Cmd, Guest, quote, run_ok};
use ktcw_engine::apply::{seed_documents, update_seeds};
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::converge::ensure_ssh;
use ktcw_engine::error::OpError;

/// The script expects the variables that [`renew`] sets.
const SCRIPT: &str = include_str!("identity.sh");

/// Creates new host keys, and installs them on all nodes with the other identities. `guests` expects the original's host keys, and cannot
/// open new connections afterwards.
pub(crate) async fn renew(fork: &mut LockedCluster, guests: &dyn Guest) -> Result<(), OpError> {
    let session = &mut fork.session;
    session.dir.remove_host_keys(&fork.lock, session.ssh.hosts.keys())?;
    let (new_keys, _) = ensure_ssh(&session.dir, &fork.lock, &session.plan)?;
    session.ssh = new_keys;
    let Session { plan, ssh, keyring, .. } = &fork.session;
    try_join_all(plan.nodes.iter().map(async |node| {
        let seed = seed_documents(plan, node, keyring, ssh).map_err(OpError::failed)?;
        let key = &ssh.hosts[&node.name];
        let variables = [
            ("private_key", key.private.expose()),
            ("public_key", &key.public),
            ("instance_id", &seed.instance_id),
            ("machine_id", &node.uuid.simple().to_string()),
        ];
        let variables = variables.map(|(name, value)| format!("{name}={}\n", quote(value))).concat();
        // A script is sent on standard input, so the key is on no command line.
        Ok::<_, OpError>(run_ok(guests, &node.name, Cmd::script(variables + SCRIPT, plan.timers.probe_deadline())).await?)
    }))
    .await?;
    update_seeds(fork, plan, None).await
}
