//! HTTPS requests from a node's point of view: the TCP connection is forwarded through SSH and starts on the node, while TLS and HTTP
//! run in this process. Starting `curl` on the node instead would take 50 ms of its CPU, and a second under emulation.

pub mod exec;

use exec::{Exec, ExecResult};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Either, select};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_TYPE, HOST, USER_AGENT};
use hyper_util::rt::TokioIo;
use ktcw_adapters::ssh::{Guest, GuestError, Tunnel};
use ktcw_adapters::tls::Tls;
use ktcw_model::cluster_time::{Instant, timeout, timeout_at};
use ktcw_model::plan::Ca;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Largest accepted response, in bytes.
pub(super) const MAX_BYTES: usize = 1 << 20;
const AGENT: &str = "ktcw-verify";

/// One request: a POST if it has a `body` (JSON), else a GET.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HttpsRequest {
    /// The key of the reply in `Replies`.
    pub name: String,
    pub path: String,
    pub body: Option<String>,
}

impl HttpsRequest {
    pub(crate) fn get(name: impl Into<String>, path: impl Into<String>) -> Self {
        Self { name: name.into(), path: path.into(), body: None }
    }
    pub(crate) fn post(name: impl Into<String>, path: impl Into<String>, body: impl Into<String>) -> Self {
        Self { name: name.into(), path: path.into(), body: Some(body.into()) }
    }
}

/// Limits for the connection, including TLS, and for each response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timeouts {
    pub connect: Duration,
    pub answer: Duration,
}

/// A server, as seen from a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HttpsEndpoint {
    pub to: SocketAddr,
    /// The CA that has signed both the server's certificate and ours.
    pub ca: Ca,
    pub timeouts: Timeouts,
}

/// Requests sent one after the other on one connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestBatch {
    /// The topic, under which the replies are stored.
    pub(crate) about: &'static str,
    pub(crate) endpoint: HttpsEndpoint,
    pub(crate) requests: Vec<HttpsRequest>,
}

/// The result of one request.
#[derive(Debug, Clone, PartialEq)]
pub struct Reply {
    /// How long it took until the response or the failure, in cluster time. A successful connection setup is not included.
    pub seconds: f64,
    /// HTTP status and body, or why there was no response.
    pub answer: Result<(u16, String), String>,
}

impl Reply {
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self.answer, Ok((404, _)))
    }

    /// The body of a 200 response, or an error message.
    pub(crate) fn ok(&self) -> Result<&str, String> {
        match &self.answer {
            Ok((200, body)) => Ok(body),
            Ok((status, body)) => Err(match message(body) {
                Some(text) => format!("HTTP {status}: {text}"),
                None => format!("HTTP {status}"),
            }),
            Err(why) => Err(format!("{} (after {:.1} s)", one_line(why), self.seconds)),
        }
    }
}

/// The error message in a response: the `message` or `error` of a JSON object from etcd or Kubernetes, or else the text itself.
pub(super) fn message(body: &str) -> Option<String> {
    let json: Option<serde_json::Value> = serde_json::from_str(body).ok();
    let field = json.as_ref().and_then(|json| json.get("message").or_else(|| json.get("error")));
    let text = one_line(field.and_then(|field| field.as_str()).unwrap_or(body));
    (!text.is_empty()).then_some(text)
}

/// Replies by request name.
pub type Replies = BTreeMap<String, Reply>;

/// The result of a batch. An error means that the requests could not be sent from this node, which says nothing about the server.
pub type BatchReply = Result<Replies, String>;

/// The body of a reply, or why there is none.
pub(super) fn body<'a>(replies: &'a Replies, name: &str) -> Result<&'a str, String> {
    replies.get(name).ok_or_else(|| format!("no reply to {name}"))?.ok()
}

/// Parses the JSON of a reply.
pub(crate) fn read<T: DeserializeOwned>(replies: &Replies, name: &str) -> Result<T, String> {
    serde_json::from_str(body(replies, name)?).map_err(|error| format!("invalid reply to {name}: {error}"))
}

/// Sends HTTPS requests from a node.
pub trait NodeHttp: Send + Sync {
    /// A request without a response ends the batch: all later requests get the same error.
    fn ask<'a>(&'a self, node: &'a NodeName, batch: RequestBatch) -> BoxFuture<'a, BatchReply>;
    /// Runs a command in a container.
    fn exec<'a>(&'a self, node: &'a NodeName, exec: Exec) -> BoxFuture<'a, Result<ExecResult, String>>;
}

/// `NodeHttp` through SSH port forwarding.
pub struct Tunnels<'a> {
    guest: &'a dyn Guest,
    connectors: BTreeMap<Ca, Result<TlsConnector, String>>,
}

impl<'a> Tunnels<'a> {
    /// Requests to servers of a CA without an identity fail.
    pub fn new(guest: &'a dyn Guest, identities: impl IntoIterator<Item = (Ca, Tls)>) -> Self {
        Self { guest, connectors: identities.into_iter().map(|(ca, tls)| (ca, connector(&tls))).collect() }
    }

