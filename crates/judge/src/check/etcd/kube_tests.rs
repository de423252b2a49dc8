//! Tests the checks that concern Kubernetes: the API, nodes, pods, and processes outside the fault.

use crate::check::etcd::tests::{assert_outcome, judged, not_passed};
use crate::file::drill::PodExpectation;
use crate::history::kube::{ApiProbe, KubeRecord};
use crate::history::record::Record;
use crate::verdict::DrillOutcome;
use crate::verdict::DrillOutcome::{Fail, Invalid};
use ktcw_fault::kube::{ApiEndpoint, KubeSample, Lease, ObservedPod};
use ktcw_fault::model::clock::At;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::view::WorkerView;
use ktcw_model::event::Verdict;
use ktcw_model::spec::NodeName;
use std::time::Duration;

fn pod(name: &str, node: &str, restarts: u64) -> ObservedPod {
    ObservedPod { uid: format!("uid-{name}"), name: format!("default/{name}"), node: node.to_owned(), restarts, ailing: false }
}

/// Adds two workers to the sample with one pod each, and an unscheduled pod.
fn with_pods(r: &mut Record) -> &mut KubeRecord {
    let worker = |i, pods| WorkerView { node: NodeName::worker(i), ready: true, pods };
    r.before.workers = vec![worker(0, 1), worker(1, 1)];
    let pods = vec![pod("a", "worker-0", 0), pod("b", "worker-1", 3), pod("waits", "", 0)];
    r.kube.insert(KubeRecord { pods_before: Some(Ok(pods.clone())), pods_after: Some(Ok(pods)), ..KubeRecord::default() })
}

fn after(kube: &mut KubeRecord) -> &mut Vec<ObservedPod> {
    kube.pods_after.as_mut().expect("listed").as_mut().expect("a list")
}

#[test]
fn restarts_outside_the_fault_are_a_failure() {
    let fine = judged(|r| {
        with_pods(r);
    });
    assert_eq!((not_passed(&fine), fine.result), (vec![], DrillOutcome::Pass), "{:?}", fine.reasons);
    let seen = fine.checks.iter().find(|check| check.id.as_str() == "I11").map(|check| check.seen.clone());
    insta::assert_snapshot!(seen.expect("judged"));

    assert_outcome(Fail, "I11", Verdict::Fail, |r| after(with_pods(r))[1].restarts = 4);
    assert_outcome(Fail, "I11", Verdict::Fail, |r| {
        after(with_pods(r)).remove(0);
    });
    assert_outcome(Fail, "I11", Verdict::Fail, |r| after(with_pods(r)).push(pod("new", "worker-0", 0)));
    // Replaced by a pod with the same name.
    assert_outcome(Fail, "I11", Verdict::Fail, |r| after(with_pods(r))[2].uid = "another".to_owned());
    assert_outcome(Fail, "I11", Verdict::Fail, |r| r.after.incarnations[2] = Some("restarted".to_owned()));
    assert_outcome(Fail, "I11", Verdict::Fail, |r| {
        r.after.processes.as_mut().expect("seen")[1].incarnation = "another".to_owned()
    });
    assert_outcome(Fail, "I11", Verdict::Fail, |r| {
        r.after.processes.as_mut().expect("seen").remove(2);
    });
}

#[test]
fn bystanders_that_could_not_be_listed_make_the_run_invalid() {
    assert_outcome(Invalid, "I11", Verdict::Unknown, |r| with_pods(r).pods_before = Some(Err("timed out".to_owned())));
    assert_outcome(Invalid, "I11", Verdict::Unknown, |r| with_pods(r).pods_after = Some(Err("timed out".to_owned())));
    assert_outcome(Invalid, "I11", Verdict::Unknown, |r| with_pods(r).pods_after = None);
    assert_outcome(Invalid, "I11", Verdict::Unknown, |r| {
        let kube = with_pods(r);
        (kube.pods_before, kube.pods_after) = (Some(Ok(vec![])), Some(Ok(vec![])));
    });
    assert_outcome(Invalid, "I11", Verdict::Unknown, |r| r.after.incarnations[1] = None);
    assert_outcome(Invalid, "I11", Verdict::Unknown, |r| r.processes = Err("no SSH".to_owned()));
}

