//! A client for the cluster's API servers, addressed by IP. It authenticates with the admin certificate and trusts only the cluster's CA.

mod addons;
mod apply;
mod drain;
mod labels;
mod merge;
mod node_data;
pub mod objects;
mod requests;
mod served;
mod servers;

pub use apply::resource_path;
pub use drain::{ObservedPod, Pods};
pub use node_data::NodeData;
pub use requests::{WaitingRequest, Written};
pub use served::{is_certificate, served_certificate};
pub use servers::ApiServers;

use ktcw_model::cluster_time;
use ktcw_model::plan::ELECTIONS;
use ktcw_model::sanitize::one_line;
use ktcw_model::secret::Secret;
use ktcw_model::spec::NodeName;
use objects::LEASES;
use serde_json::Value;
use std::net::Ipv4Addr;
use std::time::Duration;

#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
pub enum ApiError {
    #[error("the API server at {address} did not answer: {reason}")]
    NoAnswer { address: Ipv4Addr, reason: String },
    #[error("the API server at {address} answered with HTTP {status}: {body}")]
    Status { address: Ipv4Addr, status: u16, body: String },
    #[error("{what}")]
    NotYet { what: String },
    #[error("{what} is invalid: {reason}")]
    Invalid { what: String, reason: String },
}

/// A client with the host's admin certificate.
#[derive(Clone)]
pub struct Api {
    client: reqwest::Client,
}

impl Api {
    /// `ca`: the cluster's CA certificate (PEM). `identity`: client certificate and key (PEM). `handshake`: time limit for a connection,
    /// including TLS, so that an unreachable address does not use up a request's deadline.
    pub fn new(ca: &str, identity: &Secret, handshake: Duration) -> Result<Api, ApiError> {
        Api::with_idle(ca, identity, handshake, usize::MAX)
    }

    /// Like `new`, but opens a new connection for every request, as a new client would.
    pub fn unpooled(ca: &str, identity: &Secret, handshake: Duration) -> Result<Api, ApiError> {
        Api::with_idle(ca, identity, handshake, 0)
    }

    fn with_idle(ca: &str, identity: &Secret, handshake: Duration, idle_connections: usize) -> Result<Api, ApiError> {
        let invalid = |what: &str| {
            let what = what.to_owned();
            move |error: reqwest::Error| ApiError::Invalid { what, reason: error.to_string() }
        };
        // Fails if a provider is already installed, which is fine: the program uses only this one.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let ca = reqwest::Certificate::from_pem(ca.as_bytes()).map_err(invalid("the cluster's CA"))?;
        let identity = reqwest::Identity::from_pem(identity.expose().as_bytes()).map_err(invalid("the admin certificate"))?;
        let client = reqwest::Client::builder()
            .no_proxy()
            .tls_built_in_root_certs(false)
            .add_root_certificate(ca)
            .identity(identity)
            .tls_info(true)
            .connect_timeout(cluster_time::to_host(handshake))
            .pool_idle_timeout(cluster_time::to_host(Duration::from_secs(5)))
            .pool_max_idle_per_host(idle_connections)
            .build()
            .map_err(invalid("the TLS configuration"))?;
        Ok(Api { client })
    }

    async fn request(&self, request: reqwest::RequestBuilder, address: Ipv4Addr, deadline: Duration) -> Result<String, ApiError> {
        let no_answer = |error: reqwest::Error| ApiError::NoAnswer { address, reason: error_chain(&error) };
        let response = request.timeout(cluster_time::to_host(deadline)).send().await.map_err(no_answer)?;
        let status = response.status();
        let body = read_body(response, address).await?;
        if status.is_success() {
            Ok(body)
        } else {
            Err(ApiError::Status { address, status: status.as_u16(), body: error_message(&body) })
        }
    }

    /// Sends a GET request. `path` starts with `/`.
    pub async fn get(&self, address: Ipv4Addr, path: &str, deadline: Duration) -> Result<String, ApiError> {
        self.request(self.client.get(format!("https://{address}:6443{path}")), address, deadline).await
    }

    pub async fn get_json(&self, address: Ipv4Addr, path: &str, deadline: Duration) -> Result<Value, ApiError> {
        let text = self.get(address, path, deadline).await?;
        serde_json::from_str(&text).map_err(|error| ApiError::Invalid { what: path.to_owned(), reason: error.to_string() })
    }

