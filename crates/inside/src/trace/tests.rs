//! Chains of writes as a cluster makes them, without a cluster.

use super::chain::Chain;
use super::relay::Relay;
use super::request::Target;
use crate::summary::summarize;
use crate::value::{Content, recognize};
use crate::write::{Operation, Write};
use hyper::Method;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const CONTROLLERS: &str = "kube-controller-manager";
const DEPLOYMENT: &str = "/registry/deployments/default/web";
const SET: &str = "/registry/replicasets/default/web-1";
const POD: &str = "/registry/pods/default/web-1-a";

/// An etcd, with the chain of a command that is traced in it.
#[derive(Default)]
struct Cluster {
    chain: Chain,
    objects: HashMap<String, Value>,
    revision: i64,
    /// The writes that the chain has taken for the command's.
    rows: Vec<String>,
}

fn merge(into: &mut Value, patch: &Value) {
    match patch {
        Value::Object(fields) => fields.iter().for_each(|(name, value)| merge(&mut into[name], value)),
        other => *into = other.clone(),
    }
}

fn object(kind: &str, name: &str, owner: Option<(&str, &str)>, spec: Value) -> Value {
    let version = if ["Deployment", "ReplicaSet"].contains(&kind) { "apps/v1" } else { "v1" };
    let owners = owner
        .map(|(kind, name)| json!([{ "apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true }]));
    let metadata = json!({ "name": name, "namespace": "default", "uid": name, "generation": 1, "ownerReferences": owners });
    json!({ "apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec })
}

fn pod(name: &str) -> Value {
    object("Pod", name, Some(("ReplicaSet", "web-1")), json!({ "containers": [] }))
}

impl Cluster {
    /// The next write comes from this request of the command.
    fn request(&mut self, method: Method, path: &str, answer: Value) {
        let target = Target::of(&method, &path.parse().unwrap()).unwrap();
        self.chain.add_requests(target.answered(answer.to_string().as_bytes()));
    }

    fn create(&mut self, path: &str, key: &str, object: &Value) {
        let metadata = json!({ "name": object["metadata"]["name"], "resourceVersion": (self.revision + 1).to_string() });
        self.request(Method::POST, path, json!({ "metadata": metadata }));
        self.put(key, Some("kubectl-create"), object);
    }

    fn put(&mut self, key: &str, manager: Option<&str>, patch: &Value) {
        let mut new = self.objects.get(key).cloned().unwrap_or_default();
        merge(&mut new, patch);
        if let Some(manager) = manager {
            let time = jiff::Timestamp::from_second(self.revision).unwrap();
            new["metadata"]["managedFields"] = json!([{ "manager": manager, "time": time }]);
        }
        let old = self.objects.insert(key.to_owned(), new.clone());
        let operation = if old.is_some() { Operation::Changed } else { Operation::Created };
        self.add(key, operation, old.map(Content::of_json), Some(Content::of_json(new)));
    }

    fn delete(&mut self, key: &str) {
        let old = self.objects.remove(key).map(Content::of_json);
        self.add(key, Operation::Deleted, old, None);
    }

    fn mark(&mut self, key: &str, grace: u8) {
        self.put(
            key,
            None,
            &json!({ "metadata": { "deletionTimestamp": "2027-01-01T00:00:00Z", "deletionGracePeriodSeconds": grace } }),
        );
    }

    fn add(&mut self, key: &str, operation: Operation, before: Option<Content>, after: Option<Content>) {
        self.revision += 1;
        let write = Write { at: self.now(), ..Write::new(self.revision, key.to_owned(), operation, before, after) };
        let (writer, is_caused) = self.chain.add(&write);
        self.rows.extend(is_caused.then(|| format!("{writer}: {} {}", write.label(), summarize(&write))));
    }

    fn now(&self) -> Duration {
        Duration::from_millis(self.revision.unsigned_abs())
    }

    /// Who should do what, a minute later.
    fn standstills(&self) -> Vec<String> {
        let all = self.chain.standstills(self.now() + Duration::from_secs(60));
        all.iter().map(|it| format!("{}: {} {}", it.objects.join(", "), it.actor, it.task)).collect()
    }

    /// Forgets the chain, as if the objects had been there before the command.
    fn before_the_command(self) -> Cluster {
        Cluster { objects: self.objects, revision: self.revision, ..Cluster::default() }
    }
}

/// The writes from a new Deployment to its running pod.
const STEPS: [fn(&mut Cluster); 6] = [
    |cluster| {
        let deployment = object("Deployment", "web", None, json!({ "replicas": 1 }));
        cluster.create("/apis/apps/v1/namespaces/default/deployments", DEPLOYMENT, &deployment);
    },
    |cluster| {
        cluster.put(
            SET,
            Some(CONTROLLERS),
            &object("ReplicaSet", "web-1", Some(("Deployment", "web")), json!({ "replicas": 1 })),
        );
        cluster.put(DEPLOYMENT, Some(CONTROLLERS), &json!({ "status": { "observedGeneration": 1 } }));
    },
    |cluster| {
        cluster.put(POD, Some(CONTROLLERS), &pod("web-1-a"));
        cluster.put(SET, Some(CONTROLLERS), &json!({ "status": { "observedGeneration": 1, "replicas": 1 } }));
    },
    |cluster| cluster.put(POD, None, &json!({ "spec": { "nodeName": "worker-1" } })),
    |cluster| {
        let status = json!({ "phase": "Running", "podIP": "10.0.0.7", "conditions": [{ "type": "Ready", "status": "True" }] });
        cluster.put(POD, Some("kubelet"), &json!({ "status": status }));
    },
    |cluster| {
        let status = json!({ "replicas": 1, "readyReplicas": 1, "updatedReplicas": 1, "availableReplicas": 1 });
        cluster.put(DEPLOYMENT, Some(CONTROLLERS), &json!({ "status": status }));
    },
];

fn deployed() -> Cluster {
    let mut cluster = Cluster::default();
    STEPS.iter().for_each(|step| step(&mut cluster));
    cluster
}

#[test]
fn after_each_write_the_chain_names_who_must_act_next() {
    let mut cluster = Cluster::default();
    let mut lines = Vec::new();
    for step in STEPS {
        step(&mut cluster);
        lines.append(&mut cluster.rows);
        lines.extend(cluster.standstills().iter().map(|next| format!("    next: {next}")));
    }
    insta::assert_snapshot!(lines.join("\n"));
    assert!(cluster.standstills().is_empty());
}

#[test]
fn a_pod_that_ends_right_after_its_start_is_still_in_the_chain() {
    let mut cluster = deployed();
    assert!(cluster.chain.patience(None) > deployed().before_the_command().chain.patience(None) * 2);
    cluster.put(POD, Some("kubelet"), &json!({ "status": { "conditions": [] } }));
    assert_eq!(cluster.standstills(), ["Pod web-1-a: the kubelet on worker-1 report the pod as ready"]);
}

#[test]
fn an_actor_is_called_absent_only_if_its_lease_is_old() {
    let mut cluster = Cluster::default();
    STEPS[..3].iter().for_each(|step| step(&mut cluster));
    cluster.revision = 50_000;
    let is_absent = |cluster: &Cluster| cluster.chain.standstills(cluster.now())[0].has_stale_lease;
    assert!(is_absent(&cluster));
    cluster.put("/registry/leases/kube-system/kube-scheduler", Some("kube-scheduler"), &json!({ "kind": "Lease" }));
    assert!(!is_absent(&cluster));
}

#[test]
fn a_deletion_is_followed_to_its_last_pod() {
    let mut cluster = deployed().before_the_command();
    cluster.request(Method::DELETE, "/apis/apps/v1/namespaces/default/deployments/web", json!({ "kind": "Status" }));
    cluster.delete(DEPLOYMENT);
    cluster.delete(SET);
    cluster.mark(POD, 30);
    assert_eq!(cluster.standstills(), ["Pod web-1-a: the kubelet on worker-1 stop the pod, and remove it"]);
    cluster.mark(POD, 0);
    cluster.delete(POD);
    assert!(cluster.standstills().is_empty());
    insta::assert_snapshot!(cluster.rows.join("\n"));
}

#[test]
fn a_deleted_pod_waits_for_its_replacement() {
    let mut cluster = deployed().before_the_command();
    cluster.request(Method::DELETE, "/api/v1/namespaces/default/pods/web-1-a", json!({ "kind": "Status" }));
    cluster.delete(POD);
    assert_eq!(cluster.standstills(), ["Pod web-1-a: the replicaset controller replace the pod"]);
    cluster.put("/registry/pods/default/web-1-b", Some(CONTROLLERS), &pod("web-1-b"));
    assert_eq!(cluster.standstills(), ["Pod web-1-b: the scheduler bind the pod to a node"]);
}

#[test]
fn a_deletion_that_nothing_explains_has_no_writer() {
    let mut cluster = deployed();
    cluster.mark(POD, 30);
    assert_eq!(cluster.rows.last().unwrap(), "not recorded: Pod web-1-a told to end within 30 s");
}

#[test]
fn a_claim_that_waits_for_its_first_pod_is_normal_and_one_without_a_class_is_not() {
    let is_normal = |reason: &str| {
        let mut cluster = Cluster::default();
        let claim = object("PersistentVolumeClaim", "data", None, json!({}));
        cluster.create(
            "/api/v1/namespaces/default/persistentvolumeclaims",
            "/registry/persistentvolumeclaims/default/data",
            &claim,
        );
        let about = json!({ "kind": "PersistentVolumeClaim", "uid": "data" });
        let event = json!({ "apiVersion": "v1", "kind": "Event", "involvedObject": about, "reason": reason, "message": "why" });
        cluster.put("/registry/events/default/data.1", Some(CONTROLLERS), &event);
        let standstill = cluster.chain.standstills(cluster.now()).remove(0);
        assert_eq!(standstill.cause.as_deref(), Some("why"));
        standstill.is_normal
    };
    assert!(is_normal("WaitForFirstConsumer") && !is_normal("ProvisioningFailed"));
}

#[test]
fn an_encrypted_secret_is_the_commands_only_if_the_command_has_written_it() {
    let mut cluster = Cluster::default();
    cluster.request(
        Method::POST,
        "/api/v1/namespaces/default/secrets",
        json!({ "metadata": { "name": "a", "resourceVersion": "2" } }),
    );
    for name in ["b", "a"] {
        let (_, content) = recognize(b"k8s:enc:secretbox:v1:key1:sesame");
        cluster.add(&format!("/registry/secrets/default/{name}"), Operation::Created, None, content);
    }
    assert_eq!(cluster.rows, ["you: Secret a created, encrypted"]);
}

#[test]
fn two_writes_in_one_second_are_told_apart_by_the_fields_that_they_own() {
    let entry = |manager, fields| json!({ "manager": manager, "time": "2027-01-01T00:00:00Z", "fieldsV1": fields });
    let managers = json!([
        entry("kubelet", json!({ "f:status": { "f:phase": {} } })),
        entry("operator", json!({ "f:status": { "f:reason": {} } }))
    ]);
    let mut cluster = deployed();
    cluster.put(POD, None, &json!({ "metadata": { "managedFields": managers } }));
    for (field, writer) in [("phase", "kubelet on worker-1:"), ("reason", "operator:"), ("message", "not recorded:")] {
        cluster.put(POD, None, &json!({ "status": { field: "Other" } }));
        assert!(cluster.rows.last().unwrap().starts_with(writer), "{:?}", cluster.rows.last());
    }
}

#[test]
fn the_removal_of_a_finalizer_is_not_put_down_to_the_owner_of_another() {
    let fields = json!({ "f:metadata": { "f:finalizers": { "v:\"mine\"": {} } } });
    let managers = json!([{ "manager": "kubectl-create", "time": "2027-01-01T00:00:00Z", "fieldsV1": fields }]);
    let mut cluster = deployed();
    cluster.put(SET, Some("operator"), &json!({ "metadata": { "finalizers": ["theirs", "mine"] } }));
    cluster.objects.get_mut(SET).unwrap()["metadata"]["managedFields"] = managers;
    cluster.put(SET, None, &json!({ "metadata": { "finalizers": ["mine"] } }));
    assert_eq!(cluster.rows.last().unwrap(), "not recorded: ReplicaSet web-1 changed finalizers");
}

#[test]
fn a_binding_follows_from_an_uncordon_and_not_from_a_label() {
    let rows_after = |patch: Value| {
        let key = "/registry/minions/worker-1";
        let mut cluster = Cluster::default();
        cluster.put(key, Some("kubelet"), &object("Node", "worker-1", None, json!({ "unschedulable": true })));
        cluster.put(POD, Some(CONTROLLERS), &pod("web-1-a"));
        cluster.request(Method::PATCH, "/api/v1/nodes/worker-1", json!({ "metadata": { "resourceVersion": "3" } }));
        cluster.put(key, Some("kubectl"), &patch);
        STEPS[3](&mut cluster);
        cluster.rows.len()
    };
    assert_eq!(rows_after(json!({ "spec": { "unschedulable": false } })), 2);
    assert_eq!(rows_after(json!({ "metadata": { "labels": { "a": "b" } } })), 1);
}

/// Writes that the command has not caused.
const NOISE: [fn(&mut Cluster); 4] = [
    |cluster| cluster.put("/registry/leases/kube-node-lease/worker-1", Some("kubelet"), &json!({ "kind": "Lease" })),
    |cluster| {
        cluster.put("/registry/deployments/default/db", Some("kubectl-create"), &object("Deployment", "db", None, json!({})))
    },
    |cluster| {
        cluster.put("/registry/pods/default/db", Some(CONTROLLERS), &object("Pod", "db", Some(("ReplicaSet", "db")), json!({})))
    },
    |cluster| cluster.delete("/registry/pods/default/db"),
];

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn the_writes_of_others_change_nothing(noise in proptest::collection::vec((0..STEPS.len(), 0..NOISE.len()), 0..12)) {
        let mut cluster = Cluster::default();
        for (position, step) in STEPS.iter().enumerate() {
            noise.iter().filter(|(before, _)| *before == position).for_each(|(_, kind)| NOISE[*kind](&mut cluster));
            step(&mut cluster);
        }
        prop_assert_eq!(&cluster.rows, &deployed().rows);
        prop_assert!(cluster.standstills().is_empty());
    }
}

#[tokio::test]
async fn the_relay_passes_on_only_requests_with_its_token() {
    // This API server hangs up at once, so a request that is passed on gets status 502.
    let api = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let identity = rcgen::generate_simple_self_signed(["admin".to_owned()]).unwrap();
    let key = ktcw_model::secret::Secret::new(identity.signing_key.serialize_pem());
    let login = ktcw_adapters::tls::Tls { ca: identity.cert.pem(), cert: identity.cert.pem(), key };
    let relay = Relay::start(api.local_addr().unwrap(), &login).await.unwrap();
    tokio::spawn(async move { while api.accept().await.is_ok() {} });

    let config: Value = serde_json::from_str(relay.kubeconfig.expose()).unwrap();
    let address = config["clusters"][0]["cluster"]["server"].as_str().unwrap().trim_start_matches("https://");
    assert!(address.starts_with("127.0.0.1:"));
    let token = config["users"][0]["user"]["token"].as_str().unwrap();
    for (header, status) in
        [(String::new(), 401), ("Authorization: Bearer a\r\n".into(), 401), (format!("Authorization: Bearer {token}\r\n"), 502)]
    {
        let stream = tokio::net::TcpStream::connect(address).await.unwrap();
        let mut stream = ktcw_adapters::tls::connect_unverified("127.0.0.1", stream).await.unwrap();
        stream.write_all(format!("DELETE /api/v1/nodes/a HTTP/1.1\r\nHost: a\r\n{header}\r\n").as_bytes()).await.unwrap();
        let mut start = [0; 12];
        stream.read_exact(&mut start).await.unwrap();
        assert_eq!(str::from_utf8(&start).unwrap(), format!("HTTP/1.1 {status}"));
    }
    assert!(relay.take_requests().await.is_empty());
}
