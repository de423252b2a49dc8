//! Checks after VMs were resumed or restored: leases and random numbers must be newer than that.

use super::*;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A healthy cluster whose leases are renewed after `after` requests.
struct RenewsLeases {
    cluster: Cluster,
    after: usize,
    requests: AtomicUsize,
}

impl NodeHttp for RenewsLeases {
    fn ask<'a>(&'a self, node: &'a NodeName, batch: RequestBatch) -> BoxFuture<'a, BatchReply> {
        let only_leases = batch.about == "api" && batch.requests.len() == 2;
        let renewed = only_leases && self.requests.fetch_add(1, Ordering::Relaxed) >= self.after;
        Box::pin(async move {
            let mut replies = self.cluster.ask(node, batch).await?;
            for (_, body) in replies.values_mut().filter(|_| renewed).filter_map(|reply| reply.answer.as_mut().ok()) {
                *body = body.replace("2026-11-22T22:33:2", "2026-11-22T22:33:3");
            }
            Ok(replies)
        })
    }
    fn exec<'a>(&'a self, node: &'a NodeName, exec: Exec) -> BoxFuture<'a, Result<ExecResult, String>> {
        self.cluster.exec(node, exec)
    }
}

/// The checks that did not pass, and the number of requests for the leases.
async fn problems(after: usize) -> (Vec<String>, usize) {
    let web = RenewsLeases { cluster: Cluster::healthy(), after, requests: AtomicUsize::new(0) };
    let cluster = &web.cluster;
    let now = web.cluster.now;
    let trust = Trust { judge: &|_, _, _| vec![], ca: &|ca| Some(pem(ca.common_name())) };
    let resumed_at = now + jiff::SignedDuration::from_secs(5);
    let report = verify(&cluster.plan, cluster, &web, &move || now, Since::resumed(resumed_at), trust, &Events::discard()).await;
    let problems = report.problems().map(|check| format!("{} {}: {}", check.verdict, check.id, check.summary)).collect();
    (problems, web.requests.load(Ordering::Relaxed))
}

#[tokio::test(start_paused = true)]
async fn the_leases_are_read_until_both_are_renewed() {
    assert_eq!(problems(0).await, (vec![], 1));
    assert_eq!(problems(3).await, (vec![], 4));
}

/// A leader exits if it cannot renew within its own deadline.
#[tokio::test(start_paused = true)]
async fn a_lease_that_is_not_renewed_after_a_resume_fails() {
    let (problems, requests) = problems(usize::MAX).await;
    assert!(problems.len() == 2 && problems.iter().all(|line| line.starts_with("fail lease.")), "{problems:?}");
    insta::assert_snapshot!(problems.join("\n"));
    assert!((10..100).contains(&requests), "{requests} requests");
}

/// The result of `random.reseeded` on worker-0, 300 s after boot and 100 s after a restore, with this content of the reseed record.
async fn reseeded(record: Option<&str>) -> Option<(Verdict, String)> {
    let mut cluster = Cluster::healthy();
    for node in cluster.plan.nodes.clone() {
        let text = if node.name == self::node("worker-0") { record } else { Some("201.30 kernel 199.99") };
        let line = text.map_or_else(String::new, |text| format!("/run/ktcw/reseeded:{text}\n"));
        cluster.edit(&format!("{} probe", node.name), "state", "/proc/uptime", &format!("{line}/proc/uptime"));
    }
    let now = cluster.now;
    let trust = Trust { judge: &|_, _, _| vec![], ca: &|ca| Some(pem(ca.common_name())) };
    let since = Since { leases: None, restored: Some(now - jiff::SignedDuration::from_secs(100)) };
    let report = verify(&cluster.plan, &cluster, &cluster, &move || now, since, trust, &Events::discard()).await;
    let of = |name: &str| {
        let node = node(name);
        report.checks.iter().find(|check| check.id == "random.reseeded" && check.node.as_ref() == Some(&node)).cloned()
    };
    assert_eq!(of("controller-0").map(|check| check.verdict), Some(Verdict::Pass));
    of("worker-0").map(|check| (check.verdict, check.summary))
}

#[tokio::test(start_paused = true)]
async fn every_kernel_must_reseed_its_random_numbers_after_a_restore() {
    let mut messages = Vec::new();
    for (record, expected) in [
        (Some("201.30 kernel 199.99"), Verdict::Pass),
        (Some("201.30 command -"), Verdict::Pass),
        (Some("90.25 kernel 80.00"), Verdict::Fail),
        (None, Verdict::Fail),
    ] {
        let (verdict, summary) = reseeded(record).await.expect("a check");
        assert_eq!(verdict, expected, "{record:?}: {summary}");
        messages.push(summary);
    }
    insta::assert_snapshot!(messages.join("\n"));
    assert_eq!(reseeded(Some("?")).await.map(|(verdict, _)| verdict), Some(Verdict::Unknown));
}
