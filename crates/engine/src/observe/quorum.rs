//! Refuses to stop or pause a VM that etcd needs for its quorum.

use crate::cluster::locked::{LockedCluster, or_interrupted};
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::observe::health::etcd_state;
use ktcw_adapters::etcd::state::EtcdState;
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

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::etcd::state::samples::Answers;
    use ktcw_model::plan::{Accel, samples};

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
