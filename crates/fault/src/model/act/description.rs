//! Describes acts for progress lines and errors. Each description completes the phrase "failed to …".

use super::Act;
use crate::model::fault::Direction;
use crate::model::packets::Rule;
use ktcw_model::plural::counted;
use ktcw_model::spec::NodeName;
use std::collections::BTreeSet;
use std::fmt;

impl fmt::Display for Act {
    /// Writes an imperative phrase, such as `kill etcd on controller-0`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Act::Down { node, process, graceful: true } => write!(f, "stop {process} on {node}"),
            Act::Down { node, process, graceful: false } => write!(f, "kill {process} on {node}"),
            Act::Start { node, process } => write!(f, "start {process} on {node}"),
            Act::Pause { node, process } => write!(f, "pause {process} on {node}"),
            Act::Continue { node, process } => write!(f, "continue {process} on {node}"),
            Act::Cut { node, rules } => f.write_str(&describe_cut(node, rules)),
            Act::Uncut { node } => write!(f, "remove packet rules on {node}"),
            Act::Slow { node, delay_ms, loss_percent, .. } => {
                write!(f, "delay packets from {node} by {delay_ms} ms{}", and_drop(*loss_percent))
            }
            Act::SlowLink { node, peers, delay_ms, loss_percent, .. } => {
                write!(f, "delay packets from {node} to {} by {delay_ms} ms{}", names(peers), and_drop(*loss_percent))
            }

