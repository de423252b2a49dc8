//! `pause-pod`: all processes of pods are frozen. Their connections stay open, but they do not respond.

use super::only_pods;
use crate::kinds::{Kind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::fault::Fault;
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{FaultTarget, TargetPod};
use crate::vms::{Vms, for_containers};

pub(super) const PRESET: Preset = ("pause-pod", Fault::PausePod {});

pub(super) struct PausePod;

impl Kind for PausePod {
    fn accepts(&self, target: &FaultTarget) -> Result<(), String> {
        only_pods(target)
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Pause,
            tolerates: &[Effect::Kill, Effect::Pause, Effect::Network, Effect::Disk, Effect::Power],
            position: Position::Anywhere,
            weight: 4,
            holds_s: &[5, 10, 20, 40],
            min_hold_s: 10,
            needs_restore: false,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(
            scene.each_pod(|pod| Act::PausePod { pod }),
            scene.each_pod(|pod| Claim::PodPaused { pod }),
            scene.each_pod(|pod| Act::ContinuePod { pod }),
        )
    }
}

pub(crate) fn set_frozen(pod: &TargetPod, is_frozen: bool) -> String {
    for_containers(pod, &format!("echo {} >$group/cgroup.freeze", u8::from(is_frozen)))
}

pub(crate) async fn prove(vms: &Vms, pod: &TargetPod) -> Result<Proof, String> {
    let (frozen, all) = (vms.count_containers(pod, "frozen 1").await?, pod.containers.len());
    Ok(Proof { held: frozen > 0 && frozen == all, evidence: format!("{frozen} of {all} containers are frozen") })
}
