//! Shuts down workers so that their pods end gracefully and run again after the next start.
//! The kubelet ends the pods, with the grace periods of cloud-init/kubelet.yaml.

use crate::power::state::{is_off, word};
use crate::power::vms::Vms;
use futures::future::{Either, select};
use ktcw_adapters::ssh::{Cmd, Guest};
use ktcw_model::cluster_time::Instant;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::{Readiness, TimedOut, until};
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Shell command that succeeds while a requested shutdown waits for pods.
pub(crate) const SHUTTING_DOWN: &str = "busctl get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager \
     PreparingForShutdown | grep -q true";

/// containerd has a directory here for each running container.
const TASKS: &str = "/run/containerd/io.containerd.runtime.v2.task/k8s.io";

/// Shell command that shuts down a worker. Succeeds if it is already shutting down.
///
/// During a shutdown the kubelet reports its pods as Failed, and pods without a controller would never run again. To prevent
/// that, the command first blocks the kubelet's connections to the API. Pods can still reach it.
pub(crate) fn shutdown_command() -> String {
    format!(
        "nft 'table inet ktcw_stop {{ chain output {{ type filter hook output priority 0; \
         socket cgroupv2 level 2 \"system.slice/kubelet.service\" tcp dport 6443 reject with tcp reset; }}; }}'; \
         systemctl poweroff || {SHUTTING_DOWN}"
    )
}

/// Shell script that prints the pods with running containers as `namespace/name`, one per line.
pub(crate) fn list_running_pods() -> String {
    format!(
        "cd {TASKS} && cat */config.json 2>/dev/null | jq -r '.annotations \
         | select(.\"io.kubernetes.cri.container-type\" == \"container\") \
         | .\"io.kubernetes.cri.sandbox-namespace\" + \"/\" + .\"io.kubernetes.cri.sandbox-name\"' | sort -u"
    )
}

/// The longest time that a kubelet delays a shutdown for its pods: `shutdownGracePeriod`, and a minute to notice that they have
/// ended.
const MAX_POD_SHUTDOWN: Duration = Duration::from_secs(3600 + 60);
/// Give up on a worker after this time without an answer. A busy worker may answer late.
const MAX_SILENCE: Duration = Duration::from_secs(60);
/// Timeout of one query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// What a worker that is shutting down has last said about its pods.
struct RemainingPods {
    /// The pods that still run, in one line.
    pods: String,
    answered: Instant,
}

impl RemainingPods {
    /// Takes the worker's list of pods, or `None` if it did not answer. The wait is over once the list is empty, or the worker
    /// has been silent for too long.
    fn observe(&mut self, answer: Option<&str>) -> Readiness<()> {
        if let Some(list) = answer {
            self.pods = one_line(&list.lines().collect::<Vec<_>>().join(", "));
            self.answered = Instant::now();
            if self.pods.is_empty() {
                return Readiness::Ready(());
            }
        }
        if self.answered.elapsed() >= MAX_SILENCE { Readiness::Ready(()) } else { Readiness::NotYet(self.pods.clone()) }
    }
}

/// Waits until no pod runs on a worker that is shutting down, its VM is off, or it has not answered for `MAX_SILENCE`. Reports
/// the remaining pods to `on_progress`.
pub(crate) async fn wait_until_pods_ended(vms: &Vms, guest: &dyn Guest, node: &NodeName, on_progress: &(dyn Fn(&str) + Sync)) {
    let remaining = Mutex::new(RemainingPods { pods: String::new(), answered: Instant::now() });
    let report = |pods: &str| {
        if !pods.is_empty() {
            on_progress(&format!("{node}: waiting for pods to end: {pods}"));
        }
    };
    let waited = until("the pods to end", MAX_POD_SHUTDOWN, Duration::from_secs(1), report, || async {
        let answer = match select(
            pin!(wait_until_off(vms, node, QUERY_TIMEOUT * 2)),
            pin!(guest.run(node, Cmd::new(list_running_pods(), QUERY_TIMEOUT))),
        )
        .await
        {
            Either::Left(_) => return Readiness::Ready(()),
            Either::Right((answer, _)) => answer.ok().filter(|output| output.ok()),
        };
        let list = answer.map(|output| output.stdout_text());
        remaining.lock().unwrap_or_else(PoisonError::into_inner).observe(list.as_deref())
    });
    // After a timeout the caller cuts the power.
    let _ = waited.await;
}

/// Waits until a VM is off.
pub(super) async fn wait_until_off(vms: &Vms, node: &NodeName, within: Duration) -> Result<(), TimedOut> {
    let probe = || async {
        match vms.power().await {
            Ok(power) if is_off(power.get(node)) => Readiness::Ready(()),
            Ok(power) => Readiness::NotYet(word(power.get(node)).to_owned()),
            Err(error) => Readiness::NotYet(error.to_string()),
        }
    };
    until(format!("{node} to power off"), within, Duration::from_millis(200), |_| (), probe).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_ends_only_with_an_empty_list_of_pods() {
        let mut remaining = RemainingPods { pods: String::new(), answered: Instant::now() };
        assert!(matches!(remaining.observe(Some("a/x\nb/y\n")), Readiness::NotYet(pods) if pods == "a/x, b/y"));
        assert!(matches!(remaining.observe(None), Readiness::NotYet(pods) if pods == "a/x, b/y"));
        assert!(matches!(remaining.observe(Some("")), Readiness::Ready(())));
    }
}
