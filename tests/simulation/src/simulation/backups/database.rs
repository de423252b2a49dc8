//! A database in the pod db-0, with a table that its client creates when it is missing, and the commands `take` and `restore`.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use ktcw_application::interface::{Application, ClientPipes};
use ktcw_application::secrets::Secrets;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::clock::{At, Clock};
use ktcw_fault::model::disk::Volume;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::injector::{Injector, Leftover, Proof, RepairScope};
use ktcw_fault::model::target::{Chosen, TargetPod};
use ktcw_fault::model::view::PodView;
use ktcw_judge::file::application::Probe;
use ktcw_judge::history::contacts::Contacts;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::pods::{Exit, Frame, PodState, Workload};
use ktcw_model::cluster_time::sleep;
use ktcw_model::mutex::lock;
use ktcw_model::spec::NodeName;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};
use tokio::task::JoinSet;

/// How long the empty server needs to start.
pub(super) const START: Duration = Duration::from_secs(20);
/// How long each of the two commands takes.
pub(super) const COMMAND: Duration = Duration::from_secs(4);
/// The table has these values before the run.
const OLD_VALUES: [u64; 3] = [1, 2, 3];

/// How the database or its commands differ from correct ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quirk {
    /// The backup has the table, but none of its rows.
    BackupIsEmpty,
    /// The backup lacks one value from before the run.
    BackupLacksAnOldValue,
    /// The backup lacks the last write that was acknowledged before it began.
    BackupLacksItsNewestValue,
    /// The backup also has the writes from the time in which it ran.
    BackupIncludesItsOwnTime,
    /// The server accepts no write after the backup.
    BackupLeavesALock,
    /// The server refuses writes while the backup runs.
    BackupBlocksWrites,
    BackupFails,
    RestoreFails,
    /// The shell does not find the program of the restore.
    RestoreHasATypo,
    RestoreDoesNothing,
    /// The restore adds its rows to an existing table, instead of refusing that.
    RestoreAppends,
    RestoreLoadsTwice,
    /// The restore brings back all writes until the loss.
    RestoreReplaysAnArchive,
    /// The server drops every tenth write after the restore.
    ForgetsAfterRestore,
    /// The server stays read-only after the restore.
    ReadOnlyAfterRestore,
    /// The table is in an `emptyDir` or on a replica without a claim, and survives the loss.
    KeepsDataElsewhere,
    /// The server starts empty, and five seconds later gets the data from a replica without a claim.
    IsRefilledByAReplica,
    /// The server loads the values from before the run at its first start, and the restore replaces them.
    LoadsSeedValues,
    /// The node cannot prove that the volume is empty.
    LossIsUnproven,
    /// The server starts only when the restore has filled its volume.
    NeedsRestoreToStart,
    /// The pod is ready as soon as it runs.
    HasNoReadinessProbe,
    /// A container exits once, five seconds after the loss.
    ExitsWhileEmpty,
    /// A container exits once, when the restore is long over.
    ExitsAfterRestore,
    HasNoClaim,
    /// A pod db-1 has a claim too, but does not run.
    HasAStoppedReplica,
}

struct State {
    table: Option<Vec<u64>>,
    backup: Vec<u64>,
    /// The values at the moment of the first loss.
    archive: Vec<u64>,
    serves_from: At,
    lost: At,
    losses: usize,
    is_restored: bool,
    is_read_only: bool,
}

#[derive(Clone)]
pub(super) struct Database {
    quirks: Vec<Quirk>,
    clock: Clock,
    state: Arc<Mutex<State>>,
}

