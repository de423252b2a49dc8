//! Applies one plan: creates its keys, observes the cluster, runs the missing steps, and explains their failures.

mod explain;

use crate::apply::lost_data;
use crate::apply::{self, ApplyError, Inventory, World};
use crate::certs::encryption::NodeKeys;
use crate::cluster::routes::route_of;
use crate::cluster::state_copy;
use crate::converge::memory_image::{self, MemoryStart};
use crate::env::{Env, Stop};
use crate::error::{Kind, OpError};
use crate::images::addons;
use crate::preflight::resolve;
use crate::records::adoptions::ensure_not_adopted;
use crate::records::lab::Refused;
use crate::records::unfinished;
use explain::{explain, explain_with_host, prepend_route_conflict};
use ktcw_adapters::libvirt::Host;
use ktcw_adapters::ssh::client::keys;
use ktcw_model::event::{Events, Stage};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::NodeName;
use ktcw_model::step::NodeStep;
use ktcw_pki::{Keyring, Lifetimes};
use ktcw_state::journal::{History, Journal};
use ktcw_state::{ClusterDir, Lock, SshKey, SshKeys};
use std::sync::Arc;

/// The result of [`Run::world`].
pub(super) struct PreparedWorld {
    pub world: Arc<World>,
    pub has_new_keys: bool,
}

/// State shared by all plans of a request.
pub(super) struct Run {
    pub env: Env,
    pub journal: Arc<Journal>,
    pub history: History,
    /// Nodes may have files of earlier settings.
    pub changes_settings: bool,
    pub host: Arc<dyn Host>,
    pub files: Option<resolve::Files>,
    pub only: Option<NodeName>,
    /// The lab that is open, if any.
    pub open_lab: Option<Refused>,
    /// In a lab, the repair is the learner's task, and a wait for the broken parts would never end.
    pub only_boots: bool,
    pub stop: Stop,
    pub applied: apply::Applied,
}

impl Run {
    /// Creates missing keys and the clients for this plan.
    pub(super) fn world(&self, dir: &ClusterDir, lock: &Lock, plan: &Plan) -> Result<PreparedWorld, OpError> {
        let (ssh, created_ssh) = ensure_ssh(dir, lock, plan)?;
        let (keyring, created) = ensure_keys(dir, plan, self.changes_settings, self.env.systems.now())?;
        let systems = self.env.systems.clone();
        let (base, kernel, initrd) =
            self.files.clone().map_or_else(Default::default, |files| (files.base, files.kernel, files.initrd));
        let world = World {
            host: self.host.clone(),
            guest: self.env.systems.nodes(plan, &ssh)?,
            api: self.env.systems.api(plan, &keyring)?,
            keyring,
            ssh,
            owner: dir.owner(),
            images: [addons::archives(plan), dir.load_images()?.unwrap_or_default()].concat(),
            image_dir: dir.images(),
            clock: Arc::new(move || systems.now()),
            base,
            kernel,
            initrd,
        };
        Ok(PreparedWorld { world: Arc::new(world), has_new_keys: created_ssh + created > 0 })
    }

    /// Observes the cluster and runs the steps that it lacks to match this plan. The result is not verified here.
    /// With `self.only`, it starts just that node.
    pub(crate) async fn apply_plan(
        &mut self,
        dir: &ClusterDir,
        plan: &Arc<Plan>,
        world: Arc<World>,
        events: &Events,
    ) -> Result<(), OpError> {
        events.note("checking the current state of the cluster");
        self.prepare_hosts(dir, plan, &world, events).await?;
        MemoryStart { plan, world: &world, journal: &self.journal, events }.discard_unfinished(&dir.history()?).await?;
        let mut inventory = self.observe_with_active_pools(plan, &world, events).await?;
        if self.only_boots {
            return self.boot_nodes(plan, &inventory, &world, events).await;
        }
        let has_replaced = self.replace_lost_members(dir, plan, &world, &mut inventory, "No changes were made.", events).await?;
        self.start_new_nodes_from_memory(plan, &world, &mut inventory, events).await?;

        let mut steps = apply::steps(plan, &inventory);
        apply::mark_finished_steps(&self.journal, &self.history, &steps)?;
        if let Some(node) = &self.only {
            steps = apply::only(plan, &inventory, steps, node);
        }
        let must_upload =
            steps.iter().any(|step| matches!(step.action, apply::Action::BaseVolume | apply::Action::KernelVolumes));
        if must_upload && self.files.is_none() {
            return Err(OpError::failed("the image of this cluster is missing, both in libvirt and on this host")
                .hint(format!("to build it: ktcw-vm up -c {}", plan.cluster)));
        }
        if self.changes_files(plan) {
            if let Some(start_steps) = apply::steps_before_change(plan, &inventory, &steps) {
                self.run_steps(plan, start_steps, &world, events).await?;
                inventory = self.observe_started_nodes(plan, &world, &inventory, events).await?;
            }
            self.observe_files(plan, &world, &mut inventory).await?;
            steps = apply::steps(plan, &inventory);
        }

        if steps.is_empty() && !has_replaced {
            events.note(format!("cluster {} is up to date", plan.cluster));
        }
        self.run_steps_despite_lost_members(dir, plan, steps, &world, events).await?;
        if self.changes_files(plan) {
            self.run_steps(plan, apply::seed_steps(plan), &world, events).await?;
        }
        Ok(())
    }

