//! What real applications need: of the nodes, of a setup, and of faults. The tests share a cluster, which is paused between them.

mod faults;
mod nodes;
mod setup;

use super::verdicts::Running;
use crate::rig::Rig;
use serde_json::{Value, json};

fn cluster() -> Running {
    Running::new("apps", "1")
}

/// A container from the image that every node has.
fn busybox(script: &str) -> Value {
    json!({ "name": "main", "image": "localhost/ktcw/pause:1.0", "command": ["sh", "-c", script] })
}

/// `spec`: that of its pods, which have the label `app=NAME`.
fn workload(kind: &str, name: &str, replicas: u8, mut spec: Value) -> Value {
    if spec["terminationGracePeriodSeconds"].is_null() {
        spec["terminationGracePeriodSeconds"] = 1.into();
    }
    let template = json!({ "metadata": { "labels": { "app": name } }, "spec": spec });
    let spec = json!({ "replicas": replicas, "selector": { "matchLabels": { "app": name } }, "template": template });
    json!({ "apiVersion": "apps/v1", "kind": kind, "metadata": { "name": name }, "spec": spec })
}

/// Creates a Deployment in the namespace `default`, and deletes it when this is dropped.
struct Deployed<'a>(&'a Rig, &'a str);

impl<'a> Deployed<'a> {
    fn new(rig: &'a Rig, name: &'a str, replicas: u8, spec: Value) -> Deployed<'a> {
        rig.apply(&workload("Deployment", name, replicas, spec).to_string());
        let deployed = Deployed(rig, name);
        rig.kubectl(&format!("rollout status deployment/{name} {}", crate::rig::timeout_flag(120)));
        deployed
    }

    fn pods(&self) -> Vec<Value> {
        let list: Value = serde_json::from_str(&self.0.kubectl(&format!("get pods -l app={} -o json", self.1))).expect("JSON");
        list["items"].as_array().expect("a list").clone()
    }
}

impl Drop for Deployed<'_> {
    fn drop(&mut self) {
        self.0.run(&["kubectl", "delete", "deployment", self.1, "--wait=false"]);
    }
}
