//! What all pages share: the latest facts, the timeline, the trace and the jobs.

use crate::facts::Facts;
use crate::jobs::{Jobs, Program};
use crate::labs::{Catalogue, OpenLab};
use crate::offers::{Offer, Subject, menu};
use crate::parts::{Part, Parts};
use crate::scene::Scene;
use crate::timeline::Timeline;
use crate::token::Token;
use ktcw_engine::{Env, OpError};
use ktcw_fault::model::clock::At;
use ktcw_model::host_time;
use ktcw_state::ClusterDir;
use serde::Serialize;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const MAX_TRACE: usize = 100;
/// How often the timeline is drawn if the picture does not change, in real time.
const DRAWING_INTERVAL: Duration = Duration::from_millis(900);

pub(crate) struct Hub {
    pub env: Env,
    pub program: Program,
    pub token: Token,
    pub parts: Parts,
    pub jobs: Jobs,
    shown: Mutex<Shown>,
}

#[derive(Default)]
struct Shown {
    /// There are none while the cluster cannot be watched.
    facts: Option<Arc<Facts>>,
    timeline: Timeline,
    trace: VecDeque<TraceRow>,
    test_writes: TestWrites,
    /// When the timeline was last drawn.
    drawn: Option<Instant>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum TestWrites {
    #[default]
    Off,
    /// Says whether the last one has succeeded, once one has ended.
    On(Option<bool>),
}

#[derive(Serialize)]
struct TraceRow {
    at: At,
    revision: i64,
    key: String,
    writer: String,
    object: String,
    change: String,
}

/// What the page shows around the picture.
#[derive(Default, Serialize)]
struct Status<'a> {
    cluster: &'a str,
    /// Why there is no picture.
    absence: Option<Absence<'a>>,
    dilation: u32,
    is_blind: bool,
    has_open_lab: bool,
    busy_with: Option<&'a str>,
    sends_test_writes: bool,
    cluster_offers: Vec<Offer>,
    lab_offers: Vec<Offer>,
}

#[derive(Serialize)]
struct Absence<'a> {
    heading: String,
    detail: Option<&'a str>,
    hint: Option<String>,
}

impl Hub {
    pub(crate) fn new(env: Env, program: Program, token: Token) -> Hub {
        let parts = Parts::default();
        Hub { env, program, token, jobs: Jobs::new(parts.clone()), parts, shown: Mutex::default() }
    }

    fn shown(&self) -> MutexGuard<'_, Shown> {
        self.shown.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn facts(&self) -> Result<Arc<Facts>, OpError> {
        self.shown()
            .facts
            .clone()
            .ok_or_else(|| OpError::failed("the cluster is not being watched").hint("try again in a moment"))
    }

    pub(crate) fn scene_at(&self, at: At) -> Option<Arc<Scene>> {
        self.shown().timeline.scene_at(at)
    }

    /// Shows the facts that hold after `elapsed` of cluster time.
    pub(crate) fn show(&self, elapsed: Duration, mut facts: Facts) {
        let mut shown = self.shown();
        if facts.is_blind() {
            shown.test_writes = TestWrites::Off;
            facts.hide_causes();
        }
        self.show_scene(&mut shown, elapsed, &facts);
        self.show_trace(&mut shown, &facts);
        self.parts.publish(Part::Lab, &OpenLab::of(&facts, &self.token));
        if shown.facts.as_ref().is_none_or(|last| !Arc::ptr_eq(&last.records, &facts.records)) {
            self.parts.publish(Part::Catalogue, &Catalogue::of(&facts, &self.token));
        }
        let status = Status {
            cluster: self.env.cluster.as_str(),
            absence: None,
            dilation: facts.plan.resolved.dilation.factor(),
            is_blind: facts.is_blind(),
            has_open_lab: facts.has_open_lab(),
            busy_with: facts.busy_with(),
            sends_test_writes: shown.test_writes != TestWrites::Off,
            cluster_offers: menu(&facts, &Subject::Cluster).offers,
            lab_offers: menu(&facts, &Subject::Labs).offers,
        };
        self.parts.publish(Part::Status, &status);
        shown.facts = Some(Arc::new(facts));
    }