    /// Starts the VMs that do not answer, and leaves their services to systemd.
    async fn boot_nodes(
        &mut self,
        plan: &Arc<Plan>,
        inventory: &Inventory,
        world: &Arc<World>,
        events: &Events,
    ) -> Result<(), OpError> {
        let mut steps = apply::boot_steps(plan, inventory);
        if let Some(node) = &self.only {
            steps = apply::only(plan, inventory, steps, node);
        }
        self.run_steps(plan, steps, world, events).await
    }

    /// Only a start shows that an etcd member has damaged data, or that a VM which was off has none. After its replacement, the
    /// steps that are left run again.
    async fn run_steps_despite_lost_members(
        &mut self,
        dir: &ClusterDir,
        plan: &Arc<Plan>,
        steps: Vec<apply::ApplyStep>,
        world: &Arc<World>,
        events: &Events,
    ) -> Result<(), OpError> {
        let Err(error) = self.run_steps(plan, steps, world, events).await else { return Ok(()) };
        let history = dir.history()?;
        let has_failed = |node: &NodePlan| history.is_unfinished(&NodeStep::Etcd.of(&node.name));
        if error.kind == Kind::Interrupted || !plan.controllers().any(has_failed) {
            return Err(error);
        }
        let Ok(mut inventory) = self.observe(plan, world).await else { return Err(error) };
        if !self.replace_lost_members(dir, plan, world, &mut inventory, "The VMs are running.", events).await? {
            return Err(error);
        }
        if self.changes_files(plan) {
            self.observe_files(plan, world, &mut inventory).await?;
        }
        let steps = apply::steps(plan, &inventory);
        apply::mark_finished_steps(&self.journal, &history, &steps)?;
        self.run_steps(plan, steps, world, events).await
    }

    /// Replaces the etcd members that have lost their data, and updates `inventory`. Returns whether there were any.
    /// `left` describes the cluster for a refusal.
    async fn replace_lost_members(
        &mut self,
        dir: &ClusterDir,
        plan: &Arc<Plan>,
        world: &Arc<World>,
        inventory: &mut Inventory,
        left: &str,
        events: &Events,
    ) -> Result<bool, OpError> {
        // In a lab, the repair is the learner's task.
        if self.only.is_some() || self.open_lab.is_some() {
            return Ok(false);
        }
        let history = dir.history()?;
        let casualties = or_stop(plan, self.stop.clone(), lost_data::find(plan, world, inventory, &history)).await?;
        if casualties.all().next().is_none() {
            return Ok(false);
        }
        lost_data::ensure_others_have_quorum(plan, &casualties.lost).map_err(|error| error.left(left))?;
        for node in &casualties.lost {
            events.note(format!("{node}: etcd has lost its data; replacing the member, which gets a copy from the others"));
        }
        let steps = lost_data::replacement_steps(plan, apply::steps(plan, inventory), &casualties);
        self.run_steps(plan, steps, world, events).await?;
        *inventory = self.observe(plan, world).await?;
        Ok(true)
    }

    /// Observes the cluster. Pools are inactive after a host reboot, and an inactive pool hides its disks, so this activates them
    /// and observes again. A new cluster has no disks yet.
    async fn observe_with_active_pools(
        &mut self,
        plan: &Arc<Plan>,
        world: &Arc<World>,
        events: &Events,
    ) -> Result<Inventory, OpError> {
        let inventory = self.observe(plan, world).await?;
        if inventory.pools_active || self.history.records.is_empty() {
            return Ok(inventory);
        }
        let mut steps = apply::steps(plan, &inventory);
        steps.retain(|step| step.action == apply::Action::Pools);
        self.run_steps(plan, steps, world, events).await?;
        self.observe(plan, world).await
    }

