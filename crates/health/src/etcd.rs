//! Checks etcd: the members agree on membership, leader, term and data, and each of them serves reads and writes.

use super::hint;
use super::https::{BatchReply, Replies, read};
use super::report::{Finding, Group, HealthCheck, list};
use super::requests::{self, ETCD, ETCD_WRITE};
use crate::observed::Observed;
use ktcw_adapters::etcd::json::{HashAnswer, Header, MembersAnswer, StatusAnswer, number};
use ktcw_adapters::etcd::state::{Answer, Controller, EtcdState};
use ktcw_adapters::etcd::{Hash, Id, Member, Status};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::NodeName;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Deserialize)]
struct Put {
    header: Header,
}

#[derive(Deserialize)]
struct Range {
    #[serde(default)]
    kvs: Vec<Kv>,
}

#[derive(Deserialize)]
struct Kv {
    value: String,
    #[serde(deserialize_with = "number")]
    mod_revision: i64,
}

#[derive(Deserialize)]
struct Alarms {
    // The header is required, so that `{}` is not accepted as an answer.
    #[serde(rename = "header")]
    _header: Header,
    #[serde(default)]
    alarms: Vec<Alarm>,
}

#[derive(Deserialize)]
struct Alarm {
    #[serde(default, rename = "memberID", deserialize_with = "number")]
    member: u64,
    #[serde(default)]
    alarm: String,
}

impl Alarm {
    /// Reads an error in a member's status, such as `memberID:123 alarm:NOSPACE`. Returns `None` for other errors.
    fn parse(error: &str) -> Option<Alarm> {
        let (_, kind) = error.split_once("alarm:")?;
        let member = error.split_once("memberID:").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
        Some(Alarm { member: member.unwrap_or_default(), alarm: kind.trim().to_owned() })
    }

    fn describe(&self, names: &BTreeMap<Id, String>) -> String {
        let kind = if self.alarm.is_empty() { "of unknown type" } else { &self.alarm };
        format!("alarm {kind} on {}", member_name(names, Id(self.member)))
    }
}

/// The member list of one member.
struct MemberList {
    /// The member that answered.
    from: Id,
    members: Vec<Member>,
}

impl MemberList {
    fn describe(&self) -> String {
        let entries =
            self.members.iter().map(|member| format!("{}={:x}@{}", member.name, member.id.0, member.peer_urls.join("+")));
        entries.collect::<Vec<_>>().join(" ")
    }

    /// The only entry with the name of a planned node, provided that it has the planned peer URL. The error says what is wrong.
    fn entry_of(&self, planned: &NodePlan) -> Result<&Member, String> {
        let url = format!("https://{}:2380", planned.ip);
        let named: Vec<&Member> = self.members.iter().filter(|member| member.name == planned.name.to_string()).collect();
        match named.as_slice() {
            [] => Err(format!("{} is not a member", planned.name)),
            [member] if member.peer_urls == [url.as_str()] => Ok(member),
            [member] => Err(format!("{} has peer URL {}, expected {url}", planned.name, list(&member.peer_urls))),
            several => {
                let entries = several.iter().map(|member| format!("{:x} at {}", member.id.0, list(&member.peer_urls)));
                Err(format!("{} members are named {}: {}", several.len(), planned.name, list(entries)))
            }
        }
    }

    /// Describes each way in which this list, which the member on `reporter` has sent, differs from the plan.
    fn differences_from(&self, plan: &Plan, reporter: &NodeName) -> Vec<String> {
        let mut problems = Vec::new();
        for planned in plan.controllers() {
            match self.entry_of(planned) {
                Ok(member) if planned.name == *reporter && member.id != self.from => problems
                    .push(format!("{reporter} reports member ID {:x}, but its member list has {:x}", self.from.0, member.id.0)),
                Ok(_) => {}
                Err(problem) => problems.push(problem),
            }
        }
        for member in &self.members {
            if !plan.controllers().any(|planned| planned.name.to_string() == member.name) {
                let name = if member.name.is_empty() { "unnamed, never started" } else { &member.name };
                problems.push(format!("unexpected member {:x} ({name}) at {}", member.id.0, list(&member.peer_urls)));
            }
        }
        problems
    }
}

