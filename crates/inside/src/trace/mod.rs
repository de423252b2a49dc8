//! `ktcw-vm trace`: the writes to etcd that a command causes, with their writers, until they have settled or stand still.
//!
//! ```text
//! command ─► relay ─► API server ─► etcd ─► feed ─► decoder ─► chain ─► rows
//!              └────────── which writes it has requested ────────┘
//! ```

mod chain;
mod command;
mod links;
mod relay;
mod request;
#[cfg(test)]
mod tests;

pub use crate::write::Operation;
pub use chain::Standstill;

use crate::key;
use crate::store::Member;
use crate::store::decoder::Decoder;
use crate::store::feed::{self, Item};
use crate::summary::summarize;
use crate::write::Write;
use crate::writer::Writer;
use chain::Chain;
use command::Traced;
use ktcw_engine::cluster::locked::or_interrupted;
use ktcw_engine::cluster::tools;
use ktcw_engine::observe::observer::Observer;
use ktcw_engine::{Env, OpError};
use ktcw_model::cluster_time::{self, Instant};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc;

/// How many revisions may wait to be decoded. After that, etcd holds the next ones back.
const BACKLOG: usize = 512;
/// How often a quiet chain is judged.
const TICK: Duration = Duration::from_millis(100);
/// After so long without a write, the user is told what the trace waits for.
const SUSPENSE: Duration = Duration::from_secs(3);
/// The resources whose objects built-in controllers create for an owner.
const DEPENDENTS: [&str; 5] = ["replicasets", "pods", "jobs", "controllerrevisions", "endpointslices"];

/// What to trace.
pub struct TraceRequest {
    /// The program and its arguments. Without one, the trace follows the whole cluster until it is interrupted.
    pub command: Vec<String>,
    /// Whether leases, Events and the writes of others are shown too.
    pub all: bool,
    /// How long a chain may stand still, in cluster time. By default, that depends on what it waits for.
    pub patience: Option<Duration>,
}

/// One write.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Row {
    /// When it arrived, in seconds of cluster time since the first row.
    pub seconds: f64,
    /// etcd's number of the write.
    pub revision: i64,
    /// The key in etcd.
    pub key: String,
    /// Whether the key was created, changed or deleted.
    pub operation: Operation,
    /// Who has made the write.
    pub writer: Writer,
    /// The object's kind and name.
    pub object: String,
    /// What the write means, in a few words.
    pub change: String,
    /// Whether the command has caused it.
    pub is_caused: bool,
}

impl Row {
    /// The row of a write that no traced command has caused. It has no time yet.
    pub(crate) fn of(write: &Write, writer: Writer) -> Row {
        Row {
            seconds: 0.0,
            revision: write.revision,
            key: write.key.clone(),
            operation: write.operation,
            writer,
            object: write.label(),
            change: summarize(write),
            is_caused: false,
        }
    }
}

/// Why a trace has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// All that the command has asked for has happened.
    Settled,
    /// Somebody has not acted.
    Stopped,
    /// The user has pressed Ctrl-C, or has closed the output.
    Interrupted,
}

/// The end of a trace.
#[derive(Debug, Serialize)]
pub struct End {
    /// Why it has ended.
    pub outcome: Outcome,
    /// How many writes the command has caused, without Events.
    pub writes: usize,
    /// What the chain still waits for.
    pub standstills: Vec<Standstill>,
    /// The command's exit code, if it has ended.
    pub exit_code: Option<u8>,
}

