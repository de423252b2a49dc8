//! Talks to the user's client in JSON lines, and keeps the history of its writes. docs/your-application.md describes the protocol.

use super::application::Watch;
use crate::file::application::Client;
use crate::history::attempts::Attempt;
use crate::history::failure::Failure;
use crate::history::host::overlap;
use crate::history::ops::Outcome;
use crate::history::writes::{Add, Read, ReplicaValues, Writes};
use crate::workload::world::{ClientPipes, keep_end};
use futures::FutureExt as _;
use ktcw_fault::model::clock::{Gap, human};
use ktcw_model::cluster_time;
use ktcw_model::cluster_time::sleep;
use ktcw_model::sanitize::one_line;
use serde::Deserialize;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio_util::sync::CancellationToken;

/// Enough for millions of values.
const MAX_LINE_BYTES: u64 = 64 << 20;
/// A plain read may reach any replica. This many miss one of three replicas in fewer than one of 10,000 runs.
const FINAL_READS: usize = 24;
/// Slow reads stop after `settle`, but not before there are this many.
const MIN_FINAL_READS: usize = 8;

#[derive(Deserialize)]
struct Reply {
    id: usize,
    result: Outcome,
    values: Option<Vec<u64>>,
    replicas: Option<ReplicaValues>,
    error: Option<String>,
}

#[derive(Clone, Copy)]
enum Request {
    /// With its index in the history.
    Add(usize),
    Read,
    Answered,
}

struct Conversation<'a> {
    watch: &'a Watch,
    client: &'a Client,
    input: Pin<Box<dyn AsyncWrite + Send>>,
    output: BufReader<Pin<Box<dyn AsyncRead + Send>>>,
    /// A timeout may interrupt a line.
    line: Vec<u8>,
    /// By ID.
    requests: Vec<Request>,
}

/// Reads the existing values, adds values until `stop`, then does the final reads. Notes in the history why it could not.
pub(super) async fn run(watch: Arc<Watch>, stop: CancellationToken) {
    let Some(client) = &watch.drill.client else { return };
    let mut printed = Vec::new();
    let work = async {
        let ClientPipes { input, output, errors, process: _process } = watch.application.start_client(&client.command)?;
        let (output, line, requests) = (BufReader::new(output), Vec::new(), Vec::new());
        let mut conversation = Conversation { watch: &watch, client, input, output, line, requests };
        let mut reading_errors = pin!(keep_end(errors, &mut printed).fuse());
        let mut talking = pin!(conversation.run(&stop));
        let result = tokio::select! { biased; result = &mut talking => result, () = &mut reading_errors => return talking.await };
        // Its last words may still be in the pipe.
        let _ = cluster_time::timeout(Duration::from_millis(100), reading_errors).await;
        result
    };
    match work.await {
        Ok(()) => watch.history().writes.is_finished = true,
        Err(failure) => {
            let printed = Failure::user("").with_output(&printed).output;
            (watch.show)(&format!("the client: {}{printed}", failure.with_its_output()));
            watch.history().writes.failure = Some(failure);
        }
    }
}

