//! Does one run on the VMs, with a watchdog beside it.

use super::VmTestbed;
use super::options::options;
use super::watchdog::WatchdogLog;
use crate::reports::{RunObserver, judged};
use crate::run::options::{Options, RunError};
use crate::testbed::{Ended, RunOrder, Testbed};
use ktcw_application::access::caveats;
use ktcw_application::interface::Application as _;
use ktcw_application::setup::connection::Connection;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_fault::model::target::FaultTarget;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::record::Record;
use ktcw_judge::report::{Report, RunSummary};
use ktcw_model::plan::Plan;
use std::sync::{Arc, Mutex};

impl Testbed for VmTestbed<'_> {
    fn plan(&self) -> &Plan {
        &self.cluster.session.plan
    }

    async fn run(&self, drill: &Drill, order: RunOrder<'_>) -> Result<Ended, OpError> {
        let context = self.context()?;
        if order.must_settle {
            self.interruptible(context.settle()).await?;
        }
        let connection =
            drill.watches_application().then(|| Connection::open(&self.cluster.session, &context, drill)).transpose()?;
        let mut options = options(&context, drill, order.seed, &self.cancel);
        if let Some(connection) = &connection {
            let limits = caveats::limits_of_a_verdict(&context.kube.fresh, &context.plan, drill);
            let preparation = async { Ok((connection.access().await?, limits.await)) };
            let (access, warnings) = self.interruptible(preparation).await?;
            options.warnings = warnings.iter().map(|warning| access.mask(warning)).collect();
            options.application = Some(Arc::new(access));
        }
        let result = Box::pin(self.run_watched(&context, drill, order.complete(options))).await;
        Ok(Ended { result, cleanup: context.forget_snapshot_unless_needed() })
    }

    fn publish(&self, observer: &mut dyn RunObserver, report: &Report) -> RunSummary {
        judged(self.env, observer, &self.cluster.session.dir, report)
    }
}

impl VmTestbed<'_> {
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
}

/// Whether a run left no fault.
fn left_no_fault<T>(ended: &Result<T, RunError>) -> bool {
    !matches!(ended, Err(RunError::NotRepaired { .. } | RunError::NotCleared { .. } | RunError::Log(_)))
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
