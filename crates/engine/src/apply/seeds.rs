//! The cloud-init disks of the nodes. When a node boots with a changed one, cloud-init writes the files that have changed.

use crate::cluster::locked::LockedCluster;
use crate::error::OpError;
use ktcw_adapters::libvirt::blocking;
use ktcw_model::plan::user_data::{self, Seed, SeedKeys};
use ktcw_model::plan::{DiskKind, NodePlan, PkiItem, Plan};
use ktcw_model::spec::NodeName;
use ktcw_pki::Keyring;
use ktcw_state::SshKeys;

/// Builds the cloud-init ISO of a node. It contains private keys, so it exists only in memory.
pub(super) fn iso(plan: &Plan, node: &NodePlan, keyring: &Keyring, ssh: &SshKeys) -> Result<Vec<u8>, String> {
    ktcw_image::seed::iso(&seed_documents(plan, node, keyring, ssh)?).map_err(|error| error.to_string())
}

/// The documents on a node's cloud-init disk. They contain private keys.
///
/// # Errors
/// A message if the node's SSH host key or one of its items in `keyring` is missing, or a document cannot be rendered.
pub fn seed_documents(plan: &Plan, node: &NodePlan, keyring: &Keyring, ssh: &SshKeys) -> Result<Seed, String> {
    let host = ssh.hosts.get(&node.name).ok_or("its SSH host key is missing")?;
    let keys =
        SeedKeys { authorized: ssh.client.public.clone(), host_private: host.private.clone(), host_public: host.public.clone() };
    let secrets = |item: &PkiItem| keyring.item(item).cloned();
    user_data::seed(node, &plan.network, &plan.pod_routes(node), &secrets, &keys).map_err(|error| error.to_string())
}

/// Makes the seed of one node, or of all nodes, match `plan`.
///
/// # Errors
/// Those of [`seed_documents`], as `Kind::Failed`, or libvirt cannot write a volume. Earlier nodes already have their new seed.
pub async fn update_seeds(cluster: &LockedCluster, plan: &Plan, only: Option<&NodeName>) -> Result<(), OpError> {
    let session = &cluster.session;
    for node in plan.nodes.iter().filter(|node| !plan.spec.is_lost(&node.name) && only.is_none_or(|only| node.name == *only)) {
        let Some(disk) = node.domain.disks.iter().find(|disk| disk.kind == DiskKind::Seed).cloned() else { continue };
        let seed =
            iso(plan, node, &session.keyring, &session.ssh).map_err(|why| OpError::failed(format!("{}: {why}", node.name)))?;
        let host = cluster.host.clone();
        let storage = plan.storage.clone();
        let owner = session.owner();
        blocking(move || {
            host.ensure_pools(&storage, &owner).and_then(|_| host.ensure_content(&storage, &disk.volume, &seed, &owner))
        })
        .await?;
    }
    Ok(())
}
