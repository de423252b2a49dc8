//! Finds the mistakes in a lab file that parsing does not find.

use super::{Lab, LabFault, Needs, RunOn, Solved};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use ktcw_model::plan::certs::certs_stored_on;
use ktcw_model::suggest::nearest;

/// All errors that parsing does not find.
pub(crate) fn problems(lab: &Lab) -> Vec<String> {
    let mut problems = Vec::new();
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let begins = lab.name.starts_with(|c: char| c.is_ascii_lowercase());
    if !begins || lab.name.len() > 30 || !lab.name.chars().all(fits) {
        problems.push(format!("name: {:?}; accepted: up to 30 of a-z, 0-9 and '-', beginning with a letter", lab.name));
    }
    let mut within = |field: String, value: u16, range: std::ops::RangeInclusive<u16>| {
        if !range.contains(&value) {
            problems.push(format!("{field}: {value}; accepted: {} to {}", range.start(), range.end()));
        }
    };
    within("minutes".to_owned(), lab.minutes, 1..=240);
    within("needs.members".to_owned(), lab.needs.members.into(), 1..=7);
    within("needs.workers".to_owned(), lab.needs.workers.into(), 0..=50);
    for (i, step) in lab.faults.iter().enumerate() {
        within(format!("fault {}: seconds", i + 1), step.seconds, 1..=300);
    }
    for (i, check) in lab.checks.iter().enumerate() {
        within(format!("check {}: points", i + 1), check.points, 1..=100);
        within(format!("check {}: seconds", i + 1), check.seconds, 1..=300);
    }
    let texts = [("title", &lab.title), ("story", &lab.story)].map(|(field, text)| (field.to_owned(), text));
    let hints = lab.hints.iter().enumerate().map(|(i, hint)| (format!("hint {}", i + 1), hint));
    let explanations = lab.solution.iter().enumerate().map(|(i, step)| (format!("solution {}: why", i + 1), &step.why));
    let runs = lab.checks.iter().enumerate().map(|(i, check)| (format!("check {}: run", i + 1), &check.run));
    let descriptions = lab.checks.iter().enumerate().map(|(i, check)| (format!("check {}: what", i + 1), &check.what));
    for (field, text) in texts.into_iter().chain(hints).chain(explanations).chain(runs).chain(descriptions) {
        if text.trim().is_empty() {
            problems.push(format!("{field}: must not be empty"));
        }
    }
    let lists = [("hints", lab.hints.len()), ("fault", lab.faults.len()), ("check", lab.checks.len())];
    for (list, _) in lists.into_iter().filter(|(_, length)| *length == 0) {
        problems.push(format!("{list}: missing; accepted: one or more"));
    }
    if lab.solution.iter().all(|step| step.run.iter().all(|line| line.trim().is_empty())) {
        problems.push("solution: has no command".to_owned());
    }
    for (i, step) in lab.solution.iter().enumerate() {
        problems.extend(word_problems(step).into_iter().map(|problem| format!("solution {}: run: {problem}", i + 1)));
    }
    problems.extend(hit_problems(lab));
    for (i, check) in lab.checks.iter().enumerate() {
        problems.extend(empty_selection_problem(lab, check.on).map(|problem| format!("check {}: {problem}", i + 1)));
    }
    for (i, step) in lab.faults.iter().enumerate() {
        problems.extend(step_problems(lab, step).into_iter().map(|problem| format!("fault {}: {problem}", i + 1)));
    }
    problems
}

/// Checks that the smallest allowed cluster has the nodes that get the faults.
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
    let (members, workers) = min_cluster_size(&lab.hit);
    let needs = [("members", lab.needs.members, members, 7), ("workers", lab.needs.workers, workers, 50)];
    let short = needs.into_iter().filter(|(_, has, least, _)| has < least);
    let target = lab.hit.as_str();
    short
        .map(|(of, has, least, most)| format!("needs.{of}: {has}; accepted with hit = \"{target}\": {least} to {most}"))
        .collect()
}

/// Minimum number of etcd members and workers for a target rule.
pub(super) fn min_cluster_size(hit: &FaultTarget) -> (u8, u8) {
    match hit {
        FaultTarget::Follower | FaultTarget::LeaderAndFollower => (2, 0),
        FaultTarget::TwoFollowers | FaultTarget::Minority => (3, 0),
        FaultTarget::Worker | FaultTarget::BusiestWorker | FaultTarget::LoadBalancerHolder => (1, 1),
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
        | FaultTarget::PodTakingWrites
        | FaultTarget::Replicas { .. }
        | FaultTarget::Node(_)
        | FaultTarget::AllWorkers
        | FaultTarget::TwoHosts => (1, 0),
    }
}

/// Error if `on` selects no VM on the smallest allowed cluster.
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

/// Maximum number of controllers that get the faults.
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
        | FaultTarget::PodTakingWrites
        | FaultTarget::Replicas { .. }
        | FaultTarget::Node(_)
        | FaultTarget::AllWorkers
        | FaultTarget::TwoHosts => members,
    }
}

fn step_problems(lab: &Lab, step: &LabFault) -> Vec<String> {
    let kinds = [step.run.is_some(), step.drill.is_some(), step.expire.is_some()];
    if kinds.iter().filter(|exists| **exists).count() != 1 {
        return vec!["accepted: one of run, drill and expire".to_owned()];
    }
    if step.run.is_none() && step.on != RunOn::Here {
        return vec!["on: not allowed with drill and expire, which always apply to the targets".to_owned()];
    }
    if let Some(row) = &step.expire {
        return certificate_problem(lab, row).into_iter().collect();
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

/// Error if the targets do not have the certificate.
fn certificate_problem(lab: &Lab, row: &str) -> Option<String> {
    let known = certs_stored_on(lab.hit.is_worker());
    let exists = known.iter().any(|known| known == row);
    let target = lab.hit.as_str();
    (!exists).then(|| {
        format!("expire: the targets have no certificate {row:?}; accepted with hit = \"{target}\": {}", known.join(", "))
    })
}

/// Placeholders in solutions.
const WORDS: [&str; 11] =
    ["cluster", "vip", "initial_cluster", "hit", "hit_ip", "first", "first_ip", "other", "other_ip", "node", "ip"];

/// Finds misspelled placeholders. Only similar words count, because the shell and awk use braces too.
fn word_problems(step: &Solved) -> Vec<String> {
    let mut problems = Vec::new();
    for text in &step.run {
        let in_braces = text.split('{').skip(1).filter_map(|rest| rest.split_once('}')).map(|(word, _)| word);
        for word in in_braces {
            if matches!(word, "node" | "ip") && step.each.is_none() {
                problems.push(format!("{{{word}}} needs a list of VMs; accepted with each = \"hit\", \"members\", …"));
            } else if !WORDS.contains(&word)
                && let Some(near) = nearest(word, WORDS)
            {
                problems.push(format!("unknown placeholder {{{word}}}; did you mean {{{near}}}?"));
            }
        }
    }
    problems
}
