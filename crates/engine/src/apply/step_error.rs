//! The ways in which a single step can fail.

use crate::cluster::firewall::Blocked;
use ktcw_adapters::kube::ApiError;
use ktcw_adapters::ssh::GuestError;
use ktcw_model::host::HostError;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::TimedOut;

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
        /// The cause, for example `etcd has no leader`.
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
        /// What it was asked for, such as `clock`.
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
