//! Finds the mistakes in a lab file that parsing does not find.

use crate::format::{Lab, LabFault, Needs, RunOn, Solved};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use ktcw_model::plan::certs::certs_stored_on;
use ktcw_model::spec::Role;
use ktcw_model::suggest::nearest;
use std::ops::RangeInclusive;

const MAX_MEMBERS: u16 = 7;
const MAX_WORKERS: u16 = 50;
/// The timeouts that a script may have.
const SCRIPT_SECONDS: RangeInclusive<u16> = 1..=300;

/// All mistakes that parsing does not find, one line each. Items of lists are numbered from 1.
pub(crate) fn problems(lab: &Lab) -> Vec<String> {
    let mut problems = Vec::from_iter(name_problem(&lab.name));
    problems.extend(range_problems(lab));
    problems.extend(empty_text_problems(lab));
    problems.extend(missing_part_problems(lab));
    for (number, step) in (1..).zip(&lab.solution) {
        problems.extend(placeholder_problems(step).into_iter().map(|problem| format!("solution {number}: run: {problem}")));
    }
    problems.extend(hit_problems(lab));
    for (number, check) in (1..).zip(&lab.checks) {
        problems.extend(empty_selection_problem(lab, check.on).map(|problem| format!("check {number}: {problem}")));
    }
    for (number, fault) in (1..).zip(&lab.faults) {
        problems.extend(fault_problems(lab, fault).into_iter().map(|problem| format!("fault {number}: {problem}")));
    }
    problems
}

fn name_problem(name: &str) -> Option<String> {
    let is_valid = name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.len() <= 30
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    (!is_valid).then(|| format!("name: {name:?}; accepted: up to 30 of a-z, 0-9 and '-', beginning with a letter"))
}

/// Finds the numbers that are out of their range.
fn range_problems(lab: &Lab) -> Vec<String> {
    let mut problems = Vec::new();
    problems.extend(out_of_range("minutes", lab.minutes, 1..=240));
    problems.extend(out_of_range("needs.members", lab.needs.members.into(), 1..=MAX_MEMBERS));
    problems.extend(out_of_range("needs.workers", lab.needs.workers.into(), 0..=MAX_WORKERS));
    for (number, fault) in (1..).zip(&lab.faults) {
        problems.extend(out_of_range(&format!("fault {number}: seconds"), fault.seconds, SCRIPT_SECONDS));
    }
    for (number, check) in (1..).zip(&lab.checks) {
        problems.extend(out_of_range(&format!("check {number}: points"), check.points, 1..=100));
        problems.extend(out_of_range(&format!("check {number}: seconds"), check.seconds, SCRIPT_SECONDS));
    }
    problems
}

fn out_of_range(field: &str, value: u16, range: RangeInclusive<u16>) -> Option<String> {
    (!range.contains(&value)).then(|| format!("{field}: {value}; accepted: {} to {}", range.start(), range.end()))
}

/// Finds the texts that are required, but blank.
fn empty_text_problems(lab: &Lab) -> Vec<String> {
    let mut texts = vec![("title".to_owned(), &lab.title), ("story".to_owned(), &lab.story)];
    texts.extend((1..).zip(&lab.hints).map(|(number, hint)| (format!("hint {number}"), hint)));
    texts.extend((1..).zip(&lab.solution).map(|(number, step)| (format!("solution {number}: why"), &step.why)));
    texts.extend((1..).zip(&lab.checks).map(|(number, check)| (format!("check {number}: run"), &check.run)));
    texts.extend((1..).zip(&lab.checks).map(|(number, check)| (format!("check {number}: what"), &check.what)));
    let empty = texts.into_iter().filter(|(_, text)| text.trim().is_empty());
    empty.map(|(field, _)| format!("{field}: must not be empty")).collect()
}

