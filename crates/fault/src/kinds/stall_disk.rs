//! `stall-disk`: writes block. The target says where: on the disk of an etcd member, or on a node's system disk, which has the volumes
//! of its pods.

use super::only_nodes;
use crate::kinds::{Kind, Scene};
use crate::model::act::{Act, Claim};
use crate::model::injector::Proof;
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use crate::vms::Vms;
use ktcw_model::spec::NodeName;

/// Whether writes hang on the disk `$1`, by default etcd's. `touch` works even on a full disk, so only a freeze can block it. It ends with the thaw.
pub(crate) const FROZEN: &str = r#"frozen() {
  local disk=${1:-/var/lib/etcd}
  mountpoint -q "$disk" || return 1
  touch "$disk"/.ktcw-drill </dev/null >/dev/null 2>&1 &
  local toucher=$!
  for _ in 1 2 3 4 5 6 7 8 9 10 11 12; do
    if ! kill -0 "$toucher" 2>/dev/null; then rm -f "$disk"/.ktcw-drill; return 1; fi
    sleep 0.1
  done
}
"#;

pub(super) struct StallDisk;

impl Kind for StallDisk {
    fn accepts(&self, target: &FaultTarget) -> Result<(), String> {
        only_nodes(target)
    }

    fn script(&self, scene: &Scene) -> Script {
        match scene.target.is_members() {
            true => Script::new(
                scene.each_node(|node| Act::StallDisk { node }),
                scene.each_node(|node| Claim::DiskStalled { node }),
                scene.each_node(|node| Act::UnstallDisk { node }),
            ),
            false => Script::new(
                scene.each_node(|node| Act::StallVolumes { node }),
                scene.each_node(|node| Claim::VolumesStalled { node }),
                scene.each_node(|node| Act::UnstallVolumes { node }),
            ),
        }
    }
}

/// Freezing a frozen disk fails, so check on failure whether it is frozen. Not before, because a busy disk looks the same.
pub(crate) fn stall_disk(disk: &str) -> String {
    format!("{FROZEN}fsfreeze --freeze {disk} || frozen {disk}\n")
}

/// Thawing fails on a disk that is not frozen, so only check that writes work afterwards.
pub(crate) fn unstall_disk(disk: &str) -> String {
    format!(
        "{FROZEN}fsfreeze --unfreeze {disk} 2>/dev/null || true\nif frozen {disk}; then echo 'writes still wait' >&2; exit 1; fi\n"
    )
}

pub(crate) async fn prove(vms: &Vms, node: &NodeName, disk: &str) -> Result<Proof, String> {
    let held = vms.output(node, format!("{FROZEN}if frozen {disk}; then echo frozen; fi\n")).await?.trim() == "frozen";
    Ok(Proof { held, evidence: if held { "a write waits for more than a second" } else { "a write returned" }.to_owned() })
}
