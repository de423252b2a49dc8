//! `stall-disk`: a disk stops. Flushes hang, while `write` still returns as long as the kernel can keep the data in memory.

use super::disk::{WITHOUT_FLUSH, check_has_data};
use super::only_nodes;
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::disk::DataDisk;
use crate::model::error::FaultError;
use crate::model::fault::Fault;
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget};
use crate::model::view::ClusterView;
use crate::vms::TargetVms;
use ktcw_model::spec::NodeName;

pub(super) const PRESET: Preset = ("stall-disk", Fault::StallDisk { disk: Some(DataDisk::Volumes) });

pub(super) struct StallDisk {
    pub disk: Option<DataDisk>,
}

impl FaultKind for StallDisk {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_nodes(target)
    }

    fn applies(&self, chosen: &Chosen, view: &ClusterView) -> Result<(), FaultError> {
        check_has_data(self.disk, chosen, view)
    }

    /// A process that waits for its disk can neither be killed nor paused.
    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Disk,
            tolerates: &[Effect::Power],
            position: Position::Anywhere,
            weight: 1,
            holds_s: &[10, 20],
            min_hold_s: 10,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(
            scene.each_disk(self.disk, |node, disk| Act::StallDisk { node, disk }),
            scene.each_disk(self.disk, |node, disk| Claim::DiskStalled { node, disk }),
            scene.each_disk(self.disk, |node, disk| Act::ReleaseDisk { node, disk }),
        )
    }
}

/// The script that stalls a disk. New requests wait in the guest's memory and never reach QEMU, so a power cut drops them.
pub(crate) fn stall(disk: DataDisk) -> String {
    format!("dmsetup suspend {WITHOUT_FLUSH} {}\n", disk.name())
}

/// Asks the kernel about the device below the mount point. A write of our own would hang with locks of the file system.
pub(crate) async fn prove(vms: &TargetVms, node: &NodeName, disk: DataDisk) -> Result<Proof, FaultError> {
    let script = format!("cat /sys/dev/block/$(mountpoint --fs-devno /var/lib/{})/dm/suspended\n", disk.name());
    let held = vms.output(node, script).await?.trim() == "1";
    Ok(Proof { held, evidence: if held { "its device is suspended" } else { "its device is not suspended" }.to_owned() })
}
