//! Tests whether a repair holds: injects the fault of a drill, watches the shop and the checks, and returns to the repair.
//! A snapshot keeps the repair meanwhile, so a trial needs no undo and costs the learner nothing.

use crate::cluster::LabCluster;
use crate::format::Trial;
use crate::grade::{self, Graded, Score};
use crate::overload::OverloadWatch;
use crate::quick_checks::{self, Looks};
use crate::shop::ledger::Ledger;
use crate::shop::series::{Series, Stopwatch};
use crate::shop::storefront::Storefront;
use crate::shop::{self, customers};
use ktcw_commands::practice::fault::inject::{FaultPlan, InjectRequest, plan};
use ktcw_engine::OpError;
use ktcw_engine::cluster::locked::or_interrupted;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::records::lab::{Phase, TRIAL_SNAPSHOT};
use ktcw_engine::snapshot::restore::{Verification, confirm_discard, restore_record};
use ktcw_engine::snapshot::save::Checks;
use ktcw_fault::inject::perform;
use ktcw_fault::model::clock::{At, human};
use ktcw_fault::model::target::FaultTarget;
use ktcw_model::cluster_time::{Instant, sleep};
use ktcw_model::wait;
use std::cell::RefCell;
use std::time::Duration;

/// The shop has recovered when no order has failed for this long. If half of them still fail, that happens once in a million times.
const STEADY: Duration = Duration::from_secs(10);
/// How long the shop must work before the fault, and how long it may take to get there after a snapshot.
const CALM: Duration = Duration::from_secs(3);
const CALM_TIMEOUT: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_secs(2);

/// How a trial has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Held,
    /// What the customers and the checks have seen.
    Failed(Vec<String>),
    /// Why the trial says nothing about the repair.
    ProvedNothing(String),
}

/// Runs the trials until one does not hold, and returns the outcomes of those that have run. The cluster is then as it was before.
pub(crate) async fn run_all(cluster: &mut LabCluster) -> Result<Vec<Outcome>, OpError> {
    cluster
        .env()
        .status("testing whether your repair holds; this takes minutes, and changes that you make meanwhile are discarded");
    drop(cluster.dismiss_attendant().await?);
    cluster.remove_snapshot(TRIAL_SNAPSHOT).await?;
    if let Err(error) = cluster.save_snapshot(TRIAL_SNAPSHOT, "the repair, during a trial".to_owned(), Checks::Skip).await {
        cluster.call_attendant()?;
        return Err(error);
    }
    cluster.update(|open| open.phase = Phase::Trial)?;
    let outcomes = or_interrupted(&cluster.locked.stop, "", run_in_turn(cluster)).await;
    // After Ctrl-C, the return must still finish. The real receiver is kept, so that the first Ctrl-C does not end the process.
    let (_never_sent, never) = tokio::sync::watch::channel(false);
    let stop = std::mem::replace(&mut cluster.locked.stop, never);
    return_to_repair(cluster).await?;
    cluster.locked.stop = stop;
    outcomes.map_err(|error| error.left("The cluster is as you have left it."))?
}

/// Finishes what a `lab check` has left that was killed during its trials.
pub(crate) async fn recover(cluster: &mut LabCluster) -> Result<(), OpError> {
    if cluster.open()?.phase == Phase::Trial {
        let saved = cluster.restorable(TRIAL_SNAPSHOT).await?;
        confirm_discard(cluster.env(), "return from the interrupted trial", saved.taken)?;
        return return_to_repair(cluster).await;
    }
    if cluster.has_any_record_of(TRIAL_SNAPSHOT) {
        cluster.resume_after_save().await?;
        cluster.remove_snapshot(TRIAL_SNAPSHOT).await?;
    }
    Ok(())
}

async fn return_to_repair(cluster: &mut LabCluster) -> Result<(), OpError> {
    cluster.env().status("returning to your repair");
    rewind(cluster).await?;
    cluster.update(|open| open.phase = Phase::Open)?;
    cluster.remove_snapshot(TRIAL_SNAPSHOT).await?;
    cluster.call_attendant()
}

