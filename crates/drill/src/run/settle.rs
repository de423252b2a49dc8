//! Waits after the repair until etcd has one leader, every member accepts writes, and Kubernetes and the application have
//! recovered.
//!
//! A timeout is recorded and does not end the run: a cluster that does not recover is a result of the drill.

use crate::run::state::RunState;
use crate::workload::api_load::KubeLoad;
use ktcw_fault::etcd::{EtcdCluster, await_healthy, recovery_timeout};
use ktcw_fault::kube::{Kube, Lease, ObservedPod};
use ktcw_fault::model::clock::At;
use ktcw_judge::file::drill::PodExpectation;
use ktcw_model::cluster_time::sleep;
use ktcw_model::plan::ELECTIONS;
use ktcw_model::wait::{self, Readiness, TimedOut};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the load continues after the cluster has recovered.
const LOAD_AFTER_RECOVERY: Duration = Duration::from_millis(1200);
/// The load also continues for at least this many writes of each client.
const WRITES_AFTER_RECOVERY: u32 = 12;
/// The shortest timeout for Kubernetes nodes and pods to recover. A kubelet reports its status every ten seconds.
const MIN_KUBE_TIMEOUT: Duration = Duration::from_secs(90);

/// How long a run waits for the cluster after the repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    /// Everything gets its time to recover, and is then observed.
    Full,
    /// The run is being abandoned, so it only gives etcd a moment.
    Brief,
}

/// How long Kubernetes may take to recover.
pub(super) fn kube_timeout(etcd_cluster: &EtcdCluster) -> Duration {
    recovery_timeout(etcd_cluster).max(MIN_KUBE_TIMEOUT)
}

/// Returns the first election whose lease is unchanged. A lease keeps the name of a dead holder, so only a renewal proves that
/// there is a leader.
fn unrenewed(before: &BTreeMap<String, Lease>, now: &BTreeMap<String, Lease>) -> Option<&'static str> {
    ELECTIONS.into_iter().find(|name| now.get(*name).is_none_or(|lease| before.get(*name) == Some(lease)))
}

impl RunState<'_> {
    /// Returns how long to retry listing the pods at the end. It is zero, for a single attempt, if the fault is not undone or the
    /// cluster has not recovered.
    pub(super) fn final_kube_timeout(&self) -> Duration {
        let repaired = self.record.after.leftovers.as_ref().is_ok_and(Vec::is_empty);
        let recovered = self.record.marks.settled.is_some() && !matches!(self.record.kube_back, Some(Err(_)));
        if repaired && recovered { kube_timeout(&self.etcd_cluster) } else { Duration::ZERO }
    }

    /// Waits until everything has recovered, and observes it for a while.
    pub(super) async fn settle(&mut self, patience: Patience) {
        if self.record.watches_etcd() {
            self.settle_etcd(patience).await;
        }
        let has_begun = if self.record.is_control { self.record.aborted.is_none() } else { self.record.marks.inject.is_some() };
        if has_begun
            && patience == Patience::Full
            && let Some(load) = &self.application
        {
            self.options.cancel.run_until_cancelled(self.recover_and_observe(load)).await;
        }
        self.record.marks.end = Some(self.clock.now());
    }

    /// Waits until etcd and then Kubernetes have recovered, and lets the load continue for a moment. A timeout is only reported,
    /// because a cluster that does not recover is a result of the drill.
    async fn settle_etcd(&mut self, patience: Patience) {
        let timeout = match patience {
            Patience::Full => recovery_timeout(&self.etcd_cluster),
            Patience::Brief => self.etcd_cluster.ask_timeout() * 2,
        };
        if let Err(error) = self.with_load_backoff(await_healthy(&self.etcd_cluster, timeout)).await {
            self.report_progress(&error.message);
            return;
        }
        // Without a fault, there is nothing to recover from.
        if self.record.marks.repaired.is_none() {
            return;
        }
        if let Err(error) = self.with_load_backoff(self.await_writes(timeout)).await {
            self.report_progress(&error.to_string());
        }
        // The check I8 fails without this mark. It is set even if the wait for writes has timed out.
        self.record.marks.settled = Some(self.clock.now());
        self.report_progress("all etcd members follow one leader again");
        if patience == Patience::Brief {
            return;
        }

        if let Some(recovered) = self.with_load_backoff(self.await_kube(kube_timeout(&self.etcd_cluster))).await {
            let recovered = recovered.map_err(|error| error.to_string());
            if let Err(why) = &recovered {
                self.report_progress(why);
            }
            self.record.kube_back = Some(recovered);
        }
        sleep(LOAD_AFTER_RECOVERY.max(self.record.baseline.interval * WRITES_AFTER_RECOVERY)).await;
    }

    /// Waits for a successful write through every member. A member that follows the leader may still be unable to forward writes
    /// to it until TCP retransmits, which takes longer the more packets were lost.
    async fn await_writes(&self, timeout: Duration) -> Result<(), TimedOut> {
        let Some(load) = &self.cluster_load else { return Ok(()) };
        let repair_started = self.record.marks.fault().to;
        wait::until(
            "every etcd member to accept writes",
            timeout,
            Duration::from_millis(50),
            |_| (),
            || async {
                let silent = load.etcd.recorder.silent(repair_started, self.etcd_cluster.members.len());
                if silent.is_empty() {
                    return Readiness::Ready(());
                }
                let names: Vec<String> = silent.into_iter().map(|member| self.record.member_name(member)).collect();
                Readiness::NotYet(format!("no successful write through {}", names.join(", ")))
            },
        )
        .await
    }

    /// Waits until Kubernetes has recovered. Returns `None` if the drill does not probe the API.
    async fn await_kube(&self, timeout: Duration) -> Option<Result<(), TimedOut>> {
        if !self.record.drill.load.api {
            return None;
        }
        let load = self.cluster_load.as_ref()?.api.as_ref()?;
        let recovery = KubeRecovery {
            kube: self.options.kube.as_deref()?,
            load,
            repair_started: self.record.marks.fault().to,
            killed_pods: self.pods_expected_to_restart(load),
            first_leases: OnceCell::new(),
        };
        Some(wait::until("Kubernetes to recover", timeout, Duration::from_millis(500), |_| (), || recovery.check()).await)
    }

    /// Returns the pods that ran on the targets before the fault, if the drill expects them to restart.
    fn pods_expected_to_restart(&self, load: &KubeLoad) -> Vec<ObservedPod> {
        if self.record.drill.expect.pods != Some(PodExpectation::Restart) {
            return Vec::new();
        }
        let targets: Vec<String> = self.record.first_step().chosen.nodes.iter().map(|node| node.to_string()).collect();
        load.pods_before().into_iter().filter(|pod| targets.contains(&pod.node)).collect()
    }
}