    /// Creates the VMs of new nodes from memory images, if there are any, and updates `inventory`.
    async fn start_new_nodes_from_memory(
        &mut self,
        plan: &Arc<Plan>,
        world: &Arc<World>,
        inventory: &mut Inventory,
        events: &Events,
    ) -> Result<(), OpError> {
        let Some(images) = self.files.as_ref().and_then(|files| files.memory_images.clone()) else { return Ok(()) };
        if self.only.is_some() || memory_image::new_nodes(plan, inventory).is_empty() {
            return Ok(());
        }
        let mut host_steps = apply::steps(plan, inventory);
        host_steps.retain(|step| step.stage == Stage::Network && step.node.is_none());
        self.run_steps(plan, host_steps, world, events).await?;
        // Only now is it certain that the pool is active and lists its disks.
        let new_nodes = memory_image::new_nodes(plan, &self.observe(plan, world).await?);
        let from_memory = MemoryStart { plan, world, journal: &self.journal, events };
        or_stop(plan, self.stop.clone(), from_memory.create(&new_nodes, &images)).await??;
        *inventory = self.observe(plan, world).await?;
        Ok(())
    }

    /// Observes the cluster again after the nodes that were off in `before` have been started. Reports their edited files, and
    /// checks their encryption keys.
    async fn observe_started_nodes(
        &self,
        plan: &Arc<Plan>,
        world: &World,
        before: &Inventory,
        events: &Events,
    ) -> Result<Inventory, OpError> {
        let inventory = self.observe(plan, world).await?;
        for NodePlan { name, .. } in &plan.nodes {
            if !before.node(name).ssh && inventory.node(name).ssh {
                // The boot has installed the new files, so only its copies of edited ones are left to report.
                apply::replace_files(plan, &*world.guest, name, &[], &|text| events.note(text)).await?;
            }
        }
        ensure_keys_are_adopted(plan, world, &inventory).await?;
        Ok(inventory)
    }

    /// Adds the outdated files of each node to `inventory`. Fails if a node that is up gives no answer, because it may have some.
    async fn observe_files(&self, plan: &Plan, world: &World, inventory: &mut Inventory) -> Result<(), OpError> {
        let observing = apply::observe_files(plan, &*world.guest, &world.keyring, inventory);
        let answered = or_stop(plan, self.stop.clone(), observing).await?;
        let silent = plan.nodes.iter().filter(|node| inventory.node(&node.name).ssh && !answered.contains(&node.name));
        let silent: Vec<String> = silent.map(|node| node.name.to_string()).collect();
        if silent.is_empty() {
            return Ok(());
        }
        Err(OpError::failed(format!("could not read the files on {}", silent.join(", ")))
            .left("Changes up to this point were kept.")
            .hint(format!("to continue: ktcw-vm up -c {}", plan.cluster)))
    }

    /// Creates the network and the pools of a cluster on other hosts. libvirt does not show whether the hosts are connected to
    /// each other and to this computer, and nodes cannot be observed before they are. The hosts also get a copy of new keys
    /// before any VM uses them.
    async fn prepare_hosts(
        &mut self,
        dir: &ClusterDir,
        plan: &Arc<Plan>,
        world: &Arc<World>,
        events: &Events,
    ) -> Result<(), OpError> {
        let Some(fleet) = self.host.fleet().cloned() else { return Ok(()) };
        let hosts = fleet.clone();
        let own = dir.clone();
        tokio::task::spawn_blocking(move || ensure_not_adopted(&own, &hosts)).await.map_err(OpError::failed)??;
        let mut steps = apply::steps(plan, &Inventory::default());
        steps.retain(|step| matches!(step.action, apply::Action::Network | apply::Action::Pools));
        self.run_steps(plan, steps, world, events).await?;
        let env = self.env.clone();
        let dir = dir.clone();
        // The command stores the state again when it ends, and reports failures then.
        tokio::task::spawn_blocking(move || state_copy::store(&env, &dir, &fleet)).await.map_err(OpError::failed)?;
        Ok(())
    }

    /// Whether files on running nodes may have to change: a node joins or leaves, certificates were renewed, or settings changed.
    pub(crate) fn changes_files(&self, plan: &Plan) -> bool {
        let changes =
            plan.spec.membership.is_changing() || self.changes_settings || unfinished::certificates_pending(&self.history);
        self.only.is_none() && changes
    }