impl Database {
    pub(super) fn new(quirks: &[Quirk]) -> Database {
        let state = State {
            table: Some(OLD_VALUES.to_vec()),
            backup: Vec::new(),
            archive: Vec::new(),
            serves_from: At::ZERO,
            lost: At::NEVER,
            losses: 0,
            is_restored: false,
            is_read_only: false,
        };
        Database { quirks: quirks.to_vec(), clock: Clock::start(), state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn has_lost_its_volume(&self) -> bool {
        self.losses() > 0
    }

    pub(super) fn losses(&self) -> usize {
        lock(&self.state).losses
    }

    fn has(&self, quirk: Quirk) -> bool {
        self.quirks.contains(&quirk)
    }

    fn serves(&self) -> bool {
        lock(&self.state).serves_from <= self.clock.now()
    }

    fn values(&self) -> Vec<u64> {
        lock(&self.state).table.clone().unwrap_or_default()
    }

    async fn take(&self) -> Result<(), Failure> {
        let mut values = self.values();
        if self.has(Quirk::BackupLacksItsNewestValue) {
            values.pop();
        }
        lock(&self.state).is_read_only = self.has(Quirk::BackupBlocksWrites);
        sleep(COMMAND).await;
        if self.has(Quirk::BackupFails) {
            return Err(Failure::application("exit status: 1"));
        }
        if self.has(Quirk::BackupIncludesItsOwnTime) {
            values = self.values();
        }
        if self.has(Quirk::BackupIsEmpty) {
            values.clear();
        }
        if self.has(Quirk::BackupLacksAnOldValue) {
            values.retain(|value| *value != OLD_VALUES[1]);
        }
        let state = &mut *lock(&self.state);
        state.backup = values;
        state.is_read_only = self.has(Quirk::BackupLeavesALock);
        Ok(())
    }

    /// Like a correct restore, it fails if the server does not answer, or has the table already.
    async fn restore(&self) -> Result<(), Failure> {
        if self.has(Quirk::RestoreHasATypo) {
            return Err(Failure::user("exit status: 127"));
        }
        if self.has(Quirk::RestoreFails) || !(self.serves() || self.has(Quirk::NeedsRestoreToStart)) {
            return Err(Failure::application("exit status: 1").with_output(b"restore --password=sesame"));
        }
        sleep(COMMAND).await;
        if self.has(Quirk::RestoreDoesNothing) {
            return Ok(());
        }
        let state = &mut *lock(&self.state);
        state.table.take_if(|_| self.has(Quirk::LoadsSeedValues));
        if state.table.is_some() && !self.has(Quirk::RestoreAppends) {
            return Err(Failure::application("exit status: 3"));
        }
        let values = if self.has(Quirk::RestoreReplaysAnArchive) { &state.archive } else { &state.backup };
        let copies = if self.has(Quirk::RestoreLoadsTwice) { 2 } else { 1 };
        state.table.get_or_insert_default().extend(values.repeat(copies));
        state.serves_from = state.serves_from.min(self.clock.now());
        state.is_restored = true;
        state.is_read_only = self.has(Quirk::ReadOnlyAfterRestore);
        Ok(())
    }

    fn lose_volume(&self) {
        let state = &mut *lock(&self.state);
        state.lost = self.clock.now();
        state.losses += 1;
        if state.losses == 1 {
            state.archive = state.table.clone().unwrap_or_default();
        }
        if !self.has(Quirk::KeepsDataElsewhere) {
            state.table = self.has(Quirk::LoadsSeedValues).then(|| OLD_VALUES.to_vec());
        }
        state.serves_from = if self.has(Quirk::NeedsRestoreToStart) { At::NEVER } else { self.clock.now().plus(START) };
    }

    /// `value` is `None` for a read.
    fn answer(&self, value: Option<u64>) -> Value {
        if !self.serves() {
            return json!({ "result": "unknown", "error": "connection refused" });
        }
        let state = &mut *lock(&self.state);
        let table = state.table.get_or_insert_default();
        let is_refill_due = state.losses > 0 && self.clock.now().since(state.serves_from) > Duration::from_secs(5);
        if self.has(Quirk::IsRefilledByAReplica) && is_refill_due && table.is_empty() {
            table.clone_from(&state.archive);
        }
        match value {
            None => return json!({ "result": "ok", "values": table }),
            Some(_) if state.is_read_only => return json!({ "result": "failed", "error": "read-only" }),
            Some(value) if value % 10 == 0 && state.is_restored && self.has(Quirk::ForgetsAfterRestore) => {}
            Some(value) => table.push(value),
        }
        json!({ "result": "ok" })
    }

    /// A process that has started before the loss keeps a dead connection, and never gets an answer again.
    async fn be_the_client(self, pipe: DuplexStream) {
        let has_started_after_loss = self.has_lost_its_volume();
        let (input, mut output) = tokio::io::split(pipe);
        let mut lines = BufReader::new(input).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            if self.has_lost_its_volume() != has_started_after_loss {
                continue;
            }
            let request: Value = serde_json::from_str(&line).expect("JSON");
            sleep(Duration::from_millis(5)).await;
            let mut answer = self.answer(request["value"].as_u64());
            answer["id"] = request["id"].clone();
            let _ = output.write_all(format!("{answer}\n").as_bytes()).await;
        }
    }

    fn pod(&self) -> PodState {
        let generation = self.losses();
        let since_loss = self.clock.now().since(lock(&self.state).lost).as_secs();
        let has_exited =
            (self.has(Quirk::ExitsWhileEmpty) && since_loss >= 5) || (self.has(Quirk::ExitsAfterRestore) && since_loss >= 35);
        PodState {
            exits: Vec::from_iter(has_exited.then(|| Exit { code: 1, ..Exit::default() })),
            name: "db-0".to_owned(),
            uid: format!("db-0-{generation}"),
            owner: Some("StatefulSet/db".to_owned()),
            node: NodeName::worker(0).to_string(),
            ready: self.serves() || self.has(Quirk::HasNoReadinessProbe),
            active: true,
            status: "Running".to_owned(),
            containers: vec![format!("container-{generation}")],
            claims: Vec::from_iter((!self.has(Quirk::HasNoClaim)).then(|| "data-db-0".to_owned())),
            ..PodState::default()
        }
    }
}

impl Injector for Database {
    fn perform<'a>(&'a self, act: &'a Act) -> BoxFuture<'a, Result<(), FaultError>> {
        if matches!(act, Act::LoseVolumes { .. }) {
            self.lose_volume();
        }
        sleep(Duration::from_millis(10)).map(Ok).boxed()
    }

