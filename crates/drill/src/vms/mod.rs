//! The testbed of real drills: a locked cluster of VMs.

pub mod options;
mod run;
mod setups;
mod snapshots;
pub mod watchdog;

use ktcw_application::setup::host::prepare_host;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::observe::health::{await_healthy, run_checks};
use ktcw_health::Since;
use ktcw_judge::file::drill::Drill;
use ktcw_model::event::{Events, Verdict};
use options::cancel_on_interrupt;
use tokio_util::sync::CancellationToken;

/// A cluster of VMs, whose lock is held for a whole series of drills.
pub struct VmTestbed<'a> {
    env: &'a Env,
    /// The cluster with its lock.
    pub cluster: LockedCluster,
    cancel: CancellationToken,
    /// Whether a host's power is cut with the user's own command.
    pub for_real: bool,
}

impl<'a> VmTestbed<'a> {
    /// Locks the cluster, prepares this computer for `drills`, and repairs the fault of an interrupted drill. Other users who
    /// find the cluster locked are shown `verb`, the name of the command.
    pub async fn open(env: &'a Env, verb: &str, drills: impl IntoIterator<Item = &Drill>) -> Result<VmTestbed<'a>, OpError> {
        // Not beside a lab: repairing the drill would also remove the lab's faults. The fault to repair may be a host without power.
        let cluster =
            LockedCluster::on_reachable_hosts(env, verb, |session| preconditions::check(Command::RunDrill, &session.dir))?;
        for drill in drills {
            or_interrupted(&cluster.stop, "The cluster is unchanged.", Box::pin(prepare_host(env, &cluster.session, drill)))
                .await??;
        }
        let cancel = cancel_on_interrupt(cluster.stop.clone());
        let testbed = VmTestbed { env, cluster, cancel, for_real: false };
        let context = testbed.context()?;
        context.repair_active_fault().await?;
        context.ensure_not_stopped().await?;
        Ok(testbed)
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
}
