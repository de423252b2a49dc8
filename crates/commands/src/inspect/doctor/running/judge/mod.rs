//! Judges the facts about a running cluster, and asks nothing itself.

use crate::inspect::doctor::running::facts::{EtcdFacts, Facts, Line, NodeFacts};
use ktcw_adapters::etcd::state::EtcdState;
use ktcw_engine::cluster::preconditions;
use ktcw_engine::cluster::preconditions::{ClusterState, Command, Condition};
use ktcw_engine::error::OpError;
use ktcw_engine::observe::observer::DiskUsage;
use ktcw_engine::observe::{node_memory, quorum};
use ktcw_engine::records::lab::Refused;
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::records::snapshot::State;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_health::thresholds;
use ktcw_health::thresholds::{ETCD_QUOTA_PERCENT, HOST_MEMORY_PERCENT, NODE_DISK_PERCENT, Severity, percent};
use ktcw_model::plan::{NodePlan, Plan, VOLUMES_DIR};
use ktcw_model::plural::counted;
use ktcw_model::spec::{NodeName, failure_tolerance};
use ktcw_model::step::{ClusterStep, NamedStep, NodeStep, StepId};
use ktcw_state::journal::Entry;
use std::collections::BTreeSet;

/// A certificate that expires within this many days gets a warning.
const SOON_DAYS: i64 = 30;
/// Less free space than this on the host is a warning.
const LOW_DISK_MIB: u64 = 4096;
/// Less free space than this on the host is a failure.
const FULL_DISK_MIB: u64 = 1024;

/// The mount point of etcd's disk.
const ETCD_DISK: &str = "/var/lib/etcd";

pub(crate) fn judge(plan: &Plan, facts: &Facts) -> Result<Vec<Line>, OpError> {
    // These come first, because these may explain why VMs do not answer.
    let mut lines = network(facts);
    for node in &plan.nodes {
        lines.extend(node_lines(plan, facts, node).into_iter().map(|line| Line { node: Some(node.name.clone()), ..line }));
    }
    lines.extend([
        alarms(plan, facts),
        certificate_expiry(plan, facts),
        members(plan, &facts.etcd),
        active_faults(plan, facts)?,
        open_lab(plan, facts),
        interrupted_work(facts, plan.cluster.as_str()),
        snapshots(plan, facts),
        host_memory(facts),
        host_disk(plan, facts),
    ]);
    Ok(lines)
}

/// A finding without a node. It suggests `next` only if it does not pass.
fn line(what: &'static str, state: Severity, message: String, next: String) -> Line {
    Line { what, node: None, state, message, next: (state != Severity::Pass).then_some(next) }
}

fn command(plan: &Plan, arguments: &str) -> String {
    format!("ktcw-vm {arguments} -c {}", plan.cluster)
}

/// Like `command`, for commands that pass all later arguments on, so that `-c` must come first.
fn command_with_cluster_first(plan: &Plan, arguments: &str) -> String {
    format!("ktcw-vm -c {} {arguments}", plan.cluster)
}

fn ssh_command(plan: &Plan, node: &NodeName, remote: &str) -> String {
    command_with_cluster_first(plan, &format!("ssh {node} -- {remote}"))
}

fn defrag_command(plan: &Plan) -> String {
    command_with_cluster_first(plan, "etcdctl defrag --cluster")
}

/// If `start` would be refused, this is the command that the refusal suggests.
fn start_command(plan: &Plan, facts: &Facts) -> String {
    let refused = ClusterState::recorded(&plan.spec, &facts.history, &facts.labs)
        .and_then(|state| preconditions::allowed(Command::Start, &state, plan.cluster.as_str()))
        .err();
    refused.and_then(|refused| refused.hint).unwrap_or_else(|| command(plan, "start"))
}

fn network(facts: &Facts) -> Vec<Line> {
    let mut lines = Vec::new();
    if let Some(conflict) = &facts.route_conflict {
        lines.push(line("route", Severity::Fail, conflict.message.clone(), conflict.hint.clone()));
    }
    for blocked in &facts.blocked {
        let severity = if blocked.is_fatal { Severity::Fail } else { Severity::Warn };
        lines.push(line("firewall", severity, blocked.message.clone(), blocked.hint.clone()));
    }
    lines
}