pub(super) fn read_status(replies: &Replies) -> Result<Status, String> {
    read::<StatusAnswer>(replies, "status").map(Status::from)
}

pub(super) fn read_hash(replies: &Replies) -> Result<Hash, String> {
    read::<HashAnswer>(replies, "hashkv").map(Hash::from)
}

fn read_members(replies: &Replies) -> Result<MemberList, String> {
    let answer: MembersAnswer = read(replies, "members")?;
    Ok(MemberList { from: Id(answer.header.member_id), members: answer.into() })
}

pub(super) fn read_answer(replies: &Replies) -> Result<Answer, String> {
    let status = read_status(replies)?;
    let members = if status.learner { Vec::new() } else { read_members(replies)?.members };
    Ok(Answer { status, members })
}

/// What a member reports in a round of hashes. In a quiet, healthy cluster, all members report the same.
#[derive(PartialEq)]
struct Consensus {
    hash: Hash,
    leader: Id,
    term: u64,
}

impl Consensus {
    fn read(answer: &BatchReply) -> Option<Consensus> {
        let replies = answer.as_ref().ok()?;
        let status = read_status(replies).ok()?;
        Some(Consensus { hash: read_hash(replies).ok()?, leader: status.leader, term: status.term })
    }
}

/// Whether all members answered with the same hash, leader and term. If not, a write or an election may have been in progress.
pub(super) fn members_agree(round: &BTreeMap<NodeName, BatchReply>) -> bool {
    let Some(views) = round.values().map(Consensus::read).collect::<Option<Vec<_>>>() else { return false };
    views.iter().all(|view| *view == views[0] && view.leader != Id::NONE)
}

/// Problems, each with the members that report it.
#[derive(Default)]
struct Complaints<'a>(BTreeMap<String, BTreeSet<&'a NodeName>>);

impl<'a> Complaints<'a> {
    fn add(&mut self, problem: String, reporter: &'a NodeName) {
        self.0.entry(problem).or_default().insert(reporter);
    }

    fn lines(self) -> Vec<String> {
        self.0.into_iter().map(|(problem, reporters)| format!("{problem} (according to {})", list(reporters))).collect()
    }
}

/// The answers of the member on one node.
struct MemberAnswers<'a> {
    node: &'a NodePlan,
    status: Result<Status, String>,
    /// The status from the last round of hashes, which is newer than `status`.
    latest_status: Result<Status, String>,
    members: Result<MemberList, String>,
    hash: Result<Hash, String>,
    /// Why the node could not query its member at all, if that is so.
    unreachable: Option<String>,
}

impl MemberAnswers<'_> {
    fn name(&self) -> &NodeName {
        &self.node.name
    }
    fn newest_status(&self) -> Result<&Status, String> {
        self.latest_status.as_ref().or(self.status.as_ref()).map_err(Clone::clone)
    }
}

/// Returns the checks of etcd in display order. Each member has its own checks for its status, a write and a read.
pub(crate) fn judge(plan: &Plan, seen: &Observed) -> Vec<HealthCheck> {
    let members: Vec<MemberAnswers> = plan.controllers().map(|node| read_answers(node, seen)).collect();
    let names = member_names(&members);
    let asked = plan.controllers().map(|node| (Controller::of(plan, node), seen.answers(&node.name, ETCD).and_then(read_answer)));
    let state: EtcdState = asked.collect();
    let mut checks = Vec::new();
    for member in &members {
        checks.push(judge_status(plan, member).into_check(Group::Etcd, "etcd.status", Some(member.name())));
    }
    checks.push(judge_member_lists(plan, &members, &state).into_check(Group::Etcd, "etcd.members", None));
    checks.push(judge_learners(plan, &members).into_check(Group::Etcd, "etcd.learners", None));
    checks.push(judge_leader(plan, &members, &names).into_check(Group::Etcd, "etcd.leader", None));
    for node in members.iter().map(MemberAnswers::name) {
        let replies = seen.answers(node, ETCD_WRITE);
        let write = replies.clone().map_or_else(Finding::unknown, judge_write);
        let read = replies.map_or_else(Finding::unknown, |replies| judge_read(node, replies, &seen.token));
        let logs = hint(plan, &format!("logs {node} etcd"));
        checks.push(write.hint(&logs).into_check(Group::Etcd, "etcd.write", Some(node)));
        checks.push(read.hint(&logs).into_check(Group::Etcd, "etcd.read", Some(node)));
    }
    let hashed_revision = seen.rounds.last().map_or(0, |round| round.revision);
    checks.push(judge_hashes(plan, &members, hashed_revision).into_check(Group::Etcd, "etcd.hash", None));
    checks.push(judge_alarms(plan, &members, &names, seen).into_check(Group::Etcd, "etcd.alarms", None));
    checks
}

