//! Finds the directories behind the claims of the target pods, and makes sure that no other pod keeps data in them.

use crate::model::disk::is_on_volume_disk;
use crate::model::error::FaultError;
use crate::model::target::TargetPod;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use ktcw_adapters::kube::objects::{full_name, has_ended, is_read_only};
use ktcw_adapters::kube::{Api, retry_read};
use ktcw_model::plan::VOLUMES_DIR;
use std::path::{Component, Path, PathBuf};

/// A claim that a target pod can write to.
#[derive(Debug)]
pub(crate) struct LostVolume {
    pub pod: TargetPod,
    pub claim: PersistentVolumeClaim,
    /// Where its data is, on the pod's node.
    pub directory: PathBuf,
    /// Whether a provisioner has created its volume, and so would create another.
    is_provisioned: bool,
}

impl LostVolume {
    pub(super) fn claim_name(&self) -> &str {
        self.claim.metadata.name.as_deref().unwrap_or_default()
    }

    /// Fails if a new claim would wait for a volume for ever, which is not the application's fault.
    pub(super) fn check_is_replaceable(&self) -> Result<(), FaultError> {
        if self.is_provisioned {
            return Ok(());
        }
        Err(FaultError::not_applicable(format!(
            "no provisioner would replace the volume of claim {}; leave out delete_claim",
            self.claim_name()
        )))
    }
}

/// The objects of all namespaces that say where pods keep their data.
struct Storage {
    pods: Vec<Pod>,
    claims: Vec<PersistentVolumeClaim>,
    volumes: Vec<PersistentVolume>,
}

/// Finds the volumes that the `targets` must lose.
///
/// # Errors
/// Not applicable if a target has no claim, if one is not on the volume disk, or if another pod would lose data too.
pub(super) async fn find(api: &Api, targets: &[TargetPod]) -> Result<Vec<LostVolume>, FaultError> {
    let listed = tokio::try_join!(retry_read(|| api.pods("")), retry_read(|| api.list_all("")), retry_read(|| api.list_all("")));
    let (pods, claims, volumes) = listed.map_err(FaultError::ours)?;
    Storage { pods, claims, volumes }.lost_by(targets)
}

fn volumes_of(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten())
}

/// The name of the claim behind a volume of a pod. Kubernetes names that of an ephemeral volume after both.
fn claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    if volume.ephemeral.is_some() {
        return Some(format!("{}-{}", pod.metadata.name.as_ref()?, volume.name));
    }
    Some(volume.persistent_volume_claim.as_ref()?.claim_name.clone())
}

/// Whether one of the pod's volumes names this claim of its namespace.
pub(super) fn uses_claim(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    volumes_of(pod).filter_map(|volume| claim_name(pod, volume)).any(|name| claim.metadata.name == Some(name))
}

/// Returns the path in its normal form, if it is a part of the volume disk, and not the whole disk.
fn part_of_volume_disk(path: &str) -> Option<PathBuf> {
    let normal: PathBuf = Path::new(path).components().collect();
    let is_plain = !normal.components().any(|part| part == Component::ParentDir) && !path.contains(char::is_control);
    (is_plain && is_on_volume_disk(path) && normal != Path::new(VOLUMES_DIR)).then_some(normal)
}

fn directory_of(volume: &PersistentVolume) -> Option<PathBuf> {
    let spec = volume.spec.as_ref()?;
    let local = spec.local.as_ref().map(|source| &source.path);
    part_of_volume_disk(local.or(spec.host_path.as_ref().map(|source| &source.path))?)
}

impl Storage {
    fn lost_by(&self, targets: &[TargetPod]) -> Result<Vec<LostVolume>, FaultError> {
        let mut lost = Vec::new();
        for target in targets {
            lost.extend(self.volumes_of_target(target)?);
        }
        for volume in &lost {
            if let Some(other) = self.other_user(volume, targets) {
                return Err(FaultError::not_applicable(format!(
                    "pod {} would lose the data of claim {} too, but is not a target",
                    full_name(&other.metadata),
                    volume.claim_name()
                )));
            }
        }
        Ok(lost)
    }

    /// A pod cannot refill a claim that it only reads, so such a claim stays.
    fn volumes_of_target(&self, target: &TargetPod) -> Result<Vec<LostVolume>, FaultError> {
        let pod = self.pods.iter().find(|pod| pod.metadata.uid.as_ref() == Some(&target.uid));
        let pod = pod.ok_or_else(|| FaultError::unhealthy(format!("pod {} is gone", target.name)))?;
        let writable = volumes_of(pod).filter(|volume| !is_read_only(pod, &volume.name));
        let mut lost = Vec::new();
        for name in writable.filter_map(|volume| claim_name(pod, volume)) {
            let elsewhere = || FaultError::not_applicable(format!("claim {name} of {} is not on the volume disk", target.name));
            let (claim, volume) = self.bound_claim(pod, &name).ok_or_else(elsewhere)?;
            let mut annotations = volume.metadata.annotations.iter().flatten();
            lost.push(LostVolume {
                pod: target.clone(),
                claim: claim.clone(),
                directory: directory_of(volume).ok_or_else(elsewhere)?,
                is_provisioned: annotations.any(|(key, _)| key == "pv.kubernetes.io/provisioned-by"),
            });
        }
        if lost.is_empty() {
            return Err(FaultError::not_applicable(format!("{} has no volume claim to lose", target.name)));
        }
        Ok(lost)
    }

