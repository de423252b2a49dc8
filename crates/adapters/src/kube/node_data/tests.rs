use super::*;
use serde_json::{Value, json};

/// Takes lists as the API returns them.
fn judge(node: &str, pods: &Value, volumes: &Value, nodes: &Value) -> serde_json::Result<NodeData> {
    fn items<K: serde::de::DeserializeOwned>(list: &Value) -> serde_json::Result<Vec<K>> {
        serde_json::from_value(list["items"].clone())
    }
    Ok(super::judge(node, &items(pods)?, &items(volumes)?, &items(nodes)?))
}

fn node(name: &str, labels: Value) -> Value {
    let mut node =
        json!({ "metadata": { "name": name, "labels": { "kubernetes.io/hostname": name, "kubernetes.io/os": "linux" } } });
    for (key, value) in labels.as_object().expect("labels") {
        node["metadata"]["labels"][key] = value.clone();
    }
    node
}

fn nodes() -> Value {
    json!({ "kind": "NodeList", "items": [
        node("worker-0", json!({ "zone": "a", "disks": "2" })),
        node("worker-1", json!({ "zone": "b", "disks": "8", "ssd": "" })),
    ]})
}

fn hostname(operator: &str, values: &[&str]) -> Value {
    json!({ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": operator, "values": values }] })
}

/// A bound PersistentVolume, as `kubectl get pv -o json` prints it.
fn volume(source: &str, terms: Option<Value>) -> Value {
    let mut volume = json!({
        "metadata": { "name": "v1" },
        "spec": {
            "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "1Gi" }, "persistentVolumeReclaimPolicy": "Retain",
            "claimRef": { "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": "default", "name": "d", "uid": "7d1f" },
            "storageClassName": "hand", "volumeMode": "Filesystem",
        },
        "status": { "phase": "Bound" },
    });
    volume["spec"][source] = json!({ "path": "/mnt/v1" });
    if let Some(terms) = terms {
        volume["spec"]["nodeAffinity"] = json!({ "required": { "nodeSelectorTerms": terms } });
    }
    volume
}

fn pod(name: &str, owner: Option<&str>, volumes: Value) -> Value {
    let owners: Vec<Value> = owner.iter().map(|kind| json!({ "kind": kind, "name": "x", "controller": true })).collect();
    json!({
        "metadata": { "namespace": "default", "name": name, "ownerReferences": owners },
        "spec": { "nodeName": "worker-1", "volumes": volumes }, "status": { "phase": "Running" },
    })
}

fn list(items: &[Value]) -> Value {
    json!({ "apiVersion": "v1", "kind": "List", "items": items })
}

fn judged(pods: &[Value], volumes: &[Value]) -> NodeData {
    judge("worker-1", &list(pods), &list(volumes), &nodes()).expect("lists")
}

/// Whether the only lost volume is the one that `volume` makes.
fn is_only_copy(volumes: &[String]) -> bool {
    matches!(volumes, [one] if one.contains("default/d") && one.contains("v1"))
}

#[test]
fn a_volume_is_lost_when_no_other_node_can_serve_it() {
    let terms = |requirement: Value| Some(json!([{ "matchExpressions": [requirement] }]));
    let by_name = |operator: &str, name: &str| {
        Some(json!([{ "matchFields": [{ "key": "metadata.name", "operator": operator, "values": [name] }] }]))
    };
    for (source, affinity, lost) in [
        ("local", Some(json!([hostname("In", &["worker-1"])])), true),
        ("local", Some(json!([hostname("In", &["worker-0"])])), false),
        ("local", Some(json!([hostname("In", &["worker-0", "worker-1"])])), false),
        ("local", Some(json!([hostname("In", &["worker-0"]), hostname("In", &["worker-1"])])), false),
        ("local", Some(json!([hostname("NotIn", &["worker-0"])])), true),
        ("local", Some(json!([hostname("NotIn", &["worker-1"])])), false),
        // The local-path provisioner makes this kind.
        ("hostPath", Some(json!([hostname("In", &["worker-1"])])), true),
        ("csi", terms(json!({ "key": "zone", "operator": "In", "values": ["b"] })), true),
        ("csi", terms(json!({ "key": "zone", "operator": "Exists" })), false),
        ("csi", terms(json!({ "key": "ssd", "operator": "Exists" })), true),
        ("csi", terms(json!({ "key": "ssd", "operator": "DoesNotExist" })), false),
        ("csi", terms(json!({ "key": "disks", "operator": "Gt", "values": ["2"] })), true),
        ("csi", terms(json!({ "key": "disks", "operator": "Lt", "values": ["9"] })), false),
        ("csi", terms(json!({ "key": "disks", "operator": "Lt", "values": ["8"] })), false),
        ("local", by_name("In", "worker-1"), true),
        ("local", by_name("In", "worker-0"), false),
        ("local", by_name("NotIn", "worker-0"), true),
        // A volume with an unknown operator or field counts as the only copy.
        ("local", terms(json!({ "key": "zone", "operator": "Resembles", "values": ["b"] })), true),
        ("local", Some(json!([{ "matchFields": [{ "key": "metadata.uid", "operator": "In", "values": ["x"] }] }])), true),
        // A term without requirements matches no node.
        ("local", Some(json!([{}])), false),
        // Network storage, and a directory without node affinity.
        ("nfs", None, false),
        ("hostPath", None, false),
    ] {
        let data = judged(&[], &[volume(source, affinity.clone())]);
        assert!(if lost { is_only_copy(&data.volumes) } else { data.volumes.is_empty() }, "{source} {affinity:?}: {data:?}");
    }
}

#[test]
fn all_requirements_of_a_term_have_to_hold() {
    let both = |zone: &str| {
        json!([{ "matchExpressions": [
            { "key": "kubernetes.io/os", "operator": "In", "values": ["linux"] }, { "key": "zone", "operator": "In", "values": [zone] },
        ]}])
    };
    assert!(is_only_copy(&judged(&[], &[volume("local", Some(both("b")))]).volumes));
    assert!(judged(&[], &[volume("local", Some(both("a")))]).volumes.is_empty());
}

/// Both nodes may have the directory, but the pod wrote only to its own node.
#[test]
fn a_host_path_in_use_by_a_pod_is_the_only_copy() {
    let mounts = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "d" } }]);
    let pod = pod("db-0", Some("StatefulSet"), mounts);
    for affinity in [None, Some(json!([hostname("In", &["worker-0", "worker-1"])]))] {
        assert!(is_only_copy(&judged(std::slice::from_ref(&pod), &[volume("hostPath", affinity)]).volumes));
    }
    assert!(judged(&[pod], &[volume("nfs", None)]).volumes.is_empty(), "it is not on the node's disk");
}

