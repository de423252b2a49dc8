//! Finds the etcd members that have lost their data. Such a member must not start again under its old identity: it has forgotten its
//! votes, and several of them would even form a new, empty cluster.

use crate::apply::action::{Action, ApplyStep, is_joining};
use crate::apply::inventory::Inventory;
use crate::apply::world::World;
use crate::error::OpError;
use crate::error::reason::Reason;
use futures::future::join_all;
use ktcw_adapters::ssh::{Cmd, run_ok};
use ktcw_model::cluster_time;
use ktcw_model::event::Stage;
use ktcw_model::plan::Plan;
use ktcw_model::spec::{NodeName, quorum};
use ktcw_model::step::{NodeStep, StepId};
use ktcw_state::journal::{Entry, History, Phase};
use std::time::Duration;

/// What etcd logs when it ends because its data is missing or unreadable.
const COMPLAINTS: [&str; 9] = [
    "has already been bootstrapped",
    "raft log corrupted, truncated, or lost",
    "failed to open database",
    "failed to recover v3 backend from snapshot",
    "failed to find database snapshot file",
    "crc mismatch",
    "wal: file not found",
    "failed to read WAL",
    "failed to open WAL",
];

/// With these causes, the same complaints say nothing about the data.
const OUTSIDE_CAUSES: [&str; 7] = [
    "no space left",
    "input/output error",
    "read-only file system",
    "permission denied",
    "operation not permitted",
    "already locked",
    "cannot allocate memory",
];

/// A member that keeps failing logs its complaint at least once in this time.
const RECENT: Duration = Duration::from_secs(15);

/// The members that need a replacement.
#[derive(Debug, Default)]
pub(crate) struct Casualties {
    /// These have lost their data.
    pub lost: Vec<NodeName>,
    /// The replacement of these was interrupted. They may have been repaired in another way since.
    pub unfinished: Vec<NodeName>,
}

impl Casualties {
    pub(crate) fn all(&self) -> impl Iterator<Item = &NodeName> {
        self.unfinished.iter().chain(&self.lost)
    }
}

/// Asks the members that do not run about their data.
pub(crate) async fn find(plan: &Plan, world: &World, seen: &Inventory, history: &History) -> Casualties {
    let members = plan.controllers().filter(|node| !is_joining(plan, node)).map(|node| &node.name);
    let asked = members.map(async |node| {
        let observed = seen.node(node);
        let is_down = observed.ssh && !observed.active_units.contains("etcd.service");
        let answer = if is_down { ask(plan, world, node).await } else { None };
        (node, answer.is_some_and(|answer| has_lost_data(&answer, has_run(history, node))))
    });
    let mut casualties = Casualties::default();
    for (node, is_lost) in join_all(asked).await {
        if is_lost {
            casualties.lost.push(node.clone());
        } else if history.is_unfinished(&NodeStep::Replace.of(node)) {
            casualties.unfinished.push(node.clone());
        }
    }
    casualties
}

async fn ask(plan: &Plan, world: &World, node: &NodeName) -> Option<String> {
    // The journal has real time.
    let script = format!("RECENT={}\n{}", cluster_time::to_host(RECENT).as_secs(), include_str!("etcd_data_state.sh"));
    Some(run_ok(&*world.guest, node, Cmd::script(script, plan.timers.probe_deadline())).await.ok()?.stdout_text())
}

/// Judges the output of `etcd_data_state.sh`.
fn has_lost_data(answer: &str, has_run: bool) -> bool {
    let mentions = |phrases: &[&str]| phrases.iter().any(|phrase| answer.contains(phrase));
    (has_run && answer.lines().next() == Some("missing")) || (mentions(&COMPLAINTS) && !mentions(&OUTSIDE_CAUSES))
}

/// Whether the node's member has worked since its disks were created. Until then it is normal that it has no data.
fn has_run(history: &History, node: &NodeName) -> bool {
    let latest = history.records.iter().rev().find_map(|record| match &record.entry {
        Entry::Step { step: StepId::Node(step, of), phase, .. } if of == node => match (step, phase) {
            (NodeStep::Etcd | NodeStep::Replace, Phase::Done) => Some(true),
            (NodeStep::Disks | NodeStep::Memory, _) => Some(false),
            _ => None,
        },
        _ => None,
    });
    latest == Some(true)
}

/// Refuses to go on if the other members are too few to accept new ones.
pub(crate) fn ensure_others_have_quorum(plan: &Plan, lost: &[NodeName]) -> Result<(), OpError> {
    let members = plan.controllers().count();
    let survivors: Vec<&NodeName> = plan.controllers().map(|node| &node.name).filter(|node| !lost.contains(node)).collect();
    if survivors.len() >= quorum(members) {
        return Ok(());
    }
    let cluster = &plan.cluster;
    let names = lost.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let restore = format!("restore a snapshot: ktcw-vm snapshot list -c {cluster}");
    let (rest, hint) = match survivors.first() {
        None => ("no member has a copy".to_owned(), restore),
        Some(survivor) => (
            format!("only {} of {members} members can start, which is no quorum", survivors.len()),
            format!(
                "to continue with the data of {survivor}: ktcw-vm snapshot save rescue --etcd-only --force -c {cluster}, \
                 then ktcw-vm snapshot restore rescue -c {cluster}; or {restore}"
            ),
        ),
    };
    Err(OpError::failed(format!("etcd has lost its data on {names}: {rest}")).reason(Reason::Damaged).hint(hint))
}

/// The steps that boot the VMs, start the other members, and then replace the lost ones. etcd accepts one learner at a time.
pub(crate) fn replacement_steps(plan: &Plan, all: Vec<ApplyStep>, casualties: &Casualties) -> Vec<ApplyStep> {
    let is_survivor = |node| casualties.all().chain(&plan.spec.membership.joining).all(|other| other != node);
    let survivors: Vec<StepId> =
        plan.controllers().map(|node| &node.name).filter(|node| is_survivor(*node)).map(|node| NodeStep::Etcd.of(node)).collect();
    let mut steps: Vec<ApplyStep> = all.into_iter().filter(|step| step.only_boots() || survivors.contains(&step.id)).collect();
    for node in casualties.all() {
        let earlier: Vec<StepId> = steps.iter().map(|step| step.id.clone()).collect();
        let action = Action::ReplaceMember { has_lost_data: casualties.lost.contains(node) };
        steps.push(ApplyStep::for_node(NodeStep::Replace, node, Stage::Etcd, action).after(earlier));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_or_unreadable_data_is_lost() {
        assert!(has_lost_data("missing\n", true) && !has_lost_data("missing\n", false), "a new member has no data yet");
        assert!(has_lost_data("missing\nmember 1f has already been bootstrapped\n", false));
        assert!(has_lost_data("present\npanic: failed to open database\n", true));
        for healthy in [
            "present\n",
            "unknown\n",
            "present\nflag provided but not defined\n",
            "present\nfailed to open WAL: no space left on device\n",
        ] {
            assert!(!has_lost_data(healthy, true), "{healthy}");
        }
    }
}
