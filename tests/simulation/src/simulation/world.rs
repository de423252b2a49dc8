//! A database with the replicas db-0 and db-1, its nodes, Kubernetes' view of them, and the way to it. The faults hit db-1.

mod owners;

pub(crate) use super::traits::Trait;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use ktcw_application::interface::{Application, ClientPipes, OnLostRequest};
use ktcw_application::secrets::Secrets;
use ktcw_drill::workload::host::Contention;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::clock::{At, Clock, Gap};
use ktcw_fault::model::disk::{Storage, Volume};
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::injector::{Injector, Leftover, Proof, RepairScope};
use ktcw_fault::model::sample::{DiskSample, PodFile, SampleRequest, Usage};
use ktcw_fault::model::target::{Chosen, TargetPod};
use ktcw_fault::model::view::{ContainerView, PodView};
use ktcw_judge::file::application::Probe;
use ktcw_judge::history::contacts::Contacts;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::log::LogLine;
use ktcw_judge::history::pods::{Exit, Frame, PodState};
use ktcw_model::cluster_time::sleep;
use ktcw_model::spec::NodeName;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

const NEVER: At = At::NEVER;

#[derive(Clone)]
pub(crate) struct World {
    traits: &'static [Trait],
    clock: Clock,
    state: Arc<Mutex<State>>,
}

/// The volume disk of db-1.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disk {
    Works,
    Stalled,
    Slow,
    Failing,
    Full,
}

struct State {
    disk: Disk,
    /// The values that db-1 has acknowledged, but that its disk lacks.
    unflushed: Vec<u64>,
    is_read_only: bool,
    has_delayed_writeback: bool,
    random: SmallRng,
    noise: f64,
    /// When each container of db-1 runs.
    lives: Vec<Gap>,
    /// How often db-1 was deleted, and the number of its lives until the last time.
    deletions: (usize, usize),
    /// The API shows db-1 as it was at the start of this period.
    unreported: Gap,
    is_paused: bool,
    is_off: bool,
    /// The container that the current crash has killed.
    crashed: Option<String>,
    /// When the user's command has run.
    command: At,
    /// When the client has last read.
    last_read: At,
    restored: At,
    back_off: Duration,
    has_short_back_off: bool,
    /// How often a fault has stopped db-1.
    stops: usize,
    first_fault: At,
    hiccup: At,
    controller_crash: At,
    proofs: usize,
    /// The replica that a new connection through a sticky Service reaches.
    steered_to: usize,
    /// Each with the time of its write.
    values: Vec<(u64, At)>,
}

impl World {
    pub(crate) fn new(traits: &'static [Trait], seed: u64) -> World {
        let mut random = SmallRng::seed_from_u64(seed);
        let has = |it| traits.contains(&it);
        let mut lives = vec![Gap { from: At::ZERO, to: if has(Trait::AlreadyBroken) { At::ZERO } else { NEVER } }];
        if has(Trait::InBackOff) {
            lives.insert(0, Gap { from: At::ZERO, to: At::ZERO });
        }
        let state = State {
            noise: if has(Trait::Noisy) { random.random_range(0.01..0.04) } else { 0.0 },
            disk: Disk::Works,
            unflushed: Vec::new(),
            is_read_only: false,
            has_delayed_writeback: false,
            random,
            lives,
            deletions: (0, 0),
            unreported: Gap { from: NEVER, to: NEVER },
            is_paused: false,
            is_off: false,
            crashed: None,
            command: NEVER,
            last_read: NEVER,
            restored: NEVER,
            back_off: Duration::from_secs(if has(Trait::InBackOff) { 20 } else { 0 }),
            has_short_back_off: false,
            stops: 0,
            first_fault: NEVER,
            hiccup: NEVER,
            controller_crash: NEVER,
            proofs: 0,
            steered_to: 0,
            values: Vec::new(),
        };
        World { traits, clock: Clock::start(), state: Arc::new(Mutex::new(state)) }
    }

