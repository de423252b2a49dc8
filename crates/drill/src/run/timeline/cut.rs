//! What only a power cut has: the stall before it.

use super::Timeline;
use crate::history::failure::Failure;
use crate::history::record::injected_acts;
use crate::run::phases::Phases;
use futures::future::join_all;
use ktcw_fault::inject::{PROOF_TIMEOUT, stall_for};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::disk::DataDisk;
use ktcw_fault::model::script::Script;
use ktcw_model::cluster_time::{sleep, timeout};
use ktcw_model::spec::NodeName;

impl Timeline<'_> {
    /// Stalls the disks before a power cut, all at once. Returns when it is time for the cut.
    pub(super) async fn stall(&self, index: usize, script: &Script) -> Result<(), Failure> {
        let Phases { injector, clock, .. } = self.phases;
        let Some(mut stall) = self.steps.borrow()[index].stall.clone().filter(|_| !injector.skips_injection()) else {
            return Ok(());
        };
        stall.began = Some(clock.now());
        self.steps.borrow_mut()[index].stall = Some(stall.clone());
        self.interrupt_other_faults(index, &script.inject);
        let length = stall.plan.length();
        let stall_one = async |(node, disk): &(NodeName, DataDisk)| {
            self.phases.report_act(&Act::StallDisk { node: node.clone(), disk: *disk });
            let stalling = stall_for(*injector, node, *disk, length);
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
        self.steps.borrow_mut()[index].stall = Some(stall);
        Ok(())
    }
}
