//! Collects the durations of stages and steps from progress events, for `--timings`.

use crate::event::{Event, Stage};
use crate::spec::NodeName;
use std::time::Duration;

/// When a step ran, and for how long.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct StepTiming {
    /// The stage that the step belongs to.
    pub stage: Stage,
    /// The node that the step works on, or `None` if it concerns the whole cluster.
    pub node: Option<NodeName>,
    /// The step's name, such as `start controller-0`.
    pub step: String,
    /// Real time from the start of the command to the start of the step.
    pub began: Duration,
    /// Real time until the step finished or failed.
    pub took: Duration,
}

/// The duration of a stage, from its first start to its last end. `began` counts from the start of the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub struct StageTiming {
    pub(crate) stage: Stage,
    pub(crate) began: Duration,
    pub(crate) took: Duration,
}

impl StageTiming {
    /// The time from the first start to the last end of those `parts` that belong to `stage`, if there are any.
    fn covering(stage: Stage, parts: &[StageTiming]) -> Option<StageTiming> {
        let own = parts.iter().filter(|part| part.stage == stage);
        let began = own.clone().map(|part| part.began).min()?;
        let end = own.map(|part| part.began + part.took).max()?;
        Some(StageTiming { stage, began, took: end - began })
    }
}

/// The steps and stages of one command that have ended so far, with their durations in real time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Timings {
    steps: Vec<StepTiming>,
    spans: Vec<StageTiming>,
}

impl Timings {
    /// Records an event at `at`, the time since the command started. Only events at the end of a step or stage matter; they
    /// include the duration.
    pub fn record(&mut self, event: &Event, at: Duration) {
        match event {
            Event::StepFinished { stage, step, node, elapsed, .. } | Event::StepFailed { stage, step, node, elapsed, .. } => {
                let began = at.saturating_sub(*elapsed);
                self.steps.push(StepTiming { stage: *stage, node: node.clone(), step: step.clone(), began, took: *elapsed });
            }
            Event::StageFinished { stage, elapsed, .. } => {
                self.spans.push(StageTiming { stage: *stage, began: at.saturating_sub(*elapsed), took: *elapsed });
            }
            _ => {}
        }
    }

    /// All steps, sorted by start time.
    pub fn steps(&self) -> Vec<&StepTiming> {
        let mut steps: Vec<&StepTiming> = self.steps.iter().collect();
        steps.sort_by_key(|timing| timing.began);
        steps
    }

    /// All recorded stages, sorted by start time. Steps count too, because a failed stage has no end event, and a stage may run
    /// more than once.
    pub fn stages(&self) -> Vec<StageTiming> {
        let steps = self.steps.iter().map(|timing| StageTiming { stage: timing.stage, began: timing.began, took: timing.took });
        let all: Vec<StageTiming> = self.spans.iter().copied().chain(steps).collect();
        let mut stages: Vec<StageTiming> =
            Stage::ALL.into_iter().filter_map(|stage| StageTiming::covering(stage, &all)).collect();
        stages.sort_by_key(|span| span.began);
        stages
    }

    /// A table with a line for each stage, followed by its steps and their nodes.
    pub fn table(&self) -> String {
        let steps = self.steps();
        let mut text = format!("\n{:>8} {:>8}  stage\n{:>8} {:>8}    {:<14} step\n", "began", "took", "", "", "node");
        for span in self.stages() {
            text.push_str(&format!("{} {}  {}\n", seconds(span.began), seconds(span.took), span.stage));
            for timing in steps.iter().filter(|timing| timing.stage == span.stage) {
                let node = timing.node.as_ref().map_or_else(|| "cluster".to_owned(), NodeName::to_string);
                // The node has its own column, so remove it from the end of the step's name.
                let step = timing.step.strip_suffix(&node).map_or(timing.step.as_str(), str::trim_end);
                text.push_str(&format!("{} {}    {node:<14} {step}\n", seconds(timing.began), seconds(timing.took)));
            }
        }
        text
    }
}

fn seconds(time: Duration) -> String {
    format!("{:>7.1}s", time.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn stage(stage: Stage, elapsed: u64) -> Event {
        Event::StageFinished { stage, elapsed: ms(elapsed), changed: true }
    }

    fn step(stage: Stage, step: &str, node: Option<NodeName>, elapsed: u64) -> Event {
        Event::StepFinished { stage, step: step.to_owned(), node, elapsed: ms(elapsed), changed: true }
    }

    fn sample() -> Timings {
        let zero = NodeName::controller(0);
        let mut timings = Timings::default();
        for (at, event) in [
            (250, stage(Stage::Preflight, 240)),
            (260, Event::StageStarted { stage: Stage::Network }),
            (700, step(Stage::Network, "pools", None, 400)),
            (700, stage(Stage::Network, 400)),
            (2600, step(Stage::Vms, "start controller-0", Some(zero.clone()), 300)),
            (2650, step(Stage::Network, "base volume", None, 1900)),
            (2650, stage(Stage::Network, 1900)),
            (17_640, step(Stage::Vms, "ssh controller-0", Some(zero.clone()), 15_000)),
            (17_640, stage(Stage::Vms, 15_340)),
            (17_650, Event::Note { text: "keeping a golden snapshot".to_owned() }),
            (21_500, stage(Stage::Golden, 3_800)),
        ] {
            timings.record(&event, ms(at));
        }
        timings
    }

    #[test]
    fn a_stage_lasts_from_its_first_start_to_its_last_end() {
        let spans: Vec<(Stage, u64, u64)> =
            sample().stages().iter().map(|s| (s.stage, s.began.as_millis() as u64, s.took.as_millis() as u64)).collect();
        let expected = [
            (Stage::Preflight, 10, 240),
            (Stage::Network, 300, 2350),
            (Stage::Vms, 2300, 15_340),
            (Stage::Golden, 17_700, 3_800),
        ];
        assert_eq!(spans, expected);
    }

    #[test]
    fn the_table_lists_stages_and_steps_by_start_time() {
        insta::assert_snapshot!(sample().table());
    }

    #[test]
    fn failed_steps_are_included() {
        let mut timings = Timings::default();
        assert_eq!((timings.stages(), timings.steps().len()), (vec![], 0));
        let node = Some(NodeName::worker(1));
        let stage = Stage::Workers;
        let step = "ready worker-1".to_owned();
        let error = "not ready".to_owned();
        timings.record(&Event::StepFailed { stage, step, node, elapsed: ms(900), error }, ms(1000));
        assert_eq!(timings.stages(), [StageTiming { stage, began: ms(100), took: ms(900) }]);
        insta::assert_snapshot!(timings.table());
    }

    /// Durations are objects with seconds and nanoseconds.
    #[test]
    fn the_json_format_is_stable() {
        let timings = sample();
        let rows = serde_json::to_value(timings.steps()).expect("JSON");
        let began = serde_json::json!({ "secs": 2, "nanos": 640_000_000 });
        let took = serde_json::json!({ "secs": 15, "nanos": 0 });
        let row = serde_json::json!({
            "stage": "vms", "node": "controller-0", "step": "ssh controller-0", "began": began, "took": took,
        });
        assert_eq!(rows[3], row);
        let spans = serde_json::to_value(timings.stages()).expect("JSON");
        assert_eq!(spans[3]["stage"], "golden");
    }
}
