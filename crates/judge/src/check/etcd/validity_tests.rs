//! Tests which runs are invalid: those with an unproven fault, with too little load, or on a host that was too slow.

use crate::check::etcd::tests::{assert_outcome, judged, not_passed, verdict_of};
use crate::check::excuse::OVERLOADED;
use crate::file::drill::{Expect, LeaderExpectation};
use crate::history::host::Overload;
use crate::history::record::Record;
use crate::verdict::DrillOutcome;
use crate::verdict::DrillOutcome::Invalid;
use ktcw_adapters::etcd::Id;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_model::event::Verdict;
use ktcw_model::event::Verdict::Unknown;
use std::time::Duration;

/// Keeps the log and the watches consistent after operations were removed from the record.
fn drop_unwritten_changes(r: &mut Record) {
    let written: Vec<u64> = r.ops.iter().filter_map(|op| op.value).collect();
    for log in std::iter::once(&mut r.after.log).chain(r.watches.iter_mut().map(|watch| &mut watch.changes)) {
        log.retain(|change| written.contains(&change.value));
    }
}

#[test]
fn a_run_without_proof_of_the_fault_is_invalid() {
    assert_outcome(Invalid, "V1", Unknown, |r| r.steps[0].proofs.clear());
    assert_outcome(Invalid, "V1", Unknown, |r| r.steps[0].proofs.retain(|look| !look.before_repair));
    assert_outcome(Invalid, "V1", Unknown, |r| r.steps[0].proofs.iter_mut().for_each(|look| look.proof.held = false));
    // The injector confirms the fault, but the member still responds.
    assert_outcome(Invalid, "V1", Unknown, |r| {
        let alive = r.samples[0].clone();
        for sample in r.samples.iter_mut().filter(|s| s.status.is_none()) {
            sample.status.clone_from(&alive.status);
            let status = sample.status.as_mut().expect("just set");
            (status.leader, status.revision) = (Id(2), (sample.sent.0 / 1000) as i64);
        }
    });
}

#[test]
fn a_run_without_enough_load_is_invalid() {
    assert_outcome(Invalid, "V2", Unknown, |r| r.baseline.acked = 9);
    assert_outcome(Invalid, "V2", Unknown, |r| {
        let fault = r.marks.fault();
        r.ops.retain(|op| op.inv < fault.from || op.inv > fault.to);
        drop_unwritten_changes(r);
    });
    // Two of three writes were not sent during the fault, so the gaps may be caused by the load generator.
    assert_outcome(Invalid, "V2", Unknown, |r| {
        let fault = r.marks.fault();
        let mut n = 0;
        r.ops.retain(|op| {
            n += 1;
            op.acked() || op.inv < fault.from || op.inv > fault.to || n % 3 == 0
        });
        r.ops.retain(|op| op.member == 0 || op.inv < At(3_500_000) || op.inv > fault.to || !op.acked());
        drop_unwritten_changes(r);
    });
    // No writes were sent after the repair.
    assert_outcome(Invalid, "V2", Unknown, |r| {
        let repair = r.marks.repair.expect("a repair");
        r.ops.retain(|op| op.inv < repair);
        drop_unwritten_changes(r);
        r.drill.expect.waive = ["I8", "membership", "first-write"].map(str::to_owned).to_vec();
    });
}

#[test]
fn a_run_with_slow_writes_before_the_fault_is_invalid() {
    // Writes are so slow that elections may happen without a fault. With slower timers the same latency is fine.
    assert_outcome(Invalid, "V2", Unknown, |r| r.baseline.p99 = Duration::from_millis(501));
    let slow = judged(|r| {
        r.baseline.p99 = Duration::from_millis(1700);
        r.environment.timing.election_ms = 5000;
    });
    assert!(!not_passed(&slow).iter().any(|(id, _)| id == "V2"), "{:?}", not_passed(&slow));
}

#[test]
fn a_run_with_a_long_stall_of_the_host_is_invalid() {
    assert_outcome(Invalid, "host", Unknown, |r| r.host.stalls.push(Gap { from: At(2_500_000), to: At(4_000_000) }));
}

#[test]
fn a_run_that_ended_early_is_invalid() {
    assert_eq!(
        judged(|r| r.aborted = Some(crate::history::failure::Failure::ours("the SSH connection was lost"))).result,
        Invalid
    );
}

