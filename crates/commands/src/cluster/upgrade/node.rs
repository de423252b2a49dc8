//! Performs one step: moves clients away from a node, replaces its containers, and waits until they serve again.
//! Every part can be repeated.

use crate::cluster::upgrade::etcd;
use crate::cluster::upgrade::steps::{Phase, UpgradeStep};
use futures::future::try_join_all;
use ktcw_adapters::kube::Drain;
use ktcw_adapters::kube::Pods;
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
use ktcw_fault::model::injector::Injector as _;
use ktcw_model::plan::{Content, FilePlan, Plan, QUADLETS};
use ktcw_model::sanitize::one_line;
use ktcw_model::secret::Secret;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::retry;
use std::collections::BTreeSet;
use std::fmt::Display;

pub(crate) struct NodeUpgrader<'a> {
    pub cluster: &'a LockedCluster,
    pub context: &'a DrillContext,
    pub upgrade: &'a Upgrade,
    /// The stored plan.
    pub plan: Plan,
    /// Phases in which the next node loses its power.
    pub power_cuts: BTreeSet<Phase>,
}

impl NodeUpgrader<'_> {
    /// Returns what the new server says about its version.
    pub(crate) async fn perform(&mut self, step: &UpgradeStep) -> Result<String, OpError> {
        let journal = &self.context.log.journal;
        journal.begin(step.id(), Some(&step.node))?;
        versions::install(&*self.context.vms.guest, &step.node, step.product(), step.to).await?;
        let evidence = match step.phase {
            Phase::Etcd => self.etcd(step).await,
            Phase::ControlPlane if !self.plan.spec.settings.controller_kubelet => self.control_plane(step).await,
            Phase::ControlPlane | Phase::Worker => self.node_with_pods(step).await,
        }?;
        journal.done(step.id(), Some(&step.node))?;
        Ok(format!("{}: {evidence}", step.node))
    }

    async fn etcd(&mut self, step: &UpgradeStep) -> Result<String, OpError> {
        let (context, node, deadline) = (self.context, &step.node, self.plan.timers.etcd_deadline());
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
            let ready = || context.kube.fresh.ready(planned.ip);
            retry(format!("the API server on {node} to reconnect to etcd"), deadline, ready).await?;
        }
        let oldest = self.plan.controllers().map(|member| self.plan.releases_of(&member.name).etcd.minor).min();
        retry(format!("{node} to run etcd {}", step.to), deadline, || async {
            let now = etcd::versions(context, node).await?;
            let evidence = format!("etcd {}, storage version {}", now.server, now.storage.minor);
            if now.server == step.to && Some(now.storage.minor) == oldest { Ok(evidence) } else { Err(evidence) }
        })
        .await
        .map_err(OpError::from)
    }

    /// The node's other components use only its own API server, so they are never newer than it.
    async fn control_plane(&mut self, step: &UpgradeStep) -> Result<String, OpError> {
        let (api, node) = (&self.context.kube.fresh, &step.node);
        self.release_vip(node).await?;
        self.replace_containers(step).await?;
        self.run(node, "systemctl start keepalived").await?;
        let server = api.at(self.cluster.session.node(node)?.ip);
        self.await_version("API server", step, || server.get_json("/version"), "/gitVersion").await
    }

    /// Stops keepalived and waits until another node answers at the virtual IP, unless there is no other.
    async fn release_vip(&self, node: &NodeName) -> Result<(), OpError> {
        let (api, timers) = (&self.context.kube.fresh, &self.plan.timers);
        let others: Vec<_> = self.plan.control_planes().filter(|other| other.name != *node).map(|other| other.ip).collect();
        if !others.is_empty() {
            let ready = |address| api.ready(address);
            retry("the other API servers to be ready", timers.apiserver_deadline(), || {
                try_join_all(others.iter().copied().map(ready))
            })
            .await?;
            self.run(node, "systemctl stop keepalived").await?;
            retry("the virtual IP to move", timers.apiserver_deadline(), || ready(self.plan.network.vip)).await?;
        }
        Ok(())
    }

    async fn node_with_pods(&mut self, step: &UpgradeStep) -> Result<String, OpError> {
        let (context, node) = (self.context, &step.node);
        let (api, path) = (&context.kube.fresh, format!("/api/v1/nodes/{node}"));
        let (timeout, deadline) = (context.plan.timers.probe_deadline(), context.plan.timers.node_ready_deadline());
        let ready_pods = || async { context.kube.pods().await.map(|pods| pods.iter().filter(|pod| !pod.ailing).count()) };
        let cordon = |cordoned| retry(format!("the API to update node {node}"), deadline, move || api.cordon(node, cordoned));
        let was_cordoned = self.upgrade.cordoned.contains(node);

        let ready_before = retry("the list of pods", deadline, ready_pods).await?;
        // The plan changes after the drain. So either that is done, or a rollback finds the node unchanged.
        if self.plan.releases_of(node).kubernetes != step.to && self.upgrade.drains(&self.plan, node) {
            context.env.status("      draining");
            cordon(true).await?;
            let drain = Drain::new(node, Pods::Managed);
            if let Err(error) = drain.finish(deadline, |_| (), || api.evict(&drain)).await {
                cordon(was_cordoned).await?;
                return Err(error.into());
            }
        }
        if step.phase == Phase::ControlPlane {
            self.control_plane(step).await?;
        } else {
            self.replace_containers(step).await?;
        }
        let evidence = self.await_version("kubelet", step, || api.get_json(&path), "/status/nodeInfo/kubeletVersion").await?;
        if self.plan.spec.network.cni.is_built_in() {
            retry(format!("{node} to be Ready"), deadline, || api.node_ready(node)).await?;
        }
        cordon(was_cordoned).await?;

        // Otherwise the next drain could evict the last ready replica of a workload without a disruption budget.
        let replaced = retry("the evicted pods to be replaced", timeout * 3, || async {
            let ready = ready_pods().await.map_err(|error| error.message)?;
            if ready >= ready_before { Ok(()) } else { Err(format!("{ready} of {ready_before} pods are ready")) }
        });
        if let Err(error) = replaced.await {
            context.env.status(&format!("{}; continuing", error));
        }
        Ok(evidence)
    }

    /// Writes the new units and restarts their containers.
    async fn replace_containers(&mut self, step: &UpgradeStep) -> Result<(), OpError> {
        let (node, containers) = (&step.node, step.containers(&self.plan));
        // The plan and the seed go first. If the node reboots from here on, cloud-init writes the new units.
        self.store(step.applied_to(&self.plan))?;
        update_seeds(self.cluster, &self.plan, Some(node)).await?;
        let is_unit = |file: &&FilePlan| containers.iter().any(|name| file.path == format!("{QUADLETS}/{name}.container"));
        let mut files = Vec::new();
        for file in self.plan.node(node).into_iter().flat_map(|node| &node.files).filter(is_unit) {
            if let Content::Text { text } = &file.content {
                files.push((file, Secret::new(text.clone())));
            }
        }
        let env = &self.context.env;
        replace_files(&self.plan, &*self.context.vms.guest, node, &files, &|text| env.status(text)).await?;
        let units = containers.join(" ");
        self.context.env.status(&format!("      restarting {}", containers.join(", ")));
        self.run(
            node,
            &format!(
                "sync {QUADLETS} && systemctl daemon-reload && systemctl stop {units} && systemctl start --no-block {units}"
            ),
        )
        .await?;
        if self.power_cuts.remove(&step.phase) {
            self.context.env.status(&format!("      cutting the power of {node}"));
            self.context.vms.perform(&Act::CutPower { nodes: vec![node.clone()] }).await.map_err(OpError::failed)?;
            self.boot(node).await?;
        }
        for name in containers {
            if let Some(script) = await_unit_script(
                self.cluster.session.node(node)?,
                &format!("{name}.service"),
                self.plan.timers.apiserver_deadline().as_secs(),
            ) {
                let output =
                    self.context.vms.guest.run(node, Cmd::script(script, self.plan.timers.apiserver_deadline() * 2)).await?;
                if !output.ok() {
                    return Err(OpError::failed(format!("{node}: {name} did not start: {}", one_line(&output.stderr_text()))));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn store(&mut self, plan: Plan) -> Result<(), OpError> {
        self.cluster.session.dir.clone().save_target(&self.cluster.lock, &plan)?;
        self.plan = plan;
        Ok(())
    }

    /// Starts or resumes a VM, and sets its clock.
    pub(crate) async fn boot(&self, node: &NodeName) -> Result<(), OpError> {
        let (vms, timers) = (&self.context.vms, &self.plan.timers);
        vms.perform(&Act::PowerOn { node: node.clone() }).await.map_err(OpError::failed)?;
        let booted = || run_ok(&*vms.guest, node, Cmd::new("test -e /run/cloud-init/result.json", timers.probe_deadline()));
        retry(format!("{node} to boot"), timers.boot_deadline(), booted).await?;
        vms.perform(&Act::SetClock { node: node.clone() }).await.map_err(OpError::failed)
    }

    /// Waits until the object that `get` returns has the step's version at the JSON pointer `field`.
    async fn await_version<F, E>(
        &self,
        server: &str,
        step: &UpgradeStep,
        get: impl Fn() -> F,
        field: &str,
    ) -> Result<String, OpError>
    where
        F: Future<Output = Result<serde_json::Value, E>>,
        E: Display,
    {
        retry(format!("{} to run {server} {}", step.node, step.to), self.plan.timers.node_ready_deadline(), || async {
            let object = get().await.map_err(|error| error.to_string())?;
            let version = object.pointer(field).and_then(|version| version.as_str()).unwrap_or_default();
            let evidence = format!("{server} {version}");
            if version.parse() == Ok(step.to) { Ok(evidence) } else { Err(evidence) }
        })
        .await
        .map_err(OpError::from)
    }

    async fn run(&self, node: &NodeName, line: &str) -> Result<(), OpError> {
        Ok(run_ok(&*self.context.vms.guest, node, Cmd::new(line, self.plan.timers.etcd_deadline())).await.map(drop)?)
    }
}
