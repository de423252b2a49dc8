//! `lose-volume`: pods are killed, and come back with empty volumes. `steps.sh` has the steps on the node.
//!
//! ```text
//! freeze the pods ─► kill them and the kubelet ─► empty their volumes ─┬──────────────────────────────────┬─► start the kubelet
//!                                                                      ├─ delete the claims and the pods ─┤
//!                                                                      └─ start, wait for a file, kill ───┘
//! ```
//!
//! Only a new kubelet mounts a volume of a running pod again, as for `crash`.

pub(crate) mod claims;
mod directories;

use super::only_pods;
use crate::kinds::{FaultKind, Removal, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::disk::Volume;
use crate::model::error::FaultError;
use crate::model::fault::{Fault, MAX_KILL_DELAY_MS};
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget, TargetPod};
use crate::model::view::ClusterView;
use crate::vms::TargetVms;
use directories::LostVolume;
use futures::future::join_all;
use ktcw_adapters::ssh::quote;
use ktcw_model::plural::counted;
use ktcw_model::spec::NodeName;
use std::collections::BTreeSet;
use std::time::Duration;

/// The directory `state` of `steps.sh`.
const STATE: &str = "/run/ktcw-drill/lose-volume";

/// If a start is to be interrupted, a pod that has written no file to its empty volume is killed after this time.
const FIRST_FILE_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for one step on a node, which may delete many files, or wait for the first new one.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) const PRESET: Preset = ("lose-volume", Fault::LoseVolume { delete_claim: false, kill_after_ms: None });
pub(super) const WITH_CLAIM: Preset = ("lose-claim", Fault::LoseVolume { delete_claim: true, kill_after_ms: None });
/// After this delay, an installer has written the files by which it later recognises an installation, but has not finished.
pub(super) const THEN_KILL: Preset =
    ("lose-volume-and-kill", Fault::LoseVolume { delete_claim: false, kill_after_ms: Some(100) });

#[derive(Clone, Copy)]
pub(crate) struct LoseVolume {
    pub delete_claim: bool,
    pub kill_after_ms: Option<u32>,
}

impl FaultKind for LoseVolume {
    fn problems(&self) -> Vec<String> {
        match self.kill_after_ms {
            Some(_) if self.delete_claim => vec!["kill_after_ms: it cannot be combined with delete_claim".to_owned()],
            Some(ms) if ms > MAX_KILL_DELAY_MS => {
                vec![format!("kill_after_ms: {ms} is out of range; accepted: 0 to {MAX_KILL_DELAY_MS}")]
            }
            _ => Vec::new(),
        }
    }

    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_pods(target)
    }

    fn applies(&self, chosen: &Chosen, view: &ClusterView) -> Result<(), FaultError> {
        for target in view.pods.iter().filter(|it| chosen.means(&it.pod)) {
            let name = &target.pod.name;
            if target.claims().is_empty() {
                return Err(FaultError::not_applicable(format!("{name} has no volume claim to lose")));
            }
            let mut claims = target.volumes.iter().filter(|volume| matches!(volume, Volume::Claim(_)));
            if let Some(claim) = claims.find(|claim| !view.is_on_volume_disk(&target.pod, claim)) {
                return Err(FaultError::not_applicable(format!("{claim} of {name} is not on the volume disk")));
            }
        }
        Ok(())
    }

    /// Its repair starts the kubelet, without which the other pods of the node would suffer.
    fn is_repaired_at_once(&self) -> bool {
        true
    }

    fn removal(&self) -> Option<Removal> {
        self.delete_claim.then_some(Removal::Targets)
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Crash,
            tolerates: &[],
            position: Position::Anywhere,
            weight: 1,
            holds_s: &[1],
            min_hold_s: 0,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        let LoseVolume { delete_claim, kill_after_ms } = *self;
        let mut claims = match kill_after_ms {
            None => scene.each_pod(|pod| Claim::VolumesEmptied { pod }),
            Some(_) => scene.each_pod(|pod| Claim::StartInterrupted { pod }),
        };
        let mut repair = scene.each_node(|node| Act::RestartPods { node });
        if delete_claim {
            claims.extend(scene.each_pod(|pod| Claim::ClaimsDeleted { pod }));
            repair.extend(scene.each_pod(|pod| Act::RecreateClaims { pod }));
        }
        Script::new(vec![Act::LoseVolumes { pods: scene.pods.to_vec(), delete_claim, kill_after_ms }], claims, repair)
    }
}

/// The script that calls functions of `steps.sh`, if a loss has begun. The lock keeps a repair from overtaking the injection.
fn call(functions: &str) -> String {
    format!(
        "if [ -e {STATE} ]; then exec 9<{STATE}; flock 9; fi\nif [ -e {STATE}/functions ]; then . {STATE}/functions; {functions}; fi\n"
    )
}

/// Kills all these pods, and empties their volumes. They stay down until the repair.
pub(crate) async fn inject(vms: &TargetVms, pods: &[TargetPod], options: LoseVolume) -> Result<(), FaultError> {
    let volumes = directories::find(vms.api()?, pods).await?;
    if options.delete_claim {
        volumes.iter().try_for_each(LostVolume::check_is_replaceable)?;
    }
    let nodes: BTreeSet<&NodeName> = pods.iter().map(|pod| &pod.node).collect();
    let counts = run_on_all(vms, &nodes, |node| prepare_and_count(node, &volumes)).await?;
    check_has_files(&counts)?;
    // No pod may die before those on all nodes are frozen, because the others would see that, and react.
    run_on_all(vms, &nodes, |_| call("freeze")).await?;
    run_on_all(vms, &nodes, |_| call("kill_pods; empty_volumes")).await?;
    if options.delete_claim {
        claims::delete(vms.api()?, pods, &volumes).await?;
    }
    match options.kill_after_ms {
        Some(ms) => interrupt_start(vms, &nodes, Duration::from_millis(ms.into())).await,
        None => Ok(()),
    }
}

