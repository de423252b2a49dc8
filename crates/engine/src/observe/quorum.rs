//! Refuses to stop or pause a VM that etcd needs for its quorum.

use crate::cluster::locked::{LockedCluster, or_interrupted};
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::observe::health::members;
use crate::power;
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

/// Checks that etcd can do without `node`. Asks etcd, not libvirt: a running VM whose etcd does not answer has no vote.
///
/// # Errors
/// `Reason::WouldLoseQuorum` if etcd has quorum now and would lose it, unless `node` is its only member. `Kind::Interrupted` on Ctrl-C.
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
    let (_, silent) =
        or_interrupted(&opened.stop, "No changes were made.", members(plan, &opened.session.keyring, guests)).await?;
    judge_quorum(plan, &silent, action, node)
}

/// Refuses the action if the members that answer would be too few without `node`. `silent` has the other members, with their errors.
fn judge_quorum(plan: &Plan, silent: &[(NodeName, String)], action: PowerAction, node: &NodeName) -> Result<(), OpError> {
    let answers = |member: &NodeName| !silent.iter().any(|(other, _)| other == member);
    let Err(power::QuorumLoss { left, needed }) = power::check_quorum_without(plan, answers, node) else { return Ok(()) };
    let errors: Vec<String> = silent.iter().map(|(node, error)| format!("{node}: {error}")).collect();
    let details = if errors.is_empty() { String::new() } else { format!(" ({})", errors.join("; ")) };
    let verb = match action {
        PowerAction::Stop => "stop",
        PowerAction::Pause => "pause",
    };
    let hint = format!(
        "to {verb} all VMs: ktcw-vm {verb} -c {0}; to {verb} {node} anyway: ktcw-vm {verb} --node {node} -c {0} --force",
        plan.cluster
    );
    let error = OpError::failed(format!("{}{details}", quorum_error(node, left, needed)));
    Err(error.reason(Reason::WouldLoseQuorum).left("No changes were made.").hint(hint))
}

fn quorum_error(node: &NodeName, left: usize, needed: usize) -> String {
    let members = if left == 1 { "member" } else { "members" };
    format!("without {node}, etcd would lose quorum: {left} {members} left, {needed} needed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_whose_etcd_does_not_answer_does_not_count_towards_quorum() {
        use ktcw_model::plan::{Accel, samples};
        let plan = samples::plan("ktcw", 3, 0, Accel::Tcg);
        let check = |node, silent: &[u8], action| {
            let silent: Vec<_> = silent.iter().map(|n| (NodeName::controller(*n), "connection refused".to_owned())).collect();
            judge_quorum(&plan, &silent, action, &NodeName::controller(node)).map_err(|error| error.text())
        };
        assert_eq!(check(1, &[], PowerAction::Stop), Ok(()));
        assert_eq!(check(2, &[2], PowerAction::Stop), Ok(()), "it has no vote anyway");
        assert_eq!(check(1, &[0, 2], PowerAction::Pause), Ok(()), "quorum is already lost");
        let errors =
            [PowerAction::Stop, PowerAction::Pause].map(|action| check(1, &[2], action).expect_err("one of three is left"));
        insta::assert_snapshot!(errors.join("\n"));
    }

    #[test]
    fn the_quorum_error_uses_singular_and_plural() {
        let text = |left| quorum_error(&NodeName::controller(1), left, 3);
        insta::assert_snapshot!([1, 2].map(text).join("\n"));
    }
}