fn node_lines(plan: &Plan, facts: &Facts, node: &NodePlan) -> Vec<Line> {
    let no_answer = |why: &str| vec![line("answer", Severity::Fail, why.to_owned(), start_command(plan, facts))];
    let Some(seen) = facts.nodes.get(&node.name) else { return no_answer("not checked") };
    if let Some(why) = &seen.silent {
        return no_answer(why);
    }
    let mut lines = vec![clock(plan, &node.name, seen), memory(plan, node, seen)];
    lines.extend(disks(plan, &node.name, seen));
    lines.extend(etcd_quota(plan, &node.name, seen));
    lines.extend((!seen.system.generation_id).then(|| missing_generation_id(plan)));
    lines.extend(installed_certificates(plan, seen));
    lines
}

fn clock(plan: &Plan, node: &NodeName, seen: &NodeFacts) -> Line {
    let Some(offset) = &seen.system.clock else {
        return line("clock", Severity::Fail, "could not read the clock".to_owned(), ssh_command(plan, node, "date"));
    };
    let ahead = offset.ahead_s;
    let text = format!("{:.2} s {} the host's clock", ahead.abs(), if ahead < 0.0 { "behind" } else { "ahead of" });
    line("clock", thresholds::clock(offset, plan.resolved.dilation), text, command(plan, "up"))
}

fn memory(plan: &Plan, node: &NodePlan, seen: &NodeFacts) -> Line {
    let Some(memory) = seen.system.memory else {
        return line("memory", Severity::Fail, "could not read /proc/meminfo".to_owned(), ssh_command(plan, &node.name, "free"));
    };
    let text = format!("{memory}, {} MiB of compressed swap", memory.swap_mib);
    line("memory", memory.severity(), text, node_memory::resize_command(plan, node))
}

fn disks(plan: &Plan, node: &NodeName, seen: &NodeFacts) -> Vec<Line> {
    if seen.system.disks.is_empty() {
        return vec![line("disk", Severity::Fail, "could not read the disks".to_owned(), ssh_command(plan, node, "df"))];
    }
    let database_bytes = seen.etcd.as_ref().and_then(|etcd| etcd.as_ref().ok()).map_or(0, |etcd| etcd.database_bytes);
    let lines = seen.system.disks.iter().map(|DiskUsage { mount, total_bytes: total, used_bytes: used }| {
        let text = format!("{mount}: {} % of {} MiB used", percent(*used, *total), total >> 20);
        let next = match mount.as_str() {
            ETCD_DISK => {
                let look = ssh_command(plan, node, &format!("du -ah {ETCD_DISK}"));
                // Compaction is automatic, but does not shrink the file.
                if database_bytes > used / 2 { format!("{look}; {}", defrag_command(plan)) } else { look }
            }
            VOLUMES_DIR => command_with_cluster_first(plan, "up --volume-disk GIB"),
            _ => ssh_command(plan, node, "journalctl --vacuum-size=100M"),
        };
        line("disk", NODE_DISK_PERCENT.judge_share(*used, *total), text, next)
    });
    lines.collect()
}

/// Returns `None` if the node has no etcd member.
fn etcd_quota(plan: &Plan, node: &NodeName, seen: &NodeFacts) -> Option<Line> {
    Some(match seen.etcd.as_ref()? {
        Err(why) => line("etcd", Severity::Fail, format!("no status: {why}"), command(plan, &format!("logs {node} etcd"))),
        Ok(EtcdFacts { database_bytes: size, .. }) => {
            let quota = u64::from(plan.etcd_quota_mib()) << 20;
            let text = format!("{} of {} MiB used: {} %", size >> 20, quota >> 20, percent(*size, quota));
            line("etcd quota", ETCD_QUOTA_PERCENT.judge_share(*size, quota), text, defrag_command(plan))
        }
    })
}

fn missing_generation_id(plan: &Plan) -> Line {
    let text = "the kernel has no VM generation ID, so after a restore its random numbers are reseeded late, over SSH";
    let stop = command(plan, "stop");
    let start = command(plan, "start");
    let next = format!("{stop}, then {start}; if that does not help, use a kernel with CONFIG_VMGENID");
    line("random", Severity::Warn, text.to_owned(), next)
}

/// Returns `None` if the node has the same certificates as the cluster directory.
fn installed_certificates(plan: &Plan, seen: &NodeFacts) -> Option<Line> {
    let Some(differing) = &seen.differing_certificates else {
        let text = "could not compare the files on the node".to_owned();
        return Some(line("certificates", Severity::Fail, text, command(plan, "certs check")));
    };
    let text = format!("{} differ from the cluster directory", differing.iter().cloned().collect::<Vec<_>>().join(", "));
    (!differing.is_empty()).then(|| line("certificates", Severity::Warn, text, command(plan, "certs renew")))
}

