//! `fill-disk`: a node's system disk, which has the volumes of its pods, runs out of space.

use super::only_nodes;
use crate::kinds::{Kind, Scene};
use crate::model::act::{Act, Claim};
use crate::model::injector::Proof;
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use crate::vms::Vms;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;

/// The file that fills a disk. Unlike other faults, it survives a reboot.
pub(crate) const FILLER: &str = "/var/lib/ktcw-drill-filler";

pub(super) struct FillDisk;

impl Kind for FillDisk {
    fn accepts(&self, target: &FaultTarget) -> Result<(), String> {
        only_nodes(target)
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(
            scene.each_node(|node| Act::FillVolumes { node }),
            scene.each_node(|node| Claim::VolumesFull { node }),
            scene.each_node(|node| Act::FreeVolumes { node }),
        )
    }
}

/// Allocated blocks take no space on the host. ext4 keeps those that it could allocate before it failed.
pub(crate) fn fill() -> String {
    format!("fallocate -l 1T {FILLER} || true\nhead -c 64M /dev/zero >>{FILLER} || true\n")
}

/// Restarts the kubelet, which would keep reporting disk pressure for five minutes.
pub(crate) fn free() -> String {
    format!("if [ -e {FILLER} ]; then rm {FILLER}; systemctl --no-block try-restart kubelet.service || true; fi\n")
}

pub(crate) async fn prove(vms: &Vms, node: &NodeName) -> Result<Proof, String> {
    let error = vms.output(node, format!("LC_ALL=C head -c 1M /dev/zero 2>&1 >>{FILLER} || true\n")).await?;
    Ok(Proof { held: error.contains("No space left"), evidence: one_line(&error) })
}
