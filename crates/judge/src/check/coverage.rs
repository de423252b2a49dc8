//! Which of the application's data the faults have reached. It never changes a verdict, but says how much a PASS is worth.

use crate::history::application::ApplicationHistory;
use crate::history::pods::PodState;
use crate::history::record::Record;
use crate::history::step::StepRecord;
use crate::history::write_pod::UnknownWritePod;
use ktcw_fault::model::fault::Fault;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What the faults of a run have hit, and what they have left out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Coverage {
    /// In the order of the faults, and each pod only once.
    pub hit: Vec<HitPod>,
    /// The pods with a claim that no fault has hit, by their names before the first fault.
    pub never_hit: Vec<String>,
    /// The client's servers that have no claim, and that no fault has hit. Each is a proxy, or keeps data that was not tested.
    #[serde(default)]
    pub untested_servers: Vec<String>,
    /// How many pods had a claim before the first fault.
    pub pods_with_claims: usize,
    /// Whether one fault has hit all of those pods together.
    pub all_at_once: bool,
    /// Set if the power cuts of the run, or else all its faults, have reached no claim. A PASS then says nothing about lost writes.
    pub missed_claims: Option<MissedClaims>,
}

/// A pod that a fault has hit, directly or through its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HitPod {
    /// `NAME` in the drill's main namespace, and `NAME.NAMESPACE` in the others.
    pub name: String,
    /// Whether it was taking the client's writes when a fault hit it. `None`: that is unknown, or there is no client.
    pub takes_writes: Option<bool>,
}

/// Why a run has reached none of the application's claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "kebab-case")]
pub enum MissedClaims {
    /// The claims are on nodes that have kept their power.
    #[strum(serialize = "the power cut reached none of the application's claims")]
    OnOtherNodes,
    /// The drill has a client and no power cut, and its faults have hit only pods without a claim.
    #[strum(serialize = "no fault reached a pod with a claim")]
    OtherPods,
    /// The client writes to an application without any claim.
    #[strum(serialize = "the power cut reached no claim, because the application has none")]
    NoClaims,
}

/// One fault, and the pods that it has hit.
struct Strike<'a> {
    step: &'a StepRecord,
    pods: Vec<&'a PodState>,
}

impl Coverage {
    /// Computes the coverage of one run. Returns `None` if no fault has begun.
    pub(crate) fn of(record: &Record, application: &ApplicationHistory) -> Option<Coverage> {
        let strikes: Vec<Strike> = record.steps.iter().filter_map(|step| Strike::of(step, application)).collect();
        let first_fault = strikes.first()?.step.began()?;
        let data_pods: Vec<&PodState> = application.pods_at(first_fault).iter().filter(|pod| pod.keeps_data()).collect();
        let never_hit = data_pods.iter().filter(|pod| !strikes.iter().any(|strike| strike.reaches_claims_of(pod)));
        Some(Coverage {
            hit: merged(strikes.iter().flat_map(Strike::hit_pods)),
            never_hit: never_hit.map(|pod| pod.name.clone()).collect(),
            untested_servers: untested_servers(application, &strikes, application.pods_at(first_fault)),
            pods_with_claims: data_pods.len(),
            all_at_once: !data_pods.is_empty() && strikes.iter().any(|strike| strike.hits_at_once(&data_pods)),
            missed_claims: missed_claims(record, &strikes, &data_pods),
        })
    }

    /// What several runs from the same snapshot have covered together. Returns `None` if there is no run.
    pub fn together<'a>(runs: impl IntoIterator<Item = &'a Coverage>) -> Option<Coverage> {
        runs.into_iter().cloned().reduce(|earlier, later| Coverage {
            hit: merged(earlier.hit.into_iter().chain(later.hit)),
            never_hit: earlier.never_hit.into_iter().filter(|pod| later.never_hit.contains(pod)).collect(),
            untested_servers: earlier.untested_servers.into_iter().filter(|pod| later.untested_servers.contains(pod)).collect(),
            pods_with_claims: earlier.pods_with_claims.max(later.pods_with_claims),
            all_at_once: earlier.all_at_once || later.all_at_once,
            missed_claims: earlier.missed_claims.and(later.missed_claims),
        })
    }

    /// Lists the pods that were hit, such as "db-1 (not taking the writes)", or "db-0 (taking the writes), db-1".
    pub fn describe_hit(&self) -> String {
        let has_write_pod = self.hit.iter().any(|pod| pod.takes_writes == Some(true));
        let describe = |pod: &HitPod| match pod.takes_writes {
            Some(true) => format!("{} (taking the writes)", pod.name),
            Some(false) if !has_write_pod => format!("{} (not taking the writes)", pod.name),
            _ => pod.name.clone(),
        };
        let pods: Vec<String> = self.hit.iter().map(describe).collect();
        if pods.is_empty() { "no pod of the application".to_owned() } else { pods.join(", ") }
    }

    /// What was not tried, one sentence each.
    pub fn gaps(&self) -> Vec<String> {
        let mut gaps = Vec::new();
        if !self.never_hit.is_empty() {
            gaps.push(format!("pods with claims that were never hit: {}", self.never_hit.join(", ")));
        }
        if !self.untested_servers.is_empty() {
            gaps.push(format!(
                "servers of the client that have no claim and were never hit, so any data of their own is untested: {}",
                self.untested_servers.join(", ")
            ));
        }
        if self.pods_with_claims > 1 && !self.all_at_once {
            gaps.push("no fault hit all pods with claims at once".to_owned());
        }
        gaps
    }
}

