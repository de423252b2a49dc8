//! Turns what the user has asked for into one attempt: the lab, its variant, and the moment of its faults. The seed decides all three.

use crate::catalogue::Entry;
use crate::format::{Lab, Level, Topic};
use crate::needs::lacking;
use crate::shop::installation;
use jiff::Timestamp;
use ktcw_engine::records::lab::{Baseline, LabRecords, Open, Phase, Progress};
use ktcw_engine::{OpError, Reason};
use ktcw_model::plan::Plan;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The snapshot of a lab that must not be named, or that serves several labs from its start.
const SHARED_SNAPSHOT: &str = "lab-session";

/// What the user wants to play.
#[derive(Debug, Clone)]
pub struct Wish {
    /// Which lab.
    pub choice: Choice,
    /// Without one, the choice is random.
    pub seed: Option<u64>,
    /// The faults come after a real time in this range, instead of at once.
    pub delay: Option<RangeInclusive<Duration>>,
}

/// How the lab is chosen.
#[derive(Debug, Clone)]
pub enum Choice {
    /// The user has named it.
    Named(Box<Entry>),
    /// One that is not solved yet. Unless it is a lesson, it is a blind incident.
    Drawn(Pool),
    /// `lab test` wants this variant, and no result.
    Test(Box<Entry>, Option<String>),
}

/// The labs from which one is drawn.
#[derive(Debug, Clone)]
pub struct Pool {
    /// All labs, with the lessons in the order of the course.
    pub among: Vec<Entry>,
    /// Only incidents of this level.
    pub level: Option<Level>,
    /// Only incidents about this topic.
    pub topic: Option<Topic>,
    /// Which of them come first.
    pub order: Order,
}

/// Which labs are drawn first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Any incident.
    Random,
    /// The lessons, and then the incidents level by level.
    EasiestFirst,
}

impl Pool {
    fn begins_with_the_course(&self) -> bool {
        self.order == Order::EasiestFirst && self.level.is_none() && self.topic.is_none()
    }

    fn admits(&self, lab: &Lab) -> bool {
        self.level.is_none_or(|level| lab.level == level) && self.topic.is_none_or(|topic| lab.topic == Some(topic))
    }
}

impl Wish {
    /// The user's seed, or else one from the clock.
    pub(crate) fn seed_at(&self, now: Timestamp) -> u64 {
        self.seed.unwrap_or(now.as_millisecond().unsigned_abs() % 1_000_000)
    }
}

impl Choice {
    /// The lab's name, unless it is drawn.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Choice::Named(entry) | Choice::Test(entry, _) => Some(&entry.lab.name),
            Choice::Drawn(_) => None,
        }
    }
}

/// Decides everything about a new attempt that does not depend on the running cluster.
///
/// # Errors
/// `Kind::Usage` if the lab does not fit the cluster, or none is left to draw.
pub fn draw(
    wish: &Wish,
    records: &LabRecords<Lab>,
    progress: &Progress,
    plan: &Plan,
    now: Timestamp,
) -> Result<Open<Lab>, OpError> {
    let seed = wish.seed_at(now);
    let mut random = StdRng::seed_from_u64(seed);
    let entry = match &wish.choice {
        Choice::Named(entry) | Choice::Test(entry, _) => entry,
        Choice::Drawn(pool) => pick(pool, progress, records.open.as_ref().map(|open| &open.lab), plan, &mut random)?,
    };
    let variant = match &wish.choice {
        Choice::Test(_, variant) => variant.clone(),
        _ => entry.lab.variants.keys().choose(&mut random).cloned(),
    };
    let mut open = attempt_at(entry, variant, plan, Open::new(entry.lab.clone(), Phase::Saving, seed, now))?;
    open.delay = wish.delay.clone().map(|range| random.random_range(range));
    let is_blind = wish.choice.name().is_none() && !entry.lab.is_lesson();
    open.incident = is_blind.then(|| records.incidents.saturating_add(1));
    open.is_test = matches!(wish.choice, Choice::Test(..));
    open.baseline.snapshot = (wish.choice.name().is_none() || open.is_test).then(|| SHARED_SNAPSHOT.to_owned());
    // A lab is not solved unaided by closing it between the look at its solution and the repair.
    open.saw_solution = progress.knows_solution(&entry.lab.name);
    Ok(open)
}

/// The next try at an attempt, with the lab as it is now. The help and the time of the earlier tries still count.
pub(crate) fn again(earlier: &Open<Lab>, entry: &Entry, plan: &Plan, now: Timestamp) -> Result<Open<Lab>, OpError> {
    let variants = &entry.lab.variants;
    let variant = earlier.variant.clone().filter(|name| variants.contains_key(name)).or_else(|| variants.keys().next().cloned());
    let was_alerted = matches!(earlier.phase, Phase::Open | Phase::Trial);
    let fresh = Open {
        phase: Phase::Saving,
        hit: Vec::new(),
        begun: if earlier.solved.is_some() { now } else { earlier.begun },
        solved: None,
        steps_done: 0,
        is_forgotten: false,
        retries: earlier.retries.saturating_add(was_alerted.into()),
        delay: None,
        remembered: Default::default(),
        is_attended: false,
        ..earlier.clone()
    };
    attempt_at(entry, variant, plan, fresh)
}

