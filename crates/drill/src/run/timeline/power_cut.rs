//! What only power cuts and crashes have: the stall before them, and the real power cut after a crash that cannot be proven.

use super::{Timeline, dead_man_timeout};
use crate::history::failure::Failure;
use crate::history::step::{StallSample, injected_acts};
use crate::run::state::RunState;
use futures::future::{join_all, try_join_all};
use ktcw_fault::inject::{PROOF_TIMEOUT, stall_for};
use ktcw_fault::kinds::crash;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::disk::DataDisk;
use ktcw_fault::model::script::Script;
use ktcw_fault::model::time_bounds::DurationExpr;
use ktcw_model::cluster_time::{sleep, timeout};
use ktcw_model::spec::NodeName;
use std::time::Duration;

impl Timeline<'_> {
    /// Stalls the disks before a power cut, all at once. Returns when it is time for the cut.
    pub(super) async fn stall(&self, index: usize, script: &Script) -> Result<(), Failure> {
        let RunState { injector, clock, .. } = self.state;
        let Some(mut stall) = self.steps.borrow()[index].stall.clone().filter(|_| !injector.skips_injection()) else {
            return Ok(());
        };
        stall.began = Some(clock.now());
        self.steps.borrow_mut()[index].stall = Some(stall.clone());
        self.interrupt_other_faults(index, &script.inject);
        let length = stall.plan.length();
        let stall_one = async |(node, disk): &(NodeName, DataDisk)| {
            self.state.report_act(&Act::StallDisk { node: node.clone(), disk: *disk });
            let stalling = stall_for(*injector, node, *disk, length, self.sample(index, node, *disk, length));
            if !injected_acts(&self.steps.borrow()).iter().any(|(_, act)| act.stops_vms() && act.nodes().contains(&node)) {
                return stalling.await.map(|()| true);
            }
            // A node that is suspended or still boots cannot stall, but it can lose its power.
            Ok(matches!(tokio::join!(timeout(length + PROOF_TIMEOUT, stalling), sleep(length)).0, Ok(Ok(()))))
        };
        let results = join_all(stall.plan.disks.iter().map(stall_one)).await;
        for ((node, disk), has_stalled) in std::mem::take(&mut stall.plan.disks).into_iter().zip(results) {
            match has_stalled? {
                true => stall.plan.disks.push((node, disk)),
                false => stall.missed.push(format!("the {disk} of {node}, which an earlier fault had stopped")),
            }
        }
        for recorded in self.steps.borrow_mut()[index].stall.iter_mut() {
            (recorded.plan, recorded.missed) = (stall.plan.clone(), stall.missed.clone());
        }
        Ok(())
    }

    /// Takes the sample that the step has planned for this disk. After an error it stays incomplete.
    async fn sample(&self, index: usize, node: &NodeName, disk: DataDisk, length: Duration) {
        let is_for_disk = |sample: &StallSample| sample.node == *node && disk == DataDisk::Volumes;
        let planned =
            self.steps.borrow()[index].stall.iter().flat_map(|stall| &stall.samples).find(|it| is_for_disk(it)).cloned();
        let Some(planned) = planned else { return };
        let Ok(seen) = self.state.injector.sample_disk(node, &planned.pods, length).await else { return };
        let step = &mut self.steps.borrow_mut()[index];
        if let Some(sample) = step.stall.iter_mut().flat_map(|stall| &mut stall.samples).find(|it| is_for_disk(it)) {
            (sample.at, sample.seen) = (Some(self.state.clock.now()), seen);
        }
    }

    /// Only the node knows which containers had a volume at the moment of a crash.
    pub(super) async fn note_crashed_containers(&self, index: usize) -> Result<(), Failure> {
        let (step, injector) = (self.steps.borrow()[index].clone(), self.state.injector);
        let Some(mut crash) = step.crash.filter(|_| !injector.skips_injection()) else { return Ok(()) };
        crash.containers = try_join_all(step.chosen.nodes.iter().map(|node| injector.crashed_containers(node))).await?.concat();
        self.steps.borrow_mut()[index].crash = Some(crash);
        Ok(())
    }

    /// Cuts the power of the nodes on which the old file system has survived a crash. Returns whether that has proven the step.
    pub(super) async fn fall_back_to_power_cut(&self, index: usize, hold: &DurationExpr) -> Result<bool, Failure> {
        let step = self.steps.borrow()[index].clone();
        let unproven = step.proofs.iter().filter(|check| !check.proof.held).map(|check| &check.claim);
        let Some(power_cut) = crash::fallback(unproven).filter(|_| !self.state.injector.skips_injection()) else {
            return Ok(false);
        };
        self.state.report_progress("something still uses the old file system, so a real power cut must follow");
        self.ensure_repair(&power_cut, dead_man_timeout(hold, &power_cut, self.timing())).await?;
        let script = crash::with_fallback(step.script.clone(), &power_cut);
        self.outstanding.borrow_mut().retain(|(act, _)| script.repair.contains(act) || !step.script.repair.contains(act));
        self.steps.borrow_mut()[index].script = script;
        self.avoid_disturbed_nodes();
        self.interrupt_other_faults(index, &power_cut.inject);
        try_join_all(power_cut.inject.iter().map(|act| self.start(act))).await?;
        Ok(self.prove(index, false).await)
    }
}
