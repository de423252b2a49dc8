//! Builds all HTTPS requests: to the etcd members, to every API server from every node, and for Kubernetes objects.
//! The checks find the replies by the names defined here.

use super::https::{HttpsEndpoint, HttpsRequest, RequestBatch, Timeouts};
use super::script::{self, Deadlines};
use crate::https::exec::Exec;
use ktcw_adapters::kube::objects::LEASES;
use ktcw_adapters::ssh::quote;
use ktcw_model::plan::{Ca, ELECTIONS, NodePlan, Plan, Workload};
use ktcw_model::spec::NodeName;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

/// The namespace of the smoke-test pods and their Service.
pub(crate) const NAMESPACE: &str = "ktcw-system";
/// The name of their Service, their container and their label `app`.
pub(crate) const WITNESS: &str = "witness";
/// The DNS name of the smoke-test Service.
pub(crate) const WITNESS_NAME: &str = "witness.ktcw-system.svc.cluster.local";
/// The VIP as a target of `MATRIX`.
pub(crate) const VIP: &str = "vip";

/// The topic of the batches with which every node asks every API server whether it is ready.
pub(crate) const MATRIX: &str = "matrix";
/// The topic of the requests that an etcd member answers without a quorum.
pub(crate) const ETCD: &str = "etcd";
/// The topic of the requests to an etcd member that need a quorum.
pub(crate) const ETCD_WRITE: &str = "etcd-write";
/// The topic of the requests for the hash of an etcd member's data.
pub(crate) const HASH: &str = "hash";
/// The topic of the requests for Kubernetes objects.
pub(crate) const API: &str = "api";
/// The topic of the requests for a smoke-test pod's log and page, and the name of the first of them.
pub(crate) const LOG: &str = "log";
/// The name of the request for a smoke-test pod's page.
pub(crate) const PAGE: &str = "page";

fn endpoint(plan: &Plan, ca: Ca, ip: Ipv4Addr) -> HttpsEndpoint {
    let Deadlines { connect, answer, .. } = Deadlines::of(plan);
    let port = if ca == Ca::Etcd { 2379 } else { 6443 };
    HttpsEndpoint { to: (IpAddr::V4(ip), port).into(), ca, timeouts: Timeouts { connect, answer } }
}

/// The requests of one node. Batches run concurrently, so that one that hangs does not delay the others.
pub(crate) fn for_node(plan: &Plan, node: &NodePlan, token: &str) -> Vec<RequestBatch> {
    let mut all = Vec::new();
    // Nodes without the cluster's CA certificate do not use the API.
    if script::ca_file(node, Ca::Kubernetes).is_some() {
        let servers = plan.control_planes().map(|server| (server.name.to_string(), server.ip));
        all.extend(servers.chain([(VIP.to_owned(), plan.network.vip)]).map(|(name, ip)| RequestBatch {
            about: MATRIX,
            endpoint: endpoint(plan, Ca::Kubernetes, ip),
            requests: vec![HttpsRequest::get(name, "/readyz")],
        }));
    }
    if plan.controllers().any(|member| member.name == node.name) {
        all.push(member_state(plan, node));
        all.push(RequestBatch {
            about: ETCD_WRITE,
            endpoint: endpoint(plan, Ca::Etcd, node.ip),
            requests: quorum_requests(node, token),
        });
    }
    all
}

/// Reads a member's status and member list. It answers both without a quorum.
pub(crate) fn member_state(plan: &Plan, node: &NodePlan) -> RequestBatch {
    let requests = vec![
        HttpsRequest::post("status", "/v3/maintenance/status", "{}"),
        HttpsRequest::post("members", "/v3/cluster/member/list", "{\"linearizable\": false}"),
    ];
    RequestBatch { about: ETCD, endpoint: endpoint(plan, Ca::Etcd, node.ip), requests }
}

/// The etcd key that is written and read through the member on `node`.
pub(crate) fn verify_key(node: &NodeName) -> String {
    format!("/ktcw/verify/{node}")
}

/// Requests that need a quorum: a put, a linearizable read of the same key, and the list of alarms.
fn quorum_requests(node: &NodePlan, token: &str) -> Vec<HttpsRequest> {
    let key = base64(&verify_key(&node.name));
    vec![
        HttpsRequest::post("put", "/v3/kv/put", format!("{{\"key\": \"{key}\", \"value\": \"{}\"}}", base64(token))),
        HttpsRequest::post("range", "/v3/kv/range", format!("{{\"key\": \"{key}\"}}")),
        HttpsRequest::post("alarms", "/v3/maintenance/alarm", "{\"action\": \"GET\"}"),
    ]
}