#[test]
fn restarts_on_the_target_or_with_a_waiver_pass() {
    // Processes on the target may restart.
    let on_target = judged(|r| r.after.processes.as_mut().expect("seen")[0].incarnation = "another".to_owned());
    assert_eq!(on_target.result, DrillOutcome::Pass, "{:?}", on_target.reasons);
    let waived = judged(|r| {
        after(with_pods(r)).clear();
        r.drill.expect.waive = vec!["I11".to_owned()];
    });
    assert_eq!(waived.result, DrillOutcome::Pass, "{:?}", waived.reasons);
}

/// A pod that was already unhealthy crashes or is deleted for reasons unrelated to the fault.
#[test]
fn pods_that_were_unhealthy_before_the_fault_are_listed_but_not_checked() {
    let ailing = |name: &str| ObservedPod { ailing: true, ..pod(name, "worker-0", 5) };
    let seen = |fate: PodExpectation| {
        let judged = judged(|r| {
            let kube = with_api(r);
            let before = kube.pods_before.as_mut().expect("listed").as_mut().expect("a list");
            before.extend([ailing("crashes"), ailing("leaves"), ObservedPod { node: "worker-1".to_owned(), ..ailing("db-0") }]);
            let now = after(kube);
            now[0].restarts = u64::from(fate == PodExpectation::Restart);
            now.extend([pod("crashes", "worker-0", if fate == PodExpectation::Restart { 5 } else { 9 })]);
            now.push(ObservedPod { uid: "of another".to_owned(), ..pod("db-0", "worker-1", 0) });
            r.drill.expect.pods = Some(fate);
        });
        assert_eq!(judged.result, DrillOutcome::Pass, "{:?}", judged.reasons);
        let of = |id: &str| {
            judged.checks.iter().find(|check| check.id.as_str() == id).map(|check| check.seen.clone()).unwrap_or_default()
        };
        (of("pods"), of("I11"))
    };
    let (on_targets, elsewhere) = seen(PodExpectation::Stay);
    assert!(on_targets.contains("default/crashes") && on_targets.contains("default/leaves"), "{on_targets}");
    assert!(elsewhere.contains("default/db-0"), "{elsewhere}");
    insta::assert_snapshot!(format!("{on_targets}\n{elsewhere}"));
    assert_eq!(seen(PodExpectation::Restart), (on_targets, elsewhere));
}

/// The fault of the sample lasts 3 s.
#[test]
fn an_api_that_recovers_only_after_the_repair_fails_whatever_the_limit() {
    let judged = |more_targets: &[u8], away_to: u64| {
        let judged = judged(|r| {
            with_api(r).probes.iter_mut().for_each(|probe| {
                let away = (At(2_000_000)..At(away_to * 1000)).contains(&probe.sent);
                probe.error = away.then(|| "refused".to_owned());
            });
            r.before.control_planes = (0..3).map(NodeName::controller).collect();
            r.steps[0].chosen.nodes.extend(more_targets.iter().map(|i| NodeName::controller(*i)));
            r.drill.expect.api_gap = "60 s".parse().ok();
        });
        let seen =
            judged.checks.iter().find(|check| check.id.as_str() == "api-gap").map(|check| (check.verdict, check.seen.clone()));
        seen.expect("judged")
    };
    let (verdict, seen) = judged(&[0], 5500);
    assert_eq!(verdict, Verdict::Fail);
    insta::assert_snapshot!(seen);
    assert_eq!(judged(&[0], 4900).0, Verdict::Pass);
    assert_eq!(judged(&[0, 1, 2], 5500).0, Verdict::Pass, "no API server was left");
}

pub(super) fn expect_all_of_the_api(r: &mut Record) {
    r.drill.target = Some(FaultTarget::SchedulerHolder);
    r.before.lease_holders = [("kube-scheduler".to_owned(), r.steps[0].chosen.nodes[0].clone())].into();
    let bound = |text: &str| text.parse().ok();
    r.drill.expect.api_gap = bound("3 s");
    r.drill.expect.takeover = bound("2 s");
    r.drill.expect.not_ready = Some(("1 s".parse().expect("a bound"), "2 s".parse().expect("a bound")));
    r.drill.expect.pods = Some(PodExpectation::Stay);
    if r.before.workers.is_empty() {
        r.before.workers = vec![WorkerView { node: NodeName::worker(0), ready: true, pods: 1 }];
    }
}

