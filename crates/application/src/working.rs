//! Waits until an application works, as a setup does at its end and a run at its start.

use crate::interface::Application;
use futures::future::try_join_all;
use ktcw_fault::model::clock::{At, Clock, Gap};
use ktcw_fault::model::time_bounds::Timing;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::failure::{Blame, Failure};
use ktcw_judge::history::pods::{Frame, PodHistory};
use ktcw_model::cluster_time::sleep;
use std::collections::BTreeSet;
use std::time::Duration;

/// The pause between two looks at the application.
const POLL_PAUSE: Duration = Duration::from_millis(500);

/// Waits until all probes pass and no owner lacks replicas. Calls `on_problem` as soon as there is one, and when it changes.
///
/// A run does not judge what is broken at its start. So this also waits for what is known to have worked: everything after a
/// setup, and otherwise the names in `healthy`.
///
/// # Errors
/// The last problem after `deadline`. A mistake in the drill file ends the wait at once.
pub async fn await_working(
    application: &dyn Application,
    drill: &Drill,
    timing: &Timing,
    healthy: &BTreeSet<String>,
    deadline: Duration,
    on_problem: impl Fn(&Failure),
) -> Result<Frame, Failure> {
    let clock = Clock::start();
    let mut last_message = String::new();
    loop {
        let problem = match check_working(application, drill, timing, healthy).await {
            Ok(frame) => return Ok(frame),
            Err(problem) => problem,
        };
        if problem.blame == Blame::User || clock.now() >= At::after(deadline) {
            return Err(problem);
        }
        if problem.message != last_message {
            on_problem(&problem);
            last_message = problem.message;
        }
        sleep(POLL_PAUSE).await;
    }
}

/// Takes one look for [`await_working`]. Returns the pods, or the first problem.
async fn check_working(
    application: &dyn Application,
    drill: &Drill,
    timing: &Timing,
    healthy: &BTreeSet<String>,
) -> Result<Frame, Failure> {
    let attempts = drill.probes.iter().enumerate().map(async |(index, probe)| {
        application.probe(probe, probe.timeout.of(timing)).await.map_err(|failure| failure.during(probe.label(index)))
    });
    try_join_all(attempts).await?;

    let frame = application.frame().await?;
    let pods = PodHistory::new(std::slice::from_ref(&frame), At::ZERO, &[], Vec::new());
    if let Some(lacking) = pods.lacking(Gap { from: At::ZERO, to: At::ZERO }).first() {
        return Err(Failure::application(lacking));
    }
    let broken = frame.broken().into_iter().find(|(name, _)| drill.setup.is_some() || healthy.contains(name));
    match broken {
        Some((_, why)) => Err(Failure::application(why)),
        None => Ok(frame),
    }
}
