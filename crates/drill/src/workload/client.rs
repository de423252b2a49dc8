//! Talks to the user's client in JSON lines, and keeps the history of its writes. docs/writing-a-client.md describes the protocol.

mod protocol;
mod reads;
pub mod rehearsal;
pub(super) mod signals;
pub(crate) mod trial_writes;

use super::context::LoadContext;
use futures::future::try_join_all;
use ktcw_application::interface::{ClientPipes, keep_end};
use ktcw_application::secrets::Secrets;
use ktcw_fault::model::clock::human;
use ktcw_judge::file::application::Client;
use ktcw_judge::history::attempts::Attempt;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::ops::Outcome;
use ktcw_judge::history::writes::Add;
use ktcw_model::cluster_time::{self, sleep};
use protocol::{Reply, Request};
use signals::Signals;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// After a failed write, a copy waits at least this long times the number of copies. A client usually reconnects then, and
/// thousands of connections a second starve the API server of the controller that carries them.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The conversation with one copy of the client, which is one process.
struct Conversation<'a> {
    context: &'a LoadContext,
    client: &'a Client,
    /// The number of this copy, from 0. The copies that write come first, and the one that reads is last.
    number: u8,
    input: Pin<Box<dyn AsyncWrite + Send>>,
    output: BufReader<Pin<Box<dyn AsyncRead + Send>>>,
    /// A task that returns the end of the standard error of the process.
    errors: JoinSet<Vec<u8>>,
    /// Dropping this ends the process.
    process: Option<Box<dyn Send>>,
    /// The start of a reply whose reading a timeout has interrupted.
    partial_line: Vec<u8>,
    /// All requests to this process. The index of each is its ID.
    requests: Vec<Request>,
    secrets: Secrets,
    /// How often the URL had changed when this process started.
    url_changes: usize,
    /// Whether a request to this process has succeeded, which proves that its login works.
    has_succeeded: bool,
}

/// A failure that has ended the conversations, with the number of the copy that it has come from.
struct CopyFailure {
    number: u8,
    failure: Failure,
}

/// How the conversations have ended, if no copy has failed.
#[derive(PartialEq, Eq)]
enum Ending {
    AfterFinalReads,
    /// The run has destroyed the data and has not restored it, so final reads would prove nothing.
    InPause,
}

/// Runs all copies of the client. Notes in the history that they have finished, or why they could not.
pub(super) async fn run(context: Arc<LoadContext>, signals: Signals) {
    let _idle_at_the_end = signals.is_idle.clone().drop_guard();
    let _no_reads_after_the_end = signals.has_read.clone().drop_guard();
    let Some(client) = &context.drill.client else { return };
    let copy_count = client.count + u8::from(client.reads.is_some());
    let started: Result<Vec<_>, _> = (0..copy_count).map(|number| Conversation::start(&context, client, number)).collect();
    let (failure, printed) = match started {
        Err(failure) => (failure, Vec::new()),
        Ok(mut copies) => match converse(&mut copies, &signals).await {
            Ok(ending) => {
                context.history().writes.is_finished = ending == Ending::AfterFinalReads;
                return;
            }
            Err(CopyFailure { number, failure }) => (failure, copies[usize::from(number)].last_words().await),
        },
    };
    (context.show)(&format!("the client: {}{}", failure.with_its_output(), last_lines(&printed)));
    context.history().writes.failure = Some(failure);
}

/// Formats the end of what a program has printed like the output of a failure.
fn last_lines(printed: &[u8]) -> String {
    Failure::user("").with_output(printed).output
}

