//! Runs the faults and commands of a drill, which may overlap. Each fault is journalled, injected, proven, held and repaired.

use super::record::{Record, StepRecord};
use super::run::Context;
use super::targets;
use crate::model::application::Step;
use crate::model::clock::{At, Clock, human};
use crate::model::drill::{Fault, FaultTarget};
use crate::model::injector::{Injector as _, Pending};
use crate::model::script::Script;
use crate::model::script_actions::{Act, Claim};
use crate::model::time_bounds::Bound;
use crate::run::options::HOLDING;
use crate::run::repair::{disarm_if_repaired, perform_each, undo};
use crate::run::{DEAD_MAN_MARGIN, check_claim};
use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, Shared};
use futures::future::{join_all, try_join_all};
use ktcw_model::cluster_time::sleep;
use ktcw_model::sanitize::one_line;
use std::cell::RefCell;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

type Injection<'a> = Shared<LocalBoxFuture<'a, Result<(), String>>>;

pub(super) struct Timeline<'a> {
    context: &'a Context<'a>,
    record: &'a RefCell<Record>,
    clock: Clock,
    /// The repairs that have not succeeded yet, with the time at which the nodes' own timers may do them.
    outstanding: tokio::sync::Mutex<Vec<(Act, At)>>,
    /// An abandoned injection would continue on its node, so the repair must not overtake it.
    injections: RefCell<Vec<Injection<'a>>>,
}

impl<'a> Timeline<'a> {
    pub fn new(context: &'a Context<'a>, record: &'a RefCell<Record>, clock: Clock) -> Self {
        Timeline { context, record, clock, outstanding: tokio::sync::Mutex::default(), injections: RefCell::default() }
    }

    /// Ends at the first error. In every case, `repair` must follow.
    pub async fn run(&self) -> Result<(), String> {
        let drill = self.context.drill;
        let first = self.inject(&drill.fault, &drill.target, &drill.hold).await?;
        let later = try_join_all(drill.then.iter().map(|step| self.later(step)));
        tokio::try_join!(self.hold(first, &drill.hold), later).map(drop)
    }

    async fn later(&self, step: &Step) -> Result<(), String> {
        sleep(step.at.of(self.context.timing())).await;
        if let Step { fault: Some(fault), target: Some(target), hold: Some(hold), .. } = step {
            return self.hold(self.inject(fault, target, hold).await?, hold).await;
        }
        let command = step.command.as_deref().unwrap_or_default();
        let index = self.begin(format!("run {}", one_line(command)), Vec::new());
        self.context
            .access
            .shell
            .run(command, COMMAND_TIMEOUT)
            .await
            .map_err(|why| format!("the command at {} failed: {why}", step.at))?;
        self.end(index);
        Ok(())
    }

    /// Returns the index of its record, and its script.
    async fn inject(&self, fault: &Fault, target: &FaultTarget, hold: &Bound) -> Result<(usize, Script), String> {
        let Context { drill, vms, api, options, .. } = self.context;
        let script = targets::resolve(&vms.plan, api, drill, (fault, target), options.seed).await?;
        let timing = self.context.timing();
        self.ensure_repair(&script, hold.of(timing) + script.allowance(timing) + DEAD_MAN_MARGIN * 2).await?;
        let index = self.begin(script.inject.iter().map(Act::to_string).collect::<Vec<_>>().join(", "), script.inject.clone());
        try_join_all(script.inject.iter().cloned().map(|act| self.start(act))).await?;
        self.prove(index, &script.claims, false).await.map(|()| (index, script))
    }