/// A lab needs at least one hint, one fault, one check, and one command in its solution.
fn missing_part_problems(lab: &Lab) -> Vec<String> {
    let mut problems = Vec::new();
    for (list, length) in [("hints", lab.hints.len()), ("fault", lab.faults.len()), ("check", lab.checks.len())] {
        if length == 0 {
            problems.push(format!("{list}: missing; accepted: one or more"));
        }
    }
    if lab.solution.iter().flat_map(|step| &step.run).all(|line| line.trim().is_empty()) {
        problems.push("solution: has no command".to_owned());
    }
    problems
}

/// Checks that labs support the target, and that the smallest allowed cluster has the nodes that get the faults.
fn hit_problems(lab: &Lab) -> Vec<String> {
    if lab.hit == FaultTarget::LoadBalancerHolder
        || lab.hit.needs_pods()
        || matches!(lab.hit, FaultTarget::Node(_) | FaultTarget::AllWorkers)
    {
        return vec![format!("hit: only drills can target {}; use worker", lab.hit.as_str())];
    }
    if lab.hit.is_host() {
        return vec!["hit: only drills can target hosts; use leader, follower or worker".to_owned()];
    }
    let least = min_cluster_size(&lab.hit);
    let target = lab.hit.as_str();
    let mut problems = Vec::new();
    for (field, declared, least, most) in
        [("members", lab.needs.members, least.members, MAX_MEMBERS), ("workers", lab.needs.workers, least.workers, MAX_WORKERS)]
    {
        if declared < least {
            problems.push(format!("needs.{field}: {declared}; accepted with hit = \"{target}\": {least} to {most}"));
        }
    }
    problems
}

/// The smallest cluster on which a rule finds its targets, which a lab's `needs` must reach. Rules for hosts, pods, a named node
/// or all workers just get the smallest cluster of all.
pub(super) fn min_cluster_size(hit: &FaultTarget) -> Needs {
    match hit {
        FaultTarget::Follower | FaultTarget::LeaderAndFollower => Needs { members: 2, workers: 0 },
        FaultTarget::TwoFollowers | FaultTarget::Minority => Needs { members: 3, workers: 0 },
        FaultTarget::Worker | FaultTarget::BusiestWorker | FaultTarget::LoadBalancerHolder => Needs { members: 1, workers: 1 },
        FaultTarget::Leader
        | FaultTarget::Majority
        | FaultTarget::AllMembers
        | FaultTarget::ControllerManagerHolder
        | FaultTarget::SchedulerHolder
        | FaultTarget::VipHolder
        | FaultTarget::Everything
        | FaultTarget::Host
        | FaultTarget::HostOfLeader
        | FaultTarget::HostOfVip
        | FaultTarget::Pods(_)
        | FaultTarget::OnePod(_)
        | FaultTarget::Pod(_)
        | FaultTarget::NodeOf(_)
        | FaultTarget::EachDataNode
        | FaultTarget::AllDataPods
        | FaultTarget::PodTakingWrites
        | FaultTarget::Replicas { .. }
        | FaultTarget::Node(_)
        | FaultTarget::AllWorkers
        | FaultTarget::TwoHosts => Needs { members: 1, workers: 0 },
    }
}

/// Returns a problem if `on` selects no VM on the smallest allowed cluster.
fn empty_selection_problem(lab: &Lab, on: RunOn) -> Option<String> {
    let Needs { members, workers } = lab.needs;
    match on {
        RunOn::Workers if workers == 0 => Some("on: needs.workers is 0; accepted with on = \"workers\": 1 to 50".to_owned()),
        RunOn::Others if controllers_hit(&lab.hit, members) >= members => {
            let target = lab.hit.as_str();
            Some(format!("on: hit = \"{target}\" leaves no others where needs.members is {members}"))
        }
        _ => None,
    }
}

