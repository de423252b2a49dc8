//! Performs one step: moves clients away from a node, replaces its containers, and waits until they serve again.
//! Every part can be repeated.

use crate::cluster::upgrade::etcd;
use crate::cluster::upgrade::steps::{Phase, UpgradeStep};
use futures::future::try_join_all;
use ktcw_adapters::kube::{Api, ApiError, Drain, Pods};
use ktcw_adapters::ssh::{Cmd, run_ok};
use ktcw_engine::apply::{await_unit_script, replace_files, update_seeds};
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::images::versions;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_fault::etcd::await_healthy;
use ktcw_fault::kube::Kube as _;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::injector::Injector as _;
use ktcw_model::plan::{Content, FilePlan, Plan, QUADLETS};
use ktcw_model::sanitize::one_line;
use ktcw_model::secret::Secret;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::retry;
use std::collections::BTreeSet;

/// Performs the steps of an upgrade, and keeps the stored plan up to date with them.
pub(crate) struct NodeUpgrader<'a> {
    pub cluster: &'a LockedCluster,
    pub context: &'a DrillContext,
    pub upgrade: &'a Upgrade,
    /// The stored plan.
    pub plan: Plan,
    /// The phases in which the next node loses its power.
    pub power_cuts: BTreeSet<Phase>,
}

