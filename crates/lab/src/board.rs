//! `lab board` and `lab forget`: shows and clears the results of learners.

use crate::format::Lab;
use crate::logbook::Logbook;
use crate::lookup;
use jiff::Timestamp;
use ktcw_engine::records::lab::{Done, Open, Phase, Progress, clusters_of_the_user, is_fork, load_lab_records};
use ktcw_engine::snapshot::lookup::millis;
use ktcw_engine::{Env, OpError};
use ktcw_model::spec::ClusterName;
use ktcw_state::ClusterDir;
use serde::Serialize;

/// What the learner on one cluster has done.
#[derive(Debug, Serialize)]
pub struct Learner {
    /// The cluster.
    pub cluster: ClusterName,
    /// The results by the names of their labs, and then the open lab unless it is solved.
    pub attempts: Vec<Attempt>,
}

/// One line of the board.
#[derive(Debug, Serialize)]
pub struct Attempt {
    /// The lab's name. It is hidden if it could give away somebody's blind incident.
    pub lab: Option<String>,
    /// Whether the learner still works on it.
    pub is_open: bool,
    /// The real time from the alert until it was solved, or until now.
    pub seconds: Option<u64>,
    /// The points, the help and the outage.
    pub result: Done,
}

/// The results of the learners on these clusters.
///
/// # Errors
/// `Kind::Failed` if the records of a cluster cannot be read.
pub fn board(clusters: &[Env]) -> Result<Vec<Learner>, OpError> {
    let mut learners = Vec::new();
    let mut secrets = Vec::new();
    for env in clusters {
        let open = lookup::known(env)?.0.open.filter(|open| open.solved.is_none() && !open.is_test);
        let mut attempts: Vec<Attempt> = Progress::of(&env.state_dir, &env.cluster)?.0.into_iter().map(closed_attempt).collect();
        if let Some(open) = open {
            let log = Logbook::load(&ClusterDir::open(&env.state_dir, &env.cluster)?)?;
            attempts.push(open_attempt(&open, &log, Timestamp::now()));
            secrets.extend(open.is_blind().then_some(open));
        }
        learners.push(Learner { cluster: env.cluster.clone(), attempts });
    }
    for learner in &mut learners {
        hide(&mut learner.attempts, &secrets);
    }
    Ok(learners)
}

fn closed_attempt((lab, result): (String, Done)) -> Attempt {
    Attempt { lab: Some(lab), is_open: false, seconds: result.solved_after_s, result }
}

fn open_attempt(open: &Open<Lab>, log: &Logbook, now: Timestamp) -> Attempt {
    let mut result = open.result(now);
    // The points that a lab's file has would identify it.
    result.of = open.of.unwrap_or_default();
    // A look at the solution of a named lab marks an incident only if the name was right.
    result.saw_solution &= !open.is_blind();
    result.outage_ms = open.baseline.has_shop.then(|| millis(log.orders.attempts.outage));
    let seconds = (open.phase != Phase::Waiting).then(|| now.duration_since(open.begun).as_secs().max(0).unsigned_abs());
    Attempt { lab: Some(open.lab.name.clone()), is_open: true, seconds, result }
}

/// The board may be on a projector, so it must not give away a blind incident, not even by a row's place in the list.
fn hide(attempts: &mut [Attempt], blind: &[Open<Lab>]) {
    for attempt in attempts.iter_mut().filter(|attempt| blind.iter().any(|open| could_give_away(attempt, open))) {
        attempt.lab = None;
    }
    attempts.sort_by_key(|attempt| (attempt.is_open, attempt.lab.is_none()));
}

/// Unsolved attempts are hidden by their time. If that depended on their names, a missing name would be the answer.
fn could_give_away(attempt: &Attempt, blind: &Open<Lab>) -> bool {
    attempt.result.closed >= blind.begun || (attempt.result.solved && attempt.lab.as_ref() == Some(&blind.lab.name))
}

/// Deletes the results of the learners on these clusters, after asking. Their open labs stay open.
///
/// # Errors
/// `Reason::NotFound` for a cluster that was named but does not exist, `Kind::Failed` if the user declines, and `Kind::Busy` if a cluster is
/// locked. Nothing is deleted then.
pub fn forget(env: &Env, forks: Option<&[Env]>) -> Result<(), OpError> {
    let mut dirs = Vec::new();
    for env in forks.unwrap_or(std::slice::from_ref(env)) {
        // The user's results outlive the default cluster. But the mistyped name of a fork must not mean them.
        if env.cluster.as_str() != ClusterName::DEFAULT || ClusterDir::exists(&env.state_dir, &env.cluster) {
            dirs.push(ClusterDir::open(&env.state_dir, &env.cluster)?);
        }
    }
    let is_the_user = !dirs.iter().any(is_fork);
    let whose = if is_the_user {
        dirs = clusters_of_the_user(&env.state_dir)?;
        "your results of all labs".to_owned()
    } else {
        format!("the results of all labs on {}", dirs.iter().map(|dir| dir.name().as_str()).collect::<Vec<_>>().join(", "))
    };
    if !env.frontend.approves(&format!("delete {whose}?"))? {
        return Err(OpError::failed("no result was deleted"));
    }
    let locks = dirs.iter().map(|dir| dir.lock("lab forget")).collect::<Result<Vec<_>, _>>()?;
    for (dir, lock) in dirs.iter().zip(&locks) {
        let mut lab_records = load_lab_records(dir)?;
        lab_records.forget_results();
        dir.save_labs(lock, &lab_records)?;
    }
    if is_the_user && env.state_dir.exists() {
        ktcw_state::edit_lab_results(&env.state_dir, |progress: &mut Progress| progress.0.clear())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::tests::of_first_lab;

    #[test]
    fn the_board_does_not_confirm_a_guess_at_a_blind_incident() {
        let shows_the_look = |incident| {
            let open = Open { incident, saw_solution: true, ..of_first_lab().open.expect("open") };
            open_attempt(&open, &Logbook::default(), open.begun).result.saw_solution
        };
        assert_eq!([None, Some(1)].map(shows_the_look), [true, false]);
    }
}
