//! Runs drills on a locked cluster, one at a time. Series, sweeps and searches share it.
//!
//! Within [`Runner::drive`], a command calls [`Runner::set_up`] (`setup_snapshot`) for each drill, and then
//! [`Runner::run_against`] (`control`) for each run.

pub mod control_run;
mod setup_snapshot;
pub mod snapshots;

use crate::control::Control;
use crate::explain::explain;
use crate::reports::{RunObserver, judged};
use crate::run::options::{Options, RunError};
use crate::vms::options::{cancel_on_interrupt, options};
use crate::vms::watchdog::WatchdogLog;
use jiff::Timestamp;
use ktcw_application::access::caveats;
use ktcw_application::interface::Application as _;
use ktcw_application::setup::connection::Connection;
use ktcw_application::setup::host::prepare_host;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions;
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::observe::health::{await_healthy, run_checks};
use ktcw_engine::records::snapshot::Name;
use ktcw_fault::model::target::{FaultTarget, NoTarget};
use ktcw_health::Since;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::record::Record;
use ktcw_judge::report::{Report, RunSummary};
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::event::{Events, Verdict};
use snapshots::Snapshots;
use std::sync::{Arc, Mutex};
use tokio_util::sync::CancellationToken;

/// Runs drills, and holds the cluster's lock for a whole series of them.
pub struct Runner<'a> {
    /// The settings of the command, and the way to the user.
    pub env: &'a Env,
    /// The cluster with its lock.
    pub cluster: LockedCluster,
    cancel: CancellationToken,
    observer: &'a mut dyn RunObserver,
    /// Whether a host's power is cut with the user's own command.
    pub for_real: bool,
    /// All runs so far, except control runs that have passed.
    pub runs: Vec<RunSummary>,
    /// The report of the current run if it is a FAIL, which an error of its repair would hide.
    last_failure: Option<Report>,
    /// The last run may have left the cluster in the middle of its recovery.
    must_settle: bool,
    /// What the runner knows about snapshots, and which of them it may reuse.
    pub snapshots: Snapshots,
    /// What the last control run has written, until a restore or another run follows. That run must still find these values.
    control_writes: Vec<u64>,
}

/// What a run is for.
pub enum Purpose<'a> {
    /// The run has no fault, and shows how the application behaves by itself.
    Control {
        /// Whether it must happen even if the drill's fault would have no effect.
        is_shared: bool,
    },
    /// The run has faults, and is compared with the control run, if there has been one.
    Fault(Option<&'a Control>),
}

