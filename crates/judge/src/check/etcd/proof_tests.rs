//! Tests how the judge proves faults from status samples, on changed copies of the sample record.

use crate::check::etcd::targets::TargetChange;
use crate::history::record::Record;
use crate::history::samples::leader_kill;
use crate::verdict::{DrillOutcome, judge};
use ktcw_adapters::etcd::Id;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::clock::At;
use ktcw_fault::model::injector::ObservedProcess;
use ktcw_fault::model::target::FaultTarget;
use ktcw_model::event::Verdict;
use ktcw_model::spec::NodeName;

/// Asserts that the changed sample proves a single claim. In the sample, member 0 is killed and member 1 leads afterwards.
#[track_caller]
fn proven(claim: Claim, change: impl FnOnce(&mut Record)) {
    let (v1, outcome) = judge_claim(claim.clone(), change);
    assert_eq!((v1, outcome), (Verdict::Pass, DrillOutcome::Pass), "{claim}");
}

/// Asserts that the changed sample does not prove the claim, and that the run is therefore invalid.
#[track_caller]
fn not_proven(claim: Claim, change: impl FnOnce(&mut Record)) {
    let (v1, outcome) = judge_claim(claim.clone(), change);
    assert_eq!((v1, outcome), (Verdict::Unknown, DrillOutcome::Invalid), "{claim}");
}

fn judge_claim(claim: Claim, change: impl FnOnce(&mut Record)) -> (Verdict, DrillOutcome) {
    let mut record = leader_kill();
    record.steps[0].script.claims = vec![claim];
    change(&mut record);
    let judgement = judge(&record);
    let v1 = judgement.checks.iter().find(|check| check.id.as_str() == "V1").expect("it is always judged");
    (v1.verdict, judgement.result)
}

fn node(i: u8) -> NodeName {
    NodeName::controller(i)
}

#[test]
fn another_leader_after_the_fault_proves_a_move() {
    proven(Claim::LeaderMoved { from: node(0) }, |_| ());
    // The leader did not change.
    not_proven(Claim::LeaderMoved { from: node(1) }, |_| ());
    // The other member became leader before the fault.
    not_proven(Claim::LeaderMoved { from: node(0) }, |r| {
        let inject = r.marks.inject.expect("a fault");
        let repair = r.marks.repair.expect("a repair");
        for sample in r.samples.iter_mut().filter(|sample| sample.at < inject) {
            sample.status.as_mut().expect("it answers").leader = Id(2);
        }
        // It leads without interruption.
        for sample in r.samples.iter_mut().filter(|sample| sample.at >= inject && sample.at < repair) {
            sample.status.iter_mut().for_each(|status| status.leader = Id(2));
        }
        r.drill.expect = crate::file::drill::Expect::default();
    });
}

#[test]
fn elections_after_the_fault_are_counted_by_term() {
    proven(Claim::Elections { times: 1 }, |_| ());
    not_proven(Claim::Elections { times: 2 }, |_| ());
    // The same leader in the same term counts once.
    not_proven(Claim::Elections { times: 2 }, |r| {
        let settled = r.marks.settled.expect("settled");
        r.samples.retain(|sample| sample.member != 1 || sample.at < settled || sample.at > settled.plus(SECOND));
    });
}

/// Changes the sample so that there is no leader until the repair.
fn leaderless(r: &mut Record) {
    let fault = r.marks.fault();
    for sample in r.samples.iter_mut().filter(|sample| sample.at > fault.from && sample.sent <= fault.to) {
        sample.status.iter_mut().for_each(|status| status.leader = Id(0));
    }
    r.drill.expect = crate::file::drill::Expect::default();
}

#[test]
fn an_election_after_the_repair_proves_nothing() {
    not_proven(Claim::LeaderMoved { from: node(0) }, leaderless);
    not_proven(Claim::Elections { times: 1 }, leaderless);
}

/// Member 1 followed in term 2. For a moment it reports itself as leader of that term, but commits nothing.
#[test]
fn a_leader_with_an_outdated_term_proves_nothing() {
    let brief = |r: &mut Record| {
        leaderless(r);
        let within = At(3_200_000)..At(3_400_000);
        for sample in r.samples.iter_mut().filter(|sample| sample.member == 1 && within.contains(&sample.sent)) {
            let status = sample.status.as_mut().expect("it answers");
            (status.leader, status.term, status.index) = (Id(2), 2, 3100);
        }
    };
    not_proven(Claim::LeaderMoved { from: node(0) }, brief);
    not_proven(Claim::Elections { times: 1 }, brief);
}

const SECOND: std::time::Duration = std::time::Duration::from_secs(1);

#[test]
fn an_alarm_reported_during_the_fault_is_proof() {
    let claim = || Claim::Alarm { name: "NOSPACE".to_owned() };
    let report = |r: &mut Record, error: &str, during: bool| {
        let fault = r.marks.fault();
        let within = |sample: &crate::history::etcd::Sample| sample.at > fault.from && sample.at < fault.to;
        for sample in r.samples.iter_mut().filter(|sample| sample.member == 2 && within(sample) == during) {
            sample.status.as_mut().expect("it answers").errors = vec![error.to_owned()];
        }
    };
    proven(claim(), |r| report(r, "memberID:3 alarm:NOSPACE ", true));
    not_proven(claim(), |_| ());
    not_proven(claim(), |r| report(r, "memberID:3 alarm:CORRUPT ", true));
    not_proven(claim(), |r| report(r, "memberID:3 alarm:NOSPACE ", false));
}

