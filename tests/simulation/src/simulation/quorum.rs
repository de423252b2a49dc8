//! A replicated log with three replicas, each on a worker of its own. A write needs a majority, and the longest log in it wins.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;
use ktcw_application::access::pods::view_among;
use ktcw_application::interface::{Application, ClientPipes};
use ktcw_application::secrets::Secrets;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::clock::{At, Clock};
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::{Fault, Side};
use ktcw_fault::model::injector::{Injector, Leftover, Proof, RepairScope};
use ktcw_fault::model::packets::Barrier;
use ktcw_fault::model::target::Chosen;
use ktcw_fault::model::view::PodView;
use ktcw_judge::file::application::Probe;
use ktcw_judge::history::contacts::Contacts;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::pods::{Exit, Frame, Workload};
use ktcw_model::cluster_time::sleep;
use ktcw_model::spec::NodeName;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};
use tokio::task::JoinSet;

const NEVER: At = At::NEVER;
const START: Duration = Duration::from_secs(2);
const BOOT: Duration = Duration::from_secs(8);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defect {
    /// A power cut takes the last five values from a replica. One alone does no harm, because the others have them.
    FlushesLate,
    /// A replica that is cut off still answers reads.
    ReadsLocally,
    /// It takes three seconds for each read while a replica is cut off.
    ReadsSlowly,
    /// No read succeeds after a kill.
    StopsReading,
    /// The second kill since the restore loses a value.
    WearsOut,
    /// A kill of all replicas loses everything, within ten seconds of `after_restore`.
    LosesYoungData,
    /// A kill loses a value if eight clients have written.
    RacesUnderLoad,
    /// The others copy a replica that has lost its volume.
    CopiesAnEmptyReplica,
    /// The others copy a replica that was killed while it refilled its volume.
    CopiesAnIncompleteReplica,
    /// Client 2 cannot write after a kill.
    ForgetsAClient,
    ClientCrashes,
}

#[derive(Clone, Default)]
struct Replica {
    /// It has this many values of the log.
    length: usize,
    runs_from: At,
    is_paused: bool,
    is_cut_off: bool,
    restarts: i32,
}

#[derive(Default)]
struct State {
    log: Vec<u64>,
    replicas: [Replica; 3],
    kills: usize,
    created: Option<At>,
    writers: BTreeSet<u8>,
}

/// A new one is what a restore gives.
#[derive(Clone)]
pub(crate) struct Quorum {
    defects: Vec<Defect>,
    clock: Clock,
    state: Arc<Mutex<State>>,
}

pub(crate) fn pod(number: usize, worker: usize, labels: Value, status: Value) -> Pod {
    let name = format!("db-{number}");
    let owners = json!([{ "apiVersion": "v1", "kind": "StatefulSet", "name": "db", "uid": "db" }]);
    let metadata = json!({ "namespace": "default", "name": name, "uid": name, "labels": labels, "ownerReferences": owners });
    let spec = json!({ "nodeName": format!("worker-{worker}"), "volumes": [{ "persistentVolumeClaim": { "claimName": format!("data-{name}") } }] });
    serde_json::from_value(json!({ "metadata": metadata, "spec": spec, "status": status })).expect("a pod")
}

pub(crate) fn status(container: &str, restarts: i32, is_running: bool) -> Value {
    let (state, ready) = if is_running { ("running", "True") } else { ("waiting", "False") };
    let container =
        json!({ "containerID": format!("containerd://{container}"), "restartCount": restarts, "state": { state: {} } });
    json!({ "conditions": [{ "type": "Ready", "status": ready }], "containerStatuses": [container] })
}

fn number_of(node: &NodeName) -> usize {
    (0..3).position(|nth| NodeName::worker(nth) == *node).expect("a worker")
}

impl Quorum {
    pub(crate) fn new(defects: &[Defect]) -> Quorum {
        Quorum { defects: defects.to_vec(), clock: Clock::start(), state: Arc::default() }
    }

    fn has(&self, defect: Defect) -> bool {
        self.defects.contains(&defect)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("free")
    }

    pub(crate) fn all_pods(&self) -> Vec<Pod> {
        let replicas = self.state().replicas.clone();
        let now = self.clock.now();
        let of = |(number, replica): (usize, &Replica)| {
            let status = status(&format!("{number}-{}", replica.restarts), replica.restarts, replica.runs_from <= now);
            pod(number, number, json!({ "app": "db" }), status)
        };
        replicas.iter().enumerate().map(of).collect()
    }