async fn rewind(cluster: &LabCluster) -> Result<(), OpError> {
    let rewinding =
        async { restore_record(&cluster.locked, cluster.restorable(TRIAL_SNAPSHOT).await?, Verification::Skip).await };
    rewinding.await.map(drop).map_err(|error| {
        error
            .left(format!("Snapshot {TRIAL_SNAPSHOT} has your repair."))
            .hint(format!("ktcw-vm lab check -c {}", cluster.dir().name()))
    })
}

async fn run_in_turn(cluster: &LabCluster) -> Result<Vec<Outcome>, OpError> {
    let mut outcomes = Vec::new();
    for trial in &cluster.open()?.lab.trials {
        if !outcomes.is_empty() {
            rewind(cluster).await?;
        }
        outcomes.push(run_rounds(cluster, trial).await?);
        if outcomes.last() != Some(&Outcome::Held) {
            break;
        }
    }
    Ok(outcomes)
}

/// Runs a trial once, or once for each of its nodes.
async fn run_rounds(cluster: &LabCluster, trial: &Trial) -> Result<Outcome, OpError> {
    let mut rounds = vec![(trial.what.clone(), trial.target.clone())];
    if trial.each {
        let nodes = match plan_fault(cluster, &cluster.context()?, trial, &trial.target).await {
            Ok(fault) => fault.chosen.nodes,
            Err(error) => return Ok(Outcome::ProvedNothing(error.message)),
        };
        rounds = nodes.into_iter().map(|node| (format!("{} ({node})", trial.what), FaultTarget::Node(node))).collect();
    }
    for (index, (title, target)) in rounds.iter().enumerate() {
        if index > 0 {
            rewind(cluster).await?;
        }
        cluster.env().status(&format!("trial: {title}"));
        match Round::new(cluster, trial).run(target).await {
            Ok(problems) if problems.is_empty() => {}
            Ok(problems) => {
                return Ok(Outcome::Failed(problems.iter().map(|problem| format!("after {title}: {problem}")).collect()));
            }
            Err(error) => return Ok(Outcome::ProvedNothing(format!("{title}: {}", error.message))),
        }
    }
    Ok(Outcome::Held)
}

async fn plan_fault(
    cluster: &LabCluster,
    context: &DrillContext,
    trial: &Trial,
    target: &FaultTarget,
) -> Result<FaultPlan, OpError> {
    let open = cluster.open()?;
    let request = InjectRequest {
        kind: "trial".to_owned(),
        options: Vec::new(),
        target: target.clone(),
        namespaces: Vec::from_iter(target.needs_pods().then(|| shop::NAMESPACE.to_owned())),
        duration: trial.recovery_limit(),
        seed: None,
    };
    plan(context, &request, &trial.fault, open.seed).await
}

/// One fault on one target. It has customers of its own, whose orders go with the rewind.
struct Round<'a> {
    cluster: &'a LabCluster,
    trial: &'a Trial,
    /// The shop, if the lab has one.
    storefront: Option<Storefront>,
    orders: RefCell<Ledger>,
}

