//! Checks leader election: controller manager and scheduler each have a leader on a control plane node, with a lease that has not
//! expired by the clock of the queried node.

use super::hint;
use super::https::{Replies, read};
use super::report::{Check, Finding, Group, list};
use super::requests::API;
use crate::observed::Observed;
use jiff::Timestamp;
use ktcw_adapters::kube::objects::LeaseSpec;
use ktcw_model::plan::{ELECTIONS, NodePlan, Plan, lease_holder};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use serde::Deserialize;

/// A renewal may appear to be this far in the future, in seconds: a slow probe reads the clock that long before the lease. Clocks have
/// their own check.
const SKEW_S: f64 = 15.0;

#[derive(Deserialize)]
struct Lease {
    spec: LeaseSpec,
}

/// A lease as seen through one control plane.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ObservedLease {
    pub via: NodeName,
    pub spec: LeaseSpec,
    /// Seconds of cluster time since the last renewal, by that node's clock.
    pub age_s: f64,
}

/// A lease as each control plane node returns it, or why it could not.
pub(crate) fn leases<'a>(
    plan: &'a Plan,
    seen: &'a Observed,
    name: &'a str,
) -> impl Iterator<Item = (&'a NodeName, Result<ObservedLease, String>)> {
    plan.control_planes().map(move |node| (&node.name, lease(plan, seen, &node.name, name)))
}

fn lease(plan: &Plan, seen: &Observed, via: &NodeName, name: &str) -> Result<ObservedLease, String> {
    let node = seen.nodes.get(via).ok_or("the node was not checked")?;
    let after_resume = seen.resumed.as_ref().and_then(|resumed| resumed.leases.as_ref()).filter(|(node, ..)| node == via);
    let (asked, replies) = match after_resume {
        Some((_, asked, replies)) => (*asked, replies),
        None => (node.asked, seen.answers(via, API)?),
    };
    let spec = spec(replies, name)?;
    // `asked` is from before the request, so the age may be too low by the duration of the request.
    let by_host_clock = asked.duration_since(spec.renew_time).as_secs_f64();
    let by_node_clock = by_host_clock + node.clock.as_ref().map_err(Clone::clone)?.ahead_s;
    Ok(ObservedLease { via: via.clone(), age_s: plan.resolved.dilation.to_cluster_s(by_node_clock), spec })
}

fn spec(replies: &Replies, name: &str) -> Result<LeaseSpec, String> {
    read(replies, &format!("lease/{name}")).map(|Lease { spec }| spec)
}

/// Whether all leaders have renewed their leases since then.
pub(crate) fn renewed(replies: &Replies, since: Timestamp) -> bool {
    ELECTIONS.iter().all(|name| spec(replies, name).is_ok_and(|spec| spec.renew_time >= since))
}

pub(crate) fn judge(plan: &Plan, seen: &Observed) -> Vec<Check> {
    let one = |name: &&'static str| one(plan, seen, name).into_check(Group::LeaderElection, format!("lease.{name}"), None);
    ELECTIONS.iter().map(one).collect()
}

fn one(plan: &Plan, seen: &Observed, name: &'static str) -> Finding {
    let mut facts = Vec::new();
    let mut newest: Option<ObservedLease> = None;
    let mut reasons = Vec::new();
    for (via, lease) in leases(plan, seen, name) {
        match lease {
            Ok(lease) => {
                let LeaseSpec { holder_identity, lease_transitions, .. } = &lease.spec;
                facts.push(format!(
                    "{via}: holder {:?}, renewed {:.1} s ago, {lease_transitions} transitions",
                    one_line(holder_identity),
                    lease.age_s
                ));
                if newest.as_ref().is_none_or(|newest| newest.spec.renew_time < lease.spec.renew_time) {
                    newest = Some(lease);
                }
            }
            Err(why) => {
                facts.push(format!("{via}: {why}"));
                reasons.push(why);
            }
        }
    }
    let look = hint(plan, &format!("logs {name}"));
    // If every API server answers 404, the lease does not exist.
    let is_missing = |node: &NodePlan| {
        let reply = seen.answers(&node.name, API).ok().and_then(|replies| replies.get(&format!("lease/{name}")));
        reply.is_some_and(|reply| matches!(reply.answer, Ok((404, _))))
    };
    let no_lease = || match reasons.first() {
        Some(why) if plan.control_planes().all(is_missing) => Finding::fail(format!("the lease does not exist: {why}")),
        _ => Finding::unknown(format!(
            "could not read the lease: {}",
            reasons.first().map_or("no API server was queried", String::as_str)
        )),
    };
    let Some(ObservedLease { spec, age_s, via }) = newest else { return no_lease().evidence(facts).hint(look) };
    let duration = spec.lease_duration_seconds;
    // `<hostname>_<uuid>`
    let host = lease_holder(&spec.holder_identity);
    let ours = plan.control_planes().any(|node| node.name.to_string() == host);
    let finding = if spec.holder_identity.is_empty() {
        Finding::fail("no leader: the lease has no holder")
    } else if age_s > f64::from(duration) {
        Finding::fail(format!("no leader: {host} last renewed the lease {age_s:.0} s ago, and it expires after {duration} s"))
    } else if seen.resumed.as_ref().is_some_and(|resumed| spec.renew_time < resumed.since) {
        Finding::fail(format!("{host} has not renewed the lease since the VMs resumed"))
    } else if !ours {
        let known = list(plan.control_planes().map(|node| &node.name));
        Finding::fail(format!("the leader is {host:?}, expected one of {known}"))
    } else if age_s < -SKEW_S {
        Finding::unknown(format!("{host}'s last renewal is {:.0} s in the future by the clock of {via}", -age_s))
    } else {
        Finding::pass(format!("{host} is the leader; lease renewed {:.1} s ago, expires after {duration} s", age_s.max(0.0)))
    };
    finding.evidence(facts).hint(look)
}
