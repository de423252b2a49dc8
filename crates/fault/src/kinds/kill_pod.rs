//! `kill-pod`: all processes of pods get SIGKILL. The kubelet restarts their containers.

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

pub(super) const PRESET: Preset = ("kill-pod", Fault::KillPod {});

pub(super) struct KillPod;

impl Kind for KillPod {
    fn accepts(&self, target: &FaultTarget) -> Result<(), String> {
        only_pods(target)
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Kill,
            tolerates: &[Effect::Kill, Effect::Pause, Effect::Network, Effect::Disk, Effect::Power],
            position: Position::Anywhere,
            weight: 6,
            holds_s: &[1],
            min_hold_s: 0,
            needs_restore: false,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(scene.each_pod(|pod| Act::KillPod { pod }), scene.each_pod(|pod| Claim::PodKilled { pod }), Vec::new())
    }
}

/// Fails without any container, because containers that had already ended must not count as killed.
pub(crate) fn kill(pod: &TargetPod) -> String {
    for_containers(pod, "echo 1 >$group/cgroup.kill") + "test -n \"$group\"\n"
}

/// A kubelet keeps the back-off of its containers in memory. Its restart leaves them running, and changes no setting.
pub(crate) fn reset_back_off() -> String {
    "systemctl restart kubelet.service\nuntil curl --silent --fail --output /dev/null http://127.0.0.1:10248/healthz; do sleep 0.5; done\n"
        .to_owned()
}

pub(crate) async fn prove(vms: &Vms, pod: &TargetPod) -> Result<Proof, String> {
    let alive = vms.count_containers(pod, "populated 1").await?;
    Ok(Proof { held: alive == 0, evidence: format!("{alive} of {} containers have processes", pod.containers.len()) })
}
