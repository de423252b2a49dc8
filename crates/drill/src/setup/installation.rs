//! Whether an installation is complete. A snapshot of half an application would spoil every run that starts from it.
//!
//! It looks at the application's namespaces, and at whatever the setup has created elsewhere, such as an operator.

use crate::access::owners::{Resources, condition, references, text};
use crate::access::pods::{WORKLOADS, obstacle};
use crate::access::scope::Scope;
use crate::file::secrets::Secrets;
use crate::history::failure::Failure;
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::Pod;
use ktcw_adapters::kube::objects::{has_ended, is_serving};
use ktcw_adapters::kube::{Api, ApiError};
use ktcw_model::sanitize::one_line;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The objects of an installation at one moment.
#[derive(Debug, Default)]
pub(super) struct Installation {
    /// In any phase, including those of Jobs.
    pub pods: Vec<Pod>,
    /// In the order of `WORKLOADS`.
    workloads: Vec<Vec<Value>>,
    jobs: Vec<Value>,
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
    /// What is missing.
    Waiting(String),
    /// Waiting would not help.
    Failed(String),
}

impl Installation {
    /// Everything in the cluster, except the owners. Its `uids` before a setup tell what the setup has created.
    ///
    /// # Errors
    /// The first [`ApiError`] from listing pods, workloads and Jobs. There is no partial result.
    pub(super) async fn of_cluster(api: &Api) -> Result<Installation, ApiError> {
        let workloads = WORKLOADS.map(async |(kind, _)| api.list(&format!("/apis/apps/v1/{}s", kind.to_lowercase())).await);
        let (pods, workloads, jobs) = tokio::try_join!(api.pods(""), try_join_all(workloads), api.list("/apis/batch/v1/jobs"))?;
        Ok(Installation { pods, workloads, jobs, ..Installation::default() })
    }

    /// Like [`read`](Self::read), but without the owners and the pods that are not ready by design.
    ///
    /// # Errors
    /// As for [`of_cluster`](Self::of_cluster).
    pub(super) async fn of_setup(api: &Api, scope: &Scope, earlier: &BTreeSet<String>) -> Result<Installation, ApiError> {
        let mut all = Installation::of_cluster(api).await?;
        all.narrow(scope, earlier);
        Ok(all)
    }

    /// The namespace of each of its objects.
    pub(super) fn namespaces(&self) -> impl Iterator<Item = String> {
        let others =
            self.workloads.iter().flatten().chain(&self.jobs).map(|object| text(object, "/metadata/namespace").to_owned());
        self.pods.iter().filter_map(|pod| pod.metadata.namespace.clone()).chain(others)
    }

    /// Reads the objects of the application, and those that the setup has created elsewhere.
    /// `earlier`: the `uids` of the cluster before the setup.
    ///
    /// # Errors
    /// `Blame::User` if the API rejects the selector [`Scope::unready`]. `Blame::KtcwVm` if any other request to the API fails.
    pub(super) async fn read(api: &Api, scope: &Scope, earlier: &BTreeSet<String>) -> Result<Installation, Failure> {
        let mut all = Installation::of_setup(api, scope, earlier).await.map_err(Failure::ours)?;
        all.unready = scope.unready_pods(api).await?;
        let pods: Vec<Value> = all.pods.iter().map(|pod| json!({ "metadata": pod.metadata })).collect();
        all.owners.refresh(api, [pods, all.workloads.concat(), all.jobs.clone()].concat()).await.map_err(Failure::ours)?;
        Ok(all)
    }

    /// Drops what is not part of the installation. A CronJob's runs never are, and neither is a Job that had failed before.
    fn narrow(&mut self, scope: &Scope, earlier: &BTreeSet<String>) {
        let counts = |namespace: &str, uid: &str| scope.namespaces.iter().any(|own| own == namespace) || !earlier.contains(uid);
        let is_part = |object: &Value| counts(text(object, "/metadata/namespace"), text(object, "/metadata/uid"));
        self.workloads.iter_mut().for_each(|list| list.retain(is_part));
        self.jobs.retain(|job| {
            let is_old_failure = earlier.contains(text(job, "/metadata/uid")) && condition(job, &["Failed"], "True").is_some();
            is_part(job)
                && !is_old_failure
                && job["spec"]["suspend"] != true
                && references(job).all(|owner| owner["kind"] != "CronJob")
        });
        self.pods.retain(|Pod { metadata, .. }| {
            let mut jobs = metadata.owner_references.iter().flatten().filter(|owner| owner.kind == "Job");
            counts(metadata.namespace.as_deref().unwrap_or_default(), metadata.uid.as_deref().unwrap_or_default())
                && jobs.all(|owner| self.jobs.iter().any(|job| job["metadata"]["uid"] == owner.uid))
        });
    }

    /// While these change, a controller is still creating or deleting objects.
    pub(super) fn uids(&self) -> BTreeSet<String> {
        let others = self.workloads.iter().flatten().chain(&self.jobs).map(|object| text(object, "/metadata/uid").to_owned());
        self.pods.iter().filter_map(|pod| pod.metadata.uid.clone()).chain(others).collect()
    }

    /// How many replicas are ready. An installation that has more than ever before is making progress.
    pub(super) fn ready_replicas(&self, scope: &Scope) -> usize {
        self.pods.iter().map(|pod| scope.state(pod, &self.unready)).filter(|pod| pod.ready && pod.owner.is_some()).count()
    }