impl NodeUpgrader<'_> {
    /// Performs a step between its two journal records. Returns what the new server says about its version.
    pub(crate) async fn perform(&mut self, step: &UpgradeStep) -> Result<String, OpError> {
        let journal = &self.context.log.journal;
        journal.begin(step.id(), Some(&step.node))?;
        versions::install(&*self.context.vms.guest, &step.node, step.product(), step.to).await?;
        let evidence = match step.phase {
            Phase::Etcd => self.upgrade_etcd(step).await,
            Phase::ControlPlane if !self.plan.spec.settings.controller_kubelet => self.upgrade_control_plane(step).await,
            Phase::ControlPlane | Phase::Worker => self.upgrade_node_with_pods(step).await,
        }?;
        journal.done(step.id(), Some(&step.node))?;
        Ok(format!("{}: {evidence}", step.node))
    }

    /// Restarts an etcd member with the step's version, after moving the virtual IP and the leadership away from it. For an older minor
    /// version, etcd first converts its data. Waits until etcd is healthy and the node's API server has reconnected.
    async fn upgrade_etcd(&mut self, step: &UpgradeStep) -> Result<String, OpError> {
        let context = self.context;
        let node = &step.node;
        let deadline = self.plan.timers.etcd_deadline();
        if step.to.minor < self.plan.releases_of(node).etcd.minor {
            // An interrupted step may have stopped it.
            self.run(node, "systemctl start --no-block etcd").await?;
            retry("etcd to downgrade its data", deadline, || etcd::lower_storage_version(context, node, step.to.minor)).await?;
        }
        // The node's API server cannot answer without this member.
        if context.kube.vip_holder().await.as_ref() == Some(node) {
            self.release_vip(node).await?;
        }
        retry(format!("etcd on {node} to be safe to stop"), deadline, || etcd::release(context, node)).await?;
        self.replace_containers(step).await?;
        await_healthy(&context.etcd_cluster, deadline).await.map_err(OpError::failed)?;
        let planned = self.cluster.session.node(node)?;
        if planned.control_plane {
            self.run(node, "systemctl start keepalived").await?;
            retry(format!("the API server on {node} to reconnect to etcd"), deadline, || context.kube.fresh.ready(planned.ip))
                .await?;
        }
        self.await_etcd_version(step).await
    }

    /// Waits until the member runs the step's version, and its storage has the minor version of the oldest member.
    async fn await_etcd_version(&self, step: &UpgradeStep) -> Result<String, OpError> {
        let node = &step.node;
        let oldest = self.plan.controllers().map(|member| self.plan.releases_of(&member.name).etcd.minor).min();
        retry(format!("{node} to run etcd {}", step.to), self.plan.timers.etcd_deadline(), || async {
            let now = etcd::versions(self.context, node).await?;
            let evidence = format!("etcd {}, storage version {}", now.server, now.storage.minor);
            if now.server == step.to && Some(now.storage.minor) == oldest { Ok(evidence) } else { Err(evidence) }
        })
        .await
        .map_err(OpError::from)
    }

    /// Restarts the control plane of a node while another one holds the virtual IP. The node's other components use only its own API
    /// server, so they are never newer than it.
    async fn upgrade_control_plane(&mut self, step: &UpgradeStep) -> Result<String, OpError> {
        let api = &self.context.kube.fresh;
        let node = &step.node;
        self.release_vip(node).await?;
        self.replace_containers(step).await?;
        self.run(node, "systemctl start keepalived").await?;
        let server = api.at(self.cluster.session.node(node)?.ip);
        self.await_version("API server", step, || api_server_version(&server)).await
    }

    /// Stops keepalived and waits until another node answers at the virtual IP, unless there is no other.
    async fn release_vip(&self, node: &NodeName) -> Result<(), OpError> {
        let others: Vec<_> = self.plan.control_planes().filter(|other| other.name != *node).map(|other| other.ip).collect();
        if others.is_empty() {
            return Ok(());
        }
        let api = &self.context.kube.fresh;
        let deadline = self.plan.timers.apiserver_deadline();
        retry("the other API servers to be ready", deadline, || try_join_all(others.iter().map(|address| api.ready(*address))))
            .await?;
        self.run(node, "systemctl stop keepalived").await?;
        retry("the virtual IP to move", deadline, || api.ready(self.plan.network.vip)).await?;
        Ok(())
    }

    /// Drains a node that has a kubelet, replaces its containers, and lets it take pods again unless the user had cordoned it.
    async fn upgrade_node_with_pods(&mut self, step: &UpgradeStep) -> Result<String, OpError> {
        let context = self.context;
        let node = &step.node;
        let api = &context.kube.fresh;
        let deadline = context.plan.timers.node_ready_deadline();

        let ready_before = retry("the list of pods", deadline, || count_ready_pods(context)).await?;
        // The plan changes after the drain. So either that is done, or a rollback finds the node unchanged.
        if self.plan.releases_of(node).kubernetes != step.to && self.upgrade.drains(&self.plan, node) {
            self.drain(node).await?;
        }
        if step.phase == Phase::ControlPlane {
            self.upgrade_control_plane(step).await?;
        } else {
            self.replace_containers(step).await?;
        }
        let evidence = self.await_version("kubelet", step, || kubelet_version(api, node)).await?;
        if self.plan.spec.network.cni.is_built_in() {
            retry(format!("{node} to be Ready"), deadline, || api.node_ready(node)).await?;
        }
        self.restore_cordon(node).await?;
        self.await_replaced_pods(ready_before).await;
        Ok(evidence)
    }

    /// Cordons a node and evicts its pods. If they cannot be evicted, undoes the cordon.
    async fn drain(&self, node: &NodeName) -> Result<(), OpError> {
        let api = &self.context.kube.fresh;
        self.context.env.status("      draining");
        self.set_cordoned(node, true).await?;
        let drain = Drain::new(node, Pods::Managed);
        if let Err(error) = drain.finish(self.context.plan.timers.node_ready_deadline(), |_| (), || api.evict(&drain)).await {
            self.restore_cordon(node).await?;
            return Err(error.into());
        }
        Ok(())
    }

    /// Uncordons a node, unless it was cordoned before the upgrade.
    async fn restore_cordon(&self, node: &NodeName) -> Result<(), OpError> {
        self.set_cordoned(node, self.upgrade.cordoned.contains(node)).await
    }

    async fn set_cordoned(&self, node: &NodeName, cordoned: bool) -> Result<(), OpError> {
        let api = &self.context.kube.fresh;
        let deadline = self.context.plan.timers.node_ready_deadline();
        retry(format!("the API to update node {node}"), deadline, || async {
            if cordoned { api.cordon(node).await } else { api.uncordon(node).await }
        })
        .await?;
        Ok(())
    }

    /// Waits until as many pods are ready as before the drain. Otherwise the next drain could evict the last ready replica of a workload
    /// without a disruption budget. A timeout is only reported.
    async fn await_replaced_pods(&self, ready_before: usize) {
        let context = self.context;
        let replaced = retry("the evicted pods to be replaced", context.plan.timers.probe_deadline() * 3, || async {
            let ready = count_ready_pods(context).await.map_err(|error| error.message)?;
            if ready >= ready_before { Ok(()) } else { Err(format!("{ready} of {ready_before} pods are ready")) }
        });
        if let Err(error) = replaced.await {
            context.env.status(&format!("{error}; continuing"));
        }
    }

    /// Writes the new units, restarts their containers, and waits until they have started. A requested power cut hits the node meanwhile.
    async fn replace_containers(&mut self, step: &UpgradeStep) -> Result<(), OpError> {
        let node = &step.node;
        let containers = step.containers(&self.plan);
        // The plan and the seed go first. If the node reboots from here on, cloud-init writes the new units.
        self.store(step.applied_to(&self.plan))?;
        update_seeds(self.cluster, &self.plan, Some(node)).await?;
        let env = &self.context.env;
        let files = unit_files(&self.plan, node, &containers);
        replace_files(&self.plan, &*self.context.vms.guest, node, &files, &|text| env.status(text)).await?;

        env.status(&format!("      restarting {}", containers.join(", ")));
        let units = containers.join(" ");
        let restart =
            format!("sync {QUADLETS} && systemctl daemon-reload && systemctl stop {units} && systemctl start --no-block {units}");
        self.run(node, &restart).await?;
        if self.power_cuts.remove(&step.phase) {
            env.status(&format!("      cutting the power of {node}"));
            self.context.vms.perform(&Act::CutPower { nodes: vec![node.clone()] }).await.map_err(OpError::failed)?;
            self.boot(node).await?;
        }
        for container in containers {
            self.await_container(node, container).await?;
        }
        Ok(())
    }

    /// Waits until a container has started, if its unit is one that can be awaited.
    async fn await_container(&self, node: &NodeName, name: &str) -> Result<(), OpError> {
        let deadline = self.plan.timers.apiserver_deadline();
        let planned = self.cluster.session.node(node)?;
        let Some(script) = await_unit_script(planned, &format!("{name}.service"), deadline.as_secs()) else { return Ok(()) };
        let output = self.context.vms.guest.run(node, Cmd::script(script, deadline * 2)).await?;
        if !output.ok() {
            return Err(OpError::failed(format!("{node}: {name} did not start: {}", one_line(&output.stderr_text()))));
        }
        Ok(())
    }

    /// Saves `plan` as the cluster's plan, and uses it from now on.
    pub(crate) fn store(&mut self, plan: Plan) -> Result<(), OpError> {
        self.cluster.session.dir.clone().save_target(&self.cluster.lock, &plan)?;
        self.plan = plan;
        Ok(())
    }

    /// Starts or resumes a VM, and sets its clock.
    pub(crate) async fn boot(&self, node: &NodeName) -> Result<(), OpError> {
        let vms = &self.context.vms;
        let timers = &self.plan.timers;
        vms.perform(&Act::PowerOn { node: node.clone() }).await.map_err(OpError::failed)?;
        let booted = || run_ok(&*vms.guest, node, Cmd::new("test -e /run/cloud-init/result.json", timers.probe_deadline()));
        retry(format!("{node} to boot"), timers.boot_deadline(), booted).await?;
        vms.perform(&Act::SetClock { node: node.clone() }).await.map_err(OpError::failed)
    }

    /// Waits until `get` returns the step's version.
    async fn await_version<F>(&self, server: &str, step: &UpgradeStep, get: impl Fn() -> F) -> Result<String, OpError>
    where
        F: Future<Output = Result<String, ApiError>>,
    {
        retry(format!("{} to run {server} {}", step.node, step.to), self.plan.timers.node_ready_deadline(), || async {
            let version = get().await.map_err(|error| error.to_string())?;
            let evidence = format!("{server} {version}");
            if version.parse() == Ok(step.to) { Ok(evidence) } else { Err(evidence) }
        })
        .await
        .map_err(OpError::from)
    }

    /// Runs a shell command on a node, and fails unless it succeeds.
    async fn run(&self, node: &NodeName, line: &str) -> Result<(), OpError> {
        run_ok(&*self.context.vms.guest, node, Cmd::new(line, self.plan.timers.etcd_deadline())).await?;
        Ok(())
    }
}

