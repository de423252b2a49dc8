//! Polls a condition until it holds or a deadline passes. The timeout error includes the last status.

use crate::cluster_time::{self, Instant};
use crate::sanitize::one_line;
use std::fmt::Display;
use std::future::Future;
use std::time::Duration;

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readiness<T> {
    /// The condition holds, and the wait returns this value.
    Ready(T),
    /// The condition does not hold yet. The text describes the current status.
    NotYet(String),
}

/// An error means "not yet", and becomes the status.
impl<T, E: Display> From<Result<T, E>> for Readiness<T> {
    fn from(result: Result<T, E>) -> Self {
        result.map_or_else(|error| Readiness::NotYet(one_line(&error.to_string())), Readiness::Ready)
    }
}

/// A condition did not hold before its deadline.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("timed out after {} waiting for {what}; last status: {last}", cluster_time::describe(*.after))]
pub struct TimedOut {
    /// The condition. It completes the words "waiting for".
    pub what: String,
    /// How long the wait took, in cluster time. It can be up to one interval less than the deadline.
    pub after: Duration,
    /// The status from the last probe that finished, or `unknown`. A remark follows if a probe was cancelled.
    pub last: String,
}

/// Probes immediately and then at the interval `every`, until ready or until `deadline` (counted from now) has passed.
/// Both are cluster time. Cancels a probe that is still running at the deadline. Calls `status` whenever the status changes.
///
/// `what` completes the words "waiting for" in the error, for example "worker-0 to be Ready".
///
/// # Errors
/// [`TimedOut`] as soon as no further probe can start before the deadline. A probe's own error only becomes the status.
pub async fn until<T, F, Fut>(
    what: impl Display,
    deadline: Duration,
    every: Duration,
    mut status: impl FnMut(&str),
    mut probe: F,
) -> Result<T, TimedOut>
where
    F: FnMut() -> Fut,
    Fut: Future<Output: Into<Readiness<T>>>,
{
    let start = Instant::now();
    let end = start + deadline;
    let mut last = "unknown".to_owned();
    loop {
        match cluster_time::timeout_at(end, probe()).await.map(Into::into) {
            Ok(Readiness::Ready(value)) => return Ok(value),
            Ok(Readiness::NotYet(current)) => {
                if current != last {
                    status(&current);
                    last = current;
                }
            }
            Err(_) => last = format!("{last} (the last check did not finish)"),
        }
        let next = Instant::now() + every;
        if next >= end {
            return Err(TimedOut { what: what.to_string(), after: start.elapsed(), last });
        }
        cluster_time::sleep_until(next).await;
    }
}

/// Like [`until`], twice a second and without progress.
///
/// # Errors
/// [`TimedOut`], with the last status or error, if no attempt succeeds within `deadline` in cluster time.
pub async fn retry<T, Fut>(what: impl Display, deadline: Duration, attempt: impl FnMut() -> Fut) -> Result<T, TimedOut>
where
    Fut: Future<Output: Into<Readiness<T>>>,
{
    until(what, deadline, Duration::from_millis(500), |_| (), attempt).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_cancels_a_hanging_probe_and_reports_the_last_status() {
        let mut statuses = Vec::new();
        let mut n = 0;
        let error = until(
            "a leader",
            Duration::from_secs(10),
            Duration::from_secs(1),
            |s| statuses.push(s.to_owned()),
            || {
                n += 1;
                let hang = n > 3;
                async move {
                    if hang {
                        std::future::pending::<()>().await;
                    }
                    Readiness::<()>::NotYet("no leader".to_owned())
                }
            },
        )
        .await
        .expect_err("must time out");
        assert_eq!(error.after, Duration::from_secs(10));
        insta::assert_snapshot!(error.to_string());
        assert_eq!(statuses, ["no leader"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_ready_condition_returns_immediately() {
        let start = Instant::now();
        let value =
            until("a number", Duration::from_secs(5), Duration::from_secs(1), |_| (), || async { Readiness::Ready(7) }).await;
        assert_eq!((value, start.elapsed()), (Ok(7), Duration::ZERO));
    }
}
