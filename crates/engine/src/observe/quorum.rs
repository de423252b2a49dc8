//! Refuses to stop or pause a VM that etcd needs for its quorum, and says how to repair etcd's membership.

use crate::cluster::locked::{LockedCluster, or_interrupted};
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::observe::health::etcd_state;
use ktcw_adapters::etcd::state::{EtcdState, Problem};
use ktcw_adapters::ssh::Guest;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;

/// Why a single VM will stop answering.
#[derive(Clone, Copy)]
pub enum PowerAction {
    /// `stop --node` shuts it down.
    Stop,
    /// `pause --node` suspends it.
    Pause,
}

/// Checks that etcd can do without `node`.
///
/// # Errors
/// `Reason::WouldLoseQuorum` if etcd has quorum now and would lose it, or if its answers do not tell. The only controller may always stop.
/// `Kind::Interrupted` on Ctrl-C.
pub async fn check_quorum(
    opened: &LockedCluster,
    guests: &dyn Guest,
    action: PowerAction,
    node: &NodeName,
) -> Result<(), OpError> {
    let plan = &opened.session.plan;
    if plan.controllers().all(|member| member.name != *node) {
        return Ok(());
    }
    let state = or_interrupted(&opened.stop, "No changes were made.", etcd_state(plan, &opened.session.keyring, guests)).await?;
    judge_quorum(plan, &state, action, node)
}

fn judge_quorum(plan: &Plan, state: &EtcdState, action: PowerAction, node: &NodeName) -> Result<(), OpError> {
    let Err(refusal) = state.check_stop(node) else { return Ok(()) };
    let verb = match action {
        PowerAction::Stop => "stop",
        PowerAction::Pause => "pause",
    };
    let hint = format!(
        "to {verb} all VMs: ktcw-vm {verb} -c {0}; to {verb} {node} anyway: ktcw-vm {verb} --node {node} -c {0} --force",
        plan.cluster
    );
    let error = OpError::failed(format!("cannot {verb} {node}: {}", state.explain(&refusal)));
    Err(error.reason(Reason::WouldLoseQuorum).left("No changes were made.").hint(hint))
}

/// The command that repairs a problem of etcd's membership, or else one that shows more.
pub fn next_command(plan: &Plan, state: &EtcdState, problem: &Problem) -> String {
    let cluster = &plan.cluster;
    let foreign = plan.controllers().map(|node| &node.name).find(|node| state.is_foreign(node));
    match (problem, foreign) {
        (Problem::UnplannedVoter(member), _) => format!("ktcw-vm -c {cluster} etcdctl member remove {:x}", member.id.0),
        (Problem::SeveralClusters(_), Some(node)) => {
            format!(
                "to give up what only {node} has: ktcw-vm node remove {node} -c {cluster}; ktcw-vm node add --role etcd -c {cluster}"
            )
        }
        _ => format!("ktcw-vm verify -c {cluster}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::etcd::Id;
    use ktcw_adapters::etcd::state::samples::Answers;
    use ktcw_model::plan::{Accel, samples};

    #[test]
    fn a_repair_is_suggested_only_if_it_is_clear_which_member_is_wrong() {
        let plan = samples::plan("ktcw", 3, 0, Accel::Tcg);
        let next = |answers: Answers| {
            let state = answers.state();
            next_command(&plan, &state, &state.problems()[0])
        };
        assert_eq!(next(Answers::healthy(3).with_unstarted_voter()), "ktcw-vm -c ktcw etcdctl member remove 64");
        assert!(next(Answers::healthy(3).apart(&[2], Id(8))).contains("ktcw-vm node remove controller-2 -c ktcw"));
        assert_eq!(next(Answers::healthy(3).apart(&[1, 2], Id(8))), "ktcw-vm verify -c ktcw");
    }

    #[test]
    fn a_refusal_names_its_cause_and_the_ways_on() {
        let plan = samples::plan("ktcw", 3, 0, Accel::Tcg);
        let check = |answers: Answers, action| judge_quorum(&plan, &answers.state(), action, &NodeName::controller(1));
        assert!(check(Answers::healthy(3), PowerAction::Stop).is_ok());
        let errors = [
            check(Answers::healthy(3).silent(&[2]), PowerAction::Stop).expect_err("one of three is left"),
            check(Answers::healthy(3).with_unstarted_voter(), PowerAction::Pause).expect_err("two of four are left"),
        ];
        assert!(errors.iter().all(|error| error.reason == Some(Reason::WouldLoseQuorum)));
        insta::assert_snapshot!(errors.map(|error| error.text()).join("\n"));
    }
}
