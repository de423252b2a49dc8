//! Turns what the user has asked for into one attempt: the lab, its variant, and the moment of its faults. The seed decides all three.

use crate::catalogue::Entry;
use crate::format::{Lab, Level, ShopUse, Topic};
use crate::shop::installation;
use jiff::Timestamp;
use ktcw_engine::records::lab::{Baseline, LabRecords, Open, Phase};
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
    /// One that is not solved yet, as a blind incident.
    Random {
        /// The labs to draw from.
        among: Vec<Entry>,
        /// Only labs of this level.
        level: Option<Level>,
        /// Only labs about this topic.
        topic: Option<Topic>,
    },
    /// `lab test` wants this variant, and no result.
    Test(Box<Entry>, Option<String>),
}

impl Choice {
    /// The lab's name, unless it is drawn.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Choice::Named(entry) | Choice::Test(entry, _) => Some(&entry.lab.name),
            Choice::Random { .. } => None,
        }
    }
}

/// What a cluster lacks for a lab, if anything.
pub fn lacking(lab: &Lab, plan: &Plan) -> Option<String> {
    let for_shop = installation::lacking(plan).filter(|_| lab.shop == Some(ShopUse::Required));
    lab.needs.missing(plan.controllers().count(), plan.workers().count()).or(for_shop.map(str::to_owned))
}

/// Decides everything about a new attempt that does not depend on the running cluster.
pub(crate) fn draw(wish: &Wish, records: &LabRecords<Lab>, plan: &Plan, now: Timestamp) -> Result<Open<Lab>, OpError> {
    let seed = wish.seed.unwrap_or(now.as_millisecond().unsigned_abs() % 1_000_000);
    let mut random = StdRng::seed_from_u64(seed);
    let entry = match &wish.choice {
        Choice::Named(entry) | Choice::Test(entry, _) => entry,
        Choice::Random { among, level, topic } => {
            let is_wanted =
                |lab: &Lab| level.is_none_or(|level| lab.level == level) && topic.is_none_or(|topic| lab.topic == Some(topic));
            let wanted: Vec<&Entry> = among.iter().filter(|entry| is_wanted(&entry.lab)).collect();
            draw_unsolved(wanted, records, plan, &mut random)?
        }
    };
    let variant = match &wish.choice {
        Choice::Test(_, variant) => variant.clone(),
        _ => entry.lab.variants.keys().choose(&mut random).cloned(),
    };
    let mut open = attempt_at(entry, variant, plan, Open::new(entry.lab.clone(), Phase::Saving, seed, now))?;
    open.delay = wish.delay.clone().map(|range| random.random_range(range));
    open.incident = wish.choice.name().is_none().then(|| records.incidents.saturating_add(1));
    open.is_test = matches!(wish.choice, Choice::Test(..));
    open.baseline.snapshot = (open.incident.is_some() || open.is_test).then(|| SHARED_SNAPSHOT.to_owned());
    // A lab is not solved unaided by closing it between the look at its solution and the repair.
    open.saw_solution = records.done.get(&entry.lab.name).is_some_and(|done| done.saw_solution && !done.solved);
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
    if let Some(missing) = lacking(&entry.lab, plan) {
        return Err(OpError::usage(format!("lab {} needs {missing}", entry.lab.name))
            .hint(format!("ktcw-vm lab list -c {}", plan.cluster)));
    }
    let has_shop = entry.lab.shop.is_some() && installation::lacking(plan).is_none();
    let lab = entry.lab.in_variant(variant.as_deref());
    Ok(Open { lab, variant, file: entry.file.clone(), baseline: Baseline { has_shop, ..open.baseline }, ..open })
}

fn draw_unsolved<'a>(
    mut labs: Vec<&'a Entry>,
    records: &LabRecords<Lab>,
    plan: &Plan,
    random: &mut StdRng,
) -> Result<&'a Entry, OpError> {
    let none = |why: &str, advice: &str| {
        OpError::usage(why.to_owned()).reason(Reason::NotFound).hint(format!("ktcw-vm lab list -c {} {advice}", plan.cluster))
    };
    labs.retain(|entry| lacking(&entry.lab, plan).is_none());
    if labs.is_empty() {
        return Err(none("no such lab fits this cluster", "shows what each needs"));
    }
    labs.retain(|entry| !records.done.get(&entry.lab.name).is_some_and(|done| done.solved));
    // The lab that `lab next` ends has just been revealed.
    if labs.len() > 1 {
        labs.retain(|entry| records.open.as_ref().is_none_or(|open| open.lab.name != entry.lab.name));
    }
    labs.choose(random)
        .copied()
        .ok_or_else(|| none("you have solved every such lab that fits this cluster", "shows them; start one by its name"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::entries;
    use ktcw_model::plan::{Accel, samples};
    use std::collections::BTreeSet;

    fn random(level: Option<Level>, topic: Option<Topic>, seed: u64) -> Wish {
        let among = entries(None).expect("built in");
        Wish { choice: Choice::Random { among, level, topic }, seed: Some(seed), delay: None }
    }

    fn drawn(wish: &Wish, records: &LabRecords<Lab>, members: u64, workers: u64) -> Result<Open<Lab>, OpError> {
        draw(wish, records, &samples::plan("ktcw", members, workers, Accel::Tcg), Timestamp::UNIX_EPOCH)
    }

    /// What a hundred seeds draw.
    fn all(wish: &Wish, records: &LabRecords<Lab>, members: u64, workers: u64) -> Vec<Open<Lab>> {
        let plan = samples::plan("ktcw", members, workers, Accel::Tcg);
        let of_seed =
            |seed| draw(&Wish { seed: Some(seed), ..wish.clone() }, records, &plan, Timestamp::UNIX_EPOCH).expect("a lab");
        (0..100).map(of_seed).collect()
    }

    #[test]
    fn the_same_seed_gives_the_same_incident_and_others_reach_every_lab_and_variant() {
        let none = LabRecords::default();
        assert_eq!(drawn(&random(None, None, 7), &none, 3, 2).ok(), drawn(&random(None, None, 7), &none, 3, 2).ok());
        let incidents = all(&random(None, None, 0), &none, 3, 2);
        assert!(incidents.iter().all(|open| open.is_blind() && open.snapshot() == SHARED_SNAPSHOT && open.baseline.has_shop));
        let names: BTreeSet<&String> = incidents.iter().map(|open| &open.lab.name).collect();
        assert_eq!(names.len(), entries(None).expect("built in").len());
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
        records.done.insert(solved.lab.name.clone(), solved.result(Timestamp::UNIX_EPOCH));
        assert_eq!(Vec::from_iter(names(&records, 3)), ["lost-quorum"]);
        let refusals = [wish.clone(), random(None, Some(Topic::Workloads), 0)]
            .map(|wish| drawn(&wish, &records, 1, 0).expect_err("none").text());
        insta::assert_snapshot!(refusals.join("\n"));
    }

    #[test]
    fn the_delay_is_anywhere_in_its_range() {
        let range = Duration::from_secs(300)..=Duration::from_secs(1200);
        let wish = Wish { delay: Some(range.clone()), ..random(None, None, 0) };
        let delays: BTreeSet<Duration> = all(&wish, &LabRecords::default(), 1, 1).iter().filter_map(|open| open.delay).collect();
        assert!(delays.len() == 100 && delays.iter().all(|delay| range.contains(delay)));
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