/// How many controllers get the faults at most, in a cluster with this number of `members`.
/// A rule whose count is not known counts as hitting all of them. The result shows whether `on = "others"` has any node left.
pub(super) fn controllers_hit(hit: &FaultTarget, members: u8) -> u8 {
    match hit {
        FaultTarget::Worker | FaultTarget::BusiestWorker | FaultTarget::LoadBalancerHolder => 0,
        FaultTarget::Leader
        | FaultTarget::Follower
        | FaultTarget::ControllerManagerHolder
        | FaultTarget::SchedulerHolder
        | FaultTarget::VipHolder => 1,
        FaultTarget::LeaderAndFollower | FaultTarget::TwoFollowers => 2,
        FaultTarget::Minority => members.saturating_sub(1) / 2,
        FaultTarget::Majority => members.saturating_sub(1) / 2 + 1,
        FaultTarget::AllMembers
        | FaultTarget::Everything
        | FaultTarget::Host
        | FaultTarget::HostOfLeader
        | FaultTarget::HostOfVip
        | FaultTarget::Pods(_)
        | FaultTarget::OnePod(_)
        | FaultTarget::Pod(_)
        | FaultTarget::NodeOf(_)
        | FaultTarget::EachDataNode
        | FaultTarget::AllDataPods
        | FaultTarget::PodTakingWrites
        | FaultTarget::Replicas { .. }
        | FaultTarget::Node(_)
        | FaultTarget::AllWorkers
        | FaultTarget::TwoHosts => members,
    }
}

/// Checks that a fault is exactly one of a script, a drill's fault and an expired certificate, and that it suits the lab's targets.
fn fault_problems(lab: &Lab, step: &LabFault) -> Vec<String> {
    let kinds = [step.run.is_some(), step.drill.is_some(), step.expire.is_some()];
    if kinds.iter().filter(|exists| **exists).count() != 1 {
        return vec!["accepted: one of run, drill and expire".to_owned()];
    }
    if step.run.is_none() && step.on != RunOn::Here {
        return vec!["on: not allowed with drill and expire, which always apply to the targets".to_owned()];
    }
    if let Some(certificate) = &step.expire {
        return certificate_problem(lab, certificate).into_iter().collect();
    }
    match &step.drill {
        Some(fault) if fault.is_for_pods() => {
            vec!["labs do not support the faults and targets for applications".to_owned()]
        }
        Some(fault) if fault.stall_ms() > 0 => vec!["fault.stall_ms: labs cut the power without a stall".to_owned()],
        Some(Fault::StallDisk { .. } | Fault::SlowDisk { .. } | Fault::FailDisk { .. }) if !lab.hit.is_members() => {
            vec!["target: in a lab, this fault needs etcd members".to_owned()]
        }
        Some(fault) => fault.problems(&lab.hit),
        None => empty_selection_problem(lab, step.on).into_iter().collect(),
    }
}

/// Returns a problem if the targets do not have the certificate with this name.
fn certificate_problem(lab: &Lab, name: &str) -> Option<String> {
    let known = certs_stored_on(if lab.hit.is_worker() { Role::Worker } else { Role::Controller });
    let exists = known.iter().any(|known| known == name);
    let target = lab.hit.as_str();
    (!exists).then(|| {
        format!("expire: the targets have no certificate {name:?}; accepted with hit = \"{target}\": {}", known.join(", "))
    })
}

/// The placeholders that solutions may use.
const PLACEHOLDERS: [&str; 11] =
    ["cluster", "vip", "initial_cluster", "hit", "hit_ip", "first", "first_ip", "other", "other_ip", "node", "ip"];

/// Finds misspelled placeholders. Only similar words count, because the shell and awk use braces too.
fn placeholder_problems(step: &Solved) -> Vec<String> {
    let mut problems = Vec::new();
    for text in &step.run {
        let in_braces = text.split('{').skip(1).filter_map(|rest| rest.split_once('}')).map(|(word, _)| word);
        for word in in_braces {
            if matches!(word, "node" | "ip") && step.each.is_none() {
                problems.push(format!("{{{word}}} needs a list of VMs; accepted with each = \"hit\", \"members\", …"));
            } else if !PLACEHOLDERS.contains(&word)
                && let Some(near) = nearest(word, PLACEHOLDERS)
            {
                problems.push(format!("unknown placeholder {{{word}}}; did you mean {{{near}}}?"));
            }
        }
    }
    problems
}
