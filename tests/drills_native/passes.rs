//! Runs all drills of the catalogue that work on processes. All must pass.
//!
//! `tests/drills_native/run.sh` runs these first, three clusters at a time, because their checks depend on timing.

use crate::cluster::Cluster;
use crate::injector::Native;
use crate::runs::{Steady, drill, results_dir, run_drill, run_with_retries};
use ktcw_fault::etcd::{await_healthy, list_alarms};
use ktcw_judge::file::catalogue::find;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::event::Verdict;
use ktcw_model::wait::{Readiness, until};
use std::sync::Arc;
use std::time::Duration;

/// Drills that work on processes in a reasonable time. `caught` runs them again with the fault skipped.
pub(crate) const PROCESSES: [&str; 6] =
    ["leader-kill", "leader-stop", "move-leader", "leader-pause", "follower-kill", "quorum-loss"];
pub(crate) const NETWORKS: [&str; 7] =
    ["isolate-leader", "isolate-follower", "bridge", "bridge-followers", "split-all", "deaf-leader", "mute-leader"];
pub(crate) const DATA: [&str; 4] = ["full-quota", "replace-member", "disaster-restore", "rolling-restart"];

/// Runs drills on one cluster. All must pass.
fn all_pass(names: &[&str]) {
    let cluster = Arc::new(Cluster::start(3));
    let native = Native::new(cluster.clone());
    let etcd_cluster = cluster.etcd_cluster();
    let failures: Vec<String> = cluster.block_on(async || {
        let mut failures = Vec::new();
        for name in names {
            let Steady { record, judgement, .. } = run_with_retries(&drill(name), &etcd_cluster, &native, &cluster).await;
            if judgement.result != DrillOutcome::Pass {
                let file = results_dir().join(format!("{}-{}.json", record.run, record.drill.name));
                let _ = std::fs::write(&file, serde_json::to_vec(&record).expect("json"));
                failures.push(format!(
                    "{name}: {:?}: {} (record in {})",
                    judgement.result,
                    judgement.reasons.join("; "),
                    file.display()
                ));
            }
        }
        failures
    });
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
fn process_drills_pass() {
    all_pass(&PROCESSES);
}

#[test]
fn network_drills_pass() {
    all_pass(&NETWORKS);
}

#[test]
fn data_drills_and_restarts_pass() {
    // The second restore must create another new cluster.
    all_pass(&[&DATA[..], &["disaster-restore"]].concat());
}

/// No probe key changes while etcd is full, so the watches are quiet. The repair compacts the history, which must not end them.
/// The test compacts at the start of the hold time too, because the repair is often over before a watch is reopened.
#[test]
fn quiet_watches_survive_a_compaction() {
    let cluster = Arc::new(Cluster::start(3));
    let native = Native::new(cluster.clone());
    let etcd_cluster = cluster.etcd_cluster();
    let full_quota = Drill { hold: "6 s".parse().ok(), ..drill("full-quota") };
    let (record, judgement) = cluster.block_on(async || {
        await_healthy(&etcd_cluster, Duration::from_secs(30)).await.expect("healthy");
        let link = etcd_cluster.link(0).expect("a member");
        let timeout = Duration::from_secs(10);
        let other_keys = ["/other/0", "/other/1"];
        for key in other_keys {
            link.ask(timeout, |mut client| async move { client.put(key, "", None).await }).await.expect("written");
        }
        let compact_when_full = async {
            let is_full = || async {
                match list_alarms(&etcd_cluster).await {
                    Ok(alarms) if !alarms.is_empty() => Readiness::Ready(()),
                    other => Readiness::NotYet(format!("{other:?}")),
                }
            };
            until("a full database", Duration::from_secs(120), Duration::from_millis(100), |_| (), is_full)
                .await
                .expect("an alarm");
            // A full store still accepts deletions. They move the revision past the last change that the watches have seen.
            let mut revision = 0;
            for key in other_keys {
                let deleted = link.ask(timeout, |mut client| async move { client.delete(key, None).await }).await;
                revision = deleted.expect("deleted").header().expect("a header").revision();
            }
            link.ask(timeout, |mut client| async move { client.compact(revision, None).await }).await.expect("compacted");
        };
        tokio::join!(run_drill(&full_quota, &etcd_cluster, &native, &cluster), compact_when_full).0
    });
    let broken: Vec<_> = record.watches.iter().map(|watch| watch.broken.as_deref()).collect();
    assert_eq!(broken, [None; 3]);
    for id in ["I1", "I4", "I10"] {
        let check = judgement.checks.iter().find(|check| check.id.as_str() == id).expect("judged");
        assert_eq!(check.verdict, Verdict::Pass, "{id}: {}", check.seen);
    }
}

/// A drill file based on the printed definition of a built-in drill.
#[test]
fn a_drill_from_a_file_passes() {
    let custom = Drill { name: "my-handover".to_owned(), id: String::new(), ..find("move-leader").expect("in the catalogue") };
    let file = tempfile::Builder::new().suffix(".toml").tempfile().expect("a file");
    std::fs::write(file.path(), toml::to_string(&custom).expect("prints")).expect("written");
    let path = file.path().to_str().expect("a path");
    assert_eq!(drill(path).name, "my-handover");
    all_pass(&[path]);
}

/// For authors of drills: runs the one in `KTCW_DRILL` (a name or a file) and keeps its record.
#[test]
#[ignore = "needs KTCW_DRILL"]
fn one() {
    let name = std::env::var("KTCW_DRILL").expect("KTCW_DRILL is a drill or a file");
    let cluster = Arc::new(Cluster::start(3));
    let native = Native::new(cluster.clone());
    cluster.block_on(async || {
        let (record, judgement) = run_drill(&drill(&name), &cluster.etcd_cluster(), &native, &cluster).await;
        for note in &record.notes {
            eprintln!("{:>9} {}", note.at.to_string(), note.text);
        }
        for check in &judgement.checks {
            eprintln!("{:7} {:13} {} {}", check.verdict, check.id, check.seen, check.expected.as_deref().unwrap_or(""));
        }
        let run_dir = results_dir().join(&record.run);
        std::fs::create_dir_all(&run_dir).expect("a directory");
        std::fs::write(run_dir.join("record.json"), serde_json::to_vec(&record).expect("json")).expect("written");
        for i in 0..cluster.members.len() {
            std::fs::copy(cluster.log(i), run_dir.join(format!("log-{i}"))).expect("copied");
        }
        eprintln!("kept in {}", run_dir.display());
    });
}
