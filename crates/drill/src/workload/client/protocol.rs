//! The requests to a client and its replies, each of which is a line of JSON.

use super::Conversation;
use ktcw_fault::model::clock::{At, human};
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::ops::Outcome;
use ktcw_judge::history::writes::{InterimRead, ReplicaValues};
use ktcw_model::cluster_time;
use ktcw_model::sanitize::one_line;
use serde::Deserialize;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};

/// The longest accepted reply, which is enough for millions of values.
const MAX_LINE_BYTES: u64 = 64 << 20;
/// How long after the timeout of a read the client may answer that it has given up.
const TIME_TO_GIVE_UP: Duration = Duration::from_secs(5);

/// A line that the client has printed.
#[derive(Deserialize)]
pub(super) struct Reply {
    /// The ID of the request that it answers.
    id: usize,
    pub result: Outcome,
    /// What a read has found, if the client does not tell the replicas apart.
    values: Option<Vec<u64>>,
    /// What a read has found on each replica.
    replicas: Option<ReplicaValues>,
    pub error: Option<String>,
    /// What the client takes for an acknowledgement, in words for the report.
    acknowledged: Option<String>,
    /// The replicas that have become the primary, and whose values the answer has under another name.
    #[serde(default)]
    pub promoted: Vec<String>,
    /// The time for a read has ended while the server was still sending values.
    #[serde(default)]
    pub still_arriving: bool,
}

impl Reply {
    /// Returns what a read has found. Plain `values` count as those of one replica with an empty name.
    pub(super) fn take_values(&mut self) -> Result<ReplicaValues, Failure> {
        match (self.values.take(), self.replicas.take()) {
            (Some(values), None) => Ok(ReplicaValues::from([(String::new(), values)])),
            (None, Some(replicas)) if !replicas.is_empty() => Ok(replicas),
            _ => Err(Failure::user("its answer to a read needs either values or replicas")),
        }
    }
}

/// A request that was sent to the client, with what is needed to record its reply.
#[derive(Clone, Copy)]
pub(super) enum Request {
    /// A write, with its index in the history.
    Add(usize),
    /// A read during the run, with the time at which it was sent.
    InterimRead(At),
    /// The first read or a final one. Its caller records the reply.
    Read,
    /// The request has had its reply, and must not get another.
    Answered,
}

/// Returns the failure for a read that ran out of time while values were arriving. The server was working, so it is not to blame.
pub(super) fn too_many_values(timeout: Duration) -> Failure {
    Failure::user(format!(
        "values were still arriving after {}; raise client.settle, or write fewer values with a higher load.interval_ms",
        human(timeout)
    ))
}

impl Conversation<'_> {
    /// Asks the client to write a value. `index` is the position of that write in the history.
    pub(super) async fn ask_to_add(&mut self, index: usize, value: u64, timeout: Duration) -> Result<Option<Reply>, Failure> {
        self.ask(Request::Add(index), &format!(r#""op": "add", "value": {value}"#), timeout).await
    }

    /// Tells the client that it may read for `timeout`, and waits a little longer, so that it can say why it has not finished.
    pub(super) async fn ask_to_read(&mut self, request: Request, timeout: Duration) -> Result<Option<Reply>, Failure> {
        let fields = format!(r#""op": "read", "timeout": {:?}"#, cluster_time::to_host(timeout).as_secs_f64());
        self.ask(request, &fields, timeout + TIME_TO_GIVE_UP).await
    }

    /// Sends a request with these JSON fields, and returns its reply, or `None` if that does not come in time. Late replies to
    /// earlier requests are recorded on the way.
    async fn ask(&mut self, request: Request, fields: &str, timeout: Duration) -> Result<Option<Reply>, Failure> {
        let id = self.requests.len();
        self.requests.push(request);
        let exchange = async {
            // If the client has exited, its output shows that.
            let _ = self.input.write_all(format!("{{\"id\": {id}, {fields}}}\n").as_bytes()).await;
            loop {
                let reply = self.receive().await?;
                if reply.id == id {
                    return Ok(reply);
                }
            }
        };
        cluster_time::timeout(timeout, exchange).await.ok().transpose()
    }

    /// Reads the next reply, and records it in the history. If this is cancelled, the next call continues the same line.
    async fn receive(&mut self) -> Result<Reply, Failure> {
        let room = MAX_LINE_BYTES.saturating_sub(self.partial_line.len() as u64);
        (&mut self.output).take(room).read_until(b'\n', &mut self.partial_line).await.map_err(Failure::ours)?;
        let line = std::mem::take(&mut self.partial_line);
        if line.is_empty() {
            return Err(Failure::user("it exited"));
        }
        let mut reply = self.parse_reply(&line)?;
        self.record_reply(&mut reply)?;
        Ok(reply)
    }

    fn parse_reply(&self, line: &[u8]) -> Result<Reply, Failure> {
        serde_json::from_slice(line).map_err(|error| {
            let printed = self.context.application.mask(&format!("{}\n{error}", String::from_utf8_lossy(line).trim_end()));
            Failure::user(r#"it printed a line that is no answer; expected JSON such as {"id": 1, "result": "ok"}"#)
                .with_output(printed.as_bytes())
        })
    }

    /// Closes the request that a reply answers, and records the outcome of a write or the values of an interim read.
    fn record_reply(&mut self, reply: &mut Reply) -> Result<(), Failure> {
        let context = self.context;
        self.has_succeeded |= reply.result == Outcome::Ok;
        if let Some(meaning) = &reply.acknowledged {
            context.history().writes.acknowledgement.get_or_insert_with(|| one_line(&context.application.mask(meaning)));
        }
        let request = self.requests.get_mut(reply.id).map(|request| std::mem::replace(request, Request::Answered));
        match request {
            None | Some(Request::Answered) => return Err(Failure::user(format!("no request with the id {} is open", reply.id))),
            Some(Request::InterimRead(sent)) if reply.result == Outcome::Ok => {
                let read = InterimRead::new(sent, context.clock.now(), reply.take_values()?);
                context.history().writes.interim_reads.push(read);
            }
            Some(Request::InterimRead(_) | Request::Read) => {}
            Some(Request::Add(index)) => {
                let add = &mut context.history().writes.adds[index];
                add.answered = Some(context.clock.now());
                add.outcome = reply.result;
            }
        }
        Ok(())
    }

    /// Returns the error in a reply as one line without secrets.
    pub(super) fn reason(&self, reply: &Reply) -> String {
        let error = self.context.application.mask(reply.error.as_deref().unwrap_or("no reason given"));
        self.with_cause(one_line(&self.secrets.mask(&error)))
    }

    /// Adds to a driver's error what may be its cause: connections that we have refused, or a flaw of the login.
    pub(super) fn with_cause(&self, error: String) -> String {
        let application = &self.context.application;
        let remark = application.login_remark().filter(|_| !self.has_succeeded);
        match application.client_contacts().refusal().or(remark) {
            Some(cause) => format!("{error} ({cause})"),
            None => error,
        }
    }
}