fn read_answers<'a>(node: &'a NodePlan, seen: &Observed) -> MemberAnswers<'a> {
    let last_round = match seen.rounds.last().and_then(|round| round.answers.get(&node.name)) {
        Some(answer) => answer.as_ref().map_err(Clone::clone),
        None => Err("no common revision to compare".to_owned()),
    };
    let facts = seen.answers(&node.name, ETCD);
    MemberAnswers {
        node,
        status: facts.clone().and_then(read_status),
        members: facts.clone().and_then(read_members),
        latest_status: last_round.clone().and_then(read_status),
        hash: last_round.and_then(read_hash),
        unreachable: facts.err(),
    }
}

/// The names of the members by their ID, from all member lists. A member that has never started has no name.
fn member_names(members: &[MemberAnswers]) -> BTreeMap<Id, String> {
    let listed = members.iter().flat_map(|member| &member.members).flat_map(|list| &list.members);
    listed.filter(|member| !member.name.is_empty()).map(|member| (member.id, member.name.clone())).collect()
}

fn member_name(names: &BTreeMap<Id, String>, id: Id) -> String {
    names.get(&id).cloned().unwrap_or_else(|| format!("{:x}", id.0))
}

/// A member must answer, and must run the planned version.
fn judge_status(plan: &Plan, member: &MemberAnswers) -> Finding {
    let node = member.name();
    if let Some(why) = &member.unreachable {
        return Finding::unknown(why.clone()).hint(hint(plan, &format!("ssh {node}")));
    }
    let logs = hint(plan, &format!("logs {node} etcd"));
    let status = match &member.status {
        Ok(status) => status,
        Err(why) => return Finding::fail(format!("etcd does not answer: {why}")).hint(logs),
    };
    let summary = format!("etcd {}, revision {}, {} KiB database", status.version, status.revision, status.db_bytes >> 10);
    let fact = format!("{node}: member {:x}, {summary}, term {}", status.id.0, status.term);
    let planned = plan.releases_of(node).etcd.to_string();
    if status.version == planned {
        Finding::pass(summary).evidence([fact])
    } else {
        Finding::fail(format!("etcd {} is running, expected {planned}", status.version)).evidence([fact]).hint(logs)
    }
}

/// A member whose answer a check needs, with the reason why it is missing.
type Missing<'a> = (&'a NodeName, String);

/// The members for which `error_of` returns an error.
fn missing_answers<'a>(members: &'a [MemberAnswers], error_of: impl Fn(&MemberAnswers) -> Option<String>) -> Vec<Missing<'a>> {
    members.iter().filter_map(|member| Some((member.name(), error_of(member)?))).collect()
}

/// Fails if anything is `wrong`. Otherwise it is unknown if an answer is `missing`, and else it passes with the summary `passed`.
fn summarize(members: &[MemberAnswers], wrong: &[String], missing: &[Missing], passed: &str) -> Finding {
    let unanswered = list(missing.iter().map(|(name, _)| name));
    let finding = match wrong.split_first() {
        Some((first, others)) => Finding::fail_with_first(first, others),
        None if missing.is_empty() => Finding::pass(passed),
        None if missing.len() == members.len() => Finding::unknown(format!("no answer from {unanswered}")),
        None => Finding::unknown(format!("no answer from {unanswered}; the others agree")),
    };
    // The summary already shows a single problem.
    let problems = if wrong.len() > 1 { wrong } else { &[] };
    finding.evidence(problems.iter().cloned()).evidence(missing.iter().map(|(name, why)| format!("{name}: {why}")))
}

