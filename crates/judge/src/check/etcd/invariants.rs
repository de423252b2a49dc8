//! The invariants I1 to I8, which must hold in every drill and do not depend on time limits.
//! I9 is in `no_acks.rs`, I10 in `watches.rs`, and I11 in `bystanders.rs`.

use crate::check::etcd::checker::{Checked, Reported, Restarts, Violation, monotonic};
use crate::check::etcd::members::leaderships;
use crate::check::id::CheckId;
use crate::check::result::{Check, Question};
use crate::history::etcd::LogSource;
use crate::history::ops::Member;
use crate::history::record::Record;
use ktcw_adapters::etcd::{self, Id};
use ktcw_fault::etcd::MemberUrls;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::disk::DataDisk;
use ktcw_fault::model::fault::Fault;
use ktcw_model::event::Verdict;
use ktcw_model::plural::{counted, examples};
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A message quotes at most this many characters of a line from etcd's log.
const MAX_QUOTED_CHARS: usize = 200;

/// What a check has found while it went through several members, processes or pods. Each entry is a clause for its message.
#[derive(Default)]
pub(super) struct Problems {
    /// The violations of the invariant.
    pub wrong: Vec<String>,
    /// The parts for which there is no evidence.
    pub unknown: Vec<String>,
}

impl Problems {
    /// Fails if anything is wrong, and is otherwise `unknown` if evidence is missing. Returns `None` if there is no problem.
    pub(super) fn answer(&self, question: &Question, list: fn(&[String]) -> String) -> Option<Check> {
        if !self.wrong.is_empty() {
            Some(question.fail(list(&self.wrong)))
        } else if !self.unknown.is_empty() {
            Some(question.unknown(list(&self.unknown)))
        } else {
            None
        }
    }
}

/// Without the final log a check cannot pass, but it can still fail because of contradicting responses or watch events.
pub(super) fn with_log(record: &Record, check: Check) -> Check {
    match &record.after.log_source {
        LogSource::Missing(why) if check.verdict == Verdict::Pass => {
            Check { verdict: Verdict::Unknown, seen: format!("the final state of etcd could not be read: {why}"), ..check }
        }
        _ => check,
    }
}

fn violations_of(invariant: CheckId, checked: &Checked) -> Vec<&Violation> {
    checked.violations.iter().filter(|violation| violation.invariant() == invariant).collect()
}

/// I1: the final log has each acknowledged write exactly once, at the revision of its acknowledgement.
pub(super) fn i1_nothing_lost(record: &Record, checked: &Checked) -> Check {
    let question = Question::new(CheckId::I1, "no acknowledged write may be lost, duplicated or changed");
    let violations = violations_of(CheckId::I1, checked);
    if !violations.is_empty() {
        return question.fail(examples(&violations));
    }
    let mut seen = format!("{} acknowledged writes checked, none is lost", checked.acked_writes);
    if checked.beyond_snapshot > 0 {
        seen += &format!("; {} later than the restored snapshot are gone, as expected", checked.beyond_snapshot);
    }
    with_log(record, question.pass(seen))
}

/// I2: no two members have called themselves the leader of the same term.
pub(super) fn i2_one_leader_per_term(record: &Record, silence: Duration) -> Check {
    let question = Question::new(CheckId::I2, "a term must have at most one leader");
    // A restored cluster has a new ID and its own terms.
    let mut leaders: BTreeMap<(Id, u64), BTreeSet<Member>> = BTreeMap::new();
    for leadership in leaderships(&record.samples, silence).iter().filter(|leadership| !leadership.term_behind) {
        leaders.entry((leadership.cluster, leadership.term)).or_default().insert(leadership.member);
    }
    if leaders.is_empty() {
        return question.unknown("no leader was observed");
    }
    let clusters: BTreeSet<Id> = leaders.keys().map(|(cluster, _)| *cluster).collect();
    let mut seen = Vec::new();
    for ((cluster, term), members) in &leaders {
        let term = if clusters.len() > 1 { format!("term {term} of cluster {cluster}") } else { format!("term {term}") };
        let names = members.iter().map(|member| record.member_name(*member)).collect::<Vec<_>>().join(" and ");
        if members.len() > 1 {
            return question.fail(format!("{term} had more than one leader: {names}"));
        }
        seen.push(format!("{term}: {names}"));
    }
    question.pass(seen.join(", "))
}