impl<'a> Runner<'a> {
    /// Locks the cluster, prepares this computer for `drills`, and repairs the fault of an interrupted drill. Other users who
    /// find the cluster locked are shown `verb`, the name of the command.
    pub async fn open(
        env: &'a Env,
        verb: &str,
        drills: impl IntoIterator<Item = &Drill>,
        observer: &'a mut dyn RunObserver,
    ) -> Result<Runner<'a>, OpError> {
        // Not beside a lab: repairing the drill would also remove the lab's faults. The fault to repair may be a host without power.
        let cluster =
            LockedCluster::on_reachable_hosts(env, verb, |session| preconditions::check(Command::RunDrill, &session.dir))?;
        for drill in drills {
            or_interrupted(&cluster.stop, "The cluster is unchanged.", Box::pin(prepare_host(env, &cluster.session, drill)))
                .await??;
        }
        let cancel = cancel_on_interrupt(cluster.stop.clone());
        let runner = Runner {
            env,
            cluster,
            cancel,
            observer,
            for_real: false,
            runs: Vec::new(),
            last_failure: None,
            must_settle: false,
            snapshots: Snapshots::default(),
            control_writes: Vec::new(),
        };
        let context = runner.context()?;
        context.repair_active_fault().await?;
        context.ensure_not_stopped().await?;
        Ok(runner)
    }

    /// Reconnects to the cluster, because a restore breaks the old connections.
    pub fn context(&self) -> Result<DrillContext, OpError> {
        let mut context =
            DrillContext::new(Session::open(self.env)?, &self.cluster.lock, self.cluster.host.clone(), "drill run")?;
        context.vms.for_real = self.for_real;
        Ok(context)
    }

    /// Lets Ctrl-C end work during which no fault is active.
    pub async fn interruptible<T>(&self, work: impl Future<Output = Result<T, OpError>>) -> Result<T, OpError> {
        or_interrupted(&self.cluster.stop, "No fault is active.", Box::pin(work)).await?
    }

    /// Runs a drill once, from the snapshot `start` or else from the current state. The caller must [`publish`](Self::publish)
    /// the report. If the repair or the cleanup fails, the report is published here.
    ///
    /// The inner error means that the cluster lacks the drill's targets, so nothing was done.
    pub async fn run(
        &mut self,
        drill: &Drill,
        start: Option<&Name>,
        seed: u64,
        purpose: Purpose<'_>,
    ) -> Result<Result<Report, NoTarget>, OpError> {
        self.last_failure = None;
        if let Some(start) = start {
            self.restore(start).await?;
        }
        let context = self.context()?;
        if std::mem::replace(&mut self.must_settle, true) {
            self.interruptible(context.settle()).await?;
        }
        let way_back = if start.is_none() { Box::pin(self.save_before_loss(drill)).await? } else { None };
        self.snapshots.current = None;
        let earlier_writes = std::mem::take(&mut self.control_writes);
        let connection =
            drill.watches_application().then(|| Connection::open(&self.cluster.session, &context, drill)).transpose()?;
        let mut options = options(&context, drill, seed, &self.cancel);
        if let Some(connection) = &connection {
            let limits = caveats::limits_of_a_verdict(&context.kube.fresh, &context.plan, drill);
            let preparation = async { Ok((connection.access().await?, limits.await)) };
            let (access, warnings) = self.interruptible(preparation).await?;
            options.warnings = warnings.iter().map(|warning| access.mask(warning)).collect();
            options.application = Some(Arc::new(access));
        }
        options.warnings.extend(way_back);
        // Each snapshot was checked before it was saved.
        options.may_have_leftovers = start.is_none();
        match purpose {
            Purpose::Control { is_shared } => {
                options.run.push_str("-control");
                options.is_control = true;
                options.is_shared = is_shared;
            }
            Purpose::Fault(None) => {}
            Purpose::Fault(Some(control)) => {
                options.control = control.tallies.clone();
                options.healthy = control.healthy.clone();
                options.earlier_writes = earlier_writes;
            }
        }
        let ended = Box::pin(self.run_watched(&context, drill, options)).await;
        self.conclude(&context, ended)
    }

    /// Cleans up after a run, and turns its record into a report. A report that an error would hide is published first.
    fn conclude(&mut self, context: &DrillContext, ended: Result<Record, RunError>) -> Result<Result<Report, NoTarget>, OpError> {
        let cleanup = context.forget_snapshot_unless_needed();
        match ended {
            Ok(record) => {
                let report = Report::new(record);
                if let Err(error) = cleanup {
                    self.publish(&report);
                    return Err(error);
                }
                Ok(Ok(report))
            }
            Err(RunError::NoTarget(why)) => cleanup.map(|()| Err(why)),
            Err(mut error) => {
                if let RunError::NotRepaired { record, .. } | RunError::NotCleared { record, .. } = &mut error
                    && let Some(record) = record.take()
                {
                    self.publish(&Report::new(*record));
                } else {
                    cleanup?;
                }
                Err(explain(&context.plan, error))
            }
        }
    }

    /// Does the run itself, with a watchdog that repairs the fault if this process dies. A drill that targets the holder of a load
    /// balancer's address gets such a Service for the time of the run.
    async fn run_watched(&self, context: &DrillContext, drill: &Drill, mut options: Options) -> Result<Record, RunError> {
        let needs_service = drill.faults().any(|(_, target)| *target == FaultTarget::LoadBalancerHolder);
        let log = WatchdogLog { env: self.env, log: &context.log, dir: &context.dir, child: Mutex::default() };
        let work = async {
            if needs_service {
                let created =
                    self.cancel.run_until_cancelled(context.kube.with_load_balancer()).await.ok_or(RunError::NotStarted)?;
                options.kube = Some(Arc::new(created.map_err(|why| RunError::Unhealthy(why.message))?));
            }
            crate::run::run(drill, &context.current_etcd_cluster(), &context.vms, &log, &options).await
        };
        let ended = work.await;
        // If a fault is still active, keep the watchdog: it repairs when this process ends.
        if left_no_fault(&ended) {
            log.dismiss();
        }
        // The service exists even if the run was refused.
        if needs_service {
            context.forget_probes().await;
        }
        ended
    }

    /// Lets the user's next command find a working cluster. A drill of etcd or the control plane ends before everything has followed:
    /// an API server reconnects to its member after a delay, and Services need the controller manager. This never changes a verdict.
    pub async fn await_health(&self) -> Result<(), OpError> {
        let vms = self.context()?.vms;
        let no_events = Events::discard();
        let waiting = async {
            if run_checks(&vms.plan, &vms.keyring, &*vms.guest, &no_events).await.verdict() == Verdict::Pass {
                return;
            }
            self.env.status("waiting until the cluster passes its health checks; Ctrl-C skips this");
            let report = await_healthy(&vms.plan, &vms.keyring, &*vms.guest, Since::default(), &no_events).await;
            if !report.is_ok_and(|report| report.verdict() == Verdict::Pass) {
                self.env.status(&format!("warning: the cluster is not healthy; run: ktcw-vm verify -c {}", vms.plan.cluster));
            }
        };
        self.cancel.run_until_cancelled(Box::pin(waiting)).await;
        Ok(())
    }

    /// Shows, saves and counts a report.
    pub fn publish(&mut self, report: &Report) {
        let summary = judged(self.env, self.observer, &self.cluster.session.dir, report);
        if !report.is_passing_control() {
            self.runs.push(summary);
        }
        self.last_failure = (report.judgement.result == DrillOutcome::Fail).then(|| report.clone());
    }

    /// The report of the last run, if it is a FAIL. It also exists if the run has ended with an error.
    pub fn take_last_failure(&mut self) -> Option<Report> {
        self.last_failure.take()
    }
}

/// Whether a run left no fault.
fn left_no_fault<T>(ended: &Result<T, RunError>) -> bool {
    !matches!(ended, Err(RunError::NotRepaired { .. } | RunError::NotCleared { .. } | RunError::Log(_)))
}

/// A seed that is short enough to type again.
pub fn random_seed() -> u64 {
    Timestamp::now().as_millisecond().unsigned_abs() % 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_fault::model::fault_log::FaultLogError;

    #[test]
    fn the_watchdog_stays_while_a_fault_is_active() {
        let not_repaired = RunError::NotRepaired { why: "controller-0 does not answer".to_owned(), record: None };
        let unwritten = FaultLogError { path: "journal.jsonl".to_owned(), reason: "no space left".to_owned() };
        assert!(!left_no_fault::<()>(&Err(not_repaired)));
        assert!(!left_no_fault::<()>(&Err(RunError::Log(unwritten))));
        assert!(left_no_fault::<()>(&Err(RunError::Interrupted)));
        assert!(left_no_fault(&Ok(())));
    }
}
