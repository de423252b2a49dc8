//! The invariants that must hold in every drill (I1–I11). They do not depend on time limits.

use crate::check::etcd::checker::{Checked, Reported, Violation, monotonic};
use crate::check::etcd::members::leaderships;
use crate::check::etcd::quorum::without_quorum;
use crate::check::id::CheckId;
use crate::check::result::Check;
use crate::file::drill::NoAcks;
use crate::history::etcd::LogSource;
use crate::history::host::overlap;
use crate::history::ops::{Change, Member, Op, OpKind};
use crate::history::record::Record;
use crate::history::step::StepRecord;
use ktcw_adapters::etcd::Id;
use ktcw_fault::kube::ObservedPod;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::Gap;
use ktcw_fault::model::disk::DataDisk;
use ktcw_fault::model::fault::Fault;
use ktcw_model::event::Verdict;
use ktcw_model::plural::{counted, examples};
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Without the final log a check cannot pass, but it can still fail because of contradicting responses or watch events.
fn with_log(record: &Record, check: Check) -> Check {
    match &record.after.log_source {
        LogSource::Missing(why) if check.verdict == Verdict::Pass => {
            Check { verdict: Verdict::Unknown, seen: format!("the final state of etcd could not be read: {why}"), ..check }
        }
        _ => check,
    }
}

pub(crate) fn i1_nothing_lost(record: &Record, checked: &Checked) -> Check {
    let broken: Vec<&Violation> = checked.violations.iter().filter(|v| v.invariant() == CheckId::I1).collect();
    let after_snapshot = match checked.beyond_snapshot {
        0 => String::new(),
        n => format!("; {n} later than the restored snapshot are gone, as expected"),
    };
    let (verdict, seen) = if broken.is_empty() {
        (Verdict::Pass, format!("{} acknowledged writes checked, none is lost{after_snapshot}", checked.acked_writes))
    } else {
        (Verdict::Fail, examples(&broken))
    };
    with_log(record, Check::new(CheckId::I1, "no acknowledged write may be lost, duplicated or changed", verdict, seen))
}

pub(crate) fn i2_one_leader_per_term(record: &Record, silence: Duration) -> Check {
    // A restored cluster has a new ID and its own terms.
    let mut leaders: BTreeMap<(Id, u64), BTreeSet<Member>> = BTreeMap::new();
    let all = leaderships(&record.samples, silence);
    for led in all.iter().filter(|led| !led.term_behind) {
        leaders.entry((led.cluster, led.term)).or_default().insert(led.member);
    }
    let title = "a term must have at most one leader";
    let clusters: BTreeSet<Id> = leaders.keys().map(|(cluster, _)| *cluster).collect();
    let name = |(cluster, term): &(Id, u64)| {
        if clusters.len() > 1 { format!("term {term} of cluster {cluster}") } else { format!("term {term}") }
    };
    let double = leaders.iter().find(|(_, members)| members.len() > 1);
    match double {
        Some((term, members)) => {
            let names: Vec<String> = members.iter().map(|m| record.member_name(*m)).collect();
            Check::new(
                CheckId::I2,
                title,
                Verdict::Fail,
                format!("{} had more than one leader: {}", name(term), names.join(" and ")),
            )
        }
        None if leaders.is_empty() => Check::new(CheckId::I2, title, Verdict::Unknown, "no leader was observed"),
        None => {
            let shown: Vec<String> = leaders
                .iter()
                .flat_map(|(term, members)| members.iter().map(move |m| format!("{}: {}", name(term), record.member_name(*m))))
                .collect();
            Check::new(CheckId::I2, title, Verdict::Pass, shown.join(", "))
        }
    }
}

