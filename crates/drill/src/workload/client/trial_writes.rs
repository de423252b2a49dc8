//! Finds out which pods behind the client's URL accept writes, by writing a few values through each of them.
//!
//! These values must survive like any others. But they are no attempts of the run, because a standby is right to refuse them.

use super::Conversation;
use crate::workload::context::LoadContext;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_judge::file::application::Client;
use ktcw_judge::history::write_pod::{Alternatives, WriteTrace};
use ktcw_model::cluster_time::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

/// The first write also opens the connections, so it takes a few to tell which of them carries writes.
const WRITES_PER_ENDPOINT: u32 = 4;
/// One failure may be chance, and the endpoint would then be taken for a standby.
const FAILURES_PER_ENDPOINT: u32 = 2;

/// The longest time that [`find_alternatives`] takes.
pub(crate) fn trial_writes_limit(endpoints: usize, client: &Client, timing: &Timing) -> Duration {
    let for_each = client.start_timeout(timing) + client.timeout.of(timing) * WRITES_PER_ENDPOINT;
    if endpoints > 1 { for_each.mul_f64(endpoints as f64) } else { Duration::ZERO }
}

/// Writes through each endpoint behind the client's URL, until two pods have accepted a write. No other copy of the client may
/// write meanwhile.
pub(super) async fn find_alternatives(context: &LoadContext, client: &Client) -> Alternatives {
    if client.url.is_none() {
        return if context.application.hidden_endpoints() > 1 { Alternatives::Untested } else { Alternatives::None };
    }
    let endpoints = context.application.url_endpoints();
    if endpoints.len() <= 1 {
        return Alternatives::None;
    }
    let mut accepting = BTreeSet::new();
    for (turn, endpoint) in endpoints.into_iter().enumerate() {
        context.application.steer(Some(turn));
        // The driver may have gone on to another pod, as it does after asking a Sentinel.
        match context.pods_in(&write_with_new_process(context, client).await).await {
            Some(pods) if pods.len() == 1 => accepting.extend(pods),
            Some(_) => accepting.extend([endpoint]),
            None => {}
        }
        if accepting.len() > 1 {
            break;
        }
    }
    context.application.steer(None);
    Alternatives::Accepting(accepting)
}

/// Writes a few values with a new copy of the client, and returns where they have gone. If the client itself is broken, its other
/// copies report that.
async fn write_with_new_process(context: &LoadContext, client: &Client) -> WriteTrace {
    let mut trace = WriteTrace::default();
    let Ok(mut copy) = Conversation::start(context, client, 0) else { return trace };
    let mut failures = 0;
    for _ in 0..WRITES_PER_ENDPOINT {
        let began = Instant::now();
        match copy.add_next_value().await {
            Ok(None) => trace.acknowledged(context.application.servers_since(began)),
            Ok(Some(_)) if failures + 1 < FAILURES_PER_ENDPOINT => failures += 1,
            Ok(Some(_)) | Err(_) => break,
        }
    }
    trace
}
