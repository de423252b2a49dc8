//! The clients that steps use, their errors, and a helper that waits for a condition.

use crate::apply::action::{Action, ApplyStep};
use crate::apply::seeds;
use crate::cluster::firewall::Blocked;
use crate::images::containers::LoadedArchive;
use ktcw_adapters::kube::{ApiError, ApiServers};
use ktcw_adapters::libvirt::Host;
use ktcw_adapters::ssh::{Guest, GuestError};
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
    pub(crate) host: Arc<dyn Host>,
    pub(crate) guest: Arc<dyn Guest>,
    pub(crate) api: Arc<dyn ApiServers>,
    pub(crate) keyring: Keyring,
    pub(crate) ssh: SshKeys,
    pub(crate) owner: Owner,
    /// This host's clock.
    pub clock: Arc<dyn Fn() -> jiff::Timestamp + Send + Sync>,
    /// Container images that the user has loaded, and the directory of their archives.
    pub(crate) images: Vec<LoadedArchive>,
    pub(crate) image_dir: PathBuf,
    /// Source files of the plan's image volumes.
    pub(crate) base: PathBuf,
    pub(crate) kernel: PathBuf,
    pub(crate) initrd: Option<PathBuf>,
}

impl World {
    /// Builds the node's cloud-init ISO.
    pub(crate) fn seed(&self, plan: &Plan, node: &NodePlan) -> Result<Vec<u8>, StepError> {
        seeds::iso(plan, node, &self.keyring, &self.ssh).map_err(|reason| StepError::Seed { node: node.name.clone(), reason })
    }
}

/// Why one step of a run failed.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    /// A call to libvirt or a command on a host failed.
    #[error(transparent)]
    Host(#[from] HostError),
    /// SSH to a node failed, or a command on the node did.
    #[error(transparent)]
    Guest(#[from] GuestError),
    /// A request to the Kubernetes API failed.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The condition that the step waits for was not met before its deadline.
    #[error(transparent)]
    TimedOut(#[from] TimedOut),
    /// A test connection from a VM did not get through, probably because of the host's packet filter.
    #[error(transparent)]
    Blocked(#[from] Blocked),
    /// etcd's membership could not be read or changed.
    #[error("etcd members: {reason}")]
    Members {
        /// The cause, for example `no member is left to ask`.
        reason: String,
    },
    /// Pods were not evicted in time.
    #[error("{late}")]
    Drain {
        /// The wait for the eviction, with its last status.
        late: TimedOut,
    },
    /// A cloud-init disk could not be built.
    #[error("{node}: {reason}")]
    Seed {
        /// The node that the disk is for.
        node: NodeName,
        /// The cause, for example a missing key.
        reason: String,
    },
    /// A node could not load its container images, and those of an add-on are missing from this computer's cache.
    #[error("{error}. The add-on {addon} is no longer in the cache; import it, or run: ktcw-vm image build --addons {addon}")]
    AddonNotBuilt {
        /// The failure of the import.
        error: GuestError,
        /// The name to pass to `image build --addons`.
        addon: &'static str,
    },
    /// The user's Debian packages or kernel modules could not be installed.
    #[error("{node}: could not apply the table [debian] of the config file: {reason}")]
    Debian {
        /// The node that should have received them.
        node: NodeName,
        /// The cause, reduced to one line.
        reason: String,
    },
    /// cloud-init has finished with errors, or without a readable report.
    #[error("{node}: cloud-init reported errors: {errors}")]
    CloudInit {
        /// The node on which it ran.
        node: NodeName,
        /// The JSON list of errors from `result.json`, or why that list is missing.
        errors: String,
    },
    /// A node has answered, but its answer is unusable.
    #[error("{node}: could not read its {what}: {reason}")]
    Unreadable {
        /// The node that was asked.
        node: NodeName,
        /// What it was asked for: `clock` or `etcd member list`.
        what: &'static str,
        /// What is wrong with the answer.
        reason: String,
    },
    /// systemd could not start or restart a unit.
    #[error("{node}: {unit} did not start: {reason}")]
    Unit {
        /// The node on which the unit should run.
        node: NodeName,
        /// The unit, for example `etcd.service`. If the output does not say which one failed, this lists all requested units.
        unit: String,
        /// The node's error output, reduced to one line.
        reason: String,
    },
}

impl StepError {
    /// What to do about it, if the error does not already say so.
    pub(crate) fn hint(&self) -> Option<String> {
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
pub(crate) const FAST_POLL: Duration = Duration::from_millis(250);

/// Polling interval for checks that start processes in the guest.
pub(crate) const SLOW_POLL: Duration = Duration::from_secs(1);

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
        let is_expensive = matches!(self.step.action, Action::AwaitBoot | Action::PromoteMember | Action::RemoveMember);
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