#[test]
fn a_new_member_id_proves_a_replacement() {
    let claim = || Claim::NewIdentity { node: node(0) };
    proven(claim(), |r| r.after.ids[0] = Some(Id(77)));
    not_proven(claim(), |_| ());
    not_proven(claim(), |r| r.after.ids[1] = Some(Id(77)));
    not_proven(claim(), |r| r.after.ids[0] = None);
    not_proven(claim(), |r| r.after.ids.clear());
}

#[test]
fn a_restart_is_proven_by_new_processes_of_all_targets() {
    let claim = |nodes: &[NodeName]| Claim::Restarted { nodes: nodes.to_vec() };
    proven(claim(&[node(0)]), |_| ());
    // Member 1 was not restarted.
    not_proven(claim(&[node(0), node(1)]), |_| ());
    not_proven(claim(&[]), |_| ());
    not_proven(claim(&[node(3)]), |_| ());
}

#[test]
fn targets_must_still_match_the_rule_when_the_fault_begins() {
    let claim = || Claim::Elections { times: 1 };
    // Another leader was elected just before the fault.
    let moved = |r: &mut Record| {
        let inject = r.marks.inject.expect("a fault");
        for sample in r.samples.iter_mut().filter(|sample| sample.sent >= At(1_500_000) && sample.sent < inject) {
            sample.status.as_mut().expect("it answers").leader = Id(2);
        }
    };
    not_proven(claim(), moved);
    let mut record = leader_kill();
    moved(&mut record);
    let reasons = judge(&record).reasons;
    let expected = TargetChange::NotLeader { node: node(0), leader: node(1) }.to_string();
    assert!(reasons.iter().any(|reason| reason.ends_with("[check: V1]") && reason.contains(&expected)), "{reasons:?}");
    // The target did not respond before the fault, so its role is unknown.
    not_proven(claim(), |r| r.samples.retain(|sample| sample.member != 0 || sample.sent < At(1_400_000)));

    let target = |target, i| move |r: &mut Record| (r.drill.target, r.steps[0].chosen.nodes) = (Some(target), vec![node(i)]);
    proven(claim(), target(FaultTarget::Follower, 2));
    not_proven(claim(), target(FaultTarget::Follower, 0));
    not_proven(claim(), target(FaultTarget::Leader, 2));
    proven(claim(), target(FaultTarget::AllMembers, 2));
    for holder in [Some(node(2)), Some(node(1)), None] {
        let matches = holder == Some(node(2));
        let with_holder = |r: &mut Record| {
            target(FaultTarget::VipHolder, 2)(r);
            r.before.vip_holder = holder;
        };
        if matches { proven(claim(), with_holder) } else { not_proven(claim(), with_holder) }
    }
}

#[test]
fn an_unknown_process_does_not_prove_a_restart() {
    for missing in [0, 1] {
        not_proven(Claim::Restarted { nodes: vec![node(0)] }, |r| {
            let seen = if missing == 0 { &mut r.incarnations } else { &mut r.after.incarnations };
            seen[0] = None;
        });
    }
}

#[test]
fn a_new_boot_id_proves_a_reboot() {
    let claim = || Claim::Booted { node: node(0) };
    let set = |r: &mut Record, before: Option<&str>, after: Option<&str>| {
        r.incarnations[0] = before.map(str::to_owned);
        r.after.incarnations[0] = after.map(str::to_owned);
    };
    proven(claim(), |r| set(r, Some("boot-1 start-1"), Some("boot-2 start-2")));
    // Only the process was restarted, not the VM.
    not_proven(claim(), |r| set(r, Some("boot-1 start-1"), Some("boot-1 start-2")));
    for (before, after) in [(None, Some("boot-2 start-2")), (Some("boot-1 start-1"), None), (Some(""), Some("boot-2 start-2"))] {
        not_proven(claim(), |r| set(r, before, after));
    }
    not_proven(Claim::Booted { node: node(3) }, |_| ());
}

/// Workers have no etcd member, so the boot ID comes from the kubelet.
#[test]
fn the_kubelet_proves_the_reboot_of_a_worker() {
    let worker = NodeName::worker(0);
    let kubelet = |incarnation: &str| ObservedProcess {
        node: worker.clone(),
        name: "kubelet".to_owned(),
        incarnation: incarnation.to_owned(),
    };
    let set = |r: &mut Record, before: &str, after: &str| {
        r.steps[0].chosen.nodes.push(worker.clone());
        r.drill.target = Some(FaultTarget::Worker);
        r.processes.as_mut().expect("seen").push(kubelet(before));
        r.after.processes.as_mut().expect("seen").push(kubelet(after));
    };
    let claim = || Claim::Booted { node: worker.clone() };
    proven(claim(), |r| set(r, "boot-1 start-1", "boot-2 start-2"));
    not_proven(claim(), |r| set(r, "boot-1 start-1", "boot-1 start-2"));
    not_proven(claim(), |_| ());
}
