//! Repeats the first fault of a drill. Each round is a step of its own, so the judge needs no special rules for most limits.

use super::{Stop, Timeline};
use crate::history::marks::Marks;
use crate::history::record::Record;
use crate::run::state::RunState;
use ktcw_fault::inject::repair::undo;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::injector::Scope;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::DurationExpr;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use std::ops::RangeInclusive;
use std::time::Duration;

/// For how long the client writes between two rounds. It varies, so that the cuts meet periodic flushes in different state.
const WRITING_MS: RangeInclusive<u64> = 1000..=3000;

impl Timeline<'_> {
    /// Ends early if the application does not come back. The judge then finds fewer steps than rounds.
    pub(super) async fn later_rounds(&self, fault: &Fault, target: &FaultTarget, hold: &DurationExpr) -> Result<(), Stop> {
        let RunState { record, options, application: Some(load), .. } = self.phases else { return Ok(()) };
        let mut random = StdRng::seed_from_u64(options.seed);
        for finished in 1..record.rounds() {
            if self.has_failed_step() {
                break;
            }
            self.complete_repair(finished - 1).await?;
            let writing = Duration::from_millis(random.random_range(WRITING_MS));
            if !self.state.await_next_round(load, &self.record_so_far(), writing).await {
                break;
            }
            let title = format!("round {} of {}", finished + 1, record.rounds());
            self.state.report_progress(&title);
            // Consecutive seeds take the candidates in turn.
            let seed = options.seed.wrapping_add(finished as u64);
            match self.state.plan_with_seed(fault, target, hold.of(self.timing()), seed).await {
                Ok(step) => {
                    let index = self.add(step);
                    self.inject(index, hold).await?;
                    self.hold(index, hold).await?;
                }
                Err(error) => self.add_unplanned(title, fault.clone(), error)?,
            }
        }
        Ok(())
    }

    /// Repeats what has failed in the repair of a round, and waits for the nodes that it has started, whose clocks must be set.
    async fn complete_repair(&self, index: usize) -> Result<(), Stop> {
        let RunState { etcd_cluster, injector, .. } = self.state;
        let (script, failed) = (self.steps.borrow()[index].script.clone(), self.outstanding_acts());
        if failed.is_empty() && !script.repair.iter().any(|act| act.starts_vms() || act.stops_vms()) {
            return Ok(());
        }
        let (scope, tidy, report_act) = (Scope::of([&script]), self.state.tidy(), |act: &Act| self.state.report_act(act));
        undo(etcd_cluster, *injector, &scope, &failed, &tidy, &mut Vec::new(), &report_act).await?;
        self.outstanding.borrow_mut().clear();
        self.end(index);
        self.avoid_disturbed_nodes();
        Ok(())
    }

    fn record_so_far(&self) -> Record {
        let (record, steps) = (&self.state.record, self.steps.borrow().clone());
        Record { marks: Marks { inject: steps[0].inject, ..record.marks }, steps, ..record.clone() }
    }
}
