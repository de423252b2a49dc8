//! The cloud-init disks of the nodes. When a node boots with a changed one, cloud-init writes the files that have changed.

use crate::cluster::locked::LockedCluster;
use crate::error::OpError;
use ktcw_adapters::libvirt::blocking;
use ktcw_image::seed::SeedDiskError;
use ktcw_model::plan::user_data::{self, Seed, SeedError, SeedKeys};
use ktcw_model::plan::{DiskKind, NodePlan, PkiItem, Plan};
use ktcw_model::spec::NodeName;
use ktcw_pki::Keyring;
use ktcw_state::SshKeys;

/// Why the cloud-init disk of a node could not be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildSeedError {
    /// The cluster's directory has no SSH host key for the node.
    #[error("its SSH host key is missing")]
    NoHostKey,
    /// A key or certificate is missing, or a document cannot be rendered.
    #[error(transparent)]
    Documents(#[from] SeedError),
    /// The documents cannot be packed into an ISO.
    #[error(transparent)]
    Disk(#[from] SeedDiskError),
}

/// Builds the cloud-init ISO of a node. It contains private keys, so it exists only in memory.
pub(super) fn iso(plan: &Plan, node: &NodePlan, keyring: &Keyring, ssh: &SshKeys) -> Result<Vec<u8>, BuildSeedError> {
    Ok(ktcw_image::seed::iso(&seed_documents(plan, node, keyring, ssh)?)?)
}

/// The documents on a node's cloud-init disk. They contain private keys.
///
/// # Errors
/// The node's SSH host key or one of its items in `keyring` is missing, or a document cannot be rendered.
pub fn seed_documents(plan: &Plan, node: &NodePlan, keyring: &Keyring, ssh: &SshKeys) -> Result<Seed, BuildSeedError> {
    let host = ssh.hosts.get(&node.name).ok_or(BuildSeedError::NoHostKey)?;
    let keys =
        SeedKeys { authorized: ssh.client.public.clone(), host_private: host.private.clone(), host_public: host.public.clone() };
    let secrets = |item: &PkiItem| keyring.item(item).cloned();
    Ok(user_data::seed(node, &plan.network, &plan.pod_routes(node), &secrets, &keys)?)
}

/// Makes the seed of one node, or of all nodes, match `plan`.
///
/// # Errors
/// The errors of [`seed_documents`], as `Kind::Failed`, or libvirt cannot write a volume. Earlier nodes already have their new seed.
pub async fn update_seeds(cluster: &LockedCluster, plan: &Plan, only: Option<&NodeName>) -> Result<(), OpError> {
    let session = &cluster.session;
    for node in plan.nodes.iter().filter(|node| !plan.spec.is_lost(&node.name) && only.is_none_or(|only| node.name == *only)) {
        let Some(disk) = node.domain.disks.iter().find(|disk| disk.kind == DiskKind::Seed).cloned() else { continue };
        let seed = iso(plan, node, &session.keyring, &session.ssh).map_err(|why| OpError::failed(why).context(&node.name))?;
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