impl<'a> Round<'a> {
    fn new(cluster: &'a LabCluster, trial: &'a Trial) -> Round<'a> {
        Round { cluster, trial, storefront: cluster.storefront(), orders: Ledger::with_random_salt().into() }
    }

    /// Returns what has gone wrong. An error means that the round has proved nothing.
    async fn run(&self, target: &FaultTarget) -> Result<Vec<String>, OpError> {
        let Some(storefront) = &self.storefront else { return self.strike_and_judge(target).await };
        tokio::select! {
            problems = self.strike_and_judge(target) => problems,
            never = customers::order_forever(storefront, Stopwatch::continuing(At::ZERO), &self.orders) => match never {},
        }
    }

    fn shop_has_worked_for(&self, time: Duration) -> bool {
        self.storefront.is_none() || self.orders.borrow().attempts.has_worked_for(time)
    }

    async fn strike_and_judge(&self, target: &FaultTarget) -> Result<Vec<String>, OpError> {
        let context = self.cluster.context()?;
        context.settle().await?;
        let is_calm = || async { if self.shop_has_worked_for(CALM) { Ok(()) } else { Err("orders fail") } };
        wait::retry("the shop to work before the fault", CALM_TIMEOUT, is_calm).await.map_err(OpError::failed)?;
        let fault = plan_fault(self.cluster, &context, self.trial, target).await?;

        // A trial boots nodes, which keeps them busy on any computer.
        let overload = OverloadWatch::except(&context.plan.nodes);
        self.orders.borrow_mut().attempts = Series::default();
        let repair = fault.inject_unrecorded(&context).await?;
        for act in repair.iter().filter(|_| !self.trial.lasts) {
            perform(&context.etcd_cluster, &context.vms, act).await.map_err(OpError::failed)?;
        }
        let mut problems = self.await_recovery().await?;
        problems.extend(exceeded_limits(self.trial, &self.orders.borrow().attempts));

        if !problems.is_empty() && overload.has_prevailed() {
            return Err(OpError::failed("other programs kept this computer busy for most of the trial"));
        }
        Ok(problems)
    }

    /// Waits until nothing is wrong any more, and otherwise returns what still was at the limit.
    async fn await_recovery(&self) -> Result<Vec<String>, OpError> {
        let began = Instant::now();
        // Only what happens after the fault can show a recovery.
        sleep(STEADY).await;
        loop {
            let is_last_look = began.elapsed() >= self.trial.recovery_limit() + STEADY;
            if self.shop_has_worked_for(STEADY) || is_last_look {
                let problems = self.problems_now().await?;
                if problems.is_empty() || is_last_look {
                    return Ok(problems);
                }
            }
            sleep(POLL).await;
        }
    }

    async fn problems_now(&self) -> Result<Vec<String>, OpError> {
        if !self.shop_has_worked_for(STEADY) {
            let seen = describe(&self.orders.borrow().attempts);
            return Ok(vec![format!("orders still failed {} later. {seen}", human(self.trial.recovery_limit()))]);
        }
        if self.trial.lasts {
            return self.problems_during_fault().await;
        }
        let mut graded: Vec<Graded> = quick_checks::run(self.cluster, Looks::One).await?;
        if let Some(storefront) = &self.storefront {
            let orders = self.orders.borrow().clone();
            graded.push(quick_checks::orders_are_kept(storefront, &orders).await);
        }
        Ok(Score::of(graded).symptoms())
    }

    /// While the fault lasts, its nodes can neither pass every check nor list their orders.
    async fn problems_during_fault(&self) -> Result<Vec<String>, OpError> {
        let mut open = self.cluster.open()?.clone();
        open.lab.checks.retain(|check| check.during_trials);
        let guests = self.cluster.session().guests()?;
        let outcomes = self.cluster.runner(&*guests)?.run_checks(&open).await;
        Ok(Score::of(grade::own_checks(&open, outcomes)).symptoms())
    }
}

/// Says what the customers have seen.
fn describe(orders: &Series) -> String {
    let why = orders.last_failure().map_or_else(String::new, |failure| format!(" ({failure})"));
    format!("{} orders failed{why}, and the shop was down for {}", orders.tally, human(orders.outage))
}

fn exceeded_limits(trial: &Trial, orders: &Series) -> Option<String> {
    let too_long = trial.max_outage.filter(|limit| orders.outage > Duration::from_secs((*limit).into()));
    let too_many = trial.max_failures.filter(|limit| orders.tally.failures > usize::from(*limit));
    let limit = too_long.map(|seconds| format!("{seconds} s")).or(too_many.map(|count| format!("{count} failed orders")))?;
    Some(format!("{}; the limit is {limit}", describe(orders)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shop::series::tests::series;

    #[test]
    fn a_limit_fails_only_a_trial_that_exceeds_it() {
        let trial = |limit: &str| -> Trial {
            toml::from_str(&format!("what = 'x'\ntarget = 'worker'\nfault.type = 'power-off'\n{limit}")).expect("a trial")
        };
        let four_seconds = series([vec![true; 4], vec![false; 8], vec![true; 30]].concat());
        for generous in ["", "max_outage = 4", "max_failures = 8"] {
            assert_eq!(exceeded_limits(&trial(generous), &four_seconds), None, "{generous}");
        }
        let strict =
            ["max_outage = 3", "max_failures = 0"].map(|limit| exceeded_limits(&trial(limit), &four_seconds).expect(limit));
        insta::assert_snapshot!(strict.join("\n"));
    }
}