/// Reads the existing values, lets all copies add and read values until they must stop, and then does the final reads. The first
/// copy does the first and the final reads.
async fn converse(copies: &mut [Conversation<'_>], signals: &Signals) -> Result<Ending, CopyFailure> {
    let of_first_copy = |failure| CopyFailure { number: 0, failure };
    copies[0].begin().await.map_err(of_first_copy)?;
    work_until(copies, &signals.pause).await?;
    if !signals.stop.is_cancelled() {
        // A driver may reconnect in the background and create its tables or queues again, so no process stays.
        copies.iter_mut().for_each(|copy| copy.process = None);
        signals.is_idle.cancel();
        let end_of_pause = || signals.stop.run_until_cancelled(signals.resume.cancelled());
        tokio::select! {
            biased;
            _ = end_of_pause() => {}
            () = signals.prove_loss.cancelled() => {
                copies[0].prove_loss().await;
                signals.has_read.cancel();
                end_of_pause().await;
            }
        }
        if !signals.resume.is_cancelled() {
            copies[0].read_after_failed_restore().await;
            return Ok(Ending::InPause);
        }
        for copy in copies.iter_mut() {
            copy.restart().map_err(|failure| CopyFailure { number: copy.number, failure })?;
        }
        work_until(copies, &signals.stop).await?;
    }
    copies[0].conclude().await.map_err(of_first_copy)?;
    Ok(Ending::AfterFinalReads)
}

/// Lets all copies write or read until `stop`, and waits for the writes that are open then.
async fn work_until(copies: &mut [Conversation<'_>], stop: &CancellationToken) -> Result<(), CopyFailure> {
    let mut working = Vec::new();
    for copy in copies {
        working.push(copy.work(stop));
    }
    try_join_all(working).await.map(drop)
}

impl<'a> Conversation<'a> {
    fn start(context: &'a LoadContext, client: &'a Client, number: u8) -> Result<Conversation<'a>, Failure> {
        // A change between these two lines then causes one more restart, instead of being missed.
        let url_changes = context.history().url_changes();
        let pipes = context.application.start_client(&client.command_line(), number)?;
        Ok(Conversation { url_changes, ..Conversation::new(context, client, number, pipes) })
    }

    /// Replaces the process. Only a new one is sure to have the current URL, no pool of connections, and no cache of names.
    fn restart(&mut self) -> Result<(), Failure> {
        self.process = None;
        *self = Conversation::start(self.context, self.client, self.number)?;
        Ok(())
    }

    /// Replaces the process if its URL is outdated. An open connection survives a new password, so it would hide that every new
    /// pod is locked out.
    fn restart_if_url_has_changed(&mut self) -> Result<(), Failure> {
        if self.context.history().url_changes() != self.url_changes {
            self.restart()?;
        }
        Ok(())
    }

    /// Takes over the pipes of a process that has just started, and begins to collect its standard error.
    fn new(context: &'a LoadContext, client: &'a Client, number: u8, pipes: ClientPipes) -> Conversation<'a> {
        let ClientPipes { input, output, errors: stream, process } = pipes;
        let mut errors = JoinSet::new();
        errors.spawn(async move {
            let mut printed = Vec::new();
            keep_end(stream, &mut printed).await;
            printed
        });
        let secrets = Secrets::clone(&context.application.secrets()).and_words_of(&context.drill);
        Conversation {
            context,
            client,
            number,
            input,
            output: BufReader::new(output),
            errors,
            process: Some(process),
            partial_line: Vec::new(),
            requests: Vec::new(),
            secrets,
            url_changes: 0,
            has_succeeded: false,
        }
    }

    /// Checks that the client has reached the cluster, and not some other server. This must pass before the first write.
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

    /// Reads the values that exist before the run, and finds out which pods accept writes.
    async fn begin(&mut self) -> Result<(), Failure> {
        let existing = self.read("first", self.client.start_timeout(&self.context.timing)).await?.replicas;
        self.check_contacts()?;
        self.context.history().writes.begin(&existing)?;
        let url_endpoints = self.context.application.url_endpoints();
        self.context.history().url_endpoints = url_endpoints;
        let alternatives = trial_writes::find_alternatives(self.context, self.client).await;
        self.context.history().alternatives = alternatives;
        Ok(())
    }

    /// Writes or reads, depending on the number of this copy, until `stop`.
    async fn work(&mut self, stop: &CancellationToken) -> Result<(), CopyFailure> {
        let is_writer = self.number < self.client.count;
        let result = if is_writer {
            self.keep_adding(stop).await
        } else {
            stop.run_until_cancelled(self.keep_reading()).await.unwrap_or(Ok(()))
        };
        result.map_err(|failure| CopyFailure { number: self.number, failure })
    }

    /// Writes one value after another until `stop`, and records each write as an attempt.
    async fn keep_adding(&mut self, stop: &CancellationToken) -> Result<(), Failure> {
        let LoadContext { application, drill, clock, .. } = self.context;
        let series = drill.probes.len() + usize::from(self.number);
        let interval = Duration::from_millis(drill.load.interval_ms.into());
        while !stop.is_cancelled() {
            self.restart_if_url_has_changed()?;
            let sent = clock.now();
            let began = cluster_time::Instant::now();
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

    /// Writes the next value. Returns why the write was not acknowledged, which is no error of the conversation, or `None` if it
    /// was. The write enters the history as unknown before it is sent, because it may take effect without ever being answered.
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
        Ok(match self.ask_to_add(index, value, timeout).await? {
            Some(Reply { result: Outcome::Ok, .. }) => None,
            Some(reply) => Some(Failure::application(self.reason(&reply))),
            None => Some(Failure::application(format!("no answer within {}", human(timeout)))),
        })
    }

    /// Reads at regular intervals until it is cancelled. A read may fail while a fault is active, so only those that succeed
    /// count.
    async fn keep_reading(&mut self) -> Result<(), Failure> {
        let LoadContext { timing, clock, .. } = self.context;
        loop {
            self.restart_if_url_has_changed()?;
            self.ask_to_read(Request::InterimRead(clock.now()), self.client.settle.of(timing)).await?;
            sleep(self.client.read_interval.of(timing)).await;
        }
    }
}

#[cfg(test)]
mod tests;
