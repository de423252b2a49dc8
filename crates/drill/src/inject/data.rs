//! Acts that need data from the host: replacing certificates and restoring snapshots.
//!
//! Keys and snapshots are sent through stdin, and their files on the node are private from the start.

use super::{Vms, shell};
use crate::model::drill::Process;
use crate::model::restore_limits::restore_timeout;
use crate::model::script_actions::RESTART_ELECTIONS;
use ktcw_clients::ssh::{put, quote};
use ktcw_model::cluster_time;
use ktcw_model::cluster_time::sleep;
use ktcw_model::plan::{CertPlan, PkiItem};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use ktcw_model::version::Product;
use ktcw_pki::KeyCert;
use sha2::{Digest, Sha256};
use std::time::Duration;

/// Temporary path of the snapshot on a node. etcd's disk has enough room for it.
const SNAPSHOT: &str = "/var/lib/etcd/ktcw-drill.db";

impl Vms {
    /// The planned server certificate of a member, and its path without extension.
    pub(super) fn server_cert(&self, node: &NodeName) -> Result<(&CertPlan, &str), String> {
        let stem = "/etc/etcd/pki/server";
        let found = self.plan.certs.iter().find(|cert| cert.node.as_ref() == Some(node) && cert.at.as_deref() == Some(stem));
        found.map(|cert| (cert, stem)).ok_or_else(|| format!("{node} has no etcd server certificate"))
    }

    /// SHA-256 of the server certificate that a member should have.
    pub(super) fn server_cert_sum(&self, node: &NodeName) -> Option<String> {
        let (plan, _) = self.server_cert(node).ok()?;
        let pem = self.keyring.item(&PkiItem::Cert { id: plan.id.clone() })?;
        Some(Sha256::digest(pem.expose()).iter().map(|byte| format!("{byte:02x}")).collect())
    }

    async fn put_cert(&self, node: &NodeName, stem: &str, pair: &KeyCert) -> Result<(), String> {
        let deadline = self.deadline();
        let text = |error: ktcw_clients::ssh::GuestError| error.to_string();
        put(&*self.guest, node, &format!("{stem}-key.pem"), pair.key.expose().as_bytes(), 0o600, deadline).await.map_err(text)?;
        put(&*self.guest, node, &format!("{stem}.pem"), pair.cert.as_bytes(), 0o644, deadline).await.map_err(text)
    }

    /// Installs a server certificate that expires after a few seconds, waits until it has expired, and restarts etcd to close
    /// existing connections. Returns when etcd serves again: a member that is still starting would be silent with any certificate.
    pub(super) async fn expire_cert(&self, node: &NodeName, seconds: u32) -> Result<(), String> {
        let (plan, stem) = self.server_cert(node)?;
        let (backup, quoted) = (shell::CERT_BACKUP, quote(stem));
        let keep = format!(
            "set -e\numask 077\nif [ ! -e {backup}/cert.pem ]; then mkdir -p {backup}; cp {quoted}-key.pem {backup}/key.pem; \
             cp {quoted}.pem {backup}/cert.pem; fi\n"
        );
        self.on(node, keep).await?;
        let lifetime = Duration::from_secs(u64::from(seconds));
        let pair = self.keyring.issue(plan, (self.clock)(), lifetime).map_err(|error| error.to_string())?;
        self.put_cert(node, stem, &pair).await?;
        let margin = Duration::from_secs_f64(1.0 + self.plan.resolved.dilation.wall_clock_error_s());
        sleep(cluster_time::from_host(lifetime + margin)).await;
        let deadline = self.plan.timers.etcd_election() * RESTART_ELECTIONS;
        self.within(deadline, node, "systemctl restart etcd.service\n".to_owned()).await.map(|_| ())
    }

    /// Needs no restart, because etcd reads its certificate for every connection.
    pub(super) async fn renew_cert(&self, node: &NodeName) -> Result<(), String> {
        let (plan, stem) = self.server_cert(node)?;
        let pair = self.keyring.identity(&plan.id).ok_or_else(|| format!("{} is not in the key store", plan.id))?;
        self.put_cert(node, stem, &pair).await?;
        self.on(node, format!("rm -rf {}\n", shell::CERT_BACKUP)).await.map(|_| ())
    }

    /// `restore_space` for one node.
    pub(super) async fn restore_space_on(&self, node: &NodeName) -> Result<u64, String> {
        let text = self.on(node, shell::restore_space()).await?.stdout_text();
        let bytes = text.trim().strip_prefix("room ").and_then(|bytes| bytes.parse().ok());
        bytes.ok_or_else(|| format!("{node}: {:?} is not a number of bytes", one_line(&text)))
    }

    /// Restores all members from one snapshot. Does nothing if all members have their own data.
    ///
    /// Deletes any data that members have created since they were wiped, which happens when a VM boots. Member IDs derive
    /// from the cluster token, so each call uses a new token: members of an earlier or interrupted restore cannot join this
    /// cluster.
    pub(super) async fn restore(&self, nodes: &[NodeName], snapshot: &str) -> Result<(), String> {
        let mut missing = false;
        for node in nodes {
            let answer = self.on(node, format!("if {}; then echo there; fi\n", shell::HAS_DATA)).await?;
            missing |= answer.stdout_text().trim() != "there";
        }
        if !missing {
            return Ok(());
        }
        let bytes = tokio::fs::read(snapshot).await.map_err(|error| format!("{snapshot}: {error}"))?;
        let initial: Vec<String> =
            self.plan.controllers().map(|node| format!("{}=https://{}:2380", node.name, node.ip)).collect();
        let initial = initial.join(",");
        let token = format!("{}-restored-{}", self.plan.cluster, ktcw_state::random_id());
        let image = Product::Etcd.container_image(self.plan.releases().etcd);
        // Wipe all members before restoring the first. Otherwise, after an interruption, the next repair could mistake old data for
        // restored data.
        for node in nodes {
            let down = format!("{}{}{}", shell::down(Process::Etcd, false), shell::lock_data(), shell::wipe());
            self.on(node, format!("set -e\n{down}")).await?;
        }
        let timeout = |least| restore_timeout(least, bytes.len() as u64);
        for node in nodes {
            let uploaded = put(&*self.guest, node, SNAPSHOT, &bytes, 0o600, timeout(self.deadline() * 4));
            uploaded.await.map_err(|error| error.to_string())?;
            // Restore to another path first, so that the data directory is complete or absent.
            let restore = format!(
                "set -e\ntrap 'rm -f {SNAPSHOT}' EXIT\n{alone}rm -rf {data}.new\n\
                 podman run --rm --name {restorer} --pull=never --network=none --volume {disk}:{disk} {image} \
                 etcdutl snapshot restore {SNAPSHOT} --bump-revision=1000000000 --mark-compacted --data-dir={data}.new \
                 --name={node} --initial-cluster={initial} --initial-cluster-token={token} \
                 --initial-advertise-peer-urls=https://{ip}:2380 >&2 9>&-\n\
                 mv -T {data}.new {data}\nrm -f {wiped}\n",
                alone = shell::lock_data(),
                restorer = shell::RESTORER,
                disk = shell::ETCD_DIR,
                data = shell::DATA_DIR,
                wiped = shell::WIPED_MARKER,
                ip = self.node(node)?.ip,
            );
            self.within(timeout(self.deadline()), node, restore).await?;
        }
        Ok(())
    }
}