/// Decides whether Kubernetes has recovered, from one look after another.
struct KubeRecovery<'a> {
    kube: &'a dyn Kube,
    load: &'a KubeLoad,
    repair_started: At,
    /// The pods that must restart, as they were before the fault.
    killed_pods: Vec<ObservedPod>,
    /// The leases when they were first read, against which a renewal shows.
    first_leases: OnceCell<BTreeMap<String, Lease>>,
}

impl KubeRecovery<'_> {
    /// Checks that every API endpoint responds, all nodes are Ready, both elections have a live leader, and the killed pods have
    /// restarted. Describes the first of these that is not so.
    async fn check(&self) -> Readiness<()> {
        let silent: Vec<String> = self.load.silent(self.repair_started).iter().map(|endpoint| endpoint.to_string()).collect();
        if !silent.is_empty() {
            return Readiness::NotYet(format!("no response from {}", silent.join(", ")));
        }
        match self.kube.unready().await {
            Ok(unready) if unready.is_empty() => (),
            Ok(unready) => return Readiness::NotYet(unready.join("; ")),
            Err(error) => return Readiness::NotYet(error.message),
        }
        let leases = match self.kube.sample().await {
            Ok(sample) => sample.leases,
            Err(error) => return Readiness::NotYet(error.message),
        };
        if let Some(name) = unrenewed(self.first_leases.get_or_init(|| leases.clone()), &leases) {
            return Readiness::NotYet(format!("the lease {name} has not been renewed"));
        }
        match self.pod_without_restart().await {
            Some(pod) => Readiness::NotYet(format!("{} has not restarted yet", pod.name)),
            None => Readiness::Ready(()),
        }
    }

    /// Returns the first killed pod for which the API does not show a new restart.
    async fn pod_without_restart(&self) -> Option<&ObservedPod> {
        if self.killed_pods.is_empty() {
            return None;
        }
        let current = self.kube.pods().await.unwrap_or_default();
        self.killed_pods.iter().find(|killed| !current.iter().any(|pod| pod.uid == killed.uid && pod.restarts > killed.restarts))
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
