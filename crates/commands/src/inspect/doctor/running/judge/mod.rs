//! Judges the facts about a running cluster, and asks nothing itself.

use crate::inspect::doctor::running::facts::{Facts, Line, NodeFacts};
use ktcw_engine::cluster::preconditions;
use ktcw_engine::cluster::preconditions::{ClusterState, Command, Condition};
use ktcw_engine::error::OpError;
use ktcw_engine::observe::node_memory;
use ktcw_engine::records::lab::Refused;
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::records::snapshot::State;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_health::thresholds;
use ktcw_health::thresholds::{ETCD_QUOTA_PERCENT, HOST_MEMORY_PERCENT, NODE_DISK_PERCENT, Severity, percent};
use ktcw_model::plan::Plan;
use ktcw_model::plan::VOLUMES_DIR;
use ktcw_model::plural::counted;
use ktcw_model::spec::{NodeName, failure_tolerance};
use ktcw_model::step::{ClusterStep, NamedStep, NodeStep, StepId};
use ktcw_state::journal::Entry;
use std::collections::BTreeSet;

const SOON_DAYS: i64 = 30;

/// Mount point of etcd's disk.
const ETCD_DISK: &str = "/var/lib/etcd";

pub fn judge(plan: &Plan, facts: &Facts) -> Result<Vec<Line>, OpError> {
    let typed = |rest: &str| format!("ktcw-vm {rest} -c {}", plan.cluster);
    // These commands pass all later arguments on, so `-c` must come first.
    let inside = |rest: &str| format!("ktcw-vm -c {} {rest}", plan.cluster);
    let line = |what, node: Option<&NodeName>, state, text: String, next: String| Line {
        what,
        node: node.cloned(),
        state,
        message: text,
        next: (state != Severity::Pass).then_some(next),
    };
    let grade = Severity::of;
    // If `start` would be refused, suggest the command that the refusal suggests.
    let (history, cluster) = (&facts.history, plan.cluster.as_str());
    let refused = ClusterState::recorded(&plan.spec, history, &facts.labs)
        .and_then(|state| preconditions::allowed(Command::Start, &state, cluster))
        .err();
    let next_command = refused.and_then(|refused| refused.hint).unwrap_or_else(|| typed("start"));
    let mut lines = Vec::new();
    // First, because these may explain why VMs do not answer.
    if let Some(route_conflict) = &facts.route_conflict {
        lines.push(line("route", None, Severity::Fail, route_conflict.message.clone(), route_conflict.hint.clone()));
    }
    for blocked in &facts.blocked {
        lines.push(line("firewall", None, grade(true, blocked.is_fatal), blocked.message.clone(), blocked.hint.clone()));
    }
    for node in &plan.nodes {
        let silent = NodeFacts { silent: Some("not checked".to_owned()), ..NodeFacts::default() };
        let seen = facts.nodes.get(&node.name).unwrap_or(&silent);
        let name = Some(&node.name);
        if let Some(why) = &seen.silent {
            lines.push(line("answer", name, Severity::Fail, why.clone(), next_command.clone()));
            continue;
        }
        match &seen.system.clock {
            None => lines.push(line(
                "clock",
                name,
                Severity::Fail,
                "could not read the clock".to_owned(),
                inside(&format!("ssh {} -- date", node.name)),
            )),
            Some(offset) => {
                let ahead = offset.ahead_s;
                let text = format!("{:.2} s {} the host's clock", ahead.abs(), if ahead < 0.0 { "behind" } else { "ahead of" });
                lines.push(line("clock", name, thresholds::clock(offset, plan.resolved.dilation), text, typed("up")));
            }
        }
        lines.push(match seen.system.memory {
            Some(memory) => {
                let text = format!("{memory}, {} MiB of compressed swap", memory.swap_mib);
                line("memory", name, memory.severity(), text, node_memory::resize_command(plan, node))
            }
            None => {
                let next = inside(&format!("ssh {} -- free", node.name));
                line("memory", name, Severity::Fail, "could not read /proc/meminfo".to_owned(), next)
            }
        });
        if seen.system.disks.is_empty() {
            lines.push(line(
                "disk",
                name,
                Severity::Fail,
                "could not read the disks".to_owned(),
                inside(&format!("ssh {} -- df", node.name)),
            ));
        }
        for (at, all, used) in &seen.system.disks {
            let full = percent(*used, *all);
            let text = format!("{at}: {full} % of {} MiB used", all >> 20);
            let store = seen.etcd.as_ref().and_then(|etcd| etcd.as_ref().ok()).map_or(0, |(size, _)| *size);
            let next = match at.as_str() {
                ETCD_DISK => {
                    let look = inside(&format!("ssh {} -- du -ah {ETCD_DISK}", node.name));
                    // Compaction is automatic, but does not shrink the file.
                    let defrag = format!("{look}; {}", inside("etcdctl defrag --cluster"));
                    if store > used / 2 { defrag } else { look }
                }
                VOLUMES_DIR => inside("up --volume-disk GIB"),
                _ => inside(&format!("ssh {} -- journalctl --vacuum-size=100M", node.name)),
            };
            lines.push(line("disk", name, NODE_DISK_PERCENT.judge_share(*used, *all), text, next));
        }
        match &seen.etcd {
            None => {}
            Some(Err(why)) => {
                lines.push(line(
                    "etcd",
                    name,
                    Severity::Fail,
                    format!("no status: {why}"),
                    typed(&format!("logs {} etcd", node.name)),
                ));
            }
            Some(Ok((size, _))) => {
                let quota = u64::from(plan.etcd_quota_mib()) << 20;
                let full = percent(*size, quota);
                let text = format!("{} of {} MiB used: {full} %", size >> 20, quota >> 20);
                lines.push(line(
                    "etcd quota",
                    name,
                    ETCD_QUOTA_PERCENT.judge_share(*size, quota),
                    text,
                    inside("etcdctl defrag --cluster"),
                ));
            }
        }
        if !seen.system.generation_id {
            let text = "the kernel has no VM generation ID, so after a restore its random numbers are reseeded late, over SSH"
                .to_owned();
            let next =
                format!("{}, then {}; if that does not help, use a kernel with CONFIG_VMGENID", typed("stop"), typed("start"));
            lines.push(line("random", name, Severity::Warn, text, next));
        }
        match &seen.others {
            None => lines.push(line(
                "certificates",
                name,
                Severity::Fail,
                "could not compare the files on the node".to_owned(),
                typed("certs check"),
            )),
            Some(others) if others.is_empty() => {}
            Some(others) => {
                let text = format!("{} differ from the cluster directory", others.iter().cloned().collect::<Vec<_>>().join(", "));
                lines.push(line("certificates", name, Severity::Warn, text, typed("certs renew")));
            }
        }
    }
    // Every member reports the alarms of all. Without any answer they are unknown.
    let answered = facts.nodes.values().filter_map(|node| node.etcd.as_ref()?.as_ref().ok());
    let answers: BTreeSet<&str> = answered.map(|(_, alarms)| alarms.as_str()).collect();
    let raised: Vec<&str> = answers.iter().copied().filter(|alarms| !alarms.is_empty()).collect();
    let text = match (answers.is_empty(), raised.is_empty()) {
        (true, _) => "unknown: no etcd member answered".to_owned(),
        (_, true) => "none raised".to_owned(),
        _ => raised.join(" "),
    };
    let next = inside("etcdctl alarm list");
    lines.push(line("alarms", None, grade(answers.is_empty(), !raised.is_empty()), text, next));
    lines.push(match facts.certs.iter().min_by_key(|row| row.days_left) {
        None => line(
            "certificates",
            None,
            Severity::Fail,
            "no readable certificate in the cluster directory".to_owned(),
            typed("certs list"),
        ),
        Some(first) => {
            let text = format!("the first to expire is {}, in {} days", first.id, first.days_left);
            let next = typed(&format!("certs renew --within {SOON_DAYS}"));
            line("certificates", None, grade(first.days_left < SOON_DAYS, first.days_left < 1), text, next)
        }
    });
    let members = plan.controllers().count();
    let moving = plan.spec.membership.is_changing();
    let text = match (moving, members % 2) {
        (true, _) => "a node is being added or removed".to_owned(),
        (_, 0) => format!("{}, the same as {}", tolerated(members), counted(members - 1, "member")),
        _ => tolerated(members),
    };
    let next = if moving { typed("up") } else { typed("node add --role etcd") };
    lines.push(line("members", None, grade(moving || members.is_multiple_of(2), false), text, next));
    let faults = ktcw_fault::journal::open(&facts.history).map_err(OpError::failed)?;
    let text = match faults.first() {
        None => "none active".to_owned(),
        Some(fault) if fault.until.is_some() => format!("injected: {fault}"),
        Some(fault) => format!("the fault of {fault} is active"),
    };
    lines.push(line("faults", None, grade(false, !faults.is_empty()), text, typed("fault repair")));
    lines.push(match facts.labs.blocking_lab() {
        None => line("lab", None, Severity::Pass, "none is open".to_owned(), String::new()),
        Some(why) => {
            let held = if matches!(why, Refused::Open(_)) { ": its faults are active until they are repaired" } else { "" };
            line("lab", None, Severity::Warn, format!("{why}{held}"), why.hint(plan.cluster.as_str()))
        }
    });
    lines.push(interrupted_work(facts, plan.cluster.as_str(), &line));
    let bytes: u64 = facts.snapshots.iter().map(|record| record.bytes).sum();
    let free = facts.pool.as_ref().and_then(|pool| pool.available).map(|bytes| bytes >> 20).or(facts.free_disk_mib);
    let halves = facts.snapshots.iter().any(|record| record.state != State::Complete);
    let text = format!("{} take {} MiB{}", facts.snapshots.len(), bytes >> 20, if halves { ", some are incomplete" } else { "" });
    let large = free.is_some_and(|free| bytes >> 20 > free);
    lines.push(line("snapshots", None, grade(halves || large, false), text, typed("snapshot list")));
    let (free_memory, memory) = (facts.host.free_memory_mib, facts.host.memory_mib);
    let text = format!("{free_memory} MiB free of {memory}");
    let severity = HOST_MEMORY_PERCENT.judge_share(memory.saturating_sub(free_memory), memory);
    lines.push(line("host memory", None, severity, text, "stop other programs, or use fewer VMs".to_owned()));
    // Disks grow up to their capacity, so not all free space stays free.
    let growth: u64 =
        facts.pool.iter().flat_map(|pool| &pool.volumes).map(|v| v.capacity.saturating_sub(v.allocation) >> 20).sum();
    lines.push(match free {
        None => {
            line("host disk", None, Severity::Warn, "unknown free space".to_owned(), "run df on the host of the VMs".to_owned())
        }
        Some(free) => {
            let text = format!("{free} MiB free; the VMs' disks may grow by {growth} MiB");
            line(
                "host disk",
                None,
                grade(free < 4096, free < 1024),
                text,
                "ktcw-vm image prune; ktcw-vm snapshot delete".to_owned(),
            )
        }
    });
    Ok(lines)
}