/// All members must report the planned member list, with the same IDs, and must belong to the same cluster.
fn judge_member_lists(plan: &Plan, members: &[MemberAnswers], state: &EtcdState) -> Finding {
    let mut complaints = Complaints::default();
    let mut facts = Vec::new();
    let mut ids_by_name: BTreeMap<&str, BTreeSet<Id>> = BTreeMap::new();
    for reporter in members {
        let Ok(reported) = &reporter.members else { continue };
        facts.push(format!("member list on {}: {}", reporter.name(), reported.describe()));
        for problem in reported.differences_from(plan, reporter.name()) {
            complaints.add(problem, reporter.name());
        }
        for member in plan.controllers().filter_map(|planned| reported.entry_of(planned).ok()) {
            ids_by_name.entry(&member.name).or_default().insert(member.id);
        }
    }

    let mut wrong = complaints.lines();
    wrong.extend(state.split().map(|split| split.to_string()));
    for (name, ids) in ids_by_name.iter().filter(|(_, ids)| ids.len() > 1) {
        wrong.push(format!("{name} has different member IDs: {}", list(ids.iter().map(|id| format!("{:x}", id.0)))));
    }
    let missing = missing_answers(members, |member| member.members.as_ref().err().cloned());
    summarize(members, &wrong, &missing, "all members report the planned member list")
        .evidence(facts)
        .hint(hint(plan, "etcdctl member list -w table"))
}

/// No member may be a learner, either in a member list or by its own status.
fn judge_learners(plan: &Plan, members: &[MemberAnswers]) -> Finding {
    let mut complaints = Complaints::default();
    for reporter in members {
        for learner in reporter.members.iter().flat_map(|list| &list.members).filter(|member| member.learner) {
            let name = if learner.name.is_empty() { format!("{:x}", learner.id.0) } else { learner.name.clone() };
            complaints.add(format!("{name} is a learner"), reporter.name());
        }
        if reporter.status.as_ref().is_ok_and(|status| status.learner) {
            complaints.add(format!("{} is a learner", reporter.name()), reporter.name());
        }
    }
    let missing = missing_answers(members, |member| member.members.as_ref().err().cloned());
    summarize(members, &complaints.lines(), &missing, "no learners").hint(hint(plan, "etcdctl member list -w table"))
}

/// All members must name the same leader and term, and that leader must be in a member list. `names` comes from those lists, so
/// it is empty if no member has sent one.
fn judge_leader(plan: &Plan, members: &[MemberAnswers], names: &BTreeMap<Id, String>) -> Finding {
    let mut facts = Vec::new();
    let mut leaders_and_terms = BTreeSet::new();
    let mut leaderless = Vec::new();
    for member in members {
        let Ok(status) = member.newest_status() else { continue };
        facts.push(format!("{}: leader {}, term {}", member.name(), member_name(names, status.leader), status.term));
        if status.leader == Id::NONE {
            leaderless.push(member.name());
        } else {
            leaders_and_terms.insert((status.leader, status.term));
        }
    }

    let mut wrong = Vec::new();
    if !leaderless.is_empty() {
        wrong.push(format!("no leader according to {}", list(&leaderless)));
    }
    if leaders_and_terms.len() > 1 {
        let views = leaders_and_terms.iter().map(|(leader, term)| format!("{} (term {term})", member_name(names, *leader)));
        wrong.push(format!("the members disagree on the leader or term: {}", list(views)));
    }
    for (leader, _) in &leaders_and_terms {
        if !names.is_empty() && !names.contains_key(leader) {
            wrong.push(format!("leader {:x} is not in any member list", leader.0));
        }
    }

    let missing = missing_answers(members, |member| member.newest_status().err());
    let passed = match leaders_and_terms.first() {
        Some((leader, term)) => format!("{} is the leader (term {term}); all members agree", member_name(names, *leader)),
        None => "no answer".to_owned(),
    };
    summarize(members, &wrong, &missing, &passed).evidence(facts).hint(hint(plan, "etcdctl endpoint status -w table"))
}

fn milliseconds_of(replies: &Replies, request: &str) -> f64 {
    replies.get(request).map_or(0.0, |reply| reply.seconds * 1000.0)
}

fn judge_write(replies: &Replies) -> Finding {
    match read::<Put>(replies, "put") {
        Ok(put) => {
            Finding::pass(format!("write took {:.0} ms (revision {})", milliseconds_of(replies, "put"), put.header.revision))
        }
        Err(why) => Finding::fail(format!("write failed: {why}")),
    }
}