/// Reads the hash of a member's data at a revision that all members have.
pub(crate) fn hash(plan: &Plan, node: &NodePlan, revision: i64) -> RequestBatch {
    let requests = vec![
        HttpsRequest::post("hashkv", "/v3/maintenance/hashkv", format!("{{\"revision\": {revision}}}")),
        HttpsRequest::post("status", "/v3/maintenance/status", "{}"),
    ];
    RequestBatch { about: HASH, endpoint: endpoint(plan, Ca::Etcd, node.ip), requests }
}

/// Reads the leader leases from the API server on a control plane node.
pub(crate) fn leases(plan: &Plan) -> RequestBatch {
    let leases = ELECTIONS.map(|name| {
        let path = format!("{LEASES}/{name}");
        HttpsRequest::get(format!("lease/{name}"), path)
    });
    RequestBatch { about: API, endpoint: endpoint(plan, Ca::Kubernetes, Ipv4Addr::LOCALHOST), requests: leases.to_vec() }
}

/// Reads the leases and, if there are workers, nodes and smoke-test pods.
pub(crate) fn api(plan: &Plan) -> RequestBatch {
    let RequestBatch { about, endpoint, mut requests } = leases(plan);
    if plan.kubelets().next().is_some() {
        let namespace = format!("/api/v1/namespaces/{NAMESPACE}");
        requests.push(HttpsRequest::get("pods", format!("{namespace}/pods?labelSelector=app%3D{WITNESS}")));
        requests.push(HttpsRequest::get("service", format!("{namespace}/services/{WITNESS}")));
        requests.push(HttpsRequest::get("nodes", "/api/v1/nodes"));
        let workloads = plan.addons.iter().flat_map(|addon| &addon.workloads);
        requests.extend(workloads.map(|workload| HttpsRequest::get(request_name(workload), workload.path())));
    }
    RequestBatch { about, endpoint, requests }
}

/// The name of the request for an add-on's workload.
pub(crate) fn request_name(workload: &Workload) -> String {
    format!("workload/{}", workload.name)
}

/// Whether API servers have a route to pods. A pod network of the user's own needs a kubelet on their nodes for that.
pub(crate) fn apiservers_reach_pods(plan: &Plan) -> bool {
    plan.spec.network.cni.is_built_in() || plan.spec.settings.controller_kubelet
}

/// Reads the first 4 KiB of a smoke-test pod's log. Then the API server fetches the pod's page, on the path that its calls to webhooks take.
pub(crate) fn log_and_page(plan: &Plan, pod: &str) -> RequestBatch {
    let pod = format!("/api/v1/namespaces/{NAMESPACE}/pods/{pod}");
    let mut requests = vec![HttpsRequest::get(LOG, format!("{pod}/log?container={WITNESS}&limitBytes=4096"))];
    requests.extend(apiservers_reach_pods(plan).then(|| HttpsRequest::get(PAGE, format!("{pod}:8080/proxy/"))));
    RequestBatch { about: LOG, endpoint: endpoint(plan, Ca::Kubernetes, Ipv4Addr::LOCALHOST), requests }
}

/// A command in a smoke-test pod that requests all targets (name, URL) concurrently and prints `@ <name> <exit status> <output>` for each.
pub(crate) fn exec(plan: &Plan, pod: &str, targets: &[(String, String)]) -> Exec {
    let Deadlines { exec: deadline, wget_s, .. } = Deadlines::of(plan);
    let mut inner =
        format!("echo @ self 0 $NODE_NAME; g() {{ a=$(wget -q -T {wget_s} -O - \"$2\" 2>&1); c=$?; echo @ $1 $c $a; }}; ");
    for (name, url) in targets {
        let _ = write!(inner, "g {} {} & ", quote(name), quote(url));
    }
    inner.push_str("wait");
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs([("container", WITNESS), ("stdout", "true"), ("stderr", "true")]);
    query.extend_pairs(["sh", "-c", &inner].map(|word| ("command", word)));
    let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/{pod}/exec?{}", query.finish());
    Exec { endpoint: endpoint(plan, Ca::Kubernetes, Ipv4Addr::LOCALHOST), path, deadline }
}

pub(super) fn base64(text: &str) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(text)
}
