//! A generated drill must hit the data wherever it is: behind a proxy, on one of several brokers, or on a primary among replicas.

use crate::support::examples::{Generated, has_lost_writes, run_expecting};
use crate::support::rig::{Rig, step};
use ktcw_judge::report::Report;
use ktcw_judge::verdict::DrillOutcome::{Fail, Pass};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

pub(crate) const SEEDS: [u64; 3] = [1, 2, 3];
/// Of examples/redis/replicas.yaml. It is not the first pod, which a guess would choose.
const PRIMARY: &str = "redis-1";

/// The nodes that the run has cut, in their order.
fn cut_nodes(report: &Report) -> Vec<String> {
    report.record.steps.iter().flat_map(|step| &step.chosen.nodes).map(ToString::to_string).collect()
}

/// The names of the pods that the run has hit.
fn hit_pods(report: &Report) -> BTreeSet<&str> {
    report.judgement.coverage.iter().flat_map(|coverage| &coverage.hit).map(|pod| pod.name.as_str()).collect()
}

fn node_of(rig: &Rig, selector: &str) -> String {
    rig.kubectl(&format!("get pods -l {selector} -o jsonpath={{.items[0].spec.nodeName}}")).trim().to_owned()
}

fn run_with_seed_loses_writes(rig: &Rig, drill: &Generated, seed: u64) {
    let report = run_expecting(Fail, rig, &drill.file, &["--seed", &seed.to_string()]);
    assert!(has_lost_writes(&report), "seed {seed}: {:?}", report.judgement.reasons);
}

/// `flushing`: the manifest that says when Redis flushes.
fn redis_behind_a_proxy(rig: &Rig, flushing: &str) -> Generated {
    let inputs = [flushing, "redis/redis.yaml", "haproxy/haproxy.yaml", "redis/image.tar", "haproxy/image.tar"];
    Generated::new(rig, "redis://proxy", &inputs)
}

pub(crate) fn a_redis_that_loses_writes_behind_a_proxy_fails_for_three_seeds(rig: &Rig) {
    let drill = redis_behind_a_proxy(rig, "redis/everysec.yaml");
    for seed in SEEDS {
        run_with_seed_loses_writes(rig, &drill, seed);
    }
}

pub(crate) fn a_safe_redis_behind_a_proxy_passes_a_cut_of_its_own_node(rig: &Rig) {
    let drill = redis_behind_a_proxy(rig, "redis/always.yaml");
    let report = run_expecting(Pass, rig, &drill.file, &[]);
    let data_node = node_of(rig, "app=redis");
    assert_ne!(node_of(rig, "app=proxy"), data_node);
    assert_eq!(cut_nodes(&report), [data_node]);
}

/// The client's stream has one copy. `flushing`: the manifest that says when NATS flushes.
fn three_brokers(rig: &Rig, flushing: &str) -> Generated {
    Generated::new(rig, "nats://nats", &[flushing, "nats/nats.yaml", "nats/image.tar"])
}

/// Each seed has a test of its own, because a run boots three nodes.
pub(crate) fn a_single_copy_on_one_of_three_brokers_loses_writes(rig: &Rig, seed: u64) {
    run_with_seed_loses_writes(rig, &three_brokers(rig, "nats/default.yaml"), seed);
}

pub(crate) fn a_single_copy_that_is_always_flushed_passes_a_cut_of_each_broker(rig: &Rig) {
    let drill = three_brokers(rig, "nats/always.yaml");
    let report = run_expecting(Pass, rig, &drill.file, &[]);
    let mut nodes = cut_nodes(&report);
    nodes.sort();
    assert_eq!(nodes, rig.workers());
    assert_eq!(report.record.steps.len(), 3, "the nodes are cut one after another");
    assert_eq!(hit_pods(&report), BTreeSet::from(["nats-0", "nats-1", "nats-2"]));
    let coverage = report.judgement.coverage.as_ref().expect("the coverage");
    assert!(coverage.never_hit.is_empty(), "{:?}", coverage.never_hit);
}

fn primary_and_replicas(rig: &Rig, url: &str) -> Generated {
    Generated::new(rig, url, &["redis/always.yaml", "redis/replicas.yaml", "redis/image.tar"])
}

/// Asserts that writes have failed, and for much longer than the usual pause between two of them.
#[track_caller]
fn assert_writes_were_down(report: &Report) {
    let rows = &report.judgement.availability;
    let writes = rows.iter().find(|row| row.name == "the client's writes").expect("a row for the writes");
    assert!(writes.during.failures > 0, "{writes:?}");
    assert!(writes.outage.length() > Duration::from_millis(200), "{writes:?}");
}