    pub(crate) fn contention(&self) -> Contention {
        let waiting_percent = if self.has(Trait::HostIsStarved) { 60 } else { 0 };
        let percents = if self.has(Trait::WorkersAreBusy) { (75, 75) } else { (waiting_percent, 0) };
        Arc::new(move || percents)
    }

    fn has(&self, it: Trait) -> bool {
        self.traits.contains(&it)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("free")
    }

    /// Whether the world has a defect, and the first fault has set it off.
    fn suffers(&self, state: &State, defect: Trait) -> bool {
        self.has(defect) && self.clock.now() >= state.first_fault
    }

    fn node_of_replica(&self) -> NodeName {
        NodeName::worker(u8::from(!self.has(Trait::SameNode)))
    }

    fn replica_serves(&self, state: &State) -> bool {
        let now = self.clock.now();
        let has_died = self.has(Trait::DiesByItself) && now.seconds() > 20.0;
        !state.is_paused && !has_died && state.lives.iter().any(|life| (life.from..life.to).contains(&now))
    }

    fn stop_replica(&self, state: &mut State) {
        let now = self.clock.now();
        state.lives.retain(|life| life.from <= now);
        state.lives.iter_mut().for_each(|life| life.to = life.to.min(now));
        state.is_paused = false;
        state.unreported = Gap { from: now.minus(Duration::from_millis(1)), to: now.plus(Duration::from_secs(1)) };
        state.stops += 1;
        if self.has(Trait::LosesWrites) || self.has(Trait::LosesWritesTheSecondTime) && state.stops == 2 {
            state.values.truncate(state.values.len() - 2);
        }
    }

    fn start_replica(&self, state: &mut State, delay: Duration) {
        let startup = if self.has(Trait::SlowStart) || self.has(Trait::SlowTheSecondTime) && state.stops == 2 {
            9.0
        } else {
            state.random.random_range(1.0..2.0)
        };
        let from = self.clock.now().plus(delay + Duration::from_secs_f64(startup));
        let crashing = |life_ms: u64, pause_ms: u64| {
            let start = move |nth| from.plus(Duration::from_millis((life_ms + pause_ms) * nth));
            (0..300_000 / (life_ms + pause_ms))
                .map(move |nth| Gap { from: start(nth), to: start(nth).plus(Duration::from_millis(life_ms)) })
        };
        match self.traits {
            _ if self.has(Trait::NeverStarts) || self.has(Trait::NeverReplaced) => {}
            _ if self.has(Trait::DiesTheThirdTime) && state.stops == 3 => {}
            _ if self.has(Trait::CrashLoop) => state.lives.extend(crashing(5000, 10_000)),
            _ if self.has(Trait::CrashesUnseen) => state.lives.extend(crashing(5000, 0)),
            _ if self.has(Trait::CrashesTheSecondTime) && state.stops == 2 => state.lives.extend(crashing(600, 0)),
            _ => state.lives.push(Gap { from, to: NEVER }),
        }
    }

    fn cut_power(&self, state: &mut State) {
        self.stop_replica(state);
        state.values.retain(|(value, _)| !state.unflushed.contains(value));
        (state.is_off, state.unreported.to, state.disk) = (true, NEVER, Disk::Works);
    }

    fn power_on(&self, state: &mut State) {
        let boot = Duration::from_secs(if self.has(Trait::BootsSlowly) { 40 } else { 4 });
        (state.is_off, state.unreported.to) = (false, self.clock.now().plus(boot));
        self.start_replica(state, boot);
    }

    pub(crate) fn has_settings_of_a_run(&self) -> bool {
        let state = self.state();
        state.has_delayed_writeback || state.has_short_back_off
    }

