//! Checks etcd: the members agree on membership, leader, term and data, and each of them serves reads and writes.

use super::hint;
use super::https::{BatchReply, Replies, read};
use super::report::{Check, Finding, Group, list};
use super::requests::{self, ETCD, ETCD_WRITE};
use crate::observed::Observed;
use ktcw_adapters::etcd::json::{HashAnswer, Header, MembersAnswer, StatusAnswer, number};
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
    // Required, so that `{}` is not accepted as an answer.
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

/// The member list of one member.
struct MemberList {
    /// The member that answered.
    from: Id,
    cluster: Id,
    members: Vec<Member>,
}

pub(super) fn read_status(replies: &Replies) -> Result<Status, String> {
    read::<StatusAnswer>(replies, "status").map(Status::from)
}

pub(super) fn read_hash(replies: &Replies) -> Result<Hash, String> {
    read::<HashAnswer>(replies, "hashkv").map(Hash::from)
}

fn read_members(replies: &Replies) -> Result<MemberList, String> {
    let answer: MembersAnswer = read(replies, "members")?;
    Ok(MemberList { from: Id(answer.header.member_id), cluster: Id(answer.header.cluster_id), members: answer.into() })
}

/// Whether all members answered with the same hash, leader and term. If not, a write or an election may have been in progress.
pub(super) fn members_agree(round: &BTreeMap<NodeName, BatchReply>) -> bool {
    let one = |answer: &BatchReply| {
        let replies = answer.as_ref().ok()?;
        let (hash, status) = (read_hash(replies).ok()?, read_status(replies).ok()?);
        Some((hash, status.leader, status.term))
    };
    let seen: Vec<_> = round.values().map(one).collect();
    seen.iter().all(|one| one.is_some() && one == &seen[0]) && seen.iter().flatten().all(|(_, leader, _)| *leader != Id::NONE)
}

/// The answers of the member on one node.
struct MemberAnswers<'a> {
    node: &'a NodePlan,
    status: Result<Status, String>,
    /// From the last round of hashes, which is newer than `status`.
    latest_status: Result<Status, String>,
    members: Result<MemberList, String>,
    hash: Result<Hash, String>,
    /// Set if the node could not query its member at all.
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

pub(crate) fn judge(plan: &Plan, seen: &Observed) -> Vec<Check> {
    let all: Vec<MemberAnswers> = plan.controllers().map(|node| read_answers(node, seen)).collect();
    let names = member_names(&all);
    let mut checks = Vec::new();
    for one in &all {
        checks.push(status(plan, one).into_check(Group::Etcd, "etcd.status", Some(one.name())));
    }
    checks.push(members(plan, &all).into_check(Group::Etcd, "etcd.members", None));
    checks.push(learners(plan, &all).into_check(Group::Etcd, "etcd.learners", None));
    checks.push(leader(plan, &all, &names).into_check(Group::Etcd, "etcd.leader", None));
    for one in &all {
        let (write, read) = quorum(plan, one, seen);
        checks.push(write.into_check(Group::Etcd, "etcd.write", Some(one.name())));
        checks.push(read.into_check(Group::Etcd, "etcd.read", Some(one.name())));
    }
    checks.push(hashes(plan, &all, seen.rounds.last().map(|(revision, _)| *revision)).into_check(Group::Etcd, "etcd.hash", None));
    checks.push(alarms(plan, &all, &names, seen).into_check(Group::Etcd, "etcd.alarms", None));
    checks
}

