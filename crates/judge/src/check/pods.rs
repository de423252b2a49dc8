//! Whether each owner of pods has its replicas again, and keeps them. One replica may answer all probes while another is broken.

use crate::check::excuse::{Excuse, SLOW_BOOT};
use crate::check::host::starved;
use crate::check::id::CheckId;
use crate::check::result::{Check, Question};
use crate::history::application::{ApplicationHistory, Wait};
use crate::history::attempts::STEADY;
use crate::history::pods::{Exit, PodHistory, PodState};
use crate::history::record::Record;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_model::plural::examples;

/// Checks that no replica is missing and no pod restarts, from the start of the observation to the end of the run.
/// The observation follows the recovery, so restarts during the fault do not count. A control run is checked from its start.
/// Returns `None` if the run ended before its observation.
pub(crate) fn check(record: &Record, application: &ApplicationHistory) -> Option<Check> {
    let observation = application.observation?;
    let question = Question::new(CheckId::Pods, "ready replicas");
    let Some(last_frame_at) = application.last_frame_at.filter(|at| *at >= observation.to) else {
        return Some(question.unknown("the API did not answer at the end of the observation"));
    };
    let pods = record.pod_history(&application.frames).with_events(&application.events);
    // The final reads and the check belong to the run, so the frames after the observation count too.
    let period = Gap::since(if record.is_control { record.marks.measured().from } else { observation.from });
    let restarted = pods.restarted(period);
    let mut problems = pods.problems(period);
    problems.extend(restarted.iter().map(|pod| describe_restart(pod, pods.last_exit(pod, period))));
    if problems.is_empty() && application.pods_wait == Wait::RecoveredLate {
        let excuse = Excuse::slow_host(SLOW_BOOT);
        let seen = format!("they needed more than {}, but {excuse}", record.drill.recovery.pods);
        return Some(question.unknown(seen).because_of(&excuse));
    }
    if problems.is_empty() {
        return Some(question.pass(describe_replicas(&pods, period.to)));
    }

    let failure = question.fail(examples(&problems));
    if application.pods_wait == Wait::TimedOut {
        return Some(failure.expecting(format!("all within {}, from recovery.pods", record.drill.recovery.pods)));
    }
    // A slow host can get a container killed by its liveness probe, but it does not make one crash.
    let has_crashed = restarted.iter().any(|pod| !pod.exits.iter().any(Exit::was_killed));
    if has_crashed {
        return Some(failure);
    }
    let began_in_observation = !pods.problems(observation).is_empty() || !pods.restarted(observation).is_empty();
    let trouble = if began_in_observation { observation } else { Gap { from: observation.to.minus(STEADY), to: last_frame_at } };
    let excuse = match application.pods_wait {
        Wait::Skipped if !record.is_control => {
            Some(Excuse::other("the run did not wait for pods, because a probe had not recovered"))
        }
        Wait::Starved => Some(Excuse::overloaded("for most of the wait")),
        // Kubernetes' own probes time out on a starved host.
        _ => starved(record, trouble).or_else(|| node_became_not_ready(application, period.from)),
    };
    // With an excuse, the failure becomes `unknown`.
    Some(failure.unless_explained(excuse))
}

fn describe_restart(pod: &PodState, exit: Option<&Exit>) -> String {
    let how = exit.map(|exit| format!(": container {} {exit}", exit.container)).unwrap_or_default();
    format!("{} has restarted during the observation{how}", pod.name)
}

/// Lists the ready replicas of each owner at one moment, and the owners of which nothing is expected.
fn describe_replicas(pods: &PodHistory, moment: At) -> String {
    let mut parts = Vec::new();
    for replicas in pods.replicas(moment) {
        parts.push(format!("{} of {} of {}", replicas.ready, replicas.wanted, replicas.owner));
    }
    for owner in pods.ignored() {
        parts.push(format!("not counting {owner}, which had none before"));
    }
    for name in pods.incomplete_before() {
        parts.push(format!("not counting the state of {name}, which was incomplete before"));
    }
    if parts.is_empty() { "the namespace has no pods".to_owned() } else { parts.join(", ") }
}

/// Kubernetes may notice a silent node only after the repair, and then calls its pods not ready.
fn node_became_not_ready(application: &ApplicationHistory, since: At) -> Option<Excuse> {
    let node = application.frames.iter().filter(|frame| frame.at >= since).find_map(|frame| frame.not_ready_nodes.first())?;
    Some(Excuse::other(format!("{node} itself became NotReady during the observation")))
}
