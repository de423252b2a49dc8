//! Asks whether the application works: over HTTP, HTTPS or TCP, with a command, or by a Kubernetes condition.

use super::Access;
use crate::file::application::{Address, Probe};
use crate::history::failure::{Blame, Failure};
use http_body_util::{BodyExt as _, Limited};
use hyper_util::rt::TokioIo;
use ktcw_clients::ssh::quote;
use ktcw_clients::tls::connect_unverified;
use ktcw_fault::model::clock::human;
use ktcw_model::cluster_time;
use ktcw_model::sanitize::one_line;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

const MAX_REDIRECTS: usize = 5;

/// The end of a GET request.
#[derive(Debug, PartialEq, Eq)]
enum Page {
    Body(String),
    Redirect(String),
}

impl Access {
    /// One attempt.
    pub(super) async fn attempt(&self, probe: &Probe, timeout: Duration) -> Result<(), Failure> {
        let output = match (probe.address(), probe.condition()) {
            (Some(address), _) => {
                let request = async {
                    let connect = |to: Address| async move { self.ports.connect(&to.host, to.port, timeout).await };
                    match probe.tcp {
                        Some(_) => connect(address).await.map(|_| String::new()),
                        None => self.destinations.fetch(&address, |next| self.ports.knows(&next.host, next.port), connect).await,
                    }
                };
                let timed_out = |_| Failure::application(format!("no answer within {}", human(timeout)));
                cluster_time::timeout(timeout, request).await.map_err(timed_out)??
            }
            (None, Some((condition, objects))) => return self.check_condition(&condition, &objects, timeout).await,
            (None, None) => {
                // The command of a probe speaks for the application.
                let of_application = |failure: Failure| match failure.blame {
                    Blame::User => Failure { blame: Blame::Application, ..failure },
                    _ => failure,
                };
                self.shell.run(probe.command.as_deref().unwrap_or_default(), timeout).await.map_err(of_application)?
            }
        };
        match &probe.contains {
            Some(text) if !output.contains(text) => {
                Err(Failure::application(format!("the answer does not contain {text:?}")).with_output(output.as_bytes()))
            }
            _ => Ok(()),
        }
    }

    /// kubectl knows all kinds of objects, including custom resources.
    async fn check_condition(&self, condition: &str, objects: &[String], timeout: Duration) -> Result<(), Failure> {
        let words: Vec<String> = objects.iter().map(|word| quote(word)).collect();
        let line = format!("kubectl get --ignore-not-found --output=json {}", words.join(" "));
        // Without the API, nothing is known about the application.
        let not_asked = |failure: Failure| Failure::ours(format!("kubectl get: {}", one_line(&failure.with_its_output())));
        let output = self.shell.run(&line, timeout).await.map_err(not_asked)?;
        let found = if output.trim().is_empty() { Value::Null } else { serde_json::from_str(&output).map_err(Failure::ours)? };
        holds(condition, &found).map_err(Failure::application)
    }
}

/// The address of each HTTP probe → where its first successful attempt has ended, which was before the fault.
#[derive(Default)]
pub(super) struct Destinations(Mutex<BTreeMap<Address, String>>);

impl Destinations {
    /// Follows redirects like a browser. A page that now leads somewhere else has not recovered: applications that have lost their
    /// data often redirect to an installer.
    async fn fetch<Stream: AsyncRead + AsyncWrite + Unpin, Connecting: Future<Output = Result<Stream, Failure>>>(
        &self,
        start: &Address,
        is_in_cluster: impl Fn(&Address) -> bool,
        connect: impl Fn(Address) -> Connecting,
    ) -> Result<String, Failure> {
        let mut address = start.clone();
        for _ in 0..=MAX_REDIRECTS {
            let connection = connect(address.clone()).await?;
            let page = match address.is_tls {
                true => match connect_unverified(&address.host, connection).await {
                    Ok(connection) => get(connection, &address).await,
                    Err(error) => Err(format!("TLS: {error}").into()),
                },
                false => get(connection, &address).await,
            };
            let page = page.map_err(|why| Failure::application(one_line(&why.to_string())))?;
            let mut usual = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            match page {
                Page::Body(body) => {
                    return match usual.entry(start.clone()).or_insert_with(|| address.without_query()) {
                        usual if *usual == address.without_query() => Ok(body),
                        usual => Err(Failure::application(format!("it leads to {} instead of {usual}", address.without_query()))),
                    };
                }
                Page::Redirect(location) => {
                    address = address
                        .join(&location)
                        .filter(&is_in_cluster)
                        .ok_or_else(|| out_of_reach(&location, usual.get(start)))?;
                }
            }
        }
        Err(Failure::application(format!("more than {MAX_REDIRECTS} redirects")))
    }
}