    /// Whether a pod has a node, but is not ready yet. It may be an operator, which will create more.
    pub(super) fn has_starting_pods(&self) -> bool {
        self.pods
            .iter()
            .any(|pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some()) && !is_serving(pod) && !has_ended(pod))
    }

    /// The most specific problem comes first: a pod explains why its owner is not ready.
    pub(super) fn progress(&self, scope: &Scope) -> InstallationState {
        let name = |object: &Value| scope.qualify(text(object, "/metadata/name"), object["metadata"]["namespace"].as_str());
        if let Some((job, why)) = self.jobs.iter().find_map(|job| Some((job, condition(job, &["Failed"], "True")?))) {
            return InstallationState::Failed(format!("Job {} has failed: {why}", name(job)));
        }
        let states: Vec<_> = self.pods.iter().map(|pod| (pod, scope.state(pod, &self.unready))).collect();
        let mut pods: Vec<_> = states.iter().filter(|(pod, state)| !state.ready && !has_ended(pod)).collect();
        pods.sort_by_key(|(pod, _)| obstacle(pod).is_none());
        let pods = pods.into_iter().map(|(pod, state)| {
            format!("pod {} is not ready ({})", state.name, obstacle(pod).unwrap_or_else(|| state.status.clone()))
        });
        let owners = scope.describe_owners(&self.workloads, &self.owners);
        let workloads = owners.workloads.into_iter().filter_map(|(name, workload)| {
            let ready = states.iter().filter(|(_, pod)| pod.ready && pod.owner.as_ref() == Some(&name)).count();
            (ready < workload.replicas).then(|| format!("{name} has {ready} of {} replicas ready", workload.replicas))
        });
        let never_ends = |job: &Value| {
            let of_job =
                |pod: &&Pod| pod.metadata.owner_references.iter().flatten().any(|owner| job["metadata"]["uid"] == owner.uid);
            self.pods.iter().filter(of_job).any(|pod| pod.metadata.uid.as_ref().is_some_and(|uid| self.unready.contains(uid)))
        };
        let jobs = self.jobs.iter().filter(|job| condition(job, &["Complete"], "True").is_none() && !never_ends(job));
        let mut missing = pods
            .chain(workloads)
            .chain(jobs.map(|job| format!("Job {} is still running", name(job))))
            .chain(owners.incomplete.into_values());
        missing.next().map_or(InstallationState::Complete, InstallationState::Waiting)
    }
}

/// Kubernetes' latest warnings about these namespaces, the oldest first. Only they explain a missing volume or a refused pod.
pub(super) async fn latest_warnings(api: &Api, namespaces: &BTreeSet<String>, secrets: &Secrets) -> Vec<String> {
    const MAX: usize = 5;
    let mut events = api.list("/api/v1/events?fieldSelector=type%3DWarning").await.unwrap_or_default();
    events.retain(|event| namespaces.contains(text(event, "/involvedObject/namespace")));
    events.sort_by_key(|event| text(event, "/metadata/resourceVersion").parse::<u64>().ok());
    let line = |event: &Value| {
        one_line(&secrets.mask(&["/involvedObject/name", "/reason", "/message"].map(|part| text(event, part)).join(": ")))
    };
    events[events.len().saturating_sub(MAX)..].iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(namespace: &str, name: &str, owner: &str, conditions: &[(&str, &str)]) -> Value {
        let owners = Vec::from_iter(owner.split_once('/').map(|(kind, name)| json!({ "kind": kind, "name": name, "uid": name })));
        let conditions: Vec<Value> = conditions.iter().map(|(kind, status)| json!({ "type": kind, "status": status })).collect();
        let metadata = json!({ "namespace": namespace, "name": name, "uid": name, "ownerReferences": owners });
        json!({ "metadata": metadata, "spec": { "replicas": 2 }, "status": { "phase": "Running", "conditions": conditions } })
    }

    fn pod(namespace: &str, name: &str, owner: &str, ready: &str) -> Pod {
        serde_json::from_value(object(namespace, name, owner, &[("Ready", ready)])).expect("a pod")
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
                workloads: vec![vec![], vec![object("shop", "db", "", &[])]],
                ..Installation::default()
            })
        };
        assert!(with_replicas(1).contains("StatefulSet/db has 1 of 2") && with_replicas(2) == "Complete");
    }

    #[test]
    fn it_waits_for_an_operator_that_calls_its_resource_not_ready() {
        let with_owner = |conditions| {
            let (pods, mut owners) = (vec![pod("shop", "db-1", "Cluster/db", "True")], Resources::default());
            owners.objects.insert("db".to_owned(), object("shop", "db", "", conditions));
            progress(Installation { pods, owners, ..Installation::default() })
        };
        assert!(with_owner(&[("Ready", "False")]).contains("db is not ready"));
        assert_eq!([with_owner(&[("Ready", "True")]), with_owner(&[])], ["Complete"; 2]);
    }

    #[test]
    fn a_job_must_complete_unless_it_is_periodic_or_runs_by_design() {
        let with_job = |name: &str, owner, conditions, unready: &[&str]| {
            let (pods, jobs) =
                (vec![pod("shop", "run", &format!("Job/{name}"), "True")], vec![object("shop", name, owner, conditions)]);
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
