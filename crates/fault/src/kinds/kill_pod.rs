//! `kill-pod`: all processes of pods, or of one container of each, get SIGKILL. The kubelet restarts their containers.

use super::only_pods;
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::Fault;
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::selector::is_dns_name;
use crate::model::target::{FaultTarget, TargetPod};
use crate::vms::TargetVms;

pub(super) const PRESET: Preset = ("kill-pod", Fault::KillPod { container: None });

pub(super) struct KillPod {
    pub container: Option<String>,
}

impl FaultKind for KillPod {
    fn problems(&self) -> Vec<String> {
        let invalid = self.container.iter().filter(|name| !is_dns_name(name));
        invalid.map(|name| format!("container: {name:?} is not the name of a container")).collect()
    }

    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_pods(target)
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Kill,
            tolerates: &[Effect::Kill, Effect::Pause, Effect::Network, Effect::Disk, Effect::Crash, Effect::Power],
            position: Position::Anywhere,
            weight: 6,
            holds_s: &[1],
            min_hold_s: 0,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(
            scene.each_pod(|pod| Act::KillPod { pod, container: self.container.clone() }),
            scene.each_pod(|pod| Claim::PodKilled { pod, container: self.container.clone() }),
            Vec::new(),
        )
    }
}

/// The command for [`TargetVms::change_containers`] that kills all processes of a container.
pub(crate) const KILL: &str = "echo 1 >$group/cgroup.kill";

pub(crate) async fn prove(vms: &TargetVms, pod: &TargetPod) -> Result<Proof, FaultError> {
    let alive = vms.count_containers(pod, "grep -qsx 'populated 1' $group/cgroup.events").await?;
    Ok(Proof { held: alive == 0, evidence: format!("{alive} of {} containers have processes", pod.containers.len()) })
}