fn read_answers<'a>(node: &'a NodePlan, seen: &Observed) -> MemberAnswers<'a> {
    let last_round = match seen.rounds.last().and_then(|(_, round)| round.get(&node.name)) {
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

/// Member names by ID, from all member lists.
fn member_names(all: &[MemberAnswers]) -> BTreeMap<Id, String> {
    let lists = all.iter().filter_map(|one| one.members.as_ref().ok());
    lists.flat_map(|list| &list.members).filter(|member| !member.name.is_empty()).map(|m| (m.id, m.name.clone())).collect()
}

fn member_name(names: &BTreeMap<Id, String>, id: Id) -> String {
    names.get(&id).cloned().unwrap_or_else(|| format!("{:x}", id.0))
}

fn status(plan: &Plan, one: &MemberAnswers) -> Finding {
    let logs = hint(plan, &format!("logs {} etcd", one.name()));
    match (&one.unreachable, &one.status) {
        (Some(why), _) => Finding::unknown(why.clone()).hint(hint(plan, &format!("ssh {}", one.name()))),
        (None, Err(why)) => Finding::fail(format!("etcd does not answer: {why}")).hint(logs),
        (None, Ok(status)) => {
            let db = status.db_bytes >> 10;
            let what = format!("etcd {}, revision {}, {db} KiB database", status.version, status.revision);
            let fact = format!("{}: member {:x}, {what}, term {}", one.name(), status.id.0, status.term);
            let planned = plan.releases_of(one.name()).etcd.to_string();
            if status.version == planned {
                Finding::pass(what).evidence([fact])
            } else {
                Finding::fail(format!("etcd {} is running, expected {planned}", status.version)).evidence([fact]).hint(logs)
            }
        }
    }
}

/// Members without an answer to `of`, each with the reason.
fn missing<'a, T>(
    all: &'a [MemberAnswers<'a>],
    of: impl Fn(&'a MemberAnswers<'a>) -> Result<T, String>,
) -> Vec<(&'a NodeName, String)> {
    all.iter().filter_map(|one| Some((one.name(), of(one).err()?))).collect()
}

/// `Fail` if anything is `wrong`, else `Unknown` if a member did not answer, else `Pass`.
fn summarize(all: &[MemberAnswers], wrong: &[String], missing: &[(&NodeName, String)], pass: impl FnOnce() -> String) -> Finding {
    let unanswered = || list(missing.iter().map(|(name, _)| name));
    let finding = match (wrong, missing) {
        ([], []) => Finding::pass(pass()),
        ([], missing) if missing.len() == all.len() => Finding::unknown(format!("no answer from {}", unanswered())),
        ([], _) => Finding::unknown(format!("no answer from {}; the others agree", unanswered())),
        ([only], _) => Finding::fail(only.clone()),
        ([first, rest @ ..], _) => Finding::fail(format!("{first} (and {} more)", rest.len())),
    };
    let more = if wrong.len() > 1 { wrong } else { &[] };
    finding.evidence(more.iter().cloned()).evidence(missing.iter().map(|(name, why)| format!("{name}: {why}")))
}

/// All members report the planned member list.
fn members(plan: &Plan, all: &[MemberAnswers]) -> Finding {
    let mut wrong: BTreeMap<String, BTreeSet<&NodeName>> = BTreeMap::new();
    let mut facts = Vec::new();
    let mut ids: BTreeMap<&str, BTreeSet<Id>> = BTreeMap::new();
    let mut clusters = BTreeSet::new();
    for one in all {
        let Ok(seen) = &one.members else { continue };
        clusters.insert(seen.cluster);
        let shown = seen.members.iter().map(|m| format!("{}={:x}@{}", m.name, m.id.0, m.peer_urls.join("+")));
        facts.push(format!("member list on {}: {}", one.name(), shown.collect::<Vec<_>>().join(" ")));
        let mut report = |what: String| {
            wrong.entry(what).or_default().insert(one.name());
        };
        for planned in plan.controllers() {
            let url = format!("https://{}:2380", planned.ip);
            let named: Vec<&Member> = seen.members.iter().filter(|member| member.name == planned.name.to_string()).collect();
            match named.as_slice() {
                [] => report(format!("{} is not a member", planned.name)),
                [_, _, ..] => {
                    let each = named.iter().map(|member| format!("{:x} at {}", member.id.0, list(&member.peer_urls)));
                    report(format!("{} members are named {}: {}", named.len(), planned.name, list(each)));
                }
                [member] if member.peer_urls != [url.clone()] => {
                    report(format!("{} has peer URL {}, expected {url}", planned.name, list(&member.peer_urls)));
                }
                [member] => {
                    ids.entry(&member.name).or_default().insert(member.id);
                    if planned.name == *one.name() && member.id != seen.from {
                        report(format!(
                            "{} reports member ID {:x}, but its member list has {:x}",
                            planned.name, seen.from.0, member.id.0
                        ));
                    }
                }
            }
        }
        let ours = |member: &&Member| plan.controllers().any(|planned| planned.name.to_string() == member.name);
        for member in seen.members.iter().filter(|member| !ours(member)) {
            let name = if member.name.is_empty() { "unnamed, never started" } else { &member.name };
            report(format!("unexpected member {:x} ({name}) at {}", member.id.0, list(&member.peer_urls)));
        }
    }
    let mut wrong: Vec<String> = wrong.into_iter().map(|(what, by)| format!("{what} (according to {})", list(by))).collect();
    if clusters.len() > 1 {
        wrong.push(format!("the members belong to {} different clusters", clusters.len()));
    }
    for (name, ids) in ids.iter().filter(|(_, ids)| ids.len() > 1) {
        wrong.push(format!("{name} has different member IDs: {}", list(ids.iter().map(|id| format!("{:x}", id.0)))));
    }
    let missing = missing(all, |one| one.members.as_ref().map_err(Clone::clone));
    summarize(all, &wrong, &missing, || "all members report the planned member list".to_owned())
        .evidence(facts)
        .hint(hint(plan, "etcdctl member list -w table"))
}

