//! Tests the judge with a good record, and with copies of it that have one error each.

use crate::check::etcd::kube_tests::expect_all_of_the_api;
use crate::file::drill::{LeaderExpectation, MemberScope};
use crate::history::etcd::LogSource;
use crate::history::ops::{Change, Outcome, Session};
use crate::history::record::Record;
use crate::history::samples::leader_kill;
use crate::verdict::DrillOutcome::Fail;
use crate::verdict::{DrillOutcome, Judgement, judge};
use ktcw_adapters::etcd::Id;
use ktcw_fault::model::clock::At;
use ktcw_model::event::Verdict;
use std::time::Duration;

pub(super) fn judged(change: impl FnOnce(&mut Record)) -> Judgement {
    let mut record = leader_kill();
    change(&mut record);
    judge(&record)
}

/// The checks that did not pass.
pub(super) fn not_passed(judgement: &Judgement) -> Vec<(String, Verdict)> {
    let checks = judgement.checks.iter().filter(|check| check.verdict != Verdict::Pass);
    checks.map(|check| (check.id.to_string(), check.verdict)).collect()
}

/// Asserts the verdict of the changed sample, the verdict of one check, and that the check is given as a reason.
#[track_caller]
pub(super) fn assert_outcome(result: DrillOutcome, check: &str, verdict: Verdict, change: impl FnOnce(&mut Record)) {
    let judgement = judged(change);
    assert!(not_passed(&judgement).contains(&(check.to_owned(), verdict)), "{check}: {:?}", not_passed(&judgement));
    assert_eq!(judgement.result, result, "{check}: {:?}", judgement.reasons);
    assert!(judgement.deciding_ids().contains(&check), "{check}: {:?}", judgement.reasons);
}

#[test]
fn a_good_run_passes_with_the_expected_figures() {
    let judgement = judged(|_| ());
    assert_eq!((not_passed(&judgement), judgement.result), (vec![], DrillOutcome::Pass), "{:?}", judgement.reasons);
    let figures = &judgement.etcd.clone().expect("watched").figures;
    // From the last acknowledgement at 1.955 s to the first at 3.205 s.
    assert_eq!(figures.longest_write_gap.length(), Duration::from_millis(1250) - Duration::from_micros(30));
    // The gap counts although it started before the fault.
    assert_eq!(figures.gaps, 1);
    assert_eq!(figures.time_to_new_leader_us, Some(1_200_500));
    assert_eq!(figures.time_to_full_membership_us, Some(305_010));
    assert_eq!((figures.lost_acknowledged_writes, figures.new_leader_is.as_deref()), (Some(0), Some("controller-1")));
    assert_eq!(judgement.etcd.clone().expect("watched").etcd_version, "3.6.16");
}

#[test]
fn a_lost_write_fails_the_run() {
    assert_outcome(Fail, "I1", Verdict::Fail, |r| {
        r.after.log.remove(20);
    });
    // All data is lost.
    assert_outcome(Fail, "I1", Verdict::Fail, |r| r.after.log.clear());
}

#[test]
fn two_leaders_in_one_term_fail_the_run() {
    assert_outcome(Fail, "I2", Verdict::Fail, |r| {
        // Member 2 follows in term 3, but then also reports itself as leader of that term for a second and commits writes.
        for sample in r.samples.iter_mut().filter(|s| s.member == 2 && (At(3_300_000)..At(4_300_000)).contains(&s.sent)) {
            sample.status.as_mut().expect("it answers").leader = Id(3);
        }
    });
}

#[test]
fn a_term_that_goes_back_fails_the_run() {
    assert_outcome(Fail, "I3", Verdict::Fail, |r| {
        let last = r.samples.iter_mut().rfind(|s| s.member == 1).expect("it is sampled");
        last.status.as_mut().expect("it answers").term = 2;
    });
}

#[test]
fn a_write_with_an_old_revision_fails_the_run() {
    assert_outcome(Fail, "I4", Verdict::Fail, |r| {
        // The first write after the outage gets a revision from before the outage.
        let early = r.ops[0].clone();
        let late = r.ops.iter_mut().find(|op| op.inv > At(3_500_000) && op.acked()).expect("there is one");
        let value = late.value;
        let answer = early.answer;
        late.answer = answer;
        for log in std::iter::once(&mut r.after.log).chain(r.watches.iter_mut().map(|w| &mut w.changes)) {
            log.retain(|change| Some(change.value) != value && Some(change.value) != early.value);
            log.insert(
                0,
                crate::history::ops::Change {
                    revision: answer.map_or(0, |a| a.revision),
                    key: "failover".to_owned(),
                    value: value.unwrap_or(0),
                },
            );
        }
        r.ops.remove(0);
    });
}