/// Puts one variant of a lab into an attempt, if the cluster is fit for it.
fn attempt_at(entry: &Entry, variant: Option<String>, plan: &Plan, open: Open<Lab>) -> Result<Open<Lab>, OpError> {
    if let Some(lack) = lacking(&entry.lab, plan) {
        return Err(OpError::usage(format!("lab {} needs {}", entry.lab.name, lack.what))
            .hint(lack.command.unwrap_or_else(|| format!("ktcw-vm lab list -c {}", plan.cluster))));
    }
    let has_shop = entry.lab.shop.is_some() && installation::lacking(plan).is_none();
    let lab = entry.lab.in_variant(variant.as_deref());
    Ok(Open { lab, variant, file: entry.file.clone(), baseline: Baseline { has_shop, ..open.baseline }, ..open })
}

/// Chooses one of the labs that fit the cluster and are not solved. `ending` is the lab that `lab next` ends.
fn pick<'a>(
    pool: &'a Pool,
    progress: &Progress,
    ending: Option<&Lab>,
    plan: &Plan,
    random: &mut StdRng,
) -> Result<&'a Entry, OpError> {
    let none = |why: &str, advice: &str| {
        OpError::usage(why.to_owned()).reason(Reason::NotFound).hint(format!("ktcw-vm lab list -c {} {advice}", plan.cluster))
    };
    let (lessons, mut labs): (Vec<&Entry>, Vec<&Entry>) =
        pool.among.iter().filter(|entry| lacking(&entry.lab, plan).is_none()).partition(|entry| entry.lab.is_lesson());
    if let Some(lesson) = next_lesson(&lessons, progress, ending).filter(|_| pool.begins_with_the_course()) {
        return Ok(lesson);
    }
    labs.retain(|entry| pool.admits(&entry.lab));
    if labs.is_empty() {
        return Err(none("no such lab fits this cluster", "shows what each needs"));
    }
    labs.retain(|entry| !progress.has_solved(&entry.lab.name));
    // The lab that ends has just been revealed.
    if labs.len() > 1 {
        labs.retain(|entry| ending.is_none_or(|ending| ending.name != entry.lab.name));
    }
    let is_new = |entry: &&Entry| !progress.0.contains_key(&entry.lab.name);
    if labs.iter().any(is_new) {
        labs.retain(is_new);
    }
    if pool.order == Order::EasiestFirst {
        let easiest = labs.iter().map(|entry| entry.lab.level).min();
        labs.retain(|entry| Some(entry.lab.level) == easiest);
    }
    labs.choose(random)
        .copied()
        .ok_or_else(|| none("you have solved every such lab that fits this cluster", "shows them; start one by its name"))
}

