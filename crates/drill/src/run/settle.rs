//! Waits after the repair until etcd has one leader, every member accepts writes, and Kubernetes and the application have recovered.
//!
//! A timeout is recorded and does not end the run: a cluster that does not recover is a result of the drill.

use crate::file::drill::PodExpectation;
use crate::run::state::RunState;
use ktcw_fault::etcd::{EtcdCluster, await_healthy, recovery_timeout};
use ktcw_fault::kube::{Lease, ObservedPod};
use ktcw_model::cluster_time::sleep;
use ktcw_model::plan::ELECTIONS;
use ktcw_model::wait;
use ktcw_model::wait::Readiness;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the load continues after the cluster has recovered.
const LOAD_AFTER_RECOVERY: Duration = Duration::from_millis(1200);
/// Least time for Kubernetes nodes and pods to recover. A kubelet reports its status every ten seconds.
const MIN_KUBE_TIMEOUT: Duration = Duration::from_secs(90);

/// How long Kubernetes may take to recover.
pub(super) fn kube_timeout(etcd_cluster: &EtcdCluster) -> Duration {
    recovery_timeout(etcd_cluster).max(MIN_KUBE_TIMEOUT)
}

/// The first election whose lease is unchanged. A lease keeps the name of a dead holder, so only a renewal proves that there is a leader.
fn unrenewed(before: &BTreeMap<String, Lease>, now: &BTreeMap<String, Lease>) -> Option<&'static str> {
    ELECTIONS.into_iter().find(|name| now.get(*name).is_none_or(|lease| before.get(*name) == Some(lease)))
}

