//! Names of the steps of an operation, such as `start controller-0`. They appear in progress output and in the journal.
//! The journal stores them as text, so a name must never change or get another meaning.

use crate::spec::NodeName;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// Defines an enum whose members each have a name in the journal.
macro_rules! words {
    ($(#[$about:meta])* $name:ident { $($(#[$remark:meta])* $member:ident = $word:literal),* $(,)? }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $(
                #[doc = concat!(" Written as `", $word, "` in the journal.")]
                $(#[$remark])*
                $member
            ),*
        }

        impl $name {
            /// Every step of this kind. The order says nothing about when they run.
            pub const ALL: &[$name] = &[$($name::$member),*];

            pub(crate) fn word(self) -> &'static str {
                match self { $($name::$member => $word),* }
            }
        }
    };
}

words! {
    /// Steps on the host or for the whole cluster.
    ClusterStep {
        Network = "network",
        Pools = "pools",
        BaseImage = "base image",
        Kernel = "kernel",
        VirtualAddress = "virtual address",
        Leaders = "leaders",
        Addons = "addons",
        Workloads = "workloads",
        /// For one node only if the journal record names a node.
        Pause = "pause",
        Resume = "resume",
        Clocks = "clocks",
        SuspendForSnapshot = "snapshot suspend",
        CaptureSnapshot = "snapshot capture",
        RevertVms = "snapshot revert",
        ResumeAfterSnapshot = "snapshot wake",
        Restore = "restore",
        DownToGolden = "down to golden",
        Fork = "fork",
        Import = "import",
        RenewCertificates = "renew certificates",
        ChangeSettings = "change settings",
        Upgrade = "upgrade",
        RemoveCluster = "remove",
    }
}

words! {
    /// Steps of one node.
    NodeStep {
        /// Until this is done, the VM and its disks may be incomplete, and have no data.
        Memory = "memory",
        Disks = "disks",
        Seed = "seed",
        Define = "define",
        Start = "start",
        Stop = "stop",
        Ssh = "ssh",
        Releases = "releases",
        Clock = "clock",
        Boot = "boot",
        Packages = "packages",
        Etcd = "etcd",
        Learner = "learner",
        Promote = "promote",
        /// Gives a controller a new etcd member, because the old one has lost its data.
        Replace = "replace member",
        ApiserverReady = "apiserver ready",
        Apiserver = "apiserver",
        ControlPlane = "control plane",
        Runtime = "runtime",
        Images = "images",
        Kubelet = "kubelet",
        Register = "register",
        Labels = "labels",
        Ready = "ready",
        Address = "address",
        Files = "files",
        Roll = "roll",
        Drain = "drain",
        /// Spans everything from the drain until the larger VM runs.
        Resize = "resize",
        UpgradeEtcd = "upgrade etcd",
        UpgradeKubernetes = "upgrade kubernetes",
        Leave = "leave",
        Remove = "remove",
        Unregister = "unregister",
        /// Spans the whole addition, until the node is part of the cluster.
        Add = "add",
    }
}

words! {
    /// Steps for a snapshot or lab, which has a name given by the user.
    NamedStep {
        SaveSnapshot = "save",
        RemoveSnapshot = "remove snapshot",
        Lab = "lab",
    }
}

/// Identifies a step.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StepId {
    /// Written as the step's name alone: `base image`.
    Cluster(ClusterStep),
    /// Written with the node at the end: `start controller-0`.
    Node(NodeStep, NodeName),
    /// Written with the name of the snapshot or lab at the end: `save before-upgrade`.
    Named(NamedStep, String),
    /// A step from another version of this program.
    Unknown(String),
}

impl NodeStep {
    /// Identifies this step on one node.
    pub fn of(self, node: &NodeName) -> StepId {
        StepId::Node(self, node.clone())
    }
}

impl NamedStep {
    /// Identifies this step for the snapshot or lab with this name.
    pub fn of(self, name: &str) -> StepId {
        StepId::Named(self, name.to_owned())
    }
}

impl From<ClusterStep> for StepId {
    fn from(step: ClusterStep) -> StepId {
        StepId::Cluster(step)
    }
}

impl From<&StepId> for StepId {
    fn from(step: &StepId) -> StepId {
        step.clone()
    }
}

impl PartialEq<ClusterStep> for StepId {
    fn eq(&self, step: &ClusterStep) -> bool {
        matches!(self, StepId::Cluster(own) if own == step)
    }
}

impl fmt::Display for StepId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StepId::Cluster(step) => f.write_str(step.word()),
            StepId::Node(step, node) => write!(f, "{} {node}", step.word()),
            StepId::Named(step, name) => write!(f, "{} {name}", step.word()),
            StepId::Unknown(text) => f.write_str(text),
        }
    }
}

impl StepId {
    /// The inverse of `Display`. Any other text becomes [`StepId::Unknown`], so that journals of other versions stay readable.
    pub fn parse(text: &str) -> StepId {
        if let Some(step) = ClusterStep::ALL.iter().find(|step| step.word() == text) {
            return StepId::Cluster(*step);
        }
        for step in NodeStep::ALL {
            if let Some(Ok(node)) = argument(text, step.word()).map(NodeName::parse) {
                return step.of(&node);
            }
        }
        for step in NamedStep::ALL {
            if let Some(name) = argument(text, step.word()) {
                return step.of(name);
            }
        }
        StepId::Unknown(text.to_owned())
    }
}

/// The rest of `text`, if it starts with `word` and a space.
fn argument<'a>(text: &'a str, word: &str) -> Option<&'a str> {
    text.strip_prefix(word)?.strip_prefix(' ')
}

impl Serialize for StepId {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for StepId {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<StepId, D::Error> {
        String::deserialize(from).map(|text| StepId::parse(&text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_parses_from_its_own_text() {
        let node = NodeName::controller(2);
        let cluster = ClusterStep::ALL.iter().map(|step| StepId::Cluster(*step));
        let nodes = NodeStep::ALL.iter().map(|step| step.of(&node));
        let named = NamedStep::ALL.iter().map(|step| step.of("one"));
        for step in cluster.chain(nodes).chain(named) {
            assert_eq!(StepId::parse(&step.to_string()), step, "{step}");
        }
    }

    #[test]
    fn unknown_steps_keep_their_text() {
        assert_eq!(StepId::parse("apiserver ready controller-0"), NodeStep::ApiserverReady.of(&NodeName::controller(0)));
        assert_eq!(StepId::parse("remove snapshot worker-1"), NamedStep::RemoveSnapshot.of("worker-1"));
        assert_eq!(StepId::parse("polish worker-1").to_string(), "polish worker-1");
        assert!(matches!(StepId::parse("start"), StepId::Unknown(_)));
    }
}
