//! What a drill is about: whether it watches etcd or an application, and where the pods and the files of that application are.

use super::drill::{Drill, Expect};
use super::steps::Chart;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::{FaultTarget, TargetPod};
use std::path::{Path, PathBuf};

impl Drill {
    /// Whether a run watches the user's application, and may therefore need a control run.
    pub fn watches_application(&self) -> bool {
        !self.probes.is_empty() || self.client.is_some()
    }

    /// Whether a run puts load on etcd and judges it: if there is nothing else to watch, or if the drill is about etcd.
    pub fn watches_etcd(&self) -> bool {
        let hits_etcd = self.faults().any(|(fault, target)| is_about_etcd(fault, target));
        !self.watches_application() || self.expect != Expect::default() || self.load.api || hits_etcd
    }

    /// The application's main namespace: `default`, unless the file names another.
    pub fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }

    /// Returns the main namespace, and then the others, each once.
    pub fn namespaces(&self) -> Vec<String> {
        let mut all = vec![self.namespace().to_owned()];
        for other in &self.other_namespaces {
            if !all.contains(other) {
                all.push(other.clone());
            }
        }
        all
    }

    /// The name that reports have for a pod: `NAME` in the main namespace, and `NAME.NAMESPACE` in the others.
    pub fn name_of(&self, pod: &TargetPod) -> String {
        if pod.namespace == self.namespace() { pod.name.clone() } else { format!("{}.{}", pod.name, pod.namespace) }
    }

    /// Returns the target that names exactly this pod. It has the namespace if the application has several.
    pub fn target_for_pod(&self, pod: &TargetPod) -> FaultTarget {
        FaultTarget::Pod(if self.other_namespaces.is_empty() {
            pod.name.clone()
        } else {
            format!("{}.{}", pod.name, pod.namespace)
        })
    }

    /// Returns where commands run and relative paths start. That is the current directory, unless the drill has another.
    pub fn directory(&self) -> &Path {
        self.directory.as_deref().unwrap_or(Path::new("."))
    }

    /// Returns the path of the client's Python script, or `None` if there is no client, or it is a command.
    pub fn client_script(&self) -> Option<PathBuf> {
        Some(self.directory().join(self.client.as_ref()?.script.as_ref()?))
    }

    /// The Helm charts of the setup, in their order.
    pub fn charts(&self) -> impl Iterator<Item = &Chart> {
        self.setup.iter().flat_map(|setup| setup.charts())
    }

    /// The client's URL, with its references.
    pub fn client_url(&self) -> Option<&str> {
        self.client.as_ref()?.url.as_deref()
    }

    /// Whether a command that runs between the final reads of one run and the first read of the next may delete data on purpose.
    pub fn may_reset_data(&self) -> bool {
        self.after_restore.is_some() || self.check.is_some()
    }
}

/// Whether a fault is aimed at etcd. The target `all-members` alone does not make it so.
fn is_about_etcd(fault: &Fault, target: &FaultTarget) -> bool {
    fault.kind().needs_etcd() || target.is_host() || (target.is_members() && *target != FaultTarget::AllMembers)
}