fn learners(plan: &Plan, all: &[MemberAnswers]) -> Finding {
    let mut learners: BTreeMap<String, BTreeSet<&NodeName>> = BTreeMap::new();
    for one in all {
        for member in one.members.iter().flat_map(|list| &list.members).filter(|member| member.learner) {
            let name = if member.name.is_empty() { format!("{:x}", member.id.0) } else { member.name.clone() };
            learners.entry(name).or_default().insert(one.name());
        }
        if one.status.as_ref().is_ok_and(|status| status.learner) {
            learners.entry(one.name().to_string()).or_default().insert(one.name());
        }
    }
    let wrong: Vec<_> = learners.iter().map(|(who, by)| format!("{who} is a learner (according to {})", list(by))).collect();
    let missing = missing(all, |one| one.members.as_ref().map_err(Clone::clone));
    summarize(all, &wrong, &missing, || "no learners".to_owned()).hint(hint(plan, "etcdctl member list -w table"))
}

/// All members agree on one leader and one term.
fn leader(plan: &Plan, all: &[MemberAnswers], names: &BTreeMap<Id, String>) -> Finding {
    let mut facts = Vec::new();
    let mut leaders = BTreeSet::new();
    let mut without = Vec::new();
    for one in all {
        let Ok(status) = one.newest_status() else { continue };
        facts.push(format!("{}: leader {}, term {}", one.name(), member_name(names, status.leader), status.term));
        if status.leader == Id::NONE {
            without.push(one.name());
        } else {
            leaders.insert((status.leader, status.term));
        }
    }
    let mut wrong = Vec::new();
    if !without.is_empty() {
        wrong.push(format!("no leader according to {}", list(&without)));
    }
    if leaders.len() > 1 {
        let views = leaders.iter().map(|(leader, term)| format!("{} (term {term})", member_name(names, *leader)));
        wrong.push(format!("the members disagree on the leader or term: {}", list(views)));
    }
    for (leader, _) in leaders.iter().filter(|(leader, _)| !names.is_empty() && !names.contains_key(leader)) {
        wrong.push(format!("leader {:x} is not in any member list", leader.0));
    }
    let missing = missing(all, |one| one.newest_status().map(|_| ()));
    let agreed = || match leaders.first() {
        Some((leader, term)) => format!("{} is the leader (term {term}); all members agree", member_name(names, *leader)),
        None => "no answer".to_owned(),
    };
    summarize(all, &wrong, &missing, agreed).evidence(facts).hint(hint(plan, "etcdctl endpoint status -w table"))
}

/// A write and a linearizable read through this member.
fn quorum(plan: &Plan, one: &MemberAnswers, seen: &Observed) -> (Finding, Finding) {
    let logs = hint(plan, &format!("logs {} etcd", one.name()));
    let all = match seen.answers(one.name(), ETCD_WRITE) {
        Ok(all) => all,
        Err(why) => return (Finding::unknown(why.clone()).hint(logs.clone()), Finding::unknown(why).hint(logs)),
    };
    let took = |name: &str| all.get(name).map_or(0.0, |reply| reply.seconds * 1000.0);
    let put = read::<Put>(all, "put");
    let write = match &put {
        Ok(put) => Finding::pass(format!("write took {:.0} ms (revision {})", took("put"), put.header.revision)),
        Err(why) => Finding::fail(format!("write failed: {why}")),
    };
    let key = format!("/ktcw/verify/{}", one.name());
    let read = match (read::<Range>(all, "range"), &put) {
        (Err(why), _) => Finding::fail(format!("linearizable read failed: {why}")),
        (Ok(range), Ok(put)) => match range.kvs.first() {
            Some(kv) if kv.mod_revision == put.header.revision && kv.value == requests::base64(&seen.token) => {
                Finding::pass(format!("linearizable read took {:.0} ms and returned the written value", took("range")))
            }
            // Another `verify` has written a newer value in the meantime.
            Some(kv) if kv.mod_revision > put.header.revision => {
                Finding::pass(format!("linearizable read took {:.0} ms and returned a newer value", took("range")))
            }
            Some(kv) => Finding::fail(format!(
                "read returned a wrong value of {key} (revision {}, written at {})",
                kv.mod_revision, put.header.revision
            )),
            None => Finding::fail(format!("read did not find {key}, which was written at revision {}", put.header.revision)),
        },
        (Ok(_), Err(_)) => Finding::pass(format!("linearizable read took {:.0} ms (the write failed)", took("range"))),
    };
    (write.hint(logs.clone()), read.hint(logs))
}

