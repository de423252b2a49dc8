//! `up` and `down` with a failure at every libvirt call, command, wait and journal record.
//! After each failure, the error names the step, no further step was started, a second `up` completes the cluster, and `down`
//! deletes everything.

mod foreign_objects;
mod from_memory;
mod full;
mod golden;
mod grown;
mod killed;
mod lab;
mod lost_members;
mod secrets;

use super::step_error::StepError;
use super::{Applied, ApplyError, World, mark_finished_steps, observe, remove, run, steps};
use ktcw_adapters::libvirt::fake::FailurePoint;
use ktcw_adapters::ssh::fake::{FakeGuests, Reply};
use ktcw_model::event::{Event, Events};
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_state::failpoint;
use ktcw_state::journal::{self, Entry, History, Journal, Phase};
use lab::{Lab, Snapshot, sample};
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use uuid::Uuid;

/// Several runs of `up` in the same directory.
struct Runs {
    lab: Arc<Lab>,
    dir: tempfile::TempDir,
}

/// The result of one `up`.
struct Finished {
    steps: usize,
    result: Result<Applied, ApplyError>,
    events: Vec<Event>,
    guests: Arc<FakeGuests>,
}

/// Runs a future in a new runtime with simulated time. Returns after the last libvirt call has ended.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().start_paused(true).build().expect("a runtime").block_on(work)
}

impl Runs {
    fn new(plan: &Arc<Plan>) -> Runs {
        // In memory if possible, because every journal record is flushed.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        Runs { lab: Lab::new(plan), dir: dir.expect("a directory") }
    }

    fn up(&self) -> Finished {
        self.up_with(None, usize::MAX)
    }

    /// `lost`: index of the command that loses its connection. `stop_after`: send Ctrl-C after this many steps have started.
    fn up_with(&self, lost: Option<usize>, stop_after: usize) -> Finished {
        let (world, guests) = self.lab.world(lost);
        self.up_in(world, guests, stop_after)
    }

    fn up_in(&self, world: Arc<World>, guests: Arc<FakeGuests>, stop_after: usize) -> Finished {
        let plan = self.lab.plan.clone();
        block_on(async {
            let seen = observe(&plan, &world).await.expect("observed");
            let steps = steps(&plan, &seen);
            let count = steps.len();
            let (journal, history) = Journal::open(&self.journal(), Uuid::from_u128(1), "up").expect("a readable journal");
            mark_finished_steps(&journal, &history, &steps).expect("written");
            let (events, mut receiver) = Events::channel();
            let (stop, stopped) = tokio::sync::watch::channel(false);
            let collector = tokio::spawn(async move {
                let mut all = Vec::new();
                while let Some(event) = receiver.recv().await {
                    all.push(event);
                    if all.iter().filter(|event| matches!(event, Event::StepStarted { .. })).count() >= stop_after {
                        stop.send_replace(true);
                    }
                }
                all
            });
            let result = run(plan, steps, world, Arc::new(journal), events, stopped).await;
            Finished { steps: count, result, events: collector.await.expect("no panic"), guests }
        })
    }

    fn journal(&self) -> std::path::PathBuf {
        self.dir.path().join("journal.jsonl")
    }

    fn history(&self) -> History {
        journal::read(&self.journal()).expect("a readable journal")
    }

    /// Checks that the next `up` completes the cluster, and that another one has nothing to do.
    fn resumes_to(&self, end: &Snapshot, about: &str) {
        let again = self.up();
        assert!(again.result.is_ok(), "{about}: {:?}", again.result.err().map(|e| e.to_string()));
        assert_eq!(&self.lab.snapshot(), end, "{about}");
        let history = self.history();
        assert!(history.pending().is_empty() && history.failed().is_empty(), "{about}: {:?}", history.pending());
        assert_eq!(self.up().steps, 0, "{about}");
    }

    /// Checks that `down` deletes everything of this cluster and nothing else.
    fn goes_away(&self, about: &str) {
        let before = Lab::new(&self.lab.plan).host_seen();
        block_on(remove(self.lab.host.clone(), &self.lab.owner, |_| ())).expect("removed");
        assert_eq!(self.lab.host_seen(), before, "{about}");
        let again = block_on(remove(self.lab.host.clone(), &self.lab.owner, |_| ())).expect("removed twice");
        assert!(again.is_empty(), "{about}: {again:?}");
    }
}

impl Finished {
    fn error(&self, about: &str) -> &ApplyError {
        self.result.as_ref().err().unwrap_or_else(|| panic!("{about}: it succeeded"))
    }

