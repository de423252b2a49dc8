//! Finds the containers that have ended although no fault has ended them, such as a replica that crashes when it loses its peer.

use crate::check::host::starved;
use crate::check::id::CheckId;
use crate::check::result::Check;
use crate::history::application::ApplicationHistory;
use crate::history::log::shape;
use crate::history::pods::{Exit, PodState, new_exits};
use crate::history::record::Record;
use crate::history::step::{StepRecord, injected_acts};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_model::event::Verdict;
use ktcw_model::plural::{counted, examples};
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// How long a liveness probe takes to fail with Kubernetes' defaults: three attempts, ten seconds apart.
const LIVENESS: Duration = Duration::from_secs(30);

/// A restart that no fault has caused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Restart {
    /// When the API first showed it.
    pub(crate) at: At,
    pub(crate) pod: String,
    pub(crate) exit: Exit,
    /// The container's last lines. Empty if its kubelet did not answer in time.
    pub(crate) log: Vec<String>,
}

impl fmt::Display for Restart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Exit { container, code, reason, .. } = &self.exit;
        write!(f, "container {container} of {} exited with code {code} ({reason}) at {:.1} s", self.pod, self.at.seconds())
    }
}

/// A sentence for each way in which a container has ended, with its last lines below it, indented. No line is shown twice.
pub fn describe<'a>(restarts: impl IntoIterator<Item = &'a Restart>) -> Vec<String> {
    let mut groups: Vec<Vec<&Restart>> = Vec::new();
    let kind = |Restart { exit, .. }: &Restart| (exit.container.clone(), exit.code, exit.reason.clone());
    for restart in restarts {
        match groups.iter_mut().find(|group| kind(group[0]) == kind(restart)) {
            Some(group) => group.push(restart),
            None => groups.push(vec![restart]),
        }
    }
    let mut shown = BTreeSet::new();
    let describe_group = |group: Vec<&Restart>| {
        let others = if group.len() > 1 {
            format!(", and {} like that", counted(group.len() - 1, "other restart"))
        } else {
            String::new()
        };
        let log = group.iter().map(|restart| &restart.log).find(|log| !log.is_empty()).into_iter().flatten();
        log.filter(|line| shown.insert(shape(line)))
            .fold(format!("{}{others}", group[0]), |text, line| format!("{text}\n    {line}"))
    };
    groups.into_iter().map(describe_group).collect()
}

/// In the order of their times. Leaves out the owners that were down before the first fault.
pub fn find(record: &Record, application: &ApplicationHistory) -> Vec<Restart> {
    let (pods, acts) = (record.pod_history(&application.frames), injected_acts(&record.steps));
    let is_explained = |(at, pod, exit): &(At, &PodState, &Exit)| {
        let is_on = |nodes: &[NodeName]| nodes.iter().any(|node| node.to_string() == pod.node);
        let has_ended_it = |act: &Act| match act {
            // By its liveness probe. It may handle that SIGTERM after the repair.
            Act::PausePod { pod } => pod.containers.contains(&exit.id) && (exit.was_killed() || exit.code == 0),
            _ => exit.ended_with_its_node() && is_on(act.powers_off()),
        };
        let lets_it_stop = |step: &StepRecord| {
            let was_active = step.span().is_some_and(|span| (span.from..=span.to).contains(at));
            step.may_stop_programs() && is_on(&step.chosen.nodes) && was_active
        };
        pods.has_ended(std::slice::from_ref(&exit.id))
            || acts.iter().any(|(_, act)| has_ended_it(act))
            || record.steps.iter().any(lets_it_stop)
            || pod.owner.as_deref().is_some_and(|owner| pods.ignored().contains(&owner))
    };
    let describe = |(at, pod, exit): (At, &PodState, &Exit)| Restart {
        at,
        pod: pod.name.clone(),
        exit: exit.clone(),
        log: application.exit_logs.get(&exit.id).cloned().unwrap_or_default(),
    };
    new_exits(&application.frames).into_iter().filter(|exit| !is_explained(exit)).map(describe).collect()
}

/// `None`: the drill sets no limit.
pub(crate) fn check(record: &Record, restarts: &[Restart]) -> Option<Check> {
    let most = record.drill.recovery.max_restarts?;
    let of_round = |round: Gap| {
        let own: Vec<&Restart> = restarts.iter().filter(|restart| (round.from..round.to).contains(&restart.at)).collect();
        check_round(record, &own, most)
    };
    record.round_periods().into_iter().map(of_round).max_by_key(Check::severity)
}

fn check_round(record: &Record, restarts: &[&Restart], most: usize) -> Check {
    let verdict = if restarts.len() <= most { Verdict::Pass } else { Verdict::Fail };
    let seen = if restarts.is_empty() { "none".to_owned() } else { examples(restarts) };
    let killed = restarts.iter().filter(|restart| restart.exit.was_killed());
    let excuses: Vec<String> =
        killed.filter_map(|restart| starved(record, Gap { from: restart.at.minus(LIVENESS), to: restart.at })).collect();
    let check = Check {
        expected: Some(format!("≤ {most}")),
        ..Check::new(CheckId::Restarts, "restarts that no fault caused", verdict, seen)
    };
    check.unless_explained(excuses.first().filter(|_| restarts.len() - excuses.len() <= most))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn six_equal_restarts_show_their_log_once() {
        let restart = |nth: u64, code| Restart {
            at: At(nth * 1_000_000),
            pod: format!("db-{}", nth % 2),
            exit: Exit { container: "db".into(), id: nth.to_string(), code, reason: "Error".into() },
            log: vec![
                format!("10:0{nth} starting"),
                if code == 1 { format!("10:0{nth} no peer at 10.0.0.{nth}") } else { "panic".into() },
            ],
        };
        let restarts: Vec<Restart> = (1..=7).map(|nth| restart(nth, if nth == 3 { 2 } else { 1 })).collect();
        insta::assert_snapshot!(describe(&restarts).join("\n"));
    }
}
