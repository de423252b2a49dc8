//! Finds the containers that have ended although no fault has ended them, such as a replica that crashes when it loses its peer.

use crate::check::excuse::Excuse;
use crate::check::host::starved;
use crate::check::id::CheckId;
use crate::check::result::{Check, Question};
use crate::history::application::ApplicationHistory;
use crate::history::attempts::STEADY;
use crate::history::log::shape;
use crate::history::pods::{Exit, Frame, NewExit, PodHistory, new_exits};
use crate::history::record::Record;
use crate::history::step::{StepRecord, injected_acts};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_model::plural::{counted, examples};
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
    pub log: Vec<String>,
}

impl fmt::Display for Restart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Restart { at, pod, exit, .. } = self;
        write!(f, "container {} of {pod} {exit} at {:.1} s", exit.container, at.seconds())
    }
}

/// Returns a sentence for each way in which a container has ended, with its last log lines indented below it. No line is shown twice.
pub fn describe<'a>(restarts: impl IntoIterator<Item = &'a Restart>) -> Vec<String> {
    let mut groups: Vec<Vec<&Restart>> = Vec::new();
    for restart in restarts {
        match groups.iter_mut().find(|group| group[0].exit.is_like(&restart.exit)) {
            Some(group) => group.push(restart),
            None => groups.push(vec![restart]),
        }
    }
    let mut shown = BTreeSet::new();
    groups.iter().map(|group| describe_group(group, &mut shown)).collect()
}

/// Describes similar restarts by the first of them. It quotes only the log lines whose shapes are not yet in `shown`.
fn describe_group(group: &[&Restart], shown: &mut BTreeSet<String>) -> String {
    let mut text = group[0].to_string();
    if group.len() > 1 {
        text += &format!(", and {} like that", counted(group.len() - 1, "other restart"));
    }
    let first_log = group.iter().map(|restart| &restart.log).find(|log| !log.is_empty());
    for line in first_log.into_iter().flatten() {
        if shown.insert(shape(line)) {
            text += &format!("\n    {line}");
        }
    }
    text
}

/// Finds the restarts that no fault has caused, in the order of their times. Leaves out the owners that were down before the first fault.
pub fn find(record: &Record, application: &ApplicationHistory) -> Vec<Restart> {
    let pods = record.pod_history(&application.frames);
    // A server may exit while it has no data, and a restore may restart it. The API shows that a moment later.
    let awaits_restore = |at: At| application.without_data().is_some_and(|it| it.from <= at && at.minus(STEADY) <= it.to);
    let unexplained = new_exits(&application.frames)
        .into_iter()
        .filter(|new| !is_explained(record, &application.frames, &pods, new) && !awaits_restore(new.at));
    unexplained
        .map(|NewExit { at, pod, exit }| Restart {
            at,
            pod: pod.name.clone(),
            exit: exit.clone(),
            log: application.exit_logs.get(&exit.id).cloned().unwrap_or_default(),
        })
        .collect()
}

/// Whether a fault has ended the container or allowed it to exit, or nothing is expected of its owner.
fn is_explained(record: &Record, frames: &[Frame], pods: &PodHistory, new: &NewExit) -> bool {
    pods.has_ended(std::slice::from_ref(&new.exit.id))
        || injected_acts(&record.steps).iter().any(|(_, act)| has_caused(act, new))
        || record.steps.iter().any(|step| has_allowed(step, frames, new))
        || new.pod.owner.as_deref().is_some_and(|owner| pods.ignored().contains(&owner))
}

/// Whether an act has ended the container indirectly, through a liveness probe or with its node.
fn has_caused(act: &Act, NewExit { pod, exit, .. }: &NewExit) -> bool {
    match act {
        // A paused container fails its liveness probe. It may handle that SIGTERM after the repair, and then exit with 0.
        Act::PausePod { pod: paused } => paused.containers.contains(&exit.id) && (exit.was_killed() || exit.code == 0),
        _ => exit.ended_with_its_node() && pod.is_on_any(act.powers_off()),
    }
}

