//! Which nodes an act affects, and what it does to them.

use super::Act;
use crate::model::fault::Ports;
use crate::model::packets::Barrier;
use ktcw_model::spec::NodeName;
use std::collections::BTreeSet;

impl Act {
    /// The nodes that the act affects. The list is empty for waits and for acts on the etcd cluster as a whole, even for `Flap`,
    /// which kills leaders.
    pub fn nodes(&self) -> Vec<&NodeName> {
        match self {
            Act::Down { node, .. }
            | Act::Start { node, .. }
            | Act::Pause { node, .. }
            | Act::Continue { node, .. }
            | Act::Cut { node, .. }
            | Act::Uncut { node }
            | Act::Slow { node, .. }
            | Act::SlowLink { node, .. }
            | Act::Unslow { node }
            | Act::StallDisk { node, .. }
            | Act::SlowDisk { node, .. }
            | Act::ReleaseDisk { node, .. }
            | Act::FailDisk { node, .. }
            | Act::RecoverDisk { node, .. }
            | Act::RemountVolumes { node }
            | Act::RestartPods { node }
            | Act::DelayWriteback { node }
            | Act::ResetWriteback { node }
            | Act::Suspend { node }
            | Act::Resume { node }
            | Act::ResetBackOff { node }
            | Act::ShortenBackOff { node }
            | Act::RestoreBackOff { node }
            | Act::PowerOn { node }
            | Act::SkewClock { node, .. }
            | Act::SetClock { node }
            | Act::Quota { node, .. }
            | Act::ExpireCert { node, .. }
            | Act::RenewCert { node }
            | Act::Wipe { node }
            | Act::StartJoining { node }
            | Act::RemoveMember { node }
            | Act::Drain { node }
            | Act::Uncordon { node }
            | Act::ShutDown { node }
            | Act::Partition(Barrier { node, .. })
            | Act::Reconnect { node, .. }
            | Act::FillDisk { node, .. }
            | Act::FreeDisk { node, .. }
            | Act::Rejoin { node } => vec![node],
            Act::DeletePod { pod }
            | Act::ForceDeletePod { pod }
            | Act::KillPod { pod, .. }
            | Act::RecreateClaims { pod }
            | Act::PausePod { pod }
            | Act::ContinuePod { pod } => vec![&pod.node],
            Act::CutPower { nodes }
            | Act::CrashVolumes { nodes }
            | Act::RestoreData { nodes, .. }
            | Act::PowerOffHost { nodes, .. }
            | Act::PowerOnHost { nodes, .. } => nodes.iter().collect(),
            Act::LoseVolumes { pods, .. } | Act::RestartWorkloads { pods } => {
                pods.iter().map(|pod| &pod.node).collect::<BTreeSet<_>>().into_iter().collect()
            }
            Act::MoveLeader { from, to } => vec![from, to],
            Act::Fill | Act::FreeSpace | Act::SaveSnapshot { .. } | Act::Flap { .. } | Act::AwaitHealthy | Act::Rest { .. } => {
                vec![]
            }
        }
    }

    /// The nodes whose processes all end.
    pub fn powers_off(&self) -> &[NodeName] {
        match self {
            Act::CutPower { nodes } | Act::PowerOffHost { nodes, .. } => nodes,
            Act::RecoverDisk { node, .. } | Act::ShutDown { node } => std::slice::from_ref(node),
            _ => &[],
        }
    }

    /// Whether its nodes cannot answer after it is done.
    pub fn stops_vms(&self) -> bool {
        !self.powers_off().is_empty() || matches!(self, Act::Suspend { .. })
    }

    /// Whether its nodes cannot answer before it is done.
    pub fn starts_vms(&self) -> bool {
        matches!(self, Act::PowerOnHost { .. } | Act::PowerOn { .. } | Act::Resume { .. })
    }

    /// Whether connections through its nodes suffer, from the act or from its repair.
    pub fn disturbs_connections(&self) -> bool {
        self.stops_vms()
            || matches!(self, Act::Slow { .. } | Act::SlowLink { .. } | Act::FailDisk { .. })
            || matches!(self, Act::Cut { rules, .. } if rules.iter().any(|rule| rule.ports == Ports::All))
    }

    /// Whether it spends most of its time waiting, and is safe to cancel at any point. Other acts would continue on their node, and
    /// could overtake their repair.
    pub fn is_cancellable(&self) -> bool {
        self.nodes().is_empty()
            || matches!(
                self,
                Act::Drain { .. }
                    | Act::DeletePod { .. }
                    | Act::ForceDeletePod { .. }
                    | Act::RestartWorkloads { .. }
                    | Act::ExpireCert { .. }
                    | Act::RemoveMember { .. }
            )
    }

    /// Whether the act needs libvirt, other members or a file on the host, so that a timer on the node cannot perform it.
    pub fn needs_the_host(&self) -> bool {
        matches!(
            self,
            Act::Resume { .. }
                | Act::Uncordon { .. }
                | Act::RecreateClaims { .. }
                | Act::RecoverDisk { .. }
                | Act::ResetWriteback { .. }
                | Act::RestoreBackOff { .. }
                | Act::PowerOn { .. }
                | Act::PowerOnHost { .. }
                | Act::Quota { .. }
                | Act::RestoreData { .. }
                | Act::MoveLeader { .. }
                | Act::RemoveMember { .. }
                | Act::Rejoin { .. }
                | Act::FreeSpace
        )
    }
}
