//! `--prefix`: a class of students, each with a fork, who all get the same lab.

use crate::catalogue::Entry;
use crate::draw::{self, Choice, Order, Pool, Wish};
use crate::format::Lab;
use crate::needs::lacking;
use crate::records;
use crate::start::{self, IfOpen, Started};
use jiff::Timestamp;
use ktcw_engine::cluster::fork_namespace;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::records::lab::{LabRecords, Open, Progress, is_fork};
use ktcw_engine::{Env, OpError, Reason};
use ktcw_model::plan::Plan;
use ktcw_model::spec::ClusterName;
use std::sync::Arc;

/// The lab for a class.
pub struct Assignment {
    /// It has a seed and leaves no choice, so it gives each student the same lab, variant and moment.
    pub wish: Wish,
    /// The students who have it already, because the same command has run before.
    pub served: Vec<ClusterName>,
}

struct Student {
    plan: Arc<Plan>,
    records: LabRecords<Lab>,
}

/// The forks whose names begin with `prefix`, with `student-9` before `student-10`.
///
/// # Errors
/// `Reason::NotFound` if there is none. `Kind::Failed` if a cluster with that prefix cannot be read.
pub fn forks(env: &Env, prefix: &str) -> Result<Vec<Env>, OpError> {
    let mut forks = Vec::new();
    for listed in ktcw_state::list(&env.state_dir)?.into_iter().filter(|listed| listed.name.as_str().starts_with(prefix)) {
        if is_fork(&listed.opened?) {
            forks.push(env.of(&listed.name));
        }
    }
    if forks.is_empty() {
        return Err(OpError::usage(format!("no fork's name starts with {prefix:?}"))
            .reason(Reason::NotFound)
            .hint("ktcw-vm list shows the clusters; ktcw-vm fork golden --count 4 --prefix student- creates forks"));
    }
    forks.sort_by_key(|fork| fork.cluster.as_str().len());
    Ok(forks)
}

/// Chooses one lab for all these forks.
///
/// # Errors
/// `Kind::Usage` if no lab is left that fits all forks and is new to all students. `Kind::Failed` if a fork cannot be read.
pub fn assign(wish: &Wish, forks: &[Env]) -> Result<Assignment, OpError> {
    let read = |fork: &Env| {
        let session = Session::open(fork)?;
        Ok(Student { records: records::load(&session.dir)?, plan: session.plan })
    };
    decide(wish, &forks.iter().map(read).collect::<Result<Vec<_>, OpError>>()?, Timestamp::now())
}

fn decide(wish: &Wish, students: &[Student], now: Timestamp) -> Result<Assignment, OpError> {
    let mut served: Vec<(&Student, &Open<Lab>)> =
        students.iter().filter_map(|student| Some((student, lab_from(wish, student)?))).collect();
    // If everybody has it, nothing is left to continue, so the teacher wants another lab.
    if served.len() == students.len() {
        served.clear();
    }
    let wish = Wish { seed: Some(wish.seed_at(now)), ..wish.clone() };
    let choice = match (&wish.choice, served.first()) {
        (Choice::Drawn(pool), Some((_, open))) => only(pool, &open.lab.name),
        (Choice::Drawn(pool), None) => only(pool, &draw_for_all(&wish, pool, students, now)?),
        (named, _) => named.clone(),
    };
    let served = served.iter().map(|(student, _)| student.plan.cluster.clone()).collect();
    Ok(Assignment { wish: Wish { choice, ..wish }, served })
}

/// The student's open lab, if this very wish has started it.
fn lab_from<'a>(wish: &Wish, student: &'a Student) -> Option<&'a Open<Lab>> {
    let open = student.records.running().ok()?;
    (wish.seed == Some(open.seed) && wish.choice.name().is_none_or(|name| name == open.lab.name)).then_some(open)
}