/// Changes the sample into a drill on a node with the active scheduler. The API does not respond from 2.0 to 4.0 s, another node
/// takes over the lease at 3.5 s, and the node is not Ready from 3.5 s on.
fn with_api(r: &mut Record) -> &mut KubeRecord {
    with_pods(r);
    r.steps[0].chosen.nodes = vec![NodeName::worker(0)];
    expect_all_of_the_api(r);
    r.steps[0].script = ktcw_fault::model::script::Script::default();
    r.steps[0].script.claims = vec![ktcw_fault::model::claim::Claim::LeaderMoved { from: NodeName::controller(0) }];
    // The member that the original sample kills is no longer a target.
    r.after.incarnations = r.incarnations.clone();
    r.drill.load.api = true;
    r.kube_back = Some(Ok(()));
    let kube = r.kube.as_mut().expect("just made");
    for at in (0..7000u64).step_by(50) {
        for (fresh, write) in [(true, false), (false, false), (false, true)] {
            let away = (2000..4000).contains(&at);
            kube.probes.push(ApiProbe {
                endpoint: ApiEndpoint::Vip,
                fresh,
                write,
                sent: At(at * 1000),
                at: At(at * 1000 + 4000),
                error: away.then(|| "refused".to_owned()),
            });
        }
    }
    for at in (0..7000u64).step_by(500) {
        let holder = if at < 3500 { "worker-0_x" } else { "controller-1_y" };
        let lease = |holder: &str| Lease { holder: holder.to_owned(), ..Lease::default() };
        // The controller manager's lease changes its holder earlier, but it is not the one to check.
        let other = if at < 2500 { "controller-0_x" } else { "controller-2_z" };
        kube.samples.push(KubeSample {
            at: At(at * 1000),
            leases: [("kube-scheduler".to_owned(), lease(holder)), ("kube-controller-manager".to_owned(), lease(other))].into(),
            nodes: [("worker-0".to_owned(), if at < 3500 { "True" } else { "Unknown" }.to_owned())].into(),
            error: None,
        });
    }
    r.kube.as_mut().expect("just made")
}

fn takes_no_write(r: &mut Record) {
    for probe in with_api(r).probes.iter_mut().filter(|probe| probe.write && probe.sent > At(4_800_000)) {
        probe.error = Some("timed out".to_owned());
    }
}

#[test]
fn kubernetes_must_be_healthy_after_the_repair() {
    // Running systemd units are not enough.
    assert_outcome(Fail, "kubernetes", Verdict::Fail, |r| {
        with_api(r);
        r.kube_back = Some(Err("worker-0 is not Ready".to_owned()));
    });
    assert_outcome(DrillOutcome::Invalid, "kubernetes", Verdict::Unknown, |r| {
        with_api(r);
        r.kube_back = None;
    });
}

#[test]
fn a_good_run_passes_with_the_expected_figures_for_the_api() {
    let fine = judged(|r| {
        with_api(r);
    });
    assert_eq!((not_passed(&fine), fine.result), (vec![], DrillOutcome::Pass), "{:?}", fine.reasons);
    let seen =
        |id: &str| fine.checks.iter().find(|check| check.id.as_str() == id).map(|check| check.seen.clone()).unwrap_or_default();
    assert_eq!([seen("api-gap"), seen("takeover"), seen("not-ready")], ["2.05 s", "1.50 s", "1.50 s"]);
    let kept_or_not = &fine.etcd.as_ref().expect("watched").figures.api[0];
    assert_eq!((kept_or_not.gap.length(), kept_or_not.median_us), (Duration::from_millis(2050), 4000));
    assert_eq!(fine.etcd.clone().expect("watched").figures.api.len(), 3);
}

#[test]
fn an_api_that_is_down_for_too_long_fails_the_run() {
    assert_outcome(Fail, "api-gap", Verdict::Fail, |r| {
        with_api(r);
        r.drill.expect.api_gap = "2 s".parse().ok();
    });
    // New connections fail until the end, although open connections work.
    assert_outcome(Fail, "api-gap", Verdict::Fail, |r| {
        for probe in with_api(r).probes.iter_mut().filter(|probe| probe.fresh && probe.sent > At(4_800_000)) {
            probe.error = Some("refused".to_owned());
        }
        r.drill.expect.api_gap = "60 s".parse().ok();
    });
    // The API reports ready, but accepts no writes.
    assert_outcome(Fail, "api-gap", Verdict::Fail, takes_no_write);
}

