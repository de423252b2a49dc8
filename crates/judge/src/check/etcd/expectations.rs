//! The checks that a drill defines itself: time limits, what happens to the leader, serializable reads, an alarm.
//! If the host may be the reason for a missed limit, the verdict is `unknown`.

use crate::check::etcd::figures::{Figures, acks, client_failures, end, long_gaps, old_leader};
use crate::check::etcd::gaps::gaps;
use crate::check::etcd::kube_expectations;
use crate::check::etcd::members::{Leadership, leaderships};
use crate::check::etcd::observed::alarm_raised;
use crate::check::excuse::Excuse;
use crate::check::id::CheckId;
use crate::check::limit::Limit;
use crate::check::result::{Check, Question};
use crate::file::drill::{LeaderExpectation, MemberScope};
use crate::history::etcd::Sample;
use crate::history::ops::{Op, Session};
use crate::history::record::Record;
use ktcw_adapters::etcd::Id;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_model::plural::examples;
use std::time::Duration;

/// A member must answer this share of the serializable reads. The repair itself may break a few.
const MIN_SERIAL_READS_PERCENT: usize = 90;

/// Runs the checks in the `expect` table of the drill. A member counts as down after `silence` without a response.
pub(super) fn check(record: &Record, figures: &Figures, silence: Duration) -> Vec<Check> {
    let expect = &record.drill.expect;
    let mut checks = time_limits(record, figures);
    checks.extend(kube_expectations::check(record));
    checks.extend(expect.failed_writes.map(|limit| failed_writes(record, figures, limit as usize)));
    checks.extend(expect.leader.map(|expectation| match expectation {
        LeaderExpectation::Changes => leader_changes(record, silence),
        LeaderExpectation::Stays => leader_stays(record, silence),
        LeaderExpectation::Lost => leader_is_lost(record, silence),
    }));
    checks.extend(expect.serial_reads.map(|scope| serial_reads(record, scope, silence)));
    if let Some(alarm) = &expect.alarm {
        let proof = alarm_raised(record, record.first_step(), alarm);
        let question = Question::new(CheckId::Alarm, "etcd must raise the expected alarm");
        checks.push(question.pass_if(proof.held, proof.evidence).expecting(alarm));
    }
    checks
}

/// Checks each of etcd's times for which the drill sets a limit. An event that never happened fails its check. An excess that a
/// slow host or a lost connection explains makes it `unknown`.
fn time_limits(record: &Record, figures: &Figures) -> Vec<Check> {
    let expect = &record.drill.expect;
    let Gap { from: inject, to: repair } = record.marks.fault();
    let mut checks = Vec::new();
    if let Some(bound) = &expect.write_gap {
        let question = Question::new(CheckId::WriteGap, "longest time without a successful write");
        checks.push(Limit::of(bound, record).check(&question, &gaps(&acks(record), inject, end(record))));
    }
    if let Some(bound) = &expect.new_leader {
        let question = Question::new(CheckId::NewLeader, "time to new leader");
        let election = figures.new_leader.map(|elected| Gap { from: inject, to: elected });
        checks.push(Limit::of(bound, record).check(&question, election.as_slice()));
    }
    if let Some(bound) = &expect.full_membership {
        let question = Question::new(CheckId::Membership, "time from the repair until all members follow one leader");
        let rejoining =
            figures.time_to_full_membership_us.map(|us| Gap { from: repair, to: repair.plus(Duration::from_micros(us)) });
        checks.push(Limit::of(bound, record).check(&question, rejoining.as_slice()));
    }
    if let Some(bound) = &expect.first_write {
        let question = Question::new(CheckId::FirstWrite, "time from the repair to the first successful write");
        let injected = record.marks.active().from;
        let first = record.acked_writes().into_iter().find(|op| op.ret > repair && op.inv > injected);
        checks.push(Limit::of(bound, record).check(&question, first.map(|op| Gap { from: repair, to: op.ret }).as_slice()));
    }
    if let Some(bound) = &expect.gap_total {
        let question = Question::new(CheckId::GapTotal, "total time without successful writes");
        checks.push(Limit::of(bound, record).check_sum(&question, &long_gaps(record)));
    }
    checks
}