/// Runs the command, and calls `print` for each write until that returns false.
///
/// # Errors
/// `Kind::Failed` if etcd has no quorum at the start, the VM image is not built, or writes were missed. `Kind::Usage` if the command
/// cannot be started. A command that fails is no error.
pub async fn trace(env: &Env, request: &TraceRequest, print: impl FnMut(&Row) -> bool) -> Result<End, OpError> {
    let observer = &Observer::open(env)?;
    let mut stop = env.frontend.interrupted();
    let decoder = Decoder::start(&tools::decoder(&observer.session)?)?;
    let starting = async {
        let member = Member::best(observer).await?;
        if member.may_be_stale {
            let error = OpError::failed("etcd has no quorum, so nothing can be written");
            return Err(error.left("No command was run.").hint(format!("ktcw-vm status -c {}", env.cluster)));
        }
        Ok((member, member.revision().await.map_err(|error| member.failed(error))?))
    };
    let (member, revision) = or_interrupted(&stop, "No command was run.", starting).await??;
    env.status(&format!("watching etcd on {} from revision {}", member.node, revision + 1));

    let command = Traced::start(&observer.session, &request.command).await?;
    let (sender, mut items) = mpsc::channel(BACKLOG);
    let mut tracer = Tracer::new(observer, request, decoder, command, revision);
    let outcome = tokio::select! {
        result = feed::run(observer, member, revision, sender) => result.map(|()| Outcome::Interrupted),
        outcome = tracer.follow(&mut items, print) => outcome,
        _ = stop.wait_for(|stop| *stop) => Ok(Outcome::Interrupted),
    };
    tracer.end(outcome).await
}

/// What a trace remembers between two writes.
struct Tracer<'a> {
    observer: &'a Observer,
    request: &'a TraceRequest,
    decoder: Decoder,
    command: Option<Traced>,
    chain: Chain,
    began: Instant,
    /// When the first row arrived.
    first_row: Option<Duration>,
    /// The last revision that the chain has seen.
    revision: i64,
    /// The revision that etcd had when the chain seemed to have ended. It is judged again when it has seen that one.
    final_revision: Option<i64>,
    caused_writes: usize,
    /// The actors for whom the user knows that the trace waits.
    announced: BTreeSet<String>,
}

impl<'a> Tracer<'a> {
    fn new(observer: &'a Observer, request: &'a TraceRequest, decoder: Decoder, command: Option<Traced>, revision: i64) -> Self {
        Tracer {
            observer,
            request,
            decoder,
            command,
            chain: Chain::default(),
            began: Instant::now(),
            first_row: None,
            revision,
            final_revision: None,
            caused_writes: 0,
            announced: BTreeSet::new(),
        }
    }

    fn tell(&self, text: &str) {
        self.observer.session.env.status(text);
    }

    async fn follow(
        &mut self,
        items: &mut mpsc::Receiver<Item>,
        mut print: impl FnMut(&Row) -> bool,
    ) -> Result<Outcome, OpError> {
        let mut next_judgement = Instant::now();
        loop {
            match cluster_time::timeout_at(next_judgement, items.recv()).await {
                Ok(Some(Item::Writes(events, arrived))) => {
                    for event in &events {
                        let write =
                            Write { at: arrived.saturating_duration_since(self.began), ..self.decoder.write(event).await? };
                        if self.add(&write).await.is_some_and(|row| !print(&row)) {
                            return Ok(Outcome::Interrupted);
                        }
                    }
                }
                Ok(Some(Item::Note(text))) => {
                    self.tell(&text);
                    self.restart_patience();
                }
                Ok(None) => return Ok(Outcome::Interrupted),
                Err(_) => {}
            }
            if Instant::now() >= next_judgement {
                if let Some(outcome) = self.judge().await? {
                    return Ok(outcome);
                }
                next_judgement = Instant::now() + TICK;
            }
        }
    }

    fn restart_patience(&mut self) {
        self.chain.restart_patience(self.began.elapsed());
        self.final_revision = None;
    }

    /// Adds a write to the chain. Returns its row if it is shown.
    async fn add(&mut self, write: &Write) -> Option<Row> {
        if let Some(command) = &self.command {
            self.chain.add_requests(command.take_requests().await);
        }
        let (writer, is_caused) = self.chain.add(write);
        self.revision = write.revision;
        if is_caused && write.event_type().is_none() {
            self.caused_writes += 1;
            self.final_revision = None;
        }
        let is_wanted = if self.command.is_some() { is_caused } else { !key::is_heartbeat(&write.key) };
        (self.request.all || (is_wanted && write.is_news())).then(|| Row {
            seconds: write.at.saturating_sub(*self.first_row.get_or_insert(write.at)).as_millis() as f64 / 1000.0,
            is_caused,
            ..Row::of(write, writer)
        })
    }

