//! Whether each owner of pods has its replicas again, and keeps them. One replica may answer all probes while another is broken.

use crate::check::host::starved;
use crate::check::id::CheckId;
use crate::check::limit::{OVERLOADED, SLOW_BOOT, TOO_SLOW};
use crate::check::result::Check;
use crate::history::application::{ApplicationHistory, Wait};
use crate::history::attempts::STEADY;
use crate::history::pods::Exit;
use crate::history::record::Record;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_model::event::Verdict;
use ktcw_model::plural::examples;

/// `None`: the run ended before its observation.
pub(crate) fn check(record: &Record, application: &ApplicationHistory) -> Option<Check> {
    let observation = application.observation?;
    let check = |verdict, seen: String| Check::new(CheckId::Pods, "ready replicas", verdict, seen);
    let Some(last_frame_at) = application.last_frame_at.filter(|at| *at >= observation.to) else {
        return Some(check(Verdict::Unknown, "the API did not answer at the end of the observation".to_owned()));
    };
    let pods = record.pod_history(&application.frames);
    // The final reads and the check belong to the run, so the frames after the observation count too.
    let period = Gap { from: if record.is_control { record.marks.measured().from } else { observation.from }, to: At(u64::MAX) };
    let (mut problems, restarted) = (pods.problems(period), pods.restarted(period));
    problems.extend(restarted.iter().map(|pod| format!("{} has restarted during the observation", pod.name)));
    if problems.is_empty() && application.pods_wait == Wait::RecoveredLate {
        let seen = format!("they needed more than {}, but {SLOW_BOOT}: {TOO_SLOW}", record.drill.recovery.pods);
        return Some(check(Verdict::Unknown, seen));
    }
    if problems.is_empty() {
        let all = pods.replicas(period.to).into_iter().map(|one| format!("{} of {} of {}", one.ready, one.wanted, one.owner));
        let ignored = pods.ignored().into_iter().map(|owner| format!("not counting {owner}, which had none before"));
        let incomplete =
            pods.incomplete_before().map(|name| format!("not counting the state of {name}, which was incomplete before"));
        let seen: Vec<String> = all.chain(ignored).chain(incomplete).collect();
        return Some(check(
            Verdict::Pass,
            if seen.is_empty() { "the namespace has no pods".to_owned() } else { seen.join(", ") },
        ));
    }
    let has_crashed = restarted.iter().any(|pod| !pod.exits.iter().any(Exit::was_killed));
    let was_observed = !pods.problems(observation).is_empty() || !pods.restarted(observation).is_empty();
    let troubled = if was_observed { observation } else { Gap { from: observation.to.minus(STEADY), to: last_frame_at } };
    let explanation = match application.pods_wait {
        _ if has_crashed => None,
        Wait::TimedOut => None,
        Wait::Skipped if !record.is_control => {
            Some("the run did not wait for pods, because a probe had not recovered".to_owned())
        }
        Wait::Starved => Some(format!("{OVERLOADED} for most of the wait: {TOO_SLOW}")),
        // Kubernetes' own probes time out on a starved host.
        Wait::Skipped | Wait::Recovered | Wait::RecoveredLate => starved(record, troubled).or_else(|| {
            // Kubernetes may notice a silent node only after the repair.
            let mut not_ready =
                application.frames.iter().filter(|frame| frame.at >= period.from).flat_map(|frame| &frame.not_ready_nodes);
            not_ready.next().map(|node| format!("{node} itself became NotReady during the observation"))
        }),
    };
    let expected = (application.pods_wait == Wait::TimedOut)
        .then(|| format!("all within {}, from recovery.pods", record.drill.recovery.pods));
    Some(Check { expected, ..check(Verdict::Fail, examples(&problems)) }.unless_explained(explanation))
}
