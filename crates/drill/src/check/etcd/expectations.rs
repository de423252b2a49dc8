//! The checks that a drill defines itself: time limits, what happens to the leader, serializable reads, an alarm.
//! If the host may be the reason for a missed limit, the verdict is `unknown`.

use crate::check::etcd::api_windows;
use crate::check::etcd::figures::{Figures, acks, client_failures, end, long_gaps, observed, old_leader, silence};
use crate::check::etcd::gaps::gaps;
use crate::check::etcd::members::leaderships;
use crate::check::id::CheckId;
use crate::check::limit::{Limit, TOO_SLOW};
use crate::check::result::Check;
use crate::file::drill::{LeaderExpectation, MemberScope};
use crate::history::ops::{Member, Session};
use crate::history::record::Record;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_fault::model::time_bounds::DurationExpr;
use ktcw_model::event::Verdict;
use ktcw_model::plural::examples;
use std::time::Duration;

/// Runs the checks in the `expect` table of the drill.
pub(crate) fn gates(record: &Record, figures: &Figures, silence: Duration) -> Vec<Check> {
    let expect = &record.drill.expect;
    let (fault, active) = (record.marks.fault(), record.marks.active());
    let mut checks = Vec::new();
    let mut within = |id: CheckId, title: &str, bound: &Option<DurationExpr>, periods: &[Gap]| {
        checks.extend(bound.iter().map(|bound| Limit::of(bound, record).check(id, title, periods)));
    };
    let since = |from: At, to: Option<At>| Vec::from_iter(to.map(|to| Gap { from, to }));
    let write_gaps = gaps(&acks(record), fault.from, end(record));
    within(CheckId::WriteGap, "longest time without a successful write", &expect.write_gap, &write_gaps);
    within(CheckId::NewLeader, "time to new leader", &expect.new_leader, &since(fault.from, figures.new_leader));
    let title = "time from the repair until all members follow one leader";
    let complete = figures.time_to_full_membership_us.map(|us| fault.to.plus(Duration::from_micros(us)));
    within(CheckId::Membership, title, &expect.full_membership, &since(fault.to, complete));
    let title = "time from the repair to the first successful write";
    let first = record.acked_writes().iter().find(|op| op.ret > fault.to && op.inv > active.from).map(|op| op.ret);
    within(CheckId::FirstWrite, title, &expect.first_write, &since(fault.to, first));
    let title = "total time without successful writes";
    checks.extend(
        expect.gap_total.iter().map(|bound| Limit::of(bound, record).check_sum(CheckId::GapTotal, title, &long_gaps(record))),
    );
    checks.extend(api_windows::gates(record));
    checks.extend(expect.failed_writes.map(|most| failed_writes(record, figures, most as usize)));
    if let Some(fate) = expect.leader {
        checks.push(leader_expectation(record, fate, silence));
    }
    if let Some(scope) = expect.serial_reads {
        checks.push(serial_reads(record, scope));
    }
    if let Some(alarm) = &expect.alarm {
        let (raised, seen) = observed(record, record.first_step(), &Claim::Alarm { name: alarm.clone() });
        let verdict = if raised { Verdict::Pass } else { Verdict::Fail };
        checks.push(Check {
            expected: Some(alarm.clone()),
            ..Check::new(CheckId::Alarm, "etcd must raise the expected alarm", verdict, seen)
        });
    }
    checks
}

/// The fail-over client starts on a member that is not a target. If the leader stays, only slow responses can make the client
/// switch to a target. Failures there are caused by a busy host and say nothing about the cluster.
fn failed_writes(record: &Record, figures: &Figures, most: usize) -> Check {
    let targets = record.target_members();
    let elsewhere = client_failures(record).filter(|op| !targets.contains(&op.member)).count();
    let seen = figures.client_failures;
    let switched_by_slow_host = record.drill.expect.leader == Some(LeaderExpectation::Stays) && elsewhere <= most;
    let (verdict, seen) = match seen <= most {
        true => (Verdict::Pass, seen.to_string()),
        false if switched_by_slow_host => {
            let on_targets = seen - elsewhere;
            (
                Verdict::Unknown,
                format!(
                    "{seen}, {on_targets} of them because slow responses made the client switch to a failed member: {TOO_SLOW}"
                ),
            )
        }
        false => (Verdict::Fail, seen.to_string()),
    };
    Check {
        expected: Some(format!("≤ {most}")),
        ..Check::new(CheckId::FailedWrites, "failed writes of a client that can switch to another member", verdict, seen)
    }
}