    /// Checks that exactly one step failed, that the error names it, and that no step was started afterwards.
    fn failed_once(&self, history: &History, about: &str) -> (String, Option<NodeName>) {
        let error = self.error(about);
        let ApplyError::Failed { failures, done, left } = error else { panic!("{about}: {error}") };
        assert_eq!(failures.len(), 1, "{about}: {error}");
        let failure = &failures[0];
        assert!(error.to_string().starts_with(&failure.step.to_string()), "{about}: {error}");
        if let Some(node) = &failure.node {
            assert!(failure.step.to_string().ends_with(&node.to_string()), "{about}: {}", failure.step);
        }
        assert_eq!(done + left, self.steps, "{about}");
        let at = self.events.iter().position(|event| matches!(event, Event::StepFailed { .. })).expect("an event");
        let later = self.events[at..].iter().find(|event| matches!(event, Event::StepStarted { .. }));
        assert_eq!(later, None, "{about}");
        let phases: Vec<Phase> = history.records.iter().filter_map(phase).collect();
        let at = phases.iter().position(|phase| *phase == Phase::Failed).expect("a record");
        assert!(!phases[at..].contains(&Phase::Begin), "{about}");
        assert_eq!(phases.iter().filter(|phase| **phase == Phase::Done).count(), *done, "{about}");
        assert!(history.pending().is_empty(), "{about}: running steps must be completed");
        (failure.step.to_string(), failure.node.clone())
    }
}

fn phase(record: &journal::JournalRecord) -> Option<Phase> {
    match &record.entry {
        Entry::Step { phase, .. } => Some(*phase),
        _ => None,
    }
}

/// A run without failures, and its end state, which all other runs must reach.
fn end_state(plan: &Arc<Plan>) -> (Runs, Finished, Snapshot) {
    let runs = Runs::new(plan);
    let ran = runs.up();
    assert!(ran.result.is_ok(), "{:?}", ran.result.err().map(|e| e.to_string()));
    let end = runs.lab.snapshot();
    (runs, ran, end)
}

#[test]
fn up_without_failures_completes_the_cluster_and_down_deletes_it() {
    let (runs, ran, end) = end_state(&sample("lab", 3, 2));
    let applied = ran.result.as_ref().expect("no failure");
    assert_eq!(applied.changed, ran.steps);
    let ended = |event: &&Event| matches!(event, Event::StepFinished { .. });
    assert_eq!(ran.events.iter().filter(ended).count(), ran.steps, "each step reports its duration");
    runs.resumes_to(&end, "at once again");
    let started = |event: &&Event| matches!(event, Event::StageStarted { .. });
    let finished = |event: &&Event| matches!(event, Event::StageFinished { .. });
    assert_eq!(ran.events.iter().filter(started).count(), ran.events.iter().filter(finished).count());
    runs.goes_away("a whole cluster");
}

#[test]
fn up_registers_a_node_again_that_the_api_has_lost() {
    let (runs, _, end) = end_state(&sample("lab", 1, 2));
    runs.lab.forget(&NodeName::worker(1));
    runs.resumes_to(&end, "one worker's object is gone");
}

/// Reaches the same intermediate state twice: once to continue with `up`, once to delete it with `down`.
fn both_ways(plan: &Arc<Plan>, end: &Snapshot, about: &str, reach: impl Fn(&Runs)) {
    let runs = Runs::new(plan);
    reach(&runs);
    runs.resumes_to(end, about);
    let runs = Runs::new(plan);
    reach(&runs);
    runs.goes_away(about);
}

#[test]
fn up_and_down_recover_from_a_failure_of_any_libvirt_call() {
    let plan = sample("lab", 3, 1);
    let (whole, _, end) = end_state(&plan);
    let before = Lab::new(&plan).host.calls().len();
    let calls = whole.lab.host.calls().len() - before;
    assert!(calls > 20, "{calls}");
    for strike in [FailurePoint::Before, FailurePoint::After] {
        for k in 1..=calls {
            both_ways(&plan, &end, &format!("{strike:?} call {k}"), |runs| {
                runs.lab.host.fail_at(k, strike);
                let ran = runs.up();
                let call = runs.lab.host.calls()[before + k - 1].clone();
                let about = format!("{strike:?} {call}");
                let (step, node) = ran.failed_once(&runs.history(), &about);
                let concerned = plan.nodes.iter().map(|node| &node.name).find(|name| call.contains(&name.to_string()));
                assert_eq!(node.as_ref(), concerned, "{about}: {step}");
                assert!(ran.error(&about).to_string().contains(call.split(' ').nth(1).expect("a name")), "{about}");
            });
        }
    }
}

