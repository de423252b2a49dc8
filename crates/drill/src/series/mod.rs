//! What sweeps, searches and shrinking share: the snapshot from which their runs start, and the files that they keep.

pub mod files;
mod fingerprint;
pub mod progress;

use crate::access::scope::Scope;
use crate::file::drill::Drill;
use crate::runner::Runner;
use crate::runner::control::ControlState;
use crate::search::result::RunResult;
use crate::setup::inputs::{digest, script_digests};
use crate::verdict::DrillOutcome;
use fingerprint::fingerprint;
use k8s_openapi::api::core::v1::Pod;
use ktcw_adapters::kube::retry_read;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::snapshot::Name;
use ktcw_engine::snapshot::lookup;
use ktcw_fault::kube::Kube as _;
use ktcw_fault::model::view::{ClusterView, MemberView};
use ktcw_model::host_time;
use serde_json::json;
use std::time::Duration;

/// Fails if the drill has neither a probe nor a client. `verb` is the name of the command, such as `sweep`.
pub fn check_watches_application(verb: &str, drill: &Drill) -> Result<(), OpError> {
    if drill.watches_application() {
        return Ok(());
    }
    Err(OpError::usage(format!("a {verb} needs a probe or a client, but drill {} has none", drill.name))
        .hint("ktcw-vm drill new"))
}

/// Fails if the drill has no fault, no later step and no backup.
pub fn check_has_steps(drill: &Drill) -> Result<(), OpError> {
    if !drill.schedule().is_empty() || drill.backup.is_some() {
        return Ok(());
    }
    Err(OpError::usage(format!("drill {} has neither a fault nor a [[then]], so there is nothing to run", drill.name))
        .hint("add one, or let ktcw-vm choose the faults: ktcw-vm drill search FILE"))
}

/// The real time that a series may take. The series ends after the run during which it is spent.
#[derive(Clone, Copy)]
pub struct Budget {
    end: std::time::Instant,
}

impl Budget {
    /// A budget that begins now.
    pub fn start(duration: Duration) -> Budget {
        Budget { end: host_time::now() + duration }
    }

    /// The remaining time, which is zero once the budget is spent.
    pub fn left(self) -> Duration {
        self.end.saturating_duration_since(host_time::now())
    }

    /// Whether no further run may begin.
    pub fn is_spent(self) -> bool {
        self.left().is_zero()
    }
}

impl Runner<'_> {
    /// Says how to get back to `installed`, which a command that ends with an error does not restore.
    pub fn show_way_back(&self, installed: &Name) {
        let undo = format!("ktcw-vm snapshot restore {installed} -c {}", self.env.cluster);
        self.env.status(&format!("to get your installation back as it was: {undo}"));
    }

    /// Restores `installed`. Repeating a failure may destroy data, so the snapshot stays if there was one.
    pub async fn end_with(&mut self, installed: &Name, has_failed: bool) -> Result<(), OpError> {
        self.restore(installed).await?;
        if !has_failed {
            return self.delete(installed).await;
        }
        self.env
            .status(&format!("your installation is restored; snapshot {installed} can undo the damage if you repeat a failure"));
        Ok(())
    }

    /// Returns a digest that changes with the drill, its scripts and its application. If the drill has no setup, it must restore
    /// `start` to look at the application.
    pub async fn digest_of(&mut self, drill: &Drill, start: &Name) -> Result<String, OpError> {
        let application = match &drill.setup {
            // A setup that has run again may have installed something else under the same name.
            Some(_) => json!((start, lookup::named(&self.cluster.session.dir, start)?.taken)),
            None => {
                self.restore(start).await?;
                let context = self.context()?;
                let scope = Scope::of(drill);
                retry_read(|| fingerprint(&context.kube.fresh, &scope)).await.map_err(OpError::failed)?
            }
        };
        digest(&(drill, script_digests(drill)?, application))
    }

    /// Reads the pods of the drill's namespaces, and the nodes.
    pub async fn observe(&self, drill: &Drill) -> Result<(Vec<Pod>, ClusterView), OpError> {
        let context = self.context()?;
        let scope = Scope::of(drill);
        let members = context.etcd_cluster.nodes().into_iter().map(MemberView::unknown).collect();
        let cluster =
            context.kube.view().await.map_err(OpError::failed)?.complete(ClusterView { members, ..ClusterView::default() });
        Ok((retry_read(|| scope.pods(&context.kube.fresh, "")).await.map_err(OpError::failed)?, cluster))
    }

    /// Repairs any earlier fault, and does one run from `start`. An error of the run makes its result invalid, so that the series can
    /// go on.
    ///
    /// # Errors
    /// The user has pressed Ctrl-C, or the cluster cannot be brought back to `start`.
    pub async fn run_schedule(&mut self, drill: &Drill, start: &Name, control: &mut ControlState) -> Result<RunResult, OpError> {
        self.context()?.repair_active_fault().await?;
        self.restore(start).await?;
        let ended = self.run_against(control, drill, Some(start), drill.seed.unwrap_or_default()).await;
        self.runs.clear();
        let judged = self.last_result.take();
        match ended {
            Ok(Ok(report)) => Ok(RunResult::of(&report)),
            Ok(Err(no_target)) => Ok(RunResult::invalid(&no_target.to_string())),
            Err(error) if error.kind == Kind::Interrupted => Err(error),
            Err(error) => {
                self.env.status(&error.text());
                // A failed repair does not undo a finding.
                let finding = judged.filter(|result| result.verdict == DrillOutcome::Fail);
                Ok(finding.unwrap_or_else(|| RunResult::invalid(&error.message)))
            }
        }
    }
}