            Act::PowerOffHost { host, .. } => write!(f, "cut the power of {host}"),
            Act::PowerOnHost { host, .. } => write!(f, "restore the power of {host}"),
            Act::Unslow { node } => write!(f, "remove the packet delay on {node}"),
            Act::StallDisk { node, disk } => write!(f, "stall the {disk} of {node}"),
            Act::SlowDisk { node, disk, delay_ms } => write!(f, "delay writes to the {disk} of {node} by {delay_ms} ms"),
            Act::ReleaseDisk { node, disk } => write!(f, "release the {disk} of {node}"),
            Act::FailDisk { node, disk } => write!(f, "fail writes to the {disk} of {node}"),
            Act::RecoverDisk { node, disk } => write!(f, "power {node} off and on, to recover its {disk}"),
            Act::DelayWriteback { node } => write!(f, "flush the disks of {node}, and delay their writeback"),
            Act::ResetWriteback { node } => write!(f, "reset the writeback of {node}"),
            Act::Suspend { node } => write!(f, "suspend {node}"),
            Act::Resume { node } => write!(f, "resume {node}"),
            Act::ResetBackOff { node } => write!(f, "restart the kubelet of {node}, to reset its back-off"),
            Act::ShortenBackOff { node } => write!(f, "restart the kubelet of {node} with a back-off of 1 s"),
            Act::RestoreBackOff { node } => write!(f, "restart the kubelet of {node} with its usual back-off"),
            Act::PowerOn { node } => write!(f, "power on {node}"),
            Act::SkewClock { node, seconds } => write!(f, "change the clock of {node} by {seconds:+} s"),
            Act::SetClock { node } => write!(f, "correct the clock of {node}"),
            Act::Quota { node, mib: Some(mib) } => write!(f, "restart etcd on {node} with a quota of {mib} MiB"),
            Act::Quota { node, mib: None } => write!(f, "restart etcd on {node} with its normal quota"),
            Act::ExpireCert { node, seconds } => write!(f, "give etcd on {node} a certificate that expires in {seconds} s"),
            Act::RenewCert { node } => write!(f, "restore the etcd certificate of {node}"),
            Act::Wipe { node } => write!(f, "delete etcd's data on {node}"),
            Act::StartJoining { node } => write!(f, "start etcd on {node} to join the cluster"),
            Act::RestoreData { nodes, .. } => write!(f, "restore the snapshot on {}", counted(nodes.len(), "member")),
            Act::MoveLeader { from, to } => write!(f, "move leadership from {from} to {to}"),
            Act::RemoveMember { node } => write!(f, "remove {node} from the etcd cluster"),
            Act::Rejoin { node } => write!(f, "add {node} to the etcd cluster again"),
            Act::CutPower { nodes } => {
                write!(f, "power off {}", names(nodes))
            }
            Act::CrashVolumes { nodes } => {
                write!(f, "crash the volumes of {}", names(nodes))
            }
            Act::RemountVolumes { node } => write!(f, "mount the volume disk of {node} again, and start its kubelet"),
            Act::DeletePod { pod } => write!(f, "delete pod {}", pod.name),
            Act::RestartWorkloads { pods } => {
                let names: Vec<&str> = pods.iter().map(|pod| pod.name.as_str()).collect();
                write!(f, "replace {} in a rollout", names.join(", "))
            }
            Act::ForceDeletePod { pod } => write!(f, "delete pod {} by force", pod.name),
            Act::ShutDown { node } => write!(f, "shut down {node}"),
            Act::KillPod { pod, container: None } => write!(f, "kill pod {}", pod.name),
            Act::KillPod { pod, container: Some(name) } => write!(f, "kill container {name} of pod {}", pod.name),
            Act::LoseVolumes { pods, delete_claim, kill_after_ms } => {
                let names = pods.iter().map(|pod| pod.name.as_str()).collect::<Vec<_>>().join(", ");
                match (delete_claim, kill_after_ms) {
                    (true, _) => write!(f, "delete the claims of {names}"),
                    (false, None) => write!(f, "empty the volumes of {names}"),
                    (false, Some(_)) => write!(f, "empty the volumes of {names}, and interrupt the next start"),
                }
            }
            Act::RestartPods { node } => write!(f, "let the killed pods on {node} start again"),
            Act::RecreateClaims { pod } => write!(f, "make sure that pod {} gets new claims", pod.name),
            Act::PausePod { pod } => write!(f, "pause pod {}", pod.name),
            Act::ContinuePod { pod } => write!(f, "continue pod {}", pod.name),
            Act::Drain { node } => write!(f, "drain {node}"),
            Act::Uncordon { node } => write!(f, "uncordon {node}"),
            Act::Partition(barrier) => write!(f, "cut {} off from {}", barrier.node, barrier.other_side()),
            Act::Reconnect { node, from } => write!(f, "reconnect {node} to its {}", from.as_str()),
            Act::FillDisk { node, disk } => write!(f, "fill the {disk} of {node}"),
            Act::FreeDisk { node, disk } => write!(f, "free the {disk} of {node}"),
            Act::Fill => f.write_str("fill the etcd database"),
            Act::FreeSpace => f.write_str("compact and defragment etcd, and clear the alarm"),
            Act::SaveSnapshot { .. } => f.write_str("save a snapshot"),
            Act::Flap { times } => write!(f, "kill the leader {times} times"),
            Act::AwaitHealthy => f.write_str("wait until all members follow one leader"),
            Act::Rest { ms } => write!(f, "wait {ms} ms"),
        }
    }
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeName>) -> String {
    nodes.into_iter().map(NodeName::to_string).collect::<Vec<_>>().join(", ")
}

fn and_drop(percent: u8) -> String {
    if percent == 0 { String::new() } else { format!(" and drop {percent} %") }
}

fn describe_cut(node: &NodeName, rules: &[Rule]) -> String {
    let peers: BTreeSet<&NodeName> = rules.iter().filter_map(|rule| rule.peer.as_ref()).collect();
    let others = if peers.is_empty() { "its clients".to_owned() } else { names(peers) };
    if rules.iter().all(|rule| rule.direction == Direction::In) {
        format!("drop what {node} receives from {others}")
    } else if rules.iter().all(|rule| rule.direction == Direction::Out) {
        format!("drop what {node} sends to {others}")
    } else {
        format!("cut {node} off from {others}")
    }
}
