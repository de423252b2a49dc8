//! Availability of the Kubernetes API during a run, and the checks of a drill that concern the API, nodes and pods.
//! A check without data is `unknown`, never `pass`.

use crate::check::etcd::gaps::{longest_gap, percentile};
use crate::check::etcd::invariants::{changed_pods, unchecked_pods_suffix};
use crate::check::etcd::quorum::without_quorum;
use crate::check::id::CheckId;
use crate::check::limit::Limit;
use crate::check::result::Check;
use crate::file::drill::PodExpectation;
use crate::history::kube::ApiProbe;
use crate::history::marks::Marks;
use crate::history::ops::Member;
use crate::history::record::Record;
use ktcw_fault::kube::{ApiEndpoint, KubeSample};
use ktcw_fault::model::clock::{At, Gap, human, micros};
use ktcw_fault::model::target::FaultTarget;
use ktcw_model::event::Verdict;
use ktcw_model::plan::lease_holder;
use ktcw_model::plural::{counted, examples};
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// Availability of the API through one endpoint, for one kind of probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ApiWindow {
    pub endpoint: ApiEndpoint,
    /// A new connection for each probe, or one that is kept open.
    pub fresh: bool,
    /// Probes write a ConfigMap, or only read `/readyz`.
    pub write: bool,
    /// The longest time without a response since the fault.
    pub gap: Gap,
    pub answered: usize,
    pub failed: usize,
    /// Whether a probe sent after the repair was answered. If not, `gap` is still open.
    pub back: bool,
    /// Median response time before the fault, in microseconds.
    pub median_us: u64,
}

/// One window for each endpoint and kind of probe in `probes`.
pub(crate) fn windows(probes: &[ApiProbe], marks: Marks) -> Vec<ApiWindow> {
    let kinds: BTreeSet<(ApiEndpoint, bool, bool)> = probes.iter().map(|p| (p.endpoint.clone(), !p.fresh, p.write)).collect();
    let (fault, end) = (marks.fault(), marks.measured().to);
    let window = |(endpoint, kept, write): (ApiEndpoint, bool, bool)| {
        let own = || probes.iter().filter(|p| p.endpoint == endpoint && p.fresh != kept && p.write == write);
        let mut answers: Vec<At> = own().filter(|p| p.error.is_none()).map(|p| p.at).collect();
        answers.sort();
        let before = own().filter(|p| p.error.is_none() && p.at < fault.from);
        let mut times: Vec<Duration> = before.map(|p| p.at.since(p.sent)).collect();
        ApiWindow {
            fresh: !kept,
            write,
            gap: longest_gap(&answers, fault.from, end),
            answered: answers.len(),
            failed: own().filter(|p| p.error.is_some()).count(),
            back: own().any(|p| p.error.is_none() && p.sent >= fault.to),
            median_us: micros(percentile(&mut times, 50.0)),
            endpoint,
        }
    };
    kinds.into_iter().map(window).collect()
}

/// The drill's own checks that concern the API, nodes and pods.
pub(crate) fn gates(record: &Record) -> Vec<Check> {
    let expect = &record.drill.expect;
    let timing = &record.environment.timing;
    let mut checks = Vec::new();
    if let Some(bound) = &expect.api_gap {
        let limit = Limit::of(bound, record);
        checks.push(Check { expected: limit.expected(), ..api_gap(record, &limit) });
    }
    if let Some(bound) = &expect.takeover {
        let limit = Limit::of(bound, record);
        checks.push(Check { expected: limit.expected(), ..takeover(record, &limit) });
    }
    if let Some((from, to)) = &expect.not_ready {
        let (from, to) = (from.of(timing), to.of(timing));
        checks.push(Check { expected: Some(format!("{} to {}", human(from), human(to))), ..not_ready(record, from, to) });
    }
    checks.extend(expect.pods.map(|fate| pods(record, fate)));
    checks
}