async fn count_ready_pods(context: &DrillContext) -> Result<usize, FaultError> {
    let pods = context.kube.pods().await?;
    Ok(pods.iter().filter(|pod| !pod.ailing).count())
}

/// The planned unit files of these containers on a node, each with its content.
fn unit_files<'a>(plan: &'a Plan, node: &NodeName, containers: &[&str]) -> Vec<(&'a FilePlan, Secret)> {
    let mut units = Vec::new();
    for file in plan.node(node).into_iter().flat_map(|node| &node.files) {
        let is_unit = containers.iter().any(|name| file.path == format!("{QUADLETS}/{name}.container"));
        if is_unit && let Content::Text { text } = &file.content {
            units.push((file, Secret::new(text.clone())));
        }
    }
    units
}

/// The version that an API server reports, or an empty string if it reports none.
async fn api_server_version(server: &Api) -> Result<String, ApiError> {
    Ok(server.get_json("/version").await?["gitVersion"].as_str().unwrap_or_default().to_owned())
}

/// The version that a node's kubelet reports, or an empty string if it reports none.
async fn kubelet_version(api: &Api, node: &NodeName) -> Result<String, ApiError> {
    Ok(api.node(node).await?.status.and_then(|status| status.node_info).unwrap_or_default().kubelet_version)
}
