//! Finds the data that pods keep in `hostPath` volumes. It exists only on their node, and Kubernetes does not track it.

use crate::kube::objects::full_name;
use crate::kube::{Api, ApiError};
use k8s_openapi::api::core::v1::{HostPathVolumeSource, PersistentVolume, Pod};
use ktcw_model::plan::VOLUMES_DIR;
use ktcw_model::sanitize::one_line;
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

/// Everything below these directories belongs to the node's system: devices, sockets, logs, programs, settings and the runtime's files.
const SYSTEM_TREES: &[&str] = &[
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/lib64",
    "/opt/cni",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/usr/bin",
    "/usr/lib",
    "/usr/libexec",
    "/usr/local/bin",
    "/usr/local/share/ca-certificates",
    "/usr/sbin",
    "/usr/share/ca-certificates",
    "/usr/share/zoneinfo",
    "/usr/src",
    "/var/lib/calico",
    "/var/lib/cni",
    "/var/lib/containerd",
    "/var/lib/containers",
    "/var/lib/docker",
    "/var/lib/etcd",
    "/var/lib/kubelet",
    "/var/lock",
    "/var/log",
    "/var/run",
];

/// Agents and provisioners mount these to see the whole node. A directory below one of them may still be an application's.
const SYSTEM_PARENTS: &[&str] = &["/", "/usr", "/var", "/var/lib", VOLUMES_DIR];

/// A directory or file on a node in which a pod keeps data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostData {
    /// The node that has the data.
    pub node: String,
    /// The path on that node.
    pub path: String,
    /// The first pod that mounts it, as `NAMESPACE/NAME`.
    pub pod: String,
}

impl HostData {
    /// Whether it is on the volume disk, which a backup contains.
    pub fn is_on_volume_disk(&self) -> bool {
        Path::new(&self.path).starts_with(VOLUMES_DIR)
    }
}

impl fmt::Display for HostData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&one_line(&format!("{} on {} (used by pod {})", self.path, self.node, self.pod)))
    }
}

impl Api {
    /// Finds the data that pods keep in directories of their nodes, directly or through a `hostPath` or `local` PersistentVolume.
    ///
    /// # Errors
    /// The [request errors](Api#errors) of listing pods and volumes.
    pub async fn data_on_nodes(&self) -> Result<Vec<HostData>, ApiError> {
        let pods: Vec<Pod> = self.list_all("").await?;
        let volumes: Vec<PersistentVolume> = self.list_all("").await?;
        Ok([mounted_directly(&pods), mounted_through_claims(&pods, &volumes)].concat())
    }
}

/// The data in the `hostPath` volumes of `pods`. A pod that has ended or only reads counts too: its files exist nowhere else either.
pub(super) fn mounted_directly(pods: &[Pod]) -> Vec<HostData> {
    each_path_once(pods, |pod| {
        let sources =
            pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(|volume| volume.host_path.as_ref());
        sources.filter(|source| is_data(source)).map(|source| source.path.clone()).collect()
    })
}

fn mounted_through_claims(pods: &[Pod], volumes: &[PersistentVolume]) -> Vec<HostData> {
    let paths_by_claim: BTreeMap<(&str, &str), &String> = volumes.iter().filter_map(claim_and_path).collect();
    each_path_once(pods, |pod| {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let claims = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
        claims.filter_map(|claim| paths_by_claim.get(&(namespace, claim.claim_name.as_str())).copied().cloned()).collect()
    })
}

/// The namespace and name of a volume's claim, and the volume's path on its node, if it has both.
fn claim_and_path(volume: &PersistentVolume) -> Option<((&str, &str), &String)> {
    let spec = volume.spec.as_ref()?;
    let claim = spec.claim_ref.as_ref()?;
    let path = spec.host_path.as_ref().map(|source| &source.path).or(spec.local.as_ref().map(|source| &source.path))?;
    Some(((claim.namespace.as_deref()?, claim.name.as_deref()?), path))
}

/// Lists each path of each node once. A pod without a node has written nothing yet.
fn each_path_once(pods: &[Pod], paths_of: impl Fn(&Pod) -> Vec<String>) -> Vec<HostData> {
    let mut found = BTreeMap::new();
    for pod in pods {
        let Some(node) = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()) else { continue };
        for path in paths_of(pod) {
            let data = HostData { node: node.clone(), path: path.clone(), pod: full_name(&pod.metadata) };
            found.entry((node, path)).or_insert(data);
        }
    }
    found.into_values().collect()
}

/// Whether a volume holds an application's files. A mount of the system does not.
fn is_data(source: &HostPathVolumeSource) -> bool {
    let path = Path::new(&source.path);
    let is_special_file = matches!(source.type_.as_deref(), Some("Socket" | "CharDevice" | "BlockDevice"))
        || path.extension().is_some_and(|extension| extension == "sock");
    let is_system =
        SYSTEM_TREES.iter().any(|tree| path.starts_with(tree)) || SYSTEM_PARENTS.iter().any(|parent| path == Path::new(parent));
    !is_special_file && !is_system
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(name: &str, node: Option<&str>, volume: &Value) -> Pod {
        let pod =
            json!({ "metadata": { "namespace": "default", "name": name }, "spec": { "nodeName": node, "volumes": [volume] } });
        serde_json::from_value(pod).expect("a pod")
    }

    fn counts_as_data(path: &str, kind: Option<&str>) -> bool {
        !mounted_directly(&[pod("a", Some("worker-0"), &json!({ "hostPath": { "path": path, "type": kind } }))]).is_empty()
    }

    #[test]
    fn directories_of_applications_are_data() {
        for path in ["/srv/trial", "/mnt/data/", "/tmp/db", "/var/lib/mysql", "/usr/share/nginx/html", "/library", "/var/logbook"]
        {
            assert!(counts_as_data(path, None), "{path}");
        }
        assert!(counts_as_data("/root/app.db", Some("FileOrCreate")));
    }

    #[test]
    fn mounts_of_the_system_are_not_data() {
        for path in
            ["/", "/var/log/", "/var/log/pods", "/var/run/nri", "/etc/localtime", "/var/lib/kubelet/plugins", "/srv/agent.sock"]
        {
            assert!(!counts_as_data(path, None), "{path}");
        }
        assert!(!counts_as_data("/srv/agent", Some("Socket")));
    }

    #[test]
    fn a_path_is_listed_once_for_each_node_that_has_it() {
        let volume = json!({ "hostPath": { "path": "/srv/db" } });
        let nodes = [Some("worker-0"), Some("worker-0"), Some("worker-1"), None];
        let found = mounted_directly(&nodes.map(|node| pod("db", node, &volume)));
        assert_eq!(found.iter().map(|data| data.node.as_str()).collect::<Vec<_>>(), ["worker-0", "worker-1"]);
    }

    #[test]
    fn a_claim_leads_to_the_directory_of_its_volume() {
        let pods = [pod("db", Some("worker-0"), &json!({ "persistentVolumeClaim": { "claimName": "data" } }))];
        let on_volume_disk = |source: &str, path: &str, claim: &str| {
            let volume = json!({ "spec": { source: { "path": path }, "claimRef": { "namespace": "default", "name": claim } } });
            let found = mounted_through_claims(&pods, &[serde_json::from_value(volume).expect("a volume")]);
            found.first().map(HostData::is_on_volume_disk)
        };
        assert_eq!(on_volume_disk("hostPath", "/mnt/data", "data"), Some(false));
        assert_eq!(on_volume_disk("local", "/var/lib/volumes/pvc-1", "data"), Some(true));
        assert_eq!(on_volume_disk("local", "/mnt/data", "other"), None);
    }
}
