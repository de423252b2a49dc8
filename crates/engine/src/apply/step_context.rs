//! What a running step works with, and how it waits for a condition.

use crate::apply::action::{Action, ApplyStep};
use crate::apply::step_error::StepError;
use crate::apply::world::World;
use ktcw_adapters::kube::ApiError;
use ktcw_model::event::{Event, Events};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::sanitize::one_line;
use ktcw_model::wait::{Readiness, until};
use std::fmt::Display;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

/// Polling interval for cheap checks.
pub(crate) const FAST_POLL: Duration = Duration::from_millis(250);

/// Polling interval for checks that start processes in the guest.
pub(crate) const SLOW_POLL: Duration = Duration::from_secs(1);

/// The timeout of a command that starts units. It is longer than their own start timeout, and only catches a guest that hangs.
pub(super) fn unit_start_deadline(plan: &Plan) -> Duration {
    plan.timers.etcd_deadline() + Duration::from_secs(30)
}

/// A step that is being performed, with everything that it needs.
#[derive(Clone, Copy)]
pub(super) struct StepContext<'a> {
    pub plan: &'a Arc<Plan>,
    pub step: &'a ApplyStep,
    pub world: &'a Arc<World>,
    pub events: &'a Events,
}

impl StepContext<'_> {
    /// Shows the user what the step is doing now.
    pub(super) fn show_status(&self, status: &str) {
        self.events.send(self.step.status_event(status.to_owned()));
    }

    /// Reports why the condition of a wait is not met yet.
    fn show_obstacle(&self, text: &str) {
        if self.step.action == Action::AwaitWorkloads {
            // The text names the pods that the step waits for, which the user wants to see.
            self.show_status(text);
        } else {
            self.events.send(Event::StepDetail {
                step: self.step.id.to_string(),
                node: self.step.node.clone(),
                detail: text.to_owned(),
            });
        }
    }

    /// Polls `probe` until its condition is met, and sends its status as events. Always returns `true`, because a met condition
    /// counts as a change. A status may contain output of a node, so it is reduced to one line without control characters.
    pub(super) async fn wait<F, Fut>(&self, what: impl Display, deadline: Duration, mut probe: F) -> Result<bool, StepError>
    where
        F: FnMut() -> Fut,
        Fut: Future<Output: Into<Readiness<()>>>,
    {
        self.show_status(&format!("waiting for {what}"));
        let is_expensive = matches!(
            self.step.action,
            Action::AwaitBoot | Action::PromoteMember | Action::RemoveMember | Action::ReplaceMember { .. }
        );
        let interval = if is_expensive { SLOW_POLL } else { FAST_POLL };
        let sanitized_probe = || {
            let result = probe();
            async move {
                match result.await.into() {
                    Readiness::NotYet(status) => Readiness::NotYet(one_line(&status)),
                    ready @ Readiness::Ready(()) => ready,
                }
            }
        };
        until(what, deadline, interval, |text| self.show_obstacle(text), sanitized_probe).await?;
        Ok(true)
    }

    /// Waits until the node's own API server is ready.
    pub(super) async fn await_apiserver(&self, node: &NodePlan) -> Result<bool, StepError> {
        let what = format!("the API server on {} to be ready", node.name);
        self.wait(what, self.plan.timers.apiserver_deadline(), || self.world.api.ready(node.ip)).await
    }

    /// Waits until the controller manager and the scheduler have renewed their leases. A lease still names a holder that has
    /// stopped.
    pub(super) async fn await_leaders(&self) -> Result<bool, StepError> {
        let api = &self.world.api;
        let first_renewals = tokio::sync::OnceCell::new();
        self.wait("the controller manager and scheduler to elect leaders", self.plan.timers.apiserver_deadline(), || async {
            let before = first_renewals.get_or_try_init(|| api.lease_renewals()).await?;
            let is_renewed = api.lease_renewals().await?.iter().zip(before).all(|(now, before)| now != before);
            if is_renewed { Ok(()) } else { Err(ApiError::NotYet { what: "a lease has not been renewed yet".to_owned() }) }
        })
        .await
    }
}
