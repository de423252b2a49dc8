//! `fill-disk`: a node's volume disk or its system disk runs out of space. Unlike most faults, that survives a reboot.

use super::boot_settings::{apply_setting, remove_setting};
use super::disk::check_has_volumes;
use super::only_nodes;
use crate::kinds::{FaultKind, Removal, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::disk::FilledDisk;
use crate::model::error::FaultError;
use crate::model::fault::Fault;
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget};
use crate::model::view::ClusterView;
use crate::vms::TargetVms;
use ktcw_model::plan::VOLUMES_DIR;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;

/// The file that fills the system disk.
pub(crate) const SYSTEM_FILLER: &str = "/var/lib/ktcw-drill-filler";
const VOLUME_FILLER: &str = "/var/lib/volumes/.ktcw-drill-filler";

/// The name of its file in [`super::boot_settings::SETTINGS_DIR`], which exists for as long as the volume disk is full.
pub(crate) const SETTING: &str = "full-volume-disk";

/// The file with the number of blocks that ext4 keeps for itself, even from root.
const RESERVE: &str = "/sys/fs/ext4/$(basename $(realpath /dev/mapper/volumes))/reserved_clusters";
/// The default of that number on disks of 1 GiB or more, from `ext4_set_resv_clusters` in Linux.
const USUAL_RESERVE: u32 = 4096;

pub(super) const PRESET: Preset = ("fill-disk", Fault::FillDisk { disk: FilledDisk::Volumes });

pub(super) struct FillDisk {
    pub disk: FilledDisk,
}

impl FaultKind for FillDisk {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_nodes(target)
    }

    fn applies(&self, chosen: &Chosen, view: &ClusterView) -> Result<(), FaultError> {
        match self.disk {
            FilledDisk::Volumes => check_has_volumes(chosen, view),
            FilledDisk::System => Ok(()),
        }
    }

    fn removal(&self) -> Option<Removal> {
        (self.disk == FilledDisk::System).then_some(Removal::All)
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Disk,
            tolerates: &[],
            position: Position::Anywhere,
            weight: 1,
            holds_s: &[10, 20],
            min_hold_s: 10,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        let disk = self.disk;
        Script::new(
            scene.each_node(|node| Act::FillDisk { node, disk }),
            scene.each_node(|node| Claim::DiskFull { node, disk }),
            scene.each_node(|node| Act::FreeDisk { node, disk }),
        )
    }
}

/// The script that fills a disk. It asks for far too much, and ext4 keeps the blocks that it could allocate before it failed. Allocated
/// blocks take no space on the host.
pub(crate) fn fill(disk: FilledDisk) -> String {
    match disk {
        FilledDisk::System => {
            format!("fallocate -l 1T {SYSTEM_FILLER} || true\nhead -c 64M /dev/zero >>{SYSTEM_FILLER} || true\n")
        }
        // The file makes the disk look full. The reserve keeps it full when the application deletes files.
        FilledDisk::Volumes => {
            apply_setting(SETTING, &format!("fallocate -l 1T {VOLUME_FILLER} || true\nstat -f -c %b {VOLUMES_DIR} >{RESERVE}\n"))
        }
    }
}

/// The script that undoes [`fill`]. It does nothing if the disk has not been filled.
pub(crate) fn free(disk: FilledDisk) -> String {
    match disk {
        // Without a restart, the kubelet would keep reporting disk pressure for five minutes.
        FilledDisk::System => {
            format!(
                "if [ -e {SYSTEM_FILLER} ]; then rm {SYSTEM_FILLER}; systemctl --no-block try-restart kubelet.service || true; fi\n"
            )
        }
        // This syncs only the directory, so that a power cut cannot bring the file back.
        FilledDisk::Volumes => {
            remove_setting(SETTING, &format!("echo {USUAL_RESERVE} >{RESERVE}\nrm -f {VOLUME_FILLER}\nsync {VOLUMES_DIR}\n"))
        }
    }
}

/// Checks that another MiB cannot be allocated.
pub(crate) async fn prove(vms: &TargetVms, node: &NodeName, disk: FilledDisk) -> Result<Proof, FaultError> {
    let filler = if disk == FilledDisk::System { SYSTEM_FILLER } else { VOLUME_FILLER };
    // A write would make ext4 flush other files in search of space.
    let script = format!("LC_ALL=C fallocate --keep-size --offset 1T --length 1M {filler} 2>&1 && echo 'there is free space'\n");
    let output = vms.output(node, script).await?;
    Ok(Proof { held: output.contains("No space left"), evidence: one_line(&output) })
}
