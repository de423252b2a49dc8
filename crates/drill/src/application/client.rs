//! Talks to the user's client in JSON lines, and keeps the history of its writes. docs/your-application.md describes the protocol.

use super::access::{Shell, keep_end, last_lines};
use super::lost_writes::{Add, Findings, History, Outcome, Replicas};
use super::record::Record;
use crate::model::application::Client;
use crate::model::clock::{Clock, human};
use futures::FutureExt;
use ktcw_model::cluster_time;
use ktcw_model::sanitize::one_line;
use serde::Deserialize;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::fmt::Display;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{ChildStdin, ChildStdout};
use tokio_util::sync::CancellationToken;

/// Enough for millions of values.
const MAX_LINE_BYTES: u64 = 64 << 20;

#[derive(Deserialize)]
struct Reply {
    id: usize,
    result: Outcome,
    values: Option<Vec<u64>>,
    replicas: Option<Replicas>,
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
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// A timeout may interrupt a line.
    line: Vec<u8>,
    /// By ID.
    requests: Vec<Request>,
    record: &'a RefCell<Record>,
    clock: Clock,
}

/// Reads the existing values, adds values until `stop`, then reads all values. Notes a failure of the client in the record.
pub(super) async fn run(client: &Client, shell: &Shell, record: &RefCell<Record>, clock: Clock, stop: &CancellationToken) {
    let mut errors = Vec::new();
    let work = async {
        let mut running = shell.spawn(&client.command)?;
        let (input, output) = running.child.stdin.take().zip(running.child.stdout.take()).ok_or("it has no pipes")?;
        let mut conversation =
            Conversation { input, output: BufReader::new(output), line: Vec::new(), requests: Vec::new(), record, clock };
        let mut reading_errors = std::pin::pin!(keep_end(running.child.stderr.take(), &mut errors).fuse());
        let mut talking = std::pin::pin!(conversation.run(client, stop));
        let result = tokio::select! { result = &mut talking => result, () = &mut reading_errors => return talking.await };
        // Its last words may still be in the pipe.
        let _ = cluster_time::timeout(Duration::from_millis(100), reading_errors).await;
        result
    };
    if let Err(why) = work.await {
        record.borrow_mut().client_error = Some(format!("{why}{}", last_lines(&errors)));
    }
}

impl Conversation<'_> {
    async fn run(&mut self, client: &Client, stop: &CancellationToken) -> Result<(), String> {
        let (timing, interval_ms) = {
            let record = self.record.borrow();
            (record.environment.timing.clone(), record.drill.load.interval_ms)
        };
        let (timeout, settle) = (client.timeout.of(&timing), client.settle.of(&timing));
        let history = History::after(&self.read(settle, "first").await?);
        let values = history.first_value()..=u64::MAX;
        self.record.borrow_mut().history = history;
        for (index, value) in values.enumerate().take_while(|_| !stop.is_cancelled()) {
            let next = cluster_time::Instant::now() + Duration::from_millis(interval_ms.into());
            self.record.borrow_mut().history.adds.push(Add { sent: self.clock.now(), answered: None, outcome: Outcome::Unknown });
            self.ask(Request::Add(index), json!({ "op": "add", "value": value }), timeout).await?;
            cluster_time::sleep_until(next).await;
        }
        // A replica that is still catching up has lost nothing.
        let end = self.clock.now().plus(settle);
        loop {
            let read = self.read(settle, "final").await?;
            self.record.borrow_mut().history.read = Some(read);
            let Findings { lost, behind, .. } = self.record.borrow().history.check().unwrap_or_default();
            if lost.is_empty() && behind.is_empty() || self.clock.now() >= end {
                return Ok(());
            }
            cluster_time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Repeats a `read` until it succeeds.
    async fn read(&mut self, deadline: Duration, which: &str) -> Result<Replicas, String> {
        let end = self.clock.now().plus(deadline);
        loop {
            let reply = self.ask(Request::Read, json!({ "op": "read" }), deadline).await?;
            let reply = reply.ok_or_else(|| format!("it did not answer the {which} read within {}", human(deadline)))?;
            match (reply.result, reply.values, reply.replicas) {
                (Outcome::Ok, Some(values), None) => return Ok(Replicas::from([("all".to_owned(), values)])),
                (Outcome::Ok, None, Some(replicas)) if !replicas.is_empty() => return Ok(replicas),
                (Outcome::Ok, ..) => return Err("its answer to a read needs either values or replicas".to_owned()),
                _ if self.clock.now() >= end => {
                    return Err(format!(
                        "the {which} read kept failing: {}",
                        one_line(reply.error.as_deref().unwrap_or("no reason given"))
                    ));
                }
                _ => cluster_time::sleep(Duration::from_millis(500)).await,
            }
        }
    }

    /// `None`: no answer in time. Late answers to earlier requests still count.
    async fn ask(&mut self, request: Request, mut message: Value, timeout: Duration) -> Result<Option<Reply>, String> {
        let id = self.requests.len();
        self.requests.push(request);
        message["id"] = id.into();
        let exchange = async {
            // If the client has exited, its output shows that.
            let _ = self.input.write_all(format!("{message}\n").as_bytes()).await;
            loop {
                let reply = self.receive().await?;
                if reply.id == id {
                    return Ok(reply);
                }
            }
        };
        cluster_time::timeout(timeout, exchange).await.ok().transpose()
    }

    async fn receive(&mut self) -> Result<Reply, String> {
        let room = MAX_LINE_BYTES.saturating_sub(self.line.len() as u64);
        (&mut self.output).take(room).read_until(b'\n', &mut self.line).await.map_err(|error| error.to_string())?;
        let line = std::mem::take(&mut self.line);
        if line.is_empty() {
            return Err("it exited".to_owned());
        }
        let nonsense = |why: &dyn Display| format!("it printed `{}`: {why}", one_line(&String::from_utf8_lossy(&line)));
        let reply: Reply = serde_json::from_slice(&line).map_err(|error| nonsense(&one_line(&error.to_string())))?;
        match self.requests.get_mut(reply.id).map(|request| std::mem::replace(request, Request::Answered)) {
            None | Some(Request::Answered) => return Err(nonsense(&"no request with this id is open")),
            Some(Request::Read) => {}
            Some(Request::Add(index)) => {
                let add = &mut self.record.borrow_mut().history.adds[index];
                (add.answered, add.outcome) = (Some(self.clock.now()), reply.result);
            }
        }
        Ok(reply)
    }
}