/// Every member reports the alarms of all. Without any answer they are unknown.
fn alarms(plan: &Plan, facts: &Facts) -> Line {
    let answered = facts.nodes.values().filter_map(|node| node.etcd.as_ref()?.as_ref().ok());
    let answers: BTreeSet<&str> = answered.map(|etcd| etcd.alarms.as_str()).collect();
    let raised: Vec<&str> = answers.iter().copied().filter(|alarms| !alarms.is_empty()).collect();
    let next = command_with_cluster_first(plan, "etcdctl alarm list");
    if answers.is_empty() {
        line("alarms", Severity::Warn, "unknown: no etcd member answered".to_owned(), next)
    } else if raised.is_empty() {
        line("alarms", Severity::Pass, "none raised".to_owned(), next)
    } else {
        line("alarms", Severity::Fail, raised.join(" "), next)
    }
}

fn certificate_expiry(plan: &Plan, facts: &Facts) -> Line {
    let Some(first) = facts.certs.iter().min_by_key(|row| row.days_left) else {
        let text = "no readable certificate in the cluster directory".to_owned();
        return line("certificates", Severity::Fail, text, command(plan, "certs list"));
    };
    let text = format!("the first to expire is {}, in {} days", first.id, first.days_left);
    let next = command(plan, &format!("certs renew --within {SOON_DAYS}"));
    let severity = Severity::warn_if(first.days_left < SOON_DAYS).max(Severity::fail_if(first.days_left < 1));
    line("certificates", severity, text, next)
}

/// Promises a tolerance only for the voters that etcd lists, and only if all of them work.
fn members(plan: &Plan, etcd: &EtcdState) -> Line {
    let problems = etcd.problems();
    if let Some(first) = problems.first() {
        let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
        return line("members", Severity::Fail, texts.join("; "), quorum::next_command(plan, etcd, first));
    }
    if plan.spec.membership.is_changing() {
        return line("members", Severity::Warn, "a node is being added or removed".to_owned(), command(plan, "up"));
    }
    let Ok(ours) = etcd.ours() else {
        return line("members", Severity::Fail, "unknown: no etcd member answered".to_owned(), command(plan, "verify"));
    };
    let working = ours.working().count();
    let voters = ours.voter_count();
    if working == voters {
        return member_count(plan, voters);
    }
    let (severity, consequence) = match ours.tolerated_failures() {
        None => (Severity::Fail, "etcd has no quorum".to_owned()),
        Some(0) => (Severity::Warn, "the next failure stops etcd".to_owned()),
        Some(more) => (Severity::Warn, format!("{more} more may fail")),
    };
    line("members", severity, format!("only {working} of etcd's {voters} voters work, so {consequence}"), command(plan, "verify"))
}

/// An even number of members gets a warning, because it tolerates no more failures than the odd number below it.
fn member_count(plan: &Plan, members: usize) -> Line {
    let is_even = members.is_multiple_of(2);
    let text = if is_even {
        format!("{}, the same as {}", tolerated(members), counted(members - 1, "member"))
    } else {
        tolerated(members)
    };
    line("members", Severity::warn_if(is_even), text, command(plan, "node add --role etcd"))
}

fn active_faults(plan: &Plan, facts: &Facts) -> Result<Line, OpError> {
    let faults = ktcw_fault::journal::open(&facts.history).map_err(OpError::failed)?;
    let text = match faults.first() {
        None => "none active".to_owned(),
        Some(fault) if fault.until.is_some() => format!("injected: {fault}"),
        Some(fault) => format!("the fault of {fault} is active"),
    };
    Ok(line("faults", Severity::fail_if(!faults.is_empty()), text, command(plan, "fault repair")))
}

fn open_lab(plan: &Plan, facts: &Facts) -> Line {
    let Some(why) = facts.labs.blocking_lab() else {
        return line("lab", Severity::Pass, "none is open".to_owned(), String::new());
    };
    let held = if matches!(why, Refused::Open(_)) { ": its faults are active until they are repaired" } else { "" };
    line("lab", Severity::Warn, format!("{why}{held}"), why.hint(plan.cluster.as_str()))
}

fn snapshots(plan: &Plan, facts: &Facts) -> Line {
    let mib = facts.snapshots.iter().map(|record| record.bytes).sum::<u64>() >> 20;
    let has_incomplete = facts.snapshots.iter().any(|record| record.state != State::Complete);
    let text = format!("{} take {mib} MiB{}", facts.snapshots.len(), if has_incomplete { ", some are incomplete" } else { "" });
    let are_large = free_disk_mib(facts).is_some_and(|free| mib > free);
    line("snapshots", Severity::warn_if(has_incomplete || are_large), text, command(plan, "snapshot list"))
}

