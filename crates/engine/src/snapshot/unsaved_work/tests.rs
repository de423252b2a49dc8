//! What counts as a user's work, against a fake API server.

use super::*;
use crate::records::snapshot::{Compatibility, State};
use futures::executor::block_on;
use ktcw_adapters::kube::ApiError;
use ktcw_adapters::libvirt::Host as _;
use ktcw_adapters::libvirt::fake::FakeHost;
use ktcw_model::plan::samples;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The objects of a cluster, by the path of their list.
type Cluster = BTreeMap<&'static str, Vec<Value>>;

const NAMESPACES: &str = "/api/v1/namespaces";
const NODES: &str = "/api/v1/nodes";
const PODS: &str = "/api/v1/pods";
const EVENTS: &str = "/api/v1/events";
const DATABASES: &str = "/apis/example.org/v1/databases";

fn object(name: &str, writer: &str) -> Value {
    json!({ "metadata": { "name": name, "uid": name, "managedFields": [{ "manager": writer }] }, "spec": {} })
}

fn generated_pod(name: &str) -> Value {
    let mut pod = object(name, "operator");
    pod["metadata"]["ownerReferences"] =
        json!([{ "apiVersion": "example.org/v1", "kind": "Database", "name": "db", "uid": "db" }]);
    pod
}

fn after_a_run() -> Cluster {
    let mut database = object("db", "helm");
    database["spec"]["replicas"] = 3.into();
    Cluster::from([
        (NAMESPACES, vec![object("default", "kube-apiserver"), object("shop", "kubectl-create")]),
        (NODES, vec![object("worker-0", "ktcw-vm")]),
        (PODS, vec![generated_pod("db-1")]),
        (EVENTS, vec![]),
        (DATABASES, vec![database]),
    ])
}

/// Answers like an API server whose server for metrics is down.
impl contents::Objects for Cluster {
    async fn get(&self, path: &str) -> Result<Value, ApiError> {
        let names = self.keys().filter_map(|list| list.strip_prefix(path)?.strip_prefix('/'));
        let mut resources: Vec<Value> = names.map(|name| json!({ "name": name, "verbs": ["create", "list"] })).collect();
        if resources.is_empty() {
            return Err(ApiError::NotYet { what: format!("{path} is down") });
        }
        resources.push(json!({ "name": "bindings", "verbs": ["create"] }));
        Ok(json!({ "resources": resources }))
    }

    async fn items(&self, path: &str) -> Result<Vec<Value>, ApiError> {
        if !path.ends_with("/apiservices") {
            return Ok(self[path].clone());
        }
        let specs = [
            json!({ "version": "v1" }),
            json!({ "group": "example.org", "version": "v1" }),
            json!({ "group": "metrics.k8s.io", "version": "v1beta1", "service": { "name": "metrics" } }),
        ];
        Ok(specs.map(|spec| json!({ "spec": spec })).into())
    }
}

fn contents_of(cluster: &Cluster) -> Contents {
    block_on(contents::read_objects(cluster)).expect("read")
}

/// The names of the work that is found after `change` to the objects of one list.
fn work_after(list: &str, change: impl FnOnce(&mut Vec<Value>)) -> Vec<String> {
    let mut cluster = after_a_run();
    change(cluster.get_mut(list).expect("a list"));
    differences(&contents_of(&after_a_run()), &contents_of(&cluster))
}

fn add_writer(object: &mut Value, writer: Value) {
    object["metadata"]["managedFields"].as_array_mut().expect("writers").push(writer);
}

#[test]
fn an_object_that_was_created_changed_or_deleted_is_work() {
    assert_eq!(work_after(NAMESPACES, |all| all.push(object("mine", "terraform"))), ["namespaces mine"]);
    assert_eq!(work_after(NAMESPACES, |all| all.truncate(1)), ["namespaces shop"]);
    assert_eq!(work_after(DATABASES, |all| all[0]["spec"]["replicas"] = 5.into()), ["databases.example.org db"]);
    assert_eq!(work_after(NODES, |all| all[0]["metadata"]["labels"] = json!({ "disk": "ssd" })), ["nodes worker-0"]);
    assert_eq!(work_after(PODS, |all| all.push(json!({ "metadata": { "name": "a", "namespace": "b" } }))), ["pods b/a"]);
}