/// A redirect that we cannot follow proves nothing about the page behind it. `usual`: where the probe has ended before, if anywhere.
fn out_of_reach(location: &str, usual: Option<&String>) -> Failure {
    let location = one_line(location.split(['?', '#']).next().unwrap_or_default());
    match usual {
        Some(usual) => Failure::application(format!("it leads to {location} instead of {usual}")),
        None => Failure::user(format!(
            "it redirects to {location}, which is neither a Service nor a pod; probe another path, or use a command"
        )),
    }
}

async fn get(
    connection: impl AsyncRead + AsyncWrite + Unpin,
    address: &Address,
) -> Result<Page, Box<dyn std::error::Error + Send + Sync>> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(connection)).await?;
    let request = async move {
        let host = match (address.is_tls, address.port) {
            (false, 80) | (true, 443) => address.host.clone(),
            (_, port) => format!("{}:{port}", address.host),
        };
        let response = sender.send_request(http::Request::get(&address.path).header("host", host).body(String::new())?).await?;
        match (response.status(), response.headers().get("location")) {
            (status, Some(location)) if status.is_redirection() => Ok(Page::Redirect(location.to_str()?.to_owned())),
            (status, _) if status.is_success() => {
                let body = Limited::new(response.into_body(), 16 << 20).collect().await?.to_bytes();
                Ok(Page::Body(String::from_utf8_lossy(&body).into_owned()))
            }
            (status, _) => Err(format!("HTTP {status} for {}", address.without_query()).into()),
        }
    };
    // The connection ends when the request has dropped `sender`.
    tokio::join!(request, connection).0
}

/// Whether all objects have the condition, as in `kubectl wait --for=condition=NAME[=STATUS]`. `found`: one object, or a list.
/// In a list, pods of Jobs and pods that have ended do not count, because they will never be ready again.
fn holds(condition: &str, found: &Value) -> Result<(), String> {
    let (wanted, status) = condition.split_once('=').unwrap_or((condition, "True"));
    let is = |value: &Value, text: &str| value.as_str().is_some_and(|value| value.eq_ignore_ascii_case(text));
    let is_temporary = |object: &&Value| {
        let of_a_job = object["metadata"]["ownerReferences"].as_array().into_iter().flatten().any(|owner| owner["kind"] == "Job");
        object["kind"] == "Pod" && (of_a_job || ["Succeeded", "Failed"].iter().any(|phase| object["status"]["phase"] == *phase))
    };
    let objects: Vec<&Value> = match found["items"].as_array() {
        Some(items) => items.iter().filter(|object| !is_temporary(object)).collect(),
        None => Vec::from_iter(found.is_object().then_some(found)),
    };
    let has_it = |object: &Value| {
        let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        conditions.find(|condition| is(&condition["type"], wanted)).is_some_and(|condition| {
            let observed = condition["observedGeneration"].as_i64().or(object["status"]["observedGeneration"].as_i64());
            is(&condition["status"], status)
                && observed.is_none_or(|observed| Some(observed) >= object["metadata"]["generation"].as_i64())
        })
    };
    match objects.iter().find(|object| !has_it(object)) {
        Some(object) => Err(format!("{} is not {condition}", object["metadata"]["name"].as_str().unwrap_or_default())),
        None if objects.is_empty() => Err("no object matches".to_owned()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
