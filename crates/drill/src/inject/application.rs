//! Faults for applications: on pods, on the disk with their volumes, and between workers.

use super::{Vms, shell};
use crate::model::application::{Side, TargetPod};
use crate::model::injector::Proof;
use crate::model::packets::{TABLE, dropped};
use crate::model::script_actions::{Act, Claim, POD_TERMINATION};
use futures::future::try_join_all;
use ktcw_clients::kube::{Api, Pods};
use ktcw_clients::ssh::quote;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::{NodeName, Role};
use ktcw_model::wait::retry;
use serde_json::json;

/// The file that fills a disk. Unlike other faults, it survives a reboot.
pub(super) const FILLER: &str = "/var/lib/ktcw-drill-filler";

/// Runs `command` for the cgroup `$group` of each container of the pod that still has one.
fn for_containers(pod: &TargetPod, command: &str) -> String {
    let names: String = pod.containers.iter().map(|id| format!(" -o -name {}", quote(&format!("*{id}*")))).collect();
    format!("for group in $(find /sys/fs/cgroup/kubepods* -type d \\( -false{names} \\) -prune); do {command}; done\n")
}

/// Each side has its own chains, so that both partitions can overlap. `matches`: for incoming and for outgoing packets.
fn partition(side: Side, matches: Option<[String; 2]>) -> String {
    let mut rules = format!("add table {TABLE}\n");
    for (i, hook) in ["prerouting", "postrouting"].into_iter().enumerate() {
        let chain = format!("{TABLE} {}_{hook}", side.as_str());
        rules += &format!("add chain {chain} {{ type filter hook {hook} priority -300; }}\nflush chain {chain}\n");
        rules.extend(matches.as_ref().map(|matches| format!("add rule {chain} {} counter drop\n", matches[i])));
    }
    shell::cut(&rules)
}

/// The script of an act that needs nothing but its node, so that a timer there can also run it.
pub(super) fn script(act: &Act) -> Option<String> {
    Some(match act {
        // Otherwise, containers that had already ended would count as killed.
        Act::KillPod { pod } => for_containers(pod, "echo 1 >$group/cgroup.kill") + "test -n \"$group\"\n",
        Act::PausePod { pod } => for_containers(pod, "echo 1 >$group/cgroup.freeze"),
        Act::ContinuePod { pod } => for_containers(pod, "echo 0 >$group/cgroup.freeze"),
        Act::Reconnect { from, .. } => partition(*from, None),
        Act::StallVolumes { .. } => shell::stall_disk("/"),
        Act::UnstallVolumes { .. } => shell::unstall_disk("/"),
        // Allocated blocks take no space on the host. ext4 keeps those that it could allocate before it failed.
        Act::FillVolumes { .. } => format!("fallocate -l 1T {FILLER} || true\nhead -c 64M /dev/zero >>{FILLER} || true\n"),
        // A kubelet would keep reporting disk pressure for five minutes.
        Act::FreeVolumes { .. } => {
            format!("if [ -e {FILLER} ]; then rm {FILLER}; systemctl --no-block try-restart kubelet.service || true; fi\n")
        }
        _ => return None,
    })
}

impl Vms {
    fn api(&self) -> Result<&Api, String> {
        self.api.as_ref().ok_or_else(|| "there is no connection to the API".to_owned())
    }

    pub(super) async fn cut_power(&self, nodes: &[NodeName]) -> Result<(), String> {
        // Ending QEMU takes so long that a VM would see the others die, and react.
        for act in [|node| Act::Suspend { node }, |node| Act::PowerOff { node }] {
            try_join_all(nodes.iter().map(|node| async move { self.vm(&act(node.clone())).await })).await?;
        }
        Ok(())
    }

