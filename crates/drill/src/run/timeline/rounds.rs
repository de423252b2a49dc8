//! Repeats the first fault of a drill. Each round is a step of its own, so the judge needs no special rules for most limits.

use super::outstanding::OutstandingRepairs;
use super::steps::StepHandle;
use super::{Stop, Timeline};
use crate::run::state::RunState;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::injector::RepairScope;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::DurationExpr;
use ktcw_judge::history::marks::Marks;
use ktcw_judge::history::record::Record;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::ops::RangeInclusive;
use std::time::Duration;

/// How long the client writes between two rounds. It varies, so that the cuts meet periodic flushes in different phases.
const WRITING_MS: RangeInclusive<u64> = 1000..=3000;

impl Timeline<'_> {
    /// Performs the rounds after the first. Each begins when the previous fault is repaired and the application works again, and
    /// chooses its targets again. Ends early if the application does not come back. The judge then finds fewer steps than rounds.
    pub(super) async fn run_later_rounds(&self, fault: &Fault, target: &FaultTarget, hold: &DurationExpr) -> Result<(), Stop> {
        let RunState { record, options, application: Some(load), .. } = self.state else { return Ok(()) };
        let mut random = StdRng::seed_from_u64(options.seed);
        for finished_rounds in 1..record.rounds() {
            if self.steps.has_failed_step() {
                break;
            }
            self.complete_repair(self.steps.nth(finished_rounds - 1)).await?;
            // A round that loses everything since the previous one must exceed the RPO.
            let writing = record.drill.rpo().unwrap_or_default() + Duration::from_millis(random.random_range(WRITING_MS));
            if !self.state.await_next_round(load, &self.record_so_far(), writing).await {
                break;
            }
            let title = format!("round {} of {}", finished_rounds + 1, record.rounds());
            self.state.report_progress(&title);
            // Consecutive seeds take the candidates in turn.
            let seed = options.seed.wrapping_add(finished_rounds as u64);
            match self.state.plan_with_seed(fault, target, hold.of(self.timing()), seed).await {
                Ok(step) => self.run_planned_fault(step, hold).await?,
                Err(error) => self.add_unplanned(title, fault.clone(), error)?,
            }
        }
        Ok(())
    }

    /// Repeats what has failed in the repair of a round, and waits for the nodes that it has started, whose clocks must be set.
    pub(super) async fn complete_repair(&self, round: StepHandle<'_>) -> Result<(), Stop> {
        let script = round.script();
        let failed_acts = self.outstanding.acts();
        if failed_acts.is_empty() && !script.repair.iter().any(|act| act.starts_vms() || act.stops_vms()) {
            return Ok(());
        }
        self.undo(&RepairScope::of([&script]), &failed_acts).await?;
        self.settle(OutstandingRepairs::clear);
        round.end();
        self.avoid_disturbed_nodes();
        Ok(())
    }

    /// Returns the record of the run with the steps so far. The run's own record gets them only at the end.
    pub(super) fn record_so_far(&self) -> Record {
        let record = &self.state.record;
        let steps = self.steps.read(<[_]>::to_vec);
        Record { marks: Marks { inject: steps[0].inject, ..record.marks }, steps, ..record.clone() }
    }
}
