//! Finds the claims that disk faults cannot reach.

use crate::model::disk::is_on_volume_disk;
use ktcw_adapters::kube::{Api, ApiError};
use serde_json::Value;
use std::collections::BTreeSet;

/// The bound claims whose data is not on a volume disk, as `NAMESPACE/NAME`.
///
/// # Errors
/// The API does not answer.
pub async fn foreign_claims(api: &Api) -> Result<BTreeSet<String>, ApiError> {
    Ok(api.list("/api/v1/persistentvolumes").await?.iter().filter_map(foreign_claim).collect())
}

fn foreign_claim(volume: &Value) -> Option<String> {
    let (spec, claim) = (&volume["spec"], &volume["spec"]["claimRef"]);
    let is_local = ["hostPath", "local"].iter().any(|source| spec[source]["path"].as_str().is_some_and(is_on_volume_disk));
    // A released volume still names its claim, and a new claim may have that name.
    let name = format!("{}/{}", claim["namespace"].as_str()?, claim["name"].as_str()?);
    (!is_local && volume["status"]["phase"] == "Bound").then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_path_of_a_bound_volume_decides() {
        let of = |source: &str, path: &str, phase: &str| {
            let spec = json!({ source: { "path": path }, "claimRef": { "namespace": "shop", "name": "db" } });
            foreign_claim(&json!({ "spec": spec, "status": { "phase": phase } }))
        };
        assert_eq!(of("hostPath", "/var/lib/volumes/pvc-1", "Bound"), None);
        assert_eq!(of("local", "/var/lib/volumes/db", "Bound"), None);
        assert_eq!(of("csi", "", "Released"), None);
        for (source, path) in [("hostPath", "/var/lib/volumes2"), ("nfs", "/var/lib/volumes/db"), ("csi", "")] {
            assert_eq!(of(source, path, "Bound").as_deref(), Some("shop/db"));
        }
    }
}