#[test]
fn different_hashes_fail_the_run() {
    assert_outcome(Fail, "I5", Verdict::Fail, |r| r.after.hashes[1].hash = Ok((0xbad, 1)));
}

#[test]
fn the_member_list_may_change_only_for_a_replaced_or_restored_member() {
    assert_outcome(Fail, "I6", Verdict::Fail, |r| r.after.lists[2].as_mut().expect("a list")[0].learner = true);
    // The member was replaced by another with the same name and address, or has other client URLs.
    let new_id = |r: &mut Record| r.after.lists.iter_mut().flatten().for_each(|list| list[2].id = Id(77));
    assert_outcome(Fail, "I6", Verdict::Fail, new_id);
    assert_outcome(Fail, "I6", Verdict::Fail, |r| {
        r.after.lists.iter_mut().flatten().for_each(|list| list[2].client_urls = vec!["https://10.0.0.99:2379".to_owned()]);
    });
    assert_outcome(Fail, "I6", Verdict::Fail, |r| {
        // Only the replaced member may have a new ID.
        r.drill.fault = Some(ktcw_fault::model::fault::Fault::ReplaceMember {});
        r.steps[0].fault = r.drill.fault.clone();
        new_id(r);
    });
    for fault in [ktcw_fault::model::fault::Fault::ReplaceMember {}, ktcw_fault::model::fault::Fault::Restore {}] {
        let target = judged(|r| {
            r.steps[0].chosen.nodes = vec![r.members[2].node.clone()];
            r.drill.fault = Some(fault.clone());
            r.steps[0].fault = r.drill.fault.clone();
            new_id(r);
        });
        assert!(!not_passed(&target).iter().any(|(id, _)| id == "I6"), "{fault:?}: {:?}", not_passed(&target));
    }
}

#[test]
fn a_panic_in_the_log_fails_the_run() {
    assert_outcome(Fail, "I7", Verdict::Fail, |r| r.after.alarming_logs = Ok(vec!["panic: tocommit is out of range".to_owned()]));
}

#[test]
fn a_member_without_writes_after_the_repair_fails_the_run() {
    assert_outcome(Fail, "I8", Verdict::Fail, |r| {
        let settled = r.marks.settled.expect("settled");
        for op in r.ops.iter_mut().filter(|op| op.member == 2 && op.inv >= settled) {
            op.outcome = Outcome::Unknown;
            op.answer = None;
        }
    });
    // The cluster never recovered. The run is valid and has failed.
    assert_outcome(Fail, "I8", Verdict::Fail, |r| {
        let repair = r.marks.repair.expect("a repair");
        r.marks.settled = None;
        let mut lost = Vec::new();
        for op in r.ops.iter_mut().filter(|op| op.inv >= repair) {
            lost.extend(op.value);
            op.outcome = Outcome::Unknown;
            op.answer = None;
        }
        for log in std::iter::once(&mut r.after.log).chain(r.watches.iter_mut().map(|watch| &mut watch.changes)) {
            log.retain(|change| !lost.contains(&change.value));
        }
    });
}

#[test]
fn an_ack_that_the_drill_forbids_fails_the_run() {
    assert_outcome(Fail, "I9", Verdict::Fail, |r| r.drill.expect.no_acks = Some(crate::file::drill::NoAcks::Anywhere));
}

#[test]
fn a_watch_that_differs_from_the_log_fails_the_run() {
    assert_outcome(Fail, "I10", Verdict::Fail, |r| {
        r.watches[1].changes.remove(40);
    });
    assert_outcome(Fail, "I10", Verdict::Fail, |r| r.watches[1].changes.swap(40, 41));
    assert_outcome(Fail, "I10", Verdict::Fail, |r| r.watches[1].changes[40].value += 1_000_000);
    // A watch delivered a last change that is missing in the final log.
    assert_outcome(Fail, "I10", Verdict::Fail, |r| {
        let late = late(r, 3);
        r.after.log_revision = late.revision;
        r.watches[1].changes.push(late);
    });
}

