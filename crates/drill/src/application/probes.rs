//! Asks whether the application works: over HTTP or TCP, with a command, or by a Kubernetes condition.

use super::access::Access;
use crate::model::application::{Address, Probe};
use crate::model::clock::human;
use crate::model::time_bounds::Timing;
use futures::future::try_join_all;
use http_body_util::{BodyExt as _, Limited};
use hyper_util::rt::TokioIo;
use ktcw_clients::ssh::Tunnel;
use ktcw_clients::ssh::quote;
use ktcw_model::cluster_time;
use ktcw_model::sanitize::one_line;
use ktcw_model::wait::retry;
use std::time::Duration;

/// The pause between two attempts. Processes cost the host far more than connections.
pub(super) fn interval(probe: &Probe) -> Duration {
    Duration::from_millis(if probe.address().is_some() { 200 } else { 500 })
}

/// One attempt. The error says why it failed.
pub(super) async fn attempt(probe: &Probe, access: &Access, timing: &Timing) -> Result<(), String> {
    let timeout = probe.timeout.of(timing);
    let output = match (probe.address(), &probe.condition) {
        (Some(address), _) => {
            let request = async {
                let connection = access.connect(&address, timeout).await?;
                if probe.tcp.is_some() {
                    Ok(String::new())
                } else {
                    get(connection, &address).await.map_err(|error| error.to_string())
                }
            };
            cluster_time::timeout(timeout, request).await.map_err(|_| format!("no answer within {}", human(timeout)))??
        }
        // kubectl knows all kinds of objects, including custom resources.
        (None, Some(condition)) => {
            let words: Vec<String> = condition.split_whitespace().map(quote).collect();
            access.shell.run(&format!("kubectl wait --timeout=0 --for=condition={}", words.join(" ")), timeout).await?
        }
        (None, None) => access.shell.run(probe.command.as_deref().unwrap_or_default(), timeout).await?,
    };
    match &probe.contains {
        Some(text) if !output.contains(text) => Err(format!("{:?} does not contain {text:?}", one_line(&output))),
        _ => Ok(()),
    }
}

async fn get(connection: Tunnel, address: &Address) -> Result<String, Box<dyn std::error::Error + Send + Sync>> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(connection)).await?;
    let request = async move {
        let response =
            sender.send_request(http::Request::get(&address.path).header("host", &address.service).body(String::new())?).await?;
        if response.status().as_u16() >= 400 {
            return Err(format!("HTTP {}", response.status()).into());
        }
        Ok(String::from_utf8_lossy(&Limited::new(response.into_body(), 16 << 20).collect().await?.to_bytes()).into_owned())
    };
    // The connection ends when the request has dropped `sender`.
    tokio::join!(request, connection).0
}

/// Waits until all probes pass. The error names one that does not.
pub async fn await_passing(probes: &[Probe], access: &Access, timing: &Timing, deadline: Duration) -> Result<(), String> {
    probes.iter().filter_map(Probe::address).try_for_each(|address| access.find(&address).map(drop))?;
    let all = || {
        try_join_all(
            probes
                .iter()
                .map(async |probe| attempt(probe, access, timing).await.map_err(|why| format!("{}: {why}", probe.label()))),
        )
    };
    retry("the probes to pass", deadline, all).await.map(drop).map_err(|error| error.to_string())
}