impl RunState<'_> {
    /// How long to retry listing the pods at the end. Zero, for a single attempt, if the fault is not undone or the cluster has
    /// not recovered.
    pub(super) fn final_kube_timeout(&self) -> Duration {
        let repaired = self.record.after.leftovers.as_ref().is_ok_and(Vec::is_empty);
        let recovered = self.record.marks.settled.is_some() && !matches!(self.record.kube_back, Some(Err(_)));
        if repaired && recovered { kube_timeout(&self.etcd_cluster) } else { Duration::ZERO }
    }

    /// Waits until everything has recovered, and observes it for a while. `brief`: for a run that is being abandoned.
    pub(super) async fn settle(&mut self, brief: bool) {
        if self.record.watches_etcd() {
            self.settle_etcd(brief).await;
        }
        let has_begun = if self.record.is_control { self.record.aborted.is_none() } else { self.record.marks.inject.is_some() };
        if let Some(load) = self.application.as_ref().filter(|_| has_begun && !brief) {
            self.options.cancel.run_until_cancelled(self.recover_and_observe(load)).await;
        }
        self.record.marks.end = Some(self.clock.now());
    }

    /// Waits until the cluster has recovered, then lets the load continue for a moment.
    async fn settle_etcd(&mut self, brief: bool) {
        let deadline = if brief { self.etcd_cluster.ask_timeout() * 2 } else { recovery_timeout(&self.etcd_cluster) };
        match self.with_load_backoff(await_healthy(&self.etcd_cluster, deadline)).await {
            Ok(()) if self.record.marks.repaired.is_some() => {
                if let Err(why) = self.with_load_backoff(self.await_writes(deadline)).await {
                    self.report_progress(&why);
                }
                self.record.marks.settled = Some(self.clock.now());
                self.report_progress("all etcd members follow one leader again");
                if !brief && let Some(recovered) = self.with_load_backoff(self.await_kube(kube_timeout(&self.etcd_cluster))).await
                {
                    if let Err(why) = &recovered {
                        self.report_progress(why);
                    }
                    self.record.kube_back = Some(recovered);
                }
                if !brief {
                    sleep(LOAD_AFTER_RECOVERY.max(self.record.baseline.interval * 12)).await;
                }
            }
            Ok(()) => (),
            // Continue: a cluster that does not recover is a result of the drill.
            Err(why) => self.report_progress(&why.message),
        }
    }

    /// Waits for a successful write through every member. A member that follows the leader may still be unable to forward writes
    /// to it until TCP retransmits, which takes longer the more packets were lost.
    async fn await_writes(&self, deadline: Duration) -> Result<(), String> {
        let Some(running) = &self.running else { return Ok(()) };
        let (recorder, repair) = (&running.load.recorder, self.record.marks.fault().to);
        let probe = || async {
            let silent: Vec<String> = recorder
                .silent(repair, self.etcd_cluster.members.len())
                .into_iter()
                .map(|member| self.record.member_name(member))
                .collect();
            if silent.is_empty() {
                Readiness::Ready(())
            } else {
                Readiness::NotYet(format!("no successful write through {}", silent.join(", ")))
            }
        };
        let ended = wait::until("every etcd member to accept writes", deadline, Duration::from_millis(50), |_| (), probe).await;
        ended.map_err(|error| error.to_string())
    }

    /// Waits until every API endpoint responds, all nodes are Ready, both elections have a live leader, and the pods that the drill is
    /// expected to restart have restarted. Returns `None` if the drill does not probe the API.
    async fn await_kube(&self, deadline: Duration) -> Option<Result<(), String>> {
        let probing = self.running.as_ref().and_then(|running| running.kube.as_ref()).filter(|_| self.record.drill.load.api);
        let (Some(load), Some(kube)) = (probing, &self.options.kube) else { return None };
        let repair = self.record.marks.fault().to;
        let hit: Vec<String> = self.record.first_step().chosen.nodes.iter().map(|node| node.to_string()).collect();
        let killed_pods: Vec<_> = match self.record.drill.expect.pods {
            Some(PodExpectation::Restart) => load.pods_before().into_iter().filter(|pod| hit.contains(&pod.node)).collect(),
            _ => vec![],
        };
        let first_leases = OnceCell::new();
        let probe = || async {
            let silent: Vec<String> = load.silent(repair).iter().map(|endpoint| endpoint.to_string()).collect();
            if !silent.is_empty() {
                return Readiness::NotYet(format!("no response from {}", silent.join(", ")));
            }
            match kube.unready().await {
                Ok(unready) if unready.is_empty() => (),
                Ok(unready) => return Readiness::NotYet(unready.join("; ")),
                Err(error) => return Readiness::NotYet(error.message),
            }
            let leases = match kube.sample().await {
                Ok(sample) => sample.leases,
                Err(error) => return Readiness::NotYet(error.message),
            };
            if let Some(name) = unrenewed(first_leases.get_or_init(|| leases.clone()), &leases) {
                return Readiness::NotYet(format!("the lease {name} has not been renewed"));
            }
            let now = if killed_pods.is_empty() { vec![] } else { kube.pods().await.unwrap_or_default() };
            let restarted = |pod: &&ObservedPod| now.iter().any(|n| n.uid == pod.uid && n.restarts > pod.restarts);
            match killed_pods.iter().find(|pod| !restarted(pod)) {
                None => Readiness::Ready(()),
                Some(pod) => Readiness::NotYet(format!("{} has not restarted yet", pod.name)),
            }
        };
        let ended = wait::until("Kubernetes to recover", deadline, Duration::from_millis(500), |_| (), probe).await;
        Some(ended.map_err(|error| error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_election_has_a_leader_only_if_its_lease_is_renewed() {
        let leases = |times: [&str; 2]| {
            let lease = |time: &str| Lease { holder: "controller-0".to_owned(), transitions: 0, renewed: time.to_owned() };
            ELECTIONS.map(str::to_owned).into_iter().zip(times.map(lease)).collect()
        };
        let before = leases(["10:00:00", "10:00:01"]);
        assert_eq!(unrenewed(&before, &leases(["10:00:02", "10:00:03"])), None);
        assert_eq!(unrenewed(&before, &leases(["10:00:02", "10:00:01"])), Some("kube-scheduler"));
        assert_eq!(unrenewed(&before, &BTreeMap::new()), Some("kube-controller-manager"));
    }
}