/// Whether the container has exited on a target of this step, while the fault allowed a correct program to do that.
///
/// The repair of such a fault is a power cut, so the API may show that exit only after the boot. A container that ran before the
/// repair cannot have outlived it.
fn has_allowed(step: &StepRecord, frames: &[Frame], NewExit { at, pod, exit }: &NewExit) -> bool {
    let Some(span) = step.span() else { return false };
    let mut earlier_pods = frames.iter().take_while(|frame| frame.at <= span.to).flat_map(|frame| &frame.pods);
    let ran_before_repair = earlier_pods.any(|earlier| earlier.containers.contains(&exit.id));
    let has_exited_meanwhile = span.from <= *at && (*at <= span.to || ran_before_repair);
    step.may_stop_programs() && pod.is_on_any(&step.chosen.nodes) && has_exited_meanwhile
}

/// Checks `recovery.max_restarts` in each round, and returns the worst result. Returns `None` if the drill sets no limit.
pub(crate) fn check(record: &Record, restarts: &[Restart]) -> Option<Check> {
    let max_restarts = record.drill.recovery.max_restarts?;
    let rounds = record.round_periods().into_iter();
    rounds.map(|round| check_round(record, restarts, round, max_restarts)).max_by_key(Check::severity)
}

fn check_round(record: &Record, all: &[Restart], round: Gap, max_restarts: usize) -> Check {
    let restarts: Vec<&Restart> = all.iter().filter(|restart| (round.from..round.to).contains(&restart.at)).collect();
    let seen = if restarts.is_empty() { "none".to_owned() } else { examples(&restarts) };
    // A liveness probe times out on a starved host.
    let killed = restarts.iter().filter(|restart| restart.exit.was_killed());
    let excuses: Vec<Excuse> =
        killed.filter_map(|restart| starved(record, Gap { from: restart.at.minus(LIVENESS), to: restart.at })).collect();
    let unexcused = restarts.len() - excuses.len();
    Question::new(CheckId::Restarts, "restarts that no fault caused")
        .pass_if(restarts.len() <= max_restarts, seen)
        .expecting(format!("≤ {max_restarts}"))
        .unless_explained(excuses.into_iter().next().filter(|_| unexcused <= max_restarts))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::pods::PodState;
    use ktcw_fault::model::disk::DataDisk;
    use ktcw_fault::model::fault::Fault;
    use ktcw_model::spec::NodeName;

    #[test]
    fn an_exit_on_a_failing_disk_is_allowed_even_if_the_api_shows_it_after_the_boot() {
        let fault = Some(Fault::FailDisk { disk: Some(DataDisk::Volumes) });
        let mut step = StepRecord { fault, inject: Some(At(10)), repaired: Some(At(20)), ..StepRecord::default() };
        step.chosen.nodes.push(NodeName::worker(0));
        let pod = |id: &str| PodState { node: "worker-0".to_owned(), containers: vec![id.to_owned()], ..PodState::default() };
        let frames = [(0, "before"), (40, "after")].map(|(at, id)| Frame { at: At(at), pods: vec![pod(id)], ..Frame::default() });
        let is_allowed = |id: &str, at| {
            let exit = Exit { id: id.to_owned(), code: 1, ..Exit::default() };
            has_allowed(&step, &frames, &NewExit { at: At(at), pod: &pod(id), exit: &exit })
        };
        assert!(is_allowed("before", 15) && is_allowed("before", 50));
        assert!(!is_allowed("before", 5) && !is_allowed("after", 50));
    }

    #[test]
    fn six_equal_restarts_show_their_log_once() {
        let restart = |nth: u64, code| Restart {
            at: At(nth * 1_000_000),
            pod: format!("db-{}", nth % 2),
            exit: Exit { container: "db".into(), id: nth.to_string(), code, reason: "Error".into(), cause: None },
            log: vec![
                format!("10:0{nth} starting"),
                if code == 1 { format!("10:0{nth} no peer at 10.0.0.{nth}") } else { "panic".into() },
            ],
        };
        let restarts: Vec<Restart> = (1..=7).map(|nth| restart(nth, if nth == 3 { 2 } else { 1 })).collect();
        insta::assert_snapshot!(describe(&restarts).join("\n"));
    }
}
