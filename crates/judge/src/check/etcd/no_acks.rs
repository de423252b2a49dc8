//! I9: no write is acknowledged without a majority.

use crate::check::etcd::observed::IN_FLIGHT;
use crate::check::etcd::quorum::without_quorum;
use crate::check::id::CheckId;
use crate::check::result::{Check, Question};
use crate::file::drill::NoAcks;
use crate::history::host::overlap;
use crate::history::ops::{Op, OpKind};
use crate::history::record::Record;
use crate::history::step::StepRecord;
use ktcw_fault::model::clock::Gap;
use ktcw_model::plural::examples;

/// While the fault is active, members without a quorum must not acknowledge writes or answer linearizable reads. The drill may
/// name more members that must not acknowledge writes. Returns `None` if this applies to no member.
pub(super) fn i9_no_acks(record: &Record, step: &StepRecord) -> Option<Check> {
    // Members that are down are among these only if no member at all has a quorum.
    let no_quorum = without_quorum(&step.script, &record.member_nodes());
    let mut must_not_ack = no_quorum.clone();
    match record.drill.expect.no_acks.filter(|_| step == record.first_step()) {
        Some(NoAcks::Anywhere) => must_not_ack.extend(0..record.members.len()),
        Some(NoAcks::Targets) => must_not_ack.extend(record.target_members()),
        None if must_not_ack.is_empty() => return None,
        None => (),
    }
    let title = if no_quorum.len() == record.members.len() {
        "no write may be acknowledged without a majority"
    } else if no_quorum.is_empty() {
        "no write is acknowledged by a member that the fault disables"
    } else {
        "no write is acknowledged by a member that cannot reach a majority"
    };
    let question = Question::new(CheckId::I9, title);

    let active = step.active();
    let writes: Vec<&Op> = record.ops.iter().filter(|op| op.is_write() && must_not_ack.contains(&op.member)).collect();
    let reads: Vec<&Op> = record.ops.iter().filter(|op| op.kind == OpKind::Read && no_quorum.contains(&op.member)).collect();
    let served = writes.iter().chain(&reads).filter(|op| was_served_during(record, op, active));
    let violations: Vec<String> = served.map(|op| describe(record, op)).collect();
    let tried_writes = count_sent_during(&writes, active);
    Some(if !violations.is_empty() {
        question.fail(examples(&violations))
    } else if tried_writes == 0 {
        question.unknown("no writes were sent")
    } else if no_quorum.is_empty() {
        question.pass(format!("none of {tried_writes} writes was acknowledged"))
    } else {
        let tried_reads = count_sent_during(&reads, active);
        question.pass(format!("none of {tried_writes} writes and {tried_reads} linearizable reads succeeded"))
    })
}

/// Whether a member has served this request while the fault was `active`. A response may have been in flight when the fault began,
/// but not for longer than a slow write takes. The time in which ktcw-vm itself was paused does not count.
fn was_served_during(record: &Record, op: &Op, active: Gap) -> bool {
    if !op.acked() || op.ret >= active.to {
        return false;
    }
    let until_response = Gap { from: active.from, to: op.ret };
    let delay = until_response.length().saturating_sub(overlap(until_response, &record.host.stalls));
    op.inv > active.from || delay > IN_FLIGHT.max(record.baseline.p99 * 3)
}

fn count_sent_during(ops: &[&Op], active: Gap) -> usize {
    ops.iter().filter(|op| op.inv > active.from && op.inv < active.to).count()
}

fn describe(record: &Record, op: &Op) -> String {
    let member = record.member_name(op.member);
    if op.is_write() {
        format!("{member} acknowledged write {} at {}", op.value.unwrap_or(0), op.ret)
    } else {
        format!("{member} answered a linearizable read of {} at {}", op.key, op.ret)
    }
}