    /// Whether an attempt fails although the replicas that it needs are up.
    fn fails_by_chance(&self, state: &mut State) -> bool {
        let rate = match () {
            () if self.suffers(state, Trait::FailsOneInFive) => 0.2,
            () if self.has(Trait::FlakyTheSecondTime) && state.stops == 2 => 0.5,
            () => state.noise,
        };
        let is_hiccup = self.clock.now() >= state.hiccup;
        state.hiccup = if is_hiccup { NEVER } else { state.hiccup };
        is_hiccup || state.random.random_bool(rate)
    }

    fn is_disconnected(&self) -> bool {
        self.clock.now() >= self.state().controller_crash
    }

    fn apply(&self, act: &Act) -> Result<(), String> {
        let mut state = self.state();
        let now = self.clock.now();
        let state = &mut *state;
        if let Act::DelayWriteback { .. } | Act::ResetWriteback { .. } = act {
            state.has_delayed_writeback = matches!(act, Act::DelayWriteback { .. });
            return Ok(());
        }
        if let Act::ShortenBackOff { .. } | Act::RestoreBackOff { .. } = act {
            (state.has_short_back_off, state.back_off) = (matches!(act, Act::ShortenBackOff { .. }), Duration::ZERO);
            return Ok(());
        }
        if state.first_fault == NEVER && !matches!(act, Act::ResetBackOff { .. }) {
            state.first_fault = now;
            let mut soon = |is_due, least: f64| {
                if is_due { now.plus(Duration::from_secs_f64(state.random.random_range(least..12.0))) } else { NEVER }
            };
            (state.hiccup, state.controller_crash) =
                (soon(self.has(Trait::OneHiccup), 4.0), soon(self.has(Trait::ControllerCrashes), 0.0));
        }
        if self.has(Trait::FaultHasNoEffect) || !act.nodes().contains(&&self.node_of_replica()) {
            return Ok(());
        }
        match act {
            Act::KillPod { .. } => {
                self.stop_replica(state);
                self.start_replica(state, state.back_off);
                state.back_off += Duration::from_secs(if state.has_short_back_off { 0 } else { 10 });
            }
            Act::DeletePod { .. } | Act::ForceDeletePod { .. } | Act::RestartWorkloads { .. } => {
                self.stop_replica(state);
                (state.deletions, state.unreported.to) = ((state.deletions.0 + 1, state.lives.len()), now);
                self.start_replica(state, Duration::ZERO);
            }
            Act::LoseVolumes { delete_claim, .. } => {
                self.stop_replica(state);
                if *delete_claim {
                    (state.deletions, state.unreported.to) = ((state.deletions.0 + 1, state.lives.len()), now);
                }
                if *delete_claim || !self.has(Trait::NeedsANewClaim) {
                    self.start_replica(state, Duration::from_secs(1));
                }
            }
            Act::CutPower { .. } | Act::ShutDown { .. } => self.cut_power(state),
            Act::CrashVolumes { .. } => {
                self.cut_power(state);
                (state.is_off, state.crashed) = (false, Some(format!("life-{}", state.lives.len())));
            }
            Act::RemountVolumes { .. } if state.crashed.take().is_some() => {
                state.unreported.to = now.plus(Duration::from_secs(1));
                self.start_replica(state, Duration::from_secs(1));
            }
            Act::StallDisk { .. } if state.is_off => return Err("no route to host".to_owned()),
            Act::StallDisk { .. } => state.disk = Disk::Stalled,
            Act::SlowDisk { .. } => state.disk = Disk::Slow,
            Act::FailDisk { .. } => state.disk = Disk::Failing,
            Act::FillDisk { .. } => state.disk = Disk::Full,
            Act::ReleaseDisk { .. } | Act::FreeDisk { .. } => (state.disk, state.unflushed) = (Disk::Works, Vec::new()),
            Act::RecoverDisk { .. } => {
                self.cut_power(state);
                self.power_on(state);
            }
            Act::PowerOn { .. } | Act::Reconnect { .. } if self.has(Trait::RepairFails) => {
                return Err("libvirt does not answer".to_owned());
            }
            Act::PowerOn { .. } if state.is_off => self.power_on(state),
            Act::PausePod { .. } => state.is_paused = true,
            Act::ContinuePod { .. } | Act::Reconnect { .. } if state.is_off => return Err("no route to host".to_owned()),
            Act::ContinuePod { .. } => state.is_paused = false,
            Act::ResetBackOff { .. } => state.back_off = Duration::ZERO,
            _without_effect_on_the_replica => {}
        }
        Ok(())
    }

