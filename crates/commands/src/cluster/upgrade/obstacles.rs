//! Finds everything that stands in the way of an upgrade. Changes nothing.

use crate::cluster::upgrade::apis::{Removed, kinds};
use futures::future::join_all;
use ktcw_adapters::kube::retry_read;
use ktcw_adapters::ssh::{Cmd, Guest, run_ok};
use ktcw_engine::certs::encryption::NodeKeys;
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::error::OpError;
use ktcw_engine::images::versions;
use ktcw_engine::observe::health::run_checks;
use ktcw_engine::preflight::settings;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_engine::snapshot::save::ensure_disk_space;
use ktcw_fault::etcd::EtcdCluster;
use ktcw_model::event::Events;
use ktcw_model::plural::examples;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::Component;
use ktcw_model::version::{Product, Version};
use std::collections::{BTreeMap, BTreeSet};

/// Free space that a node needs, in MiB: the new container images, and podman's temporary copy of each.
const NODE_DISK_MIB: u64 = 1024;

/// The obstacles that one check found, or the reason why it could not look. That reason is an obstacle, too.
type Found = Result<Vec<OpError>, OpError>;

pub(crate) struct Inspection<'a> {
    pub cluster: &'a LockedCluster,
    pub guests: &'a dyn Guest,
    pub etcd: &'a EtcdCluster,
    pub upgrade: &'a Upgrade,
    pub ignore_requests: bool,
}

