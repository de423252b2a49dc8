//! The checks of a drill that concern the Kubernetes API, its leases, nodes and pods. A check without data is `unknown`, never `pass`.

use crate::check::etcd::api_windows::{ApiWindow, windows};
use crate::check::etcd::bystanders::{changed_pods, unchecked_pods_suffix};
use crate::check::etcd::quorum::without_quorum;
use crate::check::id::CheckId;
use crate::check::limit::Limit;
use crate::check::result::{Check, Question};
use crate::file::drill::PodExpectation;
use crate::history::kube::{KubeRecord, PODS_NOT_CHECKED, PodLists};
use crate::history::ops::Member;
use crate::history::record::Record;
use ktcw_fault::kube::{ApiEndpoint, KubeSample, ObservedPod};
use ktcw_fault::model::clock::{At, Gap, human};
use ktcw_fault::model::target::FaultTarget;
use ktcw_model::event::Verdict;
use ktcw_model::plan::lease_holder;
use ktcw_model::plural::{counted, examples};
use ktcw_model::spec::NodeName;
use std::collections::BTreeSet;
use std::time::Duration;

const NO_LATE_SAMPLES: &str = "there are no samples from after the time limit";

/// Runs those checks in the `expect` table of the drill that concern Kubernetes.
pub(super) fn check(record: &Record) -> Vec<Check> {
    let expect = &record.drill.expect;
    let mut checks = Vec::new();
    if let Some(bound) = &expect.api_gap {
        let limit = Limit::of(bound, record);
        checks.push(api_gap(record, &limit).expecting(limit.expected()));
    }
    if let Some(bound) = &expect.takeover {
        let limit = Limit::of(bound, record);
        checks.push(takeover(record, &limit).expecting(limit.expected()));
    }
    if let Some((earliest, latest)) = &expect.not_ready {
        let earliest = earliest.of(&record.environment.timing);
        let latest = latest.of(&record.environment.timing);
        checks.push(not_ready(record, earliest, latest).expecting(format!("{} to {}", human(earliest), human(latest))));
    }
    checks.extend(expect.pods.map(|expectation| pods(record, expectation)));
    checks
}

/// Checks for how long the API did not answer new connections to its virtual address. Whatever the limit, it must be back after the
/// repair, and even before the repair if the fault has left an API server that could work.
fn api_gap(record: &Record, limit: &Limit) -> Check {
    let question = Question::new(CheckId::ApiGap, "longest time without a response from the Kubernetes API");
    let through_vip: Vec<ApiWindow> = windows(record).into_iter().filter(|window| window.endpoint == ApiEndpoint::Vip).collect();
    let Some(window) = through_vip.iter().find(|window| window.fresh && !window.write) else {
        return question.unknown("the API was not probed");
    };
    if window.answered == 0 {
        return question.fail("it never responded");
    }
    // Any kind of probe counts: an API that reports ready but accepts no writes has not recovered.
    if let Some(still_down) = through_vip.iter().find(|window| !window.back) {
        return question.fail(format!("no response {} after the repair", describe_probe(still_down)));
    }
    let check = limit.check(&question, &[window.gap]);
    if check.verdict != Verdict::Unknown && ended_by_repair_only(window.gap, record.marks.fault()) && api_server_remained(record)
    {
        return question.fail(format!("it did not recover before the repair; it was down for {}", check.seen));
    }
    check
}

fn describe_probe(window: &ApiWindow) -> &'static str {
    if window.write {
        "to a write"
    } else if window.fresh {
        "on a new connection"
    } else {
        "on an open connection"
    }
}

/// Whether the API was down for the whole fault and recovered only because the fault was repaired.
fn ended_by_repair_only(gap: Gap, fault: Gap) -> bool {
    gap.from < fault.to && gap.to > fault.to && gap.length() >= fault.length()
}