    fn pod_states(&self) -> Vec<PodState> {
        let state = self.state();
        let now = self.clock.now();
        let is_stale = now >= state.unreported.from && (now < state.unreported.to || self.has(Trait::KubeletIsSilent));
        let reported = if is_stale { state.unreported.from } else { now };
        let begun = state.lives.iter().filter(|life| life.from <= reported).count();
        let ready = state.lives.iter().any(|life| (life.from..life.to).contains(&reported));
        let pod = |name: &str, node: NodeName, containers: Vec<String>| PodState {
            name: name.to_owned(),
            uid: name.to_owned(),
            owner: Some("StatefulSet/db".to_owned()),
            node: node.to_string(),
            ready: !containers.is_empty(),
            active: true,
            status: if containers.is_empty() { "CrashLoopBackOff" } else { "Running" }.to_owned(),
            containers,
            claims: Vec::from_iter((!self.has(Trait::UsesEmptyDir)).then(|| format!("data-{name}"))),
            ..PodState::default()
        };
        let exit = |id| Exit { container: "db".to_owned(), id, code: 2, reason: "Error".to_owned(), cause: None };
        let has_crashed = self.suffers(&state, Trait::PeerCrashes);
        // On one node, the replicas lose power together.
        let container = if self.has(Trait::SameNode) { format!("primary-{begun}") } else { "primary".to_owned() };
        let primary = PodState {
            restarts: has_crashed.into(),
            exits: Vec::from_iter(has_crashed.then(|| exit("first primary".to_owned()))),
            ..pod("db-0", NodeName::worker(0), vec![container])
        };
        let replica = PodState {
            uid: format!("db-1-{}", state.deletions.0),
            restarts: i32::try_from(begun - state.deletions.1).expect("few").max(1) - 1,
            exits: Vec::from_iter((begun - state.deletions.1 > 1).then(|| exit(format!("life-{}", begun - 1)))),
            ..pod("db-1", self.node_of_replica(), Vec::from_iter(ready.then(|| format!("life-{begun}"))))
        };
        let finished_job = PodState { owner: None, active: false, ..pod("migration", NodeName::worker(2), Vec::new()) };
        let is_gone = self.scaled_in_by(&state).is_some() || self.suffers(&state, Trait::NeverReplaced);
        [primary, finished_job].into_iter().chain((!is_gone).then_some(replica)).collect()
    }

