//! Runs single drills for the tests of this suite, and prints one line for each.

use crate::cluster::Cluster;
use ktcw_drill::run::options::Options;
use ktcw_drill::run::run;
use ktcw_fault::etcd::{EtcdCluster, await_healthy};
use ktcw_fault::model::clock::human;
use ktcw_fault::model::fault_log::{FaultLog, MemoryLog};
use ktcw_fault::model::injector::Injector;
use ktcw_judge::check::excuse::{OVERLOADED, STALLED};
use ktcw_judge::file::catalogue::find;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::record::Record;
use ktcw_judge::verdict::{DrillOutcome, Judgement, judge};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

static RUNS: AtomicU64 = AtomicU64::new(1);
/// How many times to repeat a run that is invalid because the host stalled.
const STALL_RETRIES: usize = 2;
/// How many times to repeat a run that is invalid for another reason, which can also be a busy host.
const OTHER_RETRIES: usize = 1;

pub(crate) fn drill(name: &str) -> Drill {
    let mut drill = find(name).expect("in the catalogue");
    // Without VMs a shorter baseline is enough.
    drill.load.baseline = "1.2 s".parse().expect("a bound");
    drill
}

pub(crate) fn options(cluster: &Cluster) -> Options {
    let n = RUNS.fetch_add(1, Ordering::Relaxed);
    Options {
        run: format!("run-{}-{n}", std::process::id()),
        seed: n,
        started: jiff::Timestamp::now(),
        directory: cluster.path(""),
        cancel: CancellationToken::new(),
        kube: None,
        application: None,
        is_control: false,
        is_shared: false,
        healthy: Default::default(),
        earlier_writes: Vec::new(),
        warnings: Vec::new(),
        may_have_leftovers: true,
        control: Vec::new(),
        contention: ktcw_drill::workload::host::of_this_computer(Vec::new()),
        progress: Arc::new(|_, text| {
            if std::env::var_os("KTCW_DRILL").is_some() {
                eprintln!("· {text}");
            }
        }),
    }
}

/// Runs one drill, prints its measurements, and returns the record and its judgement.
pub(crate) async fn run_drill(
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    cluster: &Cluster,
) -> (Record, Judgement) {
    let log = MemoryLog::default();
    await_healthy(etcd_cluster, Duration::from_secs(30)).await.expect("the cluster is healthy before the drill");
    let record = run(drill, etcd_cluster, injector, &log, &options(cluster))
        .await
        .unwrap_or_else(|error| panic!("{}: {error}", drill.name));
    assert!(log.pending().expect("pending faults").is_empty(), "{}: the fault is still recorded", drill.name);
    let judgement = judge(&record);
    eprintln!("{}", summary_line(&record, &judgement));
    (record, judgement)
}

/// A valid run, or the last of several attempts.
pub(crate) struct Steady {
    pub record: Record,
    pub judgement: Judgement,
    /// Reasons why earlier attempts were invalid.
    pub discarded: Vec<Vec<String>>,
}

/// Like `run_drill`, but repeats invalid runs.
pub(crate) async fn run_with_retries(
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    cluster: &Cluster,
) -> Steady {
    let mut stall_retries = 0;
    let mut other_retries = 0;
    let mut discarded = Vec::new();
    loop {
        let (record, judgement) = run_drill(drill, etcd_cluster, injector, cluster).await;
        if judgement.result == DrillOutcome::Invalid && stalled(&judgement) && stall_retries < STALL_RETRIES {
            stall_retries += 1;
        } else if judgement.result == DrillOutcome::Invalid && other_retries < OTHER_RETRIES {
            other_retries += 1;
        } else {
            return Steady { record, judgement, discarded };
        }
        discarded.push(judgement.reasons);
    }
}

/// Whether the run is invalid only because the host stalled.
fn stalled(judgement: &Judgement) -> bool {
    judgement.reasons.iter().all(|reason| reason.contains(STALLED) || reason.contains(OVERLOADED))
}

fn summary_line(record: &Record, judgement: &Judgement) -> String {
    let us = |us: Option<u64>| us.map_or("–".to_owned(), |us| human(Duration::from_micros(us)));
    let figures = &judgement.etcd.as_ref().expect("etcd was watched").figures;
    format!(
        "{:18} {:7} {} gap {} (client {}), new leader {}, full after {}, lost {}, {} acked {} failed {} unknown, {} ops, {:.1} s {}",
        record.drill.name,
        format!("{:?}", judgement.result),
        record.first_step().chosen.nodes.iter().map(|n| n.to_string()).collect::<Vec<_>>().join("+"),
        human(figures.longest_write_gap.length()),
        human(figures.client_gap.length()),
        us(figures.time_to_new_leader_us),
        us(figures.time_to_full_membership_us),
        figures.lost_acknowledged_writes.map_or("?".to_owned(), |lost| lost.to_string()),
        figures.acked_writes,
        figures.failed_writes,
        figures.unknown_writes,
        record.ops.len(),
        record.marks.end.map_or(0.0, |end| end.seconds()),
        judgement.reasons.join(" | "),
    )
}

/// Directory for results: `KTCW_DRILL_OUT`, or `bench` in the target directory.
pub(crate) fn results_dir() -> PathBuf {
    let default_dir = || Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("the target directory").join("bench");
    let dir = std::env::var_os("KTCW_DRILL_OUT").map_or_else(default_dir, PathBuf::from);
    std::fs::create_dir_all(&dir).expect("a directory");
    dir
}

/// The current time for use in file names.
pub(crate) fn timestamp() -> String {
    jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S").to_string()
}