#[test]
fn what_controllers_generate_is_work_only_after_an_edit() {
    assert!(work_after(PODS, |all| all[0] = generated_pod("db-2")).is_empty());
    assert!(work_after(PODS, |all| all.push(object("static", "kubelet"))).is_empty());
    assert!(work_after(EVENTS, |all| all.push(object("started", "operator"))).is_empty());
    assert!(work_after(DATABASES, |all| all[0]["status"] = json!({ "ready": 3 })).is_empty());
    assert_eq!(work_after(PODS, |all| add_writer(&mut all[0], json!({ "manager": "kubectl-label" }))), ["pods db-1"]);
}

#[test]
fn an_annotation_is_work_only_if_a_user_has_set_it() {
    let annotated_by = |manager: &str| {
        work_after(DATABASES, |all| {
            all[0]["metadata"]["annotations"] = json!({ "seen": "12:00" });
            add_writer(
                &mut all[0],
                json!({ "manager": manager, "fieldsV1": { "f:metadata": { "f:annotations": { "f:seen": {} } } } }),
            );
        })
    };
    assert!(annotated_by("Patroni").is_empty());
    assert_eq!(annotated_by("kubectl-annotate"), ["databases.example.org db"]);
}

#[test]
fn a_taint_is_work_unless_it_follows_the_condition_of_its_node() {
    let tainted = |key: &str| work_after(NODES, |all| all[0]["spec"]["taints"] = json!([{ "key": key }]));
    assert!(tainted("node.kubernetes.io/unreachable").is_empty());
    assert_eq!(tainted("dedicated"), ["nodes worker-0"]);
}

#[test]
fn scaling_is_work_unless_an_autoscaler_does_it() {
    let scaled = |manager: &str, replicas: u8| {
        let mut cluster = after_a_run();
        let database = &mut cluster.get_mut(DATABASES).expect("a list")[0];
        database["spec"]["replicas"] = replicas.into();
        add_writer(database, json!({ "manager": manager, "subresource": "scale" }));
        contents_of(&cluster)
    };
    assert_eq!(scaled("kube-controller-manager", 4), scaled("kube-controller-manager", 2));
    assert_ne!(scaled("kubectl", 4), scaled("kubectl", 2));
}

#[test]
fn only_a_cluster_in_its_known_state_has_no_unsaved_work() {
    let place = tempfile::tempdir().expect("a directory");
    let (dir, lock) = crate::samples::with_open_lab(place.path());
    let fits = Compatibility::of(&samples::plan("ktcw", 1, 1, samples::kvm()), &FakeHost::new().facts().expect("facts"));
    let begun = SnapshotRecord::begun(Name::parse("start").expect("a name"), fits, BTreeMap::new(), Timestamp::UNIX_EPOCH);
    let start = SnapshotRecord { state: State::Complete, ..begun };
    let contents = contents_of(&after_a_run());
    let found = |now: Result<Contents, OpError>| block_on(compare(&dir, async { now }));
    let untouched = || found(Ok(contents.clone()));
    let record_state = || {
        dir.save_snapshot(&lock, "start", &start).expect("saved");
        let known = KnownState { snapshot: start.name.clone(), taken: start.taken, contents: contents.clone() };
        dir.save_known_state(&lock, &known).expect("saved");
        assert_eq!(untouched(), None);
    };
    assert_eq!(untouched(), Some(UnsavedWork::Possible), "nothing is recorded");

    record_state();
    assert!(matches!(found(Ok(Contents::new())), Some(UnsavedWork::Changed(_))));
    assert!(matches!(found(Err(OpError::failed("no answer"))), Some(UnsavedWork::Unreadable(_))));
    assume_some(&crate::samples::env(place.path(), dir.name())).expect("noted");
    assert_eq!(untouched(), Some(UnsavedWork::Possible), "after ssh");

    record_state();
    dir.remove_snapshot(&lock, "start").expect("removed");
    assert_eq!(untouched(), Some(UnsavedWork::Possible), "only the cluster has the work of that snapshot");
    dir.save_snapshot(&lock, "start", &SnapshotRecord { taken: Timestamp::now(), ..start.clone() }).expect("saved");
    assert_eq!(untouched(), Some(UnsavedWork::Possible), "another snapshot has its name");
}
