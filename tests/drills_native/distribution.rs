//! Benchmark: runs leader-kill thirty times with default timers and compares the outages with the model (one to two election
//! timeouts).
//!
//! Runs on three clusters in parallel, because a run mostly waits. The results stay in `target/bench` until `make clean`.

use crate::cluster::Cluster;
use crate::injector::Native;
use crate::runs::{Steady, drill, results_dir, run_with_retries, timestamp};
use ktcw_judge::verdict::DrillOutcome;
use serde_json::{Value, json};
use std::sync::Arc;

const CLUSTERS: usize = 3;
const RUNS: usize = 30;
/// Outages according to the model, in milliseconds. A busy host may add `SLACK_MS`.
const MEDIAN_MS: f64 = 1200.0;
const P99_MS: f64 = 1800.0;
const SLACK_MS: f64 = 400.0;
/// A split vote adds another election. With thirty runs, the 99th percentile is the longest outage.
const SPLIT_MS: f64 = 1000.0;

/// Runs the drill several times on a new cluster. Returns the measurements and the environment.
fn series(runs: usize) -> (Vec<Value>, Value) {
    let cluster = Arc::new(Cluster::start(3));
    let native = Native::new(cluster.clone());
    let etcd_cluster = cluster.etcd_cluster();
    let drill = drill("leader-kill");
    let all = cluster.block_on(async || {
        let mut all = Vec::new();
        for _ in 0..runs {
            let Steady { record, judgement, discarded } = run_with_retries(&drill, &etcd_cluster, &native, &cluster).await;
            let figures = &judgement.etcd.as_ref().expect("etcd was watched").figures;
            all.push(json!({
                "result": judgement.result,
                "reasons": judgement.reasons,
                "discarded_before": discarded,
                "write_gap_ms": figures.longest_write_gap.length().as_secs_f64() * 1e3,
                "client_gap_ms": figures.client_gap.length().as_secs_f64() * 1e3,
                "new_leader_ms": figures.time_to_new_leader_us.map(|us| us as f64 / 1e3),
                "full_membership_ms": figures.time_to_full_membership_us.map(|us| us as f64 / 1e3),
                "baseline_p99_ms": record.baseline.p99.as_secs_f64() * 1e3,
                "lost": figures.lost_acknowledged_writes,
                "killed": record.first_step().chosen.nodes,
            }));
        }
        all
    });
    (all, json!({ "timing": etcd_cluster.environment.timing, "host_cpus": etcd_cluster.environment.host_cpus }))
}

#[test]
fn outages_after_a_leader_kill_match_the_model() {
    let mut results = Vec::new();
    let mut environment = Value::Null;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..CLUSTERS).map(|_| scope.spawn(|| series(RUNS / CLUSTERS))).collect();
        for thread in threads {
            let (runs, series_environment) = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            results.extend(runs);
            environment = series_environment;
        }
    });
    let mut gaps: Vec<f64> = results.iter().filter_map(|run| run["write_gap_ms"].as_f64()).collect();
    gaps.sort_by(f64::total_cmp);
    assert_eq!(gaps.len(), RUNS);
    let percentile = |percent: usize| gaps[(gaps.len() * percent).div_ceil(100).max(1) - 1];
    let discarded: usize = results.iter().filter_map(|run| run["discarded_before"].as_array()).map(Vec::len).sum();
    let summary = json!({
        "drill": "leader-kill", "runs": gaps.len(), "discarded": discarded,
        "clusters_at_a_time": CLUSTERS, "environment": environment,
        "write_gap_ms": { "min": gaps[0], "median": percentile(50), "p95": percentile(95), "p99": percentile(99) },
        "model_ms": { "median": MEDIAN_MS, "p99": P99_MS },
        "above_the_model_ms": { "median": percentile(50) - MEDIAN_MS, "p99": percentile(99) - P99_MS },
        "each": results,
    });
    let file = results_dir().join(format!("leader-kill-{RUNS}-{}.json", timestamp()));
    std::fs::write(&file, serde_json::to_vec_pretty(&summary).expect("json")).expect("written");
    eprintln!(
        "leader-kill ×{RUNS} ({discarded} invalid runs discarded): write gap, ms: {}; above the model: {} → {}",
        summary["write_gap_ms"],
        summary["above_the_model_ms"],
        file.display()
    );
    // Save the results first, because they are needed most after a failure.
    let failed: Vec<&Value> = results.iter().filter(|run| run["result"] != json!(DrillOutcome::Pass)).collect();
    assert!(failed.is_empty(), "{failed:#?}");
    assert!(percentile(50) <= MEDIAN_MS + SLACK_MS, "{}", summary["write_gap_ms"]);
    assert!(percentile(95) <= P99_MS + SLACK_MS && percentile(99) <= P99_MS + SPLIT_MS, "{}", summary["write_gap_ms"]);
}
