//! Reports the stages of `up` that have no steps, such as the preflight and the verification.

use ktcw_model::event::{Event, Events, Stage};
use ktcw_model::host_time;
use std::time::Instant;

/// Sends the start and end events of a stage that has no steps.
pub(crate) struct StageTimer {
    events: Events,
    stage: Stage,
    begin: Instant,
}

impl StageTimer {
    pub(crate) fn begin(events: &Events, stage: Stage) -> Self {
        events.send(Event::StageStarted { stage });
        Self { events: events.clone(), stage, begin: host_time::now() }
    }
    /// Ends a stage that has changed nothing.
    pub(crate) fn finish(&self) {
        self.finish_with(false);
    }

    /// Ends a stage that may have changed something.
    pub(crate) fn finish_with(&self, changed: bool) {
        self.events.send(Event::StageFinished { stage: self.stage, elapsed: self.begin.elapsed(), changed });
    }

    /// Ends a stage whose work counts as a single step that has changed something.
    pub(crate) fn finish_as_step(&self, step: &str) {
        let stage = self.stage;
        let elapsed = self.begin.elapsed();
        self.events.send(Event::StepFinished { stage, step: step.to_owned(), node: None, elapsed, changed: true });
        self.events.send(Event::StageFinished { stage, elapsed, changed: true });
    }
}