#[test]
fn a_leftover_of_the_fault_makes_the_run_invalid() {
    assert_outcome(DrillOutcome::Invalid, "repaired", Verdict::Unknown, |r| {
        let node = r.members[0].node.clone();
        let undo = ktcw_fault::model::act::Act::Uncut { node: node.clone() };
        r.after.leftovers = Ok(vec![ktcw_fault::model::injector::Leftover { node, what: "packet rules".to_owned(), undo }]);
    });
}

/// A change `after` revisions after the last one in the log.
fn late(r: &Record, after: i64) -> Change {
    let last = r.after.log.last().expect("there is one");
    Change { revision: last.revision + after, key: last.key.clone(), value: 999_999 }
}

/// Watches continue while the log is read, and a write that timed out may be applied in between.
#[test]
fn changes_delivered_after_the_log_was_read_are_not_missing() {
    let fine = judged(|r| {
        let late = late(r, 1);
        r.watches[1].changes.push(late);
    });
    assert_eq!((not_passed(&fine), fine.result), (vec![], DrillOutcome::Pass), "{:?}", fine.reasons);
    // Without a `log_revision`, the last change in the log is used.
    let unknown = judged(|r| {
        let late = late(r, 1);
        r.after.log_revision = 0;
        r.watches[1].changes.push(late);
    });
    assert_eq!((not_passed(&unknown), unknown.result), (vec![], DrillOutcome::Pass), "{:?}", unknown.reasons);
}

pub(super) fn verdict_of(judgement: &Judgement, id: &str) -> Option<Verdict> {
    judgement.checks.iter().find(|check| check.id.as_str() == id).map(|check| check.verdict)
}

/// Changes the sample so that the repair, at 5 s, restores a snapshot. From then on a new cluster responds with much higher
/// revisions. Member 2 leads it in the same term in which member 1 led the old one.
fn with_restore(r: &mut Record) {
    let at = r.marks.repair.expect("a repair");
    r.restored = Some(crate::history::ops::Restored { at, snapshot_revision: i64::MAX });
    for sample in r.samples.iter_mut().filter(|sample| sample.at >= at) {
        if let Some(status) = &mut sample.status {
            (status.cluster, status.leader) = (Id(10), Id(3));
        }
    }
    for answer in r.ops.iter_mut().filter(|op| op.inv >= at).filter_map(|op| op.answer.as_mut()) {
        answer.revision += 1_000_000_000;
    }
}

fn after_restore(change: impl FnOnce(&mut Record)) -> Judgement {
    judged(|r| {
        with_restore(r);
        change(r);
    })
}

#[test]
fn a_restored_cluster_must_have_a_new_id_and_higher_revisions() {
    let verdict = |change: &dyn Fn(&mut Record)| verdict_of(&after_restore(|r| change(r)), "restored");
    assert_eq!(verdict(&|_| ()), Some(Verdict::Pass));
    // The cluster ID did not change.
    let same = |r: &mut Record| {
        r.samples.iter_mut().filter_map(|sample| sample.status.as_mut()).for_each(|status| status.cluster = Id(9));
    };
    assert_eq!(verdict(&same), Some(Verdict::Fail));
    let low = |r: &mut Record| {
        let at = r.marks.repair.expect("a repair");
        for answer in r.ops.iter_mut().filter(|op| op.inv >= at).filter_map(|op| op.answer.as_mut()) {
            answer.revision -= 1_000_000_000 - 1;
        }
        let first = r.ops.iter_mut().find(|op| op.acked()).and_then(|op| op.answer.as_mut()).expect("answered");
        first.revision = 1_000_000;
    };
    assert_eq!(verdict(&low), Some(Verdict::Fail));
    let unseen = |r: &mut Record| {
        let settled = r.marks.settled.expect("settled");
        r.samples.retain(|sample| sample.sent < settled);
    };
    assert_eq!(verdict(&unseen), Some(Verdict::Unknown));
}

