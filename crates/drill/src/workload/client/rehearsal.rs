//! Asks the client for one read, one write and another read, so that mistakes show without a run.

use super::protocol::{Reply, Request, too_many_values};
use super::{Conversation, last_lines};
use crate::workload::context::LoadContext;
use ktcw_application::interface::Application;
use ktcw_fault::model::clock::{Clock, human};
use ktcw_fault::model::time_bounds::Timing;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::failure::{Blame, Failure};
use ktcw_judge::history::ops::Outcome;
use ktcw_judge::history::writes::{Add, ReplicaValues, Writes};
use ktcw_model::cluster_time::{self, Instant, sleep};
use ktcw_model::plural::counted;
use ktcw_model::sanitize::one_line;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Receives what was tried, and its answer. Both are for the terminal only.
pub type OnAnswer<'a> = &'a mut dyn FnMut(&str, Result<String, Failure>);

/// How long a server that has just opened its port may still refuse requests.
const START_OF_SERVER: Duration = Duration::from_secs(10);
const FIRST_READ_PAUSE: Duration = Duration::from_secs(1);

/// How long ago the application was installed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Installed {
    /// Its server may still be starting, so a first read that it refuses is repeated for a while.
    JustNow,
    /// Each request is tried once.
    Earlier,
}

/// Starts the client, and asks it to read, to write one value, and to read again. Reports each answer to `on_answer`, and returns
/// the values that the application should have now.
///
/// `fallback_value` is written if the first read fails and the application is to blame. Nothing is written if it fails for
/// another reason, or has been answered by something other than the application.
pub async fn rehearse(
    application: Arc<dyn Application>,
    drill: &Drill,
    timing: &Timing,
    installed: Installed,
    fallback_value: u64,
    on_wait: &dyn Fn(&str),
    on_answer: OnAnswer<'_>,
) -> Vec<u64> {
    let Some(client) = &drill.client else { return Vec::new() };
    let show = Arc::new(|_: &str| ());
    let history = Mutex::default();
    let context = LoadContext { application, drill: drill.clone(), timing: timing.clone(), clock: Clock::start(), show, history };
    let mut copy = match Conversation::start(&context, client, 0) {
        Ok(copy) => copy,
        Err(failure) => {
            on_answer("client", Err(failure));
            return Vec::new();
        }
    };

    let mut values = Vec::new();
    let read = copy.first_read(installed).await;
    on_answer("client: read", read.as_ref().map(describe).map_err(Failure::clone));
    // Until the cluster has a `db`, that name may lead to the user's real database.
    let has_found_a_server = read.is_ok() || !context.application.client_contacts().outside.is_empty();
    let value = match read.map(|replicas| Writes::after(&replicas)) {
        Ok(writes) => {
            values.extend(writes.acknowledged());
            writes.first_value()
        }
        Err(failure) if failure.blame == Blame::Application => fallback_value,
        Err(_) => return values,
    };
    if has_found_a_server && let Err(failure) = copy.check_contacts() {
        on_answer("client: add", Err(failure));
        return values;
    }

    let added = copy.add_once(value).await;
    let is_acknowledged = added.is_ok();
    on_answer(&format!("client: add {value}"), added);
    if is_acknowledged {
        values.push(value);
        on_answer("client: read", copy.await_value(value, on_wait).await);
    }
    values
}

impl Conversation<'_> {
    /// Turns any reply except `ok` into an error. If there was no proper reply, ends the client, and adds its standard error.
    async fn expect_ok(&mut self, reply: Result<Option<Reply>, Failure>, timeout: Duration) -> Result<Reply, Failure> {
        let mut failure = match reply {
            Ok(Some(reply @ Reply { result: Outcome::Ok, .. })) => return Ok(reply),
            Ok(Some(Reply { still_arriving: true, .. })) => return Err(too_many_values(timeout)),
            Ok(Some(Reply { result, error, .. })) => {
                let reason =
                    self.with_cause(one_line(&self.context.application.mask(error.as_deref().unwrap_or("no reason given"))));
                return Err(Failure::application(format!("it answered {}: {reason}", serde_json::json!(result))));
            }
            Ok(None) => Failure::user(format!(
                "no answer within {}; it must flush each line, and have a shorter timeout itself",
                human(timeout)
            )),
            Err(failure) => failure,
        };
        failure.output += &last_lines(&self.last_words().await);
        Err(failure)
    }

    /// Reads the values that the application has before the rehearsal.
    async fn first_read(&mut self, installed: Installed) -> Result<ReplicaValues, Failure> {
        let clock = &self.context.clock;
        let patience = if installed == Installed::JustNow { START_OF_SERVER } else { Duration::ZERO };
        let deadline = clock.now().plus(patience);
        loop {
            match self.read_once(self.client.start_timeout(&self.context.timing)).await {
                Err(failure) if failure.blame == Blame::Application && clock.now() < deadline => sleep(FIRST_READ_PAUSE).await,
                read => return read,
            }
        }
    }

    /// Writes the only value of the rehearsal, and describes its acknowledgement.
    async fn add_once(&mut self, value: u64) -> Result<String, Failure> {
        let context = self.context;
        context.history().writes.adds.push(Add { sent: context.clock.now(), answered: None, outcome: Outcome::Unknown });
        let timeout = self.client.timeout.of(&context.timing);
        let reply = self.ask_to_add(0, value, timeout).await;
        self.expect_ok(reply, timeout).await?;
        Ok(match &context.history().writes.acknowledgement {
            Some(meaning) => format!("acknowledged ({meaning})"),
            None => "acknowledged".to_owned(),
        })
    }

    async fn read_once(&mut self, timeout: Duration) -> Result<ReplicaValues, Failure> {
        let reply = self.ask_to_read(Request::Read, timeout).await;
        self.expect_ok(reply, timeout).await?.take_values()
    }

    /// Reads until every replica has the value exactly once, and describes that read. Replicas get their usual time to catch up.
    async fn await_value(&mut self, value: u64, on_wait: &dyn Fn(&str)) -> Result<String, Failure> {
        let began = Instant::now();
        let settle = self.client.settle.of(&self.context.timing);
        let mut notice =
            Some(format!("waiting up to {} (client.settle) until a read has the value {value}", cluster_time::describe(settle)));
        loop {
            let replicas = self.read_once(settle).await?;
            if replicas.values().all(|values| values.iter().filter(|found| **found == value).count() == 1) {
                return Ok(describe(&replicas));
            } else if began.elapsed() >= settle {
                return Err(Failure::application(format!(
                    "the acknowledged value {value} is missing or duplicated among {}",
                    describe(&replicas)
                )));
            }
            if let Some(notice) = notice.take() {
                on_wait(&notice);
            }
            sleep(Duration::from_millis(500)).await;
        }
    }
}

/// Describes a read, as in "3 values (highest: 7) from db-0, 0 values from db-1".
fn describe(replicas: &ReplicaValues) -> String {
    let descriptions = replicas.iter().map(|(replica, values)| {
        let highest = values.iter().max().map(|value| format!(" (highest: {value})")).unwrap_or_default();
        let source = if replica.is_empty() { String::new() } else { format!(" from {}", one_line(replica)) };
        format!("{}{highest}{source}", counted(values.len(), "value"))
    });
    descriptions.collect::<Vec<_>>().join(", ")
}