    /// Returns when the pod has ended.
    pub(super) async fn delete_pod(&self, pod: &TargetPod) -> Result<(), String> {
        let object = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "namespace": pod.namespace, "name": pod.name } });
        self.api()?.delete(&object).await.map_err(|error| error.to_string())?;
        let is_gone = || async { if self.exists(pod).await? { Err("it is terminating".to_owned()) } else { Ok(()) } };
        retry("the pod to end", POD_TERMINATION, is_gone).await.map_err(|error| error.to_string())
    }

    async fn exists(&self, pod: &TargetPod) -> Result<bool, String> {
        let named = self.api()?.pods(&format!("metadata.name={}", pod.name)).await.map_err(|error| error.to_string())?;
        Ok(named.iter().any(|live| live.metadata.uid.as_ref() == Some(&pod.uid)))
    }

    pub(super) async fn cordon(&self, node: &NodeName, cordoned: bool) -> Result<(), String> {
        let api = self.api()?;
        retry("the API", self.deadline(), || api.cordon(node, cordoned)).await.map_err(|error| error.to_string())
    }

    pub(super) async fn drain(&self, node: &NodeName) -> Result<(), String> {
        self.cordon(node, true).await?;
        let evict = || async {
            let left = self.api()?.evict(node, Pods::All).await.map_err(|error| error.to_string())?;
            if left.is_empty() { Ok(()) } else { Err(left.join("; ")) }
        };
        retry("its pods to end", POD_TERMINATION, evict).await.map_err(|error| error.to_string())
    }

    /// Controllers keep their own addresses open, because the connections of probes and clients come from there.
    fn peers_of(&self, node: &NodeName) -> Vec<String> {
        let others = || self.plan.kubelets().filter(|other| other.name != *node);
        let workers = others().filter(|other| other.role == Role::Worker).map(|other| other.ip.to_string());
        workers.chain(others().filter_map(|other| other.pod_subnet).map(|subnet| subnet.to_string())).collect()
    }

    pub(super) async fn partition(&self, node: &NodeName, from: Side) -> Result<(), String> {
        let peers = self.peers_of(node).join(", ");
        let matches = match from {
            Side::Peers => ["saddr", "daddr"].map(|end| format!("ip {end} {{ {peers} }}")),
            Side::Api => ["sport", "dport"].map(|end| format!("tcp {end} 6443")),
        };
        self.on(node, partition(from, Some(matches))).await.map(drop)
    }

    pub(super) async fn check_application_claim(&self, claim: &Claim) -> Result<Proof, String> {
        let ask = async |node, script| self.on(node, script).await.map(|output| output.stdout_text());
        let count = async |pod: &TargetPod, event: &str| {
            let events = self.on(&pod.node, for_containers(pod, "cat $group/cgroup.events || true")).await?;
            Ok::<_, String>(events.stdout_text().lines().filter(|line| *line == event).count())
        };
        let (held, evidence) = match claim {
            Claim::PodDeleted { pod } => (!self.exists(pod).await?, format!("asked the API for UID {}", pod.uid)),
            Claim::PodKilled { pod } => {
                let alive = count(pod, "populated 1").await?;
                (alive == 0, format!("{alive} of {} containers have processes", pod.containers.len()))
            }
            Claim::PodPaused { pod } => {
                let frozen = count(pod, "frozen 1").await?;
                (
                    frozen > 0 && frozen == pod.containers.len(),
                    format!("{frozen} of {} containers are frozen", pod.containers.len()),
                )
            }
            Claim::Drained { node } => {
                let left = self.api()?.evictable_pods(node).await.map_err(|error| error.to_string())?.len();
                (left == 0, format!("{left} pods are left, apart from DaemonSets"))
            }
            Claim::Partitioned { node, from } => {
                // The application may send nothing by itself.
                let peer =
                    self.peers_of(node).first().and_then(|peer| Some(peer.split('/').next()?.to_owned())).unwrap_or_default();
                let address = if *from == Side::Api { format!("{}/6443", self.plan.network.vip) } else { format!("{peer}/22") };
                let script = format!(
                    "timeout 0.2 bash -c ': </dev/tcp/{address}'; nft list chain {TABLE} {}_postrouting\n",
                    from.as_str()
                );
                let packets = dropped(&ask(node, script).await?);
                (packets > 0, format!("{packets} packets dropped"))
            }
            Claim::VolumesStalled { node } => {
                let held = ask(node, format!("{}if frozen /; then echo frozen; fi\n", shell::FROZEN)).await?.trim() == "frozen";
                (held, if held { "a write waits for more than a second" } else { "a write returned" }.to_owned())
            }
            Claim::VolumesFull { node } => {
                let error = ask(node, format!("LC_ALL=C head -c 1M /dev/zero 2>&1 >>{FILLER} || true\n")).await?;
                (error.contains("No space left"), one_line(&error))
            }
            other => return Err(format!("{other}: not observable on a VM")),
        };
        Ok(Proof { held, evidence })
    }
}