#[test]
fn terms_are_separate_for_each_cluster() {
    let fine = after_restore(|_| ());
    assert_eq!(verdict_of(&fine, "I2"), Some(Verdict::Pass));
    let seen = fine.checks.iter().find(|check| check.id.as_str() == "I2").map(|check| check.seen.clone()).unwrap_or_default();
    insta::assert_snapshot!(seen);
    // Two members lead in the same term of the new cluster.
    let double = after_restore(|r| {
        for sample in r.samples.iter_mut().filter(|s| s.member == 0 && s.at >= At(6_000_000)) {
            sample.status.iter_mut().for_each(|status| status.leader = Id(1));
        }
    });
    assert_eq!(verdict_of(&double, "I2"), Some(Verdict::Fail));
    // Member 0 led the old cluster in term 7 and leads the new one in term 2. That counts as a new leader.
    let again = after_restore(|r| {
        let inject = r.marks.inject.expect("a fault");
        for sample in &mut r.samples {
            let Some(status) = &mut sample.status else { continue };
            let restored = status.cluster == Id(10);
            status.term = if restored { 2 } else { 7 };
            status.leader = if restored || sample.at <= inject { Id(1) } else { Id(0) };
        }
    });
    // Member 0 responds from 5.3 s on.
    assert_eq!(again.etcd.clone().expect("watched").figures.time_to_new_leader_us, Some(3_300_500));
}

/// A write in flight when the fault begins may be acknowledged a moment later, but not a second later.
#[test]
fn a_late_acknowledgement_without_a_majority_is_a_failure() {
    let with = |took_ms: u64| {
        judged(|r| {
            r.drill.expect.no_acks = Some(crate::file::drill::NoAcks::Targets);
            let injected = r.marks.injected.expect("a fault");
            let op = r.ops.iter_mut().rfind(|op| op.member == 0 && op.acked() && op.inv < injected).expect("there is one");
            op.ret = injected.plus(Duration::from_millis(took_ms));
        })
    };
    let i9 = |judgement: &Judgement| judgement.checks.iter().find(|check| check.id.as_str() == "I9").map(|check| check.verdict);
    assert_eq!(i9(&with(100)), Some(Verdict::Pass));
    let late = with(1500);
    assert_eq!(i9(&late), Some(Verdict::Fail));
    assert_eq!(late.result, DrillOutcome::Fail, "{:?}", late.reasons);

    // It is a failure even if the load is not proven, but not if the fault is not proven: then there may have been a majority.
    let broken = |change: fn(&mut Record)| {
        judged(|r| {
            r.drill.expect.no_acks = Some(crate::file::drill::NoAcks::Anywhere);
            change(r);
        })
    };
    let without_load = broken(|r| r.baseline.acked = 5);
    assert_eq!(
        (verdict_of(&without_load, "V2"), without_load.result),
        (Some(Verdict::Unknown), DrillOutcome::Fail),
        "{:?}",
        without_load.reasons
    );
    let unproven = broken(|r| r.steps[0].proofs.clear());
    assert_eq!(unproven.result, DrillOutcome::Invalid, "{:?}", unproven.reasons);
}

#[test]
fn missing_data_is_never_a_pass() {
    use DrillOutcome::Invalid;
    use Verdict::Unknown;
    assert_outcome(Invalid, "I1", Verdict::Unknown, |r| r.after.log_source = LogSource::Missing("no member answered".to_owned()));
    assert_outcome(Invalid, "I5", Verdict::Unknown, |r| r.after.hashes[0].hash = Err("timed out".to_owned()));
    assert_outcome(Invalid, "I6", Verdict::Unknown, |r| r.after.lists[0] = Err("timed out".to_owned()));
    assert_outcome(Invalid, "I7", Verdict::Unknown, |r| r.after.alarms = Err("timed out".to_owned()));
    assert_outcome(Invalid, "repaired", Verdict::Unknown, |r| r.after.leftovers = Err("SSH is down".to_owned()));
    assert_outcome(Invalid, "I6", Verdict::Unknown, |r| r.before.members.truncate(2));
    // No samples or watches of a member.
    assert_outcome(Invalid, "I3", Verdict::Unknown, |r| {
        r.samples.retain(|sample| sample.member != 2);
        r.drill.expect.full_membership = None;
    });
    assert_outcome(Invalid, "I10", Verdict::Unknown, |r| r.watches.clear());
    assert_outcome(Invalid, "I10", Verdict::Unknown, |r| r.watches.truncate(2));
    assert_outcome(Invalid, "I10", Verdict::Unknown, |r| r.watches[2].member = 1);
    // No final log.
    for id in ["I1", "I4", "I10"] {
        assert_outcome(Invalid, id, Unknown, without_log);
    }
    let blind = judged(|r| r.samples.clear());
    assert!(
        blind.result == DrillOutcome::Invalid && not_passed(&blind).contains(&("I3".to_owned(), Unknown)),
        "{:?}",
        not_passed(&blind)
    );
    // A watch stopped early.
    assert_outcome(Invalid, "I10", Verdict::Unknown, |r| r.watches[0].changes.truncate(50));
}

