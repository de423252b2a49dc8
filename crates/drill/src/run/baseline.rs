//! Measures latency under load before the fault, and reduces the load if etcd is overloaded.
//!
//! The limits of the drill's checks depend on this latency. A cluster that stays slow is drilled anyway.

use crate::check::etcd::SLOWEST_WRITE;
use crate::check::etcd::gaps::percentile;
use crate::history::etcd::{Baseline, MIN_BASELINE_WRITES};
use crate::run::options::Stage;
use crate::run::state::RunState;
use crate::workload::etcd_load as load;
use ktcw_fault::model::clock::human;
use ktcw_model::cluster_time::sleep;
use std::time::Duration;

/// Highest latency used for the limits of the checks, as a fraction of the election timeout.
const MAX_LATENCY: f64 = 0.1;
/// How often to repeat the measurement on a cluster that is slow because it is still starting containers or recovering.
const MAX_RETRIES: u32 = 3;

/// What to do after a measurement.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    /// Overloaded: measure again with this longer interval between writes.
    SlowDown(Duration),
    /// Too slow, but less load would not help: measure again.
    Retry,
    Accept,
}

fn next(baseline: &Baseline, election: Duration, retries_left: u32) -> Next {
    match load::slower_if_overloaded(baseline.interval, baseline.p99, election) {
        Some(slower) => Next::SlowDown(slower),
        None if retries_left > 0 && baseline.p99 > election.mul_f64(SLOWEST_WRITE) => Next::Retry,
        None => Next::Accept,
    }
}

impl RunState<'_> {
    pub(super) async fn baseline(&mut self) -> Result<(), String> {
        let election = self.etcd_cluster.environment.timing.election();
        let mut retries_left = MAX_RETRIES;
        loop {
            // Skip the first moments, which include connection setup or requests queued at the previous pace.
            sleep((self.record.baseline.interval * 4).max(self.record.baseline.p99 * 2)).await;
            self.take_baseline().await?;
            let baseline = self.record.baseline;
            let load = &self.running.as_ref().ok_or("there is no load")?.load;
            match next(&baseline, election, retries_left) {
                Next::SlowDown(slower) => {
                    load.set_interval(slower);
                    let (now, before) = (human(slower), human(baseline.interval));
                    self.report_progress(&format!(
                        "etcd is overloaded; each client now writes every {now} instead of every {before}"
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

    async fn take_baseline(&mut self) -> Result<(), String> {
        let from = self.clock.now();
        self.record.marks.baseline = Some(from);
        let duration = self.record.drill.load.baseline.of(&self.etcd_cluster.environment.timing);
        sleep(duration.max(self.record.baseline.interval * MIN_BASELINE_WRITES)).await;
        let now = self.clock.now();
        let running = self.running.as_ref().ok_or("there is no load")?;
        // Ignore the newest requests, which may still be waiting for a normal response.
        let recent = (self.median * 20).max(Duration::from_millis(100)).min(duration / 2);
        let ops = running.load.recorder.recorded(now);
        let (writes, acked, mut latencies) = load::write_stats(&ops, from, now.minus(recent));
        let baseline = &mut self.record.baseline;
        baseline.writes = writes;
        baseline.acked = acked;
        baseline.p99 = percentile(&mut latencies, 99.0);
        baseline.p50 = percentile(&mut latencies, 50.0);
        let timing = &mut self.record.environment.timing;
        // Capped, so that a slow cluster does not get unlimited time to recover.
        let counted = baseline.p99.min(timing.election().mul_f64(MAX_LATENCY));
        timing.latency_ms = u64::try_from(counted.as_millis()).unwrap_or(u64::MAX).max(1);
        let line = format!(
            "baseline: {} of {} writes succeeded, median {}, 99 % within {}",
            baseline.acked,
            baseline.writes,
            human(baseline.p50),
            human(baseline.p99)
        );
        self.report_stage(Stage::BaselineMeasured, &line);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overloaded_cluster_gets_less_load_and_then_more_time() {
        let (ms, election) = (Duration::from_millis, Duration::from_secs(1));
        let after =
            |interval, p99, left| next(&Baseline { interval: ms(interval), p99: ms(p99), ..Baseline::default() }, election, left);
        assert_eq!(after(25, 20, 3), Next::Accept);
        assert_eq!(after(25, 800, 3), Next::SlowDown(ms(50)));
        assert_eq!(after(200, 800, 3), Next::Retry, "a slower pace could not detect outages");
        assert_eq!(after(200, 800, 0), Next::Accept, "no retries left");
        assert_eq!(after(200, 400, 3), Next::Accept, "slow, but not enough to trigger elections");
    }
}
