//! Watches the user's application during a run: its probes, its client, its pods, and our own connection to it.

use super::client;
use super::client::signals::Signals;
use super::context::{LoadContext, Show};
use ktcw_application::interface::Application;
use ktcw_fault::model::clock::{Clock, Gap};
use ktcw_fault::model::time_bounds::Timing;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::application::{ApplicationHistory, LostRequest, SecretChange};
use ktcw_judge::history::attempts::Attempt;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::note::Note;
use ktcw_judge::history::pods::{Exit, Frame, NewExit, new_exits};
use ktcw_judge::history::write_pod::{UnknownWritePod, WritePod, identify};
use ktcw_model::cluster_time::sleep;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::retry;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The pause between two attempts of a probe.
const PROBE_PAUSE: Duration = Duration::from_millis(100);
/// The pause for probes that start a process, which costs the host far more. The observation needs many attempts even of these.
const PROCESS_PAUSE: Duration = Duration::from_millis(500);
/// The pause between two looks at the pods, or at our own connection.
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// How long the API may take to show the pods at the end of a run.
const LAST_FRAME_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two reads of the Secrets. It is shorter than `STEADY`, so that a run notices a new password before it takes
/// the application for recovered.
const SECRET_PAUSE: Duration = Duration::from_secs(1);
const MAX_EVENTS: usize = 2000;

/// The background tasks that use and observe the application. They stop when this is dropped.
pub(crate) struct ApplicationLoad {
    context: Arc<LoadContext>,
    signals: Signals,
    observers: JoinSet<()>,
    /// The client and the kept connections. They end by themselves after the signal `stop`.
    users: JoinSet<()>,
}

impl ApplicationLoad {
    /// Starts the probes, the client and the observers. They add to `history`, which has what is known before the run.
    pub(crate) fn start(
        application: Arc<dyn Application>,
        drill: &Drill,
        timing: &Timing,
        clock: Clock,
        show: Show,
        history: ApplicationHistory,
    ) -> ApplicationLoad {
        let history = Mutex::new(ApplicationHistory { attempts: vec![Vec::new(); drill.series().len()], ..history });
        let context = Arc::new(LoadContext { application, drill: drill.clone(), timing: timing.clone(), clock, show, history });
        let mut observers = JoinSet::new();
        for index in 0..drill.probes.len() {
            observers.spawn(context.clone().keep_probing(index));
        }
        observers.spawn(context.clone().follow_pods());
        if drill.logs {
            observers.spawn(context.clone().follow_exits());
            observers.spawn(context.clone().follow_logs());
        }
        observers.spawn(context.clone().follow_events());
        observers.spawn(context.clone().follow_secrets());
        observers.spawn(context.clone().keep_connected());
        let signals = Signals::default();
        let mut users = JoinSet::new();
        users.spawn(client::run(context.clone(), signals.clone()));
        for index in 0..drill.probes.len() {
            users.spawn(context.clone().keep_connections(index, signals.stop.clone()));
        }
        ApplicationLoad { context, signals, observers, users }
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, ApplicationHistory> {
        self.context.history()
    }

    /// Moves our connections away from nodes that a fault is about to disturb.
    pub(crate) fn avoid(&self, nodes: &BTreeSet<NodeName>) {
        let from = self.context.clock.now();
        if self.context.application.avoid(nodes) {
            self.history().disconnected.push(Gap { from, to: from.plus(POLL_PAUSE) });
        }
    }

    /// The pod that takes the client's writes now.
    pub(crate) async fn write_pod(&self) -> WritePod {
        self.history().alternatives.rule_out_forwarding()?;
        let trace = self.history().write_trace.clone();
        let reached = self.context.pods_in(&trace).await.ok_or(UnknownWritePod::NoWrites)?;
        identify(reached, self.history().pods_at(self.context.clock.now()))
    }

    /// The ports of pods to which the client's latest writes have gone. The set is empty if its last write has failed.
    pub(crate) fn write_ports(&self) -> BTreeSet<u16> {
        let servers = self.history().write_trace.common_servers().unwrap_or_default();
        servers.into_iter().filter_map(|server| self.context.application.pod_port(server)).collect()
    }

    /// Looks for new values in the Secrets now, instead of at the next regular time.
    pub(crate) async fn reload_secrets(&self) {
        self.context.reload_secrets().await;
    }

    /// Waits for the client's open writes, each of which has a timeout, and ends its processes. Fails if the client has already failed.
    pub(crate) async fn pause_client(&self) -> Result<(), Failure> {
        self.signals.pause.cancel();
        self.signals.is_idle.cancelled().await;
        self.history().writes.failure.clone().map_or(Ok(()), |failure| Err(failure.during("the client")))
    }

    /// Lets a paused client look for data that has survived the loss, and waits until it is idle again. Each read has a timeout.
    pub(crate) async fn prove_loss(&self) {
        self.signals.prove_loss.cancel();
        self.signals.has_read.cancelled().await;
    }

    /// Lets a paused client go on with new processes. Without this call, it does no final reads.
    pub(crate) fn resume_client(&self) {
        self.signals.resume.cancel();
    }

    /// Lets the client do its final reads, runs the user's check, and takes a last look at the pods.
    pub(crate) async fn conclude(&mut self) {
        self.reload_secrets().await;
        self.signals.stop.cancel();
        while self.users.join_next().await.is_some() {}
        self.history().contacts = self.context.application.client_contacts();
        self.context.run_final_check().await;
        // The checker reports what is missing.
        let _ = retry("the pods", LAST_FRAME_TIMEOUT, || self.context.add_frame()).await;
        self.observers.shutdown().await;
        if self.context.drill.logs {
            let followed = self.context.application.followed_logs().await;
            self.context.read_exit_logs().await;
            let last = self.context.application.logs().await;
            let mut history = self.history();
            history.followed_logs = followed;
            history.logs = last;
        }
    }
}

impl LoadContext {
    /// Runs the user's own check, which gets the acknowledged values on its standard input.
    async fn run_final_check(&self) {
        let Some(check) = &self.drill.check else { return };
        if self.history().is_left_without_data() {
            return;
        }
        let sent = self.clock.now();
        let values = self.values_to_check().iter().map(|value| format!("{value}\n")).collect();
        let failure = self.application.run_check(&check.command, values, check.timeout.of(&self.timing)).await.err();
        if let Some(failure) = &failure {
            (self.show)(&format!("the check: {}", failure.with_its_output()));
        }
        self.history().final_check = Some(Attempt { sent, ended: self.clock.now(), failure });
    }

