//! Drills that `drill new` has written run unedited. Each that must lose writes has a twin that must not.

use crate::support::deployments::busybox;
use crate::support::examples::{Generated, has_lost_writes, run_expecting};
use crate::support::rig::{ROOT, Rig, host_time, step};
use ktcw_judge::history::ops::Outcome;
use ktcw_judge::report::{Report, text};
use ktcw_judge::verdict::DrillOutcome::{Fail, Pass};
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// Writes `NAME.toml` for the image of an example, and returns its path. `inputs`: options, each with a file of that example.
fn generate(rig: &Rig, place: &Path, name: &str, example: &str, url: &str, inputs: &[(&str, &str)]) -> String {
    let file = place.join(format!("{name}.toml")).display().to_string();
    let inputs = inputs
        .iter()
        .chain(&[("--image", "image.tar")])
        .map(|(option, file)| format!("{option}={ROOT}/examples/{example}/{file}"));
    let inputs: Vec<String> = inputs.collect();
    rig.run(&[vec!["drill", "new", &file, "--url", url], inputs.iter().map(String::as_str).collect()].concat()).exits(0);
    file
}

pub(crate) fn the_three_commands_of_the_tutorial_find_a_loss(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let inputs = [("--manifest", "everysec.yaml"), ("--manifest", "redis.yaml")];
    let file = generate(rig, place.path(), "db", "redis", "redis://redis", &inputs);
    rig.run(&["drill", "try", &file]).exits(0).mentions("RPUSH has returned");
    assert!(has_lost_writes(&run_expecting(Fail, rig, &file, &[])));
}

pub(crate) fn a_setup_ends_early_if_a_pod_can_never_start(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let [manifest, file] = ["db.json", "db.toml"].map(|name| place.path().join(name).display().to_string());
    let container = json!({ "name": "db", "image": "db", "resources": { "requests": { "memory": "2Gi" } } });
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "db" }, "spec": { "containers": [container] } });
    std::fs::write(&manifest, pod.to_string()).expect("written");
    rig.run(&["drill", "new", &file, "--url", "http://db", "--manifest", &manifest]).exits(0);
    step(&rig.run(&["drill", "try", &file]).exits(1).mentions("waiting would not help").mentions("--worker-mem").err);

    step("a probe that names no Service");
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "web" }, "spec": { "containers": [busybox("exec sleep 9999")] } });
    std::fs::write(&manifest, pod.to_string()).expect("written");
    let tried = rig.run(&["drill", "try", &file, "--yes"]).exits(1).mentions("there is no Service db");
    assert!(tried.took < host_time(Duration::from_secs(300)), "it has waited for the timeout of the setup");
}

pub(crate) fn mariadb_from_a_chart_loses_writes_only_if_it_flushes_once_a_second(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let drill = |name: &str, inputs: &[(&str, &str)]| {
        generate(rig, place.path(), name, "mariadb", &format!("mysql://app:${{secret:{name}/password}}@{name}/app"), inputs)
    };
    let fast = drill("fast", &[("--chart", "chart"), ("--values", "once-a-second.yaml")]);
    rig.run(&["drill", "try", &fast, "--yes"]).exits(0).mentions("the commit has returned");
    // Without --yes, a second setup or a restore would be refused.
    rig.run(&["drill", "try", &fast]).exits(0);
    let report = run_expecting(Fail, rig, &fast, &[]);
    assert!(has_lost_writes(&report) && text(&report).contains("the commit has returned"));

    let safe = drill("safe", &[("--chart", "chart")]);
    rig.run(&["drill", "try", &safe]).exits(2).mentions("--yes");
    run_expecting(Pass, rig, &safe, &[]);
}

pub(crate) fn rabbitmq_loses_writes_only_from_a_classic_queue(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let drill = |queue: &str| {
        let url = format!("amqp://app:${{secret:rabbitmq/password}}@rabbitmq?queue_type={queue}");
        generate(rig, place.path(), queue, "rabbitmq", &url, &[("--manifest", "rabbitmq.yaml")])
    };
    assert!(has_lost_writes(&run_expecting(Fail, rig, &drill("classic"), &[])));
    run_expecting(Pass, rig, &drill("quorum"), &[]);
}

/// A PASS says something about a client only if it has written before and after the cut, and has read those values again.
#[track_caller]
fn assert_writes_were_checked(report: &Report) {
    let writes = &report.record.application.as_ref().expect("an application").writes;
    let cut = report.record.steps.last().and_then(|step| step.inject).expect("a cut");
    let acknowledged: Vec<_> = writes.adds.iter().filter(|add| add.outcome == Outcome::Ok).collect();
    assert!(acknowledged.iter().any(|add| add.sent < cut), "no write was acknowledged before the cut");
    assert!(acknowledged.iter().any(|add| add.sent > cut), "no write was acknowledged after the cut");
    let last_read = writes.reads.last().expect("a final read");
    let found = last_read.replicas.values().map(Vec::len).min().expect("a replica");
    assert!(found >= acknowledged.len(), "the last read has {found} of {} values", acknowledged.len());
}

/// `flushing`: the manifest that says when Kafka flushes.
fn kafka(rig: &Rig, flushing: &str) -> Generated {
    Generated::new(rig, "kafka://kafka", &[flushing, "kafka/kafka.yaml", "kafka/image.tar"])
}

pub(crate) fn a_single_kafka_broker_loses_writes_with_its_default_settings(rig: &Rig) {
    let drill = kafka(rig, "kafka/default.yaml");
    assert!(has_lost_writes(&run_expecting(Fail, rig, &drill.file, &[])));
}

pub(crate) fn a_single_kafka_broker_that_flushes_each_message_loses_none(rig: &Rig) {
    let drill = kafka(rig, "kafka/always.yaml");
    assert_writes_were_checked(&run_expecting(Pass, rig, &drill.file, &[]));
}

pub(crate) fn minio_loses_no_object_if_it_syncs_after_each_rename(rig: &Rig) {
    let url = "s3://app:${secret:minio/password}@minio:9000/drill";
    let drill = Generated::new(rig, url, &["minio/minio.yaml", "minio/image.tar"]);
    assert_writes_were_checked(&run_expecting(Pass, rig, &drill.file, &[]));
}

/// `flushing`: the manifest that says when Redis flushes.
fn redis_with_sentinels(rig: &Rig, flushing: &str) -> Generated {
    let inputs = [flushing, "redis/replicas.yaml", "redis/sentinels.yaml", "redis/image.tar"];
    Generated::new(rig, "redis+sentinel://sentinel/main", &inputs)
}

/// The primary returns before the Sentinels replace it, and its replicas then drop what it has lost.
pub(crate) fn a_primary_that_sentinels_name_loses_writes_if_it_flushes_once_a_second(rig: &Rig) {
    let drill = redis_with_sentinels(rig, "redis/everysec.yaml");
    assert!(has_lost_writes(&run_expecting(Fail, rig, &drill.file, &[])));
}

pub(crate) fn a_primary_that_sentinels_name_loses_nothing_if_it_always_flushes(rig: &Rig) {
    let drill = redis_with_sentinels(rig, "redis/always.yaml");
    let report = run_expecting(Pass, rig, &drill.file, &[]);
    assert_eq!(report.record.steps.len(), 3, "each node has a claim");
    assert_writes_were_checked(&report);
}
