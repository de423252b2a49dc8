//! Connects the crate `kube` to a cluster's API servers: by IP address, with a timeout in cluster time, and without hidden retries.
//! Only a list is repeated, if the server asks for that.

mod addons;
mod apply;
mod drain;
pub mod host_paths;
mod labels;
mod lists;
mod node_data;
pub mod objects;
mod pull_policy;
mod servers;
mod signing_requests;
mod user_edits;
mod workloads;

pub use drain::{Budgets, Drain, Pods, RefusedEviction, Remaining};
pub use node_data::NodeData;
pub use pull_policy::ImageSet;
pub use servers::ApiServers;
pub use signing_requests::{WaitingRequest, Written};
pub use workloads::{Change, ContainerRun, Watchable};

use crate::tls::Tls;
use futures::{StreamExt as _, TryFutureExt as _};
use http_body_util::Limited;
use hyper::Request;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy::Client as HttpClient;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, Service};
use ktcw_model::cluster_time;
use ktcw_model::plan::{ELECTIONS, Plan};
use ktcw_model::sanitize::{chain, one_line};
use ktcw_model::spec::NodeName;
use kube::api::{WatchEvent, WatchParams};
use kube::client::Body;
use kube::core::{NamespaceResourceScope, Resource, Status};
use lists::Query;
use serde_json::Value;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

/// A failed request to the Kubernetes API, or a state that the cluster has not reached yet.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
pub enum ApiError {
    /// The connection failed, the request timed out, or the response was too large. A write may still have taken effect.
    #[error("the API server at {address} did not answer: {reason}")]
    NoAnswer {
        /// The virtual IP, or the address of one control plane node.
        address: Ipv4Addr,
        /// The reason is `timed out`, or the client's error with its causes.
        reason: String,
    },
    /// The server answered with an error.
    #[error("the API server at {address} answered with HTTP {status}: {body}")]
    Status {
        /// The virtual IP, or the address of one control plane node.
        address: Ipv4Addr,
        /// The HTTP status code, such as 404 for a missing object or 409 for a conflict.
        status: u16,
        /// The server's message on one line. For `/readyz`, it has the names of the failed checks.
        body: String,
    },
    /// The server answered, but the awaited condition does not hold yet.
    #[error("{what}")]
    NotYet {
        /// The present state, such as `kube-scheduler has no leader yet`.
        what: String,
    },
    /// A manifest, path or response could not be parsed, or a watch reported an error.
    #[error("{what} is invalid: {reason}")]
    Invalid {
        /// The subject of the message, such as `manifest`.
        what: String,
        /// The message of the parser or the server, on one line.
        reason: String,
    },
}

/// The largest accepted response, in bytes. It is far above any single object, and protects the host's memory from a compromised server.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// An unused connection is closed after this cluster time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

type Connector = TimeoutConnector<HttpsConnector<HttpConnector>>;

/// A client for one API server address. Clones share their connections.
///
/// # Errors
/// Every request can fail in three ways, and none is retried. [`ApiError::NoAnswer`]: the connection failed, the timeout passed, or the
/// response exceeded 8 MiB. [`ApiError::Status`]: the server answered with an error; "status 404" in the description of a method means
/// this variant. [`ApiError::Invalid`]: the response could not be parsed. A write that got no answer, or a status from 500 up, may still
/// have taken effect.
///
/// A list is read in pages, so the limits apply to each page. After status 429, it is repeated for at most the timeout.
#[derive(Clone)]
pub struct Api {
    connector: Connector,
    http: HttpClient<Connector, Body>,
    address: Ipv4Addr,
    timeout: Duration,
}

