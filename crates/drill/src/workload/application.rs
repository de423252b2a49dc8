//! Watches the user's application during a run: its probes, its client, its pods, and our own connection to it.

use super::client;
use super::context::{LoadContext, Show};
use crate::file::application::Probe;
use crate::file::drill::Drill;
use crate::history::application::{ApplicationHistory, Note, SecretChange};
use crate::history::attempts::Attempt;
use crate::history::failure::{Blame, Failure};
use crate::history::pods::{Frame, PodHistory, new_exits};
use crate::history::write_pod::{UnknownWritePod, WritePod, identify};
use crate::workload::world::Application;
use futures::future::try_join_all;
use ktcw_fault::model::clock::{At, Clock, Gap};
use ktcw_fault::model::time_bounds::Timing;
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
/// The same for probes that start a process, which costs the host far more. The observation needs many attempts even of these.
const PROCESS_PAUSE: Duration = Duration::from_millis(500);
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// How long the API may take to show the pods at the end of a run.
const LAST_FRAME_TIMEOUT: Duration = Duration::from_secs(30);
/// Shorter than `STEADY`, so that a run notices a new password before it takes the application for recovered.
const SECRET_PAUSE: Duration = Duration::from_secs(1);
const MAX_EVENTS: usize = 2000;

/// Stops when it is dropped.
pub(crate) struct ApplicationLoad {
    context: Arc<LoadContext>,
    stop_writing: CancellationToken,
    observers: JoinSet<()>,
    client: JoinSet<()>,
}

impl ApplicationLoad {
    /// `history`: what is known before the run.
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
        let (mut observers, mut client, stop_writing) = (JoinSet::new(), JoinSet::new(), CancellationToken::new());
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
        client.spawn(client::run(context.clone(), stop_writing.clone()));
        ApplicationLoad { context, stop_writing, observers, client }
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

    /// Looks for new values in the Secrets now, instead of at the next regular time.
    pub(crate) async fn reload_secrets(&self) {
        self.context.reload_secrets().await;
    }

    /// Lets the client do its final reads, runs the user's check, and takes a last look at the pods.
    pub(crate) async fn conclude(&mut self) {
        self.reload_secrets().await;
        self.stop_writing.cancel();
        self.client.join_next().await;
        self.history().contacts = self.context.application.client_contacts();
        self.context.run_final_check().await;
        // The checker reports what is missing.
        let _ = retry("the pods", LAST_FRAME_TIMEOUT, || self.context.add_frame()).await;
        self.observers.shutdown().await;
        if self.context.drill.logs {
            let followed = self.context.application.followed_logs().await;
            self.context.read_exit_logs().await;
            let last = self.context.application.logs().await;
            let history = &mut *self.history();
            (history.followed_logs, history.logs) = (followed, last);
        }
    }
}

impl LoadContext {
    async fn run_final_check(&self) {
        let Some(check) = &self.drill.check else { return };
        let (sent, values) = (self.clock.now(), self.history().writes.acknowledged().map(|value| format!("{value}\n")).collect());
        let failure = self.application.run_check(&check.command, values, check.timeout.of(&self.timing)).await.err();
        failure.iter().for_each(|failure| (self.show)(&format!("the check: {}", failure.with_its_output())));
        self.history().final_check = Some(Attempt { sent, ended: self.clock.now(), failure });
    }

    async fn keep_probing(self: Arc<Self>, index: usize) {
        let (probe, mut has_shown_output) = (&self.drill.probes[index], false);
        loop {
            let sent = self.clock.now();
            let failure = self.application.probe(probe, probe.timeout.of(&self.timing)).await.err();
            if let Some(failure) = failure.as_ref().filter(|failure| !has_shown_output && !failure.output.is_empty()) {
                (self.show)(&format!("{}: {}", probe.label(index), failure.with_its_output()));
                has_shown_output = true;
            }
            let observation = {
                let mut history = self.history();
                history.attempts[index].push(Attempt { sent, ended: self.clock.now(), failure });
                history.observation
            };
            match observation {
                Some(observation) if observation.to <= self.clock.now() => return,
                Some(_) if probe.command.is_some() => sleep(PROBE_PAUSE).await,
                _ => sleep(if probe.address().is_some() { PROBE_PAUSE } else { PROCESS_PAUSE }).await,
            }
        }
    }

