//! Finds the claims that disk faults cannot reach.

use crate::model::disk::is_on_volume_disk;
use k8s_openapi::api::core::v1::PersistentVolume;
use ktcw_adapters::kube::{Api, ApiError};
use std::collections::BTreeSet;

/// The bound claims whose data is not on a volume disk, as `NAMESPACE/NAME`.
pub async fn foreign_claims(api: &Api) -> Result<BTreeSet<String>, ApiError> {
    Ok(api.list_all::<PersistentVolume>("").await?.iter().filter_map(foreign_claim).collect())
}

/// The claim that a volume is bound to, unless its data is on a volume disk.
fn foreign_claim(volume: &PersistentVolume) -> Option<String> {
    // A released volume still names its claim, and a new claim may have that name.
    if volume.status.as_ref()?.phase.as_deref() != Some("Bound") {
        return None;
    }
    let spec = volume.spec.as_ref()?;
    let is_local = spec.host_path.as_ref().is_some_and(|source| is_on_volume_disk(&source.path))
        || spec.local.as_ref().is_some_and(|source| is_on_volume_disk(&source.path));
    if is_local {
        return None;
    }
    let claim = spec.claim_ref.as_ref()?;
    Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_path_of_a_bound_volume_decides() {
        let of = |source: &str, path: &str, phase: &str| {
            let spec = json!({ source: { "path": path }, "claimRef": { "namespace": "shop", "name": "db" } });
            foreign_claim(&serde_json::from_value(json!({ "spec": spec, "status": { "phase": phase } })).expect("a volume"))
        };
        assert_eq!(of("hostPath", "/var/lib/volumes/pvc-1", "Bound"), None);
        assert_eq!(of("local", "/var/lib/volumes/db", "Bound"), None);
        assert_eq!(of("csi", "", "Released"), None);
        for (source, path) in [("hostPath", "/var/lib/volumes2"), ("nfs", "/var/lib/volumes/db"), ("csi", "")] {
            assert_eq!(of(source, path, "Bound").as_deref(), Some("shop/db"));
        }
    }
}
