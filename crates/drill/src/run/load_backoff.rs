//! Reduces the load when the cluster is slow to recover after the repair, because a busy host may not manage both.
//!
//! Before the repair the load stays constant, because the checks depend on the measured latency. It is never reduced so far that
//! an outage of a fifth of an election timeout would go unnoticed.

use crate::run::state::RunState;
use crate::workload::etcd_load as load;
use ktcw_fault::model::clock::human;
use ktcw_model::cluster_time;
use std::pin::pin;
use std::time::Duration;

/// Election timeouts to wait before each halving of the load.
const BACKOFF_ELECTIONS: u32 = 20;

impl RunState<'_> {
    /// Awaits `work`, and halves the load each time it takes too long.
    pub(super) async fn with_load_backoff<T>(&self, work: impl Future<Output = T>) -> T {
        let interval = self.etcd_cluster.environment.timing.election() * BACKOFF_ELECTIONS;
        call_while_waiting(interval, work, || self.reduce_load()).await
    }

    fn reduce_load(&self) {
        let Some(cluster_load) = &self.cluster_load else { return };
        let Some(slower) = load::slower(cluster_load.etcd.interval(), self.etcd_cluster.environment.timing.election()) else {
            return;
        };
        self.report_progress(&format!("recovery is slow; reducing the load: each client now writes every {}", human(slower)));
        cluster_load.etcd.set_interval(slower);
        if let Some(kube) = &cluster_load.api {
            kube.halve();
        }
    }
}

/// Awaits `work`, and calls `late` each time another `interval` has passed.
async fn call_while_waiting<T>(interval: Duration, work: impl Future<Output = T>, mut late: impl FnMut()) -> T {
    let mut work = pin!(work);
    loop {
        match cluster_time::timeout(interval, &mut work).await {
            Ok(done) => return done,
            Err(_) => late(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::cluster_time::sleep;

    #[tokio::test(start_paused = true)]
    async fn the_callback_runs_once_per_interval_while_waiting() {
        let second = Duration::from_secs(1);
        for (takes, calls) in [(0, 0), (9, 0), (11, 1), (35, 3)] {
            let mut times = 0;
            let done = call_while_waiting(second * 10, async { sleep(second * takes).await }, || times += 1).await;
            assert_eq!((done, times), ((), calls), "{takes} s");
        }
    }
}
