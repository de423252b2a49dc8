//! Whether an installation is complete. A snapshot of half an application would spoil every run that starts from it.
//!
//! It looks at the application's namespaces, and at whatever the setup has created elsewhere, such as an operator.

use crate::access::custom_resources::Resources;
use crate::access::pods::obstacle;
use crate::access::scope::Scope;
use crate::access::workloads::WorkloadObject;
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use ktcw_adapters::kube::objects::{has_ended, is_serving};
use ktcw_adapters::kube::{Api, ApiError};
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::pods::PodState;
use ktcw_model::sanitize::one_line;
use std::collections::BTreeSet;

/// The objects of an installation at one moment.
#[derive(Debug, Default)]
pub(super) struct Installation {
    /// The pods in any phase, including the pods of Jobs.
    pub pods: Vec<Pod>,
    workloads: Vec<WorkloadObject>,
    jobs: Vec<Job>,
    /// The custom resources that own any of the above.
    owners: Resources,
    /// The UIDs of the pods that are not ready by design.
    unready: BTreeSet<String>,
}

/// Whether a setup is done, should wait, or should give up. Its texts quote the cluster, and are neither masked nor shortened.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum InstallationState {
    /// All pods and their owners are ready, and no Job or rollout is left to wait for.
    Complete,
    /// The text says what is missing.
    Waiting(String),
    /// Waiting would not help.
    Failed(String),
}

impl Installation {
    /// Lists the pods, workloads and Jobs of the whole cluster. Their `uids` before a setup tell later what the setup has created.
    pub(super) async fn of_cluster(api: &Api) -> Result<Installation, ApiError> {
        let (pods, workloads, jobs) = tokio::try_join!(api.pods(""), WorkloadObject::list_all(api), api.list_all::<Job>(""))?;
        Ok(Installation { pods, workloads, jobs, ..Installation::default() })
    }

    /// Like [`read`](Self::read), but without the owners and the pods that are not ready by design.
    pub(super) async fn of_setup(api: &Api, scope: &Scope, earlier: &BTreeSet<String>) -> Result<Installation, ApiError> {
        let mut installation = Installation::of_cluster(api).await?;
        installation.narrow(scope, earlier);
        Ok(installation)
    }

    /// Reads the objects of the application, and those that the setup has created elsewhere. `earlier` has the `uids` of the cluster
    /// before the setup.
    ///
    /// # Errors
    /// `Blame::User` if the API rejects the selector [`Scope::unready`]. `Blame::KtcwVm` if any other request to the API fails.
    pub(super) async fn read(api: &Api, scope: &Scope, earlier: &BTreeSet<String>) -> Result<Installation, Failure> {
        let mut installation = Installation::of_setup(api, scope, earlier).await.map_err(Failure::ours)?;
        installation.unready = scope.unready_pods(api).await?;
        let children = installation.objects().cloned().collect();
        installation.owners.refresh(api, children).await.map_err(Failure::ours)?;
        Ok(installation)
    }

    /// Drops what is not part of the installation. A CronJob's runs never are, and neither is a Job that had failed before.
    fn narrow(&mut self, scope: &Scope, earlier: &BTreeSet<String>) {
        let is_old = |object: &ObjectMeta| earlier.contains(object.uid.as_deref().unwrap_or_default());
        let is_part = |object: &ObjectMeta| scope.contains(object) || !is_old(object);
        self.workloads.retain(|workload| is_part(workload.metadata()));
        self.jobs.retain(|job| {
            let is_old_failure = is_old(&job.metadata) && true_condition(job, "Failed").is_some();
            let is_suspended = job.spec.as_ref().is_some_and(|spec| spec.suspend == Some(true));
            let is_periodic = owners_of(&job.metadata).any(|owner| owner.kind == "CronJob");
            is_part(&job.metadata) && !is_old_failure && !is_suspended && !is_periodic
        });
        self.pods.retain(|pod| {
            let mut own_jobs = owners_of(&pod.metadata).filter(|owner| owner.kind == "Job");
            is_part(&pod.metadata) && own_jobs.all(|owner| self.jobs.iter().any(|job| refers_to(owner, job)))
        });
    }

