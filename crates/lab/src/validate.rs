//! Finds the mistakes in a lab file that parsing does not find.

use crate::format::{Lab, LabFault, Needs, RunOn, ShopUse, Solved, Trial};
use ktcw_fault::active::is_etcd_procedure;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use ktcw_model::addons;
use ktcw_model::plan::certs::certs_stored_on;
use ktcw_model::spec::{NodeName, Role};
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
    for (number, trial) in (1..).zip(&lab.trials) {
        problems.extend(trial_problems(lab, trial).into_iter().map(|problem| format!("trial {number}: {problem}")));
    }
    problems.extend(variant_problems(lab));
    problems.extend(step_problems(lab));
    problems.extend(lab.needs.addons.iter().filter_map(|name| addon_problem(name)));
    if let Some(cheat) = lab.solved_by.iter().find(|cheat| cheat.needs_shop()) {
        problems.push(format!("solved_by: a lab is never solved by {cheat}; accepted: wait, up and restart"));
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
    for (number, cleanup) in (1..).zip(&lab.cleanups) {
        problems.extend(out_of_range(&format!("cleanup {number}: seconds"), cleanup.seconds, SCRIPT_SECONDS));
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
    for (number, check) in (1..).zip(&lab.checks) {
        texts.extend(check.symptom.iter().map(|symptom| (format!("check {number}: symptom"), symptom)));
    }
    texts.extend((1..).zip(&lab.trials).map(|(number, trial)| (format!("trial {number}: what"), &trial.what)));
    let empty = texts.into_iter().filter(|(_, text)| text.trim().is_empty());
    empty.map(|(field, _)| format!("{field}: must not be empty")).collect()
}

/// A lab needs at least one hint, one fault, one check, and one command in its solution. A trial can stand for the fault and the check.
fn missing_part_problems(lab: &Lab) -> Vec<String> {
    let mut problems = Vec::new();
    for (list, length) in [
        ("hints", lab.hints.len()),
        ("fault", lab.faults.len() + lab.trials.len()),
        ("check", lab.checks.len() + lab.trials.len()),
    ] {
        if length == 0 {
            problems.push(format!("{list}: missing; accepted: one or more"));
        }
    }
    if lab.solution.iter().flat_map(|step| &step.run).all(|line| line.trim().is_empty()) {
        problems.push("solution: has no command".to_owned());
    }
    problems
}

/// Checks that every variant exists and is a whole lab.
fn variant_problems(lab: &Lab) -> Vec<String> {
    let of_faults = (1..).zip(&lab.faults).map(|(number, fault)| (format!("fault {number}"), &fault.variant));
    let of_checks = (1..).zip(&lab.checks).map(|(number, check)| (format!("check {number}"), &check.variant));
    let of_steps = (1..).zip(&lab.solution).map(|(number, step)| (format!("solution {number}"), &step.variant));
    let mut problems = Vec::new();
    for (part, variant) in of_faults.chain(of_checks).chain(of_steps) {
        if let Some(unknown) = variant.as_ref().filter(|name| !lab.variants.contains_key(*name)) {
            problems.push(format!("{part}: variant: {unknown:?} is not in variants"));
        }
    }
    for name in lab.variants.keys().filter(|_| missing_part_problems(lab).is_empty()) {
        let missing = missing_part_problems(&lab.in_variant(Some(name)));
        problems.extend(missing.into_iter().map(|problem| format!("variant {name}: {problem}")));
    }
    problems
}

/// Checks that each part of a lesson has a step, and that each step has a task and a check.
fn step_problems(lab: &Lab) -> Vec<String> {
    let of_checks: Vec<Option<u8>> = lab.checks.iter().map(|check| check.step).collect();
    let of_solution: Vec<Option<u8>> = lab.solution.iter().map(|part| part.step).collect();
    let Some(last) = of_checks.iter().chain(&of_solution).flatten().max() else { return Vec::new() };
    let mut problems = Vec::new();
    for (list, steps) in [("check", &of_checks), ("solution", &of_solution)] {
        let without_step = (1..).zip(steps).filter(|(_, step)| step.is_none_or(|step| step == 0));
        problems.extend(without_step.map(|(number, _)| format!("{list} {number}: step: a lesson needs a number from 1 here")));
        problems
            .extend((1..=*last).filter(|step| !steps.contains(&Some(*step))).map(|step| format!("step {step}: has no {list}")));
    }
    if !lab.variants.is_empty() {
        problems.push("variants: a lesson has none".to_owned());
    }
    problems
}

fn addon_problem(name: &str) -> Option<String> {
    let known: Vec<&str> = addons::optional().map(|addon| addon.name).collect();
    (!known.contains(&name)).then(|| format!("needs.addons: {name:?}; accepted: {}", known.join(", ")))
}

/// Checks that a trial is a fault which `fault inject` could prove, and that something can show whether it was survived.
fn trial_problems(lab: &Lab, trial: &Trial) -> Vec<String> {
    let mut problems = trial.fault.problems(&trial.target);
    problems.extend(out_of_range("recover", trial.recover, 1..=900));
    problems.extend(out_of_range("points", trial.points, 1..=100));
    if is_etcd_procedure(&trial.fault) {
        problems.push("fault: this is a procedure on etcd that only a drill can prove".to_owned());
    }
    if trial.target.needs_drill() || trial.target.is_host() {
        problems.push(format!("target: only drills can target {}", trial.target.as_str()));
    }
    if trial.each && !trial.fault.problems(&FaultTarget::Node(NodeName::worker(0))).is_empty() && !trial.target.is_members() {
        problems.push("each: this fault does not hit single nodes".to_owned());
    }
    let has_limits = trial.max_outage.is_some() || trial.max_failures.is_some();
    let has_check = lab.checks.iter().any(|check| check.during_trials || !trial.lasts);
    if (has_limits || trial.target.needs_pods() || !has_check) && lab.shop != Some(ShopUse::Required) {
        problems.push("only the shop can show whether this is survived; add shop = \"required\"".to_owned());
    }
    problems
}

/// The variables that every script has, and those that bash and the tools need.
const RESERVED_PREFIXES: [&str; 8] = ["HIT", "OTHERS", "MEMBERS", "CONTROL_PLANES", "WORKERS", "KTCW_", "ETCDCTL_", "BASH"];
const RESERVED_NAMES: [&str; 12] =
    ["CLUSTER", "NODE", "IP", "VIP", "API_SERVICE", "POD_IMAGE", "NOW", "PATH", "HOME", "IFS", "UID", "KUBECONFIG"];

fn variable_problem(name: &str) -> Option<String> {
    let is_valid = name.starts_with(|c: char| c.is_ascii_uppercase())
        && name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_');
    if !is_valid {
        return Some(format!("remember: {name:?}; accepted: A-Z, 0-9 and '_', beginning with a letter"));
    }
    let is_taken = RESERVED_NAMES.contains(&name) || RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    is_taken.then(|| format!("remember: scripts need {name} for something else"))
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
        FaultTarget::Follower | FaultTarget::LeaderAndFollower | FaultTarget::Link(_) => Needs::nodes(2, 0),
        FaultTarget::TwoFollowers | FaultTarget::Minority => Needs::nodes(3, 0),
        FaultTarget::Worker | FaultTarget::BusiestWorker | FaultTarget::LoadBalancerHolder => Needs::nodes(1, 1),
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
        | FaultTarget::TwoHosts => Needs::nodes(1, 0),
    }
}

/// Returns a problem if `on` selects no VM on the smallest allowed cluster.
fn empty_selection_problem(lab: &Lab, on: RunOn) -> Option<String> {
    let Needs { members, workers, .. } = lab.needs;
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
        FaultTarget::LeaderAndFollower | FaultTarget::TwoFollowers | FaultTarget::Link(_) => 2,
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
    if let Some(name) = &step.remember {
        let problem =
            if step.run.is_some() { variable_problem(name) } else { Some("remember: only a script has an output".to_owned()) };
        if let Some(problem) = problem {
            return vec![problem];
        }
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
const PLACEHOLDERS: [&str; 12] =
    ["cluster", "vip", "pod_image", "initial_cluster", "hit", "hit_ip", "first", "first_ip", "other", "other_ip", "node", "ip"];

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