#[test]
fn another_node_must_take_over_the_lease_in_time() {
    assert_outcome(Fail, "takeover", Verdict::Fail, |r| {
        with_api(r);
        r.drill.expect.takeover = "1.2 s".parse().ok();
    });
    assert_outcome(Fail, "takeover", Verdict::Fail, |r| {
        let samples = &mut with_api(r).samples;
        let first = samples[0].leases.clone();
        samples.iter_mut().for_each(|sample| sample.leases.clone_from(&first));
    });
    // The killed process comes back on the same node with a new identity. That is not a takeover.
    let restarts = |r: &mut Record| {
        for sample in with_api(r).samples.iter_mut().filter(|sample| (At(2_500_000)..At(3_500_000)).contains(&sample.at)) {
            sample.leases.entry("kube-scheduler".to_owned()).or_default().holder = "worker-0_again".to_owned();
        }
    };
    let again = judged(restarts);
    let taken = again.checks.iter().find(|check| check.id.as_str() == "takeover").map(|check| check.seen.as_str());
    assert_eq!((again.result, taken), (DrillOutcome::Pass, Some("1.50 s")), "{:?}", again.reasons);
    assert_outcome(Fail, "takeover", Verdict::Fail, |r| {
        for sample in with_api(r).samples.iter_mut().filter(|sample| sample.at >= At(2_500_000)) {
            sample.leases.entry("kube-scheduler".to_owned()).or_default().holder = "worker-0_again".to_owned();
        }
    });
    // The samples end before the time limit, so a takeover may have followed.
    assert_outcome(DrillOutcome::Invalid, "takeover", Verdict::Unknown, |r| {
        restarts(r);
        r.kube.iter_mut().for_each(|kube| kube.samples.retain(|sample| sample.at < At(3_500_000)));
    });
    assert_outcome(DrillOutcome::Invalid, "takeover", Verdict::Unknown, |r| with_api(r).samples.retain(|s| s.at > At(2_000_000)));
}

#[test]
fn a_lease_that_moved_before_the_fault_makes_the_run_invalid() {
    // Another node held the lease when the fault began.
    assert_outcome(DrillOutcome::Invalid, "V1", Verdict::Unknown, |r| {
        for sample in with_api(r).samples.iter_mut().filter(|sample| sample.at > At(1_400_000) && sample.at <= At(2_000_000)) {
            sample.leases.entry("kube-scheduler".to_owned()).or_default().holder = "controller-2_z".to_owned();
        }
    });
}

#[test]
fn a_node_must_become_not_ready_within_the_bounds() {
    assert_outcome(Fail, "not-ready", Verdict::Fail, |r| {
        with_api(r);
        r.drill.expect.not_ready = Some(("1.6 s".parse().expect("a bound"), "2 s".parse().expect("a bound")));
    });
    assert_outcome(Fail, "not-ready", Verdict::Fail, |r| {
        for sample in &mut with_api(r).samples {
            sample.nodes.insert("worker-0".to_owned(), "True".to_owned());
        }
    });
}

#[test]
fn pods_on_the_target_must_stay_or_restart_as_expected() {
    assert_outcome(Fail, "pods", Verdict::Fail, |r| after(with_api(r))[0].restarts = 1);
    assert_outcome(Fail, "pods", Verdict::Fail, |r| {
        after(with_api(r)).remove(0);
    });
    assert_outcome(Fail, "pods", Verdict::Fail, |r| {
        with_api(r);
        r.drill.expect.pods = Some(PodExpectation::Restart);
    });
    // Without workers, the pods run on the controllers.
    assert_outcome(Fail, "pods", Verdict::Fail, |r| {
        with_api(r);
        r.before.workers.clear();
        r.drill.expect.pods = Some(PodExpectation::Restart);
    });
    let restarted = judged(|r| {
        after(with_api(r))[0].restarts = 1;
        r.drill.expect.pods = Some(PodExpectation::Restart);
    });
    assert_eq!(restarted.result, DrillOutcome::Pass, "{:?}", restarted.reasons);
}

