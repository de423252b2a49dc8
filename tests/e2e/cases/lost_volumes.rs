//! The fault `lose-volume`, and `kill-pod` for one container.

use crate::support::application::Application;
use crate::support::deployments::{Deployed, busybox};
use crate::support::examples::{example, has_lost_writes, run_expecting};
use crate::support::rig::{Rig, eventually, step};
use crate::support::running_drill::{RunningDrill, residue};
use ktcw_judge::verdict::DrillOutcome::{Fail, Pass};
use serde_json::{Value, json};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);

/// Deletes the snapshot that a drill without a setup must have saved before it lost a volume.
#[track_caller]
pub(super) fn delete_saved_installation(rig: &Rig) {
    let snapshots = rig.snapshots();
    let mut names = snapshots.iter().filter_map(|row| row["snapshot"]["name"].as_str());
    let saved = names.rfind(|name| name.starts_with("before-drill-")).expect("the drill has saved a snapshot");
    rig.run(&["snapshot", "delete", saved, "--yes"]).exits(0);
}

fn container(name: &str, script: &str, sub_path: &str) -> Value {
    let mut container = busybox(script);
    container["name"] = name.into();
    container["volumeMounts"] = json!([{ "name": "data", "mountPath": "/data", "subPath": sub_path }]);
    container
}

/// A Deployment with a claim of the same name, which no controller would recreate. The container `main` has a subPath, `sidecar` has
/// the whole volume, and the init container counts its runs there.
fn server<'a>(rig: &'a Rig, name: &'a str) -> Deployed<'a> {
    let claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
    rig.apply(
        &json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": name }, "spec": claim }).to_string(),
    );
    let spec = json!({
        "securityContext": { "runAsUser": 999, "runAsGroup": 999, "fsGroup": 2000 },
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": name } }],
        "initContainers": [container("init", "echo run >>/data/runs", "")],
        "containers": [container("main", "exec sleep 9999", "main"), container("sidecar", "exec sleep 9999", "")],
    });
    Deployed::new(rig, name, 1, spec)
}

#[track_caller]
fn exec(rig: &Rig, deployment: &str, container: &str, script: &str) -> String {
    rig.run(&["kubectl", "exec", &format!("deploy/{deployment}"), "-c", container, "--", "sh", "-ec", script]).exits(0).out
}

/// The IDs of `main` and `sidecar`, or fewer if one is not ready.
fn ready_containers(server: &Deployed) -> Vec<Value> {
    let pods = server.pods();
    let statuses = pods.iter().filter_map(|pod| pod["status"]["containerStatuses"].as_array()).flatten();
    statuses.filter(|status| status["ready"] == true).map(|status| status["containerID"].clone()).collect()
}

/// Injects a fault into `db`, and waits until `main` runs again beside its sidecar. Returns how many of the two are new.
fn inject(rig: &Rig, db: &Deployed, fault: &[&str]) -> usize {
    let old = ready_containers(db);
    step(&rig.run(&[&["fault", "inject", "--yes", "--target", "pods=app=db"], fault].concat()).exits(0).err);
    eventually("db runs again", PATIENCE, || matches!(&ready_containers(db)[..], [main, _] if *main != old[0]));
    ready_containers(db).iter().filter(|id| !old.contains(id)).count()
}

pub(crate) fn a_pod_returns_with_a_volume_like_a_new_one_and_its_neighbour_loses_nothing(rig: &Rig) {
    let db = server(rig, "db");
    let neighbour = server(rig, "neighbour");
    let describe_volume =
        || exec(rig, "db", "sidecar", "cd /data; busybox stat -c '%n %u:%g %a' . main; busybox find . | busybox sort");
    let claim_uid = || rig.kubectl("get pvc db -o jsonpath={.metadata.uid}");
    let new_volume = describe_volume();
    let first_claim = claim_uid();
    let containers_of_neighbour = ready_containers(&neighbour);
    exec(rig, "neighbour", "main", "echo kept >/data/value");
    rig.run(&["fault", "inject", "lose-volume", "--target", "pods=app=db"]).exits(2).mentions("claim db").mentions("--yes");

    // The second kill comes after the first run of the init container.
    for (option, init_runs) in [("delete_claim=false", 1), ("kill_after_ms=100", 2), ("delete_claim=true", 1)] {
        exec(rig, "db", "main", "echo lost >/data/value");
        assert_eq!(exec(rig, "db", "sidecar", "cat /data/main/value"), "lost\n", "the subPath is on the volume");
        assert_eq!(inject(rig, &db, &["lose-volume", option]), 2);
        assert_eq!(describe_volume(), new_volume, "{option}");
        assert_eq!(exec(rig, "db", "sidecar", "cat /data/runs").lines().count(), init_runs, "{option}");
        assert_eq!(claim_uid() != first_claim, option == "delete_claim=true");
    }
    assert_eq!(exec(rig, "neighbour", "main", "cat /data/value"), "kept\n");
    assert_eq!(ready_containers(&neighbour), containers_of_neighbour);
    assert!(!rig.kubectl("get configmaps -n kube-system -o name").contains("lost-claims"));
    assert_eq!(residue(rig), Vec::<String>::new());
}

pub(crate) fn one_container_is_killed_while_its_sidecar_lives(rig: &Rig) {
    let db = server(rig, "db");
    assert_eq!(inject(rig, &db, &["kill-pod", "container=main"]), 1);
    let unknown = rig.run(&["fault", "inject", "kill-pod", "container=server", "--target", "pods=app=db"]);
    assert!(unknown.code != 0 && unknown.err.contains("main, sidecar"), "{}", unknown.err);
}

pub(crate) fn a_killed_drill_leaves_a_working_node(rig: &Rig) {
    let application = Application::with_claims(rig, "emptied", 1, "serve");
    // The delay keeps the injection going until the drill is killed.
    let fault = "fault = { type = 'lose-volume', kill_after_ms = 3000 }\ntarget.pod = 'db-0'\nhold = '0 s'";
    let file = application.file(&format!("{fault}\nprobe = [{{ http = 'http://db/' }}]"));
    let drill = RunningDrill::at(rig, &file, "empty the volumes of db-0", 1);
    let has_begun = "test -e /run/ktcw-drill/lose-volume/containers && echo yes || true";
    eventually("the loss is under way", PATIENCE, || rig.on("worker-0", has_begun) == "yes");
    drill.kill_after(Duration::ZERO);

    step("the watchdog repairs");
    eventually("no fault is active", PATIENCE, || rig.run_json(&["fault", "list"]).exits(0).json() == json!([]));
    assert_eq!(residue(rig), Vec::<String>::new());
    let read = ["kubectl", "-n", &application.namespace, "exec", "db-0", "--", "cat", "/data/values"];
    eventually("the pod has its volume", PATIENCE, || rig.run(&read).code == 0);
    delete_saved_installation(rig);
}

pub(crate) fn redis_survives_the_loss_of_a_replica_but_not_of_its_primary(rig: &Rig) {
    assert!(has_lost_writes(&run_expecting(Fail, rig, &example("redis/empty-primary"), &[])));
    run_expecting(Pass, rig, &example("redis/empty-replica"), &[]);
}

pub(crate) fn the_standby_of_postgresql_copies_its_primary_again(rig: &Rig) {
    run_expecting(Pass, rig, &example("postgresql/empty-standby"), &[]);
}

pub(crate) fn a_member_of_nats_gets_its_stream_from_the_other_two(rig: &Rig) {
    run_expecting(Pass, rig, &example("nats/empty-member"), &[]);
}
