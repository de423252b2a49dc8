//! Finds everything that stands in the way of an upgrade. Changes nothing.

use crate::cluster::upgrade::apis::{Removed, kinds};
use futures::future::join_all;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use ktcw_adapters::kube::retry_read;
use ktcw_adapters::ssh::{Cmd, Guest, run_ok};
use ktcw_engine::certs::encryption::NodeKeys;
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::error::OpError;
use ktcw_engine::images::versions;
use ktcw_engine::observe::health::run_checks;
use ktcw_engine::preflight::component_args;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_engine::snapshot::save::ensure_disk_space;
use ktcw_fault::etcd::EtcdCluster;
use ktcw_model::event::Events;
use ktcw_model::plural::examples;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::Component;
use ktcw_model::version::{Product, Version};
use std::collections::{BTreeMap, BTreeSet};

/// The free space that a node needs, in MiB: the new container images, and podman's temporary copy of each.
const NODE_DISK_MIB: u64 = 1024;

/// The obstacles that one check found, or the reason why it could not look. That reason is an obstacle, too.
type Found = Result<Vec<OpError>, OpError>;

/// The checks before an upgrade, and what they share.
pub(crate) struct Inspection<'a> {
    pub cluster: &'a LockedCluster,
    pub guests: &'a dyn Guest,
    pub etcd: &'a EtcdCluster,
    pub upgrade: &'a Upgrade,
    /// Whether the upgrade has begun. One node may be broken then, and the snapshot exists.
    pub is_midway: bool,
    /// Whether the user accepts that clients have requested APIs which the new release does not serve.
    pub ignore_requests: bool,
}

