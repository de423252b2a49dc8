//! What sweeps, searches and shrinking share: the snapshot from which their runs start, and the files that they keep.

pub mod files;
pub mod progress;

use crate::access::pods::owner;
use crate::access::scope::Scope;
use crate::file::drill::Drill;
use crate::runner::Runner;
use crate::runner::control::ControlRun;
use crate::runner::snapshots::snapshot_name;
use crate::search::result::RunResult;
use crate::setup::inputs::{digest, script_digests};
use crate::verdict::DrillOutcome;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use ktcw_adapters::kube::{Api, ApiError, retry_read};
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::snapshot::Name;
use ktcw_engine::snapshot::lookup;
use ktcw_engine::snapshot::save::Checks;
use ktcw_fault::kube::Kube as _;
use ktcw_fault::model::view::{ClusterView, MemberView};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// `verb`: the command, such as `sweep`.
pub fn check_watches_application(verb: &str, drill: &Drill) -> Result<(), OpError> {
    let missing = || OpError::usage(format!("a {verb} needs a probe or a client, but drill {} has none", drill.name));
    drill.watches_application().then_some(()).ok_or_else(|| missing().hint("ktcw-vm drill new"))
}

pub fn check_has_steps(drill: &Drill) -> Result<(), OpError> {
    let error = OpError::usage(format!("drill {} has neither a fault nor a [[then]], so there is nothing to run", drill.name));
    if drill.schedule().is_empty() {
        Err(error.hint("add one, or let ktcw-vm choose the faults: ktcw-vm drill search FILE"))
    } else {
        Ok(())
    }
}

impl Runner<'_> {
    /// Saves what is installed now, for drills without a setup. `verb`: the command, such as `sweep`.
    pub async fn save_installation(&mut self, verb: &str) -> Result<Name, OpError> {
        let name = snapshot_name(&format!("before-{verb}-{}", Timestamp::now().strftime("%y%m%d-%H%M%S")))?;
        self.save(&name, &format!("your installation before a {verb}"), Checks::MustPass).await?;
        Ok(name)
    }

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

    /// Changes with the drill, its scripts and its application. Restores `start` if the drill has no setup.
    pub async fn digest_of(&mut self, drill: &Drill, start: &Name) -> Result<String, OpError> {
        let application = match &drill.setup {
            // A setup that has run again may have installed something else under the same name.
            Some(_) => json!((start, lookup::named(&self.cluster.session.dir, start)?.taken)),
            None => {
                self.restore(start).await?;
                let (api, scope) = (&self.context()?.kube.fresh, &Scope::of(drill));
                retry_read(|| fingerprint(api, scope)).await.map_err(OpError::failed)?
            }
        };
        digest(&(drill, script_digests(drill)?, application))
    }

    /// The pods of the drill's namespaces, and the nodes.
    pub async fn observe(&self, drill: &Drill) -> Result<(Vec<Pod>, ClusterView), OpError> {
        let (context, scope) = (self.context()?, Scope::of(drill));
        let members = context.etcd_cluster.nodes().into_iter().map(MemberView::unknown).collect();
        let cluster =
            context.kube.view().await.map_err(OpError::failed)?.complete(ClusterView { members, ..ClusterView::default() });
        Ok((retry_read(|| scope.pods(&context.kube.fresh, "")).await.map_err(OpError::failed)?, cluster))
    }

    /// One run from `start`. An error of the run makes it invalid.
    ///
    /// # Errors
    /// Ctrl-C, or the cluster cannot be brought back to `start`.
    pub async fn run_schedule(&mut self, drill: &Drill, start: &Name, control: &mut ControlRun) -> Result<RunResult, OpError> {
        self.context()?.repair_active_fault().await?;
        self.restore(start).await?;
        let ended = self.run_against(control, drill, Some(start), drill.seed.unwrap_or_default()).await;
        self.runs.clear();
        match (ended, self.last_result.take()) {
            (Ok(Ok(report)), _) => Ok(RunResult::of(&report)),
            (Ok(Err(no_target)), _) => Ok(RunResult::invalid(&no_target.to_string())),
            (Err(error), _) if error.kind == Kind::Interrupted => Err(error),
            (Err(error), judged) => {
                self.env.status(&error.text());
                // A failed repair does not undo a finding.
                Ok(judged
                    .filter(|result| result.verdict == DrillOutcome::Fail)
                    .unwrap_or_else(|| RunResult::invalid(&error.message)))
            }
        }
    }
}

/// What defines the installation, without what changes by itself.
async fn fingerprint(api: &Api, scope: &Scope) -> Result<Value, ApiError> {
    let mut objects = scope.workloads(api).await?.concat();
    for resource in ["configmaps", "secrets", "services"] {
        objects.extend(scope.objects(api, "/api/v1", resource).await?);
    }
    let mut parts: BTreeSet<String> =
        objects.iter().map(|it| json!([it["metadata"]["uid"], it["spec"], it["data"]]).to_string()).collect();
    for pod in scope.pods(api, "").await?.iter().filter(|pod| owner(pod).is_some()) {
        let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
        parts.extend(containers.map(|it| json!([owner(pod), it.image, it.command, it.args, it.env]).to_string()));
        // A tag may have been loaded again.
        parts.extend(
            pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten()).map(|it| it.image_id.clone()),
        );
    }
    Ok(json!(parts))
}
