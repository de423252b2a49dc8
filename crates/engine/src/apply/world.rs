//! The clients that steps use, their errors, and a helper that waits for a condition.

use crate::apply::action::{Action, Step};
use crate::apply::seeds;
use crate::cluster::firewall::Blocked;
use crate::images::containers::LoadedArchive;
use ktcw_clients::kube::{ApiError, ApiServers};
use ktcw_clients::libvirt::Host;
use ktcw_clients::ssh::{Guest, GuestError};
use ktcw_model::event::{Event, Events};
use ktcw_model::host::{HostError, Owner};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::{Readiness, TimedOut, until};
use ktcw_pki::Keyring;
use ktcw_state::SshKeys;
use std::fmt::Display;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Clients and credentials for a run.
pub struct World {
    pub host: Arc<dyn Host>,
    pub guest: Arc<dyn Guest>,
    pub api: Arc<dyn ApiServers>,
    pub keyring: Keyring,
    pub ssh: SshKeys,
    pub owner: Owner,
    /// This host's clock.
    pub clock: Arc<dyn Fn() -> jiff::Timestamp + Send + Sync>,
    /// Container images that the user has loaded, and the directory of their archives.
    pub images: Vec<LoadedArchive>,
    pub image_dir: PathBuf,
    /// Source files of the plan's image volumes.
    pub base: PathBuf,
    pub kernel: PathBuf,
    pub initrd: Option<PathBuf>,
}

impl World {
    pub(crate) fn seed(&self, plan: &Plan, node: &NodePlan) -> Result<Vec<u8>, StepError> {
        seeds::iso(plan, node, &self.keyring, &self.ssh).map_err(|reason| StepError::Seed { node: node.name.clone(), reason })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Guest(#[from] GuestError),
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    TimedOut(#[from] TimedOut),
    #[error(transparent)]
    Blocked(#[from] Blocked),
    #[error("etcd members: {reason}")]
    Members { reason: String },
    /// Pods were not evicted in time.
    #[error("{late}")]
    Drain { late: TimedOut },
    #[error("{node}: {reason}")]
    Seed { node: NodeName, reason: String },
    #[error("{error}. The add-on {addon} is no longer in the cache; import it, or run: ktcw-vm image build --addons {addon}")]
    AddonNotBuilt { error: GuestError, addon: &'static str },
    #[error("{node}: could not apply the table [debian] of the config file: {reason}")]
    Debian { node: NodeName, reason: String },
    #[error("{node}: cloud-init reported errors: {errors}")]
    CloudInit { node: NodeName, errors: String },
    #[error("{node}: could not read its {what}: {reason}")]
    Unreadable { node: NodeName, what: &'static str, reason: String },
    #[error("{node}: {unit} did not start: {reason}")]
    Unit { node: NodeName, unit: String, reason: String },
}

impl StepError {
    /// What to do about it, if the error does not already say so.
    pub fn hint(&self) -> Option<String> {
        match self {
            StepError::Host(error) => error.hint(),
            StepError::Blocked(blocked) => Some(blocked.hint.clone()),
            StepError::Drain { .. } => Some(
                "a PodDisruptionBudget protects its pods, or they do not terminate; to remove the node anyway: --force"
                    .to_owned(),
            ),
            _ => None,
        }
    }
}

/// Polling interval for cheap checks.
pub const FAST_POLL: Duration = Duration::from_millis(250);

/// Polling interval for checks that start processes in the guest.
pub const SLOW_POLL: Duration = Duration::from_secs(1);

/// Waits for a condition and sends its status as events. Always returns `true`, because a met condition counts as a change.
/// A status may contain output of a node, so it is reduced to one line without control characters.
pub(super) async fn wait<F, Fut>(
    step: &Step,
    events: &Events,
    what: impl Display,
    deadline: Duration,
    mut probe: F,
) -> Result<bool, StepError>
where
    F: FnMut() -> Fut,
    Fut: Future<Output: Into<Readiness<()>>>,
{
    let (id, node) = (step.id.to_string(), &step.node);
    let status = |status| Event::StepStatus { stage: step.stage, step: id.clone(), node: node.clone(), status };
    events.send(status(format!("waiting for {what}")));
    let on_progress = |text: &str| {
        events.send(match step.action {
            // It names the pods that the step waits for.
            Action::AwaitWorkloads => status(text.to_owned()),
            _ => Event::StepDetail { step: id.clone(), node: node.clone(), detail: text.to_owned() },
        });
    };
    let is_expensive = matches!(step.action, Action::AwaitBoot | Action::PromoteMember | Action::RemoveMember);
    let every = if is_expensive { SLOW_POLL } else { FAST_POLL };
    let probe = || {
        let result = probe();
        async move {
            match result.await.into() {
                Readiness::NotYet(status) => Readiness::NotYet(one_line(&status)),
                ready @ Readiness::Ready(()) => ready,
            }
        }
    };
    until(what, deadline, every, on_progress, probe).await?;
    Ok(true)
}

/// Waits until the node's own API server is ready.
pub(super) async fn await_apiserver(
    plan: &Plan,
    node: &NodePlan,
    step: &Step,
    world: &World,
    events: &Events,
) -> Result<bool, StepError> {
    let probe = || world.api.ready(node.ip);
    wait(step, events, format!("the API server on {} to be ready", node.name), plan.timers.apiserver_deadline(), probe).await
}

/// Waits until the controller manager and the scheduler have renewed their leases. A lease still names a holder that has stopped.
pub(super) async fn await_leaders(plan: &Plan, step: &Step, world: &World, events: &Events) -> Result<bool, StepError> {
    let first = tokio::sync::OnceCell::new();
    let probe = || async {
        let before = first.get_or_try_init(|| world.api.lease_renewals()).await?;
        let is_renewed = world.api.lease_renewals().await?.iter().zip(before).all(|(now, before)| now != before);
        if is_renewed { Ok(()) } else { Err(ApiError::NotYet { what: "a lease has not been renewed yet".to_owned() }) }
    };
    wait(step, events, "the controller manager and scheduler to elect leaders", plan.timers.apiserver_deadline(), probe).await
}
