//! What the disk faults share: which disk they affect, and how they change its mapping. `cloud-init/disk.sh` creates that mapping.

use crate::kinds::Scene;
use crate::model::disk::{DataDisk, PodVolume};
use crate::model::error::FaultError;
use crate::model::target::{Chosen, TargetPod};
use crate::model::view::{ClusterView, PodView};
use ktcw_model::plural::examples;
use ktcw_model::spec::{NodeName, Role};

/// Without both options, `dmsetup` would flush the file system before it suspends the device.
pub(super) const WITHOUT_FLUSH: &str = "--noflush --nolockfs";

/// The disk that a fault hits on a node. Without the option `disk`, a controller stands for its etcd member, unless it was chosen for
/// its pods.
fn target_disk(option: Option<DataDisk>, node: &NodeName, pods: &[TargetPod]) -> DataDisk {
    option.unwrap_or(if node.role() == Role::Controller && pods.is_empty() { DataDisk::Etcd } else { DataDisk::Volumes })
}

impl Scene<'_> {
    /// Makes one act or claim for the disk of each target node. `option` is the fault's option `disk`.
    pub(super) fn each_disk<T>(&self, option: Option<DataDisk>, make: impl Fn(NodeName, DataDisk) -> T) -> Vec<T> {
        self.nodes.iter().map(|node| make(node.clone(), target_disk(option, node, self.pods))).collect()
    }
}

/// Fails unless etcd or the application has data on one of the targets' disks.
pub(super) fn check_has_data(option: Option<DataDisk>, chosen: &Chosen, view: &ClusterView) -> Result<(), FaultError> {
    let with_etcd_disk: Vec<&NodeName> =
        chosen.nodes.iter().filter(|node| target_disk(option, node, &chosen.pods) == DataDisk::Etcd).collect();
    if let Some(worker) = with_etcd_disk.iter().find(|node| node.role() != Role::Controller) {
        return Err(FaultError::not_applicable(format!("{worker} has no etcd disk")));
    }
    if with_etcd_disk.is_empty() { check_has_volumes(chosen, view) } else { Ok(()) }
}

/// Fails unless all targets have a volume disk, and the application uses one of them. Without an application, the disks are enough.
pub(super) fn check_has_volumes(chosen: &Chosen, view: &ClusterView) -> Result<(), FaultError> {
    if let Some(node) = chosen.nodes.iter().find(|node| !view.kubelets().any(|kubelet| kubelet == *node)) {
        return Err(FaultError::not_applicable(format!("{node} runs no pods, so it has no volumes")));
    }
    let target_pods: Vec<&PodView> = view.pods.iter().filter(|it| chosen.means(&it.pod)).collect();
    if view.pods.is_empty() || target_pods.iter().any(|pod| view.uses_volume_disk(pod)) {
        return Ok(());
    }
    Err(FaultError::not_applicable(match &volumes_elsewhere(target_pods.into_iter(), view)[..] {
        [] => format!("the target pods have no volume on {}", chosen.names()),
        others => format!("the target pods have nothing on the volume disk of {}, only {}", chosen.names(), examples(others)),
    }))
}

/// The volumes of these pods that are not on a volume disk, each like `emptyDir data of db-0`.
pub fn volumes_elsewhere<'a>(pods: impl Iterator<Item = &'a PodView>, view: &ClusterView) -> Vec<String> {
    let all = pods.flat_map(|it| it.volumes.iter().map(|volume| (&it.pod, volume)));
    all.filter(|(pod, volume)| !view.is_on_volume_disk(pod, volume))
        .map(|(pod, volume)| PodVolume { pod: pod.name.clone(), volume: volume.clone() }.to_string())
        .collect()
}

/// The script that sets `$sectors`, `$target` (`linear`, `delay` or `flakey`), `$device` and `$options` from the disk's current mapping.
pub(super) fn read_mapping(disk: DataDisk) -> String {
    format!("table=$(dmsetup table {}) || exit\nread -r _ sectors target device options <<<\"$table\"\n", disk.name())
}

/// The script that replaces the mapping, and ends a stall. It must follow `read_mapping`.
pub(super) fn remap(disk: DataDisk, mapping: &str) -> String {
    format!("dmsetup load {0} --table \"0 $sectors {mapping}\"\ndmsetup resume {WITHOUT_FLUSH} {0}\n", disk.name())
}

/// The script that ends a stall or a delay. A disk that fails writes stays as it is, because only a power cut shows what it has lost.
pub(crate) fn release(disk: DataDisk) -> String {
    format!("{}[ \"$target\" != flakey ] || exit 0\n{}", read_mapping(disk), remap(disk, "linear $device 0"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::disk::Volume;
    use crate::model::view::WorkerView;

    #[test]
    fn a_disk_fault_applies_only_where_it_reaches_data() {
        let worker = NodeName::worker(0);
        let controller = NodeName::controller(0);
        let with = |volumes: &[Volume]| {
            let [namespace, name, uid] = ["shop", "db-0", "1"].map(str::to_owned);
            let pod = TargetPod { namespace, name, uid, node: worker.clone(), containers: Vec::new() };
            ClusterView {
                workers: vec![WorkerView { node: worker.clone(), ready: true, pods: 1 }],
                pods: vec![PodView {
                    pod,
                    owner: None,
                    is_match: true,
                    replica: None,
                    container_ids: Default::default(),
                    is_static: false,
                    containers: Vec::new(),
                    volumes: volumes.to_vec(),
                }],
                foreign_claims: ["shop/longhorn".to_owned()].into(),
                ..ClusterView::default()
            }
        };
        let on = |node: &NodeName| Chosen { nodes: vec![node.clone()], ..Chosen::default() };
        for volume in [Volume::Claim("data".into()), Volume::HostPath("/var/lib/volumes/db".into())] {
            assert_eq!(check_has_data(None, &on(&worker), &with(&[volume])), Ok(()));
        }
        assert_eq!(check_has_data(None, &on(&controller), &with(&[])), Ok(()));
        let refusals = [
            check_has_data(None, &on(&worker), &with(&[])),
            check_has_data(None, &on(&worker), &with(&[Volume::Claim("longhorn".into()), Volume::HostPath("/data".into())])),
            check_has_data(Some(DataDisk::Volumes), &on(&controller), &with(&[])),
            check_has_data(Some(DataDisk::Etcd), &on(&worker), &with(&[])),
        ];
        insta::assert_snapshot!(refusals.map(|result| result.expect_err("not applicable").message).join("\n"));
    }

    /// The file that repeats a failure of a sweep names the node instead of the pod.
    #[test]
    fn the_presets_never_hit_the_etcd_disk_of_a_controller() {
        let controller = [NodeName::controller(0)];
        for (name, fault) in crate::kinds::PRESETS {
            let script = crate::kinds::script(&fault, &controller, &controller, &crate::model::time_bounds::Timing::native(), "");
            assert!(script.inject.iter().all(|act| !act.to_string().contains("etcd disk")), "{name}");
        }
    }
}
