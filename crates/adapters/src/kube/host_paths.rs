//! Finds the paths in which applications keep data on their nodes. Kubernetes does not track that data, and it stays when its pod goes.

use crate::kube::objects::full_name;
use crate::kube::{Api, ApiError};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{HostPathVolumeSource, PersistentVolume, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use ktcw_model::plan::VOLUMES_DIR;
use ktcw_model::sanitize::one_line;
use kube::ResourceExt as _;
use std::collections::{BTreeMap, BTreeSet};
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

/// A directory or file in which an application keeps data, on whichever nodes it has run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPath {
    /// The path on the nodes.
    pub path: String,
    /// One of the objects that name it, such as `pod default/db-0`.
    pub named_by: String,
    /// The nodes on which a pod has it as a volume now. Others may have files from earlier pods.
    pub mounted_on: BTreeSet<String>,
}

impl HostPath {
    /// Whether it is on the volume disk, which a backup contains.
    pub fn is_on_volume_disk(&self) -> bool {
        Path::new(&self.path).starts_with(VOLUMES_DIR)
    }
}

impl fmt::Display for HostPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&one_line(&format!("{} (of {})", self.path, self.named_by)))
    }
}

impl Api {
    /// Finds the paths of all pods, of workloads that may have no pod at the moment, and of PersistentVolumes that users have made.
    ///
    /// # Errors
    /// The [request errors](Api#errors) of listing these.
    pub async fn host_paths(&self) -> Result<Vec<HostPath>, ApiError> {
        let mut paths = HostPaths::default();
        for pod in self.list_all::<Pod>("").await? {
            paths.add_pod(&pod);
        }
        for Deployment { metadata, spec, .. } in self.list_all("").await? {
            paths.add_spec("Deployment", &metadata, spec.and_then(|spec| spec.template.spec).as_ref());
        }
        for StatefulSet { metadata, spec, .. } in self.list_all("").await? {
            paths.add_spec("StatefulSet", &metadata, spec.and_then(|spec| spec.template.spec).as_ref());
        }
        for DaemonSet { metadata, spec, .. } in self.list_all("").await? {
            paths.add_spec("DaemonSet", &metadata, spec.and_then(|spec| spec.template.spec).as_ref());
        }
        for Job { metadata, spec, .. } in self.list_all("").await? {
            paths.add_spec("Job", &metadata, spec.and_then(|spec| spec.template.spec).as_ref());
        }
        for cron_job in self.list_all::<CronJob>("").await? {
            paths.add_spec("CronJob", &cron_job.metadata, pod_of(&cron_job));
        }
        for volume in self.list_all::<PersistentVolume>("").await? {
            paths.add_volume(&volume);
        }
        Ok(paths.0.into_values().collect())
    }
}

fn pod_of(cron_job: &CronJob) -> Option<&PodSpec> {
    cron_job.spec.job_template.spec.as_ref()?.template.spec.as_ref()
}

/// Each path once, with the first object that has named it.
#[derive(Default)]
struct HostPaths(BTreeMap<String, HostPath>);

impl HostPaths {
    fn add(&mut self, path: &str, named_by: String) -> &mut HostPath {
        self.0.entry(path.to_owned()).or_insert(HostPath { path: path.to_owned(), named_by, mounted_on: BTreeSet::new() })
    }

    /// A pod that has ended or only reads counts too: its files exist nowhere else either.
    fn add_pod(&mut self, pod: &Pod) {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref());
        for path in data_paths(pod.spec.as_ref()) {
            self.add(path, format!("pod {}", full_name(&pod.metadata))).mounted_on.extend(node.cloned());
        }
    }

    fn add_spec(&mut self, kind: &str, metadata: &ObjectMeta, spec: Option<&PodSpec>) {
        for path in data_paths(spec) {
            self.add(path, format!("{kind} {}", full_name(metadata)));
        }
    }

    /// The volumes on the volume disk are left out, because their claims stand for them.
    fn add_volume(&mut self, volume: &PersistentVolume) {
        let Some(spec) = &volume.spec else { return };
        let host_path = spec.host_path.as_ref().filter(|source| is_data(source)).map(|source| &source.path);
        if let Some(path) = host_path.or(spec.local.as_ref().map(|source| &source.path))
            && !Path::new(path).starts_with(VOLUMES_DIR)
        {
            self.add(path, format!("volume {}", volume.name_any()));
        }
    }
}

fn data_paths(spec: Option<&PodSpec>) -> impl Iterator<Item = &String> {
    let sources = spec.into_iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(|volume| volume.host_path.as_ref());
    sources.filter(|source| is_data(source)).map(|source| &source.path)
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

    fn paths_of(pods: &[(Option<&str>, Value)]) -> Vec<HostPath> {
        let mut paths = HostPaths::default();
        for (node, source) in pods {
            let spec = json!({ "nodeName": node, "volumes": [{ "hostPath": source }] });
            let pod = json!({ "metadata": { "namespace": "default", "name": "db" }, "spec": spec });
            paths.add_pod(&serde_json::from_value(pod).expect("a pod"));
        }
        paths.0.into_values().collect()
    }

    fn counts_as_data(path: &str, kind: Option<&str>) -> bool {
        !paths_of(&[(Some("worker-0"), json!({ "path": path, "type": kind }))]).is_empty()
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
    fn a_path_is_listed_once_with_the_nodes_that_mount_it() {
        let nodes = [Some("worker-0"), Some("worker-0"), Some("worker-1"), None];
        let [path] = &paths_of(&nodes.map(|node| (node, json!({ "path": "/srv/db" }))))[..] else { panic!("one path") };
        assert_eq!(path.to_string(), "/srv/db (of pod default/db)");
        assert_eq!(Vec::from_iter(&path.mounted_on), ["worker-0", "worker-1"]);
    }

    #[test]
    fn a_persistent_volume_counts_unless_it_is_on_the_volume_disk() {
        let counts = |source: &str, path: &str| {
            let mut paths = HostPaths::default();
            paths.add_volume(&serde_json::from_value(json!({ "spec": { source: { "path": path } } })).expect("a volume"));
            !paths.0.is_empty()
        };
        assert!(counts("hostPath", "/mnt/data") && counts("local", "/mnt/data"));
        assert!(!counts("local", "/var/lib/volumes/pvc-1"));
    }
}