    fn show_scene(&self, shown: &mut Shown, elapsed: Duration, facts: &Facts) {
        let timeline = &mut shown.timeline;
        let before = timeline.scene_at(timeline.now());
        let last_event = timeline.events.back().cloned();
        timeline.advance(elapsed);
        let scene = timeline.add(facts);
        if before.as_ref().is_none_or(|before| before.control != scene.control) {
            self.parts.publish(Part::Control, &scene.control);
        }
        if before.as_ref().is_none_or(|before| !Arc::ptr_eq(&before.workers, &scene.workers)) {
            self.parts.publish(Part::Workers, &scene.workers);
        }
        let has_news = before.is_none() || timeline.events.back() != last_event.as_ref();
        if has_news {
            self.parts.publish(Part::Events, &timeline.events);
        }
        let now = host_time::now();
        if has_news || shown.drawn.is_none_or(|drawn| now.duration_since(drawn) >= DRAWING_INTERVAL) {
            self.parts.publish(Part::Drawing, &timeline.drawing());
            shown.drawn = Some(now);
        }
    }

    fn show_trace(&self, shown: &mut Shown, facts: &Facts) {
        let writes = &facts.mirror.writes;
        if writes.is_empty() && shown.facts.is_some() {
            return;
        }
        let at = shown.timeline.now();
        shown.trace.extend(writes.iter().map(|row| TraceRow {
            at,
            revision: row.revision,
            key: row.key.clone(),
            writer: row.writer.to_string(),
            object: row.object.clone(),
            change: row.change.clone(),
        }));
        let surplus = shown.trace.len().saturating_sub(MAX_TRACE);
        shown.trace.drain(..surplus);
        self.parts.publish(Part::Trace, &shown.trace);
    }

    /// Takes the picture away. Without a `problem`, the watcher only reconnects.
    pub(crate) fn show_nothing(&self, elapsed: Duration, problem: Option<&OpError>) {
        let Env { cluster, state_dir, .. } = &self.env;
        let absence = match problem {
            _ if !ClusterDir::exists(state_dir, cluster) => Absence {
                heading: format!("There is no cluster {cluster} yet"),
                detail: Some("Create it in a terminal. This page shows it as soon as its VMs are planned."),
                hint: Some(format!("ktcw-vm up --etcd 3 --workers 2 -c {cluster}")),
            },
            Some(error) => Absence {
                heading: format!("Cluster {cluster} cannot be shown"),
                detail: Some(&error.message),
                hint: error.hint.clone(),
            },
            None => Absence { heading: format!("Connecting to cluster {cluster}"), detail: None, hint: None },
        };
        let mut shown = self.shown();
        shown.facts = None;
        shown.timeline.advance(elapsed);
        shown.timeline.interrupt();
        self.parts.publish(Part::Status, &Status { cluster: cluster.as_str(), absence: Some(absence), ..Status::default() });
        self.parts.publish(Part::Drawing, &shown.timeline.drawing());
    }

    /// Adds a major event that no comparison of facts can find.
    pub(crate) fn tell(&self, text: &str) {
        self.shown().timeline.tell(text.to_owned(), true);
    }

    pub(crate) fn switch_test_writes(&self, is_on: bool) {
        self.shown().test_writes = if is_on { TestWrites::On(None) } else { TestWrites::Off };
    }

    pub(crate) fn sends_test_writes(&self) -> bool {
        self.shown().test_writes != TestWrites::Off
    }

    pub(crate) fn last_test_write(&self) -> Option<bool> {
        if let TestWrites::On(outcome) = self.shown().test_writes { outcome } else { None }
    }

    pub(crate) fn note_test_write(&self, has_succeeded: bool) {
        if let TestWrites::On(outcome) = &mut self.shown().test_writes {
            *outcome = Some(has_succeeded);
        }
    }
}