fn leader_expectation(record: &Record, fate: LeaderExpectation, silence: Duration) -> Check {
    let fault = record.first_marks().fault();
    let old = old_leader(record);
    let led = leaderships(&record.samples, silence);
    let another = |to: At| {
        let differs = |led: &crate::check::etcd::members::Leadership| old.is_none_or(|old| led.leader().is_after(&old));
        led.iter().find(|l| l.to > fault.from && l.from < to && differs(l))
    };
    let shown = |led: Option<&crate::check::etcd::members::Leadership>| match led {
        Some(led) => format!("{} became leader in term {} at {}", record.member_name(led.member), led.term, led.from),
        None => "no other leader".to_owned(),
    };
    let (title, expected, verdict, seen) = match fate {
        LeaderExpectation::Changes => {
            let found = another(fault.to.plus(silence));
            let verdict = if found.is_some() { Verdict::Pass } else { Verdict::Fail };
            ("another member must become leader before the repair", "another leader", verdict, shown(found))
        }
        LeaderExpectation::Stays => {
            let found = another(record.marks.measured().to);
            let (verdict, seen) = match (old, found) {
                (None, _) => (Verdict::Unknown, "the leader before the fault is unknown".to_owned()),
                (Some(_), None) => (Verdict::Pass, shown(found)),
                (Some(_), Some(_)) => (Verdict::Fail, shown(found)),
            };
            ("the leader must not change", "same leader, same term", verdict, seen)
        }
        LeaderExpectation::Lost => {
            // The last status of each member before the repair. Members that have not responded recently cannot lead.
            let late = fault.to.minus(silence);
            let leads = |sample: &&crate::history::etcd::Sample| {
                sample.at > late && sample.at <= fault.to && sample.status.as_ref().is_some_and(|s| s.leader.0 != 0)
            };
            let found = record.samples.iter().find(leads);
            let asked = record.samples.iter().filter(|sample| sample.at > late && sample.at <= fault.to).count();
            let (verdict, seen) = match found {
                Some(s) => (Verdict::Fail, format!("{} still had a leader at {}", record.member_name(s.member), s.at)),
                None if asked == 0 => (Verdict::Unknown, "no member was asked".to_owned()),
                None => (Verdict::Pass, "no leader".to_owned()),
            };
            ("there must be no leader until the repair", "no leader", verdict, seen)
        }
    };
    Check { expected: Some(expected.to_owned()), ..Check::new(CheckId::Leader, title, verdict, seen) }
}

/// Checks that the expected members answered serializable reads while the fault was active.
fn serial_reads(record: &Record, scope: MemberScope) -> Check {
    let title = "serializable reads must still work (they may return old data)";
    let active = record.first_marks().active();
    let targets = record.target_members();
    let members: Vec<Member> =
        (0..record.members.len()).filter(|member| scope == MemberScope::Everywhere || !targets.contains(member)).collect();
    // Connections that the fault broke are reestablished within an election timeout.
    let settling = record.environment.timing.election().max(silence(record));
    let from = active.from.plus(settling);
    let mut failing = Vec::new();
    let (mut answered, mut tried) = (0, 0);
    for member in &members {
        let own = record.ops.iter().filter(|op| op.session == Session::Serial(*member) && op.inv >= from && op.inv < active.to);
        let (mut of_member, mut all) = (0usize, 0usize);
        for op in own {
            all += 1;
            of_member += usize::from(op.acked() && op.ret < active.to.plus(settling));
        }
        // Allow a few failures, because the repair itself may break some reads.
        if of_member * 10 < all * 9 || all == 0 {
            failing.push(format!("{} answered {of_member} of {all} reads", record.member_name(*member)));
        }
        (answered, tried) = (answered + of_member, tried + all);
    }
    let check = match (members.is_empty() || tried == 0, failing.is_empty()) {
        (true, _) => Check::new(CheckId::SerialReads, title, Verdict::Unknown, "no reads were sent"),
        (false, false) => Check::new(CheckId::SerialReads, title, Verdict::Fail, examples(&failing)),
        (false, true) => Check::new(CheckId::SerialReads, title, Verdict::Pass, format!("{answered} of {tried} reads answered")),
    };
    Check { expected: Some("at least 90 % on each member".to_owned()), ..check }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::sample::leader_kill;
    use crate::verdict::DrillOutcome;
    use crate::verdict::judge;

    /// Judges the sample, which has a write gap of 1.25 s, with this limit and this write latency before the fault.
    fn gated(bound: &str, p99_ms: u64) -> (DrillOutcome, Vec<String>) {
        let mut record = leader_kill();
        record.drill.expect.write_gap = bound.parse().ok();
        record.baseline.p99 = Duration::from_millis(p99_ms);
        record.environment.timing.latency_ms = p99_ms.min(100);
        let judgement = judge(&record);
        (judgement.result, judgement.reasons)
    }

    #[test]
    fn a_limit_met_only_with_the_uncapped_latency_is_unknown() {
        let bound = "0.4 election + 5 latency";
        assert_eq!(gated(bound, 160).0, DrillOutcome::Fail, "even the uncapped limit, 1.20 s, is exceeded");
        let (result, reasons) = gated(bound, 200);
        assert_eq!(result, DrillOutcome::Invalid, "{reasons:?}");
        assert!(reasons[0].ends_with(&format!("{TOO_SLOW} [check: write-gap]")), "{reasons:?}");
        insta::assert_snapshot!(reasons[0]);
        assert_eq!(gated(bound, 90).0, DrillOutcome::Fail, "a latency below the cap is part of the limit");
        assert_eq!(gated("1 election", 400).0, DrillOutcome::Fail, "a limit without latency is never relaxed");
        assert_eq!(gated("3 election + 10 latency", 400).0, DrillOutcome::Pass);
    }
}