    async fn add_frame(&self) -> Result<(), Failure> {
        let sent = self.clock.now();
        let frame = self.application.frame().await?;
        let mut history = self.history();
        // A slow answer must not follow a newer one.
        if history.last_frame_at.is_none_or(|last| sent >= last) {
            history.last_frame_at = Some(sent);
            if history.frames.last().is_none_or(|last| *last != Frame { at: last.at, ..frame.clone() }) {
                history.frames.push(Frame { at: self.clock.now(), ..frame });
            }
        }
        Ok(())
    }

    /// While the API does not answer, the last frame stays.
    async fn follow_pods(self: Arc<Self>) {
        loop {
            let _ = self.add_frame().await;
            sleep(POLL_PAUSE).await;
        }
    }

    /// A kubelet keeps the log of a container only until its next restart.
    async fn follow_exits(self: Arc<Self>) {
        loop {
            sleep(POLL_PAUSE * 2).await;
            self.read_exit_logs().await;
        }
    }

    async fn read_exit_logs(&self) {
        let missing: Vec<_> = {
            let ApplicationHistory { frames, exit_logs, .. } = &*self.history();
            let is_latest = |exit| frames.last().iter().flat_map(|frame| &frame.pods).any(|pod| pod.exits.contains(exit));
            let exits = new_exits(frames)
                .into_iter()
                .filter(|(.., exit)| !exit.ended_with_its_node() && !exit_logs.contains_key(&exit.id));
            exits.filter(|(.., exit)| is_latest(*exit)).map(|(_, pod, exit)| (pod.name.clone(), exit.clone())).collect()
        };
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
            events.extend((events.len() < MAX_EVENTS).then(|| Note { at: self.clock.now(), text }));
        };
        self.application.watch_events(&on_event).await;
    }

    /// A node that has crashed looks like a silent application. Only a request to the node itself tells them apart.
    async fn keep_connected(self: Arc<Self>) {
        let mut last_answer = self.clock.now();
        loop {
            let sent = self.clock.now();
            if !self.application.is_connected().await {
                let index = self.history().disconnected.len();
                self.history().disconnected.push(Gap { from: last_answer, to: At(u64::MAX) });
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

/// Waits until all probes pass and no owner lacks replicas. Calls `on_problem` as soon as there is one, and when it changes.
///
/// A run does not judge what is broken at its start. So this also waits for what is known to have worked: everything after a setup,
/// and otherwise the names in `healthy`.
///
/// # Errors
/// The last problem after `deadline`. A mistake in the drill file ends the wait at once.
pub async fn await_working(
    application: &dyn Application,
    drill: &Drill,
    timing: &Timing,
    healthy: &BTreeSet<String>,
    deadline: Duration,
    on_problem: impl Fn(&Failure),
) -> Result<Frame, Failure> {
    let look = async || {
        let probe = async |(index, probe): (usize, &Probe)| {
            application.probe(probe, probe.timeout.of(timing)).await.map_err(|failure| failure.during(probe.label(index)))
        };
        try_join_all(drill.probes.iter().enumerate().map(probe)).await?;
        let frames = [application.frame().await?];
        let lacking = PodHistory::new(&frames, At::ZERO, &[], Vec::new()).lacking(Gap { from: At::ZERO, to: At::ZERO });
        let [frame] = frames;
        let broken = frame.broken().into_iter().find(|(name, _)| drill.setup.is_some() || healthy.contains(name));
        lacking.first().map(Failure::application).or(broken.map(|(_, why)| Failure::application(why))).map_or(Ok(frame), Err)
    };
    let (clock, mut last) = (Clock::start(), String::new());
    loop {
        match look().await {
            Err(problem) if problem.blame != Blame::User && clock.now() < At::after(deadline) => {
                if std::mem::replace(&mut last, problem.message.clone()) != problem.message {
                    on_problem(&problem);
                }
                sleep(POLL_PAUSE).await;
            }
            result => return result,
        }
    }
}