/// Whether an API server could still work: it runs on a node that was not a target, and its etcd member has a quorum. Otherwise
/// the API is expected to be down until the repair.
fn api_server_remained(record: &Record) -> bool {
    let members = record.member_nodes();
    let no_quorum: BTreeSet<Member> = record.steps.iter().flat_map(|step| without_quorum(&step.script, &members)).collect();
    record.before.control_planes.iter().any(|node| {
        let was_target = record.steps.iter().any(|step| step.chosen.nodes.contains(node));
        !was_target && record.member_on(node).is_some_and(|member| !no_quorum.contains(&member))
    })
}

/// Checks the time from the fault to the first sample in which another node holds the lease. If the same node holds it again after a
/// restart, with a new identity, that is not a takeover. A late takeover is `unknown` instead of a failure if a slow host explains
/// the excess, or if the API was silent around the limit.
fn takeover(record: &Record, limit: &Limit) -> Check {
    let title = match record.drill.target {
        Some(FaultTarget::LoadBalancerHolder) => "time until another worker answers at the service's address",
        _ => "time until another node takes over the lease",
    };
    let question = Question::new(CheckId::Takeover, title);
    let Some(lease) = record.drill.target.as_ref().and_then(FaultTarget::lease) else {
        return question.unknown("the drill does not target the holder of a lease");
    };
    let Some(before) = record.lease_before_fault(lease) else {
        return question.unknown(format!("the holder of the lease {lease} before the fault is unknown"));
    };
    let samples = record.kube_samples();
    let inject = record.marks.fault().from;
    let taken_over = samples.iter().filter(|sample| sample.at > inject).find(|sample| {
        sample
            .leases
            .get(lease)
            .is_some_and(|now| !now.holder.is_empty() && lease_holder(&now.holder) != lease_holder(&before.holder))
    });
    let Some(taken_over) = taken_over else {
        let has_waited = samples.iter().any(|sample| is_conclusive(record, sample.at, limit.limit) && !sample.leases.is_empty());
        return if has_waited { question.fail("never") } else { question.unknown(NO_LATE_SAMPLES) };
    };
    let period = Gap { from: inject, to: taken_over.at };
    let check = limit.check(&question, &[period]);
    // The takeover may have been in time, if the API did not answer around the limit.
    if check.verdict == Verdict::Fail
        && let Some(last_seen) = last_seen_before_gap(samples, period.to, |sample| sample.leases.contains_key(lease))
        && last_seen.since(inject) < limit.limit
    {
        return question.unknown(unseen(last_seen.since(inject), period.length()));
    }
    check
}

/// Checks that Kubernetes marks the first target as not Ready between `earliest` and `latest` after the fault.
fn not_ready(record: &Record, earliest: Duration, latest: Duration) -> Check {
    let question = Question::new(CheckId::NotReady, "time until Kubernetes notices that the node is not Ready");
    let node = record.first_step().chosen.nodes.first().map(NodeName::to_string).unwrap_or_default();
    let samples = record.kube_samples();
    let inject = record.marks.fault().from;
    if !samples.iter().any(|sample| sample.at <= inject && is_ready(sample, &node) == Some(true)) {
        return question.unknown(format!("{node} was not Ready before the fault, or its state is unknown"));
    }
    let Some(first_not_ready) = samples.iter().find(|sample| sample.at > inject && is_ready(sample, &node) == Some(false)) else {
        let has_waited =
            samples.iter().any(|sample| is_conclusive(record, sample.at, latest) && sample.nodes.contains_key(&node));
        return if has_waited { question.fail("never") } else { question.unknown(NO_LATE_SAMPLES) };
    };
    let noticed = first_not_ready.at.since(inject);
    // If the API did not answer around one of the bounds, the change may have been on either side of it.
    if let Some(last_ready) = last_seen_before_gap(samples, first_not_ready.at, |sample| sample.nodes.contains_key(&node)) {
        let last_ready = last_ready.since(inject);
        if (last_ready < earliest && earliest <= noticed) || (last_ready < latest && latest < noticed) {
            return question.unknown(unseen(last_ready, noticed));
        }
    }
    question.pass_if((earliest..=latest).contains(&noticed), human(noticed))
}