    fn crashed_containers<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, Result<Vec<String>, FaultError>> {
        async { Ok(vec!["container-0".to_owned()]) }.boxed()
    }

    fn prove<'a>(&'a self, _: &'a Claim) -> BoxFuture<'a, Result<Proof, FaultError>> {
        async { Ok(Proof { held: !self.has(Quirk::LossIsUnproven), evidence: "simulated".to_owned() }) }.boxed()
    }

    fn arm<'a>(&'a self, _: &'a [Act], _: Duration) -> BoxFuture<'a, Result<(), FaultError>> {
        async { Ok(()) }.boxed()
    }

    fn disarm<'a>(&'a self, _: &'a RepairScope) -> BoxFuture<'a, Result<(), FaultError>> {
        async { Ok(()) }.boxed()
    }

    fn leftovers<'a>(&'a self, _: &'a RepairScope) -> BoxFuture<'a, Result<Vec<Leftover>, FaultError>> {
        async { Ok(Vec::new()) }.boxed()
    }

    fn alarming_logs(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>> {
        async { Ok(Vec::new()) }.boxed()
    }

    fn incarnation<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, Result<String, FaultError>> {
        async { Ok(String::new()) }.boxed()
    }
}

impl Application for Database {
    fn start_client(&self, _: &str, _: u8) -> Result<ClientPipes, Failure> {
        let (ours, its) = tokio::io::duplex(1 << 16);
        let mut process = JoinSet::new();
        process.spawn(self.clone().be_the_client(its));
        let (output, input) = tokio::io::split(ours);
        let errors = Box::pin(tokio::io::empty());
        Ok(ClientPipes { input: Box::pin(input), output: Box::pin(output), errors, process: Box::new(process) })
    }

    fn run_command<'a>(&'a self, command: &'a str, _: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        if command.starts_with("take") { self.take().boxed() } else { self.restore().boxed() }
    }

    /// The check passes if the table has every value that it is given.
    fn run_check<'a>(&'a self, _: &'a str, input: String, _: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        let values = self.values();
        let has_all = input.lines().all(|line| values.contains(&line.parse().expect("a value")));
        async move { if has_all { Ok(()) } else { Err(Failure::application("exit status: 1")) } }.boxed()
    }

    fn probe<'a>(&'a self, _: &'a Probe, _: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        let result = if self.serves() { Ok(()) } else { Err(Failure::application("connection refused")) };
        sleep(Duration::from_millis(5)).map(|()| result).boxed()
    }

    fn frame(&self) -> BoxFuture<'_, Result<Frame, Failure>> {
        let mut pods = vec![self.pod()];
        if self.has(Quirk::HasAStoppedReplica) {
            let name = "db-1".to_owned();
            let claims = vec!["data-db-1".to_owned()];
            pods.push(PodState { uid: name.clone(), name, claims, ready: false, containers: Vec::new(), ..self.pod() });
        }
        let workloads = [("StatefulSet/db".to_owned(), Workload { replicas: 1, ..Workload::default() })].into();
        async { Ok(Frame { pods, workloads, ..Frame::default() }) }.boxed()
    }

    fn pods<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Vec<PodView>, Failure>> {
        let PodState { name, uid, owner, containers, claims, .. } = self.pod();
        let pod = TargetPod { namespace: "default".to_owned(), name, uid, node: NodeName::worker(0), containers };
        let volumes = claims.into_iter().map(Volume::Claim).collect();
        let view = PodView {
            pod,
            owner,
            is_match: true,
            replica: None,
            is_static: false,
            volumes,
            container_ids: BTreeMap::new(),
            containers: Vec::new(),
        };
        async { Ok(vec![view]) }.boxed()
    }

    fn client_contacts(&self) -> Contacts {
        Contacts { application: true, ..Contacts::default() }
    }

    fn check_harm<'a>(&'a self, _: &'a Fault, _: &'a Chosen, _: Duration) -> BoxFuture<'a, Result<(), FaultError>> {
        async { Ok(()) }.boxed()
    }

    fn exit_log<'a>(&'a self, _: &'a str, _: &'a Exit) -> BoxFuture<'a, Option<Vec<String>>> {
        async { None }.boxed()
    }

    fn watch_events<'a>(&'a self, _: &'a (dyn Fn(String) + Sync)) -> BoxFuture<'a, ()> {
        std::future::pending().boxed()
    }

    fn logs(&self) -> BoxFuture<'_, BTreeMap<String, Vec<String>>> {
        async { BTreeMap::new() }.boxed()
    }

    fn secrets(&self) -> Arc<Secrets> {
        Arc::default()
    }

    fn is_connected(&self) -> BoxFuture<'_, bool> {
        async { true }.boxed()
    }

    fn fail_over(&self) -> BoxFuture<'_, ()> {
        async {}.boxed()
    }

    fn hidden_endpoints(&self) -> usize {
        0
    }

    fn steer(&self, _: Option<usize>) {}

    fn avoid(&self, _: &BTreeSet<NodeName>) -> bool {
        false
    }
}