impl Api {
    /// Returns a client for the virtual IP. Each request may take the plan's probe deadline.
    ///
    /// # Errors
    /// A certificate or the key in `tls` cannot be parsed. No connection is opened yet.
    pub fn new(plan: &Plan, tls: &Tls) -> io::Result<Api> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        // HTTP/2, like client-go: drills measure what happens to its single open connection.
        let https = HttpsConnectorBuilder::new().with_tls_config(tls.config()?).https_only().enable_all_versions();
        let mut connector = TimeoutConnector::new(https.wrap_connector(tcp));
        // An unreachable address must not use up the time of a whole request.
        connector.set_connect_timeout(Some(cluster_time::to_host(Duration::from_secs(plan.timers.vip_timeout_s.into()))));
        let idle = cluster_time::to_host(IDLE_TIMEOUT);
        let http = HttpClient::builder(TokioExecutor::new()).pool_idle_timeout(idle).build(connector.clone());
        Ok(Api { connector, http, address: plan.network.vip, timeout: plan.timers.probe_deadline() })
    }

    /// Opens a new connection for every request, as a new client would.
    pub fn unpooled(self) -> Api {
        Api { http: HttpClient::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(self.connector.clone()), ..self }
    }

    /// Returns a client for the API server at `address`, with the same timeout and connection pool.
    pub fn at(&self, address: Ipv4Addr) -> Api {
        Api { address, ..self.clone() }
    }

    /// Returns a client with another timeout for each request, in cluster time. The timeout for connecting stays the same.
    pub fn within(&self, timeout: Duration) -> Api {
        Api { timeout, ..self.clone() }
    }

    /// Returns a client of the crate `kube` that sends all requests to this client's address.
    fn client(&self) -> kube::Client {
        let http = self.http.clone();
        let address = self.address;
        limited_client(move |mut request| {
            *request.uri_mut() = format!("https://{address}:6443{}", request.uri()).parse().unwrap_or_default();
            http.request(request)
        })
    }

    fn all<K: Resource<DynamicType = ()>>(&self) -> kube::Api<K> {
        kube::Api::all(self.client())
    }

    fn namespaced<K: Resource<DynamicType = (), Scope = NamespaceResourceScope>>(&self, namespace: &str) -> kube::Api<K> {
        kube::Api::namespaced(self.client(), namespace)
    }

    /// Applies the timeout to a request, and converts its error.
    async fn send<T>(&self, request: impl Future<Output = kube::Result<T>>) -> Result<T, ApiError> {
        within(self.address, self.timeout, request).await?.map_err(|error| convert(self.address, error))
    }

    /// Reads any path, which starts with `/`. Use it for custom resources, and in code that treats several kinds alike.
    ///
    /// # Errors
    /// [`ApiError::Invalid`] if `path` is not valid in a URI, status 404 if nothing is there. Also the [request errors](Api#errors).
    pub async fn get_json(&self, path: &str) -> Result<Value, ApiError> {
        self.send(self.client().request(get(path)?)).await
    }

    /// Returns the items of the list at any path, which may have selectors but no limit. There are none if the answer is not a list.
    pub async fn list(&self, path: &str) -> Result<Vec<Value>, ApiError> {
        Ok(self.read_list(Query::at(path)).await?.items)
    }

    /// The objects of kind `K` in all namespaces that match a field selector, which may be empty.
    ///
    /// # Errors
    /// Status 400 if the kind does not support the selector. Also the [request errors](Api#errors).
    pub async fn list_all<K: Watchable>(&self, fields: &str) -> Result<Vec<K>, ApiError> {
        Ok(self.read_list(Query::of::<K>(None).fields(fields)).await?.items)
    }

    /// Like [`Api::list_all`], but returns only the first `limit` objects.
    pub async fn list_at_most<K: Watchable>(&self, limit: u32, fields: &str) -> Result<Vec<K>, ApiError> {
        Ok(self.read_list(Query::of::<K>(None).fields(fields).at_most(limit as usize)).await?.items)
    }

    /// The objects of kind `K` in one namespace. The list is empty if the namespace does not exist.
    pub async fn list_in<K: Watchable<Scope = NamespaceResourceScope>>(&self, namespace: &str) -> Result<Vec<K>, ApiError> {
        Ok(self.read_list(Query::of::<K>(Some(namespace))).await?.items)
    }

    /// Succeeds if `/readyz` of the server at `address` reports that it is ready.
    ///
    /// # Errors
    /// [`ApiError::Status`] with the names of the failed checks if it is not ready, [`ApiError::NoAnswer`] if it cannot be reached.
    pub async fn ready(&self, address: Ipv4Addr) -> Result<(), ApiError> {
        let server = self.at(address);
        server.send(server.client().request_text(get("/readyz")?)).await.map(drop)
    }

    /// The Node object that the node's kubelet has registered.
    ///
    /// # Errors
    /// Status 404 if the node is not registered. Also the [request errors](Api#errors).
    pub async fn node(&self, node: &NodeName) -> Result<Node, ApiError> {
        self.send(self.all().get(&node.to_string())).await
    }

    /// All registered Nodes, including those that ktcw-vm did not create.
    pub async fn nodes(&self) -> Result<Vec<Node>, ApiError> {
        self.list_all("").await
    }

    /// The pods of all namespaces that match a field selector, which may be empty.
    ///
    /// # Errors
    /// Status 400 if pods do not support the selector. Also the [request errors](Api#errors).
    pub async fn pods(&self, fields: &str) -> Result<Vec<Pod>, ApiError> {
        self.list_all(fields).await
    }

    /// Reads one Service. Returns `None` if it does not exist.
    pub async fn service(&self, namespace: &str, name: &str) -> Result<Option<Service>, ApiError> {
        self.send(self.namespaced(namespace).get_opt(name)).await
    }

    /// Succeeds if the node's condition `Ready` is true.
    ///
    /// # Errors
    /// [`ApiError::NotYet`] with the reason if it is not Ready, and the errors of [`Api::node`].
    pub async fn node_ready(&self, node: &NodeName) -> Result<(), ApiError> {
        judge_node(&self.node(node).await?)
    }

    /// The leases of the controller manager and the scheduler, by name. A lease that does not exist is empty.
    pub async fn leases(&self) -> Result<[(&'static str, LeaseSpec); 2], ApiError> {
        let all = self.list_in::<Lease>("kube-system").await?;
        let find = |name| all.iter().find(|lease| lease.metadata.name.as_deref() == Some(name))?.spec.clone();
        Ok(ELECTIONS.map(|name| (name, find(name).unwrap_or_default())))
    }

    /// Returns when the leases of the controller manager and the scheduler were last renewed. Fails if one has no holder.
    pub(crate) async fn lease_renewals(&self) -> Result<Vec<Timestamp>, ApiError> {
        let mut renewals = Vec::new();
        for (name, lease) in self.leases().await? {
            match (lease.holder_identity, lease.renew_time) {
                (Some(holder), Some(renewed)) if !holder.is_empty() => renewals.push(renewed.0),
                _ => return Err(ApiError::NotYet { what: format!("{name} has no leader yet") }),
            }
        }
        Ok(renewals)
    }

    /// Succeeds if both leases name a holder. That holder may have stopped.
    ///
    /// # Errors
    /// [`ApiError::NotYet`] names the first component without a leader. Also the [request errors](Api#errors).
    pub async fn leaders_elected(&self) -> Result<(), ApiError> {
        self.lease_renewals().await.map(drop)
    }

    /// Calls `on_change` whenever a ConfigMap in the namespace `default` is modified. Returns when the server ends the watch.
    ///
    /// # Errors
    /// The watch was refused, its connection broke, or it was silent for the client's timeout.
    pub async fn watch_config_map(&self, name: &str, on_change: impl Fn()) -> Result<(), ApiError> {
        let maps = self.namespaced::<ConfigMap>("default");
        let by_name = WatchParams::default().fields(&format!("metadata.name={name}"));
        let mut events = self.send(maps.watch(&by_name, "")).await?.boxed();
        while let Some(event) = self.send(async { events.next().await.transpose() }).await? {
            match event {
                WatchEvent::Modified(_) => on_change(),
                WatchEvent::Error(status) => return Err(invalid("the watch", error_message(&status))),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns a client that sends requests with `send`, and limits the size of all responses except watches.
fn limited_client<F, B, E>(send: impl Fn(Request<Body>) -> F + Send + 'static) -> kube::Client
where
    F: Future<Output = Result<hyper::Response<B>, E>> + Send + 'static,
    B: hyper::body::Body<Data = bytes::Bytes, Error: Into<tower::BoxError>> + Send + 'static,
    E: Into<tower::BoxError>,
{
    let service = tower::service_fn(move |request: Request<Body>| {
        let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
        let limit = if is_watch { usize::MAX } else { MAX_RESPONSE_BYTES };
        send(request).map_ok(move |response| response.map(|body| Limited::new(body, limit)))
    });
    kube::Client::new(service, "default")
}

async fn within<T>(address: Ipv4Addr, timeout: Duration, request: impl Future<Output = T>) -> Result<T, ApiError> {
    let answer = cluster_time::timeout(timeout, Box::pin(request)).await;
    answer.map_err(|_| ApiError::NoAnswer { address, reason: "timed out".to_owned() })
}

fn convert(address: Ipv4Addr, error: kube::Error) -> ApiError {
    match error {
        kube::Error::Api(status) => ApiError::Status { address, status: status.code, body: error_message(&status) },
        kube::Error::SerdeError(error) => invalid(&format!("the response of {address}"), error),
        other => ApiError::NoAnswer { address, reason: chain(&other) },
    }
}

fn get(path: &str) -> Result<Request<Vec<u8>>, ApiError> {
    Request::get(path).body(Vec::new()).map_err(|error| invalid(path, error))
}

fn invalid(what: &str, reason: impl ToString) -> ApiError {
    ApiError::Invalid { what: what.to_owned(), reason: one_line(&reason.to_string()) }
}

/// Turns status 404 into `None`.
fn if_exists<T>(answer: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match answer {
        Err(ApiError::Status { status: 404, .. }) => Ok(None),
        other => other.map(Some),
    }
}

/// Returns the message of an error on one line. For `/readyz`, it has only the names of the failed checks.
fn error_message(status: &Status) -> String {
    // When an eviction is refused, only the cause names the budget.
    let budget = status.details.iter().flat_map(|details| &details.causes).find(|cause| cause.reason == "DisruptionBudget");
    let message = budget.map_or(&status.message, |cause| &cause.message);
    let failed: Vec<&str> = message.lines().filter_map(|line| line.strip_prefix("[-]")?.split(" failed").next()).collect();
    one_line(&if failed.is_empty() { message.clone() } else { format!("failed checks: {}", failed.join(", ")) })
}

/// Succeeds if the node is Ready, and otherwise says why it is not.
fn judge_node(node: &Node) -> Result<(), ApiError> {
    let what = match objects::ready_condition(node) {
        Some(ready) if ready.status == "True" => return Ok(()),
        Some(ready) => format!("not Ready: {}", one_line(ready.message.as_deref().unwrap_or_default())),
        None => "registered, but without a Ready condition yet".to_owned(),
    };
    Err(ApiError::NotYet { what })
}

/// Repeats a read that got no answer, for at most three attempts. A VIP that moves resets the connections to its previous holder.
/// Do not use it in checks and measurements, which must notice that.
///
/// # Errors
/// [`ApiError::NoAnswer`] after the third attempt; any other error of `read` at once.
pub async fn retry_read<T, F: Future<Output = Result<T, ApiError>>>(read: impl Fn() -> F) -> Result<T, ApiError> {
    for _ in 0..2 {
        match read().await {
            Err(ApiError::NoAnswer { .. }) => {}
            answer => return answer,
        }
    }
    read().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_node_is_ready_only_if_its_ready_condition_is_true() {
        let judge_node = |json: &Value| judge_node(&serde_json::from_value(json.clone()).expect("a Node"));
        let node = |status| json!({"status": {"conditions": [{"type": "DiskPressure", "status": "False"}, {"type": "Ready", "status": status, "message": "m"}]}});
        assert_eq!(judge_node(&node("True")), Ok(()));
        let messages = ["False", "Unknown"].map(|status| judge_node(&node(status)).expect_err(status).to_string());
        insta::assert_snapshot!(messages.join("\n"));
        assert!(judge_node(&json!({})).is_err());
    }

    #[test]
    fn error_messages_are_one_line() {
        let error_message = |body| error_message(&serde_json::from_str(body).unwrap_or_else(|_| Status::failure(body, "")));
        let status = r#"{"kind":"Status","message":"nodes \"worker-0\" not found","code":404}"#;
        assert_eq!(error_message(status), "nodes \"worker-0\" not found");
        let eviction =
            r#"{"message":"Cannot evict","details":{"causes":[{"reason":"DisruptionBudget","message":"budget web"}]}}"#;
        assert_eq!(error_message(eviction), "budget web");
        let readyz = "[+]ping ok\n[-]etcd-readiness failed: reason withheld\n[-]informer-sync failed: reason withheld\nreadyz check failed";
        insta::assert_snapshot!(error_message(readyz));
        assert_eq!(error_message("502 Bad\n Gateway\n"), "502 Bad Gateway");
        assert_eq!(error_message(r#"{"message":"no \u001b[2J room\n"}"#), "no [2J room");
    }

    #[tokio::test]
    async fn an_oversized_response_is_an_error() {
        for (status, bytes, is_accepted) in
            [(200, MAX_RESPONSE_BYTES, true), (200, MAX_RESPONSE_BYTES + 1, false), (500, MAX_RESPONSE_BYTES + 1, false)]
        {
            let client =
                limited_client(
                    move |_| async move { hyper::Response::builder().status(status).body(Body::from(vec![b'x'; bytes])) },
                );
            match client.request_text(get("/").expect("a path")).await {
                Ok(text) => assert!(is_accepted && text.len() == bytes),
                Err(error) => assert!(!is_accepted && chain(&error).contains("length limit")),
            }
        }
    }

    #[tokio::test]
    async fn only_a_read_without_an_answer_is_repeated() {
        let address = Ipv4Addr::LOCALHOST;
        let reset = Err(ApiError::NoAnswer { address, reason: "connection reset".into() });
        let refused = Err(ApiError::Status { address, status: 403, body: String::new() });
        for (failure, count, expected) in [(&reset, 2, &Ok(())), (&reset, 3, &reset), (&refused, 1, &refused)] {
            let failures = std::cell::RefCell::new(vec![failure.clone(); count]);
            assert_eq!(&retry_read(|| async { failures.borrow_mut().pop().unwrap_or(Ok(())) }).await, expected);
        }
    }
}
