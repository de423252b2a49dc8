//! `fail-disk`: a disk fails all writes, so flushes return EIO. Linux then marks the pages as clean and keeps serving reads from them.
//! The repair is therefore a power cut, after which the application sees what the disk really has.

use super::disk::{check_has_data, read_mapping, remap};
use super::only_nodes;
use super::power_off::{cut_power, power_on};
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
use ktcw_model::host::DomainState;
use ktcw_model::spec::NodeName;

pub(super) const PRESET: Preset = ("fail-disk", Fault::FailDisk { disk: Some(DataDisk::Volumes) });

pub(super) struct FailDisk {
    pub disk: Option<DataDisk>,
}

impl FaultKind for FailDisk {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_nodes(target)
    }

    fn applies(&self, chosen: &Chosen, view: &ClusterView) -> Result<(), FaultError> {
        check_has_data(self.disk, chosen, view)
    }

    fn may_stop_programs(&self) -> bool {
        true
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Disk,
            tolerates: &[],
            position: Position::Anywhere,
            weight: 1,
            holds_s: &[5, 10],
            min_hold_s: 10,
            cuts_power: true,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(
            scene.each_disk(self.disk, |node, disk| Act::FailDisk { node, disk }),
            scene.each_disk(self.disk, |node, disk| Claim::DiskFailing { node, disk }),
            scene.each_disk(self.disk, |node, disk| Act::RecoverDisk { node, disk }),
        )
    }
}

/// The script that makes all writes fail. `dm-flakey` works for 0 s and fails for 1 s in turn, so it always fails. Reads still work.
pub(crate) fn fail(disk: DataDisk) -> String {
    read_mapping(disk) + &remap(disk, "flakey $device 0 0 1 1 error_writes")
}

/// Cuts the power of a node whose disk fails writes, and starts the node again. It looks at the disk first, because a repair may be
/// repeated, or follow an injection that never happened.
pub(crate) async fn recover(vms: &TargetVms, node: &NodeName, disk: DataDisk) -> Result<(), FaultError> {
    if vms.states().await?.get(node) == Some(&DomainState::Running) {
        if !vms.output(node, format!("dmsetup table {}\n", disk.name())).await?.contains("flakey") {
            return Ok(());
        }
        cut_power(vms, std::slice::from_ref(node)).await?;
    }
    power_on(vms, node).await
}

/// Checks that a direct write fails. It does not flush: that would abort the journal, and the application should be the one to meet the
/// error.
pub(crate) async fn prove(vms: &TargetVms, node: &NodeName, disk: DataDisk) -> Result<Proof, FaultError> {
    let file = format!("/var/lib/{}/.ktcw-drill", disk.name());
    let output =
        vms.output(node, format!("LC_ALL=C dd if=/dev/zero of={file} bs=4k count=1 oflag=direct 2>&1\nrm -f {file}\n")).await?;
    // ext4 refuses all changes once it could not write its journal.
    let error = ["Input/output error", "Read-only file system"].into_iter().find(|error| output.contains(error));
    Ok(Proof { held: error.is_some(), evidence: error.unwrap_or("a write met no I/O error").to_owned() })
}