/// Removes the final log, as if no member responded after the run.
fn without_log(r: &mut Record) {
    r.after.log.clear();
    (r.after.log_source, r.after.log_revision) = (LogSource::Missing("no member answered".to_owned()), 0);
}

#[test]
fn contradicting_responses_fail_the_run_even_without_a_log() {
    let backwards = |r: &mut Record| {
        without_log(r);
        // The last write is acknowledged with the revision of the first one.
        let early = r.ops[0].answer;
        r.ops.iter_mut().rfind(|op| op.acked()).expect("there is one").answer = early;
    };
    assert_outcome(Fail, "I4", Verdict::Fail, backwards);
    assert_eq!(judged(backwards).etcd.clone().expect("watched").figures.checker, Verdict::Fail);
    assert_outcome(Fail, "I10", Verdict::Fail, |r| {
        without_log(r);
        r.watches[1].changes.swap(40, 41);
    });
    assert_outcome(Fail, "I10", Verdict::Fail, |r| {
        without_log(r);
        let twice = r.watches[1].changes[40].clone();
        r.watches[1].changes.insert(40, twice);
    });
}

/// If the leader is not a target and stays, only a slow host can make the client switch to a target.
#[test]
fn failures_after_switching_to_a_target_are_unknown_if_the_leader_stays() {
    let failed = |leader, at| {
        let judgement = judged(|r| {
            (r.drill.expect.failed_writes, r.drill.expect.leader) = (Some(0), Some(leader));
            r.ops.iter_mut().filter(|op| op.session == Session::Failover && !op.acked()).for_each(|op| op.member = at);
        });
        judgement.checks.into_iter().find(|check| check.id.as_str() == "failed-writes").expect("it is judged").verdict
    };
    assert_eq!(failed(LeaderExpectation::Stays, 0), Verdict::Unknown);
    assert_eq!(failed(LeaderExpectation::Stays, 1), Verdict::Fail);
    // If the leader changes, the client has to switch.
    assert_eq!(failed(LeaderExpectation::Changes, 0), Verdict::Fail);
}

#[test]
fn each_expectation_that_is_missed_fails_the_run() {
    assert_outcome(Fail, "write-gap", Verdict::Fail, |r| r.drill.expect.write_gap = "1 election".parse().ok());
    // The only gap is 1.25 s long.
    assert_outcome(Fail, "gap-total", Verdict::Fail, |r| r.drill.expect.gap_total = "1.2 election".parse().ok());
    let allowed = judged(|r| r.drill.expect.gap_total = "1.3 election".parse().ok());
    assert_eq!(allowed.result, DrillOutcome::Pass, "{:?}", allowed.reasons);
    assert_outcome(Fail, "new-leader", Verdict::Fail, |r| r.drill.expect.new_leader = "1.1 s".parse().ok());
    assert_outcome(Fail, "membership", Verdict::Fail, |r| r.drill.expect.full_membership = "200 ms".parse().ok());
    assert_outcome(Fail, "leader", Verdict::Fail, |r| r.drill.expect.leader = Some(LeaderExpectation::Stays));
    assert_outcome(Fail, "alarm", Verdict::Fail, |r| r.drill.expect.alarm = Some("NOSPACE".to_owned()));
    assert_outcome(Fail, "failed-writes", Verdict::Fail, |r| r.drill.expect.failed_writes = Some(0));
}

#[test]
fn expectations_for_an_api_that_was_not_probed_are_unknown() {
    for gate in ["api-gap", "takeover", "not-ready", "pods"] {
        // The API was not probed.
        assert_outcome(DrillOutcome::Invalid, gate, Verdict::Unknown, expect_all_of_the_api);
    }
}

#[test]
fn a_waived_invariant_is_ignored() {
    let waived = judged(|r| {
        r.after.alarming_logs = Ok(vec!["panic: expected".to_owned()]);
        r.drill.expect.waive = vec!["I7".to_owned()];
    });
    assert_eq!(waived.result, DrillOutcome::Pass, "{:?}", waived.reasons);
}