impl Inspection<'_> {
    /// `is_midway`: the upgrade has begun, so one node may be broken, and the snapshot exists.
    ///
    /// # Errors
    /// A release could not be built or run.
    pub(crate) async fn obstacles(&self, is_midway: bool) -> Result<Vec<OpError>, OpError> {
        let Session { plan, env, .. } = &self.cluster.session;
        let (source, target) = (self.upgrade.source(), self.upgrade.target());
        let build = |releases| versions::ensure_built(&plan.resolved.image, releases, &|text| env.status(text));
        let programs = build(target)?;
        let mut found = Vec::new();
        if !is_midway {
            found.extend([self.health().await, self.disk_space().await, self.encryption_keys().await]);
        }
        if plan.control_planes().any(|node| plan.releases_of(&node.name).kubernetes != target.kubernetes) {
            let (old, new) = (kinds(&build(source)?)?, kinds(&programs)?);
            let removed = Removed::between(&old, &new);
            found.push(self.stored_objects(&removed).await);
            // In a rollback, Kubernetes' own controllers have used every new API.
            if !self.ignore_requests && !self.upgrade.rollback && !is_midway {
                found.push(self.requests(&removed).await);
            }
            found.extend([
                Ok(self.configured_apis(&removed)),
                Ok(settings::rejected_args(&plan.spec, Product::Kubernetes, &programs)),
            ]);
            if !is_midway && plan.kubelets().any(|node| self.upgrade.drains(plan, &node.name)) {
                found.push(self.disruption_budgets().await);
            }
        }
        let etcd = versions::programs(&plan.resolved.image, Product::Etcd, target.etcd);
        found.extend(etcd.map(|programs| Ok(settings::rejected_args(&plan.spec, Product::Etcd, &programs))));
        Ok(found.into_iter().flat_map(|found| found.unwrap_or_else(|error| vec![error])).collect())
    }

    fn kubernetes(&self) -> Version {
        self.upgrade.target().kubernetes
    }

    async fn health(&self) -> Found {
        let Session { plan, keyring, .. } = &self.cluster.session;
        let report = run_checks(plan, keyring, self.guests, &Events::discard()).await;
        let describe = |check: &ktcw_health::Check| match &check.node {
            Some(node) => format!("{} on {node}", check.id),
            None => check.id.clone(),
        };
        let problems: Vec<String> = report.problems().map(describe).collect();
        let error = OpError::failed(format!("these health checks do not pass: {}", examples(&problems)));
        Ok(if problems.is_empty() { Vec::new() } else { vec![error.hint(format!("ktcw-vm verify -c {}", plan.cluster))] })
    }

    /// The upgrade replaces the API server's unit, and its way back is a snapshot.
    async fn encryption_keys(&self) -> Found {
        let Session { plan, keyring, .. } = &self.cluster.session;
        Ok(Vec::from_iter(NodeKeys::read(plan, self.guests, |_| true).await.ensure_stored(plan, keyring).err()))
    }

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

    /// Reads etcd itself, because the API does not show objects of a version that has been switched off.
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
            let obstacle = |(kind, keys): (String, Vec<String>)| {
                OpError::failed(format!(
                    "Kubernetes {} cannot read the stored {kind} objects: {}",
                    self.kubernetes(),
                    examples(&keys)
                ))
                .hint(format!("delete them with kubectl or, if their API is off: ktcw-vm -c {} etcdctl del KEY", plan.cluster))
            };
            match link.scan("/registry", plan.timers.probe_deadline(), visit).await {
                Ok(()) => return Ok(keys.into_iter().map(obstacle).collect()),
                Err(error) => failure = error.to_string(),
            }
        }
        Err(OpError::failed(format!("could not read the objects in etcd: {failure}")))
    }

    async fn requests(&self, removed: &Removed<'_>) -> Found {
        let plan = &self.cluster.session.plan;
        // Filtered on the node: all metrics together can have tens of megabytes.
        let line = "kubectl --kubeconfig /etc/kubernetes/admin.kubeconfig get --raw /metrics | grep '^apiserver_request_total'";
        let reads =
            plan.control_planes().map(|node| run_ok(self.guests, &node.name, Cmd::new(line, plan.timers.probe_deadline())));
        let mut resources = BTreeSet::new();
        for metrics in join_all(reads).await {
            resources.extend(removed.requested(&metrics?.stdout_text()));
        }
        let obstacle = |resource| {
            OpError::failed(format!("clients have requested {resource}, which Kubernetes {} does not serve", self.kubernetes()))
                .hint("update these clients, then add --ignore-requests: an API server counts all requests since its start")
        };
        Ok(resources.into_iter().map(obstacle).collect())
    }

    fn configured_apis(&self, removed: &Removed<'_>) -> Vec<OpError> {
        let plan = &self.cluster.session.plan;
        let obstacle = |api| {
            OpError::failed(format!(
                "the arguments in [apiserver] name {api}, which Kubernetes {} does not have",
                self.kubernetes()
            ))
            .hint(format!("remove it from your config file, then run: ktcw-vm up --config FILE -c {}", plan.cluster))
        };
        plan.spec
            .settings
            .args
            .get(&Component::Apiserver)
            .iter()
            .flat_map(|args| removed.configured(args))
            .map(obstacle)
            .collect()
    }

    async fn disruption_budgets(&self) -> Found {
        let api = self.cluster.session.api()?;
        let path = "/apis/policy/v1/poddisruptionbudgets";
        let list = retry_read(|| api.get_json(path)).await?;
        let budgets = list["items"].as_array().into_iter().flatten();
        let obstacle = |budget: &serde_json::Value| {
            let [namespace, name] =
                ["namespace", "name"].map(|field| one_line(budget["metadata"][field].as_str().unwrap_or_default()));
            OpError::failed(format!(
                "the PodDisruptionBudget {namespace}/{name} allows no eviction, so a worker cannot be drained"
            ))
            .hint("add a replica, repair the pods that are not ready, or relax the budget")
        };
        Ok(budgets.filter(|budget| blocks_drain(budget)).map(obstacle).collect())
    }
}

/// Whether a PodDisruptionBudget forbids an eviction. By default, an unmet budget also protects pods that are not ready.
fn blocks_drain(budget: &serde_json::Value) -> bool {
    let count = |field: &str| budget["status"][field].as_u64().unwrap_or_default();
    let protects_unready = budget["spec"]["unhealthyPodEvictionPolicy"] != "AlwaysAllow" && count("desiredHealthy") > 0;
    count("disruptionsAllowed") == 0 && (count("currentHealthy") > 0 || (count("expectedPods") > 0 && protects_unready))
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
            assert_eq!(blocks_drain(&budget), blocks, "{budget}");
        }
    }
}
