//! The effects of a fault that the judge finds in the record itself, without asking the injector.

use crate::check::etcd::figures::silence;
use crate::check::etcd::members::{Leadership, leaderships};
use crate::history::etcd::Sample;
use crate::history::record::Record;
use crate::history::step::StepRecord;
use ktcw_adapters::etcd::Id;
use ktcw_fault::etcd::has_alarm;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::injector::Proof;
use ktcw_model::spec::NodeName;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

/// A response may still arrive for this long after a fault began, because it was already on its way.
pub(super) const IN_FLIGHT: Duration = Duration::from_millis(200);

/// Whether the status samples, or the readings before and after the run, show an effect of the fault.
pub(crate) fn observed(record: &Record, step: &StepRecord, claim: &Claim) -> Proof {
    match claim {
        Claim::Silent { node } => was_silent(record, step, node),
        Claim::LeaderMoved { from } => leader_moved(record, step, from),
        Claim::Alarm { name } => alarm_raised(record, step, name),
        Claim::NewIdentity { node } => {
            let before = record.before.members.iter().find(|member| member.node == *node).map(|member| member.id);
            let after = record.member_on(node).and_then(|member| record.after.ids.get(member).copied().flatten());
            has_changed("member ID", before, after)
        }
        Claim::Booted { node } => {
            let [before, after] = record.boots(node);
            has_changed("boot ID", before, after)
        }
        Claim::Restarted { nodes } => all_restarted(record, nodes),
        Claim::Elections { times } => {
            let terms: BTreeSet<(Id, u64)> =
                leaders_during_fault(record, step).iter().map(|leadership| (leadership.cluster, leadership.term)).collect();
            Proof { held: terms.len() >= usize::from(*times), evidence: format!("{} elections observed", terms.len()) }
        }
        _ => unproven("only the fault injector can confirm this"),
    }
}

fn unproven(why: impl Into<String>) -> Proof {
    Proof { held: false, evidence: why.into() }
}

/// Whether the member was asked for its status during the fault, and never answered.
fn was_silent(record: &Record, step: &StepRecord, node: &NodeName) -> Proof {
    let Some(member) = record.member_on(node) else { return unproven("it is not an etcd member") };
    let active = step.active();
    let from = active.from.plus(IN_FLIGHT);
    let samples: Vec<&Sample> = record.samples.iter().filter(|sample| sample.member == member && sample.sent >= from).collect();
    let answers = samples.iter().filter(|sample| sample.at < active.to && sample.status.is_some()).count();
    let asked = samples.iter().filter(|sample| sample.sent < active.to).count();
    Proof { held: answers == 0 && asked > 0, evidence: format!("{answers} of {asked} status requests answered") }
}

fn leader_moved(record: &Record, step: &StepRecord, from: &NodeName) -> Proof {
    let old = record.member_on(from);
    match leaders_during_fault(record, step).iter().find(|leadership| Some(leadership.member) != old) {
        Some(new) => Proof { held: true, evidence: format!("{} became leader at {}", record.member_name(new.member), new.from) },
        None => unproven("no other member became leader"),
    }
}

/// Whether a member has reported this alarm between the start of the injection and the repair.
pub(super) fn alarm_raised(record: &Record, step: &StepRecord, name: &str) -> Proof {
    let in_fault = record.samples.iter().filter(|sample| sample.at > step.injection().from && sample.at < step.active().to);
    if in_fault.filter_map(|sample| sample.status.as_ref()).any(|status| has_alarm(&status.errors, name)) {
        Proof { held: true, evidence: "reported by the members".to_owned() }
    } else {
        unproven("no member reported it")
    }
}

/// Whether an ID is known both before and after the run, and differs.
fn has_changed<T: PartialEq + Display>(what: &str, before: Option<T>, after: Option<T>) -> Proof {
    match before.zip(after) {
        Some((before, after)) => Proof { held: before != after, evidence: format!("{what} {before} before, {after} after") },
        None => unproven(format!("a {what} is unknown")),
    }
}

/// Whether etcd has a new process on each of these nodes.
fn all_restarted(record: &Record, nodes: &[NodeName]) -> Proof {
    let mut unchanged = Vec::new();
    for node in nodes {
        if record.member_on(node).and_then(|member| record.has_restarted(member)) != Some(true) {
            unchanged.push(node.to_string());
        }
    }
    if unchanged.is_empty() {
        Proof { held: !nodes.is_empty(), evidence: format!("{} new processes", nodes.len()) }
    } else {
        unproven(format!("not restarted or unknown: {}", unchanged.join(", ")))
    }
}

/// The leaders that were elected between the fault and the repair. Excludes members that still reported an old term.
fn leaders_during_fault(record: &Record, step: &StepRecord) -> Vec<Leadership> {
    let Some(repair) = step.repair else { return Vec::new() };
    let inject = step.injection().from;
    let mut leaderships = leaderships(&record.samples, silence(record));
    leaderships.retain(|leadership| leadership.from > inject && leadership.from < repair && !leadership.term_behind);
    leaderships
}