#[test]
fn a_limit_follows_the_timers_of_the_cluster() {
    // With a five times longer election timeout, the same gap is within the limit.
    let slow = judged(|r| {
        r.drill.expect.write_gap = "1 election".parse().ok();
        r.environment.timing.election_ms = 5000;
    });
    assert_eq!(slow.result, DrillOutcome::Pass, "{:?}", slow.reasons);
}

/// The remaining steps were not injected and need no proof, but the load before the fault does.
#[test]
fn a_cluster_that_does_not_recover_between_two_steps_has_failed() {
    let miss_recovery = |r: &mut Record| {
        r.steps[0].proofs.clear();
        r.missed_recovery = Some("wait until all members are healthy: controller-1 has no leader".to_owned());
    };
    assert_outcome(DrillOutcome::Fail, "step-recovery", Verdict::Fail, miss_recovery);
    let without_load = judged(|r| {
        miss_recovery(r);
        r.baseline.acked = 9;
    });
    assert_eq!(without_load.result, DrillOutcome::Invalid, "{:?}", without_load.reasons);
}

/// Repairing a full database compacts it, which ends watches that are behind.
#[test]
fn a_watch_ended_by_a_compaction_is_checked_up_to_its_last_change() {
    let compacted = |change: &dyn Fn(&mut Record)| {
        judged(|r| {
            r.steps[0].script.tidy = vec![ktcw_fault::model::act::Act::FreeSpace];
            r.watches[0].changes.truncate(50);
            r.watches[0].broken = Some("history before revision 900 was compacted".to_owned());
            change(r);
        })
    };
    let fine = compacted(&|_| ());
    assert_eq!((not_passed(&fine), fine.result), (vec![], DrillOutcome::Pass), "{:?}", fine.reasons);
    let i10 = |judgement: &Judgement| verdict_of(judgement, "I10");
    assert_eq!(i10(&compacted(&|r| r.steps[0].script.tidy.clear())), Some(Verdict::Unknown), "this drill does not compact");
    assert_eq!(i10(&compacted(&|r| r.watches[0].broken = None)), Some(Verdict::Unknown));
    assert_eq!(
        i10(&compacted(&|r| r.watches[0].changes.swap(10, 11))),
        Some(Verdict::Fail),
        "the delivered changes are still checked"
    );
}

#[test]
fn lost_data_is_a_failure_even_if_the_fault_is_not_proven() {
    let judgement = judged(|r| {
        r.steps[0].proofs.clear();
        r.after.log.remove(20);
    });
    assert_eq!(judgement.result, DrillOutcome::Fail, "{:?}", judgement.reasons);
}

/// Adds serializable reads on members 1 and 2, which are not targets, every 100 ms.
fn with_serial_reads(r: &mut Record) {
    r.drill.expect.serial_reads = Some(MemberScope::Others);
    let model = r.ops[0].clone();
    for at in (100..7000u64).step_by(100) {
        for member in 1..3 {
            r.ops.push(crate::history::ops::Op {
                session: crate::history::ops::Session::Serial(member),
                kind: crate::history::ops::OpKind::SerialRead,
                member,
                inv: At(at * 1000),
                ret: At(at * 1000 + 2000),
                // Returns the value and revision of the first write, which is correct but old.
                ..model.clone()
            });
        }
    }
}

#[test]
fn unanswered_serializable_reads_are_a_failure() {
    let verdict = |change: &dyn Fn(&mut Record)| {
        let judgement = judged(|r| {
            with_serial_reads(r);
            change(r);
        });
        judgement.checks.iter().find(|check| check.id.as_str() == "serial-reads").map(|check| check.verdict)
    };
    assert_eq!(verdict(&|_| ()), Some(Verdict::Pass));
    assert_eq!(
        verdict(&|r| r.drill.expect.serial_reads = Some(MemberScope::Everywhere)),
        Some(Verdict::Fail),
        "member 0 was not asked"
    );
    let unanswered = |r: &mut Record| {
        for op in r.ops.iter_mut().filter(|op| op.kind == crate::history::ops::OpKind::SerialRead && op.member == 2) {
            op.outcome = Outcome::Unknown;
        }
    };
    assert_eq!(verdict(&unanswered), Some(Verdict::Fail));
    let none = |r: &mut Record| r.ops.retain(|op| op.kind != crate::history::ops::OpKind::SerialRead);
    assert_eq!(verdict(&none), Some(Verdict::Unknown));
}