pub(crate) fn i3_nothing_goes_back(
    record: &Record,
    checked: &Checked,
    restarts: &crate::check::etcd::checker::Restarts,
) -> Check {
    let shown = record.samples.iter().filter_map(|sample| {
        let status = sample.status.as_ref()?;
        let (revision, term) = (status.revision, status.term);
        Some(Reported { member: sample.member, asked: sample.sent, answered: sample.at, revision, term })
    });
    let mut broken = monotonic(shown.collect(), restarts);
    broken.extend(checked.violations.iter().filter(|v| v.invariant() == CheckId::I3).cloned());
    let title = "revision and term of a member must never decrease";
    let unseen: Vec<String> = (0..record.members.len())
        .filter(|member| !record.samples.iter().any(|sample| sample.member == *member && sample.status.is_some()))
        .map(|member| record.member_name(member))
        .collect();
    if !broken.is_empty() {
        Check::new(CheckId::I3, title, Verdict::Fail, examples(&broken))
    } else if !unseen.is_empty() || record.members.is_empty() {
        Check::new(CheckId::I3, title, Verdict::Unknown, format!("no status was received from {}", unseen.join(", ")))
    } else {
        Check::new(
            CheckId::I3,
            title,
            Verdict::Pass,
            format!("{} status samples and {} responses checked", record.samples.len(), checked.reads + checked.acked_writes),
        )
    }
}

pub(crate) fn i4_in_order(record: &Record, checked: &Checked) -> Check {
    let broken: Vec<&Violation> = checked.violations.iter().filter(|v| v.invariant() == CheckId::I4).collect();
    let (verdict, seen) = if broken.is_empty() {
        let unknown = checked.unknown_applied + checked.unknown_not_applied;
        let shown = format!(
            "{} writes and {} reads checked; {} of {unknown} writes without a clear response were applied",
            checked.acked_writes, checked.reads, checked.unknown_applied
        );
        (Verdict::Pass, shown)
    } else {
        (Verdict::Fail, examples(&broken))
    };
    with_log(record, Check::new(CheckId::I4, "reads and writes must happen in a consistent order (linearizable)", verdict, seen))
}

pub(crate) fn i5_equal_hashes(record: &Record) -> Check {
    let title = "all members must have the same data";
    let hashes: Result<BTreeSet<(u32, i64)>, String> = record.after.hashes.iter().map(|hashed| hashed.hash.clone()).collect();
    match hashes {
        Err(error) => Check::new(CheckId::I5, title, Verdict::Unknown, error),
        Ok(hashes) if hashes.is_empty() => {
            Check::new(CheckId::I5, title, Verdict::Unknown, "no member returned a hash of its data")
        }
        Ok(hashes) => {
            let revision = record.after.hash_revision;
            match hashes.into_iter().collect::<Vec<_>>().as_slice() {
                [(hash, _)] => Check::new(
                    CheckId::I5,
                    title,
                    Verdict::Pass,
                    format!("same hash on all members: {hash:08x} at revision {revision}"),
                ),
                different => {
                    let shown: Vec<String> =
                        different.iter().map(|(hash, from)| format!("{hash:08x} (compacted at {from})")).collect();
                    let compactions: BTreeSet<i64> = different.iter().map(|(_, from)| *from).collect();
                    // A hash covers the history since the last compaction, so only hashes with the same compaction can be
                    // compared.
                    let verdict = if compactions.len() == different.len() { Verdict::Unknown } else { Verdict::Fail };
                    Check::new(
                        CheckId::I5,
                        title,
                        verdict,
                        format!("different hashes at revision {revision}: {}", shown.join(", ")),
                    )
                }
            }
        }
    }
}