fn api_gap(record: &Record, limit: &Limit) -> Check {
    let title = "longest time without a response from the Kubernetes API";
    let all = record.kube.as_ref().map(|kube| windows(&kube.probes, record.marks)).unwrap_or_default();
    let by_vip = || all.iter().filter(|window| window.endpoint == ApiEndpoint::Vip);
    let still_down = by_vip().find(|window| !window.back);
    match by_vip().find(|window| window.fresh && !window.write) {
        None => Check::new(CheckId::ApiGap, title, Verdict::Unknown, "the API was not probed"),
        Some(window) if window.answered == 0 => Check::new(CheckId::ApiGap, title, Verdict::Fail, "it never responded"),
        // Any kind of probe counts: an API that reports ready but accepts no writes has not recovered.
        Some(_) if still_down.is_some() => {
            let kind = match still_down.map(|window| (window.write, window.fresh)) {
                Some((true, _)) => "to a write",
                Some((false, false)) => "on an open connection",
                _ => "on a new connection",
            };
            Check::new(CheckId::ApiGap, title, Verdict::Fail, format!("no response {kind} after the repair"))
        }
        Some(window) => {
            let check = limit.check(CheckId::ApiGap, title, &[window.gap]);
            if check.verdict != Verdict::Unknown
                && ended_by_repair_only(window.gap, record.marks.fault())
                && api_server_remained(record)
            {
                let seen = format!("it did not recover before the repair; it was down for {}", check.seen);
                return Check::new(CheckId::ApiGap, title, Verdict::Fail, seen);
            }
            check
        }
    }
}

/// Whether the API was down for the whole fault and recovered only because the fault was repaired.
fn ended_by_repair_only(gap: Gap, fault: Gap) -> bool {
    gap.from < fault.to && gap.to > fault.to && gap.length() >= fault.length()
}

/// Whether an API server could still work: it runs on a node that was not a target, and its etcd member has a quorum. Otherwise
/// the API is expected to be down until the repair.
fn api_server_remained(record: &Record) -> bool {
    let members: Vec<NodeName> = record.members.iter().map(|member| member.node.clone()).collect();
    let alone: BTreeSet<Member> = record.steps.iter().flat_map(|step| without_quorum(&step.script, &members)).collect();
    let has_quorum = |node: &NodeName| members.iter().position(|member| member == node).is_some_and(|at| !alone.contains(&at));
    record
        .before
        .control_planes
        .iter()
        .any(|node| !record.steps.iter().any(|step| step.chosen.nodes.contains(node)) && has_quorum(node))
}

/// Time from the fault to the first sample in which another node holds the lease. If the same node holds it again after a
/// restart, with a new identity, that is not a takeover.
fn takeover(record: &Record, limit: &Limit) -> Check {
    let title = match record.drill.target {
        Some(FaultTarget::LoadBalancerHolder) => "time until another worker answers at the service's address",
        _ => "time until another node takes over the lease",
    };
    let unknown = |why: String| Check::new(CheckId::Takeover, title, Verdict::Unknown, why);
    let Some(lease) = record.drill.target.as_ref().and_then(FaultTarget::lease) else {
        return unknown("the drill does not target the holder of a lease".to_owned());
    };
    let samples = record.kube.as_ref().map(|kube| kube.samples.as_slice()).unwrap_or_default();
    let inject = record.marks.fault().from;
    let before = samples.iter().rev().filter(|sample| sample.at <= inject).find_map(|sample| sample.leases.get(lease));
    let Some(before) = before else { return unknown(format!("the holder of the lease {lease} before the fault is unknown")) };
    let elsewhere = |holder: &str| lease_holder(holder) != lease_holder(&before.holder);
    let takeover_at = samples
        .iter()
        .filter(|sample| sample.at > inject)
        .find(|sample| sample.leases.get(lease).is_some_and(|now| !now.holder.is_empty() && elsewhere(&now.holder)));
    match takeover_at.map(|sample| Gap { from: inject, to: sample.at }) {
        None if !samples.iter().any(|sample| is_conclusive(record, sample.at, limit.limit) && !sample.leases.is_empty()) => {
            unknown("there are no samples from after the time limit".to_owned())
        }
        None => Check::new(CheckId::Takeover, title, Verdict::Fail, "never"),
        Some(took) => {
            let check = limit.check(CheckId::Takeover, title, &[took]);
            match last_seen_before_gap(samples, took.to, |sample| sample.leases.contains_key(lease)).map(|at| at.since(inject)) {
                Some(last_seen) if check.verdict == Verdict::Fail && last_seen < limit.limit => {
                    unknown(unseen(last_seen, took.length()))
                }
                _ => check,
            }
        }
    }
}

