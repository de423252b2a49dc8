//! How a run reaches the user's application. `access` implements it for VMs, and tests simulate it.

use crate::secrets::Secrets;
use futures::future::BoxFuture;
use ktcw_fault::model::clock::Clock;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::Chosen;
use ktcw_fault::model::view::PodView;
use ktcw_judge::file::application::Probe;
use ktcw_judge::file::references::SecretKey;
use ktcw_judge::history::contacts::Contacts;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::log::LogLine;
use ktcw_judge::history::pods::{Exit, Frame};
use ktcw_model::cluster_time::Instant;
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio_util::sync::CancellationToken;

/// A callback for a failed request. It gets the request's duration and the failure.
pub type OnLostRequest<'a> = &'a (dyn Fn(Duration, Failure) + Sync);

/// The pipes of a running client. Dropping `process` ends it.
pub struct ClientPipes {
    /// Its standard input, for requests.
    pub input: Pin<Box<dyn AsyncWrite + Send>>,
    /// Its standard output, with the answers.
    pub output: Pin<Box<dyn AsyncRead + Send>>,
    /// Its standard error.
    pub errors: Pin<Box<dyn AsyncRead + Send>>,
    /// Whatever keeps it running.
    pub process: Box<dyn Send>,
}

/// The user's application, as a run sees it. Every method limits its own duration.
pub trait Application: Send + Sync {
    /// Makes one attempt of a probe.
    fn probe<'a>(&'a self, probe: &'a Probe, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>>;
    /// Repeats the request of an HTTP probe on connections that stay open, beside its attempts. After `stop`, it waits for the open
    /// requests.
    fn keep_connections<'a>(
        &'a self,
        _probe: &'a Probe,
        _timeout: Duration,
        _stop: &'a CancellationToken,
        _on_lost: OnLostRequest<'a>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
    /// Starts one copy of the user's client. `number` counts the copies from 0.
    ///
    /// # Errors
    /// `Blame::User` if its URL names a missing Secret or a host outside the cluster. `Blame::KtcwVm` if no process can be
    /// started. A mistake in the command shows only later, when its pipes close.
    fn start_client(&self, command: &str, number: u8) -> Result<ClientPipes, Failure>;
    /// Says what may keep the client from logging in, such as a password that ends in a line break.
    fn login_remark(&self) -> Option<String> {
        None
    }
    /// Reads the Secrets that the drill refers to, and returns the keys with a new value. Probes and new copies of the client
    /// then use that value. A Secret that is missing, or cannot be read, keeps its last one.
    fn reload_secrets(&self) -> BoxFuture<'_, Vec<SecretKey>> {
        Box::pin(async { Vec::new() })
    }
    /// Runs the user's final check with `input` on its standard input. Only exit code 1 is the application's failure.
    fn run_check<'a>(&'a self, command: &'a str, input: String, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>>;
    /// Runs a command of the drill file. Any failure may be the application's, unless the shell could not start a program.
    fn run_command<'a>(&'a self, command: &'a str, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>>;

    /// The servers that the copies of the client have reached so far.
    fn client_contacts(&self) -> Contacts;
    /// The most ready endpoints of any sticky or headless Service that the client has used. It may have seen only one of them.
    fn hidden_endpoints(&self) -> usize;
    /// The pods behind the client's URL that are ready now, by their names in a frame. An endpoint without a pod has its address
    /// as its name. Empty if the client has no URL.
    fn url_endpoints(&self) -> Vec<String> {
        Vec::new()
    }
    /// The addresses in the cluster to which the copies of the client have sent data since this time.
    fn servers_since(&self, _time: Instant) -> BTreeSet<SocketAddr> {
        BTreeSet::new()
    }
    /// The pods that the client's open connections to this address may lead to, named like the `url_endpoints`.
    fn pods_at(&self, _server: SocketAddr) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async { Vec::new() })
    }
    /// The port of the pods to which this address leads. Returns `None` for a Service without a ready endpoint.
    fn pod_port(&self, server: SocketAddr) -> Option<u16> {
        Some(server.port())
    }
    /// Leads the client's new connections through sticky or headless Services, and through that of its URL, to this endpoint,
    /// counted from 0. With `None`, they are routed like those of a pod again.
    fn steer(&self, endpoint: Option<usize>);

    /// The application's pods, their owners and the nodes. The caller sets its time.
    fn frame(&self) -> BoxFuture<'_, Result<Frame, Failure>>;
    /// Lists the application's running pods, and whether each matches the label selector.
    fn pods<'a>(&'a self, selector: &'a str) -> BoxFuture<'a, Result<Vec<PodView>, Failure>>;
    /// Fails if the fault would destroy the user's work.
    fn check_harm<'a>(&'a self, fault: &'a Fault, chosen: &'a Chosen, hold: Duration) -> BoxFuture<'a, Result<(), FaultError>>;
    /// Returns the last lines of a container's previous run, or `None` if its kubelet does not answer. `pod` is its name in a
    /// frame.
    fn exit_log<'a>(&'a self, pod: &'a str, exit: &'a Exit) -> BoxFuture<'a, Option<Vec<String>>>;
    /// Calls `on_event` for each new event of Kubernetes. Never returns.
    fn watch_events<'a>(&'a self, on_event: &'a (dyn Fn(String) + Sync)) -> BoxFuture<'a, ()>;
    /// Returns the last log lines of the pods that look worst, by `POD/CONTAINER (STATUS)`.
    fn logs(&self) -> BoxFuture<'_, BTreeMap<String, Vec<String>>>;
    /// What must not be shown: the drill's logins, and the values of the application's Secrets.
    fn secrets(&self) -> Arc<Secrets>;
    /// Replaces those [`secrets`](Self::secrets) with `***`.
    fn mask(&self, text: &str) -> String {
        self.secrets().mask(text)
    }
    /// Collects the lines that the application's containers print, because a cut destroys the end of their logs. Never returns.
    fn follow_logs(&self, _clock: Clock) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
    /// Returns the newest lines that `follow_logs` has collected, in the order of time.
    fn followed_logs(&self) -> BoxFuture<'_, Vec<LogLine>> {
        Box::pin(async { Vec::new() })
    }

    /// Whether the node that carries the connections of probes and the client answers, and should keep them.
    fn is_connected(&self) -> BoxFuture<'_, bool>;
    /// Moves the connections of the probes and the client to the best node that answers.
    fn fail_over(&self) -> BoxFuture<'_, ()>;
    /// Keeps those connections away from these nodes until the next call. Returns whether that has closed open connections.
    fn avoid(&self, nodes: &BTreeSet<NodeName>) -> bool;
}

/// Reads a stream to its end, and keeps its last MiB.
pub async fn keep_end(mut stream: impl AsyncRead + Unpin, kept: &mut Vec<u8>) {
    while stream.read_buf(kept).await.is_ok_and(|bytes| bytes > 0) {
        kept.drain(..kept.len().saturating_sub(1 << 20));
    }
}