pub(crate) fn i6_same_members(record: &Record) -> Check {
    let title = "all members must agree on the expected member list";
    let lists: Result<BTreeSet<_>, String> = record.after.lists.iter().cloned().collect();
    let lists = match lists {
        Err(error) => return Check::new(CheckId::I6, title, Verdict::Unknown, error),
        Ok(lists) => lists,
    };
    let [list] = lists.iter().collect::<Vec<_>>()[..] else {
        let verdict = if lists.is_empty() { Verdict::Unknown } else { Verdict::Fail };
        let seen = if lists.is_empty() {
            "no member returned its member list".to_owned()
        } else {
            format!("the members returned {} different lists", lists.len())
        };
        return Check::new(CheckId::I6, title, verdict, seen);
    };
    // Only replaced and restored members get a new member ID.
    let replaces = |step: &&StepRecord| matches!(step.fault, Some(Fault::Restore {} | Fault::ReplaceMember {}));
    let replaced = |node: &NodeName| record.steps.iter().filter(replaces).any(|step| step.chosen.nodes.contains(node));
    let mut wrong = Vec::new();
    let mut unknown = Vec::new();
    for member in &record.members {
        match list.iter().filter(|row| row.peer_urls.contains(&member.peer_url)).collect::<Vec<_>>()[..] {
            [row] if row.learner => wrong.push(format!("{} is a learner", member.node)),
            [row] if row.name != member.node.to_string() => {
                wrong.push(format!("{} is named {:?} in the list", member.node, row.name))
            }
            [row] if !row.client_urls.contains(&member.client_url) => {
                wrong.push(format!("{} has the wrong client URLs {:?}", member.node, row.client_urls));
            }
            [row] if !replaced(&member.node) => match record.before.members.iter().find(|seen| seen.node == member.node) {
                Some(before) if before.id == row.id => (),
                Some(before) => wrong.push(format!("the member ID of {} changed from {} to {}", member.node, before.id, row.id)),
                None => unknown.push(format!("the member ID of {} before the fault is unknown", member.node)),
            },
            [_] => (),
            ref rows => wrong.push(format!("{} is listed {} times", member.node, rows.len())),
        }
    }
    if list.len() != record.members.len() {
        wrong.push(format!("the list has {} instead of {}", counted(list.len(), "member"), record.members.len()));
    }
    match (wrong.is_empty(), unknown.is_empty()) {
        (false, _) => Check::new(CheckId::I6, title, Verdict::Fail, wrong.join("; ")),
        (true, false) => Check::new(CheckId::I6, title, Verdict::Unknown, unknown.join("; ")),
        (true, true) => Check::new(CheckId::I6, title, Verdict::Pass, format!("{}, no learner", counted(list.len(), "member"))),
    }
}

pub(crate) fn i7_no_alarm(record: &Record) -> Check {
    let title = "etcd must raise no alarm, and log no panic or fatal error";
    // etcd exits by design when it cannot write its log.
    let excused = || {
        record
            .steps
            .iter()
            .flat_map(|step| &step.script.inject)
            .filter(|act| matches!(act, Act::FailDisk { disk: DataDisk::Etcd, .. }))
            .flat_map(Act::nodes)
    };
    let counts = |line: &&String| !excused().any(|node| line.starts_with(&format!("{node}: ")));
    let lines = record.after.alarming_logs.as_ref().map(|lines| lines.iter().filter(counts).collect::<Vec<_>>());
    match (&record.after.alarms, lines) {
        (Ok(alarms), Ok(lines)) if alarms.is_empty() && lines.is_empty() => Check::new(CheckId::I7, title, Verdict::Pass, "none"),
        (Ok(alarms), Ok(lines)) => {
            let member = |id: &Id| record.after.ids.iter().position(|known| *known == Some(*id));
            let name = |id: &Id| member(id).map_or_else(|| format!("member {id}"), |member| record.member_name(member));
            let mut seen: Vec<String> = alarms.iter().map(|(id, alarm)| format!("alarm {alarm} on {}", name(id))).collect();
            seen.extend(lines.iter().map(|line| line.chars().take(200).collect()));
            Check::new(CheckId::I7, title, Verdict::Fail, examples(&seen))
        }
        (Err(error), _) | (_, Err(error)) => Check::new(CheckId::I7, title, Verdict::Unknown, error),
    }
}