/// A linearizable read through the member on `node` must return `token`, which the request before it has written, or a newer value.
fn judge_read(node: &NodeName, replies: &Replies, token: &str) -> Finding {
    let range = match read::<Range>(replies, "range") {
        Ok(range) => range,
        Err(why) => return Finding::fail(format!("linearizable read failed: {why}")),
    };
    let took = format!("linearizable read took {:.0} ms", milliseconds_of(replies, "range"));
    let Ok(put) = read::<Put>(replies, "put") else { return Finding::pass(format!("{took} (the write failed)")) };

    let key = requests::verify_key(node);
    let written_at = put.header.revision;
    match range.kvs.first() {
        Some(kv) if kv.mod_revision == written_at && kv.value == requests::base64(token) => {
            Finding::pass(format!("{took} and returned the written value"))
        }
        // Another `verify` has written a newer value in the meantime.
        Some(kv) if kv.mod_revision > written_at => Finding::pass(format!("{took} and returned a newer value")),
        Some(kv) => {
            Finding::fail(format!("read returned a wrong value of {key} (revision {}, written at {written_at})", kv.mod_revision))
        }
        None => Finding::fail(format!("read did not find {key}, which was written at revision {written_at}")),
    }
}

/// All members must have the same hash of their data up to `revision`. It is 0 if no common revision was found, and then no
/// member has a hash.
fn judge_hashes(plan: &Plan, members: &[MemberAnswers], revision: i64) -> Finding {
    // A hash covers the data since the last compaction, so only hashes with the same compaction revision can be compared.
    let mut by_compaction: BTreeMap<i64, BTreeMap<u32, Vec<&NodeName>>> = BTreeMap::new();
    let mut facts = Vec::new();
    for member in members {
        let Ok(Hash { hash, compact_revision, .. }) = &member.hash else { continue };
        facts.push(format!("{}: hash {hash:08x} of revisions {compact_revision} to {revision}", member.name()));
        by_compaction.entry(*compact_revision).or_default().entry(*hash).or_default().push(member.name());
    }

    let mut wrong = Vec::new();
    for nodes_by_hash in by_compaction.values().filter(|nodes_by_hash| nodes_by_hash.len() > 1) {
        let groups = nodes_by_hash.iter().map(|(hash, nodes)| format!("{hash:08x} on {}", list(nodes)));
        wrong.push(format!("the members have different data at revision {revision}: {}", list(groups)));
    }

    let missing = missing_answers(members, |member| member.hash.as_ref().err().cloned());
    let finding = if wrong.is_empty() && missing.is_empty() && by_compaction.len() > 1 {
        Finding::unknown("cannot compare hashes: the members were compacted at different revisions")
    } else {
        let passed = match by_compaction.values().flatten().next() {
            Some((hash, _)) => format!("all members have the same data at revision {revision} (hash {hash:08x})"),
            None => "no answer".to_owned(),
        };
        summarize(members, &wrong, &missing, &passed)
    };
    finding.evidence(facts).hint(hint(plan, "etcdctl endpoint hashkv -w table"))
}

/// No member may report an alarm, either in its own status or in the alarm list, which needs a quorum.
fn judge_alarms(plan: &Plan, members: &[MemberAnswers], names: &BTreeMap<Id, String>, seen: &Observed) -> Finding {
    let mut complaints = Complaints::default();
    let mut missing = Vec::new();
    for member in members {
        let in_status = member.status.iter().flat_map(|status| &status.errors).filter_map(|error| Alarm::parse(error));
        let listed = seen.answers(member.name(), ETCD_WRITE).and_then(|replies| read::<Alarms>(replies, "alarms"));
        if let Some(why) = listed.as_ref().err().or(member.status.as_ref().err()) {
            missing.push((member.name(), why.clone()));
        }
        for alarm in in_status.chain(listed.into_iter().flat_map(|list| list.alarms)) {
            complaints.add(alarm.describe(names), member.name());
        }
    }
    summarize(members, &complaints.lines(), &missing, "no alarms").hint(hint(plan, "etcdctl alarm list"))
}