/// I3: between two restarts, a member never reports a lower revision or term than before, in its status or in its responses.
pub(super) fn i3_nothing_goes_back(record: &Record, checked: &Checked, restarts: &Restarts) -> Check {
    let question = Question::new(CheckId::I3, "revision and term of a member must never decrease");
    let mut violations = monotonic(record.samples.iter().filter_map(Reported::in_status), restarts);
    violations.extend(violations_of(CheckId::I3, checked).into_iter().cloned());
    if !violations.is_empty() {
        return question.fail(examples(&violations));
    }
    let unseen: Vec<String> = (0..record.members.len())
        .filter(|member| !record.samples.iter().any(|sample| sample.member == *member && sample.status.is_some()))
        .map(|member| record.member_name(member))
        .collect();
    if !unseen.is_empty() || record.members.is_empty() {
        return question.unknown(format!("no status was received from {}", unseen.join(", ")));
    }
    question.pass(format!(
        "{} status samples and {} responses checked",
        record.samples.len(),
        checked.reads + checked.acked_writes
    ))
}

/// I4: the responses agree with the order of the final log, and with real time.
pub(super) fn i4_in_order(record: &Record, checked: &Checked) -> Check {
    let question = Question::new(CheckId::I4, "reads and writes must happen in a consistent order (linearizable)");
    let violations = violations_of(CheckId::I4, checked);
    if !violations.is_empty() {
        return question.fail(examples(&violations));
    }
    let unknown = checked.unknown_applied + checked.unknown_not_applied;
    let seen = format!(
        "{} writes and {} reads checked; {} of {unknown} writes without a clear response were applied",
        checked.acked_writes, checked.reads, checked.unknown_applied
    );
    with_log(record, question.pass(seen))
}

/// I5: all members compute the same hash of their history at the end of the run.
pub(super) fn i5_equal_hashes(record: &Record) -> Check {
    let question = Question::new(CheckId::I5, "all members must have the same data");
    let mut hashes = BTreeSet::new();
    for hashed in &record.after.hashes {
        match &hashed.hash {
            Ok(hash_and_compaction) => hashes.insert(*hash_and_compaction),
            Err(error) => return question.unknown(error),
        };
    }
    let revision = record.after.hash_revision;
    match Vec::from_iter(hashes).as_slice() {
        [] => question.unknown("no member returned a hash of its data"),
        [(hash, _)] => question.pass(format!("same hash on all members: {hash:08x} at revision {revision}")),
        different => {
            let listed: Vec<String> =
                different.iter().map(|(hash, compaction)| format!("{hash:08x} (compacted at {compaction})")).collect();
            let seen = format!("different hashes at revision {revision}: {}", listed.join(", "));
            // A hash covers the history since the last compaction, so only hashes with the same compaction can be compared.
            let compactions: BTreeSet<i64> = different.iter().map(|(_, compaction)| *compaction).collect();
            if compactions.len() == different.len() { question.unknown(seen) } else { question.fail(seen) }
        }
    }
}

/// I6: all members return the same member list, and it has exactly the members that the cluster had before the run.
pub(super) fn i6_same_members(record: &Record) -> Check {
    let question = Question::new(CheckId::I6, "all members must agree on the expected member list");
    let mut lists = BTreeSet::new();
    for answer in &record.after.lists {
        match answer {
            Ok(list) => lists.insert(list),
            Err(error) => return question.unknown(error),
        };
    }
    if lists.len() > 1 {
        return question.fail(format!("the members returned {} different lists", lists.len()));
    }
    let Some(list) = lists.first() else { return question.unknown("no member returned its member list") };

    let mut problems = Problems::default();
    for member in &record.members {
        check_listed_member(record, member, list, &mut problems);
    }
    let size = counted(list.len(), "member");
    if list.len() != record.members.len() {
        problems.wrong.push(format!("the list has {size} instead of {}", record.members.len()));
    }
    problems.answer(&question, |all| all.join("; ")).unwrap_or_else(|| question.pass(format!("{size}, no learner")))
}

