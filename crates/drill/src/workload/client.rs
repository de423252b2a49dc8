//! Talks to the user's client in JSON lines, and keeps the history of its writes. docs/drill-files.md describes the protocol.

pub mod rehearsal;
pub(crate) mod trial_writes;

use super::context::LoadContext;
use crate::file::application::Client;
use crate::file::secrets::Secrets;
use crate::history::attempts::Attempt;
use crate::history::failure::Failure;
use crate::history::host::overlap;
use crate::history::ops::Outcome;
use crate::history::writes::{Add, InterimRead, Read, ReplicaValues};
use crate::workload::world::{ClientPipes, keep_end};
use futures::future::try_join_all;
use ktcw_fault::model::clock::{At, Gap, human};
use ktcw_model::cluster_time;
use ktcw_model::cluster_time::sleep;
use ktcw_model::sanitize::one_line;
use serde::Deserialize;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Enough for millions of values.
const MAX_LINE_BYTES: u64 = 64 << 20;
/// A plain read may reach any replica. This many miss one of three replicas in fewer than one of 10,000 runs.
const FINAL_READS: usize = 24;
/// Slow reads stop after `settle`, but not before there are this many.
const MIN_FINAL_READS: usize = 8;
/// After a failed write, a copy waits at least this long times the number of copies. A client usually reconnects then, and thousands
/// of connections a second starve the API server of the controller that carries them.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// How long after the timeout of a read the client may answer that it has given up.
const TIME_TO_GIVE_UP: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct Reply {
    id: usize,
    result: Outcome,
    values: Option<Vec<u64>>,
    replicas: Option<ReplicaValues>,
    error: Option<String>,
    acknowledged: Option<String>,
    /// The replicas that have become the primary, and whose values the answer has under another name.
    #[serde(default)]
    promoted: Vec<String>,
    /// The time for a read has ended while the server was still sending values.
    #[serde(default)]
    still_arriving: bool,
}

impl Reply {
    fn take_values(&mut self) -> Result<ReplicaValues, Failure> {
        match (self.values.take(), self.replicas.take()) {
            (Some(values), None) => Ok(ReplicaValues::from([(String::new(), values)])),
            (None, Some(replicas)) if !replicas.is_empty() => Ok(replicas),
            _ => Err(Failure::user("its answer to a read needs either values or replicas")),
        }
    }
}

/// The answer to a read that has succeeded.
struct ReadAnswer {
    replicas: ReplicaValues,
    promoted: Vec<String>,
}

#[derive(Clone, Copy)]
enum Request {
    /// With its index in the history.
    Add(usize),
    /// With the time at which it was sent.
    InterimRead(At),
    Read,
    Answered,
}

/// One copy of the client.
struct Conversation<'a> {
    context: &'a LoadContext,
    client: &'a Client,
    /// The copies that write come first.
    number: u8,
    input: Pin<Box<dyn AsyncWrite + Send>>,
    output: BufReader<Pin<Box<dyn AsyncRead + Send>>>,
    /// Returns the end of its standard error.
    errors: JoinSet<Vec<u8>>,
    process: Option<Box<dyn Send>>,
    /// A timeout may interrupt a line.
    line: Vec<u8>,
    /// By ID.
    requests: Vec<Request>,
    secrets: Secrets,
    /// How often the URL had changed when this process started.
    url_changes: usize,
}

/// Runs all copies of the client. Notes in the history why they could not finish.
pub(super) async fn run(context: Arc<LoadContext>, stop: CancellationToken) {
    let Some(client) = &context.drill.client else { return };
    let start = |number| Conversation::start(&context, client, number);
    let started: Result<Vec<Conversation>, Failure> = (0..client.count + u8::from(client.reads.is_some())).map(start).collect();
    let (failure, printed) = match started {
        Err(failure) => (failure, Vec::new()),
        Ok(mut copies) => match converse(&mut copies, &stop).await {
            Ok(()) => return context.history().writes.is_finished = true,
            Err((number, failure)) => (failure, copies[usize::from(number)].last_words().await),
        },
    };
    (context.show)(&format!("the client: {}{}", failure.with_its_output(), Failure::user("").with_output(&printed).output));
    context.history().writes.failure = Some(failure);
}