#[test]
fn a_run_with_less_than_half_of_the_scheduled_writes_is_invalid() {
    // Four clients write every 50 ms from 0.1 s on; the fault is at 2.0 s, the repair at 5.0 s.
    let with = |keep: &dyn Fn(u64) -> bool, baseline: &str| {
        let judgement = judged(|r| {
            r.drill.load.baseline = baseline.parse().expect("a bound");
            r.ops.retain(|op| keep(op.inv.0 / 1000));
            drop_unwritten_changes(r);
        });
        let v2 = judgement.checks.iter().find(|check| check.id.as_str() == "V2").expect("always judged");
        (v2.verdict, judgement.result, v2.seen.clone())
    };
    let (half, ..) = with(&|ms| ms >= 2000 || (ms / 50).is_multiple_of(2), "2 s");
    assert_eq!(half, Verdict::Pass, "half of the writes is enough");
    let slow = |keep: &dyn Fn(u64) -> bool, baseline: &str| {
        let (verdict, result, seen) = with(keep, baseline);
        assert_eq!((verdict, result), (Verdict::Unknown, DrillOutcome::Invalid), "{seen}");
        assert!(seen.ends_with(crate::check::excuse::TOO_SLOW), "{seen}");
        seen
    };
    let seen = [
        // 52 of 152 writes before the fault.
        slow(&|ms| ms >= 2000 || (ms / 50).is_multiple_of(3), "2 s"),
        // 80 of 240 during it.
        slow(&|ms| !(2000..5000).contains(&ms) || (ms / 50).is_multiple_of(3), "2 s"),
        // 32 of 80: the baseline is one second long, and writes between it and the fault do not count.
        slow(&|ms| ms >= 700, "0.5 s"),
    ];
    insta::assert_snapshot!(seen.join("\n"));
}

#[test]
fn a_write_gap_caused_by_a_stall_of_the_host_is_not_a_failure() {
    use Verdict::{Fail, Unknown};
    // 1.25 s without an acknowledgement, around 2.0 to 3.2 s.
    let gated = |stalls: &[(u64, u64)]| {
        judged(|r| {
            r.drill.expect.write_gap = "1 election".parse().ok();
            r.host.stalls = stalls.iter().map(|(from, to)| Gap { from: At(from * 1000), to: At(to * 1000) }).collect();
        })
    };
    let stalled = gated(&[(2500, 2900)]);
    assert_eq!(
        (verdict_of(&stalled, "write-gap"), stalled.result),
        (Some(Unknown), DrillOutcome::Invalid),
        "{:?}",
        stalled.reasons
    );
    let names_the_stall = |reason: &String| reason.contains(crate::check::excuse::STALLED) && reason.contains("400 ms");
    assert!(stalled.reasons.iter().any(names_the_stall), "{:?}", stalled.reasons);
    // The stall is at another time, or too short to explain the gap.
    for stalls in [&[(5500, 5900)][..], &[(2500, 2700)], &[]] {
        let cluster = gated(stalls);
        assert_eq!((verdict_of(&cluster, "write-gap"), cluster.result), (Some(Fail), DrillOutcome::Fail), "{stalls:?}");
    }
    let within = judged(|r| r.host.stalls.push(Gap { from: At(2_500_000), to: At(2_900_000) }));
    assert_eq!((not_passed(&within), within.result), (vec![], DrillOutcome::Pass), "{:?}", within.reasons);
}

/// The sample has a write gap of 1.25 s from 2.0 s on, a new leader, and all members back 0.35 s after the repair at 5.0 s.
#[test]
fn the_host_excuses_only_what_it_can_explain() {
    let period = |from: u64, to: u64| Gap { from: At(from * 1000), to: At(to * 1000) };
    let overloaded = |from, to, waiting_percent, change: fn(&mut Expect)| {
        judged(|r| {
            r.host.overload = vec![Overload { time: period(from, to), waiting_percent, workers_percent: 0 }];
            change(&mut r.drill.expect);
        })
    };
    let short_gap: fn(&mut Expect) = |expect| expect.write_gap = "1 election".parse().ok();
    let quick_return: fn(&mut Expect) = |expect| expect.full_membership = "200 ms".parse().ok();
    let no_election: fn(&mut Expect) = |expect| expect.leader = Some(LeaderExpectation::Stays);
    for excused in [overloaded(0, 7000, 66, short_gap), overloaded(0, 7000, 66, quick_return)] {
        assert!(excused.result == DrillOutcome::Invalid && excused.reasons[0].contains(OVERLOADED), "{:?}", excused.reasons);
    }
    assert_eq!(overloaded(0, 7000, 10, short_gap).result, DrillOutcome::Fail, "too little");
    assert_eq!(overloaded(4000, 7000, 90, short_gap).result, DrillOutcome::Fail, "at another time");
    assert_eq!(overloaded(0, 7000, 66, no_election).result, DrillOutcome::Fail, "a real election");
    assert_eq!(overloaded(0, 7000, 66, |_| ()).result, DrillOutcome::Pass, "nothing to excuse");
    let stalled_later = judged(|r| {
        short_gap(&mut r.drill.expect);
        r.host.stalls.push(period(6000, 6900));
    });
    assert_eq!(stalled_later.result, DrillOutcome::Fail, "{:?}", stalled_later.reasons);
}