    pub(crate) async fn observe(&self, plan: &Arc<Plan>, world: &World) -> Result<Inventory, OpError> {
        if self.only_boots {
            return Ok(or_stop(plan, self.stop.clone(), apply::observe_vms(plan, world)).await??);
        }
        Ok(or_stop(plan, self.stop.clone(), apply::observe(plan, world)).await??)
    }

    /// Runs the steps and counts their changes. If they fail, looks for the cause on the host, and returns an error for the user.
    pub(crate) async fn run_steps(
        &mut self,
        plan: &Arc<Plan>,
        steps: Vec<apply::ApplyStep>,
        world: &Arc<World>,
        events: &Events,
    ) -> Result<(), OpError> {
        let journal = self.journal.clone();
        let stop = self.stop.clone();
        let ran = apply::run(plan.clone(), steps, world.clone(), journal, events.clone(), stop).await;
        match ran {
            Ok(more) => self.applied.changed += more.changed,
            Err(error) => {
                // A route past the cluster's bridge explains why VMs do not answer.
                let conflict = route_of(Some(self.host.uri().to_owned()), plan.clone()).await;
                return Err(prepend_route_conflict(conflict, explain_with_host(plan, world.host.clone(), error).await));
            }
        }
        Ok(())
    }
}

/// Checks the encryption keys of the nodes that were off when the command began. Their keys must be in order, and a joining
/// controller must not get other ones.
async fn ensure_keys_are_adopted(plan: &Plan, world: &World, inventory: &Inventory) -> Result<(), OpError> {
    let joining = plan.spec.membership.joining.as_ref();
    let keys = NodeKeys::read(plan, &*world.guest, |node| Some(node) != joining && inventory.node(node).ssh).await;
    let changed = keys.changed(plan, &world.keyring).map_err(|error| error.left("The nodes were started."))?;
    match changed.and(joining) {
        None => Ok(()),
        Some(joining) => Err(OpError::failed("the encryption keys on the nodes have changed")
            .left(format!("The nodes were started, but {joining} was not added."))
            .hint(format!("to adopt the keys and continue: ktcw-vm up -c {}", plan.cluster))),
    }
}

/// Creates missing SSH keys. Returns all keys, and the number of new ones.
///
/// # Errors
/// `Kind::Failed` if a key cannot be read, generated or stored. Keys that were already stored are kept.
pub fn ensure_ssh(dir: &ClusterDir, lock: &Lock, plan: &Plan) -> Result<(SshKeys, usize), OpError> {
    // Nodes being removed still need SSH access.
    let names: Vec<NodeName> = plan.nodes.iter().chain(&plan.leaving).map(|node| node.name.clone()).collect();
    Ok(dir.ensure_ssh(lock, &names, |comment| {
        let (private, public) = keys::generate(comment).map_err(|error| error.to_string())?;
        Ok(SshKey { private, public })
    })?)
}

/// Creates missing keys and certificates, and checks all of them before a VM boots with them. With `changes_settings`, first
/// renews the certificates that need other names. Also returns the number of new files.
fn ensure_keys(dir: &ClusterDir, plan: &Plan, changes_settings: bool, now: jiff::Timestamp) -> Result<(Keyring, usize), OpError> {
    if changes_settings {
        let mut keyring = Keyring::load(&dir.pki(), &plan.certs, &plan.kubeconfigs)?;
        let renamed = keyring.with_other_names(&plan.certs, now);
        keyring.renew(&renamed, now, Lifetimes::default().leaf)?;
    }
    let (keyring, ensured) = Keyring::ensure(&dir.pki(), &plan.certs, &plan.kubeconfigs, now, Lifetimes::default())?;
    // `ensure` has checked the certificates that existed.
    let findings = if ensured.made.is_empty() { Vec::new() } else { keyring.check(&plan.certs, now) };
    let findings: Vec<String> = findings.iter().filter(|f| !f.problem.is_warning()).map(ToString::to_string).collect();
    if !findings.is_empty() {
        return Err(OpError::failed(format!("invalid certificates:\n{}", findings.join("\n"))).hint("ktcw-vm certs list"));
    }
    Ok((keyring, ensured.made.len()))
}

/// On Ctrl-C, cancels work that is safe to drop. Steps handle Ctrl-C themselves, because they change the cluster.
pub(super) async fn or_stop<T>(plan: &Plan, mut stop: Stop, reading: impl Future<Output = T>) -> Result<T, OpError> {
    tokio::select! {
        result = reading => Ok(result),
        _ = stop.wait_for(|stop| *stop) => Err(explain(plan, ApplyError::Interrupted { done: 0, left: 0 })),
    }
}

#[cfg(test)]
mod tests;