    /// Decides whether the trace ends now.
    async fn judge(&mut self) -> Result<Option<Outcome>, OpError> {
        let Some(command) = &mut self.command else { return Ok(None) };
        if command.exit_code()?.is_none() {
            self.restart_patience();
            return Ok(None);
        }
        let now = self.began.elapsed();
        if self.chain.quiet_for(now) < self.chain.patience(self.request.patience) {
            self.announce_waits(now);
            return Ok(None);
        }
        match self.final_revision {
            None => self.prepare_end().await?,
            Some(revision) if self.revision < revision => {}
            Some(_) if self.chain.standstills(now).iter().all(|standstill| standstill.is_normal) => {
                return Ok(Some(Outcome::Settled));
            }
            Some(_) => return Ok(Some(Outcome::Stopped)),
        }
        Ok(None)
    }

    fn announce_waits(&mut self, now: Duration) {
        if self.chain.quiet_for(now) < SUSPENSE {
            return;
        }
        for Standstill { actor, task, .. } in self.chain.standstills(now) {
            if self.announced.insert(actor.clone()) {
                self.tell(&format!("waiting for {actor} to {task}"));
            }
        }
    }

    /// Asks etcd for what the watch cannot show: how far it has come, and which objects have lost their owners.
    async fn prepare_end(&mut self) -> Result<(), OpError> {
        const MAX_OUTAGE: Duration = Duration::from_secs(60);
        let member = Member::best(self.observer).await.ok().filter(|member| !member.may_be_stale);
        let revision = match member {
            Some(member) => member.revision().await.ok(),
            None => None,
        };
        if let Some(member) = member.filter(|_| revision.is_some()) {
            self.find_orphans(member).await?;
        } else if self.chain.quiet_for(self.began.elapsed()) > MAX_OUTAGE {
            let cluster = &self.observer.session.plan.cluster;
            return Err(OpError::failed("etcd has lost its quorum during the trace").hint(format!("ktcw-vm status -c {cluster}")));
        }
        self.final_revision = revision;
        Ok(())
    }

    async fn find_orphans(&mut self, member: Member<'_>) -> Result<(), OpError> {
        let deleted = self.chain.take_deleted();
        let namespaces: BTreeSet<&String> = deleted.iter().map(|(namespace, _)| namespace).collect();
        let directories =
            namespaces.iter().flat_map(|namespace| DEPENDENTS.map(|it| format!("{}/{namespace}", key::directory(it))));
        for directory in directories {
            for entry in member.list(&directory).await.map_err(|error| member.failed(error))? {
                let (_, content) = self.decoder.decode(entry.value()).await?;
                let key = String::from_utf8_lossy(entry.key()).into_owned();
                let stored = Write::new(entry.mod_revision(), key, Operation::Changed, None, Some(content));
                let owners = stored.object().into_iter().flat_map(|object| object.owners());
                let has_lost: Vec<bool> = owners.map(|owner| deleted.iter().any(|(_, uid)| *uid == owner.uid)).collect();
                if !has_lost.is_empty() && !has_lost.contains(&false) {
                    self.chain.add_orphan(&stored);
                }
            }
        }
        Ok(())
    }

    async fn end(self, outcome: Result<Outcome, OpError>) -> Result<End, OpError> {
        let exit_code = match self.command {
            Some(command) => command.finish().await?,
            None => None,
        };
        Ok(End {
            outcome: outcome?,
            writes: self.caused_writes,
            standstills: self.chain.standstills(self.began.elapsed()),
            exit_code,
        })
    }
}