    /// Runs a watch and calls `on_data` with each piece of the response. Returns when the server ends it.
    ///
    /// # Errors
    /// The watch was refused, its connection broke, or it was silent for `max_silence`.
    pub async fn watch(
        &self,
        address: Ipv4Addr,
        path: &str,
        max_silence: Duration,
        on_data: impl Fn(&[u8]),
    ) -> Result<(), ApiError> {
        let broken = |error: reqwest::Error| ApiError::NoAnswer { address, reason: error_chain(&error) };
        let silent = |_| ApiError::NoAnswer { address, reason: "the watch timed out".to_owned() };
        let request = self.client.get(format!("https://{address}:6443{path}")).send();
        let response = cluster_time::timeout(max_silence, request).await.map_err(silent)?;
        let mut response = response.and_then(reqwest::Response::error_for_status).map_err(broken)?;
        while let Some(data) = cluster_time::timeout(max_silence, response.chunk()).await.map_err(silent)?.map_err(broken)? {
            on_data(&data);
        }
        Ok(())
    }

    /// Succeeds if `/readyz` reports that the server is ready.
    pub async fn ready(&self, address: Ipv4Addr, deadline: Duration) -> Result<(), ApiError> {
        self.get(address, "/readyz", deadline).await.map(|_| ())
    }

    /// The Node object. Fails with status 404 if the node is not registered.
    pub async fn node(&self, address: Ipv4Addr, node: &NodeName, deadline: Duration) -> Result<Value, ApiError> {
        self.get_json(address, &node_path(node), deadline).await
    }

    /// Succeeds if the node's condition `Ready` is true.
    pub async fn node_ready(&self, address: Ipv4Addr, node: &NodeName, deadline: Duration) -> Result<(), ApiError> {
        let object = self.node(address, node, deadline).await?;
        judge_node(&object).map_err(|what| ApiError::NotYet { what })
    }

    /// Succeeds if controller manager and scheduler each have a leader.
    pub async fn leaders_elected(&self, address: Ipv4Addr, deadline: Duration) -> Result<(), ApiError> {
        for name in ELECTIONS {
            let path = format!("{LEASES}/{name}");
            let lease = self.get_json(address, &path, deadline).await?;
            if objects::lease_identity(&lease).is_none() {
                return Err(ApiError::NotYet { what: format!("{name} has no leader yet") });
            }
        }
        Ok(())
    }