/// The first unsolved lesson after the one that ends. A learner who is in an incident has left the course.
fn next_lesson<'a>(lessons: &[&'a Entry], progress: &Progress, ending: Option<&Lab>) -> Option<&'a Entry> {
    let passed = match ending {
        Some(lab) if !lab.is_lesson() => return None,
        Some(lab) => lessons.iter().position(|entry| entry.lab.name == lab.name).map_or(0, |index| index + 1),
        None => 0,
    };
    lessons.iter().skip(passed).find(|entry| !progress.has_solved(&entry.lab.name)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::entries;
    use ktcw_model::plan::{Accel, samples};
    use std::collections::BTreeSet;

    fn random(level: Option<Level>, topic: Option<Topic>, seed: u64) -> Wish {
        let among = entries(None).expect("built in");
        Wish { choice: Choice::Drawn(Pool { among, level, topic, order: Order::Random }), seed: Some(seed), delay: None }
    }

    fn drawn(wish: &Wish, records: &LabRecords<Lab>, members: u64, workers: u64) -> Result<Open<Lab>, OpError> {
        draw(
            wish,
            records,
            &Progress(records.done.clone()),
            &samples::plan("ktcw", members, workers, Accel::Tcg),
            Timestamp::UNIX_EPOCH,
        )
    }

    const SEEDS: u64 = 500;

    /// What many seeds draw.
    fn all(wish: &Wish, records: &LabRecords<Lab>, members: u64, workers: u64) -> Vec<Open<Lab>> {
        let plan = samples::plan("ktcw", members, workers, Accel::Tcg);
        let progress = Progress(records.done.clone());
        let mut wish = wish.clone();
        let of_seed = |seed| {
            wish.seed = Some(seed);
            draw(&wish, records, &progress, &plan, Timestamp::UNIX_EPOCH).expect("a lab")
        };
        (0..SEEDS).map(of_seed).collect()
    }

    #[test]
    fn the_same_seed_gives_the_same_incident_and_others_reach_every_lab_and_variant() {
        let none = LabRecords::default();
        assert_eq!(drawn(&random(None, None, 7), &none, 3, 2).ok(), drawn(&random(None, None, 7), &none, 3, 2).ok());
        let incidents = all(&random(None, None, 0), &none, 3, 2);
        assert!(incidents.iter().all(|open| open.is_blind() && open.snapshot() == SHARED_SNAPSHOT && open.baseline.has_shop));
        let names: BTreeSet<&String> = incidents.iter().map(|open| &open.lab.name).collect();
        assert_eq!(names.len(), entries(None).expect("built in").iter().filter(|entry| !entry.lab.is_lesson()).count());
        let of_scheduler = incidents.iter().filter(|open| open.lab.name == "scheduler-kubeconfig");
        assert_eq!(of_scheduler.map(|open| &open.variant).collect::<BTreeSet<_>>().len(), 2);
    }

    #[test]
    fn only_unsolved_labs_that_fit_and_match_are_drawn() {
        let wish = random(Some(Level::Beginner), Some(Topic::Etcd), 0);
        let mut records = LabRecords::default();
        let names = |records: &LabRecords<Lab>, members| -> BTreeSet<String> {
            all(&wish, records, members, 0).into_iter().map(|open| open.lab.name).collect()
        };
        assert_eq!(Vec::from_iter(names(&records, 3)), ["full-disk", "lost-quorum"]);
        assert_eq!(Vec::from_iter(names(&records, 1)), ["full-disk"]);
        let solved = Open { solved: Some(Timestamp::UNIX_EPOCH), ..drawn(&wish, &records, 1, 0).expect("a lab") };
        assert!(!solved.baseline.has_shop);
        let given_up = Open { solved: None, ..solved.clone() }.result(Timestamp::UNIX_EPOCH);
        records.done.insert(solved.lab.name.clone(), given_up);
        assert_eq!(Vec::from_iter(names(&records, 3)), ["lost-quorum"], "one that is new comes first");
        assert_eq!(Vec::from_iter(names(&records, 1)), ["full-disk"]);
        records.done.insert(solved.lab.name.clone(), solved.result(Timestamp::UNIX_EPOCH));
        assert_eq!(Vec::from_iter(names(&records, 3)), ["lost-quorum"]);
        let refusals = [wish.clone(), random(None, Some(Topic::Workloads), 0)]
            .map(|wish| drawn(&wish, &records, 1, 0).expect_err("none").text());
        insta::assert_snapshot!(refusals.join("\n"));
    }

    #[test]
    fn next_goes_through_the_course_and_then_through_the_incidents_from_easy_to_hard() {
        let among = entries(None).expect("built in");
        let course: Vec<String> =
            among.iter().filter(|entry| entry.lab.is_lesson()).map(|entry| entry.lab.name.clone()).collect();
        let count = among.len();
        let next = Wish {
            choice: Choice::Drawn(Pool { among, level: None, topic: None, order: Order::EasiestFirst }),
            ..random(None, None, 1)
        };
        let mut records = LabRecords::default();
        let mut played = Vec::new();
        for _ in 0..count {
            let open = Open { solved: Some(Timestamp::UNIX_EPOCH), ..drawn(&next, &records, 3, 2).expect("a lab") };
            records.done.insert(open.lab.name.clone(), open.result(Timestamp::UNIX_EPOCH));
            records.open = Some(open.clone());
            played.push(open);
        }
        assert!(drawn(&next, &records, 3, 2).is_err(), "all are solved");
        let (lessons, incidents) = played.split_at(course.len());
        assert!(lessons.iter().map(|open| &open.lab.name).eq(&course) && !lessons.iter().any(Open::is_blind));
        assert!(incidents.iter().all(Open::is_blind) && incidents.is_sorted_by_key(|open| open.lab.level));

        let after =
            |open: &Open<Lab>| drawn(&next, &LabRecords { open: Some(open.clone()), ..Default::default() }, 3, 2).expect("a lab");
        assert_eq!(after(&lessons[0]).lab.name, course[1], "an unsolved lesson can be skipped");
        assert!(after(&incidents[0]).is_blind(), "an incident is never followed by a lesson");
    }

    #[test]
    fn the_delay_is_anywhere_in_its_range() {
        let range = Duration::from_secs(300)..=Duration::from_secs(1200);
        let wish = Wish { delay: Some(range.clone()), ..random(None, None, 0) };
        let delays: BTreeSet<Duration> = all(&wish, &LabRecords::default(), 1, 1).iter().filter_map(|open| open.delay).collect();
        assert!(delays.len() as u64 == SEEDS && delays.iter().all(|delay| range.contains(delay)));
    }

    #[test]
    fn a_retry_has_the_same_fault_and_forgets_no_help() {
        let plan = samples::plan("ktcw", 3, 2, Accel::Tcg);
        let entries = entries(None).expect("built in");
        for first in all(&random(None, None, 0), &LabRecords::default(), 3, 2) {
            let played = Open { phase: Phase::Open, hints: 2, verifications: 1, saw_solution: true, ..first.clone() };
            let entry = entries.iter().find(|entry| entry.lab.name == first.lab.name).expect("there");
            let second = again(&played, entry, &plan, Timestamp::MAX).expect("it fits");
            assert_eq!(second, Open { phase: Phase::Saving, retries: 1, ..played });
        }
    }
}
