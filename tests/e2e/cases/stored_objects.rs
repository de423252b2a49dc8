//! `etcd show` reads what etcd stores, also when nothing else works.

use crate::support::rig::{Rig, eventually, step};
use ktcw_engine::Reason;
use serde_json::{Value, json};
use std::time::Duration;

const CAKES: &str = "\
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: cakes.example.org}
spec:
  group: example.org
  scope: Namespaced
  names: {plural: cakes, singular: cake, kind: Cake, shortNames: [ck]}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
";

fn show(rig: &Rig, words: &str) -> Value {
    rig.run_json(&[vec!["etcd", "show"], words.split(' ').collect()].concat()).exits(0).json()
}

pub(crate) fn every_key_is_decoded_and_agrees_with_kubectl(rig: &Rig) {
    rig.apply(CAKES);
    rig.kubectl("wait --for condition=established crd/cakes.example.org");
    rig.apply("apiVersion: example.org/v1\nkind: Cake\nmetadata: {name: carrot}\nspec: {layers: 2}\n");
    rig.kubectl("create secret generic login --from-literal password=sesame");

    let listed = rig.run(&["etcdctl", "get", "", "--prefix", "--keys-only"]).exits(0).out;
    let keys: Vec<&str> = listed.split_whitespace().collect();
    assert!(keys.len() > 250, "{listed}");
    for key in &keys {
        let shown = show(rig, key);
        let expected = match *key {
            _ if key.starts_with("/registry/secrets/") => "encryption",
            _ if key.starts_with("/registry/") => "object",
            _ => "text",
        };
        assert!(shown["key"] == *key && !shown[expected].is_null(), "{shown}");
    }
    step(&format!("decoded {} keys", keys.len()));
    assert_eq!(show(rig, "secret/login")["encryption"], json!({ "provider": "secretbox", "key": "key1" }));

    let pod = rig.kubectl("get pods -n ktcw-system -o jsonpath={.items[0].metadata.name}");
    for object in [
        &format!("pod/{pod} -n ktcw-system"),
        "deploy/coredns -n kube-system",
        "daemonset/witness -n ktcw-system",
        "svc/witness -n ktcw-system",
        "cm/coredns -n kube-system",
        "endpointslice/kubernetes",
        "serviceaccount/default",
        "node/worker-0",
        "namespace/default",
        "clusterrole/admin",
        "priorityclass/system-node-critical",
        "apiservice/v1.apps",
        "storageclass/standard",
        "ck/carrot",
    ] {
        let (mut shown, mut served) = (Value::Null, Value::Null);
        eventually(&format!("both have read the same revision of {object}"), Duration::from_secs(20), || {
            shown = show(rig, object);
            served = serde_json::from_str(&rig.kubectl(&format!("get {object} -o json --show-managed-fields"))).expect("JSON");
            served["metadata"]["resourceVersion"].as_str() == Some(&shown["mod_revision"].to_string())
        });
        // The API server takes this field from etcd's revision, and does not store it.
        served["metadata"].as_object_mut().expect("metadata").remove("resourceVersion");
        assert_eq!(shown["object"], served, "{object}");
    }
}

pub(crate) fn the_history_outlives_a_deletion_and_begins_at_the_last_compaction(rig: &Rig) {
    let changes = || {
        let history = show(rig, "configmap/paint --history")["history"].clone();
        let revisions = history["revisions"].as_array().expect("revisions").iter();
        revisions.map(|it| json!([it["writer"]["name"], it["fields"][0]["old"], it["fields"][0]["new"]])).collect::<Value>()
    };
    let paint = |color: &str| rig.kubectl(&format!(r#"patch configmap paint -p {{"data":{{"color":"{color}"}}}}"#));
    rig.kubectl("create configmap paint --from-literal color=red");
    paint("green");
    assert_eq!(changes(), json!([["kubectl-create", null, null], ["kubectl-patch", "red", "green"]]));

    rig.run(&["etcdctl", "compact", &show(rig, "configmap/paint")["store_revision"].to_string()]).exits(0);
    paint("blue");
    rig.kubectl("delete configmap paint");
    assert_eq!(
        changes(),
        json!([["not recorded", null, null], ["kubectl-patch", "green", "blue"], ["not recorded", null, null]])
    );
    rig.refuses(&["etcd", "show", "configmap/paint"], Reason::NotFound).exits(1);
}

pub(crate) fn a_survivor_shows_its_copy_and_the_views_begin_with_the_lost_quorum(rig: &Rig) {
    let first_line = |words: &[&str]| rig.run(words).exits(0).out.lines().next().unwrap_or_default().to_owned();
    for view in [&["status"][..], &["top", "--once"]] {
        assert_eq!(first_line(view), "quorum: 3 of 3, held, 1 to spare; reads and writes work");
    }
    rig.on_each(&rig.controllers(), "systemctl stop kube-apiserver");
    assert_eq!(show(rig, "namespace/default")["may_be_stale"], false);
    assert!(first_line(&["status"]).ends_with("the API does not answer"));

    rig.on_each(&["controller-0", "controller-1"], "systemctl stop etcd");
    eventually("the survivor has no leader", Duration::from_secs(20), || {
        first_line(&["status"]).starts_with("quorum: 1 of 3, lost")
    });
    assert!(first_line(&["top", "--once"]).starts_with("quorum: 1 of 3, lost"));
    assert!(!rig.run(&["status"]).out.contains("follower"));
    for words in ["namespace/default", "namespace/default --member controller-2", "namespace/default --history"] {
        let shown = show(rig, words);
        assert_eq!(
            json!([shown["member"], shown["may_be_stale"], shown["object"]["kind"]]),
            json!(["controller-2", true, "Namespace"])
        );
    }
    rig.run(&["etcd", "show", "namespace/default"]).exits(0).mentions("may be stale");
    rig.run(&["trace", "--", "true"]).exits(1).mentions("no quorum");

    let elections = rig
        .run(&["logs", "etcd", "--elections"])
        .exits(0)
        .mentions("is elected leader in term 2")
        .mentions("controller-2 hears no leader");
    assert!(elections.out.lines().count() < 60 && !elections.out.contains(['{', '"']), "{}", elections.out);
}
