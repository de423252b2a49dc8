//! Checks from inside the nodes whether the cluster matches its plan. `observe` collects the data; the `judge` functions evaluate it
//! without side effects. The only change to the cluster is one small etcd key per member (`/ktcw/verify/<node>`).

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

mod apiserver;
pub mod certs;
mod election;
mod etcd;
pub mod https;
mod members;
pub mod observe;
pub mod observed;
pub mod render;
pub mod report;
mod requests;
mod script;
pub mod sections;
#[cfg(test)]
mod tests;
pub mod thresholds;
pub mod vms;
mod workers;

pub use https::exec::{Exec, ExecResult};
pub use https::{BatchReply, NodeHttp, Replies, Reply, RequestBatch, Tunnels};
pub use ktcw_adapters::ssh::clock::Clock;
pub use members::{ObservedMember, etcd_state, members};
pub(crate) use observe::observe;
pub use observed::{Observed, Since};
pub use report::{Group, HealthCheck, HealthReport};

use ktcw_adapters::ssh::Guest;
use ktcw_model::cluster_time;
use ktcw_model::event::{Event, Events, Verdict};
use ktcw_model::plan::Plan;

/// Checks all nodes concurrently. Never fails: a check without an answer is `Unknown`. Takes one or two seconds on a healthy cluster, and
/// at most three times `script::Deadlines::script`. `since` names recent events, after which some data must have been renewed.
/// With `since.leases`, it also waits for the leaders to renew their leases. The checks also write to etcd.
pub async fn verify(
    plan: &Plan,
    guest: &dyn Guest,
    web: &dyn NodeHttp,
    clock: Clock<'_>,
    since: Since,
    trust: certs::Trust<'_>,
    on: &Events,
) -> HealthReport {
    let start = cluster_time::Instant::now();
    let seen = observe(plan, guest, web, clock, since).await;
    let report = HealthReport {
        cluster: plan.cluster.to_string(),
        checks: judge(plan, &seen, trust),
        elapsed: cluster_time::to_host(start.elapsed()),
    };
    for check in &report.checks {
        let evidence = match check.verdict {
            Verdict::Pass => check.summary.clone(),
            _ if check.evidence.is_empty() => check.summary.clone(),
            _ => format!("{}\n{}", check.summary, check.evidence),
        };
        on.send(Event::Checked { check: check.id.clone(), node: check.node.clone(), verdict: check.verdict, evidence });
    }
    report
}

/// Evaluates all checks.
pub fn judge(plan: &Plan, seen: &Observed, trust: certs::Trust<'_>) -> Vec<HealthCheck> {
    let mut checks = vms::judge(plan, seen);
    checks.extend(etcd::judge(plan, seen));
    checks.extend(apiserver::judge(plan, seen));
    checks.extend(election::judge(plan, seen));
    checks.extend(workers::judge(plan, seen));
    checks.extend(certs::judge(plan, seen, trust));
    checks
}

/// A `ktcw-vm` command line for this cluster.
fn hint(plan: &Plan, rest: &str) -> String {
    match plan.cluster.as_str() {
        "ktcw" => format!("ktcw-vm {rest}"),
        other => format!("ktcw-vm -c {other} {rest}"),
    }
}