    /// The object at `path`, if it exists.
    pub async fn find(&self, address: Ipv4Addr, path: &str, deadline: Duration) -> Result<Option<Value>, ApiError> {
        match self.get_json(address, path, deadline).await {
            Err(ApiError::Status { status: 404, .. }) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Replaces an object. Fails with status 409 unless `object` has the current resource version.
    async fn replace(&self, address: Ipv4Addr, path: &str, object: &Value, deadline: Duration) -> Result<(), ApiError> {
        let request = self.client.put(format!("https://{address}:6443{path}?fieldManager={FIELD_MANAGER}"));
        self.request(request.header("content-type", "application/json").body(object.to_string()), address, deadline)
            .await
            .map(drop)
    }

    /// Deletes the object at `path`. Succeeds if it does not exist.
    pub async fn delete(&self, address: Ipv4Addr, path: &str, deadline: Duration) -> Result<(), ApiError> {
        match self.request(self.client.delete(format!("https://{address}:6443{path}")), address, deadline).await {
            Err(ApiError::Status { status: 404, .. }) => Ok(()),
            other => other.map(|_| ()),
        }
    }

    /// Applies every document of a manifest in order (server-side apply).
    pub async fn apply(&self, address: Ipv4Addr, manifest: &str, deadline: Duration) -> Result<(), ApiError> {
        for document in apply::documents(manifest)? {
            self.apply_object(address, &document, true, deadline).await?;
        }
        Ok(())
    }

    /// Without `force`, this fails with status 409 if somebody else has set one of the fields to another value.
    async fn apply_object(&self, address: Ipv4Addr, object: &Value, force: bool, deadline: Duration) -> Result<(), ApiError> {
        let url = format!("https://{address}:6443{}?fieldManager={FIELD_MANAGER}&force={force}", resource_path(object)?);
        let request = self.client.patch(url).header("content-type", "application/apply-patch+yaml").body(object.to_string());
        self.request(request, address, deadline).await.map(drop)
    }
}

/// Our name in the `managedFields` of objects.
const FIELD_MANAGER: &str = "ktcw-vm";

/// Largest accepted response, in bytes. Far above any expected list; protects the host's memory.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// Reads the body up to the size limit: a compromised server could send an endless response.
async fn read_body(mut response: reqwest::Response, address: Ipv4Addr) -> Result<String, ApiError> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| ApiError::NoAnswer { address, reason: error_chain(&error) })? {
        if bytes.len() + chunk.len() > MAX_RESPONSE_BYTES {
            let reason = format!("longer than {} MiB", MAX_RESPONSE_BYTES >> 20);
            return Err(ApiError::Invalid { what: format!("the response of the API server at {address}"), reason });
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The error with all its causes: reqwest's own message is only "error sending request".
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        text = format!("{text}: {inner}");
        cause = inner.source();
    }
    text
}

/// The error message in a response, on one line: the message of a `Status` object, the failed checks of `/readyz`, or the body.
fn error_message(body: &str) -> String {
    let status: Value = serde_json::from_str(body).unwrap_or_default();
    // When an eviction is refused, only the cause names the budget.
    let cause = &status["details"]["causes"][0];
    let source = if cause["reason"] == "DisruptionBudget" { cause } else { &status };
    let message = source["message"].as_str().map(str::to_owned);
    let failed: Vec<&str> = body
        .lines()
        .filter_map(|line| line.strip_prefix("[-]"))
        .map(|line| line.split(" failed").next().unwrap_or(line))
        .collect();
    let text = match message {
        Some(message) => message,
        None if failed.is_empty() => body.to_owned(),
        None => format!("failed checks: {}", failed.join(", ")),
    };
    one_line(&text)
}

fn node_path(node: &NodeName) -> String {
    format!("/api/v1/nodes/{node}")
}

fn judge_node(object: &Value) -> Result<(), String> {
    match objects::ready_condition(object) {
        None => Err("registered, but without a Ready condition yet".to_owned()),
        Some(ready) if ready.is_true() => Ok(()),
        Some(ready) => Err(format!("not Ready: {}", one_line(&ready.message))),
    }
}

/// Repeats a read that got no answer, for at most three attempts. A VIP that moves resets the connections to its previous holder.
/// Not for checks and measurements, which must notice that.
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
        let node = |status| json!({"status": {"conditions": [{"type": "DiskPressure", "status": "False"}, {"type": "Ready", "status": status, "message": "m"}]}});
        assert_eq!(judge_node(&node("True")), Ok(()));
        let messages = ["False", "Unknown"].map(|status| judge_node(&node(status)).expect_err(status));
        insta::assert_snapshot!(messages.join("\n"));
        assert!(judge_node(&json!({})).is_err());
    }

    #[test]
    fn error_messages_are_one_line() {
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

    /// Answers one request with `head`, followed by `block` repeated `times` times.
    async fn server(head: &'static str, block: Vec<u8>, times: usize) -> std::net::SocketAddr {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("loopback");
        let bound = listener.local_addr().expect("bound");
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") && stream.read_buf(&mut request).await.is_ok_and(|got| got > 0) {}
            let mut written = stream.write_all(head.as_bytes()).await;
            for _ in 0..times {
                written = written.and(stream.write_all(&block).await);
                if written.is_err() {
                    break;
                }
            }
        });
        bound
    }

    #[tokio::test]
    async fn an_oversized_response_is_an_error_with_the_server_address() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let api = Api { client: reqwest::Client::builder().no_proxy().build().expect("a client") };
        let ask = async |head: &'static str, block: Vec<u8>, times: usize| {
            let url = format!("http://{}/", server(head, block, times).await);
            api.request(api.client.get(url), Ipv4Addr::LOCALHOST, Duration::from_secs(60)).await
        };
        let (ok, refused) = ("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n", "HTTP/1.1 500 No\r\nConnection: close\r\n\r\n");
        assert_eq!(ask(ok, b"ok".to_vec(), 1).await.as_deref(), Ok("ok"));
        assert_eq!(
            ask(ok, vec![b'x'; 1 << 20], 8).await.map(|body| body.len()),
            Ok(MAX_RESPONSE_BYTES),
            "the largest accepted response"
        );
        let mut messages = Vec::new();
        for head in [ok, refused] {
            let error = ask(head, vec![b'x'; 1 << 20], 64).await.expect_err("too long");
            assert!(matches!(&error, ApiError::Invalid { what, .. } if what.contains("127.0.0.1")), "{error}");
            messages.push(error.to_string());
        }
        insta::assert_snapshot!(messages.join("\n"));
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