    /// The values that must be there. With an RPO, the lost ones are left out, or the user's check would fail for an accepted loss.
    fn values_to_check(&self) -> Vec<u64> {
        let writes = &self.history().writes;
        let lost = self.drill.rpo().and_then(|_| writes.findings()).unwrap_or_default().lost;
        writes.required().filter(|value| lost.binary_search(value).is_err()).collect()
    }

    /// Repeats one probe until the observation after the recovery has ended. Shows the output of its first failure that has any.
    async fn keep_probing(self: Arc<Self>, index: usize) {
        let probe = &self.drill.probes[index];
        let mut has_shown_output = false;
        loop {
            let sent = self.clock.now();
            let failure = self.application.probe(probe, probe.timeout.of(&self.timing)).await.err();
            if !has_shown_output
                && let Some(failure) = &failure
                && !failure.output.is_empty()
            {
                (self.show)(&format!("{}: {}", probe.label(index), failure.with_its_output()));
                has_shown_output = true;
            }
            let observation = {
                let mut history = self.history();
                history.attempts[index].push(Attempt { sent, ended: self.clock.now(), failure });
                history.observation
            };
            if observation.is_some_and(|observation| observation.to <= self.clock.now()) {
                return;
            }
            // A probe without an address starts a process. A command hurries all the same during the observation, to make enough
            // attempts.
            let is_frequent = probe.address().is_some() || (observation.is_some() && probe.command.is_some());
            sleep(if is_frequent { PROBE_PAUSE } else { PROCESS_PAUSE }).await;
        }
    }

    /// Records the requests that one probe loses on the connections that it keeps open.
    async fn keep_connections(self: Arc<Self>, index: usize, stop: CancellationToken) {
        let probe = &self.drill.probes[index];
        let on_lost = |took, failure| {
            let ended = self.clock.now();
            let attempt = Attempt { sent: ended.minus(took), ended, failure: Some(failure) };
            self.history().lost_requests.push(LostRequest { probe: index, attempt });
        };
        self.application.keep_connections(probe, probe.timeout.of(&self.timing), &stop, &on_lost).await;
    }

