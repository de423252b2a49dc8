//! Notices that a host is too slow for the time dilation of its cluster, long before a step times out.

use super::action::{Action, ApplyStep};
use ktcw_model::cluster_time;
use ktcw_model::dilation::Dilation;
use ktcw_model::event::Events;
use ktcw_model::plan::{Accel, Plan};
use std::pin::pin;
use std::sync::Once;
use std::time::Duration;

/// With a suitable factor, a VM boots in half of this cluster time, and so do an API server, a kubelet and the default add-ons.
const SLOW_START: Duration = Duration::from_secs(40);

/// The cluster time after which a step is suspiciously slow. `None` if its duration says little about the CPU.
fn usual_limit(action: &Action) -> Option<Duration> {
    match action {
        Action::AwaitSsh | Action::AwaitApiserver | Action::AwaitNodeReady => Some(SLOW_START),
        // metrics-server also waits for two scrapes.
        Action::AwaitWorkloads => Some(SLOW_START * 2),
        _ => None,
    }
}

/// Tells the user what to do if the host is too slow. Returns `None` with KVM.
pub(crate) fn advice(plan: &Plan) -> Option<String> {
    let name = &plan.cluster;
    let current = plan.resolved.dilation;
    let remedy = match current {
        Dilation::MAX => "fewer nodes".to_owned(),
        _ => format!("--time-dilation {}", Dilation::at_least(f64::from(current.factor().max(2) * 2))),
    };
    (plan.resolved.accel == Accel::Tcg).then(|| {
        format!(
            "the host may be too slow for time dilation {current}: stop other programs, or delete the cluster (ktcw-vm down -c {name}) \
             and create it with {remedy}; `snapshot export` saves its data"
        )
    })
}

/// Runs the `work` of a step, and warns if the step depends on the CPU and takes too long. The steps of a run share `warning`.
pub(super) async fn watch<T>(plan: &Plan, step: &ApplyStep, warning: &Once, events: &Events, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    if let (Some(limit), Some(advice)) = (usual_limit(&step.action), advice(plan)) {
        if let Ok(result) = cluster_time::timeout(limit, &mut work).await {
            return result;
        }
        let text = format!("warning: still {} after {}; {advice}", step.action.what(), cluster_time::describe(limit));
        warning.call_once(|| events.note(text));
    }
    work.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::{Inventory, steps};
    use ktcw_model::plan::samples;

    #[tokio::test(start_paused = true)]
    async fn slow_emulated_starts_cause_one_warning() {
        for (accel, takes, warnings) in
            [(Accel::Tcg, SLOW_START * 2, 1), (Accel::Tcg, SLOW_START / 2, 0), (samples::kvm(), SLOW_START * 2, 0)]
        {
            let (plan, warning, (events, received)) = (samples::plan("ktcw", 3, 0, accel), Once::new(), Events::channel());
            for step in steps(&plan, &Inventory::default()) {
                watch(&plan, &step, &warning, &events, cluster_time::sleep(takes)).await;
            }
            assert_eq!(received.len(), warnings, "{takes:?}");
        }
    }
}
