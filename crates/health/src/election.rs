//! Checks leader election: controller manager and scheduler each have a leader on a control plane node, with a lease that has not
//! expired by the clock of the queried node.

use super::hint;
use super::https::{Replies, Reply, read};
use super::report::{Finding, Group, HealthCheck, list};
use super::requests::API;
use crate::observed::Observed;
use jiff::Timestamp;
use ktcw_adapters::kube::objects::LeaseSpec;
use ktcw_model::plan::{ELECTIONS, Plan, lease_holder};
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
struct ObservedLease {
    via: NodeName,
    spec: LeaseSpec,
    /// Seconds of cluster time since the last renewal, by that node's clock.
    age_s: f64,
}

impl ObservedLease {
    fn describe(&self) -> String {
        let holder = one_line(&self.spec.holder_identity);
        format!("{}: holder {holder:?}, renewed {:.1} s ago, {} transitions", self.via, self.age_s, self.spec.lease_transitions)
    }
}

/// The lease `name` as the API server on `via` has returned it. After a resume, the answer that shows the renewal takes precedence.
fn observed_lease(plan: &Plan, seen: &Observed, via: &NodeName, name: &str) -> Result<ObservedLease, String> {
    let node = seen.nodes.get(via).ok_or("the node was not checked")?;
    let after_resume = seen.resumed.as_ref().and_then(|resumed| resumed.leases.as_ref()).filter(|leases| leases.via == *via);
    let (asked, replies) = match after_resume {
        Some(leases) => (leases.asked, &leases.replies),
        None => (node.asked, seen.answers(via, API)?),
    };
    let spec = read_spec(replies, name)?;
    // `asked` is from before the request, so the age may be too low by the duration of the request.
    let by_host_clock = asked.duration_since(spec.renew_time).as_secs_f64();
    let by_node_clock = by_host_clock + node.clock.as_ref().map_err(Clone::clone)?.ahead_s;
    Ok(ObservedLease { via: via.clone(), age_s: plan.resolved.dilation.to_cluster_s(by_node_clock), spec })
}

fn read_spec(replies: &Replies, name: &str) -> Result<LeaseSpec, String> {
    read(replies, &format!("lease/{name}")).map(|Lease { spec }| spec)
}

/// Whether all leaders have renewed their leases at or after `since`.
pub(crate) fn are_renewed(replies: &Replies, since: Timestamp) -> bool {
    ELECTIONS.iter().all(|name| read_spec(replies, name).is_ok_and(|spec| spec.renew_time >= since))
}

pub(crate) fn judge(plan: &Plan, seen: &Observed) -> Vec<HealthCheck> {
    ELECTIONS
        .iter()
        .map(|name| judge_election(plan, seen, name).into_check(Group::LeaderElection, format!("lease.{name}"), None))
        .collect()
}

/// Judges the election of the component `name` by the most recently renewed lease that any API server has returned.
fn judge_election(plan: &Plan, seen: &Observed, name: &str) -> Finding {
    let mut facts = Vec::new();
    let mut newest: Option<ObservedLease> = None;
    let mut first_error = None;
    for node in plan.control_planes() {
        match observed_lease(plan, seen, &node.name, name) {
            Ok(lease) => {
                facts.push(lease.describe());
                if newest.as_ref().is_none_or(|newest| newest.spec.renew_time < lease.spec.renew_time) {
                    newest = Some(lease);
                }
            }
            Err(why) => {
                facts.push(format!("{}: {why}", node.name));
                first_error.get_or_insert(why);
            }
        }
    }

    let finding = match (newest, first_error) {
        (Some(lease), _) => judge_lease(plan, seen, &lease),
        (None, Some(why)) if is_missing_everywhere(plan, seen, name) => Finding::fail(format!("the lease does not exist: {why}")),
        (None, Some(why)) => Finding::unknown(format!("could not read the lease: {why}")),
        (None, None) => Finding::unknown("could not read the lease: no API server was queried"),
    };
    finding.evidence(facts).hint(hint(plan, &format!("logs {name}")))
}

/// Whether every API server has answered that the lease does not exist.
fn is_missing_everywhere(plan: &Plan, seen: &Observed, name: &str) -> bool {
    plan.control_planes().all(|node| {
        let reply = seen.answers(&node.name, API).ok().and_then(|replies| replies.get(&format!("lease/{name}")));
        reply.is_some_and(Reply::is_not_found)
    })
}

/// A control plane node must hold the lease, and must have renewed it within its duration, and since the VMs resumed.
fn judge_lease(plan: &Plan, seen: &Observed, lease: &ObservedLease) -> Finding {
    let ObservedLease { spec, age_s, via } = lease;
    let duration = spec.lease_duration_seconds;
    let host = lease_holder(&spec.holder_identity);
    if spec.holder_identity.is_empty() {
        Finding::fail("no leader: the lease has no holder")
    } else if *age_s > f64::from(duration) {
        Finding::fail(format!("no leader: {host} last renewed the lease {age_s:.0} s ago, and it expires after {duration} s"))
    } else if seen.resumed.as_ref().is_some_and(|resumed| spec.renew_time < resumed.since) {
        Finding::fail(format!("{host} has not renewed the lease since the VMs resumed"))
    } else if !plan.control_planes().any(|node| node.name.to_string() == host) {
        let known = list(plan.control_planes().map(|node| &node.name));
        Finding::fail(format!("the leader is {host:?}, expected one of {known}"))
    } else if *age_s < -SKEW_S {
        Finding::unknown(format!("{host}'s last renewal is {:.0} s in the future by the clock of {via}", -age_s))
    } else {
        Finding::pass(format!("{host} is the leader; lease renewed {:.1} s ago, expires after {duration} s", age_s.max(0.0)))
    }
}