/// The fail-over client starts on a member that is not a target. If the leader stays, only slow responses can make the client
/// switch to a target. Failures there are caused by a busy host and say nothing about the cluster.
fn failed_writes(record: &Record, figures: &Figures, limit: usize) -> Check {
    let question = Question::new(CheckId::FailedWrites, "failed writes of a client that can switch to another member");
    let targets = record.target_members();
    let failures = figures.client_failures;
    let elsewhere = client_failures(record).filter(|op| !targets.contains(&op.member)).count();
    let check = if failures <= limit {
        question.pass(failures)
    } else if record.drill.expect.leader == Some(LeaderExpectation::Stays) && elsewhere <= limit {
        let on_targets = failures - elsewhere;
        let excuse =
            Excuse::slow_host(format!("{on_targets} of them because slow responses made the client switch to a failed member"));
        question.unknown(format!("{failures}, {excuse}")).because_of(&excuse)
    } else {
        question.fail(failures)
    };
    check.expecting(format!("≤ {limit}"))
}

fn leader_changes(record: &Record, silence: Duration) -> Check {
    let question = Question::new(CheckId::Leader, "another member must become leader before the repair");
    let successor = successor(record, record.first_marks().fault().to.plus(silence), silence);
    question.pass_if(successor.is_some(), describe_successor(record, successor)).expecting("another leader")
}

fn leader_stays(record: &Record, silence: Duration) -> Check {
    let question = Question::new(CheckId::Leader, "the leader must not change");
    let check = if old_leader(record).is_some() {
        let successor = successor(record, record.marks.measured().to, silence);
        question.pass_if(successor.is_none(), describe_successor(record, successor))
    } else {
        question.unknown("the leader before the fault is unknown")
    };
    check.expecting("same leader, same term")
}

/// The first leadership between the fault and `until` that is not the one from before the fault.
fn successor(record: &Record, until: At, silence: Duration) -> Option<Leadership> {
    let inject = record.first_marks().fault().from;
    let old = old_leader(record);
    let mut in_time = leaderships(&record.samples, silence).into_iter().filter(|new| new.to > inject && new.from < until);
    in_time.find(|new| old.is_none_or(|old| new.leader().is_after(&old)))
}

fn describe_successor(record: &Record, successor: Option<Leadership>) -> String {
    match successor {
        Some(new) => format!("{} became leader in term {} at {}", record.member_name(new.member), new.term, new.from),
        None => "no other leader".to_owned(),
    }
}

/// Looks at the last status of each member before the repair. Members that have not responded recently cannot lead.
fn leader_is_lost(record: &Record, silence: Duration) -> Check {
    let question = Question::new(CheckId::Leader, "there must be no leader until the repair");
    let repair = record.first_marks().fault().to;
    let recent: Vec<&Sample> =
        record.samples.iter().filter(|sample| sample.at > repair.minus(silence) && sample.at <= repair).collect();
    let with_leader = recent.iter().find(|sample| sample.status.as_ref().is_some_and(|status| status.leader != Id(0)));
    let check = match with_leader {
        Some(sample) => question.fail(format!("{} still had a leader at {}", record.member_name(sample.member), sample.at)),
        None if recent.is_empty() => question.unknown("no member was asked"),
        None => question.pass("no leader"),
    };
    check.expecting("no leader")
}

/// Checks that each member in `scope` answered nearly all serializable reads while the run's first fault was active.
fn serial_reads(record: &Record, scope: MemberScope, silence: Duration) -> Check {
    let question = Question::new(CheckId::SerialReads, "serializable reads must still work (they may return old data)");
    let active = record.first_marks().active();
    // Connections that the fault broke are reestablished within an election timeout.
    let settling = record.environment.timing.election().max(silence);
    let judged = active.from.plus(settling)..active.to;
    let targets = record.target_members();

    let mut failing = Vec::new();
    let mut all_sent = 0;
    let mut all_answered = 0;
    for member in (0..record.members.len()).filter(|member| scope == MemberScope::Everywhere || !targets.contains(member)) {
        let reads: Vec<&Op> =
            record.ops.iter().filter(|op| op.session == Session::Serial(member) && judged.contains(&op.inv)).collect();
        let answered = reads.iter().filter(|op| op.acked() && op.ret < active.to.plus(settling)).count();
        if reads.is_empty() || answered * 100 < reads.len() * MIN_SERIAL_READS_PERCENT {
            failing.push(format!("{} answered {answered} of {} reads", record.member_name(member), reads.len()));
        }
        all_sent += reads.len();
        all_answered += answered;
    }
    let check = if all_sent == 0 {
        question.unknown("no reads were sent")
    } else if failing.is_empty() {
        question.pass(format!("{all_answered} of {all_sent} reads answered"))
    } else {
        question.fail(examples(&failing))
    };
    check.expecting(format!("at least {MIN_SERIAL_READS_PERCENT} % on each member"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::excuse::TOO_SLOW;
    use crate::history::samples::leader_kill;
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