    /// The rest of the client's answer. `value`: `None` for a read.
    fn answer(&self, client: u8, value: Option<u64>) -> Option<String> {
        let mut state = self.state();
        let now = self.clock.now();
        let State { log, replicas, writers, kills, .. } = &mut *state;
        let (mut connected, cut_off): (Vec<_>, Vec<_>) =
            replicas.iter_mut().filter(|it| it.runs_from <= now && !it.is_paused).partition(|it| !it.is_cut_off);
        if let Some(replica) = cut_off.first().filter(|_| value.is_none() && self.has(Defect::ReadsLocally)) {
            return Some(format!(r#", "values": {:?}"#, &log[..replica.length.min(log.len())]));
        }
        let is_refused = self.has(Defect::ForgetsAClient) && client == 2 || self.has(Defect::StopsReading) && value.is_none();
        if connected.len() < 2 || is_refused && *kills > 0 {
            return None;
        }
        log.truncate(connected.iter().map(|replica| replica.length).max()?);
        log.extend(value);
        connected.iter_mut().for_each(|replica| replica.length = log.len());
        writers.extend(value.map(|_| client));
        Some(if value.is_some() { String::new() } else { format!(r#", "values": {log:?}"#) })
    }

    async fn be_the_client(self, client: u8, pipe: DuplexStream) {
        let (input, mut output) = tokio::io::split(pipe);
        let mut lines = BufReader::new(input).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            if self.has(Defect::ClientCrashes) {
                return;
            }
            let request: Value = serde_json::from_str(&line).expect("JSON");
            let result =
                self.answer(client, request["value"].as_u64()).map_or(r#""unknown""#.to_owned(), |rest| format!(r#""ok"{rest}"#));
            let is_partitioned = self.state().replicas.iter().any(|replica| replica.is_cut_off);
            let is_slow = self.has(Defect::ReadsSlowly) && request["op"] == "read" && is_partitioned;
            sleep(Duration::from_millis(if is_slow { 3000 } else { 5 })).await;
            let _ = output.write_all(format!("{{\"id\": {}, \"result\": {result}}}\n", request["id"]).as_bytes()).await;
        }
    }

    fn apply(&self, act: &Act, number: usize) -> Result<(), String> {
        let mut state = self.state();
        let now = self.clock.now();
        let State { log, replicas, kills, created, writers } = &mut *state;
        let replica = &mut replicas[number];
        match act {
            Act::PowerOn { .. } => replica.runs_from = replica.runs_from.min(now.plus(BOOT)),
            Act::RemountVolumes { .. } => replica.runs_from = replica.runs_from.min(now.plus(START)),
            _ if replica.runs_from > now.plus(START) => return Err("no route to host".to_owned()),
            Act::ShutDown { .. } => {
                *replica =
                    Replica { length: replica.length, runs_from: NEVER, restarts: replica.restarts + 1, ..Replica::default() }
            }
            Act::CutPower { .. } | Act::CrashVolumes { .. } | Act::RecoverDisk { .. } => {
                let runs_from = if matches!(act, Act::RecoverDisk { .. }) { now.plus(BOOT) } else { NEVER };
                let length = replica.length.saturating_sub(if self.has(Defect::FlushesLate) { 5 } else { 0 });
                *replica = Replica { length, runs_from, restarts: replica.restarts + 1, ..Replica::default() };
            }
            Act::KillPod { .. } | Act::PausePod { .. } if replica.runs_from > now => return Err("no container".to_owned()),
            Act::KillPod { .. } | Act::DeletePod { .. } | Act::ForceDeletePod { .. } => {
                (replica.runs_from, replica.restarts, *kills) = (now.plus(START), replica.restarts + 1, *kills + 1);
                if self.has(Defect::WearsOut) && *kills == 2 || self.has(Defect::RacesUnderLoad) && writers.len() >= 8 {
                    log.pop();
                }
                let is_young = created.is_some_and(|created| now.since(created).as_secs() < 10);
                if self.has(Defect::LosesYoungData) && is_young && replicas.iter().all(|replica| replica.runs_from > now) {
                    log.clear();
                }
            }
            // A healthy replica serves only when it has copied what it had before.
            Act::LoseVolumes { kill_after_ms, .. } => {
                replica.runs_from = now.plus(START);
                replica.restarts += 1;
                replica.is_paused = false;
                if self.has(Defect::CopiesAnEmptyReplica)
                    || self.has(Defect::CopiesAnIncompleteReplica) && kill_after_ms.is_some()
                {
                    log.clear();
                }
            }
            Act::PausePod { .. } => replica.is_paused = true,
            Act::ContinuePod { .. } => replica.is_paused = false,
            Act::Partition(Barrier { from: Side::Peers, .. }) => replica.is_cut_off = true,
            Act::Reconnect { from: Side::Peers, .. } => replica.is_cut_off = false,
            _without_effect_on_the_log => {}
        }
        Ok(())
    }
}

impl Injector for Quorum {
    fn perform<'a>(&'a self, act: &'a Act) -> BoxFuture<'a, Result<(), FaultError>> {
        let done = act.nodes().into_iter().try_for_each(|node| self.apply(act, number_of(node)));
        sleep(Duration::from_millis(10)).map(move |()| done.map_err(|reason| FaultError::ours(reason).performing(act))).boxed()
    }
    fn crashed_containers<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Vec<String>, FaultError>> {
        let container = format!("{}-{}", number_of(node), self.state().replicas[number_of(node)].restarts - 1);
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
    /// Like the real one, it waits for nodes that boot.
    fn leftovers<'a>(&'a self, _: &'a RepairScope) -> BoxFuture<'a, Result<Vec<Leftover>, FaultError>> {
        let last_start = self.state().replicas.iter().map(|replica| replica.runs_from).max().unwrap_or_default();
        sleep(last_start.since(self.clock.now()).min(BOOT)).map(|()| Ok(Vec::new())).boxed()
    }
    fn alarming_logs(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>> {
        async { Ok(Vec::new()) }.boxed()
    }
    fn incarnation<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, Result<String, FaultError>> {
        async { Ok(String::new()) }.boxed()
    }
}

impl Application for Quorum {
    fn probe<'a>(&'a self, _: &'a Probe, _: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        async { Ok(()) }.boxed()
    }
    fn start_client(&self, _: &str, number: u8) -> Result<ClientPipes, Failure> {
        let (ours, its) = tokio::io::duplex(1 << 16);
        let mut process = JoinSet::new();
        process.spawn(self.clone().be_the_client(number, its));
        let (output, input) = tokio::io::split(ours);
        Ok(ClientPipes {
            input: Box::pin(input),
            output: Box::pin(output),
            errors: Box::pin(tokio::io::empty()),
            process: Box::new(process),
        })
    }
    /// `create` makes the data young. Other commands do nothing.
    fn run_command<'a>(&'a self, command: &'a str, _: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        let repeated = command == "create" && self.state().created.replace(self.clock.now()).is_some();
        sleep(Duration::from_millis(10)).map(move |()| if repeated { Err(Failure::user("it exists")) } else { Ok(()) }).boxed()
    }
    /// `compare` passes if the log has all acknowledged values, `reject` never does, and other commands crash.
    fn run_check<'a>(&'a self, command: &'a str, input: String, _: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        let log: String = self.state().log.iter().map(|value| format!("{value}\n")).collect();
        let result = match command {
            "compare" if input == log && !log.is_empty() => Ok(()),
            "compare" | "reject" => Err(Failure::application("exit status: 1")),
            _ => Err(Failure::user("signal: 11 (SIGSEGV)")),
        };
        sleep(Duration::from_secs(2)).map(|()| result).boxed()
    }
    fn frame(&self) -> BoxFuture<'_, Result<Frame, Failure>> {
        let workloads = [("StatefulSet/db".to_owned(), Workload { replicas: 3, ..Workload::default() })].into();
        let pods = self.all_pods().iter().map(ktcw_application::access::pods::state).collect();
        async { Ok(Frame { pods, workloads, ..Frame::default() }) }.boxed()
    }
    fn pods<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Vec<PodView>, Failure>> {
        let pods = self.all_pods();
        let views = pods.iter().filter_map(|pod| view_among(pod, &pods.iter().collect::<Vec<_>>())).collect();
        async { Ok(views) }.boxed()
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
    fn secrets(&self) -> Arc<Secrets> {
        Arc::default()
    }
    fn client_contacts(&self) -> Contacts {
        Contacts { application: true, ..Contacts::default() }
    }
    fn hidden_endpoints(&self) -> usize {
        0
    }
    fn steer(&self, _: Option<usize>) {}
    fn avoid(&self, _: &BTreeSet<NodeName>) -> bool {
        false
    }
}