    /// The metadata of all pods, workloads and Jobs.
    fn objects(&self) -> impl Iterator<Item = &ObjectMeta> {
        let pods = self.pods.iter().map(|pod| &pod.metadata);
        let workloads = self.workloads.iter().map(WorkloadObject::metadata);
        let jobs = self.jobs.iter().map(|job| &job.metadata);
        pods.chain(workloads).chain(jobs)
    }

    /// The namespace of each object.
    pub(super) fn namespaces(&self) -> impl Iterator<Item = String> {
        self.objects().filter_map(|object| object.namespace.clone())
    }

    /// The UIDs of all objects. While they change, a controller is still creating or deleting objects.
    pub(super) fn uids(&self) -> BTreeSet<String> {
        self.objects().filter_map(|object| object.uid.clone()).collect()
    }

    /// How many replicas are ready. An installation that has more than ever before is making progress.
    pub(super) fn ready_replicas(&self, scope: &Scope) -> usize {
        self.pod_states(scope).filter(|pod| pod.ready && pod.owner.is_some()).count()
    }

    /// Whether a pod has a node, but is not ready yet. It may be an operator, which will create more.
    pub(super) fn has_starting_pods(&self) -> bool {
        let has_node = |pod: &Pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
        self.pods.iter().any(|pod| has_node(pod) && !is_serving(pod) && !has_ended(pod))
    }

    /// Whether the installation is complete. If not, it names the most specific problem: a pod explains why its owner is not ready.
    pub(super) fn progress(&self, scope: &Scope) -> InstallationState {
        if let Some(failure) = self.failed_job(scope) {
            return InstallationState::Failed(failure);
        }
        let owners = scope.describe_owners(&self.workloads, &self.owners);
        let missing = self
            .unready_pod(scope)
            .or_else(|| {
                owners.workloads.iter().find_map(|(name, workload)| self.missing_replicas(scope, name, workload.replicas))
            })
            .or_else(|| self.running_job(scope))
            .or_else(|| owners.incomplete.into_values().next());
        missing.map_or(InstallationState::Complete, InstallationState::Waiting)
    }

    fn pod_states(&self, scope: &Scope) -> impl Iterator<Item = PodState> {
        self.pods.iter().map(|pod| scope.state(pod, &self.unready))
    }

    fn failed_job(&self, scope: &Scope) -> Option<String> {
        let (job, condition) = self.jobs.iter().find_map(|job| Some((job, true_condition(job, "Failed")?)))?;
        let reason = condition.reason.as_deref().unwrap_or_default();
        let message = condition.message.as_deref().unwrap_or_default();
        Some(format!("Job {} has failed: {}", scope.name_of(&job.metadata), one_line(&format!("{reason}: {message}"))))
    }

    /// Describes a pod that is not ready. It prefers one for which Kubernetes gives a reason.
    fn unready_pod(&self, scope: &Scope) -> Option<String> {
        let unready = self.pods.iter().zip(self.pod_states(scope)).filter(|(pod, state)| !state.ready && !has_ended(pod));
        let (pod, state) = unready.min_by_key(|(pod, _)| obstacle(pod).is_none())?;
        Some(format!("pod {} is not ready ({})", state.name, obstacle(pod).unwrap_or_else(|| state.describe_status())))
    }

    /// Describes the workload if fewer of its pods are ready than it wants. The other pods may not even exist yet.
    fn missing_replicas(&self, scope: &Scope, workload: &str, wanted: usize) -> Option<String> {
        let ready = self.pod_states(scope).filter(|pod| pod.ready && pod.owner.as_deref() == Some(workload)).count();
        (ready < wanted).then(|| format!("{workload} has {ready} of {wanted} replicas ready"))
    }

    fn running_job(&self, scope: &Scope) -> Option<String> {
        let job = self.jobs.iter().find(|job| true_condition(job, "Complete").is_none() && !self.never_ends(job))?;
        Some(format!("Job {} is still running", scope.name_of(&job.metadata)))
    }

    /// Whether the drill declares a pod of this Job as not ready by design, as it would for a load generator.
    fn never_ends(&self, job: &Job) -> bool {
        let mut own_pods = self.pods.iter().filter(|pod| owners_of(&pod.metadata).any(|owner| refers_to(owner, job)));
        own_pods.any(|pod| pod.metadata.uid.as_ref().is_some_and(|uid| self.unready.contains(uid)))
    }
}