#[test]
fn messages_name_the_probe_that_failed_and_the_bystanders_that_were_checked() {
    let no_write = judged(takes_no_write).reasons.join("\n");
    // If all workers are targets, there are no other pods to check.
    let everything = judged(|r| {
        with_api(r);
        r.steps[0].chosen.nodes.extend([NodeName::worker(1)]);
        let kube = r.kube.as_mut().expect("made");
        for list in [&mut kube.pods_before, &mut kube.pods_after] {
            list.as_mut().expect("listed").as_mut().expect("a list").retain(|pod| !pod.node.is_empty());
        }
    });
    let elsewhere = everything.checks.iter().find(|check| check.id.as_str() == "I11").map(|check| check.seen.clone());
    insta::assert_snapshot!(format!("{no_write}\n{}", elsewhere.expect("judged")));
}

#[test]
fn without_samples_nothing_is_reported_as_never() {
    let judgement = judged(|r| {
        let inject = r.marks.inject.expect("a fault");
        for failed in with_api(r).samples.iter_mut().filter(|sample| sample.at > inject) {
            *failed = KubeSample { at: failed.at, ..KubeSample::default() };
        }
    });
    for id in ["takeover", "not-ready"] {
        assert!(judgement.checks.iter().any(|check| check.id.as_str() == id && check.verdict == Verdict::Unknown), "{id}");
    }
}

#[test]
fn an_expectation_for_pods_is_reported_on_a_cluster_without_workers() {
    for has_kubelets in [true, false] {
        let judgement = judged(|r| {
            let kube = with_api(r);
            (kube.pods_before, kube.pods_after) = (Some(Ok(Vec::new())), Some(Ok(Vec::new())));
            kube.samples.iter_mut().for_each(|sample| sample.nodes.retain(|_, _| has_kubelets));
            r.before.workers.clear();
            r.drill.expect.pods = Some(PodExpectation::Restart);
        });
        let check = judgement.checks.iter().find(|check| check.id.as_str() == "pods").expect("reported");
        assert_eq!((check.verdict, check.waived), (Verdict::Unknown, !has_kubelets));
    }
}

#[test]
fn a_gap_in_the_samples_cannot_decide_when_a_node_was_noticed() {
    // The fault begins at 2 s, and the limits are 1 to 2 s after it.
    let verdict = |ready_until_ms: u64, unseen_until_ms: u64| {
        let judgement = judged(|r| {
            for sample in &mut with_api(r).samples {
                sample.nodes = match sample.at {
                    at if at <= At(ready_until_ms * 1000) => [("worker-0".to_owned(), "True".to_owned())].into(),
                    at if at < At(unseen_until_ms * 1000) => [].into(),
                    _ => [("worker-0".to_owned(), "Unknown".to_owned())].into(),
                };
            }
        });
        judgement.checks.iter().find(|check| check.id.as_str() == "not-ready").map(|check| check.verdict).expect("judged")
    };
    assert_eq!([verdict(3500, 4500), verdict(2500, 3500)], [Verdict::Unknown; 2], "the gap includes a limit");
    assert_eq!([verdict(4200, 4800), verdict(4500, 0), verdict(1700, 2300)], [Verdict::Fail; 3]);
    assert_eq!(verdict(3200, 3800), Verdict::Pass);
}

#[test]
fn a_gap_in_the_samples_cannot_make_a_takeover_late() {
    // The fault begins at 2 s, and the limit is 2 s after it.
    let verdict = |old_until_ms: u64, unseen_until_ms: u64| {
        let judgement = judged(|r| {
            let samples = &mut with_api(r).samples;
            let [old, new] = [0, samples.len() - 1].map(|index| samples[index].leases.clone());
            for sample in samples {
                sample.leases = match sample.at {
                    at if at <= At(old_until_ms * 1000) => old.clone(),
                    at if at < At(unseen_until_ms * 1000) => [].into(),
                    _ => new.clone(),
                };
            }
        });
        judgement.checks.iter().find(|check| check.id.as_str() == "takeover").map(|check| check.verdict).expect("judged")
    };
    assert_eq!(verdict(3000, 5000), Verdict::Unknown, "the gap includes the limit");
    assert_eq!([verdict(4500, 5500), verdict(4500, 0)], [Verdict::Fail; 2]);
    assert_eq!(verdict(2500, 3500), Verdict::Pass);
}