/// All members have the same data at the same revision.
fn hashes(plan: &Plan, all: &[MemberAnswers], revision: Option<i64>) -> Finding {
    let mut facts = Vec::new();
    let mut by_compaction: BTreeMap<i64, BTreeMap<u32, Vec<&NodeName>>> = BTreeMap::new();
    for one in all {
        let Ok(hash) = &one.hash else { continue };
        facts.push(format!(
            "{}: hash {:08x} of revisions {} to {}",
            one.name(),
            hash.hash,
            hash.compact_revision,
            revision.unwrap_or_default()
        ));
        by_compaction.entry(hash.compact_revision).or_default().entry(hash.hash).or_default().push(one.name());
    }
    // A hash covers the data since the last compaction, so only hashes with the same compaction revision can be compared.
    let mut wrong = Vec::new();
    for hashes in by_compaction.values().filter(|hashes| hashes.len() > 1) {
        let groups = hashes.iter().map(|(hash, by)| format!("{hash:08x} on {}", list(by)));
        wrong.push(format!("the members have different data at revision {}: {}", revision.unwrap_or_default(), list(groups)));
    }
    let missing = missing(all, |one| one.hash.as_ref().map_err(Clone::clone));
    let look = hint(plan, "etcdctl endpoint hashkv -w table");
    if wrong.is_empty() && missing.is_empty() && by_compaction.len() > 1 {
        return Finding::unknown("cannot compare hashes: the members were compacted at different revisions")
            .evidence(facts)
            .hint(look);
    }
    summarize(all, &wrong, &missing, || match by_compaction.values().flatten().next() {
        Some((hash, _)) => {
            format!("all members have the same data at revision {} (hash {hash:08x})", revision.unwrap_or_default())
        }
        None => "no answer".to_owned(),
    })
    .evidence(facts)
    .hint(look)
}

fn alarms(plan: &Plan, all: &[MemberAnswers], names: &BTreeMap<Id, String>, seen: &Observed) -> Finding {
    let mut wrong: BTreeMap<String, BTreeSet<&NodeName>> = BTreeMap::new();
    let mut missing = Vec::new();
    for one in all {
        // From the member's own status, and from the alarm list, which needs a quorum.
        for error in one.status.iter().flat_map(|status| &status.errors).filter(|error| error.contains("alarm:")) {
            let id = error.split_once("memberID:").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok().map(Id));
            let what = error.split_once("alarm:").map_or(error.as_str(), |(_, what)| what).trim();
            wrong.entry(alarm(names, id.unwrap_or_default(), what)).or_default().insert(one.name());
        }
        match seen.answers(one.name(), ETCD_WRITE).and_then(|replies| read::<Alarms>(replies, "alarms")) {
            Ok(list) => {
                for raised in list.alarms {
                    wrong.entry(alarm(names, Id(raised.member), &raised.alarm)).or_default().insert(one.name());
                }
            }
            Err(why) => missing.push((one.name(), why)),
        }
        if let Err(why) = &one.status
            && missing.last().is_none_or(|(name, _)| *name != one.name())
        {
            missing.push((one.name(), why.clone()));
        }
    }
    let wrong: Vec<_> = wrong.into_iter().map(|(what, by)| format!("{what} (according to {})", list(by))).collect();
    summarize(all, &wrong, &missing, || "no alarms".to_owned()).hint(hint(plan, "etcdctl alarm list"))
}

fn alarm(names: &BTreeMap<Id, String>, member: Id, what: &str) -> String {
    format!("alarm {} on {}", if what.is_empty() { "of unknown type" } else { what }, member_name(names, member))
}