    /// The rest of the client's answer. The error is the application's. `connection`: the replica behind a sticky Service.
    fn answer(&self, value: Option<u64>, connection: usize) -> Result<String, &'static str> {
        let mut state = self.state();
        let now = self.clock.now();
        let state = &mut *state;
        if self.suffers(state, Trait::LosesItsStream) {
            return Err("no such stream; started with --password=sesame");
        }
        let Some(value) = value else {
            state.last_read = now;
            let is_replica = self.replica_serves(state)
                && if self.has(Trait::StickyService) { connection == 1 } else { state.random.random_bool(0.5) };
            let is_there = |(value, written): &(u64, At), is_replica| match is_replica {
                _ if self.has(Trait::ForgetsByItself) => value % 100 != 7,
                true if self.suffers(state, Trait::ReturnsEmpty) => *written > state.first_fault,
                true if self.has(Trait::ReplicaLags) => now.since(*written) > Duration::from_secs(2),
                true if self.suffers(state, Trait::FallsBehind) => now.since(*written) > Duration::from_secs(10),
                _ => true,
            };
            let values = |is_replica| {
                state.values.iter().filter(|it| is_there(it, is_replica)).map(|(value, _)| value).collect::<Vec<_>>()
            };
            let is_left_out = self.suffers(state, Trait::ReplicaRefusesReads) || self.scaled_in_by(state).is_some();
            return Ok(match self.has(Trait::NamesReplicas) {
                true if is_left_out => format!(r#", "replicas": {{"db-0": {:?}}}"#, values(false)),
                true => format!(r#", "replicas": {{"db-0": {:?}, "db-1": {:?}}}"#, values(false), values(true)),
                false => format!(r#", "values": {:?}"#, values(is_replica)),
            });
        };
        let has_written_once =
            state.values.last().is_some_and(|(_, written)| written.since(state.first_fault) > Duration::from_secs(3));
        if self.has(Trait::NoFailover) && !self.replica_serves(state) || self.has(Trait::WritesOnce) && has_written_once {
            return Err("read-only");
        } else if self.fails_by_chance(state) {
            return Err("busy");
        }
        state.is_read_only |= self.has(Trait::GivesUpOnItsDisk) && state.disk != Disk::Works;
        match state.disk {
            _ if state.is_read_only => return Err("read-only"),
            Disk::Stalled | Disk::Failing | Disk::Full if self.has(Trait::WaitsForItsDisk) => return Err("could not flush"),
            Disk::Stalled | Disk::Slow if self.has(Trait::AnswersBeforeFlush) => state.unflushed.push(value),
            Disk::Failing if self.has(Trait::IgnoresDiskErrors) => state.unflushed.push(value),
            Disk::Full if self.has(Trait::IgnoresDiskErrors) => return Ok(String::new()),
            _ => {}
        }
        let is_sent_twice = self.suffers(state, Trait::DriverRetries) && value % 10 == 0;
        state.values.extend(std::iter::repeat_n((value, now), 1 + usize::from(is_sent_twice)));
        Ok(String::new())
    }

    async fn be_the_client(self, pipe: DuplexStream) {
        let (input, mut output) = tokio::io::split(pipe);
        let mut lines = BufReader::new(input).lines();
        let connect = || self.state().steered_to;
        let pooled = self.has(Trait::ConnectionPool).then(connect);
        while let Ok(Some(line)) = lines.next_line().await {
            if self.suffers(&self.state(), Trait::ClientCrashes) {
                return;
            }
            let request: Value = serde_json::from_str(&line).expect("JSON");
            let answer = if self.is_disconnected() {
                Err("connection closed")
            } else {
                self.answer(request["value"].as_u64(), pooled.unwrap_or_else(connect))
            };
            sleep(Duration::from_millis(if answer.is_err() && self.has(Trait::TimesOut) { 5500 } else { 5 })).await;
            let result = answer.map_or_else(|error| format!(r#""unknown", "error": "{error}""#), |rest| format!(r#""ok"{rest}"#));
            let _ = output.write_all(format!("{{\"id\": {}, \"result\": {result}}}\n", request["id"]).as_bytes()).await;
        }
    }
}

impl Injector for World {
    fn perform<'a>(&'a self, act: &'a Act) -> BoxFuture<'a, Result<(), FaultError>> {
        let done = self.apply(act).map_err(|reason| FaultError::ours(reason).performing(act));
        let done = match act {
            Act::Drain { .. } if self.has(Trait::BudgetBlocks) => Err(FaultError::defect("budget strict keeps db-1")),
            Act::Drain { .. } if self.has(Trait::NoRoom) => Err(FaultError::not_applicable("the cluster has no room")),
            _ => done,
        };
        let is_slow = self.has(Trait::EndsSlowly) && matches!(act, Act::DeletePod { .. });
        sleep(Duration::from_millis(if is_slow { 15_000 } else { 10 })).map(|()| done).boxed()
    }
    fn prove<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Proof, FaultError>> {
        self.state().proofs += usize::from(!matches!(claim, Claim::DiskStalled { .. }));
        let held = !self.has(Trait::FaultHasNoEffect) && (self.state().proofs <= 1 || !self.has(Trait::SecondProofFails));
        let held = held && !(self.has(Trait::HoldsItsMounts) && matches!(claim, Claim::VolumesDiscarded { .. }));
        async move {
            if self.has(Trait::HostStalls) {
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            Ok(Proof { held, evidence: "simulated".to_owned() })
        }
        .boxed()
    }
    fn crashed_containers<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, Result<Vec<String>, FaultError>> {
        async { Ok(Vec::from_iter(self.state().crashed.clone())) }.boxed()
    }
    fn sample_disk<'a>(
        &'a self,
        _: &'a NodeName,
        SampleRequest { containers, length, .. }: SampleRequest<'a>,
    ) -> BoxFuture<'a, Result<DiskSample, FaultError>> {
        let log = PodFile { pod: "db-1".into(), container: None, path: "/data/log".into() };
        let log_if = |defect| Vec::from_iter(self.has(defect).then(|| log.clone()));
        let used_path = if self.has(Trait::WritesBesideItsClaim) { "/" } else { "/data" };
        let mut containers = containers.to_vec();
        for place in containers.iter_mut().flat_map(|container| &mut container.places) {
            place.usage = match place.path.as_str() {
                "/run" => Usage::Scratch,
                path if path == used_path => Usage::Data(vec![format!("{}/log", path.trim_end_matches('/'))]),
                _ => Usage::Untouched,
            };
        }
        let sample = DiskSample {
            unflushed: log_if(Trait::AnswersBeforeFlush),
            flushing: log_if(Trait::FlushHangs),
            is_complete: true,
            containers,
        };
        sleep(if self.has(Trait::HasManyFiles) { length * 50 } else { length / 2 }).map(|()| Ok(sample)).boxed()
    }
    fn arm<'a>(&'a self, _: &'a [Act], _: Duration) -> BoxFuture<'a, Result<(), FaultError>> {
        async { Ok(()) }.boxed()
    }
    fn disarm<'a>(&'a self, _: &'a RepairScope) -> BoxFuture<'a, Result<(), FaultError>> {
        async { Ok(()) }.boxed()
    }
    fn leftovers<'a>(&'a self, _: &'a RepairScope) -> BoxFuture<'a, Result<Vec<Leftover>, FaultError>> {
        let node = self.node_of_replica();
        let off = self.state().is_off.then(|| Leftover {
            node: node.clone(),
            what: "a powered-off VM".to_owned(),
            undo: Act::PowerOn { node },
        });
        async { Ok(Vec::from_iter(off)) }.boxed()
    }
    fn alarming_logs(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>> {
        async { Ok(Vec::new()) }.boxed()
    }
    fn incarnation<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, Result<String, FaultError>> {
        async { Ok(String::new()) }.boxed()
    }
}

impl Application for World {
    fn probe<'a>(&'a self, probe: &'a Probe, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        // A dead controller looks exactly like a silent application.
        let is_silent = self.is_disconnected();
        let mut state = self.state();
        let is_down = probe.http.as_deref() == Some("http://db-1/") && !self.replica_serves(&state);
        let since_fault = self.clock.now().since(state.first_fault).as_secs();
        if self.suffers(&state, Trait::KubectlFails) && since_fault < 9 {
            return sleep(timeout).map(|()| Err(Failure::ours("kubectl timed out"))).boxed();
        }
        let has_started_long_ago = state.lives.last().is_some_and(|life| self.clock.now().since(life.from).as_millis() > 900);
        let is_silent = is_silent
            || self.has(Trait::HangsTheSecondTime) && state.stops == 2 && has_started_long_ago
            || self.suffers(&state, Trait::Livelock)
            || self.suffers(&state, Trait::KeepsHanging) && since_fault % 10 >= 6;
        let (took, problem) = match () {
            () if is_silent || is_down && (state.is_paused || state.is_off) => (timeout, Some("no answer")),
            () if is_down => (Duration::from_millis(5), Some("connection refused")),
            () if self.suffers(&state, Trait::Redirects) => (Duration::from_millis(5), Some("it leads to /install instead of /")),
            () if self.fails_by_chance(&mut state) => {
                (if self.has(Trait::TimesOut) { timeout } else { Duration::from_millis(5) }, Some("busy"))
            }
            () => (Duration::from_millis(if self.has(Trait::SlowProbe) { 4000 } else { 5 }), None),
        };
        let output = probe.command.as_deref().unwrap_or_default().as_bytes();
        sleep(took)
            .map(move |()| problem.map_or(Ok(()), |problem| Err(Failure::application(problem).with_output(output))))
            .boxed()
    }
    fn keep_connections<'a>(
        &'a self,
        _probe: &'a Probe,
        timeout: Duration,
        stop: &'a CancellationToken,
        on_lost: OnLostRequest<'a>,
    ) -> BoxFuture<'a, ()> {
        async move {
            let (took, why) = match () {
                () if self.has(Trait::DropsAKeptRequest) => (Duration::from_secs(1), "on a kept connection: connection closed"),
                () if self.has(Trait::KeptConnectionHangs) => (timeout, "on a kept connection: no answer"),
                () => return,
            };
            while self.state().first_fault == NEVER {
                if stop.run_until_cancelled(sleep(Duration::from_millis(100))).await.is_none() {
                    return;
                }
            }
            sleep(took).await;
            on_lost(took, Failure::application(why));
        }
        .boxed()
    }
    fn start_client(&self, command: &str, _: u8) -> Result<ClientPipes, Failure> {
        let (ours, its) = tokio::io::duplex(1 << 16);
        let mut process = JoinSet::new();
        process.spawn(self.clone().be_the_client(its));
        let (output, input) = tokio::io::split(ours);
        let errors = std::io::Cursor::new(format!("+ {command}"));
        Ok(ClientPipes { input: Box::pin(input), output: Box::pin(output), errors: Box::pin(errors), process: Box::new(process) })
    }
    fn run_command<'a>(&'a self, command: &'a str, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        let mut state = self.state();
        let now = self.clock.now();
        (state.command, state.first_fault) = (now, state.first_fault.min(now));
        if self.has(Trait::DropsARequest) {
            state.hiccup = now;
        } else if self.has(Trait::InterimPodDropsARequest) {
            state.hiccup = now.plus(Duration::from_secs(17));
        }
        let length = Duration::from_millis(if self.has(Trait::CommandIsSlow) { 180_000 } else { 200 });
        let result = match () {
            () if length > timeout => Err(Failure::application("it did not end")),
            () if self.has(Trait::CommandHasTypo) => Err(Failure::user("exit status: 127")),
            () if self.has(Trait::CommandFails) => Err(Failure::application("exit status: 1").with_output(command.as_bytes())),
            () => Ok(()),
        };
        sleep(length.min(timeout)).map(|()| result).boxed()
    }
    fn run_check<'a>(&'a self, command: &'a str, _: String, timeout: Duration) -> BoxFuture<'a, Result<(), Failure>> {
        self.run_command(command, timeout)
    }
    fn frame(&self) -> BoxFuture<'_, Result<Frame, Failure>> {
        let frame = self.with_owners(self.pod_states());
        async { Ok(frame) }.boxed()
    }
    fn pods<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Vec<PodView>, Failure>> {
        let view = |PodState { name, uid, owner, node, containers, .. }| {
            let is_match = name == "db-1";
            let data = if self.has(Trait::UsesEmptyDir) { Volume::EmptyDir("data".into()) } else { Volume::Claim("data".into()) };
            let mut mounts = BTreeMap::from([("/data".to_owned(), Storage::Volume(data))]);
            if self.has(Trait::HasSocketDirectory) {
                mounts.insert("/run".to_owned(), Storage::Volume(Volume::EmptyDir("sockets".into())));
            }
            let node = NodeName::parse(&node).expect("a node");
            PodView {
                pod: TargetPod { namespace: "default".to_owned(), name, uid, node, containers },
                owner,
                is_match,
                replica: None,
                container_ids: Default::default(),
                is_static: false,
                volumes: mounts.values().filter_map(Storage::volume).cloned().collect(),
                containers: vec![ContainerView { name: "db".to_owned(), mounts }],
            }
        };
        let views = self.pod_states().into_iter().filter(|pod| pod.ready).map(view).collect();
        async { Ok(views) }.boxed()
    }
    fn check_harm<'a>(&'a self, fault: &'a Fault, _: &'a Chosen, _: Duration) -> BoxFuture<'a, Result<(), FaultError>> {
        let is_lost = self.has(Trait::IsBarePod) && matches!(fault, Fault::DeletePod { .. });
        async move { if is_lost { Err(FaultError::not_applicable("it has no controller")) } else { Ok(()) } }.boxed()
    }
    fn exit_log<'a>(&'a self, _: &'a str, _: &'a Exit) -> BoxFuture<'a, Option<Vec<String>>> {
        async { Some(vec!["panic: the peer is gone".to_owned()]) }.boxed()
    }
    fn watch_events<'a>(&'a self, on_event: &'a (dyn Fn(String) + Sync)) -> BoxFuture<'a, ()> {
        on_event("db-1: Unhealthy: unexpected </script> in its answer".to_owned());
        std::future::pending().boxed()
    }
    fn logs(&self) -> BoxFuture<'_, BTreeMap<String, Vec<String>>> {
        async { [("db-1/db (Running)".to_owned(), vec!["unexpected </script> in the data file".to_owned()])].into() }.boxed()
    }
    fn followed_logs(&self) -> BoxFuture<'_, Vec<LogLine>> {
        let of_life = |life: &Gap| {
            let repair =
                (life.from > At::ZERO && self.has(Trait::AnswersBeforeFlush)).then_some("truncated </script> in the log");
            let at = life.from;
            let texts = ["WARNING: overcommit may fail"].into_iter().chain(repair).chain(["ready"]);
            texts.map(move |text| LogLine { at, source: "db-1/db".to_owned(), text: text.to_owned() })
        };
        let lines = self.state().lives.iter().filter(|life| life.from <= self.clock.now()).flat_map(of_life).collect();
        async { lines }.boxed()
    }
    fn is_connected(&self) -> BoxFuture<'_, bool> {
        let is_connected = !self.is_disconnected();
        sleep(Duration::from_millis(if is_connected { 1 } else { 2000 })).map(move |()| is_connected).boxed()
    }
    fn fail_over(&self) -> BoxFuture<'_, ()> {
        if !self.has(Trait::NoOtherController) {
            self.state().controller_crash = NEVER;
        }
        async {}.boxed()
    }
    fn secrets(&self) -> Arc<Secrets> {
        Arc::default()
    }
    fn client_contacts(&self) -> Contacts {
        let api = self.has(Trait::ClientUsesTheApi);
        let is_misled = self.has(Trait::ClientUsesLocalhost);
        let outside = (is_misled || self.has(Trait::ClientAlsoUsesLocalhost)).then(|| "127.0.0.1:6379".to_owned());
        Contacts { application: !api && !is_misled, api, outside: outside.into_iter().collect(), ..Contacts::default() }
    }
    fn hidden_endpoints(&self) -> usize {
        if self.has(Trait::StickyService) { 2 } else { 0 }
    }
    fn steer(&self, endpoint: Option<usize>) {
        self.state().steered_to = endpoint.unwrap_or(0);
    }
    fn avoid(&self, _: &BTreeSet<NodeName>) -> bool {
        false
    }
}
