//! The user's own container images are on every worker, even after a snapshot restore.

use crate::support::image_archives::{save_image, save_image_of_one_platform};
use crate::support::rig::{Rig, timeout_flag};
use ktcw_engine::Reason;
use serde_json::json;
use std::path::Path;

const NAME: &str = "docker.io/library/hello:1";

pub(crate) fn a_loaded_image_runs_on_every_worker_and_survives_a_restore(cluster: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let archive = save_image(place.path(), "hello:1", "amd64");
    cluster.run(&["image", "load", &archive.display().to_string()]).exits(0).mentions(NAME);
    cluster.run(&["image", "loaded"]).exits(0).mentions(NAME);
    cluster.run(&["kubectl", "create", "deployment", "hello", "--image", "hello:1", "--replicas", "4"]).exits(0);
    cluster.run(&["kubectl", "rollout", "status", "deployment/hello", &timeout_flag(120)]).exits(0);
    let nodes = ["kubectl", "get", "pods", "-l", "app=hello", "-o", "jsonpath={.items[*].spec.nodeName}"];
    let nodes = cluster.run(&nodes).exits(0).out;
    assert!(cluster.workers().iter().all(|worker| nodes.contains(worker)), "{nodes}");

    // The golden snapshot is older than the image.
    cluster.run(&["snapshot", "restore", "golden"]).exits(0);
    assert_eq!(workers_with_image(cluster), cluster.workers());
    cluster.on("worker-0", &format!("ctr -n k8s.io images rm {NAME}"));
    cluster.run(&["up"]).exits(0).mentions("images worker-0");
    assert_eq!(workers_with_image(cluster), cluster.workers());
    cluster.run(&["image", "unload", "hello:1"]).exits(0);
    assert_eq!(workers_with_image(cluster), Vec::<&str>::new());
}

pub(crate) fn an_image_that_lists_more_platforms_than_it_has_runs(cluster: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    cluster.run(&["image", "load", &save_image_of_one_platform(place.path(), NAME).display().to_string()]).exits(0);
    cluster.run(&["kubectl", "run", "hello", "--image", "hello:1"]).exits(0);
    cluster.run(&["kubectl", "wait", "--for=condition=Ready", "pod/hello", &timeout_flag(120)]).exits(0);
    cluster.run(&["image", "unload", "hello:1"]).exits(0);
}

pub(crate) fn images_that_cannot_run_are_refused(cluster: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let load = |path: &Path, reason: Reason| cluster.refuses(&["image", "load", &path.display().to_string()], reason).exits(2);
    load(&save_image(place.path(), "arm:1", "arm64"), Reason::Incompatible).mentions("linux/arm64");
    let whole = save_image(place.path(), "cut:1", "amd64");
    let bytes = std::fs::read(&whole).expect("readable");
    std::fs::write(&whole, &bytes[..bytes.len() / 2]).expect("written");
    load(&whole, Reason::Damaged);
    load(&place.path().join("nothing"), Reason::NotFound);
    assert_eq!(cluster.run_json(&["image", "loaded"]).exits(0).json(), json!([]));
}

fn workers_with_image(cluster: &Rig) -> Vec<&'static str> {
    let has_image = |worker: &&str| cluster.on(worker, &format!("ctr -n k8s.io images list -q name=={NAME}")) == NAME;
    cluster.workers().into_iter().filter(has_image).collect()
}
