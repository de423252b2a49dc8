//! Words the error of a run for the user.

use crate::run::options::RunError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::faults::{not_repaired, too_unhealthy};
use ktcw_fault::inject::repair::RepairError;
use ktcw_fault::model::target::{NoHost, NoTarget};
use ktcw_judge::history::failure::{Blame, Failure};
use ktcw_judge::report::quote_logs;
use ktcw_model::plan::Plan;
use ktcw_model::spec::ClusterName;

/// Chooses the exit code of an error. Ctrl-C gives the same exit code before and during a fault.
fn kind(error: &RunError) -> Kind {
    match error {
        RunError::NoTarget(_) | RunError::Unusable(Failure { blame: Blame::User, .. }) => Kind::Usage,
        RunError::NotStarted | RunError::Interrupted => Kind::Interrupted,
        _ => Kind::Failed,
    }
}

/// The machine-readable reason of an error, if it has one.
fn reason(error: &RunError) -> Option<Reason> {
    match error {
        RunError::NoTarget(NoTarget::Members { .. } | NoTarget::ControlPlanes { .. }) => Some(Reason::TooFewControllers),
        RunError::NoTarget(NoTarget::Workers { .. }) => Some(Reason::TooFewWorkers),
        RunError::NoTarget(NoTarget::NoHost { why: NoHost::TooFew, .. }) => Some(Reason::TooFewHosts),
        RunError::NoTarget(NoTarget::NoHost { why: NoHost::HasQuorum { .. }, .. }) => Some(Reason::WouldLoseQuorum),
        RunError::NoTarget(NoTarget::NoMatch { wanted: "a pod", .. }) => Some(Reason::NotFound),
        RunError::ApplicationDown { .. } => Some(Reason::Unhealthy),
        RunError::Active { .. } | RunError::Leftovers(_) => Some(Reason::ActiveFault),
        _ => None,
    }
}

/// The next commands to type.
fn hint(cluster: &ClusterName, error: &RunError) -> Option<String> {
    Some(match error {
        RunError::NoTarget(NoTarget::NoMatch { wanted: "a pod", .. }) => {
            format!("ktcw-vm -c {cluster} kubectl get pods --all-namespaces -o wide --show-labels")
        }
        RunError::NoTarget(_) => format!("ktcw-vm drill list; ktcw-vm status -c {cluster}"),
        RunError::Unusable(_) => format!("ktcw-vm -c {cluster} kubectl get pods,services --all-namespaces --show-labels"),
        RunError::ApplicationDown { .. } => format!("ktcw-vm -c {cluster} kubectl get pods --all-namespaces"),
        RunError::Injector(_) => format!("ktcw-vm verify -c {cluster}; ktcw-vm up -c {cluster}"),
        RunError::Active { .. } | RunError::Leftovers(_) => format!("ktcw-vm fault repair -c {cluster}"),
        // The most likely reason for an unwritable journal is a full disk.
        RunError::NotCleared { .. } | RunError::Log(_) => {
            format!("free disk space (df -h), then: ktcw-vm fault repair -c {cluster}")
        }
        RunError::NotStarted | RunError::Interrupted | RunError::Unhealthy(_) | RunError::NotRepaired { .. } => return None,
    })
}

/// Converts a failed run to an error with hints for this cluster.
pub fn explain(plan: &Plan, error: RunError) -> OpError {
    let message = match &error {
        RunError::Unhealthy(problem) => return too_unhealthy(plan, problem),
        RunError::NotRepaired { why, .. } => return not_repaired(plan, RepairError::NotRepaired(why.clone())),
        RunError::ApplicationDown { logs, .. } => format!("{error}\n{}", quote_logs(logs)).trim_end().to_owned(),
        _ => error.to_string(),
    };
    OpError { message, reason: reason(&error), hint: hint(&plan.cluster, &error), ..OpError::new(kind(&error), error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ctrl_c_always_gives_the_same_exit_code() {
        assert_eq!([RunError::NotStarted, RunError::Interrupted].map(|error| kind(&error)), [Kind::Interrupted; 2]);
        assert_eq!(kind(&RunError::Unhealthy("no member leads".to_owned())), Kind::Failed);
        insta::assert_snapshot!(RunError::NotStarted.to_string());
    }

    #[test]
    fn a_fault_of_an_earlier_drill_comes_with_the_command_that_repairs_it() {
        let plan = ktcw_model::plan::samples::plan_with_all_addons();
        let error = explain(&plan, RunError::Active { drill: "bridge".to_owned(), run: "earlier".to_owned() });
        assert!(error.text().contains(&format!("ktcw-vm fault repair -c {}", plan.cluster)), "{}", error.text());
    }
}
