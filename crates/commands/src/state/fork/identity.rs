//! Gives the running VMs of a fork their own SSH host keys, machine IDs and boot IDs.

use futures::future::try_join_all;
use ktcw_adapters::ssh::{Cmd, Guest, quote, run_ok};
use ktcw_engine::apply::{seed_documents, update_seeds};
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::converge::ensure_ssh;
use ktcw_engine::error::OpError;

/// Expects the variables that `renew` sets.
const SCRIPT: &str = r#"set -eu
printf '%s' "$private_key" >/etc/ssh/ssh_host_ed25519_key
printf '%s' "$public_key" >/etc/ssh/ssh_host_ed25519_key.pub

# The new key changes the seed. Without this, cloud-init would run again at the next boot and overwrite edited files.
cp --archive --no-target-directory /var/lib/cloud/instance/ "/var/lib/cloud/instances/$instance_id"

read -r old_id </etc/machine-id
if [ "$old_id" != "$machine_id" ]; then
  echo "$machine_id" >/etc/machine-id
  mv --no-target-directory "/var/log/journal/$old_id" "/var/log/journal/$machine_id"
fi

# The kernel generates only one boot ID, so a file covers it, as in a container of systemd-nspawn.
cat /proc/sys/kernel/random/uuid >/run/ktcw-boot-id
mountpoint --quiet /proc/sys/kernel/random/boot_id || mount --bind /run/ktcw-boot-id /proc/sys/kernel/random/boot_id
# Podman refuses to work if this file has another boot ID.
[ ! -e /run/libpod/alive ] || cat /run/ktcw-boot-id >/run/libpod/alive

# Both read their identity only when they start. Open SSH connections stay open.
systemctl restart systemd-journald.service ssh.service
sync
"#;

/// `guests` expects the original's host keys, and cannot open new connections afterwards.
pub(crate) async fn renew(fork: &mut LockedCluster, guests: &dyn Guest) -> Result<(), OpError> {
    let session = &mut fork.session;
    session.dir.remove_host_keys(&fork.lock, session.ssh.hosts.keys())?;
    (session.ssh, _) = ensure_ssh(&session.dir, &fork.lock, &session.plan)?;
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
