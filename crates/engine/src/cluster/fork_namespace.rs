//! The VMs of a fork have the addresses of the original, so the host reaches them only from the fork's network namespace.

use crate::cluster::session::Session;
use crate::env::Env;
use crate::error::OpError;
use crate::error::reason::Reason;
pub use ktcw_adapters::netns::return_to_original_namespace as leave;
use ktcw_adapters::netns::{self, Namespace, NamespaceNames, NetnsError};
use ktcw_model::host::Owner;
use ktcw_model::plan::{Plan, identity};
use ktcw_state::ClusterDir;

/// In an ordinary user's sandbox for the commands of a drill, this variable names the network of the cluster that it leads to.
pub const SANDBOX_VARIABLE: &str = "KTCW_SANDBOX_OF";

/// Runs `work` in the namespace of a fork. A namespace belongs to a thread, so `work` gets its own thread and runtime.
///
/// # Errors
/// The errors of [`Session::open`] and [`enter`], in which case `work` does not run. Otherwise the error of `work`.
pub async fn run_inside<T: Send + 'static>(
    env: &Env,
    work: impl AsyncFnOnce() -> Result<T, OpError> + Send + 'static,
) -> Result<T, OpError> {
    let env = env.clone();
    let thread = std::thread::spawn(move || {
        // `enter` does nothing for an unreadable cluster, and `work` would then reach the original.
        Session::open(&env)?;
        enter(&env)?;
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(OpError::failed)?.block_on(work())
    });
    let joined = tokio::task::spawn_blocking(move || thread.join()).await.map_err(OpError::failed)?;
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Enters the network namespace of a fork, for commands that connect to its VMs. Does nothing for other clusters, and for those that
/// cannot be opened: the command itself reports that.
///
/// # Errors
/// `Kind::Host` if the namespace cannot be entered. The hint names missing requirements, if there are any.
pub fn enter(env: &Env) -> Result<(), OpError> {
    let name = &env.cluster;
    let Some(own) = namespace_of(env).filter(|_| !is_reached_through_sandbox(env)) else { return Ok(()) };
    own.enter().map_err(|error| {
        let missing = netns::missing_requirements();
        let hint = error.hint();
        let refused = OpError::host(error).context(format!("network namespace {} of fork {name}", own.name()));
        match hint {
            Some(hint) => refused.hint(hint),
            None if missing.is_empty() => refused,
            None => refused.hint(format!("this needs {}", missing.join("; "))),
        }
    })
}

/// Runs `start`, which starts this program again, as this process was started: outside a fork's namespace, and with root in reserve if it
/// has that.
///
/// # Errors
/// The original namespace cannot be entered.
pub fn as_first_started<T>(start: impl FnOnce() -> T) -> std::io::Result<T> {
    netns::in_original_namespace(|| {
        let _root = ktcw_host::root::borrow();
        start()
    })
}

/// Whether the cluster of `env` is a fork.
pub fn is_fork(env: &Env) -> bool {
    namespace_of(env).is_some()
}

/// Whether this process must change its network namespace to reach the nodes of the cluster of `env`, which takes root.
pub fn must_change(env: &Env) -> bool {
    !is_reached_through_sandbox(env) && namespace_of(env).map_or_else(netns::has_inherited_namespace, |own| !own.is_here())
}

/// Whether this is a command of a drill in that cluster. It cannot leave its sandbox without root, and need not.
fn is_reached_through_sandbox(env: &Env) -> bool {
    std::env::var(SANDBOX_VARIABLE).is_ok_and(|network| network == identity::network(&env.cluster))
}

/// The namespace of the cluster of `env`. Returns `None` if it is no fork, or cannot be opened.
fn namespace_of(env: &Env) -> Option<Namespace> {
    let dir = ClusterDir::open(&env.state_dir, &env.cluster).ok()?;
    Namespace::of(&dir.load_plan().ok()??.network, &env.cluster, dir.instance())
}

/// Refuses to work on `wanted` after `enter(entered)`, if that would reach the VMs of another cluster.
///
/// # Errors
/// `Reason::IsFork` if the two clusters differ and either of them is a fork.
pub fn check_entered(entered: &Env, wanted: &Env) -> Result<(), OpError> {
    let fork = [wanted, entered].into_iter().find(|env| namespace_of(env).is_some());
    match fork.filter(|_| entered.cluster != wanted.cluster) {
        None => Ok(()),
        Some(fork) => {
            Err(OpError::usage(format!("cluster {} is a fork, so a config file cannot select the cluster", fork.cluster))
                .reason(Reason::IsFork)
                .hint(format!("add -c {}", wanted.cluster)))
        }
    }
}

/// Deletes the network namespace of a fork; without a plan, looks for it by name. Keeps a namespace that is not ours.
///
/// # Errors
/// `Kind::Failed` if the namespace cannot be deleted. A namespace of another owner is only reported.
pub fn remove(env: &Env, plan: Option<&Plan>, owner: &Owner) -> Result<(), OpError> {
    if plan.is_some_and(|plan| !plan.network.namespace) {
        return Ok(());
    }
    match NamespaceNames::of(&owner.cluster, owner.instance).remove() {
        Err(error @ NetnsError::NotOurs { .. }) => {
            env.status(&format!("{error}; it is kept"));
            Ok(())
        }
        removed => removed.map_err(|error| OpError::failed(error).left("An empty network namespace was not deleted.")),
    }
}
