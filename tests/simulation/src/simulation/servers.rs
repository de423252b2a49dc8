//! Servers behind a URL, of which only one has the client's data. Pod `db-N` runs on `worker-N`.

use super::quorum::{pod, status};
use super::{options_for, run_on};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;
use ktcw_application::access::pods::{state, view_among};
use ktcw_application::interface::{Application, ClientPipes};
use ktcw_application::secrets::Secrets;
use ktcw_drill::run::options::Options;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::clock::{At, Clock};
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::injector::{Injector, Leftover, Proof, RepairScope};
use ktcw_fault::model::target::Chosen;
use ktcw_fault::model::view::PodView;
use ktcw_judge::file::application::Probe;
use ktcw_judge::file::catalogue::parse;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::references::SecretKey;
use ktcw_judge::history::contacts::Contacts;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::pods::{Exit, Frame, Workload};
use ktcw_judge::report::Report;
use ktcw_model::cluster_time::{Instant, sleep};
use ktcw_model::mutex::lock;
use ktcw_model::spec::NodeName;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};
use tokio::task::JoinSet;

const NEVER: At = At::NEVER;
const START: Duration = Duration::from_secs(2);
/// The number of the pod that has the data. It is not the first, which a guess would choose.
const HOLDER: usize = 1;
const LONG_READ: Duration = Duration::from_secs(30);
pub(super) const OLD_PASSWORD: &str = "old-sesame";
pub(super) const NEW_PASSWORD: &str = "new-sesame";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topology {
    /// The URL leads to db-0, which has no claim and passes everything on. There is no db-2.
    Proxy,
    /// Each pod has a claim, accepts writes, and forwards them.
    Brokers,
    /// Each pod has a claim and is behind the URL, but only the holder accepts writes.
    Primary,
    /// No pod has a claim, and the URL leads to db-0 and db-1.
    NoClaims,
    /// Like `NoClaims`, but db-2, which the client never reaches, has a claim.
    UnrelatedClaim,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quirk {
    /// A power cut of the holder takes its last five values.
    FlushesLate,
    /// db-2 comes back as an empty cluster of its own.
    ReturnsAlone,
    /// After a restart of any pod, the values of a read keep arriving for 30 s.
    ReadsTrickle,
    /// After a restart of any pod, no read gets an answer.
    ReadsHang,
    /// The client names db-2 as a standby, until the command `promote` or `vanish`.
    HasStandby,
    /// That standby has every value that was ever written.
    StandbyForgetsNothing,
    /// A power cut of the holder stores its first value once more.
    ReplaysItsLog,
}

/// Decides whether the holder has lost a value by now.
pub(super) type Forgets = fn(&Stored) -> bool;

/// A value that the holder has stored.
pub(super) struct Stored {
    pub value: u64,
    /// The seconds since it was written.
    pub age: f64,
    /// The seconds from each fault so far to the write. They are negative if the write came first.
    offsets: Vec<f64>,
}

impl Stored {
    /// Whether it was written within these seconds of any fault.
    pub(super) fn is_within(&self, seconds: Range<f64>) -> bool {
        self.offsets.iter().any(|offset| seconds.contains(offset))
    }

    /// Whether it was written within these seconds of the fault with this number, from 0.
    pub(super) fn is_near(&self, fault: usize, seconds: Range<f64>) -> bool {
        self.offsets.get(fault).is_some_and(|offset| seconds.contains(offset))
    }
}

#[derive(Clone, Copy, Default)]
struct Server {
    runs_from: At,
    restarts: i32,
}

struct State {
    servers: [Server; 3],
    values: Vec<u64>,
    /// When each value was written, even if it is lost.
    written: BTreeMap<u64, At>,
    /// When a fault has hit the holder.
    faults: Vec<At>,
    input_of_check: String,
    /// The password that the servers ask of a new connection.
    password: &'static str,
    /// The password in the Secret, and the one that the run has last read from it.
    secret: &'static str,
    loaded_secret: &'static str,
    commands: Vec<String>,
    steered_to: Option<usize>,
    /// Counts the connections, which kube-proxy spreads over the endpoints.
    connections: usize,
    last_sent: BTreeMap<usize, Instant>,
    acts: Vec<Act>,
}

/// One process of the client. Like a pool, it keeps its connection until a request fails.
struct Process {
    password: &'static str,
    connection: Option<usize>,
}

#[derive(Clone)]
pub(super) struct Servers {
    topology: Topology,
    quirks: Vec<Quirk>,
    forgets: Option<Forgets>,
    clock: Clock,
    state: Arc<Mutex<State>>,
}

/// A drill with a client like that of `drill new`. `keys`: its schedule, and more keys such as `client.settle`.
pub(super) fn drill(keys: &str) -> Drill {
    let client = "client.command = 'client'\nclient.url = 'db://:${secret:db/password}@db'\nclient.recover = '20 s'";
    parse(&format!("name = 'db'\nload.interval_ms = 100\n{client}\n{keys}")).expect("a valid drill")
}

impl Servers {
    pub(super) fn new(topology: Topology, quirks: &[Quirk]) -> Servers {
        let state = State {
            servers: Default::default(),
            values: Vec::new(),
            written: BTreeMap::new(),
            faults: Vec::new(),
            input_of_check: String::new(),
            password: OLD_PASSWORD,
            secret: OLD_PASSWORD,
            loaded_secret: OLD_PASSWORD,
            commands: Vec::new(),
            steered_to: None,
            connections: 0,
            last_sent: BTreeMap::new(),
            acts: Vec::new(),
        };
        Servers { topology, quirks: quirks.to_vec(), forgets: None, clock: Clock::start(), state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn forgetting(self, forgets: Forgets) -> Servers {
        Servers { forgets: Some(forgets), ..self }
    }

    pub(super) fn input_of_check(&self) -> String {
        lock(&self.state).input_of_check.clone()
    }

    pub(super) async fn run(&self, drill: &Drill) -> Report {
        run_on(self, drill, &Options { seed: drill.seed.unwrap_or(1), ..options_for(self) }).await
    }

    pub(super) fn acts(&self) -> Vec<Act> {
        lock(&self.state).acts.clone()
    }

    pub(super) fn all_pods(&self) -> Vec<Pod> {
        let count = if self.topology == Topology::Proxy { 2 } else { 3 };
        let servers = lock(&self.state).servers;
        (0..count).map(|number| self.pod(number, servers[number])).collect()
    }

    fn pod(&self, number: usize, Server { runs_from, restarts }: Server) -> Pod {
        let is_proxy = self.topology == Topology::Proxy && number != HOLDER;
        let labels = json!({ "app": if is_proxy { "front" } else { "db" } });
        let mut pod =
            pod(number, number, labels, status(&format!("{number}-{restarts}"), restarts, runs_from <= self.clock.now()));
        let is_beside_claim = self.topology == Topology::UnrelatedClaim && number != 2;
        if is_proxy || is_beside_claim || self.topology == Topology::NoClaims {
            pod.spec.as_mut().expect("a specification").volumes = None;
        }
        pod
    }

    fn has(&self, quirk: Quirk) -> bool {
        self.quirks.contains(&quirk)
    }

    fn endpoints(&self, state: &State) -> Vec<usize> {
        let behind_url = match self.topology {
            Topology::Proxy => 0..1,
            Topology::NoClaims | Topology::UnrelatedClaim => 0..2,
            Topology::Brokers | Topology::Primary => 0..3,
        };
        behind_url.filter(|number| state.servers[*number].runs_from <= self.clock.now()).collect()
    }

    fn connect(&self, state: &mut State, process: &Process) -> Result<usize, String> {
        if process.password != state.password {
            return Err(format!("wrong password {}", process.password));
        }
        state.connections += 1;
        // A broker's clients are lucky, and so never meet db-2 by chance.
        let turn = state.steered_to.unwrap_or(if self.topology == Topology::Brokers { 0 } else { state.connections });
        let endpoints = self.endpoints(state);
        turn.checked_rem(endpoints.len()).map(|nth| endpoints[nth]).ok_or_else(|| "connection refused".to_owned())
    }

    /// The keys of a successful answer. `value`: `None` for a read.
    fn serve(&self, process: &mut Process, value: Option<u64>) -> Result<Value, String> {
        let state = &mut *lock(&self.state);
        let server = process.connection.take().map_or_else(|| self.connect(state, process), Ok)?;
        state.last_sent.insert(server, Instant::now());
        if [server, HOLDER].iter().any(|number| state.servers[*number].runs_from > self.clock.now()) {
            return Err("connection reset".to_owned());
        }
        if value.is_some() && self.topology == Topology::Primary && server != HOLDER {
            return Err("read-only".to_owned());
        }
        process.connection = Some(server);
        state.values.extend(value);
        if let Some(value) = value {
            state.written.insert(value, self.clock.now());
            return Ok(json!({}));
        }
        self.forget(state);
        Ok(self.read(state, server))
    }

    fn forget(&self, State { values, written, faults, .. }: &mut State) {
        let Some(forgets) = self.forgets else { return };
        values.retain(|&value| {
            let at = written[&value];
            let offsets = faults.iter().map(|fault| at.seconds() - fault.seconds()).collect();
            !forgets(&Stored { value, age: self.clock.now().since(at).as_secs_f64(), offsets })
        });
    }

    fn read(&self, state: &State, server: usize) -> Value {
        let is_alone = self.has(Quirk::ReturnsAlone) && server == 2 && state.servers[2].restarts > 0;
        let mut answer = json!({ "replicas": { "leader": if is_alone { &[][..] } else { &state.values } } });
        if state.commands.iter().any(|command| command == "promote") {
            answer["promoted"] = json!(["db-2"]);
        } else if self.has(Quirk::HasStandby) && state.commands.is_empty() {
            let all: Vec<u64> = state.written.keys().copied().collect();
            answer["replicas"]["db-2"] = json!(if self.has(Quirk::StandbyForgetsNothing) { &all } else { &state.values });
        }
        answer
    }

    async fn answer(&self, process: &mut Process, request: &Value) -> Value {
        let has_restarted = lock(&self.state).servers.iter().any(|server| server.restarts > 0);
        if let Some(timeout) = request["timeout"].as_f64().map(Duration::from_secs_f64).filter(|_| has_restarted) {
            let trickles = self.has(Quirk::ReadsTrickle);
            if self.has(Quirk::ReadsHang) || trickles && timeout < LONG_READ {
                sleep(timeout).await;
                return json!({ "result": "unknown", "error": "timed out", "still_arriving": trickles });
            } else if trickles {
                sleep(LONG_READ).await;
            }
        }
        sleep(Duration::from_millis(5)).await;
        match self.serve(process, request["value"].as_u64()) {
            Ok(mut answer) => {
                answer["result"] = "ok".into();
                answer
            }
            Err(error) => json!({ "result": "unknown", "error": error }),
        }
    }

    async fn be_the_client(self, mut process: Process, pipe: DuplexStream) {
        let (input, mut output) = tokio::io::split(pipe);
        let mut lines = BufReader::new(input).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let request: Value = serde_json::from_str(&line).expect("JSON");
            let mut answer = self.answer(&mut process, &request).await;
            answer["id"] = request["id"].clone();
            let _ = output.write_all(format!("{answer}\n").as_bytes()).await;
        }
    }

    fn apply(&self, act: &Act, number: usize) {
        let State { servers, values, faults, .. } = &mut *lock(&self.state);
        if number == HOLDER && matches!(act, Act::CrashVolumes { .. } | Act::KillPod { .. } | Act::PausePod { .. }) {
            faults.push(self.clock.now());
        }
        let server = &mut servers[number];
        let soon = self.clock.now().plus(START);
        match act {
            Act::CutPower { .. } | Act::CrashVolumes { .. } => {
                *server = Server { runs_from: NEVER, restarts: server.restarts + 1 };
                if number == HOLDER && self.has(Quirk::FlushesLate) {
                    values.truncate(values.len() - 5);
                }
                if number == HOLDER && self.has(Quirk::ReplaysItsLog) {
                    values.push(values[0]);
                }
            }
            Act::KillPod { .. } => *server = Server { runs_from: soon, restarts: server.restarts + 1 },
            Act::PowerOn { .. } | Act::RemountVolumes { .. } => server.runs_from = server.runs_from.min(soon),
            _without_effect_on_the_servers => {}
        }
    }
}

fn number_of(node: &NodeName) -> usize {
    (0..3).position(|nth| NodeName::worker(nth) == *node).expect("a worker")
}

impl Injector for Servers {
    fn perform<'a>(&'a self, act: &'a Act) -> BoxFuture<'a, Result<(), FaultError>> {
        lock(&self.state).acts.push(act.clone());
        act.nodes().into_iter().for_each(|node| self.apply(act, number_of(node)));
        sleep(Duration::from_millis(10)).map(Ok).boxed()
    }

    fn crashed_containers<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Vec<String>, FaultError>> {
        let container = format!("{}-{}", number_of(node), lock(&self.state).servers[number_of(node)].restarts - 1);
        async { Ok(vec![container]) }.boxed()
    }

    fn prove<'a>(&'a self, _: &'a Claim) -> BoxFuture<'a, Result<Proof, FaultError>> {
        async { Ok(Proof { held: true, evidence: "simulated".to_owned() }) }.boxed()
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

impl Application for Servers {
    fn start_client(&self, _: &str, _: u8) -> Result<ClientPipes, Failure> {
        let (ours, its) = tokio::io::duplex(1 << 16);
        let mut process = JoinSet::new();
        process.spawn(self.clone().be_the_client(Process { password: lock(&self.state).loaded_secret, connection: None }, its));
        let (output, input) = tokio::io::split(ours);
        Ok(ClientPipes {
            input: Box::pin(input),
            output: Box::pin(output),
            errors: Box::pin(tokio::io::empty()),
            process: Box::new(process),
        })
    }

    /// `upgrade` changes only the Secret, and `rotate` the servers' password too.
    fn run_command<'a>(&'a self, command: &'a str, _: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        let state = &mut *lock(&self.state);
        state.commands.push(command.to_owned());
        if command == "rotate" {
            state.password = NEW_PASSWORD;
        }
        if ["rotate", "upgrade"].contains(&command) {
            state.secret = NEW_PASSWORD;
        }
        sleep(Duration::from_millis(10)).map(Ok).boxed()
    }

    fn reload_secrets(&self) -> BoxFuture<'_, Vec<SecretKey>> {
        let state = &mut *lock(&self.state);
        let has_changed = std::mem::replace(&mut state.loaded_secret, state.secret) != state.secret;
        let changed = Vec::from_iter(has_changed.then(|| SecretKey { secret: "db".to_owned(), key: "password".to_owned() }));
        async { changed }.boxed()
    }

    fn secrets(&self) -> Arc<Secrets> {
        let known = [OLD_PASSWORD, lock(&self.state).loaded_secret].map(|password| password.as_bytes().to_vec());
        Arc::new(Secrets::default().and_values(&known))
    }

    fn url_endpoints(&self) -> Vec<String> {
        self.endpoints(&lock(&self.state)).iter().map(|number| format!("db-{number}")).collect()
    }

    fn steer(&self, endpoint: Option<usize>) {
        lock(&self.state).steered_to = endpoint;
    }

    /// The port of an address is the number of its pod.
    fn servers_since(&self, time: Instant) -> BTreeSet<SocketAddr> {
        let address = |number: usize| SocketAddr::from(([10, 0, 0, 1], u16::try_from(number).expect("a small number")));
        lock(&self.state).last_sent.iter().filter(|(_, sent)| **sent > time).map(|(number, _)| address(*number)).collect()
    }

    fn pods_at(&self, server: SocketAddr) -> BoxFuture<'_, Vec<String>> {
        async move { vec![format!("db-{}", server.port())] }.boxed()
    }

    fn frame(&self) -> BoxFuture<'_, Result<Frame, Failure>> {
        let pods: Vec<_> = self.all_pods().iter().map(state).collect();
        let workloads = [("StatefulSet/db".to_owned(), Workload { replicas: pods.len(), ..Workload::default() })].into();
        async { Ok(Frame { pods, workloads, ..Frame::default() }) }.boxed()
    }

    /// `selector`: empty, or `app=NAME`.
    fn pods<'a>(&'a self, selector: &'a str) -> BoxFuture<'a, Result<Vec<PodView>, Failure>> {
        let pods = self.all_pods();
        let has_label =
            |pod: &&Pod| pod.metadata.labels.iter().flatten().any(|(key, value)| selector == format!("{key}={value}"));
        let matching: Vec<&Pod> = pods.iter().filter(|pod| selector.is_empty() || has_label(pod)).collect();
        let views = pods.iter().filter_map(|pod| view_among(pod, &matching)).collect();
        async { Ok(views) }.boxed()
    }

    fn client_contacts(&self) -> Contacts {
        Contacts { application: true, ..Contacts::default() }
    }

    fn probe<'a>(&'a self, _: &'a Probe, _: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        async { Ok(()) }.boxed()
    }

    fn run_check<'a>(&'a self, _: &'a str, input: String, _: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        lock(&self.state).input_of_check = input;
        async { Ok(()) }.boxed()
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

    fn is_connected(&self) -> BoxFuture<'_, bool> {
        async { true }.boxed()
    }

    fn fail_over(&self) -> BoxFuture<'_, ()> {
        async {}.boxed()
    }

    fn hidden_endpoints(&self) -> usize {
        0
    }

    fn avoid(&self, _: &BTreeSet<NodeName>) -> bool {
        false
    }
}