/// Whether the node's condition `Ready` is true. Returns `None` if the sample does not have the node.
fn is_ready(sample: &KubeSample, node: &str) -> Option<bool> {
    sample.nodes.get(node).map(|status| status == "True")
}

/// Whether a sample is late enough to prove that something did not happen within `limit` of the fault, or before its repair.
fn is_conclusive(record: &Record, sample: At, limit: Duration) -> bool {
    sample.since(record.marks.fault().from) > limit || sample >= record.first_marks().fault().to
}

/// The time of the last answer before `noticed`, if the polls in between have failed. A change may have happened at any time in that gap.
fn last_seen_before_gap(samples: &[KubeSample], noticed: At, has_answer: impl Fn(&KubeSample) -> bool) -> Option<At> {
    let mut earlier = samples.iter().rev().filter(|sample| sample.at < noticed);
    if has_answer(earlier.next()?) {
        return None;
    }
    Some(earlier.find(|sample| has_answer(sample)).map_or(At::ZERO, |sample| sample.at))
}

fn unseen(from: Duration, to: Duration) -> String {
    format!("between {} and {}; the API did not answer in that time", human(from), human(to))
}

/// Checks that the pods on the targets have all kept running, or have all restarted, as the drill expects.
/// Only the nodes of the first fault count, and pods that were already unhealthy before it are left out.
fn pods(record: &Record, expectation: PodExpectation) -> Check {
    let (title, expected) = match expectation {
        PodExpectation::Stay => ("pods on the affected nodes must keep running", "same pods, not restarted"),
        PodExpectation::Restart => ("pods on the affected nodes must restart", "same pods, each restarted"),
    };
    let question = Question::new(CheckId::Pods, title);
    let PodLists { before, after } = match record.kube.as_ref().map_or(Err(PODS_NOT_CHECKED), KubeRecord::pod_lists) {
        Ok(lists) => lists,
        Err(why) => return question.unknown(why).expecting(expected),
    };
    let targets: BTreeSet<String> = record.first_step().chosen.nodes.iter().map(NodeName::to_string).collect();
    let (unhealthy, healthy): (Vec<_>, Vec<_>) =
        before.iter().filter(|pod| targets.contains(&pod.node)).cloned().partition(|pod| pod.ailing);
    let wrong = match expectation {
        PodExpectation::Stay => changed_pods(&healthy, after),
        PodExpectation::Restart => pods_not_restarted(&healthy, after),
    };
    let suffix = unchecked_pods_suffix(&unhealthy);
    let check = if healthy.is_empty() && has_no_nodes(record) {
        Check { waived: true, ..question.unknown("not checked: no node of this cluster runs pods") }
    } else if healthy.is_empty() {
        question.unknown(format!("there were no pods to check{suffix}"))
    } else if wrong.is_empty() {
        question.pass(format!("{}{suffix}", counted(healthy.len(), "pod")))
    } else {
        question.fail(format!("{}{suffix}", examples(&wrong)))
    };
    check.expecting(expected)
}

fn pods_not_restarted(before: &[ObservedPod], after: &[ObservedPod]) -> Vec<String> {
    let unchanged = before.iter().filter(|pod| !after.iter().any(|now| now.uid == pod.uid && now.restarts > pod.restarts));
    unchanged.map(|pod| format!("pod {} was not restarted", pod.name)).collect()
}

/// Whether the API has answered with an empty list of nodes. A failed poll differs from that in having no leases either.
fn has_no_nodes(record: &Record) -> bool {
    record.kube_samples().iter().any(|sample| sample.nodes.is_empty() && !sample.leases.is_empty())
}