pub(crate) fn i8_alive(record: &Record) -> Check {
    let title = "every member must accept writes again after the repair";
    let Some(settled) = record.marks.settled else {
        return Check::new(CheckId::I8, title, Verdict::Fail, "the members did not agree on a leader again");
    };
    let dead: Vec<String> = (0..record.members.len())
        .filter(|member| !record.ops.iter().any(|op| op.is_write() && op.acked() && op.member == *member && op.inv >= settled))
        .map(|member| record.member_name(member))
        .collect();
    if dead.is_empty() {
        Check::new(CheckId::I8, title, Verdict::Pass, format!("writes succeeded on {}", counted(record.members.len(), "member")))
    } else {
        Check::new(CheckId::I8, title, Verdict::Fail, format!("no write succeeded on {}", dead.join(", ")))
    }
}

/// While the fault is active, members without a quorum must not acknowledge writes or answer linearizable reads. The drill may
/// name more members that must not acknowledge writes. Requests that were already in flight when the fault began may still
/// complete shortly after. `None`: this does not apply to any member.
pub(crate) fn i9_no_acks(record: &Record, step: &StepRecord) -> Option<Check> {
    let nodes: Vec<NodeName> = record.members.iter().map(|member| member.node.clone()).collect();
    let no_quorum = without_quorum(&step.script, &nodes);
    let mut concerned = no_quorum.clone();
    match record.drill.expect.no_acks.filter(|_| step == record.first_step()) {
        Some(NoAcks::Anywhere) => concerned.extend(0..nodes.len()),
        Some(NoAcks::Targets) => concerned.extend(record.target_members()),
        None if concerned.is_empty() => return None,
        None => (),
    }
    let Gap { from, to } = step.active();
    let writes: Vec<&Op> = record.ops.iter().filter(|op| op.is_write() && concerned.contains(&op.member)).collect();
    let tried = writes.iter().filter(|op| op.inv > from && op.inv < to).count();
    // A response may have been in flight when the fault began, but not for longer than a slow write takes. Do not count the time
    // when ktcw-vm itself was paused.
    let in_flight = Duration::from_millis(200).max(record.baseline.p99 * 3);
    let late = |op: &Op| {
        let waited = overlap(Gap { from, to: op.ret }, &record.host.stalls);
        op.ret.since(from).saturating_sub(waited) > in_flight
    };
    let wrong = |op: &&Op| op.acked() && op.ret < to && (op.inv > from || late(op));
    let describe = |what: &str, op: &Op| format!("{} {what} at {}", record.member_name(op.member), op.ret);
    let mut acked: Vec<String> = writes
        .iter()
        .copied()
        .filter(wrong)
        .map(|op| describe(&format!("acknowledged write {}", op.value.unwrap_or(0)), op))
        .collect();
    let reads = || record.ops.iter().filter(|op| op.kind == OpKind::Read && no_quorum.contains(&op.member));
    acked.extend(reads().filter(wrong).map(|op| describe(&format!("answered a linearizable read of {}", op.key), op)));
    let asked = reads().filter(|op| op.inv > from && op.inv < to).count();
    let title = if no_quorum.len() == nodes.len() {
        "no write may be acknowledged without a majority"
    } else if no_quorum.is_empty() {
        "no write is acknowledged by a member that the fault disables"
    } else {
        "no write is acknowledged by a member that cannot reach a majority"
    };
    let none = if no_quorum.is_empty() {
        format!("none of {tried} writes was acknowledged")
    } else {
        format!("none of {tried} writes and {asked} linearizable reads succeeded")
    };
    Some(match (acked.is_empty(), tried) {
        (false, _) => Check::new(CheckId::I9, title, Verdict::Fail, examples(&acked)),
        (true, 0) => Check::new(CheckId::I9, title, Verdict::Unknown, "no writes were sent"),
        (true, _) => Check::new(CheckId::I9, title, Verdict::Pass, none),
    })
}

