//! `slow-disk`: each write and each flush of a disk takes longer. One `fsync` needs several of them in a row.

use super::disk::{check_has_data, read_mapping, remap};
use super::only_nodes;
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::disk::DataDisk;
use crate::model::error::FaultError;
use crate::model::fault::{Fault, MAX_DISK_DELAY_MS};
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget};
use crate::model::view::ClusterView;
use crate::vms::TargetVms;
use ktcw_model::spec::NodeName;

/// A flush may seem this much shorter than the delay: `/proc/uptime` counts in steps of 10 ms, kernel timers in steps of 4 ms.
const TOLERANCE_MS: u32 = 14;

pub(super) const PRESET: Preset = ("slow-disk", Fault::SlowDisk { delay_ms: 200, disk: Some(DataDisk::Volumes) });

pub(super) struct SlowDisk {
    pub delay_ms: u32,
    pub disk: Option<DataDisk>,
}

impl FaultKind for SlowDisk {
    fn problems(&self) -> Vec<String> {
        if (1..=MAX_DISK_DELAY_MS).contains(&self.delay_ms) {
            return Vec::new();
        }
        vec![format!("fault.delay_ms: {} is out of range; accepted: 1 to {MAX_DISK_DELAY_MS}", self.delay_ms)]
    }

    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_nodes(target)
    }

    fn applies(&self, chosen: &Chosen, view: &ClusterView) -> Result<(), FaultError> {
        check_has_data(self.disk, chosen, view)
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Disk,
            tolerates: &[Effect::Kill, Effect::Power],
            position: Position::Anywhere,
            weight: 1,
            holds_s: &[10, 20],
            min_hold_s: 10,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        let delay_ms = self.delay_ms;
        Script::new(
            scene.each_disk(self.disk, |node, disk| Act::SlowDisk { node, disk, delay_ms }),
            scene.each_disk(self.disk, |node, disk| Claim::DiskSlowed { node, disk, delay_ms }),
            scene.each_disk(self.disk, |node, disk| Act::ReleaseDisk { node, disk }),
        )
    }
}

/// The script that delays a disk. `dm-delay` takes a device, an offset and a delay for reads, and then the same for writes and flushes.
pub(crate) fn slow_down(disk: DataDisk, delay_ms: u32) -> String {
    read_mapping(disk) + &remap(disk, &format!("delay $device 0 0 $device 0 {delay_ms}"))
}

/// Times a flush of the device, which leaves the files' data in memory. A busy node is slow anyway, so the mapping must agree.
pub(crate) async fn prove(vms: &TargetVms, node: &NodeName, disk: DataDisk, delay_ms: u32) -> Result<Proof, FaultError> {
    let script = format!("{}disk={}\n{}", read_mapping(disk), disk.name(), include_str!("time_flush.sh"));
    let output = vms.output(node, script).await?;
    Ok(match output.trim().strip_prefix(&format!("delay {delay_ms} ")).and_then(|ms| ms.parse::<u32>().ok()) {
        Some(ms) => Proof { held: ms >= delay_ms.saturating_sub(TOLERANCE_MS), evidence: format!("a flush took {ms} ms") },
        None => Proof { held: false, evidence: "its device has no such delay".to_owned() },
    })
}