/// Notes the first problem of one member: it must be in the list once, as a voter, with its name, its URL and its old ID.
fn check_listed_member(record: &Record, member: &MemberUrls, list: &[etcd::Member], problems: &mut Problems) {
    let node = &member.node;
    let rows: Vec<&etcd::Member> = list.iter().filter(|row| row.peer_urls.contains(&member.peer_url)).collect();
    let [row] = rows[..] else {
        problems.wrong.push(format!("{node} is listed {} times", rows.len()));
        return;
    };
    if row.learner {
        problems.wrong.push(format!("{node} is a learner"));
    } else if row.name != node.to_string() {
        problems.wrong.push(format!("{node} is named {:?} in the list", row.name));
    } else if !row.client_urls.contains(&member.client_url) {
        problems.wrong.push(format!("{node} has the wrong client URLs {:?}", row.client_urls));
    } else if !may_have_new_id(record, node) {
        match record.before.members.iter().find(|before| before.node == *node) {
            Some(before) if before.id == row.id => (),
            Some(before) => problems.wrong.push(format!("the member ID of {node} changed from {} to {}", before.id, row.id)),
            None => problems.unknown.push(format!("the member ID of {node} before the fault is unknown")),
        }
    }
}

/// Only replaced and restored members get a new member ID.
fn may_have_new_id(record: &Record, node: &NodeName) -> bool {
    let mut replacements =
        record.steps.iter().filter(|step| matches!(step.fault, Some(Fault::Restore {} | Fault::ReplaceMember {})));
    replacements.any(|step| step.chosen.nodes.contains(node))
}

/// I7: etcd has no alarm at the end of the run, and its logs have no panic or fatal error.
pub(super) fn i7_no_alarm(record: &Record) -> Check {
    let question = Question::new(CheckId::I7, "etcd must raise no alarm, and log no panic or fatal error");
    let (alarms, lines) = match (&record.after.alarms, &record.after.alarming_logs) {
        (Ok(alarms), Ok(lines)) => (alarms, lines),
        (Err(error), _) | (_, Err(error)) => return question.unknown(error),
    };
    let mut seen: Vec<String> =
        alarms.iter().map(|(id, alarm)| format!("alarm {alarm} on {}", name_of_id(record, *id))).collect();
    for line in lines.iter().filter(|line| !is_from_failed_disk(record, line)) {
        seen.push(line.chars().take(MAX_QUOTED_CHARS).collect());
    }
    if seen.is_empty() { question.pass("none") } else { question.fail(examples(&seen)) }
}

fn name_of_id(record: &Record, id: Id) -> String {
    match record.after.ids.iter().position(|known| *known == Some(id)) {
        Some(member) => record.member_name(member),
        None => format!("member {id}"),
    }
}

/// Whether a log line is from a node on which a fault has broken etcd's disk. etcd exits by design when it cannot write its log.
/// The record stores each line as `NODE: TEXT`.
fn is_from_failed_disk(record: &Record, line: &str) -> bool {
    let acts = record.steps.iter().flat_map(|step| &step.script.inject);
    let mut nodes = acts.filter(|act| matches!(act, Act::FailDisk { disk: DataDisk::Etcd, .. })).flat_map(Act::nodes);
    nodes.any(|node| line.starts_with(&format!("{node}: ")))
}

/// I8: each member has acknowledged a write that was sent after all of them followed one leader again.
pub(super) fn i8_alive(record: &Record) -> Check {
    let question = Question::new(CheckId::I8, "every member must accept writes again after the repair");
    let Some(settled) = record.marks.settled else { return question.fail("the members did not agree on a leader again") };
    let dead: Vec<String> = (0..record.members.len())
        .filter(|member| !record.ops.iter().any(|op| op.is_write() && op.acked() && op.member == *member && op.inv >= settled))
        .map(|member| record.member_name(member))
        .collect();
    if dead.is_empty() {
        question.pass(format!("writes succeeded on {}", counted(record.members.len(), "member")))
    } else {
        question.fail(format!("no write succeeded on {}", dead.join(", ")))
    }
}