/// Creates a finding from subject, node, severity, message and next command.
type MakeLine = dyn Fn(&'static str, Option<&NodeName>, Severity, String, String) -> Line;

/// `3 etcd members tolerate 1 failure`
fn tolerated(members: usize) -> String {
    let verb = if members == 1 { "tolerates" } else { "tolerate" };
    let failures = match failure_tolerance(members) {
        0 => "no failure".to_owned(),
        some => counted(some, "failure"),
    };
    format!("{} {verb} {failures}", counted(members, "etcd member"))
}

/// Operations that were interrupted and not finished yet.
fn interrupted_work(facts: &Facts, cluster: &str, line: &MakeLine) -> Line {
    if let Some(open) = open_restore(&facts.history) {
        let next = preconditions::command_to_finish(&open, &facts.labs, cluster);
        return line("interrupted", None, Severity::Fail, open.to_string(), next);
    }
    if Upgrade::unfinished(&facts.history).is_some() {
        let next = preconditions::unfinished_upgrade_hint(cluster);
        return line("interrupted", None, Severity::Warn, Condition::UnfinishedUpgrade.message(cluster), next);
    }
    if preconditions::is_interrupted_fork(&facts.history) {
        let fork = Condition::InterruptedFork;
        return line(
            "interrupted",
            None,
            Severity::Fail,
            fork.message(cluster),
            fork.solution(Command::Start, cluster).unwrap_or_default(),
        );
    }
    let of_lab = facts.labs.open.as_ref().map(|open| open.lab.step());
    let open: Vec<&StepId> = facts
        .history
        .pending()
        .into_iter()
        .filter_map(|record| match &record.entry {
            // Older versions did not close the step of a finished lab.
            Entry::Step { step: step @ StepId::Named(NamedStep::Lab, _), .. } if of_lab.as_ref() != Some(step) => None,
            Entry::Step { step, .. } => Some(step),
            _ => None,
        })
        .collect();
    match open.as_slice() {
        [] => line("interrupted", None, Severity::Pass, "nothing".to_owned(), String::new()),
        [first, rest @ ..] => {
            let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
            line(
                "interrupted",
                None,
                Severity::Warn,
                format!("{first}{more}"),
                format!("ktcw-vm {} -c {cluster}", finished_by(first)),
            )
        }
    }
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