    fn start(&self, act: Act) -> Injection<'a> {
        // These only wait for pods to end, which can take minutes.
        let (vms, may_abandon) = (self.context.vms, matches!(act, Act::Drain { .. } | Act::DeletePod { .. }));
        let injection = async move { vms.perform(&act).await.map_err(|error| error.to_string()) }.boxed_local().shared();
        self.injections.borrow_mut().extend((!may_abandon).then(|| injection.clone()));
        injection
    }

    /// Journals the repair and starts timers on the nodes, in case this process is killed.
    async fn ensure_repair(&self, script: &Script, after: Duration) -> Result<(), String> {
        let (mut outstanding, now) = (self.outstanding.lock().await, self.clock.now());
        if let Some((act, _)) = outstanding.iter().find(|(act, _)| script.repair.contains(act)) {
            return Err(format!("two faults of the same kind overlap on one target, and would share one repair ({act})"));
        }
        outstanding.extend(script.repair.iter().map(|act| (act.clone(), now.plus(after))));
        let (run, drill) = (self.context.options.run.clone(), self.context.drill.name.clone());
        let repair = outstanding.iter().map(|(act, _)| act.clone()).collect();
        self.context.log.record(&Pending { run, drill, repair, tidy: Vec::new() }).map_err(|error| error.to_string())?;
        // New timers replace all earlier ones on their nodes.
        let nodes = script.touches();
        let (acts, due): (Vec<Act>, Vec<At>) =
            outstanding.iter().filter(|(act, _)| act.nodes().iter().any(|node| nodes.contains(node))).cloned().unzip();
        self.context.vms.arm(&acts, due.into_iter().max().unwrap_or(now).since(now)).await.map_err(|error| error.to_string())
    }

    async fn prove(&self, index: usize, claims: &[Claim], still: bool) -> Result<(), String> {
        let proofs = join_all(claims.iter().map(|claim| check_claim(self.context.vms, claim, still, self.clock))).await;
        let missing = proofs
            .iter()
            .find(|check| !check.proof.held)
            .map(|check| format!("could not confirm that {}: {}", check.claim, check.proof.evidence));
        self.record.borrow_mut().steps[index].proofs.extend(proofs);
        missing.map_or(Ok(()), Err)
    }

    async fn hold(&self, (index, mut script): (usize, Script), hold: &Bound) -> Result<(), String> {
        let hold = hold.of(self.context.timing());
        self.context.report(&format!("{HOLDING} {}", human(hold)));
        sleep(hold).await;
        // Kubernetes may rightly end these by itself: it restarts a paused pod, and frees disk space.
        script
            .claims
            .retain(|claim| !matches!(claim, Claim::PodPaused { .. } | Claim::VolumesFull { .. } | Claim::Drained { .. }));
        if !script.repair.is_empty() && !self.was_interrupted(index, &script) {
            self.prove(index, &script.claims, true).await?;
        }
        let repaired = perform_each(self.context.etcd_cluster, self.context.vms, &script.repair, &|_| ()).await;
        script.repair.iter().for_each(|act| self.context.report(&act.to_string()));
        self.end(index);
        // What has failed here, perhaps because the node is off, is repeated at the end.
        let failed = repaired.err().map(|(acts, _)| acts).unwrap_or_default();
        let mut outstanding = self.outstanding.lock().await;
        for done in script.repair.iter().filter(|act| !failed.contains(act)) {
            if let Some(at) = outstanding.iter().position(|(act, _)| act == done) {
                outstanding.remove(at);
            }
        }
        Ok(())
    }

    /// Whether a later fault has stopped one of the nodes of this one.
    fn was_interrupted(&self, index: usize, script: &Script) -> bool {
        let (record, nodes) = (self.record.borrow(), script.touches());
        let later = record.steps[index + 1..].iter().flat_map(|step| &step.acts);
        later
            .filter(|act| matches!(act, Act::CutPower { .. } | Act::Suspend { .. }))
            .flat_map(Act::nodes)
            .any(|node| nodes.contains(node))
    }

    /// Undoes whatever is left, and waits until all nodes have booted.
    pub async fn repair(&self) -> Result<(), String> {
        let Context { etcd_cluster, vms, .. } = *self.context;
        let _ = AssertUnwindSafe(join_all(self.injections.take())).catch_unwind().await;
        // The last fault first: a VM must be on before anything can be undone in it.
        let acts: Vec<Act> = self.outstanding.lock().await.drain(..).rev().map(|(act, _)| act).collect();
        disarm_if_repaired(vms, undo(etcd_cluster, vms, &acts, &[], &mut Vec::new(), &|_| ()).await).await
    }

    fn begin(&self, title: String, acts: Vec<Act>) -> usize {
        self.context.report(&title);
        let steps = &mut self.record.borrow_mut().steps;
        steps.push(StepRecord { title, from: self.clock.now(), acts, ..StepRecord::default() });
        steps.len() - 1
    }

    fn end(&self, index: usize) {
        self.record.borrow_mut().steps[index].to = Some(self.clock.now());
    }
}