impl<'a> Strike<'a> {
    /// Returns `None` if the step is a command, or has not taken effect.
    fn of(step: &'a StepRecord, application: &'a ApplicationHistory) -> Option<Strike<'a>> {
        let fault = step.fault.as_ref().filter(|_| step.failure.is_none())?;
        let pods = application.pods_at(step.began()?).iter().filter(|pod| pod.active && is_hit(pod, fault, step));
        Some(Strike { step, pods: pods.collect() })
    }

    fn reaches_data(&self) -> bool {
        self.pods.iter().any(|pod| pod.keeps_data())
    }

    /// Whether the fault has reached all claims of this pod. It may have hit the pod's successor, which has the same claims.
    fn reaches_claims_of(&self, pod: &PodState) -> bool {
        let reached: BTreeSet<&String> = self.pods.iter().filter(|hit| hit.keeps_data()).flat_map(|hit| &hit.claims).collect();
        pod.claims.iter().all(|claim| reached.contains(claim))
    }

    /// Whether the fault has reached the claims of all these pods at the same time. A rollout takes them one after another.
    fn hits_at_once(&self, pods: &[&PodState]) -> bool {
        let takes_turns = pods.len() > 1 && self.step.fault == Some(Fault::RolloutRestart {});
        !takes_turns && pods.iter().all(|pod| self.reaches_claims_of(pod))
    }

    /// The pods that the report names. It leaves out the bystanders on a node, unless the fault has hit nothing else.
    fn hit_pods(&self) -> Vec<HitPod> {
        let write_pod = self.step.write_pod.as_ref().and_then(|found| found.as_ref().ok());
        let matters = |pod: &PodState| pod.keeps_data() || is_chosen(pod, self.step) || write_pod == Some(&pod.name);
        let has_any = self.pods.iter().any(|pod| matters(pod));
        let named = self.pods.iter().filter(|pod| matters(pod) || !has_any);
        named.map(|pod| HitPod { name: pod.name.clone(), takes_writes: write_pod.map(|name| *name == pod.name) }).collect()
    }
}

fn is_chosen(pod: &PodState, step: &StepRecord) -> bool {
    step.chosen.pods.iter().any(|chosen| chosen.uid == pod.uid)
}

/// Whether the fault was aimed at this pod, or has reached it through its node.
fn is_hit(pod: &PodState, fault: &Fault, step: &StepRecord) -> bool {
    if !fault.hits_nodes() {
        return is_chosen(pod, step);
    }
    // A crash spares the pods without a volume on its disk.
    let is_spared = step.crash.as_ref().is_some_and(|crash| !pod.containers.iter().any(|id| crash.containers.contains(id)));
    !is_spared && pod.is_on_any(&step.chosen.nodes)
}

/// Names each pod once. A pod counts as taking the writes if it did so at any of its faults.
fn merged(pods: impl Iterator<Item = HitPod>) -> Vec<HitPod> {
    let mut merged: Vec<HitPod> = Vec::new();
    for pod in pods {
        match merged.iter_mut().find(|known| known.name == pod.name) {
            Some(known) => known.takes_writes = known.takes_writes.max(pod.takes_writes),
            None => merged.push(pod),
        }
    }
    merged
}

/// The pods that the client talks to, and that have neither a claim nor been hit. Faults follow the claims, so the claim of an
/// unrelated pod can lead them away from a server without persistence. `pods` are those before the first fault.
fn untested_servers(application: &ApplicationHistory, strikes: &[Strike], pods: &[PodState]) -> Vec<String> {
    let mut servers: BTreeSet<&String> = application.url_endpoints.iter().collect();
    for strike in strikes {
        // A driver may have gone on from the URL to another pod, as it does after asking a Sentinel.
        if let Some(Err(UnknownWritePod::Proxy(name))) = &strike.step.write_pod {
            servers.insert(name);
        }
    }
    let covered = pods.iter().filter(|pod| pod.keeps_data()).chain(strikes.iter().flat_map(|strike| strike.pods.iter().copied()));
    for pod in covered {
        servers.remove(&pod.name);
    }
    servers.into_iter().cloned().collect()
}

/// Says why the run has reached no claim. If it has power cuts, only those count, because only they lose unflushed data.
fn missed_claims(record: &Record, strikes: &[Strike], data_pods: &[&PodState]) -> Option<MissedClaims> {
    let cuts: Vec<&Strike> = strikes.iter().filter(|strike| strike.step.is_cut()).collect();
    // Without a client, the drill is about an outage, and the application may store nothing.
    let has_client = record.drill.client.is_some();
    if cuts.is_empty() {
        let has_missed = !data_pods.is_empty() && !strikes.iter().any(Strike::reaches_data);
        (has_missed && has_client).then_some(MissedClaims::OtherPods)
    } else if cuts.into_iter().any(Strike::reaches_data) {
        None
    } else if data_pods.is_empty() {
        has_client.then_some(MissedClaims::NoClaims)
    } else {
        Some(MissedClaims::OnOtherNodes)
    }
}