/// For each step that runs in a node or waits for one.
#[test]
fn only_the_broken_step_fails_and_it_succeeds_once_repaired() {
    let plan = sample("lab", 3, 2);
    let (_, ran, end) = end_state(&plan);
    let on_host = ["network", "pools", "base image", "kernel"];
    let begun = ran.events.iter().filter_map(|event| match event {
        Event::StepStarted { step, .. } => Some(step.clone()),
        _ => None,
    });
    let inside: Vec<String> = begun
        .filter(|step| !on_host.contains(&step.as_str()))
        .filter(|step| !["disks ", "define ", "start "].iter().any(|verb| step.starts_with(verb)))
        .collect();
    assert!(inside.len() > 25, "{inside:?}");
    for step in &inside {
        both_ways(&plan, &end, step, |runs| {
            runs.lab.break_step(Some(step));
            let ran = runs.up();
            let (failed, node) = ran.failed_once(&runs.history(), step);
            assert_eq!(&failed, step);
            if let Some(node) = node {
                // The line names the node twice: in the step and in the reason.
                let text = ran.error(step).to_string();
                assert!(text.matches(&node.to_string()).count() >= 2, "{text}");
            }
            // Without a repair, the next run fails at the same step.
            assert!(
                matches!(runs.up().error(step), ApplyError::Failed { failures, .. } if failures[0].step.to_string() == *step),
                "{step}"
            );
            runs.lab.break_step(None);
        });
    }
}

/// Waits retry; steps that change something fail.
#[test]
fn up_recovers_from_a_connection_lost_during_any_command() {
    let plan = sample("lab", 1, 1);
    let (_, ran, end) = end_state(&plan);
    let commands = ran.guests.seen().len();
    assert!(commands > 10, "{commands}");
    let mut failed = BTreeSet::new();
    for at in 0..commands {
        let runs = Runs::new(&plan);
        let ran = runs.up_with(Some(at), usize::MAX);
        if ran.result.is_err() {
            failed.insert(ran.failed_once(&runs.history(), &format!("command {at}")).0);
        }
        runs.resumes_to(&end, &format!("command {at}"));
    }
    // Nodes run in parallel, so the order of commands varies, but some of them change something in every run.
    let acts = ["clock ", "etcd ", "apiserver ", "control plane ", "runtime ", "kubelet "];
    assert!(failed.iter().any(|step| acts.iter().any(|act| step.starts_with(act))), "{failed:?}");
    assert!(!failed.iter().any(|step| step.starts_with("ssh ")), "a wait must retry: {failed:?}");
}

/// The change may or may not have been made when the connection is lost.
#[test]
fn up_recovers_from_a_lost_answer_to_any_change_in_a_node_or_the_api() {
    let plan = sample("lab", 3, 1);
    let (whole, _, end) = end_state(&plan);
    let effects = whole.lab.effects().len();
    assert!(effects > 10, "{effects}");
    for strike in [FailurePoint::Before, FailurePoint::After] {
        for k in 1..=effects {
            let about = format!("{strike:?} effect {k}");
            both_ways(&plan, &end, &about, |runs| {
                runs.lab.fail_inside(k, strike);
                let ran = runs.up();
                let effect = runs.lab.effects()[k - 1].clone();
                // Writes to the API are retried; a change on a node fails the step.
                if effect == "manifest" || effect.starts_with("label ") {
                    assert!(ran.result.is_ok(), "{about}");
                } else {
                    let (step, node) = ran.failed_once(&runs.history(), &about);
                    assert!(effect.contains(&node.expect("a node").to_string()), "{effect}: {step}");
                }
            });
        }
    }
}

#[test]
fn up_and_down_recover_from_a_crash_before_or_after_any_journal_record() {
    let plan = sample("lab", 1, 1);
    failpoint::unwind_at(0);
    let (_, ran, end) = end_state(&plan);
    let points = failpoint::unwind_at(0);
    assert_eq!(points, 4 * ran.steps as u64, "before and after each of two records per step");
    for number in 1..=points {
        both_ways(&plan, &end, &format!("point {number}"), |runs| {
            failpoint::unwind_at(number);
            let killed = catch_unwind(AssertUnwindSafe(|| runs.up()));
            failpoint::unwind_at(0);
            assert!(killed.is_err(), "point {number}");
            let history = runs.history();
            assert_eq!(history.records.len() as u64, number / 2, "point {number}");
            let begun = history.records.iter().filter(|record| phase(record) == Some(Phase::Begin)).count();
            let done = history.records.len() - begun;
            assert_eq!(history.pending().len(), begun - done, "point {number}");
        });
    }
}

