//! Builds the manifests of small workloads.

use super::rig::{Rig, timeout_flag};
use serde_json::{Value, json};

/// A container from the image that every node has.
pub(crate) fn busybox(script: &str) -> Value {
    json!({ "name": "main", "image": "localhost/ktcw/pause:1.0", "command": ["sh", "-c", script] })
}

/// `spec`: that of its pods, which have the label `app=NAME`.
pub(crate) fn workload(kind: &str, name: &str, replicas: u8, mut spec: Value) -> Value {
    if spec["terminationGracePeriodSeconds"].is_null() {
        spec["terminationGracePeriodSeconds"] = 1.into();
    }
    let template = json!({ "metadata": { "labels": { "app": name } }, "spec": spec });
    let spec = json!({ "replicas": replicas, "selector": { "matchLabels": { "app": name } }, "template": template });
    json!({ "apiVersion": "apps/v1", "kind": kind, "metadata": { "name": name }, "spec": spec })
}

/// Creates a Deployment in the namespace `default`, and deletes it when this is dropped.
pub(crate) struct Deployed<'a>(&'a Rig, &'a str);

impl<'a> Deployed<'a> {
    pub(crate) fn new(rig: &'a Rig, name: &'a str, replicas: u8, spec: Value) -> Deployed<'a> {
        rig.apply(&workload("Deployment", name, replicas, spec).to_string());
        let deployed = Deployed(rig, name);
        rig.kubectl(&format!("rollout status deployment/{name} {}", timeout_flag(120)));
        deployed
    }

    pub(crate) fn pods(&self) -> Vec<Value> {
        let list: Value = serde_json::from_str(&self.0.kubectl(&format!("get pods -l app={} -o json", self.1))).expect("JSON");
        list["items"].as_array().expect("a list").clone()
    }
}

impl Drop for Deployed<'_> {
    fn drop(&mut self) {
        self.0.run(&["kubectl", "delete", "deployment", self.1, "--wait=false"]);
    }
}