/// The first script for a node, which gets those of the `volumes` that are on it.
fn prepare_and_count(node: &NodeName, volumes: &[LostVolume]) -> String {
    let mut arguments = Vec::new();
    for volume in volumes.iter().filter(|volume| volume.pod.node == *node) {
        arguments.extend([quote(&volume.pod.uid), quote(volume.claim_name()), quote(&volume.directory.to_string_lossy())]);
    }
    format!("{}prepare {}\ncount_files\n", include_str!("steps.sh"), arguments.join(" "))
}

/// Refuses to empty volumes that are empty already, because the application would pass without having lost anything.
fn check_has_files(counts: &str) -> Result<(), FaultError> {
    let counts = parse_counts(counts);
    if counts.iter().any(|count| count.files > 0) {
        return Ok(());
    }
    let claims: Vec<&str> = counts.iter().map(|count| count.claim).collect();
    Err(FaultError::not_applicable(format!(
        "there is no file to lose in claim {}; check where the application keeps its data",
        claims.join(", ")
    )))
}

/// Lets the pods start, and kills them again `delay` after they have written their first files.
async fn interrupt_start(vms: &TargetVms, nodes: &BTreeSet<&NodeName>, delay: Duration) -> Result<(), FaultError> {
    let timeout_s = FIRST_FILE_TIMEOUT.as_secs();
    run_on_all(vms, nodes, |_| call(&format!("interrupt_start {} {timeout_s}", delay.as_secs_f64()))).await.map(drop)
}

/// Runs a script on each node at once, and returns their outputs one after another.
async fn run_on_all(
    vms: &TargetVms,
    nodes: &BTreeSet<&NodeName>,
    script: impl Fn(&NodeName) -> String,
) -> Result<String, FaultError> {
    let outputs = join_all(nodes.iter().map(|node| vms.within(TIMEOUT, node, format!("set -e\n{}", script(node))))).await;
    outputs.into_iter().map(|output| Ok(output?.stdout_text())).collect()
}

/// Checks that the pod has no process, and that its volumes are empty.
pub(crate) async fn prove_emptied(vms: &TargetVms, pod: &TargetPod) -> Result<Proof, FaultError> {
    let counts = vms.output(&pod.node, call(&format!("prove_emptied {}", quote(&pod.uid)))).await?;
    Ok(proof_from(&counts, "deleted from"))
}

/// Checks that the pod has no process again, and counts the files that it has written to its emptied volumes.
pub(crate) async fn prove_interrupted(vms: &TargetVms, pod: &TargetPod) -> Result<Proof, FaultError> {
    let counts = vms.output(&pod.node, call(&format!("prove_interrupted {}", quote(&pod.uid)))).await?;
    Ok(proof_from(&counts, "written to the emptied"))
}

/// A line of `count_files`.
struct FileCount<'a> {
    claim: &'a str,
    files: usize,
}

fn parse_counts(output: &str) -> Vec<FileCount<'_>> {
    let mut counts = Vec::new();
    for line in output.lines() {
        if let [_uid, claim, files] = line.split(' ').collect::<Vec<_>>()[..]
            && let Ok(files) = files.parse()
        {
            counts.push(FileCount { claim, files });
        }
    }
    counts
}

/// Turns lines of `count_files` into evidence such as "3 files deleted from claim data". There are no lines if the claim is false.
fn proof_from(counts: &str, what_happened: &str) -> Proof {
    let describe = |count: &FileCount| format!("{} {what_happened} claim {}", counted(count.files, "file"), count.claim);
    let parts: Vec<String> = parse_counts(counts).iter().map(describe).collect();
    if parts.is_empty() {
        return Proof { held: false, evidence: "it still has processes or its old files".to_owned() };
    }
    Proof { held: true, evidence: parts.join(", ") }
}

/// The repair, which a timer in the guest can perform too.
pub(crate) fn restart_pods_script() -> String {
    format!("set -e\n{}rm -rf {STATE}\n", call("restart_pods"))
}

/// Lets the pods on a node start again. It first completes a loss that was interrupted.
pub(crate) async fn restart_pods(vms: &TargetVms, node: &NodeName) -> Result<(), FaultError> {
    vms.within(TIMEOUT, node, restart_pods_script()).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_counted_files_are_a_proof() {
        let proof = proof_from("1f data 3\n1f log 1\n", "deleted from");
        assert!(proof.held);
        assert_eq!(proof.evidence, "3 files deleted from claim data, 1 file deleted from claim log");
        assert!(!proof_from("", "deleted from").held);
    }

    #[test]
    fn volumes_without_any_file_are_not_emptied() {
        assert!(check_has_files("1f data 0\n2e data 1\n").is_ok());
        assert!(check_has_files("1f data 0\n1f log 0\n").expect_err("nothing to lose").message.contains("claim data, log"));
    }

    #[test]
    fn a_start_is_interrupted_only_with_the_same_claim_and_soon() {
        let is_valid = |delete_claim, ms| LoseVolume { delete_claim, kill_after_ms: Some(ms) }.problems().is_empty();
        assert!(is_valid(false, MAX_KILL_DELAY_MS));
        assert!(!is_valid(false, MAX_KILL_DELAY_MS + 1));
        assert!(!is_valid(true, 0));
    }
}