/// The only run of the sweep that has aimed this fault at the pod that takes the writes.
fn run_on_the_writable_pod<'a>(cells: &'a [Value], fault: &str) -> &'a Value {
    let cell = cells.iter().find(|cell| cell["role"] == "the pod that takes the writes" && cell["fault"] == fault);
    &cell.unwrap_or_else(|| panic!("no cell for {fault}: {cells:?}"))["runs"][0]
}

/// The URL leads to all three pods, so only the client's connection tells the primary from its replicas.
pub(crate) fn a_sweep_of_pods_with_equal_labels_shows_the_outage_of_the_primary(rig: &Rig) {
    let drill = primary_and_replicas(rig, "redis://redis");
    let out = drill.directory.path().join("sweep").display().to_string();
    let options = ["--yes", "--faults", "kill-pod,power-off", "--runs", "1", "--budget", "24h", "--out", &out];
    let sweep = rig.run_json(&[&["drill", "sweep", &drill.file], &options[..]].concat()).exits(0).json();
    step(&sweep.to_string());
    let cells = sweep["cells"].as_array().expect("cells");
    for fault in ["kill-pod", "power-off"] {
        let run = run_on_the_writable_pod(cells, fault);
        assert_eq!(run["coverage"]["hit"], json!([{ "name": PRIMARY, "takes_writes": true }]), "{fault}");
        assert_eq!(run["coverage"]["never_hit"], json!(["redis-0", "redis-2"]), "{fault}");
        let saved = rig.run_json(&["drill", "report", run["run"].as_str().expect("a run")]).exits(0);
        let report: Report = serde_json::from_str(&saved.out).expect("a report");
        assert_writes_were_down(&report);
    }
}

/// Sweeps a primary and its replicas, and returns the result with the exit code. All calls for one `out` continue the same sweep.
fn sweep(rig: &Rig, drill: &Generated, out: &str, options: &[&str]) -> (Value, i32) {
    let out = drill.directory.path().join(out).display().to_string();
    let ended = rig.run_json(&[&["drill", "sweep", &drill.file, "--yes", "--out", &out], options].concat());
    step(&std::fs::read_to_string(format!("{out}/scorecard.md")).expect("a scorecard"));
    (ended.json(), ended.code)
}

fn cells_with_runs(sweep: &Value) -> Vec<&Value> {
    sweep["cells"].as_array().expect("cells").iter().filter(|cell| !cell["score"].is_null()).collect()
}

pub(crate) fn a_sweep_finds_the_lost_volume_of_a_primary_first_and_completes(rig: &Rig) {
    let drill = primary_and_replicas(rig, "redis://redis");
    let (first, code) = sweep(rig, &drill, "sweep", &["--budget", "0s"]);
    let [cell] = cells_with_runs(&first)[..] else { panic!("{first}") };
    assert_eq!(code, 3);
    assert!(cell["fault"] == "lose-volume" && cell["hits"] == format!("{PRIMARY}, takes the writes"), "{cell}");
    assert_eq!(cell["score"]["damage"]["lost"]["extent"], "all");
    let timeline = format!("runs/{}.html", cell["score"]["run"].as_str().expect("a run"));
    let out = drill.directory.path().join("sweep");
    assert!(std::fs::read_to_string(out.join("scorecard.html")).expect("a page").contains(&timeline));
    assert!(out.join(timeline).is_file());

    let (whole, _) = sweep(rig, &drill, "sweep", &["--budget", "24h"]);
    assert_eq!(whole["runs_left"], 0);
    for fault in ["delete-all-pods", "rollout-restart", "long-power-off"] {
        assert!(
            cells_with_runs(&whole).iter().any(|cell| cell["fault"] == fault && cell["score"]["verdict"] == "pass"),
            "{fault}"
        );
    }
}

pub(crate) fn two_shards_have_the_rows_of_a_whole_sweep(rig: &Rig) {
    let drill = primary_and_replicas(rig, "redis://redis");
    let rows_of = |shard: &str| -> Vec<String> {
        let (result, code) =
            sweep(rig, &drill, &shard.replace('/', "-of-"), &["--faults", "kill-pod,delete-pod", "--shard", shard]);
        assert_eq!(code, 0);
        cells_with_runs(&result).iter().map(|cell| format!("{} {}", cell["fault"], cell["hits"])).collect()
    };
    let whole = rows_of("1/1");
    assert_eq!(whole.len(), 3);
    assert_eq!([rows_of("1/2"), rows_of("2/2")].concat(), whole);
}