pub(crate) fn i10_watches(record: &Record) -> Check {
    let title = "watches must deliver every change once and in order";
    // Watches continue for a while after the log was read. Compare only changes up to the revision at which it was read.
    let newest = record.after.log.iter().map(|change| change.revision).max().unwrap_or(0);
    let read = match &record.after.log_source {
        // Then only the order of the delivered changes can be checked.
        LogSource::Missing(_) => 0,
        _ if record.after.log_revision > 0 => record.after.log_revision,
        _ => newest,
    };
    let log: BTreeMap<i64, &Change> =
        record.after.log.iter().filter(|change| change.revision <= read).map(|change| (change.revision, change)).collect();
    let last = log.keys().next_back().copied().unwrap_or(0);
    let script = &record.first_step().script;
    let compacts = [&script.repair, &script.tidy].iter().any(|acts| acts.contains(&Act::FreeSpace));
    let mut wrong = Vec::new();
    // A member without a watch proves nothing.
    let mut behind: Vec<String> = (0..record.members.len())
        .filter(|member| !record.watches.iter().any(|watch| watch.member == *member))
        .map(|member| format!("{}: there was no watch", record.member_name(member)))
        .collect();
    if record.members.is_empty() {
        behind.push("there were no members to watch".to_owned());
    }
    for watch in &record.watches {
        let name = record.member_name(watch.member);
        if let Some([a, b]) = watch.changes.windows(2).find(|pair| matches!(pair, [a, b] if a.revision >= b.revision)) {
            wrong.push(format!("{name}: revision {} was delivered after {}", b.revision, a.revision));
        }
        let mut known = watch.changes.iter().filter(|change| change.revision <= read);
        if let Some(unknown_change) = known.find(|change| log.get(&change.revision) != Some(change)) {
            wrong.push(format!(
                "{name}: delivered {} = {} at revision {}, but etcd does not have this change",
                unknown_change.key, unknown_change.value, unknown_change.revision
            ));
        }
        let seen: BTreeSet<i64> = watch.changes.iter().map(|change| change.revision).collect();
        let to = seen.iter().next_back().copied().unwrap_or(0);
        let missing =
            log.range(watch.from..=to.max(watch.from)).find(|(revision, _)| **revision <= to && !seen.contains(*revision));
        if let Some((revision, _)) = missing {
            wrong.push(format!("{name}: revision {revision} was not delivered"));
        }
        if to < last {
            let why = watch.broken.clone().unwrap_or_else(|| format!("the watch got only to revision {to} of {last}"));
            // Repairing a full database compacts it, which ends watches that are behind. Their changes up to there are still
            // checked.
            if !(compacts && watch.broken.is_some()) {
                behind.push(format!("{name}: {why}"));
            }
        }
    }
    let delivered: usize = record.watches.iter().map(|watch| watch.changes.len()).sum();
    let check = match (wrong.is_empty(), behind.is_empty()) {
        (false, _) => Check::new(CheckId::I10, title, Verdict::Fail, examples(&wrong)),
        (true, false) => Check::new(CheckId::I10, title, Verdict::Unknown, examples(&behind)),
        (true, true) => {
            let shown = format!("{delivered} changes delivered to {}", counted(record.watches.len(), "watcher"));
            Check::new(CheckId::I10, title, Verdict::Pass, shown)
        }
    };
    with_log(record, check)
}

