//! Runs a command in a container like `kubectl exec`: over a WebSocket to the API server, which forwards it to the kubelet.

use crate::https::{HttpsEndpoint, MAX_BYTES, message};
use futures::StreamExt as _;
use hyper::header::{HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use ktcw_model::cluster_time::timeout;
use serde::Deserialize;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};

/// The first byte of each binary message is the channel, and the last message is a `Status` in JSON. Defined in
/// `k8s.io/apiserver/pkg/util/wsstream` and `k8s.io/apimachinery/pkg/util/remotecommand`.
const PROTOCOL: &str = "v4.channel.k8s.io";
const STDOUT_CHANNEL: u8 = 1;
const STDERR_CHANNEL: u8 = 2;
const STATUS_CHANNEL: u8 = 3;

/// A request to a pod's `exec` subresource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exec {
    pub(crate) endpoint: HttpsEndpoint,
    /// The path, including the query that names the container, the streams and the command.
    pub path: String,
    /// The time limit for the whole request, including the command.
    pub(crate) deadline: Duration,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecResult {
    /// Standard output and standard error, interleaved.
    pub(crate) output: String,
    /// The exit status, or why there is none.
    pub(crate) exit: Result<u32, String>,
}

#[derive(Deserialize)]
struct Status {
    status: String,
    #[serde(default)]
    message: String,
    #[serde(default)]
    details: Details,
}

#[derive(Default, Deserialize)]
struct Details {
    #[serde(default)]
    causes: Vec<Cause>,
}

#[derive(Deserialize)]
struct Cause {
    reason: String,
    message: String,
}

/// The exit status from the last message, a `Status`.
fn parse_exit_status(json: &[u8]) -> Result<u32, String> {
    let status: Status = serde_json::from_slice(json).map_err(|error| format!("invalid exit status: {error}"))?;
    let code = status.details.causes.iter().find(|cause| cause.reason == "ExitCode").and_then(|cause| cause.message.parse().ok());
    match (status.status.as_str(), code) {
        ("Success", _) => Ok(0),
        (_, Some(code)) => Ok(code),
        (_, None) => Err(status.message),
    }
}

/// Runs the command over an open connection. Returns the output so far if the deadline passes.
pub(super) async fn run(stream: impl AsyncRead + AsyncWrite + Unpin, exec: &Exec) -> ExecResult {
    let mut output = Vec::new();
    let exit = match timeout(exec.deadline, read_output(stream, exec, &mut output)).await {
        Ok(exit) => exit,
        Err(_) => Err(format!("the command did not finish within {} s", exec.deadline.as_secs())),
    };
    ExecResult { output: String::from_utf8_lossy(&output).into_owned(), exit }
}

/// Opens the WebSocket, appends all that the command prints to `output`, and returns its exit status.
async fn read_output(stream: impl AsyncRead + AsyncWrite + Unpin, exec: &Exec, output: &mut Vec<u8>) -> Result<u32, String> {
    let mut request =
        format!("wss://{}{}", exec.endpoint.to, exec.path).into_client_request().map_err(|error| error.to_string())?;
    request.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(PROTOCOL));
    let limits = WebSocketConfig::default().max_message_size(Some(MAX_BYTES)).max_frame_size(Some(MAX_BYTES));
    let opened = tokio_tungstenite::client_async_with_config(request, stream, Some(limits)).await;
    let (mut socket, _) = opened.map_err(|error| match error {
        Error::Http(response) => {
            let why = response.body().as_ref().and_then(|body| message(&String::from_utf8_lossy(body)));
            format!("HTTP {}: {}", response.status().as_u16(), why.unwrap_or_default())
        }
        error => error.to_string(),
    })?;
    while let Some(message) = socket.next().await {
        let Message::Binary(message) = message.map_err(|error| error.to_string())? else { continue };
        match message.split_first() {
            Some((&(STDOUT_CHANNEL | STDERR_CHANNEL), more)) if output.len() + more.len() > MAX_BYTES => {
                return Err(format!("the output is longer than {} KiB", MAX_BYTES >> 10));
            }
            Some((&(STDOUT_CHANNEL | STDERR_CHANNEL), more)) => output.extend_from_slice(more),
            Some((&STATUS_CHANNEL, status)) => return parse_exit_status(status),
            _ => {}
        }
    }
    Err("the connection closed before the command finished".to_owned())
}
