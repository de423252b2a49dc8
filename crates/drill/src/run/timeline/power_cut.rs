//! The parts of an injection that only power cuts and crashes have: the stall of the disks before them, and the real power cut
//! after a crash that cannot be proven.

use super::inject::ProofTime;
use super::steps::StepHandle;
use super::{Timeline, dead_man_timeout};
use crate::workload::application::ApplicationLoad;
use futures::future::{join_all, try_join_all};
use ktcw_fault::inject::{PROOF_TIMEOUT, stall_for};
use ktcw_fault::kinds::crash;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::At;
use ktcw_fault::model::disk::DataDisk;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::sample::SampleRequest;
use ktcw_fault::model::script::Script;
use ktcw_fault::model::time_bounds::DurationExpr;
use ktcw_judge::history::failure::Failure;
use ktcw_model::cluster_time::{sleep, timeout};
use ktcw_model::spec::NodeName;
use std::collections::BTreeSet;
use std::time::Duration;

impl Timeline<'_> {
    /// Stalls the disks that the step has planned, all at once, so that the cut loses what was not flushed. Returns when it is
    /// time for the cut. Afterwards, the step's plan has only the disks that really have stalled.
    pub(super) async fn stall_disks(&self, step: StepHandle<'_>, script: &Script) -> Result<(), Failure> {
        let Some(mut stall) = step.read(|step| step.stall.clone()) else { return Ok(()) };
        if self.state.injector.skips_injection() {
            return Ok(());
        }
        stall.began = Some(self.state.clock.now());
        step.update(|step| step.stall = Some(stall.clone()));
        step.interrupt_other_faults(&script.inject);

        let length = stall.plan.length();
        let planned_disks = std::mem::take(&mut stall.plan.disks);
        // The client's writes may fail during the stall, and then no longer show where they go.
        let ports = self.state.application.as_ref().map(ApplicationLoad::write_ports).unwrap_or_default();
        let stalls = planned_disks
            .iter()
            .map(|(node, disk)| self.stall_disk(node, *disk, length, self.sample_disk(step, node, *disk, length, &ports)));
        let results = join_all(stalls).await;
        let mut missed_disks = Vec::new();
        for ((node, disk), has_stalled) in planned_disks.into_iter().zip(results) {
            if has_stalled? {
                stall.plan.disks.push((node, disk));
            } else {
                missed_disks.push(format!("the {disk} of {node}, which an earlier fault had stopped"));
            }
        }
        // The record has got its samples meanwhile, so only these two fields are changed.
        step.update(|step| {
            if let Some(recorded) = &mut step.stall {
                recorded.plan = stall.plan;
                recorded.missed.extend(missed_disks);
            }
        });
        Ok(())
    }

    /// Stalls one disk for `length`, runs `sampling` meanwhile, and returns whether the disk has stalled. A failure is an error,
    /// unless an earlier fault explains it.
    async fn stall_disk(
        &self,
        node: &NodeName,
        disk: DataDisk,
        length: Duration,
        sampling: impl Future<Output = ()>,
    ) -> Result<bool, FaultError> {
        self.state.report_act(&Act::StallDisk { node: node.clone(), disk });
        let stalling = stall_for(self.state.injector, node, disk, length, sampling);
        if !self.steps.has_stopped(node) {
            return stalling.await.map(|()| true);
        }
        // A node that is suspended or still boots cannot stall, but it can lose its power. The cut keeps its time in either case.
        let (stalled, ()) = tokio::join!(timeout(length + PROOF_TIMEOUT, stalling), sleep(length));
        Ok(matches!(stalled, Ok(Ok(()))))
    }

    /// Records what the application has not flushed to this disk, if the step has planned such a sample. After an error, the
    /// sample stays incomplete.
    async fn sample_disk(
        &self,
        step: StepHandle<'_>,
        node: &NodeName,
        disk: DataDisk,
        length: Duration,
        client_ports: &BTreeSet<u16>,
    ) {
        if disk != DataDisk::Volumes {
            return;
        }
        let planned = step.read(|step| step.stall.as_ref()?.samples.iter().find(|sample| sample.node == *node).cloned());
        let Some(planned) = planned else { return };
        let run_age = self.state.clock.now().since(At::ZERO);
        let request = SampleRequest { pods: &planned.pods, containers: &planned.seen.containers, client_ports, run_age, length };
        let Ok(seen) = self.state.injector.sample_disk(node, request).await else { return };
        step.update(|step| step.add_sample(node, self.state.clock.now(), seen));
    }

    /// Records which containers a crash has killed. Only the node knows which of them had a volume at that moment.
    pub(super) async fn note_crashed_containers(&self, step: StepHandle<'_>) -> Result<(), Failure> {
        let injector = self.state.injector;
        let record = step.snapshot();
        let Some(mut crash) = record.crash else { return Ok(()) };
        if injector.skips_injection() {
            return Ok(());
        }
        crash.containers = try_join_all(record.chosen.nodes.iter().map(|node| injector.crashed_containers(node))).await?.concat();
        step.update(|step| step.crash = Some(crash));
        Ok(())
    }

    /// Cuts the power of the nodes on which the old file system has survived a crash. Returns whether that has proven the step.
    /// Returns false at once if the step is unproven for another reason.
    pub(super) async fn fall_back_to_power_cut(&self, step: StepHandle<'_>, hold: &DurationExpr) -> Result<bool, Failure> {
        let record = step.snapshot();
        let unproven = record.proofs.iter().filter(|check| !check.proof.held).map(|check| &check.claim);
        let Some(power_cut) = crash::fallback(unproven) else { return Ok(false) };
        if self.state.injector.skips_injection() {
            return Ok(false);
        }
        self.state.report_progress("something still uses the old file system, so a real power cut must follow");
        self.ensure_repair(&power_cut, dead_man_timeout(hold, &power_cut, self.timing())).await?;

        // The power cut replaces a part of the crash's repair.
        let combined = crash::with_fallback(record.script.clone(), &power_cut);
        for replaced in record.script.repair.iter().filter(|act| !combined.repair.contains(act)) {
            self.outstanding.remove(replaced);
        }
        step.update(|step| step.script = combined);

        self.avoid_disturbed_nodes();
        step.interrupt_other_faults(&power_cut.inject);
        try_join_all(power_cut.inject.iter().map(|act| self.start_act(act))).await?;
        Ok(self.prove(step, ProofTime::AfterInjection).await)
    }
}