impl Conversation<'_> {
    async fn run(&mut self, stop: &CancellationToken) -> Result<(), Failure> {
        let Watch { drill, timing, clock, .. } = self.watch;
        let writes = Writes::after(&self.read("first").await?);
        let (values, timeout) = (writes.first_value()..=u64::MAX, self.client.timeout.of(timing));
        self.watch.history().writes = writes;
        for (index, value) in values.enumerate().take_while(|_| !stop.is_cancelled()) {
            let (sent, next) = (clock.now(), cluster_time::Instant::now() + Duration::from_millis(drill.load.interval_ms.into()));
            self.watch.history().writes.adds.push(Add { answered: None, outcome: Outcome::Unknown });
            let failure = match self.ask(Request::Add(index), &format!(r#""op": "add", "value": {value}"#), timeout).await? {
                Some(Reply { result: Outcome::Ok, .. }) => None,
                Some(reply) => Some(Failure::application(self.reason(&reply))),
                None => Some(Failure::application(format!("no answer within {}", human(timeout)))),
            };
            self.watch.history().attempts[drill.probes.len()].push(Attempt { sent, ended: clock.now(), failure });
            cluster_time::sleep_until(next).await;
        }
        // Waiting is only needed if something is missing. After it, every read counts, whatever the others show.
        let settled = cluster_time::Instant::now() + self.client.settle.of(timing);
        if !self.final_reads(false).await? {
            cluster_time::sleep_until(settled).await;
            self.final_reads(true).await?;
        }
        Ok(())
    }

    /// Returns false at the first incomplete read, unless the replicas have had their time.
    async fn final_reads(&mut self, is_settled: bool) -> Result<bool, Failure> {
        let Watch { timing, clock, .. } = self.watch;
        let end = clock.now().plus(self.client.settle.of(timing));
        for count in 1..=FINAL_READS {
            let replicas = self.read("final").await?;
            let read = Read { answered: clock.now(), is_settled, replicas };
            // A client that names the replicas has chosen them itself, so another read would show the same.
            let is_enough = !read.replicas.contains_key("") || count >= MIN_FINAL_READS && read.answered >= end;
            let writes = &mut self.watch.history().writes;
            let must_wait = !is_settled && writes.is_incomplete(&read);
            writes.reads.push(read);
            if must_wait || is_enough {
                return Ok(!must_wait);
            }
        }
        Ok(true)
    }

    /// Repeats a `read` until it succeeds, for at most `settle`.
    async fn read(&mut self, which: &str) -> Result<ReplicaValues, Failure> {
        let Watch { timing, clock, .. } = self.watch;
        let (began, settle) = (clock.now(), self.client.settle.of(timing));
        loop {
            let reply = self.ask(Request::Read, r#""op": "read""#, settle).await?;
            let failure = match reply {
                Some(Reply { result: Outcome::Ok, values, replicas, .. }) => match (values, replicas) {
                    (Some(values), None) => return Ok(ReplicaValues::from([(String::new(), values)])),
                    (None, Some(replicas)) if !replicas.is_empty() => return Ok(replicas),
                    _ => return Err(Failure::user("its answer to a read needs either values or replicas")),
                },
                Some(reply) => Failure::application(format!("the {which} read kept failing: {}", self.reason(&reply))),
                None => Failure::user(format!("it did not answer the {which} read within {} (settle)", human(settle))),
            };
            let tried = Gap { from: began, to: clock.now() };
            if tried.length() >= settle {
                let was_disconnected = !overlap(tried, &self.watch.history().disconnected).is_zero();
                return Err(if was_disconnected {
                    Failure::ours(format!("{failure}, while our own connection was down"))
                } else {
                    failure
                });
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// The error in a reply. Clients often quote their own arguments, so the longer words of the drill's commands are masked.
    fn reason(&self, reply: &Reply) -> String {
        let commands = self.watch.drill.commands();
        let mut words: Vec<&str> =
            commands.iter().flat_map(|command| command.split(|c: char| " \t\n'\"=:@/;".contains(c))).collect();
        // As in `mysql -pSECRET`.
        words.extend(words.clone().iter().filter_map(|word| word.strip_prefix('-')?.get(1..)));
        words.sort_by_key(|word| std::cmp::Reverse(word.len()));
        let error = reply.error.clone().unwrap_or_else(|| "no reason given".to_owned());
        one_line(&words.iter().filter(|word| word.len() >= 4).fold(error, |error, word| error.replace(word, "***")))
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
        let reply: Reply = serde_json::from_slice(&line).map_err(|error| {
            let printed = format!("{}\n{error}", String::from_utf8_lossy(&line).trim_end());
            Failure::user("it printed a line that is no answer").with_output(printed.as_bytes())
        })?;
        match self.requests.get_mut(reply.id).map(|request| std::mem::replace(request, Request::Answered)) {
            None | Some(Request::Answered) => return Err(Failure::user(format!("no request with the id {} is open", reply.id))),
            Some(Request::Read) => {}
            Some(Request::Add(index)) => {
                self.watch.history().writes.adds[index] = Add { answered: Some(self.watch.clock.now()), outcome: reply.result };
            }
        }
        Ok(reply)
    }
}

#[cfg(test)]
mod tests;
