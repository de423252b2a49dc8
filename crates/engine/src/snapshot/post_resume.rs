//! After paused VMs resume: syncs their clocks and compares the etcd members with those recorded before.

use crate::observe::health;
use crate::power::clocks::{Corrections, Memory, clocks_lines};
use crate::power::{self, Shift};
use crate::snapshot::compare::{Compared, compare};
use jiff::Timestamp;
use ktcw_adapters::ssh::Guest;
use ktcw_health::ObservedMember;
use ktcw_model::event::Verdict;
use ktcw_model::plan::Plan;
use ktcw_model::spec::{ClusterName, NodeName};
use ktcw_model::step::ClusterStep;
use ktcw_model::wait::{Readiness, until};
use ktcw_pki::Keyring;
use ktcw_state::journal::Journal;
use std::collections::BTreeMap;
use std::time::Duration;

/// State of clocks and etcd members after VMs resumed.
pub struct PostResumeState {
    pub(crate) clocks: Corrections,
    /// How each recorded etcd member compares with its state at the save. Empty if nothing could be compared, which is not healthy.
    pub compared: Vec<Compared>,
    /// Why the clock sync could not be recorded in the journal.
    pub(crate) journal_error: Option<String>,
}

/// The time between two attempts to reach all etcd members.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Polls the members until all answer or the deadline passes, and returns the last comparison with `then`.
async fn compare_members(
    plan: &Plan,
    keyring: &Keyring,
    guests: &dyn Guest,
    then: &BTreeMap<NodeName, ObservedMember>,
) -> Vec<Compared> {
    let hashed_revision = then.values().map(|member| member.hashed).next();
    let web = health::web(keyring, guests);
    let last = std::cell::RefCell::new(Vec::new());
    let all_answer = || async {
        let compared = compare(then, &ktcw_health::members(plan, &web, hashed_revision).await);
        let readiness = match compared.iter().find(|member| member.verdict == Verdict::Unknown) {
            Some(silent) => Readiness::NotYet(format!("{}: {}", silent.node, silent.message)),
            None => Readiness::Ready(()),
        };
        last.replace(compared);
        readiness
    };
    // After a timeout, the last comparison shows the members that never answered.
    let _ = until("every etcd member to answer", plan.timers.etcd_deadline(), POLL_INTERVAL, |_| (), all_answer).await;
    last.into_inner()
}

/// Syncs clocks and compares members. The journal entry stays open until every clock is set, so that an interruption is noticed later.
pub(crate) async fn sync_and_compare(
    journal: &Journal,
    plan: &Plan,
    keyring: &Keyring,
    guests: &dyn Guest,
    then: &BTreeMap<NodeName, ObservedMember>,
) -> PostResumeState {
    let begun = journal.begin(ClusterStep::Clocks, None);
    let nodes: Vec<NodeName> = plan.nodes.iter().map(|node| node.name.clone()).collect();
    let clocks = power::sync_clocks(plan, guests, Timestamp::now, &nodes, Memory::Restored).await;
    let compared = compare_members(plan, keyring, guests, then).await;
    let all_set = clocks.iter().all(|(_, shift)| shift.is_ok());
    // An unwritable journal must not prevent the clock sync.
    let journal_error = begun.and_then(|()| if all_set { journal.done(ClusterStep::Clocks, None) } else { Ok(()) }).err();
    PostResumeState { clocks, compared, journal_error: journal_error.map(|error| error.to_string()) }
}

/// Hint for a run that was interrupted before the clocks were set.
pub fn clock_sync_hint(cluster: &ClusterName) -> String {
    format!("ktcw-vm up -c {cluster} syncs the clocks")
}

impl PostResumeState {
    /// The report for the user: a line for each clock, for an error of the journal, and for each etcd member.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = clocks_lines(&self.clocks);
        lines.extend(self.journal_error.clone());
        if self.compared.is_empty() {
            lines.push("  etcd: not compared, because no member answered during the save".to_owned());
        }
        lines
            .extend(self.compared.iter().map(|member| format!("  {}  etcd {}: {}", member.node, member.verdict, member.message)));
        lines
    }
    /// The corrections of the clocks. Nodes where the correction failed are left out.
    pub fn shifts(&self) -> Vec<&Shift> {
        self.clocks.iter().filter_map(|(_, shift)| shift.as_ref().ok()).collect()
    }
    /// Whether all clocks are set and all members passed the comparison. It is false if there was no member to compare.
    pub fn is_healthy(&self) -> bool {
        !self.compared.is_empty()
            && self.clocks.iter().all(|(_, shift)| shift.is_ok())
            && self.compared.iter().all(|member| member.verdict == Verdict::Pass)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_compared_member_the_result_is_unhealthy() {
        let of = |compared| PostResumeState { clocks: Vec::new(), compared, journal_error: None };
        let one = |verdict| Compared { node: NodeName::controller(0), verdict, message: String::new() };
        assert!(of(vec![one(Verdict::Pass)]).is_healthy());
        assert!(!of(vec![one(Verdict::Pass), one(Verdict::Unknown)]).is_healthy());
        assert!(!of(vec![]).is_healthy());
        insta::assert_snapshot!(of(vec![]).lines().join("\n"));
    }
}