#[test]
fn the_last_worker_has_the_only_copy_of_every_host_path() {
    let alone = list(&[node("worker-1", json!({}))]);
    let judged = |source| judge("worker-1", &list(&[]), &list(&[volume(source, None)]), &alone).expect("lists").volumes;
    assert!(is_only_copy(&judged("hostPath")));
    assert!(judged("nfs").is_empty());
}

#[test]
fn an_unregistered_node_is_matched_by_its_name() {
    let others = list(&[node("worker-0", json!({}))]);
    let volumes = list(&[volume("local", Some(json!([hostname("In", &["worker-1"])])))]);
    assert!(is_only_copy(&judge("worker-1", &list(&[]), &volumes, &others).expect("lists").volumes));
}

#[test]
fn released_volumes_count_as_long_as_their_data_is_kept() {
    let mut messages = Vec::new();
    for (phase, policy, lost) in [
        ("Available", "Retain", false),
        ("Pending", "Retain", false),
        ("Released", "Retain", true),
        ("Released", "Delete", false),
        ("Failed", "Retain", true),
        ("Bound", "Delete", true),
    ] {
        let mut volume = volume("local", Some(json!([hostname("In", &["worker-1"])])));
        volume["status"]["phase"] = phase.into();
        volume["spec"]["persistentVolumeReclaimPolicy"] = policy.into();
        let volumes = judged(&[], &[volume]).volumes;
        assert_eq!(volumes.len(), usize::from(lost), "{phase} {policy}");
        messages.extend(volumes);
    }
    insta::assert_snapshot!(messages.join("\n"));
}

#[test]
fn bare_pods_and_temporary_volumes_are_lost() {
    let scratch = json!([{ "name": "cache", "emptyDir": {} }, { "name": "config", "configMap": { "name": "x" } }]);
    let pods = [
        pod("alone", None, scratch.clone()),
        pod("web-1", Some("ReplicaSet"), scratch.clone()),
        pod("plain", Some("ReplicaSet"), json!([{ "name": "config", "configMap": { "name": "x" } }])),
        // Not recreated on another node; `kubectl drain` ignores it, too.
        pod("agent", Some("DaemonSet"), scratch),
    ];
    let expected = NodeData {
        bare_pods: vec!["default/alone".to_owned()],
        volumes: Vec::new(),
        scratch: vec!["default/web-1 (cache)".to_owned()],
    };
    assert_eq!(judged(&pods, &[]), expected);
}

/// The claim of an `ephemeral` volume is deleted with its pod: its data is as temporary as that of an emptyDir.
#[test]
fn an_ephemeral_volume_is_temporary_although_it_has_a_claim() {
    let pod = pod("web-1", Some("ReplicaSet"), json!([{ "name": "tmp", "ephemeral": { "volumeClaimTemplate": {} } }]));
    let mut volume = volume("local", Some(json!([hostname("In", &["worker-1"])])));
    volume["spec"]["claimRef"]["name"] = "web-1-tmp".into();
    let data = judged(&[pod], &[volume]);
    assert_eq!((data.volumes, data.scratch), (Vec::new(), vec!["default/web-1 (tmp)".to_owned()]));
}