fn host_memory(facts: &Facts) -> Line {
    let free = facts.host.free_memory_mib;
    let total = facts.host.memory_mib;
    let severity = HOST_MEMORY_PERCENT.judge_share(total.saturating_sub(free), total);
    line("host memory", severity, format!("{free} MiB free of {total}"), "stop other programs, or use fewer VMs".to_owned())
}

fn host_disk(plan: &Plan, facts: &Facts) -> Line {
    let Some(free) = free_disk_mib(facts) else {
        return line("host disk", Severity::Warn, "unknown free space".to_owned(), "run df on the host of the VMs".to_owned());
    };
    // Disks grow up to their capacity, so not all free space stays free.
    let volumes = facts.pool.iter().flat_map(|pool| &pool.volumes);
    let growth: u64 = volumes.map(|volume| volume.capacity.saturating_sub(volume.allocation) >> 20).sum();
    let text = format!("{free} MiB free; the VMs' disks may grow by {growth} MiB");
    let severity = Severity::warn_if(free < LOW_DISK_MIB).max(Severity::fail_if(free < FULL_DISK_MIB));
    line("host disk", severity, text, format!("ktcw-vm image prune; {}", command(plan, "snapshot delete NAME")))
}

fn free_disk_mib(facts: &Facts) -> Option<u64> {
    facts.pool.as_ref().and_then(|pool| pool.available).map(|bytes| bytes >> 20).or(facts.free_disk_mib)
}

/// Returns a text such as `3 etcd members tolerate 1 failure`.
fn tolerated(members: usize) -> String {
    let verb = if members == 1 { "tolerates" } else { "tolerate" };
    let failures = match failure_tolerance(members) {
        0 => "no failure".to_owned(),
        some => counted(some, "failure"),
    };
    format!("{} {verb} {failures}", counted(members, "etcd member"))
}

/// Reports the most serious operation that was interrupted and is not finished yet, with the command that finishes it.
fn interrupted_work(facts: &Facts, cluster: &str) -> Line {
    if let Some(open) = open_restore(&facts.history) {
        let next = preconditions::command_to_finish(&open, &facts.labs, cluster);
        return line("interrupted", Severity::Fail, open.to_string(), next);
    }
    if Upgrade::unfinished(&facts.history).is_some() {
        let next = preconditions::unfinished_upgrade_hint(cluster);
        return line("interrupted", Severity::Warn, Condition::UnfinishedUpgrade.message(cluster), next);
    }
    if preconditions::is_interrupted_fork(&facts.history) {
        let fork = Condition::InterruptedFork;
        return line(
            "interrupted",
            Severity::Fail,
            fork.message(cluster),
            fork.solution(Command::Start, cluster).unwrap_or_default(),
        );
    }
    match open_steps(facts).as_slice() {
        [] => line("interrupted", Severity::Pass, "nothing".to_owned(), String::new()),
        [first, rest @ ..] => {
            let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
            line("interrupted", Severity::Warn, format!("{first}{more}"), format!("ktcw-vm {} -c {cluster}", finished_by(first)))
        }
    }
}

/// The steps that have begun and not ended, according to the journal.
fn open_steps(facts: &Facts) -> Vec<&StepId> {
    let step_of_open_lab = facts.labs.open.as_ref().map(|open| open.step());
    let steps = facts.history.pending().into_iter().filter_map(|record| match &record.entry {
        // `down --keep-golden` closes a lab, but not its step.
        Entry::Step { step: step @ StepId::Named(NamedStep::Lab, _), .. } if step_of_open_lab.as_ref() != Some(step) => None,
        Entry::Step { step, .. } => Some(step),
        _ => None,
    });
    steps.collect()
}

/// The command that finishes an open step.
fn finished_by(step: &StepId) -> &'static str {
    match step {
        StepId::Cluster(ClusterStep::Pause | ClusterStep::Resume | ClusterStep::ResumeAfterSnapshot | ClusterStep::Clocks) => {
            "resume"
        }
        StepId::Cluster(ClusterStep::Import) => "snapshot import FILE",
        StepId::Cluster(ClusterStep::RemoveCluster) => "down",
        StepId::Node(NodeStep::Stop, _) => "start",
        StepId::Named(NamedStep::Lab, _) => "lab reset",
        _ => "up",
    }
}

#[cfg(test)]
mod tests;
