//! Keeps some connections of an HTTP probe open and busy, as browsers and proxies do. They stay with a pod that has left its
//! Service, so only they show whether it finishes its requests before it exits.
//!
//! They are taken over from attempts that have succeeded. So a server that closes each connection gets no further requests.

use super::http_connection::{GetError, HttpConnection, Page};
use crate::interface::OnLostRequest;
use futures::future::join_all;
use ktcw_fault::model::clock::human;
use ktcw_judge::history::failure::Failure;
use ktcw_model::cluster_time::{self, Instant, sleep, sleep_until};
use ktcw_model::mutex::lock;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// While one of them is between two requests, the other is in the middle of a slow one.
const CONNECTIONS: usize = 2;
/// The least time between the starts of two requests of a probe, on any of its kept connections.
const PACE: Duration = Duration::from_millis(100);
/// A connection is idle for this long after each answer, so that a server that is shutting down can close it.
const IDLE: Duration = Duration::from_millis(20);
/// A close that arrives this soon after a request may have crossed it on the way. The server has then closed an idle connection.
const CROSSING: Duration = Duration::from_millis(50);
// Otherwise a server could exit at a moment in which neither connection shows that a slow request is lost.
const _: () = assert!(IDLE.as_millis() + CROSSING.as_millis() < PACE.as_millis());

/// A connection that has served an attempt, and the events after which its requests would no longer speak for the application.
pub(super) struct Offer {
    pub connection: HttpConnection,
    /// Our way into the cluster has changed.
    pub moved: CancellationToken,
    /// The probe has got another login.
    pub outdated: CancellationToken,
}

/// The kept connections of one probe. It has none unless `keep_busy` runs.
pub(super) struct KeptConnections {
    /// The text that each answer must have.
    contains: Option<String>,
    /// Each stands for a connection that is wanted.
    vacancies: Mutex<Vec<oneshot::Sender<Offer>>>,
    /// The earliest start of the next request. Connections wait for their turn at this lock.
    next_request: tokio::sync::Mutex<Instant>,
}

/// A request that has brought no page, or a wrong one.
struct LostRequest {
    took: Duration,
    failure: Failure,
}

/// Checks an answer against the key `contains` of its probe.
pub(super) fn check_contains(wanted: Option<&str>, answer: &str) -> Result<(), Failure> {
    let Some(text) = wanted.filter(|text| !answer.contains(text)) else { return Ok(()) };
    Err(Failure::application(format!("the answer does not contain {text:?}")).with_output(answer.as_bytes()))
}

impl KeptConnections {
    pub(super) fn new(contains: Option<String>) -> KeptConnections {
        KeptConnections { contains, vacancies: Mutex::default(), next_request: tokio::sync::Mutex::new(Instant::now()) }
    }

    /// Keeps a connection if one is wanted and its `answer` was right, and closes it otherwise.
    pub(super) fn offer(&self, offer: Offer, answer: &str) {
        let vacancies = &mut *lock(&self.vacancies);
        vacancies.retain(|vacancy| !vacancy.is_closed());
        if check_contains(self.contains.as_deref(), answer).is_ok()
            && let Some(vacancy) = vacancies.pop()
        {
            let _ = vacancy.send(offer);
        }
    }

    /// Sends requests until `stop`, and then waits for the open ones, which may be lost too.
    pub(super) async fn keep_busy(&self, timeout: Duration, stop: &CancellationToken, on_lost: OnLostRequest<'_>) {
        join_all((0..CONNECTIONS).map(|_| self.keep_one_busy(timeout, stop, on_lost))).await;
    }

    /// Uses one connection after another. Like a real client, it gives one up at its first failure.
    async fn keep_one_busy(&self, timeout: Duration, stop: &CancellationToken, on_lost: OnLostRequest<'_>) {
        while let Some(Ok(Offer { connection, moved, outdated })) = stop.run_until_cancelled(self.next_offer()).await {
            tokio::select! {
                biased;
                () = moved.cancelled() => {}
                () = outdated.cancelled() => {}
                ended = self.repeat_request(connection, timeout, stop) => {
                    ended.unwrap_or_else(|lost| on_lost(lost.took, lost.failure));
                }
            }
        }
    }

    fn next_offer(&self) -> oneshot::Receiver<Offer> {
        let (vacancy, offer) = oneshot::channel();
        lock(&self.vacancies).push(vacancy);
        offer
    }

    /// Asks for the page again and again, until `stop` or until the connection ends.
    async fn repeat_request(
        &self,
        mut connection: HttpConnection,
        timeout: Duration,
        stop: &CancellationToken,
    ) -> Result<(), LostRequest> {
        while stop.run_until_cancelled(self.await_turn(&mut connection)).await == Some(true) {
            let sent = Instant::now();
            let failure = match cluster_time::timeout(timeout, connection.get()).await {
                Ok(Ok(Page::Body(body))) => match check_contains(self.contains.as_deref(), &body) {
                    Ok(()) => continue,
                    Err(failure) => failure,
                },
                // The page has moved, as to a new leader. The attempts find out whether that is right.
                Ok(Ok(Page::Redirect(_))) => return Ok(()),
                Ok(Err(GetError::Closed(_))) if sent.elapsed() < CROSSING => return Ok(()),
                Ok(Err(error)) => error.into(),
                Err(_) => Failure::application(format!("no answer within {}", human(timeout))),
            };
            return Err(LostRequest { took: sent.elapsed(), failure: failure.during("on a kept connection") });
        }
        Ok(())
    }

    /// Waits until the connection may send its next request. Returns whether it is still open then.
    async fn await_turn(&self, connection: &mut HttpConnection) -> bool {
        sleep(IDLE).await;
        let mut next_request = self.next_request.lock().await;
        sleep_until(*next_request).await;
        *next_request = Instant::now() + PACE;
        drop(next_request);
        connection.is_open().await
    }
}

#[cfg(test)]
mod tests;
