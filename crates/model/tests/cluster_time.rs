//! The cluster clock belongs to the process, so this test has a process of its own.

#![expect(clippy::disallowed_methods, reason = "compares the cluster clock with the host's")]

use ktcw_model::cluster_time::{self, Instant};
use ktcw_model::wait::{Readiness, until};
use std::future::pending;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Seconds of cluster time and of host time that `work` takes.
async fn seconds(work: impl Future) -> (u64, u64) {
    let cluster = Instant::now();
    let host = tokio::time::Instant::now();
    work.await;
    (cluster.elapsed().as_secs(), host.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn deadlines_polls_and_measurements_follow_the_dilation() {
    assert_eq!(seconds(cluster_time::sleep(SECOND)).await, (1, 1));
    cluster_time::set_dilation(8.try_into().expect("a factor"));
    assert_eq!(seconds(cluster_time::sleep(SECOND)).await, (1, 8));
    assert_eq!(seconds(cluster_time::timeout(SECOND, pending::<()>())).await, (1, 8));
    assert_eq!(seconds(ktcw_model::host_time::timeout(SECOND * 8, pending::<()>())).await, (1, 8));
    let mut ticks = cluster_time::interval(SECOND);
    ticks.tick().await;
    assert_eq!(seconds(ticks.tick()).await, (1, 8));
    let never = || async { Readiness::<()>::NotYet(String::new()) };
    assert_eq!(seconds(until("nothing", SECOND * 10, SECOND * 3, |_| (), never)).await, (9, 72));
}