fn not_ready(record: &Record, from: Duration, to: Duration) -> Check {
    let title = "time until Kubernetes notices that the node is not Ready";
    let node = record.first_step().chosen.nodes.first().map(|node| node.to_string()).unwrap_or_default();
    let samples = record.kube.as_ref().map(|kube| kube.samples.as_slice()).unwrap_or_default();
    let inject = record.marks.fault().from;
    let was_ready = samples.iter().any(|s| s.at <= inject && s.nodes.get(&node).is_some_and(|ready| ready == "True"));
    if !was_ready {
        return Check::new(
            CheckId::NotReady,
            title,
            Verdict::Unknown,
            format!("{node} was not Ready before the fault, or its state is unknown"),
        );
    }
    let lost = samples
        .iter()
        .filter(|sample| sample.at > inject)
        .find(|sample| sample.nodes.get(&node).is_some_and(|ready| ready != "True"))
        .map(|sample| sample.at.since(inject));
    if lost.is_none() && !samples.iter().any(|sample| is_conclusive(record, sample.at, to) && sample.nodes.contains_key(&node)) {
        return Check::new(CheckId::NotReady, title, Verdict::Unknown, "there are no samples from after the time limit");
    }
    if let Some(lost) = lost
        && let Some(last_ready) = last_seen_before_gap(samples, inject.plus(lost), |sample| sample.nodes.contains_key(&node))
    {
        let last_ready = last_ready.since(inject);
        if (last_ready < from && from <= lost) || (last_ready < to && to < lost) {
            return Check::new(CheckId::NotReady, title, Verdict::Unknown, unseen(last_ready, lost));
        }
    }
    let verdict = if lost.is_some_and(|lost| lost >= from && lost <= to) { Verdict::Pass } else { Verdict::Fail };
    Check::new(CheckId::NotReady, title, verdict, lost.map_or("never".to_owned(), human))
}

/// The time of the last answer before `noticed`, if the polls in between have failed. A change may have happened at any time in that gap.
fn last_seen_before_gap(samples: &[KubeSample], noticed: At, has_answer: impl Fn(&KubeSample) -> bool) -> Option<At> {
    let mut earlier = samples.iter().rev().filter(|sample| sample.at < noticed);
    earlier.next().filter(|sample| !has_answer(sample))?;
    Some(earlier.find(|sample| has_answer(sample)).map_or(At::ZERO, |sample| sample.at))
}

fn unseen(from: Duration, to: Duration) -> String {
    format!("between {} and {}; the API did not answer in that time", human(from), human(to))
}

fn pods(record: &Record, fate: PodExpectation) -> Check {
    let targets: BTreeSet<String> = record.first_step().chosen.nodes.iter().map(|node| node.to_string()).collect();
    let (title, expected) = match fate {
        PodExpectation::Stay => ("pods on the affected nodes must keep running", "same pods, not restarted"),
        PodExpectation::Restart => ("pods on the affected nodes must restart", "same pods, each restarted"),
    };
    let lists = record.kube.as_ref().map(|kube| (kube.pods_before.clone(), kube.pods_after.clone()));
    let check = match lists {
        Some((Some(Ok(before)), Some(Ok(after)))) => {
            let before = before.into_iter().filter(|pod| targets.contains(&pod.node));
            let (unhealthy, before): (Vec<_>, Vec<_>) = before.partition(|pod| pod.ailing);
            let suffix = unchecked_pods_suffix(&unhealthy);
            let wrong = match fate {
                PodExpectation::Stay => changed_pods(&before, &after),
                PodExpectation::Restart => {
                    let again = |uid: &str, restarts| after.iter().any(|now| now.uid == uid && now.restarts > restarts);
                    let dead = before.iter().filter(|pod| !again(&pod.uid, pod.restarts));
                    dead.map(|pod| format!("pod {} was not restarted", pod.name)).collect()
                }
            };
            // A failed poll has no leases either.
            let has_no_nodes = |sample: &KubeSample| sample.nodes.is_empty() && !sample.leases.is_empty();
            if before.is_empty() && record.kube.as_ref().is_some_and(|kube| kube.samples.iter().any(has_no_nodes)) {
                Check {
                    waived: true,
                    ..Check::new(CheckId::Pods, title, Verdict::Unknown, "not checked: no node of this cluster runs pods")
                }
            } else if before.is_empty() {
                Check::new(CheckId::Pods, title, Verdict::Unknown, format!("there were no pods to check{suffix}"))
            } else if wrong.is_empty() {
                Check::new(CheckId::Pods, title, Verdict::Pass, format!("{}{suffix}", counted(before.len(), "pod")))
            } else {
                Check::new(CheckId::Pods, title, Verdict::Fail, format!("{}{suffix}", examples(&wrong)))
            }
        }
        Some((Some(Err(error)), _) | (_, Some(Err(error)))) => Check::new(CheckId::Pods, title, Verdict::Unknown, error),
        _ => Check::new(CheckId::Pods, title, Verdict::Unknown, "the pods were not checked"),
    };
    Check { expected: Some(expected.to_owned()), ..check }
}

/// Whether a sample is late enough to prove that something did not happen within `limit` of the fault, or before its repair.
fn is_conclusive(record: &Record, sample: At, limit: Duration) -> bool {
    sample.since(record.marks.fault().from) > limit || sample >= record.first_marks().fault().to
}