/// Reads the existing values, adds and reads values until `stop`, then does the final reads. The error has the number of the copy.
async fn converse(copies: &mut [Conversation<'_>], stop: &CancellationToken) -> Result<(), (u8, Failure)> {
    let timeout = copies[0].client.start_timeout(&copies[0].context.timing);
    let existing = copies[0].read("first", timeout).await.map_err(|failure| (0, failure))?.replicas;
    copies[0].check_contacts().map_err(|failure| (0, failure))?;
    copies[0].context.history().writes.begin(&existing).map_err(|failure| (0, failure))?;
    let alternatives = trial_writes::find_alternatives(copies[0].context, copies[0].client).await;
    copies[0].context.history().alternatives = alternatives;
    let mut working = Vec::new();
    for copy in copies.iter_mut() {
        working.push(copy.work(stop));
    }
    try_join_all(working).await?;
    copies[0].conclude().await.map_err(|failure| (0, failure))
}

/// The server was working, so this is not its failure.
fn too_many_values(timeout: Duration) -> Failure {
    Failure::user(format!(
        "values were still arriving after {}; raise client.settle, or write fewer values with a higher load.interval_ms",
        human(timeout)
    ))
}

impl<'a> Conversation<'a> {
    fn start(context: &'a LoadContext, client: &'a Client, number: u8) -> Result<Conversation<'a>, Failure> {
        // A change between these two lines then causes one more restart, instead of being missed.
        let url_changes = context.history().url_changes();
        let pipes = context.application.start_client(&client.command_line(), number)?;
        Ok(Conversation { url_changes, ..Conversation::new(context, client, number, pipes) })
    }

    /// Only a new process is sure to have the current URL, no pool of connections, and no cache of names.
    fn restart(&mut self) -> Result<(), Failure> {
        self.process = None;
        *self = Conversation::start(self.context, self.client, self.number)?;
        Ok(())
    }

    /// An open connection survives a new password, so it would hide that every new pod is locked out.
    fn restart_if_url_has_changed(&mut self) -> Result<(), Failure> {
        if self.context.history().url_changes() != self.url_changes {
            self.restart()?;
        }
        Ok(())
    }

    fn new(context: &'a LoadContext, client: &'a Client, number: u8, pipes: ClientPipes) -> Conversation<'a> {
        let (ClientPipes { input, output, errors: stream, process }, mut errors) = (pipes, JoinSet::new());
        errors.spawn(async move {
            let mut printed = Vec::new();
            keep_end(stream, &mut printed).await;
            printed
        });
        let (output, process) = (BufReader::new(output), Some(process));
        let secrets = Secrets::clone(&context.application.secrets()).and_words_of(&context.drill);
        Conversation {
            context,
            client,
            number,
            input,
            output,
            errors,
            process,
            line: Vec::new(),
            requests: Vec::new(),
            secrets,
            url_changes: 0,
        }
    }

    /// Must pass before the first write.
    fn check_contacts(&self) -> Result<(), Failure> {
        self.context
            .application
            .client_contacts()
            .check(self.client.through_api)
            .map_err(|failure| failure.during("nothing was written"))
    }

    /// Ends the program, and returns the end of its standard error.
    async fn last_words(&mut self) -> Vec<u8> {
        // A program that is crashing may still be printing why.
        sleep(Duration::from_millis(100)).await;
        self.process = None;
        let printed = cluster_time::timeout(Duration::from_secs(1), self.errors.join_next()).await;
        let printed = printed.ok().flatten().and_then(Result::ok).unwrap_or_default();
        self.context.application.mask(&String::from_utf8_lossy(&printed)).into_bytes()
    }

    async fn work(&mut self, stop: &CancellationToken) -> Result<(), (u8, Failure)> {
        let result = match self.number < self.client.count {
            true => self.keep_adding(stop).await,
            false => stop.run_until_cancelled(self.keep_reading()).await.unwrap_or(Ok(())),
        };
        result.map_err(|failure| (self.number, failure))
    }

    async fn keep_adding(&mut self, stop: &CancellationToken) -> Result<(), Failure> {
        let LoadContext { application, drill, clock, .. } = self.context;
        let series = drill.probes.len() + usize::from(self.number);
        let interval = Duration::from_millis(drill.load.interval_ms.into());
        while !stop.is_cancelled() {
            self.restart_if_url_has_changed()?;
            let (sent, began) = (clock.now(), cluster_time::Instant::now());
            let failure = self.add_next_value().await?;
            match failure {
                None => self.context.history().write_trace.acknowledged(application.servers_since(began)),
                Some(_) => self.context.history().write_trace.failed(),
            }
            let pause = if failure.is_some() { interval.max(RETRY_PAUSE * self.client.count.into()) } else { interval };
            self.context.history().attempts[series].push(Attempt { sent, ended: clock.now(), failure });
            cluster_time::sleep_until(began + pause).await;
        }
        Ok(())
    }

    /// Returns why the write was not acknowledged, which is no error of the conversation.
    async fn add_next_value(&mut self) -> Result<Option<Failure>, Failure> {
        let timing = &self.context.timing;
        // A new process must first load its driver and log in.
        let start = if self.requests.is_empty() { self.client.start_timeout(timing) } else { Duration::ZERO };
        let timeout = self.client.timeout.of(timing).max(start);
        let (index, value) = {
            let writes = &mut self.context.history().writes;
            let index = writes.adds.len();
            let value =
                writes.first_value().checked_add(index as u64).ok_or_else(|| Failure::user("its values are too large"))?;
            writes.adds.push(Add { sent: self.context.clock.now(), answered: None, outcome: Outcome::Unknown });
            (index, value)
        };
        Ok(match self.ask(Request::Add(index), &format!(r#""op": "add", "value": {value}"#), timeout).await? {
            Some(Reply { result: Outcome::Ok, .. }) => None,
            Some(reply) => Some(Failure::application(self.reason(&reply))),
            None => Some(Failure::application(format!("no answer within {}", human(timeout)))),
        })
    }

    /// A read may fail while a fault is active, so only those that succeed count.
    async fn keep_reading(&mut self) -> Result<(), Failure> {
        let LoadContext { timing, clock, .. } = self.context;
        loop {
            self.restart_if_url_has_changed()?;
            self.ask_to_read(Request::InterimRead(clock.now()), self.client.settle.of(timing)).await?;
            sleep(self.client.read_interval.of(timing)).await;
        }
    }

    async fn conclude(&mut self) -> Result<(), Failure> {
        // Waiting is only needed if something is missing. After it, every read counts, whatever the others show.
        let settled = cluster_time::Instant::now() + self.client.settle.of(&self.context.timing);
        if !self.final_reads(false).await? {
            cluster_time::sleep_until(settled).await;
            self.final_reads(true).await?;
        }
        Ok(())
    }

    /// Returns false at the first incomplete read, unless the replicas have had their time.
    async fn final_reads(&mut self, is_settled: bool) -> Result<bool, Failure> {
        let LoadContext { timing, clock, .. } = self.context;
        let end = clock.now().plus(self.client.settle.of(timing));
        for count in 1..=FINAL_READS {
            let answer = self.read("final", self.client.settle.of(timing)).await?;
            let has_chosen = !answer.replicas.contains_key("");
            let may_continue = self.record_final_read(answer, is_settled);
            let lacks_a_replica = !self.context.history().absent_replicas(&self.client.may_leave).is_empty();
            if !may_continue || lacks_a_replica && !is_settled {
                return Ok(false);
            }
            // A client that names the replicas has chosen them itself, so another read would show the same.
            if has_chosen && (!lacks_a_replica || count == MIN_FINAL_READS) {
                return self.read_endpoints(self.endpoints_of_url(), is_settled).await;
            }
            if count >= MIN_FINAL_READS && clock.now() >= end {
                break;
            }
        }
        let endpoints = std::cmp::max_by_key(self.hidden_endpoints(), self.endpoints_of_url(), Vec::len);
        self.read_endpoints(endpoints, is_settled).await
    }

    /// Describes each endpoint that a sticky or headless Service may have kept from the client.
    fn hidden_endpoints(&self) -> Vec<String> {
        let count = self.context.application.hidden_endpoints();
        let describe = |number| format!("endpoint {number} of {count} of a sticky or headless Service");
        if count > 1 { (1..=count).map(describe).collect() } else { Vec::new() }
    }

    /// Describes each endpoint behind the URL. A node may have returned as a cluster of its own, which the others know nothing about.
    fn endpoints_of_url(&self) -> Vec<String> {
        self.context.application.url_endpoints().iter().map(|endpoint| format!("a new client at {endpoint}")).collect()
    }

    /// Like `final_reads`, with one read by a new process for each of these endpoints.
    async fn read_endpoints(&mut self, endpoints: Vec<String>, is_settled: bool) -> Result<bool, Failure> {
        let LoadContext { application, timing, .. } = self.context;
        if !self.client.read_each_endpoint {
            return Ok(true);
        }
        let remedy =
            if endpoints.len() > 1 { " (if that never serves reads, set client.read_each_endpoint = false)" } else { "" };
        for (turn, endpoint) in endpoints.iter().enumerate() {
            application.steer(Some(turn));
            self.restart()?;
            let answer = self.read("final", self.client.start_timeout(timing)).await;
            application.steer(None);
            if !self.record_final_read(answer.map_err(|failure| failure.during(format!("{endpoint}{remedy}")))?, is_settled) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns false if the read is incomplete, and the replicas may still catch up.
    fn record_final_read(&self, ReadAnswer { replicas, promoted }: ReadAnswer, is_settled: bool) -> bool {
        let (read, writes) =
            (Read { answered: self.context.clock.now(), is_settled, replicas }, &mut self.context.history().writes);
        let must_wait = !is_settled && writes.is_incomplete(&read);
        writes.reads.push(read);
        writes.promoted.extend(promoted);
        !must_wait
    }

    /// Repeats a `read` until it succeeds, for at most `timeout`.
    async fn read(&mut self, which: &str, timeout: Duration) -> Result<ReadAnswer, Failure> {
        let clock = &self.context.clock;
        let began = clock.now();
        loop {
            self.restart_if_url_has_changed()?;
            let reply = self.ask_to_read(Request::Read, timeout).await?;
            let failure = match reply {
                Some(mut reply @ Reply { result: Outcome::Ok, .. }) => {
                    return Ok(ReadAnswer { replicas: reply.take_values()?, promoted: reply.promoted });
                }
                Some(Reply { still_arriving: true, .. }) => {
                    return Err(too_many_values(timeout).during(format!("the {which} read")));
                }
                Some(reply) => Failure::application(format!("the {which} read kept failing: {}", self.reason(&reply))),
                None => Failure::user(format!("it did not answer the {which} read within {} (settle)", human(timeout))),
            };
            let tried = Gap { from: began, to: clock.now() };
            if tried.length() >= timeout {
                self.context.history().writes.failed_read = Some(tried);
                let was_disconnected = !overlap(tried, &self.context.history().disconnected).is_zero();
                return Err(if was_disconnected {
                    Failure::ours(format!("{failure}, while our own connection was down"))
                } else {
                    failure
                });
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// The error in a reply.
    fn reason(&self, reply: &Reply) -> String {
        self.with_refusal(one_line(
            &self.secrets.mask(&self.context.application.mask(reply.error.as_deref().unwrap_or("no reason given"))),
        ))
    }

    /// Adds the connections that we have refused to a driver's error, because they may be its cause.
    fn with_refusal(&self, error: String) -> String {
        match self.context.application.client_contacts().refusal() {
            Some(refusal) => format!("{error} ({refusal})"),
            None => error,
        }
    }

    /// Tells the client that it may read for `timeout`, and waits a little longer, so that it can say why it has not finished.
    async fn ask_to_read(&mut self, request: Request, timeout: Duration) -> Result<Option<Reply>, Failure> {
        let fields = format!(r#""op": "read", "timeout": {:?}"#, cluster_time::to_host(timeout).as_secs_f64());
        self.ask(request, &fields, timeout + TIME_TO_GIVE_UP).await
    }

    /// `None`: no answer in time. Late answers to earlier requests still count.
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

    async fn receive(&mut self) -> Result<Reply, Failure> {
        let room = MAX_LINE_BYTES.saturating_sub(self.line.len() as u64);
        (&mut self.output).take(room).read_until(b'\n', &mut self.line).await.map_err(Failure::ours)?;
        let line = std::mem::take(&mut self.line);
        if line.is_empty() {
            return Err(Failure::user("it exited"));
        }
        let mut reply: Reply = serde_json::from_slice(&line).map_err(|error| {
            let printed = self.context.application.mask(&format!("{}\n{error}", String::from_utf8_lossy(&line).trim_end()));
            Failure::user(r#"it printed a line that is no answer; expected JSON such as {"id": 1, "result": "ok"}"#)
                .with_output(printed.as_bytes())
        })?;
        if let Some(meaning) = &reply.acknowledged {
            self.context
                .history()
                .writes
                .acknowledgement
                .get_or_insert_with(|| one_line(&self.context.application.mask(meaning)));
        }
        match self.requests.get_mut(reply.id).map(|request| std::mem::replace(request, Request::Answered)) {
            None | Some(Request::Answered) => return Err(Failure::user(format!("no request with the id {} is open", reply.id))),
            Some(Request::InterimRead(sent)) if reply.result == Outcome::Ok => {
                let read = InterimRead::new(sent, self.context.clock.now(), reply.take_values()?);
                self.context.history().writes.interim_reads.push(read);
            }
            Some(Request::InterimRead(_) | Request::Read) => {}
            Some(Request::Add(index)) => {
                let add = &mut self.context.history().writes.adds[index];
                (add.answered, add.outcome) = (Some(self.context.clock.now()), reply.result);
            }
        }
        Ok(reply)
    }
}

#[cfg(test)]
mod tests;
