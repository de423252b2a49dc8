//! `pause-pod`: all processes of pods are stopped. Their connections stay open, but they do not respond.
//!
//! The cgroup freezer alone would not look like a hung server: no command can start in a frozen container, and the kubelet does not
//! count a probe that cannot start as failed.

use super::only_pods;
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::Fault;
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{FaultTarget, TargetPod};
use crate::vms::{TargetVms, for_containers};

pub(super) const PRESET: Preset = ("pause-pod", Fault::PausePod {});

pub(super) struct PausePod;

impl FaultKind for PausePod {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_pods(target)
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Pause,
            tolerates: &[Effect::Kill, Effect::Pause, Effect::Network, Effect::Disk, Effect::Crash, Effect::Power],
            position: Position::Anywhere,
            weight: 4,
            holds_s: &[5, 10, 20, 40],
            min_hold_s: 10,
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

/// A shell expression that lists the processes of the container `$group`.
const PIDS: &str = "$(find $group -name cgroup.procs -exec cat {} +)";

/// The command for [`TargetVms::change_containers`] that stops all processes of a container. The freezer keeps them from forking while they
/// get their signals. The runtime's own process is spared, because containerd waits for it while it starts a probe.
pub(crate) fn pause() -> String {
    format!(
        "echo 1 >$group/cgroup.freeze; \
         for pid in {PIDS}; do read -r name </proc/$pid/comm && [[ $name != runc* ]] && kill -STOP $pid || true; done; \
         echo 0 >$group/cgroup.freeze"
    )
}

/// The script that lets the processes of a pod continue. It ignores errors, because a liveness probe may be ending the container.
pub(crate) fn resume(pod: &TargetPod) -> String {
    for_containers(pod, &format!("echo 0 >$group/cgroup.freeze && kill -CONT {PIDS} || true"))
}

pub(crate) async fn prove(vms: &TargetVms, pod: &TargetPod) -> Result<Proof, FaultError> {
    let is_stopped = format!("grep -qs '^State:.T' $(printf '/proc/%s/status ' {PIDS})");
    let stopped = vms.count_containers(pod, &is_stopped).await?;
    let all = pod.containers.len();
    Ok(Proof { held: stopped > 0 && stopped == all, evidence: format!("{stopped} of {all} containers are stopped") })
}
