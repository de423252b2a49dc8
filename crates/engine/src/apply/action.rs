//! A step of a run: an action on a node or on the host, and the steps it depends on.

use ktcw_adapters::kube::Pods;
use ktcw_model::event::{Event, Stage};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::NodeName;
use ktcw_model::step::{ClusterStep, NodeStep, StepId};
use serde::{Deserialize, Serialize};

/// An idempotent action and its dependencies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyStep {
    /// The ID is unique within a run.
    pub(crate) id: StepId,
    pub(crate) stage: Stage,
    pub(crate) node: Option<NodeName>,
    pub(crate) action: Action,
    /// The steps that must be done first. IDs that are not part of the run count as done.
    pub(crate) after: Vec<StepId>,
}

impl ApplyStep {
    /// A step that concerns one node. It has no dependencies yet.
    pub(crate) fn for_node(step: NodeStep, node: &NodeName, stage: Stage, action: Action) -> ApplyStep {
        ApplyStep { id: step.of(node), stage, node: Some(node.clone()), action, after: Vec::new() }
    }

    /// A step that concerns the whole cluster. It has no dependencies yet.
    pub(super) fn for_cluster(step: ClusterStep, stage: Stage, action: Action) -> ApplyStep {
        ApplyStep { id: step.into(), stage, node: None, action, after: Vec::new() }
    }

    /// Adds steps that must be done before this one.
    pub(super) fn after(mut self, steps: impl IntoIterator<Item = impl Into<StepId>>) -> ApplyStep {
        self.after.extend(steps.into_iter().map(Into::into));
        self
    }

    /// The event that tells the user what this step is doing now.
    pub(super) fn status_event(&self, status: String) -> Event {
        Event::StepStatus { stage: self.stage, step: self.id.to_string(), node: self.node.clone(), status }
    }

    /// Whether the step prepares the host or boots a VM. Such a step needs neither etcd nor the API.
    pub(super) fn only_boots(&self) -> bool {
        matches!(self.stage, Stage::Network | Stage::Vms)
    }
}

/// All actions of `up` on the host or in a guest. Waiting for a condition is an action too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case")]
pub(crate) enum Action {
    Network,
    Pools,
    BaseVolume,
    KernelVolumes,
    /// Create a node's root overlay, volume disk and seed, and the etcd disk of a controller.
    Disks,
    Define,
    Start,
    /// Wait until sshd answers with the expected host key. All files of the seed exist by then.
    AwaitSsh,
    /// Load the versions of Kubernetes and etcd that the node image lacks.
    InstallReleases,
    /// Set the node's clock to this host's, before services start that depend on it.
    SetClock,
    /// Wait until cloud-init has finished without errors.
    AwaitBoot,
    /// Install the user's Debian packages and load the user's kernel modules.
    InstallPackages,
    /// Start systemd units. If `read` is set, reload systemd first, because cloud-init writes unit files after systemd has
    /// started.
    StartUnits {
        units: Vec<String>,
        read: bool,
    },
    /// Load the user's container images that the worker does not have.
    LoadImages,
    AwaitApiserver,
    /// Wait until the API answers on the VIP.
    AwaitVip,
    /// Wait until the controller manager and the scheduler have elected leaders.
    AwaitLeaders,
    Addons,
    /// Restart a running kubelet if the API does not know its node, because it registers the node only at startup.
    Register,
    /// Wait until the Node exists, and set its labels, taints and pod network.
    LabelNode,
    AwaitNodeReady,
    /// Wait until DNS and the smoke-test pods are ready.
    AwaitWorkloads,
    /// Cordon the node and evict its pods. With `awaited`, wait until they are gone. With `force`, continue after the timeout.
    Drain {
        awaited: bool,
        force: bool,
        pods: Pods,
    },
    /// Add the node to etcd as a learner.
    AddMember,
    /// Wait until the learner is in sync, and promote it to a voting member.
    PromoteMember,
    /// Give a node a new etcd member in place of one that has lost its data. Without `has_lost_data`, this only continues an
    /// interrupted replacement, unless the node has a voter again.
    ReplaceMember {
        has_lost_data: bool,
    },
    /// Stop keepalived, so that another node takes the VIP.
    HandOver,
    /// Transfer etcd leadership if the node has it, and remove the member.
    RemoveMember,
    /// Update files on a running node. `restarts` lists the restarts and reloads that make them effective.
    PutFiles {
        paths: Vec<String>,
        restarts: Vec<String>,
    },
    /// Restart and reload units after file changes, the API server first.
    Roll {
        restarts: Vec<String>,
    },
    /// Update the cloud-init seed, which is used if the node is recreated.
    Seed,
    /// Delete the VM, disks and seed of a node that is being removed.
    RemoveVm,
    /// Delete the API's node object.
    Unregister,
}

impl Action {
    /// Describes the action for the progress display.
    pub(crate) fn what(&self) -> &'static str {
        match self {
            Action::Network => "creating the network",
            Action::Pools => "creating the storage pools",
            Action::BaseVolume => "uploading the base image",
            Action::KernelVolumes => "uploading the kernel",
            Action::Disks => "creating disks",
            Action::Define => "defining the VM",
            Action::Start => "starting the VM",
            Action::AwaitSsh => "waiting for SSH",
            Action::InstallReleases => "installing the chosen versions",
            Action::SetClock => "setting the clock",
            Action::InstallPackages => "installing packages and modules",
            Action::LabelNode => "setting labels, taints and the pod network",
            Action::AwaitBoot => "waiting for cloud-init",
            Action::StartUnits { .. } => "starting services",
            Action::LoadImages => "loading container images",
            Action::AwaitApiserver => "waiting for the API server",
            Action::AwaitVip => "waiting for the virtual IP",
            Action::AwaitLeaders => "waiting for controller manager and scheduler leaders",
            Action::Addons => "applying the add-ons",
            Action::Register => "checking that the node is registered",
            Action::AwaitNodeReady => "waiting for the node to be Ready",
            Action::AwaitWorkloads => "waiting for DNS and smoke-test pods",
            Action::Drain { .. } => "draining the node",
            Action::AddMember => "adding an etcd learner",
            Action::PromoteMember => "promoting the etcd learner",
            Action::ReplaceMember { .. } => "replacing the etcd member",
            Action::HandOver => "releasing the virtual IP",
            Action::RemoveMember => "removing the etcd member",
            Action::PutFiles { .. } => "updating files",
            Action::Roll { .. } => "restarting services",
            Action::Seed => "updating the cloud-init seed",
            Action::RemoveVm => "deleting the VM and its disks",
            Action::Unregister => "deleting the node object",
        }
    }
}

/// The steps that start etcd on existing members.
pub(super) fn etcd_steps_of_members(plan: &Plan) -> Vec<StepId> {
    plan.controllers().filter(|node| !is_joining(plan, node)).map(|node| NodeStep::Etcd.of(&node.name)).collect()
}

/// Whether the node is joining an existing etcd cluster.
pub(crate) fn is_joining(plan: &Plan, node: &NodePlan) -> bool {
    plan.spec.membership.joining.as_ref() == Some(&node.name)
}