    /// Opens a TLS connection to `endpoint` that starts on `node`.
    async fn open(&self, node: &NodeName, endpoint: &HttpsEndpoint) -> Result<TlsStream<Tunnel>, ConnectError> {
        let connector = match self.connectors.get(&endpoint.ca) {
            Some(Ok(connector)) => connector,
            Some(Err(why)) => return Err(ConnectError::Local(why.clone())),
            None => return Err(ConnectError::Local(format!("no client certificate for {}", endpoint.ca))),
        };
        let end = Instant::now() + endpoint.timeouts.connect;
        let tunnel = self.guest.tunnel(node, endpoint.to, endpoint.timeouts.connect).await.map_err(|error| match error {
            GuestError::TunnelFailed { reason, .. } => ConnectError::Remote(reason),
            error => ConnectError::Local(one_line(&error.without_node_name())),
        })?;
        match timeout_at(end, connector.connect(ServerName::from(endpoint.to.ip()), tunnel)).await {
            Ok(opened) => opened.map_err(|error| ConnectError::Remote(format!("TLS: {error}"))),
            Err(_) => Err(ConnectError::Remote("TLS handshake timed out".to_owned())),
        }
    }

    async fn send(&self, node: &NodeName, batch: &RequestBatch) -> BatchReply {
        let begin = Instant::now();
        match self.open(node, &batch.endpoint).await {
            Ok(stream) => Ok(send_batch(stream, batch).await),
            Err(ConnectError::Local(why)) => Err(why),
            Err(ConnectError::Remote(why)) => Ok(fail_all(&batch.requests, begin.elapsed(), &why).collect()),
        }
    }

    async fn run(&self, node: &NodeName, exec: &Exec) -> Result<ExecResult, String> {
        match self.open(node, &exec.endpoint).await {
            Ok(stream) => Ok(exec::run(stream, exec).await),
            Err(ConnectError::Local(why)) => Err(why),
            Err(ConnectError::Remote(why)) => Ok(ExecResult { output: String::new(), exit: Err(why) }),
        }
    }
}

impl NodeHttp for Tunnels<'_> {
    fn ask<'a>(&'a self, node: &'a NodeName, batch: RequestBatch) -> BoxFuture<'a, BatchReply> {
        async move { self.send(node, &batch).await }.boxed()
    }
    fn exec<'a>(&'a self, node: &'a NodeName, exec: Exec) -> BoxFuture<'a, Result<ExecResult, String>> {
        async move { self.run(node, &exec).await }.boxed()
    }
}

fn connector(tls: &Tls) -> Result<TlsConnector, String> {
    let config = tls.config().map_err(|error| error.to_string())?;
    Ok(Arc::new(config).into())
}

enum ConnectError {
    /// The node could not try to connect.
    Local(String),
    /// The server did not accept the connection.
    Remote(String),
}

/// Gives each of the requests the same error as its reply.
fn fail_all(requests: &[HttpsRequest], took: Duration, why: &str) -> impl Iterator<Item = (String, Reply)> {
    let reply = Reply { seconds: took.as_secs_f64(), answer: Err(why.to_owned()) };
    requests.iter().map(move |request| (request.name.clone(), reply.clone()))
}

/// Sends the requests of a batch over an open connection, and returns a reply for each of them.
async fn send_batch(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, batch: &RequestBatch) -> Replies {
    let (sender, connection) = match http1::handshake(TokioIo::new(stream)).await {
        Ok(opened) => opened,
        Err(error) => return fail_all(&batch.requests, Duration::ZERO, &error.to_string()).collect(),
    };
    // hyper makes progress only while `connection` is polled. If it ends first, the pending request still returns with an error.
    match select(pin!(send_in_turn(sender, batch)), pin!(connection)).await {
        Either::Left((replies, _)) => replies,
        Either::Right((_, sending)) => sending.await,
    }
}

/// Stops at the first request without a response, because the connection is then in an unknown state.
async fn send_in_turn(mut sender: SendRequest<Full<Bytes>>, batch: &RequestBatch) -> Replies {
    let mut replies = Replies::new();
    for (index, request) in batch.requests.iter().enumerate() {
        let begin = Instant::now();
        let answer = timeout(batch.endpoint.timeouts.answer, send_request(&mut sender, batch.endpoint.to, request)).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("no answer to {}", request.name)));
        if let Err(why) = &answer {
            replies.extend(fail_all(&batch.requests[index..], begin.elapsed(), why));
            break;
        }
        replies.insert(request.name.clone(), Reply { seconds: begin.elapsed().as_secs_f64(), answer });
    }
    replies
}

/// Returns the status and the body of the response.
async fn send_request(
    sender: &mut SendRequest<Full<Bytes>>,
    to: SocketAddr,
    request: &HttpsRequest,
) -> Result<(u16, String), String> {
    let mut message = hyper::Request::builder().uri(&request.path).header(HOST, to.to_string()).header(USER_AGENT, AGENT);
    if request.body.is_some() {
        message = message.method(hyper::Method::POST).header(CONTENT_TYPE, "application/json");
    }
    let message = message.body(Full::from(request.body.clone().unwrap_or_default())).map_err(|error| error.to_string())?;
    sender.ready().await.map_err(|error| error.to_string())?;
    let response = sender.send_request(message).await.map_err(|error| error.to_string())?;
    let status = response.status().as_u16();
    let body = Limited::new(response.into_body(), MAX_BYTES).collect().await.map_err(|error| {
        if error.is::<LengthLimitError>() {
            format!("the response is longer than {} KiB", MAX_BYTES >> 10)
        } else {
            error.to_string()
        }
    })?;
    Ok((status, String::from_utf8_lossy(&body.to_bytes()).into_owned()))
}