#[test]
fn an_interrupted_up_reports_the_remaining_steps_and_can_be_continued() {
    let plan = sample("lab", 1, 1);
    let (_, ran, end) = end_state(&plan);
    for after in 1..=ran.steps {
        both_ways(&plan, &end, &format!("stopped after {after}"), |runs| {
            let ran = runs.up_with(None, after);
            match ran.error("stopped") {
                ApplyError::Interrupted { done, left } => assert_eq!(done + left, ran.steps),
                other => panic!("stopped after {after}: {other}"),
            }
            assert!(runs.history().failed().is_empty(), "an interrupted step does not count as failed");
        });
    }
}

#[test]
fn after_a_host_reboot_up_starts_the_existing_vms() {
    let plan = sample("lab", 3, 2);
    let (runs, _, end) = end_state(&plan);
    let calls = runs.lab.host.calls().len();
    runs.lab.host.reboot();
    let ran = runs.up();
    assert!(ran.result.is_ok(), "{:?}", ran.result.err().map(|e| e.to_string()));
    let made: Vec<String> =
        runs.lab.host.calls()[calls..].iter().filter(|call| call.starts_with("ensure_domain")).cloned().collect();
    assert_eq!(made, Vec::<String>::new());
    assert_eq!(runs.lab.snapshot().of(&runs.lab.owner), end.of(&runs.lab.owner));
    assert_eq!(runs.up().steps, 0);
}

#[test]
fn a_failed_down_is_completed_by_the_next_one() {
    let plan = sample("lab", 3, 2);
    let calls = {
        let (runs, _, _) = end_state(&plan);
        let before = runs.lab.host.calls().len();
        runs.goes_away("counted");
        runs.lab.host.calls().len() - before
    };
    assert_eq!(calls, plan.nodes.len() + 2, "VMs, network, pool");
    for strike in [FailurePoint::Before, FailurePoint::After] {
        for k in 1..=calls {
            let (runs, _, _) = end_state(&plan);
            runs.lab.host.fail_at(k, strike);
            let error = block_on(remove(runs.lab.host.clone(), &runs.lab.owner, |_| ())).expect_err("simulated failure");
            assert!(error.to_string().contains("lab"), "{error}");
            runs.goes_away(&format!("{strike:?} {k}"));
        }
    }
}

/// Nodes answer with megabytes of control characters. Events, errors and the journal must stay short and readable.
#[test]
fn output_of_nodes_is_shortened_and_control_characters_are_removed() {
    let runs = Runs::new(&sample("lab", 3, 2));
    let (world, _) = runs.lab.world(None);
    let mut world = Arc::into_inner(world).expect("the only reference");
    let lab = runs.lab.clone();
    let mut flood = b"Job for ".to_vec();
    flood.resize(4 << 20, 0x1b);
    let shouts = FakeGuests::new()
        .then("true", [Reply::exit(1, "", flood.clone())])
        .on("FOLLOW_HOST=", Reply::ok(""))
        .on("systemctl daemon-reload", Reply::exit(1, "", flood))
        .with("", move |node, cmd| lab.answer(node, cmd));
    let shouts = Arc::new(shouts);
    world.guest = shouts.clone();
    let ran = runs.up_in(Arc::new(world), shouts, usize::MAX);
    let error = ran.error("shouted at").to_string();
    let ApplyError::Failed { failures, .. } = ran.error("shouted at") else { panic!("{error}") };
    let is_flooded = |error: &StepError| matches!(error, StepError::Unit { reason, .. } if reason.starts_with("Job for"));
    assert!(failures.iter().any(|failure| is_flooded(&failure.error)), "{error}");
    let clean = |text: &str| text.len() <= 4096 && !text.chars().any(|c| c.is_control() && c != '\n');
    assert!(clean(&error), "{} bytes", error.len());
    for event in &ran.events {
        let text = match event {
            Event::StepFailed { error, .. } => error,
            Event::StepStatus { status, .. } => status,
            _ => continue,
        };
        assert!(clean(text), "{} bytes", text.len());
    }
    let journal = std::fs::read_to_string(runs.journal()).expect("text");
    assert!(journal.lines().all(|line| clean(line) && !line.contains("\\u001b")), "{} bytes", journal.len());
    assert_eq!(runs.history().failed().len(), ran.events.iter().filter(|e| matches!(e, Event::StepFailed { .. })).count());
}