/// On nodes that the fault did not touch, no process or pod may restart, disappear or be added. `None`: there is nothing to
/// check.
pub(crate) fn i11_bystanders(record: &Record) -> Option<Check> {
    let title = "processes and pods on unaffected nodes must keep running";
    let touched = record.touched();
    let mut wrong = Vec::new();
    let mut unknown = Vec::new();
    let mut seen = Vec::new();

    let mut members = 0;
    for (i, member) in record.members.iter().enumerate().filter(|(_, member)| !touched.contains(&member.node)) {
        let at = |all: &[Option<String>]| all.get(i).cloned().flatten();
        match (at(&record.incarnations), at(&record.after.incarnations)) {
            (Some(before), Some(after)) if before == after => members += 1,
            (Some(_), Some(_)) => wrong.push(format!("etcd on {} was restarted", member.node)),
            _ => unknown.push(format!("it is unknown whether etcd on {} was restarted", member.node)),
        }
    }
    if members > 0 {
        seen.push(format!("{members} etcd members"));
    }
    match (&record.processes, &record.after.processes) {
        (Err(error), _) | (_, Err(error)) => unknown.push(error.clone()),
        (Ok(before), Ok(after)) => {
            let bystanders: Vec<_> = before.iter().filter(|process| !touched.contains(&process.node)).collect();
            for process in &bystanders {
                let now = after.iter().find(|now| now.node == process.node && now.name == process.name);
                if now.is_none_or(|now| now.incarnation != process.incarnation) {
                    wrong.push(format!("{} on {} was restarted", process.name, process.node));
                }
            }
            if !bystanders.is_empty() {
                seen.push(format!("{} other processes", bystanders.len()));
            }
        }
    }
    // An application may replace its pods anywhere, and has a check of its own.
    if let Some(kube) = record.kube.as_ref().filter(|_| record.application.is_none()) {
        let affected: BTreeSet<String> = touched.iter().map(|node| node.to_string()).collect();
        match (&kube.pods_before, &kube.pods_after) {
            (Some(Ok(before)), Some(Ok(after))) => {
                let elsewhere =
                    |pods: &[ObservedPod]| pods.iter().filter(|pod| !affected.contains(&pod.node)).cloned().collect::<Vec<_>>();
                let (unhealthy, healthy): (Vec<_>, Vec<_>) = elsewhere(before).into_iter().partition(|pod| pod.ailing);
                wrong.extend(changed_pods(&healthy, after));
                // A pod that was already being deleted may have been replaced by one with the same name.
                let known =
                    |pod: &ObservedPod| before.iter().any(|old| old.uid == pod.uid || (old.ailing && old.name == pod.name));
                wrong.extend(elsewhere(after).iter().filter(|pod| !known(pod)).map(|new| format!("pod {} is new", new.name)));
                // Workers always run some pods, so an empty list means that listing them did not work.
                if before.is_empty() && !record.before.workers.is_empty() {
                    unknown.push("no pods were found before the fault".to_owned());
                }
                // If all nodes were affected, there are no pods to check here.
                if !healthy.is_empty() {
                    seen.push(format!("{}{}", counted(healthy.len(), "pod"), unchecked_pods_suffix(&unhealthy)));
                }
            }
            (Some(Err(error)), _) | (_, Some(Err(error))) => unknown.push(error.clone()),
            _ => unknown.push("the pods were not checked".to_owned()),
        }
    }
    match (wrong.is_empty(), unknown.is_empty()) {
        (false, _) => Some(Check::new(CheckId::I11, title, Verdict::Fail, examples(&wrong))),
        (true, false) => Some(Check::new(CheckId::I11, title, Verdict::Unknown, examples(&unknown))),
        (true, true) if seen.is_empty() => None,
        (true, true) => Some(Check::new(CheckId::I11, title, Verdict::Pass, seen.join(", "))),
    }
}

/// Suffix for a message that lists the pods that were not checked; empty if there are none.
pub(crate) fn unchecked_pods_suffix(unhealthy: &[ObservedPod]) -> String {
    let names: Vec<&str> = unhealthy.iter().map(|pod| pod.name.as_str()).collect();
    if names.is_empty() {
        String::new()
    } else {
        format!(", not counting pods that were unhealthy before the fault: {}", examples(&names))
    }
}

/// Lists pods that are gone or were restarted.
pub(crate) fn changed_pods(before: &[ObservedPod], after: &[ObservedPod]) -> Vec<String> {
    let changed = |pod: &ObservedPod| match after.iter().find(|now| now.uid == pod.uid) {
        None => Some(format!("pod {} is gone", pod.name)),
        Some(now) if now.restarts > pod.restarts => {
            Some(format!("pod {} restarted {} times", pod.name, now.restarts - pod.restarts))
        }
        Some(_) => None,
    };
    before.iter().filter_map(changed).collect()
}
