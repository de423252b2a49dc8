//! Measures latency under load before the fault, and reduces the load if etcd is overloaded.
//!
//! The limits of the drill's checks depend on this latency. A cluster that stays slow is drilled anyway.

use crate::run::options::Stage;
use crate::run::state::{ClusterLoad, RunState};
use crate::workload::etcd_load::{self as load, WriteStats};
use ktcw_fault::model::clock::human;
use ktcw_judge::check::etcd::SLOWEST_WRITE;
use ktcw_judge::check::etcd::gaps::percentile;
use ktcw_judge::history::etcd::{Baseline, MIN_BASELINE_WRITES};
use ktcw_judge::history::failure::Failure;
use ktcw_model::cluster_time::sleep;
use std::time::Duration;

/// Highest latency used for the limits of the checks, as a fraction of the election timeout.
const MAX_LATENCY: f64 = 0.1;
/// How often to repeat the measurement on a cluster that is slow because it is still starting containers or recovering.
const MAX_RETRIES: u32 = 3;

/// What to do after a measurement.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    /// etcd is overloaded: measure again with this longer interval between writes.
    SlowDown(Duration),
    /// etcd is too slow, but less load would not help: measure again.
    Retry,
    Accept,
}

/// Decides by the latency of a measurement whether the baseline is complete.
fn next(baseline: &Baseline, election: Duration, retries_left: u32) -> Next {
    match load::slower_if_overloaded(baseline.interval, baseline.p99, election) {
        Some(slower) => Next::SlowDown(slower),
        None if retries_left > 0 && baseline.p99 > election.mul_f64(SLOWEST_WRITE) => Next::Retry,
        None => Next::Accept,
    }
}

impl RunState<'_> {
    /// Measures the latency of etcd under the load until it is acceptable, or until neither less load nor more time can help.
    /// A latency that stays too high is not an error: it is recorded as the baseline, and the check V2 judges it later.
    pub(super) async fn measure_baseline(&mut self) -> Result<(), Failure> {
        let election = self.etcd_cluster.environment.timing.election();
        let mut retries_left = MAX_RETRIES;
        loop {
            // Skip the first moments, which include connection setup or requests queued at the previous pace.
            sleep((self.record.baseline.interval * 4).max(self.record.baseline.p99 * 2)).await;
            self.take_baseline().await?;
            let baseline = self.record.baseline;
            let load = &self.running_load()?.etcd;
            match next(&baseline, election, retries_left) {
                Next::SlowDown(slower) => {
                    load.set_interval(slower);
                    self.report_progress(&format!(
                        "etcd is overloaded; each client now writes every {} instead of every {}",
                        human(slower),
                        human(baseline.interval)
                    ));
                    self.record.baseline.interval = slower;
                }
                Next::Retry => {
                    retries_left -= 1;
                    self.report_progress("etcd is so slow that elections may happen without a fault; measuring again");
                }
                Next::Accept => {
                    load.set_failover_baseline(self.untargeted_member(), baseline.p99);
                    return Ok(());
                }
            }
        }
    }

    /// Lets the load run for the length of the baseline, and records its latency. The limits of the checks then use that latency.
    async fn take_baseline(&mut self) -> Result<(), Failure> {
        let start = self.clock.now();
        self.record.marks.baseline = Some(start);
        let duration = self.record.drill.load.baseline.of(&self.etcd_cluster.environment.timing);
        sleep(duration.max(self.record.baseline.interval * MIN_BASELINE_WRITES)).await;

        let now = self.clock.now();
        // Ignore the newest requests, which may still be waiting for a normal response.
        let too_recent = (self.median_latency * 20).max(Duration::from_millis(100)).min(duration / 2);
        let ops = self.running_load()?.etcd.recorder.recorded(now);
        let WriteStats { writes, acked, mut latencies } = load::write_stats(&ops, start, now.minus(too_recent));
        let p99 = percentile(&mut latencies, 99.0);
        let p50 = percentile(&mut latencies, 50.0);
        self.record.baseline = Baseline { writes, acked, p50, p99, ..self.record.baseline };

        let timing = &mut self.record.environment.timing;
        // The latency is capped, so that a slow cluster does not get unlimited time to recover.
        let counted = p99.min(timing.election().mul_f64(MAX_LATENCY));
        timing.latency_ms = u64::try_from(counted.as_millis()).unwrap_or(u64::MAX).max(1);
        let line = format!("baseline: {acked} of {writes} writes succeeded, median {}, 99 % within {}", human(p50), human(p99));
        self.report_stage(Stage::BaselineMeasured, &line);
        Ok(())
    }

    fn running_load(&self) -> Result<&ClusterLoad, Failure> {
        self.cluster_load.as_ref().ok_or_else(|| Failure::application("there is no load"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overloaded_cluster_gets_less_load_and_then_more_time() {
        let ms = Duration::from_millis;
        let election = Duration::from_secs(1);
        let after =
            |interval, p99, left| next(&Baseline { interval: ms(interval), p99: ms(p99), ..Baseline::default() }, election, left);
        assert_eq!(after(25, 20, 3), Next::Accept);
        assert_eq!(after(25, 800, 3), Next::SlowDown(ms(50)));
        assert_eq!(after(200, 800, 3), Next::Retry, "a slower pace could not detect outages");
        assert_eq!(after(200, 800, 0), Next::Accept, "no retries left");
        assert_eq!(after(200, 400, 3), Next::Accept, "slow, but not enough to trigger elections");
    }
}