    /// The claim with this name in the pod's namespace, and its volume.
    fn bound_claim(&self, pod: &Pod, name: &str) -> Option<(&PersistentVolumeClaim, &PersistentVolume)> {
        let mut in_namespace = self.claims.iter().filter(|claim| claim.metadata.namespace == pod.metadata.namespace);
        let claim = in_namespace.find(|claim| claim.metadata.name.as_deref() == Some(name))?;
        let volume_name = claim.spec.as_ref()?.volume_name.as_ref()?;
        let volume = self.volumes.iter().find(|volume| volume.metadata.name.as_ref() == Some(volume_name))?;
        Some((claim, volume))
    }

    /// A pod on the same node that is no target, and has data in the volume's directory, above it or below it.
    fn other_user(&self, lost: &LostVolume, targets: &[TargetPod]) -> Option<&Pod> {
        let node = lost.pod.node.to_string();
        self.pods.iter().find(|pod| {
            let is_on_node = pod.spec.as_ref().is_some_and(|spec| spec.node_name.as_ref() == Some(&node));
            let is_target = targets.iter().any(|target| pod.metadata.uid.as_ref() == Some(&target.uid));
            let mut directories = volumes_of(pod).filter_map(|volume| self.directory_behind(pod, volume));
            let overlaps = directories.any(|other| other.starts_with(&lost.directory) || lost.directory.starts_with(&other));
            is_on_node && !is_target && !has_ended(pod) && overlaps
        })
    }

    fn directory_behind(&self, pod: &Pod, volume: &Volume) -> Option<PathBuf> {
        if let Some(source) = &volume.host_path {
            return part_of_volume_disk(&source.path);
        }
        let (_, bound) = self.bound_claim(pod, &claim_name(pod, volume)?)?;
        directory_of(bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::spec::NodeName;
    use serde_json::{Value, from_value, json};

    fn pod(name: &str, volume: Value) -> Pod {
        let spec = json!({ "nodeName": "worker-0", "volumes": [volume] });
        from_value(json!({ "metadata": { "namespace": "shop", "name": name, "uid": name }, "spec": spec })).expect("a pod")
    }

    fn claimed() -> Value {
        json!({ "name": "data", "persistentVolumeClaim": { "claimName": "data" } })
    }

    /// What the pod `db` loses if its claim has this path, and a neighbour has this volume.
    fn lost(path: &str, neighbour: Value) -> Result<Vec<PathBuf>, String> {
        let claim = json!({ "metadata": { "namespace": "shop", "name": "data" }, "spec": { "volumeName": "pv" } });
        let volume = json!({ "metadata": { "name": "pv" }, "spec": { "local": { "path": path } } });
        let storage = Storage {
            pods: vec![pod("db", claimed()), pod("neighbour", neighbour)],
            claims: vec![from_value(claim).expect("a claim")],
            volumes: vec![from_value(volume).expect("a volume")],
        };
        let node = NodeName::worker(0);
        let target = TargetPod { namespace: "shop".into(), name: "db".into(), uid: "db".into(), node, containers: Vec::new() };
        let volumes = storage.lost_by(&[target]).map_err(|error| error.message)?;
        Ok(volumes.into_iter().map(|volume| volume.directory).collect())
    }

    fn host_path(path: &str) -> Value {
        json!({ "name": "data", "hostPath": { "path": path } })
    }

    #[test]
    fn a_volume_is_lost_only_if_no_other_pod_has_data_in_it() {
        let path = "/var/lib/volumes/shop/db";
        for unrelated in ["/var/lib/volumes/shop/db2", "/var/lib/volumes", "/"] {
            assert_eq!(lost(path, host_path(unrelated)), Ok(vec![path.into()]), "{unrelated}");
        }
        for shared in [claimed(), host_path("/var/lib/volumes/shop"), host_path("/var/lib/volumes/shop/db/log")] {
            assert!(lost(path, shared).expect_err("shared").contains("shop/neighbour would lose"));
        }
    }

    #[test]
    fn nothing_but_a_part_of_the_volume_disk_is_emptied() {
        for path in ["/var/lib/volumes", "/var/lib/volumes/.", "/var/lib/volumes/../etcd", "/etc", "/var/lib/volumes/a\n/etc"] {
            assert!(lost(path, host_path("/")).expect_err(path).contains("not on the volume disk"));
        }
    }
}