    /// Asks the API for the pods, and adds them to the history if they have changed.
    async fn add_frame(&self) -> Result<(), Failure> {
        let sent = self.clock.now();
        let frame = self.application.frame().await?;
        let mut history = self.history();
        // A slow answer must not follow a newer one.
        if history.last_frame_at.is_some_and(|last| sent < last) {
            return Ok(());
        }
        history.last_frame_at = Some(sent);
        let has_changed = history.frames.last().is_none_or(|last| *last != Frame { at: last.at, ..frame.clone() });
        if has_changed {
            history.frames.push(Frame { at: self.clock.now(), ..frame });
        }
        Ok(())
    }

    /// Keeps the frames up to date. While the API does not answer, the last frame stays.
    async fn follow_pods(self: Arc<Self>) {
        loop {
            let _ = self.add_frame().await;
            sleep(POLL_PAUSE).await;
        }
    }

    /// Saves the logs of ended containers soon, because a kubelet keeps them only until the next restart.
    async fn follow_exits(self: Arc<Self>) {
        loop {
            sleep(POLL_PAUSE * 2).await;
            self.read_exit_logs().await;
        }
    }

    async fn read_exit_logs(&self) {
        let missing = exits_without_log(&self.history());
        for (pod, exit) in missing {
            if let Some(lines) = self.application.exit_log(&pod, &exit).await {
                self.history().exit_logs.insert(exit.id, lines);
            }
        }
    }

    async fn follow_logs(self: Arc<Self>) {
        self.application.follow_logs(self.clock).await;
    }

    async fn follow_secrets(self: Arc<Self>) {
        loop {
            sleep(SECRET_PAUSE).await;
            self.reload_secrets().await;
        }
    }

    async fn reload_secrets(&self) {
        for changed in self.application.reload_secrets().await {
            let is_in_url = self.drill.secret_keys_of_url().contains(&changed);
            let change = SecretChange { at: self.clock.now(), secret: changed.secret, key: changed.key, is_in_url };
            (self.show)(&change.to_string());
            self.history().secret_changes.push(change);
        }
    }

    async fn follow_events(self: Arc<Self>) {
        let on_event = |text| {
            let events = &mut self.history().events;
            if events.len() < MAX_EVENTS {
                events.push(Note { at: self.clock.now(), text });
            }
        };
        self.application.watch_events(&on_event).await;
    }

    /// Moves our connections to another node when theirs stops answering, and records that time, in which attempts do not count.
    /// A node that has crashed looks like a silent application. Only a request to the node itself tells them apart.
    async fn keep_connected(self: Arc<Self>) {
        let mut last_answer = self.clock.now();
        loop {
            let sent = self.clock.now();
            if !self.application.is_connected().await {
                let index = self.history().disconnected.len();
                self.history().disconnected.push(Gap::since(last_answer));
                (self.show)("reconnecting to the cluster; attempts do not count meanwhile");
                self.application.fail_over().await;
                while !self.application.is_connected().await {
                    self.application.fail_over().await;
                    sleep(PROBE_PAUSE).await;
                }
                self.history().disconnected[index].to = self.clock.now();
                last_answer = self.clock.now();
            }
            last_answer = last_answer.max(sent);
            sleep(POLL_PAUSE).await;
        }
    }
}

/// Returns the ended containers whose logs are not saved yet and can still be read, each with the name of its pod.
fn exits_without_log(history: &ApplicationHistory) -> Vec<(String, Exit)> {
    let current_pods = history.frames.last().map_or(&[][..], |frame| &frame.pods);
    let mut missing = Vec::new();
    for NewExit { pod, exit, .. } in new_exits(&history.frames) {
        // A kubelet has only the log of a container's latest exit.
        let is_latest = current_pods.iter().any(|pod| pod.exits.contains(exit));
        if is_latest && !exit.ended_with_its_node() && !history.exit_logs.contains_key(&exit.id) {
            missing.push((pod.name.clone(), exit.clone()));
        }
    }
    missing
}