/// The name of a lab that fits every fork, and that no student has solved.
fn draw_for_all(wish: &Wish, pool: &Pool, students: &[Student], now: Timestamp) -> Result<String, OpError> {
    let first = students.first().ok_or_else(|| OpError::usage("the class has no fork"))?;
    let mut pool = pool.clone();
    pool.among.retain(|entry| students.iter().all(|student| lacking(&entry.lab, &student.plan).is_none()));
    let mut progress = Progress::default();
    students.iter().for_each(|student| progress.add(student.records.done.clone()));
    let wish = Wish { choice: Choice::Drawn(pool), ..wish.clone() };
    Ok(draw::draw(&wish, &first.records, &progress, &first.plan, now)?.lab.name)
}

/// The choice that can only give this lab of a pool. An incident stays blind.
fn only(pool: &Pool, name: &str) -> Choice {
    let among: Vec<Entry> = pool.among.iter().filter(|entry| entry.lab.name == name).cloned().collect();
    match among.first() {
        Some(entry) if entry.lab.is_lesson() => Choice::Named(Box::new(entry.clone())),
        _ => Choice::Drawn(Pool { among, level: None, topic: None, order: Order::Random }),
    }
}

/// Starts the lab on one fork, from a process that is outside of the fork's network.
///
/// # Errors
/// Those of [`start::start`], and `Kind::Host` if the fork's network cannot be entered.
pub async fn start_on(fork: &Env, wish: &Wish, if_open: IfOpen) -> Result<Started, OpError> {
    let (env, wish) = (fork.clone(), wish.clone());
    fork_namespace::run_inside(fork, async move || start::start(&env, &wish, if_open).await).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::entries;
    use ktcw_engine::records::lab::Phase;
    use ktcw_model::plan::{Accel, samples};

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    fn student(name: &str, members: u64) -> Student {
        Student { plan: Arc::new(samples::plan(name, members, 1, Accel::Tcg)), records: LabRecords::default() }
    }

    fn wish(order: Order, seed: Option<u64>) -> Wish {
        let pool = Pool { among: entries(None).expect("built in"), level: None, topic: None, order };
        Wish { choice: Choice::Drawn(pool), seed, delay: None }
    }

    fn started(wish: &Wish, student: &Student) -> Open<Lab> {
        let progress = Progress(student.records.done.clone());
        Open { phase: Phase::Open, ..draw::draw(wish, &student.records, &progress, &student.plan, NOW).expect("a lab") }
    }

    #[test]
    fn all_students_get_the_same_blind_incident_whatever_they_have_solved() {
        let mut students = [student("student-1", 3), student("student-2", 1)];
        let mut wish = wish(Order::Random, None);
        for seed in 0..15 {
            wish.seed = Some(seed);
            let assignment = decide(&wish, &students, NOW).expect("a lab");
            let [one, other] = students.each_ref().map(|student| started(&assignment.wish, student));
            assert!(one.is_blind() && (&one.lab, &one.variant, one.seed) == (&other.lab, &other.variant, other.seed));
            let solved = Open { solved: Some(NOW), ..one };
            students[usize::from(seed % 2 == 0)].records.done.insert(solved.lab.name.clone(), solved.result(NOW));
        }
    }

    #[test]
    fn a_repeated_command_serves_only_the_students_that_it_has_missed() {
        for order in [Order::Random, Order::EasiestFirst] {
            let mut students = [student("student-1", 1), student("student-2", 1)];
            let first = decide(&wish(order, None), &students, NOW).expect("a lab").wish;
            let open = started(&first, &students[0]);
            students[0].records.open = Some(open.clone());
            let repeated = decide(&wish(order, first.seed), &students, NOW).expect("a lab");
            assert_eq!(repeated.served, [students[0].plan.cluster.clone()]);
            assert_eq!(started(&repeated.wish, &students[1]).lab, open.lab);

            students[1].records.open = Some(open.clone());
            let next = decide(&wish(order, first.seed), &students, NOW).expect("a lab");
            assert!(next.served.is_empty() && started(&next.wish, &students[1]).lab.name != open.lab.name);
        }
    }
}
