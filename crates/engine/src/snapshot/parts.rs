//! Asks libvirt which VM has which snapshot.
//! Records cannot tell: a recreated VM has the same name, UUID and plan as the old one, but none of its snapshots.

use crate::power::Vms;
use crate::records::snapshot::Name;
use crate::snapshot::error::SnapshotError;
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};

/// Names of the snapshots that each VM has; none for a VM that does not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parts(BTreeMap<NodeName, BTreeSet<String>>);

impl Parts {
    /// Nodes whose VMs do not have that snapshot.
    pub fn missing(&self, name: &Name) -> Vec<NodeName> {
        self.0.iter().filter(|(_, kept)| !kept.contains(name.as_str())).map(|(node, _)| node.clone()).collect()
    }

    /// Names of all snapshots.
    pub fn names(&self) -> BTreeSet<&str> {
        self.0.values().flatten().map(String::as_str).collect()
    }
}

impl FromIterator<(NodeName, BTreeSet<String>)> for Parts {
    fn from_iter<I: IntoIterator<Item = (NodeName, BTreeSet<String>)>>(all: I) -> Parts {
        Parts(all.into_iter().collect())
    }
}

/// Lists the snapshots of all VMs.
///
/// # Errors
/// [`SnapshotError::Host`] if the VMs cannot be listed. [`SnapshotError::Power`] if the snapshots of a VM cannot, for example because its
/// host is unreachable.
pub async fn parts(vms: &Vms) -> Result<Parts, SnapshotError> {
    let power = vms.power().await?;
    let (defined, absent): (Vec<_>, Vec<_>) = vms.nodes(None).into_iter().partition(|node| power.get(&node.name).is_some());
    let kept = vms.each(defined, |host, domain, owner| host.snapshots(domain, owner)).await?;
    let kept = kept.into_iter().map(|(node, (names, _))| (node, names.into_iter().collect()));
    Ok(kept.chain(absent.into_iter().map(|node| (node.name, BTreeSet::new()))).collect())
}

/// Refuses a snapshot that some VM does not have.
///
/// # Errors
/// [`SnapshotError::MissingParts`] names the nodes of these VMs. Also the errors of [`parts()`].
pub async fn complete(vms: &Vms, name: &Name) -> Result<(), SnapshotError> {
    let nodes = parts(vms).await?.missing(name);
    if nodes.is_empty() {
        return Ok(());
    }
    Err(SnapshotError::MissingParts { cluster: vms.plan.cluster.clone(), name: name.clone(), nodes })
}
