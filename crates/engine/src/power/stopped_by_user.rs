//! Finds VMs that the user stopped or paused, so that drills do not treat them as faults.
//! Reads only the journal, not the current state in libvirt.

use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_model::step::{ClusterStep, NodeStep, StepId};
use ktcw_state::journal::{Entry, History, Phase};
use std::collections::BTreeSet;

/// Nodes that were stopped or paused and not started or resumed since. Interrupted commands count, because the user asked for
/// them.
pub(crate) fn stopped_or_paused(history: &History, plan: &Plan) -> BTreeSet<NodeName> {
    let mut stopped = BTreeSet::new();
    for record in &history.records {
        let Entry::Step { step, node, phase: Phase::Begin, .. } = &record.entry else { continue };
        // A step without a node applies to all nodes.
        let applies_to = |name: &NodeName| node.as_ref().is_none_or(|node| node == name);
        let stops = *step == ClusterStep::Pause || matches!(step, StepId::Node(NodeStep::Stop, _));
        let starts = matches!(step, StepId::Node(NodeStep::Start, _))
            || [ClusterStep::Resume, ClusterStep::ResumeAfterSnapshot].iter().any(|resumes| step == resumes);
        if stops {
            stopped.extend(plan.nodes.iter().map(|node| &node.name).filter(|name| applies_to(name)).cloned());
        } else if starts {
            stopped.retain(|name| !applies_to(name));
        }
    }
    stopped
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{Accel, samples};
    use ktcw_state::journal::{self, Journal};

    #[test]
    fn stopped_and_paused_nodes_are_listed_until_they_are_started_or_resumed() {
        let plan = samples::plan("lab", 3, 1, Accel::Tcg);
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("journal.jsonl");
        let (journal, _) = Journal::open(&path, uuid::Uuid::from_u128(1), "stop").expect("opens");
        let one = NodeName::controller(1);
        let worker = NodeName::worker(0);
        let stopped = || -> Vec<String> {
            let history = journal::read(&path).expect("reads");
            stopped_or_paused(&history, &plan).iter().map(ToString::to_string).collect()
        };
        let done = |step: StepId, node: Option<&NodeName>| {
            journal.begin(&step, node).and_then(|()| journal.done(&step, node)).expect("written");
        };
        assert_eq!(stopped(), Vec::<String>::new());
        // A node whose stop was interrupted counts as stopped.
        journal.begin(NodeStep::Stop.of(&one), Some(&one)).expect("written");
        done(NodeStep::Stop.of(&worker), Some(&worker));
        assert_eq!(stopped(), ["controller-1", "worker-0"]);
        done(NodeStep::Ssh.of(&worker), Some(&worker));
        done(NodeStep::Start.of(&worker), Some(&worker));
        assert_eq!(stopped(), ["controller-1"]);
        done(ClusterStep::Pause.into(), None);
        done(ClusterStep::Resume.into(), Some(&one));
        assert_eq!(stopped(), ["controller-0", "controller-2", "worker-0"]);
        done(ClusterStep::ResumeAfterSnapshot.into(), None);
        assert_eq!(stopped(), Vec::<String>::new());
    }
}