fn owners_of(object: &ObjectMeta) -> impl Iterator<Item = &OwnerReference> {
    object.owner_references.iter().flatten()
}

fn refers_to(owner: &OwnerReference, job: &Job) -> bool {
    job.metadata.uid.as_ref() == Some(&owner.uid)
}

/// The Job's condition of this type, if its status is `True`.
fn true_condition<'a>(job: &'a Job, type_: &str) -> Option<&'a JobCondition> {
    job.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == type_ && condition.status == "True")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn object(namespace: &str, name: &str, owner: &str, conditions: &[(&str, &str)]) -> Value {
        let owners = Vec::from_iter(owner.split_once('/').map(|(kind, name)| json!({ "kind": kind, "name": name, "uid": name })));
        let conditions: Vec<Value> = conditions.iter().map(|(kind, status)| json!({ "type": kind, "status": status })).collect();
        let metadata = json!({ "namespace": namespace, "name": name, "uid": name, "ownerReferences": owners });
        json!({ "metadata": metadata, "spec": { "replicas": 2 }, "status": { "phase": "Running", "conditions": conditions } })
    }

    fn pod(namespace: &str, name: &str, owner: &str, ready: &str) -> Pod {
        from_value(object(namespace, name, owner, &[("Ready", ready)])).expect("a pod")
    }

    /// The objects with the name `old` existed before the setup.
    fn progress(mut installation: Installation) -> String {
        let scope = Scope { namespaces: vec!["shop".to_owned()], unready: None };
        installation.narrow(&scope, &["old".to_owned()].into());
        format!("{:?}", installation.progress(&scope))
    }

    #[test]
    fn it_waits_for_new_pods_in_every_namespace_and_for_those_that_do_not_exist_yet() {
        let with_pod = |pod| progress(Installation { pods: vec![pod], ..Installation::default() });
        assert!(with_pod(pod("operators", "new", "", "False")).contains("pod new.operators is not ready"));
        assert!(with_pod(pod("shop", "old", "", "False")).contains("pod old is not ready"));
        assert_eq!(with_pod(pod("elsewhere", "old", "", "False")), "Complete");
        let with_replicas = |count| {
            let pods = (0..count).map(|nth| pod("shop", &format!("db-{nth}"), "StatefulSet/db", "True")).collect();
            progress(Installation {
                pods,
                workloads: vec![WorkloadObject::StatefulSet(from_value(object("shop", "db", "", &[])).expect("a StatefulSet"))],
                ..Installation::default()
            })
        };
        assert!(with_replicas(1).contains("StatefulSet/db has 1 of 2") && with_replicas(2) == "Complete");
    }

    #[test]
    fn it_waits_for_an_operator_that_calls_its_resource_not_ready() {
        let with_owner = |conditions| {
            let pods = vec![pod("shop", "db-1", "Cluster/db", "True")];
            let mut owners = Resources::default();
            owners.objects.insert("db".to_owned(), object("shop", "db", "", conditions).into());
            progress(Installation { pods, owners, ..Installation::default() })
        };
        assert!(with_owner(&[("Ready", "False")]).contains("db is not ready"));
        assert_eq!([with_owner(&[("Ready", "True")]), with_owner(&[])], ["Complete"; 2]);
    }

    #[test]
    fn a_job_must_complete_unless_it_is_periodic_or_runs_by_design() {
        let with_job = |name: &str, owner, conditions, unready: &[&str]| {
            let pods = vec![pod("shop", "run", &format!("Job/{name}"), "True")];
            let jobs = vec![from_value(object("shop", name, owner, conditions)).expect("a Job")];
            progress(Installation {
                pods,
                jobs,
                unready: unready.iter().map(ToString::to_string).collect(),
                ..Installation::default()
            })
        };
        assert!(with_job("migrate", "", &[], &[]).contains("Job migrate is still running"));
        assert!(with_job("migrate", "", &[("Failed", "True")], &[]).starts_with("Failed"));
        assert_eq!(with_job("migrate", "", &[("Complete", "True")], &[]), "Complete");
        assert_eq!(with_job("old", "", &[("Failed", "True")], &[]), "Complete");
        assert_eq!(with_job("backup", "CronJob/backup", &[], &[]), "Complete");
        assert_eq!(with_job("load", "", &[], &["run"]), "Complete");
    }
}