impl Inspection<'_> {
    /// Builds the new releases, runs all checks that apply, and returns the obstacles that they found.
    ///
    /// # Errors
    /// A release could not be built or run.
    pub(crate) async fn obstacles(&self) -> Result<Vec<OpError>, OpError> {
        let Session { plan, env, .. } = &self.cluster.session;
        let target = self.upgrade.target();
        let build = |releases| versions::ensure_built(&plan.resolved.image, releases, &|text| env.status(text));
        let programs = build(target)?;
        let mut found = Vec::new();
        if !self.is_midway {
            found.extend([self.health().await, self.disk_space().await, self.encryption_keys().await]);
        }
        if plan.control_planes().any(|node| plan.releases_of(&node.name).kubernetes != target.kubernetes) {
            let old = kinds(&build(self.upgrade.source())?)?;
            let new = kinds(&programs)?;
            let removed = Removed::between(&old, &new);
            found.push(self.stored_objects(&removed).await);
            // In a rollback, Kubernetes' own controllers have used every new API.
            if !self.ignore_requests && !self.upgrade.rollback && !self.is_midway {
                found.push(self.requests(&removed).await);
            }
            found.push(Ok(self.configured_apis(&removed)));
            found.push(Ok(component_args::rejected_args(&plan.spec, Product::Kubernetes, &programs)));
            if !self.is_midway && plan.kubelets().any(|node| self.upgrade.drains(plan, &node.name)) {
                found.push(self.disruption_budgets().await);
            }
        }
        let etcd = versions::programs(&plan.resolved.image, Product::Etcd, target.etcd);
        found.extend(etcd.map(|programs| Ok(component_args::rejected_args(&plan.spec, Product::Etcd, &programs))));
        Ok(found.into_iter().flat_map(|found| found.unwrap_or_else(|error| vec![error])).collect())
    }

    /// The version of Kubernetes after the upgrade.
    fn kubernetes(&self) -> Version {
        self.upgrade.target().kubernetes
    }

    async fn health(&self) -> Found {
        let Session { plan, keyring, .. } = &self.cluster.session;
        let report = run_checks(plan, keyring, self.guests, &Events::discard()).await;
        let problems: Vec<String> = report
            .problems()
            .map(|check| match &check.node {
                Some(node) => format!("{} on {node}", check.id),
                None => check.id.clone(),
            })
            .collect();
        if problems.is_empty() {
            return Ok(Vec::new());
        }
        let error = OpError::failed(format!("these health checks do not pass: {}", examples(&problems)));
        Ok(vec![error.hint(format!("ktcw-vm verify -c {}", plan.cluster))])
    }

    /// Finds encryption keys that only the nodes have. The upgrade replaces the API server's unit, and its way back is a snapshot.
    async fn encryption_keys(&self) -> Found {
        let Session { plan, keyring, .. } = &self.cluster.session;
        Ok(Vec::from_iter(NodeKeys::read(plan, self.guests, |_| true).await.ensure_stored(plan, keyring).err()))
    }

    /// Finds nodes without room for the new container images, and hosts without room for the snapshot.
    async fn disk_space(&self) -> Found {
        let LockedCluster { session: Session { plan, .. }, vms, host, .. } = self.cluster;
        let on_nodes = plan.nodes.iter().map(|node| async move {
            let df = Cmd::new("df --output=avail --block-size=1M / | tail -n 1", plan.timers.probe_deadline());
            let free: u64 = run_ok(self.guests, &node.name, df).await?.stdout_text().trim().parse().map_err(OpError::failed)?;
            if free >= NODE_DISK_MIB {
                return Ok(());
            }
            Err(OpError::failed(format!("{} has {free} MiB of free disk space, but needs {NODE_DISK_MIB} MiB", node.name))
                .hint(format!("delete files there, or enlarge the disks: ktcw-vm up --root-disk GIB -c {}", plan.cluster)))
        });
        let mut found: Vec<OpError> = join_all(on_nodes).await.into_iter().filter_map(Result::err).collect();
        if !self.upgrade.rollback {
            found.extend(ensure_disk_space(vms, host).await.err());
        }
        Ok(found)
    }

    /// Finds objects that the new release cannot decode. Reads them from the first etcd member that answers, because the API does not show
    /// objects of a version that has been switched off.
    async fn stored_objects(&self, removed: &Removed<'_>) -> Found {
        let plan = &self.cluster.session.plan;
        let mut failure = String::new();
        for link in (0..self.etcd.members.len()).filter_map(|member| self.etcd.link(member)) {
            let mut keys: BTreeMap<String, Vec<String>> = BTreeMap::new();
            let visit = |key: &[u8], value: &[u8]| {
                if let Some(kind) = removed.stored(value) {
                    keys.entry(kind).or_default().push(one_line(&String::from_utf8_lossy(key)));
                }
            };

            match link.scan("/registry", plan.timers.probe_deadline(), visit).await {
                Ok(()) => return Ok(keys.iter().map(|(kind, keys)| self.unreadable_objects(kind, keys)).collect()),
                Err(error) => failure = error.to_string(),
            }
        }
        Err(OpError::failed(failure).context("could not read the objects in etcd"))
    }

    fn unreadable_objects(&self, kind: &str, keys: &[String]) -> OpError {
        let cluster = &self.cluster.session.plan.cluster;
        OpError::failed(format!("Kubernetes {} cannot read the stored {kind} objects: {}", self.kubernetes(), examples(keys)))
            .hint(format!("delete them with kubectl or, if their API is off: ktcw-vm -c {cluster} etcdctl del KEY"))
    }

    /// Finds resources that clients have requested from any API server, and that the new release does not serve.
    async fn requests(&self, removed: &Removed<'_>) -> Found {
        let plan = &self.cluster.session.plan;
        // The node filters the lines, because all metrics together can have tens of megabytes.
        let line = "kubectl --kubeconfig /etc/kubernetes/admin.kubeconfig get --raw /metrics | grep '^apiserver_request_total'";
        let reads =
            plan.control_planes().map(|node| run_ok(self.guests, &node.name, Cmd::new(line, plan.timers.probe_deadline())));
        let mut resources = BTreeSet::new();
        for metrics in join_all(reads).await {
            resources.extend(removed.requested(&metrics?.stdout_text()));
        }
        let obstacles = resources.into_iter().map(|resource| {
            OpError::failed(format!("clients have requested {resource}, which Kubernetes {} does not serve", self.kubernetes()))
                .hint("update these clients, then add --ignore-requests: an API server counts all requests since its start")
        });
        Ok(obstacles.collect())
    }

    /// Finds API versions that the user's arguments for the API server name, and that the new release does not have.
    fn configured_apis(&self, removed: &Removed<'_>) -> Vec<OpError> {
        let plan = &self.cluster.session.plan;
        let Some(args) = plan.spec.settings.args.get(&Component::Apiserver) else { return Vec::new() };
        let version = self.kubernetes();
        let obstacles = removed.configured(args).into_iter().map(|api| {
            OpError::failed(format!("the arguments in [apiserver] name {api}, which Kubernetes {version} does not have"))
                .hint(format!("remove it from your config file, then run: ktcw-vm up --config FILE -c {}", plan.cluster))
        });
        obstacles.collect()
    }

    /// Finds PodDisruptionBudgets that would block a drain.
    async fn disruption_budgets(&self) -> Found {
        let api = self.cluster.session.api()?;
        let budgets = retry_read(|| api.list_all::<PodDisruptionBudget>("")).await?;
        let obstacles = budgets.iter().filter(|budget| blocks_drain(budget)).map(|budget| {
            let namespace = one_line(budget.metadata.namespace.as_deref().unwrap_or_default());
            let name = one_line(budget.metadata.name.as_deref().unwrap_or_default());
            OpError::failed(format!(
                "the PodDisruptionBudget {namespace}/{name} allows no eviction, so a worker cannot be drained"
            ))
            .hint("add a replica, repair the pods that are not ready, or relax the budget")
        });
        Ok(obstacles.collect())
    }
}

/// Whether a PodDisruptionBudget forbids an eviction. By default, an unmet budget also protects pods that are not ready.
fn blocks_drain(budget: &PodDisruptionBudget) -> bool {
    let Some(status) = &budget.status else { return false };
    if status.disruptions_allowed > Some(0) {
        return false;
    }
    let policy = budget.spec.as_ref().and_then(|spec| spec.unhealthy_pod_eviction_policy.as_deref());
    let protects_unready = policy != Some("AlwaysAllow") && status.desired_healthy > Some(0);
    status.current_healthy > Some(0) || (status.expected_pods > Some(0) && protects_unready)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_blocks_a_drain_if_it_protects_a_pod() {
        for (policy, [pods, ready, desired, allowed], blocks) in [
            (None, [2, 2, 1, 1], false),
            (None, [1, 1, 1, 0], true),
            (None, [0, 0, 1, 0], false),
            (None, [2, 0, 1, 0], true),
            (Some("AlwaysAllow"), [2, 0, 1, 0], false),
            (Some("AlwaysAllow"), [2, 1, 1, 0], true),
        ] {
            let budget = serde_json::json!({
                "spec": { "unhealthyPodEvictionPolicy": policy },
                "status": { "expectedPods": pods, "currentHealthy": ready, "desiredHealthy": desired, "disruptionsAllowed": allowed },
            });
            assert_eq!(blocks_drain(&serde_json::from_value(budget.clone()).expect("a budget")), blocks, "{budget}");
        }
    }
}
